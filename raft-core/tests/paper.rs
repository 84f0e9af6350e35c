//! The rules of the Raft paper (Ongaro and Ousterhout 2014) and of the thesis (Ongaro 2014), one test
//! each, named by the rule. Sections are of the paper unless the thesis is named.

use std::{assert_matches, sync::Arc, time::Duration};

use bytes::Bytes;
use raft_core::{
    Ballot, Body, Config, Effects, Entry, Envelope, FatalError, Input, LogIndex, LogPos,
    Membership, Message, Micros, NodeId, NodeInfo, ProbeId, Raft, ReadSeq, Recovered, RoleKind,
    Term, VoteKind, Voters,
};

use crate::cluster::{Cluster, Disk, End, Write, log_of, node_id, slot, voters};

fn n(id: u64) -> NodeId {
    node_id(id)
}

fn pos(term: u64, index: u64) -> LogPos {
    LogPos { term: Term(term), index: LogIndex(index) }
}

fn disk(terms: &[u64], term: u64) -> Disk {
    let ballot = Ballot { term: Term(term), voted_for: None };
    Disk { ballot, log: log_of(terms), ..Disk::default() }
}

fn cluster_of(disks: Vec<Disk>) -> Cluster {
    let applied = vec![0; disks.len()];
    Cluster::with_states(voters(disks.len() as u64), &Config::default(), 3, disks, &applied)
}

fn fresh(count: u64) -> Cluster {
    Cluster::new(voters(count), &Config::default(), 3)
}

fn with_leader(count: u64) -> Cluster {
    let mut cluster = fresh(count);
    cluster.timeout(n(1));
    cluster.settle();
    assert_eq!(cluster.leaders(), [n(1)], "an undisturbed election succeeds");
    cluster
}

fn send(cluster: &mut Cluster, from: u64, to: u64, term: u64, msg: Message) {
    cluster.deliver(Envelope { from: n(from), to: n(to), term: Term(term), msg });
}

fn vote(last: LogPos) -> Message {
    Message::Vote { kind: VoteKind::Real, last }
}

fn append(prev: LogPos, entries: &[Entry], commit: u64) -> Message {
    Message::Append {
        prev,
        entries: entries.into(),
        commit: LogIndex(commit),
        probe: ProbeId(1),
        sent_at: Micros(1),
        read: ReadSeq(0),
    }
}

/// Takes the results of the vote responses in flight from `from`.
fn vote_results(cluster: &mut Cluster, from: u64) -> Vec<bool> {
    cluster.persist(n(from), usize::MAX);
    let vote_results = cluster
        .network
        .iter()
        .filter(|it| it.from == n(from))
        .filter_map(|it| {
            if let Message::VoteReply { granted, .. } = it.msg { Some(granted) } else { None }
        })
        .collect();
    cluster.network.retain(|it| it.from != n(from));
    vote_results
}

fn commands(count: usize) -> Vec<Bytes> {
    (0..count).map(|at| Bytes::from(format!("command {at}"))).collect()
}

/// §5.1: a node starts as a follower, regardless of its previous role.
#[test]
fn node_starts_as_follower() {
    let mut cluster = with_leader(3);
    cluster.crash(n(1), 0);
    cluster.restart(n(1));
    assert_eq!(cluster.status(n(1)).role, RoleKind::Follower);
    assert_eq!(cluster.status(n(1)).ballot, Ballot { term: Term(1), voted_for: Some(n(1)) });
}

/// §5.1: a leader or candidate that receives an append with a higher term becomes a follower in that term.
#[test]
fn higher_term_append_deposes_leader() {
    let mut cluster = with_leader(3);
    send(&mut cluster, 2, 1, 5, append(pos(0, 0), &[], 0));
    let status = cluster.status(n(1));
    assert_eq!(
        (status.role, status.ballot.term, status.leader),
        (RoleKind::Follower, Term(5), Some(n(2)))
    );
}

/// §5.1: a message with a stale term is rejected, and the response carries the current term.
#[test]
fn stale_append_is_rejected_with_current_term() {
    let mut cluster = cluster_of(vec![disk(&[], 4), disk(&[], 4), disk(&[], 4)]);
    send(&mut cluster, 2, 1, 3, append(pos(0, 0), &log_of(&[3]), 1));
    let response = cluster.network.pop_back().unwrap();
    assert_eq!(response.term, Term(4));
    assert_matches!(response.msg, Message::AppendReject { .. }, "{response:?}");
    assert_eq!(cluster.status(n(1)).last, pos(0, 0));
    assert_eq!(cluster.status(n(1)).leader, None);
}

