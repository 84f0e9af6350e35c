//! Encoding and decoding of the fields that commands consist of.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kv_types::{Condition, KeyRange, LeaseId, Revision};

use crate::command::CommandError;

const ALWAYS: u8 = 0;
const ABSENT: u8 = 1;
const VALUE: u8 = 2;
const REVISION: u8 = 3;

pub(crate) fn condition_len(condition: &Condition) -> usize {
    1 + match condition {
        Condition::Always | Condition::Absent => 0,
        Condition::Value(value) => 4 + value.len(),
        Condition::Revision(_) => 8,
    }
}

pub(crate) fn put_condition(out: &mut BytesMut, condition: &Condition) {
    match condition {
        Condition::Always => out.put_u8(ALWAYS),
        Condition::Absent => out.put_u8(ABSENT),
        Condition::Value(value) => {
            out.put_u8(VALUE);
            put_bytes(out, value);
        }
        Condition::Revision(revision) => {
            out.put_u8(REVISION);
            out.put_u64_le(revision.0);
        }
    }
}

pub(crate) fn put_range(out: &mut BytesMut, range: &KeyRange) {
    put_bytes(out, &range.start);
    match &range.end {
        Some(end) => {
            out.put_u8(1);
            put_bytes(out, end);
        }
        None => out.put_u8(0),
    }
}

pub(crate) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.put_slice(bytes);
}

#[expect(clippy::cast_possible_truncation, reason = "checked by the assert")]
pub(crate) fn put_len(out: &mut BytesMut, len: usize) {
    assert!(len <= u32::MAX as usize, "a field of {len} bytes or items passed the limits");
    out.put_u32_le(len as u32);
}

pub(crate) fn get_leases(input: &mut Bytes) -> Result<Vec<LeaseId>, CommandError> {
    let count = get_len(input, "number of leases")?;
    (0..count).map(|_| get_u64(input, "lease").map(LeaseId)).collect()
}

pub(crate) fn get_condition(input: &mut Bytes) -> Result<Condition, CommandError> {
    match get_u8(input, "condition")? {
        ALWAYS => Ok(Condition::Always),
        ABSENT => Ok(Condition::Absent),
        VALUE => Ok(Condition::Value(get_bytes(input, "value of a condition")?)),
        REVISION => Ok(Condition::Revision(Revision(get_u64(input, "revision of a condition")?))),
        _ => Err(CommandError::Malformed { field: "condition" }),
    }
}

pub(crate) fn get_u8(input: &mut Bytes, field: &'static str) -> Result<u8, CommandError> {
    input.try_get_u8().map_err(|_short| CommandError::Malformed { field })
}

pub(crate) fn get_u64(input: &mut Bytes, field: &'static str) -> Result<u64, CommandError> {
    input.try_get_u64_le().map_err(|_short| CommandError::Malformed { field })
}

pub(crate) fn get_flag(input: &mut Bytes) -> Result<bool, CommandError> {
    match get_u8(input, "mark")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(CommandError::Malformed { field: "mark" }),
    }
}

/// Decodes a length or a count. It must not exceed the remaining input, which bounds allocations.
pub(crate) fn get_len(input: &mut Bytes, field: &'static str) -> Result<usize, CommandError> {
    let len = input.try_get_u32_le().map_err(|_short| CommandError::Malformed { field })? as usize;
    if len > input.len() { Err(CommandError::Malformed { field }) } else { Ok(len) }
}

pub(crate) fn get_bytes(input: &mut Bytes, field: &'static str) -> Result<Bytes, CommandError> {
    let len = get_len(input, field)?;
    Ok(input.split_to(len))
}

pub(crate) fn get_range(input: &mut Bytes) -> Result<KeyRange, CommandError> {
    let start = get_bytes(input, "start of a range")?;
    let end = match get_u8(input, "mark of a range's end")? {
        0 => None,
        1 => Some(get_bytes(input, "end of a range")?),
        _ => return Err(CommandError::Malformed { field: "mark of a range's end" }),
    };
    Ok(KeyRange { start, end })
}
