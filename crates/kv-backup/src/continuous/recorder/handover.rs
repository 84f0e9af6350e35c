//! Continues a backup into the incarnation that has replaced its cluster.

use kv_client::Client;
use kv_types::{Incarnation, IncarnationId, IncarnationOrigin, Revision};

use super::{Observation, Recorder, Stop};
use crate::Warning;
use crate::error::BackupError;
use crate::snapshot::{SavedAccess, written_at};

/// The cluster that a backup continues into.
#[derive(Debug)]
pub(super) struct Handover {
    pub(super) cluster_id: String,
    pub(super) incarnation: Incarnation,
}

/// Returns the cluster's incarnation if a recovery or a takeover has started it.
pub(in crate::continuous) async fn recovered_incarnation(
    kv: &Client,
) -> Result<Option<IncarnationId>, BackupError> {
    let incarnation = kv.backups().await.map_err(BackupError::Read)?.incarnation;
    Ok(incarnation.filter(|it| it.origin == IncarnationOrigin::Recovery).map(|it| it.id))
}

impl Recorder<'_> {
    /// Fails after a takeover, so that the next attempt hands over. The held history would hide the jump of the revisions.
    pub(super) async fn check_no_takeover(&self) -> Result<(), BackupError> {
        match recovered_incarnation(self.kv).await? {
            Some(id) if Some(id) != self.tail.incarnation => {
                Err(BackupError::refused("there has been a takeover", "run the command again"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Saves what the cluster still has of the earlier incarnation, and ends the chain. Does nothing unless that is due.
    pub(super) async fn hand_over(&mut self) -> Result<(), Stop> {
        let Some(Handover { cluster_id, incarnation }) = self.handover.take() else {
            return Ok(());
        };
        let Incarnation { id, origin, parent, parent_revision, .. } = incarnation;
        let is_child = self.tail.incarnation.is_none_or(|own| own == parent);
        let is_recovery = origin == IncarnationOrigin::Recovery;
        if is_child && is_recovery && self.is_linked && self.tail.revision < parent_revision {
            self.drain(parent_revision).await?;
        }
        // A restore may well go back to an earlier incarnation, but a recovery continues its parent.
        self.is_seamless =
            if is_child { self.tail.revision >= parent_revision } else { !is_recovery };
        let message = format!("continuing into incarnation {id}");
        if self.is_seamless {
            self.destination.note(&message);
        } else {
            let last = self.tail.revision;
            self.destination.warn(
                Warning::BackupGap,
                &format!("{message} after a gap, since the changes after revision {last} are lost"),
            );
        }
        (self.tail.cluster_id, self.tail.incarnation, self.is_linked) =
            (cluster_id, Some(id), false);
        self.tail.is_recovered = is_recovery;
        Ok(())
    }

    /// Saves the changes up to `last`, as far as the recovered cluster has held them.
    async fn drain(&mut self, last: Revision) -> Result<(), Stop> {
        if let Some(saved) = &self.tail.fingerprint
            && self.feed().contradicts(saved).await?
        {
            return Ok(());
        }
        // The lost nodes may have had later changes.
        let until_ms =
            written_at(self.kv, last).await?.unwrap_or_default().min(self.clocks.earlier_ms());
        let seen = Observation { until_ms, ..self.observation(last, SavedAccess::Unknown) };
        while self.tail.revision < last
            && let Some(changes) = self.next_changes(last).await?
        {
            self.append(changes, &seen).await?;
        }
        Ok(())
    }
}