/// §5.2: a message with a stale term does not postpone an election.
#[test]
fn stale_append_does_not_reset_election_timer() {
    let mut cluster = cluster_of(vec![disk(&[], 4), disk(&[], 4), disk(&[], 4)]);
    let before = cluster.node(n(1)).raft.as_ref().unwrap().deadline();
    cluster.now = Micros(before.0 - 1);
    send(&mut cluster, 2, 1, 3, append(pos(0, 0), &[], 0));
    assert_eq!(cluster.node(n(1)).raft.as_ref().unwrap().deadline(), before);
}

/// §5.2: a follower campaigns after an election timeout without a leader.
#[test]
fn follower_campaigns_after_election_timeout() {
    let mut cluster = fresh(3);
    cluster.timeout(n(1));
    assert_eq!(cluster.status(n(1)).role, RoleKind::PreCandidate);
    assert_eq!(cluster.status(n(1)).ballot.term, Term(0), "a pre-vote raises no term");
    cluster.settle();
    assert_eq!(cluster.status(n(1)).ballot, Ballot { term: Term(1), voted_for: Some(n(1)) });
    assert_eq!(cluster.status(n(1)).role, RoleKind::Leader);
}

/// §5.2: heartbeats prevent elections.
#[test]
fn heartbeats_prevent_elections() {
    let mut cluster = with_leader(4);
    let until = cluster.now.after(Duration::from_secs(60));
    cluster.run_until(until);
    assert_eq!(cluster.leaders(), [n(1)]);
    assert!(cluster.ids().iter().all(|id| cluster.status(*id).ballot.term == Term(1)));
}

/// §5.2: a node votes for at most one candidate per term, first come, first served. A retry from the same candidate
/// gets the same response.
#[test]
fn node_votes_once_per_term() {
    let mut cluster = fresh(3);
    send(&mut cluster, 2, 1, 1, vote(pos(0, 0)));
    assert_eq!(vote_results(&mut cluster, 1), [true]);
    send(&mut cluster, 3, 1, 1, vote(pos(0, 0)));
    assert_eq!(vote_results(&mut cluster, 1), [false]);
    send(&mut cluster, 2, 1, 1, vote(pos(0, 0)));
    assert_eq!(vote_results(&mut cluster, 1), [true]);
    cluster.crash(n(1), 0);
    cluster.restart(n(1));
    send(&mut cluster, 3, 1, 1, vote(pos(0, 0)));
    assert_eq!(vote_results(&mut cluster, 1), [false], "the vote survives a restart");
}

/// §5.2: becoming a follower of the leader of the same term keeps the vote.
#[test]
fn vote_is_kept_when_a_leader_of_the_term_appears() {
    let mut cluster = fresh(3);
    send(&mut cluster, 2, 1, 1, vote(pos(0, 0)));
    send(&mut cluster, 3, 1, 1, append(pos(0, 0), &[], 0));
    assert_eq!(cluster.status(n(1)).ballot.voted_for, Some(n(2)));
}

/// §5.2: a candidate steps down when it hears from the leader of its term.
#[test]
fn candidate_yields_to_leader_of_same_term() {
    let mut cluster = fresh(3);
    cluster.timeout(n(1));
    while cluster.status(n(1)).role != RoleKind::Candidate {
        let envelope = cluster.network.pop_front().unwrap();
        cluster.deliver(envelope);
    }
    send(&mut cluster, 2, 1, 1, append(pos(0, 0), &[], 0));
    assert_eq!(cluster.status(n(1)).role, RoleKind::Follower);
    assert_eq!(cluster.status(n(1)).leader, Some(n(2)));
}

/// §5.2: election timeouts are random, in `[election_min, election_min + election_jitter)`.
#[test]
fn election_timeouts_are_spread_over_their_range() {
    let config = Config::default();
    let timeouts: Vec<Duration> = (0..200)
        .map(|seed| {
            let recovered = Recovered::bootstrap(voters(3));
            let raft = Raft::new(n(1), config.clone(), recovered, seed, Micros(0)).unwrap();
            raft.deadline().since(Micros(0))
        })
        .collect();
    let (low, high) = (config.election_min, config.election_min + config.election_jitter);
    assert!(timeouts.iter().all(|it| (low..high).contains(it)), "{timeouts:?}");
    let early = timeouts.iter().filter(|it| **it < low + config.election_jitter / 2).count();
    assert!((60..140).contains(&early), "{early} of 200 in the first half");
}

