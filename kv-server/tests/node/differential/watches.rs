//! Compares watch events with a real etcd, for watches that share streams and are created and cancelled between writes.

use std::collections::BTreeMap;

use etcd_wire::{client::Answers, messages::*};
use futures::{SinkExt as _, channel::mpsc};
use kv_server::testing::TestCluster;
use tokio::time::timeout;

use super::{Call, Etcd, Generator, Side, TIMEOUT, revision_in, setting};

const KEYS: [&str; 3] = ["a", "b", "c"];
const STREAMS: u8 = 3;
const STEPS: usize = 300;
/// The maximum number of revisions by which a watch may start in the future.
const AHEAD: i64 = 50;

struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Answers<WatchResponse>,
    /// The events received by each watch.
    events: BTreeMap<i64, Vec<Event>>,
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

impl Stream {
    /// Creates or cancels a watch, and waits until that is confirmed.
    async fn send_and_confirm(&mut self, request: Watching) {
        self.requests.send(WatchRequest { request: Some(request) }).await.unwrap();
        while !self.read().await {}
    }

    /// Reads one response, and returns whether it confirms a creation or cancellation.
    async fn read(&mut self) -> bool {
        let response = timeout(TIMEOUT, self.responses.next()).await.expect("a watch is silent");
        let WatchResponse { watch_id, created, canceled, events, .. } = response.unwrap().unwrap();
        if canceled {
            self.events.remove(&watch_id);
        } else if created {
            self.events.insert(watch_id, Vec::new());
        } else if let Some(received) = self.events.get_mut(&watch_id) {
            assert!(
                received.last().map(revision) < events.first().map(revision),
                "a revision is split"
            );
            received.extend(events);
        }
        created || canceled
    }
}

fn put(key: &'static str) -> Call {
    Call::Put(PutRequest { key: key.into(), ..PutRequest::default() })
}

fn delete(key: &'static str, end: &'static str) -> Call {
    Call::Delete(DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false })
}

/// Runs a seed, and returns the events of each watch with its stream and id.
async fn run_seed(seed: u64, mut side: Side) -> Vec<(usize, i64, Vec<Event>)> {
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let (requests, sent) = mpsc::channel(1);
        let responses = side.channels[0].stream("etcdserverpb.Watch/Watch", sent).await.unwrap();
        streams.push(Stream { requests, responses, events: BTreeMap::new() });
    }
    let mut write = async |call| revision_in(&side.execute(&call).await).unwrap();
    let (mut generator, mut now) = (Generator::new(seed), 1);
    for _ in 0..STEPS {
        let stream = &mut streams[usize::from(generator.below(STREAMS))];
        let (key, end) = (generator.pick(&KEYS), generator.pick(&["", "z"]));
        let ids: Vec<i64> = stream.events.keys().copied().collect();
        match generator.below(10) {
            0..4 => now = write(put(key)).await,
            4 => now = write(delete(key, end)).await,
            5 if !ids.is_empty() => {
                stream
                    .send_and_confirm(Watching::Cancel(WatchCancelRequest {
                        watch_id: generator.pick(&ids),
                    }))
                    .await;
            }
            // Create several watches on the same range, since the server groups them.
            _ => {
                for _ in 0..=generator.below(3) {
                    let create = WatchCreateRequest {
                        key: key.into(),
                        range_end: end.into(),
                        start_revision: generator.pick(&[0, 0, now / 2, now, now + 1, now + AHEAD]),
                        filters: generator.pick(&[vec![], vec![], vec![0], vec![1]]),
                        prev_kv: generator.once_in(3),
                        ..WatchCreateRequest::default()
                    };
                    stream.send_and_confirm(Watching::Create(create)).await;
                }
            }
        }
    }
    // Every watch receives some of these writes, which shows that it has received all earlier events.
    for (_, key) in (0..2 * AHEAD).zip(KEYS.iter().cycle()) {
        write(put(key)).await;
    }
    write(delete("a", "z")).await;
    let mut all = Vec::new();
    for (number, mut stream) in streams.into_iter().enumerate() {
        while stream.events.values().any(|received| received.last().map(revision) <= Some(now)) {
            stream.read().await;
        }
        for (id, mut received) in stream.events {
            received.retain(|event| revision(event) <= now);
            all.push((number, id, received));
        }
    }
    all
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn events_match_etcd() {
    let first = setting("ETCD_SEED", 1);
    for seed in first..first + setting("ETCD_SEEDS", 1) {
        let etcd = Etcd::start();
        let cluster = TestCluster::start(1).await.unwrap();
        let (theirs, ours) = (Side::new(vec![etcd.connect().await]), Side::of(&cluster).await);
        let (expected, received) = tokio::join!(run_seed(seed, theirs), run_seed(seed, ours));
        assert_eq!(received.len(), expected.len(), "ETCD_SEED={seed}");
        for (received, expected) in received.iter().zip(&expected) {
            assert_eq!(received, expected, "ETCD_SEED={seed}");
        }
    }
}
