//! Checks the responses to lease renewals against the log.
//!
//! I37: a response is true of some state between the start of its request and the response itself. In particular, a
//! renewal fails if any node had committed the end of the lease when it began.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use kv_types::LeaseId;

use super::{Checked, Checkers};
use crate::model::Model;

/// The lifetimes of all leases, and the responses that the model has yet to catch up with.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    /// By id: the indexes of the grants of the leases that exist.
    granted: BTreeMap<LeaseId, u64>,
    /// By id: the indexes at which the earlier leases existed.
    ended: BTreeMap<LeaseId, Vec<Range<u64>>>,
    unchecked: VecDeque<Renewal>,
}

#[derive(Clone, Copy, Debug)]
struct Renewal {
    lease: LeaseId,
    is_renewed: bool,
    /// The highest committed index at the start of the request, and at the response.
    floor: u64,
    ceiling: u64,
}

impl Renewals {
    pub(super) fn grant(&mut self, lease: LeaseId, index: u64) {
        self.granted.insert(lease, index);
    }

    /// Records the leases that the model's last entry has ended, and checks the responses up to that entry.
    pub(super) fn follow(&mut self, model: &Model) -> Checked {
        for (lease, since) in self.granted.extract_if(.., |lease, _| !model.has_lease(*lease)) {
            self.ended.entry(lease).or_default().push(since..model.applied());
        }
        while let Some(renewal) = self.unchecked.pop_front_if(|it| it.ceiling <= model.applied()) {
            self.check(renewal)?;
        }
        Ok(())
    }

    fn check(&self, Renewal { lease, is_renewed, floor, ceiling }: Renewal) -> Checked {
        let current = self.granted.get(&lease).map(|since| *since..u64::MAX);
        let mut lifetimes = self.ended.get(&lease).into_iter().flatten().cloned().chain(current);
        if is_renewed {
            require!(
                lifetimes.any(|it| it.start <= ceiling && floor < it.end),
                "I37: lease {lease} is renewed, but does not exist at any index from {floor} to {ceiling}"
            );
        } else {
            require!(
                !lifetimes.any(|it| it.start <= floor && ceiling < it.end),
                "I37: lease {lease} is not found, but exists at every index from {floor} to {ceiling}"
            );
        }
        Ok(())
    }
}

impl Checkers {
    /// Checks the response to a renewal that began after some node had committed `floor`.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn renewed(&mut self, leases: &[LeaseId], ttls_ms: &[u64], floor: u64) -> Checked {
        if !self.enabled {
            return Ok(());
        }
        let ceiling = self.committed();
        let renewal = |(&lease, &ttl_ms)| Renewal { lease, is_renewed: ttl_ms > 0, floor, ceiling };
        self.renewals.unchecked.extend(leases.iter().zip(ttls_ms).map(renewal));
        self.renewals.follow(&self.model)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i37_fires_unless_the_response_was_true_during_the_request() {
        let mut renewals = Renewals::default();
        renewals.ended.entry(LeaseId(7)).or_default().push(10..20);
        renewals.grant(LeaseId(7), 30);
        for (floor, ceiling, may_renew, may_fail) in [
            (1, 9, false, true),
            (9, 10, true, true),
            (10, 19, true, false),
            (19, 20, true, true),
            (20, 29, false, true),
            (20, 30, true, true),
            (30, 99, true, false),
        ] {
            let holds = |is_renewed| {
                renewals.check(Renewal { lease: LeaseId(7), is_renewed, floor, ceiling })
            };
            let allowed = (holds(true).is_ok(), holds(false).is_ok());
            assert_eq!(allowed, (may_renew, may_fail), "from {floor} to {ceiling}");
        }
    }
}
