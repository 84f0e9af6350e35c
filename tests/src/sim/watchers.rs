//! Those who watch keys: they remember how far they are, and ask any node for what comes after.
//!
//! They behave as `kv-client/src/watch.rs` does; a node that has nothing new lets them wait, as the server does. What a
//! watcher is told has to be exactly what the model has changed since it was told something last, up to the revision that
//! it is told. So all it was ever told, put together, is every change once, in order and without a gap, whoever
//! answered, and whatever happened in between. In the quiet phase each of them comes to the end.
//!
//! * I33: compaction does not cancel a watch that is waiting at a node, nor one that starts at the compaction revision.
//! * I34: the changes of one revision have the same order in every response, from memory or from history, on any node.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_server::replica::ApplyJob;
use kv_server::state_machine::FIRST_REVISION;
use kv_server::state_machine::command::{self, Operation};
use raft_core::{Body, Entry};
use raft_rpc::{Change, KeyRange, Request, Response, WatchRequest, WireError};

use super::calls::{Call, Caller, Reply};
use super::node::Token;
use super::plan::Span;
use super::random::Random;
use super::world::{Event, World};
use super::{Sabotage, get};
use crate::workload::lock::GUARDED;

/// How long a node lets a watcher wait, in milliseconds.
const WAIT_MS: Span = Span { min: 50, max: 1_000 };

/// How long a watcher waits beyond that until it asks another node, in microseconds.
const PATIENCE: u64 = 300_000;

/// Between an answer and the next question; some do not keep up.
const PAUSE: Span = Span { min: 10, max: 300_000 };

/// How often, per thousand, a node is late in serving its waiting watches, so that compaction can pass them.
const BUSY: u64 = 100;
const BUSY_FOR: Span = Span { min: 10_000, max: 500_000 };

/// Somebody who watches.
#[derive(Debug)]
pub(super) struct Watcher {
    random: Random,
    ranges: Vec<KeyRange>,
    previous: bool,
    /// Everything up to here was told. `None`: it begins with what comes after a read.
    seen: Option<u64>,
    /// Rises with each step: what was meant for an earlier one is dropped.
    serial: u64,
    /// The attempt that it waits for.
    attempt: u64,
}

/// By revision: the distinct sequences of keys that watchers have received. Each covers only the watched ranges.
#[derive(Debug, Default)]
pub(super) struct EventOrder(BTreeMap<u64, Vec<Vec<Bytes>>>);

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

/// Returns whether a job may move the state past revisions that a waiting watch can then no longer read.
pub(super) fn may_skip_revisions(job: &ApplyJob<Token>) -> bool {
    let migrates = |entry: &Entry| {
        let Body::Command(body) = &entry.body else { return false };
        command::decode_stamped(body.clone()).is_ok_and(|(_stamp, command)| {
            matches!(command.operation, Operation::Import(_) | Operation::RaiseRevision { .. })
        })
    };
    match job {
        ApplyJob::Entries { entries, .. } => entries.iter().any(migrates),
        ApplyJob::Adopt { .. } => true,
        ApplyJob::Flush => false,
    }
}

impl World {
    pub(super) fn add_watchers(&mut self) {
        for number in 0..self.plan.watchers {
            let mut random = self.random.branch();
            let keys = self.plan.keys;
            let mut range = |_| {
                let start = format!("k{}", random.below(keys));
                match random.below(4) {
                    0 => KeyRange { start: "".into(), end: None },
                    1 => {
                        KeyRange { start: GUARDED.into(), end: Some(format!("{GUARDED}\0").into()) }
                    }
                    2 => KeyRange { end: Some(format!("{start}\0").into()), start: start.into() },
                    _ => KeyRange { start: start.into(), end: None },
                }
            };
            let ranges = (0..2).map(&mut range).collect();
            let previous = random.chance(500);
            let seen = random.chance(500).then_some(FIRST_REVISION);
            self.watchers.push(Watcher { random, ranges, previous, seen, serial: 0, attempt: 0 });
            self.schedule(0, Event::Watcher { number, serial: 0 });
        }
    }

