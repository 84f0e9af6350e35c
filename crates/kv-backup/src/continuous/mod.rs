//! Continuous backup to a directory or an S3 bucket, and the state at any point in it.
//!
//! ```text
//! changes/     1 ── 2 ── 3 ── 4 ── 5  (gap)  6 ── 7     immutable segments; each has the checksum of its predecessor
//! merged/      1-3                                      older segments, unchanged, in one file
//! snapshots/   1              4              6          the state at the end of the segment with that number
//! index.zst                                       7     what must exist, so that the loss of the newest files is noticed
//! ```
//!
//! * Storage: `destination` holds the files, in a directory or a `bucket` with its `uploads`, and in the formats of `sealed`,
//!   `segment`, `packs`, `snapshots`, `index`, `restores` and `missed`. `catalog` lists them.
//! * Writing: `run` retries and stands by, `recorder` appends what `feed` reads, `clocks` dates it, and `retention` deletes
//!   by `ages`.
//! * Reading: [`verify()`] checks all files. `replay` follows the changes up to a point. [`rebuild()`] collects them in an
//!   `overlay`, which turns them into an ordinary snapshot that keeps `locked_out` users out. [`History`] serves `kvctl log` and
//!   `revert`, and [`lost_writes`] finds what a takeover has lost.
//!
//! Times are in milliseconds since the Unix epoch.

mod ages;
mod bucket;
mod catalog;
mod checked;
mod clocks;
mod destination;
mod feed;
mod history;
mod index;
mod locked_out;
mod lost;
mod missed;
mod overlay;
mod packs;
mod rebuild;
mod recorder;
mod replay;
mod restores;
mod retention;
mod run;
mod sealed;
mod segment;
mod snapshots;
#[cfg(test)]
mod tests;
#[cfg(feature = "s3")]
mod uploads;
mod values;
mod verify;

use std::time::Duration;

use jiff::tz::TimeZone;
use kv_client::tools::system_time;
use kv_types::unix_ms;

pub use self::{
    catalog::Catalog,
    destination::Destination,
    history::History,
    locked_out::Users,
    lost::{Ending, lost_writes},
    rebuild::{Rebuilt, rebuild},
    recorder::RecordOptions,
    replay::Target,
    restores::Restores,
    retention::prune,
    run::{record, record_once},
    values::Values,
    verify::{Period, Report, verify},
};

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a time for messages, in the local time zone.
#[must_use]
pub fn time_text(unix_ms: u64) -> String {
    let time = kv_types::units::timestamp(system_time(unix_ms));
    match TimeZone::system().to_offset(time) {
        offset if offset.is_zero() => format!("{time:.3}"),
        offset => format!("{:.3}", time.display_with_offset(offset)),
    }
}
