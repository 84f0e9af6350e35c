//! The session of a client: it tags each write, so that a retry is not applied twice.
//!
//! A session is registered with the first write, and shared by all clones of a client. Each write has a sequence
//! number, the same in all its attempts; the store applies each number once, and returns the original response to a
//! retry. Each tag also contains the lowest unacknowledged number, so that the store can forget all earlier ones.
//!
//! Invariants
//! 1. At most [`WINDOW`] consecutive numbers are in use: from the lowest outstanding to the newest.
//!    Further writes wait, within their deadlines.
//! 2. A number is returned exactly once: when its call has ended in any way, including being dropped.
//! 3. `lowest unacknowledged` never decreases within a session, and never exceeds an outstanding number.
//! 4. Clients start with random sequence numbers, far apart. If another cluster replaces the one that a client used, the id of
//!    its session may belong to another client there: its writes are then out of order, and never mistaken for repetitions of
//!    writes by that client.
//!
//! A write holds locks, permits and its number across awaits, so it must run in the [background](super::background).
//!
//! Source: Raft dissertation §6.3.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use kv_types::{SessionTag, Threshold};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::error::Result;

/// The maximum number of outstanding writes per session; the store refuses numbers further apart.
pub(crate) const WINDOW: Threshold = Threshold::new("session window", 1024).at_least(2);

/// The upper limit for the first number, which keeps numbers short on the wire.
const FIRST_MAX: u64 = 1 << 48;

/// The idle time after which a session is replaced: half of that after which the store expires it. If a write had to be repeated
/// before the client learned of the expiry, its outcome would be unknown.
const IDLE_MAX: Duration = Duration::from_secs(30 * 60);

/// The session of a client and its clones.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// The number of the first write of each session.
    first: u64,
    /// Fair: writes proceed in order of arrival.
    permits: Arc<Semaphore>,
    state: Mutex<State>,
    /// Notified when the lowest outstanding number increases.
    advanced: Notify,
    /// Held while a session is registered, so that concurrent first writes register one.
    registering: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    current: Option<SequenceWindow>,
}

#[derive(Debug)]
struct SequenceWindow {
    session: u64,
    next: u64,
    lowest: u64,
    /// For each number from `lowest` up to `next`: whether its call has ended.
    ended: VecDeque<bool>,
    /// When the last number was assigned.
    used_at: Instant,
}

/// The permit for a write, with its number. Returned when dropped.
#[derive(Debug)]
pub(crate) struct Tag {
    sessions: Arc<Sessions>,
    session: u64,
    sequence: u64,
    /// The lowest outstanding number when this one was assigned.
    lowest: u64,
    _permit: OwnedSemaphorePermit,
}

impl Sessions {
    pub(crate) fn new() -> Arc<Self> {
        // The keys of the hasher are random and different each time, which is good enough here.
        Self::numbered_from(1 + kv_runtime::entropy() % FIRST_MAX)
    }

    fn numbered_from(first: u64) -> Arc<Self> {
        Arc::new(Self {
            first,
            permits: Arc::new(Semaphore::new(WINDOW.get())),
            state: Mutex::new(State::default()),
            advanced: Notify::new(),
            registering: tokio::sync::Mutex::new(()),
        })
    }

    /// Returns a number for a write. Waits while the window is full, and calls `register` if there is no session.
    ///
    /// # Errors
    /// The same as `register`.
    pub(crate) async fn tag<F>(self: &Arc<Self>, register: impl Fn() -> F) -> Result<Tag>
    where
        F: Future<Output = Result<u64>>,
    {
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else {
            unreachable!("the semaphore is never closed: nothing calls close")
        };
        loop {
            // Created before the check, so that a change between the check and the wait is not missed.
            let advanced = self.advanced.notified();
            match self.take_number() {
                Allocation::Number { session, sequence, lowest } => {
                    let sessions = Arc::clone(self);
                    return Ok(Tag { sessions, session, sequence, lowest, _permit: permit });
                }
                Allocation::WindowFull => advanced.await,
                Allocation::NoSession => {
                    let registering = self.registering.lock().await;
                    if self.state.lock().current.is_none() {
                        let session = register().await?;
                        let (next, lowest, ended) = (self.first, self.first, VecDeque::new());
                        let used_at = Instant::now();
                        self.state.lock().current =
                            Some(SequenceWindow { session, next, lowest, ended, used_at });
                    }
                    drop(registering);
                }
            }
        }
    }

    fn take_number(&self) -> Allocation {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.current.take_if(|it| it.ended.is_empty() && now - it.used_at > IDLE_MAX);
        match &mut state.current {
            None => Allocation::NoSession,
            Some(numbers) if numbers.ended.len() >= WINDOW.get() => Allocation::WindowFull,
            Some(numbers) => {
                let sequence = numbers.next;
                (numbers.next, numbers.used_at) = (sequence + 1, now);
                numbers.ended.push_back(false);
                Allocation::Number { session: numbers.session, sequence, lowest: numbers.lowest }
            }
        }
    }

