//! A table's filter and index partitions, which the table pins while the cache's budget allows and otherwise reads
//! through the cache.
//!
//! A lookup needs one of each, and in a large store none is in memory at first. Reading them one at a time would cost a
//! disk access each. They are adjacent in the file, so a partition's neighbours are read with it while the budget
//! allows.

use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use crate::cache::{CacheKind, Cached, Share};
use crate::error::Result;
use crate::perf::{self, Count};
use crate::read_metrics::ReadCount;
use crate::sstable::filter::Filter;
use crate::sstable::format::{BlockKind, Handle, without_trailer};
use crate::sstable::index::IndexPartition;
use crate::sstable::reader::{FoundEntry, Table};
use crate::sstable::top::TopEntry;

/// The number of partitions in a group that is read together.
const GROUP_PARTITIONS: usize = 32;
/// The size limit of a group read. Above it, only the requested partition is read.
const READ_BYTES_MAX: u64 = 256 * 1024;
/// The memory budget required per file byte before a group is read. A decoded index takes about three times its size on
/// disk.
const MEMORY_PER_BYTE: u64 = 4;

/// The pinned filter and index of one partition.
#[derive(Debug, Default)]
pub(crate) struct Pinned {
    filter: OnceLock<Arc<Filter>>,
    index: OnceLock<Arc<IndexPartition>>,
}

/// A reference to a filter or index that is either pinned by the table or shared with the cache.
pub(crate) enum PartRef<'t, T> {
    Pinned(&'t Arc<T>),
    Shared(Arc<T>),
}

impl<T> Deref for PartRef<'_, T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        match self {
            Self::Pinned(item) => item,
            Self::Shared(item) => item,
        }
    }
}

/// A component of a partition: its filter or its index.
pub(crate) trait Part: Sized {
    const BLOCK: BlockKind;
    const CACHE: CacheKind;

    /// Returns the location of this component.
    fn handle(top: &TopEntry) -> Handle;
    fn place(held: &Pinned) -> &OnceLock<Arc<Self>>;
    /// Parses a block buffer, including its trailer.
    fn parse(raw: Arc<[u8]>, path: &Arc<Path>, offset: u64) -> Result<Self>;
    /// Returns the size in memory.
    fn weight(&self) -> usize;
    fn to_cached(this: &Arc<Self>) -> Cached;
    fn from_cached(cached: Cached) -> Option<Arc<Self>>;
    /// Called when a table pins this component.
    fn held(_this: &Arc<Self>, _by: &Table) {}
}

impl Part for Filter {
    const BLOCK: BlockKind = BlockKind::Filter;
    const CACHE: CacheKind = CacheKind::Filter;

    fn handle(top: &TopEntry) -> Handle {
        top.filter
    }

    fn place(held: &Pinned) -> &OnceLock<Arc<Self>> {
        &held.filter
    }

    fn parse(raw: Arc<[u8]>, path: &Arc<Path>, offset: u64) -> Result<Self> {
        Self::parse(without_trailer(&raw), path, offset)
    }

    fn weight(&self) -> usize {
        Self::weight(self)
    }

    fn to_cached(this: &Arc<Self>) -> Cached {
        Cached::Filter(Arc::clone(this))
    }

    fn from_cached(cached: Cached) -> Option<Arc<Self>> {
        if let Cached::Filter(filter) = cached { Some(filter) } else { None }
    }
}

impl Part for IndexPartition {
    const BLOCK: BlockKind = BlockKind::Index;
    const CACHE: CacheKind = CacheKind::Index;

    fn handle(top: &TopEntry) -> Handle {
        top.index
    }

    fn place(held: &Pinned) -> &OnceLock<Arc<Self>> {
        &held.index
    }

    fn parse(raw: Arc<[u8]>, path: &Arc<Path>, offset: u64) -> Result<Self> {
        Self::parse(raw, path, offset)
    }

    fn weight(&self) -> usize {
        Self::weight(self)
    }

    fn to_cached(this: &Arc<Self>) -> Cached {
        Cached::Index(Arc::clone(this))
    }

    fn from_cached(cached: Cached) -> Option<Arc<Self>> {
        if let Cached::Index(index) = cached { Some(index) } else { None }
    }

    fn held(this: &Arc<Self>, by: &Table) {
        let weight = this.slots_weight();
        if by.cache.hold(weight, Share::Slots) {
            by.held_bytes.fetch_add(weight as u64, Ordering::Relaxed);
            this.make_slots();
        }
    }
}

