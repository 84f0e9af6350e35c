//! The public items of `raft_core` in release 0.1.0.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fmt::{Debug, Display},
    hash::Hash,
    num::NonZeroU64,
    slice::Iter,
    sync::Arc,
    time::Duration,
    vec::Drain,
};

use bytes::Bytes;
use raft_core::*;
use serde::{Serialize, de::DeserializeOwned};

calls! {
    Config::validate(it: &Config) -> Result<(), ConfigError>;
    Effects::new() -> Effects;
    Effects::is_empty(it: &Effects) -> bool;
    Effects::len(it: &Effects) -> usize;
    Effects::drain(it: &mut Effects) -> Drain<'_, Effect>;
    Effects::iter(it: &Effects) -> Iter<'_, Effect>;
    LogIndex::next(it: LogIndex) -> LogIndex;
    LogIndex::prev(it: LogIndex) -> LogIndex;
    Membership::changed_by(it: &Membership, change: &MembershipChange) -> Result<Membership, ChangeError>;
    Membership::leave_joint(it: &Membership) -> Result<Membership, ChangeError>;
    Membership::of_voters(nodes: BTreeMap<NodeId, NodeInfo>) -> Result<Membership, MembershipError>;
    Membership::unknown() -> Membership;
    Membership::from_parts(voters: Voters, learners: BTreeSet<NodeId>, demote_on_leave: BTreeSet<NodeId>,
        nodes: BTreeMap<NodeId, NodeInfo>, highest_id: NodeId) -> Result<Membership, MembershipError>;
    [T: Ord + Copy + Default] Membership::quorum_value(it: &Membership, value: impl Fn(NodeId) -> Option<T>)
        -> T;
    Membership::is_voter(it: &Membership, id: NodeId) -> bool;
    Membership::is_joint(it: &Membership) -> bool;
    Membership::is_removed(it: &Membership, id: NodeId) -> bool;
    Membership::contains(it: &Membership, id: NodeId) -> bool;
    Membership::voters(it: &Membership) -> &Voters;
    Membership::learners(it: &Membership) -> &BTreeSet<NodeId>;
    Membership::demote_on_leave(it: &Membership) -> &BTreeSet<NodeId>;
    Membership::nodes(it: &Membership) -> &BTreeMap<NodeId, NodeInfo>;
    Membership::highest_id(it: &Membership) -> NodeId;
    MembershipChange::promoted(it: &MembershipChange) -> impl Iterator<Item = NodeId> + '_;
    Micros::after(it: Micros, duration: Duration) -> Micros;
    Micros::since(it: Micros, earlier: Micros) -> Duration;
    NodeId::new(id: u64) -> Option<NodeId>;
    NodeId::get(it: NodeId) -> u64;
    Raft::new(id: NodeId, config: Config, recovered: Recovered, seed: u64, now: Micros) -> Result<Raft,
        StartError>;
    Raft::step(it: &mut Raft, now: Micros, input: Input);
    Raft::flush(it: &mut Raft, now: Micros, out: &mut Effects);
    Raft::deadline(it: &Raft) -> Micros;
    Raft::status(it: &Raft) -> Status<'_>;
    Raft::check_invariants(it: &Raft);
    Raft::snapshot_meta(it: &Raft, at: LogIndex) -> Option<SnapshotMeta>;
    Recovered::bootstrap(membership: Arc<Membership>) -> Recovered;
    Recovered::joining() -> Recovered;
}

