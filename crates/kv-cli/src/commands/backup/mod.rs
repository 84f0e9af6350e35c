//! `backup`: continuous backup to a directory or an S3 bucket, and restores of any point in it.
//!
//! ```text
//! changes/     1 ── 2 ── 3 ── 4 ── 5  (gap)  6 ── 7     immutable segments; each has the checksum of its predecessor
//! snapshots/   1              4              6          the state at the end of the segment with that number
//! index.zst                                       7     what must exist, so that the loss of the newest files is noticed
//! ```
//!
//! * Storage: `destination` holds the files, in the formats of `sealed`, `segment` and `snapshots`. `catalog` lists them.
//! * Writing: `run` retries and stands by, `recorder` appends what `feed` reads, and `retention` deletes.
//! * Reading: `verify` checks all files. `restore` has `replay` collect changes in an `overlay`, which turns them into an
//!   ordinary snapshot.
//!
//! Times are in milliseconds since the Unix epoch.

mod catalog;
mod destination;
mod feed;
mod overlay;
mod recorder;
mod replay;
mod restore;
mod retention;
mod run;
mod sealed;
mod segment;
mod snapshots;
mod verify;

use std::time::{Duration, SystemTime};

use kv_client_core::internals::system_time;
use kv_types::unix_ms;

use crate::args::{Backup, Global};
use crate::failure::Failure;
use crate::time::{format_time, format_utc};

pub(crate) async fn backup(global: &Global, args: Backup) -> Result<(), Failure> {
    match args {
        Backup::Run(args) => run::run(global, args).await,
        Backup::Verify { destination } => verify::verify(global, &destination).await,
        Backup::Restore(args) => restore::restore(global, args).await,
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

fn time_text(unix_ms: u64) -> String {
    format_time(system_time(unix_ms))
}

fn utc_text(unix_ms: u64) -> String {
    format_utc(system_time(unix_ms))
}

/// Returns the message of a failure, for a warning.
fn reason(failure: &Failure) -> String {
    failure.report().map(|report| report.error).unwrap_or_default()
}
