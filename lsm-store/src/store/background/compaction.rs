//! Runs a compaction, from picking its inputs to installing its outputs. The same code serves background threads,
//! stepwise execution on the caller's thread ([`Executor::Inline`](crate::Executor::Inline)) and [`Store::compact`].
//!
//! ```text
//! begin: pick, claim, fix the bound ─► step: merge 64 KiB ─► … ─► install ─► end: release the claim
//!                                             └─ any error, close ─► remove outputs ─► end
//! ```
//!
//! A job is picked and claimed under one lock (`claims`), and the claim is released only after installation. The picker
//! therefore sees either the job's inputs and its claim, or its outputs.
//!
//! A large manual compaction is split into subcompactions, one per thread. It is still a single job and is installed
//! atomically.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lsm_table::error::{Error, Result};
use lsm_table::iter::bounds::Bounds;
use lsm_table::iter::level::{LevelIter, Tables};
use lsm_table::iter::merge::{MergeIter, Source};
use lsm_table::iter::reading::Reading;
use lsm_table::sstable::reader::Table;
use lsm_table::types::{FileNumber, PartitionId};
use parking_lot::MutexGuard;

use crate::compaction::blob_gc::{GARBAGE_PERCENT, portion_bytes};
use crate::compaction::claims::{ClaimId, Claims};
use crate::compaction::cut::Cutter;
use crate::compaction::manual::{self, KeyRange, Manual};
use crate::compaction::merge::{Merge, MergeSpec, Merged, Older};
use crate::compaction::neighbours::Neighbours;
use crate::compaction::output::Tally;
use crate::compaction::picker::{
    Method, Pick, PickOptions, debt, depth, free_of_charge, has_many_small, may_be_due, pick,
};
use crate::compaction::shape::{RunInfo, Shape, TableInfo, overlapping};
use crate::events::Event;
use crate::manifest::blobs::Blobs;
use crate::manifest::edit::{Item, PlacedTable};
use crate::manifest::version::{Levels, SortedRun, Version};
use crate::options::{Compression, Executor, LEVELS};
use crate::store::Store;
use crate::store::background::flush::{COMPRESSED_FROM, STEP_BYTES};
use crate::store::background::subcompaction::{Subcompaction, boundaries};
use crate::store::inner::Inner;
use crate::store::metrics::LevelWork;

/// The interval at which a thread waiting for a job rechecks its condition.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A table is tombstone-dense if at least one in this many of its blocks is.
const DENSE_DIVISOR: u64 = 20;

/// A running compaction.
#[derive(Debug)]
pub(crate) struct Compaction {
    claim: ClaimId,
    partition: u8,
    pick: Pick,
    inputs: Vec<Arc<Table>>,
    victims: Option<Blobs>,
    is_conversion: bool,
    /// In key order; empty for a trivial move.
    subcompactions: Vec<Subcompaction>,
    /// The start time; `None` without a clock.
    since: Option<Instant>,
    /// The time spent waiting for the rate limiter.
    throttled: Duration,
}

/// The work of a job beyond merging its inputs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extras<'a> {
    /// See [`Merge::consulting`].
    pub(super) neighbours: Option<&'a Neighbours>,
    /// See [`Merge::collecting`].
    pub(super) victims: Option<&'a Blobs>,
    /// Set if the job only converts its input, and is undone if the result does not fit.
    pub(super) is_conversion: bool,
}

impl Compaction {
    #[cfg(test)]
    pub(crate) const fn subcompactions(&self) -> usize {
        self.subcompactions.len()
    }

    /// Returns the file bytes read and written since the last call, to be charged to the rate limiter.
    pub(crate) fn charge(&mut self) -> u64 {
        self.subcompactions.iter_mut().map(|s| s.charge()).sum()
    }
}

