//! Violates each invariant by hand, to prove that its check fires.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_state::level::Level;
use kv_types::{AdminResponse, MemberStatus};
use raft_core::{
    Ballot, Envelope, LogIndex, LogPos, Membership, MembershipChange, Message, Micros, NodeChange,
    NodeId, NodeInfo, PersistSeq, ProbeId, ReadSeq, SnapshotMeta, Term, VoteKind, WriteOp,
};

use super::*;
use crate::sim::node::node_id;
use crate::sim::put;

/// The limit on a leader's unapplied bytes.
const UNAPPLIED_MAX: usize = 400;

/// Three nodes, with the reports that a driver would pass to the checkers.
struct Cluster {
    checkers: Checkers,
    issued: [u64; 5],
}

fn entry(index: u64, term: u64, value: &str) -> Entry {
    let kv_types::Request::Write(write) = put("key", value) else { panic!("a put is a write") };
    // The stamp of the leader's clock comes first.
    let body = [&[0; 8], command::encode(&write).as_ref()].concat();
    let pos = LogPos { term: Term(term), index: LogIndex(index) };
    Entry { pos, body: Body::Command(Bytes::from(body)) }
}

fn members(count: usize) -> Arc<Membership> {
    let nodes: BTreeMap<_, _> = (0..count).map(|at| (node_id(at), NodeInfo::default())).collect();
    Arc::new(Membership::of_voters(nodes).unwrap())
}

fn applied(index: u64, state_hash: u64) -> Applied {
    let (index, durable) = (LogIndex(index), LogIndex(0));
    // The first revision is 1, and every entry here is a put.
    let (revision, cluster_time_ms, sessions) = (index.0 + 1, 0, 0);
    Applied {
        index,
        durable,
        revision: Revision(revision),
        state_hash,
        cluster_time_ms,
        sessions,
        oldest_revision: Revision(1),
        level: Level::ONE,
        backup_unix_ms: 0,
    }
}

/// Returns the status of an empty follower.
fn idle() -> ReplicaStatus {
    ReplicaStatus {
        node_id: node_id(0),
        cluster_id: 1,
        role: RoleKind::Follower,
        term: Term(1),
        leader: None,
        last_index: LogIndex(0),
        durable_index: LogIndex(0),
        commit_index: LogIndex(0),
        applied: applied(0, 0),
        membership: members(3),
        elections: 0,
        role_changes: 0,
        waiting_proposals: 0,
        waiting_reads: 0,
        failure: None,
        quarantine: None,
        is_whole: true,
        lease_until: None,
        space: None,
        is_over_quota: false,
        damage: None,
        is_stalled: false,
    }
}

fn message(from: usize, to: usize, term: u64, msg: Message) -> Envelope {
    Envelope { from: node_id(from), to: node_id(to), term: Term(term), msg }
}

fn ok(matched: u64) -> Message {
    let (probe, echo, read) = (ProbeId(1), Micros(1), ReadSeq(0));
    let promise = Duration::ZERO;
    Message::AppendOk { matched: LogIndex(matched), probe, echo, read, promise }
}

fn granted(asked: u64) -> Message {
    Message::VoteReply { kind: VoteKind::Real, granted: true, asked: Term(asked) }
}

impl Cluster {
    fn new() -> Self {
        let bootstrap = (*members(3)).clone();
        Self { checkers: Checkers::new(bootstrap, 5, true, UNAPPLIED_MAX), issued: [0; 5] }
    }

    /// Node 0 leads term 1 and has one entry, which is on the disks of nodes 0 and 1.
    fn with_one_entry() -> Self {
        let mut cluster = Self::new();
        cluster.checkers.role(0, RoleKind::Leader, 1).unwrap();
        for node in [0, 1] {
            cluster.ballot(node, 1, 0);
            cluster.append(node, None, &[entry(1, 1, "a")]).unwrap();
            cluster.persist(node);
        }
        cluster
    }

    /// Like `with_one_entry`, with the entry committed.
    fn with_one_committed() -> Self {
        let mut cluster = Self::with_one_entry();
        cluster.status(0, 1, [0, 1, 1, 1]).unwrap();
        cluster
    }

    fn op(&mut self, node: usize) -> WriteOp {
        self.issued[node] += 1;
        WriteOp {
            seq: PersistSeq(self.issued[node]),
            ballot: None,
            truncate_from: None,
            append: Arc::new([]),
            commit_hint: LogIndex(0),
        }
    }

    fn ballot(&mut self, node: usize, term: u64, vote: usize) {
        let ballot = Some(Ballot { term: Term(term), voted_for: Some(node_id(vote)) });
        let op = WriteOp { ballot, ..self.op(node) };
        self.checkers.write(node, &op, 0).unwrap();
        self.persist(node);
    }

