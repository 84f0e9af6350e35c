//! The requests and responses of the client protocol.
//!
//! A client batches the requests on a connection. Each has its own timeout, and the responses come back in the same order.
//! The order of enum variants and fields is the wire format, which the golden tests of `raft-rpc` pin.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    AccessChange, AdminRequest, AdminResponse, Growing, Import, LeaseId, Levels, Nested,
    OrderedTransaction, Revision, Transaction, TransactionResult,
};

/// The maximum frame size on a client port in bytes, unless the configured limits require more.
pub const CLIENT_FRAME_BYTES: usize = 32 * 1024 * 1024;

/// Returns the size of a message in a frame.
pub fn encoded_len(message: &impl Serialize) -> usize {
    postcard::serialized_size(message).unwrap_or(usize::MAX)
}

/// A request with its timeout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimedRequest {
    /// The remaining time in milliseconds, after which the server drops the request.
    pub timeout_ms: u32,
    /// The request.
    pub request: Request,
}

/// A request from a client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Changes the store.
    Write(WriteRequest),
    /// Reads one key.
    Get(GetRequest),
    /// Reads or counts the keys in a range.
    Range(RangeRequest),
    /// Inspects or changes the cluster itself.
    Admin(AdminRequest),
    /// Waits for changes to keys.
    Watch(WatchRequest),
}

/// A write, with the tag that makes retries idempotent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriteRequest {
    /// The session tag. Without one, a retry may be applied twice. [`WriteOperation::RegisterSession`] never has one.
    pub tag: Option<SessionTag>,
    /// The operation.
    pub operation: WriteOperation,
}

/// The identity of one write within a client session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SessionTag {
    /// The session id from [`WriteOperation::RegisterSession`].
    pub session: u64,
    /// The sequence number within the session, starting at 1.
    pub sequence: u64,
    /// The client has received the responses to all writes below this number, so the server may discard them.
    pub lowest_unacknowledged: u64,
}

/// An operation that changes the store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteOperation {
    /// Opens a session. Returns [`Response::Session`].
    RegisterSession,
    /// Stores a value.
    Put {
        /// The key, 1 to 4,096 bytes.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The precondition.
        condition: Condition,
        /// Whether to return the previous value.
        return_previous: bool,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: Bytes,
        /// The precondition.
        condition: Condition,
        /// Whether to return the previous value.
        return_previous: bool,
    },
    /// Deletes all keys in a range, in one revision.
    DeleteRange {
        /// The range.
        range: KeyRange,
    },
    /// Executes a transaction. Returns [`Response::Transaction`].
    Transaction(Transaction),
    /// Grants a lease. Returns [`Response::Lease`].
    GrantLease {
        /// The TTL in milliseconds.
        ttl_ms: u64,
    },
    /// Revokes a lease and deletes its keys, in one revision. Returns [`Response::Deleted`].
    RevokeLease {
        /// The lease.
        lease: LeaseId,
    },
    /// Compacts the history, so that older revisions can no longer be read.
    Compact {
        /// The oldest revision to keep.
        revision: Revision,
    },
    /// Raises the revision of an empty store and compacts everything before it, so that it can replace another store.
    /// Returns [`Response::Written`], or [`Response::Refused`] if the store has keys.
    RaiseRevision {
        /// The new revision. The request is refused unless it is above the current one.
        revision: Revision,
    },
    /// Like a put, but can set a lease, and keep the key's value or lease.
    Update(Growing<Update>),
    /// Changes users and roles. Returns [`Response::Written`] with the store's unchanged revision.
    Access(AccessChange),
    /// Like [`WriteOperation::Transaction`], but each operation sees the writes of earlier ones. It is refused if a put
    /// keeps the value or the lease of a missing key.
    Ordered(OrderedTransaction),
    /// Grants a lease with an id that the client has chosen. It is refused if that lease exists.
    GrantLeaseAs {
        /// The lease id, which must not be 0.
        lease: LeaseId,
        /// The TTL in milliseconds.
        ttl_ms: u64,
    },
    /// Imports changes from another store. Returns [`Response::Written`].
    Import(Import),
}

