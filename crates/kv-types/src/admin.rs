//! Requests that inspect or change the cluster itself, such as its membership and its leader.
//!
//! Requesting a state that already holds is not an error, so a request can be retried after its response was lost.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    AccessBackup, AccessReport, BackupRequest, Backups, Growing, Inspection, KeyValue, LeaseId,
    Limit, MemberStatus, Revision, SpacePage, SpaceRequest, WireStamp,
};

/// An administrative request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Lists the members, reflecting every change that completed before the request.
    Members,
    /// Applies membership changes atomically.
    ChangeMembers {
        /// The changes. Each node may appear at most once.
        #[serde(deserialize_with = "crate::decode_budget::counted")]
        changes: Vec<MemberChange>,
    },
    /// Transfers leadership to another voter.
    TransferLeader {
        /// The leader that the caller knows of. If another node already leads and `to` is `None`, nothing is done.
        from: Option<u64>,
        /// The new leader; `None` selects the voter with the most complete log.
        to: Option<u64>,
    },
    /// Renews leases for a full TTL.
    KeepAlive {
        /// The lease ids.
        #[serde(deserialize_with = "crate::decode_budget::counted")]
        leases: Vec<LeaseId>,
    },
    /// Lists the leases.
    Leases,
    /// Raises the feature level, if every member supports the new one.
    RaiseLevel {
        /// The new level.
        to: u16,
    },
    /// Lists the users and roles.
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
    /// Lists the keys of locks of both kinds, as far as the client may read them.
    LockKeys {
        /// If set, only looks for one key in this [queue](crate::lock_queue).
        queue: Option<Bytes>,
    },
    /// Like `Leases`, but lists only one lease, if it exists.
    Lease {
        /// The lease id.
        lease: LeaseId,
    },
    /// Looks up the time and the author of revisions.
    Stamps {
        /// At most [`STAMPS_MAX`](crate::STAMPS_MAX) revisions, each with a key that it changed and that the client may read. A
        /// client that may read all keys can leave the key empty.
        #[serde(deserialize_with = "crate::decode_budget::counted")]
        changes: Vec<(Revision, Bytes)>,
    },
    /// Looks up the revision that the store was at, at a time.
    RevisionAt {
        /// The time in milliseconds since the Unix epoch.
        unix_ms: u64,
    },
    /// Records that a backup exists. Returns [`Response::Written`](crate::Response::Written) with the
    /// store's unchanged revision.
    RecordBackup {
        /// The time of the state that the backup holds, in milliseconds since the Unix epoch.
        unix_ms: u64,
    },
    /// Concerns the backups on record, the history that they hold, or the incarnation.
    Backup(BackupRequest),
    /// Removes all compacted history from the files of the receiving node, including its log. The response is `Written`. It must
    /// be the only request in its batch.
    Defragment,
    /// Measures the live data and the history by key prefix, one page at a time.
    Space(Growing<SpaceRequest>),
}

/// A membership change for one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a learner, with an id that has never been used.
    Add {
        /// The address for peers.
        peer_addr: String,
        /// The address for clients.
        client_addr: String,
    },
    /// Changes the addresses of a member.
    Move {
        /// The member.
        id: u64,
        /// The new address for peers.
        peer_addr: String,
        /// The new address for clients.
        client_addr: String,
    },
    /// Promotes a learner that has caught up to a voter.
    Promote {
        /// The learner.
        id: u64,
    },
    /// Demotes a voter to a learner.
    Demote {
        /// The voter.
        id: u64,
    },
    /// Removes a member permanently.
    Remove {
        /// The member.
        id: u64,
    },
    /// Promotes a learner that has caught up, and permanently removes another member.
    Replace {
        /// The member to remove.
        remove: u64,
        /// The learner to promote.
        promote: u64,
    },
    /// Adds a learner that is known by its peer URLs, and that publishes its client URLs when it starts.
    AddByUrls(Growing<NewMember>),
    /// Changes the name or the URLs of a member.
    Update(Growing<MemberUpdate>),
}

