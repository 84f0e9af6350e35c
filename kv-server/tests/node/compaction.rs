//! Watches and header revisions across compactions, restarts and lagging nodes, over both protocols.

use std::{assert_matches, time::Duration};

use bytes::Bytes;
use etcd_wire::{
    client::Answers,
    messages::{
        LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse, WatchCreateRequest,
        WatchResponse, Watching,
    },
};
use futures::{StreamExt as _, future::join_all};
use kv_client::{Client, WatchEvent, WatchStream, prefix};
use kv_testbed::{Cluster, Links, Setup, TIMEOUT, until};
use kv_types::{
    Fault, Import, Request, Response, Revision, WatchRequest, WriteOperation, WriteRequest, calls,
};
use tokio::time::{Instant, interval, timeout};

use crate::{
    etcd::{create, next, watch},
    etcd_watches::revisions,
    native::{Native, Outcome, put, revision},
};

/// Writes more than the event cache holds, to keys that no test watches.
async fn overflow_cache(kv: &Client) -> u64 {
    let value = Bytes::from(vec![0; 1 << 20]);
    for number in 0..40 {
        kv.put(format!("bulk/{number}"), value.clone()).await.unwrap();
    }
    kv.revision().await.unwrap().0
}

/// Returns the revision of the next change.
async fn next_change(events: &mut WatchStream) -> u64 {
    loop {
        let event = timeout(TIMEOUT, events.next()).await.unwrap().unwrap().unwrap();
        if let WatchEvent::Changes { revision, .. } = event {
            return revision.0;
        }
    }
}

async fn next_event(responses: &mut Answers<WatchResponse>) -> (u64, bool) {
    let response = next(responses).await;
    assert!(!response.canceled, "{response:?}");
    let event = &response.events[0];
    (event.kv.as_ref().unwrap().mod_revision.cast_unsigned(), event.prev_kv.is_some())
}

#[test]
fn quiet_watches_survive_compactions() {
    Setup::nodes(1).run(async |cluster| {
        let kv = cluster.client();
        let (requests, mut responses) = watch(&cluster.etcd(1).await).await;
        requests.send(Watching::Create(create("quiet"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        let mut events = kv.watch(prefix("quiet")).from_revision(Revision(2)).await.unwrap();
        let native = kv_runtime::spawn(async move { next_change(&mut events).await });

        kv.cluster().compact(Revision(overflow_cache(&kv).await)).await.unwrap();
        kv.delete(prefix("bulk/")).await.unwrap();
        kv.cluster().compact(kv.put("other", "").await.unwrap().revision).await.unwrap();

        let written = kv.put("quiet", "").await.unwrap().revision;
        assert_eq!(next_event(&mut responses).await.0, written.0);
        assert_eq!(native.await.unwrap(), written.0);
    });
}

#[test]
fn watch_survives_compaction_and_cache_overflow_in_one_batch() {
    Setup::nodes(1).run(async |cluster| {
        let node = Native::connect(cluster, 1).await;
        let kv = cluster.client();
        let before = overflow_cache(&kv).await;
        let (requests, mut responses) = watch(&cluster.etcd(1).await).await;
        let request = WatchCreateRequest { prev_kv: true, ..create("quiet") };
        requests.send(Watching::Create(request)).await.unwrap();
        assert!(next(&mut responses).await.created);
        kv.put("quiet", "").await.unwrap();
        assert_eq!(next_event(&mut responses).await, (before + 1, false));

        let write = |operation| Request::Write(WriteRequest { tag: None, operation });
        let mut batch: Vec<_> = (0..40).map(|number| put(format!("bulk/{number}"), "")).collect();
        batch.extend([put("quiet", ""), put("other", ""), put("other", "")]);
        batch.push(write(WriteOperation::Compact { revision: Revision(before + 44) }));
        assert!(node.batch(batch, TIMEOUT).await.iter().all(Result::is_ok));
        assert_eq!(next_event(&mut responses).await, (before + 42, true));
    });
}

#[test]
fn quiet_native_watch_survives_compaction_and_rolling_restart() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        let first = kv.put("quiet", "").await.unwrap().revision;
        let mut events =
            cluster.client().watch(prefix("quiet")).from_revision(first).await.unwrap();
        assert_eq!(next_change(&mut events).await, first.0);
        let native = kv_runtime::spawn(async move { next_change(&mut events).await });
        // The first compaction leaves the watch exactly at the compaction revision.
        for writes in [1, 5] {
            for _ in 0..writes {
                kv.put("other", "").await.unwrap();
            }
            kv.cluster().compact(kv.revision().await.unwrap()).await.unwrap();
            for id in 1..=3 {
                cluster.stop(id).await;
                cluster.restart(id).await;
                cluster.client_of(id).get("quiet").timeout(TIMEOUT).await.unwrap();
            }
        }
        let written = kv.put("quiet", "").await.unwrap().revision;
        assert_eq!(native.await.unwrap(), written.0);
    });
}

