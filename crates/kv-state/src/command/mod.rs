//! The commands in the log, and their encoding.
//!
//! A command is encoded once, by the node that receives the request. Forwarding, the logs and the applier all see the same
//! bytes. The leader prefixes the cluster time; term, index and length are in the entry's header (`raft_core::codec`).
//!
//! ```text
//! entry body    cluster time in ms u64 | command
//! command       version u8 | kind u8 | session u64 | sequence u64 | lowest unacknowledged u64 | body
//! kind          1 register session   2 put   3 delete   4 delete range   5 tick        version 1
//!               6 transaction   7 grant lease   8 revoke lease   9 end leases   10 compact        version 2
//!               11 raise revision                                                              version 3
//!               12 raise level   13 update   14 extend leases                                  version 4
//!               15 access   16 signed   17 check   18 ordered   19 grant lease as   20 import  version 5
//!               23 scan rows   24 access, for changes that need level 4   26 origin            version 6
//!               27 update with a compressed value   28 set clock   29 record backup             version 6
//!               33 backup   34 access, for changes that need level 5                           version 7
//!               35 limits                                                                       version 8
//!               36 annex                                                                        version 9
//! put           condition | key | value
//! delete        condition | key
//! delete range  start | has end u8 (0, 1) | [end]
//! condition     form u8: 0 always   1 absent   2 value: bytes   3 revision: Revision
//! grant lease   milliseconds u64
//! grant lease as    lease u64 | milliseconds u64
//! revoke lease  lease u64
//! end leases, extend leases  count u32 | lease u64 …
//! compact, raise revision    revision u64
//! set clock, record backup   Unix time in ms u64
//! raise level   level u16 | the first release that supports it
//! update        keeps value u8 | keeps lease u8 | lease u64 | condition | key | value
//! transaction   see `transaction_codec`
//! access, ordered, import, backup    an `AccessChange`, `OrderedTransaction`, `Import` or `BackupChange`, encoded as on the wire
//! limits        a `LimitChange`, encoded as on the wire
//! check         node u64 | log index u64 | state hash u64
//! scan rows     node u64 | start
//! annex         version u8 | 36 u8 | length u32 | an `Annex`, encoded as on the wire | a plain command
//! signed        version u8 | 16 u8 | user u32 | epoch u64 | a plain or annexed command; from version 6, 32 instead of 16 selects etcd's rules
//! origin        version u8 | 26 u8 | node u64 | length u8 | protocol | length u8 | address | a signed, annexed or plain command
//! key, value, start, end, bytes    length u32 | that many bytes
//! ```
//!
//! Integers are little-endian, and trailing bytes are an error. Without a session, all three numbers of the tag are 0.
//! Versions, kinds and forms never change their meaning. A node stops when it has to apply an unknown version, because
//! skipping the command would make it diverge.

pub(crate) mod access_change;
mod annex;
mod checks;
mod classify;
mod envelope;
mod fields;
pub(crate) mod first_key;
pub(crate) mod growth;
mod limits;
mod release;
pub(crate) mod transaction_codec;
pub(crate) mod txn_view;
mod validate;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kv_types::{
    AccessChange, BackupChange, Condition, Import, KeyRange, LeaseId, OrderedTransaction, Revision,
    SessionTag, Transaction, Update, WriteOperation, WriteRequest, shared_bytes::sharing,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    command::{
        fields::{
            condition_len, get_bytes, get_condition, get_flag, get_leases, get_range, get_u64,
            put_bytes, put_condition, put_len, put_range,
        },
        transaction_codec::{get_transaction, put_transaction},
    },
    compressed,
    level::{Level, level_of},
    user::Author,
};

