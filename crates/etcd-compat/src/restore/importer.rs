//! [`Importer`]: completes an import on a running node, and then lets its clients in.
//!
//! No client can write before the end, and the last command of the import is the first change of users and roles. So the import
//! has ended if and only if their epoch is not 0.

use std::{
    error::Error,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use etcd_wire::{backend::Backend, bolt::Database, member::DATABASE_PATH};
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use kv_client::{Client, tools::import_once};
use kv_replica::SEED_VERSION;
use kv_service::{BackgroundJob, Op, Service};
use kv_state::identity::IDENTITY_FILE;
use kv_types::{
    BackupChange, ImportStage, IncarnationOrigin, Inspection, Request, Revision, WriteRequest,
};
use raft_core::{LogIndex, Membership, NodeId};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    COMMAND_TIMEOUT, START_OVER, fence,
    record::{Record, Stamp},
    source::restore_access,
};

const LOG_TARGET: &str = "kv_server::cli::etcd::restore::importer";

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

type Failure = Box<dyn Error + Send + Sync>;

/// Keeps clients off a node that started empty until it has a state, since the other founders may have imported one.
pub(super) async fn admit_once_replicated(service: &Service, dir: PathBuf) {
    let view = service.view();
    while view.applied().index == LogIndex(0) {
        sleep(POLL_INTERVAL).await;
    }
    // The state may be that of an import whose users are still to come.
    let is_importing = async |node| matches!(stage_of(service, node).await, Some(Some(stage)) if stage != ImportStage::Done);
    while *view.access_changes().borrow() == 0 && view.applied().revision > Revision::FIRST {
        let nodes = view.membership().nodes().keys().copied().map(is_importing).collect::<Vec<_>>();
        if !join_all(nodes).await.contains(&true) {
            break;
        }
        view.client_gate().close("receiving etcd's database from the other members");
        sleep(POLL_INTERVAL).await;
    }
    // With etcd, an added member votes at once, so tools stop the next member as soon as this one is healthy.
    while view.client_gate().closed().is_some() && is_joining(&view.membership(), view.id()) {
        view.client_gate().close("catching up before it votes");
        sleep(POLL_INTERVAL).await;
    }
    view.client_gate().open();
    // Without the note, etcd would start empty on this directory.
    let fenced = spawn_blocking(move || match Stamp::of(&dir)? {
        Some(_) => Ok(()),
        // A directory that has been emptied, as by `kubeadm reset`, must stay empty.
        None if !dir.join(IDENTITY_FILE).try_exists()? => Ok(()),
        None => fence::set(&dir),
    });
    if let Err(error) = fenced.await.map_err(io::Error::other).flatten() {
        tracing::warn!(target: LOG_TARGET, %error, "cannot keep etcd from starting on this data directory");
    }
}

/// Returns whether a new node has yet to get the role that it was added for.
fn is_joining(membership: &Membership, id: NodeId) -> bool {
    let awaits_promotion = membership.attributes().get(&id).is_some_and(|it| it.promote_when_ready);
    !membership.contains(id) || awaits_promotion || membership.is_joint()
}

/// Returns the stage of a member's import, if it has one, or `None` if the member does not respond.
async fn stage_of(service: &Service, node: NodeId) -> Option<Option<ImportStage>> {
    let inspection = service.inspect(&service.internal_context(), node.get()).await;
    let Inspection::Report(report) = inspection else { return None };
    Some(report.description.etcd_import.as_ref().map(|it| it.stage))
}

pub(super) struct Importer {
    pub(super) service: Arc<Service>,
    /// An in-process client, which passes the closed gate.
    pub(super) kv: Client,
    pub(super) dir: PathBuf,
}

impl Importer {
    /// Runs until the node accepts clients.
    pub(super) async fn run(self) {
        let (gate, jobs) = (self.service.view().client_gate(), self.service.view().jobs());
        while let Err(error) = self.advance().await {
            jobs.failed(BackgroundJob::Import, &error);
            let activity = format!("unable to import etcd's database, and retrying: {error}");
            gate.close(&activity);
            tracing::error!(target: LOG_TARGET, "{activity}");
            sleep(RETRY_INTERVAL).await;
        }
        jobs.succeeded(BackgroundJob::Import);
        gate.open();
    }

