//! Floors and pins, which determine the readable sequence numbers and hence the versions that a job may drop.
//!
//! One lock guards registering pins, raising floors and computing a job's bound, so no job can drop a version that a
//! live view sees.

use std::collections::BTreeMap;
use std::time::Instant;

use lsm_table::error::{Error, Result};

use crate::options::Keep;
use crate::store::read::visible::{Visible, VisibleCell};

#[derive(Debug)]
struct Partition {
    keep: Keep,
    floor: u64,
    /// The latest floor that was set with its deletes kept.
    kept_deletes: Option<u64>,
    /// Live views by sequence number.
    pins: BTreeMap<u64, Pin>,
}

/// The views that read at one sequence number.
#[derive(Debug, Default)]
struct Pin {
    views: usize,
    /// The time the pin was first observed. Creating a view does not read the clock, which could dominate its cost.
    since: Option<Instant>,
}

impl Partition {
    /// Returns the oldest sequence number at which a view can be created.
    const fn floor_at(&self, visible: u64) -> u64 {
        match self.keep {
            Keep::All => self.floor,
            Keep::NewestOnly => visible,
        }
    }
}

/// The floors and pins of all partitions.
#[derive(Debug)]
pub(crate) struct Retention {
    partitions: Vec<Partition>,
}

impl Retention {
    /// Creates the state from each partition's retention policy and floor, as recorded in the manifest.
    pub(crate) fn new(partitions: impl Iterator<Item = (Keep, u64)>) -> Self {
        let partition =
            |(keep, floor)| Partition { keep, floor, kept_deletes: None, pins: BTreeMap::new() };
        Self { partitions: partitions.map(partition).collect() }
    }

    /// Returns the oldest readable sequence number, given that `visible` is the newest.
    pub(crate) fn floor(&self, partition: usize, visible: u64) -> u64 {
        self.partitions.get(partition).map_or(0, |p| p.floor_at(visible))
    }

    /// Raises a floor. A lower value is ignored.
    pub(crate) fn raise(&mut self, partition: usize, floor: u64) {
        if let Some(p) = self.partitions.get_mut(partition) {
            p.floor = p.floor.max(floor);
        }
    }

    /// Keeps the deletes at the current floor until it rises.
    pub(crate) fn keep_deletes(&mut self, partition: usize) {
        if let Some(p) = self.partitions.get_mut(partition) {
            p.kept_deletes = Some(p.floor);
        }
    }

    /// Returns the floor if the deletes with that sequence number are kept.
    pub(crate) fn kept_deletes(&self, partition: usize) -> Option<u64> {
        let p = self.partitions.get(partition)?;
        p.kept_deletes.filter(|kept| *kept == p.floor)
    }

    /// Returns the lowest sequence number from which every version is retained.
    pub(crate) fn complete_from(&self, partition: usize, visible: u64) -> u64 {
        match self.floor(partition, visible) {
            0 => 0,
            floor => self.kept_deletes(partition).unwrap_or(floor + 1),
        }
    }

    /// Pins the visible numbers for a view. They are loaded under the retention lock: a job that computed its bound
    /// earlier drops only versions that were already hidden, and a later job respects the pin.
    pub(crate) fn pin_visible(&mut self, visible: &VisibleCell) -> Visible {
        let now = visible.load();
        self.pin(&now.sequences);
        now
    }

    /// Like [`pin_visible`](Self::pin_visible), but pins one partition at `sequence`.
    ///
    /// # Errors
    /// `FutureSequence`, `Compacted`.
    pub(crate) fn pin_at(
        &mut self,
        partition: usize,
        sequence: u64,
        visible: &VisibleCell,
    ) -> Result<Visible> {
        let mut now = visible.load();
        self.check(partition, sequence, now.sequence(partition))?;
        now.sequences.iter_mut().skip(partition).take(1).for_each(|at| *at = sequence);
        self.pin(&now.sequences);
        Ok(now)
    }

    /// Pins the sequence numbers of a view.
    pub(crate) fn pin(&mut self, sequences: &[u64]) {
        for (partition, sequence) in self.partitions.iter_mut().zip(sequences) {
            partition.pins.entry(*sequence).or_default().views += 1;
        }
    }

    /// Timestamps the pins that have no time yet. Does nothing without a clock.
    pub(crate) fn timestamp_pins(&mut self, now: Option<Instant>) {
        for pin in self.partitions.iter_mut().flat_map(|p| p.pins.values_mut()) {
            pin.since = pin.since.or(now);
        }
    }

    /// Releases the pins of a view.
    pub(crate) fn unpin(&mut self, sequences: &[u64]) {
        for (partition, sequence) in self.partitions.iter_mut().zip(sequences) {
            if let Some(pin) = partition.pins.get_mut(sequence) {
                pin.views -= 1;
                if pin.views == 0 {
                    partition.pins.remove(sequence);
                }
            }
        }
    }

