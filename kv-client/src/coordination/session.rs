//! [`Session`]: a lease that is replaced whenever it is lost, and the registrations and locks on it.
//!
//! After a loss, its task grants a new lease, moves the registrations to that, and only then revokes the old one. The cluster
//! often still has the old lease after an outage, and the registrations then never disappear.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{Stream, StreamExt as _, stream};
use kv_types::LeaseId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::coordination::keeper::RENEWED_AFTER;
use crate::coordination::lease::Lease;
use crate::coordination::registration::Registrations;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::net::background::Resident;

/// The pause after a transient error.
const RETRY: Duration = Duration::from_millis(100);

/// The presence of a program in the cluster: its registrations and locks, on one lease. Created by [`Client::session`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
///
/// let session = kv.session(Duration::from_secs(10)).await?;
/// session.register("services/web-7", "10.0.0.7:80").await?;
/// let leader = session.lock("leader").value("web-7").acquire().await?;
/// assert_eq!(kv.get("services/web-7").await?.map(|it| it.lease), Some(session.lease()));
///
/// session.close().await?;
/// assert!(leader.is_lost() && !kv.exists("services/web-7").await?);
/// # Ok(()) });
/// ```
///
/// * **It outlasts its lease.** If that is lost, as in a long outage, the session takes a new one and writes its registrations
///   again. [`events`](Self::events) reports both. The locks that it held are lost, and those that it awaits are queued for again.
/// * **It ends in one revision**: when it is [closed](Self::close), when its last clone and guard are dropped, or a TTL after the
///   program has died.
#[derive(Clone, Debug)]
#[must_use = "the session ends when it is dropped"]
pub struct Session(Arc<Owner>);

/// A change in the state of a [`Session`].
///
/// [Example](Session::events)
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionEvent {
    /// The lease may have ended, so the registrations may be gone, and all locks are lost.
    Lost,
    /// The session has a new lease, and has written its registrations again.
    Restored,
}

/// The part that only the handles hold, so that dropping the last one ends the session.
#[derive(Debug)]
struct Owner {
    shared: Arc<Shared>,
    semaphores: Mutex<HashMap<(LeaseId, Bytes), Weak<Semaphore>>>,
    _task: Arc<Resident>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) registrations: Registrations,
    ttl: Duration,
    state: watch::Sender<State>,
}

#[derive(Debug)]
struct State {
    lease: Arc<Lease>,
    /// The previous lease, until it is revoked.
    retired: Option<Arc<Lease>>,
    /// The number of events so far. They alternate, so it is odd from a loss until the session is restored.
    events: u64,
    /// The reason why it is not restored yet.
    error: Option<Error>,
    is_closed: bool,
}

impl Client {
    /// Opens a session. If the program dies, its registrations and locks end after `ttl`, which is at least 500 ms.
    /// [Example](Session)
    ///
    /// # Errors
    /// Any write error; [`Closed`](ErrorKind::Closed).
    pub async fn session(&self, ttl: Duration) -> Result<Session> {
        let lease = self.lease(ttl).keep_alive().await?.into();
        let state = watch::Sender::new(State {
            lease,
            retired: None,
            events: 0,
            error: None,
            is_closed: false,
        });
        let (client, registrations) = (self.clone(), Registrations::default());
        let shared = Arc::new(Shared { client, registrations, ttl, state });
        let kept = Arc::clone(&shared);
        let _task = self.background().keep_running(move || Box::pin(Arc::clone(&kept).keep()));
        Ok(Session(Arc::new(Owner { shared, semaphores: Mutex::default(), _task })))
    }
}

impl Session {
    /// Returns the current lease, to attach keys that should not be written again after a loss. [Example](Self)
    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.shared().lease().id()
    }

    /// Streams every loss and restoration from now on, until the session ends. It begins with a loss that is not repaired yet.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::StreamExt as _;
    /// use kv_client::SessionEvent;
    ///
    /// let session = kv.session(std::time::Duration::from_secs(10)).await?;
    /// session.register("services/web-7", "10.0.0.7:80").await?;
    /// let mut events = session.events();
    ///
    /// kv.revoke_lease(session.lease()).await?; // Like a long outage.
    /// assert_eq!(events.next().await, Some(SessionEvent::Lost));
    /// assert_eq!(events.next().await, Some(SessionEvent::Restored));
    /// assert!(kv.exists("services/web-7").await? && session.error().is_none());
    /// # Ok(()) });
    /// ```
    pub fn events(&self) -> impl Stream<Item = SessionEvent> + Send + Unpin + use<> {
        let state = self.shared().state.subscribe();
        let seen = state.borrow().events & !1;
        stream::unfold((state, seen), async |(mut state, seen)| {
            let is_due = state.wait_for(|it| it.events > seen || it.is_closed);
            let has_next = is_due.await.is_ok_and(|it| it.events > seen);
            let event = if seen % 2 == 0 { SessionEvent::Lost } else { SessionEvent::Restored };
            has_next.then_some((event, (state, seen + 1)))
        })
        .boxed()
    }

    /// Returns the error that currently keeps the session from being restored, such as an outage. [Example](Self::events)
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        self.shared().state.borrow().error.clone()
    }

    /// Ends the session for all its clones, and waits until its registrations are deleted and its locks are released. Stop the
    /// work that they protect first. [Example](Self)
    ///
    /// # Errors
    /// Any write error. The lease then expires.
    pub async fn close(&self) -> Result<()> {
        self.shared().shut();
        self.shared().end_leases().await
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.0.shared
    }

    pub(crate) fn client(&self) -> &Client {
        &self.shared().client
    }

    pub(super) async fn live_lease(&self) -> Result<Arc<Lease>> {
        self.shared().live_lease(self.client()).await
    }

    /// Returns the semaphore that lets one task at a time join the queue of a lock with this lease.
    pub(super) fn semaphore(&self, lease: &Lease, name: &Bytes) -> Arc<Semaphore> {
        let key = (lease.id(), name.clone());
        let mut semaphores = self.0.semaphores.lock();
        if let Some(semaphore) = semaphores.get(&key).and_then(Weak::upgrade) {
            return semaphore;
        }
        if semaphores.len() == semaphores.capacity() {
            semaphores.retain(|_key, semaphore| semaphore.strong_count() > 0);
            let len = semaphores.len();
            semaphores.reserve(len);
        }
        let semaphore = Arc::new(Semaphore::new(1));
        semaphores.insert(key, Arc::downgrade(&semaphore));
        semaphore
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if self.shared.shut() {
            let shared = Arc::clone(&self.shared);
            // If this fails, the lease expires.
            drop(
                self.shared
                    .client
                    .background()
                    .spawn(async move { drop(shared.end_leases().await) }),
            );
        }
    }
}

