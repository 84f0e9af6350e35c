//! Flushes, and the steps they share with compactions: creating output tables and publishing them. Both executors run
//! the same code.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::format_version::Formats;
use lsm_table::iter::mem::MemIter;
use lsm_table::iter::merge::{MergeIter, Source};
use lsm_table::iter::reading::Reading;
use lsm_table::memtable::MemSet;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::builder::TableLayout;
use lsm_table::sstable::format::Codec;
use lsm_table::sstable::reader::Table;

use crate::compaction::cut::Cutter;
use crate::compaction::merge::{Merge, MergeSpec, Merged, Older};
use crate::compaction::output::{OutputFile, Tally};
use crate::compaction::separate::BlobSpec;
use crate::events::Event;
use crate::manifest::current::table_path;
use crate::manifest::edit::{Item, PlacedTable};
use crate::manifest::state::ManifestState;
use crate::manifest::version::Levels;
use crate::options::{BLOB_LEVEL, Compression, Options};
use crate::store::background::compaction::base;
use crate::store::inner::Inner;

/// The first level that is compressed if compression is enabled. Tables above it are too short-lived to benefit.
pub(crate) const COMPRESSED_FROM: usize = 2;

/// Bytes of entries that a job reads per step. A job is throttled or cancelled only between steps.
pub(crate) const STEP_BYTES: u64 = 64 * 1024;

impl Inner {
    /// Flushes all frozen memtables and returns whether there were any.
    ///
    /// # Errors
    /// The job's error. A failed flush leaves no trace and is retried with new files.
    pub(crate) fn flush_once(&self) -> Result<bool> {
        let mut state = self.state.lock();
        if state.flushing || state.frozen.is_empty() || state.check_writable().is_err() {
            return Ok(false);
        }
        state.flushing = true;
        let sets = state.frozen.clone();
        drop(state);
        let mut created = Vec::new();
        let since = self.stopwatch();
        self.backlog.record_flush_start(sets.iter().map(|set| set.bytes() as u64).sum());
        let result = self.flush_sets(&sets, &mut created, since);
        let took = since.filter(|_| result.is_ok()).map(|since| since.elapsed());
        self.backlog.record_flush_end(took);
        self.state.lock().flushing = false;
        self.changed.notify_all();
        match &result {
            Ok(()) => self.schedule_compaction(),
            Err(e) => {
                self.abandon(&created);
                self.record_failure(e, true);
            }
        }
        self.delete_obsolete_files();
        self.emit_delays_ended();
        result?;
        self.prune_wal()?;
        Ok(true)
    }

    /// Writes `sets` into one sorted run per partition and records the new durable position in the same edit.
    fn flush_sets(
        &self,
        sets: &[Arc<MemSet>],
        created: &mut Vec<PathBuf>,
        since: Option<Instant>,
    ) -> Result<()> {
        let Some(point) = sets.last().and_then(|s| s.freeze_point()).cloned() else {
            return Ok(());
        };
        let version = Arc::clone(&self.state.lock().version);
        let mut metas = Vec::new();
        for id in (0_u8..).take(self.options.partitions.len()) {
            let partition = usize::from(id);
            let mut sources = Vec::new();
            let mut expected = Tally::default();
            for table in sets.iter().filter_map(|set| set.table(partition).map(|t| (set, t))) {
                expected.add(table.1.len() as u64, table.1.digest());
                sources.push(Source::Mem(MemIter::new(
                    Arc::clone(table.0),
                    partition,
                    Reading::COMPACTION,
                )));
            }
            let Some(levels) = version.partitions.get(partition) else { continue };
            let cutter = Cutter::pieces(self.options.table_bytes, base(levels));
            let spec = self.merge_spec(
                id,
                0,
                cutter,
                older_than_memtables(levels),
                self.flush_may_separate(levels),
            );
            let merged = self.write_tables(MergeIter::new(sources), spec, created, since)?;
            metas.extend(merged.outputs);
            if merged.read != expected {
                let reason = format!(
                    "flush of partition {id} read {:?} where {expected:?} was written to its \
                     memtables: memory was damaged",
                    merged.read
                );
                let imbalance = Error::Poisoned { reason };
                self.poison(&imbalance);
                return Err(imbalance);
            }
        }
        let opened = self.publish_files(&metas)?;
        let (tables, bytes) = (metas.len(), metas.iter().map(|meta| meta.len).sum());
        let edit = |manifest: &ManifestState| {
            let l0_epoch = manifest.next_l0_epoch();
            let place = |meta| Item::AddTable(Box::new(PlacedTable::output(0, l0_epoch, meta)));
            let mut items: Vec<_> = metas.into_iter().map(place).collect();
            items.push(Item::Flushed {
                position: point.position.clone(),
                sequences: (0_u8..).zip(point.sequences.iter().copied()).collect(),
            });
            items
        };
        self.install(edit, &opened, |state| {
            state.frozen.retain(|set| !sets.iter().any(|s| Arc::ptr_eq(s, set)));
            state.durable = point.position.clone();
        })?;
        self.measure_space();
        self.counters.flushes.add(1);
        self.counters.flush_bytes.add(bytes);
        opened.iter().for_each(|table| self.counters.record_output(0, table.meta()));
        let took = since.map(|since| since.elapsed());
        self.counters.flush_micros.record_time(took);
        self.options.events.emit(|| Event::Flushed {
            position: point.position.index,
            entries: sets.iter().map(|set| set.entries() as u64).sum(),
            tables,
            bytes,
            took,
        });
        Ok(())
    }