structs! {
    Ballot { term: Term, voted_for: Option<NodeId> }
    Compaction { trailing_entries: u64, trailing_bytes: u64, lag_bytes_max: u64 }
    Config { heartbeat: Duration, election_min: Duration, election_jitter: Duration, fast_failover: bool,
        leases: Option<Leases>, persist_stall: Duration, commit_delay: Duration, max_append_bytes: usize,
        max_inflight_messages: usize, max_inflight_bytes: usize, max_unapplied_bytes: usize,
        max_apply_bytes: usize, max_waiting_reads: usize, max_tail_bytes: usize, quarantine: bool,
        compaction: Option<Compaction> }
    Counters { pre_elections: u64, elections: u64, elections_won: u64, quorum_lost: u64, probes: u64,
        losses: u64, invalid_messages: u64, overflowed_messages: u64 }
    Entry { pos: LogPos, body: Body }
    Envelope { from: NodeId, to: NodeId, term: Term, msg: Message }
    Leases { max_drift_ppm: u32, margin: Duration }
    LogPos { term: Term, index: LogIndex }
    NodeInfo { peer_addr: String, client_addr: String, storage_id: Option<u128> }
    PeerStatus { id: NodeId, flow: FlowKind, matched: LogIndex, next: LogIndex, inflight_messages: usize,
        inflight_bytes: usize, answered_at: Micros, is_heard: bool, is_caught_up: bool }
    Recovered { ballot: Ballot, base: LogPos, terms: Vec<LogPos>, last: LogPos, commit_hint: LogIndex,
        applied: LogIndex, unapplied_bytes: usize, log_bytes: u64, quarantine: Option<Quarantine>,
        memberships: Vec<(LogIndex, Arc<Membership>)> }
    RoleChange { role: RoleKind, term: Term, leader: Option<NodeId> }
    SnapshotMeta { pos: LogPos, membership: Arc<Membership>, membership_at: LogIndex }
    ['a] Status { id: NodeId, role: RoleKind, ballot: Ballot, leader: Option<NodeId>, base: LogPos,
        last: LogPos, durable: LogIndex, commit: LogIndex, applied: LogIndex, membership: &'a Membership,
        membership_at: LogIndex, removed_at: Option<LogIndex>, quarantine: Option<Quarantine>,
        transferring_to: Option<NodeId>, lease_until: Option<Micros>, unapplied_bytes: usize,
        tail_bytes: usize, waiting_reads: usize, gated_messages: usize, oldest_write_at: Option<Micros>,
        peers: Vec<PeerStatus>, counters: Counters }
    WriteOp { seq: PersistSeq, ballot: Option<Ballot>, truncate_from: Option<LogIndex>,
        append: Arc<[Entry]>, commit_hint: LogIndex }
}

tuples! {
    FetchId, LogIndex, Micros, PersistSeq, ProbeId, ReadSeq, Term, Ticket(u64);
    MembershipChange(Vec<NodeChange>);
    NodeId(NonZeroU64);
}

