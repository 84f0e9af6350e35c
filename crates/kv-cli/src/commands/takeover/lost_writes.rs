//! `members lost-writes`: lists what a takeover has lost, and says whether that is all.

use std::path::Path;

use futures::TryStreamExt as _;
use kv_backup::{
    continuous::{self, Destination, time_text},
    snapshot::{SavedAccess, access_changes},
};
use kv_client::{
    Client, ErrorKind,
    tools::{Takeovers as _, witnesses},
};
use kv_formats::jsonl::{Object, exported};
use kv_types::{
    AccessBackup, Change, IncarnationOrigin, LeaseId, Limit, Revision, takeover::MemberReport,
    units::counted,
};

use super::{find_superseded, patient};
use crate::args::{Format, FromBackup, Global};
use crate::failure::Failure;
use crate::formats::{LOST_ACCESS, LOST_AFTER};
use crate::output::{Output, escape, narrate};
use crate::progress::terminal;

/// Returns the reason why the old site may have acknowledged writes that none of `members` has.
pub(super) fn doubt_about(members: &[MemberReport]) -> Option<&'static str> {
    match members.iter().map(|it| it.is_conclusive).min()? {
        None => Some(
            "release 0.7.0 cannot tell whether other old nodes have acknowledged further writes: upgrade the nodes",
        ),
        Some(false) => Some(
            "the old nodes that are left out may have acknowledged further writes: start a majority of the old voters",
        ),
        Some(true) => None,
    }
}

/// The list that is being printed.
struct List {
    output: Output,
    writes: u64,
    access_changes: u64,
    /// The reasons why it may be incomplete, each with a remedy.
    doubts: Vec<String>,
}

pub(in crate::commands) async fn lost_writes(
    global: &Global,
    kv: &Client,
    backup: &FromBackup,
) -> Result<(), Failure> {
    if !matches!(global.output, None | Some(Format::Json)) {
        return Err(Failure::usage("lost-writes always prints JSON lines", "omit -o"));
    }
    let kv = patient(global, kv);
    let mut list = List {
        output: Output::with_format(Format::Json),
        writes: 0,
        access_changes: 0,
        doubts: Vec::new(),
    };
    match &backup.destination {
        Some(destination) => list.add_backup(&kv, destination, backup).await,
        None => list.add_superseded(&kv).await,
    }
    .map_err(Failure::unfinished)?;
    list.output.flush()?;
    let mut summary = counted(list.writes, "lost write");
    if list.access_changes > 0 {
        summary +=
            &format!(", and {} to users, roles or limits", counted(list.access_changes, "change"));
    }
    if list.doubts.is_empty() {
        narrate(&summary);
        return Ok(());
    }
    list.doubts.iter().for_each(|doubt| narrate(&format!("error: {doubt}")));
    narrate(&format!("the list may be incomplete: it has {summary}"));
    Err(Failure::Problem)
}

/// Describes the changes that lead from the cluster's users, roles and limits to `old`.
pub(super) async fn compare_access(
    kv: &Client,
    (users, limits): (AccessBackup, Vec<Limit>),
) -> Result<Vec<String>, Failure> {
    let own_users = kv.access().backup().await.map_err(Failure::Read)?;
    let own_limits = kv.limits().await.map_err(Failure::Read)?;
    Ok(access_changes((&own_users, &own_limits), (&users, &limits)))
}

