//! Slots: direct pointers from an index partition to cached data blocks, which let a lookup skip the cache's hash
//! table.
//!
//! A block stays in its slot from insertion into the cache until eviction, so slots retain no memory that the cache
//! does not account for. The cache does not see lookups through a slot, but the slot has a `used` flag that the cache
//! checks and clears before evicting. The next lookup then goes through the cache, which keeps its recency information
//! current.
//!
//! A block is searched under its slot's read lock, because reference counting would write to the block's memory, which
//! is the slowest part of a lookup to reach. No other lock is taken under it, and no lock is held while waiting for it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::RwLock;

use crate::sstable::index::IndexPartition;

/// The slot of one data block. It fits within a CPU cache line.
#[derive(Debug, Default)]
#[repr(align(32))]
pub(crate) struct Slot {
    raw: RwLock<Option<Arc<[u8]>>>,
    used: AtomicBool,
}

impl Slot {
    /// Calls `apply` with the block, if it is present and the cache has seen it in use.
    #[inline]
    pub(crate) fn with<T>(&self, apply: impl FnOnce(&Arc<[u8]>) -> T) -> Option<T> {
        if !self.used.load(Ordering::Relaxed) {
            return None;
        }
        self.raw.read().as_ref().map(apply)
    }

    /// Records that the cache has seen the block in use.
    pub(crate) fn set_used(&self) {
        self.used.store(true, Ordering::Relaxed);
    }

    fn put(&self, raw: &Arc<[u8]>) {
        *self.raw.write() = Some(Arc::clone(raw));
    }

    /// Clears the slot, unless it holds a later load of the block.
    fn take(&self, raw: &Arc<[u8]>) {
        let mut place = self.raw.write();
        if place.as_ref().is_some_and(|own| Arc::ptr_eq(own, raw)) {
            let block = place.take();
            self.used.store(false, Ordering::Relaxed);
            drop(place);
            drop(block);
        }
    }
}

/// A weak reference to a slot, whose index partition may have been dropped.
#[derive(Clone, Debug)]
pub(crate) struct SlotRef {
    index: Weak<IndexPartition>,
    at: usize,
}

impl SlotRef {
    pub(crate) fn new(index: &Arc<IndexPartition>, at: usize) -> Self {
        Self { index: Arc::downgrade(index), at }
    }

    fn apply<T>(&self, apply: impl FnOnce(&Slot) -> T) -> Option<T> {
        self.index.upgrade()?.slot(self.at).map(apply)
    }

    /// Fills the slot with a block that is about to be cached.
    pub(crate) fn put(&self, raw: &Arc<[u8]>) {
        self.apply(|slot| slot.put(raw));
    }

    /// Clears the slot after the block was evicted.
    pub(crate) fn take(&self, raw: &Arc<[u8]>) {
        self.apply(|slot| slot.take(raw));
    }

