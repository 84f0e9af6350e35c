//! A segmented record log with append, sync, crash recovery and reads by address.
//!
//! It serves as the write-ahead log of a stand-alone store and as the replicated log of a server.
//!
//! ```text
//! append ─► buffer ─► one write, one sync ─► durable          segment 1 ◄─seal─ segment 2 ◄─seal─ segment 3
//!                                                                complete         complete        may be torn
//! ```
//!
//! Invariants:
//! 1. A segment is published only once its header is durable: it is written in `tmp/`, synced and renamed. Both
//!    directories are synced before any of its records is reported as durable.
//! 2. A segment seals its predecessor by recording its number, end offset and last checksum. The seal is in the header
//!    or, if the segment was prepared before its predecessor ended, in its first record, the *link record*.
//! 3. Every record carries a *synced offset*: the offset up to which its segment, and all older ones, had been
//!    synced when it was encoded. Damage below a synced offset is an error that names the file and offset; damage above all
//!    promises is a torn tail.
//! 4. A recovered segment is never appended to, and nothing on disk is modified in place.
//! 5. The first failed append or sync poisons the writer, because the state on disk is unknown until the journal is
//!    reopened.
//! 6. An I/O error during a read is reported as an error, never treated as the end of the log.
//!
//! `recovery.rs` opens a journal, `end.rs` and `scan.rs` distinguish a torn tail from corruption, `remains.rs` salvages
//! a damaged journal, and `maintenance.rs` does the background work.

mod counters;
mod draft;
pub(crate) mod end;
mod maintenance;
mod reader;
pub mod record;
mod recovery;
mod remains;
mod remover;
#[cfg(test)]
mod roll_tests;
pub(crate) mod scan;
pub mod segment;
#[cfg(test)]
mod space_tests;
mod syncer;
#[cfg(test)]
mod tests;
mod writer;

use bytes::Bytes;

pub use counters::JournalMetrics;
pub use reader::JournalReader;
pub(crate) use recovery::BorrowedRecord;
pub use recovery::{Recovery, TMP_DIR, TornTail};
pub use remains::{Remains, Stretch};
pub(crate) use remover::SegmentRemover;
pub use syncer::PendingSync;
pub use writer::Journal;

/// The location of a record. Addresses sort in log order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordAddress {
    /// The segment's number, from 1.
    pub segment: u64,
    /// The record's first byte in the segment's file.
    pub offset: u64,
}

/// A record as it was appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// [`record::kind::HEAD`] for a segment's head record, otherwise the kind that the caller passed.
    pub kind: u8,
    /// The caller's sequence number.
    pub sequence: u64,
    /// The payload, which does not share a buffer with other records.
    pub payload: Bytes,
}

/// The options of a journal.
#[derive(Debug, Clone)]
pub struct JournalOptions {
    /// The id of the owning store. Segments of another store are rejected.
    pub store_id: u128,
    /// The segment size in bytes, at least 4096. The journal rolls over before a record that would exceed it, but a
    /// single larger record is still accepted.
    pub segment_bytes: u64,
    /// Preallocates space in steps, so that a full disk is detected before the log is modified.
    pub preallocate: bool,
    /// The largest payload accepted, at most [`record::MAX_PAYLOAD_BYTES`].
    pub max_record_bytes: u32,
    /// The seed for segment epochs, mixed with the number of the newest segment found. Use entropy in production and a
    /// fixed seed in simulations.
    pub epoch_seed: u64,
    /// Starts a background thread that prepares new segments, syncs finished ones and removes obsolete ones, so that
    /// appends do not wait for that work. Otherwise the caller's thread does it.
    pub helper: bool,
    /// The oldest segment that must exist; older ones are removed on open. 0 means unknown, in which case the log
    /// starts at the oldest segment found.
    pub oldest_needed: u64,
}

impl JournalOptions {
    /// Returns the defaults: preallocated segments of 64 MiB, and records of up to 64 MiB.
    pub fn new(store_id: u128, epoch_seed: u64) -> Self {
        Self {
            store_id,
            segment_bytes: 64 << 20,
            preallocate: true,
            max_record_bytes: record::MAX_PAYLOAD_BYTES,
            epoch_seed,
            helper: false,
            oldest_needed: 0,
        }
    }
}
