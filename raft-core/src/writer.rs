//! Tracks the durable prefix of the log while writes overlap.
//!
//! Writes are asynchronous and may overwrite each other: the completion of a write says nothing about an index that a
//! later, pending write changes again, even if index and term are the same. Writes are therefore identified by sequence
//! number, and each pending write records the last index that it still covers. An overwrite lowers that index.
//!
//! Invariants
//! 1. All entries up to `durable_index` are on disk and match memory, and no pending write touches them.
//! 2. `covers` never decreases along the queue, and is never below `durable_index`.
//! 3. When no write is pending, `durable_index` is the last index written.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::{LogIndex, Micros, PersistSeq};

/// A write in flight.
#[derive(Clone, Copy, Debug)]
struct Pending {
    seq: PersistSeq,
    /// The last index that is durable once this write is, unless a later one overwrites it.
    covers: LogIndex,
    issued_at: Micros,
    /// On a leader: the time at which a quorum of the other nodes had the same entries.
    replicated_at: Option<Micros>,
}

/// The durable-index bookkeeping of one boot.
#[derive(Debug)]
pub(crate) struct Writer {
    issued: PersistSeq,
    durable: PersistSeq,
    durable_index: LogIndex,
    /// The write that holds the current ballot.
    ballot: PersistSeq,
    pending: VecDeque<Pending>,
    /// The end of the last sync.
    synced_at: Micros,
    /// The durations of the last two syncs, latest first.
    sync_times: [Duration; 2],
}

impl Writer {
    /// Creates a writer for a log that is durable up to `last`.
    pub(crate) const fn new(last: LogIndex) -> Self {
        Self {
            issued: PersistSeq(0),
            durable: PersistSeq(0),
            durable_index: last,
            ballot: PersistSeq(0),
            pending: VecDeque::new(),
            synced_at: Micros(0),
            sync_times: [Duration::ZERO; 2],
        }
    }

    /// Records that the log is about to change at `from`, so earlier writes no longer cover that index or later ones.
    pub(crate) fn overwrite(&mut self, from: LogIndex) {
        let kept = from.prev();
        self.durable_index = self.durable_index.min(kept);
        for write in &mut self.pending {
            write.covers = write.covers.min(kept);
        }
    }

    /// Assigns a sequence number to a write after which the log ends at `last`.
    pub(crate) fn issue(&mut self, last: LogIndex, has_ballot: bool, now: Micros) -> PersistSeq {
        self.issued = PersistSeq(self.issued.0 + 1);
        if has_ballot {
            self.ballot = self.issued;
        }
        let previous = self.pending.back().map_or(self.durable_index, |write| write.covers);
        assert!(
            last >= previous,
            "write {} ends at {last}, but earlier ones cover {previous}",
            self.issued
        );
        self.pending.push_back(Pending {
            seq: self.issued,
            covers: last,
            issued_at: now,
            replicated_at: None,
        });
        self.issued
    }

    /// Records that all writes up to `upto` are durable.
    pub(crate) fn persisted(&mut self, upto: PersistSeq, now: Micros) {
        assert!(
            upto <= self.issued,
            "write {upto} is reported durable but only {} were issued",
            self.issued
        );
        if let Some(oldest) = self.pending.front().filter(|write| write.seq <= upto) {
            self.sync_times = [now.since(oldest.issued_at.max(self.synced_at)), self.sync_times[0]];
            self.synced_at = now;
        }
        while let Some(write) = self.pending.front()
            && write.seq <= upto
        {
            self.durable_index = write.covers;
            self.durable = write.seq;
            self.pending.pop_front();
        }
    }

    /// Returns the index up to which the log is durable.
    pub(crate) const fn durable_index(&self) -> LogIndex {
        self.durable_index
    }

    /// Returns the last durable write.
    pub(crate) const fn durable(&self) -> PersistSeq {
        self.durable
    }

    /// Returns the last issued write.
    pub(crate) const fn issued(&self) -> PersistSeq {
        self.issued
    }

    /// Returns the write that makes the current ballot durable, or `None` if it already is.
    pub(crate) fn ballot_gate(&self) -> Option<PersistSeq> {
        (self.ballot > self.durable).then_some(self.ballot)
    }

    /// Returns the earliest write that makes the log durable up to `index`, or `None` if it already is.
    pub(crate) fn log_gate(&self, index: LogIndex) -> Option<PersistSeq> {
        if index <= self.durable_index {
            return None;
        }
        let at = self.pending.partition_point(|write| write.covers < index);
        let Some(write) = self.pending.get(at) else {
            // The log ends before `index`, so only a future write can cover it.
            return Some(PersistSeq(self.issued.0 + 1));
        };
        Some(write.seq)
    }

    /// Returns when the oldest pending write was issued.
    pub(crate) fn oldest_issued_at(&self) -> Option<Micros> {
        self.pending.front().map(|write| write.issued_at)
    }

    /// Records that a quorum of the other nodes has the log up to `index`.
    pub(crate) fn replicated(&mut self, index: LogIndex, now: Micros) {
        let known = self.pending.partition_point(|write| write.replicated_at.is_some());
        for write in self.pending.range_mut(known..).take_while(|it| it.covers <= index) {
            write.replicated_at = Some(now);
        }
    }

    /// Returns when the oldest pending write was [replicated](Self::replicated).
    pub(crate) fn oldest_replicated_at(&self) -> Option<Micros> {
        self.pending.front()?.replicated_at
    }

