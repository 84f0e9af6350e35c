//! Starts a cluster from etcd's data directories.
//!
//! 1. Before a directory is formatted, the node verifies etcd's files, and records the revision and the hash of the database.
//! 2. The founders choose a database during discovery, and those that have it convert it into tables (`source`).
//! 3. The nodes start, but hold their clients back. The leader logs an incarnation and the users (`importer`).
//! 4. Each node keeps etcd from starting (`fence`), and accepts clients once a majority has done so.
//!
//! Until the last step, `member/` is only read.

pub(super) mod fence;
pub(super) mod force;
mod importer;
pub(super) mod record;
pub(super) mod source;

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use etcd_wire::member::{DATABASE_PATH, Member, MemberDirectory};
use futures::future::BoxFuture;
use kv_client::Client;
use kv_config::{
    members::{ClusterState, MembersConfig},
    settings::{OperationsConfig, ServerConfig},
};
use kv_net::Connector;
use kv_node::discovery::{EtcdDatabase, EtcdOrigin, EtcdSource};
use kv_replica::{IMPORTED_FILE, IMPORTING_FILE, NODE_DATA, finish_recovery_in_place};
use kv_service::Service;
use kv_state::identity::IDENTITY_FILE;
use kv_types::{EtcdImport, ImportStage};
use lsm_store::vfs::RealVfs;

use self::{
    importer::Importer,
    record::{Record, Stamp, remove},
    source::{Contents, Source},
};
use super::translation::Translation;

const LOG_TARGET: &str = "kv_server::cli::etcd::restore";

/// The timeout of each command of an import.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The files that an import adds to those of a node.
pub(super) const IMPORT_FILES: [&str; 3] = [IMPORTED_FILE, IMPORTING_FILE, EtcdOrigin::FILE];

pub(super) const START_OVER: &str = "stop all members, move everything but member/ out of their data directories, and start them again";

/// The flags that concern existing data.
#[derive(Clone, Debug)]
pub struct Restore {
    pub(super) is_forced: bool,
    /// Where etcd kept its log. This store keeps its own in the data directory.
    pub(super) wal_dir: Option<PathBuf>,
}

