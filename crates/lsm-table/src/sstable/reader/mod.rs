//! An open table: its footer is verified, its top block is in memory, and other blocks are read through the cache.

#![deny(clippy::indexing_slicing)]

mod lookup;
mod partitions;
mod values;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::cache::{BlockCache, BlockId, CacheKind, Cached};
use crate::checksum::fold64;
use crate::error::{Error, IoContext, Result};
use crate::format_version::Formats;
use crate::iter::reading::Reading;
use crate::sstable::TableMeta;
use crate::sstable::block::Block;
use crate::sstable::damage::DamageReports;
use crate::sstable::findings::Findings;
use crate::sstable::format::{
    BlockKind, FOOTER_BYTES, Footer, Handle, Source, Tail, read_block, without_trailer,
};
use crate::sstable::index::IndexPartition;
use crate::sstable::key_index::KeyIndex;
use crate::sstable::present::without_superseded;
use crate::sstable::properties::Properties;
use crate::sstable::read_ahead::ReadAhead;
use crate::sstable::reader::partitions::Pinned;
use crate::sstable::slot::{Slot, SlotRef};
use crate::sstable::top::{self, TopEntry};
use crate::types::FileNumber;
use crate::vfs::{Vfs, VfsFile};

pub use lookup::{FoundEntry, LastBlock};

/// The paths and sizes of tables that have left the version and have no readers left. Bounded by the number of tables,
/// and drained by `store/background/obsolete_files`.
pub type ObsoleteFiles = Arc<Mutex<Vec<(PathBuf, u64)>>>;

/// A handle to an immutable table file.
#[derive(Debug)]
pub struct Table {
    meta: TableMeta,
    path: Arc<Path>,
    file: Arc<dyn VfsFile>,
    uid_fold: u64,
    blocks_end: u64,
    data_end: u64,
    formats: Formats,
    top: Vec<TopEntry>,
    /// The last keys of `top`.
    top_keys: KeyIndex,
    /// The pinned partitions for each entry of `top`.
    held: Box<[Pinned]>,
    /// The bytes reserved from the cache for `held`.
    held_bytes: AtomicU64,
    properties: Properties,
    cache: Arc<BlockCache>,
    obsolete: AtomicBool,
    obsolete_files: ObsoleteFiles,
    reports: Arc<DamageReports>,
    /// The reason why the table could not be opened, if any.
    broken: Option<String>,
    /// The measurements that background work has taken of this file. They are kept only in memory.
    pub findings: Findings,
}

impl Table {
    /// Opens a table and checks its footer and properties against the manifest's description.
    ///
    /// # Errors
    /// `Io`; `Corruption` if anything differs; `UnknownVersion`.
    pub fn open(
        file: Arc<dyn VfsFile>,
        path: &Path,
        meta: TableMeta,
        cache: Arc<BlockCache>,
        obsolete_files: ObsoleteFiles,
    ) -> Result<Self> {
        let len = file.len().context("measure", path)?;
        if len != meta.len {
            return Err(Error::corruption(
                path,
                len.min(meta.len),
                format!("table of {len} bytes where the manifest says {}", meta.len),
            ));
        }
        let tail = Tail::read(&*file, len);
        let read = |buf: &mut [u8], offset| tail.fill(buf, offset);
        let footer = Footer::read_by(read, path, len)?;
        let blocks_end = len - FOOTER_BYTES as u64;
        if footer.uid != meta.uid {
            return Err(Error::corruption(
                path,
                blocks_end,
                format!(
                    "another table: uid {:032x} where the manifest says {:032x}",
                    footer.uid, meta.uid
                ),
            ));
        }
        let source = Source { path, uid: meta.uid, blocks_end };
        let properties = read_properties(source, &footer, read)?;
        if properties.meta(meta.number, meta.len, meta.digest) != meta {
            let detail = "properties differ from the manifest";
            return Err(Error::corruption(path, footer.properties.offset, detail));
        }
        if meta.involves_blobs() && footer.formats < Formats::BLOBS {
            return Err(Error::unknown_feature(path, footer.properties.offset, "a new property"));
        }
        let top_raw = read_block(source, footer.top, BlockKind::Top, read)?;
        let top = top::decode(without_trailer(&top_raw), footer.formats, path, footer.top.offset)?;
        let entries = top.iter().fold(0_u64, |sum, t| sum.saturating_add(t.entries));
        if entries != meta.entries || top.last().is_none_or(|t| t.last_key != meta.largest.user_key)
        {
            return Err(Error::corruption(
                path,
                footer.top.offset,
                format!("the top block counts {entries} entries, the manifest {}", meta.entries),
            ));
        }
        Ok(Self {
            uid_fold: fold64(meta.uid),
            meta,
            path: Arc::from(path),
            file,
            blocks_end,
            data_end: footer.data_end,
            formats: footer.formats,
            top_keys: KeyIndex::new(top.iter().map(|t| t.last_key.as_slice())),
            held: top.iter().map(|_| Pinned::default()).collect(),
            held_bytes: AtomicU64::new(0),
            top,
            properties,
            cache,
            obsolete: AtomicBool::new(false),
            obsolete_files,
            reports: Arc::default(),
            broken: None,
            findings: Findings::default(),
        })
    }

