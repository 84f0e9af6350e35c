//! [`Holds`]: decides when the history that backups hold is worth an alarm, and when it is given up.
//!
//! | | alarm | given up |
//! |---|---|---|
//! | written data that one backup holds | half of `history.backup-hold` | all of it |
//! | share of `quota.size` in use | 80 % | 90 % |
//! | free disk space | 4 times `storage.reserve` | twice |
//!
//! Only a backup that is behind the compaction revision holds anything. For lack of space, a hold is given up only if that frees
//! enough, which the node measures first.

use kv_replica::{Usage, WARN_PERCENT};
use kv_types::{BackupStatus, Growing, Revision};

/// Leaves room to free the history before writes are rejected.
const RELEASE_PERCENT: u64 = 90;

/// The backups, and the limits of one node.
#[derive(Clone, Copy, Debug)]
pub struct Holds<'a> {
    /// The backups on record.
    pub backups: &'a [Growing<BackupStatus>],
    /// `history.backup-hold`.
    pub budget: u64,
    /// The size of the store, and its quota.
    pub usage: Usage,
    /// The free space on the data disk, in bytes.
    pub free: Option<u64>,
    /// `storage.reserve`.
    pub reserve: u64,
}

impl Holds<'_> {
    /// Returns the backups that hold more than `bytes`.
    fn beyond(&self, bytes: u64) -> impl Iterator<Item = &BackupStatus> {
        self.backups.iter().map(|it| &it.0).filter(move |it| it.held_bytes > bytes)
    }

    fn has_less_than(&self, reserves: u64) -> bool {
        self.free.is_some_and(|free| free < self.reserve.saturating_mul(reserves))
    }

    /// Returns whether the quota is full enough to give up holds.
    #[must_use]
    pub const fn lacks_quota(&self) -> bool {
        self.usage.exceeds(RELEASE_PERCENT)
    }

    /// Returns whether the disk is full enough to give up holds.
    #[must_use]
    pub fn lacks_disk(&self) -> bool {
        self.has_less_than(2)
    }

    /// Returns the position up to which holds exceed the budget, and must be given up.
    #[must_use]
    pub fn over_budget(&self) -> Option<Revision> {
        self.beyond(self.budget).map(|it| it.position).max()
    }

    /// Returns the position up to which holds may be given up for lack of space.
    #[must_use]
    pub fn expendable(&self) -> Option<Revision> {
        let is_short = self.lacks_quota() || self.lacks_disk();
        self.beyond(0).map(|it| it.position).max().filter(|_| is_short)
    }

    /// Returns the revision from which backups keep the history, whatever is compacted.
    #[must_use]
    pub fn kept_from(&self) -> Option<Revision> {
        self.backups.iter().filter(|it| it.is_holding).map(|it| it.position).min()
    }

    /// Returns the text of the alarm, if there is cause for one.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        const REMEDY: &str = "run that backup, or remove it with `kvctl backup drop`";
        let is_short = self.usage.exceeds(WARN_PERCENT) || self.has_less_than(4);
        if let Some(BackupStatus { name, position, .. }) =
            self.beyond(if is_short { 0 } else { self.budget / 2 }).next()
        {
            return Some(format!(
                "the backup {name:?} is still at revision {position}, and there is little room left for the history that it needs: {REMEDY}"
            ));
        }
        let BackupStatus { name, position, .. } =
            &self.backups.iter().find(|it| it.has_lost_hold())?.0;
        Some(format!(
            "the history after revision {position} was given up for lack of room, so the backup {name:?} may get a gap: {REMEDY}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assess(held_bytes: u64, used: u64, free: u64) -> (bool, Option<u64>) {
        let backup = |position, held_bytes| {
            Growing(BackupStatus {
                position,
                held_bytes,
                is_holding: true,
                ..BackupStatus::default()
            })
        };
        let backups = &[backup(Revision(7), held_bytes), backup(Revision(9), 0)];
        let (usage, free) = (Usage::new(used, 100), Some(free));
        let holds = Holds { backups, budget: 1_000, usage, free, reserve: 10 };
        (holds.problem().is_some(), holds.over_budget().or(holds.expendable()).map(|it| it.0))
    }

    #[test]
    fn alarm_precedes_release_by_each_measure() {
        let expected = [(false, None), (true, None), (true, Some(7))];
        assert_eq!([500, 1_000, 1_001].map(|held| assess(held, 0, 99)), expected);
        assert_eq!([80, 90, 91].map(|used| assess(1, used, 99)), expected);
        assert_eq!([40, 20, 19].map(|free| assess(1, 0, free)), expected);
        assert_eq!(assess(0, 100, 0), (false, None), "nothing is held");
    }
}