    fn append(&mut self, node: usize, from: Option<u64>, entries: &[Entry]) -> Checked {
        let truncate_from = from.map(LogIndex);
        let op = WriteOp { truncate_from, append: entries.into(), ..self.op(node) };
        self.checkers.write(node, &op, 0)
    }

    fn persist(&mut self, node: usize) {
        self.checkers.persisted(node, self.issued[node]);
    }

    /// Reports a node's applied, commit, durable and last index.
    fn status(&mut self, node: usize, term: u64, indexes: [u64; 4]) -> Checked {
        let [done, commit, durable, last] = indexes;
        let status = ReplicaStatus {
            term: Term(term),
            last_index: LogIndex(last),
            durable_index: LogIndex(durable),
            commit_index: LogIndex(commit),
            applied: applied(done, 0),
            ..idle()
        };
        self.checkers.status(node, &status)
    }
}

#[track_caller]
fn assert_broken(checked: Checked, invariant: &str) {
    let what = checked.expect_err("the check does not fire");
    assert!(what.starts_with(&format!("{invariant}:")), "fires as {what}");
}

#[test]
fn i1_fires_when_two_nodes_lead_a_term() {
    let mut cluster = Cluster::new();
    cluster.checkers.role(0, RoleKind::Leader, 3).unwrap();
    cluster.checkers.role(0, RoleKind::Leader, 3).unwrap();
    assert_broken(cluster.checkers.role(1, RoleKind::Leader, 3), "I1");
}

#[test]
fn i2_fires_when_a_node_votes_twice_in_a_term() {
    let mut cluster = Cluster::new();
    cluster.ballot(2, 4, 0);
    cluster.checkers.send(2, &message(2, 0, 4, granted(4))).unwrap();
    assert_broken(cluster.checkers.send(2, &message(2, 1, 4, granted(4))), "I2");
}

#[test]
fn i3_fires_when_a_leader_cuts_its_own_log() {
    let mut cluster = Cluster::with_one_entry();
    assert_broken(cluster.append(0, Some(1), &[]), "I3");
}

#[test]
fn i4_fires_when_two_logs_differ_at_the_same_position() {
    let mut cluster = Cluster::with_one_entry();
    assert_broken(cluster.append(2, None, &[entry(1, 1, "another")]), "I4");
}

#[test]
fn i5_fires_when_a_leader_lacks_what_is_committed() {
    let mut cluster = Cluster::with_one_committed();
    cluster.checkers.role(1, RoleKind::Leader, 2).unwrap();
    assert_broken(cluster.checkers.role(2, RoleKind::Leader, 3), "I5");
}

#[test]
fn i6_fires_when_another_entry_is_applied_than_was_committed() {
    let mut cluster = Cluster::with_one_committed();
    assert_broken(cluster.checkers.apply(1, &[entry(1, 1, "another")]), "I6");
    let mut cluster = Cluster::with_one_committed();
    cluster.checkers.apply(1, &[entry(1, 1, "a")]).unwrap();
}

#[test]
fn i7_fires_when_a_commit_or_a_cut_denies_what_was_committed() {
    let mut cluster = Cluster::with_one_committed();
    cluster.append(2, None, &[entry(1, 2, "b")]).unwrap();
    cluster.persist(2);
    assert_broken(cluster.status(2, 2, [0, 1, 1, 1]), "I7");
    let mut cluster = Cluster::with_one_committed();
    cluster.status(1, 1, [0, 1, 1, 1]).unwrap();
    assert_broken(cluster.append(1, Some(1), &[]), "I7");
}

#[test]
fn i8_fires_when_a_commit_is_on_too_few_disks_or_a_disk_has_forgotten() {
    let mut cluster = Cluster::new();
    cluster.checkers.role(0, RoleKind::Leader, 1).unwrap();
    cluster.append(0, None, &[entry(1, 1, "a")]).unwrap();
    cluster.persist(0);
    assert_broken(cluster.status(0, 1, [0, 1, 1, 1]), "I8");
    let mut cluster = Cluster::with_one_entry();
    assert_broken(cluster.checkers.recovered(1, &[], &idle(), applied(0, 0), false), "I8");
}

#[test]
fn i9_fires_when_an_entry_of_an_earlier_term_is_committed_by_counting() {
    let mut cluster = Cluster::with_one_entry();
    cluster.checkers.role(0, RoleKind::Follower, 1).unwrap();
    cluster.checkers.role(1, RoleKind::Leader, 2).unwrap();
    assert_broken(cluster.status(1, 2, [0, 1, 1, 1]), "I9");
}

