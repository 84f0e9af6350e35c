//! Checkpoints: point-in-time copies of a store that share its table files.
//!
//! Tables are immutable, so a hard link is as good as a copy. A checkpoint holds the tables under their original
//! numbers, a manifest of its own, and a `SNAPSHOT` file that describes it (see `description`). It has no WAL: all of
//! its data is in tables. The marker is written last, after everything else is synced, so a directory without one is at
//! most a partial checkpoint left by a crash. A copy never has a manifest without a description, which distinguishes it
//! from a store.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_table::checksum::fold64;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::verify::verify_table;
use lsm_table::types::{FileNumber, KeyRange, PartitionId, Position, SequenceNumber};
use lsm_table::vfs::{Advice, Vfs, create_dir_durable};

use crate::events::Event;
use crate::manifest::current::{
    Listing, lock_path, manifest_path, marker_path, parse_manifest, parse_table, switch, table_dir,
    table_path,
};
use crate::manifest::edit::Item;
use crate::manifest::file::{Header, ManifestFile};
use crate::manifest::version::Version;
use crate::store::Store;
use crate::store::copy::description::{Description, SnapshotTable};
use crate::store::copy::files::{check_digest, link_or_copy, read_whole, remove_dir, write_file};
use crate::store::inner::Inner;
use crate::store::lock::lock;

/// A copy of a store in a directory: either a checkpoint of the whole store, which can be opened as a store, or an
/// export of a key range. It can be read table by table and sent to another store, which receives it with
/// [`IncomingSnapshot`](crate::IncomingSnapshot). It stays on disk until it is [removed](Checkpoint::remove).
#[derive(Clone)]
pub struct Checkpoint {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    description: Description,
    encoded: Vec<u8>,
    /// The file number of each table, by uid.
    numbers: BTreeMap<u128, FileNumber>,
}

/// Omits keys, which are user data.
impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tables = self.description.state.tables.len();
        f.debug_struct("Checkpoint")
            .field("dir", &self.dir)
            .field("tables", &tables)
            .finish_non_exhaustive()
    }
}

pub(crate) fn description_path(dir: &Path) -> PathBuf {
    dir.join("SNAPSHOT")
}

impl Checkpoint {
    fn new(vfs: Arc<dyn Vfs>, dir: &Path, description: Description, encoded: Vec<u8>) -> Self {
        let numbers =
            description.state.tables.values().map(|it| (it.meta.uid, it.meta.number)).collect();
        Self { vfs, dir: dir.to_path_buf(), description, encoded, numbers }
    }

    /// Opens an existing copy.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no complete copy in `dir`; `Corruption`, `UnknownVersion`; `Io`.
    pub fn open(vfs: Arc<dyn Vfs>, dir: &Path) -> Result<Self> {
        let path = description_path(dir);
        let complete = vfs.exists(dir).context("look for", dir)?
            // Once opened as a store, the directory diverges and is no longer a copy.
            && Listing::read(&*vfs, dir)?.current().is_some_and(|(iteration, _)| iteration == 1);
        if !complete {
            let detail = format!(
                "{} does not hold a complete copy of a store that was never opened",
                dir.display()
            );
            return Err(Error::InvalidArgument(detail));
        }
        let encoded = read_whole(&*vfs, &path)?;
        let description = Description::decode(&encoded, &path)?;
        Ok(Self::new(vfs, dir, description, encoded))
    }

    /// Returns the directory of the copy.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the unique ID of the copy.
    #[must_use]
    pub const fn id(&self) -> u128 {
        self.description.snapshot_id
    }

    /// Returns the ID of the source store.
    #[must_use]
    pub const fn store_id(&self) -> u128 {
        self.description.store_id
    }

    /// Returns the position up to which the copy holds all writes.
    #[must_use]
    pub const fn position(&self) -> &Position {
        &self.description.state.position
    }

    /// Returns the last sequence number of a partition, or 0 for an unknown partition.
    #[must_use]
    pub fn last_sequence(&self, partition: PartitionId) -> SequenceNumber {
        let sequences = &self.description.state.sequences;
        SequenceNumber(sequences.get(partition.slot()).copied().unwrap_or(0))
    }

