//! [`FairWrites`]: shares the log among the users and connections of a node.
//!
//! The log is a queue, in which nothing can overtake. While a node's writes delay a lighter client (`contention.rs`), it therefore keeps
//! only a window of them in the log (`write_window.rs`), and orders the rest by start-time fair queueing.
//! The cost of a write covers its bytes and its
//! count. The connections of a user divide one share among them, and each anonymous connection has a share of its own.
//!
//! # Invariants
//! 1. The writes of a connection leave in order.
//! 2. A write leaves at once if its connection has no other, and has not used more than its share.
//! 3. A lone writer, a burst and equal writers are not held back.
//! 4. No write waits for more than a quarter of its timeout. A lasting overload thus reaches consensus, which rejects it.

use std::{collections::BTreeMap, time::Duration};

use kv_state::{NOBODY, UserId};
use raft_core::Micros;

use super::{contention::Contention, write_window::WriteWindow};

/// The bytes that take as long to replicate as a request, and as each operation of a transaction.
const REQUEST_COST: u64 = 2 << 10;
const OPERATION_COST: u64 = 512;
/// A backlog is expected to return for this long.
const BACKLOG_MEMORY: Duration = Duration::from_secs(3);
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The limit on the total cost of the waiting writes.
const QUEUED_COST_MAX: u64 = 128 << 20;
/// Idle connections are not forgotten while there are fewer than this.
const FLOWS_MIN: usize = 64;

/// The origin of a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Writer {
    /// The user.
    pub user: UserId,
    /// The id of the connection or, for a write in the log, of its session.
    pub connection: u64,
}

/// A write's claim on the log.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    writer: Writer,
    cost: u64,
}

impl Claim {
    /// Creates the claim of a command of `bytes`, which has `operations` if it is a transaction.
    #[must_use]
    pub const fn new(writer: Writer, bytes: usize, operations: usize) -> Self {
        Self { writer, cost: REQUEST_COST + bytes as u64 + OPERATION_COST * operations as u64 }
    }
}

/// A write that has left the queue. Pass it to [`FairWrites::complete`].
#[derive(Debug)]
#[must_use]
pub struct Sent {
    claim: Claim,
    arrived_at: Micros,
    at: Micros,
    /// Whether the node had load without it.
    met_load: bool,
    is_within_window: bool,
}

/// The result of [`FairWrites::offer`].
#[derive(Debug)]
#[must_use]
pub enum Offered<T> {
    /// The write is to be sent now.
    Send(Sent, T),
    /// It waits for [`FairWrites::release`]. If the queue is full, the writes that are furthest beyond their share are returned,
    /// to be rejected.
    Queued(Vec<T>),
}

#[derive(Debug, Default)]
struct Flow {
    /// The virtual time up to which it has used its share.
    finish: u64,
    /// Its writes that wait or are in flight.
    outstanding: usize,
}

#[derive(Debug)]
struct Waiting<T> {
    claim: Claim,
    arrived_at: Micros,
    until: Micros,
    item: T,
}

/// The writes that wait at one node, and those that it has in flight.
#[derive(Debug)]
pub struct FairWrites<T> {
    /// By virtual start time, and then by arrival.
    queue: BTreeMap<(u64, u64), Waiting<T>>,
    queued_cost: u64,
    arrivals: u64,
    flows: BTreeMap<Writer, Flow>,
    /// The number of flows at which the idle ones are next removed.
    prune_at: usize,
    /// The number of connections with outstanding writes, for each user who has any.
    busy: BTreeMap<UserId, u64>,
    virtual_time: u64,
    in_flight: u64,
    window: WriteWindow,
    /// Whether released writes are still on their way, and must not be overtaken.
    is_releasing: bool,
    contention: Contention,
    backlogged_until: Micros,
}

impl<T> Default for FairWrites<T> {
    fn default() -> Self {
        Self {
            queue: BTreeMap::new(),
            queued_cost: 0,
            arrivals: 0,
            flows: BTreeMap::new(),
            prune_at: FLOWS_MIN,
            busy: BTreeMap::new(),
            virtual_time: 0,
            in_flight: 0,
            window: WriteWindow::default(),
            is_releasing: false,
            contention: Contention::default(),
            backlogged_until: Micros(0),
        }
    }
}

impl<T> FairWrites<T> {
    /// Returns whether a write has had to wait lately, so that the next ones probably will.
    #[must_use]
    pub fn is_backlogged(&self, now: Micros) -> bool {
        now < self.backlogged_until
    }

    /// Returns the number of waiting writes.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Returns whether [`release`](Self::release) would return a write because the window has room.
    #[must_use]
    pub fn is_ready(&self, now: Micros) -> bool {
        !self.queue.is_empty() && self.has_room(now)
    }

    fn has_room(&self, now: Micros) -> bool {
        !self.contention.is_on(now) || self.window.has_room(self.in_flight)
    }

    fn has_load(&self) -> bool {
        WriteWindow::is_load(self.in_flight + self.queued_cost)
    }

    /// Records the writes in applied entries, which reveal the clients of other nodes.
    pub fn on_applied(
        &mut self,
        now: Micros,
        cluster_time_ms: u64,
        writes: impl Iterator<Item = Claim>,
    ) {
        if self.has_load() {
            writes.for_each(|it| self.contention.on_logged(it.writer, it.cost));
        }
        self.window.on_applied(now, cluster_time_ms);
    }

