//! The commands of the divergence check (`server/state_checks/`).

use bytes::{BufMut as _, Bytes};
use raft_core::{Body, Entry};

use super::{
    CommandError, KIND_CHECK, KIND_SCAN_ROWS, Operation, classify::kind_of_body, decode_stamped,
    header,
};
use crate::command::fields::{get_bytes, get_u64, put_bytes};

/// A node's hash at an earlier log index, which the other nodes compare with their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateCheck {
    /// The reporting node.
    pub node: u64,
    /// The index of an earlier check or [`RowScan`]; 0 for none.
    pub index: u64,
    /// The state hash right after that check, or the digest of that scan.
    pub hash: u64,
}

/// A request to hash a slice of the stored rows, as of the command's own log index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowScan {
    /// The node that reports its digest first.
    pub node: u64,
    /// The cursor of the slice; empty for the first.
    pub start: Bytes,
}

impl StateCheck {
    pub(super) fn decode(input: &mut Bytes) -> Result<Self, CommandError> {
        Ok(Self {
            node: get_u64(input, "node")?,
            index: get_u64(input, "index")?,
            hash: get_u64(input, "state hash")?,
        })
    }
}

impl RowScan {
    pub(super) fn decode(input: &mut Bytes) -> Result<Self, CommandError> {
        Ok(Self { node: get_u64(input, "node")?, start: get_bytes(input, "cursor")? })
    }
}

/// Encodes a [`StateCheck`].
#[must_use]
pub fn check_state(check: StateCheck) -> Bytes {
    let mut out = header(KIND_CHECK, None, 24);
    for number in [check.node, check.index, check.hash] {
        out.put_u64_le(number);
    }
    out.freeze()
}

/// Encodes a [`RowScan`].
#[must_use]
pub fn scan_rows(scan: &RowScan) -> Bytes {
    let mut out = header(KIND_SCAN_ROWS, None, 12 + scan.start.len());
    out.put_u64_le(scan.node);
    put_bytes(&mut out, &scan.start);
    out.freeze()
}

/// Returns the scan in `entry`, without decoding commands of other kinds.
pub(crate) fn row_scan_of(entry: &Entry) -> Option<RowScan> {
    if let Body::Command(body) = &entry.body
        && kind_of_body(body) == KIND_SCAN_ROWS
        && let Ok((_stamp, command)) = decode_stamped(body.clone())
        && let Operation::ScanRows(scan) = command.operation
    {
        return Some(scan);
    }
    None
}