    /// Opens a table that is not part of an open store, without caching.
    ///
    /// # Errors
    /// The same as for [`Table::open`].
    pub fn open_alone(file: Arc<dyn VfsFile>, path: &Path, meta: TableMeta) -> Result<Self> {
        Self::open(file, path, meta, Arc::new(BlockCache::new(0)), ObsoleteFiles::default())
    }

    /// Creates a placeholder for a table that cannot be opened. Every read of its key range fails.
    pub fn broken(
        path: &Path,
        meta: TableMeta,
        reason: &Error,
        cache: Arc<BlockCache>,
        obsolete_files: ObsoleteFiles,
    ) -> Self {
        let no_block = Handle { offset: 0, len: 0 };
        let top = TopEntry {
            last_key: meta.largest.user_key.clone(),
            index: no_block,
            filter: no_block,
            entries: meta.entries,
            min_sequence: meta.min_sequence,
            max_sequence: meta.max_sequence,
            keys: None,
        };
        Self {
            uid_fold: fold64(meta.uid),
            properties: Properties::unknown(meta.uid, meta.partition),
            meta,
            path: Arc::from(path),
            file: Arc::new(NoFile),
            // No block fits below this offset, so none can be read.
            blocks_end: 0,
            data_end: 0,
            formats: Formats::NEWEST,
            top_keys: KeyIndex::new(std::iter::once(top.last_key.as_slice())),
            held: Box::default(),
            held_bytes: AtomicU64::new(0),
            top: vec![top],
            cache,
            obsolete: AtomicBool::new(false),
            obsolete_files,
            reports: Arc::default(),
            broken: Some(reason.to_string()),
            findings: Findings::default(),
        }
    }

    /// Returns the fixed memory use of the open table, excluding the bytes reserved from the cache.
    pub fn memory(&self) -> u64 {
        let bounds = self.meta.smallest.user_key.len() + self.meta.largest.user_key.len();
        let top: usize =
            self.top.iter().map(|entry| size_of_val(entry) + entry.last_key.len()).sum();
        // The blob files in use are listed in `meta` and in `properties`.
        let uses = 2 * self.meta.blob_uses.iter().count() * size_of::<(u64, u64)>();
        let held = size_of_val(&*self.held) + uses;
        (size_of::<Self>() + bounds + top + self.top_keys.weight() + held) as u64
    }

    /// Reports damaged blocks to `reports` from now on.
    pub fn reporting_to(mut self, reports: Arc<DamageReports>) -> Self {
        if let Some(reason) = &self.broken {
            reports.report((self.meta.number, 0), reason);
        }
        self.reports = reports;
        self
    }

    /// Returns whether damage has been reported in this file.
    pub fn has_damage(&self) -> bool {
        self.reports.is_damaged(self.meta.number)
    }

