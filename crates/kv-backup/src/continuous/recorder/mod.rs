//! [`Recorder`]: appends to a backup, from where its files end until something fails.
//!
//! Each round observes the cluster's revision and users, and writes segments up to that revision. A snapshot starts from such an
//! observation, and is uploaded in the background while the rounds continue.
//!
//! The destination is the only state. A segment is created only if its number is free, so competing processes cannot fork the
//! chain: the loser stops with [`Stop::Superseded`].

mod checks;
mod handover;
mod resume;
mod upkeep;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kv_client::{Client, tools::bytes_text};
use kv_types::{BackupReport, IncarnationId, Revision};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, timeout};

use self::handover::Handover;
pub(super) use self::handover::recovered_incarnation;
use self::upkeep::{Merging, Task, Upkeep};
use super::ages::{Ages, read_cluster_time};
use super::clocks::{Clocks, SKEW_MAX_MS};
use super::destination::Destination;
use super::feed::Feed;
use super::segment::{self, Changes, Fingerprint, Header};
use super::snapshots::SnapshotId;
use super::{millis, time_text};
use crate::Warning;
use crate::error::BackupError;
use crate::slot::Slot;
use crate::snapshot::{SavedAccess, Source, check_not_restoring};

/// How often the index is rewritten while the store is idle, and the destination is checked for outside changes.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(5);
/// How often users are exported from idle nodes that are too old to tell whether they have changed. Each export is audited.
const EXPORT_EVERY: Duration = Duration::from_secs(60);
/// The time for which the cluster time may be unknown before that is reported.
const CLUSTER_TIME_PATIENCE: Duration = Duration::from_secs(60);
/// A snapshot is taken early once the later segments exceed this size and twice its own, which bounds the time of a restore.
const REPLAY_BYTES: u64 = 256 << 20;

/// The settings of a backup's writer.
#[derive(Clone, Copy, Debug)]
pub struct RecordOptions {
    /// How far back restores must remain possible. `None` keeps the period that the destination has on record.
    pub retain: Option<Duration>,
    /// The longest time between snapshots.
    pub snapshot_every: Duration,
    /// How often new changes are written.
    pub interval: Duration,
    /// How long a request is retried.
    pub timeout: Duration,
    /// The incarnation into which the backup of an earlier one may continue.
    pub incarnation: Option<IncarnationId>,
    /// Whether to leave out users, roles and limits.
    pub skips_users: bool,
}

/// The reason why a recorder cannot continue.
#[derive(Debug)]
pub(super) enum Stop {
    /// Another process is writing to the destination.
    Superseded,
    /// The destination must not be written to.
    Refused(BackupError),
    Failed(BackupError),
    /// The destination has failed, and old files have expired since, which may have made room.
    Pruned,
}

impl Stop {
    /// Classifies a failure of the destination. A refusal, such as of a newer format, is final.
    fn unless_transient(failure: BackupError) -> Self {
        let is_refusal = matches!(failure, BackupError::Write(_));
        if is_refusal { Self::Refused(failure) } else { Self::Failed(failure) }
    }
}

impl From<BackupError> for Stop {
    fn from(failure: BackupError) -> Self {
        Self::Failed(failure)
    }
}

/// The state of the cluster at the start of a round.
struct Observation {
    revision: Revision,
    /// The users and roles, or `Unknown` if they have not changed.
    access: SavedAccess,
    /// The time before the requests, and the time after them.
    until_ms: u64,
    seen_ms: u64,
}

/// A point in time after which something is due; initially, it is.
#[derive(Clone, Copy, Default, Debug)]
struct Timer(Option<Instant>);

impl Timer {
    fn after(delay: Duration) -> Self {
        Self(Some(Instant::now() + delay))
    }

    fn is_due(self) -> bool {
        self.0.is_none_or(|due| Instant::now() >= due)
    }
}

