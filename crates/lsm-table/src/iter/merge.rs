//! Merges sorted sources into a single sorted stream.
//!
//! The source with the current entry is kept outside the heap of the other sources, whose top is the *runner-up*. While
//! the current source stays ahead of the runner-up, a step costs one source step and one comparison, or none with a
//! single source. Comparisons check the head (the first 8 bytes of the user key, as an integer) first. Each (user key,
//! sequence number) pair occurs in only one source, so there are no ties.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::error::Result;
use crate::internal_key::{Kind, compare, head};
use crate::iter::InternalIter;
use crate::iter::bounds::SharedBounds;
use crate::iter::level::LevelIter;
use crate::iter::mem::MemIter;
use crate::perf::{self, Count};

/// A source of a merge.
#[derive(Debug)]
pub enum Source {
    /// One partition's memtable, which is read without I/O.
    Mem(MemIter),
    /// Tables whose key ranges do not overlap: a whole level, or a single table.
    Level(Box<LevelIter>),
}

macro_rules! each {
    ($self:expr, $source:ident => $call:expr) => {
        match $self {
            Source::Mem($source) => $call,
            Source::Level($source) => $call,
        }
    };
}

/// A source and cached facts about its position.
#[derive(Debug)]
struct Child {
    source: Source,
    /// The head of the current user key.
    head: u64,
    /// For memtables: the user key before the last forward step, used to compute `repeats`.
    previous_key: Vec<u8>,
    repeats: bool,
}

impl Child {
    const fn new(source: Source) -> Self {
        Self { source, head: 0, previous_key: Vec::new(), repeats: false }
    }

    #[inline]
    fn key(&self) -> &[u8] {
        each!(&self.source, s => s.key())
    }

    #[inline]
    fn sequence(&self) -> u64 {
        each!(&self.source, s => s.sequence())
    }

    /// Returns whether the source is at an entry within the bounds. Tables enforce the bounds themselves; memtable keys
    /// are checked here.
    #[inline]
    fn valid(&self, bounds: &SharedBounds, backward: bool) -> bool {
        match &self.source {
            Source::Level(level) => level.valid(),
            Source::Mem(mem) => {
                let inside = bounds.as_ref().is_none_or(|b| {
                    if backward { b.above_lower(mem.key()) } else { b.below_upper(mem.key()) }
                });
                mem.valid() && inside
            }
        }
    }

    #[inline]
    fn next(&mut self) -> Result<()> {
        match &mut self.source {
            Source::Level(level) => {
                level.next()?;
                self.repeats = level.repeats_key();
            }
            Source::Mem(mem) => {
                self.previous_key.clear();
                self.previous_key.extend_from_slice(mem.key());
                mem.next()?;
                self.repeats = mem.valid() && mem.key() == self.previous_key;
            }
        }
        Ok(())
    }

    /// Compares the current entries of two children, and reports whether they share a user key.
    #[inline]
    fn compare(&self, other: &Self) -> Order {
        let heads = self.head.cmp(&other.head);
        if heads.is_ne() {
            return Order { order: heads, same_key: false };
        }
        let keys = self.key().cmp(other.key());
        let order = keys.then_with(|| other.sequence().cmp(&self.sequence()));
        Order { order, same_key: keys.is_eq() }
    }
}

/// The result of comparing two internal keys.
#[derive(Clone, Copy)]
struct Order {
    order: Ordering,
    same_key: bool,
}

/// A k-way merge of memtable and level iterators.
#[derive(Debug)]
pub struct MergeIter {
    children: Vec<Child>,
    bounds: SharedBounds,
    /// The child with the current entry; `None` at the end or after an error.
    current: Option<usize>,
    /// The indexes of the other valid children, as a binary heap.
    heap: Vec<usize>,
    /// Set if the runner-up (the top of `heap`) is at the same user key as the current entry.
    runner_up_has_key: bool,
    /// See [`MergeIter::repeats_key`].
    repeats: bool,
    backward: bool,
}