impl Inner {
    /// Runs one compaction if one is due, and returns whether it did.
    ///
    /// # Errors
    /// The job's error. A failed job leaves no trace and is retried with new files. `Closed` if the store closed in
    /// the meantime.
    pub(crate) fn compact_once(&self) -> Result<bool> {
        let Some(job) = self.begin_compaction() else {
            self.on_compaction_idle();
            return Ok(false);
        };
        // There may be work for another thread too.
        self.schedule_compaction();
        self.drive(job).map(|()| true)
    }

    /// Picks and claims the next compaction that is due.
    pub(crate) fn begin_compaction(&self) -> Option<Compaction> {
        let options = self.pick_options();
        let mut claims = self.claims.lock();
        let version = self.enter().ok().flatten()?;
        let job = (0_u8..).zip(&version.partitions).find_map(|(id, levels)| {
            let bound = self.bound(usize::from(id));
            let idle = is_idle(levels, bound, &options);
            // The deterministic tests run inline, and check the shortcut against the picker.
            if idle && self.executor == Executor::Threads {
                return None;
            }
            let shape = self.shape(id, levels, bound);
            let pick = pick(&shape, &options, id, &claims)?;
            assert!(
                !idle,
                "a compaction is due although the quick check said that none is: {pick:?}"
            );
            if pick.method != Method::Move && !self.has_space_for(pick.bytes) {
                return None;
            }
            let claim = claims.take(pick.claim(id));
            Some(self.compaction(claim, id, levels, pick, 1, Extras::default()))
        });
        let job = job.or_else(|| self.begin_blob_job(&mut claims, &version));
        if job.is_none() {
            self.leave();
        }
        job
    }

    /// Registers a running compaction and returns the version to pick it from, or `None` while jobs are stopped.
    ///
    /// # Errors
    /// `Poisoned`, `Closed`.
    pub(crate) fn enter(&self) -> Result<Option<Arc<Version>>> {
        let mut state = self.state.lock();
        state.check_writable()?;
        if state.jobs_stopped {
            return Ok(None);
        }
        state.compactions += 1;
        Ok(Some(Arc::clone(&state.version)))
    }

    pub(crate) fn leave(&self) {
        self.state.lock().compactions -= 1;
        self.changed.notify_all();
    }

    /// Runs a job to completion.
    pub(crate) fn drive(&self, mut job: Compaction) -> Result<()> {
        match self.run_subcompactions(&mut job.subcompactions) {
            Ok(throttled) => job.throttled += throttled,
            Err(e) => return self.end_compaction(job, Err(e)),
        }
        let result = loop {
            match self.step(&mut job, STEP_BYTES) {
                Ok(false) => {
                    let bytes = job.charge();
                    job.throttled += self.limit_compaction_rate(bytes);
                }
                Ok(true) => break Ok(()),
                Err(e) => break Err(e),
            }
        };
        self.end_compaction(job, result)
    }

    /// Advances a job by at least `budget` bytes of entries. Returns whether it is complete.
    ///
    /// # Errors
    /// Any error ends the job; [`end_compaction`](Self::end_compaction) removes its outputs. `Closed` if the store is
    /// closing.
    pub(crate) fn step(&self, job: &mut Compaction, budget: u64) -> Result<bool> {
        self.state.lock().check_writable()?;
        if let Some(next) = job.subcompactions.iter_mut().find(|s| s.merged.is_none()) {
            self.step_subcompaction(next, budget)?;
        }
        if job.subcompactions.iter().any(|s| s.merged.is_none()) {
            return Ok(false);
        }
        let merged = job.subcompactions.iter_mut().filter_map(|s| s.merged.take());
        match merged.reduce(|mut all, next| {
            all.append(next);
            all
        }) {
            None => self.install_move(job)?,
            Some(all)
                if job.is_conversion
                    && !job.inputs.iter().all(|it| self.accepts_conversion(it, &all.outputs)) =>
            {
                job.subcompactions.iter().for_each(|undone| self.abandon(&undone.created));
            }
            Some(all) => self.install_merged(job, all)?,
        }
        Ok(true)
    }