    /// Reopens the file and checks its length and footer.
    pub fn check_ends(&self, vfs: &dyn Vfs) -> Result<()> {
        self.check_open()?;
        let file = vfs.open_read(&self.path).context("open", &self.path)?;
        let len = file.len().context("measure", &self.path)?;
        if len == self.meta.len && Footer::read(&*file, &self.path, len)?.uid == self.meta.uid {
            return Ok(());
        }
        let detail = format!(
            "file of {len} bytes in place of table {:032x} of {} bytes",
            self.meta.uid, self.meta.len
        );
        Err(Error::corruption(&self.path, 0, detail))
    }

    /// Fails if this is a placeholder for a table that could not be opened.
    pub fn check_open(&self) -> Result<()> {
        match &self.broken {
            None => Ok(()),
            Some(reason) => Err(Error::corruption(&self.path, 0, reason.clone())),
        }
    }

    /// Returns the manifest's description, which is available even if the table is broken.
    pub const fn meta(&self) -> &TableMeta {
        &self.meta
    }

    /// Returns the path that the table was opened with, which its errors name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file, for reads that bypass the cache and the checksums. A broken table has only a placeholder.
    pub fn file(&self) -> &dyn VfsFile {
        &*self.file
    }

    /// Returns one entry per index partition, in key order. Never empty: a broken table has one for its whole range.
    pub fn top(&self) -> &[TopEntry] {
        &self.top
    }

    /// Returns the contents of the properties block, or placeholders if the table is broken.
    pub const fn properties(&self) -> &Properties {
        &self.properties
    }

    /// Returns the file offset at which the data and key blocks end and the filters begin, or 0 if the table is broken.
    pub const fn data_end(&self) -> u64 {
        self.data_end
    }

    /// Returns the format version of the file.
    pub const fn formats(&self) -> Formats {
        self.formats
    }

    /// Marks the file as obsolete: it is deleted after the last user of the table is gone.
    pub fn retire(&self) {
        self.obsolete.store(true, Ordering::Release);
    }

    /// Reads a data or index block from disk, bypassing the cache.
    pub fn block(&self, handle: Handle, kind: BlockKind) -> Result<Block> {
        self.parse(self.read(handle, kind)?, handle, kind)
    }

    /// Returns the form of data block needed to read the newest versions at `newest_at`, or all versions for `None`.
    #[inline]
    pub(crate) const fn blocks_for(&self, newest_at: Option<u64>) -> CacheKind {
        match newest_at {
            Some(sequence) if sequence >= self.meta.max_sequence => self.present_blocks(),
            Some(_) | None => CacheKind::Data,
        }
    }

    /// Returns the form of data block needed by readers that can see the whole table. Only that form has slots.
    const fn present_blocks(&self) -> CacheKind {
        // Each delete counts as superseded.
        if self.meta.superseded > self.meta.deletes { CacheKind::Present } else { CacheKind::Data }
    }

    /// Returns a data block of an index partition for a scan, reading through `ahead` on a cache miss.
    pub(crate) fn block_ahead(
        &self,
        index: &Arc<IndexPartition>,
        at: usize,
        kind: CacheKind,
        fill: bool,
        ahead: &mut ReadAhead,
    ) -> Result<Block> {
        let read = |buf: &mut [u8], offset| ahead.read(&*self.file, self.data_end, buf, offset);
        let (handle, raw) =
            self.with_data(index, at, kind, fill, read, |handle, raw| (handle, Arc::clone(raw)))?;
        Block::parsed_before(raw, BlockKind::Data, &self.path, handle.offset)
    }

    pub(crate) fn cache(&self) -> &BlockCache {
        &self.cache
    }

