//! Log compaction, and snapshots for followers that need compacted entries. Scenario numbers refer to the catalogue of
//! Raft bugs. The consensus core has its own tests.

use std::path::Path;
use std::sync::Arc;

use kv_replica::{
    OpenError, Parts, ReplicaConfig, ReplicaInput, SnapshotNews,
    snapshot::{Received, SnapshotAnswer},
};
use kv_state::jobs::ApplyJob;
use kv_types::{
    Fault, Response, Revision, SnapshotAsk, SnapshotPart, WriteOperation, WriteRequest,
};
use lsm_store::{
    Executor,
    vfs::{CrashPolicy, MemVfs, Vfs},
};
use raft_core::{Compaction, LogIndex, Micros};

use crate::{
    harness::{Cluster, DIR, put, register, tagged},
    written,
};

/// Creates a cluster that compacts its logs aggressively.
fn cluster(nodes: u64, seed: u64) -> Cluster {
    Cluster::with(nodes, seed, cut_early)
}

fn cut_early(config: &mut ReplicaConfig) {
    config.storage.log_segment_bytes = 4 << 10;
    config.raft.compaction =
        Some(Compaction { trailing_entries: 8, trailing_bytes: 2 << 10, lag_bytes_max: 8 << 10 });
}

fn files_in(vfs: &MemVfs, dir: &str) -> usize {
    vfs.files().iter().filter(|path| path.starts_with(format!("{DIR}/{dir}"))).count()
}

fn write_many(cluster: &mut Cluster, leader: u64, from: u64, count: u64) {
    for write in from..from + count {
        let value = format!("{write}-{}", "v".repeat(200));
        written(cluster.write(leader, &put(&format!("key-{}", write % 40), &value)));
    }
}

impl Cluster {
    /// Delivers one round of snapshot requests and their responses.
    pub(crate) fn deliver_snapshots(&mut self) {
        if !self.now_ms.is_multiple_of(self.snapshot_interval_ms) {
            return;
        }
        for (id, question) in std::mem::take(&mut self.snapshot_requests) {
            let to = question.to.get();
            let is_cut = self.cut.contains(&(id, to)) || self.cut.contains(&(to, id));
            let result = if is_cut || self.nodes[&to].parts.is_none() {
                Err("no connection".to_owned())
            } else {
                self.serve_snapshot(to, question.ask)
            };
            let answer = SnapshotAnswer { id: question.id, result };
            let Received { question, news } = self.parts(id).snapshot_receiver.answer(answer);
            self.snapshot_requests.extend(question.map(|question| (id, question)));
            if let Some(news) = news {
                self.snapshot_events.push((id, news.clone()));
                self.input(id, ReplicaInput::Snapshot(news));
            }
        }
    }

    fn serve_snapshot(&mut self, id: u64, mut ask: SnapshotAsk) -> Result<SnapshotPart, String> {
        if let SnapshotAsk::Read { max_bytes, .. } = &mut ask {
            // Use small chunks, so that a transfer can be interrupted.
            *max_bytes = 2 << 10;
        }
        let now = self.now();
        let Parts { snapshot_source: source, applier, consensus, .. } = self.parts(id);
        if source.has_to_make(now, &ask) {
            let (done, _) = applier.handle::<u64>(ApplyJob::Flush);
            consensus.handle(now, ReplicaInput::ApplyDone(done));
            let made = source.make(now, |index| consensus.snapshot_meta(index));
            made.map_err(|refusal| refusal.to_string())?;
        }
        source.answer(now, ask).map_err(|refusal| refusal.to_string())
    }

    fn staged(&self, id: u64) -> usize {
        let staged = |news: &SnapshotNews| matches!(news, SnapshotNews::Staged { .. });
        self.snapshot_events.iter().filter(|(node, news)| *node == id && staged(news)).count()
    }

    /// Waits until all nodes have the same state.
    fn await_agreement(&mut self, ms: u64, context: &str) {
        let agreed = self.run_until(ms, |cluster| {
            let mut applied = cluster.nodes.keys().map(|id| cluster.status(*id).applied);
            let first = applied.next().unwrap();
            cluster.leader().is_some()
                && applied.all(|it| (it.index, it.state_hash) == (first.index, first.state_hash))
        });
        let status: Vec<_> = self.nodes.keys().map(|id| self.status(*id)).collect();
        assert!(agreed, "{context}: no agreement: {status:#?}");
        let contents: Vec<_> = [1, 2, 3].map(|id| self.content(id)).into();
        assert!(
            contents.iter().all(|content| *content == contents[0]),
            "{context}: the content differs"
        );
    }
}

