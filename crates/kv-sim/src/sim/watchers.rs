//! Watch clients, which keep their position and request the next changes from any node, as `kv-client` does.
//!
//! A node responds at once, from its state: waiting is left to the search over whole nodes.
//! In the quiet phase every watcher must reach the newest revision (L9).
//!
//! * I33: compaction does not cancel a watch that starts at the compaction revision.
//! * I34: the changes of one revision have the same order in every response, from memory or from history, on any node.
//! * I36: a response has exactly the model's changes between the watcher's position and its new one. A watcher therefore
//!   receives every change of its ranges once and in order, unless its position is compacted.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::{Change, Fault, KeyRange, Request, Response, Revision, WatchRequest};

use super::calls::{Call, Caller, Reply};
use super::event::Event;
use super::node::Token;
use super::plan::Span;
use super::random::Random;
use super::world::World;
use super::{Sabotage, get};
use crate::workload::lock::GUARDED;

/// The time after which a watcher tries another node, in microseconds.
const TIMEOUT: u64 = 300_000;

/// The pause between a response and the next request, long enough that some watchers fall behind.
const PAUSE: Span = Span { min: 10, max: 300_000 };

/// A watch client.
#[derive(Debug)]
pub(super) struct Watcher {
    random: Random,
    ranges: Vec<KeyRange>,
    previous: bool,
    /// The revision up to which it has received everything. If `None`, it starts at the revision of a read.
    seen: Option<Revision>,
    /// Incremented on each step, so that stale events are dropped.
    serial: u64,
    /// The attempt that it waits for.
    attempt: u64,
}

/// By revision: the distinct sequences of keys that watchers have received. Each covers only the watched ranges.
#[derive(Debug, Default)]
pub(super) struct EventOrder(BTreeMap<Revision, Vec<Vec<Bytes>>>);

impl EventOrder {
    /// Records the changes of one revision. Returns whether there was an earlier response to compare them with.
    fn record(&mut self, changes: &[Change]) -> Result<bool, String> {
        let [Change { revision, .. }, _, ..] = changes else { return Ok(false) };
        let keys: Vec<_> = changes.iter().map(|change| change.key.clone()).collect();
        let earlier = self.0.entry(*revision).or_default();
        for other in &*earlier {
            let common = keys.iter().filter(|key| other.contains(key));
            if !common.eq(other.iter().filter(|key| keys.contains(key))) {
                return Err(format!(
                    "I34: the changes of revision {revision} are ordered {keys:?}, and also {other:?}"
                ));
            }
        }
        let is_compared = !earlier.is_empty();
        if !earlier.contains(&keys) {
            earlier.push(keys);
        }
        Ok(is_compared)
    }
}

impl World {
    pub(super) fn add_watchers(&mut self) {
        for number in 0..self.plan.watchers {
            let mut random = self.random.branch();
            let keys = self.plan.keys;
            let mut range = |place: u8| {
                let start = format!("k{}", random.below(keys));
                match random.below(4) {
                    0 => KeyRange { start: "".into(), end: None },
                    1 => {
                        KeyRange { start: GUARDED.into(), end: Some(format!("{GUARDED}\0").into()) }
                    }
                    2 if place == 1 => KeyRange::prefix(Bytes::from(start)),
                    2 => KeyRange { end: Some(format!("{start}\0").into()), start: start.into() },
                    _ => KeyRange { start: start.into(), end: None },
                }
            };
            let ranges = (0..2).map(&mut range).collect();
            let previous = random.chance(500);
            let seen = random.chance(500).then_some(Revision::FIRST);
            self.watchers.push(Watcher { random, ranges, previous, seen, serial: 0, attempt: 0 });
            self.schedule(0, Event::Watcher { number, serial: 0 });
        }
    }

    /// Sends a watcher's next request to any node.
    pub(super) fn watch(&mut self, number: usize, serial: u64) {
        let node = self.any_node();
        let Some(watcher) = self.watchers.get_mut(number) else { return };
        if watcher.serial != serial {
            return;
        }
        let request = match watcher.seen {
            Some(after) => {
                let (ranges, previous) = (watcher.ranges.clone(), watcher.previous);
                Request::Watch(WatchRequest { ranges, after, previous, wait_ms: 0 })
            }
            None => get(GUARDED),
        };
        self.attempts += 1;
        watcher.attempt = self.attempts;
        watcher.serial += 1;
        let (attempt, serial, floor) = (self.attempts, watcher.serial, self.checkers.committed());
        let call = Call::new(Caller::Watcher(number), attempt, request, floor);
        self.send_call(node, call);
        self.schedule(TIMEOUT, Event::Watcher { number, serial });
    }