pub(super) struct Recorder<'a> {
    kv: &'a Client,
    destination: &'a Destination,
    options: &'a RecordOptions,
    slot: &'a Slot,
    /// Identifies the destination to the cluster; 0 before the first round.
    identity: u64,
    /// The incarnation into which the backup is about to continue.
    handover: Option<Handover>,
    /// Whether the next chain starts without a loss of changes.
    is_seamless: bool,
    /// The position that was last reported.
    reported: Revision,
    is_refused: bool,
    /// The background tasks whose latest attempt has failed, and why.
    failures: BTreeMap<Task, String>,
    /// The task that `upkeep` is running.
    upkeep_task: Task,
    /// The time from which a failure to read the cluster time counts as lasting.
    cluster_time_overdue: Timer,
    /// Whether the cluster has a record of this path under another host name.
    may_have_moved: bool,
    /// The revision of the snapshot that is being read.
    snapshot_hold: Weak<Revision>,
    merging: Merging,
    /// Changes if the cluster is recreated.
    cluster_number: u64,
    /// The reading at the start of the current round.
    clocks: Clocks,
    /// The newest segment, except that `until_ms` advances while the store is idle.
    tail: Header,
    checksum: u64,
    /// Whether the next segment can continue `tail`.
    is_linked: bool,
    /// Whether both clocks have jumped back since the newest snapshot. A replay would end at the changes that they misdated.
    is_misdated: bool,
    /// The users and roles that were last written, and the cluster's digest of them.
    access: SavedAccess,
    access_digest: Option<u64>,
    /// The snapshots that have not expired, with the sizes of those that exist.
    snapshots: BTreeMap<SnapshotId, Option<u64>>,
    ages: Ages,
    /// The size of the segments after the newest snapshot.
    replay_bytes: u64,
    /// The retention period. While it is unknown, nothing is deleted.
    retain_ms: Option<u64>,
    /// The latest snapshot that retention has found intact.
    verified: Option<SnapshotId>,
    /// The files before this snapshot are deleted, or being deleted.
    deleted_before: Option<SnapshotId>,
    uploading: JoinSet<Result<(SnapshotId, u64), BackupError>>,
    upkeep: JoinSet<Result<Upkeep, BackupError>>,
    next_check: Timer,
    next_file_check: Timer,
    next_index: Timer,
    next_export: Timer,
    next_report: Timer,
    next_position: Timer,
    next_upload: Timer,
    next_upkeep: Timer,
}

