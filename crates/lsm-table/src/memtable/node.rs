//! The nodes of the memtable's tree, and the pools that store them.
//!
//! A node holds up to [`SLOTS`] heads and as many record references, in two arrays. A search scans the heads, which
//! fill 8 cache lines, and reads a record only to break a tie.
//!
//! The *head* of a key in a node is its 8 bytes starting at `skip`. All keys that can reach the node share their first
//! `skip` bytes, so heads sort like keys except for ties.

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::{Index, IndexMut};

use super::arena::{Arena, RecordRef, Target};

/// The capacity of a node: entries in a leaf, separators in an inner node.
pub(super) const SLOTS: usize = 64;

/// The number of heads in a cache line.
const GROUP: usize = 8;

/// Heads are recomputed once they would gain this many bytes: then at least half of a head distinguishes keys.
const SKIP_GAIN_MIN: u32 = 4;

/// The head of an unused slot, which never sorts below a search key.
const UNUSED: u64 = u64::MAX;

/// The null node index.
pub(super) const NONE: u32 = u32::MAX;

/// Sorted heads and record references.
#[derive(Clone, Debug)]
pub(super) struct Slots {
    heads: [u64; SLOTS],
    refs: [RecordRef; SLOTS],
    len: u16,
    /// The length of the shared key prefix that heads omit.
    skip: u32,
}

impl Slots {
    pub(super) const fn new(skip: u32) -> Self {
        Self { heads: [UNUSED; SLOTS], refs: [RecordRef::NOWHERE; SLOTS], len: 0, skip }
    }

