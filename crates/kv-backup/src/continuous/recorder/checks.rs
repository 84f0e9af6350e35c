//! What a recorder checks while it runs, and the index, which it shares with `backup prune` and other writers.
//!
//! A check that fails ends the recorder. Its successor then compares the whole destination with the cluster.

use std::{fmt::Display, time::Duration};

use super::{HEARTBEAT, Observation, Recorder, Stop, Timer};
use crate::Warning;
use crate::continuous::index::Index;
use crate::continuous::sealed::Version;
use crate::continuous::{checked::checked, millis, packs, segment};
use crate::error::BackupError;

/// How often the files in a bucket are checked, where each request is paid for.
const BUCKET_CHECK_EVERY: Duration = Duration::from_secs(60);

impl Recorder<'_> {
    /// Fails if the cluster may have been replaced.
    pub(super) fn check_cluster(&self, seen: &Observation) -> Result<(), BackupError> {
        let is_same = self.kv.directory().cluster_number() == self.cluster_number;
        if is_same && seen.revision >= self.tail.revision {
            Ok(())
        } else {
            Err(BackupError::replaced())
        }
    }

    /// Fails if the newest segment is gone, as when the destination is unmounted or rolled back. This precedes every segment, so
    /// the hold never advances beyond what the destination has.
    pub(super) async fn check_tail(&self) -> Result<(), BackupError> {
        if self.is_linked
            && let Err(problem) =
                checked(self.destination.size(&segment::path(self.tail.number)).await)?
        {
            return Err(BackupError::refused(problem, "check that the destination is mounted"));
        }
        Ok(())
    }

    /// Notices another writer after this process was suspended.
    pub(super) async fn check_for_successor(&mut self) -> Result<(), Stop> {
        // After a long suspension, the other writer may have merged the segments that this one would create next.
        if self.was_suspended()
            && packs::list(self.destination)
                .await?
                .iter()
                .any(|(id, _)| id.last >= self.tail.number)
        {
            return Err(Stop::Superseded);
        }
        self.next_check = Timer::after(HEARTBEAT);
        Ok(())
    }

    /// Notices the loss of the newest segment or snapshot, and that `verify` has found the current state unrestorable.
    pub(super) async fn check_files(&mut self) -> Result<(), Stop> {
        let Some((id, _)) = self.base().filter(|_| self.next_file_check.is_due()) else {
            return Ok(());
        };
        let period = if self.destination.is_directory() { HEARTBEAT } else { BUCKET_CHECK_EVERY };
        self.next_file_check = Timer::after(period);
        let snapshot = checked(self.destination.size(&id.path()).await)?;
        if snapshot.is_err() || self.check_tail().await.is_err() {
            // Another writer may have merged or expired them.
            self.merge_stored_index().await?;
            self.check_tail().await?;
        }
        if let Err(problem) = snapshot {
            self.destination
                .warn(Warning::BackupDamage, &format!("{problem}; taking a new snapshot"));
            self.snapshots.insert(id, None);
        } else if self.destination.has(&id.damage_report()).await? {
            self.replace_damaged(&"`backup verify` has found a damaged file");
        }
        Ok(())
    }

    /// Makes a snapshot due, because of `problem`.
    pub(super) fn replace_damaged(&mut self, problem: &impl Display) {
        // A snapshot that is under way does not depend on the file.
        if self.uploading.is_empty() {
            self.destination
                .warn(Warning::BackupDamage, &format!("{problem}; taking a new snapshot"));
            self.replay_bytes = u64::MAX;
        }
    }

    /// Returns whether the check of the destination is so late that another writer may have taken over.
    fn was_suspended(&self) -> bool {
        self.next_check.0.is_none_or(|due| due.elapsed() > HEARTBEAT)
    }

    /// Notices another writer while the store is idle, and the snapshots that `backup prune` has deleted.
    async fn merge_stored_index(&mut self) -> Result<(), Stop> {
        let Ok(stored) = checked(Index::read(self.destination).await)? else { return Ok(()) };
        if stored.segment > self.tail.number {
            return Err(Stop::Superseded);
        }
        if let Some(oldest) = stored.snapshots.first().filter(|it| self.snapshots.contains_key(it))
        {
            self.snapshots.retain(|id, _| id >= oldest);
        }
        Ok(())
    }

    pub(super) fn index(&self) -> (Index, Version) {
        let index = Index {
            segment: self.tail.number,
            revision: self.tail.revision,
            until_ms: self.tail.until_ms,
            snapshots: self.snapshots.keys().copied().collect(),
            retain_ms: self.retain_ms,
            ages: self.ages.clone(),
            pace: Some((self.slot.mode, millis(self.options.interval))),
        };
        (index, Version::of(self.merging.has_begun || self.tail.encryption.is_some()))
    }

    pub(super) async fn write_index(&mut self) -> Result<(), Stop> {
        let (index, version) = self.index();
        // A bucket that still has the previous index was neither emptied nor rolled back.
        if !index.write_if_next(self.destination, version).await? {
            self.merge_stored_index().await?;
            self.check_tail().await?;
            self.index().0.write(self.destination, version).await?;
        }
        self.next_index = Timer::after(HEARTBEAT);
        Ok(())
    }
}
