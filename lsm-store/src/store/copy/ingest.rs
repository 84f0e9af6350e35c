//! Replaces a key range of a store with an export from another copy.
//!
//! A single manifest edit atomically removes the range from every level and adds the exported tables to the last level,
//! where nothing is left to overlap them. A table that straddles a boundary of the range is rewritten, as two pieces if
//! it straddles both. Blocks entirely within the range are never read, so damage in them is harmless.
//!
//! A blob file also holds values of keys outside the range. If it is damaged, the same edit copies those values back into
//! their tables, so that the file goes with its damage.
//!
//! The caller assigns sequence numbers, and both copies must be at the same one. Otherwise the range would be ahead of
//! or behind the rest of the store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::internal_key::Kind;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::builder::{TableBuilder, TableLayout};
use lsm_table::sstable::pieces::blocks_outside;
use lsm_table::sstable::reader::Table;
use lsm_table::types::{FileNumber, KeyRange};

use crate::events::{Event, Replaced};
use crate::manifest::blobs::{self, Blobs};
use crate::manifest::current::table_path;
use crate::manifest::edit::{Item, PlacedTable};
use crate::manifest::version::Levels;
use crate::options::{Executor, LEVELS};
use crate::store::Store;
use crate::store::copy::adopt::StagedSnapshot;
use crate::store::copy::description::ExportedRange;
use crate::store::copy::files::link_or_copy;
use crate::store::inner::Inner;
use crate::store::read::deleted::DeletedRanges;

/// A guard that lets writers and background jobs resume when it is dropped.
struct ExclusionGuard<'a>(&'a Inner);

impl Drop for ExclusionGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.run_open = false;
        state.jobs_stopped = false;
        state.flushing = false;
        drop(state);
        self.0.wake_waiters();
        self.0.schedule_flush();
        self.0.schedule_compaction();
    }
}

impl Store {
    /// Replaces a key range with an [export](Store::export_range) from another copy of this store, which repairs any
    /// damage in the range. Concurrent writes are treated as if a run were open. Readers are not blocked.
    ///
    /// # Errors
    /// `InvalidArgument`, with nothing changed, if the copy is not an export or has different partitions, this store is
    /// not at the export's sequence number, the export's floor is above this store's floor or oldest view, a run is
    /// open, or damage extends beyond the range. `Stalled` if the memtables could not be flushed; `Corruption`, `Io`,
    /// `Poisoned`, `Closed`.
    pub fn excise_and_ingest(&self, staged: &StagedSnapshot) -> Result<Replaced> {
        let inner = self.inner();
        let Some(exported) = &staged.description.exported else {
            let detail = "the copy is of a whole store: use `adopt`".to_owned();
            return Err(Error::InvalidArgument(detail));
        };
        if let Some(mismatch) =
            staged.description.state.partition_mismatch(&inner.options.partitions)
        {
            return Err(Error::InvalidArgument(format!(
                "the copy has other partitions: {mismatch}"
            )));
        }
        self.check_partition(exported.range.partition)?;
        let since = inner.stopwatch();
        // Block writers, then flush everything, then stop background jobs.
        let target = {
            let mut state = inner.state.lock();
            state.check_writable()?;
            if state.run_open {
                return Err(Error::InvalidArgument(
                    "another run is open: publish it first".to_owned(),
                ));
            }
            inner.freeze(&mut state);
            state.run_open = true;
            inner.visible.load().position.index
        };
        let flushed = self.flush_and_stop_jobs(target);
        if flushed.is_err() {
            let mut state = inner.state.lock();
            state.run_open = false;
            state.jobs_stopped = false;
            drop(state);
            inner.wake_waiters();
            inner.schedule_compaction();
        }
        flushed?;
        let excluded = ExclusionGuard(inner);
        inner.check_ingest(staged, exported)?;
        let replaced = inner.replace_range(staged, &exported.range)?;
        drop(excluded);
        inner.options.events.emit(|| Event::RangeReplaced {
            partition: exported.range.partition,
            replaced,
            took: since.map(|since| since.elapsed()),
        });
        Ok(replaced)
    }