#[test]
fn restarts_from_compacted_log() {
    for seed in 0..4 {
        let mut cluster = cluster(3, seed);
        let leader = cluster.await_leader();
        write_many(&mut cluster, leader, 0, 300);
        cluster.run(500);
        for id in 1..=3 {
            // Only the unflushed entries and the trailing window remain: 20 of 70 KiB.
            let segments = files_in(&cluster.nodes[&id].vfs, "raft-log");
            assert!(segments < 9, "seed {seed}: node {id} has {segments} segments");
        }
        for id in 1..=3 {
            cluster.crash(id, CrashPolicy::ALL[usize::try_from((seed + id) % 8).unwrap()]);
            cluster.start(id).unwrap_or_else(|error| panic!("seed {seed}, node {id}: {error}"));
        }
        let leader = cluster.await_leader();
        write_many(&mut cluster, leader, 300, 1);
        cluster.await_agreement(1_000, &format!("seed {seed}"));
        assert_eq!(cluster.content(1).len(), 40, "seed {seed}");
        assert_eq!(cluster.snapshot_events, [], "seed {seed}: no snapshot was needed");
    }
}

/// Scenarios 37 and 39. The applied index never decreases.
#[test]
fn deposed_leader_recovers_with_one_snapshot() {
    for seed in 0..6 {
        let mut cluster = cluster(3, seed);
        let first = cluster.await_leader();
        write_many(&mut cluster, first, 0, 20);
        let others: Vec<u64> = (1..=3).filter(|id| *id != first).collect();
        cluster.cut.extend(others.iter().flat_map(|id| [(first, *id), (*id, first)]));
        let tokens: Vec<u64> = (0..20)
            .map(|write| cluster.propose(first, &put(&format!("lost-{write}"), "x")))
            .collect();
        let reader = cluster.parts(first).state_reader.clone();
        let elected = cluster
            .run_until(3_000, |cluster| cluster.leader().is_some_and(|leader| leader != first));
        assert!(elected, "seed {seed}: no other node was elected");
        let second = cluster.leader().unwrap();
        write_many(&mut cluster, second, 20, 200);
        cluster.cut.clear();
        let mut applied = LogIndex(0);
        for _ in 0..2_000 {
            cluster.run(1);
            let now = cluster.status(first).applied.index;
            assert!(now >= applied, "seed {seed}: {applied} was applied, now {now}");
            applied = now;
        }
        cluster.await_agreement(1_000, &format!("seed {seed}"));
        assert_eq!(cluster.staged(first), 1, "seed {seed}: {:?}", cluster.snapshot_events);
        assert_eq!(cluster.content(first).len(), 40, "seed {seed}: what was lost is not there");
        assert_eq!(reader.applied().index, applied, "seed {seed}: readers follow");
        for token in tokens {
            assert!(cluster.responses.contains_key(&token), "seed {seed}: a caller waits for ever");
        }
        assert_eq!(files_in(&cluster.nodes[&first].vfs, "store/incoming"), 0, "seed {seed}");
    }
}

#[test]
fn entry_covered_by_snapshot_reports_unknown_outcome() {
    let mut cluster = Cluster::with(3, 3, |config| {
        cut_early(config);
        // Apply one entry per batch, so that most entries are still queued in consensus.
        config.raft.max_apply_bytes = 1;
    });
    let first = cluster.await_leader();
    write_many(&mut cluster, first, 0, 20);
    cluster.node(first).applies_nothing = true;
    let tokens: Vec<u64> =
        (0..12).map(|write| cluster.propose(first, &put(&format!("slow-{write}"), "x"))).collect();
    cluster.run(100);
    let status = cluster.status(first);
    assert!(status.commit_index.0 >= status.applied.index.0 + 12, "all are committed");
    let others: Vec<u64> = (1..=3).filter(|id| *id != first).collect();
    cluster.cut.extend(others.iter().flat_map(|id| [(first, *id), (*id, first)]));
    let elected =
        cluster.run_until(3_000, |cluster| cluster.leader().is_some_and(|leader| leader != first));
    assert!(elected, "no other node was elected");
    let second = cluster.leader().unwrap();
    write_many(&mut cluster, second, 20, 200);
    cluster.cut.clear();
    assert!(cluster.run_until(3_000, |cluster| cluster.staged(first) == 1), "no snapshot");
    cluster.run(200);
    cluster.node(first).applies_nothing = false;
    cluster.await_agreement(3_000, "after the snapshot");
    let (mut written, mut unknown) = (0, 0);
    for token in tokens {
        match cluster.responses.remove(&token) {
            Some(Ok(Response::Written { .. })) => written += 1,
            Some(Err(Fault::OutcomeUnknown { .. })) => unknown += 1,
            other => {
                panic!("unexpected response to a committed write: {other:?}")
            }
        }
    }
    assert!(unknown > 0, "{written} had reached the applier before, the others had not");
}

