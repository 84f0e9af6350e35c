//! Repairs damage at startup: the damaged part is set aside, and the node recovers the data from its peers.
//!
//! ```text
//! damaged       condition                          repair
//! engine        the log starts at index 1          new engine; the whole log is replayed
//! engine        the log was compacted              new engine and new log
//! log           the engine is intact, and the log  new log, based at the engine's position
//!               is readable at its position
//! log           otherwise                          new engine and new log
//! log, ballot                                      none: the node's votes are lost, so it refuses to start
//! ```
//!
//! 1. A new log stays in quarantine ([`raft_core::Quarantine`]) until it holds everything that the old one had or, if
//!    that is unknown, until an entry of a later term is committed.
//! 2. Nothing is set aside unless the cluster has another voter to recover the data from.
//! 3. Nothing is set aside if a newer release wrote any of it, because that release can read it.
//! 4. Damaged files move to a unique name in `damaged/`, and stay there until the node has recovered.
//! 5. The next start resumes after a crash at any point: the new log is complete before the old one is moved away, and
//!    is then renamed. Any other intermediate state is repaired like the damage itself.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use kv_state::{
    ApplyError,
    damage::damaged_file,
    identity::{Identity, IdentityError},
    jobs::FetchError,
    small_file::{self, SmallFileError},
};
use lsm_store::{
    Error, Executor, Position, Store, formats,
    vfs::{Vfs, VfsLock, create_dir_durable},
};
use raft_core::{LogIndex, LogPos, Membership, Quarantine, StartError, Term};

use crate::{
    config::ReplicaConfig,
    membership::is_only_voter,
    raft_log::{self, LogState, ballot_file, salvage::SalvagedLog},
    startup::open::{LOG_DIR, OpenError, STORE_DIR, log_options, store_options},
};

/// The temporary name of a replacement log.
pub(crate) const NEW_LOG_DIR: &str = "raft-log.new";
pub(crate) const DAMAGED_DIR: &str = "damaged";
/// A marker file whose presence makes the engine count as damaged.
pub(crate) const DIVERGED_MARKER: &str = "CONDEMNED";

/// The damaged files that were set aside in a data directory.
#[derive(Clone, Debug)]
pub struct SetAside {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
}

impl SetAside {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Self {
        Self { vfs, dir: data_dir.join(DAMAGED_DIR) }
    }

    /// Returns whether any files are set aside.
    pub(crate) fn exists(&self) -> Result<bool, OpenError> {
        self.vfs.exists(&self.dir).map_err(failed("look for", &self.dir))
    }

    /// Removes the files. Call it once the node has recovered. May block for a long time; leftovers are removed after
    /// the next start.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    pub fn remove(&self) -> io::Result<()> {
        if !self.vfs.exists(&self.dir)? {
            return Ok(());
        }
        remove_tree(&*self.vfs, &self.dir)?;
        self.dir.parent().map_or(Ok(()), |parent| self.vfs.sync_dir(parent))
    }
}

pub(crate) fn remove_tree(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    for path in vfs.list(dir)? {
        if vfs.unlink(&path).is_err() {
            remove_tree(vfs, &path)?;
        }
    }
    vfs.remove_dir(dir)
}

/// Marks the engine as diverged: its files are intact but hold wrong data. The next start treats it as damaged.
///
/// # Errors
/// Fails if the marker file cannot be written.
pub fn condemn_store(vfs: &dyn Vfs, data_dir: &Path) -> Result<(), SmallFileError> {
    small_file::replace(vfs, &data_dir.join(DIVERGED_MARKER), b"")
}

/// Returns a corruption error if [`condemn_store`] has marked the engine as diverged.
pub(crate) fn check_diverged(vfs: &dyn Vfs, data_dir: &Path) -> Result<(), OpenError> {
    let marker = data_dir.join(DIVERGED_MARKER);
    if !vfs.exists(&marker).map_err(failed("look for", &marker))? {
        return Ok(());
    }
    let detail = "the data differ from those of the other nodes";
    Err(Error::corruption(&data_dir.join(STORE_DIR), 0, detail).into())
}

/// Clears the mark after the engine has been set aside.
pub(crate) fn clear_diverged(vfs: &dyn Vfs, data_dir: &Path) -> Result<(), OpenError> {
    let marker = data_dir.join(DIVERGED_MARKER);
    match vfs.exists(&marker).map_err(failed("look for", &marker))? {
        true => vfs.unlink(&marker).map_err(failed("remove", &marker)),
        false => Ok(()),
    }
}

/// A data directory that failed to open because of damage.
pub(crate) struct Damaged<'a> {
    pub(crate) vfs: &'a Arc<dyn Vfs>,
    pub(crate) dir: &'a Path,
    pub(crate) config: &'a ReplicaConfig,
    pub(crate) identity: &'a Identity,
    pub(crate) lock: &'a Arc<dyn VfsLock>,
    pub(crate) seed: u64,
}

