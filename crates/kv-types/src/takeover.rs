//! The operator's requests for a takeover, and for the return of the nodes that it has superseded.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    AccessBackup, Growing, IncarnationId, Limit, OLDEST_VERSION, Response, Revision,
    SUPERSEDED_VERSION,
};

/// The terms that a takeover skips at least, for the elections that the lost nodes may hold unknown to the survivors.
pub const TERM_MARGIN: u64 = 10_000;

/// The state of a superseded node, as a phrase that follows "is".
pub const SUPERSEDED: &str = "superseded by a takeover";
/// What to do about it.
pub const SUPERSEDED_ADVICE: &str = "keep it running with its data; on a node of the cluster, save the output of \
                                     `kvctl members lost-writes`, and then run `kvctl members rejoin`";

/// The argument of [`ManageRequest::Takeover`](crate::ManageRequest::Takeover).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TakeoverRequest {
    /// Checks that a takeover is possible, and changes nothing.
    Plan {
        /// The ids or names of the new voters; none for all survivors.
        #[serde(deserialize_with = "crate::decode_budget::counted")]
        voters: Vec<String>,
    },
    /// Carries out a plan, if it still holds. All leases stay renewable.
    Start {
        /// The survivor with the most recent data.
        source: u64,
        /// The new voters, including `source`.
        #[serde(deserialize_with = "crate::decode_budget::counted")]
        voters: Vec<u64>,
    },
    /// Lists the members that are superseded, and those that do not respond.
    ListSuperseded,
    /// Reads from the superseded member with this id.
    Read(u64, SupersededRead),
    /// Makes the superseded member with this id discard its data, and follow the cluster.
    Rejoin(u64),
    /// Like [`Start`](Self::Start), but the existing leases can no longer be renewed.
    StartEndingLeases {
        /// The survivor with the most recent data.
        source: u64,
        /// The new voters, including `source`.
        #[serde(deserialize_with = "crate::decode_budget::counted")]
        voters: Vec<u64>,
    },
    /// Reads the users, roles and limits of the superseded member with this id.
    ReadAccess(u64),
}

impl TakeoverRequest {
    /// Returns the protocol version that introduced it.
    #[must_use]
    pub const fn first_version(&self) -> u16 {
        match self {
            Self::Plan { .. }
            | Self::Start { .. }
            | Self::ListSuperseded
            | Self::Read(..)
            | Self::Rejoin(_) => OLDEST_VERSION,
            Self::StartEndingLeases { .. } | Self::ReadAccess(_) => SUPERSEDED_VERSION,
        }
    }

    /// Returns whether it changes a node.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        matches!(self, Self::Start { .. } | Self::StartEndingLeases { .. } | Self::Rejoin(_))
    }
}

/// The last revision of a superseded node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryEnd {
    /// The incarnation that it belongs to.
    pub incarnation: IncarnationId,
    /// The revision.
    pub revision: Revision,
}

impl HistoryEnd {
    /// Returns whether `revision` of `incarnation` is from after the takeover, which has skipped all that the old site can reach.
    #[must_use]
    pub fn precedes(self, incarnation: IncarnationId, revision: Revision) -> bool {
        incarnation != self.incarnation && revision > self.revision
    }
}

/// What a takeover does to the existing leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leases {
    /// They cannot be renewed, and expire. That is how the holder of a lock learns that its key may be among the lost writes.
    End,
    /// They continue.
    Keep,
}

/// A read of one page from a superseded node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SupersededRead {
    /// The changes after this revision, with their previous values.
    Changes(Revision),
    /// The keys at a revision.
    Keys {
        /// The revision.
        revision: Revision,
        /// The first key.
        start: Bytes,
        /// Values that were written up to this revision are left empty.
        values_after: Revision,
    },
}

/// The response to a [`TakeoverRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TakeoverResponse {
    /// The request has been accepted, or had taken effect before.
    Done,
    /// A takeover is possible.
    Plan(Growing<TakeoverPlan>),
    /// The members in question.
    Members(Vec<Growing<MemberReport>>),
    /// The result of a read.
    Page(Response),
    /// The users, roles and limits, unless they are the same as the cluster's were at the takeover.
    Access(Option<(AccessBackup, Vec<Limit>)>),
}

/// What a takeover would do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TakeoverPlan {
    /// The survivor with the most recent data.
    pub source: u64,
    /// The new voters.
    pub voters: Vec<u64>,
    /// All members.
    pub members: Vec<Growing<MemberReport>>,
    /// The new voters that are promoted only once they are ready, each with the reason, as a predicate.
    pub delayed: Vec<(u64, String)>,
    /// Whether all survivors run a release that can end leases.
    pub can_end_leases: bool,
}

/// A member, and its data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberReport {
    /// Its id.
    pub id: u64,
    /// Its name, which may be empty.
    pub name: String,
    /// Its data, or the reason why that is not available.
    pub data: Result<Growing<DataReport>, String>,
    /// If it is superseded, whether the missing members are known to have no acknowledged write that all listed ones lack. Release
    /// 0.7.0 does not say.
    pub is_conclusive: Option<bool>,
}

/// How far the data of a node reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DataReport {
    /// The generation of the cluster that it belongs to.
    pub generation: u64,
    /// The term and the index of the last log entry.
    pub log_end: (u64, u64),
    /// The applied revision.
    pub revision: Revision,
    /// The Unix time of that revision in milliseconds; 0 if it is not known.
    pub written_ms: u64,
    /// The oldest revision that can be read.
    pub oldest_revision: Revision,
    /// The node has every write that was acknowledged more than this many milliseconds ago. Unknown after a restart.
    pub age_ms: Option<u64>,
    /// If the node is superseded, the revision up to which the cluster has all of its writes.
    pub shared_revision: Option<Revision>,
}
