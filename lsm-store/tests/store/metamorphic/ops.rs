//! The operations of a history and their random generation.
//!
//! Every operation is valid at any point: view and iterator indexes are taken modulo their count, and sequence numbers
//! modulo the number written. Any subsequence of a history is therefore a history, which makes shrinking possible.

use std::ops::Bound;

use lsm_store::rng::SplitMix64;

use super::setups::scaled;
use crate::seeds::index;

pub(crate) type Key = Vec<u8>;
pub(crate) type Value = Vec<u8>;
pub(crate) type Bounds = (Bound<Key>, Bound<Key>);

/// A batch of partition, key and value (`None` for a delete), and whether to sync it in `Wal` mode.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Batch {
    pub(crate) ops: Vec<(usize, Key, Option<Value>)>,
    pub(crate) sync: bool,
}

/// A move of an iterator.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Move {
    Next,
    Prev,
    First,
    Last,
    Seek(Key),
    SeekForPrev(Key),
    SetBounds(Bounds),
    /// Switches to the current memtables and tables.
    Refresh,
}

/// One operation.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Op {
    /// Writes batches: atomically in `External` mode, one by one in `Wal` mode. The keys in `read` are read before,
    /// during and after.
    Run {
        batches: Vec<Batch>,
        read: Vec<Key>,
    },
    /// Reads the newest versions.
    Get {
        partition: usize,
        keys: Vec<Key>,
    },
    /// Reads through a view, with both `get` and `multi_get`.
    Read {
        view: usize,
        partition: usize,
        keys: Vec<Key>,
    },
    Scan {
        view: usize,
        partition: usize,
        backward: bool,
    },
    /// Reads all changes since `from` through a view at `at`.
    History {
        partition: usize,
        at: u64,
        from: u64,
        bounds: Bounds,
    },
    TakeView,
    TakeViewAt {
        partition: usize,
        at: u64,
    },
    DropView(usize),
    OpenIter {
        view: usize,
        partition: usize,
        bounds: Bounds,
    },
    Walk {
        iter: usize,
        moves: Vec<Move>,
    },
    DropIter(usize),
    SetFloor(u64),
    /// Computes the digest of a key range at a sequence number.
    Digest {
        partition: usize,
        at: u64,
        start: Key,
        end: Option<Key>,
    },
    /// Creates a checkpoint and opens it as a store.
    Copy,
    /// Exports a range, receives it and ingests it in place.
    Repair {
        partition: usize,
        start: Key,
        end: Option<Key>,
    },
    /// Compacts a range into the last level. Without an `end`, the range is unbounded above.
    Compact {
        partition: usize,
        start: Key,
        end: Option<Key>,
    },
    /// Scrubs this many bytes and expects no damage.
    Scrub(u64),
    /// Frees the files with this percentage of garbage.
    Reclaim(u8),
    Flush,
    StartFlush,
    Verify,
    /// Closes and reopens the store. Existing views and iterators stay readable.
    Close,
    /// Kills the process.
    Kill,
    /// The machine loses power.
    Crash {
        policy: usize,
        seed: u64,
    },
}

/// The key distribution of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preset {
    /// Keys from a small alphabet, so that some are prefixes of others and most are overwritten.
    ManyKeys,
    /// A handful of keys with very many versions each, read at old numbers.
    ManyVersions,
}

/// A generator of random histories.
pub(crate) struct Generator {
    rng: SplitMix64,
    preset: Preset,
}

impl Generator {
    pub(crate) fn new(seed: u64, preset: Preset) -> Self {
        Self { rng: SplitMix64::new(seed ^ 0x6f70_7300), preset }
    }

    pub(crate) fn history(&mut self, length: usize) -> Vec<Op> {
        (0..length).map(|_| self.op()).collect()
    }

    fn number(&mut self) -> usize {
        index(&mut self.rng, 64)
    }

    fn partition(&mut self) -> usize {
        usize::from(self.rng.chance(1, 4))
    }

    fn key(&mut self) -> Key {
        const ALPHABET: [u8; 5] = [0, b'a', b'b', 0xFE, 0xFF];
        const FEW: [&[u8]; 4] = [b"", b"a", b"a\0", b"\xff\xff"];
        if self.preset == Preset::ManyVersions {
            return FEW[index(&mut self.rng, FEW.len())].to_vec();
        }
        let prefix = match self.rng.below(12) {
            // Longer than the common prefix of a block, or as long as a restart head.
            0 => vec![b'p'; 300],
            1 => b"eight by".to_vec(),
            _ => Vec::new(),
        };
        let tail = (0..self.rng.below(4)).map(|_| ALPHABET[index(&mut self.rng, ALPHABET.len())]);
        [prefix, tail.collect()].concat()
    }