    /// Returns the slot of a data block, if blocks of this kind have one.
    #[inline]
    fn slot<'i>(&self, index: &'i IndexPartition, at: usize, kind: CacheKind) -> Option<&'i Slot> {
        index.slot(at).filter(|_| kind == self.present_blocks())
    }

    /// Calls `apply` with the validated bytes of a data block of an index partition.
    #[inline]
    fn with_data<T>(
        &self,
        index: &Arc<IndexPartition>,
        at: usize,
        kind: CacheKind,
        fill: bool,
        read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
        apply: impl Fn(Handle, &Arc<[u8]>) -> T,
    ) -> Result<T> {
        let Some(handle) = index.handle(at) else {
            return Err(Error::corruption(
                &self.path,
                0,
                "index partition without the block it pointed to",
            ));
        };
        let slot = self.slot(index, at, kind);
        if let Some(applied) = slot.and_then(|slot| slot.with(|raw| apply(handle, raw))) {
            self.cache.count_hit(CacheKind::Data, fill);
            return Ok(applied);
        }
        let raw = self.cached_data(index, at, kind, handle, fill, read)?;
        Ok(apply(handle, &raw))
    }

    /// Reads a data block through the cache.
    fn cached_data(
        &self,
        index: &Arc<IndexPartition>,
        at: usize,
        kind: CacheKind,
        handle: Handle,
        fill: bool,
        read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
    ) -> Result<Arc<[u8]>> {
        let mut loaded = false;
        let has_slot = kind == self.present_blocks();
        let cached = self.cache.get(self.id(handle, kind), fill, || {
            loaded = true;
            let raw = self.read_by(handle, BlockKind::Data, read)?;
            let block = self.parse(raw, handle, BlockKind::Data)?;
            // If the block is not cached, skipping superseded entries is cheaper than removing them.
            let raw = if fill && kind == CacheKind::Present {
                without_superseded(block)?
            } else {
                block.into_raw()
            };
            let slot = has_slot.then(|| SlotRef::new(index, at));
            // Fill the slot before the insertion, so that an eviction always finds the block in its slot.
            if let Some(slot) = slot.as_ref().filter(|_| fill) {
                slot.put(&raw);
            }
            Ok(Cached::Block(raw, slot))
        })?;
        if !loaded && let Some(slot) = self.slot(index, at, kind) {
            slot.set_used();
        }
        match cached {
            Cached::Block(raw, _) => Ok(raw),
            Cached::Index(_) | Cached::Filter(_) => Err(self.wrong_kind(handle)),
        }
    }

    /// Reads a block from disk, bypassing the cache.
    pub fn read(&self, handle: Handle, kind: BlockKind) -> Result<Arc<[u8]>> {
        self.read_by(handle, kind, self.file_reader())
    }

    /// Returns a function that fills a buffer from a file offset.
    fn file_reader(&self) -> impl FnOnce(&mut [u8], u64) -> io::Result<()> {
        |buf, offset| self.file.read_exact_at(buf, offset)
    }

    fn read_by(
        &self,
        handle: Handle,
        kind: BlockKind,
        read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
    ) -> Result<Arc<[u8]>> {
        self.check_open()?;
        read_block(self.source(), handle, kind, read).inspect_err(|e| {
            if let Error::Corruption { detail, .. } = e {
                self.reports.report((self.meta.number, handle.offset), detail);
            }
        })
    }

    const fn id(&self, handle: Handle, kind: CacheKind) -> BlockId {
        BlockId { table: self.uid_fold, offset: handle.offset, kind }
    }

    fn wrong_kind(&self, handle: Handle) -> Error {
        self.corrupt(handle, "the cache returned a block of another kind")
    }

    /// Returns the first index partition that may hold `key`, or the number of partitions if there is none.
    pub fn partition_of(&self, key: &[u8]) -> usize {
        self.top_keys.first_at_or_after(key, |_| false)
    }

    /// Returns an index partition for an iterator, or `None` if `partition` is out of bounds.
    pub fn index_partition(
        &self,
        partition: usize,
        fill: bool,
    ) -> Result<Option<Arc<IndexPartition>>> {
        let Some(top) = self.top.get(partition) else { return Ok(None) };
        Ok(Some(Arc::clone(&*self.part(partition, top, fill)?)))
    }

    /// Returns an index that presents a partition as its key block alone, if that has everything that `reading` needs.
    pub(crate) fn key_block_index(
        &self,
        partition: usize,
        reading: &Reading,
    ) -> Option<Arc<IndexPartition>> {
        let (needed, top) = (reading.head_bytes?, self.top.get(partition)?);
        let keys = top.keys.filter(|keys| keys.head_bytes >= needed)?;
        (reading.newest_at? >= top.max_sequence)
            .then(|| Arc::new(IndexPartition::of_one_block(&top.last_key, keys.handle)))
    }

    fn source(&self) -> Source<'_> {
        Source { path: &self.path, uid: self.meta.uid, blocks_end: self.blocks_end }
    }

    pub(crate) fn corrupt(&self, handle: Handle, detail: &str) -> Error {
        Error::corruption(&self.path, handle.offset, detail)
    }

    /// Returns whether a user key is within the table's bounds.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.meta.smallest.user_key.as_slice() <= key
            && key <= self.meta.largest.user_key.as_slice()
    }
}