pub(crate) use self::annex::annex_of;
pub use self::annex::{Annex, creates_leases, with_annex};
pub(crate) use self::checks::row_scan_of;
pub use self::checks::{RowScan, StateCheck, check_state, scan_rows};
pub(crate) use self::classify::is_transaction;
pub use self::classify::stamp_of;
pub use self::classify::{
    changes_leases, data_write_id, is_retry_safe, is_tick, may_delete_ranges, version_of_body,
    writer_of,
};
pub use self::envelope::{Origin, set_tag, sign, sign_under, signer_of, with_origin};
pub(crate) use self::envelope::{origin_of, rules_of};
pub(crate) use self::limits::{LimitCommand, decode_limits};
pub use self::limits::{change_limits, changes_limits, written_bytes};
pub use self::release::Release;
pub use self::validate::validate;

/// The newest command version that this release applies.
pub const COMMAND_VERSION: u8 = 9;

/// The highest revision that a store can be raised to. JSON represents integers up to 2^53 exactly, and the remainder
/// lasts for centuries of writes.
pub const REVISION_RAISED_MAX: Revision = Revision((1 << 53) - (1 << 50));

/// The size of the timestamp that precedes the command in an entry's body.
pub const STAMP_BYTES: usize = 8;

const HEADER_BYTES: usize = 1 + 1 + TAG_BYTES;
/// The size of a [`SessionTag`].
const TAG_BYTES: usize = 8 + 8 + 8;

const KIND_REGISTER: u8 = 1;
const KIND_PUT: u8 = 2;
const KIND_DELETE: u8 = 3;
const KIND_DELETE_RANGE: u8 = 4;
const KIND_TICK: u8 = 5;
const KIND_TRANSACTION: u8 = 6;
const KIND_GRANT_LEASE: u8 = 7;
const KIND_REVOKE_LEASE: u8 = 8;
const KIND_END_LEASES: u8 = 9;
const KIND_COMPACT: u8 = 10;
const KIND_RAISE_REVISION: u8 = 11;
const KIND_RAISE_LEVEL: u8 = 12;
const KIND_UPDATE: u8 = 13;
const KIND_EXTEND_LEASES: u8 = 14;
const KIND_ACCESS: u8 = 15;
const KIND_SIGNED: u8 = 16;
const KIND_SIGNED_ETCD: u8 = 32;
const KIND_CHECK: u8 = 17;
const KIND_ORDERED: u8 = 18;
const KIND_GRANT_LEASE_AS: u8 = 19;
const KIND_IMPORT: u8 = 20;
const KIND_SCAN_ROWS: u8 = 23;
const KIND_ACCESS_V6: u8 = 24;
/// Reserved for `DiskReport`, which is forwarded like a command but never logged.
pub const KIND_DISK_REPORT: u8 = 25;
const KIND_ORIGIN: u8 = 26;
const KIND_COMPRESSED_UPDATE: u8 = 27;
const KIND_SET_CLOCK: u8 = 28;
const KIND_RECORD_BACKUP: u8 = 29;
const KIND_BACKUP: u8 = 33;
const KIND_ACCESS_V7: u8 = 34;
const KIND_LIMITS: u8 = 35;
const KIND_ANNEX: u8 = 36;

/// A decoded command. Keys and values may share memory with its log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Command {
    /// The user who issued it, if the cluster has users.
    pub author: Option<Author>,
    /// The session and sequence number that deduplicate retries.
    pub tag: Option<SessionTag>,
    /// The operation.
    pub operation: Operation,
}