    /// Releases the claim of a job; if it failed, removes its outputs and records the failure.
    ///
    /// # Errors
    /// The error in `result`.
    pub(crate) fn end_compaction(&self, job: Compaction, result: Result<()>) -> Result<()> {
        // The subcompactions and `inputs` both keep the input files open, which are about to be deleted.
        let created = job.subcompactions.into_iter().flat_map(|s| s.created).collect::<Vec<_>>();
        drop((job.inputs, job.victims));
        if result.is_err() {
            self.abandon(&created);
        }
        self.claims.lock().release(job.claim);
        self.leave();
        self.job_ended.notify_all();
        if let Err(e) = &result {
            self.record_failure(e, false);
        }
        self.delete_obsolete_files();
        self.emit_delays_ended();
        // Jobs that this one blocked can run now.
        self.schedule_compaction();
        result
    }

    /// Describes a partition for the picker.
    fn shape<'l>(&self, id: u8, levels: &'l Levels, bound: u64) -> Shape<'l> {
        let damaged = self.reports.tables();
        let infos = |tables: &'l Tables| -> Vec<TableInfo<'l>> {
            tables.iter().map(|table| table_info(table, bound, &damaged)).collect()
        };
        let run = |run: &'l SortedRun| RunInfo { epoch: run.epoch, tables: infos(&run.tables) };
        let mut shape = Shape {
            runs: levels.runs.iter().map(run).collect(),
            levels: levels.levels.iter().map(infos).collect(),
        };
        if self.retention.lock().kept_deletes(usize::from(id)) == Some(bound) {
            discount_kept_deletes(&mut shape, levels, bound);
        }
        shape
    }

    /// Returns the compaction debt: the bytes that compactions must write until none is due.
    pub(crate) fn debt(&self) -> u64 {
        let version = Arc::clone(&self.state.lock().version);
        total_debt(&version, &self.pick_options())
    }

    pub(crate) fn pick_options(&self) -> PickOptions {
        PickOptions {
            l0_trigger: self.options.l0_trigger,
            level_ratio: self.options.level_ratio,
            base_level_bytes: self.options.base_level_bytes,
            table_bytes: self.options.table_bytes,
            compressed_from: match self.options.compression {
                Compression::None => LEVELS,
                Compression::Lz4 => COMPRESSED_FROM,
            },
        }
    }

    /// Returns the maximum number of subcompactions of a manual job: one for the calling thread and one per compaction
    /// thread, each with at least one table's worth of output.
    fn subcompactions_max(&self, pick: &Pick) -> usize {
        if self.executor == Executor::Inline {
            return 1;
        }
        let tables = pick.bytes / self.options.table_bytes.max(1);
        usize::try_from(tables).unwrap_or(usize::MAX).clamp(1, self.options.compaction_threads + 1)
    }

    /// Builds a claimed job with as many subcompactions as its keys allow, up to `subcompactions_max`.
    pub(super) fn compaction(
        &self,
        claim: ClaimId,
        id: u8,
        levels: &Levels,
        pick: Pick,
        subcompactions_max: usize,
        extras: Extras<'_>,
    ) -> Compaction {
        let selected: Vec<(usize, Vec<Tables>)> =
            pick.inputs.iter().map(|(level, n)| (*level, select(levels, *level, n))).collect();
        let inputs: Vec<Arc<Table>> = selected
            .iter()
            .flat_map(|(_, runs)| runs.iter().flat_map(|run| run.iter().cloned()))
            .collect();
        assert_eq!(
            inputs.len(),
            pick.tables().count(),
            "tables of a compaction into level {} found in the version it was picked from",
            pick.output_level
        );
        let separates = extras.is_conversion || self.merge_may_convert(&inputs);
        let subcompaction = |after: Option<Vec<u8>>, last: Option<Vec<u8>>| {
            let runs = selected.iter().flat_map(|(_, runs)| runs.iter().cloned());
            let sources =
                runs.map(|run| Source::Level(Box::new(LevelIter::new(run, Reading::COMPACTION))));
            let mut input = MergeIter::new(sources.collect());
            let lower = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let upper = last.as_deref().map_or(Bound::Unbounded, Bound::Included);
            input.set_bounds(Bounds::shared(lower, upper));
            let mut spec = self.compaction_spec(id, levels, &pick, separates);
            if let Some(blobs) = spec.blobs.as_mut().filter(|_| extras.victims.is_some()) {
                blobs.file_bytes =
                    portion_bytes(&levels.blobs, blobs.file_bytes).min(blobs.file_bytes);
            }
            let merge = Merge::new(input, spec);
            let merge = merge.beginning_after(after).consulting(extras.neighbours.cloned());
            Subcompaction::new(merge.collecting(extras.victims.cloned()), &inputs)
        };
        let mut subcompactions = Vec::new();
        if pick.method != Method::Move {
            let ends = boundaries(&inputs, subcompactions_max).into_iter().map(Some);
            let mut after = None;
            for last in ends.chain([None]) {
                subcompactions.push(subcompaction(after, last.clone()));
                after = last;
            }
        }
        let since = self.stopwatch();
        Compaction {
            claim,
            partition: id,
            pick,
            inputs,
            victims: extras.victims.cloned(),
            is_conversion: extras.is_conversion,
            subcompactions,
            since,
            throttled: Duration::ZERO,
        }
    }

    fn compaction_spec(&self, id: u8, levels: &Levels, pick: &Pick, separates: bool) -> MergeSpec {
        let below = |level: usize| levels.levels.get(level).cloned().unwrap_or_default();
        let table_bytes = self.options.table_bytes;
        let (cutter, runs) = match pick.method {
            Method::Level0 { .. } => {
                (Cutter::pieces(table_bytes, base(levels)), older_runs(levels, pick))
            }
            Method::Merge | Method::Move => {
                (Cutter::aligned(table_bytes, below(pick.output_level + 1)), Vec::new())
            }
        };
        let lower = levels.levels.iter().skip(pick.output_level + 1).cloned();
        let older = Older(runs.into_iter().chain(lower).filter(|t| !t.is_empty()).collect());
        self.merge_spec(id, pick.output_level, cutter, older, separates)
    }

    fn deletions(job: &Compaction) -> Vec<Item> {
        let delete = |(level, tables): &(usize, Vec<FileNumber>)| {
            let (partition, level) = (job.partition, *level);
            let item =
                move |number: &FileNumber| Item::DeleteTable { partition, level, number: *number };
            tables.iter().map(item).collect::<Vec<_>>()
        };
        job.pick.inputs.iter().flat_map(delete).collect()
    }

    fn install_move(&self, job: &Compaction) -> Result<()> {
        let mut items = Self::deletions(job);
        items.extend(job.inputs.iter().map(|t| {
            let (level, meta) = (job.pick.output_level, t.meta().clone());
            Item::AddTable(Box::new(PlacedTable { level, l0_epoch: 0, meta }))
        }));
        self.install(|_| items, &[], |_| {})?;
        self.counters.trivial_moves.add(1);
        let moved = job.inputs.iter().map(|t| t.meta().len).sum();
        let work = LevelWork { moved, ..LevelWork::default() };
        self.counters.record_work(job.partition, job.pick.output_level, work);
        self.emit_compacted(job, 0, 0, job.since.map(|since| since.elapsed()));
        Ok(())
    }

    fn install_merged(&self, job: &Compaction, merged: Merged) -> Result<()> {
        let mut expected = Tally::default();
        job.inputs.iter().for_each(|t| expected.add(t.meta().entries, t.meta().kv_digest));
        if merged.read != expected {
            let reason = format!(
                "compaction into level {} read {:?} where its tables hold {expected:?}",
                job.pick.output_level, merged.read
            );
            let imbalance = Error::Poisoned { reason };
            self.poison(&imbalance);
            return Err(imbalance);
        }
        let opened = self.publish_files(&merged.outputs)?;
        let inputs: u64 = job.inputs.iter().map(|t| t.meta().len).sum();
        let read = inputs + merged.relocated;
        let (tables, written) =
            (merged.outputs.len(), merged.outputs.iter().map(|m| m.len).sum::<u64>());
        let l0_epoch = match job.pick.method {
            Method::Level0 { epoch } => epoch,
            Method::Merge | Method::Move => 0,
        };
        let level = job.pick.output_level;
        let mut items = Self::deletions(job);
        let place = |meta| Item::AddTable(Box::new(PlacedTable::output(level, l0_epoch, meta)));
        items.extend(merged.outputs.into_iter().map(place));
        if let Some(victims) = &job.victims {
            job.inputs.iter().for_each(|table| victims.record_relocation(table.meta()));
        }
        self.install(|_| items, &opened, |_| {})?;
        self.counters.shadowed_dropped.add(merged.shadowed);
        self.counters.deletes_dropped.add(merged.spent_deletes);
        self.counters.compactions.add(1);
        self.counters.compaction_bytes_read.add(read);
        self.counters.compaction_bytes_written.add(written);
        self.counters.blob_bytes_relocated.add(merged.relocated);
        let work = LevelWork { read: inputs, ..LevelWork::default() };
        self.counters.record_work(job.partition, level, work);
        opened.iter().for_each(|table| self.counters.record_output(level, table.meta()));
        let charged: u64 = job.subcompactions.iter().map(|s| s.charged).sum();
        self.charge_compaction((read + written).saturating_sub(charged));
        let took = job.since.map(|since| since.elapsed());
        self.counters.compaction_micros.record_time(took);
        // Exclude throttling from the measured rate, because the limit is lifted as level 0 fills.
        let worked = took.map(|took| took.saturating_sub(job.throttled));
        if let (Some(worked), Some((0, numbers))) = (worked, job.pick.inputs.first())
            && level > 0
        {
            let drained =
                job.inputs.iter().map(|t| t.meta()).filter(|m| numbers.contains(&m.number));
            self.backlog.level0_drained(drained.map(|m| m.len).sum(), worked);
        }
        self.emit_compacted(job, tables, written, took);
        Ok(())
    }

    fn emit_compacted(
        &self,
        job: &Compaction,
        tables_out: usize,
        bytes_out: u64,
        took: Option<Duration>,
    ) {
        let from = job.pick.inputs.iter().map(|(level, _)| *level).min();
        self.options.events.emit(|| Event::Compacted {
            partition: PartitionId(job.partition),
            from: from.unwrap_or(job.pick.output_level),
            to: job.pick.output_level,
            tables_in: job.inputs.len(),
            bytes_in: job.inputs.iter().map(|t| t.meta().len).sum(),
            tables_out,
            bytes_out,
            took,
        });
    }

    /// Picks and claims the next job of a manual compaction, waiting for conflicting jobs.
    pub(crate) fn begin_manual(&self, id: u8, range: KeyRange<'_>) -> Result<Option<Compaction>> {
        let options = self.pick_options();
        let mut claims = self.claims.lock();
        loop {
            let Some(version) = self.enter()? else {
                self.wait_for_job(&mut claims);
                continue;
            };
            let next = version.partitions.get(usize::from(id)).map_or(Manual::Done, |levels| {
                manual::next(
                    &self.shape(id, levels, self.bound(usize::from(id))),
                    &options,
                    id,
                    &claims,
                    range,
                )
            });
            let blocked = match (next, version.partitions.get(usize::from(id))) {
                (Manual::Job(pick), Some(levels)) => {
                    if pick.method == Method::Move || self.has_space_for(pick.bytes) {
                        let claim = claims.take(pick.claim(id));
                        let max_subcompactions = self.subcompactions_max(&pick);
                        return Ok(Some(self.compaction(
                            claim,
                            id,
                            levels,
                            pick,
                            max_subcompactions,
                            Extras::default(),
                        )));
                    }
                    let free = self.space.free().unwrap_or_default();
                    Err(Error::NoSpace { free, needed: pick.bytes })
                }
                // No job is running, so only a damaged table can be blocking it.
                (Manual::Blocked, _) if claims.len() == 0 => {
                    let damaged = version.tables().find(|t| self.is_quarantined(t.meta().number));
                    let path = damaged.map_or(&*self.dir, |table| table.path());
                    let detail = "a damaged table is in the way of the compaction";
                    Err(Error::corruption(path, 0, detail))
                }
                (Manual::Blocked, _) => Ok(()),
                (Manual::Done | Manual::Job(_), _) => {
                    self.leave();
                    return Ok(None);
                }
            };
            self.leave();
            blocked?;
            if self.executor == Executor::Inline {
                drop(claims);
                self.work_inline()?;
                claims = self.claims.lock();
            } else {
                self.wait_for_job(&mut claims);
            }
        }
    }

    /// Waits for a job to end. Every job notifies; the timeout only guards against a lost wakeup.
    pub(super) fn wait_for_job(&self, claims: &mut MutexGuard<'_, Claims>) {
        let _woken = self.job_ended.wait_for(claims, RECHECK_INTERVAL).timed_out();
    }
}

