//! [`Contents`]: checks etcd's database and converts it, for an import and for its rehearsal.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use etcd_wire::backend::Backend;
use kv_config::members::MembersConfig;
use kv_node::discovery::{EtcdDatabase, EtcdSource};
use kv_replica::{Assignment, Progress, SeedOptions, StorageConfig, Survey, seed};
use kv_runtime::entropy;
use kv_state::{
    command,
    limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX},
};
use kv_types::{
    AccessChange, BCRYPT_COST_MAX, ChangeLog as _, EtcdImport, ImportStage, ROOT, RestoreMode,
    WriteOperation, WriteRequest, bcrypt_cost,
    units::{counted, show_size},
};
use lsm_store::{
    Executor,
    vfs::{RealVfs, Vfs},
};

use super::record::{Record, Stamp};
use kv_config::settings::ServerConfig;

const LOG_TARGET: &str = "kv_server::cli::etcd::restore::source";

/// Keys in messages are truncated to this length.
const KEY_BYTES_SHOWN: usize = 100;

/// A database that has been read once.
#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) backend: Backend,
    pub(crate) survey: Survey,
}

/// Returns the write that ends an import.
pub(super) fn restore_access(backend: &Backend) -> WriteOperation {
    let backup = backend.access.backup.clone();
    WriteOperation::Access(AccessChange::Restore { backup, mode: RestoreMode::Once })
}

impl Contents {
    pub(crate) fn read(backend: Backend) -> io::Result<Self> {
        if backend.is_cut_over()? {
            return Err(io::Error::other(
                "this etcd has been cut over to another cluster, and lacks the writes since: use that cluster, and keep etcd's alarm",
            ));
        }
        Ok(Self { survey: Survey::of(&backend, &backend.metadata()?)?, backend })
    }

    /// Returns the reasons why the database cannot be imported.
    pub(crate) fn problems(&self) -> Vec<String> {
        let keys = self.survey.oversized.first().map(|key| {
            format!(
                "etcd has {} of more than {KEY_BYTES_MAX} bytes, or with a value of more than {}: delete or shorten them in \
                 etcd. The first starts with {}",
                counted(self.survey.oversized.len() as u64, "key"),
                show_size(VALUE_BYTES_MAX as u64),
                key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii()
            )
        });
        let access = WriteRequest { tag: None, operation: restore_access(&self.backend) };
        let access = command::validate(command::encode(&access)).err();
        let access = access.map(|error| {
            format!("etcd's users and roles cannot be imported ({error}): change them in etcd")
        });
        let backup = &self.backend.access.backup;
        let roots = backup.users.iter().filter(|user| user.roles.iter().any(|role| role == ROOT));
        let cost = roots.filter_map(|user| bcrypt_cost(user.hash.expose())).min();
        let lockout = cost.filter(|cost| backup.enabled && *cost > BCRYPT_COST_MAX).map(|_cost| {
            format!(
                "no administrator's password could be verified: set one again in etcd, with a --bcrypt-cost of at most \
                 {BCRYPT_COST_MAX}"
            )
        });
        keys.into_iter().chain(access).chain(lockout).collect()
    }

    /// Describes the parts that an import changes or omits.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let oldest = self.survey.oldest;
        let history = (oldest > self.backend.oldest()).then(|| {
            format!("the history before revision {oldest} is dropped, because it has a key or a value that is too large")
        });
        self.backend.access.warnings.iter().cloned().chain(history).collect()
    }

    /// Prepares a node inside `dir`.
    pub(crate) fn convert(
        &self,
        dir: &Path,
        config: &ServerConfig,
        assignment: &Assignment,
        progress: &Progress,
    ) -> io::Result<()> {
        let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
        let (survey, storage) = (&self.survey, &StorageConfig::from(&config.storage));
        let (executor, entropy) = (Executor::Threads, entropy());
        seed(
            &vfs,
            dir,
            &self.backend,
            &SeedOptions { assignment, survey, storage, executor, progress, entropy },
        )
    }
}

/// The database in a node's own data directory. etcd cannot start while this exists.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) contents: Contents,
    pub(super) database: EtcdDatabase,
    pub(super) founders: MembersConfig,
    pub(super) member_ids: BTreeMap<String, u64>,
    pub(super) stamp: Stamp,
    pub(super) config: ServerConfig,
}

impl EtcdSource for Source {
    fn database(&self) -> EtcdDatabase {
        self.database.clone()
    }

    fn founders(&self) -> MembersConfig {
        let mut founders = self.founders.clone();
        // They are etcd's voters, any of which may have to lead the import.
        founders.standbys.clear();
        founders
    }

    fn member_id(&self, name: &str) -> Option<u64> {
        self.member_ids.get(name).copied()
    }

    fn convert(&self, assignment: &Assignment, progress: &Progress) -> io::Result<()> {
        let import = EtcdImport { stage: ImportStage::Agreed, ..self.database.import.clone() };
        tracing::info!(target: LOG_TARGET, revision = import.revision.0, "importing etcd's database");
        let dir = &self.config.data_dir;
        Record { import, stamp: self.stamp, end_index: 0 }.write(dir)?;
        self.contents.convert(dir, &self.config, assignment, progress)
    }
}