/// The operation of a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Opens a session; its id is the entry's log index.
    RegisterSession,
    /// Stores a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The precondition.
        condition: Condition,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: Bytes,
        /// The precondition.
        condition: Condition,
    },
    /// Deletes all keys in a range.
    DeleteRange {
        /// The range.
        range: KeyRange,
    },
    /// Advances cluster time, which expires idle sessions.
    Tick,
    /// Executes one of two lists of operations, depending on comparisons.
    Transaction(Transaction),
    /// Grants a lease whose id is the entry's log index.
    GrantLease {
        /// The TTL in milliseconds.
        ttl_ms: u64,
    },
    /// Revokes a lease and deletes its keys.
    RevokeLease {
        /// The lease id.
        lease: LeaseId,
    },
    /// Expires leases and deletes their keys. Only the leader issues it.
    EndLeases {
        /// The lease ids.
        leases: Vec<LeaseId>,
    },
    /// Extends the [bounds](crate::lease) of leases that are being renewed. Only the leader issues it.
    ExtendLeases {
        /// The lease ids.
        leases: Vec<LeaseId>,
    },
    /// Discards the history before a revision.
    Compact {
        /// The oldest revision to keep.
        revision: Revision,
    },
    /// Raises the revision of an empty store, and compacts everything before it.
    RaiseRevision {
        /// The new revision, which must be above the current one.
        revision: Revision,
    },
    /// Raises the feature level, from the next entry on.
    RaiseLevel {
        /// The new level, one above the current one.
        level: u16,
        /// The first release that supports the level.
        release: String,
    },
    /// Stores a value, a lease, or both. `return_previous` is not encoded.
    Update(Update),
    /// Changes users and roles.
    Access(AccessChange),
    /// Reports a node's hash for the divergence check, and changes nothing.
    Check(StateCheck),
    /// Executes a transaction whose operations see the writes of earlier ones.
    Ordered(OrderedTransaction),
    /// Grants a lease with an id that the client has chosen.
    GrantLeaseAs {
        /// The lease id.
        lease: LeaseId,
        /// The TTL in milliseconds.
        ttl_ms: u64,
    },
    /// Imports changes from another store.
    Import(Import),
    /// Makes every node hash a slice of its rows, and changes nothing.
    ScanRows(RowScan),
    /// Relates cluster time to the leader's wall clock. Only the leader issues it.
    SetClock {
        /// The wall clock at the cluster time of this entry, in milliseconds since the Unix epoch.
        unix_ms: u64,
    },
    /// Records that a backup exists.
    RecordBackup {
        /// The time of the state that the backup holds, in milliseconds since the Unix epoch.
        unix_ms: u64,
    },
    /// Changes the backups on record, or starts an incarnation.
    Backup(BackupChange),
}

/// An error from decoding or validating a command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandError {
    /// A newer release wrote the command.
    #[error(
        "a command of version {found}, this program applies up to {supported}: start the newer program"
    )]
    UnknownVersion {
        /// The version of the command.
        found: u8,
        /// The newest version that this release applies.
        supported: u8,
    },
    /// A field is truncated or has an invalid value.
    #[error("a command with a malformed {field}")]
    Malformed {
        /// The name of the field, and possibly the rule that it violates.
        field: &'static str,
    },
}

impl Operation {
    /// Returns the key and the condition of an operation on exactly one key.
    #[inline]
    pub const fn on_one_key(&self) -> Option<(&Bytes, &Condition)> {
        match self {
            Self::Put { key, condition, .. }
            | Self::Delete { key, condition }
            | Self::Update(Update { key, condition, .. }) => Some((key, condition)),
            Self::RegisterSession
            | Self::DeleteRange { .. }
            | Self::Tick
            | Self::Transaction(_)
            | Self::GrantLease { .. }
            | Self::RevokeLease { .. }
            | Self::EndLeases { .. }
            | Self::ExtendLeases { .. }
            | Self::Compact { .. }
            | Self::RaiseRevision { .. }
            | Self::RaiseLevel { .. }
            | Self::Access(_)
            | Self::Check(_)
            | Self::ScanRows(_)
            | Self::SetClock { .. }
            | Self::RecordBackup { .. }
            | Self::Backup(_)
            | Self::Ordered(_)
            | Self::GrantLeaseAs { .. }
            | Self::Import(_) => None,
        }
    }
}

