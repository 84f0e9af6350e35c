//! Tests of snapshot transfer between two engines on one simulated disk.

use std::{assert_matches, path::Path, sync::Arc, time::Duration};

use kv_state::{DATA, LiveStore, StoreHome, partitions};
use kv_types::{SnapshotAsk, SnapshotPart, SnapshotRefusal};
use lsm_store::{
    Executor, IncomingSnapshot, Op, Options, Position, SequenceNumber,
    vfs::{MemVfs, Vfs},
};
use raft_core::{
    FetchId, LogIndex, LogPos, Membership, Micros, NodeId, NodeInfo, SnapshotMeta, Term,
};

use super::{Received, SnapshotAnswer, SnapshotQuestion, SnapshotReceiver, SnapshotSource};
use crate::snapshot::{SnapshotJob, SnapshotNews};

const NOW: Micros = Micros(1_000_000);
const SENDER: &str = "/sender";

fn store(vfs: &MemVfs, dir: &str, id: u128) -> LiveStore {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    let options = Options { uid_seed: 5, ..Options::new(id, partitions()) };
    let home = StoreHome::new(vfs, Path::new(dir));
    home.open(options, Executor::Inline, LogPos::default()).unwrap()
}

/// Writes a table of about 100 KiB that ends at `index`.
fn write_table(store: &LiveStore, index: u64) {
    let store = store.now();
    let mut run = store.begin_run(Position { index, term: 1, extra: Vec::new() }).unwrap();
    for key in 0..100_u64 {
        // Incompressible data.
        let value: Vec<u8> = (0..128_u64)
            .flat_map(|at| {
                (key * index * 7919 + at).wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes()
            })
            .collect();
        let op = Op::Put { key: &key.to_be_bytes(), value: &value };
        run.apply(DATA, SequenceNumber(index * 100 + key), &[op]).unwrap();
    }
    run.publish().unwrap();
    store.flush().unwrap();
}

fn meta(index: LogIndex) -> Option<SnapshotMeta> {
    let nodes = [(NodeId::new(1).unwrap(), NodeInfo::default())];
    let membership = Arc::new(Membership::of_voters(nodes.into()).unwrap());
    let pos = LogPos { term: Term(1), index };
    Some(SnapshotMeta { pos, membership, membership_at: LogIndex(0) })
}

fn source(store: &LiveStore) -> SnapshotSource {
    SnapshotSource::open(NodeId::new(1).unwrap(), store.clone(), "/snapshot".into()).unwrap()
}

fn receiver_for(live: &LiveStore, begun: Option<u128>) -> SnapshotReceiver {
    let identity = crate::testing::identity_file(Arc::clone(&live.home().vfs), Path::new("/data"));
    SnapshotReceiver::new(live.clone(), begun, identity)
}

const fn job(id: u64) -> SnapshotJob {
    let from = NodeId::new(1).unwrap();
    SnapshotJob::Fetch { id: FetchId(id), from, at_least: LogIndex(1) }
}

fn ask(source: &mut SnapshotSource, ask: SnapshotAsk) -> Result<SnapshotPart, SnapshotRefusal> {
    if source.has_to_make(NOW, &ask) {
        source.make(NOW, meta)?;
    }
    source.answer(NOW, ask)
}

/// Relays requests and responses until the fetch ends or `limit` requests have been served.
fn relay(
    source: &mut SnapshotSource,
    receiver: &mut SnapshotReceiver,
    begun: Received,
    mut limit: u32,
) -> (Option<SnapshotNews>, Option<SnapshotQuestion>) {
    let mut received = begun;
    while let Some(question) = received.question {
        if limit == 0 {
            return (None, Some(question));
        }
        limit -= 1;
        let result = ask(source, question.ask).map_err(|refusal| refusal.to_string());
        received = receiver.answer(SnapshotAnswer { id: question.id, result });
    }
    (received.news, None)
}

