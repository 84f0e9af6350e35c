//! Decides whether a cluster may continue a backup, and from where.

use std::{collections::BTreeMap, sync::Weak};

use kv_client::{Client, all};
use kv_types::{BackupReport, BackupStatus, Backups, IncarnationOrigin, Revision};
use tokio::task::JoinSet;

use super::handover::Handover;
use super::upkeep::Merging;
use super::{CLUSTER_TIME_PATIENCE, HEARTBEAT, RecordOptions, Recorder, Stop, Task, Timer};
use crate::Warning;
use crate::continuous::catalog::Catalog;
use crate::continuous::clocks::Clocks;
use crate::continuous::destination::Destination;
use crate::continuous::retention;
use crate::continuous::segment::{self, Encryption, Header};
use crate::error::BackupError;
use crate::slot::Slot;
use crate::snapshot::{SavedAccess, check_not_restoring};

impl<'a> Recorder<'a> {
    /// Finds the end of the backup, and checks that the cluster's history continues it. A destination `is_shared` if another
    /// process has been seen to write to it.
    pub(in crate::continuous) async fn resume(
        kv: &'a Client,
        destination: &'a Destination,
        options: &'a RecordOptions,
        slot: &'a Slot,
        is_shared: bool,
    ) -> Result<Self, Stop> {
        // Before the catalog, so that another writer cannot make the destination seem to be behind.
        let mut backups = kv.backups().await.map_err(BackupError::Read)?;
        let (catalog, newest) = async {
            let catalog = Catalog::read(destination).await?;
            let newest = catalog.newest_intact(destination).await?;
            Ok((catalog, newest))
        }
        .await
        .map_err(Stop::unless_transient)?;
        for known in backups.list.iter().filter(|it| slot.has_path_of(&it.name)) {
            // The record of a shared directory is named after the machine that wrote last.
            if is_shared || known.name == slot.name {
                check_not_behind(destination, catalog.end(newest.as_ref()), known)?;
            } else if catalog.last == 0 && known.position > Revision::ZERO {
                destination.check_mounted()?;
                destination.warn(Warning::EmptyDestination, &format!(
                    "{} is empty, so a new backup begins; if it should be {}, stop, and mount that disk",
                    destination.name(),
                    known.name
                ));
            }
        }
        if newest.is_none() && catalog.last > 0 {
            return Err(refusal(destination, "has no intact segment, so it cannot be continued"));
        }
        check_not_restoring(kv).await?;
        let cluster_id = kv.directory().cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let (mut tail, checksum) = match newest {
            Some(segment) => (segment.header.clone(), segment.checksum()),
            None => (Header { cluster_id: cluster_id.clone(), ..Header::default() }, 0),
        };
        if tail.backup_id == 0 {
            tail.backup_id = kv_runtime::entropy().max(1);
        }
        if backups.incarnation.is_none() {
            // This gives the cluster's first incarnation its id.
            slot.report(BackupReport::default()).await;
            backups = kv.backups().await.map_err(BackupError::Read)?;
        }
        let is_intact = tail.number == catalog.last;
        tail.until_ms = catalog.idle_until(tail.number).unwrap_or_default().max(tail.until_ms);
        let has_hole = catalog.recent.windows(2).any(|pair| pair[0].0 + 1 != pair[1].0);
        let replay_bytes = catalog.recent.iter().map(|(_, bytes)| bytes).sum();
        let mut names = backups.list.iter().map(|it| &it.name);
        let may_have_moved = names.any(|name| slot.has_path_of(name) && *name != slot.name);
        let mut recorder = Self {
            kv,
            destination,
            options,
            slot,
            identity: 0,
            handover: None,
            is_seamless: false,
            reported: Revision::ZERO,
            is_refused: false,
            failures: BTreeMap::new(),
            upkeep_task: Task::Expiry,
            cluster_time_overdue: Timer::after(CLUSTER_TIME_PATIENCE),
            may_have_moved,
            snapshot_hold: Weak::new(),
            merging: Merging::of(&catalog),
            cluster_number: kv.directory().cluster_number(),
            clocks: Clocks::read(kv).await,
            is_linked: is_intact && tail.number > 0,
            tail: Header { number: catalog.last, ..tail },
            checksum,
            is_misdated: false,
            access: SavedAccess::Unknown,
            access_digest: None,
            retain_ms: retention::period_ms(options.retain, &catalog),
            verified: None,
            ages: catalog.index.map(|it| it.ages).unwrap_or_default(),
            snapshots: catalog.snapshots,
            // Changes after a missing segment cannot be replayed at any cost.
            replay_bytes: if has_hole { u64::MAX } else { replay_bytes },
            deleted_before: None,
            uploading: JoinSet::new(),
            upkeep: JoinSet::new(),
            next_check: Timer::after(HEARTBEAT),
            next_file_check: Timer::default(),
            next_index: Timer::default(),
            next_export: Timer::default(),
            next_report: Timer::default(),
            next_position: Timer::default(),
            next_upload: Timer::default(),
            next_upkeep: Timer::default(),
        };
        recorder.check_history(cluster_id, &backups).await?;
        recorder.check_encryption()?;
        recorder.warn_about_clocks();
        if !is_intact {
            let file = destination.name_of(&segment::path(catalog.last));
            destination.warn(
                Warning::BackupDamage,
                &format!("{file} is missing or damaged; taking a new snapshot"),
            );
        }
        if has_hole {
            destination
                .warn(Warning::BackupDamage, "a recent segment is missing; taking a new snapshot");
        }
        if recorder.retain_ms.is_none() {
            destination.warn(
                Warning::UnknownRetention,
                "the retention period is unknown; nothing is deleted until --retain is given",
            );
        }
        Ok(recorder)
    }

