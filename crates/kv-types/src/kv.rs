//! The client service and its wire types: what a client may ask a node, and what it is told.
//!
//! Calls on one connection are batched by the client: [`Kv::execute`] carries many requests, each
//! with its own time limit, and answers them in the same order. The order of enum variants and of
//! fields is the wire format (see `PROTOCOL.md`); golden bytes in `tests/golden.rs` hold it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    AccessChange, AdminRequest, AdminResponse, Growing, Import, Levels, Nested, OrderedTransaction,
    Transaction, TransactionResult,
};

/// The largest frame on a client port unless a configured request needs more, in bytes.
pub const CLIENT_FRAME_BYTES: usize = 32 * 1024 * 1024;

/// A request and how long its caller will still wait.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimedRequest {
    /// Remaining time in milliseconds; the server drops work past it.
    pub timeout_ms: u32,
    /// What is asked.
    pub request: Request,
}

/// What a client may ask.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Change something.
    Write(WriteRequest),
    /// Read one key.
    Get(GetRequest),
    /// Read, or count, the keys of a range.
    Range(RangeRequest),
    /// Ask about the cluster itself, or change it.
    Admin(AdminRequest),
    /// What has changed? Waits for something.
    Watch(WatchRequest),
}

/// A write, with the tag that makes a retry harmless.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriteRequest {
    /// Which write of which session this is; `None` only for [`WriteOperation::RegisterSession`]
    /// and for callers that accept that a retry may apply twice.
    pub tag: Option<SessionTag>,
    /// What to change.
    pub operation: WriteOperation,
}

/// Names one write of one client session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SessionTag {
    /// The session, as given by [`WriteOperation::RegisterSession`].
    pub session: u64,
    /// The write's number within the session, from 1.
    pub sequence: u64,
    /// The client has the answers of all writes below this number; the server may forget them.
    pub lowest_unacknowledged: u64,
}

/// A change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteOperation {
    /// Opens a session; answered with [`Response::Session`].
    RegisterSession,
    /// Stores a value.
    Put {
        /// The key, 1 to 4,096 bytes.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// Store only if this holds.
        condition: Condition,
        /// Answer with what was there before.
        return_previous: bool,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Bytes,
        /// Remove only if this holds.
        condition: Condition,
        /// Answer with what was there before.
        return_previous: bool,
    },
    /// Removes every key of a range, in one revision.
    DeleteRange {
        /// The range.
        range: KeyRange,
    },
    /// Compares, and then does one thing or another; answered with [`Response::Transaction`].
    Transaction(Transaction),
    /// Begins a lease; answered with [`Response::Lease`].
    GrantLease {
        /// How long it lives without being kept alive, in milliseconds.
        ttl_ms: u64,
    },
    /// Ends a lease and removes its keys, in one revision; answered with [`Response::Deleted`].
    RevokeLease {
        /// The lease.
        lease: u64,
    },
    /// Lets go of history: older revisions can no longer be read.
    Compact {
        /// The oldest revision that can still be read.
        revision: u64,
    },
    /// Moves a store without keys to a later revision, and lets go of everything before it, for what was in another
    /// store; answered with [`Response::Written`].
    RaiseRevision {
        /// The store's revision from now on; refused if it is not above the present one, or there are keys.
        revision: u64,
    },
    /// Stores a value, a lease, or both, and keeps the rest of what the key has; answered as a put.
    Update(Growing<Update>),
    /// Changes users and roles; answered with [`Response::Written`] and the store's revision, which stays.
    Access(AccessChange),
    /// As [`WriteOperation::Transaction`], but each operation sees what those before it have done. Refused if one needs the
    /// value of a key that does not exist.
    Ordered(OrderedTransaction),
    /// Begins a lease with an id that the client has chosen; refused if there is one.
    GrantLeaseAs {
        /// Its id, not 0.
        lease: u64,
        /// How long it lives without being kept alive, in milliseconds.
        ttl_ms: u64,
    },
    /// Takes over changes of another store; answered with [`Response::Written`].
    Import(Import),
}

/// A put that can keep a part of what the key has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Update {
    /// The key.
    pub key: Bytes,
    /// The value, unless it is kept.
    pub value: Bytes,
    /// Store only if this holds.
    pub condition: Condition,
    /// Answer with what was there before.
    pub return_previous: bool,
    /// The lease the key is attached to from then on, unless it is kept; 0 for none.
    pub lease: u64,
    /// The key keeps its value. Refused if it does not exist.
    pub keep_value: bool,
    /// The key keeps its lease; a new key has none.
    pub keep_lease: bool,
}