    fn flush_and_stop_jobs(&self, target: u64) -> Result<()> {
        let inner = self.inner();
        if inner.executor == Executor::Inline {
            inner.work_inline()?;
        }
        inner.schedule_flush();
        let since = Instant::now();
        let deadline = since + inner.options.stall_max;
        let mut state = inner.state.lock();
        state.jobs_stopped = true;
        // Wake throttled compactions: the rate limit no longer applies.
        inner.changed.notify_all();
        while !state.frozen.is_empty() || state.flushing || state.compactions > 0 {
            state.check_writable()?;
            let cannot_wait = inner.executor == Executor::Inline;
            if cannot_wait || inner.changed.wait_until(&mut state, deadline).timed_out() {
                return Err(state.stalled(Some(since)));
            }
        }
        assert!(
            state.durable.index >= target,
            "flushed to {} where {target} was published",
            state.durable.index
        );
        state.flushing = true;
        Ok(())
    }
}

impl Inner {
    fn check_ingest(&self, staged: &StagedSnapshot, exported: &ExportedRange) -> Result<()> {
        let slot = exported.range.partition.slot();
        let here = self.visible.load().sequence(slot);
        let refuse = |detail: String| Err(Error::InvalidArgument(detail));
        let (theirs, own) = (staged.description.formats, self.catalog.lock().formats());
        if theirs > own {
            let (theirs, own) = (theirs.number(), own.number());
            return refuse(format!(
                "the export has format version {theirs}, but this store writes {own}"
            ));
        }
        if here != exported.sequence {
            return refuse(format!(
                "the export was made at sequence number {}, but this store is at {here}",
                exported.sequence
            ));
        }
        let floor = staged.description.state.floors.get(slot).copied().unwrap_or(0);
        let readable = self.retention.lock().bound(slot, here);
        if floor > readable {
            return refuse(format!(
                "the export has no history below {floor}, but this store can be read at {readable}"
            ));
        }
        if self.retention.lock().kept_deletes(slot) == Some(floor)
            && !staged.description.state.keeps_deletes.contains(&exported.range.partition.0)
        {
            return refuse(format!(
                "the export lacks the deletes at {floor}, which this store keeps"
            ));
        }
        Ok(())
    }

    fn replace_range(&self, staged: &StagedSnapshot, range: &KeyRange) -> Result<Replaced> {
        let version = Arc::clone(&self.state.lock().version);
        let Some(levels) = version.partitions.get(range.partition.slot()) else {
            return Ok(Replaced::default());
        };
        let mut created = Vec::new();
        let done = self.prepare(staged, range, levels, &mut created).and_then(|(items, opened)| {
            let removed = items.iter().filter(|i| matches!(i, Item::DeleteTable { .. })).count();
            let added = staged.description.state.tables.len();
            let pieces = opened.len() - added;
            self.install(
                |_| items,
                &opened,
                |state| {
                    // The range may now have values where it had none.
                    state.deleted =
                        state.sequences.iter().copied().map(DeletedRanges::new).collect();
                },
            )?;
            Ok(Replaced { tables_removed: removed, pieces, tables_added: added })
        });
        if done.is_err() && self.state.lock().poison.is_none() {
            self.remove_outputs(&created);
        }
        self.delete_obsolete_files();
        done
    }