    /// Returns the retention floor of a partition, or 0 for an unknown partition.
    #[must_use]
    pub fn floor(&self, partition: PartitionId) -> SequenceNumber {
        let floors = &self.description.state.floors;
        SequenceNumber(floors.get(partition.slot()).copied().unwrap_or(0))
    }

    /// Returns the key range of an export and the sequence number up to which it is complete, or `None` for a copy of
    /// the whole store.
    #[must_use]
    pub fn range(&self) -> Option<(&KeyRange, SequenceNumber)> {
        self.description.exported_range()
    }

    /// Returns the encoded metadata of the copy, which is sent before the tables. It includes its own digest.
    #[must_use]
    pub fn description(&self) -> &[u8] {
        &self.encoded
    }

    /// Returns the tables in unspecified order.
    #[must_use]
    pub fn tables(&self) -> Vec<SnapshotTable> {
        self.description.tables()
    }

    /// Reads from a table into `buf`. Returns the number of bytes read, which is 0 at the end of the table.
    ///
    /// # Errors
    /// `InvalidArgument` for a table that is not part of the copy; `Io`.
    pub fn read(&self, uid: u128, offset: u64, buf: &mut [u8]) -> Result<usize> {
        let meta = self.meta(uid)?;
        let path = table_path(&self.dir, meta.number);
        let left = usize::try_from(meta.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let len = left.min(buf.len());
        let Some(part) = buf.get_mut(..len).filter(|part| !part.is_empty()) else { return Ok(0) };
        let file = self.vfs.open_read(&path).context("open", &path)?;
        file.advise(offset, len as u64, Advice::Sequential);
        file.read_exact_at(part, offset).context("read", &path)?;
        Ok(len)
    }

    /// Checks the digest of every table against the description, to avoid sending damaged data. The receiver checks the
    /// digests again.
    ///
    /// # Errors
    /// `Corruption` naming the table; `Io`.
    pub fn verify(&self) -> Result<()> {
        let tables = self.description.state.tables.values();
        tables.map(|t| &t.meta).try_for_each(|meta| {
            let path = table_path(&self.dir, meta.number);
            check_digest(&*self.vfs, &path, meta)
        })
    }

    /// Like [`verify`](Self::verify), for one table. A sender that verifies each table just before sending it reads the
    /// table from disk only once.
    ///
    /// # Errors
    /// As [`verify`](Self::verify); `InvalidArgument` for a table that is not part of the copy.
    pub fn verify_table(&self, uid: u128) -> Result<()> {
        let meta = self.meta(uid)?;
        check_digest(&*self.vfs, &table_path(&self.dir, meta.number), meta)
    }

    /// Removes one table, so that a large copy can be [removed](Self::remove) in steps. The copy is incomplete
    /// afterwards.
    ///
    /// # Errors
    /// `InvalidArgument` for a table that is not part of the copy; `Io`.
    pub fn remove_table(&self, uid: u128) -> Result<()> {
        let path = table_path(&self.dir, self.meta(uid)?.number);
        self.vfs.unlink(&path).context("remove", &path)
    }

    /// Removes the copy, which releases the disk space held by its tables.
    ///
    /// # Errors
    /// As [`discard`](Self::discard).
    pub fn remove(self) -> Result<()> {
        Self::discard(&*self.vfs, &self.dir)
    }

    /// Removes the copy in `dir`, whether it is complete or left over from an interrupted checkpoint, export or
    /// removal. Succeeds if there is none.
    ///
    /// # Errors
    /// `Locked` if a store is open in `dir`, or `InvalidArgument` if it holds a store or unrelated files; nothing is
    /// removed in these cases. After `Io`, the remains are not a complete copy and the call can be retried.
    pub fn discard(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
        if !vfs.exists(dir).context("look for", dir)? {
            return Ok(());
        }
        let _lock = lock(vfs, dir)?;
        let listing = Listing::read(vfs, dir)?;
        check_discardable(vfs, dir, &listing)?;
        // Remove the marker first, so that the remains do not count as a copy.
        for (iteration, number) in &listing.markers {
            let marker = marker_path(dir, *iteration, *number);
            vfs.unlink(&marker).context("remove", &marker)?;
        }
        vfs.sync_dir(dir).context("sync", dir)?;
        remove_dir(vfs, &table_dir(dir))?;
        for number in &listing.manifests {
            let manifest = manifest_path(dir, *number);
            vfs.unlink(&manifest).context("remove", &manifest)?;
        }
        // Remove the description last: a manifest without one would look like a store.
        vfs.sync_dir(dir).context("sync", dir)?;
        remove_dir(vfs, dir)
    }

    fn meta(&self, uid: u128) -> Result<&TableMeta> {
        let table = self.numbers.get(&uid).and_then(|it| self.description.state.tables.get(it));
        table.map(|table| &table.meta).ok_or_else(|| unknown_table(uid))
    }
}

/// Fails if `dir` holds a store or files that do not belong to a copy.
fn check_discardable(vfs: &dyn Vfs, dir: &Path, listing: &Listing) -> Result<()> {
    let refuse = |what: &Path, why: &str| {
        let detail = format!("{} {why}: it is not removed", what.display());
        Err(Error::InvalidArgument(detail))
    };
    let description = description_path(dir);
    let described = vfs.exists(&description).context("look for", &description)?;
    let opened = listing.current().is_some_and(|(iteration, _)| iteration > 1);
    let has_manifest = !(listing.markers.is_empty() && listing.manifests.is_empty());
    if opened || (has_manifest && !described) {
        return refuse(dir, "holds a store");
    }
    let tables = table_dir(dir);
    let known = [&description, &lock_path(dir), &tables];
    let ours = |path: &PathBuf| {
        let marker = |(iteration, number): &(u64, _)| marker_path(dir, *iteration, *number);
        known.contains(&path)
            || parse_manifest(path).is_some()
            || listing.markers.iter().any(|m| marker(m) == *path)
    };
    let mut others = vfs.list(dir).context("list", dir)?;
    others.retain(|path| !ours(path));
    if vfs.exists(&tables).context("look for", &tables)? {
        let table_files = vfs.list(&tables).context("list", &tables)?;
        others.extend(table_files.into_iter().filter(|path| parse_table(path).is_none()));
    }
    others.first().map_or(Ok(()), |other| refuse(other, "is not part of a copy of a store"))
}

pub(crate) fn unknown_table(uid: u128) -> Error {
    Error::InvalidArgument(format!("table {uid:032x} is not part of the snapshot"))
}

impl Store {
    /// Returns the tables of `checkpoint` that this store has replaced since. Only removing those frees disk space.
    #[must_use]
    pub fn replaced_tables(&self, checkpoint: &Checkpoint) -> Vec<SnapshotTable> {
        let version = Arc::clone(&self.inner().superversion.load().version);
        let live: BTreeSet<u128> = version.tables().map(|table| table.meta().uid).collect();
        let mut tables = checkpoint.tables();
        tables.retain(|table| !live.contains(&table.uid));
        tables
    }