/// Scenario 65.
#[test]
fn session_expiry_is_consistent_after_snapshot() {
    let mut cluster = cluster(3, 5);
    let first = cluster.await_leader();
    let sessions = [0, 1].map(|_| match cluster.write(first, &register()) {
        Ok(Response::Session { id }) => id,
        other => panic!("no session: {other:?}"),
    });
    let late = first % 3 + 1;
    cluster.crash(late, CrashPolicy::LOSE_UNSYNCED);
    write_many(&mut cluster, first, 0, 200);
    cluster.idle(40 * 60);
    let [used, idle] = sessions;
    let leader = cluster.await_leader();
    written(cluster.write(leader, &tagged(put("a", "1"), used, 1)));
    cluster.start(late).unwrap();
    assert!(cluster.run_until(5_000, |cluster| cluster.staged(late) == 1), "no snapshot");
    cluster.await_agreement(3_000, "after the snapshot");
    assert_eq!(cluster.status(late).applied.sessions, 2, "the snapshot has both");
    // The new leader continues from the cluster time of the old one.
    cluster.transfer(leader, Some(late)).unwrap();
    cluster.idle(30 * 60);
    for id in 1..=3 {
        assert_eq!(cluster.status(id).applied.sessions, 1, "node {id}: one was idle for an hour");
    }
    for id in 1..=3 {
        let leader = cluster.await_leader();
        if leader != id {
            cluster.transfer(leader, Some(id)).unwrap();
        }
        let ended = cluster.write(id, &tagged(put("b", "1"), idle, 1));
        assert_eq!(ended, Err(Fault::SessionExpired { session: idle }), "node {id}");
        written(cluster.write(id, &tagged(put("a", "1"), used, 1)));
    }
    cluster.await_agreement(1_000, "at the end");
}

#[test]
fn snapshot_carries_raised_revision() {
    let mut cluster = cluster(3, 6);
    let first = cluster.await_leader();
    let late = first % 3 + 1;
    cluster.crash(late, CrashPolicy::LOSE_UNSYNCED);
    let operation = WriteOperation::RaiseRevision { revision: Revision(1 << 40) };
    written(cluster.write(first, &WriteRequest { tag: None, operation }));
    write_many(&mut cluster, first, 0, 200);
    cluster.start(late).unwrap();
    assert!(cluster.run_until(5_000, |cluster| cluster.staged(late) == 1), "no snapshot");
    cluster.await_agreement(3_000, "after the snapshot");
    assert_eq!(cluster.status(late).applied.revision, Revision((1 << 40) + 200));
}

/// Scenarios 41 and 42.
#[test]
fn slow_transfer_completes_under_writes() {
    for seed in 0..4 {
        let mut cluster = cluster(3, seed);
        let leader = cluster.await_leader();
        let slow = leader % 3 + 1;
        cluster.crash(slow, CrashPolicy::LOSE_UNSYNCED);
        write_many(&mut cluster, leader, 0, 150);
        // Each table takes longer than a heartbeat.
        cluster.snapshot_interval_ms = 60;
        cluster.start(slow).unwrap();
        let mut writes = 150;
        while cluster.staged(slow) == 0 {
            write_many(&mut cluster, leader, writes, 1);
            writes += 1;
            assert!(writes < 3_000, "seed {seed}: it never ends: {:?}", cluster.snapshot_events);
        }
        write_many(&mut cluster, leader, writes, 50);
        cluster.await_agreement(10_000, &format!("seed {seed}"));
        assert!(cluster.staged(slow) <= 3, "seed {seed}: {:?}", cluster.snapshot_events);
    }
}