#[test]
fn i10_fires_when_a_term_a_commit_index_or_a_state_goes_back() {
    let mut cluster = Cluster::with_one_committed();
    assert_broken(cluster.status(0, 1, [0, 0, 1, 1]), "I10");
    let mut cluster = Cluster::with_one_committed();
    assert_broken(cluster.status(0, 0, [0, 1, 1, 1]), "I10");
    let mut cluster = Cluster::with_one_committed();
    cluster.checkers.apply(0, &[entry(1, 1, "a")]).unwrap();
    cluster.checkers.applied(0, applied(1, 9)).unwrap();
    assert_broken(cluster.checkers.applied(0, applied(0, 8)), "I10");
}

#[test]
fn i11_fires_when_applied_committed_durable_and_last_are_out_of_order() {
    for indexes in [[1, 0, 1, 1], [0, 2, 1, 1], [0, 0, 2, 1], [0, 0, 1, 2]] {
        let mut cluster = Cluster::with_one_entry();
        assert_broken(cluster.status(0, 1, indexes), "I11");
    }
    let mut cluster = Cluster::with_one_committed();
    assert_broken(cluster.checkers.apply(2, &[entry(1, 1, "a")]), "I11");
}

#[test]
fn i12_fires_when_a_message_precedes_its_sync() {
    let mut cluster = Cluster::with_one_entry();
    assert_broken(cluster.checkers.send(1, &message(1, 0, 2, granted(2))), "I12");
    let last = LogPos::default();
    let vote = Message::Vote { kind: VoteKind::Real, last };
    assert_broken(cluster.checkers.send(1, &message(1, 0, 2, vote)), "I12");
    cluster.append(1, None, &[entry(2, 1, "b")]).unwrap();
    cluster.checkers.send(1, &message(1, 0, 1, ok(1))).unwrap();
    assert_broken(cluster.checkers.send(1, &message(1, 0, 1, ok(2))), "I12");
    assert_broken(cluster.status(1, 1, [0, 0, 2, 2]), "I12");
}

#[test]
fn i14_fires_when_the_membership_differs_from_the_log() {
    let mut cluster = Cluster::new();
    let status = ReplicaStatus { membership: members(2), ..idle() };
    assert_broken(cluster.checkers.status(0, &status), "I14");
}

#[test]
fn i16_fires_when_a_read_may_miss_what_was_acknowledged_or_wait_for_ever() {
    let cluster = Cluster::with_one_committed();
    cluster.checkers.read_ready(0, 1, 1).unwrap();
    assert_broken(cluster.checkers.read_ready(0, 0, 1), "I16");
    assert_broken(cluster.checkers.read_ready(0, 2, 1), "I16");
}

#[test]
fn i18_fires_when_a_response_differs_from_the_model() {
    let mut cluster = Cluster::with_one_committed();
    cluster.checkers.apply(0, &[entry(1, 1, "a")]).unwrap();
    let written = |revision| Ok(Response::Written { revision, previous: None });
    cluster.checkers.answered(1, false, &written(Revision(2))).unwrap();
    assert_broken(cluster.checkers.answered(1, false, &written(Revision(3))), "I18");
    cluster
        .checkers
        .answered(2, false, &written(Revision(2)))
        .expect_err("nothing was applied at 2");
}

#[test]
fn i20_fires_when_two_states_differ_at_the_same_index() {
    let mut cluster = Cluster::with_one_committed();
    for node in [0, 1] {
        cluster.checkers.apply(node, &[entry(1, 1, "a")]).unwrap();
    }
    cluster.checkers.applied(0, applied(1, 5)).unwrap();
    assert_broken(cluster.checkers.applied(1, applied(1, 6)), "I20");
}

#[test]
fn i21_fires_when_entries_are_not_consecutive_or_terms_fall() {
    let mut cluster = Cluster::with_one_entry();
    assert_broken(cluster.append(0, None, &[entry(3, 1, "gap")]), "I21");
    let mut cluster = Cluster::with_one_entry();
    assert_broken(cluster.append(0, None, &[entry(2, 0, "older")]), "I21");
    let mut cluster = Cluster::with_one_committed();
    assert_broken(cluster.checkers.apply(0, &[entry(2, 1, "gap")]), "I21");
    let prev = LogPos { term: Term(1), index: LogIndex(1) };
    let entries: Arc<[Entry]> = Arc::new([entry(2, 1, "not in its log")]);
    let (commit, probe, sent_at, read) = (LogIndex(0), ProbeId(1), Micros(1), ReadSeq(0));
    let append = Message::Append { prev, entries, commit, probe, sent_at, read };
    assert_broken(cluster.checkers.send(0, &message(0, 1, 1, append)), "I21");
}

