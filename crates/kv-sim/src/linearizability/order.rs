//! Checks that the order of revisions respects real time, across all keys.
//!
//! Revisions determine the order: each write has its own, and a read at revision `r` comes after write `r` and before
//! the next one. If this order puts an operation before one that completed before its invocation, the history is not
//! linearizable.

use std::cmp::Reverse;

use super::observe::{Observed, Placed};
use super::{Violation, describe};
use crate::history::{History, Moment};

/// Checks the order of all operations that have a revision.
pub(super) fn check(history: &History, observed: &Observed) -> Result<(), Violation> {
    let mut placed = observed.placed.clone();
    placed.sort_by_key(|p| (p.revision, Reverse(p.writes), p.invoked));
    let mut first_end: Option<Placed> = None;
    for &operation in placed.iter().rev() {
        if let Some(later) = first_end
            && later.completed < operation.invoked
        {
            return Err(Violation::RealTime {
                earlier: describe(history.operation(later.operation)),
                later: describe(history.operation(operation.operation)),
            });
        }
        if operation.completed < first_end.map_or(Moment::NEVER, |p| p.completed) {
            first_end = Some(operation);
        }
    }
    Ok(())
}
