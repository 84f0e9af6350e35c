//! The state visible to readers: the position of the last published run and each partition's last sequence number.
//!
//! The state is double-buffered: a publish fills the inactive slot, then makes it current. A reader therefore never
//! waits for a writer, even a preempted one, and retries only if a publish completed during its read. All numbers that
//! it reads come from the same publish.
//!
//! Publishes never overlap, because only one run is open at a time.

use lsm_table::types::{MAX_EXTRA_BYTES, Position};

use crate::sync::atomic::{AtomicU64, Ordering, fence};

const WORD_BYTES: usize = 8;

/// The position and sequence numbers of one publish.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Visible {
    pub(crate) position: Position,
    /// Per partition.
    pub(crate) sequences: Vec<u64>,
}

impl Visible {
    pub(crate) fn sequence(&self, partition: usize) -> u64 {
        self.sequences.get(partition).copied().unwrap_or(0)
    }
}

/// A single-writer, lock-free cell that holds the latest [`Visible`].
#[derive(Debug)]
pub(crate) struct VisibleCell {
    /// The number of publishes so far. Its lowest bit selects the current slot.
    published: AtomicU64,
    slots: [Slot; 2],
}

#[derive(Debug)]
struct Slot {
    index: AtomicU64,
    term: AtomicU64,
    extra_bytes: AtomicU64,
    extra: Box<[AtomicU64]>,
    sequences: Box<[AtomicU64]>,
}

impl Slot {
    fn new(partitions: usize) -> Self {
        let words = |count: usize| (0..count).map(|_| AtomicU64::new(0)).collect();
        Self {
            index: AtomicU64::new(0),
            term: AtomicU64::new(0),
            extra_bytes: AtomicU64::new(0),
            extra: words(MAX_EXTRA_BYTES / WORD_BYTES),
            sequences: words(partitions),
        }
    }

    fn fill(&self, position: &Position, sequences: &[u64]) {
        self.index.store(position.index, Ordering::Relaxed);
        self.term.store(position.term, Ordering::Relaxed);
        self.extra_bytes.store(position.extra.len() as u64, Ordering::Relaxed);
        for (word, bytes) in self.extra.iter().zip(position.extra.chunks(WORD_BYTES)) {
            let mut padded = [0; WORD_BYTES];
            for (to, from) in padded.iter_mut().zip(bytes) {
                *to = *from;
            }
            word.store(u64::from_le_bytes(padded), Ordering::Relaxed);
        }
        for (word, sequence) in self.sequences.iter().zip(sequences) {
            word.store(*sequence, Ordering::Relaxed);
        }
    }

    fn copy(&self) -> Visible {
        let extra_bytes = usize::try_from(self.extra_bytes.load(Ordering::Relaxed)).unwrap_or(0);
        let words = self.extra.iter().take(extra_bytes.div_ceil(WORD_BYTES));
        let mut extra: Vec<u8> =
            words.flat_map(|word| word.load(Ordering::Relaxed).to_le_bytes()).collect();
        extra.truncate(extra_bytes);
        let position = Position {
            index: self.index.load(Ordering::Relaxed),
            term: self.term.load(Ordering::Relaxed),
            extra,
        };
        let sequences = self.sequences.iter().map(|word| word.load(Ordering::Relaxed)).collect();
        Visible { position, sequences }
    }
}

impl VisibleCell {
    /// Creates a cell that holds `visible`.
    pub(crate) fn new(visible: &Visible) -> Self {
        let slots = [Slot::new(visible.sequences.len()), Slot::new(visible.sequences.len())];
        slots[0].fill(&visible.position, &visible.sequences);
        Self { published: AtomicU64::new(0), slots }
    }

    /// Returns a consistent copy of the latest publish.
    pub(crate) fn load(&self) -> Visible {
        self.read(Slot::copy)
    }

    /// Returns a partition's last sequence number, or 0 for an unknown partition.
    pub(crate) fn sequence(&self, partition: usize) -> u64 {
        self.read(|slot| {
            slot.sequences.get(partition).map_or(0, |word| word.load(Ordering::Relaxed))
        })
    }

    /// Returns a superversion from `load` and the matching sequence number, for an unpinned read of the newest
    /// versions.
    ///
    /// The superversion is loaded before the number, because a later one may have dropped versions visible at that
    /// number. It is loaded again afterwards, because it is only certain to cover the number if it is still current.
    pub(crate) fn newest<S>(
        &self,
        partition: usize,
        load: impl Fn() -> S,
        same: impl Fn(&S, &S) -> bool,
    ) -> (S, u64) {
        let mut loaded = load();
        loop {
            let sequence = self.sequence(partition);
            let now = load();
            if same(&loaded, &now) {
                return (loaded, sequence);
            }
            loaded = now;
        }
    }

    /// Returns the index of the visible position.
    pub(crate) fn index(&self) -> u64 {
        self.read(|slot| slot.index.load(Ordering::Relaxed))
    }

    /// Makes `position` and `sequences` visible to readers. Must not be called concurrently.
    pub(crate) fn publish(&self, position: &Position, sequences: &[u64]) {
        let before = self.published.load(Ordering::Relaxed);
        // A reader that observes any of the following stores also observes that its slot is no longer current.
        fence(Ordering::Release);
        self.slot(before + 1).fill(position, sequences);
        self.published.store(before + 1, Ordering::Release);
    }

    fn read<T>(&self, read: impl Fn(&Slot) -> T) -> T {
        loop {
            let published = self.published.load(Ordering::Acquire);
            let value = read(self.slot(published));
            fence(Ordering::Acquire);
            // The slot is only overwritten after the next publish.
            if self.published.load(Ordering::Relaxed) == published {
                return value;
            }
        }
    }

    fn slot(&self, published: u64) -> &Slot {
        let [even, odd] = &self.slots;
        if published.is_multiple_of(2) { even } else { odd }
    }
}
