//! [`Ledger`]: the changes of every revision, against which watches and listings are checked.
//!
//! It compares the keys at consecutive revisions, so it shares no code with the delivery of events. The linearizability of the
//! clients' reads vouches for those keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_state::{DATA, StateReader};
use kv_types::{Change, Consistency, GetRequest, KeyRange, KeyValue, Response, Revision};

/// The prefix of the workload's keys.
pub(super) const PREFIX: &str = "w/";
/// The number of keys that a workload can have.
const KEYS_MAX: u64 = 10;

pub(super) fn key(number: u64) -> Bytes {
    format!("{PREFIX}k{number}").into()
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) revision: Revision,
    /// The highest compaction revision of any node.
    pub(super) compacted: Revision,
    /// The limit on the size of the keys and values.
    pub(super) bytes_max: Option<u64>,
    keys: BTreeMap<Bytes, KeyValue>,
    /// By revision, and then by key.
    changes: Vec<Change>,
}

/// The first keys of a range at one revision, as a client has received them.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) range: KeyRange,
    pub(super) revision: Revision,
    /// Each key with its value and the revision of its last change.
    pub(super) items: Vec<(Bytes, Bytes, Revision)>,
    pub(super) has_more: bool,
    /// The number of all keys in the range.
    pub(super) count: Option<u64>,
}

/// The events that a watch has received.
#[derive(Debug)]
pub(super) struct Observed {
    pub(super) range: KeyRange,
    pub(super) has_previous: bool,
    pub(super) filter: Option<Filter>,
    pub(super) after: Revision,
    /// The watch has been told that it has everything up to this revision.
    pub(super) position: Revision,
    changes: Vec<Change>,
    /// The revisions that may lack their previous values, because they were compacted before they arrived.
    compacted: BTreeSet<Revision>,
}

/// The kind of change that a watch leaves out, numbered as in etcd's API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Filter {
    NoPut = 0,
    NoDelete = 1,
}

impl Observed {
    pub(super) const fn new(range: KeyRange, has_previous: bool, after: Revision) -> Self {
        Self {
            range,
            has_previous,
            filter: None,
            after,
            position: after,
            changes: Vec::new(),
            compacted: BTreeSet::new(),
        }
    }

    /// Records the changes of one or more whole revisions.
    pub(super) fn on_changes(&mut self, mut changes: Vec<Change>, compacted: Revision) {
        let revisions = Vec::from_iter(changes.iter().map(|change| change.revision));
        assert!(
            revisions.is_sorted() && revisions[0] > self.position,
            "a watch at revision {} gets {revisions:?}",
            self.position
        );
        self.position = revisions[revisions.len() - 1];
        self.compacted.extend(revisions.into_iter().filter(|revision| *revision <= compacted));
        changes.sort_by(|a, b| (a.revision, &a.key).cmp(&(b.revision, &b.key)));
        self.changes.append(&mut changes);
    }

    pub(super) fn on_progress(&mut self, revision: Revision) {
        assert!(
            self.changes.last().is_none_or(|it| it.revision <= revision),
            "progress to revision {revision} follows a later event"
        );
        self.position = self.position.max(revision);
    }
}

impl Ledger {
    /// Adds the next revisions, as far as this node can read them.
    pub(super) fn extend(&mut self, state: &StateReader) {
        let applied = state.applied();
        // After a power loss, only the engine may know of the last compaction, until that is applied again.
        self.compacted =
            self.compacted.max(applied.oldest_revision).max(Revision(state.engine().floor(DATA).0));
        for revision in (self.revision.0 + 1..=applied.revision.0).map(Revision) {
            let read = |key: Bytes| {
                let request = GetRequest {
                    key,
                    revision: Some(revision),
                    consistency: Consistency::stale(None),
                };
                let Ok(Response::Value { found, .. }) = state.get(&request) else { return None };
                Some((request.key, found))
            };
            let Some(keys) = (0..KEYS_MAX).map(key).map(read).collect::<Option<Vec<_>>>() else {
                return;
            };
            for (key, now) in keys {
                let previous = self.keys.remove(&key);
                self.keys.extend(now.clone().map(|now| (key.clone(), now)));
                if now != previous {
                    self.changes.push(Change { revision, key, now, previous });
                }
            }
            self.revision = revision;
            let bytes = self.keys.values().map(|it| (it.key.len() + it.value.len()) as u64).sum();
            assert!(
                self.bytes_max.is_none_or(|max| max >= bytes),
                "revision {revision} exceeds the limit with {bytes} bytes"
            );
        }
    }

    pub(super) fn check_listing(&self, listing: &Listing) {
        let Listing { range, revision, items, has_more, count } = listing;
        assert!(*revision <= self.revision, "{listing:?} is beyond revision {}", self.revision);
        let changes = self.changes.iter().filter(|it| it.revision <= *revision);
        let latest = BTreeMap::from_iter(changes.map(|it| (&it.key, it.now.clone())));
        let found = latest.into_values().flatten().filter(|it| range.contains(&it.key));
        let all = Vec::from_iter(found.map(|it| (it.key, it.value, it.mod_revision)));
        assert!(
            all.starts_with(items)
                && *has_more == (items.len() < all.len())
                && count.is_none_or(|it| it == all.len() as u64),
            "{listing:?} should be the start of {all:?}"
        );
    }

    pub(super) fn check(&self, watch: &Observed) {
        let Observed { range, after, position, .. } = watch;
        assert!(
            *position <= self.revision,
            "a watch is at revision {position}, the ledger at {}",
            self.revision
        );
        let is_due = |it: &&Change| {
            let left_out_by = if it.now.is_some() { Filter::NoPut } else { Filter::NoDelete };
            (*after + 1..=*position).contains(&it.revision)
                && range.contains(&it.key)
                && watch.filter != Some(left_out_by)
        };
        let mut received = watch.changes.iter();
        for mut expected in self.changes.iter().filter(is_due).cloned() {
            let next = received.next();
            let is_excused = watch.compacted.contains(&expected.revision)
                && next.is_some_and(|it| it.previous.is_none());
            expected.previous.take_if(|_| !watch.has_previous || is_excused);
            assert_eq!(
                next,
                Some(&expected),
                "the watch of {range:?} after revision {after} has a wrong event"
            );
        }
        assert_eq!(
            received.next(),
            None,
            "the watch of {range:?} after revision {after} has an extra event"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn only_the_exact_changes_pass() {
        let change = |revision: &u64| Change {
            revision: Revision(*revision),
            key: key(0),
            now: None,
            previous: None,
        };
        let passes = |revisions: &[u64], progress| {
            let run = || {
                let ledger = Ledger {
                    revision: Revision(9),
                    changes: [2, 4, 6].iter().map(change).collect(),
                    ..Ledger::default()
                };
                let mut watch = Observed::new(KeyRange::prefix(PREFIX), false, Revision(1));
                watch.on_changes(revisions.iter().map(change).collect(), Revision::ZERO);
                watch.on_progress(Revision(progress));
                ledger.check(&watch);
            };
            catch_unwind(run).is_ok()
        };
        assert!(passes(&[2, 4, 6], 9) && passes(&[2, 4], 5));
        for wrong in [&[2, 6][..], &[2, 4], &[2, 4, 4, 6], &[4, 2, 6], &[2, 4, 6, 7]] {
            assert!(!passes(wrong, 9), "{wrong:?}");
        }
    }
}
