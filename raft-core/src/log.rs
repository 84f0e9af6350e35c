//! The core's in-memory view of the replicated log: all terms, the newest entries and the memberships.
//!
//! The log starts after `base`: initially position 0, later the last position compacted or covered by a snapshot. The
//! terms of all entries are kept as runs, so that log matching, conflict hints and votes never read storage. Entries
//! are kept in blocks that writes, messages and apply batches share without copying. Old blocks are evicted and
//! reloaded with [`FetchLog`](crate::Effect::FetchLog).
//!
//! ```text
//!  base          first in memory                             last
//!   | 1 1 1 1 2 2 | 2 2 2 2 4 4 4 | 4 | 4 4 4 4 4 | 4 4 4 4 4 |
//!     on disk only       block      block   block     fresh
//!   terms: (1, index 1) (2, index 5) (4, index 11)
//! ```
//!
//! Invariants
//! 1. Indexes are consecutive from `base + 1` to `last`; terms never decrease.
//! 2. The entries in memory are a suffix of the log, without gaps.
//! 3. `memberships` holds the one effective at `base`, unless this node joined with an empty log, followed by all later
//!    ones in log order. The last is effective, whether or not it is committed (Raft §6).

use alloc::{collections::VecDeque, sync::Arc, vec::Vec};

use crate::{
    Body, Entry, LogIndex, LogPos, Membership, Recovered, SnapshotMeta, Term, codec::encoded_len,
};

/// The memory overhead of a block, so that many small blocks count toward the limit.
const BLOCK_OVERHEAD_BYTES: usize = 64;

/// A shared run of consecutive entries.
#[derive(Debug)]
struct Block {
    first: LogIndex,
    bytes: usize,
    entries: Arc<[Entry]>,
}

impl Block {
    fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + self.entries.len() as u64 - 1)
    }
}

/// Consecutive entries from memory, with their encoded size.
#[derive(Debug)]
pub(crate) struct Slice {
    pub(crate) entries: Arc<[Entry]>,
    pub(crate) bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Log {
    base: LogPos,
    runs: Vec<LogPos>,
    last: LogPos,
    blocks: VecDeque<Block>,
    fresh: Vec<Entry>,
    fresh_bytes: usize,
    /// The size of `blocks` and `fresh`, including overhead.
    tail_bytes: usize,
    memberships: Vec<(LogIndex, Arc<Membership>)>,
    /// The effective membership while `memberships` is empty.
    unknown: Arc<Membership>,
}

impl Log {
    pub(crate) fn new(recovered: &Recovered) -> Self {
        Self {
            base: recovered.base,
            runs: recovered.terms.clone(),
            last: recovered.last,
            blocks: VecDeque::new(),
            fresh: Vec::new(),
            fresh_bytes: 0,
            tail_bytes: 0,
            memberships: recovered.memberships.clone(),
            unknown: Arc::new(Membership::unknown()),
        }
    }

    /// Returns the position before the first entry.
    pub(crate) const fn base(&self) -> LogPos {
        self.base
    }

    pub(crate) const fn last(&self) -> LogPos {
        self.last
    }

    pub(crate) const fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// Returns the term at `index`, or `None` outside `base..=last`.
    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index > self.last.index || index < self.base.index {
            return None;
        }
        let run = self.runs.partition_point(|run| run.index <= index);
        Some(if run == 0 { self.base.term } else { self.runs[run - 1].term })
    }

    /// Returns the position at `index`, if it is in the log.
    pub(crate) fn position(&self, index: LogIndex) -> Option<LogPos> {
        self.term_at(index).map(|term| LogPos { term, index })
    }

    /// Returns the last position whose term and index are both at most those of `other`, a position in another log. The
    /// logs can match up to that position but not beyond it (Raft §5.3: one rejection per conflicting term).
    pub(crate) fn hint(&self, other: LogPos) -> LogPos {
        let mut index = other.index.min(self.last.index).max(self.base.index);
        let later = self.runs.partition_point(|run| run.term <= other.term);
        if let Some(run) = self.runs.get(later) {
            index = index.min(run.index.prev());
        }
        self.position(index).unwrap_or(self.base)
    }

    /// Returns the effective membership and the index of its entry.
    pub(crate) fn membership(&self) -> (LogIndex, &Arc<Membership>) {
        match self.memberships.last() {
            Some((at, membership)) => (*at, membership),
            None => (LogIndex(0), &self.unknown),
        }
    }

