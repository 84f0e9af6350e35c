//! Classification of encoded commands, for code that routes or admits them without applying them.

use super::{
    HEADER_BYTES, KIND_BACKUP, KIND_CHECK, KIND_COMPRESSED_UPDATE, KIND_DELETE, KIND_DELETE_RANGE,
    KIND_END_LEASES, KIND_EXTEND_LEASES, KIND_GRANT_LEASE, KIND_GRANT_LEASE_AS, KIND_ORDERED,
    KIND_PUT, KIND_RECORD_BACKUP, KIND_REGISTER, KIND_REVOKE_LEASE, KIND_SCAN_ROWS, KIND_SET_CLOCK,
    KIND_TICK, KIND_TRANSACTION, KIND_UPDATE, STAMP_BYTES, TAG_BYTES,
    envelope::{signer_of, unwrapped},
};

/// Returns the timestamp of an entry's body, unless the body is too short.
#[must_use]
#[inline]
pub fn stamp_of(body: &[u8]) -> Option<u64> {
    body.first_chunk().map(|stamp| u64::from_le_bytes(*stamp))
}

/// Returns the kind of the command inside any wrappers.
#[inline]
pub(super) fn kind_of(command: &[u8]) -> u8 {
    unwrapped(command).get(1).copied().unwrap_or_default()
}

#[inline]
pub(super) fn kind_of_body(body: &[u8]) -> u8 {
    kind_of(body.get(STAMP_BYTES..).unwrap_or_default())
}

/// Returns whether logging a command twice does no harm: it has a session tag, or only registers a session.
#[inline]
pub fn is_retry_safe(command: &[u8]) -> bool {
    let tag = unwrapped(command).get(HEADER_BYTES - TAG_BYTES..HEADER_BYTES);
    kind_of(command) == KIND_REGISTER || tag.is_some_and(|tag| tag.iter().any(|byte| *byte != 0))
}

/// Returns the session and the sequence number of a tagged write to keys or leases.
#[inline]
pub fn data_write_id(command: &[u8]) -> Option<(u64, u64)> {
    let ([_version, kind], tag) = unwrapped(command).split_first_chunk()?;
    let (session, rest) = tag.split_first_chunk()?;
    let id = (u64::from_le_bytes(*session), u64::from_le_bytes(*rest.first_chunk()?));
    let is_data = matches!(
        *kind,
        KIND_PUT
            | KIND_UPDATE
            | KIND_COMPRESSED_UPDATE
            | KIND_DELETE
            | KIND_DELETE_RANGE
            | KIND_TRANSACTION
            | KIND_ORDERED
            | KIND_GRANT_LEASE
            | KIND_GRANT_LEASE_AS
            | KIND_REVOKE_LEASE
    );
    (is_data && id != (0, 0)).then_some(id)
}

/// Returns the user and the session of a write to keys or leases.
#[inline]
pub fn writer_of(command: &[u8]) -> Option<(crate::UserId, u64)> {
    let (session, _sequence) = data_write_id(command)?;
    Some((signer_of(command).unwrap_or(crate::NOBODY), session))
}

/// Returns whether a command is of a kind that may delete keys without naming them.
#[inline]
pub fn may_delete_ranges(command: &[u8]) -> bool {
    let kind = kind_of(command);
    [KIND_DELETE_RANGE, KIND_REVOKE_LEASE, KIND_TRANSACTION, KIND_ORDERED].contains(&kind)
}

/// Returns whether an entry's body is a transaction.
#[inline]
pub(crate) fn is_transaction(body: &[u8]) -> bool {
    matches!(kind_of_body(body), KIND_TRANSACTION | KIND_ORDERED)
}

/// Returns whether an entry's body is periodic housekeeping, which an idle cluster logs too.
#[inline]
pub fn is_tick(body: &[u8]) -> bool {
    let kind = kind_of_body(body);
    matches!(
        kind,
        KIND_TICK | KIND_CHECK | KIND_SCAN_ROWS | KIND_SET_CLOCK | KIND_RECORD_BACKUP | KIND_BACKUP
    )
}

/// Returns whether an entry's body may grant, extend or end a lease.
#[inline]
pub fn changes_leases(body: &[u8]) -> bool {
    let kind = kind_of_body(body);
    [KIND_GRANT_LEASE, KIND_GRANT_LEASE_AS, KIND_REVOKE_LEASE, KIND_END_LEASES, KIND_EXTEND_LEASES]
        .contains(&kind)
}

/// Returns the version of the command in an entry's body.
#[inline]
pub fn version_of_body(body: &[u8]) -> u8 {
    body.get(STAMP_BYTES).copied().unwrap_or_default()
}