enums! {
    Body { Noop, Command(a: Bytes), Config(a: Arc<Membership>) }
    ChangeError { Empty, Repeated(a: NodeId), NotMember(a: NodeId), AlreadyMember(a: NodeId),
        IdUsed { id: NodeId, highest: NodeId }, AlreadyVoter(a: NodeId), AlreadyLearner(a: NodeId),
        OtherStorage(a: NodeId), NoVoters, Pending { at: LogIndex }, TooEarly, LearnerSilent(a: NodeId),
        LearnerBehind { id: NodeId, matched: LogIndex, last: LogIndex }, NoQuorum, NotJoint,
        Invalid(a: MembershipError) }
    ConfigError { HeartbeatTooShort { heartbeat: Duration },
        ElectionTooShort { election_min: Duration, heartbeat: Duration },
        JitterTooShort { election_jitter: Duration, heartbeat: Duration },
        LeaseTooShort { lease: Duration, heartbeat: Duration },
        TooLong { name: &'static str, value: Duration }, ZeroLimit { name: &'static str } }
    Effect { Persist(a: WriteOp), Send(a: Envelope), Apply(a: Arc<[Entry]>),
        FetchLog { id: FetchId, purpose: FetchFor, lo: LogIndex, hi: LogIndex, max_bytes: usize },
        CompactLog { upto: LogPos }, FetchSnapshot { id: FetchId, from: NodeId, at_least: LogIndex },
        DiscardSnapshot { id: FetchId },
        InstallSnapshot { seq: PersistSeq, id: FetchId, ballot: Option<Ballot>, meta: SnapshotMeta },
        AdoptSnapshot { at: LogPos }, Quarantine { seq: PersistSeq, quarantine: Option<Quarantine> },
        ReadReady { ticket: Ticket, index: LogIndex }, Reply { ticket: Ticket, outcome: Outcome },
        Role(a: RoleChange), MembershipEffective(a: Arc<Membership>), Removed { at: LogIndex },
        Fatal(a: FatalError) }
    FatalError { PersistFailed,
        CommittedConflict { leader: NodeId, term: Term, index: LogIndex, commit: LogIndex },
        TwoLeaders { one: NodeId, other: NodeId, term: Term },
        WrongEntryFetched { index: LogIndex, found: LogPos } }
    FetchFailed { Unavailable }
    FetchFor { Peer(a: NodeId), Apply }
    FlowKind { Probe, Replicate, Snapshot }
    Input { Message(a: Envelope), Propose { ticket: Ticket, commands: Vec<Bytes> }, Read { ticket: Ticket },
        ChangeMembership { ticket: Ticket, change: MembershipChange },
        TransferLeader { ticket: Ticket, to: Option<NodeId> }, Timer, Persisted { upto: PersistSeq },
        PersistFailed, Applied { upto: LogIndex }, StateDurable { upto: LogIndex },
        Fetched { id: FetchId, result: Result<Arc<[Entry]>, FetchFailed> },
        SnapshotProgress { id: FetchId, at: LogIndex }, SnapshotStaged { id: FetchId, meta: SnapshotMeta },
        SnapshotFailed { id: FetchId }, PeerUnreachable(a: NodeId), PeerDisconnected(a: NodeId) }
    MembershipError { NoVoters, Unlisted(a: NodeId), VoterAndLearner(a: NodeId), NotDemotable(a: NodeId),
        AboveHighest(a: NodeId) }
    NodeChange { AddLearner { id: NodeId, info: NodeInfo }, SetInfo { id: NodeId, info: NodeInfo },
        Promote(a: NodeId), Demote(a: NodeId), Remove(a: NodeId),
        Replace { remove: NodeId, promote: NodeId } }
    Outcome { Appended { first: LogPos, count: u32 }, Rejected(a: Reject), Unknown, Done }
    Quarantine { Until(a: LogIndex), After(a: Term) }
    Reject { NotLeader { hint: Option<NodeId> }, Overloaded, Empty, NoQuorum, Halted,
        Transferring { to: NodeId }, Change(a: ChangeError), Transfer(a: TransferError) }
    RoleKind { Follower, PreCandidate, Candidate, Leader, Halted }
    StartError { Config(a: ConfigError), CommitBeyondLog { hint: LogIndex, last: LogPos },
        AppliedBeyondLog { applied: LogIndex, last: LogPos },
        AppliedBelowLog { applied: LogIndex, base: LogPos },
        LogAheadOfBallot { last: LogPos, ballot: Ballot }, TermRuns { run: LogPos }, NoMembership,
        Memberships }
    TransferError { NotVoter(a: NodeId), Silent(a: NodeId), NoTarget, TimedOut(a: NodeId),
        Interrupted(a: NodeId) }
    VoteKind { Pre, Real, Transfer }
    Voters { Uniform(a: BTreeSet<NodeId>), Joint { old: BTreeSet<NodeId>, new: BTreeSet<NodeId> } }
}

traits! {
    Send, Sync, Clone, PartialEq, Eq, Debug => Body, Effect, NodeChange, Voters, Entry, Membership,
        Recovered, SnapshotMeta, Status<'static>, WriteOp;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Error, Display, From<MembershipError> => ChangeError;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Error, Display => ConfigError, FatalError,
        MembershipError, TransferError;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug => FetchFailed, FetchFor, FlowKind, Outcome, Quarantine,
        Reject, RoleKind, PeerStatus, RoleChange;
    Send, Sync, Clone, Debug => Input;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Error, Display, From<ConfigError> => StartError;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Serialize, DeserializeOwned => VoteKind;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, DeserializeOwned => Ballot;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Default => Compaction, Counters, Leases;
    Send, Sync, Clone, PartialEq, Eq, Debug, Default => Config;
    Send, Sync, Clone, PartialEq, Eq, Debug, Default, IntoIterator<Item = Effect> => Effects;
    Send, Sync, Clone, PartialEq, Eq, Debug, Serialize, DeserializeOwned => Envelope;
    Send, Sync, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize,
        DeserializeOwned, Display => FetchId, LogIndex, Micros, PersistSeq, ProbeId, ReadSeq, Term, Ticket;
    Send, Sync, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize,
        DeserializeOwned => LogPos;
    Send, Sync, Clone, PartialEq, Eq, Debug, From<NodeChange> => MembershipChange;
    Send, Sync, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializeOwned, Display,
        Debug => NodeId;
    Send, Sync, Clone, PartialEq, Eq, Debug, Default, Serialize, DeserializeOwned => NodeInfo;
    Send, Sync, Debug => Raft;
}