    /// Verifies the table or blob file `uid`, if this store still has it. Findings appear in [`damage`](Self::damage).
    ///
    /// A checkpoint shares its files with the store, so call this when [`Checkpoint::verify_table`] fails.
    ///
    /// # Errors
    /// `Corruption`; `Io`.
    pub fn verify_table(&self, uid: u128) -> Result<()> {
        let inner = self.inner();
        let version = Arc::clone(&inner.superversion.load().version);
        let Some(table) = version.tables().find(|table| table.meta().uid == uid) else {
            return Ok(());
        };
        let verified = verify_table(table).map(drop);
        if let Err(error) = &verified {
            inner.report_table(table, error);
            inner.settle_damage()?;
        }
        verified
    }
}

impl Inner {
    /// Creates a checkpoint of the flushed data.
    pub(crate) fn checkpoint(&self, dir: &Path) -> Result<Checkpoint> {
        let since = self.stopwatch();
        let mut catalog = self.catalog.lock();
        self.state.lock().check_writable()?;
        // Consume a file number for the ID, which keeps IDs unique.
        let allocated = catalog.allocate();
        let (formats, mut state) = (catalog.formats(), catalog.state().clone());
        // Holding the version keeps its files on disk while they are linked.
        let version = Arc::clone(&self.superversion.load().version);
        drop(catalog);
        let (_number, snapshot_id) = allocated.inspect_err(|e| self.on_edit_failure(e))?;
        self.check_undamaged(&version)?;
        let adopted = state.apply(&[Item::Adopted { id: snapshot_id, fresh: true }]);
        adopted.map_err(|detail| Error::InvalidArgument(format!("snapshot id: {detail}")))?;
        let store_id = self.options.store_id;
        let description = Description { formats, store_id, snapshot_id, state, exported: None };
        new_dir(&*self.vfs, dir)?;
        let made = version
            .tables()
            .try_for_each(|table| {
                let to = table_path(dir, table.meta().number);
                link_or_copy(&*self.vfs, table.path(), &to, table.meta())
            })
            .and_then(|()| complete(&self.vfs, dir, description));
        let made = made.inspect_err(|_| remove_incomplete(&*self.vfs, dir))?;
        let tables = &made.description.state.tables;
        self.options.events.emit(|| Event::CheckpointMade {
            dir: dir.to_path_buf(),
            position: made.position().index,
            tables: tables.len(),
            bytes: tables.values().map(|placed| placed.meta.len).sum(),
            took: since.map(|since| since.elapsed()),
        });
        Ok(made)
    }

