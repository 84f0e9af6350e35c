//! [`Succession`]: decides when an empty node may ask to replace the members that have its name or address.
//!
//! A member that is down may have lost its disk, or may only be restarting. If the cluster's connections to it reach the
//! applicant, the applicant has taken its place, and replaces it at once. Any other applicant may be a stray, such as a
//! second machine with the same configuration: it waits for a grace period, and for good if it has seen the member run.

use std::time::Duration;

use raft_core::NodeId;

use super::admission::still_running;

/// The time for which a leader must miss a member before a node at another address replaces it.
const GRACE: Duration = Duration::from_secs(30);
/// The time for which a leader may take a dead member to be connected.
const CONNECTION_LAG: Duration = Duration::from_secs(5);

/// An applicant's observations of its predecessors.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// Whether a predecessor is running, and since when that has been so in every round.
    observed: Option<(bool, Duration)>,
    /// A predecessor that has run at the same time as the applicant.
    rival: Option<NodeId>,
}

impl Succession {
    /// Records a round without a leader, in which a member could not have returned.
    pub(super) const fn interrupt(&mut self) {
        self.observed = None;
    }

    /// Records a leader's view. `is_dialled` tells whether members connect to the applicant.
    ///
    /// # Errors
    /// Returns the reason why the applicant has to wait.
    pub(super) fn check(
        &mut self,
        now: Duration,
        predecessors: &[NodeId],
        running: &[NodeId],
        is_dialled: bool,
    ) -> Result<(), String> {
        // With several predecessors, the connections may be meant for another than the namesake.
        let (Some(&first), false) = (predecessors.first(), is_dialled && predecessors.len() == 1)
        else {
            self.interrupt();
            return Ok(());
        };
        let running = predecessors.iter().copied().find(|id| running.contains(id));
        let unchanged = self.observed.filter(|(was_running, _)| *was_running == running.is_some());
        let (_, since) = *self.observed.insert(unchanged.unwrap_or((running.is_some(), now)));
        if let Some(id) = running {
            self.rival = self.rival.or((now >= since + CONNECTION_LAG).then_some(id));
            return Err(still_running(id));
        }
        if let Some(id) = self.rival.filter(|id| predecessors.contains(id)) {
            return Err(format!(
                "node {id} has the same name or peer URL, and has run at the same time as this node: if it is gone for \
                 good, run `kvctl members remove {id}`"
            ));
        }
        if now < since + GRACE {
            return Err(format!(
                "node {first} has the same name or peer URL, and may only be restarting: it is replaced once it has been \
                 down for {} s, or after `kvctl members remove {first}`",
                GRACE.as_secs()
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first second at which the applicant may replace node 1, which runs in the given seconds.
    fn replaces_at(is_dialled: bool, runs: impl Fn(u64) -> bool) -> Option<u64> {
        let (mut succession, member) = (Succession::default(), [NodeId::new(1).unwrap()]);
        (0..1_000).find(|second| {
            let running = if runs(*second) { &member[..] } else { &[] };
            succession.check(Duration::from_secs(*second), &member, running, is_dialled).is_ok()
        })
    }

    #[test]
    fn only_a_node_at_the_same_address_replaces_a_member_at_once() {
        assert_eq!(replaces_at(true, |_| false), Some(0));
        assert_eq!(replaces_at(false, |_| false), Some(30));
        assert_eq!(replaces_at(false, |second| second < 2), Some(32), "a half-open connection");
        assert_eq!(replaces_at(false, |second| second % 20 == 0), None, "a crash loop");
        assert_eq!(replaces_at(false, |second| second < 10), None, "a stray");
    }
}