impl Store {
    /// Flushes, then compacts a key range into the last level. Versions that are invisible to all views and to all
    /// reads at or above the floor are dropped, which frees their space.
    ///
    /// Reads and writes continue; concurrent writes may or may not be included. The work is split into jobs of a few
    /// tables each and has no timeout. It runs on the calling thread and, with [`Executor::Threads`], on up to
    /// [`Options::compaction_threads`](crate::Options::compaction_threads) additional threads.
    ///
    /// # Errors
    /// As [`flush`](Store::flush), or the error of a failed job; completed jobs are kept. `Closed` shortly after the
    /// store closes. `InvalidArgument` for an unknown partition.
    pub fn compact(
        &self,
        partition: PartitionId,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> Result<()> {
        self.check_partition(partition)?;
        self.flush()?;
        let range = KeyRange { smallest: end(lower), largest: end(upper) };
        let inner = self.inner();
        while let Some(job) = inner.begin_manual(partition.0, range)? {
            inner.drive(job)?;
        }
        // Blob files hold the values of other keys too, so a part of the keys does not justify rewriting them all.
        let is_everything = range.smallest.is_none() && range.largest.is_none();
        let percent = if is_everything { 0 } else { GARBAGE_PERCENT };
        let lacking = inner.collect_blobs(partition.0, percent, &|| false)?;
        let free = inner.space.free().unwrap_or_default();
        lacking.map_or(Ok(()), |needed| Err(Error::NoSpace { free, needed }))
    }

    /// Runs [`compact`](Store::compact) on all keys of all partitions.
    ///
    /// # Errors
    /// As [`compact`](Store::compact).
    pub fn compact_all(&self) -> Result<()> {
        let partitions = self.inner().options.partitions.len();
        for id in (0_u8..).take(partitions) {
            self.compact(PartitionId(id), Bound::Unbounded, Bound::Unbounded)?;
        }
        Ok(())
    }
}

/// Summarises a table for the picker at the retention bound `bound`.
fn table_info<'l>(table: &'l Table, bound: u64, damaged: &BTreeSet<FileNumber>) -> TableInfo<'l> {
    let (meta, properties) = (table.meta(), table.properties());
    let dense = properties.tombstone_dense_blocks.saturating_mul(DENSE_DIVISOR);
    TableInfo {
        number: meta.number,
        bytes: meta.len,
        smallest: &meta.smallest.user_key,
        largest: &meta.largest.user_key,
        entries: meta.entries,
        deletes: meta.deletes,
        garbage: meta.garbage_at(bound),
        dense: dense > 0 && dense >= properties.data_blocks,
        quarantined: damaged.contains(&meta.number),
    }
}

