//! [`Importer`]: takes a running node through the stages of an import, and then lets its clients in.
//!
//! No client can write before the end, and the last command of the import is the first change of users and roles. So the import
//! has ended if and only if their epoch is not 0.

use std::{
    error::Error,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use etcd_wire::member::MemberDirectory;
use kv_client_core::{Client, import_once};
use kv_node::service::Service;
use kv_state::level::Level;
use kv_types::ImportStage;
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    founders::{Comparison, Reports, compare, is_same, others, pause, survey},
    record::{Record, Stamp},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Founders rarely start at the same moment, so a missing one is not worth a warning before this time.
const WARNING_DELAY: Duration = Duration::from_secs(5);
/// The time for which a majority waits for the other founders, one of which may reveal a mistake with its database.
const QUORUM_DELAY: Duration = Duration::from_secs(5);

type Failure = Box<dyn Error + Send + Sync>;

pub(super) struct Importer {
    pub(super) service: Arc<Service>,
    /// An in-process client, which passes the closed gate.
    pub(super) kv: Client,
    pub(super) dir: PathBuf,
    pub(super) wal_dir: Option<PathBuf>,
}

impl Importer {
    /// Runs until the node accepts clients.
    pub(super) async fn run(self) {
        let gate = self.service.view().client_gate();
        while let Err(error) = self.advance().await {
            let activity = format!("unable to import etcd's database, and retrying: {error}");
            gate.close(&activity);
            tracing::error!("{activity}");
            sleep(RETRY_INTERVAL).await;
        }
        gate.open();
    }

    async fn advance(&self) -> Result<(), Failure> {
        let mut record = Record::read(&self.dir)?.ok_or("the file IMPORTING is missing")?;
        let view = self.service.view();
        // The settings are outdated if the node has restarted within the process.
        view.client_gate().announce(record.import.clone());
        if record.import.stage == ImportStage::Comparing {
            self.agree(&record).await;
            self.enter(ImportStage::Agreed, &mut record).await?;
        }
        if record.import.stage == ImportStage::Agreed {
            view.client_gate().close("importing etcd's database");
            record.end_index = tokio::select! {
                biased;
                index = self.ended() => index,
                failure = self.import_while_leading(&record) => return Err(failure),
            };
            self.enter(ImportStage::Done, &mut record).await?;
            tracing::info!(revision = record.import.revision, "imported etcd's database");
        }
        // After a restart, the state may be behind the record.
        while view.applied().index.0 < record.end_index {
            pause().await;
        }
        Ok(())
    }

    /// Records a stage, and then reports it.
    async fn enter(&self, stage: ImportStage, record: &mut Record) -> Result<(), Failure> {
        record.import.stage = stage;
        let (written, dir) = (record.clone(), self.dir.clone());
        spawn_blocking(move || written.write(&dir)).await??;
        self.service.view().client_gate().announce(record.import.clone());
        Ok(())
    }

    /// Waits until a majority of the founders is known to have this database. After a conflict, the node stays up, so that they all see it.
    async fn agree(&self, record: &Record) {
        let (gate, began) = (self.service.view().client_gate(), Instant::now());
        let (others, mut reports) = (others(&self.service).await, Reports::new());
        let mut quorum_at = None;
        loop {
            reports.extend(survey(&self.service).await);
            match compare(&record.import, &others, &reports) {
                Comparison::Equal => return,
                Comparison::Quorum(node) => {
                    if quorum_at.get_or_insert_with(Instant::now).elapsed() >= QUORUM_DELAY {
                        tracing::warn!(
                            missing = node,
                            "importing etcd's database without all members, since a majority has the same one"
                        );
                        return;
                    }
                }
                Comparison::Missing(_) if began.elapsed() < WARNING_DELAY => {}
                Comparison::Missing(node) => {
                    let members = self.service.view().members();
                    let address =
                        members.iter().find(|it| it.id == node).map_or("", |it| &it.peer_addr);
                    let activity = format!(
                        "waiting for node {node} at {address} to compare etcd's database: a majority must run this \
                         program, since it cannot join real etcd members. After a restore they need the same \
                         --initial-cluster-token; to change it, {START_OVER}",
                        START_OVER = super::START_OVER
                    );
                    if gate.close(&activity) {
                        tracing::warn!("{activity}");
                    }
                }
                Comparison::Conflict(activity) => {
                    if gate.close(&activity) {
                        tracing::error!("{activity}");
                    }
                }
            }
            pause().await;
        }
    }

    /// Waits for the end of the import, and returns a log index at or after it.
    async fn ended(&self) -> u64 {
        let mut epochs = self.service.view().access_changes();
        // The sender lives as long as the service.
        epochs.wait_for(|epoch| *epoch > 0).await.map_or(0, |epoch| *epoch)
    }

    /// Imports whenever this node leads. Returns only on failure.
    async fn import_while_leading(&self, record: &Record) -> Failure {
        let view = self.service.view();
        let mut roles = view.roles();
        loop {
            while roles.borrow_and_update().leader != Some(view.id()) {
                self.replace_idle_leader(record).await;
                drop(timeout(RETRY_INTERVAL, roles.changed()).await);
            }
            let deposed =
                async { drop(roles.wait_for(|role| role.leader != Some(view.id())).await) };
            tokio::select! {
                () = deposed => {}
                imported = self.import(record) => match imported {
                    Ok(()) => std::future::pending().await,
                    Err(failure) => return failure,
                },
            }
        }
    }

    /// Takes over from a leader that lacks this database, and so would never import it.
    async fn replace_idle_leader(&self, record: &Record) {
        let (view, reports) = (self.service.view(), survey(&self.service).await);
        let leader = view.roles().borrow().leader;
        let Some(theirs) = leader.and_then(|it| reports.get(&it.get())) else { return };
        if !theirs.as_ref().is_some_and(|it| is_same(&record.import, it))
            && let Err(error) = self.kv.cluster().transfer_leadership(Some(view.id().get())).await
        {
            tracing::info!(%error, "cannot take over from a leader without etcd's database; retrying");
        }
    }

    async fn import(&self, record: &Record) -> Result<(), Failure> {
        // A follower that still compares could not take over, if this node failed and was the only one to know the result.
        while survey(&self.service)
            .await
            .values()
            .flatten()
            .any(|it| it.stage == ImportStage::Comparing && is_same(&record.import, it))
        {
            pause().await;
        }
        // The leader of named members raises the level by itself, to the highest that they support.
        while self.service.view().applied().level < Level::FOUR {
            pause().await;
        }
        let (dir, wal_dir) = (self.dir.clone(), self.wal_dir.clone());
        let member =
            spawn_blocking(move || MemberDirectory::open(&dir, wal_dir.as_deref())).await??;
        if !Stamp::of(&self.dir)?.is_some_and(|found| record.stamp.matches(found)) {
            return Err("it has changed since the node started".into());
        }
        let after = self.service.view().applied().revision;
        tracing::info!(after, revision = record.import.revision, "importing etcd's database");
        let access = member.backend.access.backup.clone();
        let imported = import_once(&self.kv, Arc::new(member.backend), access).await;
        imported.map_err(|error| format!("{error}; {}", error.hint()).into())
    }
}