/// A put that can keep the key's value or lease.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Update {
    /// The key.
    #[serde(deserialize_with = "crate::shared_bytes::deserialize")]
    pub key: Bytes,
    /// The value, unless it is kept.
    #[serde(deserialize_with = "crate::shared_bytes::deserialize")]
    pub value: Bytes,
    /// The precondition.
    pub condition: Condition,
    /// Whether to return the previous value.
    pub return_previous: bool,
    /// The lease to attach the key to, unless the current one is kept, or [`LeaseId::NONE`].
    pub lease: LeaseId,
    /// Whether to keep the current value. The put is refused if the key does not exist.
    pub keep_value: bool,
    /// Whether to keep the current lease. A new key gets none, except in a transaction, which is refused.
    pub keep_lease: bool,
}

/// The precondition of a write. If it does not hold, the response is [`Response::Refused`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Condition {
    /// No precondition.
    #[default]
    Always,
    /// The key must not exist.
    Absent,
    /// The key must hold exactly these bytes.
    Value(Bytes),
    /// The key's `mod_revision` must equal this.
    Revision(Revision),
}

/// The keys from `start` (inclusive) to `end` (exclusive), in bytewise order.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive start; empty for the first key.
    #[serde(deserialize_with = "crate::shared_bytes::deserialize")]
    pub start: Bytes,
    /// The exclusive end; `None` for no upper bound.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Returns the range of all keys that start with `prefix`.
    #[must_use]
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let start: Bytes = prefix.into();
        let mut end = start.to_vec();
        // Trailing 0xff bytes cannot be incremented. Without any other byte, the range has no end.
        while let Some(last) = end.pop() {
            if let Some(next) = last.checked_add(1) {
                end.push(next);
                return Self { start, end: Some(end.into()) };
            }
        }
        Self { start, end: None }
    }

    /// Returns the keys that are in both ranges.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let end = self.end.iter().chain(&other.end).min().cloned();
        Self { start: (&self.start).max(&other.start).clone(), end }
    }

    /// Returns whether `key` is in the range.
    #[inline]
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns whether the range ends at or before its start.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    /// Returns the only key of a range such as [`only`](crate::only) creates, or `None` for any other range.
    #[inline]
    #[must_use]
    pub fn single_key(&self) -> Option<&Bytes> {
        let is_single = self.end.as_deref()?.strip_suffix(&[0])? == self.start;
        // Keys are never empty.
        (is_single && !self.start.is_empty()).then_some(&self.start)
    }
}

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Consistency {
    /// Sees every write that was acknowledged before the read began.
    Linearizable,
    /// Sees at least this revision.
    AtLeast(Revision),
    /// Sees the state that this node has applied, however old.
    Stale {
        /// The read fails unless it sees every write that was acknowledged at least this many milliseconds ago.
        max_age_ms: Option<u64>,
    },
}

impl Consistency {
    /// Returns [`Stale`](Self::Stale). An age that is too large for the wire is as good as none.
    #[must_use]
    pub fn stale(max_age: Option<Duration>) -> Self {
        let max_age_ms = max_age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        Self::Stale { max_age_ms }
    }
}

/// A read of one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GetRequest {
    /// The key.
    pub key: Bytes,
    /// The revision to read at; `None` for the latest.
    pub revision: Option<Revision>,
    /// The consistency level.
    pub consistency: Consistency,
}

/// The data that a range read returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Projection {
    /// Keys, values and metadata.
    KeyValues,
    /// Keys and metadata, with empty values.
    KeysOnly,
    /// Only the number of keys.
    Count,
}

/// A read of one page of a range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeRequest {
    /// The range.
    pub range: KeyRange,
    /// The maximum number of keys. A page also ends at the node's size limit.
    pub limit: Option<u64>,
    /// Whether to read in descending order.
    pub reverse: bool,
    /// The data to return.
    pub projection: Projection,
    /// The revision to read at; `None` for the latest.
    pub revision: Option<Revision>,
    /// The consistency level.
    pub consistency: Consistency,
}

/// A long poll for the changes after a revision. The client tracks its own position and nodes keep no state between polls,
/// so any node can serve the next one.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct WatchRequest {
    /// The ranges to watch. They may overlap.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub ranges: Vec<KeyRange>,
    /// The revision up to which the client has seen all changes.
    pub after: Revision,
    /// Whether to include previous values.
    pub previous: bool,
    /// The time in milliseconds after which an empty response is returned.
    pub wait_ms: u32,
}

/// A change to a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The revision of the change.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
    /// The new value; `None` if the key was deleted.
    pub now: Option<KeyValue>,
    /// The value before the change, if it was requested, existed and has not been compacted.
    pub previous: Option<KeyValue>,
}

