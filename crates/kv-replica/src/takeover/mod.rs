//! A takeover: the survivors of a lost quorum continue as a new *generation* of their cluster.
//!
//! ```text
//! the source        … e e e | incarnation, voters     has the most recent log, and extends it while it restarts
//! other survivors   … e e                             enter the generation, and get the rest through Raft
//! superseded nodes  … e e e e e                       serve only the list of their writes, until they rejoin with an empty log
//! ```
//!
//! No data is copied, and all ids stay. Each change of a node is first recorded in its file `TAKEOVER`, and then carried out by
//! its next start (`transition.rs`), so a crash only delays it.
//!
//! # Invariants
//! 1. Nodes of different generations exchange no Raft message, snapshot or repair: the handshake refuses them.
//! 2. A node that enters a generation is in quarantine until it has the source's entries. Nobody campaigns under an old
//!    membership, and every leader has the source's log.
//! 3. A generation supersedes no node before it has elected a leader.
//! 4. A log that may have an acknowledged write which the source lacks is discarded only on the operator's request.

mod lineage;
mod standing;
mod transition;

use std::{collections::BTreeSet, path::Path};

use lsm_store::{
    small_file::{self, SmallFileError},
    vfs::Vfs,
};
use raft_core::{NodeId, Term};
use serde::{Deserialize, Serialize};

pub use self::{
    lineage::{Fork, Lineage, Notice},
    standing::{Standing, choose_source, delayed_voters, find_electable},
    transition::resume,
};
use crate::startup::unassigned::TAKEOVER_FILE;

const NAME: &str = "kv-server takeover";
const VERSION: u32 = 1;

/// The contents of the file `TAKEOVER`. A node that has never seen a takeover has none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// The takeovers that have led to the node's generation.
    pub lineage: Lineage,
    /// The change that is under way.
    pub transition: Option<Transition>,
}

/// The way in which a node leaves its generation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Transition {
    /// It starts a generation with these voters.
    Found(Fork, BTreeSet<NodeId>),
    /// It enters a generation with its data.
    Follow(Lineage),
    /// It waits for the operator, across restarts.
    Superseded(Lineage),
    /// It enters a generation without its data.
    Rejoin(Lineage),
}

impl Record {
    fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Self, SmallFileError> {
        let Some(mut fields) = small_file::read(vfs, &dir.join(TAKEOVER_FILE), NAME, VERSION)?
        else {
            return Ok(Self::default());
        };
        let record = fields.take("record", |text| serde_json::from_str(text).ok())?;
        fields.finish().map(|()| record)
    }

    /// Replaces the file in `dir`. Blocks until it is durable.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), SmallFileError> {
        let json = serde_json::to_string(self)
            .unwrap_or_else(|_| unreachable!("it has only numbers and lists"));
        small_file::write(vfs, &dir.join(TAKEOVER_FILE), NAME, VERSION, &[("record", json)])
    }

    /// Returns the generation that has superseded the node, if one has.
    #[must_use]
    pub const fn successor(&self) -> Option<&Lineage> {
        let Some(Transition::Superseded(successor)) = &self.transition else { return None };
        Some(successor)
    }

    /// Returns what the node tells others. `leader_term` is the last term in which it knows of a leader.
    #[must_use]
    pub fn notice(&self, leader_term: Term) -> Notice {
        match self.successor() {
            Some(successor) => Notice { lineage: successor.clone(), is_established: true },
            None => Notice {
                lineage: self.lineage.clone(),
                is_established: leader_term > self.lineage.term(),
            },
        }
    }
}
