//! Reads every file of a backup, and finds what can be restored.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use kv_types::{BackupMode, IncarnationId, Revision};

use super::catalog::{Catalog, list_segments};
use super::checked::{Checked, checked};
use super::clocks::SKEW_MAX_MS;
use super::destination::Destination;
use super::index::Index;
use super::missed;
use super::segment::{self, Entry, Link, Segment};
use super::snapshots::SnapshotId;
use crate::error::BackupError;
use crate::snapshot::{Head, SavedAccess};

/// The lag at which a continuous backup counts as stopped, as in the shipped alert.
const LAG_MAX: Duration = Duration::from_secs(5 * 60);
/// The least age at which a backup without a known schedule does.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A period in which every revision and every time can be restored.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    /// The first revision.
    pub first: Revision,
    /// The last revision.
    pub last: Revision,
    /// The earliest time.
    pub from_ms: u64,
    /// The latest time.
    pub until_ms: u64,
    /// The incarnation, if it is known.
    pub incarnation: Option<IncarnationId>,
    /// Whether changes before it are known to be lost, even if it starts another incarnation.
    pub follows_loss: bool,
}

/// The result of a walk through the files, in the order of their segment numbers.
#[derive(Default, Debug)]
pub struct Report {
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// The incarnation of the last segment.
    incarnation: Option<IncarnationId>,
    /// Whether the chain of the last segment follows a loss.
    follows_loss: bool,
    /// The periods that can be restored, in ascending order.
    pub periods: Vec<Period>,
    /// The end of the last period, while the next segment can still extend it.
    link: Option<Link>,
    /// The newest users and roles.
    pub access: SavedAccess,
    /// Each missing or damaged file, with its segment number.
    pub problems: Vec<(u64, String)>,
    /// The first and the last revision of each run of changes without times, which a restore to a time cannot tell apart.
    pub untimed: Vec<(Revision, Revision)>,
    /// Whether the last change had no time.
    is_untimed: bool,
    /// The number of encrypted files of which only the checksum was verified, because no identity fits them.
    pub undecrypted: u64,
    /// Whether any file was decrypted.
    has_decrypted: bool,
    /// The number of intact snapshots.
    pub snapshots: u64,
    /// The number of intact segments.
    pub segments: u64,
    /// The size of all files.
    pub bytes: u64,
    /// The age beyond which the backup has stopped. Only its operator knows that for a job that runs from time to time.
    pub age_max: Option<Duration>,
    /// Whether it ends because a takeover has superseded its node.
    pub has_missed_takeover: bool,
    /// The newest snapshot, and whether it is intact.
    newest: Option<(SnapshotId, bool)>,
}

/// Checks every file of a backup.
///
/// # Errors
/// The destination is unreachable, or holds no backup, or the identities fit none of its files. Damage is not an error, but part of the report.
pub async fn verify(from: &Destination) -> Result<Report, BackupError> {
    let catalog = Catalog::read_existing(from).await?;
    let mut report = Report::default();
    report.walk(from, &catalog).await?;
    if from.keys().has_identities() && report.undecrypted > 0 && !report.has_decrypted {
        return Err(from.keys().lacking(&from.name()));
    }
    // A running writer may have deleted expired files in the meantime.
    if let Ok(index) = checked(Index::read(from).await)?
        && let Some(oldest) = index.snapshots.first()
    {
        report.problems.retain(|(segment, _)| *segment >= oldest.segment);
    }
    report.has_missed_takeover = missed::is_recorded(from, &catalog).await?;
    report.age_max = catalog.index.as_ref().ok().and_then(|index| match index.pace {
        Some((BackupMode::Continuous, interval_ms)) => {
            Some(LAG_MAX + Duration::from_millis(interval_ms))
        }
        Some((BackupMode::Once | BackupMode::Snapshot, _)) => None,
        // No schedule of an earlier release leaves out its whole retention period.
        None => index.retain_ms.map(|it| Duration::from_millis(it).max(DAY)),
    });
    report.problems.extend(catalog.index.err().map(|problem| (catalog.last, problem)));
    Ok(report)
}

impl Report {
    /// Returns whether the newest changes belong to a period, instead of following a gap.
    #[must_use]
    pub const fn covers_newest(&self) -> bool {
        self.link.is_some()
    }

    /// Asks the writer for a new snapshot, if the current state depends on a damaged file. Returns whether it does.
    ///
    /// # Errors
    /// The destination cannot be written.
    pub async fn request_snapshot(&self, to: &Destination) -> Result<bool, BackupError> {
        let is_sound = |(_, is_intact): &(SnapshotId, bool)| *is_intact && self.covers_newest();
        let Some((id, _)) = self.newest.filter(|it| !is_sound(it)) else { return Ok(false) };
        to.create(&id.damage_report(), Bytes::new()).await.map(|_is_first| true)
    }