/// The file of a placeholder table. All reads fail.
#[derive(Debug)]
struct NoFile;

impl VfsFile for NoFile {
    fn read_exact_at(&self, _buf: &mut [u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn len(&self) -> io::Result<u64> {
        Err(io::ErrorKind::NotFound.into())
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.cache.release(self.held_bytes.load(Ordering::Relaxed));
        if self.obsolete.load(Ordering::Acquire) {
            self.obsolete_files.lock().push((self.path.to_path_buf(), self.meta.len));
        }
    }
}

fn read_properties(
    source: Source<'_>,
    footer: &Footer,
    read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
) -> Result<Properties> {
    let raw = read_block(source, footer.properties, BlockKind::Properties, read)?;
    Properties::decode(without_trailer(&raw), source.path, footer.properties.offset)
}

/// Reconstructs the manifest's description of a table from the table's own metadata.
///
/// # Errors
/// `Io`; `Corruption` if its end is damaged; `UnknownVersion`.
pub fn read_meta(
    file: &dyn VfsFile,
    path: &Path,
    number: FileNumber,
    digest: u128,
) -> Result<TableMeta> {
    let len = file.len().context("measure", path)?;
    let footer = Footer::read(file, path, len)?;
    let blocks_end = len - FOOTER_BYTES as u64;
    let source = Source { path, uid: footer.uid, blocks_end };
    let read = |buf: &mut [u8], offset| file.read_exact_at(buf, offset);
    let properties = read_properties(source, &footer, read)?;
    if properties.uid != footer.uid {
        let detail = "properties of another table";
        return Err(Error::corruption(path, footer.properties.offset, detail));
    }
    Ok(properties.meta(number, len, digest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sstable::filter::{Filter, key_hash};
    use crate::sstable::sample::sample_with;
    use crate::types::FileNumber;

    #[test]
    fn pinned_partitions_leave_cache_and_are_released() {
        let cache = Arc::new(BlockCache::new(64 * 1024));
        let table = sample_with(FileNumber(3), 0, &[b"a", b"b"], &cache);
        table.index_partition(0, false).expect("reads");
        assert_eq!(cache.metrics().bytes(), 0, "a scan without fill caches nothing");
        let hash = key_hash(b"b");
        assert!(table.get(b"b", hash, 9).expect("reads").is_some(), "is there");
        let Some(top) = table.top().first() else { unreachable!("one partition") };
        let index = table.index_partition(0, true).expect("reads").expect("is there");
        let filter = table.load_part::<Filter>(top).expect("reads");
        let held = (index.weight() + index.slots_weight() + filter.weight()) as u64;
        let block = table.block(index.handle(0).expect("one block"), BlockKind::Data);
        let block = block.expect("reads").into_raw().len() as u64;
        let metrics = cache.metrics();
        assert_eq!(metrics.held_bytes, held, "index and filter");
        let more = metrics.cached_bytes - block;
        assert!(more < held, "the cache has the data block only, and {more} bytes with it");
        drop((table, index, filter));
        assert_eq!(cache.metrics().held_bytes, 0, "released");
    }
}
