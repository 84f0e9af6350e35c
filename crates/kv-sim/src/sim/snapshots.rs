//! Snapshot transfers: the thread around the server's source and receiver, and the transport of their requests.
//!
//! ```text
//!   jobs of consensus, responses, requests of peers ──► queue ──(fetch latency)──► SnapshotReceiver, SnapshotSource
//!   a request ──► link ──► the peer's queue ──► link ──► the response, or a timeout
//! ```
//!
//! As in the server, a node has one request in flight at a time, a snapshot is preceded by a flush of the engine, and
//! only the fetching node waits for the thread.

use kv_replica::snapshot::{Received, SnapshotAnswer, SnapshotQuestion};
use kv_replica::{ReplicaInput, SnapshotJob, SnapshotNews};
use kv_state::jobs::{ApplyDone, ApplyJob};
use kv_types::{SnapshotAsk, SnapshotPart};
use raft_core::FetchId;

use super::event::Event;
use super::node::{Token, position};
use super::plan::Span;
use super::world::World;

/// The request timeout, in microseconds.
const TIMEOUT: Span = Span { min: 200_000, max: 2_000_000 };

/// An input of the snapshot thread.
#[derive(Debug)]
pub(super) enum SnapshotWork {
    /// From consensus.
    Job(SnapshotJob),
    /// The result of a request of the receiver.
    Answer(SnapshotAnswer),
    /// A request from another node.
    Call(SnapshotCall),
}

/// A snapshot request in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotCall {
    from: usize,
    boot: u64,
    /// The number of the request since the node's start, so that stale responses are dropped.
    request_id: u64,
    id: FetchId,
    ask: SnapshotAsk,
    /// Whether the engine has been flushed for it.
    flushed: bool,
}

impl World {
    /// Queues an input for the snapshot thread.
    pub(super) fn snapshot_work(&mut self, node: usize, work: SnapshotWork) {
        let Some(machine) = &mut self.nodes[node].machine else { return };
        machine.snapshot_queue.push_back(work);
        self.start_snapshot(node);
    }

    fn start_snapshot(&mut self, node: usize) {
        let boot = self.nodes[node].boot;
        let Some(machine) = &mut self.nodes[node].machine else { return };
        if machine.snapshot_busy || machine.snapshot_queue.is_empty() {
            return;
        }
        machine.snapshot_busy = true;
        let delay = self.disk_time(node, self.plan.fetch_latency);
        self.schedule(delay, Event::Snapshot { node, boot });
    }

    /// Handles the next input of the snapshot thread.
    pub(super) fn snapshot(&mut self, node: usize, boot: u64) {
        let Some(machine) = self.machine(node, boot) else { return };
        machine.snapshot_busy = false;
        let Some(work) = machine.snapshot_queue.pop_front() else { return };
        match work {
            SnapshotWork::Job(job) => {
                let received = machine.snapshot_receiver.handle(job);
                self.forward_received(node, received);
            }
            SnapshotWork::Answer(answer) => {
                let received = machine.snapshot_receiver.answer(answer);
                self.forward_received(node, received);
            }
            SnapshotWork::Call(snapshot_call) => self.answer_snapshot(node, snapshot_call),
        }
        if self.nodes[node].disk.has_stopped() {
            self.lost_power_in_write(node);
            return;
        }
        self.start_snapshot(node);
    }

    fn forward_received(&mut self, node: usize, received: Received) {
        if self.nodes[node].disk.has_stopped() {
            return;
        }
        if let Some(request) = received.question {
            self.request_snapshot(node, request);
        }
        let Some(news) = received.news else { return };
        self.trace.line(self.now, || format!("node {node} receives a snapshot: {news:?}"));
        match &news {
            SnapshotNews::Staged { .. } => self.counts.snapshots_received += 1,
            SnapshotNews::Failed { .. } => self.counts.snapshots_broken += 1,
            SnapshotNews::Progress { .. } => {}
        }
        self.report(node, ReplicaInput::Snapshot(news));
    }

