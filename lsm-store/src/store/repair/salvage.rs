//! Builds a new store from the readable parts of a damaged one: the last resort when no other copy exists.
//!
//! Intact tables are reused; of damaged ones, the readable blocks are kept. Losses are reported as key ranges, in which
//! deletes and newer versions may be missing and older values may reappear. The damaged store is not modified. If the
//! manifest is lost, see `rebuild`.
//!
//! Values in blob files are copied back into their tables, so that no reference can dangle. The new store separates them
//! again.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use lsm_table::cache::BlockCache;
use lsm_table::checksum;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::sstable::damage::DamageReports;
use lsm_table::sstable::reader::{ObsoleteFiles, Table};
use lsm_table::vfs::{FilePool, Vfs, create_dir_durable};

use super::salvaged::{Salvaged, Target, split_blobs};
use crate::manifest::catalog::Catalog;
use crate::manifest::current::{Listing, manifest_path, parse_table, table_dir};
use crate::manifest::edit::{Item, PlacedTable};
use crate::manifest::file;
use crate::manifest::state::ManifestState;
use crate::options::{Executor, Options};
use crate::store::Store;
use crate::store::copy::checkpoint::{complete, new_dir};
use crate::store::copy::description::Description;
use crate::store::copy::files::{read_whole, write_file};
use crate::store::lock::lock;
use crate::store::newest_in;
use crate::store::repair::damage::{Opener, open_tables};
use crate::store::repair::rebuild::rebuild;
use crate::wal;

impl Store {
    /// Creates a new store in `to`, which must be empty or not exist, from the readable data of the damaged store in
    /// `dir`, which must be closed and is not modified. In the ranges reported as lost, reads may return older values
    /// or nothing. If another copy of the store exists, prefer [`excise_and_ingest`](Store::excise_and_ingest).
    ///
    /// If the manifest or its marker is damaged or missing, the state is rebuilt from the newest version of every key
    /// in any table, and the retention floors rise to the newest sequence number. With [`Mode::Wal`](crate::Mode::Wal)
    /// the position is recovered from the log. Otherwise it is 0, because it is unknown which part of the caller's log
    /// the tables hold: do not replay that log onto the result.
    ///
    /// # Errors
    /// `Locked`, `WrongStore`, `InvalidArgument`; `UnknownVersion` or `UnknownFeature` if a newer build wrote any file,
    /// in which case salvage with that build; `Io`.
    pub fn salvage(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        options: &Options,
        to: &Path,
    ) -> Result<Salvaged> {
        let _lock = lock(&*vfs, dir)?;
        let formats = newest_in(&*vfs, dir)?;
        let mut salvaged = Salvaged::default();
        let listed = match read_manifest(&vfs, dir, options) {
            Ok(listed) => Some(listed),
            Err(error) if is_lost(&error) => {
                salvaged.manifest = Some(error.to_string());
                None
            }
            Err(error) => return Err(error),
        };
        new_dir(&*vfs, to)?;
        let id = checksum::digest(format!("salvage of {}", dir.display()).as_bytes());
        let state = match listed {
            Some((state, tables)) => {
                let mut kept = Vec::new();
                let (blobs, tables) = split_blobs(tables)?;
                let target = Target { vfs: &*vfs, options, formats, to, blobs: &blobs };
                for table in &tables {
                    let Some(placed) = state.tables.get(&table.meta().number) else { continue };
                    kept.extend(salvaged.table(&target, table, placed)?);
                }
                with_tables(&state, kept)?
            }
            None => rebuild(&vfs, options, formats, (dir, to), &mut salvaged)?,
        };
        let state = as_copy(state, id)?;
        copy_log(&*vfs, dir, to)?;
        let (store_id, snapshot_id) = (options.store_id, id);
        let description = Description { formats, store_id, snapshot_id, state, exported: None };
        complete(&vfs, to, description)?;
        Ok(salvaged)
    }
}