    /// Writes and links the new tables. Returns the edit and the tables it adds.
    fn prepare(
        &self,
        staged: &StagedSnapshot,
        range: &KeyRange,
        levels: &Levels,
        created: &mut Vec<PathBuf>,
    ) -> Result<(Vec<Item>, Vec<Arc<Table>>)> {
        let partition = range.partition.0;
        let mut items = Vec::new();
        let mut added = Vec::new();
        let repaired = self.repaired_blobs(levels, range)?;
        let runs = levels.runs.iter().map(|run| (0, run.epoch, &run.tables));
        let lower = levels.levels.iter().enumerate().map(|(level, tables)| (level, 0, tables));
        for (level, l0_epoch, tables) in runs.chain(lower) {
            for table in tables.iter() {
                let meta = table.meta();
                let (smallest, largest) = (&meta.smallest.user_key, &meta.largest.user_key);
                if !range.overlaps(smallest, largest) && repaired.used_by(meta) == 0 {
                    continue;
                }
                items.push(Item::DeleteTable { partition, level, number: meta.number });
                if !range.covers(smallest, largest) {
                    let kept = self.keep_outside(table, range, &repaired, level, created)?;
                    added.extend(kept.into_iter().map(|meta| PlacedTable {
                        level,
                        l0_epoch,
                        meta,
                    }));
                }
            }
        }
        for placed in staged.description.state.tables.values() {
            let (number, _uid, path) = self.new_output(created)?;
            link_or_copy(&*self.vfs, &staged.received(placed.meta.uid), &path, &placed.meta)?;
            let meta = TableMeta { number, ..placed.meta.clone() };
            added.push(PlacedTable { level: LEVELS - 1, l0_epoch: 0, meta });
        }
        self.sync_table_dir()?;
        let opened = added.iter().map(|placed| self.open_table(placed.meta.clone()));
        let opened = opened.collect::<Result<Vec<_>>>()?;
        items.extend(added.into_iter().map(|placed| Item::AddTable(Box::new(placed))));
        Ok((items, opened))
    }

    /// Returns the damaged blob files of which every value that is needed outside `range` is still readable.
    fn repaired_blobs(&self, levels: &Levels, range: &KeyRange) -> Result<Blobs> {
        let mut repaired = Vec::new();
        for file in
            levels.blobs.files().filter(|file| self.is_quarantined(file.table.meta().number))
        {
            let blob = file.table.blob_id();
            let mut read = |_key: &[u8], sequence, kind, value: &[u8]| {
                let reference = (kind == Kind::Blob).then(|| blobs::decode(value)).transpose()?;
                let own = reference.filter(|reference| reference.blob == blob);
                own.map_or(Ok(()), |own| file.table.value(&own, sequence, false).map(drop))
            };
            let mut users = levels.tables().filter(|table| {
                let meta = table.meta();
                meta.blob_uses.contains(blob)
                    && !range.covers(&meta.smallest.user_key, &meta.largest.user_key)
            });
            match users.try_for_each(|table| blocks_outside(table, range, &mut read)) {
                Ok(()) => repaired.push(file),
                // The file stays, and so does the report of its damage.
                Err(Error::Corruption { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(repaired.into_iter().collect())
    }

    /// Rewrites the entries below and above `range` as separate tables, leaving a gap for the ingested ones. Values in
    /// `repaired` replace their references.
    fn keep_outside(
        &self,
        table: &Table,
        range: &KeyRange,
        repaired: &Blobs,
        level: usize,
        created: &mut Vec<PathBuf>,
    ) -> Result<Vec<TableMeta>> {
        let mut kept = Vec::new();
        let role = if repaired.used_by(table.meta()) > 0 { Role::Plain } else { table.meta().role };
        let mut open: Option<(bool, TableBuilder)> = None;
        blocks_outside(table, range, &mut |key, sequence, kind, value| {
            let above = range.is_below(key);
            if let Some((_, below)) = open.take_if(|(side, _)| *side != above) {
                kept.push(below.finish()?);
            }
            let builder = match &mut open {
                Some((_, builder)) => builder,
                none => {
                    let (number, uid, path) = self.new_output(created)?;
                    let file = self.vfs.create_new(&path).context("create", &path)?;
                    let (partition, layout) =
                        (table.meta().partition, TableLayout { role, ..self.layout(level) });
                    let builder = TableBuilder::new(file, path, number, uid, partition, layout);
                    &mut none.insert((above, builder)).1
                }
            };
            if kind == Kind::Blob && repaired.get(blobs::decode(value)?.blob).is_some() {
                return builder.add(
                    key,
                    sequence,
                    Kind::Value,
                    &repaired.load(value, sequence, false)?,
                );
            }
            builder.add(key, sequence, kind, value)
        })?;
        if let Some((_, last)) = open {
            kept.push(last.finish()?);
        }
        Ok(kept)
    }

    fn new_output(&self, created: &mut Vec<PathBuf>) -> Result<(FileNumber, u128, PathBuf)> {
        let (number, uid) = self.allocate()?;
        let path = table_path(&self.dir, number);
        created.push(path.clone());
        Ok((number, uid, path))
    }
}
