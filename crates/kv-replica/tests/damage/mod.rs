//! Corrupted files: a node sets them aside and recovers from its peers, without ever returning wrong data.

use std::{
    assert_matches,
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use kv_replica::{OpenError, ReplicaConfig, ReplicaFailure, ReplicaInput};
use kv_types::{Fault, KeyValue, Response, Revision, WriteOperation, WriteRequest};
use lsm_store::{
    rng::SplitMix64,
    vfs::{CrashPolicy, MemVfs, Vfs},
};
use raft_core::{Compaction, LogIndex, Quarantine};

use crate::{
    harness::{Cluster, DIR, put},
    written,
};

mod images;
mod together;

#[path = "../../../../lsm-store/tests/store/stamp.rs"]
mod stamp;

/// The parts of a data directory that hold data.
const LOG: &str = "raft-log";
const STORE: &str = "store";

/// The only recovery that leaves files in `damaged/`.
const DIVERGED: &str = "after a divergence";

fn tune(config: &mut ReplicaConfig) {
    config.raft.quarantine = true;
    config.storage.log_segment_bytes = 8 << 10;
    // Make every read go to the disk.
    config.storage.block_cache_bytes = 0;
}

/// Compacts logs aggressively, so that recovery needs a snapshot.
fn tune_short(config: &mut ReplicaConfig) {
    tune(config);
    config.storage.log_segment_bytes = 4 << 10;
    config.raft.compaction =
        Some(Compaction { trailing_entries: 8, trailing_bytes: 2 << 10, lag_bytes_max: 8 << 10 });
}

fn fill(cluster: &mut Cluster, round: u64, writes: u64) {
    let leader = cluster.await_leader();
    for write in 0..writes {
        let value = format!("{round} {}", "v".repeat(200));
        written(cluster.write(leader, &put(&format!("key-{:02}", write % 40), &value)));
    }
}

/// Returns the non-empty files in one part of the data directory.
fn files_of(vfs: &MemVfs, part: &str) -> Vec<PathBuf> {
    let within = Path::new(DIR).join(part);
    let mut files = vfs.files();
    files.retain(|file| {
        file.starts_with(&within)
            && !file.ends_with("LOCK")
            && vfs.content(file).is_ok_and(|content| !content.is_empty())
    });
    files
}

fn tables(vfs: &MemVfs) -> Vec<PathBuf> {
    let mut files = files_of(vfs, STORE);
    files.retain(|file| file.extension().is_some_and(|extension| extension == "sst"));
    files
}

/// Flips a random bit in the written part of a file.
fn flip(vfs: &MemVfs, file: &Path, rng: &mut SplitMix64) {
    let content = vfs.content(file).unwrap();
    let used = content.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1;
    vfs.flip(file, rng.below(used), 1 << rng.below(8)).unwrap();
}

/// Flips a bit in the last value in the log, which no table holds yet. Returns the file.
fn flip_in_last_entries(vfs: &MemVfs) -> PathBuf {
    let find = |file: PathBuf| {
        let at = vfs.content(&file).unwrap().windows(8).rposition(|bytes| bytes == b"vvvvvvvv")?;
        Some((file, at as u64))
    };
    let (file, at) = files_of(vfs, LOG).into_iter().rev().find_map(find).expect("a value");
    vfs.flip(&file, at, 1).unwrap();
    file
}

/// Flips a bit in every block of every table.
fn flip_tables(vfs: &MemVfs) {
    let tables = tables(vfs);
    assert!(!tables.is_empty(), "there are tables");
    for table in tables {
        for at in (20..vfs.content(&table).unwrap().len()).step_by(200) {
            vfs.flip(&table, at as u64, 1).unwrap();
        }
    }
}

/// Waits until a node has recovered, and compares its data with the leader's.
fn await_recovery(cluster: &mut Cluster, id: u64, context: &str) {
    let leader = cluster.await_leader();
    let done = cluster.run_until(20_000, |cluster| {
        let (node, leader) = (cluster.status(id), cluster.status(leader));
        node.is_whole && node.applied.index == leader.applied.index
    });
    assert!(done, "{context}: node {id} has not recovered: {:?}", cluster.status(id));
    let (node, other) = (cluster.status(id).applied, cluster.status(leader).applied);
    assert_eq!(node.state_hash, other.state_hash, "{context}: the state differs");
    assert_eq!(cluster.content(id), cluster.content(leader), "{context}: the content differs");
    let mut aside = files_of(&cluster.nodes[&id].vfs, "damaged");
    aside.retain(|file| context != DIVERGED || !file.starts_with("/data/damaged/kept-1"));
    assert_eq!(aside, Vec::<PathBuf>::new(), "{context}: the corrupted files were not removed");
}

#[test]
#[ignore = "slow"]
fn bit_flip_at_rest_is_harmless_or_repaired() {
    let mut repaired = BTreeMap::<&str, u32>::new();
    for seed in 0..12 {
        let mut rng = SplitMix64::new(seed);
        // Odd seeds compact their logs, and so need a snapshot.
        let mut cluster = Cluster::with(3, seed, if seed % 2 == 0 { tune } else { tune_short });
        fill(&mut cluster, 0, 120);
        for round in 1..8 {
            let context = format!("seed {seed}, round {round}");
            let id = 1 + rng.below(3);
            cluster.parts(id).log_writer.note_durable().unwrap();
            cluster.crash(id, CrashPolicy::KEEP_ALL);
            let vfs = cluster.node(id).vfs.clone();
            let part = [LOG, STORE, "BALLOT"][usize::try_from(rng.below(3)).unwrap()];
            let files = files_of(&vfs, part);
            let file = files[usize::try_from(rng.below(files.len() as u64)).unwrap()].clone();
            flip(&vfs, &file, &mut rng);
            fill(&mut cluster, round, 20);
            cluster.start(id).unwrap_or_else(|error| panic!("{context}, {part}: {error}"));
            for report in &cluster.parts(id).report.mended {
                assert!(report.contains(DIR) && report.contains("damaged"), "{context}: {report}");
                *repaired.entry(part).or_default() += 1;
            }
            let follows = cluster.run_until(5_000, |cluster| cluster.status(id).leader.is_some());
            assert!(follows, "{context}: it knows no leader");
            let found = match cluster.read(id, "key-07") {
                Ok(found) => Some(found.expect("written in every round")),
                Err(Fault::Storage { .. }) => None,
                Err(other) => panic!("{context}: {other}"),
            };
            // These writes read the previous values, which detects corrupted blocks.
            fill(&mut cluster, round, 40);
            cluster.run(100);
            match cluster.node(id).failure.clone() {
                None => {}
                Some(ReplicaFailure::Damaged { .. }) => {
                    cluster.crash(id, CrashPolicy::KEEP_ALL);
                    cluster.start(id).unwrap_or_else(|error| panic!("{context}, again: {error}"));
                    assert!(!cluster.parts(id).report.mended.is_empty(), "{context}: forgotten");
                    *repaired.entry(part).or_default() += 1;
                }
                Some(other) => panic!("{context}, {part}: {other}"),
            }
            if cluster.try_content(id).is_err() {
                // A server records the corruption immediately in a background thread; here the next flush does.
                fill(&mut cluster, round, 80);
                cluster.crash(id, CrashPolicy::KEEP_ALL);
                cluster.start(id).unwrap_or_else(|error| panic!("{context}, read: {error}"));
                assert!(!cluster.parts(id).report.mended.is_empty(), "{context}: not recorded");
                *repaired.entry(part).or_default() += 1;
            }
            let expected = format!("{round} ");
            let is_right = |found: KeyValue| found.value.starts_with(expected.as_bytes());
            assert!(found.is_none_or(is_right), "{context}: an old value");
            await_recovery(&mut cluster, id, &context);
        }
    }
    assert!(repaired[LOG] > 10 && repaired[STORE] > 3, "too few repairs: {repaired:?}");
}

#[test]
fn corrupt_table_fails_reads_until_repaired() {
    let mut cluster = Cluster::with(3, 5, tune);
    fill(&mut cluster, 0, 200);
    cluster.run(500);
    let leader = cluster.await_leader();
    let id = leader % 3 + 1;
    flip_tables(&cluster.node(id).vfs);
    let mut refused = 0;
    for key in 0..40 {
        match cluster.read(id, &format!("key-{key:02}")) {
            Ok(found) => assert!(found.is_some(), "key {key} is missing"),
            Err(Fault::Storage { .. }) => refused += 1,
            Err(other) => panic!("key {key}: {other}"),
        }
    }
    assert!(refused > 0, "some are in the tables");
    // Overwriting those keys reads their previous values. A driver without a repair stops the node.
    fill(&mut cluster, 1, 40);
    cluster.run(100);
    let failure = cluster.node(id).failure.clone();
    let Some(ReplicaFailure::Damaged { reason }) = failure else { panic!("{failure:?}") };
    assert!(
        reason.contains(".sst is damaged at byte"),
        "the reason names the file and offset: {reason}"
    );
    cluster.crash(id, CrashPolicy::KEEP_ALL);
    cluster.start(id).unwrap();
    let report = cluster.parts(id).report.mended.clone();
    assert!(report.iter().any(|repaired| repaired.contains(".sst")), "{report:?}");
    await_recovery(&mut cluster, id, "after the restart");
}

#[test]
fn leader_without_its_tables_denies_no_lease() {
    let mut cluster = Cluster::with(3, 5, tune_short);
    let leader = cluster.await_leader();
    let (id, behind) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let operation = WriteOperation::GrantLease { ttl_ms: 60_000 };
    let granted = cluster.write(leader, &WriteRequest { tag: None, operation });
    let Ok(Response::Lease { lease, .. }) = granted else { panic!("{granted:?}") };
    fill(&mut cluster, 0, 200);
    cluster.run(500);
    cluster.crash(behind, CrashPolicy::KEEP_ALL);
    fill(&mut cluster, 1, 1);
    for node in [leader, id] {
        cluster.crash(node, CrashPolicy::KEEP_ALL);
    }
    flip_tables(&cluster.node(id).vfs);
    cluster.snapshot_interval_ms = u64::MAX;
    for node in [id, behind] {
        cluster.start(node).unwrap();
    }
    assert!(cluster.run_until(20_000, |cluster| cluster.leader() == Some(id)));
    assert!(!cluster.status(id).is_whole);

    let waiter = cluster.token();
    cluster.input(id, ReplicaInput::KeepAlive { leases: Some(vec![lease]), waiter });
    cluster.run(3_000);
    let response = cluster.responses.get(&waiter);
    assert!(response.is_none_or(Result::is_err), "{response:?}");
}

#[test]
fn corruption_stops_node_unless_only_voter() {
    for (nodes, keeps_running) in [(1, true), (3, false)] {
        let mut cluster = Cluster::with(nodes, 5, tune_short);
        fill(&mut cluster, 0, 300);
        cluster.input(1, ReplicaInput::Damaged("table 7".to_owned()));
        cluster.run(2);
        let status = cluster.status(1);
        assert_eq!(status.failure.is_none(), keeps_running, "{nodes} nodes: {status:?}");
        assert_eq!(status.damage.is_some(), keeps_running, "{nodes} nodes: {status:?}");
    }
}

/// Raft scenarios 30 and 31.
/// A node writes `CONDEMNED` when its state differs from that of its peers although all checksums are valid.
#[test]
fn diverged_data_is_replaced() {
    for (seed, tune) in [(1, tune as fn(&mut ReplicaConfig)), (2, tune_short)] {
        let mut cluster = Cluster::with(3, seed, tune);
        fill(&mut cluster, 0, 120);
        let id = cluster.await_leader() % 3 + 1;
        cluster.crash(id, CrashPolicy::KEEP_ALL);
        let vfs = cluster.node(id).vfs.clone();
        let note = Path::new(DIR).join("CONDEMNED");
        vfs.create_new(&note).unwrap().sync_all().unwrap();
        cluster.start(id).unwrap();
        let report = cluster.parts(id).report.mended.clone();
        assert!(report[0].contains("the data differ from those of the other nodes"), "{report:?}");
        assert!(!vfs.exists(&note).unwrap(), "the next start keeps the new data");
        assert_eq!(cluster.parts(id).report.replayed, 0, "the log may be what has diverged");
        await_recovery(&mut cluster, id, DIVERGED);
        cluster.parts(id).set_aside.remove().unwrap();

        let kept = kv_replica::kept::list(&vfs, Path::new(DIR)).unwrap();
        assert_eq!(vfs.list(&Path::new(DIR).join("damaged")).unwrap(), [kept[0].dir.clone()]);
        let vfs: std::sync::Arc<dyn Vfs> = std::sync::Arc::new(vfs);
        let recovered = kv_replica::recover(&vfs, &kept[0].dir, Path::new("/new"), 1).unwrap();
        assert!(
            recovered.revision >= Revision(120),
            "the copy has the unflushed writes: {recovered:?}"
        );
    }
}

#[test]
fn node_with_lost_log_does_not_elect_stale_peer() {
    for lost_end in [false, true] {
        let mut cluster = Cluster::with(3, 3, tune);
        let leader = cluster.await_leader();
        cluster.run(200);
        let [damaged, behind] = [leader % 3 + 1, (leader + 1) % 3 + 1];
        for other in [leader, damaged] {
            cluster.cut.extend([(other, behind), (behind, other)]);
        }
        fill(&mut cluster, 0, 60);
        cluster.parts(damaged).log_writer.note_durable().unwrap();
        cluster.crash(damaged, CrashPolicy::KEEP_ALL);
        let vfs = cluster.node(damaged).vfs.clone();
        let segments = files_of(&vfs, LOG);
        if lost_end {
            for segment in &segments[1..] {
                vfs.unlink(segment).unwrap();
            }
        } else {
            flip_in_last_entries(&vfs);
        }
        cluster.crash(leader, CrashPolicy::LOSE_UNSYNCED);
        cluster.cut.clear();
        cluster.start(damaged).unwrap();
        cluster.run(5_000);
        assert_eq!(
            cluster.leader(),
            None,
            "lost end {lost_end}: a node without the committed entries was elected"
        );
        let quarantine = cluster.status(damaged).quarantine;
        assert_eq!(
            matches!(quarantine, Some(Quarantine::After(_))),
            lost_end,
            "the end is known if it is there: {quarantine:?}"
        );
        cluster.start(leader).unwrap();
        await_recovery(&mut cluster, damaged, "with the old leader back");
        assert_eq!(cluster.content(behind).len(), 40, "lost end {lost_end}: everything is there");
    }
}

#[test]
fn corrupt_log_keeps_tables() {
    let mut cluster = Cluster::with(3, 8, tune);
    fill(&mut cluster, 0, 300);
    cluster.run(500);
    let (durable, last) =
        (cluster.parts(2).applier.applied().durable, cluster.status(2).last_index);
    cluster.crash(2, CrashPolicy::KEEP_ALL);
    let vfs = cluster.node(2).vfs.clone();
    vfs.flip(&files_of(&vfs, LOG)[0], 2000, 1).unwrap();
    cluster.start(2).unwrap();
    let report = cluster.parts(2).report.clone();
    assert!(durable > LogIndex(0) && report.durable == durable, "the tables are kept: {report:?}");
    assert_eq!(report.last.index, last, "and so are the entries after them");
    assert_eq!(cluster.status(2).quarantine, None, "nothing that it needs was lost");
    await_recovery(&mut cluster, 2, "with its tables");
}

#[test]
fn corrupt_log_without_ballot_fails_startup() {
    let mut cluster = Cluster::with(3, 9, tune);
    fill(&mut cluster, 0, 60);
    cluster.crash(2, CrashPolicy::KEEP_ALL);
    let vfs = cluster.node(2).vfs.clone();
    let ballot = Path::new(DIR).join("BALLOT");
    vfs.unlink(&ballot).unwrap();
    cluster.start(2).unwrap();
    assert!(vfs.exists(&ballot).unwrap(), "the log has it, and the file is recreated");
    cluster.crash(2, CrashPolicy::KEEP_ALL);
    vfs.unlink(&ballot).unwrap();
    // The first segment ends where the feature level changes the format.
    vfs.flip(&files_of(&vfs, LOG)[1], 2000, 1).unwrap();
    let error = cluster.start(2).unwrap_err();
    assert_matches!(error, OpenError::BallotLost { .. }, "{error}");
    let text = error.to_string();
    for part in [
        ".wal is damaged at byte",
        "kvctl members remove 2",
        "kvctl members add 127.0.0.1:4332/127.0.0.1:3332",
    ] {
        assert!(text.contains(part), "{part} is missing: {text}");
    }
}

#[test]
fn only_voter_keeps_its_only_copy() {
    let mut cluster = Cluster::with(1, 9, tune);
    fill(&mut cluster, 0, 200);
    let before = cluster.content(1);
    cluster.crash(1, CrashPolicy::KEEP_ALL);
    let vfs = cluster.node(1).vfs.clone();
    for table in tables(&vfs) {
        vfs.unlink(&table).unwrap();
    }
    cluster.start(1).unwrap();
    cluster.await_leader();
    cluster.run(50);
    assert_eq!(cluster.content(1), before, "rebuilt from the log");
    assert_eq!(files_of(&vfs, "damaged"), Vec::<PathBuf>::new(), "and then it is removed");

    let mut cluster = Cluster::with(1, 9, tune_short);
    fill(&mut cluster, 0, 300);
    cluster.parts(1).log_writer.note_durable().unwrap();
    cluster.crash(1, CrashPolicy::KEEP_ALL);
    let whole = cluster.node(1).vfs.clone();
    for part in [LOG, STORE] {
        let disk = whole.fork();
        let file = if part == STORE {
            let table = tables(&disk)[0].clone();
            disk.flip(&table, disk.content(&table).unwrap().len() as u64 - 20, 1).unwrap();
            table
        } else {
            flip_in_last_entries(&disk)
        };
        cluster.node(1).vfs = disk.clone();
        let error = cluster.start(1).unwrap_err();
        assert_matches!(error, OpenError::OnlyCopy { .. }, "{part}: {error}");
        let text = error.to_string();
        assert!(text.contains(file.to_str().unwrap()), "{part}: names the file: {text}");
        assert!(text.contains("at byte") && text.contains("lsmctl repair /data/store"), "{text}");
        assert_eq!(
            files_of(&disk, "damaged"),
            Vec::<PathBuf>::new(),
            "{part}: nothing was touched"
        );
    }
}

#[test]
#[ignore = "slow"]
fn repair_resumes_after_crash() {
    type Change = fn(&mut ReplicaConfig);
    let cases: [(&str, Change); 5] =
        [(LOG, tune), (STORE, tune), ("both", tune), (STORE, tune_short), ("both", tune_short)];
    for (seed, (part, tune)) in (1..).zip(cases) {
        let mut cluster = Cluster::with(3, seed, tune);
        fill(&mut cluster, 0, 200);
        cluster.run(500);
        cluster.parts(2).log_writer.note_durable().unwrap();
        cluster.crash(2, CrashPolicy::KEEP_ALL);
        let damaged = cluster.node(2).vfs.clone();
        if part != STORE {
            damaged.flip(&files_of(&damaged, LOG)[0], 2000, 1).unwrap();
        }
        if part != LOG {
            let table = tables(&damaged)[0].clone();
            damaged.replace(&table, b"nothing of it").unwrap();
        }
        let mut call = 0;
        loop {
            let context = format!("{part}, call {call}");
            let disk = damaged.fork();
            cluster.node(2).vfs = disk.clone();
            disk.crash_at(disk.mutating_calls() + call);
            let interrupted = cluster.start(2).is_err();
            let policy = CrashPolicy::ALL[usize::try_from(call % 8).unwrap()];
            cluster.crash(2, policy);
            cluster.start(2).unwrap_or_else(|error| panic!("{context}, {policy:?}: {error}"));
            await_recovery(&mut cluster, 2, &context);
            cluster.crash(2, CrashPolicy::KEEP_ALL);
            if !interrupted {
                break;
            }
            call += 1;
        }
        assert!(call > 10, "{part}: it has many steps");
    }
}

/// Rewrites a file with the next format version, which this build does not support.
fn make_newer(vfs: &MemVfs, file: &Path) {
    let content = vfs.content(file).unwrap();
    let newer = if file.ends_with("BALLOT") {
        let text = String::from_utf8(content.split(|byte| *byte == 0).next().unwrap().to_vec());
        let text = text.unwrap().replace(" version 1\n", " version 2\n");
        let (body, _checksum) = text.split_at(text.rfind("checksum = ").unwrap());
        let checksum = lsm_store::checksum::hash(body.as_bytes());
        let mut copy = format!("{body}checksum = {checksum:016x}\n").into_bytes();
        copy.resize(content.len() / 2, 0);
        copy.repeat(2)
    } else {
        assert!(stamp::version(&content).is_some(), "{}", file.display());
        stamp::stamped(&content, lsm_store::formats::Formats::NEWEST.number() + 1).unwrap()
    };
    vfs.replace(file, &newer).unwrap();
}

#[test]
fn newer_format_prevents_repair() {
    let mut cluster = Cluster::with(3, 8, tune);
    fill(&mut cluster, 0, 300);
    cluster.run(500);
    cluster.parts(2).log_writer.note_durable().unwrap();
    cluster.crash(2, CrashPolicy::KEEP_ALL);
    let whole = cluster.node(2).vfs.clone();
    let log = files_of(&whole, LOG);
    let table = tables(&whole)[0].clone();
    let manifest = files_of(&whole, STORE)
        .into_iter()
        .find(|file| file.file_name().unwrap().to_str().unwrap().starts_with("MANIFEST"));
    let manifest = manifest.unwrap();
    let ballot = Path::new(DIR).join("BALLOT");
    assert!(log.len() > 2, "{log:?}");
    for damaged in [&log[0], &table, &manifest] {
        let disk = whole.fork();
        let damage = |disk: &MemVfs| {
            // Corrupt both copies of the header, in files that have two.
            for at in [20, 148] {
                disk.flip(damaged, at, 1).unwrap();
            }
            let last = disk.content(damaged).unwrap().len() as u64 - 20;
            disk.flip(damaged, last, 1).unwrap();
        };
        damage(&disk);
        cluster.node(2).vfs = disk.clone();
        cluster.start(2).unwrap();
        assert!(!cluster.parts(2).report.mended.is_empty(), "{} alone", damaged.display());
        cluster.crash(2, CrashPolicy::KEEP_ALL);
        for newer in [&log[1], log.last().unwrap(), &table, &manifest, &ballot] {
            if newer == damaged {
                continue;
            }
            let context = format!("{} damaged, {} newer", damaged.display(), newer.display());
            let disk = whole.fork();
            make_newer(&disk, newer);
            damage(&disk);
            let content = |disk: &MemVfs| {
                let files = disk.files().into_iter().filter(|file| !file.ends_with("LOCK"));
                files.map(|file| (disk.content(&file).unwrap(), file)).collect::<Vec<_>>()
            };
            let before = content(&disk);
            cluster.node(2).vfs = disk.clone();
            let error = cluster.start(2).expect_err(&context);
            let OpenError::Storage(error) = error else { panic!("{context}: {error}") };
            let text = error.to_string();
            assert!(
                error.is_newer() && text.contains(newer.to_str().unwrap()),
                "{context}: {text}"
            );
            assert!(content(&disk) == before, "{context}: something was changed");
        }
    }
}