/// Scenario 40.
#[test]
fn transfer_survives_leader_crash() {
    for seed in 0..6 {
        let mut cluster = cluster(3, seed);
        let first = cluster.await_leader();
        let behind = first % 3 + 1;
        cluster.crash(behind, CrashPolicy::LOSE_UNSYNCED);
        write_many(&mut cluster, first, 0, 150);
        cluster.snapshot_interval_ms = 10;
        cluster.start(behind).unwrap();
        let begun = cluster.run_until(3_000, |cluster| {
            files_in(&cluster.nodes[&behind].vfs, "store/incoming") > 1
        });
        assert!(begun, "seed {seed}: the transfer did not start");
        assert_eq!(cluster.staged(behind), 0, "seed {seed}: the transfer is in progress");
        cluster.crash(first, CrashPolicy::LOSE_UNSYNCED);
        cluster.run(20 + seed * 200);
        cluster.start(first).unwrap();
        cluster.await_agreement(10_000, &format!("seed {seed}"));
        assert!(cluster.staged(behind) >= 1, "seed {seed}: it came by snapshot");
    }
}

/// Returns three disks, where node 3 needs entries that the others have compacted.
fn disks() -> Vec<MemVfs> {
    let mut cluster = cluster(3, 7);
    let leader = cluster.await_leader();
    write_many(&mut cluster, leader, 0, 5);
    cluster.run(100);
    cluster.crash(3, CrashPolicy::KEEP_ALL);
    let leader = cluster.await_leader();
    write_many(&mut cluster, leader, 5, 100);
    for id in [1, 2] {
        cluster.crash(id, CrashPolicy::KEEP_ALL);
    }
    cluster.nodes.values().map(|node| node.vfs.fork()).collect()
}

fn on_disks(disks: &[MemVfs]) -> Cluster {
    let mut cluster = cluster(3, 1);
    for (id, disk) in (1..).zip(disks) {
        cluster.crash(id, CrashPolicy::KEEP_ALL);
        cluster.node(id).vfs = disk.fork();
    }
    for id in 1..=3 {
        cluster.start(id).unwrap();
    }
    cluster
}

/// Crashes a node at each of its mutating file system calls in turn.
fn crash_everywhere(who: impl Fn(&mut Cluster) -> u64, mut after: impl FnMut(&Cluster, u64)) {
    let disks = disks();
    for call in 0.. {
        let mut cluster = on_disks(&disks);
        let id = who(&mut cluster);
        let context = format!("call {call} of node {id}");
        let base = cluster.node(id).vfs.mutating_calls();
        cluster.node(id).vfs.crash_at(base + call);
        let stopped = cluster.run_until(4_000, |cluster| {
            cluster.nodes[&id].vfs.has_stopped()
                || cluster.staged(3) > 0 && {
                    let applied = [1, 2, 3].map(|id| cluster.status(id).applied.index);
                    applied[0] == applied[2] && applied[1] == applied[2]
                }
        });
        assert!(stopped, "{context}: nothing happens");
        let is_last = !cluster.node(id).vfs.has_stopped();
        let policy = CrashPolicy::ALL[usize::try_from(call % 8).unwrap()];
        cluster.crash(id, policy);
        after(&cluster, call);
        cluster.start(id).unwrap_or_else(|error| panic!("{context}, {policy:?}: {error}"));
        cluster.await_agreement(10_000, &format!("{context}, {policy:?}"));
        assert!(cluster.staged(3) > 0, "{context}: it came by snapshot");
        assert_eq!(files_in(&cluster.nodes[&3].vfs, "store/incoming"), 0, "{context}: left over");
        if is_last {
            assert!(call > 20, "only {call} calls");
            return;
        }
    }
}

#[test]
fn receiver_crash_leaves_old_or_new_state() {
    let mut missed = 0;
    crash_everywhere(
        |_cluster| 3,
        |cluster, call| {
            // With the staged files deleted, startup must fail if and only if the log starts after the applied index.
            let vfs = cluster.nodes[&3].vfs.fork();
            let staged = vfs.files();
            for path in staged.iter().filter(|path| path.starts_with("/data/store/incoming")) {
                vfs.unlink(path).unwrap();
            }
            let config = &cluster.nodes[&3].config;
            let vfs: Arc<dyn Vfs> = Arc::new(vfs);
            let (dir, inline) = (Path::new(DIR), Executor::Inline);
            match kv_replica::open::<u64>(vfs, dir, config, inline, 1, Micros(0)) {
                Ok(_) => {}
                Err(OpenError::SnapshotMissing { base, applied, .. }) => {
                    assert!(base.index > applied, "call {call}");
                    missed += 1;
                }
                Err(error) => panic!("call {call}: {error}"),
            }
        },
    );
    assert!(missed > 0, "the log never began after the engine");
}

#[test]
fn sender_crash_only_delays_receiver() {
    crash_everywhere(Cluster::await_leader, |_cluster, _call| {});
}
