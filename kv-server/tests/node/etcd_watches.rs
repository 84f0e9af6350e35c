//! etcd watches miss no events and never stall.

use std::collections::BTreeMap;

use kv_server::testing::TestCluster;
use raft_rpc::etcd::messages::{WatchCancelRequest, WatchCreateRequest, WatchResponse, Watching};

use crate::etcd::{connect, create, next, watch};

fn revisions(answer: &WatchResponse) -> Vec<i64> {
    answer.events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_of_one_key_that_begin_and_end_during_writes_miss_nothing_and_hear_nothing_twice() {
    const WATCHES: i64 = 60;
    const WRITES: u64 = 400;
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    let first = kv.put("k", "").await.unwrap().revision;
    let writes = tokio::spawn(async move {
        for _ in 0..WRITES {
            kv.put("k", "").await.unwrap();
        }
    });
    let (asks, mut answers) = watch(&connect(&cluster).await).await;
    // The last revision that each watch received.
    let (mut heard, mut ended) = (BTreeMap::<i64, i64>::new(), 0);
    let last = (first + WRITES).cast_signed();
    for id in 1..=WATCHES {
        // Some watches start now, some at the first revision, and some filter out puts.
        let start_revision = if id % 3 == 0 { first.cast_signed() } else { 0 };
        let filters = if id % 7 == 0 { vec![0] } else { Vec::new() };
        let request = WatchCreateRequest { watch_id: id, start_revision, filters, ..create("k") };
        asks.send(Watching::Create(request)).await.unwrap();
        if id % 5 == 0 {
            asks.send(Watching::Cancel(WatchCancelRequest { watch_id: id - 1 })).await.unwrap();
        }
        if id % 10 == 0 {
            tokio::task::yield_now().await;
        }
    }
    let is_done = |heard: &BTreeMap<i64, i64>| {
        heard.iter().all(|(id, revision)| id % 7 == 0 || *revision == last)
    };
    while heard.len() + ended < WATCHES.try_into().unwrap() || !is_done(&heard) {
        let answer = next(&mut answers).await;
        let (id, revision) = (answer.watch_id, answer.header.unwrap_or_default().revision);
        if answer.created {
            let before = if id % 3 == 0 { first.cast_signed() - 1 } else { revision };
            assert_eq!(heard.insert(id, before), None);
        } else if answer.canceled {
            heard.remove(&id).expect("it was there");
            ended += 1;
        }
        for event in answer.events {
            let revision = event.kv.unwrap().mod_revision;
            let before = heard.get_mut(&id).expect("it was created, and has not ended");
            assert_eq!(revision, *before + 1, "watch {id}");
            assert_ne!(id % 7, 0, "it hears of deletes alone");
            *before = revision;
        }
    }
    writes.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_reads_late_gets_everything_and_holds_up_nobody() {
    const WRITES: usize = 200;
    let cluster = TestCluster::start(1).await.unwrap();
    let (asks, mut answers) = watch(&connect(&cluster).await).await;
    asks.send(Watching::Create(create("k"))).await.unwrap();
    assert!(next(&mut answers).await.created);
    let kv = cluster.client();
    for _ in 0..WRITES {
        kv.put("k", vec![0; 128 << 10]).await.unwrap();
    }
    let mut revisions = Vec::new();
    while revisions.len() < WRITES {
        let events = next(&mut answers).await.events;
        revisions.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
    }
    assert!(revisions.is_sorted_by(|a, b| a + 1 == *b), "{revisions:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_a_future_revision_takes_no_other_one_with_it() {
    let cluster = TestCluster::start(1).await.unwrap();
    let (asks, mut answers) = watch(&connect(&cluster).await).await;
    for start_revision in [4, 0] {
        let request = WatchCreateRequest { start_revision, ..create("k") };
        asks.send(Watching::Create(request)).await.unwrap();
        assert_eq!(next(&mut answers).await.header.unwrap().revision, 1, "that of the store");
    }
    for (revision, ids) in [(2, &[1][..]), (3, &[1]), (4, &[0, 1])] {
        cluster.client().put("k", "").await.unwrap();
        for id in ids {
            let answer = next(&mut answers).await;
            assert_eq!((answer.watch_id, revisions(&answer)), (*id, vec![revision]));
        }
    }
}

/// A client resumes all its watches after the revision of a progress notification.
#[tokio::test(flavor = "multi_thread")]
async fn progress_is_exactly_what_each_watch_has_told() {
    let cluster = TestCluster::start(1).await.unwrap();
    let mut writers = tokio::task::JoinSet::new();
    for kv in vec![cluster.client(); 4] {
        writers.spawn(async move { while kv.put("busy", "").await.is_ok() {} });
    }
    let (asks, mut answers) = watch(&connect(&cluster).await).await;
    asks.send(Watching::Create(create("idle"))).await.unwrap();
    assert!(next(&mut answers).await.created);
    // Every revision changes the key of these watches.
    let mut heard = BTreeMap::new();
    for _ in 0..20 {
        asks.send(Watching::Progress(Default::default())).await.unwrap();
        let behind = WatchCreateRequest { start_revision: 2, ..create("busy") };
        asks.send(Watching::Create(behind)).await.unwrap();
        let progress = loop {
            let answer = next(&mut answers).await;
            if answer.watch_id == -1 {
                break answer.header.unwrap().revision;
            }
            heard.insert(answer.watch_id, revisions(&answer).pop().unwrap_or(1));
        };
        assert!(heard.values().all(|last| *last == progress), "{progress}: {heard:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn previous_values_come_in_pages_and_a_revision_that_fits_no_answer_ends_the_watch() {
    /// Enough values of 1 MiB to exceed one response.
    const KEYS: usize = 33;
    let mut cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    for number in 0..2 * KEYS {
        kv.put(format!("k{number}"), vec![0; 1 << 20]).await.unwrap();
    }
    let start_revision = kv.revision().await.unwrap().cast_signed() + 1;
    for number in 0..KEYS {
        kv.delete(format!("k{number}")).await.unwrap();
    }
    kv.delete(kv_client::all()).await.unwrap();
    // Restart, so that the events are read from history.
    cluster.stop(1).await.unwrap();
    cluster.restart(1).await.unwrap();
    let (asks, mut answers) = watch(&connect(&cluster).await).await;
    let range_end = "l".into();
    let request = WatchCreateRequest { range_end, start_revision, prev_kv: true, ..create("k") };
    asks.send(Watching::Create(request)).await.unwrap();
    let mut deleted = 0;
    let reason = loop {
        let answer = next(&mut answers).await;
        deleted += answer.events.iter().filter(|event| event.prev_kv.is_some()).count();
        if answer.canceled {
            break answer.cancel_reason;
        }
    };
    assert_eq!(deleted, KEYS);
    assert!(reason.starts_with("what one revision has changed is"), "{reason}");
}