/// §5.3: a follower rejects entries whose predecessor is missing or has a different term.
#[test]
fn follower_rejects_append_when_previous_term_differs() {
    let mut cluster = cluster_of(vec![disk(&[1, 1, 2], 3), disk(&[], 3), disk(&[], 3)]);
    for (prev, hint) in [(pos(3, 3), pos(2, 3)), (pos(1, 3), pos(1, 2)), (pos(3, 9), pos(2, 3))] {
        send(&mut cluster, 2, 1, 3, append(prev, &[], 0));
        let response = cluster.network.pop_back().unwrap().msg;
        let Message::AppendReject { hint: got, .. } = response else {
            unreachable!("{response:?}");
        };
        assert_eq!(got, hint, "after {prev:?}");
    }
    assert_eq!(cluster.status(n(1)).last, pos(2, 3), "a rejection removes nothing");
}

/// §5.3: a conflicting entry and all that follow it are removed; matching entries are kept.
#[test]
fn follower_truncates_at_first_conflict() {
    let mut cluster = cluster_of(vec![disk(&[1, 1, 2, 2], 3), disk(&[1, 1, 3], 3), disk(&[], 3)]);
    let entries = log_of(&[1, 1, 3]);
    send(&mut cluster, 2, 1, 3, append(pos(0, 0), &entries[..2], 0));
    assert_eq!(cluster.status(n(1)).last, pos(2, 4), "matching entries truncate nothing");
    send(&mut cluster, 2, 1, 3, append(pos(1, 1), &entries[1..], 0));
    assert_eq!(cluster.status(n(1)).last, pos(3, 3));
    let Some(Write::Unit(op)) = cluster.node(n(1)).writes.back() else { panic!("no write") };
    assert_eq!((op.truncate_from, op.append.len()), (Some(LogIndex(3)), 1), "a single write");
}

/// §5.3: the commit index follows the leader's, but only as far as the message shows the logs to match.
#[test]
fn follower_commits_only_matched_entries() {
    let mut cluster = cluster_of(vec![disk(&[1, 1, 2, 2], 3), disk(&[1, 1], 3), disk(&[1, 1], 3)]);
    send(&mut cluster, 2, 1, 3, append(pos(1, 1), &log_of(&[1, 1])[1..], 2));
    assert_eq!(cluster.status(n(1)).commit, LogIndex(2));
    let mut cluster = cluster_of(vec![disk(&[1, 1, 2, 2], 3), disk(&[1, 1], 3), disk(&[1, 1], 3)]);
    send(&mut cluster, 2, 1, 3, append(pos(1, 1), &[], 4));
    assert_eq!(cluster.status(n(1)).commit, LogIndex(1));
}

/// §5.3: a leader that tries to overwrite a committed entry has forked the log, so the node halts.
#[test]
fn conflict_with_committed_entry_halts_node() {
    let mut cluster = with_leader(3);
    let entry = Entry { pos: pos(2, 1), body: Body::Noop };
    let raft = cluster.nodes[slot(n(2))].raft.as_mut().unwrap();
    let mut out = Effects::new();
    let msg = append(pos(0, 0), &[entry], 0);
    raft.step(
        Micros(u64::MAX / 2),
        Input::Message(Envelope { from: n(3), to: n(2), term: Term(2), msg }),
    );
    raft.flush(Micros(u64::MAX / 2), &mut out);
    let fatal = out.iter().any(|effect| {
        matches!(effect, raft_core::Effect::Fatal(FatalError::CommittedConflict { index, .. }) if *index == LogIndex(1))
    });
    assert!(fatal, "{out:?}");
    assert_eq!(raft.status().role, RoleKind::Halted);
}

/// §5.3: replication is retried until every follower has all entries.
#[test]
fn restarted_follower_catches_up() {
    let mut cluster = with_leader(3);
    cluster.crash(n(3), 0);
    for _ in 0..20 {
        cluster.propose(n(1), commands(5));
        cluster.settle();
    }
    cluster.restart(n(3));
    let until = cluster.now.after(Duration::from_millis(200));
    cluster.run_until(until);
    assert_eq!(cluster.status(n(3)).applied, LogIndex(101));
    assert_eq!(cluster.node(n(3)).state, cluster.node(n(1)).state);
}

