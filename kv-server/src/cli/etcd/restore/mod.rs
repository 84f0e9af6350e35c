//! Starts a cluster from etcd's data directories.
//!
//! 1. Before a directory is formatted, the node verifies etcd's files, and records the revision and the hash of the database.
//! 2. The node starts, but holds its clients back, until a majority of the founders has the same database (`founders`).
//! 3. The leader imports through the log. Its successor resumes, or hands over to one with the database (`importer`).
//! 4. Each node records the end, and accepts clients.
//!
//! `member/` is only ever read.

mod force;
mod founders;
mod importer;
mod record;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use etcd_wire::member::{DATABASE_PATH, Member, MemberDirectory};
use kv_client_core::Client;
use kv_config::members::{ClusterState, MembersConfig};
use kv_replica::{IMPORTED_FILE, IMPORTING_FILE, finish_recovery_in_place};
use kv_state::identity::IDENTITY_FILE;
use kv_types::{EtcdImport, ImportStage};
use lsm_store::vfs::RealVfs;

use self::{
    importer::Importer,
    record::{Record, Stamp, remove},
};
use super::translation::Translation;
use crate::{config::OperationsConfig, server::Server};

/// The timeout of each command of an import.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

const START_OVER: &str = "stop all members, delete everything but member/ in their data directories, and start them again";

/// The flags that concern existing data.
#[derive(Clone, Debug)]
pub(super) struct Restore {
    is_forced: bool,
    /// Where etcd kept its log. This store keeps its own in the data directory.
    wal_dir: Option<PathBuf>,
}

impl Restore {
    pub(super) fn translate(to: &mut Translation) -> Self {
        let wal_dir = Some(to.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
        Self { is_forced: to.text("force-new-cluster") == "true", wal_dir }
    }

    /// Examines the data directory before the node starts, and adapts the settings to it.
    pub(super) fn prepare(&self, dir: &Path, settings: &mut OperationsConfig) -> io::Result<()> {
        finish_recovery_in_place(&RealVfs, dir).map_err(io::Error::other)?;
        let is_formatted = dir.join(IDENTITY_FILE).exists();
        let record =
            if is_formatted { check(dir)? } else { self.begin(dir, &mut settings.members)? };
        force::apply(dir, self.is_forced, is_formatted)?;
        settings.holds_clients = record.is_some() || !is_formatted;
        settings.etcd_import = record.map(|record| record.import);
        Ok(())
    }

    /// Records the database, if there is one, in a directory that is not formatted yet.
    fn begin(&self, dir: &Path, members: &mut MembersConfig) -> io::Result<Option<Record>> {
        for stale in [IMPORTED_FILE, IMPORTING_FILE] {
            remove(dir, stale)?;
        }
        if !dir.join("member").exists() {
            return Ok(None);
        }
        let stamp = Stamp::of(dir)?.ok_or_else(|| {
            io::Error::other(format!("it has etcd's member/, but no {DATABASE_PATH}: restore a snapshot, or delete member/"))
        })?;
        let member = MemberDirectory::open(dir, self.wal_dir.as_deref())?;
        let (revision, hash) = member.backend.fingerprint()?;
        let access = &member.backend.access;
        tracing::info!(revision, hash, auth = access.backup.enabled, "found etcd's database");
        for warning in &access.warnings {
            tracing::warn!("{warning}");
        }
        self.choose_founders(&member, members)?;
        let import = EtcdImport { revision, hash, stage: ImportStage::Comparing };
        let record = Record { import, stamp, end_index: 0 };
        record.write(dir)?;
        Ok(Some(record))
    }

    /// Sets the founders. Like etcd, it prefers the members in the directory to the `initial-*` flags, which are often stale: the
    /// first member of a grown cluster lists only itself, and would split off. After a restore, the token stays that of
    /// the flags, or an empty founder could not connect and notice the database.
    fn choose_founders(
        &self,
        found: &MemberDirectory,
        members: &mut MembersConfig,
    ) -> io::Result<()> {
        members.state = ClusterState::New;
        let is_voter = |it: &&Member| !it.is_learner && !it.name.is_empty();
        let voters: Vec<&Member> = found.members.iter().filter(is_voter).collect();
        let is_own = |it: &Member| it.name == members.name || it.peer_urls == members.peer_urls();
        if self.is_forced || matches!(&*found.members, [only] if is_own(only)) {
            members.peers = [(members.name.clone(), members.peer_urls().to_vec())].into();
        } else if found.members.len() > 1 {
            let Some(own) = voters.iter().find(|it| it.id == found.member_id) else {
                return Err(io::Error::other(
                    "it belongs to a learner or a removed member: delete it, and add this member again once the others run",
                ));
            };
            // etcd does not require unique names.
            let name =
                |it: &Member| match voters.iter().filter(|other| other.name == it.name).count() {
                    1 => it.name.clone(),
                    _ => format!("{}-{:x}", it.name, it.id),
                };
            members.name = name(own);
            members.peers = voters.iter().map(|it| (name(it), it.peer_urls.clone())).collect();
            members.advertise_peer.clone_from(&own.peer_urls);
            // Members that were added later have no token in their flags.
            if let Some(id) = found.cluster_id {
                members.token = format!("etcd-{id:x}");
            }
        }
        Ok(())
    }

    /// Starts the task that opens the node to clients.
    pub(super) fn attach(&self, dir: &Path, server: &Server) {
        let service = Arc::clone(server.service());
        if service.view().settings().etcd_import.is_none() {
            return server.spawn(async move { founders::guard_empty(&service).await });
        }
        let kv = Client::builder()
            .endpoints([server.client_addr().to_string()])
            .connector(server.in_process())
            .discover(false)
            .timeout(COMMAND_TIMEOUT)
            .attempt_timeout(COMMAND_TIMEOUT);
        let (dir, wal_dir) = (dir.to_owned(), self.wal_dir.clone());
        server.spawn(async move {
            match kv.connect_lazily() {
                Ok(kv) => Importer { service, kv, dir, wal_dir }.run().await,
                Err(error) => tracing::error!(%error, "cannot import etcd's database"),
            }
        });
    }
}

/// Checks that any database beside the node's files is the one that it was founded on.
fn check(dir: &Path) -> io::Result<Option<Record>> {
    let record = Record::read(dir)?;
    let is_done = record.as_ref().is_none_or(|it| it.import.stage == ImportStage::Done);
    let problem = match (&record, Stamp::of(dir)?) {
        (Some(record), Some(found)) if record.stamp.matches(found) => {
            return Ok(Some(record.clone()));
        }
        (_, None) if is_done => return Ok(record),
        (_, None) => format!(
            "{DATABASE_PATH} was removed before its import ended: put it back, or restore all members again"
        ),
        (_, Some(_)) if is_done => format!(
            "it holds this node's data, and a {DATABASE_PATH} that was not imported or has been replaced since; to keep the \
             node's data, delete member/; to use etcd's, {START_OVER}"
        ),
        (_, Some(_)) => format!("{DATABASE_PATH} was replaced during its import: {START_OVER}"),
    };
    Err(io::Error::other(problem))
}
