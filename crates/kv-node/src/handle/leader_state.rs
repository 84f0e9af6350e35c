//! [`LeaderState`]: the state that the leader has reported with its responses to forwarded reads.

use std::sync::Arc;

use kv_state::jobs::Applied;
use kv_types::Revision;
use parking_lot::Mutex;
use raft_core::{LogIndex, Membership};

/// A position in the leader's applied state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    /// The log index.
    pub index: LogIndex,
    /// The revision at that index.
    pub revision: Revision,
    /// The compaction revision at that index.
    pub oldest_revision: Revision,
}

/// The latest reports. They matter only until this node has applied their index.
#[derive(Debug, Default)]
pub struct LeaderState {
    position: Mutex<Position>,
    membership: Mutex<Option<(Position, Arc<Membership>)>>,
}

impl Position {
    /// A takeover may lose log entries, but raises the revision, which therefore counts first.
    const fn rank(&self) -> (Revision, LogIndex) {
        (self.revision, self.index)
    }

    fn is_ahead_of(&self, applied: &Applied) -> bool {
        self.rank() > (applied.revision, applied.index)
    }
}

impl LeaderState {
    /// Records a report, unless a later one has overtaken it.
    pub(crate) fn record(&self, position: Position, membership: Option<Membership>) {
        let mut latest = self.position.lock();
        if position.rank() >= latest.rank() {
            *latest = position;
        }
        let mut known = self.membership.lock();
        if let Some(membership) = membership
            && known.as_ref().is_none_or(|(at, _)| position.rank() >= at.rank())
        {
            *known = Some((position, Arc::new(membership)));
        }
    }

    /// Returns the leader's position, if it is ahead of `applied`.
    pub fn position(&self, applied: &Applied) -> Option<Position> {
        Some(*self.position.lock()).filter(|it| it.is_ahead_of(applied))
    }

    /// Returns the leader's membership, if it stems from a state that is ahead of `applied`.
    pub fn membership(&self, applied: &Applied) -> Option<Arc<Membership>> {
        let known = self.membership.lock();
        known.as_ref().filter(|(at, _)| at.is_ahead_of(applied)).map(|(_, it)| Arc::clone(it))
    }
}
