//! [`Passwords`]: the queue and threads for password hashes.
//!
//! etcd's clients log in again for each stream, so the failure of a node sends the same few passwords to the others thousands of
//! times. A password that has just been verified is therefore recognized without another hash.
//!
//! # Invariants
//! 1. This does not speed up guessing. Every attempt waits for its [`Turn`], and one that is not recognized then spends it on a
//!    hash, even if its client leaves. A lookup before the queue would tell right from wrong at the speed of the network.
//! 2. Only an HMAC of a verified password is kept, in memory, and for at most [`RETENTION`]. It belongs to the stored hash, so it
//!    is void once the password changes.

use std::{collections::HashMap, sync::Arc, time::Duration};

use aws_lc_rs::hmac;
use kv_net::Reservation;
use kv_replica::pipeline::{Source, Throttle};
use kv_runtime::spawn_blocking;
use kv_types::{Fault, LoginRefusal, Overload};
use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};

use super::{logins::refused, refusal, secrets};
use crate::base::memory::{MemoryBudget, MemoryUse};

/// Each hash takes a whole core.
const THREADS_MAX: usize = 2;
/// The memory of all waiting requests, and that of each beyond its password. The queue is long, because etcd's Go client gives up
/// its watches if a login is rejected.
const QUEUE_BYTES: usize = 32 << 20;
const REQUEST_BYTES: u32 = 4 << 10;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
const HASH_BYTES: usize = 19 << 20;
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a verified password is recognized, however often it is used. It must outlast the queue, or a busy node would hash it
/// again for the logins that are already waiting.
const RETENTION: Duration = QUEUE_TIMEOUT.saturating_mul(2);

/// The verifier of a node's passwords and keys.
#[derive(Debug)]
pub(super) struct Passwords {
    node: NodeId,
    memory: Arc<MemoryBudget>,
    queue: Semaphore,
    threads: Arc<Semaphore>,
    throttle: Mutex<Throttle>,
    verified: Verified,
}

/// The resources for one hash.
struct Turn {
    _thread: OwnedSemaphorePermit,
    _memory: Reservation,
}

impl Passwords {
    pub(super) fn new(node: NodeId, memory: Arc<MemoryBudget>) -> Self {
        let (queue, threads) = (Semaphore::new(QUEUE_BYTES), Arc::new(Semaphore::new(THREADS_MAX)));
        Self {
            node,
            memory,
            queue,
            threads,
            throttle: Mutex::default(),
            verified: Verified::default(),
        }
    }

    /// Runs a hash function on a blocking thread.
    pub(super) async fn hash<T: Send + 'static>(
        &self,
        password: String,
        hash: impl FnOnce(&str) -> T + Send + 'static,
    ) -> Result<T, Fault> {
        let turn = self.wait_for_turn(&password).await?;
        self.spend(turn, move || hash(&password)).await
    }

    /// Checks that `stored` is the hash of `given`. Without a `source`, nothing is throttled.
    pub(super) async fn verify(
        self: &Arc<Self>,
        source: Option<Source>,
        stored: String,
        given: String,
    ) -> Result<(), Fault> {
        // A key takes microseconds, and need not queue behind passwords.
        if secrets::is_key_hash(&stored) {
            return self.attempt(source, || secrets::verify(&stored, &given));
        }
        source.iter().try_for_each(|source| self.check_throttle(source))?;
        let turn = self.wait_for_turn(&given).await?;
        // Before the lookup, whose outcome must not show in the timing of this refusal.
        source.iter().try_for_each(|source| self.check_throttle(source))?;
        if self.verified.contains(&stored, &given) {
            return self.attempt(source, || true);
        }
        let this = Arc::clone(self);
        let verify = move || {
            this.attempt(source, || secrets::verify(&stored, &given))?;
            this.verified.insert(stored, &given);
            Ok(())
        };
        self.spend(turn, verify).await?
    }

    async fn wait_for_turn(&self, password: &str) -> Result<Turn, Fault> {
        // A larger request has reserved its own memory.
        let bytes = REQUEST_BYTES + u32::from(u16::try_from(password.len()).unwrap_or(u16::MAX));
        let turn = async {
            let _queued = self.queue.try_acquire_many(bytes).ok()?;
            let thread = Arc::clone(&self.threads).acquire_owned();
            let _thread = timeout(QUEUE_TIMEOUT, thread).await.ok()?.ok()?;
            let memory = self.memory.share(MemoryUse::Hashing).reserve(HASH_BYTES);
            Some(Turn { _thread, _memory: timeout(MEMORY_TIMEOUT, memory).await.ok()? })
        };
        turn.await.ok_or_else(|| Overload::Logins.at(self.node))
    }

    async fn spend<T: Send + 'static>(
        &self,
        turn: Turn,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Fault> {
        // The thread holds the turn, because cancelling the request does not stop it.
        let work = move || {
            let _turn = turn;
            work()
        };
        spawn_blocking(work).await.map_err(|_cancelled| Fault::ShuttingDown { node: self.node })
    }

    fn check_throttle(&self, source: &Source) -> Result<(), Fault> {
        let Some(delay) = self.throttle.lock().delay(source, Instant::now().into_std()) else {
            return Ok(());
        };
        let retry_after_ms = u32::try_from(delay.as_millis()).unwrap_or(u32::MAX).max(1);
        let reason = format!("too many failures: try again in {} s", delay.as_secs() + 1);
        Err(Fault::LoginRefused {
            node: self.node,
            reason: LoginRefusal::Other(reason),
            retry_after_ms,
        })
    }

    /// Checks the throttle, verifies and counts in one step, so that neither parallel nor cancelled attempts get past it.
    fn attempt(&self, source: Option<Source>, verify: impl FnOnce() -> bool) -> Result<(), Fault> {
        source.iter().try_for_each(|source| self.check_throttle(source))?;
        let is_right = verify();
        match source {
            Some(source) if is_right => self.throttle.lock().record_success(&source),
            Some(source) => self.throttle.lock().record_failure(source, Instant::now().into_std()),
            None => {}
        }
        if is_right { Ok(()) } else { Err(refused(self.node, refusal::WRONG_PASSWORD)) }
    }
}