/// Encodes a request as a command.
///
/// Check the limits first, with [`validation::check`](crate::validation::check). The `return_previous` flag
/// of a single write is not encoded: see [`returns_previous`].
#[must_use]
pub fn encode(request: &WriteRequest) -> Bytes {
    match &request.operation {
        WriteOperation::RegisterSession => header(KIND_REGISTER, request.tag, 0).freeze(),
        WriteOperation::Put { key, value, condition, .. } => {
            let size = condition_len(condition) + 8 + key.len() + value.len();
            let mut out = header(KIND_PUT, request.tag, size);
            put_condition(&mut out, condition);
            put_bytes(&mut out, key);
            put_bytes(&mut out, value);
            out.freeze()
        }
        WriteOperation::Delete { key, condition, .. } => {
            let size = condition_len(condition) + 4 + key.len();
            let mut out = header(KIND_DELETE, request.tag, size);
            put_condition(&mut out, condition);
            put_bytes(&mut out, key);
            out.freeze()
        }
        WriteOperation::DeleteRange { range } => {
            let size = 9 + range.start.len() + range.end.as_ref().map_or(0, Bytes::len);
            let mut out = header(KIND_DELETE_RANGE, request.tag, size);
            put_range(&mut out, range);
            out.freeze()
        }
        WriteOperation::Transaction(transaction) => {
            let mut out = header(KIND_TRANSACTION, request.tag, 0);
            put_transaction(&mut out, transaction);
            out.freeze()
        }
        WriteOperation::GrantLease { ttl_ms } => number(KIND_GRANT_LEASE, request.tag, *ttl_ms),
        WriteOperation::RevokeLease { lease } => number(KIND_REVOKE_LEASE, request.tag, lease.0),
        WriteOperation::Compact { revision } => number(KIND_COMPACT, request.tag, revision.0),
        WriteOperation::RaiseRevision { revision } => {
            number(KIND_RAISE_REVISION, request.tag, revision.0)
        }
        WriteOperation::Update(update) => {
            encode_update(KIND_UPDATE, request.tag, update, &update.value)
        }
        WriteOperation::Access(change) => {
            let kind = match level_of(change).get() {
                ..=3 => KIND_ACCESS,
                4 => KIND_ACCESS_V6,
                _ => KIND_ACCESS_V7,
            };
            encode_wire(kind, request.tag, change)
        }
        WriteOperation::Ordered(transaction) => encode_wire(KIND_ORDERED, request.tag, transaction),
        WriteOperation::GrantLeaseAs { lease, ttl_ms } => {
            let mut out = header(KIND_GRANT_LEASE_AS, request.tag, 16);
            out.put_u64_le(lease.0);
            out.put_u64_le(*ttl_ms);
            out.freeze()
        }
        WriteOperation::Import(import) => encode_wire(KIND_IMPORT, request.tag, import),
    }
}

/// Like [`encode`], but compresses the value of a single put if that is worthwhile. Requires feature level 4.
#[must_use]
pub fn encode_compressed(request: &WriteRequest) -> Bytes {
    encode_compressed_by(request, compressed::compress_if_worthwhile)
}

