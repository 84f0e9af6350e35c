//! [`Backlog`]: the lease commands and timestamps in the part of the log that is not applied yet.
//!
//! The state machine can be seconds behind the log. With this summary a leader renews and expires leases without
//! waiting for it. Every node maintains one, since any node may be elected while it is behind.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kv_state::command::{self, Operation, STAMP_BYTES};
use kv_types::LeaseId;
use raft_core::{Body, Entry, LogIndex, LogPos};

/// The most leases that one entry expires. Applying it takes a few milliseconds.
pub(crate) const EXPIRIES_MAX: usize = 128;
/// The limit on tracked changes. Beyond it, lease decisions wait for the state machine.
const CHANGES_MAX: usize = 1 << 20;

/// The effect that an entry may have on a lease. The state machine can still reject a grant or a revocation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaseChange {
    Grant,
    Revoke { index: LogIndex },
    Expire { index: LogIndex },
    Extend { index: LogIndex, stamp_ms: u64 },
}

/// A summary of the unapplied entries.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Changes by lease, then by position in the log.
    changes: BTreeMap<(LeaseId, LogIndex), LeaseChange>,
    /// The keys of `changes` in log order.
    order: VecDeque<(LeaseId, LogIndex)>,
    /// Changes up to this index are unknown until they are applied.
    untracked: Option<LogIndex>,
    /// The last unapplied entry that expires [`EXPIRIES_MAX`] leases.
    mass_expiry: Option<LogIndex>,
    /// The highest stamp of a committed entry.
    committed_ms: u64,
    /// The higher stamps, which a truncation may remove, each with the first entry that has it.
    stamps: VecDeque<(LogIndex, u64)>,
}

