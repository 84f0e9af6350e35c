//! Adopts a copy of another store: receives it alongside the live store, then switches to it atomically.
//!
//! ```text
//! incoming/<snapshot id>/SNAPSHOT        the description
//! incoming/<snapshot id>/<uid>.part      a partially received table
//! incoming/<snapshot id>/<uid>.sst       a complete, verified and synced table
//! ```
//!
//! 1. A table counts as received only if its digest matches the description; it is then synced and renamed. Tables that
//!    the store already has, by uid and digest, are linked instead of transferred, and those that arrived for an
//!    earlier copy are moved.
//! 2. Adoption assigns new file numbers to the received tables (reserved first, so that none is reused), syncs their
//!    names, and writes a manifest with the state of the copy. That manifest's marker is the commit point: a crash
//!    leaves either the old store or the new one intact.
//! 3. A table of the old store is reused only if its uid and digest match.
//!
//! "Send a copy to another machine" in the crate documentation describes the sequence of calls on both machines,
//! including crash recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_table::checksum::Digester;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::reader::Table;
use lsm_table::types::{FileNumber, KeyRange, Position, SequenceNumber};
use lsm_table::vfs::{Vfs, VfsFile, create_dir_durable};

use crate::events::Event;
use crate::manifest::catalog::Catalog;
use crate::manifest::current::{Listing, manifest_path, parse_table, table_dir, table_path};
use crate::manifest::edit::{Item, PlacedTable};
use crate::manifest::file::{self, Contents};
use crate::manifest::state::ManifestState;
use crate::options::{Executor, Options};
use crate::store::Store;
use crate::store::copy::checkpoint::{description_path, unknown_table};
use crate::store::copy::description::Description;
use crate::store::copy::files::{
    check_digest, link_or_copy, read_and_digest, read_whole, remove_dir, write_file, wrong_digest,
};
use crate::store::lock::lock;
use crate::store::newest_in;
use crate::wal;

/// Returns the directory for incoming copies.
fn incoming_dir(dir: &Path) -> PathBuf {
    dir.join("incoming")
}

fn snapshot_dir(dir: &Path, id: u128) -> PathBuf {
    incoming_dir(dir).join(format!("{id:032x}"))
}

fn complete_path(dir: &Path, uid: u128) -> PathBuf {
    dir.join(format!("{uid:032x}.sst"))
}

fn part_path(dir: &Path, uid: u128) -> PathBuf {
    dir.join(format!("{uid:032x}.part"))
}

/// Removes the tables of the incoming copy in `dir` that `newer` does not contain. Returns whether any are left;
/// otherwise the whole copy is removed.
fn prune(vfs: &dyn Vfs, dir: &Path, newer: &Description) -> Result<bool> {
    let identities = |of: &Description| -> BTreeSet<_> {
        of.state.tables.values().map(|it| (it.meta.uid, it.meta.len, it.meta.digest)).collect()
    };
    let described = description_path(dir);
    // Without a readable description, nothing is known about the tables.
    let older = read_whole(vfs, &described).and_then(|it| Description::decode(&it, &described));
    let older = older.map(|older| identities(&older)).unwrap_or_default();
    let common: BTreeSet<PathBuf> = (&older & &identities(newer))
        .into_iter()
        .flat_map(|(uid, ..)| [complete_path(dir, uid), part_path(dir, uid)])
        .collect();
    let paths = vfs.list(dir).context("list", dir)?;
    if !paths.iter().any(|path| common.contains(path)) {
        remove_dir(vfs, dir)?;
        return Ok(false);
    }
    for path in paths.iter().filter(|path| !common.contains(*path) && **path != described) {
        vfs.unlink(path).context("remove", path)?;
    }
    Ok(true)
}

/// Moves the tables of the incoming copy in `from` to `to`, and removes the rest of it.
fn move_tables(vfs: &dyn Vfs, from: &Path, to: &Path) -> Result<()> {
    let described = description_path(from);
    for path in vfs.list(from).context("list", from)? {
        if let Some(name) = path.file_name().filter(|_| path != described) {
            vfs.rename(&path, &to.join(name)).context("rename", &path)?;
        }
    }
    vfs.sync_dir(to).context("sync", to)?;
    remove_dir(vfs, from)
}

/// The part of a table that has yet to be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// The table's uid.
    pub uid: u128,
    /// The number of bytes received so far.
    pub offset: u64,
    /// Length of the whole table in bytes.
    pub len: u64,
}

