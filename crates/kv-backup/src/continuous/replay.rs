//! Rebuilds the state at a point of a backup, as a snapshot in a temporary file.
//!
//! The result depends only on the files, never on the clock, so an interrupted restore finds its claim again.

use std::{pin::pin, sync::Arc};

use futures::StreamExt as _;
use kv_client_core::internals::Point;

use super::catalog::{Catalog, checked};
use super::destination::Destination;
use super::overlay::Overlay;
use super::segment::{Link, Segment};
use super::snapshots::SnapshotId;
use super::{system_time, time_text, unix_ms};
use crate::error::BackupError;
use crate::observer::Observer;
use crate::{
    files::blocking,
    snapshot::{Head, Input, SavedAccess, Totals},
};

/// The point to restore.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// The newest revision.
    Latest,
    /// A revision.
    Revision(u64),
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
    const fn includes(self, revision: u64, time_ms: u64) -> bool {
        match self {
            Self::Latest => true,
            Self::Revision(target) => revision <= target,
            Self::Time(target) => time_ms <= target,
        }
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

/// The state at a target.
#[derive(Debug)]
pub struct Rebuilt {
    /// The snapshot file.
    pub snapshot: Input,
    /// Its first line.
    pub head: Head,
    /// Its last line.
    pub totals: Totals,
    /// The time of the last change, or of the snapshot that it is in.
    pub time_ms: u64,
}

/// Rebuilds the state from the newest snapshot before `target`, or from an older one if that is missing or damaged.
pub async fn rebuild(
    from: &Destination,
    catalog: &Catalog,
    target: Target,
) -> Result<Rebuilt, BackupError> {
    let bases =
        catalog.snapshots.keys().rev().filter(|id| target.includes(id.revision, id.time_ms));
    let mut unusable: Option<String> = None;
    for id in bases {
        let problem = match checked(id.download(from).await)? {
            Ok((base, head)) => {
                let mut replay = Replay::new(*id, head, target, Arc::clone(from.observer()));
                replay.run(from, catalog).await?;
                match checked(blocking(move || replay.finish(&base)).await)? {
                    Ok(rebuilt) => return Ok(rebuilt),
                    Err(problem) => problem,
                }
            }
            Err(problem) => problem,
        };
        from.note(&format!("warning: {problem}; looking for an older snapshot"));
        unusable.get_or_insert(problem);
    }
    Err(match (unusable, catalog.snapshots.first_key_value()) {
        (Some(message), _) => BackupError::BadFile { message },
        (None, Some((id, _))) => {
            let time = time_text(id.time_ms);
            target.not_covered(&format!("it starts at revision {}, {time}", id.revision))
        }
        (None, None) => target.not_covered("it has no snapshot"),
    })
}

/// Returns the users and roles as they were when the backup reached the revision of a snapshot, which may be much later.
async fn first_access(
    from: &Destination,
    snapshot: SnapshotId,
) -> Result<Option<SavedAccess>, BackupError> {
    let mut earliest = None;
    let mut segments = pin!(Segment::read_each(from, (1..=snapshot.segment).rev()));
    while let Some((_, segment)) = segments.next().await
        && let Ok(Segment { header, access, .. }) = checked(segment)?
    {
        if access.is_some() {
            earliest = access;
            if header.after < snapshot.revision || header.follows_gap() {
                break;
            }
        }
    }
    Ok(earliest)
}

/// The changes between a snapshot and a target.
struct Replay {
    target: Target,
    base: SnapshotId,
    overlay: Overlay,
    /// The revision and the users that have been reached.
    head: Head,
    /// The time of the last change.
    time_ms: u64,
    /// All changes until this time have been seen.
    until_ms: u64,
    observer: Arc<dyn Observer>,
}

impl Replay {
    fn new(base: SnapshotId, head: Head, target: Target, observer: Arc<dyn Observer>) -> Self {
        let time_ms = base.time_ms;
        Self {
            target,
            base,
            overlay: Overlay::default(),
            head,
            time_ms,
            until_ms: time_ms,
            observer,
        }
    }

    const fn has_reached_target(&self) -> bool {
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

    async fn run(&mut self, from: &Destination, catalog: &Catalog) -> Result<(), BackupError> {
        if matches!(self.target, Target::Revision(revision) if revision == self.base.revision) {
            if let Some(access) = first_access(from, self.base).await? {
                self.head.access = access;
            }
            return Ok(());
        }
        let mut link = Link { revision: self.base.revision, checksum: None };
        let progress = self.observer.progress(Some(catalog.last - self.base.segment));
        self.cover(catalog.idle_until(self.base.segment));
        let numbers = self.base.segment.saturating_add(1)..=catalog.last;
        let mut segments = pin!(Segment::read_each(from, numbers));
        while let Some((number, segment)) = segments.next().await {
            let linked = |it: Segment| it.check_follows(&self.head.cluster_id, link).map(|()| it);
            let segment = match checked(segment.and_then(linked))? {
                Ok(segment) => segment,
                Err(problem) => return self.stop_at_damage(problem),
            };
            self.cover(Some(segment.header.from_ms));
            if segment.header.follows_gap() {
                return self.stop_at_gap(catalog);
            }
            link = segment.link();
            if !self.apply(segment)? {
                return Ok(());
            }
            self.cover(catalog.idle_until(number));
            progress.show(number - self.base.segment, number - self.base.segment, "segments");
        }
        match (&catalog.index, self.target) {
            _ if self.has_reached_target() => Ok(()),
            (Ok(_), Target::Latest) => Ok(()),
            // Without the index, it is unknown whether the newest segments are all there.
            (Err(problem), _) => self.stop_at_damage(problem.clone()),
            (Ok(_), _) => Err(self.target.not_covered(&format!("it ends at {}", self.position()))),
        }
    }

    fn cover(&mut self, until_ms: Option<u64>) {
        self.until_ms = self.until_ms.max(until_ms.unwrap_or_default());
    }

    /// Applies a segment as far as it belongs to the target. Returns whether later segments may belong to it too.
    fn apply(&mut self, mut segment: Segment) -> Result<bool, BackupError> {
        let header = segment.header.clone();
        while let Some(entry) = segment.next()? {
            let time_ms = entry.time_ms.unwrap_or(header.seen_ms);
            if !self.target.includes(entry.revision, time_ms) {
                match self.target {
                    // An imported history may skip revisions.
                    Target::Revision(revision) => self.head.revision = revision,
                    Target::Time(_) if entry.time_ms.is_none() && !self.has_reached_target() => {
                        self.observer.note(&format!(
                            "warning: the next revisions have no recorded times; using the last one known to be \
                             earlier: {}",
                            self.position()
                        ));
                    }
                    Target::Time(_) | Target::Latest => {}
                }
                return Ok(false);
            }
            (self.head.revision, self.time_ms) = (entry.revision, time_ms);
            self.overlay.insert(entry)?;
        }
        if self.target.includes(header.revision, header.seen_ms) {
            self.head.revision = header.revision;
            if let Some(access) = segment.access {
                self.head.access = access;
            }
        }
        self.cover(Some(header.until_ms));
        Ok(match self.target {
            Target::Revision(revision) => {
                self.head.revision = header.revision.min(revision);
                header.revision < revision
            }
            // Only a later change ends the search for a time: `until_ms` may come from another clock than the changes.
            Target::Latest | Target::Time(_) => true,
        })
    }

    fn stop_at_damage(&self, problem: String) -> Result<(), BackupError> {
        if self.has_reached_target() {
            self.observer.note(&format!("warning: {problem}, but it follows the point to restore"));
            return Ok(());
        }
        let (position, revision) = (self.position(), self.head.revision);
        self.observer
            .note(&format!("the backup is intact up to {position}: --to {revision} restores that"));
        Err(BackupError::BadFile { message: format!("{problem}; nothing was changed") })
    }

    fn stop_at_gap(&self, catalog: &Catalog) -> Result<(), BackupError> {
        let is_newest_base = catalog.snapshots.keys().next_back() == Some(&self.base);
        let gap = format!("there is a gap after {}", self.position());
        match self.target {
            _ if self.has_reached_target() => Ok(()),
            Target::Latest if is_newest_base => {
                self.observer.note(&format!("warning: {gap}, and no snapshot follows it"));
                Ok(())
            }
            Target::Latest | Target::Revision(_) | Target::Time(_) => {
                Err(self.target.not_covered(&gap))
            }
        }
    }

    /// Merges the changes with their base. Blocks.
    fn finish(self, base: &Input) -> Result<Rebuilt, BackupError> {
        let Self { overlay, mut head, time_ms, .. } = self;
        head.created = humantime::format_rfc3339_seconds(system_time(time_ms)).to_string();
        let snapshot = Input::temporary(format!("the state at revision {}", head.revision))?;
        let totals = overlay.apply(base, &head, &snapshot)?;
        Ok(Rebuilt { snapshot, head, totals, time_ms })
    }
}
