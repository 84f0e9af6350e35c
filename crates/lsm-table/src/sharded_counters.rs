//! Counters that many threads increment concurrently on every read.
//!
//! A shared atomic bounces its cache line between cores on each increment, which costs as much as a filter probe. Each
//! thread therefore has its own shard, which it increments with a plain load and store. Reading a counter sums the
//! shards.
//!
//! 1. Every shard except the first is owned by one thread at a time, the same thread in all stores. A thread claims a
//!    shard on its first increment and releases it on exit. If none is free, it uses the first shard with atomic adds.
//! 2. No increment is lost: a shard keeps its counts, and the next owner sees them because claiming synchronises with
//!    releasing.

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The number of shards, including the shared one.
const SHARDS: usize = u32::BITS as usize;

/// The shard for threads that could not claim their own.
const SHARED: usize = 0;

/// Marks a thread that has not incremented a counter yet.
const UNCLAIMED: usize = usize::MAX;

/// `N` counters, sharded by thread.
#[derive(Debug)]
pub(crate) struct ShardedCounters<const N: usize>([Shard<N>; SHARDS]);

/// One thread's counters, aligned to avoid false sharing.
#[derive(Debug)]
#[repr(align(64))]
struct Shard<const N: usize>([AtomicU64; N]);

impl<const N: usize> Default for ShardedCounters<N> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Shard(std::array::from_fn(|_| AtomicU64::new(0)))))
    }
}

impl<const N: usize> ShardedCounters<N> {
    #[inline]
    pub(crate) fn add(&self, counter: usize, by: u64) {
        let shard = match SHARD.get() {
            UNCLAIMED => claim(),
            shard => shard,
        };
        let Some(counter) = self.0.get(shard).and_then(|shard| shard.0.get(counter)) else {
            return;
        };
        if shard == SHARED {
            counter.fetch_add(by, Ordering::Relaxed);
        } else {
            // No other thread writes here.
            counter.store(counter.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
        }
    }

    pub(crate) fn sum(&self, counter: usize) -> u64 {
        let counters = self.0.iter().filter_map(|shard| shard.0.get(counter));
        counters.fold(0, |sum, counter| sum.wrapping_add(counter.load(Ordering::Relaxed)))
    }
}

/// One bit per claimed shard. The bit of the shared shard is always set.
static CLAIMED: AtomicU32 = AtomicU32::new(1 << SHARED);

thread_local! {
    /// A copy of the value in `CLAIM` that is cheaper to read, because it has no destructor.
    static SHARD: Cell<usize> = const { Cell::new(UNCLAIMED) };
    static CLAIM: Claim = const { Claim(Cell::new(SHARED)) };
}

/// Releases the shard when the thread exits.
struct Claim(Cell<usize>);

impl Drop for Claim {
    fn drop(&mut self) {
        // Destructors that run after this one use the shared shard.
        SHARD.set(SHARED);
        let shard = self.0.replace(SHARED);
        if shard != SHARED {
            CLAIMED.fetch_and(!(1 << shard), Ordering::Release);
        }
    }
}

#[cold]
fn claim() -> usize {
    let shard = CLAIM.try_with(|claim| {
        let free = |claimed: u32| (claimed != u32::MAX).then(|| claimed | (claimed + 1));
        let before = CLAIMED.try_update(Ordering::Acquire, Ordering::Relaxed, free);
        let shard = before.map_or(SHARED, |claimed| claimed.trailing_ones() as usize);
        claim.0.set(shard);
        shard
    });
    let shard = shard.unwrap_or(SHARED);
    SHARD.set(shard);
    shard
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    #[test]
    fn no_count_is_lost_with_owned_shared_or_reused_shards() {
        const THREADS: usize = SHARDS + 8;
        const ROUNDS: u64 = 3;
        const COUNTS: u64 = 1000;
        let shards = ShardedCounters::<3>::default();
        for _ in 0..ROUNDS {
            // Run all threads concurrently, so that some find no free shard.
            let barrier = Barrier::new(THREADS);
            thread::scope(|scope| {
                for _ in 0..THREADS {
                    scope.spawn(|| {
                        shards.add(1, 5);
                        barrier.wait();
                        (0..COUNTS).for_each(|_| shards.add(2, 1));
                    });
                }
            });
        }
        let threads = THREADS as u64 * ROUNDS;
        assert_eq!(
            (shards.sum(0), shards.sum(1), shards.sum(2)),
            (0, 5 * threads, COUNTS * threads),
            "counters are independent"
        );
    }
}