#[test]
fn cache_returns_no_compacted_previous_value() {
    Setup::nodes(1).run(async |cluster| {
        let kv = cluster.client();
        let (requests, mut responses) = watch(&cluster.etcd(1).await).await;
        // This watch turns the cache on.
        requests.send(Watching::Create(create("unused"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        kv.put("k", "1").await.unwrap();
        let compacted = kv.put("k", "2").await.unwrap().revision;
        kv.cluster().compact(compacted).await.unwrap();

        let start_revision = compacted.0.cast_signed();
        let request = WatchCreateRequest { start_revision, prev_kv: true, ..create("k") };
        requests.send(Watching::Create(request)).await.unwrap();
        assert!(next(&mut responses).await.created);
        assert_eq!(next_event(&mut responses).await, (compacted.0, false));
        kv.put("k", "3").await.unwrap();
        assert_eq!(next_event(&mut responses).await, ((compacted + 1).0, true));
    });
}

/// Describes three nodes, of which one needs a snapshot after [`overflow_cache`].
fn with_short_log() -> Setup {
    Setup::nodes(3).configure(|config| {
        let storage = &mut config.storage;
        (storage.log_segment_bytes, storage.flush_log_bytes) = (1 << 20, 1 << 20);
        (storage.log_trailing_entries, storage.log_trailing_bytes) = (0, 0);
        storage.log_lag_bytes = 1 << 20;
    })
}

#[test]
fn follower_that_awaits_a_snapshot_returns_large_responses_to_writes() {
    with_short_log().run(async |cluster| {
        let leader = cluster.leader().await;
        let (kv, lagging) = (cluster.client_of(leader), leader % 3 + 1);
        cluster.stop(lagging).await;
        kv.cluster().compact(Revision(overflow_cache(&kv).await)).await.unwrap();
        cluster.restart(lagging).await;
        let _pause = cluster.process(lagging).pause(Some("kv-snapshot"));
        let etcd = cluster.etcd(lagging).await;
        let puts = (0..8).map(async |number| {
            let put = PutRequest {
                key: format!("bulk/{number}").into(),
                prev_kv: true,
                ..Default::default()
            };
            let response: PutResponse = etcd.ask("etcdserverpb.KV/Put", &put).await.unwrap();
            assert_eq!(response.prev_kv.unwrap().value.len(), 1 << 20);
        });
        timeout(TIMEOUT, join_all(puts)).await.expect("no write waits for the snapshot");
        assert_eq!(cluster.parts(lagging).state.applied().revision, Revision(1));
    });
}

#[test]
fn snapshot_cancels_only_overtaken_watches() {
    with_short_log().run(async |cluster| {
        let kv = cluster.client_builder(&[1, 2]);
        let kv = kv.connect().await.unwrap();
        kv.put("k", "").await.unwrap();
        cluster.stop(3).await;
        kv.cluster().compact(Revision(overflow_cache(&kv).await)).await.unwrap();
        let written = kv.put("k", "").await.unwrap().revision;
        cluster.stop(1).await;
        cluster.stop(2).await;

        cluster.restart(3).await;
        let (requests, mut responses) = watch(&cluster.etcd(3).await).await;
        for start_revision in [written.0.cast_signed(), 3] {
            let request = WatchCreateRequest { start_revision, ..create("k") };
            requests.send(Watching::Create(request)).await.unwrap();
            assert!(next(&mut responses).await.created);
        }
        cluster.restart(1).await;
        cluster.restart(2).await;
        let mut both = [next(&mut responses).await, next(&mut responses).await];
        both.sort_by_key(|response| response.watch_id);
        let [served, cancelled] = both;
        assert_eq!(
            (cancelled.watch_id, cancelled.compact_revision),
            (1, written.0.cast_signed() - 1)
        );
        assert_eq!((served.canceled, revisions(&served)), (false, vec![written.0.cast_signed()]));
    });
}

#[test]
fn lease_grant_on_lagging_node_reports_current_revision() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let lagging = leader % 3 + 1;
        cluster.stop(lagging).await;
        let (node, value) = (Native::connect(cluster, leader).await, Bytes::from(vec![0; 1 << 20]));
        let mut written = 0;
        for _ in 0..40 {
            written = revision(node.one(put("bulk", value.clone())).await).0;
        }
        cluster
            .network()
            .set_links(Links { bytes_per_second: Some(10_000_000), ..Links::default() });
        cluster.restart(lagging).await;
        let (channel, request) =
            (cluster.etcd(lagging).await, LeaseGrantRequest { ttl: 60, id: 0 });
        cluster.leader().await;
        assert!(
            cluster.parts(lagging).state.applied().revision < Revision(written),
            "the node lags"
        );
        let granted: LeaseGrantResponse =
            channel.ask("etcdserverpb.Lease/LeaseGrant", &request).await.unwrap();
        assert_eq!(granted.header.unwrap().revision, written.cast_signed());
    });
}