impl Table {
    /// Returns the filter or index of a partition. If `fill` is false, nothing new is kept in memory.
    #[inline]
    pub(crate) fn part<P: Part>(
        &self,
        partition: usize,
        top: &TopEntry,
        fill: bool,
    ) -> Result<PartRef<'_, P>> {
        let held = self.held.get(partition).map(P::place);
        if let Some(part) = held.and_then(OnceLock::get) {
            perf::count(Count::CacheHits, 1);
            return Ok(PartRef::Pinned(part));
        }
        self.unpinned_part(partition, top, fill)
    }

    fn unpinned_part<P: Part>(
        &self,
        partition: usize,
        top: &TopEntry,
        fill: bool,
    ) -> Result<PartRef<'_, P>> {
        let held = self.held.get(partition).map(P::place);
        if fill
            && self.pin_group::<P>(partition)
            && let Some(part) = held.and_then(OnceLock::get)
        {
            self.cache.count_miss(P::CACHE);
            return Ok(PartRef::Pinned(part));
        }
        let id = self.id(P::handle(top), P::CACHE);
        let cached =
            self.cache.get(id, fill, || Ok(P::to_cached(&Arc::new(self.load_part(top)?))))?;
        let Some(part) = P::from_cached(cached) else {
            return Err(self.wrong_kind(P::handle(top)));
        };
        if let Some(held) = held.filter(|_| fill)
            && self.hold(held, &part)
        {
            self.cache.forget(id);
        }
        Ok(PartRef::Shared(part))
    }

    /// Like [`Table::get`], but returns `None` unless the lookup can be served from pinned partitions and slots.
    pub fn get_in_memory(
        &self,
        key: &[u8],
        hash: u64,
        sequence: u64,
    ) -> Option<Result<Option<FoundEntry>>> {
        let partition = self.partition_of(key);
        let Some(held) = self.held.get(partition).filter(|_| self.meta.min_sequence <= sequence)
        else {
            // The key is past the last partition, or the table is too new. A broken table has no partitions.
            return Some(self.check_open().map(|()| None));
        };
        if !held.filter.get()?.may_contain(hash) {
            self.cache.counts().add(ReadCount::Excluded, 1);
            return Some(Ok(None));
        }
        let index = held.index.get()?;
        let at = index.find(key, sequence);
        let Some(handle) = index.handle(at) else { return Some(Ok(None)) };
        self.slot(index, at, self.blocks_for(Some(sequence)))?.with(|raw| {
            self.cache.count_hit(CacheKind::Data, true);
            self.find_in_block(handle, raw, key, sequence)
        })
    }

    /// Reads the filter or index of a partition from disk.
    pub(crate) fn load_part<P: Part>(&self, top: &TopEntry) -> Result<P> {
        let handle = P::handle(top);
        P::parse(self.read(handle, P::BLOCK)?, &self.path, handle.offset)
    }

    /// Pins an item if the cache grants the bytes. Returns whether this call pinned it.
    fn hold<P: Part>(&self, place: &OnceLock<Arc<P>>, item: &Arc<P>) -> bool {
        let weight = item.weight();
        if !self.cache.hold(weight, Share::Partitions) {
            return false;
        }
        let kept = place.set(Arc::clone(item)).is_ok();
        if kept {
            self.held_bytes.fetch_add(weight as u64, Ordering::Relaxed);
            P::held(item, self);
        } else {
            // Another reader pinned it first.
            self.cache.release(weight as u64);
        }
        kept
    }

    /// Reads the group of components around `partition` in one call and pins them, if the budget allows. Damaged ones
    /// are skipped; the read that needs them reports the error. Returns whether the group was read.
    fn pin_group<P: Part>(&self, partition: usize) -> bool {
        let start = partition - partition % GROUP_PARTITIONS;
        let group = self.top.iter().zip(&self.held).skip(start).take(GROUP_PARTITIONS);
        let handle = |(top, _): (&TopEntry, _)| P::handle(top);
        let (Some(first), Some(last)) =
            (group.clone().next().map(handle), group.clone().last().map(handle))
        else {
            return false;
        };
        let end = last.end().filter(|end| *end <= self.blocks_end);
        let bytes = end.and_then(|end| end.checked_sub(first.offset));
        let Some(bytes) = bytes.filter(|bytes| *bytes <= READ_BYTES_MAX) else { return false };
        if !self.cache.would_hold(bytes * MEMORY_PER_BYTE) {
            return false;
        }
        let mut span = vec![0; usize::try_from(bytes).unwrap_or(0)];
        if self.file.read_exact_at(&mut span, first.offset).is_err() {
            return false;
        }
        let copy = |buf: &mut [u8], offset: u64| {
            let at = offset.checked_sub(first.offset).and_then(|at| usize::try_from(at).ok());
            let from = at.and_then(|at| span.get(at..)?.get(..buf.len()));
            from.map(|from| buf.copy_from_slice(from))
                .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        };
        for (top, held) in group.filter(|(_, held)| P::place(held).get().is_none()) {
            let handle = P::handle(top);
            let part = self
                .read_by(handle, P::BLOCK, copy)
                .and_then(|raw| P::parse(raw, &self.path, handle.offset));
            if let Ok(part) = part {
                self.hold(P::place(held), &Arc::new(part));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::cache::BlockCache;
    use crate::error::Error;
    use crate::sstable::filter::key_hash;
    use crate::sstable::reader::ObsoleteFiles;
    use crate::sstable::sample::sample_with;
    use crate::types::FileNumber;
    use crate::vfs::{MemVfs, Vfs as _};

    const CACHE_BYTES: usize = 4 << 20;

    fn keys() -> Vec<Vec<u8>> {
        (0..20_000_u32).map(|n| format!("{n:08}").into_bytes()).collect()
    }

    fn table(cache: &Arc<BlockCache>) -> Arc<Table> {
        let keys = keys();
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        sample_with(FileNumber(3), 0, &keys, cache)
    }

    fn get(table: &Table, key: &[u8]) -> Result<bool> {
        table.get(key, key_hash(key), 9).map(|found| found.is_some())
    }

    fn read(cache: &BlockCache) -> (u64, u64) {
        let metrics = cache.metrics();
        (metrics.filter.misses, metrics.index.misses)
    }

    #[test]
    fn neighbours_are_read_and_pinned_together() {
        let cache = Arc::new(BlockCache::new(CACHE_BYTES));
        let table = table(&cache);
        assert!(table.top().len() > 3 * GROUP_PARTITIONS, "{} partitions", table.top().len());
        let last_keys: Vec<_> = table.top().iter().map(|top| top.last_key.clone()).collect();
        for key in &last_keys {
            assert!(get(&table, key).expect("reads"), "{key:?}");
        }
        let groups = last_keys.len().div_ceil(GROUP_PARTITIONS) as u64;
        assert_eq!(read(&cache), (groups, groups), "one read of each kind a group");
        assert_eq!(cache.metrics().index.hits, 0, "pinned partitions bypass the cache");
        assert!(cache.metrics().held_bytes > 0, "{cache:?}");
        drop(table);
        assert_eq!(cache.metrics().held_bytes, 0, "released with the table");
    }

    #[test]
    fn small_cache_does_not_read_neighbours() {
        // Half of this is too small for a group.
        let cache = Arc::new(BlockCache::new(32 * 1024));
        let table = table(&cache);
        let last_keys: Vec<_> = table.top().iter().map(|top| top.last_key.clone()).collect();
        let mut before = 0;
        for key in &last_keys {
            let held = cache.metrics().held_bytes;
            assert!(get(&table, key).expect("reads"), "{key:?}");
            assert!(held >= before && held <= 16 * 1024, "{held} bytes held, before {before}");
            before = held;
        }
        let (filters, indexes) = read(&cache);
        assert_eq!(filters, last_keys.len() as u64, "each filter read on its own");
        assert_eq!(indexes, last_keys.len() as u64, "each index read on its own");
        let slotted = (0..last_keys.len()).filter(|partition| {
            let index = table.index_partition(*partition, false).expect("reads");
            index.is_some_and(|index| index.slot(0).is_some())
        });
        let slots = slotted.count();
        assert!(slots > 0, "slots as long as little is held");
        assert!(slots < last_keys.len() / 4, "no slots once an eighth is held: {slots}");
    }

    #[test]
    fn damaged_neighbour_affects_only_its_keys() {
        let cache = Arc::new(BlockCache::new(CACHE_BYTES));
        let whole = table(&cache);
        let (damaged, other) = (&whole.top()[5], &whole.top()[6]);
        let len = usize::try_from(whole.meta().len).expect("small");
        for handle in [damaged.filter, damaged.index] {
            let mut bytes = vec![0; len];
            whole.file().read_exact_at(&mut bytes, 0).expect("reads");
            bytes[usize::try_from(handle.offset).expect("small") + 3] ^= 4;
            let (vfs, path) = (MemVfs::new(1), Path::new("/table"));
            vfs.create_new(path).expect("creates").write_all_at(&bytes, 0).expect("writes");
            let file = vfs.open_read(path).expect("is there");
            let cache = Arc::new(BlockCache::new(CACHE_BYTES));
            let (meta, obsolete_files) = (whole.meta().clone(), ObsoleteFiles::default());
            let table =
                Table::open(file, path, meta, Arc::clone(&cache), obsolete_files).expect("opens");
            assert!(get(&table, &other.last_key).expect("intact"), "{handle:?}");
            let error = get(&table, &damaged.last_key).expect_err("damaged");
            assert_matches!(&error, Error::Corruption { offset, .. } if *offset == handle.offset, "{error}");
            assert!(get(&table, &other.last_key).expect("intact"), "and after");
        }
    }
}
