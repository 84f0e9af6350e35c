//! Log loss scenarios: detection, voting restrictions, and the end of a quarantine.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{
    Ballot, Config, Envelope, Input, LogIndex, Message, NodeId, Quarantine, RoleKind, Term, Ticket,
};

use crate::cluster::{Cluster, Disk, End, log_of, node_id as n, slot, voters};

fn config() -> Config {
    Config { quarantine: true, ..Config::default() }
}

fn run(cluster: &mut Cluster, millis: u64) {
    let until = cluster.now.after(Duration::from_millis(millis));
    cluster.run_until(until);
}

/// Returns `count` voters led by node 1, with `writes` writes replicated to all.
fn with_leader(config: &Config, count: u64, writes: usize) -> Cluster {
    let mut cluster = Cluster::new(voters(count), config, 17);
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
    for _ in 0..writes {
        write(&mut cluster, n(1));
    }
    run(&mut cluster, 300);
    cluster
}

fn write(cluster: &mut Cluster, leader: NodeId) -> Ticket {
    cluster.propose(leader, vec![Bytes::from_static(b"x")])
}

fn isolate(cluster: &mut Cluster, id: NodeId) {
    for other in cluster.ids() {
        cluster.cut.insert((id, other));
        cluster.cut.insert((other, id));
    }
}

/// Crashes a node, drops all but its first `left` entries, and restarts it.
fn lose(cluster: &mut Cluster, id: NodeId, left: usize, quarantine: Option<Quarantine>) {
    cluster.crash(id, usize::MAX);
    cluster.lose(id, left, quarantine);
    cluster.restart(id);
}

fn votes_of(cluster: &Cluster, id: NodeId) -> usize {
    let is_grant = |it: &&Envelope| {
        it.from == id && matches!(it.msg, Message::VoteReply { granted: true, .. })
    };
    cluster.network.iter().filter(is_grant).count()
}

/// Two of three nodes have a write, and one of them loses it. That node must not elect the third, which never had the
/// write: having no leader is better than having one without the write.
#[test]
fn lost_suffix_election_guard() {
    for (quarantine, safe) in [
        (Some(Quarantine::Until(LogIndex(6))), true),
        (Some(Quarantine::After(Term(1))), true),
        (None, false),
    ] {
        let mut cluster = with_leader(&Config::default(), 3, 1);
        isolate(&mut cluster, n(3));
        let ticket = write(&mut cluster, n(1));
        for _ in 0..3 {
            write(&mut cluster, n(1));
        }
        run(&mut cluster, 100);
        assert_eq!(
            cluster.checks.outcomes.get(&ticket),
            Some(&End::Applied),
            "two nodes have the write"
        );
        assert_eq!(cluster.status(n(2)).last.index, LogIndex(6), "the last index before the loss");
        cluster.crash(n(1), usize::MAX);
        lose(&mut cluster, n(2), 2, quarantine);
        cluster.cut.clear();
        let last = cluster.status(n(3)).last.index;
        assert_eq!(last, LogIndex(2), "node 3 never had the write");
        // Inject the request directly: without quarantine, a real election would fail the invariant checks.
        let term = Term(cluster.status(n(2)).ballot.term.0 + 1);
        let last = cluster.status(n(3)).last;
        let msg = Message::Vote { kind: raft_core::VoteKind::Real, last };
        cluster.input(n(2), Input::Message(Envelope { from: n(3), to: n(2), term, msg }));
        cluster.persist(n(2), usize::MAX);
        assert_eq!(votes_of(&cluster, n(2)), usize::from(!safe), "{quarantine:?}");
        if safe {
            cluster.network.clear();
            run(&mut cluster, 5_000);
            assert!(cluster.leaders().is_empty(), "no leader may be elected");
            assert_eq!(cluster.status(n(2)).counters.pre_elections, 0, "node 2 does not campaign");
            cluster.restart(n(1));
            run(&mut cluster, 3_000);
            assert_eq!(cluster.leaders(), [n(1)], "the node with the complete log leads");
            assert_eq!(cluster.status(n(2)).quarantine, None, "node 2 has recovered");
            assert_eq!(cluster.node(n(2)).disk.quarantine, None, "on disk too");
            assert_eq!(cluster.node(n(2)).state, cluster.node(n(1)).state, "the states match");
        }
    }
}

