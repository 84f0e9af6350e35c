//! [`HandshakeLimit`]: bounds the connections that have not completed their handshake.
//!
//! They do not count against the limit on clients. When the limit is reached, the oldest one is evicted, unless the others
//! are completing: in a burst of real clients, an eviction only makes one of them start again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until, timeout},
};

/// The time without a completed handshake after which a connection that has sent nothing can be evicted.
const GRACE_PERIOD: Duration = Duration::from_millis(100);
/// The same for a connection that has begun its handshake, which takes up to three round trips.
const BEGUN_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The time that a connection gets while other handshakes complete.
const BUSY_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The limit on the pending handshakes of a port.
#[derive(Debug)]
pub(crate) struct HandshakeLimit {
    permits: Arc<Semaphore>,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    last_id: u64,
    /// In order of arrival.
    all: BTreeMap<u64, Handshake>,
    /// The last time that a handshake ended without being evicted.
    completed_at: Option<Instant>,
}

#[derive(Debug)]
struct Handshake {
    since: Instant,
    grace: Duration,
    evicted: Arc<Notify>,
}

impl Pending {
    /// Returns the oldest handshake, and the time from which it may be evicted.
    fn next_eviction(&self) -> Option<(u64, Instant)> {
        let (&id, &Handshake { since, grace, .. }) = self.all.first_key_value()?;
        let stalled_at = self.completed_at.map_or(since, |at| at.max(since)) + grace;
        Some((id, stalled_at.min(since + BUSY_GRACE_PERIOD)))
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

    /// Waits for a permit, evicting the oldest handshake once its grace period is over.
    pub(crate) async fn admit(self: &Arc<Self>) -> HandshakePermit {
        loop {
            let oldest = self.pending.lock().next_eviction();
            let expired = async {
                match oldest {
                    Some((id, due)) => {
                        sleep_until(due).await;
                        id
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(permit) = Arc::clone(&self.permits).acquire_owned() => return self.enter(permit),
                id = expired => {
                    if self.pending.lock().next_eviction() != oldest {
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
        pending.all.insert(
            id,
            Handshake { since: Instant::now(), grace: GRACE_PERIOD, evicted: Arc::clone(&evicted) },
        );
        drop(pending);
        HandshakePermit { limit: Arc::clone(self), id, evicted, _permit: permit }
    }

    fn evict(&self, id: u64) {
        let entry = self.pending.lock().all.remove(&id);
        if let Some(handshake) = entry {
            handshake.evicted.notify_one();
        }
    }
}

impl HandshakePermit {
    /// Records that the connection has sent its first bytes.
    pub(crate) fn record_input(&self) {
        self.limit.pending.lock().all.entry(self.id).and_modify(|it| it.grace = BEGUN_GRACE_PERIOD);
    }

    /// Completes when the connection has been evicted and must close.
    pub(crate) async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut pending = self.limit.pending.lock();
        if pending.all.remove(&self.id).is_some() {
            pending.completed_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn begun_handshake_gets_time_for_its_round_trips() {
        let (limit, start) = (HandshakeLimit::new(1), Instant::now());
        let first = limit.admit().await;
        let _second = tokio::join!(biased; limit.admit(), async move {
            first.record_input();
            first.evicted().await;
        });
        assert_eq!(start.elapsed(), BEGUN_GRACE_PERIOD);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_handshake_gets_longer_while_others_complete() {
        let (limit, start) = (HandshakeLimit::new(2), Instant::now());
        let slow = limit.admit().await;
        while slow.evicted().now_or_never().is_none() {
            assert!(start.elapsed() < 2 * BUSY_GRACE_PERIOD, "it must not stay for ever");
            let quick = limit.admit().await;
            assert!(timeout(GRACE_PERIOD / 2, limit.admit()).await.is_err());
            drop(quick);
        }
        assert!(start.elapsed() >= BUSY_GRACE_PERIOD);
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_oldest_after_grace_period() {
        let limit = HandshakeLimit::new(3);
        let mut all = Vec::new();
        for _ in 0..3 {
            all.push(limit.admit().await);
        }
        let late = tokio::spawn({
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