    pub(super) fn serve_watch(&mut self, node: usize, token: Token, request: &WatchRequest) {
        let Some(machine) = &self.nodes[node].machine else { return };
        let mut answer = machine.state_reader.changes_until(request, None, None);
        if let Ok(Response::Changes { revision, changes }) = &mut answer
            && !changes.is_empty()
        {
            match self.sabotage {
                Sabotage::ChangeDropped => drop(changes.pop()),
                Sabotage::ChangeDuplicated => *revision = *revision - 1,
                Sabotage::ChangesReordered if node == 0 => {
                    changes.chunk_by_mut(|a, b| a.revision == b.revision).for_each(<[_]>::reverse);
                }
                _ => {}
            }
        }
        self.answer(node, token, answer);
    }

    /// Handles the reply to a watcher's request.
    pub(super) fn watcher_reply(&mut self, number: usize, attempt: u64, reply: &Reply) {
        let Some(watcher) = self.watchers.get_mut(number) else { return };
        if watcher.attempt != attempt {
            return;
        }
        watcher.attempt = 0;
        watcher.serial += 1;
        let serial = watcher.serial;
        let pause = PAUSE.draw(&mut watcher.random);
        let before = watcher.seen;
        watcher.seen = match reply {
            Reply::Answered(Ok(
                Response::Changes { revision, .. } | Response::Value { revision, .. },
            )) => Some(*revision),
            Reply::Answered(Err(Fault::Compacted { .. })) => None,
            _ => before,
        };
        self.schedule(pause, Event::Watcher { number, serial });
        let (Some(after), Reply::Answered(answer)) = (before, reply) else { return };
        match answer {
            Ok(Response::Changes { revision, changes }) => {
                self.counts.watch_answers += 1;
                self.counts.watch_events += changes.len() as u64;
                let Watcher { ranges, previous, .. } = &self.watchers[number];
                let (ranges, previous) = (ranges.clone(), *previous);
                let request = WatchRequest { ranges, after, previous, wait_ms: 0 };
                self.check_changes(&format!("watcher {number}"), &request, *revision, changes);
            }
            Err(Fault::Compacted { .. }) => {
                self.counts.watches_compacted += 1;
                let oldest = self.checkers.model.oldest();
                if after + 1 >= oldest && self.checkers.enabled() {
                    let what =
                        format!("changes after {after} are compacted, but {oldest} is there");
                    self.fail(format!("I33: watcher {number} gets an error: {what}"));
                }
            }
            _ => {}
        }
    }

    fn check_changes(
        &mut self,
        name: &str,
        request: &WatchRequest,
        upto: Revision,
        received: &[Change],
    ) {
        if !self.checkers.enabled() {
            return;
        }
        let (model, after) = (&self.checkers.model, request.after);
        let mut expected = model.changes(&request.ranges, after, upto, request.previous);
        // The order within a revision is not specified, and is checked below.
        let mut sorted = received.to_vec();
        sorted.sort_by(|a, b| a.key.cmp(&b.key));
        sorted.sort_by_key(|change| change.revision);
        for (expected, change) in expected.iter_mut().zip(&sorted) {
            // The previous values of the changes at the compaction revision may be gone.
            if change.revision <= model.oldest() && change.previous.is_none() {
                expected.previous = None;
            }
        }
        let is_right = received.is_sorted_by_key(|change| change.revision)
            && sorted == expected
            && (after..=model.revision().max(after)).contains(&upto);
        if !is_right {
            self.fail(format!(
                "I36: {name} receives {received:?} for ({after}, {upto}], expected {expected:?}"
            ));
        }
        for changes in received.chunk_by(|a, b| a.revision == b.revision) {
            match self.event_order.record(changes) {
                Ok(is_compared) => self.counts.orders_compared += u64::from(is_compared),
                Err(what) => self.fail(what),
            }
        }
    }

    /// Watches all keys on every member from the compaction revision on. Members differ in what they have in memory.
    pub(super) fn replay_history(&mut self) {
        for node in
            self.members().into_iter().filter(|_| self.plan.watchers > 0).collect::<Vec<_>>()
        {
            let Some(machine) = &self.nodes[node].machine else { continue };
            let ranges = vec![KeyRange { start: Bytes::new(), end: None }];
            let after = (self.checkers.model.oldest() - 1).max(Revision::FIRST);
            let request = WatchRequest { ranges, after, previous: node % 2 == 0, wait_ms: 0 };
            let name = format!("a new watcher at node {node}");
            match machine.state_reader.changes_until(&request, None, None) {
                Ok(Response::Changes { revision, changes }) => {
                    self.check_changes(&name, &request, revision, &changes);
                }
                answer if self.checkers.enabled() => {
                    self.fail(format!("I33: {name} after {after} receives {answer:?}"));
                }
                _ => {}
            }
        }
    }

    /// Returns whether every watcher has reached the newest revision.
    pub(super) fn watchers_are_caught_up(&self) -> bool {
        let revision = self.checkers.model.revision();
        self.watchers.iter().all(|watcher| watcher.seen == Some(revision))
    }
}