/// The node misses its own loss, but the leader detects it from the next heartbeat response.
#[test]
fn leader_detects_loss_and_quarantines_node() {
    let mut cluster = with_leader(&config(), 3, 5);
    let had = cluster.status(n(1)).last.index;
    // Appends to the node are dropped, so that it stays behind while heartbeats get through.
    lose(&mut cluster, n(2), 3, None);
    assert_eq!(cluster.status(n(2)).quarantine, None, "the node has not detected the loss");
    let is_notice = |it: &Envelope| it.msg == Message::Regressed { had };
    let mut seen = 0;
    for _ in 0..40 {
        cluster.now = cluster.now.after(Duration::from_millis(10));
        cluster.input(n(1), Input::Timer);
        cluster.persist(n(2), usize::MAX);
        for envelope in core::mem::take(&mut cluster.network) {
            seen += usize::from(is_notice(&envelope));
            let has_entries =
                matches!(&envelope.msg, Message::Append { entries, .. } if !entries.is_empty());
            if !has_entries {
                cluster.deliver(envelope);
            }
        }
    }
    assert!(seen >= 3, "notified {seen} times, expected once per heartbeat");
    assert_eq!(cluster.status(n(2)).quarantine, Some(Quarantine::Until(had)));
    assert_eq!(cluster.node(n(2)).disk.quarantine, Some(Quarantine::Until(had)), "on disk");
    assert_eq!(cluster.status(n(1)).counters.losses, 1, "the loss is counted once");
    let peers = cluster.status(n(1)).peers;
    assert!(peers[0].matched < had, "the leader has reset the match index");
    // The quarantine survives a restart, and ends once the entries are recovered.
    cluster.crash(n(2), usize::MAX);
    cluster.restart(n(2));
    assert_eq!(cluster.status(n(2)).quarantine, Some(Quarantine::Until(had)));
    run(&mut cluster, 500);
    assert_eq!(cluster.status(n(2)).quarantine, None);
    assert_eq!(cluster.node(n(2)).disk.quarantine, None, "on disk");
    assert_eq!(cluster.leaders(), [n(1)], "the leader is unchanged");
    let quiet = cluster.checks.coverage.quarantined;
    run(&mut cluster, 1_000);
    assert_eq!(cluster.checks.coverage.quarantined, quiet, "the node is not quarantined again");
}

#[test]
fn loss_is_ignored_when_quarantine_is_off() {
    let mut cluster = with_leader(&Config::default(), 3, 5);
    cluster.crash(n(2), usize::MAX);
    cluster.lose(n(2), 3, None);
    cluster.restart(n(2));
    run(&mut cluster, 500);
    assert_eq!(cluster.status(n(1)).counters.losses, 0);
    let term = cluster.status(n(1)).ballot.term;
    let msg = Message::Regressed { had: LogIndex(100) };
    cluster.input(n(3), Input::Message(Envelope { from: n(1), to: n(3), term, msg }));
    assert_eq!(cluster.status(n(3)).quarantine, None);
}

/// Reordered rejections of messages that were sent before the follower's acknowledgement prove no loss.
#[test]
fn reorder_reject_not_regression() {
    let mut cluster = with_leader(&config(), 3, 0);
    // The second of two appends arrives first, is rejected, and the rejection comes after the success.
    for _ in 0..2 {
        write(&mut cluster, n(1));
    }
    cluster.persist(n(1), usize::MAX);
    let mut late = Vec::new();
    for envelope in core::mem::take(&mut cluster.network).into_iter().rev() {
        cluster.deliver(envelope);
        cluster.persist(n(2), usize::MAX);
        cluster.persist(n(3), usize::MAX);
    }
    for envelope in core::mem::take(&mut cluster.network) {
        if matches!(envelope.msg, Message::AppendReject { .. }) {
            late.push(envelope);
        } else {
            cluster.deliver(envelope);
        }
    }
    assert!(!late.is_empty(), "something was rejected");
    late.into_iter().for_each(|envelope| cluster.deliver(envelope));
    assert_eq!(cluster.status(n(1)).counters.losses, 0);
    run(&mut cluster, 500);
    assert_eq!(cluster.status(n(1)).counters.losses, 0);
}

