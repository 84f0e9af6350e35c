//! The invariants of the protocol, checked across all nodes after every step.
//!
//! The checkers have a global view: every log in memory, every log on disk, and every message as it is sent. Logs are
//! kept as marks (`view.rs`), so that each check costs one comparison. `tests.rs` violates each invariant by hand.
//!
//! | invariant | where |
//! |---|---|
//! | I1 at most one leader per term | [`Checkers::role`] |
//! | I2 one vote per term, durable before it leaves | [`Checkers::send`] |
//! | I3 a leader never rewrites its log | [`Checkers::write`] |
//! | I4 same index and term, same log up to there | [`Checkers::write`], [`Checkers::recovered`] |
//! | I5 a leader has everything that was committed | [`Checkers::role`] |
//! | I6, I20 one entry and one state hash per applied index | [`Checkers::apply`], [`Checkers::applied`] |
//! | I7 what is committed never changes | [`Checkers::status`], [`Checkers::write`] |
//! | I8 what is committed is on the disks of a quorum, of either set in a joint membership | [`Checkers::status`], [`Checkers::recovered`] |
//! | I9 the first node to commit an entry does so in that entry's term | [`Checkers::status`] |
//! | I10 terms, commit and applied index never fall | [`Checkers::status`], [`Checkers::recovered`] |
//! | I11 applied ≤ min(commit, durable) ≤ last | [`Checkers::status`], [`Checkers::apply`] |
//! | I12 no message depends on state that is not durable | [`Checkers::send`] |
//! | I13 one change at a time, made by the node that got the request; majorities of consecutive memberships intersect | [`Checkers::write`], [`Checkers::status`], [`Checkers::granted`] |
//! | I14 the membership is the one of the log | [`Checkers::status`] |
//! | I15 only a voter leads; a node that reports its removal was removed | [`Checkers::role`], [`Checkers::removed`] |
//! | I16 a read index covers what any node had committed before, and is committed | [`Checkers::read_ready`] |
//! | I19 a snapshot is what is committed, and gives the same state | [`Checkers::install`], [`Checkers::adopt`], [`Checkers::applied`] |
//! | I18 a session's write takes effect once | [`Checkers::answered`] by the model |
//! | I22 a leader's unapplied entries are bounded | [`Checkers::write`] |
//! | I21 entries are consecutive, terms never fall | [`Checkers::write`], [`Checkers::send`], [`Checkers::apply`] |
//! | I23 a match index is what is on the follower's disk | [`Checkers::send`] |
//! | I24 a node that lost acknowledged entries votes for no candidate that may lack them | [`Checkers::send`] |
//! | I27 a lease lives for its promised TTL, by the clock of the leader that expires it | [`Checkers::promised`] |
//! | I32 a lease that is renewed in time does not expire, nor does one that the expiry was not meant for | [`Checkers::renewal_arrived`], [`Checkers::decided`] |
//! | I37 the response to a renewal was true at some time during the request | [`Checkers::renewed`] |
//!
//! The world checks the rest: I17 (read leases end before another leader commits), further bounds of I22, I25
//! (determinism), I26 (every request gets one response) and I28 (a former lock holder never writes the guarded key).
//! I29 and I30 are in `releases.rs`, I31 in `guests.rs`, I33, I34 and I36 in `watchers.rs`, I35 in `storage.rs`, and I38 in
//! `limits.rs`.

macro_rules! require {
    ($holds:expr, $($message:tt)+) => {
        if !$holds {
            return Err(format!($($message)+));
        }
    };
}

mod disk;
mod leases;
mod members;
mod messages;
mod renewals;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_replica::ReplicaStatus;
use kv_state::command::{self, Command, Operation};
use kv_state::jobs::Applied;
use kv_state::level::Level;
use kv_types::{Fault, LeaseId, OrderedOperation, OrderedTransaction, Outcome, Response, Revision};
use raft_core::{Body, Entry, Membership, RoleKind};

use self::leases::{End, LeaseTimes};
use self::members::PendingRequest;
pub use self::members::{OperatorRequest, decides};
use self::renewals::Renewals;
use self::view::{Marks, View};
use crate::model::{Expected, Model};
use crate::sim::coverage::Counts;
use crate::sim::node::{Token, position};

