//! Watchers are notified of every change, however their polls and the writes interleave.

use std::time::Duration;

use futures::{StreamExt as _, future::join_all, poll, stream::FuturesUnordered};
use kv_client::{WatchEvent, prefix};
use kv_server::testing::TestCluster;
use raft_rpc::{Request, Response, TimedRequest, WatchRequest, context_for, only};
use tokio::{sync::mpsc, task::unconstrained};

use crate::cluster::{Cluster, STALE, TIMEOUT, get, put, revision};

const WATCHERS: usize = 20;

/// A timeout longer than any response takes, but shorter than the node's long-poll timeout.
const WAKEUP_TIMEOUT: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watchers_miss_no_wakeup() {
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    let first = kv.put("seen", "").await.unwrap().revision;
    let (sender, mut received) = mpsc::channel(WATCHERS);
    for _ in 0..WATCHERS {
        // Use a client per watcher, since the watchers of one client share their polls.
        let mut events = cluster.client().watch(prefix("seen")).from_revision(first).open();
        let sender = sender.clone();
        drop(tokio::spawn(async move {
            while let Some(event) = events.next().await {
                if let WatchEvent::Changes { revision, .. } = event.unwrap() {
                    sender.send(revision).await.unwrap();
                }
            }
        }));
    }
    let mut revision = first;
    for round in 0..2_000 {
        // The watchers poll again as soon as they are notified, racing with the next write.
        for number in 0..WATCHERS {
            let Ok(seen) = tokio::time::timeout(WAKEUP_TIMEOUT, received.recv()).await else {
                panic!("round {round}: {} watchers were not notified", WATCHERS - number);
            };
            assert_eq!(seen, Some(revision), "round {round}");
        }
        revision = kv.put("seen", "").await.unwrap().revision;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_client_has_more_watches_than_request_slots() {
    const WATCHES: usize = 1_100;
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    let after = kv.put("other", "").await.unwrap().revision;
    let watch = |number| {
        let ranges = vec![prefix(format!("{number}/"))];
        kv.changes(WatchRequest { ranges, after, previous: false, wait_ms: u32::MAX }, 2 * TIMEOUT)
    };
    let mut idle: FuturesUnordered<_> = (1..WATCHES).map(watch).collect();
    let last = async {
        kv.put("0/", "").await.unwrap();
        let response = watch(0).await.unwrap();
        assert!(matches!(response, Response::Changes { changes, .. } if changes.len() == 1));
    };
    tokio::select! {
        biased;
        ended = unconstrained(idle.next()) => panic!("the last watch has waited for another to end: {ended:?}"),
        () = last => {}
    }
}

#[test]
fn waiting_watches_take_no_request_slots_and_keep_their_own_deadlines() {
    let cluster = Cluster::start_with(1, |config| config.limits.requests_per_connection = 1);
    let client = cluster.client(1);
    let after = revision(cluster.one(&client, put("seen", "")));
    let watch = |wait_ms| {
        Request::Watch(WatchRequest {
            ranges: vec![prefix("seen")],
            after,
            previous: false,
            wait_ms,
        })
    };
    let call = |_| {
        client.execute(
            context_for(TIMEOUT),
            vec![TimedRequest { timeout_ms: u32::MAX, request: watch(u32::MAX) }],
        )
    };
    let mut waiting = join_all((0..WATCHERS).map(call));
    assert!(cluster.runtime.block_on(async { poll!(&mut waiting) }).is_pending());
    for wait_ms in [20, 0, 10] {
        let position = Response::Changes { revision: after, changes: Vec::new() };
        assert_eq!(cluster.one(&client, watch(wait_ms)), Ok(position));
    }
    cluster.one(&client, put("seen", "again")).unwrap();
    for responses in cluster.runtime.block_on(waiting) {
        assert!(
            matches!(&*responses.unwrap(), [Ok(Response::Changes { changes, .. })] if changes.len() == 1)
        );
    }
}

#[test]
fn shutdown_completes_pending_watches() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client(1);
    let after = revision(cluster.one(&client, put("seen", "")));
    let watch = WatchRequest {
        ranges: vec![only(&"seen".into())],
        after,
        previous: false,
        wait_ms: u32::MAX,
    };
    let call = TimedRequest { timeout_ms: u32::MAX, request: Request::Watch(watch) };
    let mut watching = Box::pin(client.execute(context_for(TIMEOUT), vec![call]));
    assert!(
        cluster.runtime.block_on(async { poll!(&mut watching) }).is_pending(),
        "the watch is pending"
    );
    // Requests are read in order, so the node has the watch once this read returns.
    drop(cluster.one(&client, get("seen", STALE)));
    cluster.stop(1);
    let responses =
        cluster.runtime.block_on(watching).expect("the watch completes before shutdown");
    assert_eq!(responses, [Ok(Response::Changes { revision: after, changes: Vec::new() })]);
}
