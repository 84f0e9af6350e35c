//! [`Inbox`]: a bounded multi-producer, single-consumer queue that is drained completely on each wake-up.
//!
//! A channel delivers items one at a time and spins before it sleeps, and both are measurable with four nodes on two
//! cores. An inbox is a list under a lock: the consumer takes the whole list at once, and producers only notify it if
//! it is asleep.
//!
//! There are two kinds of producers:
//! * Clients and peers use [`Inbox::offer`]. Each class has its own limit in items and bytes. Beyond it the item is
//!   returned, and the producer reports overload or drops it.
//! * The node's own threads use [`Inbox::push`]. It always succeeds, so two threads never wait for each other. The
//!   number of such items is bounded by the work that consensus issues (windows, unapplied bytes, one completion per
//!   job).
//!
//! A producer that finds the consumer asleep may do the work itself ([`InlineConsumer`]), which is faster under light load.
//!
//! The lock is never held across a blocking call. This file is model-checked (`kv-server/tests/models/`), so it must
//! take all blocking primitives from `sync`.

use super::sync::{Condvar, Instant, Mutex, MutexGuard};

/// The source of an offer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Class {
    /// Client requests, received directly or forwarded by another node.
    Client,
    /// Peer messages.
    Peer,
}

/// The size of an offer, or the limit of a class.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Load {
    /// The number of requests or messages.
    pub items: usize,
    /// Their total size.
    pub bytes: usize,
}

impl Load {
    /// No limit: for inboxes that are only pushed to.
    pub(crate) const NONE: Self = Self { items: usize::MAX, bytes: usize::MAX };

    const fn plus(self, other: Self) -> Self {
        Self {
            items: self.items.saturating_add(other.items),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    const fn exceeds(self, limit: Self) -> bool {
        self.items > limit.items || self.bytes > limit.bytes
    }
}

/// The result of [`Inbox::take`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Taken {
    /// Items were taken, or the deadline passed.
    Open,
    /// The inbox is closed and empty.
    Closed,
}

/// A bounded queue with one consumer.
#[derive(Debug)]
pub(crate) struct Inbox<T> {
    state: Mutex<State<T>>,
    ready: Condvar,
    clients_max: Load,
    peers_max: Load,
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    clients: Load,
    peers: Load,
    consumer: Consumer,
    /// The time at which the consumer must run even without new items.
    due: Option<Instant>,
    /// The time at which the sleeping consumer next checks `due`.
    wake_at: Option<Instant>,
    closed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Consumer {
    /// Running, or already notified.
    Awake,
    Asleep,
    /// Asleep while a [`InlineConsumer`] does the work.
    Replaced,
}

impl<T> State<T> {
    fn take(&mut self, into: &mut Vec<T>) {
        std::mem::swap(&mut self.items, into);
        (self.clients, self.peers) = (Load::default(), Load::default());
    }
}

impl<T> Inbox<T> {
    /// Creates an inbox with a limit per class. An oversized offer is accepted if nothing else of its class is queued.
    pub(crate) const fn new(clients_max: Load, peers_max: Load) -> Self {
        Self {
            state: Mutex::new(State {
                items: Vec::new(),
                clients: Load { items: 0, bytes: 0 },
                peers: Load { items: 0, bytes: 0 },
                consumer: Consumer::Awake,
                due: None,
                wake_at: None,
                closed: false,
            }),
            ready: Condvar::new(),
            clients_max,
            peers_max,
        }
    }

    /// Enqueues an item if there is capacity. Returns a [`InlineConsumer`] if the consumer is asleep.
    ///
    /// # Errors
    /// Returns the item if its class is full or the inbox is closed.
    pub(crate) fn offer(
        &self,
        class: Class,
        load: Load,
        item: T,
    ) -> Result<Option<InlineConsumer<'_, T>>, T> {
        let mut state = self.state.lock();
        let (waiting, limit) = match class {
            Class::Client => (&mut state.clients, self.clients_max),
            Class::Peer => (&mut state.peers, self.peers_max),
        };
        let next = waiting.plus(load);
        if waiting.items > 0 && next.exceeds(limit) {
            return Err(item);
        }
        if state.closed {
            return Err(item);
        }
        match class {
            Class::Client => state.clients = next,
            Class::Peer => state.peers = next,
        }
        state.items.push(item);
        Ok(self.replace(&mut state))
    }

