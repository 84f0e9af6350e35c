//! Watches that race with the threads of a node. Virtual time interleaves those only at a few points.

use std::{collections::BTreeMap, time::Duration};

use etcd_wire::{client::Channel, messages::Watching};
use futures::{StreamExt as _, future::try_join_all};
use kv_client::{WatchEvent, prefix};
use kv_server::testing::TestCluster;
use tokio::sync::mpsc;

use crate::{
    etcd::{create, next, watch},
    etcd_watches::revisions,
};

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
        let mut events = cluster.client().watch(prefix("seen")).from_revision(first).await.unwrap();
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

/// The watches finish a page of puts while the node still looks through a delete that its event cache cannot hold.
#[tokio::test(flavor = "multi_thread")]
async fn many_watches_get_a_large_delete_that_follows_their_puts() {
    const WATCHES: usize = 300;
    const PUTS: usize = 5;
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    let bulk = (0..4_000).map(|number| kv.put(format!("z{number}"), vec![0; 3_000]).into_future());
    try_join_all(bulk).await.unwrap();
    let (sender, mut responses) =
        watch(&Channel::connect(&cluster.endpoints()[0]).await.unwrap()).await;
    for key in ["a", "{idle"].repeat(WATCHES) {
        sender.send(Watching::Create(create(key))).await.unwrap();
        assert!(next(&mut responses).await.created);
    }
    let first = kv.revision().await.unwrap().0.cast_signed() + 1;
    try_join_all((0..PUTS).map(|_| kv.put("a", "").into_future())).await.unwrap();
    kv.delete(kv_client::all()).await.unwrap();
    let last = kv.put("a", "").await.unwrap().revision.0.cast_signed();
    let (mut received, mut complete) = (BTreeMap::<i64, Vec<i64>>::new(), 0);
    while complete < WATCHES {
        let response = next(&mut responses).await;
        let all = received.entry(response.watch_id).or_default();
        all.extend(revisions(&response));
        if all.last() == Some(&last) {
            assert_eq!(*all, Vec::from_iter(first..=last), "watch {}", response.watch_id);
            complete += 1;
        }
    }
}