pub(crate) fn encode_compressed_by(
    request: &WriteRequest,
    compress: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> Bytes {
    if let WriteOperation::Put { key, value, condition, .. } = &request.operation
        && let Some(value) = compress(value)
    {
        let update = Update { key: key.clone(), condition: condition.clone(), ..Update::default() };
        encode_update(KIND_COMPRESSED_UPDATE, request.tag, &update, &value)
    } else if let WriteOperation::Update(update) = &request.operation
        && let Some(value) = compress(&update.value)
    {
        encode_update(KIND_COMPRESSED_UPDATE, request.tag, update, &value)
    } else {
        encode(request)
    }
}

fn encode_update(kind: u8, tag: Option<SessionTag>, update: &Update, value: &[u8]) -> Bytes {
    let size = 18 + condition_len(&update.condition) + update.key.len() + value.len();
    let mut out = header(kind, tag, size);
    out.put_u8(u8::from(update.keep_value));
    out.put_u8(u8::from(update.keep_lease));
    out.put_u64_le(update.lease.0);
    put_condition(&mut out, &update.condition);
    put_bytes(&mut out, &update.key);
    put_bytes(&mut out, value);
    out.freeze()
}

fn encode_wire(kind: u8, tag: Option<SessionTag>, body: &impl Serialize) -> Bytes {
    let length = kv_types::encoded_len(body);
    let mut out = header(kind, tag, length);
    put_wire(&mut out, length, body);
    out.freeze()
}

/// Appends the encoding of `body`, which takes `length` bytes.
fn put_wire(out: &mut BytesMut, length: usize, body: &impl Serialize) {
    let start = out.len();
    out.resize(start + length, 0);
    postcard::to_slice(body, &mut out[start..]).expect("serializing plain data cannot fail");
}

fn decode_wire<T: DeserializeOwned>(
    input: &mut Bytes,
    field: &'static str,
) -> Result<T, CommandError> {
    let read = sharing(input, || postcard::take_from_bytes(input));
    let (body, rest) = read.map_err(|_malformed| CommandError::Malformed { field })?;
    let length = input.len() - rest.len();
    input.advance(length);
    Ok(body)
}

/// Encodes the leader's automatic compaction.
#[must_use]
pub fn compact(revision: Revision) -> Bytes {
    number(KIND_COMPACT, None, revision.0)
}

/// Encodes an [`Operation::SetClock`].
#[must_use]
pub fn set_clock(unix_ms: u64) -> Bytes {
    number(KIND_SET_CLOCK, None, unix_ms)
}

/// Encodes an [`Operation::RecordBackup`].
#[must_use]
pub fn record_backup(unix_ms: u64) -> Bytes {
    number(KIND_RECORD_BACKUP, None, unix_ms)
}

/// Encodes an [`Operation::Backup`].
#[must_use]
pub fn change_backups(change: &BackupChange) -> Bytes {
    encode_wire(KIND_BACKUP, None, change)
}

/// Encodes an [`Operation::RaiseLevel`].
#[must_use]
pub fn raise_level(level: Level) -> Bytes {
    let release = level.release();
    let mut out = header(KIND_RAISE_LEVEL, None, 6 + release.len());
    out.put_u16_le(level.get());
    put_bytes(&mut out, release.as_bytes());
    out.freeze()
}

/// Encodes an [`Operation::EndLeases`].
#[must_use]
pub fn end_leases(leases: &[LeaseId]) -> Bytes {
    numbers(KIND_END_LEASES, leases)
}

/// Encodes an [`Operation::ExtendLeases`].
#[must_use]
pub fn extend_leases(leases: &[LeaseId]) -> Bytes {
    numbers(KIND_EXTEND_LEASES, leases)
}

fn numbers(kind: u8, leases: &[LeaseId]) -> Bytes {
    let mut out = header(kind, None, 4 + 8 * leases.len());
    put_len(&mut out, leases.len());
    for lease in leases {
        out.put_u64_le(lease.0);
    }
    out.freeze()
}

/// Returns whether the response to a request must include the previous value.
#[must_use]
#[inline]
pub const fn returns_previous(request: &WriteRequest) -> bool {
    match &request.operation {
        WriteOperation::Put { return_previous, .. }
        | WriteOperation::Delete { return_previous, .. } => *return_previous,
        WriteOperation::Update(update) => update.0.return_previous,
        // A transaction encodes this flag for each of its operations.
        WriteOperation::RegisterSession
        | WriteOperation::DeleteRange { .. }
        | WriteOperation::Transaction(_)
        | WriteOperation::GrantLease { .. }
        | WriteOperation::RevokeLease { .. }
        | WriteOperation::Compact { .. }
        | WriteOperation::RaiseRevision { .. }
        | WriteOperation::Access(_)
        | WriteOperation::Ordered(_)
        | WriteOperation::GrantLeaseAs { .. }
        | WriteOperation::Import(_) => false,
    }
}

/// Encodes an [`Operation::Tick`].
#[must_use]
pub fn tick() -> Bytes {
    header(KIND_TICK, None, 0).freeze()
}

/// Returns an entry's body: the timestamp and the command.
#[must_use]
pub fn stamped(cluster_time_ms: u64, command: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(STAMP_BYTES + command.len());
    stamp_into(cluster_time_ms, command, &mut body);
    body.freeze()
}

/// Like [`stamped`], but appends the body to `out`.
#[inline]
pub fn stamp_into(cluster_time_ms: u64, command: &[u8], out: &mut BytesMut) {
    out.put_u64_le(cluster_time_ms);
    out.put_slice(command);
}

/// Decodes an entry's body into the timestamp and the command.
///
/// # Errors
/// The body is malformed, or has an unknown version.
pub fn decode_stamped(body: Bytes) -> Result<(u64, Command), CommandError> {
    decode_entry(body).map(|(stamp, command, _compressed)| (stamp, command))
}

/// Like [`decode_stamped`], and also returns the compressed form of the value, if the command has one.
pub(crate) fn decode_entry(mut body: Bytes) -> Result<(u64, Command, Option<Bytes>), CommandError> {
    let stamp = get_u64(&mut body, "cluster time")?;
    let (command, compressed) = decode_parts(body)?;
    Ok((stamp, command, compressed))
}

/// Decodes a command. Its [`Origin`] and its `Annex`, if any, are skipped.
///
/// # Errors
/// The command is malformed, has an unknown version, or changes limits, for which there is no [`Operation`].
pub fn decode(bytes: Bytes) -> Result<Command, CommandError> {
    decode_parts(bytes).map(|(command, _compressed)| command)
}

fn decode_parts(mut bytes: Bytes) -> Result<(Command, Option<Bytes>), CommandError> {
    let (input, mut compressed) = (&mut bytes, None);
    let (author, kind) = envelope::open(input)?;
    let session = get_u64(input, "session")?;
    let sequence = get_u64(input, "sequence")?;
    let lowest_unacknowledged = get_u64(input, "lowest unacknowledged sequence")?;
    let tag = match (session, sequence, lowest_unacknowledged) {
        (0, 0, 0) => None,
        (0, _, _) | (_, 0, _) => return Err(CommandError::Malformed { field: "session tag" }),
        _ => Some(SessionTag { session, sequence, lowest_unacknowledged }),
    };
    let operation = match kind {
        KIND_REGISTER if tag.is_none() => Operation::RegisterSession,
        KIND_TICK if tag.is_none() => Operation::Tick,
        KIND_REGISTER | KIND_TICK => return Err(CommandError::Malformed { field: "session tag" }),
        KIND_PUT => {
            let condition = get_condition(input)?;
            let key = get_bytes(input, "key")?;
            let value = get_bytes(input, "value")?;
            Operation::Put { key, value, condition }
        }
        KIND_DELETE => {
            let condition = get_condition(input)?;
            Operation::Delete { key: get_bytes(input, "key")?, condition }
        }
        KIND_DELETE_RANGE => Operation::DeleteRange { range: get_range(input)? },
        KIND_TRANSACTION => Operation::Transaction(get_transaction(input)?),
        KIND_GRANT_LEASE => Operation::GrantLease { ttl_ms: get_u64(input, "lease")? },
        KIND_REVOKE_LEASE => Operation::RevokeLease { lease: LeaseId(get_u64(input, "lease")?) },
        KIND_COMPACT => Operation::Compact { revision: Revision(get_u64(input, "revision")?) },
        KIND_RAISE_REVISION => {
            Operation::RaiseRevision { revision: Revision(get_u64(input, "revision")?) }
        }
        KIND_RAISE_LEVEL if tag.is_none() => {
            let level = input
                .try_get_u16_le()
                .map_err(|_short| CommandError::Malformed { field: "level" })?;
            let release = get_bytes(input, "release")?;
            let release = String::from_utf8(release.into())
                .map_err(|_not_text| CommandError::Malformed { field: "release" })?;
            Operation::RaiseLevel { level, release }
        }
        KIND_UPDATE | KIND_COMPRESSED_UPDATE => {
            let (keep_value, keep_lease) = (get_flag(input)?, get_flag(input)?);
            Operation::Update(Update {
                keep_value,
                keep_lease,
                lease: LeaseId(get_u64(input, "lease")?),
                condition: get_condition(input)?,
                key: get_bytes(input, "key")?,
                value: match (kind, get_bytes(input, "value")?) {
                    (KIND_UPDATE, value) => value,
                    (_, value) => compressed::decompress(compressed.insert(value))
                        .ok_or(CommandError::Malformed { field: "compressed value" })?,
                },
                return_previous: false,
            })
        }
        KIND_END_LEASES if tag.is_none() => Operation::EndLeases { leases: get_leases(input)? },
        KIND_EXTEND_LEASES if tag.is_none() => {
            Operation::ExtendLeases { leases: get_leases(input)? }
        }
        KIND_CHECK if tag.is_none() => Operation::Check(StateCheck::decode(input)?),
        KIND_SCAN_ROWS if tag.is_none() => Operation::ScanRows(RowScan::decode(input)?),
        KIND_SET_CLOCK if tag.is_none() => Operation::SetClock { unix_ms: get_u64(input, "time")? },
        KIND_RECORD_BACKUP => Operation::RecordBackup { unix_ms: get_u64(input, "time")? },
        KIND_BACKUP => Operation::Backup(decode_wire(input, "change of backups")?),
        KIND_ACCESS | KIND_ACCESS_V6 | KIND_ACCESS_V7 => {
            Operation::Access(decode_wire(input, "change of access")?)
        }
        KIND_ORDERED => Operation::Ordered(decode_wire(input, "transaction")?),
        KIND_GRANT_LEASE_AS => Operation::GrantLeaseAs {
            lease: LeaseId(get_u64(input, "lease")?),
            ttl_ms: get_u64(input, "time of a lease")?,
        },
        KIND_IMPORT => Operation::Import(decode_wire(input, "import")?),
        _ => return Err(CommandError::Malformed { field: "kind" }),
    };
    if !input.is_empty() {
        return Err(CommandError::Malformed { field: "end: bytes are left" });
    }
    Ok((Command { author, tag, operation }, compressed))
}

fn header(kind: u8, tag: Option<SessionTag>, body_len: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + body_len);
    out.put_u8(version_of(kind));
    out.put_u8(kind);
    match tag {
        Some(tag) => {
            out.put_u64_le(tag.session);
            out.put_u64_le(tag.sequence);
            out.put_u64_le(tag.lowest_unacknowledged);
        }
        None => out.put_bytes(0, TAG_BYTES),
    }
    out
}

/// Returns the version that introduced a kind. Commands carry it, so that older releases can apply the kinds they know.
const fn version_of(kind: u8) -> u8 {
    match kind {
        ..KIND_TRANSACTION => 1,
        KIND_TRANSACTION..=KIND_COMPACT => 2,
        KIND_RAISE_REVISION => 3,
        KIND_RAISE_LEVEL..=KIND_EXTEND_LEASES => 4,
        KIND_ACCESS..=KIND_IMPORT => 5,
        KIND_BACKUP | KIND_ACCESS_V7 => 7,
        KIND_LIMITS => 8,
        KIND_ANNEX => 9,
        _ => 6,
    }
}

/// Encodes a command whose body is one number.
fn number(kind: u8, tag: Option<SessionTag>, number: u64) -> Bytes {
    let mut out = header(kind, tag, 8);
    out.put_u64_le(number);
    out.freeze()
}

#[cfg(test)]
mod tests;