/// What must hold for a conditional write; otherwise it is answered with [`Response::Refused`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Condition {
    /// Nothing.
    #[default]
    Always,
    /// The key must not exist.
    Absent,
    /// The key must hold exactly these bytes.
    Value(Bytes),
    /// The key's `mod_revision` must be this.
    Revision(u64),
}

/// Keys from `start` up to, not including, `end`, in bytewise order.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct KeyRange {
    /// First key; empty means from the beginning.
    pub start: Bytes,
    /// Past the last key; `None` means to the end.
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

/// How fresh a read must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Consistency {
    /// Sees every write that was acknowledged before the read began.
    Linearizable,
    /// Sees at least this revision.
    AtLeast(u64),
    /// Whatever this node has applied.
    Stale {
        /// Refuse if the node has not heard from a leader for longer than this, in milliseconds.
        max_age_ms: Option<u64>,
    },
}

/// Read one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GetRequest {
    /// The key.
    pub key: Bytes,
    /// As of this revision; `None` for the newest.
    pub revision: Option<u64>,
    /// How fresh.
    pub consistency: Consistency,
}

/// What a range read returns of each key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Projection {
    /// Everything.
    KeyValues,
    /// Everything but the values, which are empty.
    KeysOnly,
    /// Nothing but the number of keys.
    Count,
}

/// Read a page of a range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeRequest {
    /// Which keys.
    pub range: KeyRange,
    /// At most this many; a page also ends at the byte limit of a page.
    pub limit: Option<u64>,
    /// From the last key to the first.
    pub reverse: bool,
    /// What of each key.
    pub projection: Projection,
    /// As of this revision; `None` for the newest.
    pub revision: Option<u64>,
    /// How fresh.
    pub consistency: Consistency,
}

/// Ask for the changes of keys after a revision. Whoever asks remembers how far it is: a node keeps nothing between two
/// questions, so that any node can answer the next one.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct WatchRequest {
    /// Which keys; they may overlap.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub ranges: Vec<KeyRange>,
    /// Everything up to this revision is known.
    pub after: u64,
    /// Tell also what each key held before.
    pub previous: bool,
    /// Answer without a change when there was none for so long, in milliseconds.
    pub wait_ms: u32,
}

/// A change of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The revision that made it.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// What it holds since; `None` if it was removed.
    pub now: Option<KeyValue>,
    /// The value before the change, if it was requested, existed and has not been compacted.
    pub previous: Option<KeyValue>,
}

/// The answer to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// A session is open.
    Session {
        /// Its id.
        id: u64,
    },
    /// The value is stored.
    Written {
        /// The revision of this write.
        revision: u64,
        /// What was there before, if asked for.
        previous: Option<KeyValue>,
    },
    /// Keys were removed, possibly none.
    Deleted {
        /// The revision of this write; if nothing was removed, the store's revision.
        revision: u64,
        /// How many keys.
        count: u64,
        /// What was there before, if asked for.
        previous: Option<KeyValue>,
    },
    /// The condition did not hold; nothing happened.
    Refused {
        /// The store's revision when it was evaluated.
        revision: u64,
        /// What the key holds.
        current: Option<KeyValue>,
    },
    /// One key, or its absence.
    Value {
        /// The store's revision the read was made at.
        revision: u64,
        /// What the key holds.
        found: Option<KeyValue>,
    },
    /// A page of a range.
    Page {
        /// The store's revision the page was read at; ask for the next page as of this one.
        revision: u64,
        /// The items, in the order asked for.
        items: Vec<KeyValue>,
        /// Whether more keys follow the last item.
        more: bool,
    },
    /// A number of keys.
    Count {
        /// The store's revision the count was made at.
        revision: u64,
        /// How many.
        count: u64,
    },
    /// About the cluster itself.
    Admin(AdminResponse),
    /// What became of a transaction.
    Transaction {
        /// The revision of its writes; if it wrote nothing, the store's revision.
        revision: u64,
        /// Whether its comparisons held, and the answers.
        #[serde(deserialize_with = "crate::transaction::nested_result")]
        result: Nested<TransactionResult>,
    },
    /// A lease has begun.
    Lease {
        /// Its id.
        lease: u64,
        /// How long it lives without being kept alive, in milliseconds.
        ttl_ms: u64,
    },
    /// History was let go of.
    Compacted {
        /// The oldest revision that can still be read.
        oldest: u64,
    },
    /// What has changed.
    Changes {
        /// Everything up to this revision is in this answer or an earlier one: ask again after it.
        revision: u64,
        /// By rising revision; all of one revision are in the same answer.
        changes: Vec<Change>,
    },
}