#[test]
fn watches_read_many_pages_of_compacted_history() {
    Setup::nodes(1).run(async |cluster| {
        let node = Native::connect(cluster, 1).await;
        let kv = cluster.client();
        let first = overflow_cache(&kv).await + 1;
        let (requests, mut responses) = watch(&cluster.etcd(1).await).await;
        let all =
            WatchCreateRequest { range_end: "bulk0".into(), prev_kv: true, ..create("bulk/") };
        requests.send(Watching::Create(all)).await.unwrap();
        assert!(next(&mut responses).await.created);
        let mut events =
            kv.watch(prefix("bulk/")).from_revision(Revision(first)).previous().await.unwrap();
        kv.put("bulk/first", "").await.unwrap();
        assert_eq!(next_event(&mut responses).await.0, first);
        assert_eq!(next_change(&mut events).await, first);
        let native = kv_runtime::spawn(async move {
            for revision in first + 1..=first + 40 {
                assert_eq!(next_change(&mut events).await, revision);
            }
        });

        let mut batch: Vec<_> = (0..40).map(|number| put(format!("bulk/{number}"), "")).collect();
        let operation = WriteOperation::Compact { revision: Revision(first + 40) };
        batch.push(Request::Write(WriteRequest { tag: None, operation }));
        assert!(node.batch(batch, TIMEOUT).await.iter().all(Result::is_ok));
        let mut replaced = 0;
        while replaced < 40 {
            let response = next(&mut responses).await;
            assert!(!response.canceled, "it was cancelled after {replaced} events");
            replaced += response.events.iter().filter(|it| it.prev_kv.is_some()).count();
        }
        native.await.unwrap();
    });
}

#[test]
fn idle_native_watch_keeps_its_history_between_two_polls() {
    Setup::nodes(1).run(async |cluster| {
        let (node, kv) = (Native::connect(cluster, 1).await, cluster.client());
        let after = kv.put("other", "").await.unwrap().revision;
        let poll = Request::Watch(WatchRequest {
            ranges: vec![prefix("quiet")],
            after,
            previous: false,
            wait_ms: 10,
        });
        assert_eq!(
            node.one(poll.clone()).await,
            Ok(Response::Changes { revision: after, changes: Vec::new() })
        );
        kv.put("quiet", "").await.unwrap();
        kv.cluster().compact(Revision(overflow_cache(&kv).await)).await.unwrap();
        let response = node.one(poll).await;
        assert_matches!(&response, Ok(Response::Changes { changes, .. }) if changes.len() == 1);
    });
}

