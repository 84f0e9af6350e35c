//! A durable log for `raft-core`: it stores a node's entries, ballot and memberships in a checksummed journal.
//!
//! [`Log`] opens it, and returns the state from which the core starts. A driver then turns the core's effects into
//! [`LogJob`]s for the [`LogWriter`], and [`FetchJob`]s for the [`LogReader`]. `examples/tally.rs` is a complete replicated
//! service, with the network and snapshots.
//!
//! # Design
//!
//! * `recovery` opens the log, `writer` appends and syncs, and `reader` loads old entries.
//! * `record` encodes records, `log_state` accumulates their state, and `entry_index` locates entries.
//! * `segment_heads` finds removable segments, `ballot_file` and `summary_file` keep second copies of the ballot
//!   and the membership, and `salvage` reads the intact parts of a damaged log.
//!
//! Invariants:
//! 1. Units are appended in the order the core issued them, and a prefix of them is reported durable after each sync.
//!    Many units share one sync. The first failure is fatal: a second sync may succeed even though the kernel has
//!    dropped the pages that the first one could not write.
//! 2. A unit is one record, so its ballot, truncation and entries are atomic: after a crash there is no entry from a
//!    term beyond the ballot, and no truncation without the entries that follow it. A commit hint never exceeds the
//!    entries in the same or an earlier record.
//! 3. Every segment starts with a head record that summarizes all earlier records. Old segments can therefore be
//!    removed whole, oldest first, once nothing in them is needed or could still be truncated.
//! 4. Entries are never modified in place. Truncations and snapshot installations are records like any other.
//! 5. The journal truncates a torn tail. Damage to synced data, or a record that does not continue the log, is an
//!    error that names the file and offset. Truncating there would lose committed entries, and the node could help
//!    to elect a leader that lacks them.
//! 6. A new ballot is written to its own file before the log, so that it survives damage to the log: a node that
//!    forgets its vote could vote twice in a term. After a crash the ballot may exist without the rest of its unit,
//!    which is safe.

mod ballot_file;
mod entry_index;
mod jobs;
mod log;
mod log_state;
#[cfg(test)]
mod newer_tests;
mod reader;
mod record;
mod recovery;
mod salvage;
mod segment_heads;
#[cfg(test)]
mod space_tests;
mod spare;
mod summary_file;
#[cfg(test)]
mod tests;
mod writer;

pub use jobs::{FetchDone, FetchError, FetchJob, LogDone, LogJob};
pub use log::Log;
pub use lsm_store::Error;
pub use reader::LogReader;
pub use record::RECORD_FORMAT;
pub use writer::LogWriter;

/// The steps of [`Log::open`], for a driver that repairs a damaged log from other nodes, or keeps it on a file system of its own.
pub mod parts {
    pub use crate::{
        ballot_file::{StoredBallot, read as read_ballot},
        log_state::LogState,
        recovery::{LogOptions, OpenedLog, open},
        salvage::{SalvagedLog, implies_link},
        summary_file::{SUMMARY_FILE, SummaryFile, read as read_summary},
        writer::FormatSource,
    };
}

/// The kind of journal record that holds one durable unit.
const KIND_WRITES: u8 = lsm_store::journal::record::kind::APPLICATION;
