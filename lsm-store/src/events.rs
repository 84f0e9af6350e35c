//! Event notifications: flushes, compactions, write stalls, corruption, log and manifest rollover, and checkpoints.
//!
//! Events are meant for logging and alerting; counters are in [`Metrics`](crate::Metrics). Events never contain keys or
//! values. This crate does no logging of its own.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lsm_table::types::PartitionId;

/// The result of [`Store::excise_and_ingest`](crate::Store::excise_and_ingest).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Replaced {
    /// Tables removed, including those that were partly kept.
    pub tables_removed: usize,
    /// New tables written for the parts that were kept.
    pub pieces: usize,
    /// Tables ingested from the export.
    pub tables_added: usize,
}

/// A receiver of store events.
///
/// The listener is called synchronously on the thread that caused the event, with no lock of the store held. It should
/// return quickly and hand long work to another thread. It may call back into the store.
pub trait Listener: Debug + Send + Sync {
    /// Handles an event.
    fn on_event(&self, event: &Event);
}

/// The reason why a write is delayed, stopped or rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum StallCause {
    /// Too many frozen memtables are waiting to be flushed.
    Memtables,
    /// Level 0 has too many sorted runs.
    Level0,
    /// The compaction backlog is too large. This delays writes but never stops them.
    Debt,
    /// Free space is low. Writes are rejected instead of waiting.
    Space,
}

/// An event in a store. Durations are `None` with [`Executor::Inline`](crate::Executor::Inline), which has no clock.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// Memtables were written to tables, and the durable position advanced.
    Flushed {
        /// Index of the new durable position.
        position: u64,
        /// Entries in the memtables.
        entries: u64,
        /// Tables written.
        tables: usize,
        /// Their size in bytes.
        bytes: u64,
        /// The duration of the flush.
        took: Option<Duration>,
    },
    /// Tables were merged, or moved without a rewrite.
    Compacted {
        /// The partition of the tables.
        partition: PartitionId,
        /// The input level.
        from: usize,
        /// The output level.
        to: usize,
        /// Tables read, or moved.
        tables_in: usize,
        /// Their size in bytes.
        bytes_in: u64,
        /// Tables written; 0 for a move.
        tables_out: usize,
        /// Their size in bytes.
        bytes_out: u64,
        /// The duration of the compaction.
        took: Option<Duration>,
    },
    /// A background job failed. It left no files behind and will be retried.
    JobFailed {
        /// The kind of job: "flush", "compaction" or "scrub".
        job: &'static str,
        /// The error message, including file and operation.
        error: String,
    },
    /// Background work has fallen behind, so writes are now delayed. See [`Store::pressure`](crate::Store::pressure).
    DelaysBegan {
        /// The cause of the delays.
        cause: StallCause,
    },
    /// Background work has caught up, and writes are no longer delayed.
    DelaysEnded {
        /// The number of delays.
        delays: u64,
        /// Their total duration.
        waited: Duration,
    },
    /// A write was blocked until background work caught up or the write timed out.
    Stalled {
        /// The cause of the stall.
        cause: StallCause,
        /// The duration of the stall.
        waited: Option<Duration>,
    },
    /// Corruption was detected. The affected data is unreadable until it is repaired; other data remains readable.
    Damaged {
        /// The damaged file.
        file: PathBuf,
        /// The offset at which the corruption was detected.
        offset: u64,
        /// A description of the mismatch.
        detail: String,
    },
    /// The store rejects all writes until it is reopened.
    Poisoned {
        /// The first failure.
        reason: String,
    },
    /// Free space fell below the reserve. Writes are rejected; reads continue.
    SpaceLow {
        /// Bytes free.
        free: u64,
        /// Bytes needed before writes are accepted again.
        needed: u64,
    },
    /// Enough space is free again, and writes are accepted.
    SpaceBack {
        /// Bytes free.
        free: u64,
    },
    /// The write-ahead log rolled over to a new segment, and the writes to that segment are visible.
    LogRolled {
        /// Number of the new segment.
        segment: u64,
    },
    /// A new manifest with the full state became current. This happens on open if the previous manifest may not be
    /// durable, and when the accumulated edits outgrow the state that they describe.
    ManifestRolled {
        /// Number of the new file.
        file: u64,
    },
    /// A key range was replaced with data from another replica. See
    /// [`Store::excise_and_ingest`](crate::Store::excise_and_ingest).
    RangeReplaced {
        /// The partition of the range.
        partition: PartitionId,
        /// A summary of the replacement.
        replaced: Replaced,
        /// The duration, including the wait for running jobs.
        took: Option<Duration>,
    },
    /// A checkpoint is complete and durable.
    CheckpointMade {
        /// Its directory.
        dir: PathBuf,
        /// Index of the last position that the checkpoint includes.
        position: u64,
        /// The number of tables.
        tables: usize,
        /// Their size in bytes: the space that the checkpoint can retain once the store has replaced them.
        bytes: u64,
        /// The time taken to create the checkpoint.
        took: Option<Duration>,
    },
    /// The contents of the store were replaced with a snapshot of another store.
    Adopted {
        /// Index of the last position that the snapshot includes.
        position: u64,
        /// The number of tables.
        tables: usize,
    },
}

/// An optional [`Listener`]. Two sinks are equal if both are empty or share the same listener.
#[derive(Clone, Debug, Default)]
pub struct EventSink(Option<Arc<dyn Listener>>);

impl EventSink {
    /// Creates a sink that delivers events to `listener`.
    #[must_use]
    pub fn new(listener: Arc<dyn Listener>) -> Self {
        Self(Some(listener))
    }

    pub(crate) fn emit(&self, event: impl FnOnce() -> Event) {
        if let Some(listener) = &self.0 {
            listener.on_event(&event());
        }
    }
}

impl PartialEq for EventSink {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (None, None) => true,
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            (None, Some(_)) | (Some(_), None) => false,
        }
    }
}

impl Eq for EventSink {}