impl Shared {
    /// Returns the current lease, which may be lost.
    pub(super) fn lease(&self) -> Arc<Lease> {
        Arc::clone(&self.state.borrow().lease)
    }

    /// Returns a lease that is not lost. It waits for one until the deadline of `client`.
    pub(super) async fn live_lease(&self, client: &Client) -> Result<Arc<Lease>> {
        let (mut state, limit) = (self.state.subscribe(), client.default_timeout());
        let is_decided = |state: &State| {
            let is_hopeless = state.error.as_ref().is_some_and(|error| !error.is_transient());
            state.is_closed || !state.lease.is_lost() || is_hopeless
        };
        drop(timeout(client.time_left(), state.wait_for(is_decided)).await);
        match &*state.borrow() {
            State { is_closed: true, .. } => Err(Error::closed("session")),
            State { lease, .. } if !lease.is_lost() => Ok(Arc::clone(lease)),
            State { error: Some(error), .. } if error.effect() == Effect::None => {
                Err(error.clone())
            }
            State { .. } => {
                let message = format!("the session did not get a new lease within {limit:?}");
                let hint = "try again; `kvctl status` shows which nodes are down";
                Err(Error::new(ErrorKind::Timeout, Effect::None, message, hint))
            }
        }
    }

    /// Waits before a failed request is retried.
    pub(super) async fn pause_after(&self, error: &Error) {
        let pause = if error.is_transient() { RETRY } else { self.ttl / RENEWED_AFTER };
        sleep(kv_runtime::jittered(pause)).await;
    }

    /// Ends the session in this process. Returns whether it was open.
    fn shut(&self) -> bool {
        let was_open = self.change(|state| {
            state.is_closed = true;
            state.lease.abandon();
        });
        self.registrations.close();
        was_open
    }

    async fn end_leases(&self) -> Result<()> {
        let retired = self.state.borrow().retired.clone();
        let leases = Vec::from_iter(retired.into_iter().chain([self.lease()]));
        join_all(leases.iter().map(|lease| lease.end())).await.into_iter().collect()
    }

    /// Changes the state, unless the session is closed. Returns whether it did.
    fn change(&self, change: impl FnOnce(&mut State)) -> bool {
        self.state.send_if_modified(|state| (!state.is_closed).then(|| change(state)).is_some())
    }

    async fn keep(self: Arc<Self>) {
        loop {
            let old = self.lease();
            if self.state.borrow().events.is_multiple_of(2) {
                old.lost().await;
            }
            let is_open = self.client.lease_keeper().check_open().is_ok();
            if !is_open || !self.change(|state| state.events |= 1) {
                break;
            }
            tracing::warn!(target: "kv_client::session", lease = old.id().0, "a session has lost its lease, and takes a new one");
            let Some(lease) = self.replace_lease().await else { break };
            kv_runtime::select! {
                biased;
                () = lease.lost() => {}
                () = self.restore(&old) => {}
            }
        }
        self.shut();
    }

    /// Returns `None` if the session or the client is closed first.
    async fn replace_lease(&self) -> Option<Arc<Lease>> {
        loop {
            match self.client.lease(self.ttl).keep_alive().await.map(Arc::new) {
                Ok(lease) => {
                    let replace = |state: &mut State| {
                        state.retired = Some(mem::replace(&mut state.lease, Arc::clone(&lease)));
                        state.error = None;
                    };
                    return self.change(replace).then_some(lease);
                }
                Err(error) if error.kind() == ErrorKind::Closed => return None,
                Err(error) if self.change(|state| state.error = Some(error.clone())) => {
                    self.pause_after(&error).await;
                }
                Err(_closed_meanwhile) => return None,
            }
        }
    }

    async fn restore(&self, old: &Lease) {
        let mut restored = self.restore_registrations().await;
        // Its locks would hold up the new lease's. If this fails, it expires.
        if old.end().await.is_ok() {
            self.change(|state| state.retired = None);
        }
        while let Err(error) = restored {
            self.change(|state| state.error = Some(error.clone()));
            self.pause_after(&error).await;
            restored = self.restore_registrations().await;
        }
        self.change(|state| (state.events, state.error) = (state.events + 1, None));
    }
}