/// Only a notification from the leader of the current term counts.
#[test]
fn only_current_leader_can_quarantine() {
    let mut cluster = with_leader(&config(), 3, 3);
    let term = cluster.status(n(1)).ballot.term;
    let msg = || Message::Regressed { had: LogIndex(50) };
    for (from, term) in [(n(3), term), (n(1), Term(term.0 - 1)), (n(1), Term(term.0 + 1))] {
        cluster.input(n(2), Input::Message(Envelope { from, to: n(2), term, msg: msg() }));
        assert_eq!(cluster.status(n(2)).quarantine, None, "from {from} in {term}");
    }
    let had = cluster.status(n(2)).durable;
    let msg = Message::Regressed { had };
    cluster.input(n(2), Input::Message(Envelope { from: n(1), to: n(2), term, msg }));
    assert_eq!(cluster.status(n(2)).quarantine, None, "the node already has that index");
}

/// A node that does not know the extent of its loss gets a bound from the leader and soon votes again. Otherwise one
/// more crash would stall two nodes that have all entries.
#[test]
fn repaired_node_votes_again_without_leader_change() {
    let mut cluster = with_leader(&config(), 3, 5);
    let term = cluster.status(n(1)).ballot.term;
    for left in [0, 3] {
        lose(&mut cluster, n(2), left, Some(Quarantine::After(term)));
        assert_eq!(cluster.status(n(2)).quarantine, Some(Quarantine::After(term)), "at startup");
        run(&mut cluster, 300);
        assert_eq!(cluster.status(n(2)).quarantine, None, "the node has recovered");
        assert_eq!(cluster.node(n(2)).disk.quarantine, None, "on disk too");
        assert_eq!(cluster.node(n(2)).state, cluster.node(n(1)).state, "the states match");
    }
    assert_eq!(cluster.status(n(1)).ballot.term, term, "the term is unchanged");
    cluster.crash(n(1), usize::MAX);
    run(&mut cluster, 2_000);
    let leaders = cluster.leaders();
    assert_eq!(leaders.len(), 1, "two of three elect one of them");
    let ticket = write(&mut cluster, leaders[0]);
    run(&mut cluster, 100);
    assert_eq!(cluster.checks.outcomes.get(&ticket), Some(&End::Applied), "writes resume");
}

/// Matches node 2's log-end requests.
fn is_log_end_request(envelope: &Envelope) -> bool {
    envelope.from == n(2) && matches!(envelope.msg, Message::LogEnd { .. })
}

/// Without a response, the node needs a committed entry of a later term: an entry of the same term may precede the end
/// of the lost suffix.
#[test]
fn unknown_loss_ends_with_a_committed_entry_of_a_later_term() {
    let mut cluster = with_leader(&config(), 3, 5);
    cluster.drop_if = is_log_end_request;
    let term = cluster.status(n(1)).ballot.term;
    lose(&mut cluster, n(2), 3, Some(Quarantine::After(term)));
    write(&mut cluster, n(1));
    run(&mut cluster, 300);
    assert_eq!(cluster.node(n(2)).state, cluster.node(n(1)).state, "the node has all entries");
    assert_eq!(
        cluster.status(n(2)).quarantine,
        Some(Quarantine::After(term)),
        "but cannot verify that"
    );
    let _transfer = cluster.transfer(n(1), Some(n(2)));
    run(&mut cluster, 400);
    assert_eq!(cluster.leaders(), [n(1)], "a quarantined node does not take over");
    let _transfer = cluster.transfer(n(1), Some(n(3)));
    run(&mut cluster, 400);
    assert_eq!(cluster.leaders(), [n(3)], "another node takes over");
    assert_eq!(cluster.status(n(2)).quarantine, None, "the new leader's first entry is committed");
}

/// A quarantined node's acknowledgements still count toward commits.
#[test]
fn quarantined_node_acknowledges_entries() {
    let mut cluster = with_leader(&config(), 3, 5);
    cluster.drop_if = is_log_end_request;
    lose(&mut cluster, n(2), 3, Some(Quarantine::Until(LogIndex(100))));
    isolate(&mut cluster, n(3));
    let ticket = write(&mut cluster, n(1));
    run(&mut cluster, 250);
    assert_eq!(cluster.checks.outcomes.get(&ticket), Some(&End::Applied), "two of three have it");
    assert_eq!(cluster.status(n(2)).quarantine, Some(Quarantine::Until(LogIndex(100))));
    assert_eq!(cluster.status(n(2)).role, RoleKind::Follower);
}