/// The result of a check, with a description of the violation.
pub type Checked = Result<(), String>;

/// The checkers of a run.
#[derive(Debug)]
pub struct Checkers {
    enabled: bool,
    views: Vec<View>,
    leaders: BTreeMap<u64, usize>,
    grants: BTreeMap<(usize, u64), u64>,
    marks: BTreeMap<(u64, u64), u64>,
    /// By the index and term of their entries.
    memberships: BTreeMap<(u64, u64), Arc<Membership>>,
    bootstrap: Arc<Membership>,
    /// The pending operator requests.
    pending: BTreeMap<Token, PendingRequest>,
    committed: Marks,
    /// For each advance of the commit index: the term and the new index.
    commits: Vec<(u64, u64)>,
    state_hashes: BTreeMap<u64, u64>,
    /// The expected state, up to the last entry that any node has applied.
    pub model: Model,
    /// By index: the expected response.
    modeled: Vec<Option<Expected>>,
    /// The number of truncations of a conflicting log suffix.
    pub truncations: u64,
    leases: LeaseTimes,
    renewals: Renewals,
    /// The commands that were applied, and their effects.
    pub counts: Counts,
    /// By index: the oldest revision that an ordered transaction reads explicitly.
    oldest_read: BTreeMap<u64, Revision>,
    /// The bytes of unapplied entries beyond which a leader accepts no further command.
    unapplied_bytes_max: u64,
}

impl Checkers {
    /// Creates the checkers for a new cluster with the membership `bootstrap`. Unless `enabled`, they only track state,
    /// which shows what the client history alone can detect.
    #[must_use]
    pub fn new(
        bootstrap: Membership,
        nodes: usize,
        enabled: bool,
        unapplied_bytes_max: usize,
    ) -> Self {
        let view = View { next_seq: 1, joined: true, ..View::default() };
        let mut views = vec![view; nodes];
        for initial_member in bootstrap.nodes().keys() {
            views[position(*initial_member)].joined = false;
        }
        Self {
            enabled,
            views,
            memberships: BTreeMap::new(),
            bootstrap: Arc::new(bootstrap),
            pending: BTreeMap::new(),
            leaders: BTreeMap::new(),
            grants: BTreeMap::new(),
            marks: BTreeMap::new(),
            committed: Marks::default(),
            commits: Vec::new(),
            state_hashes: BTreeMap::new(),
            model: Model::new(),
            modeled: Vec::new(),
            truncations: 0,
            leases: LeaseTimes::default(),
            renewals: Renewals::default(),
            counts: Counts::default(),
            oldest_read: BTreeMap::new(),
            unapplied_bytes_max: unapplied_bytes_max as u64,
        }
    }

    /// Returns whether invariants are checked, and not only the client history.
    #[must_use]
    pub const fn enabled(&self) -> bool {
        self.enabled
    }

    /// Returns whether the last role that a node reported is that of the leader.
    #[must_use]
    pub fn leads(&self, node: usize) -> bool {
        self.views[node].leads
    }

