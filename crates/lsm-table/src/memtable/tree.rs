//! The memtable's index: a B+tree over records of an [`Arena`].
//!
//! ```text
//!                  [ separators ]                    inner nodes: heads, references, children
//!              ┌────────┼────────┐
//!           [leaf] ⇄ [leaf] ⇄ [leaf]                 heads, references to records, both neighbours
//!               └────────┼────────┘
//!            [ chunk ][ chunk ][ open chunk ]        records: key, sequence number, kind, value
//! ```
//!
//! Entries are never removed, so nodes never merge, a separator remains the first entry of the leaf to its right, and
//! node indexes are stable.
//!
//! Two mechanisms keep heads selective when keys share a prefix. The tree tracks the longest prefix common to all its
//! keys, so a key without that prefix needs no search. And each node skips the common prefix of its *fences* (the
//! separators on either side), which all keys that reach it share. At the edges of the tree, where a fence is missing,
//! the tree's prefix is used instead. Both adapt as keys arrive. Ties between heads are broken by comparing records, so
//! a poor prefix costs time but never affects the order.
//!
//! Invariants:
//! 1. Entries ascend in internal-key order within a leaf and along `next`.
//! 2. A node's `skip` is at most the length of the prefix shared by all keys that can reach it: that of its fences if
//!    it has both, and otherwise `prefix`. When `prefix` shrinks, the nodes at both edges are adjusted.

use std::cmp::Ordering;

use super::arena::{Arena, NewValue, RecordRef, Target};
use super::node::{Inner, Leaf, NONE, Pool, SLOTS, Slots};
use super::stretch::{Cursor, Stretch};
use super::{MemFound, MemIndex, Start};
use crate::internal_key::{Kind, SEQUENCE_BELOW_ALL};

/// From this length on, a stretch shares a value with the arena, so that a scan of keys does not copy it.
pub(super) const SHARED_BYTES: usize = 1024;

/// The maximum length of the tracked common prefix.
const PREFIX_BYTES_MAX: usize = 255;

/// A position in a leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Place {
    leaf: u32,
    at: usize,
}

/// The separators on either side of a node, if any.
#[derive(Clone, Copy, Debug)]
struct Fences {
    low: Option<RecordRef>,
    high: Option<RecordRef>,
}

/// A B+tree of entries in internal-key order.
#[derive(Debug)]
pub(crate) struct Tree {
    arena: Arena,
    leaves: Pool<Leaf>,
    inners: Pool<Inner>,
    /// An inner node, or the only leaf while `height` is 0.
    root: u32,
    /// Levels of inner nodes.
    height: usize,
    first_leaf: u32,
    last_leaf: u32,
    /// The prefix common to all keys, up to [`PREFIX_BYTES_MAX`].
    prefix: Vec<u8>,
    len: usize,
    digest: u64,
    /// The position of the last insert.
    last_insert: Place,
    /// Set if the last insert directly followed the one before, which suggests sequential inserts.
    sequential: bool,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            arena: Arena::default(),
            leaves: Pool::default(),
            inners: Pool::default(),
            root: NONE,
            height: 0,
            first_leaf: NONE,
            last_leaf: NONE,
            prefix: Vec::new(),
            len: 0,
            digest: 0,
            last_insert: Place { leaf: NONE, at: 0 },
            sequential: false,
        }
    }
}

impl MemIndex for Tree {
    fn insert(&mut self, key: &[u8], sequence: u64, kind: Kind, value: NewValue<'_>) {
        let target = Target { key, sequence };
        let (place, exists) = self.place_for(target);
        let record = self.arena.push(target, kind, value);
        self.digest = self.digest.wrapping_add(self.arena.digest(record));
        if exists {
            let before = self.leaves[place.leaf].slots.replace(place.at, record);
            self.digest = self.digest.wrapping_sub(self.arena.digest(before));
            return;
        }
        let place = if self.leaf_slots(place.leaf).is_full() {
            self.split_for(target, record, place)
        } else {
            place
        };
        self.leaves[place.leaf].slots.insert(place.at, key, record);
        self.len += 1;
        let last = self.last_insert;
        self.sequential =
            if place.leaf == last.leaf { place.at == last.at + 1 } else { place.at == 0 };
        self.last_insert = place;
    }

    fn get(&self, key: &[u8], sequence: u64) -> Option<MemFound> {
        if self.root == NONE || !key.starts_with(&self.prefix) {
            return None;
        }
        let target = Target { key, sequence };
        let leaf = &self.leaves[self.leaf_of(target)];
        leaf.slots.touch();
        let place = leaf.slots.lower(&self.arena, target).0;
        let at = if place < leaf.slots.len() {
            leaf.slots.get_if_head_matches(place, key)?
        } else if leaf.next != NONE {
            self.leaf_slots(leaf.next).get(0)?
        } else {
            return None;
        };
        let record = self.arena.record(at);
        (record.key == key).then(|| MemFound {
            sequence: record.sequence,
            kind: record.kind,
            value: self.arena.value(at, &record),
        })
    }

