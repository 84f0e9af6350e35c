//! The state that a node recovers from disk at startup, and its validation.

use alloc::{sync::Arc, vec::Vec};

use crate::{Ballot, ConfigError, LogIndex, LogPos, Membership, Quarantine, Term};

/// The state recovered from disk. All of it is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The last ballot written.
    pub ballot: Ballot,
    /// The position before the first entry kept; zero for a log that begins at index 1.
    pub base: LogPos,
    /// The first position of every term in the log after `base`, ascending.
    pub terms: Vec<LogPos>,
    /// The last position in the log; `base` if it is empty.
    pub last: LogPos,
    /// The highest commit hint written.
    pub commit_hint: LogIndex,
    /// The state machine's applied index.
    pub applied: LogIndex,
    /// The encoded bytes of the entries above `applied` ([`codec::encoded_len`](crate::codec::encoded_len)).
    pub unapplied_bytes: usize,
    /// The approximate size in bytes of all entries after `base`. Only used for
    /// [`Config::compaction`](crate::Config::compaction).
    pub log_bytes: u64,
    /// Set if the node has lost part of its log and not yet recovered it. This is either the state persisted for
    /// [`Effect::Quarantine`](crate::Effect::Quarantine), or a loss that the driver has detected and persisted before
    /// this start. `commit_hint` must not exceed the end of the remaining log.
    pub quarantine: Option<Quarantine>,
    /// The memberships with the indexes of their entries, ascending: the one effective at `base`, followed by those in
    /// the log. May be empty if the log starts at index 1: such a node is joining a cluster, and does not campaign
    /// until it has received a membership.
    pub memberships: Vec<(LogIndex, Arc<Membership>)>,
}

impl Recovered {
    /// Returns the state for bootstrapping a new cluster: an empty log and the initial membership.
    #[must_use]
    pub fn bootstrap(membership: Arc<Membership>) -> Self {
        Self {
            ballot: Ballot::default(),
            base: LogPos::default(),
            terms: Vec::new(),
            last: LogPos::default(),
            commit_hint: LogIndex(0),
            applied: LogIndex(0),
            unapplied_bytes: 0,
            log_bytes: 0,
            quarantine: None,
            memberships: Vec::from([(LogIndex(0), membership)]),
        }
    }

    /// Returns the state for joining a cluster: an empty log and no membership.
    #[must_use]
    pub const fn joining() -> Self {
        Self {
            ballot: Ballot { term: Term(0), voted_for: None },
            base: LogPos { term: Term(0), index: LogIndex(0) },
            terms: Vec::new(),
            last: LogPos { term: Term(0), index: LogIndex(0) },
            commit_hint: LogIndex(0),
            applied: LogIndex(0),
            unapplied_bytes: 0,
            log_bytes: 0,
            quarantine: None,
            memberships: Vec::new(),
        }
    }

    /// Checks that the fields are consistent.
    pub(crate) fn validate(&self) -> Result<(), StartError> {
        let Self { base, last, .. } = *self;
        if self.commit_hint > last.index {
            return Err(StartError::CommitBeyondLog { hint: self.commit_hint, last });
        }
        if self.applied > last.index {
            return Err(StartError::AppliedBeyondLog { applied: self.applied, last });
        }
        if self.applied < base.index {
            return Err(StartError::AppliedBelowLog { applied: self.applied, base });
        }
        if last.term > self.ballot.term {
            return Err(StartError::LogAheadOfBallot { last, ballot: self.ballot });
        }
        let mut previous = base;
        for &run in &self.terms {
            let follows = run.index > previous.index && run.term >= previous.term;
            if !follows || run.index > last.index {
                return Err(StartError::TermRuns { run });
            }
            previous = run;
        }
        let first_covered = match self.terms.first() {
            Some(first) => first.index == base.index.next(),
            None => last == base,
        };
        if !first_covered || previous.term != last.term {
            return Err(StartError::TermRuns { run: previous });
        }
        // A node that joined has no membership at `base`, which is then 0.
        let at_base = self.memberships.partition_point(|(at, _)| *at <= base.index);
        if at_base == 0 && base.index > LogIndex(0) {
            return Err(StartError::NoMembership);
        }
        let rising = self.memberships.is_sorted_by(|(a, _), (b, _)| a < b);
        let in_log = self.memberships.iter().all(|(at, _)| *at <= last.index);
        if at_base > 1 || !rising || !in_log {
            return Err(StartError::Memberships);
        }
        Ok(())
    }
}

/// The reason why a node cannot start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The commit hint lies beyond the log: committed entries are missing.
    #[error("the log ends at index {} but its commit hint is {hint}: committed entries are missing", last.index)]
    CommitBeyondLog {
        /// The hint.
        hint: LogIndex,
        /// The last position.
        last: LogPos,
    },
    /// The state machine is ahead of the log.
    #[error("the log ends at index {} but {applied} is applied: log and state do not belong together", last.index)]
    AppliedBeyondLog {
        /// The applied index.
        applied: LogIndex,
        /// The last position.
        last: LogPos,
    },
    /// The log starts after the next entry that the state machine needs.
    #[error("the log begins after index {} but only {applied} is applied: entries between are missing", base.index)]
    AppliedBelowLog {
        /// The applied index.
        applied: LogIndex,
        /// The position before the first entry.
        base: LogPos,
    },
    /// An entry has a higher term than the ballot.
    #[error("the log ends in term {} but the ballot is of term {}: the ballot is missing", last.term, ballot.term)]
    LogAheadOfBallot {
        /// The last position.
        last: LogPos,
        /// The ballot.
        ballot: Ballot,
    },
    /// The term runs are not ascending, or do not cover the log.
    #[error("the run of term {} at index {} does not fit the log", run.term, run.index)]
    TermRuns {
        /// The offending run.
        run: LogPos,
    },
    /// The log is compacted, but there is no membership at its base.
    #[error("no membership was found at the base of the log")]
    NoMembership,
    /// The memberships are not ascending, or lie outside the log.
    #[error("the memberships do not fit the log")]
    Memberships,
}
