//! Recognizes the jobs that a thread may run although it must not block.

use kv_types::{LEASE_HOLD, Threshold};
use lsm_store::View;
use raft_core::{Body, Entry};

use crate::{
    apply::applier::Applier,
    command::{self, Command},
    jobs::ApplyJob,
    model::{access::leases_used, partitions::DATA},
};

/// The limits of a quick job. Beyond them, the work outweighs a wake-up, and is better done in parallel.
const ENTRIES_MAX: usize = 8;
const BYTES_MAX: Threshold = Threshold::new("quick apply", 16 << 10).at_least(16);

impl Applier {
    /// Returns whether `job`, if it runs next, only writes a few single keys, and finds all that it reads in memory.
    ///
    /// A block can still leave memory in the microseconds before the job runs. The job then reads it from its file as usual.
    pub fn is_quick<W>(&self, job: &ApplyJob<W>) -> bool {
        let ApplyJob::Entries { entries, .. } = job else { return false };
        if entries.len() > ENTRIES_MAX || self.has_deferred_work() || !self.store.has_headroom() {
            return false;
        }
        let view = self.store.view();
        let spend =
            |budget: usize, entry| budget.checked_sub(self.bytes_in_memory(&view, entry, budget)?);
        entries.iter().try_fold(BYTES_MAX.get(), spend).is_some()
    }

    /// Returns whether any write would also read or change files.
    fn has_deferred_work(&self) -> bool {
        self.store.is_damaged()
            || self.leases.exists(LEASE_HOLD)
            || self.timeline.has_expired_rows(self.state.kept())
            || self.is_floor_behind()
            || self.are_formats_behind()
    }

    /// Returns the size of a write of at most `bytes_max` plus that of the row which it replaces, if it needs nothing else.
    fn bytes_in_memory(&self, view: &View, entry: &Entry, bytes_max: usize) -> Option<usize> {
        let Body::Command(body) = &entry.body else { return None };
        if body.len() > bytes_max {
            return None;
        }
        let (_stamp, Command { tag, operation, .. }) =
            command::decode_stamped(body.clone()).ok()?;
        let (key, _condition) = operation.on_one_key()?;
        // The response to a retry comes from history, and the permission to use a lease depends on all its keys.
        if tag.is_some_and(|tag| self.sessions.has_reply(tag))
            || self.access.is_enabled() && !leases_used(&operation).is_empty()
        {
            return None;
        }
        let replaced = view.get_in_memory(DATA, key)?.ok()?;
        Some(body.len() + replaced.map_or(0, |row| row.value.len()))
    }
}