impl Restore {
    pub(super) fn translate(to: &mut Translation, dir: &Path) -> Self {
        // As in etcd, these matter only at the first start, and so they stay in unit files.
        if [IDENTITY_FILE, DATABASE_PATH].iter().any(|name| dir.join(name).exists()) {
            for flag in ["discovery", "discovery-endpoints", "discovery-srv", "discovery-token"] {
                if !to.text(flag).is_empty() {
                    to.warn(
                        flag,
                        "ignored, since this member has data; a new one needs --initial-cluster",
                    );
                }
            }
        }
        let wal_dir = Some(to.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
        Self { is_forced: to.text("force-new-cluster") == "true", wal_dir }
    }

    /// Examines the data directory before the node starts, and adapts the settings to it. Returns the database to import.
    ///
    /// # Errors
    /// The directory is in a state that the node must not start from.
    pub fn prepare(
        &self,
        config: &ServerConfig,
        settings: &mut OperationsConfig,
    ) -> io::Result<Option<Arc<dyn EtcdSource>>> {
        let dir = &config.data_dir;
        finish_recovery_in_place(&RealVfs, dir).map_err(io::Error::other)?;
        let is_formatted = dir.join(IDENTITY_FILE).exists();
        let source = if is_formatted { None } else { self.begin(config, &mut settings.members)? };
        let record = check(dir)?;
        force::apply(dir, self.is_forced, is_formatted)?;
        settings.holds_clients = record.is_some() || !is_formatted;
        settings.etcd_import = record.map(|record| record.import);
        Ok(source.map(|source| Arc::new(source) as _))
    }

    /// Records the database, if there is one, in a directory that is not formatted yet.
    fn begin(
        &self,
        config: &ServerConfig,
        members: &mut MembersConfig,
    ) -> io::Result<Option<Source>> {
        let dir = &config.data_dir;
        if fence::is_set(dir)? {
            return Err(io::Error::other(
                "its member/ holds only kv-server's note, and the node's own files are missing: put them back, or replace this \
                 member and start it on a new directory",
            ));
        }
        let Some(stamp) = Stamp::of(dir)? else {
            if has_files(&dir.join("member")) {
                return Err(io::Error::other(format!(
                    "it has etcd's member/, but no {DATABASE_PATH}: restore a snapshot, or move member/ aside"
                )));
            }
            if dir.join("member").is_dir() {
                fs::remove_dir_all(dir.join("member"))?;
            }
            return IMPORT_FILES.iter().try_for_each(|stale| remove(dir, stale)).map(|()| None);
        };
        if let Some(problem) = occupied_names(dir).next() {
            return Err(io::Error::other(problem));
        }
        let (member, log) = MemberDirectory::open_incomplete(dir, self.wal_dir.as_deref())?;
        let mut founders = members.clone();
        let member_ids = self.choose_founders(&member, &mut founders)?;
        // With the state `auto`, the running node needs its own settings, to let other nodes add themselves.
        if !members.is_auto() {
            members.clone_from(&founders);
        }
        let cluster_id = member.cluster_id.filter(|_| !self.is_forced && !member_ids.is_empty());
        // Otherwise, the other members show whether the rest of the log matters.
        if cluster_id.is_none() || founders.peers.len() == 1 {
            log.check_applied()?;
        }
        let contents = Contents::read(member.backend)?;
        if let Some(problem) = contents.problems().into_iter().next() {
            return Err(io::Error::other(problem));
        }
        let (revision, hash) = (contents.survey.revision, contents.survey.hash.clone());
        tracing::info!(target: LOG_TARGET,
            revision = revision.0,
            hash,
            auth = contents.backend.access.backup.enabled,
            "found etcd's database"
        );
        contents
            .warnings()
            .iter()
            .for_each(|warning| tracing::warn!(target: LOG_TARGET, "{warning}"));
        let import = EtcdImport { revision, hash, stage: ImportStage::Comparing };
        remove(dir, IMPORTED_FILE)?;
        Record { import: import.clone(), stamp, end_index: 0 }.write(dir)?;
        let database =
            EtcdDatabase { import, cluster_id, applied: log.applied, logged: log.logged };
        Ok(Some(Source { contents, database, founders, member_ids, stamp, config: config.clone() }))
    }

    /// Sets the founders. Like etcd, it prefers the members in the directory to the `initial-*` flags, which are often stale: the
    /// first member of a grown cluster lists only itself, and would split off. After a restore, the token stays that of
    /// the flags, or an empty founder could not connect and notice the database.
    ///
    /// Returns etcd's ids of the founders by name, or none if the flags apply.
    fn choose_founders(
        &self,
        found: &MemberDirectory,
        members: &mut MembersConfig,
    ) -> io::Result<BTreeMap<String, u64>> {
        members.state = ClusterState::New;
        let mut ids = BTreeMap::new();
        let voters: Vec<&Member> = found.members.iter().filter(|it| !it.is_learner).collect();
        let is_own = |it: &Member| it.name == members.name || it.peer_urls == members.peer_urls();
        if self.is_forced || matches!(&*found.members, [only] if is_own(only)) {
            members.peers = [(members.name.clone(), members.peer_urls().to_vec())].into();
            ids.insert(members.name.clone(), found.member_id);
        } else if found.members.len() > 1 {
            let Some(own) = voters.iter().find(|it| it.id == found.member_id) else {
                return Err(io::Error::other(
                    "it belongs to a learner or a removed member: move it aside, and add this member again once the others run",
                ));
            };
            // etcd does not require unique names, and may not have stored them. Each node publishes its own later.
            let flag = members.name.clone();
            let given = |it: &Member| {
                if it.name.is_empty() && it.id == own.id { flag.clone() } else { it.name.clone() }
            };
            let name = |it: &Member| match given(it) {
                name if name.is_empty() => format!("{:x}", it.id),
                name if voters.iter().filter(|other| given(other) == name).count() == 1 => name,
                name => format!("{name}-{:x}", it.id),
            };
            ids.extend(voters.iter().map(|it| (name(it), it.id)));
            members.name = name(own);
            members.peers = voters.iter().map(|it| (name(it), it.peer_urls.clone())).collect();
            members.advertise_peer.clone_from(&own.peer_urls);
            // Members that were added later have no token in their flags.
            if let Some(id) = found.cluster_id {
                members.token = format!("etcd-{id:x}");
            }
        }
        Ok(ids)
    }

    /// Returns the task that opens the node to clients. It reaches the node through `connector`, at `address`.
    pub fn finish(
        dir: PathBuf,
        service: Arc<Service>,
        address: SocketAddr,
        connector: Arc<dyn Connector>,
    ) -> BoxFuture<'static, ()> {
        if service.view().settings().etcd_import.is_none() {
            return Box::pin(async move { importer::admit_once_replicated(&service, dir).await });
        }
        let kv = Client::builder()
            .endpoints([address.to_string()])
            .connector(connector)
            .discover(false)
            .timeout(COMMAND_TIMEOUT)
            .attempt_timeout(COMMAND_TIMEOUT);
        Box::pin(async move {
            match kv.connect_lazily() {
                Ok(kv) => Importer { service, kv, dir }.run().await,
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, %error, "cannot import etcd's database")
                }
            }
        })
    }
}

/// Describes the files beside `member/` that have names which a new node would take over.
pub(super) fn occupied_names(dir: &Path) -> impl Iterator<Item = String> {
    let paths = NODE_DATA.iter().map(|name| dir.join(name)).filter(|path| has_files(path));
    paths.map(|path| format!("a node would overwrite {}: move it elsewhere", path.display()))
}

/// Returns whether `path` is anything but absent or a tree of empty directories.
fn has_files(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| !entry.is_ok_and(|it| !has_files(&it.path()))),
        Err(_) => path.symlink_metadata().is_ok(),
    }
}

/// Checks that any database beside the node's files is the one that it was founded on.
pub(super) fn check(dir: &Path) -> io::Result<Option<Record>> {
    let record = Record::read(dir)?;
    let is_done = record.as_ref().is_none_or(|it| it.import.stage == ImportStage::Done);
    let problem = match (&record, Stamp::of(dir)?) {
        (Some(record), Some(found)) if record.stamp.matches(found) => {
            return Ok(Some(record.clone()));
        }
        (_, Some(_)) if fence::is_set(dir)? => return Ok(record),
        (_, None) if is_done => return Ok(record),
        (_, None) => format!(
            "{DATABASE_PATH} was removed before its import ended: put it back, or restore all members again"
        ),
        (_, Some(_)) if is_done => format!(
            "it holds this node's data, and a {DATABASE_PATH} that was not imported or has been replaced since; to keep the \
             node's data, move member/ aside; to use etcd's, {START_OVER}"
        ),
        (_, Some(_)) => format!("{DATABASE_PATH} was replaced during its import: {START_OVER}"),
    };
    Err(io::Error::other(problem))
}
