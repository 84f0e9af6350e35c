//! [`ParkedHolds`]: keeps the history of a native connection's watches from a response until the next request.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

use kv_node::base::holds::{HOLD_TIME, Hold};
use kv_types::Revision;
use tokio::time::Instant;

/// The time that a program may take for one event.
const EVENT_TIME: Duration = Duration::from_secs(5);

/// The holds of the watches that have no request, by position.
#[derive(Debug, Default)]
pub(super) struct ParkedHolds {
    by_position: BTreeMap<Revision, Parked>,
    /// The number of entries at which the revoked ones are removed.
    prune_at: usize,
}

#[derive(Debug)]
struct Parked {
    hold: Hold,
    watches: usize,
    until: Instant,
}

impl ParkedHolds {
    /// Keeps a hold for the request that continues after `position`. The client sends that once its program has taken all `events`
    /// of the response. It never says that it has closed a watch, so the hold lasts no longer than those events may take.
    ///
    /// `hold` must return a hold that has no other user, because its expiry is changed.
    pub(super) fn park(
        &mut self,
        position: Revision,
        events: usize,
        hold: impl FnOnce() -> Option<Hold>,
    ) {
        let events = u32::try_from(events.max(1)).unwrap_or(u32::MAX);
        let until = Instant::now() + (EVENT_TIME * events).min(HOLD_TIME);
        let shared = self.by_position.remove(&position).filter(|it| it.hold.is_held());
        let (watches, until) =
            shared.as_ref().map_or((1, until), |it| (it.watches + 1, it.until.max(until)));
        let hold = match shared.map(|it| it.hold) {
            Some(shared) if shared.expire_at(until) => shared,
            shared => {
                let newest = shared.into_iter().chain(hold()).max_by_key(Hold::since);
                let Some(newest) = newest else { return };
                newest.expire_at(until);
                newest
            }
        };
        self.by_position.insert(position, Parked { hold, watches, until });
        if self.by_position.len() >= self.prune_at {
            self.by_position.retain(|_, it| it.hold.is_held());
            self.prune_at = 2 * self.by_position.len() + 16;
        }
    }

    /// Returns the hold of a request that continues after `position`.
    pub(super) fn take(&mut self, position: Revision) -> Option<Hold> {
        let Entry::Occupied(mut entry) = self.by_position.entry(position) else { return None };
        entry.get_mut().watches -= 1;
        Some(if entry.get().watches == 0 { entry.remove().hold } else { entry.get().hold.clone() })
    }
}