/// The argument of [`MemberChange::AddByUrls`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NewMember {
    /// The name, or an empty string if the member publishes it later.
    pub name: String,
    /// The URLs for peers.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub peer_urls: Vec<String>,
    /// Whether the leader promotes the learner once it has caught up.
    pub promote_when_ready: bool,
    /// The only storage that may run as this member, if it is known.
    pub storage_id: Option<u128>,
    /// The limit on learners that await a manual promotion, including this one.
    pub learners_max: Option<u64>,
}

/// The argument of [`MemberChange::Update`]. An empty field keeps its current value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemberUpdate {
    /// The member.
    pub id: u64,
    /// The name.
    pub name: String,
    /// The URLs for peers.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub peer_urls: Vec<String>,
    /// The URLs for clients.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub client_urls: Vec<String>,
}

/// The response to an [`AdminRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AdminResponse {
    /// The current members, or the members after a completed change.
    Members {
        /// The store's revision at the time of the lookup.
        revision: Revision,
        /// The members, sorted by id.
        members: Vec<MemberStatus>,
    },
    /// Leadership was transferred.
    HandedOver {
        /// The new leader, if it is known yet.
        leader: Option<u64>,
        /// The highest known term.
        term: u64,
    },
    /// Leases were renewed.
    KeptAlive {
        /// The new TTLs in milliseconds, in request order; 0 for a lease that no longer exists.
        ttls_ms: Vec<u64>,
    },
    /// All leases, sorted by id.
    Leases(Vec<LeaseStatus>),
    /// The requested feature level is active.
    LevelRaised {
        /// The active level, which may be higher than requested.
        level: u16,
    },
    /// All users and roles.
    Access(Growing<AccessReport>),
    /// The users, roles and auth state, with password hashes.
    AccessBackup(AccessBackup),
    /// The status of a member.
    Inspected(Inspection),
    /// The keys of locks.
    LockKeys(Vec<KeyValue>),
    /// The times and authors of revisions, in request order.
    Stamps(Vec<WireStamp>),
    /// The revision at a time.
    RevisionAt {
        /// The revision; `None` if the history does not reach back that far.
        revision: Option<Revision>,
        /// The earliest time that has a revision; 0 if none has, or if all have.
        oldest_unix_ms: u64,
    },
    /// The backups on record, and the incarnation.
    Backups(Growing<Backups>),
    /// The space by key prefix.
    Space(Growing<SpacePage>),
    /// The response to a read that a node has made for itself, perhaps at its leader. No client receives it.
    Listed(Listed),
}

/// The response to a read that a node makes for itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Listed {
    /// One lease.
    Lease {
        /// The store's revision.
        revision: Revision,
        /// Its keys, if they were requested; `None` if the lease does not exist.
        keys: Option<Vec<Bytes>>,
    },
    /// All leases.
    LeaseIds {
        /// The store's revision.
        revision: Revision,
        /// Their ids, sorted.
        ids: Vec<LeaseId>,
    },
    /// The leases that some revisions have created.
    CreatedLeases {
        /// The revision up to which they are complete.
        upto: Revision,
        /// Their ids, with their TTLs in milliseconds.
        ttls_ms: Vec<(LeaseId, u64)>,
    },
    /// The limits, with the usage of each counted prefix.
    Limits(Vec<(Limit, Option<u64>)>),
    /// The node has applied every write that was acknowledged before the read.
    CaughtUp,
    /// The expiry that a token has been extended to, in milliseconds since the Unix epoch.
    TokenExpiry(Option<u64>),
}

/// A lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaseStatus {
    /// The lease id.
    pub lease: LeaseId,
    /// The granted TTL in milliseconds.
    pub ttl_ms: u64,
    /// The remaining TTL in milliseconds.
    pub left_ms: u64,
}
