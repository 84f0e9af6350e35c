//! [`Member`]: the options of one watch of a stream.

use etcd_wire::messages::{FilterType, WatchCreateRequest};
use kv_types::{Change, Revision};

/// The options of one watch.
#[derive(Clone, Copy)]
pub(super) struct Member {
    /// The watch receives the events after this revision.
    pub(super) after: Revision,
    /// The compaction revision when the watch was created.
    compacted: Revision,
    wants_puts: bool,
    wants_deletes: bool,
    pub(super) wants_progress: bool,
    pub(super) allows_fragments: bool,
    pub(super) activity: Activity,
}

impl Member {
    pub(super) fn new(request: &WatchCreateRequest, after: Revision, compacted: Revision) -> Self {
        Self {
            after,
            compacted,
            wants_puts: !request.filters.contains(&FilterType::NoPut.into()),
            wants_deletes: !request.filters.contains(&FilterType::NoDelete.into()),
            wants_progress: request.progress_notify,
            allows_fragments: request.fragment,
            activity: Activity::Nothing,
        }
    }

    pub(super) fn wants(&self, change: &Change) -> bool {
        let is_wanted = if change.now.is_some() { self.wants_puts } else { self.wants_deletes };
        is_wanted && change.revision > self.after
    }

    /// Returns whether an event keeps its previous value. Kubernetes relies on the absence of one that only the cache still has.
    pub(super) fn sees_previous(&self, change: &Change) -> bool {
        change.revision > self.compacted
    }

    pub(super) fn sees_same(&self, other: &Self, changes: &[Change]) -> bool {
        changes.iter().all(|it| {
            self.wants(it) == other.wants(it) && self.sees_previous(it) == other.sees_previous(it)
        })
    }
}

/// What a watch has received since the last tick of the progress notifications.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    Events,
    Nothing,
    /// Nothing for a whole interval, so a notification is due.
    Overdue,
}
