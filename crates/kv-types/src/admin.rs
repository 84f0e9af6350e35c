//! What a node is told and says about the cluster itself: who belongs to it, who leads it.
//!
//! Asking again for what is so already is no error, so that a request whose answer was lost can be repeated.

use serde::{Deserialize, Serialize};

use crate::{AccessBackup, AccessReport, Growing, Inspection, MemberStatus};

/// What a client may ask about the cluster itself, and of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Who belongs to it? Sees every change that was complete before the question.
    Members,
    /// Change the membership, all of it at once.
    ChangeMembers {
        /// What shall become of which nodes. Each is named at most once.
        #[serde(deserialize_with = "crate::decode_budget::counted")]
        changes: Vec<MemberChange>,
    },
    /// Let another voter lead.
    TransferLeader {
        /// Who leads until then, as the caller knows. If somebody else does already, and `to` names nobody,
        /// nothing is left to be done.
        from: Option<u64>,
        /// Who shall lead; `None` for whoever has most of the log.
        to: Option<u64>,
    },
    /// Leases live their whole time again from now on.
    KeepAlive {
        /// Which.
        #[serde(deserialize_with = "crate::decode_budget::counted")]
        leases: Vec<u64>,
    },
    /// Which leases are there?
    Leases,
    /// Let the log and the state hold what this level permits, if every member can apply it.
    RaiseLevel {
        /// The level.
        to: u16,
    },
    /// Who may do what?
    Access,
    /// Returns the users, roles and auth state for a backup.
    AccessBackup,
    /// Fetches the status of a member over its peer port. Needs no leader, and must be the only request of its batch.
    Inspect {
        /// The member.
        node: u64,
    },
    /// Notifies a peer that the sender is unreachable at its registered address. Only valid on the peer port.
    AnnounceMisaddressed {
        /// A description, a colon, and the remedy.
        problem: String,
    },
}

/// What becomes of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemberChange {
    /// A new node begins to receive the log, without a vote. It gets an id that no node ever had.
    Add {
        /// Where its peers will reach it.
        peer_addr: String,
        /// Where clients will reach it.
        client_addr: String,
    },
    /// A member is reached elsewhere from now on.
    Move {
        /// The member.
        id: u64,
        /// Where its peers reach it.
        peer_addr: String,
        /// Where clients reach it.
        client_addr: String,
    },
    /// A learner that keeps up with the log becomes a voter.
    Promote {
        /// The learner.
        id: u64,
    },
    /// A voter becomes a learner.
    Demote {
        /// The voter.
        id: u64,
    },
    /// A member leaves for good.
    Remove {
        /// The member.
        id: u64,
    },
    /// A learner that keeps up with the log becomes a voter in the place of another member, which leaves for
    /// good.
    Replace {
        /// Who leaves.
        remove: u64,
        /// Who votes instead.
        promote: u64,
    },
}

/// The answer to an [`AdminRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AdminResponse {
    /// The members: as asked for, or as a change that is complete has left them.
    Members {
        /// The store's revision when they were looked up.
        revision: u64,
        /// All of them, by id.
        members: Vec<MemberStatus>,
    },
    /// Leadership was handed over.
    HandedOver {
        /// Who leads now, if that is known yet.
        leader: Option<u64>,
        /// The highest term known.
        term: u64,
    },
    /// Leases were kept alive.
    KeptAlive {
        /// How long each lives from now on, in the order of the request, in milliseconds; 0: it has ended.
        ttls_ms: Vec<u64>,
    },
    /// The leases there are, by id.
    Leases(Vec<LeaseStatus>),
    /// The level is in force.
    LevelRaised {
        /// The one in force: the one asked for, or a higher one.
        level: u16,
    },
    /// All users and roles.
    Access(Growing<AccessReport>),
    /// The users, roles and auth state, with password hashes.
    AccessBackup(AccessBackup),
    /// The status of a member.
    Inspected(Inspection),
}

/// A lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaseStatus {
    /// Its id.
    pub lease: u64,
    /// How long it lives without being kept alive, in milliseconds.
    pub ttl_ms: u64,
    /// How long it still lives if nobody keeps it alive, in milliseconds.
    pub left_ms: u64,
}