    /// Returns whether the block was used since the last call, and clears the flag.
    pub(crate) fn take_used(&self) -> bool {
        self.apply(|slot| {
            slot.used.load(Ordering::Relaxed) && slot.used.swap(false, Ordering::Relaxed)
        }) == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::{BlockCache, CacheKind};
    use crate::iter::reading::Purpose;
    use crate::rng::SplitMix64;
    use crate::sstable::filter::key_hash;
    use crate::sstable::read_ahead::ReadAhead;
    use crate::sstable::reader::Table;
    use crate::sstable::sample::sample_with;
    use crate::types::FileNumber;

    const CACHE_BYTES: usize = 256 * 1024;

    #[test]
    fn eviction_clears_only_its_own_block() {
        let slot = Slot::default();
        let (old, new): (Arc<[u8]>, Arc<[u8]>) = (Arc::from([1]), Arc::from([2]));
        slot.put(&old);
        assert_eq!(slot.with(|raw| raw[0]), None, "the cache has seen no use");
        slot.set_used();
        assert_eq!(slot.with(|raw| raw[0]), Some(1), "in use");
        slot.put(&new);
        slot.take(&old);
        assert_eq!(slot.with(|raw| raw[0]), Some(2), "a different load was evicted");
        slot.take(&new);
        assert_eq!(slot.with(|raw| raw[0]), None, "evicted");
        slot.put(&old);
        assert_eq!(slot.with(|raw| raw[0]), None, "the flag does not carry over to a new load");
    }

    fn keys() -> Vec<Vec<u8>> {
        (0..20_000_u32).map(|n| format!("{n:08}").into_bytes()).collect()
    }

    fn table(keys: &[Vec<u8>], cache: &Arc<BlockCache>) -> Arc<Table> {
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        sample_with(FileNumber(3), 0, &keys, cache)
    }

    /// Returns the number and total size of the blocks in slots, checking that only slot and cache refer to them.
    fn in_slots(table: &Table) -> (usize, usize) {
        let (mut blocks, mut bytes) = (0, 0);
        for partition in 0..table.top().len() {
            let index = table.index_partition(partition, false).expect("reads").expect("is there");
            for raw in index.slots().iter().filter_map(|slot| slot.raw.read().clone()) {
                assert_eq!(Arc::strong_count(&raw), 3, "of the cache, the slot and here");
                blocks += 1;
                bytes += raw.len();
            }
        }
        (blocks, bytes)
    }

    #[test]
    fn slots_match_cache_after_concurrent_reads() {
        let (keys, cache) = (keys(), Arc::new(BlockCache::new(CACHE_BYTES)));
        let table = table(&keys, &cache);
        // A scan that does not fill the cache does not fill slots either.
        let mut ahead = ReadAhead::new(Purpose::Reader);
        for partition in 0..table.top().len() {
            let index = table.index_partition(partition, true).expect("reads").expect("is there");
            for at in 0..index.len() {
                table.block_ahead(&index, at, CacheKind::Data, false, &mut ahead).expect("reads");
            }
        }
        assert_eq!(in_slots(&table), (0, 0), "after a scan without fill");
        std::thread::scope(|scope| {
            for seed in 0..4 {
                let (table, keys) = (&table, &keys);
                scope.spawn(move || {
                    let mut rng = SplitMix64::new(seed);
                    for _ in 0..20_000 {
                        // Half of the reads are of a few keys.
                        let among = if rng.below(2) == 0 { 200 } else { keys.len() as u64 };
                        let key = &keys[usize::try_from(rng.below(among)).expect("small")];
                        let found = table.get(key, key_hash(key), 9).expect("reads");
                        assert_eq!(found.expect("there").value, b"value"[..], "{key:?}");
                    }
                });
            }
        });
        assert!(cache.metrics().data.misses > 10_000, "the cache turned over: {cache:?}");
        let (_, bytes) = in_slots(&table);
        assert!(bytes < CACHE_BYTES, "{bytes} bytes in slots");
        // The blocks left after the race depend on scheduling, but those of the latest reads must be present.
        let read = keys.iter().step_by(keys.len() / 10);
        for key in read.clone() {
            table.get(key, key_hash(key), 9).expect("reads").expect("there");
        }
        let (blocks, _) = in_slots(&table);
        assert!(blocks >= read.count(), "slots are used: {blocks}");
    }

    #[test]
    fn slot_lookup_grants_one_second_chance() {
        let (keys, cache) = (keys(), Arc::new(BlockCache::new(CACHE_BYTES)));
        let table = table(&keys, &cache);
        let get = || table.get(&keys[0], key_hash(&keys[0]), 9).expect("reads").expect("there");
        let index = table.index_partition(0, false).expect("reads").expect("is there");
        let used = |index: &Arc<IndexPartition>| SlotRef::new(index, 0).take_used();
        get();
        let index_in_table = table.index_partition(0, false).expect("reads").expect("is there");
        assert!(!used(&index_in_table), "loaded, not used again");
        get();
        assert!(used(&index_in_table), "used");
        assert!(!used(&index_in_table), "only once");
        let before = cache.metrics().data;
        get();
        assert_eq!(cache.metrics().data.hits, before.hits + 1, "counted");
        assert!(used(&index_in_table), "marked as used again");
        let gone = SlotRef::new(&index, 0);
        drop(index);
        assert!(!gone.take_used(), "a partition that is gone was not used");
    }
}