/// Stops counting the deletes at `floor` as garbage in bottommost tables, which would otherwise be rewritten forever.
/// Higher up they still count, because merging them down frees the values that they hide.
fn discount_kept_deletes(shape: &mut Shape<'_>, levels: &Levels, floor: u64) {
    let mut remaining = shape.levels.as_mut_slice();
    for tables in &levels.levels {
        let Some((infos, lower)) = remaining.split_first_mut() else { return };
        for (info, table) in infos.iter_mut().zip(tables.iter()) {
            if info.garbage > 0
                && lower.iter().all(|it| overlapping(it, info.smallest, info.largest).is_empty())
            {
                let below_floor = table.meta().garbage_at(floor.saturating_sub(1));
                info.garbage = below_floor.max(info.garbage.saturating_sub(info.deletes));
            }
        }
        remaining = lower;
    }
}

/// Returns true if no compaction can be due in a partition at the retention bound `bound`. This is a fast path that
/// allocates nothing and takes no lock.
fn is_idle(levels: &Levels, bound: u64, options: &PickOptions) -> bool {
    !may_be_due(levels.sizes(), run_depth(levels), options)
        && levels.least(garbage_counts_from).is_none_or(|from| bound < from)
        && !levels.levels.iter().any(|it| has_many_small(it.iter().map(|t| t.meta().len), options))
}