/// A [`Checkpoint`](crate::Checkpoint) of another store that is being received. Received data survives a crash:
/// [resume](Self::resume) the transfer, or begin again with the same description.
pub struct IncomingSnapshot {
    vfs: Arc<dyn Vfs>,
    store_dir: PathBuf,
    dir: PathBuf,
    description: Description,
    /// The incomplete tables, by uid.
    open: BTreeMap<u128, PartialTable>,
}

/// A partially received table.
struct PartialTable {
    meta: TableMeta,
    offset: u64,
    digester: Digester,
    file: Option<Arc<dyn VfsFile>>,
}

impl PartialTable {
    fn new(meta: TableMeta) -> Self {
        Self { meta, offset: 0, digester: Digester::new(), file: None }
    }
}

/// A complete, verified and durable copy of another store, staged alongside the local store.
pub struct StagedSnapshot {
    vfs: Arc<dyn Vfs>,
    store_dir: PathBuf,
    dir: PathBuf,
    pub(crate) description: Description,
}

/// The path shown in errors for a description that is not on disk.
const RECEIVED_PATH: &str = "SNAPSHOT as received";

/// Omits keys, which are user data.
impl fmt::Debug for IncomingSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("IncomingSnapshot");
        shown.field("dir", &self.dir).field("wanted", &self.open.len()).finish_non_exhaustive()
    }
}