    async fn advance(&self) -> Result<(), Failure> {
        let mut record = Record::read(&self.dir)?.ok_or("the file IMPORTING is missing")?;
        let view = self.service.view();
        // The settings are outdated once the founders have agreed.
        view.client_gate().announce(record.import.clone());
        if record.import.stage == ImportStage::Done {
            // Release 0.4.0 set no fence. The node must serve even if `member/` has been made read-only since.
            let done = record.clone();
            let fenced = self.on_disk(move |dir| match set_fence(&dir)? {
                Some(stamp) if stamp != done.stamp => Record { stamp, ..done }.write(&dir),
                Some(_) | None => Ok(()),
            });
            if let Err(error) = fenced.await {
                tracing::warn!(target: LOG_TARGET, %error, "etcd could start on the outdated member/: move it aside");
            }
        } else {
            view.client_gate().close("importing etcd's database");
            record.end_index = tokio::select! {
                biased;
                index = self.ended() => index,
                failure = self.finish_while_leading(&record) => return Err(failure),
            };
            record.stamp = self.on_disk(|dir| set_fence(&dir)).await?.unwrap_or(record.stamp);
            record.import.stage = ImportStage::Done;
            view.client_gate().announce(record.import.clone());
            while !self.is_majority_fenced().await {
                sleep(POLL_INTERVAL).await;
            }
            let done = record.clone();
            self.on_disk(move |dir| done.write(&dir)).await?;
            tracing::info!(target: LOG_TARGET, revision = view.applied().revision.0, "imported etcd's database");
        }
        // After a restart, the state may be behind the record.
        while view.applied().index.0 < record.end_index {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let dir = self.dir.clone();
        spawn_blocking(move || work(dir)).await?
    }

    /// Returns whether etcd cannot form a quorum on the members' directories.
    async fn is_majority_fenced(&self) -> bool {
        let (view, membership) = (self.service.view(), self.service.view().membership());
        let voters = membership.nodes().keys().copied().filter(|id| membership.is_voter(*id));
        let mut reports = FuturesUnordered::from_iter(voters.map(async |id| {
            id == view.id()
                || matches!(stage_of(&self.service, id).await, Some(None | Some(ImportStage::Done)))
        }));
        let mut needed = reports.len() / 2 + 1;
        while needed > 0
            && let Some(is_fenced) = reports.next().await
        {
            needed -= usize::from(is_fenced);
        }
        needed == 0
    }

    /// Waits for the end of the import, and returns a log index at or after it.
    async fn ended(&self) -> u64 {
        let mut epochs = self.service.view().access_changes();
        // The sender lives as long as the service.
        epochs.wait_for(|epoch| *epoch > 0).await.map_or(0, |epoch| *epoch)
    }

    /// Finishes the import whenever this node leads, if its database is the chosen one. Returns only on failure.
    async fn finish_while_leading(&self, record: &Record) -> Failure {
        let view = self.service.view();
        let mut roles = view.roles();
        if record.import.stage == ImportStage::Comparing {
            if !is_converted(record) {
                tracing::warn!(target: LOG_TARGET,
                    "an earlier release began this import; if no member completes it, {START_OVER}"
                );
            }
            return std::future::pending().await;
        }
        loop {
            while roles.borrow_and_update().leader != Some(view.id()) {
                if timeout(RETRY_INTERVAL, roles.changed()).await.is_err() {
                    self.replace_idle_leader().await;
                }
            }
            let deposed =
                async { drop(roles.wait_for(|role| role.leader != Some(view.id())).await) };
            tokio::select! {
                () = deposed => {}
                finished = self.finish(record) => match finished {
                    Ok(()) => std::future::pending().await,
                    Err(failure) => return failure,
                },
            }
        }
    }

    /// Takes over from a leader that lacks the chosen database, and so does not know the users.
    async fn replace_idle_leader(&self) {
        let view = self.service.view();
        if let Some(leader) = view.role().leader
            && let Some(None | Some(ImportStage::Comparing)) = stage_of(&self.service, leader).await
            && let Err(error) = self.kv.cluster().transfer_leadership(Some(view.id().get())).await
        {
            tracing::info!(target: LOG_TARGET, %error, "cannot take over from a leader without etcd's database; retrying");
        }
    }

    /// Logs the parts that differ between members: the incarnation depends on a clock, and etcd 3.4 salts passwords on each.
    async fn finish(&self, record: &Record) -> Result<(), Failure> {
        // The end may be in the log already.
        self.service.barrier(COMMAND_TIMEOUT).await?;
        if !Stamp::of(&self.dir)?.is_some_and(|found| record.stamp.matches(found)) {
            return Err("it has changed since the node started".into());
        }
        let open =
            |dir: PathBuf| Backend::read(Database::open(File::open(dir.join(DATABASE_PATH))?)?);
        let backend = self.on_disk(open).await?;
        if !is_converted(record) {
            let after = self.service.view().applied().revision;
            tracing::info!(target: LOG_TARGET, after = after.0, revision = record.import.revision.0, "importing etcd's database");
            let access = backend.access.backup.clone();
            return Ok(import_once(&self.kv, Arc::new(backend), access).await?);
        }
        if self.kv.backups().await?.incarnation.is_none() {
            let incarnation = self.kv.new_incarnation(IncarnationOrigin::Import, 0).await;
            self.kv
                .change_backups(BackupChange::Begin { incarnation, revision: Revision::ZERO })
                .await?;
        }
        // The next entry admits clients, so every node that has it must be past etcd's term.
        let view = self.service.view();
        while view.leader_term() < view.counter_floors().term {
            sleep(POLL_INTERVAL).await;
        }
        let request =
            Request::Write(WriteRequest { tag: None, operation: restore_access(&backend) });
        let ctx = self.service.internal_context();
        self.service.call(&ctx, Op::new(request, COMMAND_TIMEOUT)).await?;
        Ok(())
    }
}

/// Fences the database, unless it was deleted. Returns the stamp of the note, with which 0.4.0 still accepts the directory.
fn set_fence(dir: &Path) -> io::Result<Option<Stamp>> {
    if Stamp::of(dir)?.is_some() {
        fence::set(dir)?;
    }
    Stamp::of(dir)
}

/// Returns `false` for an import that release 0.4.0 began, which sends the history through the log.
fn is_converted(record: &Record) -> bool {
    record.import.hash.starts_with(SEED_VERSION)
}
