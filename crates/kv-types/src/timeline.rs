//! The time and the author of a revision.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// The maximum number of changes in an [`AdminRequest::Stamps`](crate::AdminRequest::Stamps).
pub const STAMPS_MAX: usize = 1000;

/// The time and the author of a revision.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WireStamp {
    /// The leader's clock in milliseconds since the Unix epoch; 0 if it is not known.
    pub unix_ms: u64,
    /// The name of the user; empty if there was none, or if it is not known.
    pub user: String,
}

/// Returns the whole milliseconds from the Unix epoch to `time`, or 0 for an earlier time.
#[must_use]
pub fn unix_ms(time: SystemTime) -> u64 {
    let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

/// The inverse of [`unix_ms`]. Returns `None` for 0, which stands for an unknown time on the wire.
#[must_use]
pub fn from_unix_ms(unix_ms: u64) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms)).filter(|_| unix_ms > 0)
}