#[test]
fn snapshot_resumes_after_disconnect_and_restart() {
    let vfs = MemVfs::new(1);
    let (sender, live) = (store(&vfs, SENDER, 7), store(&vfs, "/receiver", 8));
    for index in 1..=3 {
        write_table(&sender, index);
    }
    let mut source = source(&sender);
    let mut receiver = receiver_for(&live, None);
    let begun = receiver.handle(job(1));
    let (news, open) = relay(&mut source, &mut receiver, begun, 3);
    assert_eq!(news, None, "one of three tables is there");
    let broken = SnapshotAnswer { id: open.unwrap().id, result: Err("cut".to_owned()) };
    let failed = receiver.answer(broken.clone()).news;
    assert_eq!(failed, Some(SnapshotNews::Failed { id: FetchId(1), reason: "cut".to_owned() }));
    assert_eq!(receiver.answer(broken), Received::default(), "reported only once");

    let home = live.home();
    let resumed = IncomingSnapshot::resume(Arc::clone(&home.vfs), &home.dir).unwrap().unwrap();
    assert_eq!(resumed.wanted().len(), 2, "the others are left");
    let mut receiver = receiver_for(&live, Some(resumed.id()));
    drop(resumed);
    // The sender has newer data by now, but still holds the snapshot that was partly received.
    write_table(&sender, 4);
    let begun = receiver.handle(job(2));
    let (news, _) = relay(&mut source, &mut receiver, begun, u32::MAX);
    let Some(SnapshotNews::Staged { id: FetchId(2), meta: staged, bytes }) = news else {
        panic!("{news:?}")
    };
    assert_eq!(Some(staged), meta(LogIndex(3)), "the partly received snapshot");
    assert!((200 << 10..250 << 10).contains(&bytes), "{bytes} bytes came for two tables");
    let staged = home.staged(meta(LogIndex(3)).unwrap().pos).unwrap();
    assert!(staged.is_some(), "it is staged next to the engine");
    receiver.handle(SnapshotJob::Discard { id: FetchId(2) });
    let left = IncomingSnapshot::resume(Arc::clone(&home.vfs), &home.dir).unwrap();
    assert!(left.is_none(), "removed when it is not wanted");
}

#[test]
fn damaged_tables_and_chunks_are_rejected() {
    let vfs = MemVfs::new(1);
    let (sender, live) = (store(&vfs, SENDER, 7), store(&vfs, "/receiver", 8));
    write_table(&sender, 1);
    let mut source = source(&sender);
    let mut receiver = receiver_for(&live, None);
    let begun = receiver.handle(job(1));
    let (_, open) = relay(&mut source, &mut receiver, begun, 2);
    let question = open.unwrap();
    let Ok(SnapshotPart::Chunk(mut chunk)) = ask(&mut source, question.ask) else {
        panic!("no chunk")
    };
    chunk.digest ^= 1;
    let result = Ok(SnapshotPart::Chunk(chunk));
    let news = receiver.answer(SnapshotAnswer { id: question.id, result }).news;
    let Some(SnapshotNews::Failed { reason, .. }) = news else { panic!("{news:?}") };
    assert!(reason.contains("another digest"), "{reason}");

    let mut source = self::source(&sender);
    let tables = vfs.files().into_iter().filter(|path| path.starts_with("/sender/sst"));
    for table in tables {
        vfs.flip(&table, 1000, 1).unwrap();
    }
    let begun = receiver.handle(job(2));
    let (news, _) = relay(&mut source, &mut receiver, begun, u32::MAX);
    let Some(SnapshotNews::Failed { reason, .. }) = news else { panic!("{news:?}") };
    assert!(reason.contains("/snapshot/1/sst/"), "names the file: {reason}");
    assert!(!sender.now().damage().unwrap().is_empty(), "the engine knows");
    let again = ask(&mut source, SnapshotAsk::Describe { at_least: LogIndex(1), begun: None });
    assert_matches!(again, Err(SnapshotRefusal::NotNow { .. }));
    assert_eq!(source.deadline(), None, "no checkpoint is made of a damaged engine");
}