impl Backlog {
    /// Records entries that were appended to the log.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        for entry in entries {
            let Body::Command(body) = &entry.body else { continue };
            if let Some(stamp_ms) = command::stamp_of(body).filter(|it| *it > self.latest_ms()) {
                self.stamps.push_back((entry.pos.index, stamp_ms));
            }
            if command::changes_leases(body) {
                self.track(entry.pos, body.clone());
            } else if body.get(STAMP_BYTES..).is_some_and(command::creates_leases) {
                self.insert(entry.pos.index, vec![LeaseId(entry.pos.index.0)], LeaseChange::Grant);
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "`changes_leases` has selected the kinds")]
    fn track(&mut self, LogPos { index, .. }: LogPos, body: Bytes) {
        // The state machine reports a malformed command.
        let Ok((stamp_ms, command)) = command::decode_stamped(body) else { return };
        let (leases, change) = match command.operation {
            Operation::GrantLease { .. } => (vec![LeaseId(index.0)], LeaseChange::Grant),
            Operation::GrantLeaseAs { lease, .. } => (vec![lease], LeaseChange::Grant),
            Operation::RevokeLease { lease } => (vec![lease], LeaseChange::Revoke { index }),
            Operation::EndLeases { leases } => (leases, LeaseChange::Expire { index }),
            Operation::ExtendLeases { leases } => (leases, LeaseChange::Extend { index, stamp_ms }),
            _ => return,
        };
        if matches!(change, LeaseChange::Expire { .. }) && leases.len() >= EXPIRIES_MAX {
            self.mass_expiry = Some(index);
        }
        self.insert(index, leases, change);
    }

    fn insert(&mut self, index: LogIndex, leases: Vec<LeaseId>, change: LeaseChange) {
        for lease in leases {
            self.changes.insert((lease, index), change);
            self.order.push_back((lease, index));
        }
        if self.order.len() > CHANGES_MAX {
            self.forget_changes(index);
        }
    }

    fn forget_changes(&mut self, upto: LogIndex) {
        self.changes.clear();
        self.order.clear();
        self.untracked = Some(upto);
    }

    /// Removes the entries from `from` on.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        while let Some(key) = self.order.pop_back_if(|(_lease, index)| *index >= from) {
            self.changes.remove(&key);
        }
        self.stamps.retain(|(index, _stamp)| *index < from);
        self.mass_expiry = self.mass_expiry.filter(|index| *index < from);
        self.untracked = self.untracked.map(|upto| upto.min(from));
    }

    /// Records that a snapshot at `index` has replaced the log.
    pub(crate) fn on_snapshot(&mut self, index: LogIndex) {
        self.stamps.clear();
        self.mass_expiry = None;
        self.forget_changes(index);
    }

    /// Records that the state is lost, and that the log begins after `base`. Any lease may stem from before that.
    pub(crate) fn on_state_lost(&mut self, base: LogIndex) {
        self.untracked = self.untracked.max(Some(base));
    }

    /// Records that the entries up to `upto` can no longer be truncated.
    pub(crate) fn on_committed(&mut self, upto: LogIndex) {
        while let Some((_, stamp_ms)) = self.stamps.pop_front_if(|(index, _)| *index <= upto) {
            self.committed_ms = stamp_ms;
        }
    }

    /// Drops the changes that the state machine has applied.
    pub(crate) fn on_applied(&mut self, upto: LogIndex) {
        while let Some(key) = self.order.pop_front_if(|(_lease, index)| *index <= upto) {
            self.changes.remove(&key);
        }
        self.mass_expiry = self.mass_expiry.filter(|index| *index > upto);
        self.untracked = self.untracked.filter(|index| *index > upto);
    }

    /// Returns whether a full batch of expiries has yet to be applied. The next one waits, so that writes get in between.
    pub(crate) const fn has_mass_expiry(&self) -> bool {
        self.mass_expiry.is_some()
    }

    /// Returns the highest stamp among the recorded entries.
    pub(crate) fn latest_ms(&self) -> u64 {
        self.stamps.back().map_or(self.committed_ms, |(_index, stamp_ms)| *stamp_ms)
    }

    /// Returns whether [`Self::changes`] covers every unapplied entry.
    pub(crate) const fn is_complete(&self) -> bool {
        self.untracked.is_none()
    }

    /// Returns the unapplied changes of `lease` in log order.
    pub(crate) fn changes(&self, lease: LeaseId) -> impl Iterator<Item = LeaseChange> {
        let all = (lease, LogIndex(0))..=(lease, LogIndex(u64::MAX));
        self.changes.range(all).map(|(_key, change)| *change)
    }

    /// Returns whether an unapplied entry grants `lease`.
    pub(crate) fn grants(&self, lease: LeaseId) -> bool {
        self.changes(lease).any(|it| it == LeaseChange::Grant)
    }

    /// Returns the index of the unapplied expiry of `lease`.
    pub(crate) fn expiry(&self, lease: LeaseId) -> Option<LogIndex> {
        self.changes(lease).find_map(|change| match change {
            LeaseChange::Expire { index } => Some(index),
            LeaseChange::Grant | LeaseChange::Revoke { .. } | LeaseChange::Extend { .. } => None,
        })
    }

    /// Returns whether the id of an applied lease may belong to another lease at the end of the log.
    pub(crate) fn may_replace(&self, lease: LeaseId) -> bool {
        let ends = |it: &_| matches!(it, LeaseChange::Revoke { .. } | LeaseChange::Expire { .. });
        !self.is_complete()
            || self.changes(lease).skip_while(|it| !ends(it)).any(|it| it == LeaseChange::Grant)
    }
}

#[cfg(test)]
mod tests {

    use raft_core::Term;

    use super::*;

    fn expiry(index: u64, stamp_ms: u64, lease: LeaseId) -> Entry {
        let body = command::stamped(stamp_ms, &command::end_leases(&[lease]));
        let pos = LogPos { term: Term(1), index: LogIndex(index) };
        Entry { pos, body: Body::Command(body) }
    }

    #[test]
    fn truncation_reverts_changes_and_time() {
        let mut backlog = Backlog::default();
        backlog.append(&[
            expiry(1, 100, LeaseId(7)),
            expiry(2, 200, LeaseId(8)),
            expiry(3, 300, LeaseId(9)),
        ]);
        backlog.on_committed(LogIndex(2));
        backlog.on_applied(LogIndex(1));
        assert_eq!(backlog.latest_ms(), 300);
        backlog.truncate(LogIndex(3));
        assert_eq!(backlog.latest_ms(), 200);
        let expiring = [7, 8, 9].map(|lease| backlog.expiry(LeaseId(lease)).is_some());
        assert_eq!(expiring, [false, true, false]);
    }

    #[test]
    fn snapshot_may_replace_leases_until_applied() {
        let mut backlog = Backlog::default();
        backlog.on_snapshot(LogIndex(9));
        backlog.on_applied(LogIndex(8));
        assert!(backlog.may_replace(LeaseId(7)));
        backlog.on_applied(LogIndex(9));
        assert!(!backlog.may_replace(LeaseId(7)));
    }
}