impl<'a> Recorder<'a> {
    const fn feed(&self) -> Feed<'a> {
        Feed { kv: self.kv, timeout: self.options.timeout }
    }

    /// Returns the newest revision in the backup, and the time until which it is current.
    pub(super) const fn position(&self) -> (Revision, u64) {
        (self.tail.revision, self.tail.until_ms)
    }

    /// Returns the snapshot from which the newest segment can be restored, and its size.
    fn base(&self) -> Option<(SnapshotId, u64)> {
        let (id, bytes) = self.snapshots.last_key_value()?;
        (self.is_linked && id.segment >= self.tail.since).then_some((*id, (*bytes)?))
    }

    fn needs_snapshot(&self) -> bool {
        let is_due = self.base().is_none_or(|(id, bytes)| {
            // A wrong clock on one of the nodes must not cause a snapshot whenever that node is asked.
            let now_ms = match self.clocks.disagreement() {
                Some(_) => self.clocks.earlier_ms(),
                None => self.clocks.latest_ms(),
            };
            self.ages.for_scheduling(id, now_ms) >= millis(self.options.snapshot_every)
                // It was dated by a clock that has been corrected since.
                || id.time_ms.saturating_sub(self.snapshot_time_ms()) > SKEW_MAX_MS
                || self.is_misdated
                // The current key alone must suffice for a restore.
                || self.tail.encryption.is_some_and(|it| id.segment < it.since)
                || self.replay_bytes > REPLAY_BYTES.max(2 * bytes)
        });
        is_due && self.uploading.is_empty() && self.next_upload.is_due()
    }

    /// Saves the changes up to now, and starts whatever else is due.
    pub(super) async fn round(&mut self) -> Result<(), Stop> {
        if self.identity == 0 {
            let identity = self.destination.identify(self.tail.backup_id).await;
            let identity = identity.map_err(Stop::unless_transient)?;
            // A report under the id of an earlier release moves that record to the present name.
            let former = self.destination.former_identities(self.tail.backup_id);
            for id in former.filter(|_| self.may_have_moved) {
                self.slot.report(BackupReport { id, ..BackupReport::default() }).await;
            }
            self.identity = identity;
            // The report also brings the cluster time up to date.
            self.report_position(self.needed()).await;
        }
        self.collect_background_work();
        self.read_clocks().await;
        self.hand_over().await?;
        self.check_files().await?;
        if self.needs_snapshot() {
            self.start_snapshot().await?;
        } else {
            self.catch_up().await?;
        }
        self.publish().await
    }

    /// Saves the changes up to now before the process exits.
    pub(super) async fn last_round(&mut self) -> Result<(), Stop> {
        self.collect_background_work();
        self.next_export = Timer::default();
        self.read_clocks().await;
        self.catch_up().await?;
        self.write_index().await?;
        self.report().await;
        if self.base().is_some() {
            return Ok(());
        }
        Err(Stop::Refused(BackupError::refused(
            format!(
                "stopped before a snapshot was complete: revision {} cannot be restored",
                self.tail.revision
            ),
            "run the command again, until it reports that it has saved a snapshot",
        )))
    }

    /// Saves the changes up to now, with a snapshot if one is needed, and waits for all background work.
    pub(super) async fn complete(&mut self) -> Result<(), Stop> {
        loop {
            self.round().await?;
            if let Some(uploaded) = self.uploading.join_next().await {
                self.add_snapshot(flatten(uploaded)?);
            }
            if self.base().is_some() {
                break;
            }
        }
        // The upload took time, which counts for retention.
        self.read_clocks().await;
        loop {
            self.publish().await?;
            let Some(step) = self.upkeep.join_next().await else { break };
            self.record_upkeep(flatten(step)?);
        }
        self.report().await;
        Ok(())
    }

    async fn read_clocks(&mut self) {
        let before = std::mem::replace(&mut self.clocks, Clocks::read(self.kv).await);
        self.ages.track(self.snapshots.keys().copied(), self.tail.until_ms);
        let read = timeout(HEARTBEAT, read_cluster_time(self.kv)).await;
        match read.map_err(|it| it.to_string()).and_then(|it| it.map_err(|it| it.to_string())) {
            Ok(cluster_time_ms) => {
                self.ages.advance(cluster_time_ms);
                self.cluster_time_overdue = Timer::after(CLUSTER_TIME_PATIENCE);
                self.succeeded(Task::Ageing);
            }
            Err(error) if self.cluster_time_overdue.is_due() => {
                self.cluster_time_overdue = Timer::after(CLUSTER_TIME_PATIENCE);
                self.failed(Task::Ageing, &error);
            }
            // The snapshots only age later.
            Err(_passing) => {}
        }
        if before.disagreement().is_none() {
            self.warn_about_clocks();
        }
        if self.tail.until_ms.saturating_sub(self.clocks.latest_ms()) > SKEW_MAX_MS {
            self.destination.warn(
                Warning::BackupClocks,
                &format!(
                    "the clocks have jumped back from {}; taking a new snapshot",
                    time_text(self.tail.until_ms)
                ),
            );
            (self.tail.until_ms, self.is_misdated) = (self.clocks.earlier_ms(), true);
        }
    }

    fn warn_about_clocks(&self) {
        if let Some((own_ms, cluster_ms)) = self.clocks.disagreement() {
            let [own, cluster] = [own_ms, cluster_ms].map(time_text);
            self.destination.warn(Warning::BackupClocks, &format!(
                "this machine's clock shows {own}, but the cluster's shows {cluster}; until they agree, recent times \
                 may not be restorable"
            ));
        }
    }

    /// Returns the time of the latest write in the backup.
    fn written_ms(&self) -> Option<u64> {
        self.tail.fingerprint?.time_ms
    }

    /// Returns the time that a snapshot would get now. The leader's clock may be ahead of both that were read.
    fn snapshot_time_ms(&self) -> u64 {
        self.clocks.latest_ms().max(self.written_ms().unwrap_or_default())
    }

    /// Dates what this round has just read.
    fn observation(&self, revision: Revision, access: SavedAccess) -> Observation {
        let (until_ms, seen_ms) = (self.clocks.earlier_ms(), self.clocks.latest_ms());
        Observation { revision, access, until_ms, seen_ms }
    }

    async fn start_snapshot(&mut self) -> Result<(), Stop> {
        if !self.is_linked {
            // Nothing is held yet.
            self.report_position(self.kv.revision().await.map_err(BackupError::Read)?).await;
        }
        let source = Source::open(self.kv, self.options.skips_users).await?;
        let (revision, access) = (source.head.revision, source.head.access.clone());
        let hold = Arc::new(revision);
        self.snapshot_hold = Arc::downgrade(&hold);
        self.save(self.observation(revision, access)).await?;
        // After a correction, the dates of the latest changes are in the future, although those have happened.
        let time_ms = match self.is_misdated {
            true => self.clocks.latest_ms(),
            false => self.tail.seen_ms.max(self.written_ms().unwrap_or_default()),
        };
        let id = SnapshotId { segment: self.tail.number, revision, time_ms, checksum: None };
        self.ages.start(id);
        let to = self.destination.clone();
        self.uploading.spawn(async move { id.upload(source, hold, &to).await });
        (self.replay_bytes, self.is_misdated) = (0, false);
        Ok(())
    }

    fn add_snapshot(&mut self, (id, bytes): (SnapshotId, u64)) {
        self.destination.note(&format!(
            "saved a snapshot at revision {}, {}",
            id.revision,
            bytes_text(bytes)
        ));
        self.snapshots.insert(id, Some(bytes));
        self.succeeded(Task::Snapshot);
        (self.next_index, self.next_report) = Default::default();
    }

    async fn catch_up(&mut self) -> Result<(), Stop> {
        // In this order, no write is saved without the changes to users that preceded it.
        let revision = self.kv.revision().await.map_err(BackupError::Read)?;
        let access = self.changed_access(revision).await?;
        self.save(self.observation(revision, access)).await
    }

    /// Returns the users, roles and limits if they have changed, which they do without a revision.
    async fn changed_access(&mut self, revision: Revision) -> Result<SavedAccess, BackupError> {
        // Each denied request would be audited. The next snapshot looks again.
        if let SavedAccess::Omitted { .. } = self.access {
            return Ok(SavedAccess::Unknown);
        }
        let digest = SavedAccess::digest(self.kv, self.options.skips_users).await?;
        let is_unchanged = match digest {
            Some(_) => digest == self.access_digest,
            None => revision == self.tail.revision && !self.next_export.is_due(),
        };
        if is_unchanged {
            return Ok(SavedAccess::Unknown);
        }
        let access = SavedAccess::fetch(self.kv, self.options.skips_users).await?;
        (self.access_digest, self.next_export) = (digest, Timer::after(EXPORT_EVERY));
        Ok(if access == self.access { SavedAccess::Unknown } else { access })
    }

    /// Writes the segments that take the backup to `seen`. There are none if nothing has changed.
    async fn save(&mut self, seen: Observation) -> Result<(), Stop> {
        self.check_cluster(&seen)?;
        if self.next_check.is_due() {
            self.check_for_successor().await?;
        }
        // Reading changes checks this too. Without a time, it would cost a read of the whole revision.
        if seen.revision == self.tail.revision && self.written_ms().is_some() {
            self.feed().check_continues(self.tail.fingerprint).await?;
        }
        if seen.revision == self.tail.revision && seen.access == SavedAccess::Unknown {
            self.tail.until_ms = self.tail.until_ms.max(seen.until_ms);
            return Ok(());
        }
        if self.tail.revision <= Revision::FIRST {
            // An import may have begun since. There is nothing to protect from it.
            self.tail.incarnation = self.incarnation().await?;
        }
        self.check_no_takeover().await?;
        loop {
            let changes = match self.is_linked {
                true => self.next_changes(seen.revision).await?,
                false => None,
            };
            match changes {
                Some(changes) => self.append(changes, &seen).await?,
                None => self.skip_to(&seen).await?,
            }
            if self.tail.revision == seen.revision {
                return Ok(());
            }
        }
    }

    /// Reads the changes for the next segment, unless they are not available.
    async fn next_changes(&self, target: Revision) -> Result<Option<Changes>, BackupError> {
        let changes = self.feed().read((self.tail.revision, self.tail.fingerprint), target).await?;
        Ok(changes.filter(Changes::fits))
    }

    /// Starts a new chain at `seen`, because the changes before it are not available.
    async fn skip_to(&mut self, seen: &Observation) -> Result<(), Stop> {
        // A restore into the cluster looks like a compaction.
        check_not_restoring(self.kv).await?;
        if self.incarnation().await? != self.tail.incarnation {
            return Err(BackupError::replaced().into());
        }
        if self.is_linked && self.tail.revision > Revision::FIRST {
            self.destination.warn(Warning::BackupGap, &format!(
                "the changes after revision {} were compacted before they were saved; the backup has a gap from {} until \
                 the next snapshot",
                self.tail.revision,
                time_text(self.tail.until_ms)
            ));
        }
        let (next, earlier) =
            (self.tail.number + 1, self.tail.last_loss.unwrap_or(self.tail.since));
        self.tail.last_loss =
            Some(if std::mem::take(&mut self.is_seamless) { earlier } else { next });
        (self.is_linked, self.tail.since) = (false, next);
        self.tail.revision = seen.revision;
        self.tail.fingerprint = self.feed().fingerprint(seen.revision).await?;
        self.append(Changes::after(seen.revision)?, seen).await
    }

    async fn append(&mut self, changes: Changes, seen: &Observation) -> Result<(), Stop> {
        self.check_cluster(seen)?;
        self.check_tail().await?;
        let (until_ms, access) = if changes.revision == seen.revision {
            (seen.until_ms, &seen.access)
        } else {
            // The next revision may have the same time.
            let written_ms = changes.fingerprint.and_then(|it| it.time_ms).unwrap_or_default();
            let access =
                if seen.access == self.access { &SavedAccess::Unknown } else { &seen.access };
            (written_ms.saturating_sub(1).min(seen.until_ms), access)
        };
        let mut header = Header {
            number: self.tail.number + 1,
            previous: self.checksum,
            after: self.tail.revision,
            revision: changes.revision,
            from_ms: self.tail.until_ms,
            until_ms: self.tail.until_ms.max(until_ms),
            seen_ms: seen.seen_ms,
            has_later_access: changes.revision != seen.revision && *access != SavedAccess::Unknown,
            fingerprint: changes.fingerprint.or(self.tail.fingerprint),
            ..self.tail.clone()
        };
        if header.encryption.is_some() {
            header.fingerprint = header.fingerprint.map(Fingerprint::without_digest);
        }
        let (file, checksum) = changes.seal(&header, access, self.destination.keys())?;
        self.replay_bytes = self.replay_bytes.saturating_add(file.len() as u64);
        if !self.destination.create(&segment::path(header.number), file).await? {
            return Err(Stop::Superseded);
        }
        if *access != SavedAccess::Unknown {
            self.access = access.clone();
        }
        (self.tail, self.checksum, self.is_linked) = (header, checksum, true);
        // In a bucket, each costs an object.
        if self.destination.is_directory() || self.next_index.is_due() {
            self.write_index().await?;
        }
        self.advance_hold().await;
        Ok(())
    }

    async fn incarnation(&self) -> Result<Option<IncarnationId>, BackupError> {
        let backups = self.kv.backups().await.map_err(BackupError::Read)?;
        Ok(backups.incarnation.map(|it| it.id))
    }
}

fn flatten<T>(joined: Result<Result<T, BackupError>, JoinError>) -> Result<T, BackupError> {
    joined.map_err(|died| BackupError::io("a background task", io::Error::other(died)))?
}