    /// Returns the highest committed index.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed.last()
    }

    /// Returns the number of terms that had a leader.
    #[must_use]
    pub fn terms_led(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Checks a node's change of role.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn role(&mut self, node: usize, role: RoleKind, term: u64) -> Checked {
        self.views[node].leads = role == RoleKind::Leader;
        self.leases.record_role(node, role, term);
        if role != RoleKind::Leader {
            return Ok(());
        }
        let leader = *self.leaders.entry(term).or_insert(node);
        require!(
            !self.enabled || leader == node,
            "I1: nodes {leader} and {node} both lead term {term}"
        );
        // Votes may arrive late, when a later leader has already committed more.
        let before = self.commits.iter().filter(|(in_term, _)| *in_term < term);
        let upto = before.map(|(_, upto)| *upto).max().unwrap_or(0);
        require!(
            !self.enabled || self.views[node].log.at(upto) == self.committed.at(upto),
            "I5: node {node} leads term {term} without index {upto}, committed in an earlier term"
        );
        self.check_leader(node, term)
    }

    /// Checks the entries that are passed to a node's applier.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn apply(&mut self, node: usize, entries: &[Entry]) -> Checked {
        for entry in entries {
            let index = entry.pos.index.0;
            let view = &mut self.views[node];
            require!(
                !self.enabled || index == view.applying + 1,
                "I21: node {node} applies {index} after {}",
                view.applying
            );
            view.applying = index;
            require!(
                !self.enabled
                    || index <= self.committed.last()
                        && view.durable.at(index) == self.committed.at(index),
                "I11: node {node} applies {index}; committed up to {}, on its disk up to {}",
                self.committed.last(),
                view.durable.last()
            );
            let before = self.committed.at(index - 1);
            require!(
                !self.enabled || before.map(|mark| mark.after(entry)) == self.committed.at(index),
                "I6: node {node} applies another entry at {index} than the one committed"
            );
            self.learn(entry)?;
        }
        Ok(())
    }

    /// Applies an entry to the model, if it is the next one.
    fn learn(&mut self, entry: &Entry) -> Checked {
        let index = entry.pos.index.0;
        if index != self.model.applied() + 1 {
            return Ok(());
        }
        let modeled = match &entry.body {
            Body::Noop | Body::Config(_) => self.model.apply(index, None),
            // They only measure, so the model does not need them.
            Body::Command(body) if command::changes_limits(&body[command::STAMP_BYTES..]) => {
                self.model.stamp(command::stamp_of(body).unwrap_or(0));
                self.model.apply(index, None);
                self.counts.limits += 1;
                Some(Expected::Response(Response::Written {
                    revision: self.model.revision(),
                    previous: None,
                }))
            }
            Body::Command(body) => {
                let (cluster_time_ms, command) = command::decode_stamped(body.clone())
                    .map_err(|error| format!("the entry at {index} is no command: {error}"))?;
                self.model.stamp(cluster_time_ms);
                self.learn_command(index, entry.pos.term.0, &command)?
            }
        };
        self.modeled.push(modeled);
        self.renewals.follow(&self.model)
    }

    fn learn_command(
        &mut self,
        index: u64,
        term: u64,
        command: &Command,
    ) -> Result<Option<Expected>, String> {
        if let Operation::EndLeases { leases } = &command.operation {
            let ended = leases.iter().copied().filter(|it| self.model.has_lease(*it));
            let ended: Vec<LeaseId> = ended.collect();
            self.counts.leases_expired += ended.len() as u64;
            self.leases.end(index, term, &ended)?;
        }
        let (revision, leases) = (self.model.revision(), self.model.leases());
        let modeled = self.model.apply(index, Some(command));
        let (counts, has_written) = (&mut self.counts, self.model.revision() > revision);
        counts.count_command(command);
        counts.newest_level = u64::from(self.model.level() >= Level::NEWEST.get());
        match &command.operation {
            Operation::ExtendLeases { leases } => counts.leases_extended += leases.len() as u64,
            Operation::Import(_) => counts.imports_accepted += u64::from(has_written),
            Operation::RaiseRevision { .. } => counts.revisions_raised += u64::from(has_written),
            Operation::Ordered(transaction) => {
                counts.ordered_multi_key += u64::from(has_written && self.model.last_changed() > 1);
                self.oldest_read.extend(oldest_read(transaction).map(|oldest| (index, oldest)));
            }
            _ => {}
        }
        if let Some(Expected::Response(Response::Lease { lease, ttl_ms })) = modeled
            && self.model.leases() > leases
        {
            self.renewals.grant(lease, index);
            match self.leases.grant(lease, index, ttl_ms) {
                Some(End::Expired) => counts.regrants_after_expiry += 1,
                Some(End::Revoked) => counts.regrants_after_revocation += 1,
                None => {}
            }
        }
        Ok(modeled)
    }

    /// Checks the report of a node's state machine.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn applied(&mut self, node: usize, applied: Applied) -> Checked {
        let hash = *self.state_hashes.entry(applied.index.0).or_insert(applied.state_hash);
        require!(
            !self.enabled || hash == applied.state_hash,
            "I20: node {node} has state hash {:016x} at index {}, another had {hash:016x}",
            applied.state_hash,
            applied.index
        );
        let view = &mut self.views[node];
        require!(
            !self.enabled || applied.index.0 >= view.applied && applied.durable <= applied.index,
            "I10: the state of node {node} goes from {} to {}, {} in tables",
            view.applied,
            applied.index,
            applied.durable
        );
        view.applied = applied.index.0;
        view.kept = view.kept.max(applied.durable.0);
        require!(
            !self.enabled
                || applied.index.0 != self.model.applied()
                || applied.revision == self.model.revision()
                    && applied.oldest_revision == self.model.oldest(),
            "node {node} is at revision {} and has them from {} on after index {}, the model at {} and from {} on",
            applied.revision,
            applied.oldest_revision,
            applied.index,
            self.model.revision(),
            self.model.oldest()
        );
        Ok(())
    }

    /// Checks the applier's response to the write at `index`.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn answered(
        &mut self,
        index: u64,
        return_previous: bool,
        answer: &Outcome<Response>,
    ) -> Checked {
        if !self.enabled {
            return Ok(());
        }
        let place = usize::try_from(index - 1).unwrap_or(usize::MAX);
        let Some(Some(modeled)) = self.modeled.get(place) else {
            return Err(format!(
                "the write at {index} is answered before it is applied: {answer:?}"
            ));
        };
        let agrees = match (modeled, answer) {
            // The disk failed during the apply: the node halts, and the outcome is unknown.
            (_, Err(Fault::Storage { .. })) => true,
            // The write was applied, but the data for its response is compacted.
            (
                Expected::Response(modeled),
                Err(Fault::OutcomeUnknown { .. } | Fault::ResponseLost { .. }),
            ) => {
                let read = self.oldest_read.get(&index).copied();
                shown_at(modeled).into_iter().chain(read).any(|shown| shown < self.model.oldest())
            }
            (
                Expected::Response(Response::Refused { revision, .. }),
                Err(Fault::Compacted { .. }),
            ) => *revision < self.model.oldest(),
            (Expected::Response(expected), Ok(response)) => {
                let mut expected = expected.clone();
                if let Response::Written { previous, .. } | Response::Deleted { previous, .. } =
                    &mut expected
                    && !return_previous
                {
                    *previous = None;
                }
                expected == *response
            }
            (Expected::SessionExpired, Err(error)) => {
                matches!(error, Fault::SessionExpired { .. })
            }
            (Expected::BadSequence, Err(error)) => matches!(error, Fault::BadSequence { .. }),
            (Expected::LeaseNotFound, Err(error)) => {
                matches!(error, Fault::LeaseNotFound { .. })
            }
            (Expected::Compacted, Err(error)) => matches!(error, Fault::Compacted { .. }),
            (Expected::FutureRevision, Err(error)) => {
                matches!(error, Fault::FutureRevision { .. })
            }
            (Expected::Response(_), Err(_))
            | (
                Expected::SessionExpired
                | Expected::BadSequence
                | Expected::LeaseNotFound
                | Expected::Compacted
                | Expected::FutureRevision,
                Ok(_),
            ) => false,
        };
        require!(agrees, "I18: the write at {index} returns {answer:?}, expected {modeled:?}");
        Ok(())
    }

    /// Checks the read index of a read that began after some node had committed `floor`.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn read_ready(&self, node: usize, index: u64, floor: u64) -> Checked {
        require!(
            !self.enabled || index >= floor,
            "I16: node {node} may serve a read from {index} on, but {floor} was committed before \
             it began"
        );
        require!(
            !self.enabled || index <= self.committed.last(),
            "I16: node {node} may serve a read from {index} on, which may never come: committed is {}",
            self.committed.last()
        );
        Ok(())
    }

    /// Checks a node's status after a step.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn status(&mut self, node: usize, status: &ReplicaStatus) -> Checked {
        // A halted node stopped in the middle of a step and has no further output.
        if status.role == RoleKind::Halted {
            return Ok(());
        }
        let view = &mut self.views[node];
        let (term, commit) = (status.term.0, status.commit_index.0);
        require!(
            !self.enabled || term >= view.term && commit >= view.commit,
            "I10: node {node} goes back from term {} to {term}, or from commit index {} to {commit}",
            view.term,
            view.commit
        );
        view.term = term;
        view.commit = commit;
        view.settle_loss();
        let (last, durable, applied) =
            (status.last_index.0, status.durable_index.0, status.applied.index.0);
        require!(
            !self.enabled
                || applied <= commit.min(durable)
                    && commit.max(durable) <= last
                    && last == view.log.last(),
            "I11: node {node} has applied {applied}, committed {commit}, durable {durable}, last {last}; \
             its log ends at {}",
            view.log.last()
        );
        require!(
            !self.enabled || view.durable.at(durable) == view.log.at(durable),
            "I12: node {node} believes {durable} to be on its disk, where the log ends at {} or differs",
            view.durable.last()
        );
        let known = self.committed.last();
        let mark = view.log.at(commit);
        if commit <= known {
            require!(
                !self.enabled || mark == self.committed.at(commit),
                "I7: node {node} has another entry committed at {commit} than was committed there"
            );
            return self.check_membership(node, status);
        }
        // A follower that completes a quorum may be first. A leader may have stepped down in the same step, after it committed.
        let leads = view.leads;
        let entry_term = mark.unwrap_or_default().term;
        let own = self.leaders.get(&entry_term) == Some(&node);
        require!(
            !self.enabled || view.log.at(known) == Some(self.committed.tip()),
            "I7: node {node} commits {commit} after another entry at {known} than was committed there"
        );
        let from = usize::try_from(known).unwrap_or(usize::MAX);
        let upto = usize::try_from(commit).unwrap_or(usize::MAX);
        let fresh: Vec<_> = view.log.0.get(from..upto).unwrap_or_default().to_vec();
        self.committed.0.extend(fresh);
        self.commits.push((entry_term, commit));
        require!(
            !self.enabled || entry_term == term || own && !leads,
            "I9: node {node} in term {term} (leader: {leads}) is the first to commit {commit}, an entry \
             of term {entry_term}"
        );
        self.check_committed(node, known, commit)?;
        self.check_membership(node, status)
    }

    /// Checks I8: the entries after `known` that a node has just committed are durable on a quorum.
    fn check_committed(&self, node: usize, known: u64, commit: u64) -> Checked {
        if !self.enabled {
            return Ok(());
        }
        let log = &self.views[node].log;
        let is_held = |membership: &Membership, index: u64| {
            let mark = log.at(index);
            decides(membership, |id| {
                self.views.get(position(id)).is_some_and(|view| view.vouches(index, mark))
            })
        };
        // A configuration entry is committed by its own membership, which takes effect when it is appended.
        for index in
            (known + 1..=commit).filter(|index| log.at(*index).unwrap_or_default().config == *index)
        {
            let membership = self.membership_in(log, index);
            require!(
                is_held(membership, index),
                "I8: the change at {index} is committed by node {node} and not on the disks of a quorum of \
                 {membership:?}"
            );
        }
        // Any other entry is committed by the membership in force, or by a later one that was already appended.
        let mut deciding = log.configs_down_to(commit).map(|at| self.membership_in(log, at));
        let bootstrap = log.at(commit).unwrap_or_default().config == 0;
        require!(
            bootstrap && is_held(&self.bootstrap, commit)
                || deciding.any(|membership| is_held(membership, commit)),
            "I8: index {commit} is committed by node {node} and not on the disks of a quorum"
        );
        Ok(())
    }
}

fn oldest_read(transaction: &OrderedTransaction) -> Option<Revision> {
    let revisions = transaction.operations().filter_map(|operation| match operation {
        OrderedOperation::Read(read) => read.revision,
        OrderedOperation::Transaction(nested) => oldest_read(nested),
        OrderedOperation::Put(_) | OrderedOperation::Delete(_) => None,
    });
    revisions.min()
}

/// Returns the revision from which a write's response reads previous values.
fn shown_at(modeled: &Response) -> Option<Revision> {
    match modeled {
        Response::Written { revision, .. }
        | Response::Deleted { revision, .. }
        | Response::Transaction { revision, .. } => Some(*revision - 1),
        _ => None,
    }
}
