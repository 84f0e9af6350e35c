//! [`RangeIndex`]: finds the watched ranges that contain a key.
//!
//! A single key takes only its hash. Any other range is in an interval tree: an AVL tree, ordered by start, in which each node
//! knows the furthest end below it. A lookup thus takes logarithmic time for each match, however the ranges overlap.

use std::{
    cmp::Ordering,
    collections::BTreeSet,
    hash::{DefaultHasher, Hasher as _},
};

use bytes::Bytes;
use kv_types::KeyRange;

/// A set of key ranges, each with the slot of its watch.
#[derive(Debug)]
pub(super) struct RangeIndex {
    keys: BTreeSet<(u32, u32)>,
    ranges: Tree,
}

impl RangeIndex {
    pub(super) const fn new() -> Self {
        Self { keys: BTreeSet::new(), ranges: Tree(None) }
    }

    pub(super) fn insert(&mut self, slot: u32, ranges: &[KeyRange]) {
        for range in ranges {
            match range.single_key() {
                Some(key) => _ = self.keys.insert((hash(key), slot)),
                None => self.ranges.insert(Interval::new(range, slot)),
            }
        }
    }

    /// Removes a slot, given all its ranges.
    pub(super) fn remove(&mut self, slot: u32, ranges: &[KeyRange]) {
        for range in ranges {
            match range.single_key() {
                Some(key) => _ = self.keys.remove(&(hash(key), slot)),
                None => self.ranges.remove(&Interval::new(range, slot)),
            }
        }
    }

    /// Returns the slot of each range that contains `key`, and those of other keys with its hash.
    pub(super) fn candidates(&self, key: &[u8]) -> impl Iterator<Item = u32> {
        let (hash, mut slots) = (hash(key), Vec::new());
        self.ranges.search(key, &mut |it| slots.extend(it.contains(key).then_some(it.slot)));
        self.keys.range((hash, 0)..=(hash, u32::MAX)).map(|(_, slot)| *slot).chain(slots)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.0.is_none()
    }
}

fn hash(key: &[u8]) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    (hasher.finish() >> 32) as u32
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Interval {
    start: Bytes,
    slot: u32,
    end: End,
}

impl Interval {
    fn new(range: &KeyRange, slot: u32) -> Self {
        Self {
            start: range.start.clone(),
            slot,
            end: range.end.clone().map_or(End::Unbounded, End::Before),
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.is_after(key)
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => *key < **end,
            Self::Unbounded => true,
        }
    }
}

const LEFT: usize = 0;
const RIGHT: usize = 1;

#[derive(Debug, Default)]
struct Tree(Option<Box<Node>>);

#[derive(Debug)]
struct Node {
    interval: Interval,
    /// The furthest end in this subtree.
    reach: End,
    height: u8,
    children: [Tree; 2],
}

impl Node {
    /// Recomputes what depends on the children.
    fn update(&mut self) {
        self.height = 1 + self.children[LEFT].height().max(self.children[RIGHT].height());
        let children = self.children.iter().flat_map(|child| &child.0);
        let reach = children.map(|child| &child.reach).fold(&self.interval.end, Ord::max);
        if self.reach != *reach {
            self.reach = reach.clone();
        }
    }

    /// Returns whether one side is higher than the other by more than `margin`.
    fn leans(&self, side: usize, margin: u8) -> bool {
        self.children[side].height() > self.children[1 - side].height() + margin
    }
}

impl Tree {
    fn height(&self) -> u8 {
        self.0.as_ref().map_or(0, |node| node.height)
    }

    /// Visits the intervals that contain `key`, and those on the way.
    fn search(&self, key: &[u8], visit: &mut impl FnMut(&Interval)) {
        let Some(node) = self.0.as_ref().filter(|node| node.reach.is_after(key)) else { return };
        node.children[LEFT].search(key, visit);
        visit(&node.interval);
        if *node.interval.start <= *key {
            node.children[RIGHT].search(key, visit);
        }
    }