/// Returns the lowest retention bound at which a table has enough garbage to justify a job.
fn garbage_counts_from(table: &Table) -> Option<u64> {
    let bounds = table.meta().superseded_at.iter().copied().filter(|at| *at != 0);
    let counts = |bound: &u64| table_info(table, *bound, &BTreeSet::new()).has_garbage();
    bounds.filter(counts).min()
}

/// Returns the key of a bound. Excluded bounds are treated as included, since compacting one more key is harmless.
const fn end(bound: Bound<&[u8]>) -> Option<&[u8]> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key),
        Bound::Unbounded => None,
    }
}

/// Returns the compaction debt of all partitions of a version.
pub(crate) fn total_debt(version: &Version, options: &PickOptions) -> u64 {
    version.partitions.iter().map(|levels| debt(levels.sizes(), options)).sum()
}

/// Returns the largest level 0 depth of any partition. It uses the picker's measure, so a writer stalled on the depth
/// always waits for a job that is due.
pub(crate) fn l0_depth(version: &Version) -> usize {
    version.partitions.iter().map(run_depth).max().unwrap_or(0)
}

fn run_depth(levels: &Levels) -> usize {
    let tables = levels.runs.iter().flat_map(|run| run.tables.iter()).map(|t| t.meta());
    let first = levels.runs.iter().filter_map(|run| run.tables.first()).map(|t| t.meta());
    let free = free_of_charge(first.map(|meta| (meta.len, meta.entries)));
    depth(tables.map(|m| (&*m.smallest.user_key, &*m.largest.user_key)), levels.runs.len(), free)
}

