//! Watchers are notified of every change, however their polls and the writes interleave.

use std::assert_matches;

use futures::{StreamExt as _, future::join_all, poll, stream::FuturesUnordered};
use kv_client::prefix;
use kv_testbed::Setup;
use kv_types::{Request, Response, TimedRequest, WatchRequest, only};
use tokio::task::unconstrained;

use crate::native::{Native, STALE, get, put, revision};

const WATCHERS: usize = 20;

#[test]
fn one_client_has_more_watches_than_request_slots() {
    Setup::nodes(1).run(async |cluster| {
        const WATCHES: usize = 1_100;
        let kv = cluster.client();
        let after = kv.put("other", "").await.unwrap().revision;
        let watch = |number| {
            let ranges = vec![prefix(format!("{number}/"))];
            kv.execute(Request::Watch(WatchRequest {
                ranges,
                after,
                previous: false,
                wait_ms: u32::MAX,
            }))
        };
        let mut idle: FuturesUnordered<_> = (1..WATCHES).map(watch).collect();
        let last = async {
            kv.put("0/", "").await.unwrap();
            let response = watch(0).await.unwrap();
            assert_matches!(response, Response::Changes { changes, .. } if changes.len() == 1);
        };
        kv_runtime::select! {
            biased;
            ended = unconstrained(idle.next()) => panic!("a watch has ended: {ended:?}"),
            () = last => {}
        }
    });
}

#[test]
fn waiting_watches_take_no_request_slots_and_keep_their_own_deadlines() {
    let setup = Setup::nodes(1).configure(|config| config.limits.requests_per_connection = 1);
    setup.run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        let after = revision(client.one(put("seen", "")).await);
        let watch = |wait_ms| {
            Request::Watch(WatchRequest {
                ranges: vec![prefix("seen")],
                after,
                previous: false,
                wait_ms,
            })
        };
        let call = |_| {
            client.execute(vec![TimedRequest { timeout_ms: u32::MAX, request: watch(u32::MAX) }])
        };
        let mut waiting = join_all((0..WATCHERS).map(call));
        assert!(poll!(&mut waiting).is_pending());
        for wait_ms in [20, 0, 10] {
            let position = Response::Changes { revision: after, changes: Vec::new() };
            assert_eq!(client.one(watch(wait_ms)).await, Ok(position));
        }
        client.one(put("seen", "again")).await.unwrap();
        for got in waiting.await.into_iter().map(Option::unwrap) {
            assert_matches!(&*got, [Ok(Response::Changes { changes, .. })] if changes.len() == 1);
        }
    });
}

#[test]
fn shutdown_completes_pending_watches() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        let after = revision(client.one(put("seen", "")).await);
        let watch = WatchRequest {
            ranges: vec![only(&"seen".into())],
            after,
            previous: false,
            wait_ms: u32::MAX,
        };
        let call = TimedRequest { timeout_ms: u32::MAX, request: Request::Watch(watch) };
        let mut watching = Box::pin(client.execute(vec![call]));
        assert!(poll!(&mut watching).is_pending(), "the watch is pending");
        // Requests are read in order, so the node has the watch once this read returns.
        drop(client.one(get("seen", STALE)).await);
        cluster.stop(1).await;
        let responses = watching.await.expect("the watch completes before shutdown");
        assert_eq!(responses, [Ok(Response::Changes { revision: after, changes: Vec::new() })]);
    });
}