    fn insert(&mut self, interval: Interval) {
        let Some(node) = &mut self.0 else {
            let (reach, children) = (interval.end.clone(), Default::default());
            self.0 = Some(Box::new(Node { interval, reach, height: 1, children }));
            return;
        };
        match interval.cmp(&node.interval) {
            Ordering::Less => node.children[LEFT].insert(interval),
            Ordering::Greater => node.children[RIGHT].insert(interval),
            Ordering::Equal => return,
        }
        self.rebalance();
    }

    fn remove(&mut self, interval: &Interval) {
        let Some(node) = &mut self.0 else { return };
        match interval.cmp(&node.interval) {
            Ordering::Less => node.children[LEFT].remove(interval),
            Ordering::Greater => node.children[RIGHT].remove(interval),
            Ordering::Equal => match node.children[RIGHT].pop_first() {
                Some(successor) => node.interval = successor,
                None => self.0 = node.children[LEFT].0.take(),
            },
        }
        self.rebalance();
    }

    fn pop_first(&mut self) -> Option<Interval> {
        if let Some(first) = self.0.as_mut()?.children[LEFT].pop_first() {
            self.rebalance();
            return Some(first);
        }
        let Node { interval, children: [_, right], .. } = *self.0.take()?;
        *self = right;
        Some(interval)
    }

    fn rebalance(&mut self) {
        let Some(node) = &mut self.0 else { return };
        let Some(side) = [LEFT, RIGHT].into_iter().find(|side| node.leans(*side, 1)) else {
            return node.update();
        };
        if node.children[side].0.as_ref().is_some_and(|child| child.leans(1 - side, 0)) {
            node.children[side].rotate(1 - side);
        }
        self.rotate(side);
    }

    /// Makes the child on one side the root.
    fn rotate(&mut self, side: usize) {
        let Some(root) = &mut self.0 else { return };
        let Some(mut child) = root.children[side].0.take() else { return };
        root.children[side].0 = child.children[1 - side].0.take();
        root.update();
        child.children[1 - side].0 = self.0.take();
        child.update();
        self.0 = Some(child);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_balanced(tree: &Tree) -> bool {
        tree.0.iter().all(|it| {
            !it.leans(LEFT, 1) && !it.leans(RIGHT, 1) && it.children.iter().all(is_balanced)
        })
    }

    #[test]
    fn agrees_with_a_scan_while_ranges_come_and_go() {
        let (mut index, mut model) = (RangeIndex::new(), vec![Vec::new(); 256]);
        for step in 0..5_000_u32 {
            let [slot, start, shape, key] = hash(&step.to_le_bytes()).to_le_bytes();
            let end = match shape {
                0..4 => None,
                4..40 => Some(vec![start, 0].into()),
                _ => Some(vec![start.wrapping_add(shape % 16)].into()),
            };
            let ranges = &mut model[usize::from(slot)];
            index.remove(slot.into(), ranges);
            *ranges = vec![KeyRange { start: vec![start].into(), end }; step as usize % 3];
            index.insert(slot.into(), ranges);

            let expected =
                (0..256).filter(|slot| kv_state::matches(&model[*slot as usize], &[key]));
            assert_eq!(
                BTreeSet::from_iter(index.candidates(&[key])),
                expected.collect::<BTreeSet<u32>>()
            );
            assert!(is_balanced(&index.ranges));
        }
        (0..).zip(&model).for_each(|(slot, ranges)| index.remove(slot, ranges));
        assert!(index.is_empty());
    }

    #[test]
    fn a_lookup_visits_few_of_the_ranges_that_it_does_not_match() {
        let mut index = RangeIndex::new();
        for slot in 0..5_000 {
            let range = |start: char, end: char| KeyRange {
                start: format!("{start}{slot:04}").into(),
                end: Some(format!("{end}{:04}", slot + 3).into()),
            };
            index.insert(slot, &[range('a', 'c'), range('m', 'm'), range('x', 'z')]);
        }
        let mut visited = 0;
        index.ranges.search(b"m2711", &mut |_| visited += 1);
        assert!(visited < 40, "{visited}");
        assert_eq!(Vec::from_iter(index.candidates(b"m2711")), [2709, 2710, 2711]);
    }
}