    /// A watcher asks somebody.
    pub(super) fn watch(&mut self, number: usize, serial: u64) {
        let node = self.any_node();
        let Some(watcher) = self.watchers.get_mut(number) else { return };
        if watcher.serial != serial {
            return;
        }
        let wait_ms = u32::try_from(WAIT_MS.draw(&mut watcher.random)).unwrap_or(0);
        let request = match watcher.seen {
            Some(after) => {
                let (ranges, previous) = (watcher.ranges.clone(), watcher.previous);
                Request::Watch(WatchRequest { ranges, after, previous, wait_ms })
            }
            None => get(GUARDED),
        };
        self.attempts += 1;
        watcher.attempt = self.attempts;
        watcher.serial += 1;
        let (attempt, serial, floor) =
            (self.attempts, watcher.serial, self.checkers.acknowledged());
        let call = Call::new(Caller::Watcher(number), attempt, request, floor);
        self.send_call(node, call);
        let patience = u64::from(wait_ms) * 1_000 + PATIENCE;
        self.schedule(patience, Event::Watcher { number, serial });
    }

    /// A watcher hears something.
    pub(super) fn tell_watcher(&mut self, number: usize, attempt: u64, reply: &Reply) {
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
            Reply::Answered(
                Ok(Response::Changes { revision, .. } | Response::Value { revision, .. }),
                _,
            ) => Some(*revision),
            Reply::Answered(Err(WireError::Compacted { .. }), _) => None,
            _ => before,
        };
        self.schedule(pause, Event::Watcher { number, serial });
        let (Some(after), Reply::Answered(answer, _)) = (before, reply) else { return };
        match answer {
            Ok(Response::Changes { revision, changes }) => {
                self.counts.watch_answers += 1;
                self.counts.changes_told += changes.len() as u64;
                let Watcher { ranges, previous, .. } = &self.watchers[number];
                let (ranges, previous) = (ranges.clone(), *previous);
                let request = WatchRequest { ranges, after, previous, wait_ms: 0 };
                self.check_changes(&format!("watcher {number}"), &request, *revision, changes);
            }
            Err(WireError::Compacted { .. }) => {
                self.counts.watches_compacted += 1;
                let oldest = self.checkers.model.oldest();
                if after + 1 >= oldest && self.checkers.enabled() {
                    let what =
                        format!("changes after {after} are compacted, but {oldest} is there");
                    self.fail(format!("I33: watcher {number} is told that {what}"));
                }
            }
            _ => {}
        }
    }

    fn check_changes(&mut self, name: &str, request: &WatchRequest, upto: u64, told: &[Change]) {
        if !self.checkers.enabled() {
            return;
        }
        let (model, after) = (&self.checkers.model, request.after);
        let mut expected = model.changes(&request.ranges, after, upto, request.previous);
        // The order within a revision is not specified, and is checked below.
        let mut sorted = told.to_vec();
        sorted.sort_by(|a, b| a.key.cmp(&b.key));
        sorted.sort_by_key(|change| change.revision);
        for (expected, change) in expected.iter_mut().zip(&sorted) {
            // The previous values of the changes at the compaction revision may be gone.
            if change.revision <= model.oldest() && change.previous.is_none() {
                expected.previous = None;
            }
        }
        let is_right = told.is_sorted_by_key(|change| change.revision)
            && sorted == expected
            && (after..=model.revision().max(after)).contains(&upto);
        if !is_right {
            self.fail(format!(
                "{name} is told up to {upto} after {after}: {told:?}, must be told {expected:?}"
            ));
        }
        for changes in told.chunk_by(|a, b| a.revision == b.revision) {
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
            let after = (self.checkers.model.oldest() - 1).max(FIRST_REVISION);
            let request = WatchRequest { ranges, after, previous: node % 2 == 0, wait_ms: 0 };
            let name = format!("a new watcher at node {node}");
            match machine.state_reader.changes(&request) {
                Ok(Response::Changes { revision, changes }) => {
                    self.check_changes(&name, &request, revision, &changes);
                }
                answer if self.checkers.enabled() => {
                    self.fail(format!("I33: {name} after {after} is told {answer:?}"));
                }
                _ => {}
            }
        }
    }

    /// Whether every watcher has been told everything.
    pub(super) fn watchers_are_at_the_end(&self) -> bool {
        let revision = self.checkers.model.revision();
        self.watchers.iter().all(|watcher| watcher.seen == Some(revision))
    }

    /// A node looks for something new for a watcher, who waits there as long as there is nothing.
    pub(super) fn serve_watcher(&mut self, node: usize, token: Token, mut request: WatchRequest) {
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let mut answer = machine.state_reader.changes(&request);
        let (after, oldest) = (request.after, machine.state_reader.applied().oldest_revision);
        let is_caught_up = machine.watching.contains(&token) && after >= machine.skipped_to;
        if is_caught_up && after + 1 < oldest {
            self.counts.watches_overtaken += 1;
            if self.sabotage == Sabotage::CompactionCancelsWatch {
                answer = Err(WireError::Compacted { requested: after, oldest });
            }
        }
        if is_caught_up
            && matches!(answer, Err(WireError::Compacted { .. }))
            && self.checkers.enabled()
        {
            return self.fail(format!("I33: node {node} cancels a watch that waits after {after}"));
        }
        if let Ok(Response::Changes { revision, changes }) = &mut answer {
            if changes.is_empty() {
                let begins = !machine.watching.contains(&token);
                if begins {
                    machine.watching.push(token);
                    let due_in = machine.watches_due_at.checked_sub(self.now);
                    let (boot, wait) = (self.nodes[node].boot, u64::from(request.wait_ms) * 1_000);
                    self.schedule(wait, Event::WatchOver { node, boot, token });
                    if let Some(delay) = due_in {
                        self.schedule(delay, Event::Serve { node, boot, token });
                    }
                }
                request.after = *revision;
                if let Some(waiting) = self.waiting.get_mut(&token) {
                    waiting.call.request = Request::Watch(request);
                }
                return;
            }
            match self.sabotage {
                Sabotage::ChangeLeftOut => drop(changes.pop()),
                Sabotage::ChangeToldTwice => *revision -= 1,
                Sabotage::ChangesReordered if node == 0 => {
                    changes.chunk_by_mut(|a, b| a.revision == b.revision).for_each(<[_]>::reverse);
                }
                _ => {}
            }
        }
        machine.watching.retain(|other| *other != token);
        self.answer(node, token, answer);
    }

    /// There was nothing new for so long.
    pub(super) fn watch_over(&mut self, node: usize, boot: u64, token: Token) {
        let Some(machine) = self.machine(node, boot) else { return };
        if !machine.watching.contains(&token) {
            return;
        }
        machine.watching.retain(|other| *other != token);
        if let Some(waiting) = self.waiting.get(&token)
            && let Request::Watch(WatchRequest { after, .. }) = waiting.call.request
        {
            let changes = Vec::new();
            self.answer(node, token, Ok(Response::Changes { revision: after, changes }));
        }
    }

    /// The state of a node is another one: whoever watches there may get something.
    pub(super) fn wake_watchers(&mut self, node: usize, boot: u64) {
        let now = self.now;
        if self
            .machine(node, boot)
            .is_none_or(|it| it.watching.is_empty() || now < it.watches_due_at)
        {
            return;
        }
        let latency = if self.random.chance(BUSY) { BUSY_FOR } else { self.plan.consensus_latency };
        let delay = latency.draw(&mut self.random);
        let Some(machine) = self.machine(node, boot) else { return };
        machine.watches_due_at = now + delay;
        for token in machine.watching.clone() {
            self.schedule(delay, Event::Serve { node, boot, token });
        }
    }
}
