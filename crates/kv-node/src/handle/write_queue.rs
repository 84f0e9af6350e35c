//! [`WriteQueue`]: the writes of this node's clients that wait for their turn. [`FairWrites`] decides on the order.

use std::sync::Arc;

use bytes::Bytes;
use kv_replica::pipeline::{Claim, FairWrites, Offered, Sent, Writer};
use kv_state::command::{STAMP_BYTES, writer_of};
use parking_lot::Mutex;
use raft_core::{Body, Entry, Micros, NodeId};
use tokio::{sync::Notify, time::Instant};

use super::pending::Slot;
use crate::base::clock::Clock;

/// A write, and the terms on which it was dispatched.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) command: Bytes,
    pub(crate) return_previous: bool,
    pub(crate) slot: Slot,
    pub(crate) deadline: Instant,
    /// Overrides the leader that this node knows.
    pub(crate) leader: Option<NodeId>,
}

/// The queue. Filling or dropping a slot takes its lock, so that must not happen inside it.
#[derive(Debug)]
pub struct WriteQueue {
    clock: Clock,
    writes: Mutex<FairWrites<Write>>,
    /// Notified when a write can be released, and when the first one starts to wait.
    pub(crate) changed: Notify,
}

/// The place of a write in the window, until its slot is filled or dropped.
#[derive(Debug)]
pub(super) struct Turn {
    queue: Arc<WriteQueue>,
    sent: Sent,
}

impl Turn {
    pub(super) fn end(self, was_logged: bool) {
        let (now, mut writes) = (self.queue.clock.now(), self.queue.writes.lock());
        writes.complete(now, self.sent, was_logged);
        let is_ready = writes.is_ready(now);
        drop(writes);
        if is_ready {
            self.queue.changed.notify_one();
        }
    }
}

impl WriteQueue {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, writes: Mutex::default(), changed: Notify::new() }
    }

    /// Returns whether writes have had to wait lately.
    pub fn is_backlogged(&self) -> bool {
        self.writes.lock().is_backlogged(self.clock.now())
    }

    pub(crate) fn waiting(&self) -> usize {
        self.writes.lock().waiting()
    }

    /// Adds writes. Returns those to send now, in order, and those to reject because the queue is full.
    pub(crate) fn offer(
        self: &Arc<Self>,
        offers: Vec<(Option<Claim>, Write)>,
    ) -> (Vec<Write>, Vec<Write>) {
        let (mut send, mut shed) = (Vec::with_capacity(offers.len()), Vec::new());
        let (now, begun, mut writes) = (self.clock.now(), Instant::now(), self.writes.lock());
        let was_empty = writes.waiting() == 0;
        for (claim, write) in offers {
            let timeout = write.deadline.saturating_duration_since(begun);
            let Some(claim) = claim else {
                send.push(write);
                continue;
            };
            match writes.offer(now, claim, timeout, write) {
                Offered::Send(sent, write) => send.push(self.with_turn((sent, write))),
                Offered::Queued(rejected) => shed.extend(rejected),
            }
        }
        if was_empty && writes.waiting() > 0 {
            self.changed.notify_one();
        }
        (send, shed)
    }

    /// Returns the writes whose turn it is. Call it again once they are sent, until it returns none.
    pub(crate) fn release(self: &Arc<Self>) -> Vec<Write> {
        let released = self.writes.lock().release(self.clock.now());
        released.into_iter().map(|it| self.with_turn(it)).collect()
    }

    /// Returns the writes that may not wait beyond `until`. Call [`release`](Self::release) afterwards.
    pub(crate) fn release_overdue(self: &Arc<Self>, until: Micros) -> Vec<Write> {
        let released = self.writes.lock().release_overdue(self.clock.now(), until);
        released.into_iter().map(|it| self.with_turn(it)).collect()
    }

    fn with_turn(self: &Arc<Self>, (sent, mut write): (Sent, Write)) -> Write {
        write.slot.turn = Some(Turn { queue: Arc::clone(self), sent });
        write
    }

    /// Records entries that are about to be applied to a state at `cluster_time_ms`.
    pub(crate) fn observe(&self, entries: &[Entry], cluster_time_ms: u64) {
        let writes = entries.iter().filter_map(|entry| {
            let Body::Command(body) = &entry.body else { return None };
            let (user, session) = writer_of(body.get(STAMP_BYTES..)?)?;
            Some(Claim::new(Writer { user, connection: session }, body.len(), 0))
        });
        self.writes.lock().on_applied(self.clock.now(), cluster_time_ms, writes);
    }
}
