//! The preconditions for raising the cluster's feature level.

use std::collections::BTreeMap;

use kv_state::level::Level;
use kv_types::Levels;
use raft_core::{Membership, NodeId};

/// The software that a member runs, according to its handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerProgram {
    /// The release version.
    pub release: String,
    /// The feature levels that it supports.
    pub levels: Levels,
}

/// Returns the intermediate levels and the target level to log in order to reach `to`.
///
/// Every member must be connected and support them, because an absent member may come back with an older release.
///
/// # Errors
/// Returns the obstacle and its remedy.
pub(crate) fn steps(
    membership: &Membership,
    own: (NodeId, Level),
    programs: &BTreeMap<NodeId, PeerProgram>,
    in_force: Level,
    to: u16,
) -> Result<(Vec<Level>, Level), String> {
    let (this, newest) = own;
    let Some(target) = Level::new(to) else { return Err("there is no level 0".to_owned()) };
    if target <= in_force {
        return Err(format!("the cluster is at level {in_force} already"));
    }
    if target > newest {
        return Err(format!(
            "node {this} knows levels up to {newest}, not {target}: install {} or newer on it",
            target.release()
        ));
    }
    for id in membership.nodes().keys().filter(|id| **id != this) {
        match programs.get(id) {
            None => {
                return Err(format!(
                    "node {id} is not connected: start it, or remove it from the cluster with `kvctl members remove {id}`"
                ));
            }
            Some(program) if program.levels.highest < to => {
                return Err(format!(
                    "node {id} runs release {}, which knows levels up to {}: install {} or newer on it",
                    program.release,
                    program.levels.highest,
                    target.release()
                ));
            }
            Some(_) => {}
        }
    }
    Ok((in_force.steps_to(target).filter(|level| *level < target).collect(), target))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use raft_core::{NodeInfo, Voters};

    use super::*;
    use kv_state::level;

    fn id(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    /// Returns voters 1 and 2 and learner 3.
    fn membership() -> Membership {
        let info = |at: u64| NodeInfo {
            peer_addr: format!("h:433{at}"),
            client_addr: format!("h:333{at}"),
            storage_id: None,
        };
        let nodes = [1, 2, 3].map(|at| (id(at), info(at)));
        let voters = Voters::Uniform(BTreeSet::from([id(1), id(2)]));
        let learners = BTreeSet::from([id(3)]);
        Membership::from_parts(voters, learners, BTreeSet::new(), BTreeMap::from(nodes), id(3))
            .unwrap()
    }

    fn program(release: &str, highest: u16) -> PeerProgram {
        let levels = level::told(Level::new(highest).unwrap(), Level::ONE);
        PeerProgram { release: release.to_owned(), levels }
    }

    #[test]
    fn every_member_must_support_the_level() {
        let mut programs = BTreeMap::from([(id(2), program("0.2.0", 2))]);
        let plan = |programs: &_, in_force, to| {
            steps(&membership(), (id(1), Level::TWO), programs, in_force, to)
        };
        let absent = plan(&programs, Level::ONE, 2).unwrap_err();
        assert!(absent.starts_with("node 3 is not connected"), "a learner counts too: {absent}");
        programs.insert(id(3), program("0.1.0", 1));
        assert_eq!(
            plan(&programs, Level::ONE, 2).unwrap_err(),
            "node 3 runs release 0.1.0, which knows levels up to 1: install 0.2.0 or newer on it"
        );
        programs.insert(id(3), program("0.3.0", 3));
        assert_eq!(plan(&programs, Level::ONE, 2), Ok((Vec::new(), Level::TWO)));
        assert!(plan(&programs, Level::TWO, 2).is_err(), "already at that level");
        assert!(plan(&programs, Level::ONE, 3).is_err(), "the leader does not support it");
    }

    #[test]
    fn intermediate_levels_are_included() {
        let (three, alone) = (Level::new(3).unwrap(), Membership::unknown());
        let steps = steps(&alone, (id(1), three), &BTreeMap::new(), Level::ONE, 3);
        assert_eq!(steps, Ok((vec![Level::TWO], three)));
    }
}
