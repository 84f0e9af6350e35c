//! The block cache: data blocks, index partitions and filter partitions, keyed by table uid and offset and weighted by
//! size.
//!
//! Uids are never reused, so the items of a deleted table cannot be mistaken for current ones; they age out. Concurrent
//! misses on the same item read it only once.
//!
//! Every lookup needs index and filter partitions, so an open table pins the ones it has used and bypasses the cache
//! for them, as long as all tables together pin at most half of the cache's size. Pinned bytes are deducted from the
//! cache's capacity, so the total stays within the configured size however large the store is.
//!
//! Hot data blocks are accessed through slots (`sstable::slot`), which also bypass the cache. The cache gives
//! such blocks a second chance before evicting them. If every block of a shard was used since the last sweep, the shard
//! exceeds its capacity by one block until the next insertion.

use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quick_cache::sync::Cache;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};

use crate::error::Result;
use crate::perf::{self, Count};
use crate::read_metrics::{ReadCount, ReadCounts};
use crate::sstable::filter::Filter;
use crate::sstable::index::IndexPartition;
use crate::sstable::slot::SlotRef;

/// Estimated size of a cached item, used to size the initial allocation.
const ESTIMATED_ITEM_BYTES: usize = 4 * 1024;

/// Free bytes required for the cache to count as having room. The margin allows for shards that fill unevenly.
const HEADROOM_BYTES: u64 = 1024 * 1024;

/// The share of the cache for items that have been used again. The rest must hold all blocks of a repeated short scan,
/// or each is evicted just before its next use.
const HOT_SHARE: f64 = 0.85;
/// Per-item overhead: the cache entry, reference counts and allocator metadata.
const ITEM_OVERHEAD_BYTES: usize = 128;

/// The kinds of memory that tables pin. Each kind is refused once the total of all pinned bytes reaches its share of
/// the cache.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Share {
    /// Index and filter partitions: half.
    Partitions,
    /// [Slots](crate::sstable::slot): an eighth. With indexes that large, few lookups find their block in memory, so
    /// the space is better spent on partitions.
    Slots,
}

impl Share {
    const fn divisor(self) -> u64 {
        match self {
            Self::Partitions => 2,
            Self::Slots => 8,
        }
    }
}

/// A cache key: the folded table uid, the offset, and the form in which the bytes are cached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BlockId {
    pub(crate) table: u64,
    pub(crate) offset: u64,
    pub(crate) kind: CacheKind,
}

impl Hash for BlockId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.table);
        state.write_u64(self.offset << 2 | self.kind as u64);
    }
}

/// The kind of a cached item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CacheKind {
    /// A data block.
    Data,
    /// An index partition.
    Index,
    Filter,
    /// A data block without [superseded entries](crate::sstable::present).
    Present,
}

impl CacheKind {
    /// Returns the counter for a hit or miss of this kind.
    const fn count(self, hit: bool) -> ReadCount {
        match (self, hit) {
            (Self::Data | Self::Present, true) => ReadCount::DataHit,
            (Self::Data | Self::Present, false) => ReadCount::DataMiss,
            (Self::Index, true) => ReadCount::IndexHit,
            (Self::Index, false) => ReadCount::IndexMiss,
            (Self::Filter, true) => ReadCount::FilterHit,
            (Self::Filter, false) => ReadCount::FilterMiss,
        }
    }
}

/// A cached item.
#[derive(Clone, Debug)]
pub(crate) enum Cached {
    /// The bytes of a data block that has been parsed once, and its slot if it has one.
    Block(Arc<[u8]>, Option<SlotRef>),
    Index(Arc<IndexPartition>),
    Filter(Arc<Filter>),
}

impl Cached {
    fn weight(&self) -> usize {
        ITEM_OVERHEAD_BYTES
            + match self {
                Self::Block(block, _) => block.len(),
                Self::Index(index) => index.weight(),
                Self::Filter(filter) => filter.weight(),
            }
    }
}

#[derive(Clone, Debug)]
struct ByteWeighter;

impl Weighter<BlockId, Cached> for ByteWeighter {
    fn weight(&self, _id: &BlockId, cached: &Cached) -> u64 {
        cached.weight() as u64
    }
}

/// Eviction hooks: spare recently used blocks, and clear the slots of evicted ones.
#[derive(Clone, Debug)]
struct Slots;

impl Lifecycle<BlockId, Cached> for Slots {
    type RequestState = Evicted;