impl List {
    async fn add_superseded(&mut self, kv: &Client) -> Result<(), Failure> {
        let members = find_superseded(kv).await?;
        if members.is_empty() {
            return Err(Failure::refused(
                "no superseded node responds",
                "after a takeover, start the nodes that were lost, with their data; if they are gone, pass --backup DEST",
            ));
        }
        self.doubts
            .extend(doubt_about(&members).map(|it| format!("{it}, or compare with --backup DEST")));
        let witnesses = witnesses(&members);
        for witness @ (id, data) in &witnesses {
            let after = data.shared_revision.unwrap_or(data.revision);
            if after < data.oldest_revision {
                self.doubts.push(format!(
                    "node {id} has compacted some of the writes, so only their last values are listed, and deletions may be missing: \
                     compare with --backup DEST"
                ));
            }
            let mut changes = kv.lost_writes(std::slice::from_ref(witness));
            while let Some(change) = changes.try_next().await.map_err(Failure::Read)? {
                self.add_write(&change, after)?;
            }
        }
        for (id, _data) in witnesses {
            match kv.lost_access(id).await {
                Ok(None) => {}
                Ok(Some(old)) => self.add_access(kv, old).await?,
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Refused) =>
                {
                    self.doubts
                        .push(format!("changes to users, roles and limits are unknown: {error}"));
                }
                Err(error) => return Err(Failure::Read(error)),
            }
        }
        Ok(())
    }

    async fn add_backup(
        &mut self,
        kv: &Client,
        destination: &Path,
        backup: &FromBackup,
    ) -> Result<(), Failure> {
        let from = Destination::open(destination, terminal())?.with_keys(backup.identities.keys()?);
        let incarnation = kv.backups().await.map_err(Failure::Read)?.incarnation;
        let Some(incarnation) = incarnation.filter(|it| it.origin == IncarnationOrigin::Recovery)
        else {
            return Err(Failure::refused(
                "this cluster does not stem from a takeover or a recovery",
                "check --endpoints",
            ));
        };
        let cluster_id = kv.directory().cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let add = |change| self.add_write(&change, incarnation.parent_revision);
        let ending = continuous::lost_writes(&from, &cluster_id, incarnation, add).await?;
        match ending.access {
            Some(SavedAccess::Complete(users, limits)) => {
                self.add_access(kv, (users, limits)).await?
            }
            Some(SavedAccess::Omitted { .. }) => {
                self.doubts.push("the backup has no users, roles or limits".to_owned())
            }
            Some(SavedAccess::Unknown) | None => {}
        }
        self.doubts.extend(ending.problems);
        self.doubts.push(match ending.until_ms {
            0 => "the backup has nothing from before the takeover".to_owned(),
            until_ms => format!(
                "the backup of the old site ends at {}, and only its nodes have later writes",
                time_text(until_ms)
            ),
        });
        Ok(())
    }

    /// Prints a change to a key. `after` is the last revision that the takeover has kept.
    fn add_write(
        &mut self,
        Change { revision, key, now, previous }: &Change,
        after: Revision,
    ) -> Result<(), Failure> {
        let deletion = || {
            // So that an import skips it: the key may be a lock that somebody holds again.
            let lease = previous.iter().map(|it| it.lease).filter(|lease| *lease != LeaseId::NONE);
            lease.fold(Object::new().with_bytes("key", key).with("deleted", true), |it, lease| {
                it.with("lease", lease.0)
            })
        };
        // An import tells by the first revision whether a key that it does not find was deleted after the takeover.
        let created = previous.as_ref().or(now.as_ref()).map(|it| it.create_revision);
        let line =
            created.iter().fold(now.as_ref().map_or_else(deletion, exported), |it, created| {
                it.with("create_revision", created.0)
            });
        self.writes += 1;
        self.output.line(&line.with("mod_revision", revision.0).with(LOST_AFTER, after.0).to_line())
    }

    async fn add_access(
        &mut self,
        kv: &Client,
        old: (AccessBackup, Vec<Limit>),
    ) -> Result<(), Failure> {
        let changes = compare_access(kv, old).await?;
        for change in &changes {
            narrate(&format!("at the old site, {}", escape(change.as_bytes())));
            self.output.line(&Object::new().with(LOST_ACCESS, change.as_str()).to_line())?;
        }
        if !changes.is_empty() {
            narrate(
                "repeat those changes yourself, unless they are the opposite of one that you have made since the takeover",
            );
        }
        self.access_changes += changes.len() as u64;
        Ok(())
    }
}