/// §5.4.1: a candidate whose log is less up to date, by last term and then by length, gets no vote.
#[test]
fn vote_requires_up_to_date_log() {
    for (last, granted) in [
        (pos(2, 3), true),
        (pos(2, 4), true),
        (pos(3, 1), true),
        (pos(2, 2), false),
        (pos(1, 9), false),
    ] {
        let mut cluster = cluster_of(vec![disk(&[1, 2, 2], 3), disk(&[], 3), disk(&[], 3)]);
        send(&mut cluster, 2, 1, 4, vote(last));
        assert_eq!(vote_results(&mut cluster, 1), [granted], "{last:?}");
        assert_eq!(cluster.status(n(1)).ballot.term, Term(4));
    }
}

/// §5.4.2: an entry of an older term is not committed by counting replicas.
#[test]
fn old_entries_commit_only_with_current_term_entry() {
    let mut cluster = cluster_of(vec![disk(&[1, 1], 1), disk(&[1, 1], 1), disk(&[1, 1], 1)]);
    cluster.timeout(n(1));
    while cluster.leaders().is_empty() {
        cluster.settle_once();
    }
    // All three have both old entries on disk; the leader's own entry is on its disk only.
    cluster.persist(n(1), usize::MAX);
    cluster.network.clear();
    cluster.timeout(n(1));
    let until = cluster.now;
    while let Some(envelope) = cluster.network.pop_front() {
        let has_entries =
            matches!(&envelope.msg, Message::Append { entries, .. } if !entries.is_empty());
        if !has_entries {
            cluster.deliver(envelope);
        }
    }
    assert_eq!(cluster.now, until);
    assert_eq!(cluster.status(n(1)).commit, LogIndex(0));
    cluster.timeout(n(1));
    cluster.settle();
    assert_eq!(cluster.status(n(1)).commit, LogIndex(3));
}

/// §5.4.3, thesis §10.2.1: the leader counts itself only up to its durable index, but the others can commit without it.
/// It applies no entry before that entry is locally durable.
#[test]
fn committed_entry_is_applied_only_when_durable() {
    let mut cluster = with_leader(3);
    cluster.propose(n(1), commands(1));
    for id in [2, 3] {
        let at = cluster.network.iter().position(|it| it.to == n(id)).unwrap();
        let envelope = cluster.network.remove(at).unwrap();
        cluster.deliver(envelope);
        cluster.persist(n(id), usize::MAX);
    }
    while let Some(envelope) = cluster.network.pop_front() {
        cluster.deliver(envelope);
    }
    assert_eq!(cluster.status(n(1)).commit, LogIndex(2));
    assert!(cluster.node(n(1)).to_apply.is_empty());
    cluster.persist(n(1), usize::MAX);
    assert_eq!(cluster.node(n(1)).to_apply.len(), 1);
}

/// §5.4.3: a sole voter commits only entries that are on its disk.
#[test]
fn single_node_commits_only_durable_entries() {
    let mut cluster = with_leader(1);
    let ticket = cluster.propose(n(1), commands(3));
    assert_eq!(cluster.status(n(1)).commit, LogIndex(1));
    cluster.persist(n(1), usize::MAX);
    assert_eq!(cluster.status(n(1)).commit, LogIndex(4));
    assert_eq!(cluster.checks.outcomes.get(&ticket), Some(&End::Applied));
}

/// §5.5: lost messages are resent, and duplicates are harmless.
#[test]
fn duplicate_messages_are_tolerated() {
    let mut cluster = fresh(3);
    cluster.timeout(n(1));
    for _ in 0..12 {
        cluster.persist(n(1), usize::MAX);
        cluster.persist(n(2), usize::MAX);
        cluster.persist(n(3), usize::MAX);
        for envelope in core::mem::take(&mut cluster.network) {
            cluster.deliver(envelope.clone());
            cluster.deliver(envelope);
        }
    }
    cluster.settle();
    assert_eq!(cluster.leaders(), [n(1)]);
    assert_eq!(cluster.status(n(1)).commit, LogIndex(1));
}

/// §6, thesis §4.2.3: the leader, and any node that has heard from it within the election timeout, ignore vote
/// requests, even with a higher term.
#[test]
fn vote_requests_are_ignored_while_leader_is_active() {
    let mut cluster = with_leader(3);
    for id in [1, 2] {
        send(&mut cluster, 3, id, 9, vote(pos(9, 9)));
        assert_eq!(vote_results(&mut cluster, id), [false; 0]);
        assert_eq!(cluster.status(n(id)).ballot.term, Term(1));
    }
    cluster.now = cluster.now.after(Config::default().election_min);
    send(&mut cluster, 3, 2, 9, vote(pos(9, 9)));
    assert_eq!(vote_results(&mut cluster, 2), [true]);
}

