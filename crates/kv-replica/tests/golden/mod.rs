//! Checks that this build applies the logs of releases 0.1.0 and 0.4.0 to 0.7.0 exactly as they did. The data comes from
//! killed nodes; `data/VERSION/README.md` describes how it was created.

use std::{collections::BTreeSet, fs, path::Path, sync::Arc, time::Duration};

use kv_replica::{Parts, finish_recovery_in_place, recover_in_place};
use kv_state::{
    identity::Identity,
    jobs::{Applied, ApplyDone, ApplyJob},
    level::Level,
};
use lsm_store::{
    Executor,
    vfs::{CrashPolicy, MemVfs, Vfs},
};
use raft_core::{Body, Compaction, Entry, FetchFor, FetchId, LogIndex, Micros, NodeChange};
use raft_log::FetchJob;

use crate::harness::{Cluster, DIR, config, info, node_id, put};

const NODE: &[u8] = include_bytes!("../data/0.1.0/node.tar.zst");
const STATES: &str = include_str!("../data/0.1.0/states.txt");
const EXPORT: &str = include_str!("../data/0.1.0/export.jsonl");

/// The state after an entry: its index, the hash and the revision.
type State = (u64, u64, u64);

const fn state(applied: &Applied) -> State {
    (applied.index.0, applied.state_hash, applied.revision.0)
}

/// Parses the states that a release recorded.
fn states(text: &str) -> Vec<State> {
    let read = |line: &str| {
        let mut words = line.split(' ');
        let mut next = |radix| u64::from_str_radix(words.next().unwrap(), radix).unwrap();
        (next(10), next(16), next(10))
    };
    text.lines().map(read).collect()
}

/// Unpacks the data directory. A tar header is 512 bytes, with the name at offset 0, the octal size at 124 and the
/// type at 156. The content follows, padded to a multiple of 512.
fn directory(packed: &[u8]) -> MemVfs {
    let archive = zstd::decode_all(packed).unwrap();
    let vfs = MemVfs::new(1);
    let mut rest = &archive[..];
    while rest[0] != 0 {
        let (header, after) = rest.split_at(512);
        let text = |field: &[u8]| {
            let end = field.iter().position(|byte| *byte == 0).unwrap_or(field.len());
            String::from_utf8(field[..end].to_vec()).unwrap()
        };
        let path = Path::new(DIR).join(text(&header[..100]));
        let size = usize::from_str_radix(text(&header[124..136]).trim(), 8).unwrap();
        if header[156] == b'5' {
            vfs.create_dir_all(&path).unwrap();
        } else {
            vfs.create_new(&path).unwrap().write_all_at(&after[..size], 0).unwrap();
            vfs.replace(&path, &after[..size]).unwrap();
        }
        rest = &after[size.next_multiple_of(512)..];
    }
    for file in vfs.files() {
        file.ancestors().skip(1).for_each(|dir| vfs.sync_dir(dir).unwrap());
    }
    vfs
}

fn open(vfs: &MemVfs) -> Parts<u64> {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    kv_replica::open(vfs, Path::new(DIR), &config(1, 1), Executor::Inline, 1, Micros(0)).unwrap()
}

/// Reads the whole log.
fn entries(parts: &Parts<u64>) -> Vec<Entry> {
    let (mut entries, hi): (Vec<Entry>, _) = (Vec::new(), parts.report.last.index);
    while entries.last().is_none_or(|last| last.pos.index < hi) {
        let lo = entries.last().map_or(LogIndex(1), |last| last.pos.index.next());
        let (id, purpose) = (FetchId(1), FetchFor::Apply);
        let job = FetchJob { id, purpose, lo, hi, max_bytes: 1 << 20 };
        entries.extend(parts.log_reader.handle(job).result.unwrap().iter().cloned());
    }
    entries
}

#[test]
fn log_of_0_1_0_applies_identically() {
    let log = entries(&open(&directory(NODE)));
    let states = states(STATES);
    assert_eq!(log.len(), states.len(), "the whole log is there");
    let kind = |entry: &Entry| match &entry.body {
        // The kind follows the timestamp and the version.
        Body::Command(bytes) => Some(bytes[9]),
        Body::Noop | Body::Config(_) => None,
    };
    for wanted in 1..=11 {
        assert!(log.iter().any(|entry| kind(entry) == Some(wanted)), "no command of kind {wanted}");
    }
    for length in [1, 7, log.len()] {
        let mut applier = open(&MemVfs::new(2)).applier;
        for run in log.chunks(length) {
            let job = ApplyJob::<u64>::Entries { entries: run.into(), waiters: Vec::new() };
            let (ApplyDone::Applied(applied), _) = applier.handle(job) else {
                panic!("entries up to {:?} in runs of {length} stop the node", run.last())
            };
            let expected = states[usize::try_from(applied.index.0).unwrap() - 1];
            assert_eq!(state(&applied), expected, "in runs of {length}");
        }
        assert_eq!(applier.applied().level, Level::ONE, "nobody raised it");
    }
}

/// Returns the kinds of a command and of its wrappers, from the outside in.
fn kinds(command: &[u8]) -> Vec<u8> {
    let inner = match command[1] {
        // A user and an epoch.
        16 | 32 => &command[2 + 4 + 8..],
        // A node, and two texts.
        26 => (0..2).fold(&command[2 + 8..], |rest, _| &rest[1 + usize::from(rest[0])..]),
        // An annex, after its length.
        36 => &command[2 + 4 + u32::from_le_bytes(command[2..6].try_into().unwrap()) as usize..],
        kind => return vec![kind],
    };
    [vec![command[1]], kinds(inner)].concat()
}