    fn keys(&mut self, most: u64) -> Vec<Key> {
        (0..=self.rng.below(most)).map(|_| self.key()).collect()
    }

    fn value(&mut self) -> Value {
        let len = match self.rng.below(24) {
            0 => 0,
            1..=18 => 1 + self.rng.below(12),
            19..=22 => 100 + self.rng.below(300),
            _ => scaled(&mut self.rng, 1 << 10, 1 << 16),
        };
        let tag = self.rng.next_u64().to_le_bytes();
        tag.into_iter().cycle().take(usize::try_from(len).unwrap_or(0)).collect()
    }

    fn batch(&mut self) -> Batch {
        let ops = (0..=self.rng.below(6)).map(|_| {
            let value = self.rng.chance(3, 4).then(|| self.value());
            (self.partition(), self.key(), value)
        });
        Batch { ops: ops.collect(), sync: self.rng.chance(1, 4) }
    }

    fn bound(&mut self) -> Bound<Key> {
        match self.rng.below(3) {
            0 => Bound::Unbounded,
            1 => Bound::Included(self.key()),
            _ => Bound::Excluded(self.key()),
        }
    }

    fn bounds(&mut self) -> Bounds {
        (self.bound(), self.bound())
    }

    fn moves(&mut self) -> Vec<Move> {
        (0..=self.rng.below(25))
            .map(|_| match self.rng.below(21) {
                0..=6 => Move::Next,
                7..=13 => Move::Prev,
                14 => Move::First,
                15 => Move::Last,
                16 | 17 => Move::Seek(self.key()),
                18 => Move::SeekForPrev(self.key()),
                19 => Move::SetBounds(self.bounds()),
                _ => Move::Refresh,
            })
            .collect()
    }

    fn op(&mut self) -> Op {
        let many_versions = self.preset == Preset::ManyVersions;
        match self.rng.below(100) {
            0..=33 => {
                let most = if many_versions { 12 } else { 4 };
                let batches = (0..=self.rng.below(most)).map(|_| self.batch()).collect();
                Op::Run { batches, read: self.keys(3) }
            }
            34..=37 => Op::Get { partition: self.partition(), keys: self.keys(4) },
            38..=43 => {
                Op::Read { view: self.number(), partition: self.partition(), keys: self.keys(6) }
            }
            44..=46 => Op::History {
                partition: usize::from(self.rng.chance(1, 8)),
                at: self.rng.next_u64(),
                from: self.rng.next_u64(),
                bounds: self.bounds(),
            },
            47..=49 => Op::Scan {
                view: self.number(),
                partition: self.partition(),
                backward: self.rng.chance(1, 2),
            },
            50..=52 => Op::TakeView,
            53..=57 => {
                let partition = usize::from(self.rng.chance(1, 8));
                Op::TakeViewAt { partition, at: self.rng.next_u64() }
            }
            58..=60 => Op::DropView(self.number()),
            61..=66 => Op::OpenIter {
                view: self.number(),
                partition: self.partition(),
                bounds: self.bounds(),
            },
            67..=78 => Op::Walk { iter: self.number(), moves: self.moves() },
            79..=80 => Op::DropIter(self.number()),
            81..=83 if !many_versions || self.rng.chance(1, 3) => Op::SetFloor(self.rng.next_u64()),
            84 => {
                let end = self.rng.chance(1, 2).then(|| self.key());
                let partition = self.partition();
                Op::Digest { partition, at: self.rng.next_u64(), start: self.key(), end }
            }
            85 => Op::Copy,
            86 => {
                let end = self.rng.chance(1, 2).then(|| self.key());
                Op::Repair { partition: self.partition(), start: self.key(), end }
            }
            87 => {
                let end = self.rng.chance(1, 2).then(|| self.key());
                Op::Compact { partition: self.partition(), start: self.key(), end }
            }
            81..=88 => Op::Flush,
            89..=90 => Op::StartFlush,
            91 => Op::Reclaim(if self.rng.chance(1, 2) { 1 } else { 30 }),
            92 => Op::Verify,
            93 => Op::Scrub(scaled(&mut self.rng, 1, 1 << 16)),
            94..=95 => Op::Close,
            96..=97 => Op::Kill,
            _ => Op::Crash { policy: self.number(), seed: self.rng.next_u64() },
        }
    }
}
