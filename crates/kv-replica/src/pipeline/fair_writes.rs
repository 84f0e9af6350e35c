//! [`FairWrites`]: shares the log among the users and connections of a node.
//!
//! The log is a queue, in which nothing can overtake. While clients compete for it, each node therefore keeps only a window of
//! writes in it (`write_window.rs`), and orders the rest by start-time fair queueing. The cost of a write covers its bytes and its
//! count. The connections of a user divide one share among them, and each anonymous connection has a share of its own.
//!
//! # Invariants
//! 1. The writes of a connection leave in order.
//! 2. A write leaves at once if its connection has no other, and has not used more than its share.
//! 3. A lone writer is not held back.
//! 4. No write waits for more than a quarter of its timeout. A lasting overload thus reaches consensus, which rejects it, or
//!    replaces a slow leader.

use std::{collections::BTreeMap, time::Duration};

use kv_state::{NOBODY, UserId};
use raft_core::Micros;

use super::write_window::WriteWindow;

/// The bytes that take as long to replicate as a request, and as each operation of a transaction.
const REQUEST_COST: u64 = 2 << 10;
const OPERATION_COST: u64 = 512;
/// Clients compete for this long after two of them have written in turn.
const CONTENTION: Duration = Duration::from_secs(3);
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
    /// The id of the connection.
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
    at: Micros,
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
    /// The end of the wait of its last write.
    until: Micros,
}

#[derive(Debug)]
struct Waiting<T> {
    claim: Claim,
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
    last_writer: Option<Writer>,
    last_logged: Option<u64>,
    contended_until: Micros,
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
            last_writer: None,
            last_logged: None,
            contended_until: Micros(0),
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
        self.contended_until <= now || self.window.has_room(self.in_flight)
    }

    /// Records applied entries, with the [writer](kv_state::command::writer_of) of each. They reveal the clients of other nodes.
    pub fn on_applied(
        &mut self,
        now: Micros,
        cluster_time_ms: u64,
        writers: impl Iterator<Item = u64>,
    ) {
        for writer in writers {
            if self.last_logged.replace(writer).is_some_and(|last| last != writer) {
                self.contended_until = now.after(CONTENTION);
            }
        }
        self.window.on_applied(now, cluster_time_ms);
    }

    /// Adds a write whose client waits for `timeout`.
    pub fn offer(&mut self, now: Micros, claim: Claim, timeout: Duration, item: T) -> Offered<T> {
        let Claim { writer, cost } = claim;
        if self.last_writer.replace(writer).is_some_and(|last| last != writer) {
            self.contended_until = now.after(CONTENTION);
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
            return Offered::Send(self.send(now, claim), item);
        }
        flow.until = flow.until.max(now.after(WAIT_MAX.min(timeout / 4)));
        self.backlogged_until = now.after(CONTENTION);
        self.arrivals += 1;
        self.queue.insert((start, self.arrivals), Waiting { claim, until: flow.until, item });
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

    const fn send(&mut self, now: Micros, claim: Claim) -> Sent {
        self.in_flight += claim.cost;
        Sent { claim, at: now }
    }

    /// Returns the writes whose turn it is, in order. Call it again once they are sent, until it returns none.
    pub fn release(&mut self, now: Micros) -> Vec<(Sent, T)> {
        let mut released = Vec::new();
        while self.has_room(now)
            && let Some(((start, _), Waiting { claim, item, .. })) = self.queue.pop_first()
        {
            self.queued_cost -= claim.cost;
            self.virtual_time = self.virtual_time.max(start);
            released.push((self.send(now, claim), item));
        }
        self.is_releasing = !released.is_empty();
        released
    }

    /// Like [`release`](Self::release), for the writes whose wait ends by `until`. It visits all, so call it only now and then.
    pub fn release_overdue(&mut self, now: Micros, until: Micros) -> Vec<(Sent, T)> {
        let overdue = Vec::from_iter(self.queue.extract_if(.., |_, it| it.until <= until));
        self.is_releasing |= !overdue.is_empty();
        let send = |(_, Waiting { claim, item, .. }): (_, Waiting<T>)| {
            self.queued_cost -= claim.cost;
            (self.send(now, claim), item)
        };
        overdue.into_iter().map(send).collect()
    }

    /// Records the response to a write. `was_logged` is false if it has failed on the way, which says nothing about the latency.
    pub fn complete(&mut self, now: Micros, Sent { claim, at }: Sent, was_logged: bool) {
        self.in_flight -= claim.cost;
        if was_logged {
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
