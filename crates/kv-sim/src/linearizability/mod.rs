//! The linearizability checker for client histories.
//!
//! [`check`] decides whether a [`History`] is strictly serialisable, that is, whether some total order of its
//! operations (a) puts `a` before `b` if `a` completed before `b` was invoked, and (b) makes a sequential store return
//! exactly the recorded responses.
//!
//! In general this requires a search (Wing and Gong 1993; Lowe 2017 adds memoization). Here every response carries the
//! store's revision, which leaves little to search:
//! 1. Each write has its own revision, and each read is made *at* a revision. Completed operations are therefore
//!    ordered by revision, with a write before the reads at its revision. `order` checks that this order respects real
//!    time, across all keys.
//! 2. A range read is a read of every key it covers, at one revision. A transaction reads and compares at the preceding
//!    revision and, if it changes anything, writes at its own (`transaction`, `ordered`).
//! 3. This leaves the operations with unknown outcomes. One whose value was observed took effect at the observed
//!    revision. The others may take effect at any time after their invocation, or never. `search` places them key by
//!    key, memoizing configurations and merging indistinguishable writes.
//! 4. Stale and historical reads may be placed anywhere before their completion.
//! 5. A key attached to a lease may be deleted at any time after the grant (`lease`).
//!
//! The check is exact for single-key operations: a history passes if and only if an order exists. Range deletes and
//! transactions with unknown outcomes are approximated key by key. Key counts (`Projection::Count`) and the reason why
//! a transaction with several comparisons failed are not checked; the simulation compares them with its model. The same
//! applies to the keys under [`UNCHECKED_PREFIX`].

mod lease;
mod observe;
mod order;
mod ordered;
mod search;
mod transaction;

use std::fmt;

use kv_types::Revision;

use crate::history::{History, Moment, Operation};

/// The prefix of keys that may be imported, or written several times in one revision. The search cannot represent either,
/// so only the revisions of operations on these keys are checked.
pub const UNCHECKED_PREFIX: &str = "x/";

/// The statistics of a successful check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Checked {
    /// The number of operations with a response.
    pub answered: usize,
    /// The number of operations with an unknown outcome.
    pub unknown: usize,
    /// The number of keys.
    pub keys: usize,
    /// The number of configurations visited. Without backtracking, this is close to operations times keys.
    pub configurations: usize,
}

/// The reason why a history is not linearizable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Violation {
    /// A response is invalid regardless of any other operation.
    Nonsense {
        /// The operation.
        operation: String,
        /// The problem with its response.
        why: String,
    },
    /// Two writes have the same revision.
    SameRevision {
        /// The revision.
        revision: Revision,
        /// The two writes.
        operations: [String; 2],
    },
    /// The later of two operations observed an older state than the earlier one.
    RealTime {
        /// The operation that completed first.
        earlier: String,
        /// The operation that was invoked afterwards, but is ordered first by revision.
        later: String,
    },
    /// A value was observed that no operation can have written.
    NeverWritten {
        /// The key.
        key: String,
        /// The observed value.
        seen: String,
        /// The operation that observed it.
        observer: String,
        /// The operations that would have written the value, but were reported to have no effect.
        denied: Vec<String>,
    },
    /// The value of one write was observed at more than one revision.
    AppliedTwice {
        /// The write.
        operation: String,
        /// The revisions.
        revisions: Vec<Revision>,
    },
    /// The operations on a key have no valid order.
    NotLinearizable {
        /// The key.
        key: String,
        /// The key's state after the longest valid order found.
        holds: String,
        /// The last operations of that order.
        before: Vec<String>,
        /// The operation that must come next but cannot.
        stuck: String,
        /// The operations with unknown outcomes that were tried in between.
        tried: Vec<String>,
    },
    /// The search exceeded its limit without a verdict.
    Undecided {
        /// The key.
        key: String,
        /// The number of configurations visited.
        configurations: usize,
    },
}

/// Checks a history.
///
/// # Errors
/// If the history is not linearizable, or the search exceeds its limit.
pub fn check(history: &History) -> Result<Checked, Violation> {
    let observed = observe::observe(history)?;
    order::check(history, &observed)?;
    let mut checked = Checked {
        answered: observed.answered,
        unknown: observed.unknown,
        keys: observed.keys.len(),
        configurations: 0,
    };
    for (key, operations) in &observed.keys {
        checked.configurations += search::check(history, key, operations)?;
    }
    Ok(checked)
}

/// Formats an operation for messages.
fn describe(operation: &Operation) -> String {
    operation.to_string()
}

impl std::error::Error for Violation {}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nonsense { operation, why } => {
                write!(f, "an answer that cannot be: {why}\n  {operation}")
            }
            Self::SameRevision { revision, operations: [a, b] } => {
                write!(f, "two writes have revision {revision}:\n  {a}\n  {b}")
            }
            Self::RealTime { earlier, later } => write!(
                f,
                "the second operation began after the first had ended, but its revision comes \
                 before:\n  {earlier}\n  {later}"
            ),
            Self::NeverWritten { key, seen, observer, denied } => {
                write!(
                    f,
                    "key {} was seen with {}, which no operation wrote:\n  {observer}",
                    key, seen
                )?;
                for operation in denied {
                    write!(f, "\n  promised to have no effect: {operation}")?;
                }
                Ok(())
            }
            Self::AppliedTwice { operation, revisions } => {
                write!(f, "one write, several revisions {revisions:?}:\n  {operation}")
            }
            Self::NotLinearizable { key, holds, before, stuck, tried } => {
                write!(f, "no order explains the answers about key {}; after", key)?;
                for operation in before {
                    write!(f, "\n  {operation}")?;
                }
                write!(f, "\nit holds {}, and this cannot follow:\n  {stuck}", holds)?;
                for operation in tried {
                    write!(f, "\n  nor with: {operation}")?;
                }
                Ok(())
            }
            Self::Undecided { key, configurations } => {
                write!(f, "undecided: {configurations} configurations visited for key {}", key)
            }
        }
    }
}

/// Returns the earliest moment at which a read may be placed.
const fn earliest(fresh: bool, invoked: Moment) -> Moment {
    if fresh { invoked } else { Moment(0) }
}
