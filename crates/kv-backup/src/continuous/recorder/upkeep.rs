//! What a recorder does besides appending: retention, merging, and reports to the cluster.

use std::{fmt::Display, time::Duration};

use kv_types::{BackupMode, BackupReport, Revision};
use tokio::time::timeout;

use super::{HEARTBEAT, Recorder, Stop, Timer, flatten};
use crate::Warning;
use crate::continuous::packs::{self, Merged};
use crate::continuous::snapshots::SnapshotId;
use crate::continuous::{catalog::Catalog, checked::checked};
use crate::continuous::{retention, system_time};

/// How often the backup is reported to the cluster while its position stays the same. A report costs a log entry.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// The shortest time between two reports of a new position.
const POSITION_EVERY: Duration = Duration::from_secs(1);
/// The delay after a snapshot, a deletion or a merge has failed.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// The number of the newest segments that are never merged. Their files keep a second writer from reusing their numbers.
const UNMERGED: u64 = 64;

/// The progress of merging segments into packs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Merging {
    /// The last segment that needs no further attempt.
    upto: u64,
    /// The segment with which the next attempt is due.
    due: u64,
    /// Whether there may be packs.
    pub(super) has_begun: bool,
}

impl Merging {
    pub(super) fn of(catalog: &Catalog) -> Self {
        let first = catalog.snapshots.keys().next().map_or(catalog.last, |id| id.segment);
        let packed = catalog.packs.iter().map(|(id, _)| id.last).max();
        let upto = packed.unwrap_or(0).max(first.saturating_sub(1));
        Self {
            upto,
            due: upto.saturating_add(packs::SEGMENTS_MAX as u64 + UNMERGED),
            has_begun: packed.is_some(),
        }
    }
}

/// The result of a background step of retention or merging.
pub(super) enum Upkeep {
    /// The snapshot is intact, so the files before it can be deleted.
    Verified(SnapshotId),
    Damaged(SnapshotId, String),
    Deleted,
    Merged(Merged),
}

/// The work that a recorder retries without stopping.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Task {
    Snapshot,
    /// Reading the cluster time, by which snapshots age.
    Ageing,
    /// Checking the snapshot that is about to become the oldest.
    Verification,
    Expiry,
    Merge,
}