    pub(super) const fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) const fn is_full(&self) -> bool {
        self.len() == SLOTS
    }

    pub(super) fn get(&self, at: usize) -> Option<RecordRef> {
        self.refs[..self.len()].get(at).copied()
    }

    /// Returns the records from `at` on, in groups with equal heads. The versions of a key are in one group.
    pub(super) fn ties(&self, at: usize) -> impl Iterator<Item = &[RecordRef]> + Clone {
        self.heads[at..self.len()].chunk_by(u64::eq).scan(at, |end, heads| {
            *end += heads.len();
            Some(&self.refs[*end - heads.len()..*end])
        })
    }

    /// Returns the index of the first slot after all versions of the key at `at`.
    pub(super) fn after_key(&self, arena: &Arena, at: usize) -> usize {
        let is_same = |other: &RecordRef| arena.key(*other) == arena.key(self.refs[at]);
        // Each record that is read costs a cache miss, so try the likely answers before a search.
        let versions = match self.ties(at).next().unwrap_or_default() {
            [] | [_] => 1,
            tied @ [.., last] if is_same(last) => tied.len(),
            [_, second, ..] if !is_same(second) => 1,
            tied => tied.partition_point(is_same),
        };
        at + versions
    }

    /// Returns the records before `at`.
    pub(super) fn records_before(&self, at: usize) -> &[RecordRef] {
        &self.refs[..self.len().min(at)]
    }

    /// Prefetches the cache lines of the references, one of which is needed after a search.
    pub(super) fn touch(&self) {
        let lines = self.refs.as_chunks::<{ 2 * GROUP }>().0;
        black_box(lines.iter().fold(0, |all, line| all ^ line[0].bits()));
    }

    /// Returns the index of the first slot at or after `target`, and whether it equals `target`.
    pub(super) fn lower(&self, arena: &Arena, target: Target<'_>) -> (usize, bool) {
        self.rank(arena, target, Ordering::Less)
    }

    /// Returns the index of the first slot after `target`.
    pub(super) fn upper(&self, arena: &Arena, target: Target<'_>) -> usize {
        self.rank(arena, target, Ordering::Equal).0
    }

    /// Counts the slots that compare to `target` as `up_to` or less, and reports whether `target` was encountered.
    fn rank(&self, arena: &Arena, target: Target<'_>, up_to: Ordering) -> (usize, bool) {
        let head = head_at(target.key, self.skip);
        let mut low = self.below(head);
        let ties = self.heads[low..self.len()].iter().take_while(|h| **h == head).count();
        let (mut high, mut found) = (low + ties, false);
        // Ties are mostly versions of one key, and the target is mostly the newest, so try the first one first.
        let mut middle = low;
        while low < high {
            let order = arena.compare(self.refs[middle], target);
            found |= order == Ordering::Equal;
            if order <= up_to {
                low = middle + 1;
            } else {
                high = middle;
            }
            middle = low.midpoint(high);
        }
        (low, found)
    }

    /// Returns the record at `at`, unless its head proves that its key is not `key`.
    pub(super) fn get_if_head_matches(&self, at: usize, key: &[u8]) -> Option<RecordRef> {
        self.get(at).filter(|_| self.heads[at] == head_at(key, self.skip))
    }

    /// Counts the slots with a head below `head`. Checks the last head of every cache line first: those loads run in
    /// parallel, whereas a binary search would wait for each line in turn.
    fn below(&self, head: u64) -> usize {
        let (lines, _) = self.heads.as_chunks::<GROUP>();
        let line = lines.iter().filter(|line| line[GROUP - 1] < head).count();
        lines.get(line).map_or(SLOTS, |l| line * GROUP + l.iter().filter(|h| **h < head).count())
    }

    /// Inserts a record at slot `at`, shifting the later slots up.
    pub(super) fn insert(&mut self, at: usize, key: &[u8], record: RecordRef) {
        let len = self.len();
        self.heads.copy_within(at..len, at + 1);
        self.refs.copy_within(at..len, at + 1);
        self.heads[at] = head_at(key, self.skip);
        self.refs[at] = record;
        self.len += 1;
    }

    /// Replaces the record in a slot with one of the same internal key, and returns the old one.
    pub(super) const fn replace(&mut self, at: usize, record: RecordRef) -> RecordRef {
        std::mem::replace(&mut self.refs[at], record)
    }

    /// Moves the slots from `at` on into a new node.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let mut right = Self::new(self.skip);
        let len = self.len();
        right.heads[..len - at].copy_from_slice(&self.heads[at..len]);
        right.refs[..len - at].copy_from_slice(&self.refs[at..len]);
        right.len = self.len - u16::try_from(at).unwrap_or(self.len);
        self.heads[at..len].fill(UNUSED);
        self.len -= right.len;
        right
    }

    /// Raises the skipped prefix to `skip` bytes, which all keys here must share, if that gains enough.
    pub(super) fn raise_skip(&mut self, arena: &Arena, skip: u32) {
        if skip >= self.skip + SKIP_GAIN_MIN {
            self.set_skip(arena, skip);
        }
    }

    /// Lowers the skipped prefix to at most `skip` bytes.
    pub(super) fn lower_skip(&mut self, arena: &Arena, skip: u32) {
        if skip < self.skip {
            self.set_skip(arena, skip);
        }
    }

    fn set_skip(&mut self, arena: &Arena, skip: u32) {
        self.skip = skip;
        for (head, at) in self.heads.iter_mut().zip(&self.refs).take(usize::from(self.len)) {
            *head = head_at(arena.key(*at), skip);
        }
    }
}

/// Returns the 8 bytes of `key` starting at `skip`, as a zero-padded big-endian integer.
fn head_at(key: &[u8], skip: u32) -> u64 {
    let rest = key.get(skip as usize..).unwrap_or_default();
    if let Some(first) = rest.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    if let Some(last) = key.last_chunk() {
        // Load the key's last 8 bytes and shift out those before `rest`.
        let bits = u32::try_from(8 * rest.len()).unwrap_or(0);
        return u64::from_be_bytes(*last).checked_shl(64 - bits).unwrap_or(0);
    }
    crate::internal_key::head(rest)
}