#[test]
fn checkpoint_is_shared_and_expires() {
    let vfs = MemVfs::new(1);
    let sender = store(&vfs, SENDER, 7);
    write_table(&sender, 1);
    let mut source = source(&sender);
    let files = |vfs: &MemVfs| vfs.files().iter().filter(|p| p.starts_with("/snapshot")).count();
    let describe = |source: &mut SnapshotSource, at_least, now| {
        let question = SnapshotAsk::Describe { at_least: LogIndex(at_least), begun: None };
        let made = source.has_to_make(now, &question);
        if made {
            source.make(now, meta).unwrap();
        }
        match source.answer(now, question) {
            Ok(SnapshotPart::Description(description)) => (made, description.pos.index.0),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(describe(&mut source, 1, NOW), (true, 1), "the first makes it");
    write_table(&sender, 2);
    assert_eq!(describe(&mut source, 1, NOW), (false, 1), "the second shares it");
    assert_eq!(describe(&mut source, 2, NOW), (true, 2), "the third needs more");
    write_table(&sender, 3);
    let later = NOW.after(Duration::from_secs(60));
    assert_eq!(describe(&mut source, 1, later), (true, 3), "a late receiver gets a fresh one");
    source.expire(source.deadline().unwrap());
    assert!(files(&vfs) > 0, "it was used later than the others");
    source.expire(source.deadline().unwrap());
    assert_eq!((files(&vfs), source.deadline()), (0, None), "removed when idle");

    describe(&mut source, 1, later);
    drop(self::source(&sender));
    assert_eq!(files(&vfs), 0, "leftovers are removed at startup");
}

/// A sender with three tables, and a receiver that has one and a half of them.
struct HalfWay {
    vfs: MemVfs,
    sender: LiveStore,
    source: SnapshotSource,
    receiver: SnapshotReceiver,
    next: Received,
}

impl HalfWay {
    fn new() -> Self {
        let vfs = MemVfs::new(1);
        let (sender, live) = (store(&vfs, SENDER, 7), store(&vfs, "/receiver", 8));
        (1..=3).for_each(|index| write_table(&sender, index));
        let (mut source, mut receiver) = (source(&sender), receiver_for(&live, None));
        let begun = receiver.handle(job(1));
        let mut question = relay(&mut source, &mut receiver, begun, 3).1.unwrap();
        if let SnapshotAsk::Read { max_bytes, .. } = &mut question.ask {
            *max_bytes = 50 << 10;
        }
        let result = Ok(ask(&mut source, question.ask).unwrap());
        let next = receiver.answer(SnapshotAnswer { id: question.id, result });
        Self { vfs, sender, source, receiver, next }
    }

    /// Continues the fetch, and returns how it ends.
    fn finish(&mut self) -> SnapshotNews {
        let next = std::mem::take(&mut self.next);
        relay(&mut self.source, &mut self.receiver, next, u32::MAX).0.unwrap()
    }

    fn has_checkpoint(&self) -> bool {
        self.vfs.files().iter().any(|path| path.starts_with("/snapshot"))
    }
}

#[test]
fn second_receiver_does_not_restart_the_first() {
    let mut it = HalfWay::new();
    write_table(&it.sender, 4);
    ask(&mut it.source, SnapshotAsk::Describe { at_least: LogIndex(4), begun: None }).unwrap();
    let SnapshotNews::Staged { meta: staged, .. } = it.finish() else { panic!("restarted") };
    assert_eq!(Some(staged), meta(LogIndex(3)));
}

#[test]
fn receiver_keeps_what_a_newer_checkpoint_contains() {
    let mut it = HalfWay::new();
    // The sender restarts.
    it.source = source(&it.sender);
    assert_matches!(it.finish(), SnapshotNews::Failed { .. }, "the checkpoint is gone");
    it.next = it.receiver.handle(job(2));
    let SnapshotNews::Staged { bytes, .. } = it.finish() else { panic!("not staged") };
    assert!((140 << 10..180 << 10).contains(&bytes), "{bytes} bytes for a table and a half");
    assert_eq!(it.vfs.list(Path::new("/receiver/incoming")).unwrap().len(), 1);
}

#[test]
fn finished_transfer_releases_its_checkpoint() {
    let mut it = HalfWay::new();
    let soon = NOW.after(Duration::from_secs(15));
    it.source.expire(soon);
    assert_matches!(it.finish(), SnapshotNews::Staged { .. }, "an interrupted one is kept");
    it.source.expire(soon);
    assert!(!it.has_checkpoint());
}

#[test]
fn low_disk_space_releases_replaced_tables() {
    let mut it = HalfWay::new();
    let later = NOW.after(Duration::from_secs(15));
    it.source.release_space(later);
    assert!(it.has_checkpoint(), "it takes no space of its own");
    it.sender.now().compact_all().unwrap();
    it.source.release_space(NOW);
    assert!(it.has_checkpoint(), "it is in use, and small");
    it.source.release_space(later);
    assert!(!it.has_checkpoint());
}