impl Recorder<'_> {
    /// Reports a failure to the operator, and to the cluster until the task has succeeded.
    pub(super) fn failed(&mut self, task: Task, failure: &impl Display) {
        let what = match task {
            Task::Snapshot => "a snapshot failed, retrying",
            Task::Ageing => "cannot read the cluster time, so no snapshot is due or expires",
            Task::Verification => "a snapshot is damaged, so the one before it is kept",
            Task::Expiry | Task::Merge => "cannot delete or merge old files",
        };
        self.destination.warn(Warning::BackupRetry, &format!("{what}: {failure}"));
        let text =
            if task == Task::Snapshot { failure.to_string() } else { format!("{what}: {failure}") };
        self.failures.insert(task, text);
        self.next_report = Timer::default();
    }

    pub(super) fn succeeded(&mut self, task: Task) {
        if self.failures.remove(&task).is_some() {
            self.next_report = Timer::default();
        }
    }

    pub(super) fn collect_background_work(&mut self) {
        match self.uploading.try_join_next().map(flatten) {
            Some(Ok(uploaded)) => self.add_snapshot(uploaded),
            Some(Err(failure)) => {
                self.failed(Task::Snapshot, &failure);
                self.next_upload = Timer::after(RETRY_AFTER);
            }
            None => {}
        }
        match self.upkeep.try_join_next().map(flatten) {
            Some(Ok(step)) => self.record_upkeep(step),
            Some(Err(failure)) => {
                self.failed(self.upkeep_task, &failure);
                (self.deleted_before, self.next_upkeep) = (None, Timer::after(RETRY_AFTER));
            }
            None => {}
        }
    }

    pub(super) fn record_upkeep(&mut self, step: Upkeep) {
        match step {
            Upkeep::Verified(id) => {
                self.succeeded(Task::Verification);
                self.verified = Some(id);
            }
            Upkeep::Damaged(id, problem) => {
                self.failed(Task::Verification, &problem);
                self.snapshots.insert(id, None);
            }
            Upkeep::Deleted => self.succeeded(Task::Expiry),
            Upkeep::Merged(Merged { upto, has_more, damage }) => {
                if let Some(problem) = damage {
                    self.replace_damaged(&problem);
                }
                self.succeeded(Task::Merge);
                self.merging.upto = upto;
                // A job that has to end leaves the rest to its next run.
                if has_more && self.slot.mode == BackupMode::Continuous {
                    self.merging.due = 0;
                }
            }
        }
    }

    /// Returns the snapshots that can be the oldest one, the newest first.
    fn old_enough(&self) -> impl Iterator<Item = SnapshotId> {
        let period = self.clocks.agreed_ms(self.written_ms()).zip(self.retain_ms);
        period.into_iter().flat_map(|(now_ms, retain_ms)| {
            let existing = self.snapshots.iter().filter_map(|(id, bytes)| bytes.map(|_| *id));
            retention::old_enough(existing, &self.ages, now_ms, retain_ms)
        })
    }

    /// Applies the retention period at once if the destination has failed, since it may be full. Returns why the recorder stops.
    pub(in crate::continuous) async fn make_room(mut self, stop: Stop) -> Stop {
        if !matches!(&stop, Stop::Failed(failure) if failure.is_of_destination()) {
            return stop;
        }
        self.uploading.shutdown().await;
        self.upkeep.shutdown().await;
        self.read_clocks().await;
        let ((index, version), candidates) = (self.index(), Vec::from_iter(self.old_enough()));
        if candidates.first() <= index.snapshots.first() || self.check_tail().await.is_err() {
            return stop;
        }
        match retention::expire(self.destination, index, version, candidates).await {
            Ok(1..) => Stop::Pruned,
            // The first failure is the one to report.
            Ok(0) | Err(_) => stop,
        }
    }

    /// Starts the next step of retention, if there is one.
    async fn expire(&mut self) -> Result<(), Stop> {
        let oldest = self.old_enough().next();
        let Some(oldest) = oldest.filter(|id| self.deleted_before != Some(*id)) else {
            return Ok(());
        };
        let from = self.destination.clone();
        self.upkeep_task = Task::Expiry;
        // An older snapshot can stand in for a damaged one, so it must not be deleted on trust.
        if self.snapshots.range(..oldest).next().is_some() && self.verified != Some(oldest) {
            self.upkeep.spawn(async move {
                Ok(match checked(oldest.verify(&from).await)? {
                    Ok(_head) => Upkeep::Verified(oldest),
                    Err(problem) => Upkeep::Damaged(oldest, problem),
                })
            });
            return Ok(());
        }
        self.snapshots.retain(|id, _| *id >= oldest);
        self.write_index().await?;
        self.upkeep.spawn(async move {
            retention::delete_before(&from, oldest).await.map(|()| Upkeep::Deleted)
        });
        self.deleted_before = Some(oldest);
        Ok(())
    }

    /// Starts to merge segments, if that is due.
    async fn merge(&mut self) -> Result<(), Stop> {
        if self.tail.number < self.merging.due || !self.upkeep.is_empty() {
            return Ok(());
        }
        self.merging.due = self.tail.number + packs::SEGMENTS_MAX as u64;
        if !std::mem::replace(&mut self.merging.has_begun, true) {
            self.write_index().await?;
        }
        let to = self.destination.clone();
        self.upkeep_task = Task::Merge;
        let numbers = self.merging.upto + 1..=self.tail.number - UNMERGED;
        let snapshots: Vec<u64> = self.snapshots.keys().map(|id| id.segment).collect();
        self.upkeep
            .spawn(async move { packs::merge(&to, numbers, &snapshots).await.map(Upkeep::Merged) });
        Ok(())
    }

    /// Applies the retention period, and updates the index and the cluster's record of the backup, as far as they are due.
    pub(super) async fn publish(&mut self) -> Result<(), Stop> {
        if self.upkeep.is_empty() && self.next_upkeep.is_due() {
            self.expire().await?;
            self.merge().await?;
        }
        // The cluster is never told more than the destination records.
        if self.next_index.is_due() || self.next_report.is_due() && self.base().is_some() {
            self.write_index().await?;
        }
        if self.next_report.is_due() {
            self.report().await;
        }
        self.advance_hold().await;
        Ok(())
    }

    /// Reports the backup to the cluster. A failure shows as its age, and must not delay the next round.
    pub(super) async fn report(&mut self) {
        self.report_position(self.needed()).await;
        if self.base().is_some() {
            drop(timeout(HEARTBEAT, self.kv.record_backup(system_time(self.tail.until_ms))).await);
        }
        self.next_report = Timer::after(REPORT_EVERY);
    }

    /// Lets the cluster discard the history that has been saved.
    pub(super) async fn advance_hold(&mut self) {
        if self.next_position.is_due() && self.reported != self.needed() {
            self.report_position(self.needed()).await;
        }
    }

    /// Returns the oldest revision that the backup needs from the cluster, or 0 if it does not continue any.
    pub(super) fn needed(&self) -> Revision {
        let saved = if self.is_linked { self.tail.revision } else { Revision::ZERO };
        self.snapshot_hold.upgrade().map_or(saved, |snapshot| saved.min(*snapshot))
    }

    pub(super) async fn report_position(&mut self, position: Revision) {
        (self.reported, self.next_position) = (position, Timer::after(POSITION_EVERY));
        let report = BackupReport {
            id: self.identity,
            position,
            until_ms: self.base().map_or(0, |_| self.tail.until_ms),
            chain: self.tail.last_loss.unwrap_or(self.tail.since),
            failure: self.failures.values().next().cloned().unwrap_or_default(),
            ..BackupReport::default()
        };
        let is_refused = !self.slot.report(report).await;
        if !std::mem::replace(&mut self.is_refused, is_refused) && is_refused {
            self.destination.warn(Warning::UnheldHistory, "the cluster holds no history for this backup, because it belongs to another user or there are too \
                 many: see `kvctl backup list`, and have an administrator run `kvctl backup drop`",
            );
        }
    }
}
