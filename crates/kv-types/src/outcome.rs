//! The results of requests, from the applier to the front ends, and between nodes.

use raft_core::NodeId;
use serde::{Deserialize, Serialize};

use crate::{Fault, Response, Revision};

/// The result of a request.
pub type Outcome<T = Success> = Result<T, Fault>;

/// A request that has taken effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Success {
    /// Its response.
    Response(Response),
    /// The first response to a compaction or a lease grant, with what etcd's clients need besides.
    AtRevision {
        /// The response.
        response: Response,
        /// The store's revision when it was applied.
        revision: Revision,
        /// False if the revision was compacted already.
        has_effect: bool,
    },
    /// A write whose response has been dropped for lack of memory.
    Withheld(Withheld),
}

impl Success {
    /// Returns the response, unless it is withheld.
    #[must_use]
    pub const fn response(&self) -> Option<&Response> {
        match self {
            Self::Response(response) | Self::AtRevision { response, .. } => Some(response),
            Self::Withheld(_) => None,
        }
    }

    /// Returns the response.
    ///
    /// # Errors
    /// If it is withheld, returns an error that makes the client retry, and so get the response from its session.
    pub fn into_response(self) -> Outcome<Response> {
        match self {
            Self::Response(response) | Self::AtRevision { response, .. } => Ok(response),
            Self::Withheld(withheld) => Err(withheld.retry()),
        }
    }
}

impl From<Response> for Success {
    fn from(response: Response) -> Self {
        Self::Response(response)
    }
}

/// Stands in for the response to an applied write. A response is a function of the command, its outcome and the history,
/// so any node that has applied the write can build it later.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Withheld {
    /// The node that has dropped the response.
    pub node: NodeId,
    /// What the write has done.
    pub kind: WriteKind,
    /// The store's revision after the write.
    pub revision: Revision,
    /// The memory that the response needs.
    pub bytes: usize,
}

impl Withheld {
    /// Returns the error for a client that can retry the write.
    #[must_use]
    pub fn retry(self) -> Fault {
        let reason = "the response waits for memory".to_owned();
        Fault::OutcomeUnknown { node: self.node, reason }
    }

    /// Returns the error for a client that cannot, because `cause` keeps `node` from building the response.
    #[must_use]
    pub fn lost(self, node: NodeId, cause: &dyn std::fmt::Display) -> Fault {
        let reason = format!("its response is lost: {cause}");
        Fault::ResponseLost { node, revision: self.revision, reason }
    }
}

/// The kind of a [`Withheld`] response.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteKind {
    /// [`Response::Written`].
    Written,
    /// [`Response::Deleted`].
    Deleted,
    /// [`Response::Refused`].
    Refused,
    /// [`Response::Transaction`].
    Transacted {
        /// Whether it has changed a key.
        wrote: bool,
    },
}
