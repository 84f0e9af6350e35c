//! Tags the writes of etcd clients and the web console, which have no sessions, from a [`SessionPool`] per user.
//!
//! A write waits for a session. It is sent untagged only if the cluster refuses to register one.

use std::{collections::BTreeMap, sync::Arc};

use kv_replica::pipeline::SessionPool;
use kv_state::{NOBODY, UserId, command};
use kv_types::{
    Fault, Outcome, Overload, Request, Response, SessionTag, WriteOperation, WriteRequest,
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{
    Op, Operation, Service,
    admit::{Action, Pending},
};
use kv_node::base::clock::Clock;

/// The pools of all users.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<BTreeMap<UserId, Arc<Pool>>>);

#[derive(Debug, Default)]
struct Pool {
    sessions: Mutex<SessionPool>,
    /// Held during a registration, so that a burst of writes registers one session and not one each.
    registration: tokio::sync::Mutex<()>,
}

/// A tag of a pooled session. Dropping it acknowledges its write.
#[derive(Debug)]
pub(super) struct PooledTag {
    pool: Arc<Pool>,
    tag: SessionTag,
}

impl PooledTag {
    pub(super) fn observe(&self, clock: Clock, result: &Outcome) {
        self.pool.sessions.lock().observe(clock.now(), self.tag, result);
    }
}

impl Drop for PooledTag {
    fn drop(&mut self) {
        self.pool.sessions.lock().release(self.tag);
    }
}

impl Sessions {
    fn of(&self, user: UserId, clock: Clock) -> Arc<Pool> {
        let mut pools = self.0.lock();
        if !pools.contains_key(&user) {
            // Otherwise the pools of removed users would accumulate.
            pools.retain(|_, pool| {
                Arc::strong_count(pool) > 1 || pool.sessions.lock().retain_active(clock.now())
            });
        }
        Arc::clone(pools.entry(user).or_default())
    }
}

impl Service {
    /// Tags a write that needs it. Returns `false` if a session must be registered first.
    pub(super) fn try_tag(&self, pending: &mut Pending) -> bool {
        let Action::Write { command, .. } = &mut pending.action else { return true };
        let user = pending.auth.user();
        // Any user could guess, and use up, the sequence numbers of an anonymous session.
        let is_guessable = user == NOBODY && pending.auth.is_enabled();
        if pending.tag.is_some()
            || !pending.ctx.protocol.uses_session_pool()
            || pending.operation == Operation::Session
            || is_guessable
        {
            return true;
        }
        let pool = self.sessions.of(user, self.local.clock);
        let Some(tag) = pool.sessions.lock().acquire(self.local.clock.now()) else { return false };
        *command = command::set_tag(std::mem::take(command), tag);
        pending.tag = Some(PooledTag { pool, tag });
        true
    }

    /// Tags a write, registering a session first if necessary.
    pub(super) async fn tag(&self, pending: &mut Pending, deadline: Instant) -> Result<(), Fault> {
        if self.try_tag(pending) {
            return Ok(());
        }
        let (node, pool) =
            (self.local.node(), self.sessions.of(pending.auth.user(), self.local.clock));
        let registration = timeout_at(deadline, pool.registration.lock()).await;
        let _registration = registration.map_err(|_elapsed| Fault::Timeout { node })?;
        while !self.try_tag(pending) {
            if pool.sessions.lock().is_full() {
                return Err(Overload::WriteQueue.at(node));
            }
            match self.register(pending, deadline).await {
                Ok(Response::Session { id }) => {
                    pool.sessions.lock().insert(self.local.clock.now(), id)
                }
                // A full 0.3.0 leader registers no session but accepts deletes.
                Err(Fault::DiskFull { .. } | Fault::QuotaExceeded { .. }) => return Ok(()),
                // The write itself was never sent.
                Err(Fault::OutcomeUnknown { .. } | Fault::ResponseLost { .. }) | Ok(_) => {
                    return Err(Fault::Timeout { node });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The future is boxed because it is recursive: the registration is a call too.
    fn register<'a>(
        &'a self,
        pending: &'a Pending,
        deadline: Instant,
    ) -> futures::future::BoxFuture<'a, Outcome<Response>> {
        Box::pin(async move {
            let request = Request::Write(WriteRequest {
                tag: None,
                operation: WriteOperation::RegisterSession,
            });
            let op = Op::new(request, deadline.saturating_duration_since(Instant::now()));
            self.call_alone(self.admit(&pending.ctx, &pending.auth, op).await?)
                .await
                .answer?
                .into_response()
        })
    }
}
