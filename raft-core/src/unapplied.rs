//! The size of the entries after the applied index.
//!
//! Entries may be evicted before they are applied, so their sizes cannot be summed on demand. Instead, the running
//! total is sampled at intervals. Between two marks the size is rounded up, never down, so a limit on it holds; it is
//! exact again once all entries are applied. It covers the whole log rather than one term, so a new leader inherits it.

use alloc::collections::VecDeque;

use crate::LogIndex;

/// The running total of bytes appended, marked at some indexes.
#[derive(Debug)]
pub(crate) struct Unapplied {
    /// Pairs of an index and the total before it, both ascending.
    marks: VecDeque<(LogIndex, u64)>,
    /// The total bytes appended.
    total: u64,
    /// The total bytes known to be applied.
    applied: u64,
    /// Bytes between two marks.
    mark_interval: u64,
}

impl Unapplied {
    /// Starts with `bytes` of unapplied entries from index `first`. Marks are 1/64 of `limit` apart.
    pub(crate) fn new(first: LogIndex, bytes: usize, limit: usize) -> Self {
        let mut unapplied = Self {
            marks: VecDeque::new(),
            total: 0,
            applied: 0,
            mark_interval: (limit as u64 / 64).max(1),
        };
        if bytes > 0 {
            unapplied.appended(first, bytes);
        }
        unapplied
    }

    /// Records an append of `bytes` starting at index `first`.
    pub(crate) fn appended(&mut self, first: LogIndex, bytes: usize) {
        if self.marks.back().is_none_or(|&(_, before)| self.total - before >= self.mark_interval) {
            self.marks.push_back((first, self.total));
        }
        self.total += bytes as u64;
    }

    /// Records the removal of the entries at and after `from`.
    pub(crate) fn truncated(&mut self, from: LogIndex, applied: LogIndex) {
        while let Some(&(first, before)) = self.marks.back()
            && first >= from
        {
            self.total = before;
            self.marks.pop_back();
        }
        self.forget_if_empty(applied, from.prev());
    }

    /// Resets the unapplied size to zero.
    pub(crate) fn clear(&mut self) {
        self.marks.clear();
        self.applied = self.total;
    }

    /// Records that all entries up to `upto` are applied. `last` is the end of the log.
    pub(crate) fn applied(&mut self, upto: LogIndex, last: LogIndex) {
        while let Some(&(next, before)) = self.marks.get(1)
            && next <= upto.next()
        {
            self.applied = before;
            self.marks.pop_front();
        }
        self.forget_if_empty(upto, last);
    }

    /// Returns the size of the entries above the applied index, rounded up.
    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.total - self.applied).unwrap_or(usize::MAX)
    }

    fn forget_if_empty(&mut self, applied: LogIndex, last: LogIndex) {
        if applied >= last {
            self.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Unapplied;
    use crate::LogIndex;

    #[test]
    fn count_is_an_upper_bound_and_drains_to_zero() {
        let mut x = 0x1234_5678_9ABC_DEF1_u64;
        let mut draw = |n: u64| {
            x ^= x << 13;
            x ^= x >> 7;
            x ^= x << 17;
            x % n
        };
        for _run in 0..500 {
            let mut sizes = alloc::vec::Vec::new();
            let mut applied = 0_usize;
            let mut count = Unapplied::new(LogIndex(1), 0, 6_400);
            for _step in 0..60 {
                match draw(4) {
                    0 | 1 => {
                        let size = usize::try_from(draw(90)).unwrap() + 1;
                        sizes.push(size);
                        count.appended(LogIndex(sizes.len() as u64), size);
                    }
                    2 if applied < sizes.len() => {
                        applied +=
                            usize::try_from(draw((sizes.len() - applied) as u64)).unwrap() + 1;
                        count.applied(LogIndex(applied as u64), LogIndex(sizes.len() as u64));
                    }
                    _ if applied < sizes.len() => {
                        let kept = applied
                            + usize::try_from(draw((sizes.len() - applied) as u64)).unwrap();
                        sizes.truncate(kept);
                        count.truncated(LogIndex(kept as u64 + 1), LogIndex(applied as u64));
                    }
                    _ => {}
                }
                let exact: usize = sizes[applied..].iter().sum();
                assert!(count.bytes() >= exact, "{} is below {exact}", count.bytes());
                if exact == 0 {
                    assert_eq!(
                        count.bytes(),
                        0,
                        "all entries are applied but the count is not zero"
                    );
                }
            }
        }
    }
}