#[test]
fn i22_fires_when_a_leader_takes_on_more_than_its_limit() {
    let mut cluster = Cluster::new();
    cluster.checkers.role(0, RoleKind::Leader, 1).unwrap();
    let long = "x".repeat(UNAPPLIED_MAX);
    cluster.append(0, None, &[entry(1, 1, &long)]).expect("alone, one of any size is taken on");
    assert_broken(cluster.append(0, None, &[entry(2, 1, "y")]), "I22");
}

#[test]
fn i23_fires_when_an_acknowledged_log_is_not_the_leaders() {
    let mut cluster = Cluster::with_one_committed();
    cluster.ballot(2, 1, 0);
    cluster.append(2, None, &[entry(1, 0, "another")]).unwrap();
    cluster.persist(2);
    assert_broken(cluster.checkers.send(2, &message(2, 0, 1, ok(1))), "I23");
}

/// Returns a change that promotes a learner to the fourth voter.
fn promote() -> MembershipChange {
    NodeChange::Promote(node_id(3)).into()
}

fn config(index: u64, membership: &Membership) -> Entry {
    let pos = LogPos { term: Term(1), index: LogIndex(index) };
    Entry { pos, body: Body::Config(Arc::new(membership.clone())) }
}

impl Cluster {
    /// Requests a change at node 0 under this token.
    fn operator_request(&mut self, token: u64, change: MembershipChange) {
        self.checkers.operator_requested(0, Token(token), OperatorRequest::Change(change));
    }

    /// Node 0 commits a learner, and appends the joint membership that promotes it.
    fn with_a_joint_membership() -> (Self, Membership) {
        let mut cluster = Self::with_one_committed();
        let add = NodeChange::AddLearner { id: node_id(3), info: NodeInfo::default() };
        let learning = members(3).changed_by(&add.clone().into()).unwrap();
        cluster.operator_request(1, add.into());
        for node in [0, 1] {
            cluster.append(node, None, &[config(2, &learning)]).unwrap();
            cluster.persist(node);
        }
        cluster.believe(0, &learning, [0, 2, 2, 2]).unwrap();
        let done = members_response(&learning);
        cluster.checkers.granted(Token(1), &done).unwrap();
        let joint = learning.changed_by(&promote()).unwrap();
        cluster.operator_request(2, promote());
        cluster.append(0, None, &[config(3, &joint)]).unwrap();
        cluster.persist(0);
        (cluster, joint)
    }

    fn believe(&mut self, node: usize, membership: &Membership, indexes: [u64; 4]) -> Checked {
        let [done, commit, durable, last] = indexes;
        let status = ReplicaStatus {
            last_index: LogIndex(last),
            durable_index: LogIndex(durable),
            commit_index: LogIndex(commit),
            applied: applied(done, 0),
            membership: Arc::new(membership.clone()),
            ..idle()
        };
        self.checkers.status(node, &status)
    }
}

/// Returns the response to a change that resulted in `membership`.
fn members_response(membership: &Membership) -> Outcome<Response> {
    let member = |(id, _): (&NodeId, _)| MemberStatus {
        id: id.get(),
        peer_addr: String::new(),
        client_addr: String::new(),
        voter: membership.is_voter(*id),
    };
    let members = membership.nodes().iter().map(member).collect();
    Ok(Response::Admin(AdminResponse::Members { revision: Revision(1), members }))
}

fn refused() -> Outcome<Response> {
    let reason = "no".to_owned();
    Err(Fault::ChangeRefused {
        node: NodeId::new(1).unwrap(),
        reason: reason.into(),
        retry_after_ms: 0,
    })
}

#[test]
fn i8_fires_when_a_joint_membership_is_committed_by_one_half_alone() {
    // Nodes 0 and 1 are a majority of the old voters, but not of the four new ones.
    let (mut cluster, joint) = Cluster::with_a_joint_membership();
    cluster.append(1, None, &[config(3, &joint)]).unwrap();
    cluster.persist(1);
    assert_broken(cluster.believe(0, &joint, [0, 3, 3, 3]), "I8");
    // With the new voter, they are.
    let (mut cluster, joint) = Cluster::with_a_joint_membership();
    for node in [1, 3] {
        let log = [entry(1, 1, "a"), config(2, &cluster.checkers.membership().1.clone())];
        if node == 3 {
            cluster.append(node, None, &log).unwrap();
        }
        cluster.append(node, None, &[config(3, &joint)]).unwrap();
        cluster.persist(node);
    }
    cluster.believe(0, &joint, [0, 3, 3, 3]).unwrap();
}