    async fn walk(&mut self, from: &Destination, catalog: &Catalog) -> Result<(), BackupError> {
        // First, because downloads of segments would time out while they wait for a large snapshot.
        let mut snapshots = BTreeMap::new();
        for (id, bytes) in &catalog.snapshots {
            snapshots.insert(*id, checked(id.verify(from).await)?);
            self.bytes += bytes.unwrap_or_default();
        }
        let first = catalog.snapshots.keys().next().map_or(0, |id| id.segment);
        let (mut listed, packs) = list_segments(from, first).await?;
        listed.retain(|(number, _)| *number <= catalog.last);
        self.bytes += listed.iter().map(|(_, bytes)| bytes).sum::<u64>();

        let progress = from.observer().progress(Some(listed.len() as u64));
        let mut segments =
            pin!(Segment::read_each(from, &packs, listed.iter().map(|(number, _)| *number)));
        let mut expected = first;
        loop {
            let next = segments.next().await;
            let number =
                next.as_ref().map_or(catalog.last.saturating_add(1), |(number, _)| *number);
            // Each snapshot follows its own segment, which may be missing.
            while let Some(snapshot) =
                snapshots.first_entry().filter(|it| it.key().segment < number)
            {
                let (id, head) = snapshot.remove_entry();
                self.add_missing(from, expected, id.segment + 1);
                expected = expected.max(id.segment + 1);
                self.add_snapshot(id, head);
                self.cover(catalog.idle_until(id.segment));
            }
            self.add_missing(from, expected, number);
            let Some((_, segment)) = next else { return Ok(()) };
            if let Err(problem) = checked(segment.and_then(|segment| self.add_segment(segment)))? {
                self.add_problem(number, problem);
            }
            self.cover(catalog.idle_until(number));
            expected = number.saturating_add(1);
            progress.show(self.segments, self.segments, "segments");
        }
    }

    /// Records that the segments from `first` up to, but excluding, `end` are missing.
    fn add_missing(&mut self, from: &Destination, first: u64, end: u64) {
        let name = from.name_of(&segment::path(first));
        let problem = match end.saturating_sub(first) {
            0 => return,
            1 => format!("{name} is missing"),
            _ => format!("{name} to {} are missing", segment::path(end - 1)),
        };
        self.add_problem(end - 1, problem);
    }

    fn add_problem(&mut self, segment: u64, problem: String) {
        // A damaged pack fails in the same way for many segments.
        self.problems.pop_if(|(_, last)| *last == problem);
        self.problems.push((segment, problem));
        self.link = None;
    }

    fn add_snapshot(&mut self, id: SnapshotId, head: Checked<Option<Head>>) {
        self.newest = Some((id, head.is_ok()));
        let head = match head {
            Ok(head) => head,
            // The segments may still cover its period.
            Err(problem) => return self.problems.push((id.segment, problem)),
        };
        self.snapshots += 1;
        self.undecrypted += u64::from(head.is_none());
        if self.link.is_none() {
            let SnapshotId { revision, time_ms, .. } = id;
            self.periods.push(Period {
                first: revision,
                last: revision,
                from_ms: time_ms,
                until_ms: time_ms,
                incarnation: self.incarnation,
                follows_loss: self.follows_loss,
            });
            self.link = Some(Link { revision, checksum: None });
            if let Some(head) = head {
                (self.cluster_id, self.access) = (head.cluster_id, head.access);
            }
        } else if let Some(period) = self.periods.last_mut()
            && period.until_ms.saturating_sub(id.time_ms) > SKEW_MAX_MS
        {
            // The writer took this snapshot because a clock that was ahead had been corrected.
            (period.from_ms, period.until_ms) = (period.from_ms.min(id.time_ms), id.time_ms);
        }
    }

    fn add_segment(&mut self, mut segment: Segment) -> Result<(), BackupError> {
        let is_readable = !segment.is_locked();
        self.has_decrypted |= is_readable && segment.header.encryption.is_some();
        self.follows_loss = segment.header.last_loss == Some(segment.header.since);
        self.undecrypted += u64::from(!is_readable);
        // An encrypted snapshot does not tell.
        if self.cluster_id.is_empty() || segment.header.follows_gap() {
            self.cluster_id.clone_from(&segment.header.cluster_id);
        }
        self.incarnation = segment.header.incarnation;
        if let Some(link) = self.link {
            segment.check_follows(&self.cluster_id, link)?;
        }
        while is_readable && let Some(Entry { revision, time_ms, .. }) = segment.next()? {
            // The changes before a period cannot be replayed anyway.
            let is_untimed = time_ms.is_none() && self.link.is_some();
            match self.untimed.last_mut() {
                Some((_, last)) if is_untimed && self.is_untimed => *last = revision,
                _ if is_untimed => self.untimed.push((revision, revision)),
                _ => {}
            }
            self.is_untimed = is_untimed;
        }
        self.segments += 1;
        self.cover(Some(segment.header.from_ms));
        self.link = self.link.filter(|_| !segment.header.follows_gap()).map(|_| segment.link());
        self.cover(Some(segment.header.until_ms));
        if let (Some(_), Some(access)) = (self.link, segment.access) {
            self.access = access;
        }
        Ok(())
    }

    /// Extends the last period, unless it has ended.
    fn cover(&mut self, until_ms: Option<u64>) {
        if let (Some(link), Some(period)) = (self.link, self.periods.last_mut()) {
            period.last = link.revision;
            period.until_ms = period.until_ms.max(until_ms.unwrap_or_default());
        }
    }
}
