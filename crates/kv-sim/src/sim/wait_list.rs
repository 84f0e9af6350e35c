//! The node's side of a watch: a request without changes waits in the server's [`WaitList`].
//!
//! This file replaces the tasks of the server's `Watchers` with events. The list is advanced some time after an apply job,
//! so further jobs and compactions can come in between. `watchers.rs` checks the responses.

use std::collections::BTreeMap;

use kv_replica::pipeline::{Offer, WaitList, WatchId, Woken, is_compacted};
use kv_state::HistoryPin;
use kv_state::command::{self, Operation};
use kv_state::jobs::{Answer, ApplyJob};
use kv_types::{Response, WatchRequest, WireError};
use raft_core::{Body, Entry};

use super::Sabotage;
use super::event::Event;
use super::node::Token;
use super::plan::Span;
use super::world::World;

/// How often, per thousand, a node is late in advancing its list, so that compaction can pass the waiting requests.
const BUSY: u64 = 100;
const BUSY_FOR: Span = Span { min: 10_000, max: 500_000 };

/// The waiting watch requests of a node.
#[derive(Debug)]
pub(super) struct Watches {
    list: WaitList<Token>,
    pub(super) waiting: BTreeMap<Token, (WatchId, Watch)>,
    /// Whether an [`Event::AdvanceWatches`] is scheduled.
    is_due: bool,
    /// The history since the list was last advanced.
    pub(super) pin: Option<HistoryPin>,
    /// The revision after the last snapshot, import or raised revision, which may have left a gap in the history.
    pub(super) skipped_to: u64,
}

/// A watch request at a node.
#[derive(Debug)]
pub(super) struct Watch {
    /// The request, whose position advances while it waits.
    request: WatchRequest,
    client_after: u64,
    may_use_pin: bool,
    has_waited: bool,
}