    /// Returns how long a sync currently takes, ignoring a single outlier.
    pub(crate) fn sync_time(&self) -> Duration {
        self.sync_times[0].min(self.sync_times[1])
    }

    /// Checks the invariants that can be verified without the disk.
    pub(crate) fn check_invariants(&self, last: LogIndex) {
        let mut previous = (self.durable, self.durable_index);
        for write in &self.pending {
            let this = (write.seq, write.covers);
            assert!(
                this.0 > previous.0 && this.1 >= previous.1,
                "pending writes are out of order: {this:?} after {previous:?}"
            );
            previous = this;
        }
        assert!(previous.1 <= last, "a write covers {}, the log ends at {last}", previous.1);
    }
}

#[cfg(test)]
mod tests {
    use alloc::{collections::VecDeque, vec::Vec};

    use super::Writer;
    use crate::{LogIndex, Micros, PersistSeq};

    /// Runs random schedules of overlapping writes against a model disk. Terms are drawn from {0, 1}, so that an
    /// overwritten entry often looks like its replacement.
    #[test]
    fn durable_index_is_correct_under_overlapping_writes() {
        let mut x = 0x9E37_79B9_7F4A_7C15_u64;
        let mut draw = |n: usize| {
            x ^= x << 13;
            x ^= x >> 7;
            x ^= x << 17;
            usize::try_from(x % n as u64).unwrap()
        };
        let index = |len: usize| LogIndex(len as u64);
        let mut fully_durable = 0_u32;
        let mut would_overclaim = 0_u32;
        for _run in 0..20_000 {
            let mut writer = Writer::new(LogIndex(0));
            let (mut memory, mut disk) = (Vec::<usize>::new(), Vec::<usize>::new());
            let mut writes: VecDeque<(PersistSeq, usize, Vec<usize>)> = VecDeque::new();
            for _step in 0..20 {
                if draw(2) == 0 {
                    let from = 1 + draw(memory.len() + 1);
                    let added: Vec<usize> = (0..draw(3)).map(|_| draw(2)).collect();
                    memory.truncate(from - 1);
                    memory.extend(&added);
                    writer.overwrite(index(from));
                    let seq = writer.issue(index(memory.len()), false, Micros(0));
                    writes.push_back((seq, from, added));
                } else if let Some((first, _, _)) = writes.front() {
                    let upto = PersistSeq(first.0 + draw(writes.len()) as u64);
                    while writes.front().is_some_and(|(seq, _, _)| *seq <= upto) {
                        let (_, from, added) = writes.pop_front().unwrap();
                        disk.truncate(from - 1);
                        disk.extend(&added);
                    }
                    writer.persisted(upto, Micros(0));
                }
                writer.check_invariants(index(memory.len()));
                let durable = usize::try_from(writer.durable_index().0).unwrap();
                assert!(durable <= disk.len() && durable <= memory.len(), "beyond the log");
                assert_eq!(
                    disk[..durable],
                    memory[..durable],
                    "the durable prefix differs from memory"
                );
                let mut after_crash = disk.clone();
                for (_, from, added) in &writes {
                    after_crash.truncate(from - 1);
                    after_crash.extend(added);
                    assert!(
                        durable <= after_crash.len(),
                        "a pending write truncates the durable prefix"
                    );
                    assert_eq!(
                        after_crash[..durable],
                        memory[..durable],
                        "a crash changes the durable prefix"
                    );
                }
                // The gate of every index is the first write after whose completion it is durable.
                for wanted in 1..=memory.len() {
                    match writer.log_gate(index(wanted)) {
                        None => assert!(wanted <= durable, "{wanted} has no gate"),
                        Some(gate) => {
                            assert!(wanted > durable, "{wanted} is durable but has a gate");
                            assert!(gate <= writer.issued(), "{wanted} waits for no write");
                        }
                    }
                }
                if writes.is_empty() {
                    assert_eq!(
                        durable,
                        memory.len(),
                        "no write is pending but the tail is not durable"
                    );
                    fully_durable += 1;
                }
                let same = disk.iter().zip(&memory).take_while(|(a, b)| a == b).count();
                would_overclaim += u32::from(same > durable);
            }
        }
        assert!(fully_durable > 1_000, "the schedule hardly ever drained: {fully_durable}");
        assert!(
            would_overclaim > 1_000,
            "the schedule hardly ever risked overclaiming: {would_overclaim}"
        );
    }

    #[test]
    fn gate_is_earliest_covering_write() {
        let mut writer = Writer::new(LogIndex(3));
        assert_eq!(writer.log_gate(LogIndex(3)), None);
        let first = writer.issue(LogIndex(5), false, Micros(0));
        let second = writer.issue(LogIndex(9), true, Micros(0));
        assert_eq!(writer.log_gate(LogIndex(4)), Some(first));
        assert_eq!(writer.log_gate(LogIndex(6)), Some(second));
        assert_eq!(writer.ballot_gate(), Some(second));
        writer.persisted(first, Micros(0));
        assert_eq!((writer.log_gate(LogIndex(5)), writer.ballot_gate()), (None, Some(second)));
        writer.persisted(second, Micros(0));
        assert_eq!((writer.log_gate(LogIndex(9)), writer.ballot_gate()), (None, None));
    }
}