/// The response to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// A session was opened.
    Session {
        /// The session id.
        id: u64,
    },
    /// The value was stored.
    Written {
        /// The revision of this write.
        revision: Revision,
        /// The previous value, if it was requested.
        previous: Option<KeyValue>,
    },
    /// Zero or more keys were deleted.
    Deleted {
        /// The revision of this write, or the store's revision if nothing was deleted.
        revision: Revision,
        /// The number of deleted keys.
        count: u64,
        /// The previous value, if it was requested.
        previous: Option<KeyValue>,
    },
    /// The precondition did not hold, and nothing changed.
    Refused {
        /// The store's revision when the precondition was evaluated.
        revision: Revision,
        /// The current value.
        current: Option<KeyValue>,
    },
    /// The result of reading one key.
    Value {
        /// The revision of the read.
        revision: Revision,
        /// The value; `None` if the key does not exist.
        found: Option<KeyValue>,
    },
    /// A page of a range.
    Page {
        /// The revision of the read. Request the next page at this revision.
        revision: Revision,
        /// The items, in the requested order.
        items: Vec<KeyValue>,
        /// Whether more keys follow the last item.
        more: bool,
    },
    /// The result of counting a range.
    Count {
        /// The revision of the read.
        revision: Revision,
        /// The number of keys.
        count: u64,
    },
    /// The response to an administrative request.
    Admin(AdminResponse),
    /// The result of a transaction.
    Transaction {
        /// The revision of its writes, or the store's revision if it wrote nothing.
        revision: Revision,
        /// The branch taken, and the responses to its operations.
        #[serde(deserialize_with = "crate::transaction::nested_result")]
        result: Nested<TransactionResult>,
    },
    /// A lease was granted.
    Lease {
        /// The lease id.
        lease: LeaseId,
        /// The TTL in milliseconds.
        ttl_ms: u64,
    },
    /// The history was compacted.
    Compacted {
        /// The oldest revision that can still be read.
        oldest: Revision,
    },
    /// The result of a watch.
    Changes {
        /// The revision up to which all changes have been returned. Use it as `after` in the next request.
        revision: Revision,
        /// The changes, sorted by revision. A revision is never split across responses.
        changes: Vec<Change>,
    },
}

/// A key with its value and metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created it.
    pub create_revision: Revision,
    /// The revision that last changed it.
    pub mod_revision: Revision,
    /// The number of puts since the key was created, starting at 1.
    pub version: u64,
    /// The lease that the key is attached to, or [`LeaseId::NONE`].
    pub lease: LeaseId,
}

/// The Raft role of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    /// A voter that follows the leader.
    Follower,
    /// A voter that checks whether it could win an election.
    PreCandidate,
    /// A voter that is standing for election.
    Candidate,
    /// The leader.
    Leader,
    /// A member without a vote.
    Learner,
    /// A member that does not vote until it has recovered the data that it lost.
    Quarantined,
    /// A node that has stopped after a failed write.
    Halted,
}

/// The state of a node's storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StorageState {
    /// The storage is healthy.
    Ok,
    /// A table is damaged.
    Damaged,
    /// The storage has been set aside.
    Quarantined,
    /// The disk is full, or the quota is exhausted.
    Full,
    /// The disk is not responding.
    Stalled,
}

/// A node's view of itself and the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node id.
    pub id: u64,
    /// The cluster's id, 32 hexadecimal digits.
    pub cluster_id: String,
    /// The release that the node runs.
    pub version: String,
    /// The Raft role.
    pub role: Role,
    /// Whether the node is a voter.
    pub voter: bool,
    /// The current term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<u64>,
    /// The store's revision on this node.
    pub revision: Revision,
    /// The last log index.
    pub last_index: u64,
    /// The commit index.
    pub commit_index: u64,
    /// The applied index.
    pub applied_index: u64,
    /// The hash over everything applied, 16 hexadecimal digits; equal on all nodes at equal indexes.
    pub state_hash: String,
    /// The state of the storage.
    pub storage: StorageState,
    /// Problems that need an operator's attention.
    pub alarms: Vec<String>,
    /// The number of elections that the node has started since it booted.
    pub elections: u64,
    /// The number of role changes since it booted.
    pub role_changes: u64,
    /// The number of inbound and outbound peer connection changes since it booted.
    pub connection_changes: u64,
    /// The number of client requests forwarded to the leader since it booted.
    pub forwarded: u64,
    /// The known members, including this node, sorted by id.
    pub members: Vec<MemberStatus>,
    /// The connections to peers, sorted by id.
    pub peers: Vec<PeerStatus>,
}

