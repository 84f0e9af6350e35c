//! [`HandshakeLimit`]: bounds the connections that have not completed their handshake.
//!
//! They do not count against the limit on clients. When the limit is reached, the oldest one is evicted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until, timeout},
};

/// The minimum time that a connection gets for its handshake before it can be evicted.
const PATIENCE: Duration = Duration::from_millis(100);

/// The limit on the pending handshakes of a port.
#[derive(Debug)]
pub(crate) struct Strangers {
    places: Arc<Semaphore>,
    silent: Mutex<Silent>,
}

#[derive(Debug, Default)]
struct Silent {
    last: u64,
    /// The start time and eviction signal of each handshake, in order of arrival.
    all: BTreeMap<u64, (Instant, Arc<Notify>)>,
}

/// A permit for one handshake, released on drop.
#[derive(Debug)]
pub(crate) struct Stranger {
    strangers: Arc<Strangers>,
    id: u64,
    turned_away: Arc<Notify>,
    _place: OwnedSemaphorePermit,
}

impl Strangers {
    /// Creates a limit of `max` concurrent handshakes.
    pub(crate) fn new(max: usize) -> Arc<Self> {
        let places = Arc::new(Semaphore::new(max));
        Arc::new(Self { places, silent: Mutex::default() })
    }

    /// Waits for a permit, evicting the oldest handshake once its grace period is over.
    pub(crate) async fn admit(self: &Arc<Self>) -> Stranger {
        loop {
            let oldest = self.silent.lock().all.first_key_value().map(|(id, (at, _))| (*id, *at));
            let patience = async {
                match oldest {
                    Some((id, since)) => {
                        sleep_until(since + PATIENCE).await;
                        id
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(place) = Arc::clone(&self.places).acquire_owned() => return self.enter(place),
                id = patience => self.turn_away(id),
            }
            // Give the evicted connection time to close before evicting another.
            let left = timeout(PATIENCE, Arc::clone(&self.places).acquire_owned()).await;
            if let Ok(Ok(place)) = left {
                return self.enter(place);
            }
        }
    }

    fn enter(self: &Arc<Self>, place: OwnedSemaphorePermit) -> Stranger {
        let turned_away = Arc::new(Notify::new());
        let mut silent = self.silent.lock();
        silent.last += 1;
        let id = silent.last;
        silent.all.insert(id, (Instant::now(), Arc::clone(&turned_away)));
        drop(silent);
        Stranger { strangers: Arc::clone(self), id, turned_away, _place: place }
    }

    fn turn_away(&self, id: u64) {
        let stranger = self.silent.lock().all.remove(&id);
        if let Some((_since, stranger)) = stranger {
            stranger.notify_one();
        }
    }
}

impl Stranger {
    /// Completes when the connection has been evicted and must close.
    pub(crate) async fn turned_away(&self) {
        self.turned_away.notified().await;
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        drop(self.strangers.silent.lock().all.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_is_silent_for_longest_gives_way_but_not_at_once() {
        let strangers = Strangers::new(3);
        let mut all = Vec::new();
        for _ in 0..3 {
            all.push(strangers.admit().await);
        }
        let late = tokio::spawn({
            let strangers = Arc::clone(&strangers);
            async move { strangers.admit().await }
        });
        tokio::time::sleep(PATIENCE / 2).await;
        assert!(all[0].turned_away().now_or_never().is_none(), "it has had no time");
        tokio::time::sleep(PATIENCE).await;
        assert!(all[0].turned_away().now_or_never().is_some(), "the first of them");
        assert!(all[2].turned_away().now_or_never().is_none(), "the others stay");
        drop(all.remove(0));
        late.await.unwrap();
        drop(all.pop());
        assert!(strangers.admit().now_or_never().is_some(), "a place is free");
    }
}
