//! Verifies the manifest and tables on disk and their consistency with each other.

use std::path::PathBuf;
use std::sync::Arc;

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::internal_key::Kind;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::pieces::entries;
use lsm_table::sstable::verify::verify_table;

use crate::manifest::current::table_path;
use crate::manifest::version::{Levels, Version};
use crate::store::inner::Inner;

/// Statistics of a successful [`Store::verify`](crate::Store::verify).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VerifyReport {
    /// Tables and blob files read in full.
    pub tables: usize,
    /// Data, index and filter blocks read.
    pub blocks: u64,
    /// Entries read, counting every version and delete.
    pub entries: u64,
    /// Bytes of tables read.
    pub bytes: u64,
}

impl Inner {
    pub(crate) fn verify(&self) -> Result<VerifyReport> {
        let (manifest, version) = self.check_manifest()?;
        let mut report = VerifyReport::default();
        for table in version.tables() {
            let verified = verify_table(table);
            if let Err(e) = &verified {
                self.report_table(table, e);
                self.settle_damage()?;
            }
            report.blocks += verified?;
            report.tables += 1;
            // The entries of a blob file are counted with their references.
            report.entries +=
                if table.meta().role == Role::Blob { 0 } else { table.meta().entries };
            report.bytes += table.meta().len;
        }
        for levels in &version.partitions {
            check_references(levels)?;
            if let Some(detail) = check_run_order(levels) {
                return Err(Error::corruption(&manifest, 0, detail));
            }
        }
        Ok(report)
    }

    pub(crate) fn verify_quick(&self) -> Result<()> {
        let (_, version) = self.check_manifest()?;
        version.tables().try_for_each(|table| table.check_ends(&*self.vfs))
    }

    /// Checks the manifest against the in-memory state and the files on disk.
    fn check_manifest(&self) -> Result<(PathBuf, Arc<Version>)> {
        // The superversion keeps its files alive while they are read; the catalog lock keeps the manifest stable.
        let catalog = self.catalog.lock();
        if catalog.reread()? != *catalog.state() {
            return Err(Error::corruption(
                catalog.path(),
                0,
                "the manifest on disk differs from the state in use",
            ));
        }
        let version = self.superversion.load_full();
        let listed: Vec<_> = catalog.state().tables.keys().copied().collect();
        let mut open: Vec<_> = version.version.tables().map(|t| t.meta().number).collect();
        open.sort_unstable();
        if listed != open {
            return Err(Error::corruption(
                catalog.path(),
                0,
                "the manifest does not list the tables in use",
            ));
        }
        // No table can leave the manifest while the catalog lock is held, so every file must exist.
        for number in listed {
            let path = table_path(&self.dir, number);
            if !self.vfs.exists(&path).context("look for", &path)? {
                return Err(Error::corruption(
                    &path,
                    0,
                    "the table is in use, but its file is gone",
                ));
            }
        }
        let manifest = catalog.path().to_path_buf();
        drop(catalog);
        Ok((manifest, Arc::clone(&version.version)))
    }
}

/// Checks that every reference leads to the value of its own entry.
pub(crate) fn check_references(levels: &Levels) -> Result<()> {
    for table in levels.tables().filter(|table| !table.meta().blob_uses.is_empty()) {
        entries(table, &mut |key, sequence, kind, value| {
            if kind != Kind::Blob {
                return Ok(());
            }
            let (file, reference) = levels.blobs.resolve(value)?;
            file.check_value(&reference, key, sequence)
        })?;
    }
    Ok(())
}

/// Checks that each level 0 run holds only newer writes than the runs before it, and describes any violation.
fn check_run_order(levels: &Levels) -> Option<String> {
    for (newer, older) in levels.runs.iter().zip(levels.runs.iter().skip(1)) {
        let oldest_of_newer = newer.tables.iter().map(|t| t.meta().min_sequence).min();
        let newest_of_older = older.tables.iter().map(|t| t.meta().max_sequence).max();
        if newer.epoch <= older.epoch || oldest_of_newer <= newest_of_older {
            return Some(format!(
                "runs {} and {} of level 0 are out of order",
                newer.epoch, older.epoch
            ));
        }
    }
    None
}