/// Thesis §4.2.3: stickiness does not apply to the known leader itself. If it requests a vote, it has stepped down, so
/// there is no need to wait out its last heartbeat.
#[test]
fn deposed_leader_gets_pre_vote_immediately() {
    let mut cluster = with_leader(3);
    cluster.timeout(n(1));
    cluster.settle();
    let (heard, hint) = (cluster.now, pos(0, 0));
    let rejection =
        Message::AppendReject { probe: ProbeId(0), hint, echo: Micros(0), read: ReadSeq(0) };
    send(&mut cluster, 3, 1, 5, rejection);
    assert_eq!(cluster.status(n(1)).role, RoleKind::Follower);
    cluster.timeout(n(1));
    assert!(cluster.now < heard.after(Config::default().election_min), "still sticky");
    cluster.network.retain(|it| it.to == n(2));
    let asked = cluster.network.pop_front().unwrap();
    cluster.deliver(asked);
    assert_eq!(vote_results(&mut cluster, 2), [true]);
}

/// §5.2: a candidacy that ends while its ballot is being written sends no vote requests.
#[test]
fn ended_candidacy_sends_no_vote_requests() {
    let mut cluster = fresh(3);
    cluster.timeout(n(1));
    while cluster.status(n(1)).role != RoleKind::Candidate {
        let envelope = cluster.network.pop_front().unwrap();
        cluster.deliver(envelope);
    }
    send(&mut cluster, 2, 1, 9, vote(pos(0, 0)));
    assert_eq!(cluster.status(n(1)).role, RoleKind::Follower);
    cluster.network.clear();
    cluster.persist(n(1), usize::MAX);
    let is_vote_request = |it: &Envelope| matches!(it.msg, Message::Vote { .. });
    assert!(!cluster.network.iter().any(is_vote_request), "{:?}", cluster.network);
}

/// §5.2: a candidate's own vote counts only once its ballot is on disk, even if it is the sole voter.
#[test]
fn own_vote_counts_only_when_it_is_durable() {
    let mut cluster = with_leader(1);
    cluster.crash(n(1), 0);
    cluster.restart(n(1));
    // An earlier write is pending when the candidacy starts. Its completion does not make the vote durable.
    send(&mut cluster, 2, 1, 5, vote(pos(0, 0)));
    cluster.timeout(n(1));
    cluster.persist(n(1), 1);
    assert_eq!(cluster.status(n(1)).role, RoleKind::Candidate);
    cluster.persist(n(1), usize::MAX);
    assert_eq!(cluster.status(n(1)).role, RoleKind::Leader);
}

/// Thesis §6.4: a response to a request from an earlier boot completes no read of the current boot.
#[test]
fn read_index_from_earlier_boot_is_ignored() {
    let mut cluster = with_leader(3);
    cluster.read(n(2));
    let request = cluster.network.pop_front().unwrap();
    cluster.deliver(request);
    while let Some(at) = cluster.network.iter().position(|it| it.to == n(3) || it.from == n(3)) {
        let envelope = cluster.network.remove(at).unwrap();
        cluster.deliver(envelope);
    }
    let of_reply = |it: &Envelope| matches!(it.msg, Message::ReadIndexReply { .. });
    let at = cluster.network.iter().position(of_reply).unwrap();
    let late = cluster.network.remove(at).unwrap();
    cluster.crash(n(2), 0);
    cluster.restart(n(2));
    cluster.propose(n(1), commands(1));
    cluster.settle();
    cluster.timeout(n(1));
    cluster.settle();
    assert_eq!(cluster.status(n(2)).leader, Some(n(1)));
    let read = cluster.read(n(2));
    cluster.deliver(late);
    assert_eq!(cluster.checks.outcomes.get(&read), None, "the response is stale");
    cluster.settle();
    assert_eq!(cluster.checks.outcomes.get(&read), Some(&End::Ready(LogIndex(2))));
}