/// Omits keys, which are user data.
impl fmt::Debug for StagedSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StagedSnapshot").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl IncomingSnapshot {
    /// Begins or resumes receiving the described copy for the store in `store_dir`. Any other incoming copy is removed,
    /// except for the tables that the two have in common. If the store is open, prefer [`Store::receive`], which also
    /// reuses its existing tables.
    ///
    /// # Errors
    /// `Corruption`, `UnknownVersion` or `UnknownFeature` for an unreadable description; `Io`.
    pub fn begin(vfs: Arc<dyn Vfs>, store_dir: &Path, description: &[u8]) -> Result<Self> {
        Self::begin_with(vfs, store_dir, description, &mut |_| None)
    }

    /// Like [`begin`](Self::begin), but `find_local` returns the path of a table that already exists locally.
    pub(crate) fn begin_with(
        vfs: Arc<dyn Vfs>,
        store_dir: &Path,
        encoded: &[u8],
        find_local: &mut dyn FnMut(&TableMeta) -> Option<PathBuf>,
    ) -> Result<Self> {
        let described = Path::new(RECEIVED_PATH);
        let description = Description::decode(encoded, described)?;
        let dir = snapshot_dir(store_dir, description.snapshot_id);
        let all = incoming_dir(store_dir);
        let mut superseded = Vec::new();
        if vfs.exists(&all).context("look for", &all)? {
            for other in vfs.list(&all).context("list", &all)? {
                // Pruning comes first, since the disk may be full.
                if other != dir && prune(&*vfs, &other, &description)? {
                    superseded.push(other);
                }
            }
        }
        create_dir_durable(&*vfs, &dir).context("create", &dir)?;
        let path = description_path(&dir);
        if vfs.exists(&path).context("look for", &path)? && read_whole(&*vfs, &path)? != encoded {
            // A crash left a torn description.
            vfs.unlink(&path).context("remove", &path)?;
        }
        if !vfs.exists(&path).context("look for", &path)? {
            write_file(&*vfs, &path, encoded)?;
        }
        for other in superseded {
            move_tables(&*vfs, &other, &dir)?;
        }
        let mut this = Self {
            vfs,
            store_dir: store_dir.to_path_buf(),
            dir,
            description,
            open: BTreeMap::new(),
        };
        let metas: Vec<_> =
            this.description.state.tables.values().map(|t| t.meta.clone()).collect();
        for meta in metas {
            if let Some(receiving) = this.transfer_state(meta, find_local)? {
                this.open.insert(receiving.meta.uid, receiving);
            }
        }
        Ok(this)
    }

    /// Returns the position of the described copy without writing anything.
    ///
    /// # Errors
    /// `Corruption` or `UnknownVersion` for an unreadable description.
    pub fn described_position(description: &[u8]) -> Result<Position> {
        let described = Path::new(RECEIVED_PATH);
        Ok(Description::decode(description, described)?.state.position)
    }

    /// Returns the interrupted transfer for the store in `store_dir`, if any. The store need not be open or even exist.
    ///
    /// The caller can continue the transfer, [`finish`](Self::finish) it if nothing is [wanted](Self::wanted), or
    /// [`abort`](Self::abort) it. Copies that have a torn description or have already been adopted are removed.
    ///
    /// # Errors
    /// `UnknownVersion` or `UnknownFeature` if a newer build started the transfer or wrote the store; `Io`.
    pub fn resume(vfs: Arc<dyn Vfs>, store_dir: &Path) -> Result<Option<Self>> {
        let all = incoming_dir(store_dir);
        if !vfs.exists(&all).context("look for", &all)? {
            return Ok(None);
        }
        let adopted_id = adopted_snapshot_id(&*vfs, store_dir)?;
        for dir in vfs.list(&all).context("list", &all)? {
            let path = description_path(&dir);
            if vfs.exists(&path).context("look for", &path)? {
                let encoded = read_whole(&*vfs, &path)?;
                let id = match Description::decode(&encoded, &path) {
                    Err(newer) if newer.is_newer() => return Err(newer),
                    description => description.ok().map(|d| d.snapshot_id),
                };
                if id.is_some_and(|id| dir == snapshot_dir(store_dir, id)) && id != adopted_id {
                    return Self::begin(vfs, store_dir, &encoded).map(Some);
                }
            }
            remove_dir(&*vfs, &dir)?;
        }
        Ok(None)
    }

    /// Returns the transfer state of a table, or `None` if it is complete.
    fn transfer_state(
        &self,
        meta: TableMeta,
        find_local: &mut dyn FnMut(&TableMeta) -> Option<PathBuf>,
    ) -> Result<Option<PartialTable>> {
        let (complete, part) = (self.complete_path(meta.uid), self.part_path(meta.uid));
        if self.vfs.exists(&complete).context("look for", &complete)? {
            return Ok(None);
        }
        if let Some(local) = find_local(&meta)
            && check_digest(&*self.vfs, &local, &meta).is_ok()
        {
            // Use the temporary name, so that a crash cannot leave a partial file under the final one.
            if self.vfs.exists(&part).context("look for", &part)? {
                self.vfs.unlink(&part).context("remove", &part)?;
            }
            link_or_copy(&*self.vfs, &local, &part, &meta)?;
            self.vfs.rename(&part, &complete).context("rename", &part)?;
            return Ok(None);
        }
        let mut receiving = PartialTable::new(meta);
        if !self.vfs.exists(&part).context("look for", &part)? {
            return Ok(Some(receiving));
        }
        let file = self.vfs.open_rw(&part).context("open", &part)?;
        let len = file.len().context("measure", &part)?;
        if len >= receiving.meta.len {
            self.vfs.unlink(&part).context("remove", &part)?;
            return Ok(Some(receiving));
        }
        // These bytes may be corrupt after a crash; the digest check at the end of the table detects that.
        let digester = &mut receiving.digester;
        read_and_digest(&*self.vfs, &part, len, &mut |_, chunk| {
            digester.update(chunk);
            Ok(())
        })?;
        receiving.offset = len;
        receiving.file = Some(file);
        Ok(Some(receiving))
    }

    fn complete_path(&self, uid: u128) -> PathBuf {
        complete_path(&self.dir, uid)
    }

    fn part_path(&self, uid: u128) -> PathBuf {
        part_path(&self.dir, uid)
    }

    /// Returns the unique ID of the copy.
    #[must_use]
    pub const fn id(&self) -> u128 {
        self.description.snapshot_id
    }

    /// Returns the position up to which the copy holds all writes.
    #[must_use]
    pub const fn position(&self) -> &Position {
        &self.description.state.position
    }

    /// Returns the key range of an export and the sequence number up to which it is complete, or `None` for a copy of
    /// the whole store.
    #[must_use]
    pub fn range(&self) -> Option<(&KeyRange, SequenceNumber)> {
        self.description.exported_range()
    }

    /// Returns the incomplete tables and the offset at which each continues.
    #[must_use]
    pub fn wanted(&self) -> Vec<Wanted> {
        let wanted =
            |r: &PartialTable| Wanted { uid: r.meta.uid, offset: r.offset, len: r.meta.len };
        self.open.values().map(wanted).collect()
    }

    /// Appends the next chunk of a table. Returns whether the table is now complete.
    ///
    /// # Errors
    /// `InvalidArgument` for an unwanted table, a wrong offset, or bytes past the end of the table; nothing is changed.
    /// `Corruption` if the completed table does not match the description, or `Io`; after either, the table must be
    /// sent again from the start.
    pub fn write(&mut self, uid: u128, offset: u64, bytes: &[u8]) -> Result<bool> {
        let receiving = self.open.get(&uid).ok_or_else(|| unknown_table(uid))?;
        let left = receiving.meta.len - receiving.offset;
        if offset != receiving.offset || bytes.len() as u64 > left {
            return Err(Error::InvalidArgument(format!(
                "got {} bytes at {offset} of table {uid:032x}, expected at most {left} at {}",
                bytes.len(),
                receiving.offset
            )));
        }
        let taken = self.take(uid, bytes);
        if taken.is_err() {
            // The file's contents are unknown after a failed write or sync, so discard it.
            let part = self.part_path(uid);
            let _removed_later = self.vfs.unlink(&part).is_err();
            if let Some(receiving) = self.open.get_mut(&uid) {
                *receiving = PartialTable::new(receiving.meta.clone());
            }
        }
        taken
    }

    fn take(&mut self, uid: u128, bytes: &[u8]) -> Result<bool> {
        let (part, complete) = (self.part_path(uid), self.complete_path(uid));
        let Some(receiving) = self.open.get_mut(&uid) else { return Err(unknown_table(uid)) };
        let file = match &receiving.file {
            Some(file) => Arc::clone(file),
            None => {
                if self.vfs.exists(&part).context("look for", &part)? {
                    self.vfs.unlink(&part).context("remove", &part)?;
                }
                let file = self.vfs.create_new(&part).context("create", &part)?;
                receiving.file = Some(Arc::clone(&file));
                file
            }
        };
        file.write_all_at(bytes, receiving.offset).context("write", &part)?;
        file.hint_write_back(receiving.offset, bytes.len() as u64);
        receiving.digester.update(bytes);
        receiving.offset += bytes.len() as u64;
        if receiving.offset < receiving.meta.len {
            return Ok(false);
        }
        if receiving.digester.finish() != receiving.meta.digest {
            return Err(wrong_digest(&part));
        }
        file.sync_all().context("sync", &part)?;
        self.vfs.rename(&part, &complete).context("rename", &part)?;
        self.open.remove(&uid);
        Ok(true)
    }

    /// Completes the transfer and makes the copy durable.
    ///
    /// # Errors
    /// `InvalidArgument` if a table is incomplete; `Corruption` if a file is not a valid table, in which case a resumed
    /// transfer requests it again; `Io`.
    pub fn finish(self) -> Result<StagedSnapshot> {
        if !self.open.is_empty() {
            let detail = format!("{} tables of the snapshot are not complete", self.open.len());
            return Err(Error::InvalidArgument(detail));
        }
        self.vfs.sync_dir(&self.dir).context("sync", &self.dir)?;
        for placed in self.description.state.tables.values() {
            let path = self.complete_path(placed.meta.uid);
            let file = self.vfs.open_read(&path).context("open", &path)?;
            let opened = Table::open_alone(file, &path, placed.meta.clone());
            if let Err(Error::Corruption { .. }) = &opened {
                self.vfs.unlink(&path).context("remove", &path)?;
            }
            opened?;
        }
        let Self { vfs, store_dir, dir, description, .. } = self;
        Ok(StagedSnapshot { vfs, store_dir, dir, description })
    }

    /// Aborts the transfer and removes the received files.
    ///
    /// # Errors
    /// `Io`.
    pub fn abort(self) -> Result<()> {
        remove_dir(&*self.vfs, &self.dir)
    }
}