    fn request_snapshot(&mut self, node: usize, request: SnapshotQuestion) {
        let SnapshotQuestion { id, to, mut ask } = request;
        if let SnapshotAsk::Read { max_bytes, .. } = &mut ask {
            *max_bytes = (*max_bytes).min(self.plan.snapshot_piece);
            // The server, too, keeps a chunk to a fraction of its timeout.
            let fitting = self.network.bandwidth(position(to), node).map(|rate| rate / 20);
            *max_bytes =
                fitting.and_then(|it| it.try_into().ok()).unwrap_or(u32::MAX).min(*max_bytes);
        }
        let boot = self.nodes[node].boot;
        let timeout = TIMEOUT.draw(&mut self.random);
        let Some(machine) = &mut self.nodes[node].machine else { return };
        machine.snapshot_requests += 1;
        let request_id = machine.snapshot_requests;
        let result = Err("timed out".to_owned());
        let answer = Box::new(SnapshotAnswer { id, result });
        self.schedule(timeout, Event::SnapshotAnswer { node, boot, request_id, answer });
        self.trace
            .line(self.now, || format!("node {node} asks {to} for a snapshot: {id:?} {ask:?}"));
        let snapshot_call = SnapshotCall { from: node, boot, request_id, id, ask, flushed: false };
        let delays = self.carry(node, position(to));
        if let Some(&delay) = delays.first() {
            self.schedule(delay, Event::SnapshotCall { node: position(to), snapshot_call });
        }
    }

    /// Handles a response or a timeout.
    pub(super) fn snapshot_answer(
        &mut self,
        node: usize,
        boot: u64,
        request_id: u64,
        answer: SnapshotAnswer,
    ) {
        let Some(machine) = self.machine(node, boot) else { return };
        if machine.snapshot_requests == request_id && machine.snapshot_answered < request_id {
            machine.snapshot_answered = request_id;
            self.snapshot_work(node, SnapshotWork::Answer(answer));
        }
    }

    /// Responds to another node's request, making a snapshot first if necessary.
    fn answer_snapshot(&mut self, node: usize, mut snapshot_call: SnapshotCall) {
        let now = self.local(node);
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let source = &mut machine.snapshot_source;
        source.expire(now);
        let mut refused = None;
        if source.has_to_make(now, &snapshot_call.ask) {
            if !snapshot_call.flushed {
                snapshot_call.flushed = true;
                // The flush falls between two apply jobs, so it has no waiters.
                let (done, _no_waiters) = machine.applier.handle::<Token>(ApplyJob::Flush);
                self.flushed(node, done);
                // Consensus needs the applied index to provide the snapshot's metadata.
                let Some(machine) = &self.nodes[node].machine else { return };
                let delay = machine.reported_at[1].saturating_sub(self.now);
                let wake = 2 * self.plan.consensus_latency.max;
                self.schedule(delay + wake, Event::SnapshotCall { node, snapshot_call });
                return;
            }
            let made = source.make(now, |index| machine.consensus.snapshot_meta(index));
            match made {
                Ok(made) => {
                    self.counts.snapshots_made += 1;
                    self.trace.line(self.now, || format!("node {node} makes a snapshot: {made:?}"));
                    self.report(node, ReplicaInput::SnapshotMade(made));
                }
                Err(refusal) => refused = Some(refusal.to_string()),
            }
        }
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let result = match refused {
            Some(refusal) => Err(refusal),
            None => {
                let answer = machine.snapshot_source.answer(now, snapshot_call.ask);
                answer.map_err(|refusal| refusal.to_string())
            }
        };
        if self.nodes[node].disk.has_stopped() {
            return;
        }
        if let Ok(SnapshotPart::Description(about)) = &result {
            let checked = self.checkers.snapshot_described(node, about);
            self.check(checked);
        }
        let SnapshotCall { from, boot, request_id, id, .. } = snapshot_call;
        let delays = self.carry(node, from);
        if let Some(&delay) = delays.first() {
            let bytes =
                if let Ok(SnapshotPart::Chunk(chunk)) = &result { chunk.bytes.len() } else { 0 };
            let delay = delay + self.network.transmit(self.now, node, from, bytes, true);
            let answer = Box::new(SnapshotAnswer { id, result });
            self.schedule(delay, Event::SnapshotAnswer { node: from, boot, request_id, answer });
        }
    }

    fn flushed(&mut self, node: usize, done: ApplyDone) {
        if self.nodes[node].disk.has_stopped() {
            return;
        }
        if let ApplyDone::Applied(applied) = &done {
            let checked = self.checkers.applied(node, *applied);
            self.check(checked);
        }
        self.report(node, ReplicaInput::ApplyDone(done));
    }
}