impl Watches {
    pub(super) fn new(revision: u64) -> Self {
        let (list, waiting) = (WaitList::new(revision), BTreeMap::new());
        Self { list, waiting, is_due: false, pin: None, skipped_to: 0 }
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
    /// Takes a new watch request.
    pub(super) fn serve_watch(&mut self, node: usize, token: Token, request: WatchRequest) {
        let Some(machine) = &self.nodes[node].machine else { return };
        let client_after = request.after;
        let may_use_pin = client_after <= machine.state_reader.applied().revision;
        let watch = Watch { request, client_after, may_use_pin, has_waited: false };
        self.poll_watch(node, token, watch, None);
    }

    /// Responds with changes from the cache or from history, or lets the request wait.
    fn poll_watch(
        &mut self,
        node: usize,
        token: Token,
        mut watch: Watch,
        pin: Option<&HistoryPin>,
    ) {
        let boot = self.nodes[node].boot;
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let (state, watches) = (&machine.state_reader, &mut machine.watches);
        let (applied, after) = (state.applied(), watch.request.after);
        let mut answer = state.changes_until(&watch.request, pin, None);
        let is_behind = is_compacted(watch.client_after, applied.oldest_revision);
        if watch.has_waited && watch.may_use_pin && after >= watches.skipped_to {
            self.counts.watches_overtaken += u64::from(is_behind);
            if is_behind && self.sabotage == Sabotage::CompactionCancelsWatch {
                let oldest = applied.oldest_revision;
                answer = Err(WireError::Compacted { requested: after, oldest });
            }
            if matches!(answer, Err(WireError::Compacted { .. })) && self.checkers.enabled() {
                return self
                    .fail(format!("I33: node {node} cancels a watch that waits after {after}"));
            }
        }
        let revision = match &answer {
            // A client behind the compaction revision gets its new position at once, so that it can resume elsewhere.
            Ok(Response::Changes { revision, changes }) if changes.is_empty() && !is_behind => {
                *revision
            }
            _ => return self.respond_to_watch(node, token, answer),
        };
        watch.request.after = revision;
        watches.list.skip_if_idle(applied.revision);
        if !watches.list.admits(revision) {
            if revision == after {
                return self.fail(format!("I36: node {node} cannot resume a watch after {after}"));
            }
            return self.poll_watch(node, token, watch, pin);
        }
        let ranges = watch.request.ranges.clone();
        let id = watches.list.insert(ranges, watch.client_after, revision, token);
        let is_new = !std::mem::replace(&mut watch.has_waited, true);
        let wait = u64::from(watch.request.wait_ms) * 1_000;
        watches.waiting.insert(token, (id, watch));
        if is_new {
            self.counts.watches_waiting += 1;
            self.schedule(wait, Event::WatchOver { node, boot, token });
        }
    }

    fn respond_to_watch(&mut self, node: usize, token: Token, mut answer: Answer) {
        if let Ok(Response::Changes { revision, changes }) = &mut answer
            && !changes.is_empty()
        {
            match self.sabotage {
                Sabotage::ChangeDropped => drop(changes.pop()),
                Sabotage::ChangeDuplicated => *revision -= 1,
                Sabotage::ChangesReordered if node == 0 => {
                    changes.chunk_by_mut(|a, b| a.revision == b.revision).for_each(<[_]>::reverse);
                }
                _ => {}
            }
        }
        self.answer(node, token, answer);
    }

    /// Responds to a request whose wait time is over, with the position that the list reports.
    pub(super) fn watch_over(&mut self, node: usize, boot: u64, token: Token) {
        let Some(machine) = self.machine(node, boot) else { return };
        let Some((id, watch)) = machine.watches.waiting.remove(&token) else { return };
        let Some(Woken { unchanged_until: revision, .. }) = machine.watches.list.remove(id) else {
            return self.fail(format!("I36: the wait list of node {node} has lost {token:?}"));
        };
        self.counts.watches_progressed += u64::from(revision > watch.request.after);
        self.answer(node, token, Ok(Response::Changes { revision, changes: Vec::new() }));
    }

    /// Schedules the next advance of the list after an apply job.
    pub(super) fn publish_to_watches(&mut self, node: usize, boot: u64) {
        let Some(machine) = self.machine(node, boot) else { return };
        if machine.watches.waiting.is_empty()
            || std::mem::replace(&mut machine.watches.is_due, true)
        {
            return;
        }
        let latency = if self.random.chance(BUSY) { BUSY_FOR } else { self.plan.consensus_latency };
        let delay = latency.draw(&mut self.random);
        self.schedule(delay, Event::AdvanceWatches { node, boot });
    }

    /// Advances the list to the applied state, and polls the requests that it wakes.
    pub(super) fn advance_watches(&mut self, node: usize, boot: u64) {
        let skip = u64::from(self.sabotage == Sabotage::WakeupSkipsRevision);
        let Some(machine) = self.machine(node, boot) else { return };
        let (state, watches) = (&machine.state_reader, &mut machine.watches);
        let (applied, pin) = (state.applied(), watches.pin.take());
        watches.is_due = false;
        let list = &mut watches.list;
        let after = list.begin_pass(applied.revision);
        let (mut woken, offer) = match list.offer_cached(state) {
            Some(woken) => (woken, Offer::Cached),
            None => {
                let mut woken = Vec::new();
                let visited = state.visit_stored_changes(after, pin.as_ref(), |changes| {
                    woken.extend(list.offer_stored(changes));
                });
                (woken, visited.map_or(Offer::Incomplete, Offer::Stored))
            }
        };
        woken.extend(list.end_pass(offer, applied.oldest_revision));
        for woken in woken {
            let token = woken.waker;
            let waiting = self.machine(node, boot).and_then(|it| it.watches.waiting.remove(&token));
            let Some((_, mut watch)) = waiting else {
                return self
                    .fail(format!("I36: node {node} wakes {token:?}, which is not waiting"));
            };
            self.counts.watches_woken += 1;
            watch.request.after = watch.request.after.max(woken.unchanged_until + skip);
            let pin = pin.as_ref().filter(|_| watch.may_use_pin);
            self.poll_watch(node, token, watch, pin);
        }
    }
}
