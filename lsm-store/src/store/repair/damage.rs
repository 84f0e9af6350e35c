//! Damaged tables: detected by any read, recorded in the manifest and excluded from compactions.
//!
//! ```text
//! read, scrub, compaction, verify ─report─► DamageReports ─settle─► read again ─► manifest edit, event
//! ```
//!
//! 1. A report immediately quarantines its table, since a compaction would at best fail on it.
//! 2. Settling a report rereads the block. If it is intact, the fault was transient (memory or transfer) and the report
//!    is dropped. Otherwise the damage is recorded, so that it is still known after a restart.
//! 3. The rest of the table and of the store stays readable. Reads of a damaged range always fail; there is no option
//!    to skip it.
//!
//! A table that cannot be opened is represented in the version by a placeholder that is damaged throughout. This is not
//! recorded: the next open either detects it again or finds the file restored.

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::Builder;

use lsm_table::cache::BlockCache;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::damage::DamageReports;
use lsm_table::sstable::extent::extent;
use lsm_table::sstable::reader::{ObsoleteFiles, Table};
use lsm_table::sstable::verify::{locate_damage, verify_table};
use lsm_table::types::{FileNumber, KeyRange, PartitionId};
use lsm_table::vfs::FilePool;

use crate::events::Event;
use crate::manifest::current::table_path;
use crate::manifest::edit::Item;
use crate::manifest::state::ManifestState;
use crate::options::{Executor, Options};
use crate::store::inner::Inner;

/// Tables are opened by one thread for each `TABLES_PER_THREAD` of them, up to this many.
const THREADS_MAX: usize = 8;
const TABLES_PER_THREAD: usize = 64;

/// The detail text for damage recorded before the store was opened.
const FOUND_EARLIER: &str = "found before the store was opened";

/// A key range that is unreadable because a table is corrupt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// Partition of the keys.
    pub partition: PartitionId,
    /// First key that may be affected.
    pub smallest: Vec<u8>,
    /// Last key that may be affected.
    pub largest: Vec<u8>,
    /// Path of the table.
    pub file: PathBuf,
    /// Description of the corruption.
    pub detail: String,
}

impl Damage {
    /// Returns the range to request from another copy, see [`Store::export_range`](crate::Store::export_range).
    #[must_use]
    pub fn range(&self) -> KeyRange {
        let (partition, start) = (self.partition, self.smallest.clone());
        // The immediate successor of the largest key.
        let end = Some([self.largest.as_slice(), &[0]].concat());
        KeyRange { partition, start, end }
    }
}

impl Inner {
    /// Rereads the blocks reported since the last call and records those that are still damaged. If the disk is full, a
    /// later call retries.
    ///
    /// # Errors
    /// If the record cannot be made durable; the store is then poisoned.
    pub(crate) fn settle_damage(&self) -> Result<()> {
        if !self.reports.take_pending() {
            return Ok(());
        }
        let version = Arc::clone(&self.superversion.load().version);
        let mut items = Vec::new();
        let mut found = Vec::new();
        for table in version.tables() {
            let number = table.meta().number;
            for (offset, detail) in self.reports.unsettled(number) {
                if table.check_open().is_ok() {
                    let extent = extent(table, offset);
                    if extent.block.is_some_and(|(handle, kind)| table.read(handle, kind).is_ok()) {
                        self.reports.withdraw((number, offset));
                        continue;
                    }
                    let (smallest, largest) = (extent.smallest, extent.largest);
                    items.push(Item::Damaged { number, smallest, largest });
                }
                let file = table.path().to_path_buf();
                found.push(((number, offset), Event::Damaged { file, offset, detail }));
            }
        }
        drop(version);
        let recorded = self.record_damage(items);
        if matches!(recorded, Err(Error::NoSpace { .. })) {
            self.reports.put_off();
            return Ok(());
        }
        for (place, event) in found {
            self.reports.settle(place);
            self.options.events.emit(|| event);
        }
        recorded
    }

    fn record_damage(&self, mut items: Vec<Item>) -> Result<()> {
        let mut catalog = self.catalog.lock();
        // A table may have been removed in the meantime.
        items.retain(|item| {
            matches!(item, Item::Damaged { number, .. } if catalog.state().tables.contains_key(number))
        });
        if items.is_empty() || self.state.lock().check_writable().is_err() {
            return Ok(());
        }
        let committed = catalog.commit(&items);
        drop(catalog);
        self.emit_manifest_rolled();
        committed.inspect_err(|e| self.on_edit_failure(e))
    }

    /// Returns whether a table is excluded from compactions.
    pub(crate) fn is_quarantined(&self, table: FileNumber) -> bool {
        self.reports.is_damaged(table)
    }

    /// Reports the damage behind a failed check of an entire table.
    pub(crate) fn report_table(&self, table: &Table, error: &Error) {
        let Error::Corruption { detail, .. } = error else { return };
        // If every block is intact but verification fails again, attribute the damage to the table as a whole.
        if locate_damage(table) == 0 && verify_table(table).is_err() {
            self.reports.report((table.meta().number, table.meta().len), detail);
        }
    }