impl StagedSnapshot {
    /// Returns the position up to which the copy holds all writes.
    #[must_use]
    pub const fn position(&self) -> &Position {
        &self.description.state.position
    }

    /// Returns the key range of an export and the sequence number up to which it is complete, or `None` for a copy of
    /// the whole store.
    #[must_use]
    pub fn range(&self) -> Option<(&KeyRange, SequenceNumber)> {
        self.description.exported_range()
    }

    /// Removes the copy.
    ///
    /// # Errors
    /// `Io`.
    pub fn remove(self) -> Result<()> {
        remove_dir(&*self.vfs, &self.dir)
    }

    /// Replaces the store that the copy was received for, which must be closed. The old contents are discarded, even if
    /// they are unreadable. A failure or crash leaves either the old or the new store intact; open it to find out
    /// which.
    ///
    /// # Errors
    /// `InvalidArgument` for invalid options, partitions that differ from the copy's, a range export, or a store with
    /// its own log; `WrongStore`; `UnknownVersion` or `UnknownFeature` if a newer build wrote the store; `Locked`;
    /// `Io`.
    pub fn adopt(self, options: &Options, executor: Executor) -> Result<()> {
        if let Some(problem) = options.problem() {
            return Err(Error::InvalidArgument(problem));
        }
        if self.description.exported.is_some() {
            let detail = "the copy is of a range of keys: it cannot replace a store".to_owned();
            return Err(Error::InvalidArgument(detail));
        }
        if let Some(mismatch) = self.description.state.partition_mismatch(&options.partitions) {
            return Err(Error::InvalidArgument(format!(
                "the copy has other partitions: {mismatch}"
            )));
        }
        let dir = &self.store_dir;
        if wal::exists(&*self.vfs, dir)? {
            let detail = format!("the store in {} has its own log", dir.display());
            return Err(Error::InvalidArgument(detail));
        }
        let tables = table_dir(dir);
        create_dir_durable(&*self.vfs, &tables).context("create", &tables)?;
        let _lock = lock(&*self.vfs, dir)?;
        match Catalog::read(&*self.vfs, dir, options) {
            Ok((old, listing)) => {
                let mut catalog =
                    Catalog::start(Arc::clone(&self.vfs), dir, options, executor, old, &listing)?;
                let mut numbers = BTreeMap::new();
                for placed in self.description.state.tables.values() {
                    let (number, _uid) = catalog.allocate()?;
                    numbers.insert(placed.meta.uid, number);
                }
                catalog.raise(self.description.formats)?;
                self.link_tables(&numbers)?;
                let next_file = catalog.state().next_file;
                catalog.replace(self.new_state(&numbers, next_file)?)?;
            }
            Err(Error::Corruption { .. }) => {
                // The old manifest is unusable, so allocate file numbers above those of all existing files.
                let formats = newest_in(&*self.vfs, dir)?.max(self.description.formats);
                let listing = Listing::read(&*self.vfs, dir)?;
                let mut next = self.first_unused(&listing)?;
                let mut numbers = BTreeMap::new();
                for placed in self.description.state.tables.values() {
                    numbers.insert(placed.meta.uid, FileNumber(next));
                    next += 1;
                }
                self.link_tables(&numbers)?;
                let state = self.new_state(&numbers, FileNumber(next))?;
                let contents = Contents::unwritten(state, formats);
                Catalog::start(Arc::clone(&self.vfs), dir, options, executor, contents, &listing)?;
            }
            Err(e) => return Err(e),
        }
        // If this fails, the next open removes the directory.
        let _removed_later = remove_dir(&*self.vfs, &self.dir).is_err();
        options.events.emit(|| Event::Adopted {
            position: self.description.state.position.index,
            tables: self.description.state.tables.len(),
        });
        Ok(())
    }

