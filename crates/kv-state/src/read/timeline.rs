//! Looks up the time and the author of revisions, and the revision at a time.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use kv_types::{
    AdminResponse, Fault, LeaseId, Outcome, Response, Revision, Threshold, WireStamp,
    ttl::CreatedLeases,
};
use lsm_store::View;

use crate::{
    model::{
        partitions::{DATA, META},
        state::State,
        timeline::{self, Span, Writer, lease_key, row_key},
    },
    read::reader::StateReader,
};

/// The number of leases at which a listing ends with the current revision.
const LEASES_PAGE: Threshold = Threshold::new("page of created leases", 1 << 14);

/// The number of revisions in [`StoredAges`].
const AGES: u64 = 64;

/// The ages of some revisions in the history, by their stored times, when the state was loaded.
#[derive(Debug, Default)]
pub struct StoredAges {
    /// The cluster time of that state, in milliseconds.
    pub cluster_time_ms: u64,
    /// Its Unix time, by the clock of the leader that logged it.
    pub unix_ms: u64,
    /// Evenly spaced revisions, oldest first, each with the Unix time at which the store had reached it.
    pub revisions: Vec<(Revision, u64)>,
}

impl StateReader {
    /// Returns the time and the author of each revision. Both are unknown outside the history.
    ///
    /// The author is disclosed only if the revision changed the key that it is paired with, or if that key is empty. The caller
    /// can therefore authorize the request by its keys.
    ///
    /// # Errors
    /// `Storage`.
    pub fn stamps(&self, changes: &[(Revision, Bytes)]) -> Outcome<Response> {
        let (view, current) = self.newest();
        let history = self.floor(&view)?..=current;
        // A backup asks without keys.
        let kept = self.with_held_history().floor(&view)?..=current;
        let (mut loaded, mut spans) = (None, Vec::new());
        let mut stamps = Vec::with_capacity(changes.len());
        for (revision, key) in changes {
            let history = if key.is_empty() { &kept } else { &history };
            let row = history.contains(revision).then(|| row_key(*revision));
            if row != loaded {
                spans = row.map_or(Ok(Vec::new()), |row| self.spans(&view, &row))?;
                loaded = row;
            }
            let span = spans.iter().rfind(|span| span.first <= *revision);
            stamps.push(match span.map(|span| (span.unix_ms, &span.writer)) {
                None | Some((_, Writer::Foreign)) => WireStamp::default(),
                Some((unix_ms, Writer::User(name)))
                    if key.is_empty() || self.changed(*revision, key)? =>
                {
                    WireStamp { unix_ms, user: name.to_string() }
                }
                Some((unix_ms, _)) => WireStamp { unix_ms, user: String::new() },
            });
        }
        Ok(Response::Admin(AdminResponse::Stamps(stamps)))
    }

    /// Returns the revision that the store was at, at a time.
    ///
    /// # Errors
    /// `Storage`.
    pub fn revision_at(&self, unix_ms: u64) -> Outcome<Response> {
        let (view, current) = self.newest();
        let state = State::load(view.position(), view.sequence(DATA).0)
            .map_err(|error| self.storage(&error))?;
        let oldest = state.floor().max(state.clock.ordered_from);
        let oldest_unix_ms = self.reached_at(&view, oldest)?;
        let mut revision = None;
        if oldest_unix_ms.is_some_and(|oldest_ms| oldest_ms <= unix_ms) {
            let (mut low, mut high) = (oldest, current);
            while low < high {
                let middle = low + (high.since(low)).div_ceil(2);
                if self.reached_at(&view, middle)? <= Some(unix_ms) {
                    low = middle;
                } else {
                    high = middle - 1;
                }
            }
            revision = Some(low);
        }
        let oldest_unix_ms = oldest_unix_ms.unwrap_or_default();
        Ok(Response::Admin(AdminResponse::RevisionAt { revision, oldest_unix_ms }))
    }

    /// Lists the leases that the revisions after `after` and up to `upto` have created, as far as the history reaches.
    ///
    /// # Errors
    /// `Storage`.
    pub fn created_leases(&self, after: Revision, upto: Revision) -> Result<CreatedLeases, Fault> {
        let failed = |error: lsm_store::Error| self.storage(&error);
        let (view, mut created) = (self.newest().0, CreatedLeases { upto, ttls_ms: Vec::new() });
        let (first, last) =
            (lease_key(after, LeaseId(u64::MAX)), lease_key(upto.max(after), LeaseId(u64::MAX)));
        let rows = view.iter(META, Bound::Excluded(&first), Bound::Included(&last));
        let (mut rows, mut previous) = (rows.map_err(failed)?, after);
        let mut has_row = rows.seek_to_first().map_err(failed)?;
        while has_row {
            let row = timeline::decode_lease(rows.key(), rows.value());
            if let Some((revision, lease, ttl_ms)) = row.map_err(|error| self.storage(&error))? {
                if revision > previous && created.ttls_ms.len() >= LEASES_PAGE.get() {
                    return Ok(CreatedLeases { upto: previous, ..created });
                }
                created.ttls_ms.push((lease, ttl_ms));
                previous = revision;
            }
            has_row = rows.next().map_err(failed)?;
        }
        Ok(created)
    }

    /// Returns the ages as of the last start or snapshot. Does no I/O.
    #[must_use]
    pub fn stored_ages(&self) -> Arc<StoredAges> {
        self.stored_ages.load_full()
    }
}

impl StateReader {
    /// Reads the ages from a state that has just been loaded. A revision whose row is damaged only counts as young.
    pub(crate) fn publish_ages(&self, view: &View, state: &State) {
        let first = state.floor().max(state.clock.ordered_from);
        let step = state.revision.since(first).div_ceil(AGES);
        let picked = (1..=AGES).map(|at| (first + at * step).min(state.revision));
        let dated = picked.filter_map(|it| Some((it, self.reached_at(view, it).ok()??)));
        self.stored_ages.store(Arc::new(StoredAges {
            cluster_time_ms: state.cluster_time_ms,
            unix_ms: state.clock.unix_ms(state.cluster_time_ms).unwrap_or(0),
            revisions: dated.collect(),
        }));
    }

    fn spans(&self, view: &View, key: &[u8]) -> Result<Vec<Span>, Fault> {
        let row = view.get(META, key).map_err(|error| self.storage(&error))?;
        let spans = row.map_or(Ok(Vec::new()), |row| timeline::decode(key, &row.value));
        spans.map_err(|error| self.storage(&error))
    }

    /// Returns the time at which the store reached a revision.
    fn reached_at(&self, view: &View, revision: Revision) -> Result<Option<u64>, Fault> {
        let spans = self.spans(view, &row_key(revision))?;
        Ok(spans.iter().rfind(|span| span.first <= revision).map(|span| span.unix_ms))
    }

    /// Returns whether `revision` is known to have changed `key`.
    fn changed(&self, revision: Revision, key: &[u8]) -> Result<bool, Fault> {
        let written_at = |revision| {
            let found = self.past(revision)?.get_lazy(DATA, key);
            Ok(found
                .map_err(|error| self.storage(&error))?
                .map(|found| Revision(found.sequence().0)))
        };
        let changed = written_at(revision).and_then(|written| match written {
            Some(written) => Ok(written == revision),
            None => Ok(written_at(revision - 1)?.is_some()),
        });
        if let Err(Fault::Compacted { .. }) = changed { Ok(false) } else { changed }
    }
}