/// Returns whether an error indicates a missing or corrupt manifest.
fn is_lost(error: &Error) -> bool {
    let missing = matches!(error, Error::Io { source, .. } if source.kind() == ErrorKind::NotFound);
    missing || matches!(error, Error::Corruption { .. })
}

/// Reads the manifest and opens its tables. If only the marker is lost, the newest manifest is used: it was either
/// current, or equal to the current one plus an edit that was being committed.
fn read_manifest(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    options: &Options,
) -> Result<(ManifestState, Vec<Arc<Table>>)> {
    let mut unlisted = Vec::new();
    let (state, manifest) = match Catalog::read(&**vfs, dir, options) {
        Ok((contents, listing)) => {
            let number = listing.current().map(|(_, number)| number);
            (contents.state, number.map_or_else(|| dir.to_path_buf(), |n| manifest_path(dir, n)))
        }
        Err(error) if is_lost(&error) => {
            let listing = Listing::read(&**vfs, dir)?;
            let marked = listing.current().map(|(_, number)| number);
            let newest = listing.manifests.last().copied();
            let Some(number) = newest.filter(|newest| marked.is_none_or(|m| m < *newest)) else {
                return Err(error);
            };
            let manifest = manifest_path(dir, number);
            let mut state = file::read(&**vfs, &manifest, options.store_id, number)?;
            state.add_partitions(&options.partitions);
            if let Some(mismatch) = state.partition_mismatch(&options.partitions) {
                let detail = format!("{}: {mismatch}", manifest.display());
                return Err(Error::InvalidArgument(detail));
            }
            let tables = table_dir(dir);
            unlisted = vfs.list(&tables).context("list", &tables)?;
            unlisted.retain(|p| parse_table(p).is_some_and(|n| !state.tables.contains_key(&n)));
            (state, manifest)
        }
        Err(error) => return Err(error),
    };
    let (cache, obsolete_files) = (Arc::new(BlockCache::new(0)), ObsoleteFiles::default());
    let reports = Arc::<DamageReports>::default();
    let lenient = Options { refuse_damaged: false, ..options.clone() };
    let files = &FilePool::new(Arc::clone(vfs), options.max_open_files);
    let (cache, obsolete_files, reports) = (&cache, &obsolete_files, &reports);
    let opener = Opener { files, cache, obsolete_files, reports, executor: Executor::Inline };
    let tables = open_tables(opener, dir, &lenient, &manifest, &state, &unlisted)?;
    Ok((state, tables))
}

/// Returns `state` with its tables replaced by `tables`.
fn with_tables(state: &ManifestState, tables: Vec<PlacedTable>) -> Result<ManifestState> {
    let gone = state.tables.values().map(|placed| Item::DeleteTable {
        partition: placed.meta.partition,
        level: placed.level,
        number: placed.meta.number,
    });
    let added = tables.into_iter().map(|placed| Item::AddTable(Box::new(placed)));
    let items: Vec<_> = gone.chain(added).collect();
    let mut state = state.clone();
    state.apply(&items).map_err(Error::InvalidArgument)?;
    Ok(state)
}

/// Marks `state` as that of a copy that has never been opened.
fn as_copy(mut state: ManifestState, id: u128) -> Result<ManifestState> {
    state.apply(&[Item::Adopted { id, fresh: true }]).map_err(Error::InvalidArgument)?;
    Ok(state)
}

/// Copies the WAL verbatim, if there is one. Opening the new store replays it.
fn copy_log(vfs: &dyn Vfs, dir: &Path, to: &Path) -> Result<()> {
    if !wal::exists(vfs, dir)? {
        return Ok(());
    }
    let (from, to) = (wal::directory(dir), wal::directory(to));
    create_dir_durable(vfs, &to).context("create", &to)?;
    for path in vfs.list(&from).context("list", &from)? {
        let segment = path.extension().is_some_and(|e| e == "wal");
        if let (true, Some(name)) = (segment, path.file_name()) {
            write_file(vfs, &to.join(name), &read_whole(vfs, &path)?)?;
        }
    }
    vfs.sync_dir(&to).context("sync", &to)
}
