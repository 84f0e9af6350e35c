//! The replicated log on the journal: the one durable stream of a replica, and its write-ahead log.
//!
//! * `record`: the bytes of records · `log_state`: the state that they add up to · `entry_index`: where entries are ·
//!   `segment_heads`: which segments may be removed · `ballot_file`: a second copy of the ballot · `salvage`: what can
//!   be read of a damaged log
//! * [`LogWriter`]: append and sync · [`LogReader`]: old entries · `recovery`: from the records to a start
//!
//! Invariants:
//! 1. Units are appended in the order the core gave them, and reported durable as a prefix, after a sync.
//!    Many units share one sync. The first failure is final: a second sync may succeed although the kernel has
//!    dropped what the first one could not write.
//! 2. A unit is one record, so ballot, truncation and entries take effect together or not at all: after a crash
//!    there is no entry of a term that the ballot lacks, and no truncation without the entries that follow it. Its
//!    commit hint never runs ahead of the entries in the same or an earlier record.
//! 3. Every segment begins with a head record that sums up all earlier records. So old segments are removed whole,
//!    the oldest first, once nothing in them is needed or could still be truncated.
//! 4. Entries are never changed in place; a truncation is a record like any other, and so is the replacement of
//!    the log by a snapshot.
//! 5. A torn tail is cut by the journal; damage below what was synced, and records that do not continue
//!    one another, are an error that names file and offset. Cut there, the log would lose committed entries, and the
//!    node could help to elect a leader without them.
//! 6. A new ballot is in its own file before it is in the log, so that it survives damage to the log: a node that
//!    forgets its vote could vote twice in a term. After a crash the ballot may be there without the rest of its unit,
//!    which only means that the node has promised more than it has done.

pub(crate) mod ballot_file;
mod entry_index;
mod log_state;
#[cfg(test)]
mod newer_tests;
mod reader;
mod record;
mod recovery;
pub(crate) mod salvage;
mod segment_heads;
#[cfg(test)]
mod space_tests;
mod spare;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use log_state::LogState;
pub use reader::LogReader;
pub use record::RECORD_FORMAT;
pub(crate) use recovery::{LogOptions, OpenedLog, open};
pub use writer::LogWriter;

/// The kind of journal record that holds one durable unit.
const KIND_WRITES: u8 = lsm_store::journal::record::kind::APPLICATION;
