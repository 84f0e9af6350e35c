//! Value separation: turning it on, and collecting blob files.
//!
//! A collection consists of ordinary compactions that rewrite one table in place. Each is installed by one manifest
//! edit, so a crash or a full disk leaves the old table in use.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use lsm_table::error::{Error, Result};
use lsm_table::format_version::Formats;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::reader::Table;

use crate::compaction::blob_gc::{GARBAGE_PERCENT, Plan, Planner};
use crate::compaction::claims::Claims;
use crate::manifest::edit::Item;
use crate::manifest::version::{Levels, Version};
use crate::options::Separation;
use crate::store::Store;
use crate::store::background::compaction::Compaction;
use crate::store::background::rewrite::{Claimed, Goal};
use crate::store::inner::Inner;

impl Store {
    /// Keeps large values in blob files from now on, apart from their keys. Compactions then move only references, and
    /// [lazy reads](crate::LazyIter) skip the values. Existing tables are converted in the background, within
    /// the [conversion limit](Store::set_conversion_limit).
    ///
    /// The setting is durable, and copies of the store inherit it. It raises the store to format version 2, which release
    /// 0.3.0 and earlier cannot open. Calling this again with the same setting does nothing.
    ///
    /// # Errors
    /// `InvalidArgument` if the head is not shorter than the threshold, exceeds 255 bytes, or differs from the one in
    /// use; `NoSpace`, after which the call can be repeated; `Io`, `Poisoned`, `Closed`.
    pub fn separate_values(&self, separation: Separation) -> Result<()> {
        if let Some(problem) = separation.problem() {
            return Err(Error::InvalidArgument(problem));
        }
        self.set_formats(Formats::BLOBS)?;
        let inner = self.inner();
        let mut catalog = inner.catalog.lock();
        match catalog.state().separation {
            Some(current) if current == separation => return Ok(()),
            Some(Separation { head_bytes, .. }) if head_bytes != separation.head_bytes => {
                return Err(Error::InvalidArgument(format!(
                    "head_bytes is {}, but the store's references hold {head_bytes}: keep that number",
                    separation.head_bytes
                )));
            }
            Some(_) | None => {}
        }
        inner.state.lock().check_writable()?;
        let committed = catalog.commit(&[Item::Separation(separation)]);
        drop(catalog);
        committed.inspect_err(|e| inner.on_edit_failure(e))?;
        inner.separates.store(true, Ordering::Relaxed);
        inner.emit_manifest_rolled();
        inner.schedule_compaction();
        Ok(())
    }

    /// Returns the setting of [`separate_values`](Store::separate_values), or `None` if all values are in the tables.
    #[must_use]
    pub fn separation(&self) -> Option<Separation> {
        self.inner().separation()
    }
}

impl Inner {
    pub(crate) fn separation(&self) -> Option<Separation> {
        self.catalog.lock().state().separation
    }

    /// Picks and claims a collection or else a conversion. These run only when no other compaction is due.
    pub(super) fn begin_blob_job(
        &self,
        claims: &mut Claims,
        version: &Version,
    ) -> Option<Compaction> {
        if !self.separates.load(Ordering::Relaxed) {
            return None;
        }
        let partitions = || (0_u8..).zip(&version.partitions);
        partitions().find_map(|(id, levels)| self.begin_collection(claims, id, levels)).or_else(
            || partitions().find_map(|(id, levels)| self.begin_conversion(claims, id, levels)),
        )
    }

    fn begin_collection(&self, claims: &mut Claims, id: u8, levels: &Levels) -> Option<Compaction> {
        let planner = Planner {
            levels,
            table_bytes: self.options.table_bytes,
            is_excluded: &|table| self.is_quarantined(table.meta().number),
            room: &|| self.room_for_merges(),
        };
        let plan = match planner.sparse(GARBAGE_PERCENT) {
            Plan::Idle | Plan::NoSpace(_) => planner.small(),
            rewrite @ Plan::Rewrite { .. } => rewrite,
        };
        let Plan::Rewrite { tables, victims } = plan else { return None };
        let goal = Goal::Collect(&victims);
        tables
            .into_iter()
            .find_map(|table| self.claim_rewrite(claims, id, levels, table, goal).job())
    }

    /// Collects the blob files of a partition of which at least `percent` is garbage, on this thread. Returns the free
    /// space that it lacked to finish, if any.
    ///
    /// # Errors
    /// The error of a failed job.
    pub(super) fn collect_blobs(
        &self,
        partition: u8,
        percent: u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Option<u64>> {
        // Ignoring later files guarantees termination under a steady write load.
        let mut newest = None;
        while !is_cancelled() {
            let version = Arc::clone(&self.superversion.load().version);
            let Some(levels) = version.partitions.get(usize::from(partition)) else { break };
            let newest = *newest
                .get_or_insert_with(|| levels.blobs.tables().map(|file| file.meta().number).max());
            let is_excluded = |table: &Table| {
                let meta = table.meta();
                self.is_quarantined(meta.number)
                    || meta.role == Role::Blob && Some(meta.number) > newest
            };
            let planner = Planner {
                levels,
                table_bytes: self.options.table_bytes,
                is_excluded: &is_excluded,
                room: &|| self.room_to_reclaim(),
            };
            let (tables, victims) = match planner.sparse(percent) {
                Plan::Idle => break,
                Plan::NoSpace(needed) => return Ok(Some(needed)),
                Plan::Rewrite { tables, victims } => (tables, victims),
            };
            let Some(table) = tables.first() else { break };
            // Both would keep the old files on disk.
            drop(version);
            let claimed = self.begin_rewrite(partition, *table, Goal::Collect(&victims))?;
            drop(victims);
            if let Claimed::Job(job) = claimed {
                self.drive(*job)?;
            }
            self.delete_all_obsolete_files();
            self.measure_space();
        }
        Ok(None)
    }
}