    fn copy_forward(&self, from: Start<'_>, max: usize, out: &mut Stretch) {
        let start = match from {
            Start::End => Some(Place { leaf: self.first_leaf, at: 0 }),
            Start::Including(key, sequence) => self.lower(Target { key, sequence }),
            Start::AfterLast => self.resume(out).map_or_else(
                || self.upper(out.last()),
                |place| Some(Place { at: place.at + 1, ..place }),
            ),
        };
        let after_last = matches!(from, Start::AfterLast);
        let mut newest = out.cursor().map(|c| c.record).filter(|_| after_last);
        newest = newest.filter(|at| self.supersedes(*at, out));
        out.clear();
        let Some(mut place) = start else { return };
        while place.leaf != NONE && out.has_room(max) {
            let Leaf { slots, next, .. } = &self.leaves[place.leaf];
            if let Some(key) = newest.map(|at| self.arena.key(at))
                && slots.get(place.at).is_some_and(|first| self.arena.key(first) == key)
            {
                place.at = slots.after_key(&self.arena, place.at);
                if place.at == slots.len() {
                    // Its versions may fill any number of leaves.
                    let oldest = Target { key, sequence: SEQUENCE_BELOW_ALL };
                    place = self.upper(oldest).unwrap_or(place);
                    continue;
                }
            }
            self.prefetch(slots, place.at, max - out.len(), out);
            while let Some(at) = slots.get(place.at).filter(|_| out.has_room(max)) {
                self.copy(at, place, out);
                newest = Some(at).filter(|at| self.supersedes(*at, out));
                place.at = match newest {
                    Some(_) => slots.after_key(&self.arena, place.at),
                    None => place.at + 1,
                };
            }
            if place.at == slots.len() {
                place = Place { leaf: *next, at: 0 };
            }
        }
        out.finish();
    }

    fn copy_backward(&self, from: Start<'_>, max: usize, out: &mut Stretch) {
        // The entry before `place` is the next one to copy.
        let start = match from {
            Start::End => Some(Place { leaf: self.last_leaf, at: SLOTS }),
            Start::Including(key, sequence) => self.upper(Target { key, sequence }),
            Start::AfterLast => self.resume(out).map_or_else(|| self.lower(out.last()), Some),
        };
        out.clear();
        let Some(mut place) = start else { return };
        while place.leaf != NONE && out.has_room(max) {
            let leaf = &self.leaves[place.leaf];
            let records = leaf.slots.records_before(place.at);
            let records = &records[records.len().saturating_sub(max - out.len())..];
            self.arena.touch(records.iter().copied());
            place.at = place.at.min(leaf.slots.len());
            for at in records.iter().rev() {
                if !out.has_room(max) {
                    break;
                }
                place.at -= 1;
                self.copy(*at, place, out);
            }
            if place.at == 0 {
                place = Place { leaf: leaf.previous, at: SLOTS };
            }
        }
        out.finish();
    }

    fn len(&self) -> usize {
        self.len
    }

    fn bytes(&self) -> usize {
        // A single leaf is charged only for its used slots, since small memtables are common and have small limits.
        let leaves = match self.leaves.len() {
            0 | 1 => self.len * size_of::<Leaf>() / SLOTS,
            leaves => leaves * size_of::<Leaf>(),
        };
        self.arena.bytes() + leaves + self.inners.len() * size_of::<Inner>()
    }

    fn digest(&self) -> u64 {
        self.digest
    }

    fn seal(&mut self) {
        self.arena.seal();
    }
}

