//! The session pool. etcd clients have no sessions, so the gateway tags their writes with its own. A tagged write is applied at
//! most once, which makes it safe to retry after a leader change.
//!
//! Invariants:
//! 1. All calls of one user share that user's sessions, each up to [`OUTSTANDING_MAX`] unacknowledged writes.
//! 2. A write waits for a session. It is sent untagged only if the cluster refuses to register one.
//! 3. A session that the cluster reports as expired is never used again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use kv_replica::Answer;
use kv_state::{IDLE_MAX_MS, NOBODY, OUTSTANDING_MAX, UserId};
use parking_lot::Mutex;
use raft_rpc::{
    Request, Response, SessionTag, TimedRequest, WireError, WriteOperation, WriteRequest,
};
use tokio::time::{Instant, timeout_at};

use crate::{node::handle::pending::overloaded, server::etcd::Caller};

/// Sessions per user and node; the cluster has 100,000 in all.
const SESSIONS_MAX: usize = 64;
/// A session is discarded after this long without a successful write, well before the cluster expires it.
const IDLE_MAX: Duration = Duration::from_millis(IDLE_MAX_MS / 2);
/// The most writes that are tagged together.
const BATCH_MAX: usize = 512;
const _: () = assert!(BATCH_MAX as u64 <= OUTSTANDING_MAX, "a batch must fit an empty window");

/// The pools of all users.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<UserId, Arc<Pool>>>);

/// The sessions of one user.
#[derive(Debug, Default)]
struct Pool {
    sessions: Mutex<BTreeMap<u64, Session>>,
    /// Held during a registration, so that a burst of writes registers one session and not one each.
    registration: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Session {
    next_sequence: u64,
    /// The first sequence number of each live [`Reservation`].
    in_flight: BTreeSet<u64>,
    last_success: Instant,
}

/// Consecutive sequence numbers of one session. Dropping it acknowledges them.
#[derive(Debug)]
struct Reservation<'a> {
    pool: &'a Pool,
    first: SessionTag,
}

impl Sessions {
    fn of(&self, user: UserId) -> Arc<Pool> {
        let mut pools = self.0.lock();
        if !pools.contains_key(&user) {
            // Otherwise the pools of removed users would accumulate.
            pools.retain(|_, pool| Arc::strong_count(pool) > 1 || pool.discard_idle() > 0);
        }
        Arc::clone(pools.entry(user).or_default())
    }
}

impl Pool {
    fn insert(&self, id: u64) {
        let session =
            Session { next_sequence: 1, in_flight: BTreeSet::new(), last_success: Instant::now() };
        self.sessions.lock().insert(id, session);
    }

    /// Returns the number of sessions that remain.
    fn discard_idle(&self) -> usize {
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, session| session.last_success.elapsed() < IDLE_MAX);
        sessions.len()
    }

    /// Reserves `count` sequence numbers in the first session whose window has capacity.
    fn reserve(&self, count: u64) -> Option<Reservation<'_>> {
        self.discard_idle();
        self.sessions.lock().iter_mut().find_map(|(id, session)| {
            let sequence = session.next_sequence;
            let lowest_unacknowledged = session.in_flight.first().copied().unwrap_or(sequence);
            if sequence + count - lowest_unacknowledged > OUTSTANDING_MAX {
                return None;
            }
            session.next_sequence += count;
            session.in_flight.insert(sequence);
            let first = SessionTag { session: *id, sequence, lowest_unacknowledged };
            Some(Reservation { pool: self, first })
        })
    }
}

impl Reservation<'_> {
    fn tag(&self, writes: &mut [TimedRequest]) {
        for (timed, sequence) in writes.iter_mut().zip(self.first.sequence..) {
            if let Request::Write(write) = &mut timed.request {
                write.tag = Some(SessionTag { sequence, ..self.first });
            }
        }
    }

    /// Updates the session from the responses to its writes.
    fn complete(self, responses: &[Answer]) {
        let mut sessions = self.pool.sessions.lock();
        if responses.iter().any(is_session_error) {
            sessions.remove(&self.first.session);
        } else if let Some(session) = sessions.get_mut(&self.first.session)
            // A rejected write may never have reached the log, and then did not keep the session alive.
            && responses.iter().any(Result::is_ok)
        {
            session.last_success = Instant::now();
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.pool.sessions.lock().get_mut(&self.first.session) {
            session.in_flight.remove(&self.first.sequence);
        }
    }
}

/// Returns whether a write failed, without effect, because its session is unusable.
const fn is_session_error(response: &Answer) -> bool {
    matches!(response, Err(WireError::SessionExpired { .. } | WireError::BadSequence { .. }))
}

fn millis_until(deadline: Instant) -> u32 {
    let left = deadline.saturating_duration_since(Instant::now());
    u32::try_from(left.as_millis()).unwrap_or(u32::MAX)
}

impl Caller {
    /// Executes writes so that each is applied at most once, however often it is retried.
    pub(crate) async fn write_once(&self, writes: Vec<TimedRequest>) -> Vec<Answer> {
        let user = self.pass.user();
        // Any user could guess, and use up, the sequence numbers of an anonymous session.
        if user == NOBODY && self.gateway.shared.access.now().is_enabled() {
            return self.dispatch(writes).await;
        }
        let pool = self.gateway.sessions.of(user);
        let batches = writes.chunks(BATCH_MAX).map(|batch| self.write_batch(&pool, batch));
        join_all(batches).await.into_iter().flatten().collect()
    }