/// The recently verified passwords, by their stored hashes. Each has a random key of its own.
#[derive(Default)]
struct Verified(Arc<Mutex<HashMap<String, (hmac::Key, hmac::Tag)>>>);

impl Verified {
    /// The longest password to recognize, since the lookup runs on a network thread.
    const PASSWORD_BYTES_MAX: usize = 1 << 10;

    fn contains(&self, stored: &str, given: &str) -> bool {
        let matches =
            |(key, tag): &(_, hmac::Tag)| hmac::verify(key, given.as_bytes(), tag.as_ref()).is_ok();
        given.len() <= Self::PASSWORD_BYTES_MAX && self.0.lock().get(stored).is_some_and(matches)
    }

    fn insert(&self, stored: String, password: &str) {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &secrets::random::<32>());
        let tag = hmac::sign(&key, password.as_bytes());
        if self.0.lock().insert(stored.clone(), (key, tag)).is_none() {
            let (entries, expiry) = (Arc::clone(&self.0), sleep(RETENTION));
            drop(kv_runtime::spawn(async move {
                expiry.await;
                entries.lock().remove(&stored);
            }));
        }
    }
}

impl std::fmt::Debug for Verified {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Verified").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, pin::pin};

    use futures::{FutureExt as _, poll};

    use super::*;

    /// Returns a verifier that has just accepted the password `right`, and its hash.
    async fn primed() -> (Arc<Passwords>, String) {
        let passwords = Arc::new(Passwords::new(
            NodeId::new(1).unwrap(),
            MemoryBudget::new(NodeId::new(1).unwrap(), 256 << 20, None).into(),
        ));
        let stored = secrets::hash_with_bcrypt("right", 4).unwrap();
        passwords.verify(None, stored.clone(), "right".into()).await.unwrap();
        (passwords, stored)
    }

    #[tokio::test(start_paused = true)]
    async fn recognizes_only_the_verified_password_and_only_briefly() {
        let (passwords, stored) = primed().await;
        let verify =
            |stored: &str, given: &str| passwords.verify(None, stored.into(), given.into());
        let changed = secrets::hash_with_bcrypt("new", 4).unwrap();
        for (stored, given) in
            [(&*stored, "wrong"), (&stored, "wrong"), (&stored, ""), (&changed, "right")]
        {
            assert!(verify(stored, given).await.is_err(), "{given}");
        }
        sleep(RETENTION * 3 / 4).await;
        assert_eq!(verify(&stored, "right").now_or_never(), Some(Ok(())));
        sleep(RETENTION / 2).await;
        assert!(passwords.verified.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn recognized_password_skips_neither_queue_nor_throttle() {
        let (passwords, stored) = primed().await;
        let source = Source { user: "alice".into(), address: "here".into() };
        let verify =
            |given: &str| passwords.verify(Some(source.clone()), stored.clone(), given.into());
        let busy = passwords.threads.acquire_many(THREADS_MAX.try_into().unwrap()).await;
        let mut queued = pin!(verify("right"));
        assert!(poll!(&mut queued).is_pending());
        for _ in 0..20 {
            passwords.throttle.lock().record_failure(source.clone(), Instant::now().into_std());
        }
        drop(busy);
        assert_matches!(queued.await, Err(Fault::LoginRefused { retry_after_ms: 1.., .. }));
    }
}