/// The lost log was longer than any other, because its end was never committed. No leader will restore that end.
#[test]
fn quarantine_ends_at_leaders_last_index() {
    let mut cluster = with_leader(&config(), 3, 5);
    lose(&mut cluster, n(2), 3, Some(Quarantine::Until(LogIndex(100))));
    run(&mut cluster, 300);
    assert_eq!(cluster.status(n(2)).quarantine, None, "the node has caught up with its leader");
}

/// A response to an earlier boot's request predates the loss, so it does not bound it.
#[test]
fn stale_log_end_does_not_end_quarantine() {
    let mut cluster = with_leader(&config(), 3, 5);
    lose(&mut cluster, n(2), 3, Some(Quarantine::After(Term(1))));
    let (mut old, deadline) = (None, cluster.now.after(Duration::from_secs(10)));
    while old.is_none() {
        assert!(cluster.now < deadline, "the node does not request the end of the log");
        cluster.now = cluster.now.after(Duration::from_millis(10));
        cluster.input(n(1), Input::Timer);
        for envelope in core::mem::take(&mut cluster.network) {
            if matches!(envelope.msg, Message::LogEndReply { .. }) {
                old = Some(envelope);
            } else {
                cluster.deliver(envelope);
            }
        }
    }
    run(&mut cluster, 300);
    assert_eq!(cluster.status(n(2)).quarantine, None, "a later response arrived");
    write(&mut cluster, n(1));
    run(&mut cluster, 100);
    // The node has acknowledged more entries since, and loses those as well.
    lose(&mut cluster, n(2), 6, Some(Quarantine::After(Term(1))));
    cluster.drop_if = |it| matches!(it.msg, Message::LogEndReply { .. });
    cluster.timeout(n(1));
    cluster.settle();
    cluster.input(n(2), Input::Message(old.expect("kept above")));
    assert_eq!(cluster.status(n(2)).quarantine, Some(Quarantine::After(Term(1))));
}

/// Two of three nodes lose log suffixes of known length at the same time. The third has at least as many entries.
#[test]
fn quarantined_nodes_elect_complete_log() {
    let mut cluster = with_leader(&config(), 3, 5);
    let had = cluster.status(n(1)).last.index;
    for id in cluster.ids() {
        cluster.crash(id, usize::MAX);
    }
    for id in [n(2), n(3)] {
        cluster.lose(id, 2, Some(Quarantine::Until(had)));
    }
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    run(&mut cluster, 3_000);
    assert_eq!(cluster.leaders(), [n(1)], "only node 1 can win");
    for id in [n(2), n(3)] {
        assert_eq!(cluster.status(id).quarantine, None, "{id} has recovered");
        assert_eq!(cluster.node(id).state, cluster.node(n(1)).state, "{id} has recovered");
    }
}

/// Matches appends that carry entries. Dropping them keeps a node behind while heartbeats get through.
fn has_entries(envelope: &Envelope) -> bool {
    matches!(&envelope.msg, Message::Append { entries, .. } if !entries.is_empty())
}

/// A disk is restored from a copy with a longer, partly divergent log, so length alone proves nothing.
#[test]
fn restored_divergent_log_is_detected() {
    let disk = |terms: &[u64]| {
        let ballot = Ballot { term: Term(2), voted_for: None };
        Disk { ballot, log: log_of(terms), ..Disk::default() }
    };
    let disks = vec![disk(&[1; 5]), disk(&[1; 5]), disk(&[1; 5])];
    let mut cluster = Cluster::with_states(voters(3), &config(), 17, disks, &[0; 3]);
    let old = [[1; 5].as_slice(), &[2; 30]].concat();
    cluster.checks.adopt_disk(&log_of(&old));
    cluster.timeout(n(1));
    run(&mut cluster, 200);
    assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
    let had = cluster.status(n(1)).last.index;
    cluster.crash(n(2), usize::MAX);
    let node = &mut cluster.nodes[slot(n(2))];
    (node.disk, node.has_lost) = (disk(&old), true);
    node.written = node.disk.log.clone();
    cluster.drop_if = has_entries;
    cluster.restart(n(2));
    run(&mut cluster, 200);
    assert_eq!(cluster.status(n(2)).last.index, LogIndex(35), "longer than the leader's");
    assert_eq!(cluster.status(n(2)).quarantine, Some(Quarantine::Until(had)));
    cluster.drop_if = |_| false;
    run(&mut cluster, 500);
    assert_eq!(cluster.status(n(2)).quarantine, None, "the node has the leader's log");
    assert_eq!(cluster.node(n(2)).state, cluster.node(n(1)).state, "the states match");
}