    /// Like [`Inbox::push`], but returns a [`InlineConsumer`] instead of waking the consumer.
    pub(crate) fn push_inline(&self, item: T) -> Option<InlineConsumer<'_, T>> {
        let mut state = self.state.lock();
        if state.closed {
            return None;
        }
        state.items.push(item);
        self.replace(&mut state)
    }

    fn replace(&self, state: &mut State<T>) -> Option<InlineConsumer<'_, T>> {
        if state.consumer != Consumer::Asleep {
            return None;
        }
        state.consumer = Consumer::Replaced;
        Some(InlineConsumer { inbox: self, is_released: false })
    }

    /// Enqueues an internal item regardless of the limits. After [`Inbox::close`] the item is dropped.
    pub(crate) fn push(&self, item: T) {
        self.push_all(std::iter::once(item));
    }

    /// Enqueues an item that is not urgent. The consumer is only woken if another item is queued too.
    pub(crate) fn push_lazily(&self, item: T) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        let alone = state.items.is_empty();
        state.items.push(item);
        if !alone {
            self.wake(state);
        }
    }

    /// Enqueues several internal items with a single wake-up.
    pub(crate) fn push_all(&self, items: impl IntoIterator<Item = T>) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        let before = state.items.len();
        state.items.extend(items);
        if state.items.len() > before {
            self.wake(state);
        }
    }

    /// Wakes the consumer if it is asleep.
    fn wake(&self, mut state: MutexGuard<'_, State<T>>) {
        if state.consumer == Consumer::Asleep {
            state.consumer = Consumer::Awake;
            drop(state);
            self.ready.notify_one();
        }
    }

    /// Moves all queued items into `into`, which must be empty. If there are none, blocks until an item arrives or
    /// `until` passes. A [`InlineConsumer`] may change that deadline.
    pub(crate) fn take(&self, into: &mut Vec<T>, until: Option<Instant>) -> Taken {
        let mut state = self.state.lock();
        if state.items.is_empty() && !state.closed {
            (state.consumer, state.due) = (Consumer::Asleep, until);
        }
        while state.consumer != Consumer::Awake {
            // While a substitute runs there is no timeout: it sets a new deadline or wakes this thread.
            state.wake_at = state.due.filter(|_| state.consumer == Consumer::Asleep);
            match state.wake_at {
                Some(due) if Instant::now() >= due => state.consumer = Consumer::Awake,
                Some(due) => {
                    // The next iteration checks the clock.
                    let _late = self.ready.wait_until(&mut state, due);
                }
                None => self.ready.wait(&mut state),
            }
        }
        if state.items.is_empty() && state.closed {
            return Taken::Closed;
        }
        state.take(into);
        Taken::Open
    }

    /// Rejects further items. The consumer still receives those that are queued.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        self.wake(state);
    }

    /// Returns whether the consumer is asleep.
    #[cfg(test)]
    pub(crate) fn is_asleep(&self) -> bool {
        self.state.lock().consumer == Consumer::Asleep
    }
}

/// The right to drain an inbox while its consumer is asleep. Dropping it wakes the consumer.
#[derive(Debug)]
pub(crate) struct InlineConsumer<'a, T> {
    inbox: &'a Inbox<T>,
    is_released: bool,
}

impl<T> InlineConsumer<'_, T> {
    /// Moves all queued items into `into`, which must be empty.
    pub(crate) fn take(&self, into: &mut Vec<T>) {
        self.inbox.state.lock().take(into);
    }

    /// Gives up the right, and leaves the consumer asleep until an item arrives or `due` passes.
    ///
    /// # Errors
    /// Returns `self` if items are queued or the inbox is closed.
    pub(crate) fn release(mut self, due: Option<Instant>) -> Result<(), Self> {
        let mut state = self.inbox.state.lock();
        if !state.items.is_empty() || state.closed {
            drop(state);
            return Err(self);
        }
        (state.consumer, state.due) = (Consumer::Asleep, due);
        let oversleeps = due.is_some_and(|due| state.wake_at.is_none_or(|wake_at| wake_at > due));
        drop(state);
        if oversleeps {
            self.inbox.ready.notify_one();
        }
        self.is_released = true;
        Ok(())
    }
}

impl<T> Drop for InlineConsumer<'_, T> {
    fn drop(&mut self) {
        if !self.is_released {
            self.inbox.state.lock().consumer = Consumer::Awake;
            self.inbox.ready.notify_one();
        }
    }
}
