//! Sessions for clients that have none of their own. A tagged write is applied at most once, so a node can retry it.
//!
//! Invariants:
//! 1. A session has at most [`OUTSTANDING_MAX`] unacknowledged writes.
//! 2. A session that the cluster reports as expired is never used again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use kv_state::{IDLE_MAX_MS, OUTSTANDING_MAX};
use kv_types::{Fault, Outcome, SessionTag};
use raft_core::Micros;

/// The limit per user and node; a cluster has 100,000 sessions in all.
const SESSIONS_MAX: usize = 64;
/// A session is discarded after this long without a successful write, well before the cluster expires it.
const IDLE_MAX: Duration = Duration::from_millis(IDLE_MAX_MS / 2);

/// The sessions of one user on one node.
#[derive(Debug, Default)]
pub struct SessionPool {
    sessions: BTreeMap<u64, Session>,
}

#[derive(Debug)]
struct Session {
    next_sequence: u64,
    in_flight: BTreeSet<u64>,
    last_success: Micros,
}

impl SessionPool {
    /// Adds a session that the cluster has just registered.
    pub fn insert(&mut self, now: Micros, id: u64) {
        let session = Session { next_sequence: 1, in_flight: BTreeSet::new(), last_success: now };
        self.sessions.insert(id, session);
    }

    /// Returns whether the pool is at its limit, so that no session may be added.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.sessions.len() >= SESSIONS_MAX
    }

    /// Discards idle sessions, and returns whether any session is left.
    pub fn retain_active(&mut self, now: Micros) -> bool {
        self.sessions.retain(|_, session| now.since(session.last_success) < IDLE_MAX);
        !self.sessions.is_empty()
    }

    /// Takes the next tag of the first session that has capacity. Returns `None` if a session must be registered first.
    pub fn acquire(&mut self, now: Micros) -> Option<SessionTag> {
        self.retain_active(now);
        self.sessions.iter_mut().find_map(|(id, session)| {
            let sequence = session.next_sequence;
            let lowest_unacknowledged = session.in_flight.first().copied().unwrap_or(sequence);
            if sequence - lowest_unacknowledged >= OUTSTANDING_MAX {
                return None;
            }
            session.next_sequence += 1;
            session.in_flight.insert(sequence);
            Some(SessionTag { session: *id, sequence, lowest_unacknowledged })
        })
    }

    /// Updates a session from the result of an attempt with one of its tags.
    pub fn observe(&mut self, now: Micros, tag: SessionTag, result: &Outcome) {
        if let Err(Fault::SessionExpired { .. } | Fault::BadSequence { .. }) = result {
            self.sessions.remove(&tag.session);
        } else if let Some(session) = self.sessions.get_mut(&tag.session)
            // A rejected write may never have reached the log, and then did not keep the session alive.
            && result.is_ok()
        {
            session.last_success = now;
        }
    }

    /// Acknowledges a tag whose write will not be retried any more.
    pub fn release(&mut self, tag: SessionTag) {
        if let Some(session) = self.sessions.get_mut(&tag.session) {
            session.in_flight.remove(&tag.sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{Response, Revision};
    use raft_core::NodeId;

    use super::*;

    const START: Micros = Micros(0);

    fn pool() -> SessionPool {
        let mut pool = SessionPool::default();
        pool.insert(START, 7);
        pool
    }

    #[test]
    fn the_oldest_write_in_flight_limits_the_window() {
        let mut pool = pool();
        let oldest = pool.acquire(START).unwrap();
        for sequence in 2..=OUTSTANDING_MAX {
            let tag = pool.acquire(START).unwrap();
            assert_eq!(tag, SessionTag { session: 7, sequence, lowest_unacknowledged: 1 });
            pool.release(tag);
        }
        assert_eq!(pool.acquire(START), None);
        pool.release(oldest);
        assert_eq!(pool.acquire(START).unwrap().lowest_unacknowledged, OUTSTANDING_MAX + 1);
    }

    #[test]
    fn an_expired_session_is_not_reused() {
        let mut pool = pool();
        let tag = pool.acquire(START).unwrap();
        pool.observe(START, tag, &Err(Fault::SessionExpired { session: 7 }));
        pool.release(tag);
        assert_eq!(pool.acquire(START), None);
    }

    #[test]
    fn only_a_successful_write_keeps_a_session_alive() {
        let written = Ok(Response::Written { revision: Revision(2), previous: None }.into());
        for (result, is_alive) in
            [(written, true), (Err(Fault::NoLeader { node: NodeId::new(1).unwrap() }), false)]
        {
            let mut pool = pool();
            let tag = pool.acquire(START).unwrap();
            pool.observe(START.after(IDLE_MAX / 2), tag, &result);
            assert_eq!(pool.acquire(START.after(IDLE_MAX)).is_some(), is_alive);
        }
    }
}