/// Completes or rolls back a log replacement that a crash interrupted.
pub(crate) fn finish_log_swap(vfs: &dyn Vfs, dir: &Path) -> Result<(), OpenError> {
    let (log, new) = (dir.join(LOG_DIR), dir.join(NEW_LOG_DIR));
    if !vfs.exists(&new).map_err(failed("look for", &new))? {
        return Ok(());
    }
    if vfs.exists(&log).map_err(failed("look for", &log))? {
        // It may be incomplete, and is created again if it is still needed.
        return remove_tree(vfs, &new).map_err(failed("remove", &new));
    }
    vfs.rename(&new, &log).map_err(failed("rename", &new))?;
    vfs.sync_dir(dir).map_err(failed("sync", dir))
}

impl Damaged<'_> {
    /// Sets the damaged part aside so that the next attempt to open succeeds. Returns a description of the repair.
    ///
    /// # Errors
    /// Returns `damage` itself if it does not indicate damage, [`OpenError::OnlyCopy`] or [`OpenError::BallotLost`] if
    /// a repair is unsafe, or a version error if a newer release wrote any of the data.
    pub(crate) fn repair(&self, damage: OpenError) -> Result<String, OpenError> {
        let Some(part) = self.damaged_part(&damage) else { return Err(damage) };
        for part in [LOG_DIR, STORE_DIR] {
            formats::newest_in(&**self.vfs, &self.dir.join(part))?;
        }
        if part == STORE_DIR {
            match self.open_log() {
                Ok(Some(log)) => return self.replace_engine(damage, log),
                Err(newer) if newer.is_newer() => return Err(newer.into()),
                Ok(None) | Err(_) => {}
            }
        }
        self.replace_log(damage)
    }

    /// Returns the damaged directory, if `error` indicates damage.
    fn damaged_part(&self, error: &OpenError) -> Option<&'static str> {
        match error {
            OpenError::Storage(error) | OpenError::Apply(ApplyError::Engine(error)) => {
                let file = damaged_file(error)?;
                let is_in = |part: &&str| file.starts_with(self.dir.join(part));
                [LOG_DIR, STORE_DIR].into_iter().find(is_in)
            }
            // The log has lost its tail, or is a stale copy.
            OpenError::Replay(FetchError::Damaged { .. })
            | OpenError::Identity(IdentityError::LogLost { .. })
            | OpenError::Consensus(StartError::AppliedBeyondLog { .. }) => Some(LOG_DIR),
            // The engine has lost recent data, or is a stale copy.
            OpenError::SnapshotMissing { .. } => Some(STORE_DIR),
            OpenError::Directory { .. }
            | OpenError::InUse { .. }
            | OpenError::Identity(_)
            | OpenError::Peers(_)
            | OpenError::Replay(_)
            | OpenError::Apply(_)
            | OpenError::Consensus(_)
            | OpenError::OnlyCopy { .. }
            | OpenError::BallotLost { .. } => None,
        }
    }

    fn open_log(&self) -> Result<Option<LogState>, Error> {
        let options = log_options(self.config, self.identity, self.seed, None, false);
        let dir = self.dir.join(LOG_DIR);
        let opened = raft_log::open(Arc::clone(self.vfs), &dir, options, Arc::clone(self.lock))?;
        Ok(opened.map(|log| log.state))
    }

    /// Replaces the engine, given that the log is intact.
    fn replace_engine(&self, damage: OpenError, log: LogState) -> Result<String, OpenError> {
        if log.base.index == LogIndex(0) {
            self.set_aside(STORE_DIR)?;
            return Ok(self.describe_repair(&damage, "the state is rebuilt from the log"));
        }
        let membership = log.memberships.last().map(|(_at, membership)| membership);
        let damage = self.require_other_voter(membership.map(|it| &**it), damage)?;
        let quarantine = quarantine(log.quarantine, Some(log.last.index), log.ballot.term);
        self.set_aside(STORE_DIR)?;
        self.swap_log(LogState {
            ballot: log.ballot,
            quarantine: Some(quarantine),
            ..self.initial_state()
        })?;
        Ok(self.describe_repair(&damage, "the data is recovered from the other nodes"))
    }

    fn replace_log(&self, damage: OpenError) -> Result<String, OpenError> {
        let dir = self.dir.join(LOG_DIR);
        let log_id = self.identity.store_id(LOG_DIR);
        let ballot = match ballot_file::read(&**self.vfs, &dir, log_id) {
            Ok(Some(found)) => found.ballot,
            Err(newer) if newer.is_newer() => return Err(newer.into()),
            Ok(None) | Err(_) => return Err(self.ballot_lost(damage)),
        };
        let held = self.engine_position()?;
        let salvaged = SalvagedLog::read(&**self.vfs, &dir, log_id, held.unwrap_or_default())?;
        let damage = self.require_other_voter(salvaged.membership.as_deref(), damage)?;
        let had = salvaged.last.map(|last| last.max(held.unwrap_or_default().index));
        let quarantine = Some(quarantine(salvaged.quarantine, had, ballot.term));
        if let Some(after) = salvaged.after {
            let base = after.base.index;
            self.swap_log(LogState { ballot, quarantine, ..after })?;
            let what = format!("everything after index {base} is recovered from the other nodes");
            return Ok(self.describe_repair(&damage, &what));
        }
        self.set_aside(STORE_DIR)?;
        self.swap_log(LogState { ballot, quarantine, ..self.initial_state() })?;
        Ok(self.describe_repair(&damage, "the data is recovered from the other nodes"))
    }

    /// Returns the engine's durable position, or `None` if the engine is damaged too.
    fn engine_position(&self) -> Result<Option<LogPos>, OpenError> {
        let options = store_options(self.config, self.identity, self.seed);
        let dir = self.dir.join(STORE_DIR);
        match Store::open(Arc::clone(self.vfs), &dir, options, Executor::Inline) {
            Ok(store) => {
                let Position { index, term, .. } = store.durable_position();
                Ok(Some(LogPos { term: Term(term), index: LogIndex(index) }))
            }
            Err(newer) if newer.is_newer() => Err(newer.into()),
            Err(_damaged) => Ok(None),
        }
    }

    /// Returns the empty log of a new node.
    fn initial_state(&self) -> LogState {
        LogState::bootstrap(self.config.initial_membership.clone())
    }

    /// Passes `damage` through if another voter has the data, and fails with [`OpenError::OnlyCopy`] otherwise.
    fn require_other_voter(
        &self,
        known: Option<&Membership>,
        damage: OpenError,
    ) -> Result<OpenError, OpenError> {
        let membership = known.unwrap_or(&self.config.initial_membership);
        if is_only_voter(membership, self.config.node_id) {
            let store = self.dir.join(STORE_DIR);
            return Err(OpenError::OnlyCopy { damage: Box::new(damage), store });
        }
        Ok(damage)
    }

    fn ballot_lost(&self, damage: OpenError) -> OpenError {
        let node = self.config.node_id;
        let info = self.config.initial_membership.nodes().get(&node);
        let addresses = info.map_or_else(
            || "PEER_ADDR/CLIENT_ADDR".to_owned(),
            |info| format!("{}/{}", info.peer_addr, info.client_addr),
        );
        OpenError::BallotLost { damage: Box::new(damage), node, addresses }
    }

    /// Replaces the damaged log with a new one.
    fn swap_log(&self, first: LogState) -> Result<(), OpenError> {
        let new = self.dir.join(NEW_LOG_DIR);
        let options = log_options(self.config, self.identity, self.seed, Some(first), false);
        drop(raft_log::open(Arc::clone(self.vfs), &new, options, Arc::clone(self.lock))?);
        self.set_aside(LOG_DIR)?;
        finish_log_swap(&**self.vfs, self.dir)
    }

    fn set_aside(&self, part: &str) -> Result<(), OpenError> {
        let from = self.dir.join(part);
        let exists = |path: &Path| self.vfs.exists(path).map_err(failed("look for", path));
        if !exists(&from)? {
            return Ok(());
        }
        let aside = self.dir.join(DAMAGED_DIR);
        create_dir_durable(&**self.vfs, &aside).map_err(failed("create", &aside))?;
        let mut number = 1;
        while exists(&aside.join(format!("{part}-{number}")))? {
            number += 1;
        }
        let to = aside.join(format!("{part}-{number}"));
        self.vfs.rename(&from, &to).map_err(failed("rename", &from))?;
        self.vfs.sync_dir(&aside).map_err(failed("sync", &aside))?;
        self.vfs.sync_dir(self.dir).map_err(failed("sync", self.dir))
    }

    fn describe_repair(&self, damage: &OpenError, what: &str) -> String {
        format!(
            "{damage}; it was set aside in {}, and {what}",
            self.dir.join(DAMAGED_DIR).display()
        )
    }
}

/// Returns the quarantine for a node whose log reached `had`, if known, and whose previous quarantine was `before`.
fn quarantine(before: Option<Quarantine>, had: Option<LogIndex>, term: Term) -> Quarantine {
    match (before, had) {
        (None, Some(had)) => Quarantine::Until(had),
        (Some(Quarantine::Until(before)), Some(had)) => Quarantine::Until(before.max(had)),
        (Some(Quarantine::After(_)), _) | (_, None) => Quarantine::After(term),
    }
}

fn failed<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> OpenError + 'a {
    move |source| OpenError::Directory { operation, dir: path.to_owned(), source }
}
