//! Classification of encoded commands, for code that routes or admits them without applying them.

use std::ops::Range;

use super::{
    KIND_CHECK, KIND_DELETE_RANGE, KIND_END_LEASES, KIND_EXTEND_LEASES, KIND_GRANT_LEASE,
    KIND_GRANT_LEASE_AS, KIND_ORDERED, KIND_REGISTER, KIND_REVOKE_LEASE, KIND_SCAN_ROWS,
    KIND_SIGNED, KIND_TICK, KIND_TRANSACTION, SIGNATURE_BYTES, STAMP_BYTES, TAG_BYTES,
};

/// The stamp of an entry's body, if it is long enough to have one.
#[must_use]
pub fn stamp_of(body: &[u8]) -> Option<u64> {
    body.first_chunk().map(|stamp| u64::from_le_bytes(*stamp))
}

/// Where the kind of a command stands, whoever has signed it.
fn place_of_kind(command: &[u8]) -> usize {
    if command.get(1) == Some(&KIND_SIGNED) { SIGNATURE_BYTES + 1 } else { 1 }
}

fn kind_of(command: &[u8]) -> u8 {
    command.get(place_of_kind(command)).copied().unwrap_or_default()
}

/// The bytes of a command that name its session.
fn tag_of(command: &[u8]) -> Range<usize> {
    let begin = place_of_kind(command) + 1;
    begin..begin + TAG_BYTES
}

/// Returns whether logging a command twice does no harm: it has a session tag, or only registers a session.
pub fn is_retry_safe(command: &[u8]) -> bool {
    kind_of(command) == KIND_REGISTER
        || command.get(tag_of(command)).is_some_and(|tag| tag.iter().any(|byte| *byte != 0))
}

/// Whether a command may delete keys that it does not name, as far as its kind tells.
pub fn may_delete_ranges(command: &[u8]) -> bool {
    let kind = kind_of(command);
    [KIND_DELETE_RANGE, KIND_REVOKE_LEASE, KIND_TRANSACTION, KIND_ORDERED].contains(&kind)
}

/// Returns whether an entry's body is periodic housekeeping, which an idle cluster logs too.
pub fn is_tick(body: &[u8]) -> bool {
    matches!(body.get(STAMP_BYTES + 1), Some(&(KIND_TICK | KIND_CHECK | KIND_SCAN_ROWS)))
}

/// Returns whether an entry's body may grant, extend or end a lease.
pub fn changes_leases(body: &[u8]) -> bool {
    let kind = kind_of(body.get(STAMP_BYTES..).unwrap_or_default());
    [KIND_GRANT_LEASE, KIND_GRANT_LEASE_AS, KIND_REVOKE_LEASE, KIND_END_LEASES, KIND_EXTEND_LEASES]
        .contains(&kind)
}

/// The version of a command within the body of an entry.
pub fn version_of_body(body: &[u8]) -> u8 {
    body.get(STAMP_BYTES).copied().unwrap_or_default()
}