/// A leaf node, which holds entries.
#[derive(Debug)]
pub(super) struct Leaf {
    pub(super) slots: Slots,
    pub(super) previous: u32,
    pub(super) next: u32,
}

/// An inner node, with one more child than separators. A separator is the first record of the child to its right at the
/// time of the split.
#[derive(Debug)]
pub(super) struct Inner {
    pub(super) slots: Slots,
    pub(super) children: [u32; SLOTS + 1],
}

impl Inner {
    /// Returns the child at index `at`.
    pub(super) const fn child(&self, at: usize) -> u32 {
        self.children[at]
    }

    /// Inserts the separator `record` at `at`, with the child to its right.
    pub(super) fn insert(&mut self, at: usize, key: &[u8], record: RecordRef, right: u32) {
        let len = self.slots.len();
        self.children.copy_within(at + 1..len + 1, at + 2);
        self.children[at + 1] = right;
        self.slots.insert(at, key, record);
    }

    /// Moves everything to the right of separator `at` into a new node, and returns the separator for the parent.
    pub(super) fn split_off(&mut self, at: usize) -> (RecordRef, Self) {
        let len = self.slots.len();
        let mut children = [NONE; SLOTS + 1];
        children[..len - at].copy_from_slice(&self.children[at + 1..len + 1]);
        let slots = self.slots.split_off(at + 1);
        let separator = self.slots.split_off(at).refs[0];
        (separator, Self { slots, children })
    }
}

/// Bits of a node's number within a segment of its pool.
const SEGMENT_BITS: u32 = 5;
const SEGMENT_NODES: usize = 1 << SEGMENT_BITS;

/// Nodes addressed by index. The pool grows in segments, so that growing does not copy all nodes.
#[derive(Debug)]
pub(super) struct Pool<T> {
    segments: Vec<Vec<T>>,
    len: usize,
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self { segments: Vec::new(), len: 0 }
    }
}

impl<T> Pool<T> {
    /// Adds a node and returns its number.
    pub(super) fn push(&mut self, node: T) -> u32 {
        let number = u32::try_from(self.len).unwrap_or(NONE);
        assert!(number < NONE, "memtable is full: {number} nodes");
        if self.len.is_multiple_of(SEGMENT_NODES) {
            // The first segment grows gradually, because most trees of small partitions never fill it.
            let reserve = if self.len == 0 { 0 } else { SEGMENT_NODES };
            self.segments.push(Vec::with_capacity(reserve));
        }
        if let Some(segment) = self.segments.last_mut() {
            if segment.capacity() == segment.len() {
                segment.reserve_exact(segment.len().clamp(1, SEGMENT_NODES));
            }
            segment.push(node);
        }
        self.len += 1;
        number
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }
}

impl<T> Index<u32> for Pool<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        &self.segments[(number >> SEGMENT_BITS) as usize][number as usize % SEGMENT_NODES]
    }
}

impl<T> IndexMut<u32> for Pool<T> {
    fn index_mut(&mut self, number: u32) -> &mut T {
        &mut self.segments[(number >> SEGMENT_BITS) as usize][number as usize % SEGMENT_NODES]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_is_eight_bytes_after_skip() {
        let key = b"abcdefghijkl";
        assert_eq!(head_at(key, 0), u64::from_be_bytes(*b"abcdefgh"), "from the start");
        assert_eq!(head_at(key, 4), u64::from_be_bytes(*b"efghijkl"), "up to the end");
        assert_eq!(head_at(key, 5), u64::from_be_bytes(*b"fghijkl\0"), "padded");
        assert_eq!(head_at(key, 11), u64::from_be_bytes(*b"l\0\0\0\0\0\0\0"), "one byte left");
        assert_eq!(head_at(key, 12), 0, "nothing left");
        assert_eq!(head_at(b"abc", 1), u64::from_be_bytes(*b"bc\0\0\0\0\0\0"), "a short key");
    }
}
