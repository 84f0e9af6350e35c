//! [`HandshakeLimit`]: bounds the connections that have not completed their handshake.
//!
//! They do not count against the limit on clients. When the limit is reached, the first whose grace period ends is evicted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until, timeout},
};

/// The minimum time that a connection gets for its handshake before it can be evicted.
const GRACE_PERIOD: Duration = Duration::from_millis(100);
/// The same once it has begun TLS. That takes up to three round trips, and much CPU time that a redial would spend again.
const TLS_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The limit on the pending handshakes of a port.
#[derive(Debug)]
pub(crate) struct HandshakeLimit {
    permits: Arc<Semaphore>,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    last_id: u64,
    /// The end of the grace period and the eviction signal of each handshake, in order of arrival.
    all: BTreeMap<u64, (Instant, Arc<Notify>)>,
}

impl Pending {
    /// Returns the first grace period to end, with its handshake.
    fn next_eviction(&self) -> Option<(Instant, u64)> {
        self.all.iter().map(|(id, (due, _))| (*due, *id)).min()
    }
}

/// A permit for one handshake, released on drop.
#[derive(Debug)]
pub(crate) struct HandshakePermit {
    limit: Arc<HandshakeLimit>,
    id: u64,
    evicted: Arc<Notify>,
    _permit: OwnedSemaphorePermit,
}

impl HandshakeLimit {
    /// Creates a limit of `max` concurrent handshakes.
    pub(crate) fn new(max: usize) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(max));
        Arc::new(Self { permits, pending: Mutex::default() })
    }

    /// Waits for a permit, evicting a handshake once its grace period is over.
    pub(crate) async fn admit(self: &Arc<Self>) -> HandshakePermit {
        loop {
            let next = self.pending.lock().next_eviction();
            let expired = async {
                match next {
                    Some((due, id)) => {
                        sleep_until(due).await;
                        id
                    }
                    None => std::future::pending().await,
                }
            };
            kv_runtime::select! {
                biased;
                Ok(permit) = Arc::clone(&self.permits).acquire_owned() => return self.enter(permit),
                id = expired => {
                    // It may have begun TLS meanwhile.
                    if self.pending.lock().next_eviction() != next {
                        continue;
                    }
                    self.evict(id);
                }
            }
            // Give the evicted connection time to close before evicting another.
            let freed = timeout(GRACE_PERIOD, Arc::clone(&self.permits).acquire_owned()).await;
            if let Ok(Ok(permit)) = freed {
                return self.enter(permit);
            }
        }
    }

    fn enter(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> HandshakePermit {
        let evicted = Arc::new(Notify::new());
        let mut pending = self.pending.lock();
        pending.last_id += 1;
        let id = pending.last_id;
        pending.all.insert(id, (Instant::now() + GRACE_PERIOD, Arc::clone(&evicted)));
        drop(pending);
        HandshakePermit { limit: Arc::clone(self), id, evicted, _permit: permit }
    }

    fn evict(&self, id: u64) {
        let entry = self.pending.lock().all.remove(&id);
        if let Some((_due, signal)) = entry {
            signal.notify_one();
        }
    }
}

impl HandshakePermit {
    /// Extends the grace period of a connection that has begun a TLS handshake.
    pub(crate) fn extend_for_tls(&self) {
        if let Some((due, _)) = self.limit.pending.lock().all.get_mut(&self.id) {
            *due = Instant::now() + TLS_GRACE_PERIOD;
        }
    }

    /// Completes when the connection has been evicted and must close.
    pub(crate) async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        drop(self.limit.pending.lock().all.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tls_gets_longer_but_does_not_protect_silent_connections() {
        let (limit, start) = (HandshakeLimit::new(2), Instant::now());
        let (tls, silent) = (limit.admit().await, limit.admit().await);
        let (third, (), ()) = tokio::join!(
            biased;
            limit.admit(),
            async { tls.extend_for_tls() },
            async move { silent.evicted().await },
        );
        assert_eq!(start.elapsed(), GRACE_PERIOD);
        third.extend_for_tls();
        let _fourth = tokio::join!(limit.admit(), async move { tls.evicted().await });
        assert_eq!(start.elapsed(), TLS_GRACE_PERIOD);
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_oldest_after_grace_period() {
        let limit = HandshakeLimit::new(3);
        let mut all = Vec::new();
        for _ in 0..3 {
            all.push(limit.admit().await);
        }
        let late = kv_runtime::spawn({
            let limit = Arc::clone(&limit);
            async move { limit.admit().await }
        });
        tokio::time::sleep(GRACE_PERIOD / 2).await;
        assert!(all[0].evicted().now_or_never().is_none(), "still within the grace period");
        tokio::time::sleep(GRACE_PERIOD).await;
        assert!(all[0].evicted().now_or_never().is_some(), "the oldest is evicted");
        assert!(all[2].evicted().now_or_never().is_none(), "the others stay");
        drop(all.remove(0));
        late.await.unwrap();
        drop(all.pop());
        assert!(limit.admit().now_or_never().is_some(), "a permit is free");
    }
}