    /// Returns the retention bound for a job that starts now.
    pub(crate) fn bound(&self, partition: usize) -> u64 {
        let mut retention = self.retention.lock();
        retention.timestamp_pins(self.stopwatch());
        retention.bound_now(partition, &self.visible)
    }

    /// Returns the parameters of a merge into `level` at the current retention bound. Unless it `separates`, large
    /// values stay in the tables.
    pub(crate) fn merge_spec(
        &self,
        partition: u8,
        level: usize,
        cutter: Cutter,
        older: Older,
        separates: bool,
    ) -> MergeSpec {
        let bound = self.bound(usize::from(partition));
        // Read after the bound: if the floor rises in between, the deletes at the old one are no longer needed.
        let kept_deletes = self.retention.lock().kept_deletes(usize::from(partition));
        // Read before the layouts, whose format version is then at least the one that separation needs.
        let blobs = self.separation().map(|separation| BlobSpec {
            separation,
            // Lookups never consult the filter of a blob file.
            layout: TableLayout {
                role: Role::Blob,
                filter_bits_per_key: 1,
                key_block_heads: None,
                ..self.layout(BLOB_LEVEL)
            },
            file_bytes: self.options.table_bytes,
            separates,
        });
        let role = if blobs.is_some() && separates { Role::Separated } else { Role::Plain };
        let layout = TableLayout { role, ..self.layout(level) };
        MergeSpec { partition, bound, kept_deletes, layout, blobs, cutter, older }
    }

    /// Returns the table layout for `level`.
    pub(crate) fn layout(&self, level: usize) -> TableLayout {
        let key_block_heads = self.key_block_heads();
        TableLayout {
            key_block_heads,
            ..layout(&self.options, level, self.catalog.lock().formats())
        }
    }

    /// Returns the length of the heads in the key blocks of new tables, or `None` if they get none.
    pub(crate) fn key_block_heads(&self) -> Option<usize> {
        let catalog = self.catalog.lock();
        let separation = catalog.state().separation?;
        (catalog.formats() >= Formats::KEY_BLOCKS).then_some(separation.head_bytes)
    }

    /// Merges memtables into new tables.
    fn write_tables(
        &self,
        input: MergeIter,
        spec: MergeSpec,
        created: &mut Vec<PathBuf>,
        since: Option<Instant>,
    ) -> Result<Merged> {
        let mut merge = Merge::new(input, spec);
        loop {
            let merged = merge.step(STEP_BYTES, &mut || self.create_output(created))?;
            self.backlog.record_flush_step(since);
            if let Some(merged) = merged {
                self.counters.shadowed_dropped.add(merged.shadowed);
                self.counters.deletes_dropped.add(merged.spent_deletes);
                return Ok(merged);
            }
        }
    }

    /// Creates an output file and appends its path to `created`.
    pub(crate) fn create_output(&self, created: &mut Vec<PathBuf>) -> Result<OutputFile> {
        let (number, uid) = self.allocate()?;
        let path = table_path(&self.dir, number);
        let file = self.vfs.create_new(&path).context("create", &path)?;
        created.push(path.clone());
        Ok(OutputFile { number, uid, path, file })
    }

    /// Makes the names of finished tables durable and opens the tables, so that an edit may refer to them.
    pub(crate) fn publish_files(&self, metas: &[TableMeta]) -> Result<Vec<Arc<Table>>> {
        if metas.is_empty() {
            return Ok(Vec::new());
        }
        self.sync_table_dir()?;
        metas.iter().map(|meta| self.open_table(meta.clone())).collect()
    }

    /// Removes the outputs of a failed job. If the store is poisoned, an edit that refers to them may be durable, so
    /// they are left for recovery.
    pub(crate) fn abandon(&self, created: &[PathBuf]) {
        if self.state.lock().poison.is_none() {
            self.remove_outputs(created);
        }
    }
}

/// Returns the table layout for `level`.
pub(crate) fn layout(options: &Options, level: usize, formats: Formats) -> TableLayout {
    let compressed = level >= COMPRESSED_FROM && options.compression == Compression::Lz4;
    TableLayout {
        formats,
        block_bytes: options.block_bytes,
        restart_interval: options.restart_interval,
        index_partition_bytes: options.index_partition_bytes,
        filter_bits_per_key: options.filter_bits_per_key,
        codec: if compressed { Codec::Lz4 } else { Codec::None },
        role: Role::Plain,
        key_block_heads: None,
    }
}

/// Returns all tables, since any of them may hold older versions of a key in the memtables.
fn older_than_memtables(levels: &Levels) -> Older {
    let runs = levels.runs.iter().map(|run| &run.tables);
    Older(runs.chain(&levels.levels).filter(|t| !t.is_empty()).cloned().collect())
}
