//! The metadata of a cluster's backups, and of its incarnation.

use std::{fmt, ops::Range, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Growing, RangeRequest, Revision, WatchRequest};

/// The maximum number of backups that a cluster keeps on record.
pub const BACKUPS_MAX: usize = 32;
/// The maximum length of a backup's name, and of its failure, in bytes.
pub const BACKUP_TEXT_BYTES_MAX: usize = 512;
/// The number of revisions that a lost cluster is assumed to have written beyond its backup, unless a clock can tell.
pub const REVISION_MARGIN: u64 = 10_000_000_000;

/// The years 2026 to 2199, in microseconds since the Unix epoch. JSON represents all these numbers exactly.
const PLAUSIBLE_US: Range<u64> = 1_767_225_600_000_000..7_258_118_400_000_000;

/// The argument of [`AdminRequest::Backup`](crate::AdminRequest::Backup).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupRequest {
    /// Returns the [`Backups`].
    List,
    /// Changes them, through the log.
    Change(BackupChange),
    /// Like a watch that does not wait, but also reads compacted history that a backup holds.
    Changes(WatchRequest),
    /// Like a range, but also reads compacted history that a backup holds.
    Range(RangeRequest),
}

/// A change to the [`Backups`]. Repeating one does no harm.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupChange {
    /// Adds or updates a backup. It is refused if the backup belongs to another user, or if there are too many.
    Report(Growing<BackupReport>),
    /// Removes a backup with its hold. It is refused if the backup belongs to another user.
    Drop {
        /// The name of the backup.
        name: String,
    },
    /// Gives up holds. Their backups stay on record.
    Release {
        /// The highest position that is affected.
        upto: Revision,
    },
    /// Starts an incarnation. A restore is refused if the store has keys, or has reached `revision`.
    Begin {
        /// The new incarnation.
        incarnation: Incarnation,
        /// Its first revision. Everything before it counts as compacted. An import keeps its revisions, and ignores this.
        revision: Revision,
    },
}

/// How a backup runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum BackupMode {
    /// A process follows the changes.
    #[default]
    Continuous,
    /// A job catches up from time to time.
    Once,
    /// A single snapshot is being saved. Its record expires unless it is renewed.
    Snapshot,
}

impl BackupMode {
    /// Returns the name for metrics and listings.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Continuous => "continuous",
            Self::Once => "once",
            Self::Snapshot => "snapshot",
        }
    }
}

/// What a backup's writer tells the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BackupReport {
    /// The destination.
    pub name: String,
    /// Identifies a destination that several machines know under different names; 0 if it could not be read.
    pub id: u64,
    /// How it runs.
    pub mode: BackupMode,
    /// The oldest revision that it still needs; 0 leaves the position unchanged.
    pub position: Revision,
    /// The time of the latest state that it can restore, in milliseconds since the Unix epoch; 0 leaves that unchanged.
    pub until_ms: u64,
    /// A number that rises with each gap; 0 if it is not known.
    pub chain: u64,
    /// The reason why it is failing; empty if it is not.
    pub failure: String,
}

/// The state of one backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The destination.
    pub name: String,
    /// How it runs.
    pub mode: BackupMode,
    /// The oldest revision that it needs; 0 if it has never said.
    pub position: Revision,
    /// Whether the history from `position` on is kept, even if it is compacted.
    pub is_holding: bool,
    /// An estimate of the data that was written between `position` and the compaction revision; 0 if that is not later.
    pub held_bytes: u64,
    /// The time of the latest state that it can restore, in milliseconds since the Unix epoch; 0 if there is none.
    pub until_ms: u64,
    /// The time of its first report, in the same unit.
    pub since_ms: u64,
    /// The number of gaps since then.
    pub gaps: u64,
    /// The reason why it is failing; empty if it is not.
    pub failure: String,
}

impl BackupStatus {
    /// Returns how long the changes have gone unsaved at the time `now_ms`.
    #[must_use]
    pub const fn lag(&self, now_ms: u64) -> Duration {
        let from_ms = if self.until_ms > 0 { self.until_ms } else { self.since_ms };
        Duration::from_millis(now_ms.saturating_sub(from_ms))
    }

    /// Returns whether the cluster has given up the history that this backup needs.
    #[must_use]
    pub fn has_lost_hold(&self) -> bool {
        self.position > Revision::ZERO && !self.is_holding
    }
}

/// The response to [`BackupRequest::List`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Backups {
    /// The current incarnation, unless the cluster is still in its first.
    pub incarnation: Option<Incarnation>,
    /// The backups, sorted by name.
    pub list: Vec<Growing<BackupStatus>>,
}

impl Backups {
    /// Returns the id of the current incarnation.
    #[must_use]
    pub fn incarnation_id(&self) -> IncarnationId {
        self.incarnation.map(|it| it.id).unwrap_or_default()
    }
}

/// Identifies an incarnation. The first one of every cluster has the id 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IncarnationId(pub u64);

impl fmt::Display for IncarnationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for IncarnationId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
        id.map(Self).ok_or("the id of an incarnation has 16 hexadecimal digits")
    }
}

/// The life of a cluster from a restore, a recovery or an import until the next one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Incarnation {
    /// Its random id.
    pub id: IncarnationId,
    /// What started it.
    pub origin: IncarnationOrigin,
    /// The incarnation whose data it started with.
    pub parent: IncarnationId,
    /// The revision of that data; 0 for an import.
    pub parent_revision: Revision,
    /// Its lease ids and auth revisions count from this number, which is above those of earlier incarnations.
    pub base: u64,
}

impl Incarnation {
    /// Returns a [`base`](Self::base) above all that earlier incarnations have used, of which `reached` is known. `now` is the
    /// time since the Unix epoch.
    ///
    /// Two restores of one backup know nothing of each other, so only a clock can order them. No cluster logs a million
    /// entries a second, and so none overtakes the time in microseconds. If the clock is evidently wrong, a random number
    /// keeps them apart instead.
    #[must_use]
    pub fn base_after(reached: u64, now: Duration, random: u64) -> u64 {
        match u64::try_from(now.as_micros()) {
            Ok(now_us) if PLAUSIBLE_US.contains(&now_us) && now_us > reached => now_us,
            Ok(_) | Err(_) => reached.saturating_add(REVISION_MARGIN + random % REVISION_MARGIN),
        }
    }
}

/// The event that starts an [`Incarnation`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IncarnationOrigin {
    /// A restore of a snapshot or a backup into an empty cluster.
    Restore,
    /// A new cluster from the data of one node.
    Recovery,
    /// An import from etcd.
    Import,
    /// The creation of the cluster. It gets its id from the first report of a backup.
    Bootstrap,
}

impl IncarnationOrigin {
    /// Returns the name for listings.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Recovery => "recovery",
            Self::Import => "import",
            Self::Bootstrap => "bootstrap",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_follows_only_a_plausible_clock() {
        let now_us = PLAUSIBLE_US.start + 5;
        let base =
            |reached, now_us| Incarnation::base_after(reached, Duration::from_micros(now_us), 7);
        assert_eq!([base(812, now_us), base(now_us - 1, now_us)], [now_us; 2]);
        for (reached, wrong_us) in [(812, 60_000_000), (812, u64::MAX), (now_us, now_us)] {
            assert_eq!(base(reached, wrong_us), reached + REVISION_MARGIN + 7);
        }
    }
}