/// A key with its value and its history in numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created it.
    pub create_revision: u64,
    /// The revision that last changed it.
    pub mod_revision: u64,
    /// 1 at creation, one more at each change.
    pub version: u64,
    /// The lease it hangs on; 0 for none.
    pub lease: u64,
}

/// The role of a node, as status shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    /// Follows, votes.
    Follower,
    /// Asks whether an election would succeed.
    PreCandidate,
    /// Runs in an election.
    Candidate,
    /// Leads.
    Leader,
    /// Follows without a vote.
    Learner,
    /// Follows without a vote until it has again what it lost.
    Quarantined,
    /// Has stopped after a failed write.
    Halted,
}

/// The state of a node's storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StorageState {
    /// Works.
    Ok,
    /// A table is damaged.
    Damaged,
    /// Set aside.
    Quarantined,
    /// No space.
    Full,
    /// The disk does not answer.
    Stalled,
}

/// What a node knows of itself and the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its id.
    pub id: u64,
    /// The cluster's id, 32 hexadecimal digits.
    pub cluster_id: String,
    /// The program's version.
    pub version: String,
    /// Its role.
    pub role: Role,
    /// Whether it is a voter.
    pub voter: bool,
    /// Its term.
    pub term: u64,
    /// The leader it knows of.
    pub leader: Option<u64>,
    /// The store's revision here.
    pub revision: u64,
    /// The last index of its log.
    pub last_index: u64,
    /// Its commit index.
    pub commit_index: u64,
    /// Its applied index.
    pub applied_index: u64,
    /// The hash over everything applied, 16 hexadecimal digits; equal on all nodes at equal indexes.
    pub state_hash: String,
    /// Its storage.
    pub storage: StorageState,
    /// What an operator should look at.
    pub alarms: Vec<String>,
    /// Elections this node began since it started.
    pub elections: u64,
    /// Changes of its role since it started.
    pub role_changes: u64,
    /// Changes of its connections to peers, either way, since it started.
    pub connection_changes: u64,
    /// Client requests it handed to the leader since it started.
    pub forwarded: u64,
    /// The members it knows of, itself included, by id.
    pub members: Vec<MemberStatus>,
    /// Its connections to its peers, by id.
    pub peers: Vec<PeerStatus>,
}

/// What a node says of itself beside its [`NodeStatus`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeDescription {
    /// The release of its program, as `0.2.0`.
    pub release: String,
    /// The levels it can apply, and the one in force where it stands in the log.
    pub levels: Levels,
    /// For how many milliseconds it has led without a break; 0 if it does not lead, or its release does not say.
    pub leads_for_ms: u64,
    /// What could be better about it, though nothing is wrong: sentences that say after a colon what to do.
    pub advice: Vec<String>,
    /// Settings that should be the same on all nodes: name and value.
    pub settings: Vec<(String, String)>,
    /// Its time of day, in milliseconds since 1970; 0 if its release does not say.
    pub unix_ms: u64,
    /// Whether it has a certificate.
    pub has_certificate: bool,
    /// Nodes whose connections to it are not encrypted.
    pub plain_peers: Vec<u64>,
    /// The same of clients, also of those that have left within the last hour.
    pub plain_clients: Vec<String>,
    /// Whether its disk has more free space than the reserve. If so, [`StorageState::Full`] refers to the quota.
    pub has_disk_space: bool,
    /// Whether its data differs from another node's, and is not confirmed by a majority.
    pub is_diverged: bool,
    /// Whether its store holds an incomplete snapshot restore.
    pub is_restoring: bool,
    /// Whether its peers cannot connect to it at its registered address.
    pub is_misaddressed: bool,
    /// Advice for the case that its registered client address fails; set if it listens on a different one.
    pub client_addr_hint: Option<String>,
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its id.
    pub id: u64,
    /// Where its peers reach it.
    pub peer_addr: String,
    /// Where clients reach it.
    pub client_addr: String,
    /// Whether it is a voter.
    pub voter: bool,
}

/// A node's connection to a peer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The peer's id.
    pub id: u64,
    /// Whether the connection stands.
    pub connected: bool,
    /// How often that changed since the node started.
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
