//! The alarm with which a cut-over stops etcd's writes: `CORRUPT`, for a member id that is recognizable.

use crate::messages::{AlarmMember, AlarmType};

/// The upper bits of the member id: "kv".
const TAG: u64 = 0x6B76;
const RANDOM_BITS: u32 = 48;

/// Returns the member id for a new fence.
#[must_use]
pub const fn member_id(random: u64) -> u64 {
    TAG << RANDOM_BITS | random >> (u64::BITS - RANDOM_BITS)
}

/// Returns whether an alarm appears to be a fence.
#[must_use]
pub fn is_fence(alarm: &AlarmMember) -> bool {
    alarm.alarm == i32::from(AlarmType::Corrupt) && alarm.member_id >> RANDOM_BITS == TAG
}