impl MergeIter {
    /// Creates an unbounded merge, which is invalid until the first seek.
    pub fn new(sources: Vec<Source>) -> Self {
        let children: Vec<Child> = sources.into_iter().map(Child::new).collect();
        Self {
            heap: Vec::with_capacity(children.len()),
            children,
            bounds: None,
            current: None,
            runner_up_has_key: false,
            repeats: false,
            backward: false,
        }
    }

    /// Returns whether all sources are memtables.
    pub fn is_in_memory(&self) -> bool {
        self.children.iter().all(|child| matches!(child.source, Source::Mem(_)))
    }

    /// Changes the bounds and invalidates the iterator.
    pub fn set_bounds(&mut self, bounds: SharedBounds) {
        self.current = None;
        for child in &mut self.children {
            match &mut child.source {
                Source::Level(level) => level.set_bounds(bounds.clone()),
                Source::Mem(_) => {}
            }
        }
        self.bounds = bounds;
    }

    /// Returns whether the last `next` stayed on the same user key. Always `false` after a seek.
    pub const fn repeats_key(&self) -> bool {
        self.repeats
    }

    /// Returns whether the entry reached by a backward move is known to be the newest version of its key. `false` is
    /// inconclusive.
    pub fn is_newest(&self) -> bool {
        let newest_of_source = match self.child().map(|c| &c.source) {
            Some(Source::Level(level)) => level.is_newest(),
            Some(Source::Mem(_)) | None => false,
        };
        newest_of_source && !self.runner_up_has_key
    }

    /// Returns whether the current key is known to have versions in another block, so that a seek passes them sooner than
    /// steps. `false` is inconclusive.
    pub fn is_in_long_history(&self) -> bool {
        match self.child().map(|c| &c.source) {
            Some(Source::Level(level)) => level.is_in_long_history(),
            Some(Source::Mem(_)) | None => false,
        }
    }

    #[inline]
    fn child(&self) -> Option<&Child> {
        self.current.and_then(|i| self.children.get(i))
    }

    /// Seeks every child, then rebuilds the heap.
    fn seek_all(
        &mut self,
        backward: bool,
        seek: impl FnMut(&mut Child) -> Result<()>,
    ) -> Result<()> {
        self.current = None;
        self.backward = backward;
        perf::count(Count::Seeks, self.children.len() as u64);
        self.children.iter_mut().try_for_each(seek)?;
        self.rebuild_heap();
        Ok(())
    }

    /// Rebuilds the heap from all children.
    fn rebuild_heap(&mut self) {
        self.repeats = false;
        self.heap.clear();
        for (i, child) in self.children.iter_mut().enumerate() {
            if child.valid(&self.bounds, self.backward) {
                child.head = head(child.key());
                self.heap.push(i);
            }
        }
        for index in (0..self.heap.len() / 2).rev() {
            self.sift_down(index);
        }
        self.current = self.heap.first().copied();
        self.pop_heap();
        self.runner_up_has_key = self.order_to_runner_up().is_some_and(|o| o.same_key);
    }

    /// Removes the top of the heap.
    fn pop_heap(&mut self) {
        if self.heap.is_empty() {
            return;
        }
        self.heap.swap_remove(0);
        self.sift_down(0);
    }

    fn sift_down(&mut self, mut index: usize) {
        loop {
            let (left, right) = (2 * index + 1, 2 * index + 2);
            let mut first = index;
            if self.heap_precedes(left, first) {
                first = left;
            }
            if self.heap_precedes(right, first) {
                first = right;
            }
            if first == index {
                return;
            }
            self.heap.swap(index, first);
            index = first;
        }
    }

    /// Returns whether the child at one heap index comes before the child at another; `false` if either is missing.
    fn heap_precedes(&self, index: usize, other: usize) -> bool {
        let child = |index| self.heap.get(index).and_then(|i: &usize| self.children.get(*i));
        match (child(index), child(other)) {
            (Some(child), Some(other)) => self.is_before(child.compare(other).order),
            _ => false,
        }
    }

    const fn is_before(&self, order: Ordering) -> bool {
        if self.backward { order.is_gt() } else { order.is_lt() }
    }

