//! Repairs a running store, one table at a time.
//!
//! ```text
//! survey the table ─► fetch its losses into a patch ─► merge both into new tables ─► one manifest edit
//! ```
//!
//! 1. Nothing is removed before its replacement is durable, and reads and writes continue throughout.
//! 2. Donors are called without any lock or claim, so a slow one delays neither compactions nor closing the store.
//! 3. The new tables take the place of the old one. They hold the values of damaged blob files themselves, so such a
//!    file leaves the store with the last table that referred to it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::internal_key::{Kind, compare};
use lsm_table::iter::reading::Reading;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::builder::{TableBuilder, TableLayout};
use lsm_table::sstable::iter::TableIter;
use lsm_table::sstable::pieces::readable;
use lsm_table::sstable::reader::Table;
use lsm_table::types::{FileNumber, PartitionId};

use crate::compaction::claims::Claim;
use crate::compaction::neighbours::{Neighbours, newest_first};
use crate::manifest::current::table_path;
use crate::manifest::edit::{Item, PlacedTable};
use crate::store::Store;
use crate::store::inner::Inner;
use crate::store::repair::damage::Damage;
use crate::store::repair::patch::{Donor, Losses, Salvage, Subject};

impl Store {
    /// Returns whether a table or blob file is known to be damaged. Costs one atomic load if none is.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let inner = self.inner();
        if !inner.reports.may_have_any() {
            return false;
        }
        let mut gone = inner.reports.tables();
        let reported = gone.len();
        for table in inner.superversion.load().version.tables() {
            gone.remove(&table.meta().number);
        }
        inner.reports.forget(&gone);
        gone.len() < reported
    }

    /// Repairs the known damage, with the lost versions from `donor`. Returns the keys that are still unreadable because
    /// no donor had them, of which many in one table are merged into a range.
    /// Partitions without history get only the repairs that need no donor.
    ///
    /// Runs on the calling thread, concurrently with reads and writes. It needs space for one table, and for the fetched
    /// data in the temporary file `scratch`. A table that a compaction is using is skipped, so repeat the call while
    /// [`is_damaged`](Store::is_damaged).
    ///
    /// # Errors
    /// `NoSpace`, `Io`, `Poisoned`, `Closed`. Completed repairs are kept.
    pub fn repair(&self, donor: &mut dyn Donor, scratch: &Path) -> Result<Vec<Damage>> {
        let inner = self.inner();
        inner.settle_damage()?;
        let mut missing = Vec::new();
        for (partition, number) in inner.tables_to_repair() {
            let Some(subject) = Subject::find(inner, partition, number) else { continue };
            let repaired =
                remove(inner, scratch).and_then(|()| self.repair_table(subject, donor, scratch));
            remove(inner, scratch)?;
            match repaired {
                // More damage has appeared since the survey. It is reported, and the next call includes it.
                Err(Error::Corruption { .. }) => {}
                repaired => missing.extend(repaired?),
            }
        }
        inner.delete_obsolete_files();
        Ok(missing)
    }

    fn repair_table(
        &self,
        subject: Subject<'_>,
        donor: &mut dyn Donor,
        scratch: &Path,
    ) -> Result<Vec<Damage>> {
        let inner = self.inner();
        let losses = subject.survey()?;
        let patch = subject.fetch(&losses, donor, scratch)?;
        let is_useful = inner.is_quarantined(subject.table.meta().number)
            || losses.has_local_remedy
            || patch.table.is_some();
        if patch.fills_ranges && is_useful {
            let _delays_close = self.0.reclaiming.lock();
            if inner.enter()?.is_some() {
                let replaced = inner.replace(&subject, &losses, patch.table);
                inner.leave();
                inner.schedule_compaction();
                replaced?;
            }
        }
        Ok(patch.missing)
    }
}

fn remove(inner: &Inner, path: &Path) -> Result<()> {
    match inner.vfs.exists(path).context("look for", path)? {
        true => inner.vfs.unlink(path).context("remove", path),
        false => Ok(()),
    }
}

impl Inner {
    /// Returns the tables that are damaged or refer to a damaged blob file.
    fn tables_to_repair(&self) -> Vec<(PartitionId, FileNumber)> {
        let (damaged, version) = (self.reports.tables(), Arc::clone(&self.state.lock().version));
        let mut found = Vec::new();
        for levels in &version.partitions {
            let is_damaged = |meta: &TableMeta| damaged.contains(&meta.number);
            let is_affected = |meta: &&TableMeta| {
                let mut files = meta.blob_uses.iter().filter_map(|(id, _)| levels.blobs.get(id));
                is_damaged(meta) || files.any(|file| is_damaged(file.table.meta()))
            };
            let tables = newest_first(levels).flat_map(|tables| tables.iter());
            let affected = tables.map(|table| table.meta()).filter(is_affected);
            found.extend(affected.map(|meta| (PartitionId(meta.partition), meta.number)));
        }
        found
    }