    /// Checks that the cluster continues the backup's history, or that the operator wants the backup to follow it anyway.
    async fn check_history(&mut self, cluster_id: String, backups: &Backups) -> Result<(), Stop> {
        let first = self.kv.range(all()).keys_only().limit(1).await.map_err(BackupError::Read)?;
        let (current, saved, theirs) = (first.revision, self.tail.revision, &self.tail.cluster_id);
        let incarnation = backups.incarnation;
        let id = incarnation.map(|it| it.id);
        let is_same_cluster = *theirs == cluster_id;
        let is_same_incarnation = saved <= Revision::FIRST
            || match self.tail.incarnation {
                Some(known) => Some(known) == id,
                None => incarnation
                    .is_none_or(|it| it.origin == IncarnationOrigin::Import || it.base <= saved.0),
            };
        // Of all recoveries, only a takeover keeps the cluster id, and the operator has confirmed that it replaces its parent.
        let is_recovered = incarnation.is_some_and(|it| it.origin == IncarnationOrigin::Recovery);
        let is_takeover = is_same_cluster && is_recovered;
        let is_wanted = is_takeover || incarnation.is_some() && self.options.incarnation == id;
        // Only a later incarnation can follow, since revisions must not repeat within a backup.
        let successor =
            incarnation.filter(|_| current > saved && !(is_same_cluster && is_same_incarnation));
        let what = if let Some(successor) = successor {
            if is_wanted {
                self.handover = Some(Handover { cluster_id, incarnation: successor });
                self.ages.restart();
                return Ok(());
            }
            let whose = if is_same_cluster {
                "an earlier incarnation".to_owned()
            } else {
                format!("cluster {theirs}")
            };
            let (name, origin) = (self.destination.name(), successor.origin.name());
            let failure = BackupError::refused(
                format!(
                    "{name} is a backup of {whose}, and this cluster stems from a later {origin}; nothing was written"
                ),
                format!(
                    "if this cluster replaces that one, pass --incarnation {}; if it is a copy, use a new destination",
                    successor.id
                ),
            );
            return Err(Stop::Refused(failure));
        } else if !is_same_cluster {
            let what = format!("is a backup of cluster {theirs}, but this is cluster {cluster_id}");
            return Err(refusal(self.destination, &what));
        } else if self.tail.is_recovered && !is_same_incarnation {
            // Retried, since the node will rejoin, and the service is not restarted after a refusal.
            return Err(Stop::Failed(BackupError::refused(
                format!(
                    "this node has missed a takeover that {} has followed",
                    self.destination.name()
                ),
                "bring the old site back, as docs/operate/sites.md describes",
            )));
        } else if current < saved {
            format!("has revision {saved}, but the cluster is only at revision {current}")
        } else if !is_same_incarnation {
            "is a backup of another incarnation".to_owned()
        } else if let Some(expected) = &self.tail.fingerprint
            && self.feed().contradicts(expected).await?
        {
            format!("has another history: revision {} differs", expected.revision)
        } else {
            (self.tail.incarnation, self.tail.is_recovered) = (id, is_recovered);
            return Ok(());
        };
        if first.items.is_empty() {
            // A restore may be about to begin, after which the operator gets to decide.
            return Err(Stop::Failed(BackupError::refused(
                format!("the cluster is empty, and {} {what}", self.destination.name()),
                "restore the cluster from it, or back up this cluster to a new destination",
            )));
        }
        Err(refusal(self.destination, &what))
    }

    /// Refuses to add plaintext to an encrypted backup, and notes a change of keys.
    fn check_encryption(&mut self) -> Result<(), Stop> {
        let (before, name) =
            (self.tail.encryption.map(|it| it.recipients), self.destination.name());
        match self.destination.keys().recipients() {
            same if same == before => {}
            None => {
                return Err(Stop::Refused(BackupError::refused(
                    format!("{name} is encrypted; nothing was written"),
                    "pass --encrypt-to RECIPIENT, or use a new destination",
                )));
            }
            Some(recipients) => {
                if self.tail.number > 0 {
                    let older =
                        if before.is_some() { "need the previous key" } else { "stay unencrypted" };
                    self.destination.warn(
                        Warning::EarlierEncryption,
                        &format!("the existing files of {name} {older} until they expire"),
                    );
                }
                self.tail.encryption = Some(Encryption { recipients, since: self.tail.number + 1 });
            }
        }
        Ok(())
    }
}

/// Fails if the destination lacks what a backup of its name has saved. `end` is its last revision, with its time.
fn check_not_behind(
    destination: &Destination,
    (revision, until_ms): (Revision, u64),
    known: &BackupStatus,
) -> Result<(), BackupError> {
    // The position alone is also ahead while the first snapshot of a chain is being read.
    if known.position <= revision || known.until_ms <= until_ms {
        return Ok(());
    }
    let state = if revision == Revision::ZERO {
        "is empty".to_owned()
    } else {
        format!("ends at revision {revision}")
    };
    Err(BackupError::refused(
        format!(
            "{} {state}, but the backup of that name had reached revision {}; nothing was written",
            destination.name(),
            known.position
        ),
        "mount the right disk; if that backup is lost for good, run `kvctl backup drop DEST` first",
    ))
}

fn refusal(destination: &Destination, what: &str) -> Stop {
    Stop::Refused(BackupError::refused(
        format!("{} {what}; nothing was written", destination.name()),
        "restore from it if the cluster was lost; back up this cluster to a new destination",
    ))
}