/// §6: the latest membership in the log is effective, committed or not. Truncation rolls back any number of
/// memberships.
#[test]
fn membership_follows_append_and_truncation() {
    let with = |count: u64| Entry { pos: pos(1, count), body: Body::Config(voters(count)) };
    let mut log = log_of(&[1]);
    log.extend([with(2), with(3)]);
    let base = {
        let nodes = (1..=4).map(|id| (n(id), NodeInfo::default())).collect();
        let voters = Voters::Uniform([n(1)].into());
        let learners = [n(2), n(3), n(4)].into();
        Arc::new(Membership::from_parts(voters, learners, [].into(), nodes, n(4)).unwrap())
    };
    let mut first = disk(&[], 2);
    first.log = log;
    let disks = vec![first, disk(&[1], 2), disk(&[1], 2), disk(&[1], 2)];
    let mut cluster = Cluster::with_states(base.clone(), &Config::default(), 3, disks, &[0; 4]);
    assert_eq!(*cluster.status(n(1)).membership, *voters(3), "recovered from disk");
    let entry = Entry { pos: pos(2, 2), body: Body::Noop };
    send(&mut cluster, 2, 1, 2, append(pos(1, 1), &[entry], 0));
    assert_eq!(*cluster.status(n(1)).membership, *base, "both are rolled back at once");
    assert_eq!(cluster.status(n(1)).membership_at, LogIndex(0));
    let entry = Entry { pos: pos(2, 3), body: Body::Config(voters(4)) };
    send(&mut cluster, 2, 1, 2, append(pos(2, 2), &[entry], 0));
    assert_eq!(*cluster.status(n(1)).membership, *voters(4), "effective on append");
}

/// §6: an election in a joint membership needs a majority of both halves.
#[test]
fn joint_membership_elects_only_with_both_halves() {
    let nodes = (1..=5).map(|id| (n(id), NodeInfo::default())).collect();
    let halves = Voters::Joint { old: [n(1), n(2), n(3)].into(), new: [n(3), n(4), n(5)].into() };
    let membership = Membership::from_parts(halves, [].into(), [].into(), nodes, n(5)).unwrap();
    let mut cluster = Cluster::new(Arc::new(membership), &Config::default(), 3);
    cluster.crash(n(4), 0);
    cluster.crash(n(5), 0);
    cluster.timeout(n(1));
    cluster.settle();
    assert_eq!(cluster.leaders(), [], "three of five, but one of the new half");
    cluster.restart(n(4));
    cluster.restart(n(5));
    cluster.crash(n(1), 0);
    cluster.crash(n(2), 0);
    let until = cluster.now.after(Duration::from_secs(2));
    cluster.run_until(until);
    assert_eq!(cluster.leaders(), [], "the whole new half, but one of the old");
    cluster.restart(n(2));
    let until = cluster.now.after(Duration::from_secs(2));
    cluster.run_until(until);
    assert_eq!(cluster.leaders().len(), 1, "a majority of both");
}

/// Thesis §4.2.1: a learner never campaigns, but it responds to vote requests, since the candidate may know a newer
/// membership.
#[test]
fn learner_votes_but_never_campaigns() {
    let nodes = (1..=2).map(|id| (n(id), NodeInfo::default())).collect();
    let voters = Voters::Uniform([n(1)].into());
    let membership = Membership::from_parts(voters, [n(2)].into(), [].into(), nodes, n(2)).unwrap();
    let mut cluster = Cluster::new(Arc::new(membership), &Config::default(), 3);
    cluster.crash(n(1), 0);
    let until = cluster.now.after(Duration::from_secs(5));
    cluster.run_until(until);
    assert_eq!(cluster.status(n(2)).role, RoleKind::Follower);
    send(&mut cluster, 1, 2, 1, vote(pos(0, 0)));
    assert_eq!(vote_results(&mut cluster, 2), [true]);
}

/// Thesis §6.2: a leader steps down after an election timeout without a response from a quorum.
#[test]
fn leader_without_quorum_steps_down() {
    let mut cluster = with_leader(3);
    let ticket = cluster.propose(n(1), commands(1));
    let read = cluster.read(n(1));
    cluster.network.clear();
    for id in [2, 3] {
        cluster.cut.insert((n(id), n(1)));
        cluster.cut.insert((n(1), n(id)));
    }
    let started = cluster.now;
    while cluster.status(n(1)).role == RoleKind::Leader {
        cluster.timeout(n(1));
    }
    assert!(cluster.now.since(started) <= 2 * Config::default().election_min, "took too long");
    assert_eq!(cluster.status(n(1)).counters.quorum_lost, 1);
    assert_matches!(
        cluster.checks.outcomes.get(&ticket),
        Some(End::Reply(raft_core::Outcome::Unknown))
    );
    assert_matches!(cluster.checks.outcomes.get(&read), Some(End::Reply(_)));
}

