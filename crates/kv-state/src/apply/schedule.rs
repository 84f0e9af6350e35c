//! Chooses the applier's next job. Entries wait if they need disk space, or data that is being repaired.

use std::{collections::VecDeque, sync::Arc};

use kv_types::{LEASE_HOLD, Threshold};
use lsm_store::error::is_damage;
use raft_core::{Body, Entry};

use crate::{
    apply::applier::Applier,
    apply_error::ApplyError,
    command,
    jobs::ApplyJob,
    read::readable::{perform_reads, read_lease_keys},
};

/// The transactions of one job. They are decoded together, and a small operation then takes tens of times its length.
const TRANSACTION_BYTES: Threshold = Threshold::new("applied transactions", 256 << 10);

/// Returns how many of `entries` may share a job. That is at least one, if there are any.
fn fitting_prefix(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        let has_room = bytes < TRANSACTION_BYTES.get();
        if let Body::Command(body) = &entry.body
            && command::is_transaction(body)
        {
            bytes += body.len();
        }
        has_room
    };
    entries.iter().take_while(fits).count()
}

impl Applier {
    /// Takes the next job for [`handle`](Self::handle) from `queue`. Returns `None` if the queue is empty, or if its
    /// first entry must wait for disk space or for a repair; try again later then.
    ///
    /// A job with many transactions is split. While the store is damaged, a job is also split before the first entry that would read the damaged data. A flush
    /// overtakes waiting entries, and a snapshot makes them obsolete.
    pub fn next_job<W>(&self, queue: &mut VecDeque<ApplyJob<W>>) -> Option<ApplyJob<W>> {
        if queue.is_empty() || self.waits_for_space() {
            return None;
        }
        let Some(ApplyJob::Entries { entries, waiters }) = queue.front_mut() else {
            return queue.pop_front();
        };
        let fitting = &entries[..fitting_prefix(entries)];
        let (ready, later) = entries.split_at(self.readable_prefix(fitting));
        let Some(first_later) = later.first() else { return queue.pop_front() };
        if !ready.is_empty() {
            let waiting = waiters.partition_point(|it| it.index < first_later.pos.index);
            let job = ApplyJob::Entries {
                entries: ready.into(),
                waiters: waiters.drain(..waiting).collect(),
            };
            *entries = later.into();
            return Some(job);
        }
        let other = queue.iter().position(|job| !matches!(job, ApplyJob::Entries { .. }))?;
        if matches!(queue[other], ApplyJob::Flush) {
            return queue.remove(other);
        }
        let waiters = queue.drain(..other).flat_map(|job| match job {
            ApplyJob::Entries { waiters, .. } => waiters,
            ApplyJob::Flush | ApplyJob::Adopt { .. } => Vec::new(),
        });
        Some(ApplyJob::Entries { entries: Arc::new([]), waiters: waiters.collect() })
    }

    /// Records the damage behind a failed read, while the run is still open: dropping it poisons the engine. The next start
    /// then stops short of the same entry, and repairs the damage.
    pub(crate) fn record_damage(&self, error: &ApplyError) {
        if matches!(error, ApplyError::Engine(error) if is_damage(error)) {
            // After a transient fault, this finds nothing.
            let _recorded = self.store.damage().is_ok();
        }
    }

    /// Returns how many of `entries`, which follow the applied ones, can be applied without reading known damage.
    pub fn readable_prefix(&self, entries: &[Entry]) -> usize {
        if !self.store.is_damaged() {
            return entries.len();
        }
        let view = self.store.view();
        let is_intact = |read| !matches!(read, Err(ApplyError::Engine(error)) if is_damage(&error));
        // Any write ends this lease.
        if self.leases.exists(LEASE_HOLD)
            && !is_intact(read_lease_keys(&view, &self.limits, LEASE_HOLD))
        {
            return 0;
        }
        let is_readable = |entry: &&Entry| {
            let Body::Command(body) = &entry.body else { return true };
            // Applying the entry reports every other failure.
            let Ok((_stamp, command)) = command::decode_stamped(body.clone()) else { return true };
            is_intact(perform_reads(&view, &self.limits, &command.operation))
        };
        // What the later entries read depends on the limits.
        let changes_limits = |entry: &Entry| {
            let Body::Command(body) = &entry.body else { return false };
            body.get(command::STAMP_BYTES..).is_some_and(command::changes_limits)
        };
        let first = entries.split_inclusive(changes_limits).next().unwrap_or_default();
        first.iter().take_while(is_readable).count()
    }
}
