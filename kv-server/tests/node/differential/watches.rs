//! Compares watch events with a real etcd, for watches that share streams and are created and cancelled between writes.

use std::collections::BTreeMap;

use futures::{SinkExt as _, channel::mpsc};
use kv_server::testing::TestCluster;
use raft_rpc::etcd::{client::Answers, messages::*};
use tokio::time::timeout;

use super::{Asked, Dice, Etcd, PATIENCE, Side, revision_in, setting};

const KEYS: [&str; 3] = ["a", "b", "c"];
const STREAMS: u8 = 3;
const STEPS: usize = 300;
/// The maximum number of revisions by which a watch may start in the future.
const AHEAD: i64 = 50;

struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    answers: Answers<WatchResponse>,
    /// The events received by each watch.
    events: BTreeMap<i64, Vec<Event>>,
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

impl Stream {
    /// Creates or cancels a watch, and waits until that is confirmed.
    async fn ask(&mut self, request: Watching) {
        self.requests.send(WatchRequest { request: Some(request) }).await.unwrap();
        while !self.read().await {}
    }

    /// Reads one response, and returns whether it confirms a creation or cancellation.
    async fn read(&mut self) -> bool {
        let answer = timeout(PATIENCE, self.answers.next()).await.expect("a watch is silent");
        let WatchResponse { watch_id, created, canceled, events, .. } = answer.unwrap().unwrap();
        if canceled {
            self.events.remove(&watch_id);
        } else if created {
            self.events.insert(watch_id, Vec::new());
        } else if let Some(told) = self.events.get_mut(&watch_id) {
            assert!(
                told.last().map(revision) < events.first().map(revision),
                "a revision is split"
            );
            told.extend(events);
        }
        created || canceled
    }
}

fn put(key: &'static str) -> Asked {
    Asked::Put(PutRequest { key: key.into(), ..PutRequest::default() })
}

fn delete(key: &'static str, end: &'static str) -> Asked {
    Asked::Delete(DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false })
}

/// Runs a seed, and returns the events of each watch with its stream and id.
async fn play(seed: u64, mut side: Side) -> Vec<(usize, i64, Vec<Event>)> {
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let (requests, sent) = mpsc::channel(1);
        let answers = side.channels[0].stream("etcdserverpb.Watch/Watch", sent).await.unwrap();
        streams.push(Stream { requests, answers, events: BTreeMap::new() });
    }
    let mut write = async |asked| revision_in(&side.ask(&asked).await).unwrap();
    let (mut dice, mut now) = (Dice::new(seed), 1);
    for _ in 0..STEPS {
        let stream = &mut streams[usize::from(dice.below(STREAMS))];
        let (key, end) = (dice.pick(&KEYS), dice.pick(&["", "z"]));
        let ids: Vec<i64> = stream.events.keys().copied().collect();
        match dice.below(10) {
            0..4 => now = write(put(key)).await,
            4 => now = write(delete(key, end)).await,
            5 if !ids.is_empty() => {
                stream
                    .ask(Watching::Cancel(WatchCancelRequest { watch_id: dice.pick(&ids) }))
                    .await;
            }
            // Create several watches on the same range, since the server groups them.
            _ => {
                for _ in 0..=dice.below(3) {
                    let create = WatchCreateRequest {
                        key: key.into(),
                        range_end: end.into(),
                        start_revision: dice.pick(&[0, 0, now / 2, now, now + 1, now + AHEAD]),
                        filters: dice.pick(&[vec![], vec![], vec![0], vec![1]]),
                        prev_kv: dice.once_in(3),
                        ..WatchCreateRequest::default()
                    };
                    stream.ask(Watching::Create(create)).await;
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
        while stream.events.values().any(|told| told.last().map(revision) <= Some(now)) {
            stream.read().await;
        }
        for (id, mut told) in stream.events {
            told.retain(|event| revision(event) <= now);
            all.push((number, id, told));
        }
    }
    all
}

#[tokio::test]
async fn events_are_those_of_etcd() {
    let first = setting("ETCD_SEED", 1);
    for seed in first..first + setting("ETCD_SEEDS", 1) {
        let Some(etcd) = Etcd::start() else { return };
        let cluster = TestCluster::start(1).await.unwrap();
        let (theirs, ours) = (Side::new(vec![etcd.connect().await]), Side::of(&cluster).await);
        let (expected, told) = tokio::join!(play(seed, theirs), play(seed, ours));
        assert_eq!(told.len(), expected.len(), "ETCD_SEED={seed}");
        for (told, expected) in told.iter().zip(&expected) {
            assert_eq!(told, expected, "ETCD_SEED={seed}");
        }
    }
}