    fn link_tables(&self, numbers: &BTreeMap<u128, FileNumber>) -> Result<()> {
        let tables = table_dir(&self.store_dir);
        for placed in self.description.state.tables.values() {
            let Some(number) = numbers.get(&placed.meta.uid) else { continue };
            let to = table_path(&self.store_dir, *number);
            link_or_copy(&*self.vfs, &self.received(placed.meta.uid), &to, &placed.meta)?;
        }
        self.vfs.sync_dir(&tables).context("sync", &tables)
    }

    /// Returns the path of a received table.
    pub(crate) fn received(&self, uid: u128) -> PathBuf {
        complete_path(&self.dir, uid)
    }

    fn new_state(
        &self,
        numbers: &BTreeMap<u128, FileNumber>,
        next_file: FileNumber,
    ) -> Result<ManifestState> {
        renumbered(&self.description, &|uid| numbers.get(&uid).copied(), next_file)
    }

    fn first_unused(&self, listing: &Listing) -> Result<u64> {
        let tables = table_dir(&self.store_dir);
        let paths = self.vfs.list(&tables).context("list", &tables)?;
        let names =
            paths.iter().filter_map(|p| parse_table(p)).chain(listing.manifests.iter().copied());
        let marked = listing.markers.iter().map(|(_, number)| *number);
        let last = names.chain(marked).map(|n| n.0).max().unwrap_or(0);
        last.checked_add(1)
            .ok_or_else(|| Error::InvalidArgument("file numbers are exhausted".to_owned()))
    }
}

