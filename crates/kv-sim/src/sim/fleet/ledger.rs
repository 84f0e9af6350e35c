//! [`Ledger`]: what has happened in the fleet's cluster, to check F1 to F3.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kv_replica::Assignment;
use raft_core::{Body, Entry, Membership, NodeId, Term};

/// The facts that no machine may contradict.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The cluster that has committed entries.
    cluster: Option<u128>,
    committed: Vec<Entry>,
    /// The last membership among them.
    membership: Option<Arc<Membership>>,
    leaders: BTreeMap<(u128, Term), NodeId>,
    /// The ids that have applied an entry.
    used: BTreeSet<NodeId>,
}

impl Ledger {
    pub(super) const fn committed(&self) -> u64 {
        self.committed.len() as u64
    }

    /// Returns whether `id` is a voter, and no change of the voters is half done.
    pub(super) fn is_voter(&self, id: NodeId) -> bool {
        self.cluster.is_some()
            && self.membership.as_ref().is_none_or(|it| it.is_voter(id) && !it.is_joint())
    }

    /// Checks that an empty directory may take `assignment`.
    pub(super) fn assigned(&self, at: usize, assignment: &Assignment) -> Result<(), String> {
        if self.cluster.is_some_and(|it| it != assignment.cluster_id) {
            return Err(format!("F1: machine {at} enters a second cluster"));
        }
        if self.used.contains(&assignment.node_id) {
            return Err(format!(
                "F2: machine {at} is empty, and takes the used id {}",
                assignment.node_id
            ));
        }
        Ok(())
    }

    pub(super) fn leads(&mut self, cluster: u128, term: Term, id: NodeId) -> Result<(), String> {
        match *self.leaders.entry((cluster, term)).or_insert(id) {
            leader if leader == id => Ok(()),
            leader => Err(format!("F3: nodes {leader} and {id} both lead term {term}")),
        }
    }

    pub(super) fn applied(
        &mut self,
        cluster: u128,
        id: NodeId,
        entry: &Entry,
    ) -> Result<(), String> {
        if *self.cluster.get_or_insert(cluster) != cluster {
            return Err(format!("F1: node {id} commits in a second cluster"));
        }
        self.used.insert(id);
        match self.committed.get(usize::try_from(entry.pos.index.0 - 1).unwrap_or(usize::MAX)) {
            Some(known) if known == entry => Ok(()),
            Some(known) => Err(format!(
                "F3: node {id} applies {:?}, but {:?} was committed",
                entry.pos, known.pos
            )),
            None => {
                if let Body::Config(membership) = &entry.body {
                    self.membership = Some(Arc::clone(membership));
                }
                self.committed.push(entry.clone());
                Ok(())
            }
        }
    }
}