    /// Adds a write whose client waits for `timeout`.
    pub fn offer(&mut self, now: Micros, claim: Claim, timeout: Duration, item: T) -> Offered<T> {
        let Claim { writer, cost } = claim;
        if self.busy.is_empty() {
            self.contention.on_idle(now);
        }
        self.prune();
        let is_open = self.queue.is_empty() && !self.is_releasing && self.has_room(now);
        let flow = self.flows.entry(writer).or_default();
        let is_within_share = flow.outstanding == 0 && flow.finish <= self.virtual_time;
        let connections = self.busy.entry(writer.user).or_default();
        *connections += u64::from(flow.outstanding == 0);
        let sharers = if writer.user == NOBODY { 1 } else { *connections };
        let start = flow.finish.max(self.virtual_time);
        flow.finish = start.saturating_add(cost.saturating_mul(sharers));
        flow.outstanding += 1;
        if is_open || is_within_share {
            self.virtual_time = start;
            return Offered::Send(self.send(now, now, claim), item);
        }
        let until = now.after(WAIT_MAX.min(timeout / 4));
        self.backlogged_until = now.after(BACKLOG_MEMORY);
        self.arrivals += 1;
        self.queue.insert((start, self.arrivals), Waiting { claim, arrived_at: now, until, item });
        self.queued_cost += cost;
        let mut shed = Vec::new();
        while self.queued_cost > QUEUED_COST_MAX
            && let Some(((start, _), Waiting { claim, item, .. })) = self.queue.pop_last()
        {
            self.queued_cost -= claim.cost;
            self.flows.entry(claim.writer).and_modify(|flow| flow.finish = start);
            self.leave(claim.writer);
            shed.push(item);
        }
        Offered::Queued(shed)
    }

    fn send(&mut self, now: Micros, arrived_at: Micros, claim: Claim) -> Sent {
        let met_load = self.has_load();
        let is_within_window = self.contention.is_on(now) && self.has_room(now);
        self.in_flight += claim.cost;
        Sent { claim, arrived_at, at: now, met_load, is_within_window }
    }

    /// Returns the writes whose turn it is, in order. Call it again once they are sent, until it returns none.
    pub fn release(&mut self, now: Micros) -> Vec<(Sent, T)> {
        let mut released = Vec::new();
        while self.has_room(now)
            && let Some(((start, _), Waiting { claim, arrived_at, item, .. })) =
                self.queue.pop_first()
        {
            self.queued_cost -= claim.cost;
            // Equal writers have equal start times. A light client must not wait for a whole round of them.
            self.virtual_time =
                self.virtual_time.saturating_add(claim.cost / self.shares()).max(start);
            released.push((self.send(now, arrived_at, claim), item));
        }
        self.is_releasing = !released.is_empty();
        released
    }

    /// Returns the number of busy users and anonymous connections.
    fn shares(&self) -> u64 {
        self.busy.len() as u64 + self.busy.get(&NOBODY).map_or(0, |connections| connections - 1)
    }

    /// Like [`release`](Self::release), for the writes whose wait ends by `until`, and those ahead of them on their connections.
    /// It visits all, so call it only now and then.
    pub fn release_overdue(&mut self, now: Micros, until: Micros) -> Vec<(Sent, T)> {
        let mut last_overdue = BTreeMap::new();
        for (place, waiting) in self.queue.iter().filter(|(_, it)| it.until <= until) {
            last_overdue.insert(waiting.claim.writer, *place);
        }
        let overdue = Vec::from_iter(
            self.queue
                .extract_if(.., |place, it| Some(place) <= last_overdue.get(&it.claim.writer)),
        );
        self.is_releasing |= !overdue.is_empty();
        let send = |(_, Waiting { claim, arrived_at, item, .. }): (_, Waiting<T>)| {
            self.queued_cost -= claim.cost;
            (self.send(now, arrived_at, claim), item)
        };
        overdue.into_iter().map(send).collect()
    }

    /// Records the response to a write. `was_logged` is false if it has failed on the way, which says nothing about the latency.
    pub fn complete(&mut self, now: Micros, sent: Sent, was_logged: bool) {
        let Sent { claim, arrived_at, at, met_load, is_within_window } = sent;
        self.in_flight -= claim.cost;
        let is_loaded = met_load || self.has_load();
        if was_logged && is_loaded {
            let tolerated = self.window.tolerated_latency();
            self.contention.on_complete(
                now,
                (claim.writer, claim.cost),
                now.since(arrived_at),
                tolerated,
            );
        }
        if was_logged && (!is_loaded || is_within_window) {
            self.window.on_complete(now, at, claim.cost, !self.queue.is_empty());
        }
        self.leave(claim.writer);
    }

    fn leave(&mut self, writer: Writer) {
        let Some(flow) = self.flows.get_mut(&writer) else { return };
        flow.outstanding -= 1;
        if flow.outstanding == 0
            && let Some(connections) = self.busy.get_mut(&writer.user)
        {
            *connections -= 1;
            if *connections == 0 {
                self.busy.remove(&writer.user);
            }
        }
        if self.busy.is_empty() {
            self.flows.clear();
            self.virtual_time = 0;
        }
    }

    /// Forgets the idle connections, which at worst gives each of them one write for free.
    fn prune(&mut self) {
        if self.flows.len() >= self.prune_at {
            self.flows.retain(|_, flow| flow.outstanding > 0);
            self.prune_at = (4 * self.flows.len()).max(FLOWS_MIN);
        }
    }
}

#[cfg(test)]
#[path = "fair_writes_tests.rs"]
mod tests;
