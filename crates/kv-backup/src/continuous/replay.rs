//! [`Replay`]: follows the changes from a snapshot to a revision or a time.
//!
//! A time selects the last revision that is dated no later. That need not be the one before the first later revision, which a
//! wrong clock may have dated.

use std::pin::pin;

use futures::StreamExt as _;
use kv_client::Revision;
use kv_client::tools::Point;

use super::catalog::Catalog;
use super::checked::checked;
use super::clocks::SKEW_MAX_MS;
use super::destination::Destination;
use super::segment::{Entry, Header, Link, Segment};
use super::snapshots::SnapshotId;
use super::{time_text, unix_ms};
use crate::Warning;
use crate::error::BackupError;
use crate::snapshot::{Head, SavedAccess};

/// The point to restore.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// The newest revision.
    Latest,
    /// A revision.
    Revision(Revision),
    /// The last revision at or before a time.
    Time(u64),
}

impl From<Option<Point>> for Target {
    fn from(point: Option<Point>) -> Self {
        match point {
            None => Self::Latest,
            Some(Point::Revision(revision)) => Self::Revision(revision),
            Some(Point::Time(time)) => Self::Time(unix_ms(time)),
        }
    }
}

impl Target {
    /// Returns whether something that had happened by this revision and time belongs to the state at the target.
    fn includes(self, revision: Revision, time_ms: u64) -> bool {
        match self {
            Self::Latest => true,
            Self::Revision(target) => revision <= target,
            Self::Time(target) => time_ms <= target,
        }
    }

    /// Returns the snapshots from which a replay can reach the target, the newest first.
    pub(super) fn bases(self, catalog: &Catalog) -> impl Iterator<Item = SnapshotId> {
        let snapshots = catalog.expired.iter().chain(catalog.snapshots.keys()).rev().copied();
        snapshots.filter(move |id| self.includes(id.revision, id.time_ms))
    }

    /// Returns the error for a target that has no base.
    pub(super) fn too_old(self, catalog: &Catalog) -> BackupError {
        let Some(first) = catalog.snapshots.keys().next() else {
            return self.not_covered("it has no snapshot");
        };
        let time = time_text(first.time_ms);
        self.not_covered(&format!("it starts at revision {}, {time}", first.revision))
    }

    fn not_covered(self, reason: &str) -> BackupError {
        let target = match self {
            Self::Latest => "its latest revision".to_owned(),
            Self::Revision(revision) => format!("revision {revision}"),
            Self::Time(time_ms) => time_text(time_ms),
        };
        BackupError::refused(
            format!("the backup does not cover {target}: {reason}; nothing was changed"),
            "`kvctl backup verify` lists the revisions and times that it covers",
        )
    }
}