    /// Returns whether the next write would have to wait for earlier ones.
    pub(crate) fn is_full(&self) -> bool {
        let is_exhausted = |numbers: &SequenceWindow| numbers.ended.len() >= WINDOW.get();
        self.permits.available_permits() == 0
            || self.state.lock().current.as_ref().is_some_and(is_exhausted)
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.state.lock().current.is_some()
    }

    /// Drops a session that has expired: the next write registers a new one.
    pub(crate) fn forget(&self, session: u64) {
        let mut state = self.state.lock();
        if state.current.as_ref().is_some_and(|numbers| numbers.session == session) {
            state.current = None;
            drop(state);
            self.advanced.notify_waiters();
        }
    }

    fn release(&self, session: u64, sequence: u64) {
        let mut state = self.state.lock();
        let Some(numbers) = &mut state.current else { return };
        if numbers.session != session {
            return;
        }
        assert!(
            sequence >= numbers.lowest && sequence < numbers.next,
            "number {sequence} released twice: outstanding are {} to {}",
            numbers.lowest,
            numbers.next
        );
        let index = usize::try_from(sequence - numbers.lowest).unwrap_or(usize::MAX);
        if let Some(ended) = numbers.ended.get_mut(index) {
            *ended = true;
        }
        let was_full = numbers.ended.len() >= WINDOW.get();
        let lowest = numbers.lowest;
        while numbers.ended.front() == Some(&true) {
            numbers.ended.pop_front();
            numbers.lowest += 1;
        }
        let has_advanced = numbers.lowest > lowest;
        drop(state);
        if was_full && has_advanced {
            self.advanced.notify_waiters();
        }
    }
}

enum Allocation {
    Number { session: u64, sequence: u64, lowest: u64 },
    WindowFull,
    NoSession,
}

impl Tag {
    pub(crate) fn session(&self) -> u64 {
        self.session
    }

    /// Returns the tag to send, with the current lowest unacknowledged number.
    pub(crate) fn wire(&self) -> SessionTag {
        let state = self.sessions.state.lock();
        let lowest_unacknowledged = match &state.current {
            Some(numbers) if numbers.session == self.session => numbers.lowest,
            // The session was dropped, and its outstanding numbers are no longer tracked.
            Some(_) | None => self.lowest,
        };
        SessionTag { session: self.session, sequence: self.sequence, lowest_unacknowledged }
    }
}

impl Drop for Tag {
    fn drop(&mut self) {
        self.sessions.release(self.session, self.sequence);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn register() -> std::future::Ready<Result<u64>> {
        std::future::ready(Ok(7))
    }

    fn take(sessions: &Arc<Sessions>) -> Option<Tag> {
        sessions.tag(register).now_or_never().map(|tag| tag.expect("registering succeeds"))
    }

    #[test]
    fn lowest_unacknowledged_tracks_completed_calls() {
        let sessions = Sessions::numbered_from(1);
        let first = take(&sessions).expect("the window is not full");
        let second = take(&sessions).expect("the window is not full");
        let third = take(&sessions).expect("the window is not full");
        assert_eq!(third.wire(), SessionTag { session: 7, sequence: 3, lowest_unacknowledged: 1 });
        drop(second);
        assert_eq!(third.wire().lowest_unacknowledged, 1, "the first is outstanding");
        drop(first);
        assert_eq!(third.wire().lowest_unacknowledged, 3);
    }

    #[test]
    fn full_window_waits_for_oldest_write() {
        let sessions = Sessions::numbered_from(1);
        let mut tags: Vec<Tag> =
            (0..WINDOW.get()).map(|_| take(&sessions).expect("the window is not full")).collect();
        assert!(take(&sessions).is_none(), "the window is full");
        // Completing a later write frees a permit, but the numbers would be too far apart.
        drop(tags.pop());
        let mut waiting = Box::pin(sessions.tag(register));
        assert!(waiting.as_mut().now_or_never().is_none(), "the oldest holds the window");
        drop(tags.remove(0));
        let tag = waiting.now_or_never().expect("the window moved").expect("a tag");
        assert_eq!(tag.wire().sequence, WINDOW.get() as u64 + 1);
        assert_eq!(tag.wire().lowest_unacknowledged, 2);
    }

    #[test]
    fn expired_session_is_replaced_once() {
        let sessions = Sessions::numbered_from(1);
        let old = take(&sessions).expect("the window is not full");
        sessions.forget(old.session());
        let registered = std::cell::Cell::new(0);
        let register_other = || {
            registered.set(registered.get() + 1);
            std::future::ready(Ok(8))
        };
        let new = sessions.tag(register_other).now_or_never().expect("at once").expect("a tag");
        assert_eq!((new.session(), new.wire().sequence), (8, 1));
        // A second report that the old session expired must not discard the new one.
        sessions.forget(7);
        drop(old);
        let next = sessions.tag(register_other).now_or_never().expect("at once").expect("a tag");
        assert_eq!((next.session(), next.wire().sequence, registered.get()), (8, 2, 1));
    }

    #[test]
    fn initial_sequence_numbers_are_far_apart() {
        let first = || take(&Sessions::new()).expect("the window is not full").wire().sequence;
        let (one, other) = (first(), first());
        assert!(one.abs_diff(other) > 1 << 20, "{one} and {other}");
    }
}