#[test]
fn log_of_0_4_0_applies_identically() {
    assert_log_applies("0.4.0", Level::FOUR, &[]);
}

#[test]
fn log_of_0_5_0_applies_identically() {
    assert_log_applies("0.5.0", Level::FIVE, &[33, 34]);
}

#[test]
fn log_of_0_6_0_applies_identically() {
    assert_log_applies("0.6.0", Level::SIX, &[33, 34, 35]);
}

#[test]
fn log_of_0_7_0_applies_identically() {
    assert_log_applies("0.7.0", Level::SEVEN, &[33, 34, 35, 36]);
}

#[test]
fn log_of_0_7_0_has_every_use_of_an_annex() {
    let log = entries(&open(&directory(include_bytes!("../data/0.7.0/node.tar.zst"))));
    let annexed = log.iter().filter_map(|entry| {
        let Body::Command(bytes) = &entry.body else { return None };
        let [.., 36, kind] = kinds(&bytes[8..])[..] else { return None };
        Some(kind)
    });
    // A transaction and an update with TTLs, and a logout with a nonce.
    assert_eq!(annexed.collect::<BTreeSet<u8>>(), [6, 13, 34].into());
}

/// Replays the log of a release, which has the kinds of commands of 0.4.0 and `later_kinds`.
fn assert_log_applies(release: &str, level: Level, later_kinds: &[u8]) {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(release);
    let log = entries(&open(&directory(&fs::read(data.join("node.tar.zst")).unwrap())));
    let found = log.iter().flat_map(|entry| match &entry.body {
        Body::Command(bytes) => kinds(&bytes[8..]),
        Body::Noop | Body::Config(_) => Vec::new(),
    });
    let all = (1..=20).chain([23, 24, 26, 27, 28, 29, 32]).chain(later_kinds.iter().copied());
    assert_eq!(found.collect::<BTreeSet<u8>>(), all.collect(), "every kind of command is there");
    let states = states(&fs::read_to_string(data.join("states.txt")).unwrap());
    for length in [1, 7, log.len()] {
        let mut applier = open(&MemVfs::new(2)).applier;
        let mut applied = Vec::new();
        for run in log.chunks(length) {
            let job = ApplyJob::<u64>::Entries { entries: run.into(), waiters: Vec::new() };
            let (ApplyDone::Applied(after), _) = applier.handle(job) else {
                panic!("entries up to {:?} in runs of {length} stop the node", run.last())
            };
            applied.push(state(&after));
        }
        // The hash covers all earlier entries, including those after which the node was not sampled.
        assert_eq!(applied.last(), states.last(), "in runs of {length}");
        for expected in &states {
            let found = applied.iter().find(|found| found.0 == expected.0);
            assert!(found.is_none_or(|found| found == expected), "{found:?}, not {expected:?}");
        }
        assert_eq!(applier.applied().level, level, "the log ends at the level of its release");
    }
}

#[test]
fn directory_of_0_1_0_opens_and_replicates() {
    let mut cluster = Cluster::with(1, 1, |config| {
        // Discard the log as soon as it is flushed to tables, so that a new node needs a snapshot.
        let nothing = Compaction { trailing_entries: 0, trailing_bytes: 0, lag_bytes_max: 0 };
        config.raft.compaction = Some(nothing);
    });
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    cluster.node(1).vfs = directory(NODE);
    cluster.start(1).unwrap();
    let report = cluster.parts(1).report.clone();
    assert!(report.durable.0 > 0 && report.replayed > 0, "from tables and log: {report:?}");
    assert_eq!(report.mended, [""; 0], "nothing was taken for damage");
    let applied = cluster.status(1).applied;
    assert_eq!(state(&applied), states(STATES)[usize::try_from(applied.index.0).unwrap() - 1]);

    cluster.await_leader();
    let export: String = cluster
        .content(1)
        .iter()
        .map(|(key, value)| [key, value].map(|bytes| str::from_utf8(bytes).unwrap()))
        .map(|[key, value]| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n"))
        .collect();
    assert_eq!(export, EXPORT);

    cluster.write(1, &put("written", "by this release")).unwrap();
    // Id 2 belonged to a removed member.
    cluster.join(3);
    cluster.change(1, NodeChange::AddLearner { id: node_id(3), info: info(3) }).unwrap();
    let agreed = cluster.run_until(5_000, |cluster| {
        let [old, new] = [1, 3].map(|id| state(&cluster.status(id).applied));
        old == new && cluster.snapshot_events.iter().any(|(node, _news)| *node == 3)
    });
    assert!(agreed, "{:?}", cluster.snapshot_events);
    assert_eq!(cluster.content(3), cluster.content(1));
}

/// A recovery logs commands of a later level than the data has.
#[test]
fn directory_of_0_1_0_is_recovered() {
    let (disk, dir) = (directory(NODE), Path::new(DIR));
    let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
    recover_in_place(&vfs, dir, 7, Duration::ZERO).unwrap();
    finish_recovery_in_place(&disk, dir).unwrap();

    let mut cluster = Cluster::new(1, 1);
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    let identity = Identity::read(&disk, dir, Level::NEWEST).unwrap().unwrap();
    cluster.node(1).config.cluster_id = identity.cluster_id;
    cluster.node(1).vfs = disk;
    cluster.start(1).unwrap();
    cluster.await_leader();
    cluster.write(1, &put("written", "after the recovery")).unwrap();
    assert!(cluster.status(1).applied.level >= Level::BASELINE);
    assert_eq!(cluster.content(1).len(), EXPORT.lines().count() + 1);
}