/// The changes between a snapshot and a target.
pub(super) struct Replay<'a> {
    from: &'a Destination,
    catalog: &'a Catalog,
    target: Target,
    base: SnapshotId,
    /// The revision and the users that have been reached.
    pub(super) head: Head,
    /// The time of the last change.
    pub(super) time_ms: u64,
    /// All changes until this time have been seen.
    until_ms: u64,
    /// The revisions up to this one precede the target, whatever their times.
    included: Revision,
    /// The changes of users that were seen after the target, each with the segment that reports it.
    later_access: Vec<(SavedAccess, Header)>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(
        from: &'a Destination,
        catalog: &'a Catalog,
        base: SnapshotId,
        head: Head,
        target: Target,
    ) -> Self {
        let (time_ms, until_ms, later_access) = (base.time_ms, base.time_ms, Vec::new());
        Self {
            from,
            catalog,
            target,
            base,
            head,
            time_ms,
            until_ms,
            included: Revision::ZERO,
            later_access,
        }
    }

    fn has_reached_target(&self) -> bool {
        match self.target {
            Target::Latest => false,
            Target::Revision(revision) => self.head.revision >= revision,
            Target::Time(time_ms) => self.until_ms >= time_ms,
        }
    }

    /// Describes how far the replay has come.
    fn position(&self) -> String {
        format!("revision {}, {}", self.head.revision, time_text(self.until_ms))
    }

    /// Calls `each` with every change up to the target, in order.
    pub(super) async fn run<E: From<BackupError>>(
        &mut self,
        mut each: impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        let Self { from, catalog, base, .. } = *self;
        let mut link = Link { revision: base.revision, checksum: None };
        let progress = from.observer().progress(Some(catalog.last - base.segment));
        self.cover(catalog.idle_until(base.segment));
        let numbers = base.segment.saturating_add(1)..=catalog.last;
        let mut segments = pin!(Segment::read_each(from, &catalog.packs, numbers));
        while let Some((number, segment)) = segments.next().await {
            // Without the snapshot's first line, the first segment names the cluster.
            if let (Ok(segment), true) = (&segment, self.head.cluster_id.is_empty()) {
                self.head.cluster_id.clone_from(&segment.header.cluster_id);
            }
            let linked = |it: Segment| it.check_follows(&self.head.cluster_id, link).map(|()| it);
            let segment = match checked(segment.and_then(linked))? {
                Ok(segment) => segment,
                Err(problem) => return Ok(self.stop_at_damage(problem)?),
            };
            self.cover(Some(segment.header.from_ms));
            if segment.header.follows_gap() {
                return Ok(self.stop_at_gap()?);
            }
            link = segment.link();
            if !self.apply(segment, &mut each).await? {
                return Ok(());
            }
            self.cover(catalog.idle_until(number));
            progress.show(number - base.segment, number - base.segment, "segments");
        }
        Ok(match (&catalog.index, self.target) {
            _ if self.has_reached_target() => Ok(()),
            (Ok(_), Target::Latest) => Ok(()),
            // Without the index, it is unknown whether the newest segments are all there.
            (Err(problem), _) => self.stop_at_damage(problem.clone()),
            (Ok(_), _) => Err(self.target.not_covered(&format!("it ends at {}", self.position()))),
        }?)
    }

    fn cover(&mut self, until_ms: Option<u64>) {
        self.until_ms = self.until_ms.max(until_ms.unwrap_or_default());
    }

    /// Applies a segment as far as it belongs to the target. Returns whether later segments may belong to it too.
    async fn apply<E: From<BackupError>>(
        &mut self,
        mut segment: Segment,
        each: &mut impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<bool, E> {
        let header = segment.header.clone();
        if header.has_later_access && !matches!(self.target, Target::Latest) {
            segment.access = None;
        }
        while let Some(entry) = segment.next()? {
            let time_ms = entry.time_ms.unwrap_or(header.seen_ms);
            if entry.revision > self.included && !self.target.includes(entry.revision, time_ms) {
                self.look_ahead(header.number).await?;
                if entry.revision > self.included {
                    self.stop_before(&entry, &header);
                    return Ok(false);
                }
                self.from.warn(Warning::BackupClocks, &format!(
                    "a wrong clock has dated revision {} {}; it precedes revision {}, and so is included",
                    entry.revision, time_text(time_ms), self.included
                ));
            }
            // These were seen before this change, so their times were wrong.
            if let Some((access, _header)) = std::mem::take(&mut self.later_access).pop() {
                self.head.access = access;
            }
            (self.head.revision, self.time_ms) = (entry.revision, time_ms);
            each(entry)?;
        }
        if self.target.includes(header.revision, header.seen_ms) {
            self.head.revision = header.revision;
            let earlier = std::mem::take(&mut self.later_access).pop().map(|(access, _)| access);
            if let Some(access) = segment.access.or(earlier) {
                self.head.access = access;
            }
        } else {
            self.later_access.extend(segment.access.map(|access| (access, header.clone())));
        }
        self.cover(Some(header.until_ms));
        Ok(match self.target {
            Target::Revision(revision) => {
                self.head.revision = header.revision.min(revision);
                if header.revision == revision {
                    self.look_ahead(header.number).await?;
                }
                header.revision < revision
            }
            // Only a later change ends the search for a time: `until_ms` may come from another clock than the changes.
            Target::Latest | Target::Time(_) => true,
        })
    }

    /// Reads on from the segment in which the target seems to lie. Finds the last revision that is dated before the target, or
    /// else the users that were seen in the same round.
    async fn look_ahead(&mut self, number: u64) -> Result<(), BackupError> {
        let mut segments =
            pin!(Segment::read_each(self.from, &self.catalog.packs, number..=self.catalog.last));
        let (mut first, mut access) = (None::<Header>, None);
        let target_ms = if let Target::Time(time_ms) = self.target { Some(time_ms) } else { None };
        while let Some((_, segment)) = segments.next().await
            && let Ok(mut segment) = checked(segment)?
        {
            let header = segment.header.clone();
            let first = first.get_or_insert_with(|| header.clone());
            // A backlog fills several segments, and the users belong to the last.
            let is_same_round = header.seen_ms == first.seen_ms;
            let target_ms = target_ms.filter(|it| header.number == number || header.from_ms < *it);
            if header.follows_gap() || !is_same_round && target_ms.is_none() {
                break;
            }
            if is_same_round && let Some(seen) = segment.access.take() {
                access = Some((seen, first.clone()));
            }
            while target_ms.is_some()
                && let Some(entry) = segment.next()?
            {
                if entry.time_ms.is_some() && entry.time_ms <= target_ms {
                    self.included = self.included.max(entry.revision);
                }
            }
        }
        if self.included <= self.head.revision {
            self.later_access.extend(access);
        }
        Ok(())
    }

    /// Returns whether a snapshot that includes a revision is dated well before it.
    fn was_corrected(&self, revision: Revision, time_ms: u64) -> bool {
        let mut later = self.catalog.snapshots.keys().filter(|id| id.revision >= revision);
        later.any(|id| time_ms.saturating_sub(id.time_ms) > SKEW_MAX_MS)
    }

    /// Ends the replay at the first change after the target.
    fn stop_before(&mut self, next: &Entry, header: &Header) {
        match (self.target, next.time_ms) {
            // An imported history may skip revisions.
            (Target::Revision(revision), _) => self.head.revision = revision,
            (Target::Time(_), Some(time_ms)) if self.was_corrected(next.revision, time_ms) => {
                self.from.warn(Warning::BackupClocks, &format!(
                    "revision {} is left out because it is dated {}, but the clocks were set back afterwards; to be sure, \
                     select a revision",
                    next.revision, time_text(time_ms)
                ));
            }
            (Target::Time(_), _) if self.has_reached_target() => {}
            (Target::Time(_), None) => self.from.warn(Warning::BackupClocks, &format!(
                "the next revisions have no recorded times; using the last one known to be earlier: {}",
                self.position()
            )),
            (Target::Time(_), Some(time_ms)) if time_ms.saturating_sub(header.until_ms) > SKEW_MAX_MS => {
                self.from.warn(Warning::BackupClocks, &format!(
                    "revision {} is left out because it is dated {}, but another clock showed {} after it was written; \
                     to be sure, select a revision",
                    next.revision, time_text(time_ms), time_text(header.until_ms)
                ));
            }
            (Target::Time(_) | Target::Latest, _) => {}
        }
    }

    /// Warns if the users may have changed before the target, although that was seen only after it.
    pub(super) fn warn_about_access(&self) {
        let Some((access, header)) = self.later_access.first() else { return };
        let may_precede = match self.target {
            Target::Revision(revision) => header.after < revision,
            Target::Time(time_ms) => header.from_ms < time_ms,
            Target::Latest => false,
        };
        if may_precede && *access != self.head.access {
            let [from, until] = [header.from_ms, header.seen_ms].map(time_text);
            self.from.warn(Warning::UncertainAccess, &format!(
                "users, roles or limits changed between {from} and {until}, perhaps before the point to restore; this state \
                 may lack what was added then"
            ));
        }
    }

    fn stop_at_damage(&self, problem: String) -> Result<(), BackupError> {
        if self.has_reached_target() {
            self.from.warn(
                Warning::BackupDamage,
                &format!("{problem}, but it follows the point to restore"),
            );
            return Ok(());
        }
        let (position, revision) = (self.position(), self.head.revision);
        self.from
            .note(&format!("the backup is intact up to {position}: --to {revision} restores that"));
        Err(BackupError::BadFile { message: format!("{problem}; nothing was changed") })
    }

    fn stop_at_gap(&self) -> Result<(), BackupError> {
        let is_newest_base = self.catalog.snapshots.keys().next_back() == Some(&self.base);
        let gap = format!("there is a gap after {}", self.position());
        match self.target {
            _ if self.has_reached_target() => Ok(()),
            Target::Latest if is_newest_base => {
                self.stop_at_damage(format!("{gap}, and no snapshot follows it"))
            }
            Target::Latest | Target::Revision(_) | Target::Time(_) => {
                Err(self.target.not_covered(&gap))
            }
        }
    }
}