    /// Checks that a view can be created at `asked`, given that `visible` is the newest number.
    ///
    /// # Errors
    /// `FutureSequence`, `Compacted`.
    pub(crate) fn check(&self, partition: usize, asked: u64, visible: u64) -> Result<()> {
        if asked > visible {
            return Err(Error::FutureSequence { asked, visible });
        }
        let floor = self.floor(partition, visible);
        if asked < floor {
            return Err(Error::Compacted { asked, floor });
        }
        Ok(())
    }

    /// Returns the [`bound`](Self::bound) for the currently visible number.
    pub(crate) fn bound_now(&self, partition: usize, visible: &VisibleCell) -> u64 {
        self.bound(partition, visible.sequence(partition))
    }

    /// Returns the retention bound for a job that starts now. The job must not change any read at or above it.
    pub(crate) fn bound(&self, partition: usize, visible: u64) -> u64 {
        let Some(p) = self.partitions.get(partition) else { return 0 };
        let oldest_pin = p.pins.first_key_value().map_or(u64::MAX, |(sequence, _)| *sequence);
        p.floor_at(visible).min(visible).min(oldest_pin)
    }

    /// Returns the oldest pinned sequence number.
    pub(crate) fn oldest_pin(&self, partition: usize) -> Option<u64> {
        let p = self.partitions.get(partition)?;
        p.pins.first_key_value().map(|(sequence, _)| *sequence)
    }

    /// Returns the time since which the oldest pin is known to have been held continuously; `None` without a clock.
    pub(crate) fn oldest_pin_since(&self, partition: usize) -> Option<Instant> {
        self.partitions.get(partition)?.pins.first_key_value()?.1.since
    }

    /// Returns the number of live views. Every view pins every partition, so counting one partition suffices.
    pub(crate) fn pins(&self) -> usize {
        self.partitions.first().map_or(0, |p| p.pins.values().map(|pin| pin.views).sum())
    }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, time::Duration};

    use super::*;

    #[test]
    fn bound_respects_pins_floor_and_visibility() {
        let mut retention = Retention::new([(Keep::All, 10), (Keep::NewestOnly, 0)].into_iter());
        assert_eq!(retention.bound(0, 100), 10, "the floor");
        assert_eq!(retention.bound(0, 5), 5, "a floor ahead of replay");
        assert_eq!(retention.bound(1, 100), 100, "newest only");
        retention.pin(&[7, 70]);
        retention.pin(&[7, 70]);
        assert_eq!((retention.bound(0, 100), retention.bound(1, 100)), (7, 70), "pinned");
        retention.unpin(&[7, 70]);
        assert_eq!(retention.bound(1, 100), 70, "one of two is still there");
        retention.unpin(&[7, 70]);
        assert_eq!(retention.bound(1, 100), 100, "none left");
        retention.raise(0, 8);
        assert_eq!(retention.floor(0, 100), 10, "floors do not fall");
    }

    #[test]
    fn oldest_pin_age_counts_from_first_observation() {
        let mut retention = Retention::new(std::iter::once((Keep::All, 0)));
        let start = Instant::now();
        let at = |seconds| Some(start + Duration::from_secs(seconds));
        retention.timestamp_pins(at(1));
        retention.pin(&[8]);
        retention.timestamp_pins(None);
        assert_eq!(retention.oldest_pin_since(0), None, "not timestamped yet");
        retention.timestamp_pins(at(2));
        retention.pin(&[7]);
        retention.timestamp_pins(at(3));
        retention.pin(&[7]);
        retention.timestamp_pins(at(4));
        assert_eq!(retention.oldest_pin_since(0), at(3), "the lowest number, at the first look");
        retention.unpin(&[7]);
        assert_eq!(retention.oldest_pin_since(0), at(3), "one of two is still there");
        retention.unpin(&[7]);
        assert_eq!(retention.oldest_pin_since(0), at(2), "the other number");
        retention.pin(&[7]);
        retention.timestamp_pins(at(5));
        assert_eq!(retention.oldest_pin_since(0), at(5), "a new pin");
    }

    #[test]
    fn reads_below_the_floor_are_rejected() {
        let retention = Retention::new(std::iter::once((Keep::All, 10)));
        assert!(retention.check(0, 10, 20).is_ok(), "at the floor");
        assert_matches!(
            retention.check(0, 9, 20),
            Err(Error::Compacted { floor: 10, .. }),
            "below"
        );
        assert_matches!(retention.check(0, 21, 20), Err(Error::FutureSequence { .. }), "above");
    }
}