    /// Returns all known damage.
    pub(crate) fn damage(&self) -> Result<Vec<Damage>> {
        self.settle_damage()?;
        let version = Arc::clone(&self.superversion.load().version);
        let recorded = self.catalog.lock().state().damaged.clone();
        let mut all = Vec::new();
        for table in version.tables() {
            let meta = table.meta();
            let detail = self.reports.of(meta.number).unwrap_or_else(|| FOUND_EARLIER.to_owned());
            let damage = |(smallest, largest): (Vec<u8>, Vec<u8>)| Damage {
                partition: PartitionId(meta.partition),
                smallest,
                largest,
                file: table.path().to_path_buf(),
                detail: detail.clone(),
            };
            if table.check_open().is_err() {
                all.push(damage((meta.smallest.user_key.clone(), meta.largest.user_key.clone())));
                continue;
            }
            let ranges = recorded.get(&meta.number).into_iter().flatten();
            all.extend(ranges.cloned().map(&damage));
            // These could not be recorded for lack of disk space.
            let put_off = self.reports.unsettled(meta.number).into_iter();
            let extents = put_off.map(|(offset, _)| extent(table, offset));
            all.extend(extents.map(|found| damage((found.smallest, found.largest))));
        }
        Ok(all)
    }
}

/// The shared resources needed to open tables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Opener<'a> {
    pub(crate) files: &'a Arc<FilePool>,
    pub(crate) cache: &'a Arc<BlockCache>,
    pub(crate) obsolete_files: &'a ObsoleteFiles,
    pub(crate) reports: &'a Arc<DamageReports>,
    pub(crate) executor: Executor,
}

impl Opener<'_> {
    fn open(&self, dir: &Path, meta: &TableMeta) -> Result<Table> {
        let path = table_path(dir, meta.number);
        let file = self.files.open_read(&path).context("open", &path)?;
        Table::open(
            file,
            &path,
            meta.clone(),
            Arc::clone(self.cache),
            Arc::clone(self.obsolete_files),
        )
    }

    /// Opens tables, in parallel if there are many, since opening is dominated by I/O latency.
    fn open_each(&self, dir: &Path, metas: &[&TableMeta]) -> Vec<Result<Table>> {
        let threads = match self.executor {
            Executor::Inline => 1,
            Executor::Threads => metas.len().div_ceil(TABLES_PER_THREAD).clamp(1, THREADS_MAX),
        };
        let open = move |share: &[&TableMeta]| -> Vec<Result<Table>> {
            share.iter().map(|meta| self.open(dir, meta)).collect()
        };
        let (own, others) = metas.split_at(metas.len().div_ceil(threads));
        std::thread::scope(|scope| {
            let named = || Builder::new().name("lsm-open".to_owned());
            let spawned: Vec<_> = others
                .chunks(own.len().max(1))
                .map(|share| (share, named().spawn_scoped(scope, move || open(share))))
                .collect();
            let mut opened = open(own);
            for (share, thread) in spawned {
                // Propagate panics. If a thread could not be spawned, open its share here.
                opened.extend(thread.map_or_else(
                    |_none| open(share),
                    |thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
                ));
            }
            opened
        })
    }
}

/// Opens the tables of a store, substituting placeholders for damaged ones.
///
/// # Errors
/// `Io` for a file that exists; `UnknownVersion`; any damage if `refuse_damaged` is set. `Corruption` of the manifest
/// if a table is missing while unlisted tables exist, which means that the manifest is truncated or stale.
pub(crate) fn open_tables(
    opener: Opener<'_>,
    dir: &Path,
    options: &Options,
    manifest: &Path,
    state: &ManifestState,
    unlisted: &[PathBuf],
) -> Result<Vec<Arc<Table>>> {
    let metas: Vec<&TableMeta> = state.tables.values().map(|placed| &placed.meta).collect();
    let mut tables = Vec::with_capacity(metas.len());
    for (meta, opened) in metas.iter().zip(opener.open_each(dir, &metas)) {
        let table = match opened {
            Ok(table) => table,
            Err(reason) => {
                let missing = is_missing(&reason);
                if let (true, Some(unlisted_table)) = (missing, unlisted.first()) {
                    let detail = format!(
                        "table {} is missing, but there is {}, which the manifest does not list: the manifest is \
                         cut off or an old copy",
                        meta.number,
                        unlisted_table.display()
                    );
                    return Err(Error::corruption(manifest, 0, detail));
                }
                let damaged = missing || matches!(reason, Error::Corruption { .. });
                if options.refuse_damaged || !damaged {
                    return Err(reason);
                }
                let path = table_path(dir, meta.number);
                let (cache, obsolete_files) =
                    (Arc::clone(opener.cache), Arc::clone(opener.obsolete_files));
                Table::broken(&path, (*meta).clone(), &reason, cache, obsolete_files)
            }
        };
        tables.push(Arc::new(table.reporting_to(Arc::clone(opener.reports))));
    }
    for number in state.damaged.keys() {
        if options.refuse_damaged {
            return Err(Error::corruption(&table_path(dir, *number), 0, FOUND_EARLIER));
        }
        opener.reports.settled_earlier(*number, FOUND_EARLIER);
    }
    Ok(tables)
}

fn is_missing(error: &Error) -> bool {
    matches!(error, Error::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound)
}