/// §8: a new leader starts by appending a no-op entry.
#[test]
fn new_leader_appends_noop() {
    let cluster = with_leader(3);
    assert_eq!(cluster.node(n(1)).written, [Entry { pos: pos(1, 1), body: Body::Noop }]);
}

/// §8, thesis §6.4: a read is served only after a quorum has acknowledged a message sent after it.
#[test]
fn read_waits_for_a_quorum_to_confirm_the_leader() {
    let mut cluster = with_leader(3);
    let read = cluster.read(n(1));
    assert_eq!(cluster.checks.outcomes.get(&read), None);
    cluster.settle();
    assert_eq!(cluster.checks.outcomes.get(&read), Some(&End::Ready(LogIndex(1))));
}

/// Thesis §6.4: a follower batches any number of reads into one read index request.
#[test]
fn follower_reads_are_batched() {
    let mut cluster = with_leader(3);
    let tickets: Vec<_> = (0..50).map(|_| cluster.ticket(n(2), false)).collect();
    for ticket in &tickets {
        cluster.step(n(2), Input::Read { ticket: *ticket });
    }
    cluster.flush(n(2));
    assert_eq!(cluster.network.len(), 1);
    cluster.settle();
    for ticket in tickets {
        assert_eq!(cluster.checks.outcomes.get(&ticket), Some(&End::Ready(LogIndex(1))));
    }
}

/// Thesis §6.4: a read index request times out, so no read waits forever.
#[test]
fn follower_read_times_out() {
    let mut cluster = with_leader(3);
    let read = cluster.read(n(2));
    cluster.network.clear();
    let until = cluster.now.after(Duration::from_secs(1));
    cluster.run_until(until);
    let end = cluster.checks.outcomes.get(&read);
    let no_quorum = raft_core::Outcome::Rejected(raft_core::Reject::NoQuorum);
    assert_eq!(end, Some(&End::Reply(no_quorum)));
}

/// Thesis §9.6: a pre-vote changes no state on the voter.
#[test]
fn pre_vote_changes_nothing_at_the_voter() {
    let mut cluster = fresh(3);
    let before = cluster.status(n(1)).ballot;
    let deadline = cluster.node(n(1)).raft.as_ref().unwrap().deadline();
    send(&mut cluster, 2, 1, 7, Message::Vote { kind: VoteKind::Pre, last: pos(0, 0) });
    assert_eq!(vote_results(&mut cluster, 1), [true]);
    assert_eq!(cluster.status(n(1)).ballot, before);
    assert_eq!(cluster.node(n(1)).raft.as_ref().unwrap().deadline(), deadline);
}

/// Thesis §9.6: the higher term of a rejection is adopted only from a member.
#[test]
fn only_member_rejection_raises_term() {
    let rejection = Message::VoteReply { kind: VoteKind::Pre, granted: false, asked: Term(1) };
    for (from, term) in [(2, 8), (9, 0)] {
        let mut cluster = fresh(3);
        cluster.timeout(n(1));
        send(&mut cluster, from, 1, 8, rejection.clone());
        assert_eq!(cluster.status(n(1)).ballot.term, Term(term), "from {from}");
    }
    let granted = Message::VoteReply { kind: VoteKind::Pre, granted: true, asked: Term(1) };
    let mut cluster = fresh(5);
    cluster.timeout(n(1));
    send(&mut cluster, 2, 1, 8, granted);
    assert_eq!(cluster.status(n(1)).ballot.term, Term(0), "a grant never raises the term");
}

/// Thesis §10.2.1: the leader sends entries before its own disk has them.
#[test]
fn leader_sends_before_its_write_is_durable() {
    let mut cluster = with_leader(3);
    cluster.propose(n(1), commands(1));
    assert_eq!(cluster.node(n(1)).writes.len(), 1);
    assert_eq!(cluster.network.len(), 2);
}

/// Thesis §10.2.2: one flush emits one write and one message per follower for any number of proposals.
#[test]
fn proposals_are_batched_per_flush() {
    let mut cluster = with_leader(4);
    for _ in 0..1_000 {
        let ticket = cluster.ticket(n(1), true);
        cluster.step(n(1), Input::Propose { ticket, commands: commands(1) });
    }
    cluster.flush(n(1));
    assert_eq!(cluster.node(n(1)).writes.len(), 1);
    assert_eq!(cluster.network.len(), 3);
    cluster.settle();
    assert_eq!(cluster.status(n(4)).applied, LogIndex(1_001));
}