    /// Replaces the subject's table, unless a compaction has claimed or replaced it.
    fn replace(
        &self,
        subject: &Subject<'_>,
        losses: &Losses,
        patch: Option<Arc<Table>>,
    ) -> Result<()> {
        let meta = subject.table.meta();
        let (partition, number) = (meta.partition, meta.number);
        let (smallest, largest) = (meta.smallest.user_key.clone(), meta.largest.user_key.clone());
        let mut claims = self.claims.lock();
        let version = Arc::clone(&self.state.lock().version);
        let place = Neighbours::of(&version.partitions[subject.partition.slot()], number);
        let Some(Neighbours { level, epoch, .. }) = place else { return Ok(()) };
        if claims.holds(number) || claims.writes(partition, level, &smallest, &largest) {
            return Ok(());
        }
        let tables = vec![number];
        let claim =
            claims.take(Claim { partition, tables, output_level: level, smallest, largest });
        drop(claims);
        let mut output = Output::new(self, partition, level);
        let installed = output.merge(subject, losses, patch).and_then(|()| {
            let opened = self.publish_files(&output.tables)?;
            let place = |meta| PlacedTable::output(level, epoch.unwrap_or(0), meta);
            let added = output.tables.drain(..).map(|meta| Item::AddTable(Box::new(place(meta))));
            let items = [Item::DeleteTable { partition, level, number }].into_iter().chain(added);
            self.install(|_| items.collect(), &opened, |_| {})
        });
        if installed.is_err() {
            self.abandon(&output.created);
        }
        self.claims.lock().release(claim);
        installed
    }
}

/// The writer of the tables that replace a damaged one.
struct Output<'a> {
    inner: &'a Inner,
    partition: u8,
    level: usize,
    created: Vec<PathBuf>,
    tables: Vec<TableMeta>,
    open: Option<TableBuilder>,
    last_key: Vec<u8>,
}

impl<'a> Output<'a> {
    fn new(inner: &'a Inner, partition: u8, level: usize) -> Self {
        let (created, tables, last_key) = (Vec::new(), Vec::new(), Vec::new());
        Self { inner, partition, level, created, tables, open: None, last_key }
    }

    /// Writes the patch, and the table's entries that it does not replace.
    fn merge(
        &mut self,
        subject: &Subject<'_>,
        losses: &Losses,
        patch: Option<Arc<Table>>,
    ) -> Result<()> {
        let mut patch = patch.map(|table| TableIter::new(table, Reading::COMPACTION));
        patch.as_mut().map(TableIter::seek_to_first).transpose()?;
        readable(
            &subject.table,
            &mut |key, sequence, kind, stored| {
                let is_patched = self.copy(&mut patch, Some((key, sequence)))?;
                if is_patched || losses.covers(key) {
                    return Ok(());
                }
                if !subject.is_suspect(kind, stored)? {
                    return self.add(key, sequence, kind, stored);
                }
                match subject.salvage(key, sequence, stored)? {
                    Salvage::Intact(value) => self.add(key, sequence, Kind::Value, &value),
                    Salvage::Garbage => Ok(()),
                    Salvage::Lost => self.add(key, sequence, kind, stored),
                }
            },
            &mut |smallest, largest, error| match losses.covers_all(smallest, largest) {
                true => Ok(()),
                false => Err(error),
            },
        )?;
        self.copy(&mut patch, None)?;
        self.finish_table()
    }

    /// Copies the patch up to and including the version `upto`, or to its end. Returns whether it had that version.
    fn copy(&mut self, patch: &mut Option<TableIter>, upto: Option<(&[u8], u64)>) -> Result<bool> {
        let Some(patch) = patch else { return Ok(false) };
        let mut has_it = false;
        while patch.valid() {
            let next = (patch.key(), patch.sequence());
            if upto.is_some_and(|upto| compare(next, upto).is_gt()) {
                break;
            }
            has_it = upto == Some(next);
            self.add(patch.key(), patch.sequence(), patch.kind(), patch.value())?;
            patch.next()?;
        }
        Ok(has_it)
    }

    fn add(&mut self, key: &[u8], sequence: u64, kind: Kind, value: &[u8]) -> Result<()> {
        let inner = self.inner;
        inner.check_writable()?;
        if key != self.last_key {
            key.clone_into(&mut self.last_key);
            if self
                .open
                .as_ref()
                .is_some_and(|it| it.estimated_bytes() >= inner.options.table_bytes)
            {
                self.finish_table()?;
            }
        }
        let builder = match &mut self.open {
            Some(builder) => builder,
            none => {
                let (number, uid) = inner.allocate()?;
                let path = table_path(&inner.dir, number);
                self.created.push(path.clone());
                let file = inner.vfs.create_new(&path).context("create", &path)?;
                let layout = TableLayout { role: Role::Plain, ..inner.layout(self.level) };
                none.insert(TableBuilder::new(file, path, number, uid, self.partition, layout))
            }
        };
        builder.add(key, sequence, kind, value)
    }

    fn finish_table(&mut self) -> Result<()> {
        self.tables.extend(self.open.take().map(TableBuilder::finish).transpose()?);
        Ok(())
    }
}