impl Tree {
    /// Returns the number of leaves and inner nodes.
    #[cfg(test)]
    pub(super) fn nodes(&self) -> (usize, usize) {
        (self.leaves.len(), self.inners.len())
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn flip_a_bit(&mut self) {
        self.arena.flip_a_bit();
    }

    fn leaf_slots(&self, leaf: u32) -> &Slots {
        &self.leaves[leaf].slots
    }

    /// Returns the record at a position or, past the end of a leaf, the first record of the next leaf.
    fn entry(&self, place: Place) -> Option<RecordRef> {
        let leaf = &self.leaves[place.leaf];
        if let Some(at) = leaf.slots.get(place.at) {
            return Some(at);
        }
        if leaf.next == NONE { None } else { self.leaf_slots(leaf.next).get(0) }
    }

    /// Returns the leaf that `target` belongs in.
    fn leaf_of(&self, target: Target<'_>) -> u32 {
        let mut node = self.root;
        for _ in 0..self.height {
            let inner = &self.inners[node];
            node = inner.child(inner.slots.upper(&self.arena, target));
        }
        node
    }

    /// Returns the position of the first entry at or after `target`, which may be past the end of its leaf.
    fn lower(&self, target: Target<'_>) -> Option<Place> {
        self.search(target, |slots| slots.lower(&self.arena, target).0)
    }

    /// Returns the position of the first entry after `target`, which may be past the end of its leaf.
    fn upper(&self, target: Target<'_>) -> Option<Place> {
        self.search(target, |slots| slots.upper(&self.arena, target))
    }

    fn search(&self, target: Target<'_>, rank: impl Fn(&Slots) -> usize) -> Option<Place> {
        if self.root == NONE {
            return None;
        }
        if !target.key.starts_with(&self.prefix) {
            // The target sorts before or after all keys, and heads are meaningless for it.
            return Some(if target.key < self.prefix.as_slice() {
                Place { leaf: self.first_leaf, at: 0 }
            } else {
                Place { leaf: self.last_leaf, at: self.leaf_slots(self.last_leaf).len() }
            });
        }
        let leaf = self.leaf_of(target);
        Some(Place { leaf, at: rank(self.leaf_slots(leaf)) })
    }

    /// Returns the position of the last entry of `out`, if it has not moved since it was copied.
    fn resume(&self, out: &Stretch) -> Option<Place> {
        let Cursor { leaf, at, record } = out.cursor()?;
        (self.leaf_slots(leaf).get(at) == Some(record)).then_some(Place { leaf, at })
    }

    /// Returns whether versions older than this record should be omitted from `out`.
    fn supersedes(&self, at: RecordRef, out: &Stretch) -> bool {
        out.newest_at.is_some_and(|newest_at| self.arena.record(at).sequence <= newest_at)
    }

    /// Prefetches the records that a forward copy of `max` entries reads, starting at slot `from`.
    fn prefetch(&self, slots: &Slots, from: usize, max: usize, out: &Stretch) {
        let ties = slots.ties(from).take(max);
        self.arena.touch(ties.clone().flat_map(|tied| [tied[0], tied[tied.len() - 1]]));
        for tied in ties {
            if let [first, between @ .., last] = tied
                && !between.is_empty()
                && !(self.supersedes(*first, out)
                    && self.arena.key(*first) == self.arena.key(*last))
            {
                self.arena.touch(between.iter().copied().take(max));
            }
        }
    }

    #[inline]
    fn copy(&self, at: RecordRef, place: Place, out: &mut Stretch) {
        let record = self.arena.record(at);
        let target = Target { key: record.key, sequence: record.sequence };
        let cursor = Cursor { leaf: place.leaf, at: place.at, record: at };
        match self.arena.value_in_place(&record) {
            Ok(value) if value.len() >= SHARED_BYTES => {
                out.push(target, record.kind, Err(&self.arena.value(at, &record)), Some(cursor));
            }
            value => out.push(target, record.kind, value, Some(cursor)),
        }
    }

    /// Returns the position for `target` and whether it already exists. Shortens `prefix` to cover the key.
    fn place_for(&mut self, target: Target<'_>) -> (Place, bool) {
        if self.root == NONE {
            let leaf = self.leaves.push(Leaf { slots: Slots::new(0), previous: NONE, next: NONE });
            (self.root, self.first_leaf, self.last_leaf) = (leaf, leaf, leaf);
            self.prefix.extend_from_slice(&target.key[..target.key.len().min(PREFIX_BYTES_MAX)]);
        }
        if !target.key.starts_with(&self.prefix) {
            self.prefix.truncate(common_prefix_len(&self.prefix, target.key));
            self.shorten_skips();
        }
        if self.sequential
            && let Some(place) = self.after_last_insert(target)
        {
            return (place, false);
        }
        let leaf = self.leaf_of(target);
        self.leaf_slots(leaf).touch();
        let (at, exists) = self.leaf_slots(leaf).lower(&self.arena, target);
        (Place { leaf, at }, exists)
    }

    /// Returns the position directly after the last insert, if `target` belongs there.
    fn after_last_insert(&self, target: Target<'_>) -> Option<Place> {
        let Place { leaf, at } = self.last_insert;
        let before = self.leaf_slots(leaf).get(at)?;
        if self.arena.compare(before, target) != Ordering::Less {
            return None;
        }
        let place = Place { leaf, at: at + 1 };
        let fits = self
            .entry(place)
            .is_none_or(|after| self.arena.compare(after, target) == Ordering::Greater);
        fits.then_some(place)
    }

    /// Makes the nodes at the edges skip no more than the common prefix.
    fn shorten_skips(&mut self) {
        let skip = length(&self.prefix);
        for last in [false, true] {
            let mut node = self.root;
            for _ in 0..self.height {
                let inner = &mut self.inners[node];
                inner.slots.lower_skip(&self.arena, skip);
                node = inner.child(if last { inner.slots.len() } else { 0 });
            }
            self.leaves[node].slots.lower_skip(&self.arena, skip);
        }
    }

    /// Splits the full leaf at `place`, and any full nodes on the path to it. Returns the new position for `target`,
    /// whose record is `record`.
    fn split_for(&mut self, target: Target<'_>, record: RecordRef, place: Place) -> Place {
        let mut fences = Fences { low: None, high: None };
        if self.height == 0 || self.inners[self.root].slots.is_full() {
            let slots = Slots::new(length(&self.prefix));
            let mut root = Inner { slots, children: [NONE; SLOTS + 1] };
            root.children[0] = self.root;
            self.root = self.inners.push(root);
            self.height += 1;
        }
        let mut node = self.root;
        for above_leaves in (0..self.height).rev() {
            let (at, child, inside) = self.step(node, target, fences);
            if above_leaves == 0 {
                self.split_leaf(node, at, record, place, inside);
            } else if self.inners[child].slots.is_full() {
                self.split_inner(node, at, inside);
            }
            (_, node, fences) = self.step(node, target, fences);
        }
        Place { leaf: node, at: self.leaf_slots(node).lower(&self.arena, target).0 }
    }

    /// Returns the slot, node index and fences of the child of `node` that `target` belongs in.
    fn step(&self, node: u32, target: Target<'_>, outside: Fences) -> (usize, u32, Fences) {
        let inner = &self.inners[node];
        let at = inner.slots.upper(&self.arena, target);
        let low = at.checked_sub(1).and_then(|at| inner.slots.get(at)).or(outside.low);
        let high = inner.slots.get(at).or(outside.high);
        (at, inner.child(at), Fences { low, high })
    }

    /// Splits a full leaf, the child `at` of `parent`, so that a new entry fits at `place`.
    fn split_leaf(
        &mut self,
        parent: u32,
        at: usize,
        record: RecordRef,
        place: Place,
        fences: Fences,
    ) {
        // Sequential inserts leave full leaves behind; other inserts split in half.
        let middle = if place.at == SLOTS || self.sequential && place.at >= SLOTS / 2 {
            place.at
        } else {
            SLOTS / 2
        };
        let left = place.leaf;
        let slots = self.leaves[left].slots.split_off(middle);
        let next = self.leaves[left].next;
        let separator = slots.get(0).unwrap_or(record);
        let right = self.leaves.push(Leaf { slots, previous: left, next });
        self.leaves[left].next = right;
        if next == NONE {
            self.last_leaf = right;
        } else {
            self.leaves[next].previous = right;
        }
        self.inners[parent].insert(at, self.arena.key(separator), separator, right);
        let (below, above) = fences.split(separator);
        let skips = (self.skip_between(below), self.skip_between(above));
        self.leaves[left].slots.raise_skip(&self.arena, skips.0);
        self.leaves[right].slots.raise_skip(&self.arena, skips.1);
    }

    /// Splits a full inner node, the child `at` of `parent`.
    fn split_inner(&mut self, parent: u32, at: usize, fences: Fences) {
        let left = self.inners[parent].child(at);
        // Sequential inserts at the right edge will continue there, so leave the left node nearly full.
        let middle = if fences.high.is_none() && self.sequential { SLOTS - 1 } else { SLOTS / 2 };
        let (separator, split) = self.inners[left].split_off(middle);
        let right = self.inners.push(split);
        self.inners[parent].insert(at, self.arena.key(separator), separator, right);
        let (below, above) = fences.split(separator);
        let skips = (self.skip_between(below), self.skip_between(above));
        self.inners[left].slots.raise_skip(&self.arena, skips.0);
        self.inners[right].slots.raise_skip(&self.arena, skips.1);
    }

    /// Returns the length of the prefix shared by all keys between two fences.
    fn skip_between(&self, fences: Fences) -> u32 {
        match (fences.low, fences.high) {
            (Some(low), Some(high)) => {
                let (low, high) = (self.arena.key(low), self.arena.key(high));
                length(&low[..common_prefix_len(low, high)])
            }
            _ => length(&self.prefix),
        }
    }
}

impl Fences {
    /// Returns the fences of the two halves of a split node.
    const fn split(self, separator: RecordRef) -> (Self, Self) {
        (Self { high: Some(separator), ..self }, Self { low: Some(separator), ..self })
    }
}

/// Returns the length of the common prefix of two keys.
fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the length of a key or prefix as a `u32`.
fn length(key: &[u8]) -> u32 {
    u32::try_from(key.len()).unwrap_or(u32::MAX)
}