    /// Compares the current child with the runner-up, if there is one.
    #[inline]
    fn order_to_runner_up(&self) -> Option<Order> {
        let runner_up = self.heap.first().and_then(|i| self.children.get(*i))?;
        Some(self.child()?.compare(runner_up))
    }

    /// Restores the order after the current child has stepped.
    #[inline]
    fn restore_order(&mut self, current: usize) {
        let Some(child) = self.children.get_mut(current) else { return };
        let valid = child.valid(&self.bounds, self.backward);
        self.repeats = child.repeats;
        if self.heap.is_empty() {
            self.current = valid.then_some(current);
            return;
        }
        let had_key = self.runner_up_has_key;
        if valid {
            child.head = head(child.key());
            self.current = Some(current);
            if let Some(order) = self.order_to_runner_up() {
                self.runner_up_has_key = order.same_key;
                if self.is_before(order.order) {
                    return;
                }
            }
            // The runner-up is now first, so it swaps places with the current child.
            if let Some(top) = self.heap.first_mut() {
                self.current = Some(std::mem::replace(top, current));
                self.sift_down(0);
            }
        } else {
            self.current = self.heap.first().copied();
            self.pop_heap();
        }
        self.repeats = had_key;
        self.runner_up_has_key = self.order_to_runner_up().is_some_and(|o| o.same_key);
    }
}

impl InternalIter for MergeIter {
    fn valid(&self) -> bool {
        self.current.is_some()
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.child().map_or(&[], Child::key)
    }

    #[inline]
    fn sequence(&self) -> u64 {
        self.child().map_or(0, Child::sequence)
    }

    #[inline]
    fn kind(&self) -> Kind {
        self.child().map_or(Kind::Value, |c| each!(&c.source, s => s.kind()))
    }

    #[inline]
    fn value(&self) -> &[u8] {
        self.child().map_or(&[], |c| each!(&c.source, s => s.value()))
    }

    fn value_bytes(&self) -> Bytes {
        self.child().map_or_else(Bytes::new, |c| each!(&c.source, s => s.value_bytes()))
    }

    fn seek_to_first(&mut self) -> Result<()> {
        self.seek_all(false, |c| each!(&mut c.source, s => s.seek_to_first()))
    }

    fn seek_to_last(&mut self) -> Result<()> {
        self.seek_all(true, |c| each!(&mut c.source, s => s.seek_to_last()))
    }

    fn seek(&mut self, key: &[u8], sequence: u64) -> Result<()> {
        // In forward iteration, each child is at its first entry at or after the current one. If the target is not
        // before the current entry, a child that is not before the target needs no seek.
        let ahead = !self.backward
            && self
                .child()
                .is_some_and(|c| compare((c.key(), c.sequence()), (key, sequence)).is_le());
        self.current = None;
        self.backward = false;
        for child in &mut self.children {
            let stays = ahead
                && (!child.valid(&self.bounds, false)
                    || compare((child.key(), child.sequence()), (key, sequence)).is_ge());
            if !stays {
                each!(&mut child.source, s => s.seek(key, sequence))?;
            }
        }
        self.rebuild_heap();
        Ok(())
    }

    fn seek_for_prev(&mut self, key: &[u8], sequence: u64) -> Result<()> {
        self.seek_all(true, |c| each!(&mut c.source, s => s.seek_for_prev(key, sequence)))
    }

    #[inline]
    fn next(&mut self) -> Result<()> {
        assert!(!self.backward, "a merge must seek to change direction");
        let Some(current) = self.current.take() else { return Ok(()) };
        if let Some(child) = self.children.get_mut(current) {
            child.next()?;
        }
        self.restore_order(current);
        Ok(())
    }

    #[inline]
    fn prev(&mut self) -> Result<()> {
        assert!(self.backward, "a merge must seek to change direction");
        let Some(current) = self.current.take() else { return Ok(()) };
        if let Some(child) = self.children.get_mut(current) {
            each!(&mut child.source, s => s.prev())?;
        }
        self.restore_order(current);
        Ok(())
    }
}
