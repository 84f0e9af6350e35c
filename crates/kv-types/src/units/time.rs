//! Points in time, in RFC 3339.

use std::time::SystemTime;

use jiff::Timestamp;

/// Converts a time. One after the year 9999 becomes the end of that year.
#[must_use]
pub fn timestamp(time: SystemTime) -> Timestamp {
    time.try_into().unwrap_or(Timestamp::MAX)
}

/// Formats a time in UTC, with this many fractional `digits`, such as `2026-03-01T09:10:00.250Z` for three.
#[must_use]
pub fn show_utc(time: SystemTime, digits: usize) -> String {
    format!("{:.digits$}", timestamp(time))
}
