//! etcd watches miss no events and never stall.

use std::collections::BTreeMap;

use etcd_wire::messages::{WatchCancelRequest, WatchCreateRequest, WatchResponse, Watching};
use kv_testbed::Setup;

use crate::etcd::{create, next, watch};

pub(crate) fn revisions(response: &WatchResponse) -> Vec<i64> {
    response.events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision)).collect()
}

#[test]
fn concurrent_watches_get_each_event_once() {
    Setup::nodes(1).run(async |cluster| {
        const WATCHES: i64 = 60;
        const WRITES: u64 = 400;
        let kv = cluster.client();
        let first = kv.put("k", "").await.unwrap().revision;
        let writes = kv_runtime::spawn(async move {
            for _ in 0..WRITES {
                kv.put("k", "").await.unwrap();
            }
        });
        let (sender, mut responses) = watch(&cluster.etcd(1).await).await;
        // The last revision that each watch received.
        let (mut last_seen, mut ended) = (BTreeMap::<i64, i64>::new(), 0);
        let last = (first + WRITES).0.cast_signed();
        for id in 1..=WATCHES {
            // Some watches start now, some at the first revision, and some filter out puts.
            let start_revision = if id % 3 == 0 { first.0.cast_signed() } else { 0 };
            let filters = if id % 7 == 0 { vec![0] } else { Vec::new() };
            let request =
                WatchCreateRequest { watch_id: id, start_revision, filters, ..create("k") };
            sender.send(Watching::Create(request)).await.unwrap();
            if id % 5 == 0 {
                sender
                    .send(Watching::Cancel(WatchCancelRequest { watch_id: id - 1 }))
                    .await
                    .unwrap();
            }
            if id % 10 == 0 {
                tokio::task::yield_now().await;
            }
        }
        let is_done = |last_seen: &BTreeMap<i64, i64>| {
            last_seen.iter().all(|(id, revision)| id % 7 == 0 || *revision == last)
        };
        while last_seen.len() + ended < WATCHES.try_into().unwrap() || !is_done(&last_seen) {
            let response = next(&mut responses).await;
            let (id, revision) = (response.watch_id, response.header.unwrap_or_default().revision);
            if response.created {
                let before = if id % 3 == 0 { first.0.cast_signed() - 1 } else { revision };
                assert_eq!(last_seen.insert(id, before), None);
            } else if response.canceled {
                last_seen.remove(&id).expect("the watch exists");
                ended += 1;
            }
            for event in response.events {
                let revision = event.kv.unwrap().mod_revision;
                let before = last_seen.get_mut(&id).expect("the watch is active");
                assert_eq!(revision, *before + 1, "watch {id}");
                assert_ne!(id % 7, 0, "this watch filters out puts");
                *before = revision;
            }
        }
        writes.await.unwrap();
    });
}

#[test]
fn slow_reader_gets_all_events_without_blocking_writes() {
    Setup::nodes(1).run(async |cluster| {
        const WRITES: usize = 200;
        let (sender, mut responses) = watch(&cluster.etcd(1).await).await;
        sender.send(Watching::Create(create("k"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        let kv = cluster.client();
        for _ in 0..WRITES {
            kv.put("k", vec![0; 128 << 10]).await.unwrap();
        }
        let mut revisions = Vec::new();
        while revisions.len() < WRITES {
            let events = next(&mut responses).await.events;
            revisions.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
        assert!(revisions.is_sorted_by(|a, b| a + 1 == *b), "{revisions:?}");
    });
}

#[test]
fn future_watch_does_not_delay_others() {
    Setup::nodes(1).run(async |cluster| {
        let (sender, mut responses) = watch(&cluster.etcd(1).await).await;
        for start_revision in [4, 0] {
            let request = WatchCreateRequest { start_revision, ..create("k") };
            sender.send(Watching::Create(request)).await.unwrap();
            assert_eq!(
                next(&mut responses).await.header.unwrap().revision,
                1,
                "the store's revision"
            );
        }
        for (revision, ids) in [(2, &[1][..]), (3, &[1]), (4, &[0, 1])] {
            cluster.client().put("k", "").await.unwrap();
            for id in ids {
                let response = next(&mut responses).await;
                assert_eq!((response.watch_id, revisions(&response)), (*id, vec![revision]));
            }
        }
    });
}

/// A client resumes all its watches after the revision of a progress notification.
#[test]
fn progress_matches_delivered_events() {
    Setup::nodes(1).run(async |cluster| {
        let mut writers = tokio::task::JoinSet::new();
        for kv in vec![cluster.client(); 4] {
            kv_runtime::spawn_in(
                &mut writers,
                async move { while kv.put("busy", "").await.is_ok() {} },
            );
        }
        let (sender, mut responses) = watch(&cluster.etcd(1).await).await;
        sender.send(Watching::Create(create("idle"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        // Every revision changes the key of these watches.
        let mut last_seen = BTreeMap::new();
        for _ in 0..20 {
            sender.send(Watching::Progress(Default::default())).await.unwrap();
            let behind = WatchCreateRequest { start_revision: 2, ..create("busy") };
            sender.send(Watching::Create(behind)).await.unwrap();
            let progress = loop {
                let response = next(&mut responses).await;
                if response.watch_id == -1 {
                    break response.header.unwrap().revision;
                }
                last_seen.insert(response.watch_id, revisions(&response).pop().unwrap_or(1));
            };
            assert!(last_seen.values().all(|last| *last == progress), "{progress}: {last_seen:?}");
        }
    });
}

#[test]
fn previous_values_are_paged_and_oversized_revision_cancels() {
    Setup::nodes(1).run(async |cluster| {
        /// Enough values of 1 MiB to exceed one response.
        const KEYS: usize = 33;
        let kv = cluster.client();
        for number in 0..2 * KEYS {
            kv.put(format!("k{number}"), vec![0; 1 << 20]).await.unwrap();
        }
        let start_revision = kv.revision().await.unwrap().0.cast_signed() + 1;
        for number in 0..KEYS {
            kv.delete(format!("k{number}")).await.unwrap();
        }
        kv.delete(kv_client::all()).await.unwrap();
        // Restart, so that the events are read from history.
        cluster.stop(1).await;
        cluster.restart(1).await;
        let (sender, mut responses) = watch(&cluster.etcd(1).await).await;
        let range_end = "l".into();
        let request =
            WatchCreateRequest { range_end, start_revision, prev_kv: true, ..create("k") };
        sender.send(Watching::Create(request)).await.unwrap();
        let mut deleted = 0;
        let reason = loop {
            let response = next(&mut responses).await;
            deleted += response.events.iter().filter(|event| event.prev_kv.is_some()).count();
            if response.canceled {
                break response.cancel_reason;
            }
        };
        assert_eq!(deleted, KEYS);
        assert!(reason.starts_with("what one revision has changed is"), "{reason}");
    });
}

#[test]
fn first_watch_of_a_quiet_node_gets_its_progress() {
    Setup::nodes(1).run(async |cluster| {
        let (sender, mut responses) = watch(&cluster.etcd(1).await).await;
        for watch_id in 0..20 {
            let written = cluster.client().put("other", "").await.unwrap().revision.0.cast_signed();
            sender.send(Watching::Create(create("k"))).await.unwrap();
            sender.send(Watching::Progress(Default::default())).await.unwrap();
            assert!(next(&mut responses).await.created);
            let progress = next(&mut responses).await;
            assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, written));
            sender.send(Watching::Cancel(WatchCancelRequest { watch_id })).await.unwrap();
            assert!(next(&mut responses).await.canceled);
        }
    });
}