/// Returns the tables of the base level, which level 0 is compacted into.
pub(crate) fn base(levels: &Levels) -> Tables {
    levels.levels.iter().find(|l| !l.is_empty()).cloned().unwrap_or_default()
}

/// Returns the runs that are older than the inputs of an intra-level-0 merge.
fn older_runs(levels: &Levels, pick: &Pick) -> Vec<Tables> {
    let taken = |run: &&SortedRun| {
        run.tables.iter().any(|table| pick.tables().any(|t| t == table.meta().number))
    };
    let oldest = levels.runs.iter().filter(taken).map(|r| r.epoch).min();
    let older = levels.runs.iter().filter(|run| Some(run.epoch) < oldest);
    older.map(|run| Arc::clone(&run.tables)).collect()
}

/// Returns the given tables of a level, grouped into sorted runs.
fn select(levels: &Levels, level: usize, numbers: &[FileNumber]) -> Vec<Tables> {
    let wanted: BTreeSet<FileNumber> = numbers.iter().copied().collect();
    let pick = |tables: &Tables| -> Tables {
        tables.iter().filter(|t| wanted.contains(&t.meta().number)).cloned().collect()
    };
    let runs: Vec<Tables> = if level == 0 {
        levels.runs.iter().map(|r| pick(&r.tables)).collect()
    } else {
        levels.levels.get(level).map(pick).into_iter().collect()
    };
    runs.into_iter().filter(|r| !r.is_empty()).collect()
}
