//! [`HistoryHolds`]: all history that is kept for clients beyond a compaction.
//!
//! The registry owns the pins, and whatever waits for a client has only a [`Hold`]. The node can therefore take history back from a
//! connection that is never polled again. Only work that proceeds without the client may use a pin directly.
//!
//! A hold is revoked when it expires. If space is short, it is also revoked as soon as it keeps compacted history.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use kv_state::{DATA, HistoryPin, StateReader};
use kv_types::Revision;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// The time for which a watch may read compacted history, and a snapshot may wait for its client.
pub const HOLD_TIME: Duration = Duration::from_secs(60);
/// The longest that a write waits for the memory of its response.
pub const WRITE_HOLD_TIME: Duration = Duration::from_secs(120);
/// The age up to which a hold survives a shortage of space. A watch that keeps up replaces its hold sooner.
const GRACE: Duration = Duration::from_millis(500);

/// The reason for a hold.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Purpose {
    /// A watch has events to read.
    Watch,
    /// The response to a write may have to be built again.
    Write,
    /// A snapshot is being downloaded. This may take any time, as long as the client reads.
    Snapshot,
}

impl Purpose {
    const fn age_max(self) -> Option<Duration> {
        match self {
            Self::Watch => Some(HOLD_TIME),
            Self::Write => Some(WRITE_HOLD_TIME),
            Self::Snapshot => None,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Watch => "a watch",
            Self::Write => "the response to a write",
            Self::Snapshot => "a snapshot download",
        }
    }
}

/// The owner and the extent of a hold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// The id of the connection.
    pub(crate) client: u64,
    pub(crate) purpose: Purpose,
    /// The history after this revision is kept.
    pub(crate) revision: Revision,
    /// The time at which the revision was pinned.
    pub(crate) since: Instant,
}

impl Terms {
    fn limit(&self) -> Option<Instant> {
        self.purpose.age_max().map(|age| self.since + age)
    }
}

/// The holds of one node.
#[derive(Debug)]
pub struct HistoryHolds {
    state: StateReader,
    table: Mutex<Table>,
    revoked: Notify,
}

#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    entries: BTreeMap<u64, Entry>,
}

#[derive(Debug)]
struct Entry {
    pin: HistoryPin,
    terms: Terms,
    expires_at: Option<Instant>,
}

/// A revocable handle to pinned history. The hold ends with its last clone.
#[derive(Clone, Debug)]
pub struct Hold(Arc<Registration>);

struct Registration {
    holds: Arc<HistoryHolds>,
    id: u64,
    terms: Terms,
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.terms.fmt(f)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // Bound, so that it is dropped outside the lock.
        let _entry = self.holds.table.lock().entries.remove(&self.id);
    }
}

impl HistoryHolds {
    pub(crate) fn new(state: StateReader) -> Self {
        Self { state, table: Mutex::default(), revoked: Notify::new() }
    }

    /// Keeps `pin` for the connection `client`.
    pub fn hold(self: &Arc<Self>, client: u64, purpose: Purpose, pin: HistoryPin) -> Hold {
        self.insert(Terms { client, purpose, revision: pin.revision(), since: Instant::now() }, pin)
    }

    /// Returns a new hold for a watch that has moved to `position`. If that is compacted, the hold has the history and the age of `old`.
    pub fn renew(
        self: &Arc<Self>,
        client: u64,
        old: Option<&Hold>,
        position: Revision,
    ) -> Option<Hold> {
        match self.state.pin_history_after(position) {
            Some(pin) => Some(self.hold(client, Purpose::Watch, pin)),
            None => old.and_then(|old| Some(self.insert(old.0.terms, old.pin()?))),
        }
    }

    fn insert(self: &Arc<Self>, terms: Terms, pin: HistoryPin) -> Hold {
        let mut table = self.table.lock();
        let id = table.next_id;
        table.next_id += 1;
        table.entries.insert(id, Entry { pin, terms, expires_at: terms.limit() });
        Hold(Arc::new(Registration { holds: Arc::clone(self), id, terms }))
    }

    /// Returns the revision before which the engine keeps history only for holds. Backups may keep it below the compaction revision.
    fn floor(&self) -> Revision {
        Revision(self.state.engine().floor(DATA).0)
    }

    /// Revokes the holds that are due, and returns those of them that kept compacted history. `must_yield` selects the
    /// purposes that space is too short for.
    pub(crate) fn revoke(&self, must_yield: impl Fn(Purpose) -> bool) -> Vec<Terms> {
        let (now, floor) = (Instant::now(), self.floor());
        let is_due = |Entry { terms, expires_at, .. }: &Entry| {
            expires_at.is_some_and(|at| at <= now)
                || must_yield(terms.purpose) && terms.revision < floor && terms.since + GRACE <= now
        };
        let revoked = Vec::from_iter(self.table.lock().entries.extract_if(.., |_, it| is_due(it)));
        if !revoked.is_empty() {
            self.revoked.notify_waiters();
        }
        revoked.into_iter().map(|(_, it)| it.terms).filter(|it| it.revision < floor).collect()
    }

    /// Returns the hold that keeps the most compacted history, among those that have lasted for `age_min`.
    pub(crate) fn oldest(&self, age_min: Duration) -> Option<Terms> {
        let (now, floor, table) = (Instant::now(), self.floor(), self.table.lock());
        let terms = table.entries.values().map(|it| it.terms);
        terms
            .filter(|it| it.revision < floor && it.since + age_min <= now)
            .min_by_key(|it| (it.revision, it.since))
    }
}

impl Hold {
    /// Returns the pin, unless the hold has been revoked. The caller must drop it before it waits for the client.
    #[must_use]
    pub fn pin(&self) -> Option<HistoryPin> {
        self.with_entry(|entry| entry.pin.clone())
    }

    /// Returns whether the hold has not been revoked.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.with_entry(|_| ()).is_some()
    }

    /// Returns the revision after which the history is kept.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.0.terms.revision
    }

    /// Returns the time from which its age counts.
    #[must_use]
    pub fn since(&self) -> Instant {
        self.0.terms.since
    }

    /// Moves the expiry to `time`, or as close to it as the limit on the age allows. Returns whether the hold lasts until then.
    pub fn expire_at(&self, time: Instant) -> bool {
        let allowed = self.0.terms.limit().map_or(time, |limit| limit.min(time));
        self.with_entry(|entry| entry.expires_at = Some(allowed)).is_some() && allowed == time
    }

    /// Waits for a step that depends on the client. Returns `None` if the hold is revoked first, which it is after [`HOLD_TIME`].
    pub async fn wait_for_client<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        self.expire_at(Instant::now() + HOLD_TIME);
        let output = kv_runtime::select! {
            biased;
            () = self.revoked() => return None,
            output = step => output,
        };
        self.with_entry(|entry| entry.expires_at = entry.terms.limit());
        Some(output)
    }

    async fn revoked(&self) {
        loop {
            // First, so that no revocation is missed.
            let notified = self.0.holds.revoked.notified();
            if !self.is_held() {
                return;
            }
            notified.await;
        }
    }

    fn with_entry<T>(&self, access: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.0.holds.table.lock().entries.get_mut(&self.0.id).map(access)
    }
}