#[test]
fn watches_that_keep_up_outlast_the_limit_on_held_history() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        let (requests, mut responses) =
            watch(&cluster.etcd(cluster.leader().await % 3 + 1).await).await;
        requests.send(Watching::Create(create("busy"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        let mut events = kv.watch(prefix("busy")).from_revision(Revision(2)).await.unwrap();
        let first = kv.put("busy", "").await.unwrap().revision;
        assert_eq!(
            (next_change(&mut events).await, next_event(&mut responses).await.0),
            (first.0, first.0)
        );
        let (end, mut pace) =
            (Instant::now() + 3 * kv_service::HOLD_TIME, interval(Duration::from_millis(200)));
        while pace.tick().await < end {
            let written = kv.put("busy", "").await.unwrap().revision;
            kv.cluster().compact(kv.put("other", "").await.unwrap().revision).await.unwrap();
            assert_eq!(next_change(&mut events).await, written.0);
            assert_eq!(next_event(&mut responses).await.0, written.0);
        }
    });
}

#[test]
fn lock_queue_and_typed_snapshot_are_listed_again_after_a_compaction() {
    Setup::nodes(1).configure(|config| config.limits.page_bytes = 1).run(async |cluster| {
        let kv = cluster.client();
        kv.put_many((10..30).map(|lease| (format!("door/{lease}"), "0"))).await.unwrap();
        let lock = kv.etcd_lock("door");
        let compact = async || {
            kv.put("other", "").await?;
            kv.cluster().compact(kv.put("other", "").await?.revision).await
        };
        assert!(tokio::try_join!(lock.holder(), compact()).unwrap().0.is_some());
        let typed = kv.keyspace::<String, u32>("door/");
        assert_eq!(
            tokio::try_join!(typed.cache(), compact()).unwrap().0.snapshot().iter().count(),
            20
        );
    });
}

#[test]
fn native_watch_polls_over_the_connection_that_holds_its_history() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        let first = kv.put("quiet", "").await.unwrap().revision;
        let spread = cluster
            .client_builder(&[1, 2, 3])
            .spread_reads(true)
            .connections(2)
            .connect()
            .await
            .unwrap();
        let mut events = spread.watch(prefix("quiet")).from_revision(first).await.unwrap();
        assert_eq!(next_change(&mut events).await, first.0);
        kv.put("quiet", "").await.unwrap();
        kv.cluster().compact(Revision(overflow_cache(&kv).await)).await.unwrap();
        kv.put("other", "").await.unwrap();
        assert_eq!(next_change(&mut events).await, (first + 1).0);
    });
}

#[test]
fn idle_watch_does_not_move_one_that_advances() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        let spread = cluster.client_builder(&[1, 2, 3]).spread_reads(true).connect().await.unwrap();
        let first = kv.put("busy", "").await.unwrap().revision;
        let mut events = spread.watch(prefix("busy")).from_revision(first).await.unwrap();
        assert_eq!(next_change(&mut events).await, first.0);
        for _ in 0..5 {
            let written = kv.put("busy", "").await.unwrap().revision;
            let after = overflow_cache(&kv).await;
            kv.cluster().compact(Revision(after)).await.unwrap();
            cluster.converged().await;
            let ranges = vec![prefix("idle")];
            let idle = WatchRequest { ranges, after: Revision(after), previous: false, wait_ms: 0 };
            spread.call(calls::changes(idle)).await.unwrap();
            assert_eq!(next_change(&mut events).await, written.0);
        }
    });
}

/// Its program needs longer for one page than a client may stall.
#[test]
fn native_watch_that_is_read_slowly_keeps_its_history() {
    Setup::nodes(1).run(async |cluster| {
        let (kv, mut written) = (cluster.client(), Vec::new());
        for _ in 0..20 {
            written.push(kv.put("slow", "").await.unwrap().revision);
        }
        let mut events = kv.watch(prefix("slow")).from_revision(written[0]).await.unwrap();
        assert_eq!(next_change(&mut events).await, written.remove(0).0);
        written.push(kv.put("slow", "").await.unwrap().revision);
        kv.cluster().compact(Revision(overflow_cache(&kv).await)).await.unwrap();
        let mut pace = interval(Duration::from_secs(1));
        for revision in written {
            pace.tick().await;
            assert_eq!(next_change(&mut events).await, revision.0);
        }
    });
}

