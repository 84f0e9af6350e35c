//! The queue in front of a thread: bounded, and emptied whole at every wake-up.
//!
//! A channel hands over item by item and spins before it sleeps; with four nodes on two cores both show.
//! This one is a list under a lock: the consumer takes the whole list with one lock, and a producer wakes
//! it only if it sleeps.
//!
//! Two kinds of producers:
//! * [`Inbox::offer`]: clients and peers. Each class has its own limit in items and bytes; beyond it the
//!   item comes back, and the producer says "overloaded" or drops it.
//! * [`Inbox::push`]: the node's own threads. Always taken, so that two threads never wait for each
//!   other; how many can be under way is bounded by what consensus hands out (windows, unapplied bytes,
//!   one notice per job).
//!
//! A producer that finds the consumer asleep may take its place instead of waking it ([`Substitute`]): that is quicker where
//! there is little to do.
//!
//! Threads: any number of producers, one consumer. The lock is never held across anything that waits. A model checker draws
//! schedules of what waits here (`tests/models/`), so this file names nothing else to wait with than `sync`.

use super::sync::{Condvar, Instant, Mutex, MutexGuard};

/// The source of an offer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Class {
    /// Clients' requests, of this node's or handed over by another.
    Client,
    /// Messages of peers.
    Peer,
}

/// What an offer weighs, or how much of a class may wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Load {
    /// Requests or messages.
    pub items: usize,
    /// Their bytes.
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

/// How a wait ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Taken {
    /// There was something, or the time came.
    Open,
    /// Nothing is left and nothing more will come.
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
    /// When there is something to do even if nothing comes.
    due: Option<Instant>,
    /// When the sleeping consumer looks at that again.
    alarm: Option<Instant>,
    closed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Consumer {
    /// It is at work, or has been woken.
    Awake,
    Asleep,
    /// It sleeps, and a [`Substitute`] is at work.
    Replaced,
}

impl<T> State<T> {
    fn take(&mut self, into: &mut Vec<T>) {
        std::mem::swap(&mut self.items, into);
        (self.clients, self.peers) = (Load::default(), Load::default());
    }
}

impl<T> Inbox<T> {
    /// An inbox that takes offers up to these limits. An offer that is larger than a limit is taken if
    /// nothing else of its class waits.
    pub(crate) const fn new(clients_max: Load, peers_max: Load) -> Self {
        Self {
            state: Mutex::new(State {
                items: Vec::new(),
                clients: Load { items: 0, bytes: 0 },
                peers: Load { items: 0, bytes: 0 },
                consumer: Consumer::Awake,
                due: None,
                alarm: None,
                closed: false,
            }),
            ready: Condvar::new(),
            clients_max,
            peers_max,
        }
    }

    /// Hands an item over if there is room. If the consumer sleeps, the caller is to take its place.
    ///
    /// # Errors
    /// The item itself if its class is full or the inbox is closed.
    pub(crate) fn offer(
        &self,
        class: Class,
        load: Load,
        item: T,
    ) -> Result<Option<Substitute<'_, T>>, T> {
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

    /// Hands an item of the node itself over, as [`Inbox::offer`]. After [`Inbox::close`] it is dropped.
    pub(crate) fn push_in_place(&self, item: T) -> Option<Substitute<'_, T>> {
        let mut state = self.state.lock();
        if state.closed {
            return None;
        }
        state.items.push(item);
        self.replace(&mut state)
    }

    fn replace(&self, state: &mut State<T>) -> Option<Substitute<'_, T>> {
        if state.consumer != Consumer::Asleep {
            return None;
        }
        state.consumer = Consumer::Replaced;
        Some(Substitute { inbox: self, has_left: false })
    }

    /// Hands an item of the node itself over. After [`Inbox::close`] it is dropped.
    pub(crate) fn push(&self, item: T) {
        self.push_all(std::iter::once(item));
    }

    /// Hands over an item that the consumer needs only when it is at work anyway: it lies there until
    /// something else comes, a second one included.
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

    /// Hands items of the node itself over, with one wake-up.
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

    /// Wakes the consumer if it sleeps, since there is something to do.
    fn wake(&self, mut state: MutexGuard<'_, State<T>>) {
        if state.consumer == Consumer::Asleep {
            state.consumer = Consumer::Awake;
            drop(state);
            self.ready.notify_one();
        }
    }

    /// Moves everything that waits into `into`, which is empty; if nothing does, sleeps until something
    /// comes or `until` has come. A [`Substitute`] may change that time.
    pub(crate) fn take(&self, into: &mut Vec<T>, until: Option<Instant>) -> Taken {
        let mut state = self.state.lock();
        if state.items.is_empty() && !state.closed {
            (state.consumer, state.due) = (Consumer::Asleep, until);
        }
        while state.consumer != Consumer::Awake {
            // A substitute says when, or hands back.
            state.alarm = state.due.filter(|_| state.consumer == Consumer::Asleep);
            match state.alarm {
                Some(due) if Instant::now() >= due => state.consumer = Consumer::Awake,
                Some(due) => {
                    // Seen by the clock.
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

    /// Takes no more; what waits is still taken by the consumer.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        self.wake(state);
    }

    /// Whether the consumer sleeps.
    #[cfg(test)]
    pub(crate) fn is_asleep(&self) -> bool {
        self.state.lock().consumer == Consumer::Asleep
    }
}

/// Takes from an inbox in the place of its consumer, which sleeps. Dropped, it wakes the consumer.
#[derive(Debug)]
pub(crate) struct Substitute<'a, T> {
    inbox: &'a Inbox<T>,
    has_left: bool,
}

impl<T> Substitute<'_, T> {
    /// Moves everything that waits into `into`, which is empty.
    pub(crate) fn take(&self, into: &mut Vec<T>) {
        self.inbox.state.lock().take(into);
    }

    /// Leaves the consumer asleep until something comes or `due` has come.
    ///
    /// # Errors
    /// Itself, if something waits.
    pub(crate) fn leave(mut self, due: Option<Instant>) -> Result<(), Self> {
        let mut state = self.inbox.state.lock();
        if !state.items.is_empty() || state.closed {
            drop(state);
            return Err(self);
        }
        (state.consumer, state.due) = (Consumer::Asleep, due);
        let oversleeps = due.is_some_and(|due| state.alarm.is_none_or(|alarm| alarm > due));
        drop(state);
        if oversleeps {
            self.inbox.ready.notify_one();
        }
        self.has_left = true;
        Ok(())
    }
}

impl<T> Drop for Substitute<'_, T> {
    fn drop(&mut self) {
        if !self.has_left {
            self.inbox.state.lock().consumer = Consumer::Awake;
            self.inbox.ready.notify_one();
        }
    }
}