/// Thesis §10.2.2: the window bounds the messages and bytes in flight.
#[test]
fn window_bounds_inflight_messages_and_bytes() {
    for (messages, bytes, expected) in [(3, 1 << 20, 3), (64, 500, 5)] {
        let config = Config {
            max_append_bytes: 1,
            max_inflight_messages: messages,
            max_inflight_bytes: bytes,
            ..Config::default()
        };
        let mut cluster = Cluster::new(voters(3), &config, 3);
        cluster.timeout(n(1));
        cluster.settle();
        let body = Bytes::from(vec![0; 100 - raft_core::codec::ENTRY_HEADER_BYTES]);
        cluster.propose(n(1), vec![body; 20]);
        assert_eq!(cluster.network.iter().filter(|it| it.to == n(2)).count(), expected);
        cluster.settle();
        assert_eq!(cluster.status(n(2)).applied, LogIndex(21));
    }
}

/// A leader whose disk stalls stops sending, so the others replace it. It cannot be re-elected during the stall, since
/// it requests votes only after its ballot is durable.
#[test]
fn leader_with_stalled_disk_stops_sending() {
    let mut cluster = with_leader(3);
    cluster.propose(n(1), commands(1));
    while let Some(envelope) = cluster.network.pop_front() {
        cluster.deliver(envelope);
        cluster.persist(n(2), usize::MAX);
        cluster.persist(n(3), usize::MAX);
    }
    cluster.now = cluster.now.after(Config::default().persist_stall + Duration::from_millis(1));
    cluster.input(n(1), Input::Timer);
    cluster.propose(n(1), commands(1));
    cluster.read(n(1));
    assert!(cluster.network.is_empty(), "{:?}", cluster.network);
}

/// A follower's slow disk delays neither the leader's reads nor its quorum check.
#[test]
fn slow_follower_disk_does_not_delay_reads() {
    let mut cluster = with_leader(3);
    cluster.crash(n(3), 0);
    // Both go out in one message. The entries wait for the follower's disk, but the read round does not.
    let proposal = cluster.ticket(n(1), true);
    cluster.step(n(1), Input::Propose { ticket: proposal, commands: commands(1) });
    let read = cluster.read(n(1));
    cluster.persist(n(1), usize::MAX);
    while let Some(envelope) = cluster.network.pop_front() {
        cluster.deliver(envelope);
    }
    assert_eq!(cluster.node(n(2)).writes.len(), 1, "the follower's disk is busy");
    assert_eq!(cluster.status(n(1)).commit, LogIndex(1));
    assert_eq!(cluster.checks.outcomes.get(&read), Some(&End::Ready(LogIndex(1))));
}

/// The limit on unapplied bytes spans terms: a new leader counts the entries it inherits.
#[test]
fn limit_of_unapplied_bytes_holds_across_terms() {
    let config = Config { max_unapplied_bytes: 1_000, ..Config::default() };
    let mut disks = vec![disk(&[1; 30], 1), disk(&[1; 30], 1), disk(&[], 1)];
    disks[2].log = log_of(&[1; 30]);
    let mut cluster = Cluster::with_states(voters(3), &config, 3, disks, &[0; 3]);
    cluster.timeout(n(1));
    while cluster.leaders().is_empty() {
        cluster.settle_once();
    }
    let ticket = cluster.propose(n(1), commands(1));
    let overloaded = raft_core::Outcome::Rejected(raft_core::Reject::Overloaded);
    assert_eq!(cluster.checks.outcomes.get(&ticket), Some(&End::Reply(overloaded)));
    cluster.settle();
    let ticket = cluster.propose(n(1), commands(1));
    cluster.settle();
    assert_eq!(cluster.checks.outcomes.get(&ticket), Some(&End::Applied));
}

/// The in-memory log stays within its limit, and evicted entries are loaded on demand.
#[test]
fn evicted_entries_are_loaded_for_lagging_follower() {
    let config = Config { max_tail_bytes: 2_000, max_append_bytes: 500, ..Config::default() };
    let mut cluster = Cluster::new(voters(3), &config, 3);
    cluster.timeout(n(1));
    cluster.settle();
    cluster.crash(n(3), 0);
    for _ in 0..100 {
        cluster.propose(n(1), commands(5));
        cluster.settle();
        assert!(cluster.status(n(1)).tail_bytes <= 2_000);
    }
    cluster.restart(n(3));
    let until = cluster.now.after(Duration::from_millis(500));
    cluster.run_until(until);
    assert_eq!(cluster.status(n(3)).applied, LogIndex(501));
    assert!(cluster.status(n(3)).tail_bytes <= 2_500);
}
