//! The garbage collection rule for versions of a key, shared by flushes and compactions.
//!
//! `bound` is the minimum of the retention floor and the oldest open view, fixed when the job starts. The versions of a
//! user key are handled from newest to oldest:
//! * Versions above the bound are kept.
//! * The newest version at or below the bound is kept if it is a value. A tombstone is dropped, unless an older version
//!   may exist outside the job or the floor retains its tombstones.
//! * All older versions are dropped, because every permitted read finds a newer one first.
//!
//! Sequence numbers are never changed, and versions are never combined.

use lsm_table::internal_key::Kind;

/// The decision for one version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GcDecision {
    Keep,
    /// A newer version at or below the bound hides it from every permitted read.
    Shadowed,
    /// A tombstone with nothing left to hide.
    SpentDelete,
}

/// Decides on the versions of one user key, newest first. Each key needs a new instance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyGc {
    bound: u64,
    /// The sequence number whose tombstones are always kept.
    kept_deletes: Option<u64>,
    /// Set once a version at or below the bound has been seen.
    found: bool,
}

impl KeyGc {
    pub(crate) const fn new(bound: u64) -> Self {
        Self { bound, kept_deletes: None, found: false }
    }

    /// Keeps tombstones with this sequence number even if they hide nothing.
    pub(crate) const fn keeping_deletes_at(self, kept_deletes: Option<u64>) -> Self {
        Self { kept_deletes, ..self }
    }

    pub(crate) const fn bound(self) -> u64 {
        self.bound
    }

    /// Decides on the next older version. `older_elsewhere` returns whether an older version may exist outside the job;
    /// it is called only for tombstones.
    pub(crate) fn next(
        &mut self,
        sequence: u64,
        kind: Kind,
        older_elsewhere: impl FnOnce() -> bool,
    ) -> GcDecision {
        if sequence > self.bound {
            return GcDecision::Keep;
        }
        if self.found {
            return GcDecision::Shadowed;
        }
        self.found = true;
        match kind {
            Kind::Value | Kind::Blob => GcDecision::Keep,
            Kind::Delete if self.kept_deletes == Some(sequence) || older_elsewhere() => {
                GcDecision::Keep
            }
            Kind::Delete => GcDecision::SpentDelete,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Versions = Vec<(u64, Kind)>;

    /// Returns the version that a read at `at` finds. `versions` is sorted newest first.
    fn read(versions: &[(u64, Kind)], at: u64) -> Option<u64> {
        let newest = versions.iter().find(|v| v.0 <= at)?;
        (newest.1 == Kind::Value).then_some(newest.0)
    }

    fn survivors(inputs: &[(u64, Kind)], bound: u64, older_elsewhere: bool) -> Versions {
        let mut key_gc = KeyGc::new(bound);
        inputs
            .iter()
            .copied()
            .filter(|(s, k)| key_gc.next(*s, *k, || older_elsewhere) == GcDecision::Keep)
            .collect()
    }

    fn versions() -> impl Strategy<Value = Versions> {
        proptest::collection::btree_map(1..40_u64, any::<bool>(), 0..12).prop_map(|map| {
            map.into_iter()
                .rev()
                .map(|(s, delete)| (s, if delete { Kind::Delete } else { Kind::Value }))
                .collect()
        })
    }

    proptest! {
        #[test]
        fn gc_preserves_permitted_reads(
            all in versions(), split in 0..13_usize, bound in 0..45_u64,
        ) {
            // The job gets the newer versions; the older ones stay below it.
            let (inputs, below) = all.split_at(split.min(all.len()));
            let kept = survivors(inputs, bound, !below.is_empty());
            let after: Versions = kept.iter().chain(below).copied().collect();
            for at in bound..50 {
                prop_assert_eq!(read(&after, at), read(&all, at), "at {} of {:?}", at, all);
            }
        }

        #[test]
        fn bottommost_gc_keeps_one_version_at_or_below_bound(all in versions(), bound in 0..45_u64) {
            let kept = survivors(&all, bound, false);
            let below: Vec<_> = kept.iter().filter(|v| v.0 <= bound).collect();
            prop_assert!(below.len() <= 1, "{:?}", below);
            prop_assert!(below.iter().all(|v| v.1 == Kind::Value), "a delete stays: {:?}", below);
        }
    }
}