    /// Returns the membership effective at `index` and all later ones.
    pub(crate) fn memberships_from(&self, index: LogIndex) -> &[(LogIndex, Arc<Membership>)] {
        let later = self.memberships.partition_point(|(at, _)| *at <= index);
        &self.memberships[later.saturating_sub(1)..]
    }

    /// Returns the membership effective at `index` and the index of its entry, if known.
    pub(crate) fn membership_at(&self, index: LogIndex) -> Option<(LogIndex, &Arc<Membership>)> {
        let (at, membership) = self.memberships_from(index).first()?;
        (*at <= index).then_some((*at, membership))
    }

    /// Appends one entry of this node's own term.
    pub(crate) fn push(&mut self, entry: Entry) {
        self.record_append(&entry);
        let bytes = encoded_len(&entry);
        self.fresh_bytes += bytes;
        self.tail_bytes += bytes;
        self.fresh.push(entry);
    }

    /// Appends consecutive entries and shares their memory. Returns their encoded size.
    pub(crate) fn extend(&mut self, entries: Arc<[Entry]>) -> usize {
        self.seal();
        let Some(first) = entries.first().map(|entry| entry.pos.index) else { return 0 };
        let mut bytes = 0;
        for entry in entries.iter() {
            self.record_append(entry);
            bytes += encoded_len(entry);
        }
        self.push_block(Block { first, bytes, entries });
        bytes
    }

    /// Moves the individually appended entries into a block.
    pub(crate) fn seal(&mut self) {
        let Some(first) = self.fresh.first().map(|entry| entry.pos.index) else { return };
        let bytes = core::mem::take(&mut self.fresh_bytes);
        self.tail_bytes -= bytes;
        let entries: Arc<[Entry]> = self.fresh.drain(..).collect();
        self.push_block(Block { first, bytes, entries });
    }