    /// Returns whether the store is a copy that has never been opened, in which case it is expected to have no WAL.
    pub(crate) fn is_fresh_copy(&self) -> bool {
        self.catalog.lock().state().adopted.is_some_and(|(_, fresh)| fresh)
    }

    /// Records that the copy now has a WAL.
    pub(crate) fn mark_copy_opened(&self) -> Result<()> {
        let mut catalog = self.catalog.lock();
        let Some((id, true)) = catalog.state().adopted else { return Ok(()) };
        let committed = catalog.commit(&[Item::Adopted { id, fresh: false }]);
        drop(catalog);
        committed.inspect_err(|e| self.on_edit_failure(e))
    }

    fn check_undamaged(&self, version: &Version) -> Result<()> {
        match version.tables().find(|t| self.is_quarantined(t.meta().number)) {
            None => Ok(()),
            Some(table) => {
                let detail = "the table is damaged, and a copy of the store would be too";
                Err(Error::corruption(table.path(), 0, detail))
            }
        }
    }
}

/// Creates the directories of a copy. `dir` must be empty or not exist.
pub(crate) fn new_dir(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
    create_dir_durable(vfs, dir).context("create", dir)?;
    if !vfs.list(dir).context("list", dir)?.is_empty() {
        let detail = format!("{} is not empty: a copy needs a directory of its own", dir.display());
        return Err(Error::InvalidArgument(detail));
    }
    let tables = table_dir(dir);
    create_dir_durable(vfs, &tables).context("create", &tables)
}

/// Removes the directories of an incomplete copy, best effort.
pub(crate) fn remove_incomplete(vfs: &dyn Vfs, dir: &Path) {
    let _as_far_as_possible = remove_dir(vfs, &table_dir(dir)).is_ok();
    let _as_far_as_possible = remove_dir(vfs, dir).is_ok();
}

/// Completes a copy whose tables are in place by writing the description, manifest and marker, in that order.
pub(crate) fn complete(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    description: Description,
) -> Result<Checkpoint> {
    let tables = table_dir(dir);
    vfs.sync_dir(&tables).context("sync", &tables)?;
    let encoded = description.encode();
    write_file(&**vfs, &description_path(dir), &encoded)?;
    // The description must be durable first: a manifest without one would look like a store.
    vfs.sync_dir(dir).context("sync", dir)?;
    let mut state = description.state.clone();
    let number = state.next_file;
    state.next_file = FileNumber(number.0 + 1);
    let epoch = fold64(description.snapshot_id).max(1);
    let Description { formats, store_id, .. } = description;
    let header = Header { formats, store_id, number, epoch };
    ManifestFile::create(&**vfs, &manifest_path(dir, number), header, &state)?;
    switch(&**vfs, dir, 1, number)?;
    Ok(Checkpoint::new(Arc::clone(vfs), dir, description, encoded))
}