/// Information about a node in addition to its [`NodeStatus`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeDescription {
    /// The release that the node runs, such as `0.2.0`.
    pub release: String,
    /// The supported and active feature levels.
    pub levels: Levels,
    /// The milliseconds since the node became leader; 0 if it is not the leader, or its release does not report this.
    pub leads_for_ms: u64,
    /// Recommendations that do not indicate a fault. Each is a description, a colon, and the remedy.
    pub advice: Vec<String>,
    /// The names and values of settings that should be equal on all nodes.
    pub settings: Vec<(String, String)>,
    /// The node's clock in milliseconds since the Unix epoch; 0 if its release does not report this.
    pub unix_ms: u64,
    /// Whether the node has a TLS certificate.
    pub has_certificate: bool,
    /// The peers that are connected without TLS.
    pub plain_peers: Vec<u64>,
    /// The clients that are connected without TLS, or were within the last hour.
    pub plain_clients: Vec<String>,
    /// Whether the disk has more free space than the reserve. If so, [`StorageState::Full`] refers to the quota.
    pub has_disk_space: bool,
    /// Whether the node's data differs from another node's, and is not confirmed by a majority.
    pub is_diverged: bool,
    /// Whether the store holds an incomplete snapshot restore.
    pub is_restoring: bool,
    /// Whether peers cannot connect to the node at its registered address.
    pub is_misaddressed: bool,
    /// Advice for when the registered client address fails; set if the node listens on a different one.
    pub client_addr_hint: Option<String>,
    /// The etcd database that the node was founded on, if any.
    pub etcd_import: Option<crate::EtcdImport>,
    /// The ids and names of the members that have a name.
    pub member_names: Vec<(u64, String)>,
    /// The time of the state in the latest recorded backup, in milliseconds since the Unix epoch; 0 if there is none.
    pub backup_unix_ms: u64,
    /// The members that have made no progress for a while: this node if it cannot get a snapshot, and if it is the leader, the
    /// followers that do not respond or do not catch up.
    pub stuck_members: Vec<u64>,
    /// The CAs that the node and its clients depend on.
    pub tls: crate::TlsReport,
    /// The permissions that users have been denied within the last hour, and still lack.
    pub denials: Vec<crate::Denial>,
    /// The protection of the listeners.
    pub protection: crate::Protection,
    /// The members that have just told this node that a takeover has superseded them.
    pub superseded_members: Vec<u64>,
    /// The old and the new voters, while a change between them is unfinished.
    pub switching: Option<[Vec<u64>; 2]>,
    /// The setting `node.priority`.
    pub priority: u8,
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The node id.
    pub id: u64,
    /// The address for peers.
    pub peer_addr: String,
    /// The address for clients. Empty until a member that was added by its peer URL has started.
    pub client_addr: String,
    /// Whether the member is a voter.
    pub voter: bool,
}

/// A node's connection to a peer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The peer's id.
    pub id: u64,
    /// Whether the connection is established.
    pub connected: bool,
    /// The number of connects and disconnects since the node booted.
    pub changes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static [u8], end: Option<&'static [u8]>) -> KeyRange {
        KeyRange { start: start.into(), end: end.map(Bytes::from) }
    }

    #[test]
    fn prefix_ranges() {
        assert_eq!(KeyRange::prefix("a/"), range(b"a/", Some(b"a0")));
        assert_eq!(KeyRange::prefix(&b"a\xff"[..]), range(b"a\xff", Some(b"b")));
        assert_eq!(KeyRange::prefix(&b"\xff"[..]), range(b"\xff", None));
        assert_eq!(KeyRange::prefix(""), range(b"", None));
    }

    #[test]
    fn ranges_are_half_open() {
        let contains = [b"a", b"b", b"c", b"d"].map(|key| range(b"b", Some(b"d")).contains(key));
        assert_eq!(contains, [false, true, true, false]);
        assert!(range(b"b", None).contains(b"z") && !range(b"b", None).is_empty());
        assert!(range(b"b", Some(b"b")).is_empty() && range(b"b", Some(b"a")).is_empty());
    }

    #[test]
    fn single_key_ranges() {
        assert_eq!(range(b"a", Some(b"a\0")).single_key(), Some(&Bytes::from("a")));
        for other in [range(b"a", None), range(b"a", Some(b"b\0")), range(b"", Some(b"\0"))] {
            assert_eq!(other.single_key(), None, "{other:?}");
        }
    }
}
