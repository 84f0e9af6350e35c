//! The disk space reserve, which keeps a store able to flush by rejecting writes before the disk is full.
//!
//! ```text
//! free ≥ reserve           no restrictions
//! reserve/2 ≤ free         merges run only if their outputs leave half of the reserve free
//! free < reserve/2         writes are rejected up front; reads, flushes and `reclaim` continue
//! ```
//!
//! Free space is measured when a run begins (at most once per 1/32 of the reserve written), after a flush and before a
//! merge. While writes are rejected, every attempt measures it, so that they resume as soon as space is available. A
//! failed measurement is ignored.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lsm_table::error::{Error, Result};

use crate::events::Event;
use crate::options::Options;
use crate::store::inner::Inner;

/// Free space is measured again after this fraction of the reserve was written.
const SAMPLES_PER_RESERVE: u64 = 32;

/// Reclaiming leaves this fraction of the reserve free, for the manifest and the log.
const SPARED_BY_RECLAIM: u64 = 32;

/// The reserve and the latest measurement of free disk space.
#[derive(Debug)]
pub(crate) struct Space {
    /// In bytes; 0 disables monitoring.
    reserve: u64,
    /// Free bytes at the last measurement.
    free: AtomicU64,
    /// Size of the active memtables when a run last measured free space.
    last_active_bytes: AtomicU64,
    /// True if the last measurement caused writes to be rejected.
    refusing: AtomicBool,
}

impl Space {
    pub(crate) fn new(options: &Options) -> Self {
        let reserve = options.space_reserve_bytes.unwrap_or_else(|| options.default_reserve());
        // `u64::MAX` makes the first run measure.
        Self {
            reserve,
            free: AtomicU64::new(u64::MAX),
            last_active_bytes: AtomicU64::new(u64::MAX),
            refusing: AtomicBool::new(false),
        }
    }

    /// Returns the free bytes at the last measurement, or `None` before the first.
    pub(crate) fn free(&self) -> Option<u64> {
        Some(self.free.load(Ordering::Relaxed)).filter(|free| *free != u64::MAX)
    }

    /// Returns the space pressure: 0 with twice the reserve free, rising to 1 where writes are rejected.
    #[expect(clippy::cast_precision_loss, reason = "a ratio")]
    pub(crate) fn pressure(&self) -> f64 {
        let free = self.free.load(Ordering::Relaxed);
        let (most, least) = (self.reserve.saturating_mul(2), self.half());
        if free >= most {
            return 0.0;
        }
        (most - free.max(least)) as f64 / (most - least).max(1) as f64
    }

    /// Returns the free bytes, at the last measurement, that can be taken for good without causing pressure.
    pub(crate) fn surplus(&self) -> u64 {
        self.free.load(Ordering::Relaxed).saturating_sub(self.reserve.saturating_mul(2))
    }

    const fn half(&self) -> u64 {
        self.reserve / 2
    }

    /// Returns whether free space is below the reserve, which restricts merges.
    pub(crate) fn is_low(&self) -> bool {
        self.free.load(Ordering::Relaxed) < self.reserve
    }

    fn no_space(&self) -> Error {
        Error::NoSpace { free: self.free.load(Ordering::Relaxed), needed: self.half() }
    }
}

impl Inner {
    /// Refuses a write while less than half of the reserve is free.
    ///
    /// # Errors
    /// `NoSpace`.
    pub(crate) fn check_space(&self) -> Result<()> {
        let space = &self.space;
        if space.reserve == 0 {
            return Ok(());
        }
        let active = self.superversion.load().active.bytes() as u64;
        let then = space.last_active_bytes.load(Ordering::Relaxed);
        let refused = space.free.load(Ordering::Relaxed) < space.half();
        let sample = space.reserve / SAMPLES_PER_RESERVE;
        if refused || active.checked_sub(then).is_none_or(|written| written >= sample) {
            space.last_active_bytes.store(active, Ordering::Relaxed);
            self.measure_space();
        }
        if space.free.load(Ordering::Relaxed) < space.half() {
            Err(space.no_space())
        } else {
            Ok(())
        }
    }

    /// Returns whether a merge of `bytes` of input may run. It writes at most that much before it frees any space.
    pub(crate) fn has_space_for(&self, bytes: u64) -> bool {
        self.measure_space();
        if self.space.reserve == 0 {
            return true;
        }
        let room =
            self.space.free.load(Ordering::Relaxed).saturating_sub(bytes) >= self.space.half();
        self.counters.merges_refused.add(u64::from(!room));
        room
    }

    /// Returns whether a rewrite that frees space may write `bytes` first. It may use nearly all of the reserve:
    /// otherwise a full disk would stay full.
    pub(crate) fn has_space_to_reclaim(&self, bytes: u64) -> bool {
        self.measure_space();
        let spare = self.space.reserve / SPARED_BY_RECLAIM;
        bytes <= self.space.free.load(Ordering::Relaxed).saturating_sub(spare)
    }

    /// Returns the bytes that a background merge may write. Unlike the checks above, this also measures without a reserve.
    pub(crate) fn room_for_merges(&self) -> u64 {
        self.vfs.free_space(&self.dir).unwrap_or(u64::MAX).saturating_sub(self.space.half())
    }

    /// Like [`room_for_merges`](Self::room_for_merges), for a rewrite that frees space.
    pub(crate) fn room_to_reclaim(&self) -> u64 {
        let spare = self.space.reserve / SPARED_BY_RECLAIM;
        self.vfs.free_space(&self.dir).unwrap_or(u64::MAX).saturating_sub(spare)
    }

    /// Returns the error for a stall that cannot end because compactions lack disk space, if space is low.
    pub(crate) fn out_of_space(&self) -> Option<Error> {
        self.space.is_low().then(|| self.space.no_space())
    }

    /// Measures the free disk space.
    pub(crate) fn measure_space(&self) {
        if self.space.reserve == 0 {
            return;
        }
        let Ok(free) = self.vfs.free_space(&self.dir) else { return };
        let was_low = self.space.is_low();
        self.space.free.store(free, Ordering::Relaxed);
        let needed = self.space.half();
        let refusing = free < needed;
        if self.space.refusing.swap(refusing, Ordering::Relaxed) != refusing {
            self.options.events.emit(|| match refusing {
                true => Event::SpaceLow { free, needed },
                false => Event::SpaceBack { free },
            });
        }
        if was_low && !self.space.is_low() {
            // Deferred merges can run now, and nothing else would schedule them.
            self.schedule_compaction();
        }
    }
}
