//! Keeps the history that a watch has yet to read, so that a compaction does not cancel it between two pages.
//!
//! Held history cannot be reclaimed. A watch therefore loses it if its client stops reading, or stays behind a compaction for long.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use kv_state::HistoryPin;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// The time for which a client may take no events, and keep its history.
pub const WATCH_STALL_TIME: Duration = Duration::from_secs(5);
/// The time for which a watch may read history that has been compacted.
pub const WATCH_HOLD_TIME: Duration = Duration::from_secs(60);

/// The history from the position of a watch, or from before it.
#[derive(Clone, Debug)]
pub(super) struct Hold<P = HistoryPin> {
    pub(super) pin: P,
    since: Instant,
}

impl<P> Hold<P> {
    pub(super) fn new(pin: P) -> Self {
        Self { pin, since: Instant::now() }
    }

    /// Returns the hold of a watch that has moved on. `pin` is for its new position, and is missing if that is compacted.
    pub(super) fn renew(old: Option<Self>, pin: Option<P>) -> Option<Self> {
        pin.map(Self::new).or_else(|| old.filter(|it| it.since.elapsed() < WATCH_HOLD_TIME))
    }
}

/// The holds of a native connection's watches, from a response until the next request.
#[derive(Debug)]
pub(super) struct ParkedHolds<P = HistoryPin>(Arc<Mutex<Parked<P>>>);

struct Parked<P> {
    by_position: BTreeMap<u64, ParkedHold<P>>,
    is_swept: bool,
    is_store_full: Box<dyn Fn() -> bool + Send>,
}

impl<P: fmt::Debug> fmt::Debug for Parked<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Parked").field("by_position", &self.by_position).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct ParkedHold<P> {
    hold: Hold<P>,
    watches: usize,
    parked_at: Instant,
    expires_at: Instant,
}

impl<P: Clone + Send + 'static> ParkedHolds<P> {
    pub(super) fn new(is_store_full: impl Fn() -> bool + Send + 'static) -> Self {
        let is_store_full = Box::new(is_store_full);
        Self(Arc::new(Mutex::new(Parked {
            by_position: BTreeMap::new(),
            is_swept: false,
            is_store_full,
        })))
    }

    /// Keeps a hold for the request that continues after `position`. The client sends that once its program has taken all
    /// `events` of the response, so it has stalled only if one of them must have taken too long. A full store cannot
    /// wait for that, and allows the time of one event.
    pub(super) fn park(
        &self,
        position: u64,
        events: usize,
        hold: impl FnOnce() -> Option<Hold<P>>,
    ) {
        let events = u32::try_from(events.max(1)).unwrap_or(u32::MAX);
        let parked_at = Instant::now();
        let expires_at = parked_at + (WATCH_STALL_TIME * events).min(WATCH_HOLD_TIME);
        let mut parked = self.0.lock();
        match parked.by_position.entry(position) {
            Entry::Occupied(entry) => {
                let shared = entry.into_mut();
                // Requests that keep returning to one position must not keep its first hold for good.
                if shared.hold.since.elapsed() >= WATCH_HOLD_TIME {
                    let Some(hold) = hold() else { return };
                    shared.hold = hold;
                }
                shared.watches += 1;
                shared.parked_at = parked_at;
                shared.expires_at = shared.expires_at.max(expires_at);
            }
            Entry::Vacant(entry) => {
                let Some(hold) = hold() else { return };
                entry.insert(ParkedHold { hold, watches: 1, parked_at, expires_at });
            }
        }
        // A task of its own, because a connection whose client does not read is not polled.
        if !std::mem::replace(&mut parked.is_swept, true) {
            drop(kv_runtime::spawn(sweep(Arc::downgrade(&self.0))));
        }
    }

    /// Returns the hold of a request that continues after `position`.
    pub(super) fn take(&self, position: u64) -> Option<Hold<P>> {
        let mut parked = self.0.lock();
        let Entry::Occupied(mut entry) = parked.by_position.entry(position) else { return None };
        entry.get_mut().watches -= 1;
        Some(if entry.get().watches == 0 { entry.remove().hold } else { entry.get().hold.clone() })
    }
}

/// Drops the holds that no request has taken in time, until there are none.
async fn sweep<P>(parked: Weak<Mutex<Parked<P>>>) {
    loop {
        sleep(WATCH_STALL_TIME / 4).await;
        let Some(parked) = parked.upgrade() else { return };
        let mut parked = parked.lock();
        let (now, is_full) = (Instant::now(), (parked.is_store_full)());
        let deadline = |it: &ParkedHold<P>| {
            if is_full { it.parked_at + WATCH_STALL_TIME } else { it.expires_at }
        };
        parked.by_position.retain(|_, it| now < deadline(it));
        if parked.by_position.is_empty() {
            parked.is_swept = false;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hold_expires_only_while_its_watch_stays_behind_a_compaction() {
        let hold = Some(Hold::new(1));
        sleep(2 * WATCH_HOLD_TIME).await;
        let hold = Hold::renew(hold, Some(2));
        sleep(WATCH_HOLD_TIME / 2).await;
        let hold = Hold::renew(hold, None);
        assert_eq!(hold.as_ref().map(|it| it.pin), Some(2));
        sleep(WATCH_HOLD_TIME / 2).await;
        assert!(Hold::renew(hold, None).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn parked_hold_serves_each_of_its_watches_once_unless_they_stall() {
        let holds = ParkedHolds::new(|| false);
        for _ in 0..2 {
            for position in [7, 7, 9] {
                holds.park(position, 1, || Some(Hold::new(())));
            }
            sleep(WATCH_STALL_TIME * 9 / 10).await;
            assert_eq!([7, 7, 7, 8].map(|it| holds.take(it).is_some()), [true, true, false, false]);
            sleep(WATCH_STALL_TIME).await;
            assert!(holds.take(9).is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn parked_hold_lasts_longer_after_more_events_up_to_a_limit() {
        for (events, is_full, time) in [
            (3, false, 3 * WATCH_STALL_TIME),
            (usize::MAX, false, WATCH_HOLD_TIME),
            (3, true, WATCH_STALL_TIME),
        ] {
            let holds = ParkedHolds::new(move || is_full);
            holds.park(7, events, || Some(Hold::new(())));
            holds.park(7, 0, || Some(Hold::new(())));
            sleep(time - WATCH_STALL_TIME / 10).await;
            assert!(holds.take(7).is_some());
            sleep(WATCH_STALL_TIME / 2).await;
            assert!(holds.take(7).is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn position_that_never_advances_loses_its_old_hold() {
        for newer in [Some("new"), None] {
            let (holds, began) = (ParkedHolds::new(|| false), Instant::now());
            holds.park(7, 0, || Some(Hold::new("old")));
            let poll = async || {
                sleep(WATCH_STALL_TIME / 2).await;
                holds.park(7, 0, || newer.map(Hold::new));
                holds.take(7).map(|it| it.pin)
            };
            assert_eq!(poll().await, Some("old"));
            while began.elapsed() <= WATCH_HOLD_TIME {
                poll().await;
            }
            assert_eq!(poll().await, newer);
        }
    }
}