/// The watch starts after the put that the follower has forwarded, which is beyond its own state.
#[test]
fn watch_of_a_lagging_follower_survives_a_compaction() {
    Setup::nodes(3).run(async |cluster| {
        let (lagging, kv) = (cluster.leader().await % 3 + 1, cluster.client());
        overflow_cache(&kv).await;
        let (etcd, put) = (
            cluster.etcd(lagging).await,
            PutRequest { key: "other".into(), ..PutRequest::default() },
        );
        cluster.client_of(lagging).get("other").await.unwrap();
        let stall = cluster.disk(lagging).stall();
        etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await.unwrap();
        let (requests, mut responses) = watch(&etcd).await;
        requests.send(Watching::Create(create("quiet"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        let written = kv.put("quiet", "").await.unwrap().revision;
        kv.cluster().compact(kv.delete(prefix("bulk/")).await.unwrap().revision).await.unwrap();
        drop(stall);
        assert_eq!(next_event(&mut responses).await.0, written.0);
    });
}

/// Resumes a watch of `quiet` over each protocol, and returns when the node has both.
async fn resume(
    cluster: &Cluster,
    id: u64,
    after: u64,
) -> impl Future<Output = (Outcome, WatchResponse)> {
    let node = Native::connect(cluster, id).await;
    let poll = WatchRequest {
        ranges: vec![prefix("quiet")],
        after: Revision(after),
        previous: false,
        wait_ms: u32::MAX,
    };
    let native = kv_runtime::spawn(async move { node.one(Request::Watch(poll)).await });
    let (requests, mut responses) = watch(&cluster.etcd(id).await).await;
    let request = WatchCreateRequest { start_revision: after.cast_signed() + 1, ..create("quiet") };
    requests.send(Watching::Create(request)).await.unwrap();
    assert!(next(&mut responses).await.created, "the watch is created");
    until("both watches wait", async || cluster.parts(id).watchers.count() == 2).await;
    async move {
        let _open = requests;
        (native.await.unwrap(), next(&mut responses).await)
    }
}

#[test]
fn watches_that_resume_at_a_lagging_follower_survive_a_compaction() {
    Setup::nodes(3).run(async |cluster| {
        let (lagging, kv) = (cluster.leader().await % 3 + 1, cluster.client());
        overflow_cache(&kv).await;
        cluster.client_of(lagging).get("other").await.unwrap();
        let stall = cluster.disk(lagging).stall();
        let resumed = resume(cluster, lagging, kv.put("other", "").await.unwrap().revision.0).await;
        let written = kv.put("quiet", "").await.unwrap().revision;
        kv.cluster().compact(kv.delete(prefix("bulk/")).await.unwrap().revision).await.unwrap();
        drop(stall);
        let (native, etcd) = resumed.await;
        assert_matches!(&native, Ok(Response::Changes { changes, .. }) if changes[0].revision == written);
        assert_eq!(revisions(&etcd), [written.0.cast_signed()]);
    });
}

#[test]
fn watches_that_resume_before_a_restore_are_cancelled() {
    let import = |after, revision| {
        WriteOperation::Import(Import {
            after,
            changes: Vec::new(),
            revision,
            oldest: Revision(100),
        })
    };
    let raise = WriteOperation::RaiseRevision { revision: Revision(100) };
    for steps in [
        vec![raise],
        vec![import(Revision(1), Revision(100))],
        vec![
            import(Revision(1), Revision(30)),
            import(Revision(30), Revision(50)),
            import(Revision(50), Revision(100)),
        ],
    ] {
        Setup::nodes(1).run(async |cluster| {
            let resumed = resume(cluster, 1, 50).await;
            let kv = cluster.client();
            for step in steps {
                kv.execute(step.into()).await.unwrap();
            }
            kv.put("quiet", "").await.unwrap();
            let (native, etcd) = resumed.await;
            assert_eq!(
                native,
                Err(Fault::Compacted { requested: Revision(50), oldest: Revision(100) })
            );
            assert_eq!((etcd.canceled, etcd.compact_revision), (true, 100));
        });
    }
}