    fn is_pinned(&self, _id: &BlockId, cached: &Cached) -> bool {
        matches!(cached, Cached::Block(_, Some(slot)) if slot.take_used())
    }

    fn on_evict(&self, evicted: &mut Evicted, _id: BlockId, cached: Cached) {
        if evicted.first.is_none() {
            evicted.first = Some(cached);
        } else {
            evicted.more.push(cached);
        }
    }
}

/// The items that one insertion evicted, usually just one. Their slots are cleared on drop, outside the cache's locks.
#[derive(Default)]
struct Evicted {
    first: Option<Cached>,
    more: Vec<Cached>,
}

impl Drop for Evicted {
    fn drop(&mut self) {
        for cached in self.first.iter().chain(&self.more) {
            if let Cached::Block(raw, Some(slot)) = cached {
                slot.take(raw);
            }
        }
    }
}

/// Mixes the two words of a [`BlockId`]; uids are already random. Unseeded, so that runs are reproducible.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct MixHasher(u64);

impl Hasher for MixHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }
    fn write_u64(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 = mixed ^ (mixed >> 32);
    }
}

type Shards = Cache<BlockId, Cached, ByteWeighter, BuildHasherDefault<MixHasher>, Slots>;

/// The block cache of a store, and the budget for memory that its tables pin.
#[derive(Debug)]
pub struct BlockCache {
    /// `None` if caching is disabled.
    shards: Option<Shards>,
    /// The combined budget for cached and pinned items.
    bytes: u64,
    /// Bytes pinned by tables. The lock keeps the capacity of `shards` equal to the rest of the budget.
    held: Mutex<u64>,
    /// A copy of `held` for lock-free capacity checks.
    held_hint: AtomicU64,
    counts: ReadCounts,
}

impl BlockCache {
    /// Creates a cache with a budget of `bytes` for cached and pinned items together. Zero disables caching.
    pub fn new(bytes: usize) -> Self {
        let items = (bytes / ESTIMATED_ITEM_BYTES).max(16);
        let shards = OptionsBuilder::new()
            .estimated_items_capacity(items)
            .weight_capacity(bytes as u64)
            .hot_allocation(HOT_SHARE)
            .build()
            .ok()
            .filter(|_| bytes > 0)
            .map(|options| {
                Cache::with_options(options, ByteWeighter, BuildHasherDefault::default(), Slots)
            });
        Self {
            shards,
            bytes: bytes as u64,
            held: Mutex::new(0),
            held_hint: AtomicU64::new(0),
            counts: ReadCounts::default(),
        }
    }

    /// Returns the read counters of the tables that use this cache.
    pub const fn counts(&self) -> &ReadCounts {
        &self.counts
    }

    /// Returns the item, calling `load` on a miss. If `fill` is false, a loaded item is not inserted and the lookup is
    /// not counted: one-pass readers (compactions, verification, long scans) would distort the hit rate.
    pub(crate) fn get(
        &self,
        id: BlockId,
        fill: bool,
        load: impl FnOnce() -> Result<Cached>,
    ) -> Result<Cached> {
        let cached = self.shards.as_ref().and_then(|shards| shards.get(&id));
        if fill {
            self.counts.add(id.kind.count(cached.is_some()), 1);
        }
        match (cached, &self.shards) {
            (Some(cached), _) => {
                perf::count(Count::CacheHits, 1);
                Ok(cached)
            }
            (None, Some(shards)) if fill => shards.get_or_insert_with(&id, load),
            (None, _) => load(),
        }
    }

    /// Returns the item if it is cached.
    pub(crate) fn peek(&self, id: BlockId) -> Option<Cached> {
        let cached = self.shards.as_ref()?.get(&id)?;
        self.count_hit(id.kind, true);
        Some(cached)
    }

    /// Adds an item that [`BlockCache::peek`] has not found.
    pub(crate) fn insert(&self, id: BlockId, item: Cached) {
        if let Some(shards) = &self.shards {
            shards.insert(id, item);
        }
    }

    /// Counts a hit that bypassed the cache. As in `get`, the hit rate includes it only if `fill` is set.
    pub(crate) fn count_hit(&self, kind: CacheKind, fill: bool) {
        if fill {
            self.counts.add(kind.count(true), 1);
        }
        perf::count(Count::CacheHits, 1);
    }