    async fn write_batch(&self, pool: &Pool, writes: &[TimedRequest]) -> Vec<Answer> {
        let timeout_ms = writes.iter().map(|write| write.timeout_ms).max().unwrap_or(0);
        let deadline = Instant::now() + Duration::from_millis(timeout_ms.into());
        let mut responses = self.attempt(pool, writes.to_vec(), deadline).await;
        loop {
            let failed = responses.iter_mut().zip(writes).filter(|(it, _)| is_session_error(it));
            let (slots, retries): (Vec<_>, Vec<_>) =
                failed.map(|(slot, write)| (slot, write.clone())).unzip();
            if retries.is_empty() {
                return responses;
            }
            let retried = self.attempt(pool, retries, deadline).await;
            for (slot, response) in slots.into_iter().zip(retried) {
                *slot = response;
            }
        }
    }

    async fn attempt(
        &self,
        pool: &Pool,
        mut writes: Vec<TimedRequest>,
        deadline: Instant,
    ) -> Vec<Answer> {
        let reservation = self.reserve(pool, writes.len() as u64, deadline).await;
        let left_ms = millis_until(deadline);
        for write in &mut writes {
            write.timeout_ms = write.timeout_ms.min(left_ms);
        }
        match reservation {
            Ok(reservation) => {
                reservation.tag(&mut writes);
                let responses = self.dispatch(writes).await;
                reservation.complete(&responses);
                responses
            }
            // A full 0.3.0 leader registers no session but accepts deletes. A denial is reported for the write itself.
            Err(WireError::NoSpace { .. } | WireError::Denied { .. }) => {
                self.dispatch(writes).await
            }
            Err(error) => vec![Err(error); writes.len()],
        }
    }

    /// Reserves sequence numbers, registering a session first if necessary.
    async fn reserve<'a>(
        &self,
        pool: &'a Pool,
        count: u64,
        deadline: Instant,
    ) -> Result<Reservation<'a>, WireError> {
        if let Some(reservation) = pool.reserve(count) {
            return Ok(reservation);
        }
        let node = self.gateway.shared.node();
        let Ok(_registration) = timeout_at(deadline, pool.registration.lock()).await else {
            return Err(WireError::Timeout { node });
        };
        loop {
            if let Some(reservation) = pool.reserve(count) {
                return Ok(reservation);
            }
            if pool.discard_idle() >= SESSIONS_MAX {
                return Err(overloaded(node));
            }
            let operation = WriteOperation::RegisterSession;
            let request = Request::Write(WriteRequest { tag: None, operation });
            let request = TimedRequest { timeout_ms: millis_until(deadline), request };
            match self.dispatch(vec![request]).await.pop() {
                Some(Ok(Response::Session { id })) => pool.insert(id),
                // The write itself was never sent.
                Some(Err(WireError::OutcomeUnknown { .. }) | Ok(_)) | None => {
                    return Err(WireError::Timeout { node });
                }
                Some(Err(error)) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(ids: &[u64]) -> Pool {
        let pool = Pool::default();
        ids.iter().for_each(|id| pool.insert(*id));
        pool
    }

    const fn tag(session: u64, sequence: u64, lowest_unacknowledged: u64) -> SessionTag {
        SessionTag { session, sequence, lowest_unacknowledged }
    }

    #[test]
    fn concurrent_calls_share_a_session_and_never_acknowledge_a_write_in_flight() {
        let pool = pool(&[7]);
        let (slow, quick) = (pool.reserve(2).unwrap(), pool.reserve(1).unwrap());
        assert_eq!((slow.first, quick.first), (tag(7, 1, 1), tag(7, 3, 1)));
        drop(quick);
        assert_eq!(pool.reserve(1).unwrap().first, tag(7, 4, 1));
        drop(slow);
        assert_eq!(pool.reserve(1).unwrap().first, tag(7, 5, 5));
    }

    #[test]
    fn a_full_window_moves_writes_to_the_next_session() {
        let pool = pool(&[7]);
        let _stuck = pool.reserve(1).unwrap();
        drop(pool.reserve(OUTSTANDING_MAX - 1).unwrap());
        assert!(pool.reserve(1).is_none());
        pool.insert(8);
        assert_eq!(pool.reserve(1).unwrap().first, tag(8, 1, 1));
    }

    #[test]
    fn an_expired_session_is_not_reused() {
        let pool = pool(&[7, 8]);
        pool.reserve(1).unwrap().complete(&[Err(WireError::SessionExpired { session: 7 })]);
        assert_eq!(pool.reserve(1).unwrap().first, tag(8, 1, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn only_successful_writes_keep_a_session_in_the_pool() {
        let written = Ok(Response::Written { revision: 2, previous: None });
        for (response, is_kept) in [(written, true), (Err(overloaded(1)), false)] {
            let pool = pool(&[7]);
            tokio::time::advance(IDLE_MAX / 2).await;
            pool.reserve(1).unwrap().complete(&[response]);
            tokio::time::advance(IDLE_MAX / 2).await;
            assert_eq!(pool.reserve(1).is_some(), is_kept);
        }
    }

    #[test]
    fn users_do_not_share_sessions() {
        let sessions = Sessions::default();
        sessions.of(3).insert(7);
        assert!(sessions.of(4).reserve(1).is_none());
        assert!(sessions.of(3).reserve(1).is_some());
    }
}