/// One of the two nodes that have a write is restored from an older copy while there is no leader. The other is
/// re-elected and remembers the old match index, so it detects the loss, and no node without the write is elected.
#[test]
fn reelected_leader_detects_restored_disk() {
    let mut cluster = with_leader(&config(), 3, 5);
    isolate(&mut cluster, n(3));
    let ticket = write(&mut cluster, n(1));
    run(&mut cluster, 100);
    assert_eq!(
        cluster.checks.outcomes.get(&ticket),
        Some(&End::Applied),
        "two nodes have the write"
    );
    cluster.crash(n(2), usize::MAX);
    run(&mut cluster, 1_000);
    assert!(cluster.leaders().is_empty(), "one of three does not lead");
    cluster.lose(n(2), 3, None);
    cluster.drop_if = has_entries;
    cluster.restart(n(2));
    run(&mut cluster, 1_000);
    assert_eq!(cluster.leaders(), [n(1)], "elected with the vote of the restored node");
    assert!(cluster.status(n(2)).quarantine.is_some(), "the leader notifies the restored node");
    cluster.crash(n(1), usize::MAX);
    cluster.drop_if = |_| false;
    cluster.cut.clear();
    run(&mut cluster, 3_000);
    assert!(cluster.leaders().is_empty(), "a node without the write must not be elected");
    cluster.restart(n(1));
    run(&mut cluster, 3_000);
    assert_eq!(cluster.leaders(), [n(1)], "the node with the complete log leads");
    assert_eq!(cluster.status(n(2)).quarantine, None, "node 2 has recovered");
}

/// An interrupted transfer is not reported as done, even if the leader's first entry has been compacted.
#[test]
fn interrupted_transfer_fails_after_compaction() {
    let compaction = raft_core::Compaction {
        trailing_entries: 1,
        trailing_bytes: 1 << 20,
        lag_bytes_max: 1 << 20,
    };
    let config = Config { compaction: Some(compaction), ..Config::default() };
    let mut cluster = with_leader(&config, 3, 10);
    let held = cluster.node(n(1)).state.len();
    cluster.keep(n(1), held);
    assert!(cluster.status(n(1)).base.index > LogIndex(1), "the leader's first entry is compacted");
    let ticket = cluster.transfer(n(1), Some(n(2)));
    isolate(&mut cluster, n(1));
    cluster.network.clear();
    run(&mut cluster, 250);
    cluster.input(n(1), Input::PersistFailed);
    let end = cluster.checks.outcomes.get(&ticket).copied();
    assert_ne!(end, Some(End::Reply(raft_core::Outcome::Done)), "{end:?}");
    assert!(cluster.nodes[slot(n(1))].fatal.is_some());
}

/// A message from a leader's first term reaches a follower after that leader has been re-elected. If the rejection were
/// mistaken for a current response, it would indicate a false loss and confirm the leadership.
#[test]
fn rejection_of_stale_append_proves_nothing() {
    let mut cluster = with_leader(&config(), 3, 1);
    cluster.read(n(1));
    run(&mut cluster, 100);
    cluster.timeout(n(1));
    let is_old = |it: &Envelope| it.to == n(2) && matches!(it.msg, Message::Append { .. });
    let old = cluster.network.iter().find(|it| is_old(it)).cloned().expect("a heartbeat");
    for to in [2, 1] {
        let leader = cluster.leaders()[0];
        let _transfer = cluster.transfer(leader, Some(n(to)));
        run(&mut cluster, 300);
        assert_eq!(cluster.leaders(), [n(to)]);
    }
    for _ in 0..9 {
        write(&mut cluster, n(1));
        run(&mut cluster, 100);
    }
    cluster.cut.extend([(n(1), n(2)), (n(1), n(3))]);
    let read = cluster.read(n(1));
    cluster.input(n(2), Input::Message(old));
    let rejection = |it: &Envelope| it.to == n(1) && matches!(it.msg, Message::AppendReject { .. });
    assert!(cluster.network.iter().any(rejection), "the old message is rejected");
    cluster.settle();
    assert_eq!(cluster.checks.outcomes.get(&read), None, "the leadership is not confirmed");
    assert_eq!(cluster.status(n(1)).counters.losses, 0);
}
