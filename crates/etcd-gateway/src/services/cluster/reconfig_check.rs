//! etcd's `--strict-reconfig-check`: refuses changes unless a quorum has started and is stable.

use std::time::Duration;

use tonic::{Code, Status};

use crate::errors::{GrpcResult, error};

/// The time for which a peer must have been connected to count as healthy.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// A voter as this node sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voter {
    pub(super) id: u64,
    pub(super) is_started: bool,
    /// `None` if it is disconnected.
    pub(super) connected_for: Option<Duration>,
}

pub(super) fn not_enough_started() -> Status {
    error(Code::FailedPrecondition, "re-configuration failed due to not enough started members")
}

pub(super) fn unhealthy() -> Status {
    error(Code::Unavailable, "unhealthy cluster")
}

const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn healthy(voters: &[Voter]) -> usize {
    voters.iter().filter(|it| it.connected_for.is_some_and(|time| time >= HEALTH_INTERVAL)).count()
}

pub(super) fn check_addition(voters: &[Voter], is_learner: bool) -> GrpcResult<()> {
    let (started, needed) =
        (voters.iter().filter(|it| it.is_started).count(), quorum(voters.len() + 1));
    match voters {
        // A single node could not grow otherwise.
        [_only] => Ok(()),
        _ if !is_learner && started < needed => Err(not_enough_started()),
        _ if healthy(voters) < needed => Err(unhealthy()),
        _ => Ok(()),
    }
}

pub(super) fn check_removal(voters: &[Voter], id: u64) -> GrpcResult<()> {
    let Some(removed) = voters.iter().find(|it| it.id == id) else { return Ok(()) };
    let needed = quorum(voters.len() - 1);
    if voters.iter().filter(|it| it.id != id && it.is_started).count() < needed {
        return Err(not_enough_started());
    }
    // Removing a member that is down costs no availability.
    match removed.connected_for.is_some() && healthy(voters) <= needed {
        true => Err(unhealthy()),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns voters from 1 up: `h` is healthy, `n` newly connected, `d` down, and `u` unstarted.
    fn voters(states: &str) -> Vec<Voter> {
        let voter = |(id, state)| {
            let connected_for = [('h', HEALTH_INTERVAL), ('n', Duration::ZERO)]
                .iter()
                .find(|it| it.0 == state)
                .map(|it| it.1);
            Voter { id, is_started: state != 'u', connected_for }
        };
        (1..).zip(states.chars()).map(voter).collect()
    }

    #[test]
    fn changes_need_a_started_and_stable_quorum() {
        let code =
            |result: GrpcResult<()>| result.map_or_else(|status| status.code(), |()| Code::Ok);
        let (ok, unstarted, unhealthy) = (Code::Ok, Code::FailedPrecondition, Code::Unavailable);
        for (states, add_voter, add_learner, remove_first, remove_last) in [
            ("h", ok, ok, unstarted, unstarted),
            ("hhh", ok, ok, ok, ok),
            ("hnn", unhealthy, unhealthy, unhealthy, unhealthy),
            ("hhd", unhealthy, unhealthy, unhealthy, ok),
            ("hhu", unstarted, unhealthy, unstarted, ok),
        ] {
            let voters = voters(states);
            let found = [
                check_addition(&voters, false),
                check_addition(&voters, true),
                check_removal(&voters, 1),
                check_removal(&voters, states.len() as u64),
            ];
            assert_eq!(
                found.map(code),
                [add_voter, add_learner, remove_first, remove_last],
                "{states}"
            );
        }
    }
}