/// Returns the copy's state with its tables renumbered, marked as adopted.
fn renumbered(
    description: &Description,
    number_of: &dyn Fn(u128) -> Option<FileNumber>,
    next_file: FileNumber,
) -> Result<ManifestState> {
    let wrong = |detail: String| Error::InvalidArgument(format!("snapshot: {detail}"));
    let mut items = Vec::new();
    for item in description.state.snapshot() {
        items.push(match item {
            Item::AddTable(placed) => {
                let number = number_of(placed.meta.uid);
                let number = number.ok_or_else(|| unknown_table(placed.meta.uid))?;
                let meta = TableMeta { number, ..placed.meta.clone() };
                Item::AddTable(Box::new(PlacedTable { meta, ..*placed }))
            }
            Item::NextFile(_) => Item::NextFile(next_file),
            // The copy has no WAL, and the source's WAL and adoption record do not apply here.
            Item::MinWalSegment(_) | Item::Adopted { .. } => continue,
            other @ (Item::DeleteTable { .. }
            | Item::Flushed { .. }
            | Item::Floor { .. }
            | Item::KeptDeletes { .. }
            | Item::Partition { .. }
            | Item::Separation(_)
            | Item::ConversionLimit(_)
            | Item::Damaged { .. }) => other,
        });
    }
    items.push(Item::Adopted { id: description.snapshot_id, fresh: false });
    let mut state = ManifestState::empty();
    state.apply(&items).map_err(wrong)?;
    Ok(state)
}

/// Returns the ID of the copy that the store in `dir` was created from, unless its manifest is damaged.
fn adopted_snapshot_id(vfs: &dyn Vfs, dir: &Path) -> Result<Option<u128>> {
    let current = Listing::read(vfs, dir).ok().and_then(|listing| listing.current());
    let Some((_, number)) = current else { return Ok(None) };
    match file::read_any(vfs, &manifest_path(dir, number), number) {
        Ok((_, state)) => Ok(state.adopted.map(|(id, _)| id)),
        Err(newer) if newer.is_newer() => Err(newer),
        Err(_damaged) => Ok(None),
    }
}

/// Removes the files of an adopted copy that a crash left behind.
pub(crate) fn remove_adopted(vfs: &dyn Vfs, dir: &Path, id: u128) -> Result<()> {
    remove_dir(vfs, &snapshot_dir(dir, id))
}

impl Store {
    /// Begins or resumes receiving a copy of another store. Tables that this store already has are not requested. See
    /// [`IncomingSnapshot`].
    ///
    /// # Errors
    /// As [`IncomingSnapshot::begin`].
    pub fn receive(&self, description: &[u8]) -> Result<IncomingSnapshot> {
        let inner = self.inner();
        let version = Arc::clone(&inner.superversion.load().version);
        IncomingSnapshot::begin_with(Arc::clone(&inner.vfs), &inner.dir, description, &mut |meta| {
            let same = |t: &&Arc<Table>| {
                let here = t.meta();
                (here.uid, here.len, here.digest) == (meta.uid, meta.len, meta.digest)
            };
            version.tables().find(same).map(|t| t.path().to_path_buf())
        })
    }

    /// Closes this store for all handles, replaces it with the staged copy, and opens the result. Views of the old
    /// store remain readable. A failure or crash leaves either the old or the new store intact; open it again.
    ///
    /// # Errors
    /// As [`close`](Store::close), [`StagedSnapshot::adopt`] and [`open`](Store::open).
    pub fn adopt(self, staged: StagedSnapshot) -> Result<Self> {
        let inner = self.inner();
        let (vfs, dir) = (Arc::clone(&inner.vfs), inner.dir.clone());
        let (options, executor) = (inner.options.clone(), inner.executor);
        if staged.store_dir != dir {
            let detail = format!("the copy was received for {}", staged.store_dir.display());
            return Err(Error::InvalidArgument(detail));
        }
        self.close()?;
        staged.adopt(&options, executor)?;
        Self::open(vfs, &dir, options, executor)
    }
}