#[test]
fn i13_fires_on_an_overlapping_or_unrequested_change() {
    let (mut cluster, joint) = Cluster::with_a_joint_membership();
    let last = joint.leave_joint().unwrap();
    cluster.append(0, None, &[config(4, &last)]).unwrap();
    assert_broken(cluster.believe(0, &last, [0, 2, 3, 4]), "I13");

    let (mut cluster, joint) = Cluster::with_a_joint_membership();
    let other = joint.leave_joint().unwrap();
    let fewer = other.changed_by(&NodeChange::Remove(node_id(1)).into()).unwrap();
    assert_broken(cluster.append(0, None, &[config(4, &fewer)]), "I13");

    let mut cluster = Cluster::with_one_committed();
    let add = NodeChange::AddLearner { id: node_id(3), info: NodeInfo::default() };
    let learning = members(3).changed_by(&add.into()).unwrap();
    assert_broken(cluster.append(0, None, &[config(2, &learning)]), "I13");
}

#[test]
fn i13_fires_when_a_response_contradicts_the_log() {
    let (mut cluster, joint) = Cluster::with_a_joint_membership();
    let last = joint.leave_joint().unwrap();
    assert_broken(cluster.checkers.granted(Token(2), &members_response(&last)), "I13");
    let (mut cluster, _) = Cluster::with_a_joint_membership();
    assert_broken(cluster.checkers.granted(Token(2), &refused()), "I13");
    // Two identical requests result in one change; the other is rejected.
    let (mut cluster, _) = Cluster::with_a_joint_membership();
    cluster.operator_request(3, promote());
    cluster.checkers.granted(Token(2), &refused()).unwrap();
    assert_broken(cluster.checkers.granted(Token(3), &refused()), "I13");
    assert_broken(cluster.checkers.granted(Token(3), &refused()), "I26");
}

#[test]
fn i15_fires_on_a_leading_learner_or_a_false_removal() {
    let mut cluster = Cluster::new();
    assert_broken(cluster.checkers.role(3, RoleKind::Leader, 2), "I15");
    let mut cluster = Cluster::with_one_committed();
    assert_broken(cluster.checkers.removed(1, LogIndex(1)), "I15");
    let removed = Message::Removed { at: LogIndex(1) };
    assert_broken(cluster.checkers.send(0, &message(0, 1, 1, removed)), "I15");
}

#[test]
fn i19_fires_when_a_snapshot_is_not_what_is_committed() {
    let at = |index, term| SnapshotMeta {
        pos: LogPos { term: Term(term), index: LogIndex(index) },
        membership: members(3),
        membership_at: LogIndex(0),
    };
    let install = |cluster: &mut Cluster, meta: &SnapshotMeta| {
        cluster.checkers.install(2, PersistSeq(1), None, meta)
    };
    let mut cluster = Cluster::with_one_committed();
    install(&mut cluster, &at(1, 1)).unwrap();
    for wrong in [at(2, 1), at(1, 2), SnapshotMeta { membership: members(2), ..at(1, 1) }] {
        let mut cluster = Cluster::with_one_committed();
        assert_broken(install(&mut cluster, &wrong), "I19");
    }
    let offer = Message::SnapshotOffer { at: at(2, 1).pos };
    assert_broken(cluster.checkers.send(0, &message(0, 2, 1, offer)), "I19");
}

#[test]
fn i24_fires_on_an_unsafe_vote_after_data_loss() {
    let mut cluster = Cluster::with_one_entry();
    cluster.checkers.recovered(1, &[], &idle(), applied(0, 0), true).unwrap();
    cluster.issued[1] = 0;
    assert_broken(cluster.checkers.send(1, &message(1, 2, 1, granted(1))), "I24");
    let vote = Message::Vote { kind: VoteKind::Real, last: LogPos::default() };
    assert_broken(cluster.checkers.send(1, &message(1, 0, 1, vote)), "I24");
    // Others may have relied on this node, but the entry is not lost.
    cluster.status(0, 1, [0, 1, 1, 1]).unwrap();
    cluster.append(1, None, &[entry(1, 1, "a")]).unwrap();
    cluster.persist(1);
    cluster.checkers.send(1, &message(1, 0, 1, granted(1))).unwrap();
}

#[test]
fn i11_fires_on_early_compaction_or_snapshot_adoption() {
    let mut cluster = Cluster::with_one_committed();
    let at = LogPos { term: Term(1), index: LogIndex(1) };
    assert_broken(cluster.checkers.compact(0, at), "I11");
    assert_broken(cluster.checkers.adopt(2, at), "I11");
}