    /// Removes the entry at `from` and all after it.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        assert!(
            from > self.base.index && from <= self.last.index,
            "cannot truncate from index {from} on: the log holds {} to {}",
            self.base.index.next(),
            self.last.index
        );
        self.seal();
        while let Some(block) = self.blocks.pop_back() {
            self.tail_bytes -= block.bytes + BLOCK_OVERHEAD_BYTES;
            if block.first < from {
                let kept = block.entries.iter().take_while(|entry| entry.pos.index < from);
                let entries: Arc<[Entry]> = kept.cloned().collect();
                let bytes = entries.iter().map(encoded_len).sum();
                self.push_block(Block { first: block.first, bytes, entries });
                break;
            }
        }
        while self.runs.last().is_some_and(|run| run.index >= from) {
            self.runs.pop();
        }
        // Several may be truncated at once. The membership effective at `base` always remains.
        while self.memberships.last().is_some_and(|(at, _)| *at >= from) {
            self.memberships.pop();
        }
        let term = self.runs.last().map_or(self.base.term, |run| run.term);
        self.last = LogPos { term, index: from.prev() };
    }

    /// Removes the entries up to `base`, which is a position in the log.
    pub(crate) fn compact(&mut self, base: LogPos) {
        assert!(
            base.index >= self.base.index && self.position(base.index) == Some(base),
            "cannot compact up to {base:?}: the log holds {} to {}",
            self.base.index.next(),
            self.last.index
        );
        let first = base.index.next();
        let gone = self.runs.partition_point(|run| run.index <= first);
        self.runs.drain(..gone.saturating_sub(1));
        if base == self.last {
            self.runs.clear();
        } else if let Some(run) = self.runs.first_mut() {
            run.index = run.index.max(first);
        }
        let known = self.memberships.partition_point(|(at, _)| *at <= base.index);
        self.memberships.drain(..known.saturating_sub(1));
        self.base = base;
        while self.blocks.front().is_some_and(|block| block.last() <= base.index)
            && let Some(block) = self.blocks.pop_front()
        {
            self.tail_bytes -= block.bytes + BLOCK_OVERHEAD_BYTES;
        }
    }

    /// Empties the log and moves its base to the snapshot.
    pub(crate) fn reset(&mut self, snapshot: &SnapshotMeta) {
        (self.base, self.last) = (snapshot.pos, snapshot.pos);
        self.runs.clear();
        self.blocks.clear();
        self.fresh.clear();
        (self.fresh_bytes, self.tail_bytes) = (0, 0);
        let membership = Arc::clone(&snapshot.membership);
        self.memberships = Vec::from([(snapshot.membership_at, membership)]);
    }

    /// Returns the first index in memory, or the index after the last entry if none is in memory.
    pub(crate) fn first_in_memory(&self) -> LogIndex {
        let first = self.blocks.front().map(|block| block.first);
        first
            .or_else(|| self.fresh.first().map(|entry| entry.pos.index))
            .unwrap_or_else(|| self.last.index.next())
    }

    /// Returns entries from `lo` up to `hi`, limited to `max_bytes` but at least one, or `None` if `lo` is not in
    /// memory. The log must be sealed.
    pub(crate) fn slice(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> Option<Slice> {
        if lo > hi || hi > self.last.index {
            return None;
        }
        let at = self.blocks.partition_point(|block| block.first <= lo).checked_sub(1)?;
        let block = &self.blocks[at];
        // Fast path: share the block of a single flush without copying.
        let whole = block.first == lo && block.last() <= hi && block.bytes <= max_bytes;
        if whole {
            let next = self.blocks.get(at + 1);
            if block.last() == hi || next.is_none_or(|next| block.bytes + next.bytes > max_bytes) {
                return Some(Slice { entries: Arc::clone(&block.entries), bytes: block.bytes });
            }
        }
        let mut taken = Vec::new();
        let mut bytes = 0;
        for entry in self.blocks.range(at..).flat_map(|block| block.entries.iter()) {
            if entry.pos.index < lo {
                continue;
            }
            let size = encoded_len(entry);
            if entry.pos.index > hi || (!taken.is_empty() && bytes + size > max_bytes) {
                break;
            }
            bytes += size;
            taken.push(entry.clone());
        }
        (!taken.is_empty()).then(|| Slice { entries: taken.into(), bytes })
    }

    /// Drops the oldest blocks beyond `max_bytes`, but none with entries above `durable`.
    pub(crate) fn evict(&mut self, max_bytes: usize, durable: LogIndex) {
        while self.tail_bytes > max_bytes
            && let Some(block) = self.blocks.front()
            && block.last() <= durable
        {
            self.tail_bytes -= block.bytes + BLOCK_OVERHEAD_BYTES;
            self.blocks.pop_front();
        }
    }

    fn push_block(&mut self, block: Block) {
        self.tail_bytes += block.bytes + BLOCK_OVERHEAD_BYTES;
        self.blocks.push_back(block);
    }

    /// Updates terms, memberships and the last position for an entry that is appended.
    fn record_append(&mut self, entry: &Entry) {
        let pos = entry.pos;
        assert!(
            pos.index == self.last.index.next() && pos.term >= self.last.term,
            "an entry at {pos:?} cannot follow {:?}",
            self.last
        );
        if self.runs.last().map_or(self.base.term, |run| run.term) != pos.term
            || self.runs.is_empty()
        {
            self.runs.push(pos);
        }
        if let Body::Config(membership) = &entry.body {
            self.memberships.push((pos.index, Arc::clone(membership)));
        }
        self.last = pos;
    }

    pub(crate) fn check_invariants(&self) {
        let mut previous = self.base;
        for &run in &self.runs {
            assert!(
                run.index > previous.index && run.term >= previous.term,
                "term runs are out of order: {run:?} after {previous:?}"
            );
            previous = run;
        }
        assert!(
            previous.term == self.last.term,
            "the last run is {previous:?}, the log ends at {:?}",
            self.last
        );
        let in_memory =
            self.blocks.iter().flat_map(|block| block.entries.iter()).chain(&self.fresh);
        let mut expected = self.first_in_memory();
        let mut bytes = self.blocks.len() * BLOCK_OVERHEAD_BYTES;
        let first = expected;
        let base = self.base.index;
        let mut memberships = self.memberships.iter().filter(|(at, _)| *at >= first && *at > base);
        let mut runs = self.runs.iter().peekable();
        let mut term = self.base.term;
        for entry in in_memory {
            // A block may begin with entries that were compacted away.
            if entry.pos.index <= base {
                bytes += encoded_len(entry);
                expected = expected.next();
                continue;
            }
            while let Some(run) = runs.next_if(|run| run.index <= expected) {
                term = run.term;
            }
            assert!(
                entry.pos == LogPos { term, index: expected },
                "the entry at index {expected} is {:?}, by the runs its term is {term}",
                entry.pos
            );
            if let Body::Config(membership) = &entry.body {
                assert!(
                    memberships.next() == Some(&(expected, Arc::clone(membership))),
                    "the membership at index {expected} is not that of the entry there"
                );
            }
            bytes += encoded_len(entry);
            expected = expected.next();
        }
        assert!(memberships.next().is_none(), "a membership has no entry in the log");
        assert!(
            expected == self.last.index.next(),
            "the entries in memory end before index {expected}, the log ends at {}",
            self.last.index
        );
        assert!(
            bytes == self.tail_bytes,
            "{bytes} bytes are in memory, {} counted",
            self.tail_bytes
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, NodeInfo};
    use alloc::collections::BTreeMap;

    fn empty_log() -> Log {
        let nodes = BTreeMap::from([(NodeId::new(1).unwrap(), NodeInfo::default())]);
        Log::new(&Recovered::bootstrap(Arc::new(Membership::of_voters(nodes).unwrap())))
    }

    fn entry(index: u64, term: u64) -> Entry {
        Entry { pos: LogPos { term: Term(term), index: LogIndex(index) }, body: Body::Noop }
    }

    /// Compares runs, blocks and hints with a plain vector of terms.
    #[test]
    fn log_matches_vector_model() {
        let mut x = 0xDEAD_BEEF_CAFE_F00D_u64;
        let mut draw = |n: u64| {
            x ^= x << 13;
            x ^= x >> 7;
            x ^= x << 17;
            x % n
        };
        for _run in 0..400 {
            let mut log = empty_log();
            let mut terms: Vec<u64> = Vec::new();
            for _step in 0..40 {
                let last_term = terms.last().copied().unwrap_or(0);
                match draw(5) {
                    0 => {
                        let term = last_term.max(1) + draw(3);
                        terms.push(term);
                        log.push(entry(terms.len() as u64, term));
                    }
                    1 | 2 => {
                        let mut block = Vec::new();
                        let mut term = last_term.max(1) + draw(2);
                        for _ in 0..draw(4) {
                            term += draw(5) / 4;
                            terms.push(term);
                            block.push(entry(terms.len() as u64, term));
                        }
                        log.extend(block.into());
                    }
                    3 if !terms.is_empty() => {
                        let from = 1 + draw(terms.len() as u64);
                        terms.truncate(usize::try_from(from).unwrap() - 1);
                        log.truncate(LogIndex(from));
                    }
                    _ => {
                        log.seal();
                        log.evict(300, LogIndex(terms.len() as u64));
                    }
                }
                log.check_invariants();
                let len = terms.len() as u64;
                assert_eq!(log.last().index.0, len);
                for index in 0..=len + 2 {
                    let plain = match index {
                        0 => Some(Term(0)),
                        i if i <= len => Some(Term(terms[usize::try_from(i).unwrap() - 1])),
                        _ => None,
                    };
                    assert_eq!(log.term_at(LogIndex(index)), plain, "term at {index} of {terms:?}");
                }
                for _ in 0..5 {
                    let other = LogPos { term: Term(draw(12)), index: LogIndex(draw(len + 3)) };
                    let plain = (1..=len.min(other.index.0))
                        .rev()
                        .map(|i| (Term(terms[usize::try_from(i).unwrap() - 1]), LogIndex(i)))
                        .find(|(term, _)| *term <= other.term)
                        .unwrap_or((Term(0), LogIndex(0)));
                    let hint = log.hint(other);
                    assert_eq!((hint.term, hint.index), plain, "hint for {other:?} in {terms:?}");
                }
                log.seal();
                let lo = log.first_in_memory().0.max(1) + draw(3);
                let (hi, max) = (len, usize::try_from(draw(200)).unwrap());
                if lo <= hi {
                    let slice = log.slice(LogIndex(lo), LogIndex(hi), max).unwrap();
                    let count = slice.entries.len();
                    assert!(count == 1 || slice.bytes <= max, "{} bytes of {max}", slice.bytes);
                    for (at, entry) in (lo..).zip(slice.entries.iter()) {
                        assert_eq!(Some(entry.pos), log.position(LogIndex(at)));
                    }
                }
            }
        }
    }

    #[test]
    fn slice_shares_whole_block() {
        let mut log = empty_log();
        log.push(entry(1, 1));
        log.push(entry(2, 1));
        log.seal();
        let whole = log.slice(LogIndex(1), LogIndex(2), 1_000).unwrap();
        let again = log.slice(LogIndex(1), LogIndex(2), 1_000).unwrap();
        assert!(Arc::ptr_eq(&whole.entries, &again.entries));
    }
}
