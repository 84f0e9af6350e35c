//! [`Urgency`]: how much copying a node accepts to free space.
//!
//! Rewriting a file of which a share `g` is garbage costs `1 / g` bytes per byte freed. A node therefore takes the cheapest
//! garbage first, and stops as soon as it has enough space.

use lsm_store::{Error, Store};

use super::{
    quota::{RESUME_PERCENT, Usage, WARN_PERCENT},
    space::Space,
};

/// The share of the quota from which writes are about to be rejected.
const CRITICAL_PERCENT: u64 = 98;

/// The urgency of freeing space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Urgency {
    /// There is enough space.
    Routine,
    /// The quota or the disk has reached its warning level.
    NearlyFull,
    /// Writes are about to be rejected.
    Critical,
    /// Writes are rejected.
    Full,
    /// An operator has requested a defragmentation.
    Requested,
}

impl Urgency {
    /// Rates a node. `is_over_quota` is the result of [`is_over_quota`].
    #[must_use]
    pub fn of(usage: Usage, is_over_quota: bool, disk: Option<Space>) -> Self {
        if is_over_quota || disk.is_some_and(|disk| disk.is_full) {
            Self::Full
        } else if usage.exceeds(CRITICAL_PERCENT) {
            Self::Critical
        } else if usage.exceeds(WARN_PERCENT) || disk.is_some_and(|disk| disk.is_short) {
            Self::NearlyFull
        } else {
            Self::Routine
        }
    }

    /// Returns the share of garbage that justifies rewriting a file.
    const fn garbage_percent(self) -> u8 {
        match self {
            Self::Routine => 33,
            Self::NearlyFull => 10,
            Self::Critical => 5,
            Self::Full => 1,
            Self::Requested => 0,
        }
    }

    /// Frees space in steps of rising cost, up to that of this urgency. A step ends once the `current` urgency is below it.
    ///
    /// A step that fails does not end the pass, since a later one may free the space that it lacked. The last step that runs
    /// determines the result.
    ///
    /// # Errors
    /// As [`Store::reclaim`].
    pub fn reclaim(
        self,
        store: &Store,
        current: impl Fn() -> Self,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let steps: &[Self] = match self {
            // It rewrites every file with garbage anyway.
            Self::Requested => &[Self::Requested],
            Self::Routine | Self::NearlyFull | Self::Critical | Self::Full => {
                &[Self::Routine, Self::NearlyFull, Self::Critical, Self::Full]
            }
        };
        let mut result = Ok(());
        for step in steps.iter().filter(|step| **step <= self) {
            let is_done = || is_cancelled() || current() < *step;
            if !is_done() {
                result = store.reclaim(step.garbage_percent(), is_done);
            }
        }
        result
    }
}

/// Returns whether a leader with this usage rejects writes, given whether it did at the previous measurement.
#[must_use]
pub const fn is_over_quota(usage: Usage, was_over_quota: bool) -> bool {
    usage.exceeds(if was_over_quota { RESUME_PERCENT } else { 100 })
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, path::Path, sync::Arc};

    use kv_state::{DATA, partitions};
    use lsm_store::{
        Executor, Op, Options, Position, Separation, SequenceNumber, rng::SplitMix64, vfs::MemVfs,
    };

    use super::*;

    const KEYS: u64 = 1_000;

    fn put(store: &Store, key: u64, rng: &mut SplitMix64) {
        let value: Vec<u8> = (0..1_250).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let index = store.visible_position().index + 1;
        let mut run = store.begin_run(Position { index, ..Position::default() }).unwrap();
        let put = Op::Put { key: &key.to_be_bytes(), value: &value };
        run.apply(DATA, SequenceNumber(index), &[put]).unwrap();
        run.publish().unwrap();
    }

    /// Overwrites random keys of a store whose live data takes `percent` of its quota, and returns the write amplification.
    fn overwrite_at(percent: u64) -> f64 {
        let options = Options { table_bytes: 4 << 20, ..Options::new(1, partitions()) };
        let store =
            Store::open(Arc::new(MemVfs::new(1)), Path::new("/db"), options, Executor::Inline)
                .unwrap();
        store.separate_values(Separation::new(1024, 16)).unwrap();
        let mut rng = SplitMix64::new(1);
        (0..KEYS).for_each(|key| put(&store, key, &mut rng));
        store.compact_all().unwrap();
        let (before, is_full) = (store.metrics(), Cell::new(false));
        let quota = store.size().total() * 100 / percent;
        let current = || {
            let size = store.size();
            let usage = Usage::new(size.total() - size.relocated, quota);
            is_full.set(is_over_quota(usage, is_full.get()));
            Urgency::of(usage, is_full.get(), None)
        };
        for round in 0..100 {
            (0..KEYS / 200).for_each(|_| put(&store, rng.next_u64() % KEYS, &mut rng));
            store.flush().unwrap();
            store.set_floor(DATA, store.last_sequence(DATA)).unwrap();
            current().reclaim(&store, current, || false).unwrap();
            assert!(current() < Urgency::Full, "{percent} %, round {round}: {:?}", store.size());
        }
        let after = store.metrics();
        let written = after.compaction_bytes_written - before.compaction_bytes_written;
        let amplification = 1.0 + written as f64 / (after.flush_bytes - before.flush_bytes) as f64;
        println!("at {percent} % of the quota: {amplification:.1} bytes per byte");
        amplification
    }

    #[test]
    fn write_amplification_is_bounded_near_the_quota() {
        for (percent, bound) in [(50, 5.0), (89, 11.0), (94, 21.0)] {
            let amplification = overwrite_at(percent);
            assert!(amplification < bound, "{amplification} at {percent} %");
        }
    }

    #[test]
    fn a_full_store_is_urgent_until_writes_resume() {
        let mut is_full = false;
        for (used, expected) in [
            (80, Urgency::Routine),
            (97, Urgency::NearlyFull),
            (100, Urgency::Critical),
            (101, Urgency::Full),
            (96, Urgency::Full),
            (95, Urgency::NearlyFull),
        ] {
            let usage = Usage::new(used, 100);
            is_full = is_over_quota(usage, is_full);
            assert_eq!(Urgency::of(usage, is_full, None), expected, "{used} %");
        }
    }
}