    /// Counts a miss for an item that was read without being inserted.
    pub(crate) fn count_miss(&self, kind: CacheKind) {
        self.counts.add(kind.count(false), 1);
    }

    /// Returns the budget in bytes.
    pub(crate) const fn capacity(&self) -> u64 {
        self.bytes
    }

    /// Returns whether another block fits without an eviction.
    pub fn has_room(&self) -> bool {
        let room = |s: &Shards| s.weight() + HEADROOM_BYTES <= s.capacity();
        self.shards.as_ref().is_some_and(room)
    }

    /// Reserves `weight` bytes for an item that a table pins, shrinking the cache accordingly. Returns `false` if the
    /// share is exhausted. [`BlockCache::release`] returns the bytes.
    pub(crate) fn hold(&self, weight: usize, share: Share) -> bool {
        let weight = weight as u64;
        let room = |held: u64| self.has_share(share, held, weight);
        if !room(self.held_hint.load(Ordering::Relaxed)) {
            return false;
        }
        let mut held = self.held.lock();
        if !room(*held) {
            return false;
        }
        *held += weight;
        self.resize(*held);
        true
    }

    /// Returns whether [`BlockCache::hold`] would currently grant `bytes` for partitions.
    pub(crate) fn would_hold(&self, bytes: u64) -> bool {
        self.has_share(Share::Partitions, self.held_hint.load(Ordering::Relaxed), bytes)
    }

    /// Returns whether a share has room for `more` bytes when `held` bytes are pinned.
    const fn has_share(&self, share: Share, held: u64, more: u64) -> bool {
        held.saturating_add(more) <= self.bytes / share.divisor()
    }

    /// Drops an item that a table has pinned.
    pub(crate) fn forget(&self, id: BlockId) {
        if let Some(shards) = &self.shards {
            shards.remove(&id);
        }
    }

    /// Releases bytes reserved by [`BlockCache::hold`].
    pub(crate) fn release(&self, weight: u64) {
        if weight > 0 {
            let mut held = self.held.lock();
            *held = held.saturating_sub(weight);
            self.resize(*held);
        }
    }

    /// Evicts all items that no table has pinned.
    pub fn clear(&self) {
        let held = self.held.lock();
        // Unlike `Cache::clear`, eviction empties the slots too. The first sweep spares recently used blocks.
        for shards in [&self.shards; 2].into_iter().flatten() {
            shards.set_capacity(0);
        }
        self.resize(*held);
    }

    fn resize(&self, held: u64) {
        self.held_hint.store(held, Ordering::Relaxed);
        if let Some(shards) = &self.shards {
            shards.set_capacity(self.bytes.saturating_sub(held));
        }
    }

    fn lookups(&self, kind: CacheKind) -> CacheLookups {
        let of = |hit| self.counts.of(kind.count(hit));
        CacheLookups { hits: of(true), misses: of(false) }
    }

    /// Returns the hits and misses since the cache was created, and the bytes that are cached and pinned now.
    pub fn metrics(&self) -> CacheMetrics {
        CacheMetrics {
            data: self.lookups(CacheKind::Data),
            index: self.lookups(CacheKind::Index),
            filter: self.lookups(CacheKind::Filter),
            cached_bytes: self.shards.as_ref().map_or(0, Cache::weight),
            held_bytes: *self.held.lock(),
        }
    }
}

/// Hits and misses for one kind of item. Only reads that fill the cache are counted.
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CacheLookups {
    /// Lookups served from the cache.
    pub hits: u64,
    /// Lookups that read from a file.
    pub misses: u64,
}

/// Block cache usage and hit counts. Accesses to partitions that tables have pinned are not counted as lookups.
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct CacheMetrics {
    /// Data blocks.
    pub data: CacheLookups,
    /// Index partitions.
    pub index: CacheLookups,
    /// Filter partitions.
    pub filter: CacheLookups,
    /// Bytes of cached items.
    pub cached_bytes: u64,
    /// Bytes pinned by open tables, mostly index and filter partitions. Together with `cached_bytes`, this stays within
    /// `Options::cache_bytes`.
    pub held_bytes: u64,
}

impl CacheMetrics {
    /// Returns the number of misses of all kinds.
    #[must_use]
    pub const fn misses(&self) -> u64 {
        self.data.misses + self.index.misses + self.filter.misses
    }

    /// Returns the total size in bytes, including pinned items.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.cached_bytes + self.held_bytes
    }
}
