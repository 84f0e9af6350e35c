//! Handles the damage that prevents a start: the unusable part is set aside, and everything intact stays in use.
//!
//! ```text
//! unusable      condition                          repair
//! engine        the log starts at index 1          new engine; the whole log is replayed
//! engine        the log was compacted              new engine, until a snapshot from any member replaces it
//! diverged      another voter exists               a copy of both is kept; new engine, and the committed entries go too
//! log           the engine is intact, and the      new log with the intact entries after the engine's position
//!               membership at its position known
//! log           otherwise                          new engine and new log
//! log, ballot                                      none: the node's votes are lost, so it refuses to start
//! ```
//!
//! Damaged tables do not prevent a start; see `crate::repair`.
//!
//! 1. A new log that lacks entries stays in quarantine ([`raft_core::Quarantine`]) until it holds everything that the
//!    old one had or, if that is unknown, until an entry of a later term is committed.
//! 2. Nothing that is still needed is set aside unless the cluster has another voter to recover the data from.
//! 3. Nothing is set aside if a newer release wrote any of it, because that release can read it.
//! 4. Damaged files move to a unique name in `damaged/`, and stay there until the node has recovered.
//! 5. The next start resumes after a crash at any point: the new log is complete before the old one is moved away, and
//!    is then renamed. Any other intermediate state is repaired like the damage itself.

use std::{io, path::Path, sync::Arc};

use kv_state::{
    ApplyError,
    identity::{Identity, IdentityError},
};
use lsm_store::{
    Error, Executor, Position, Store,
    error::damaged_file,
    formats,
    small_file::{self, SmallFileError},
    vfs::{Vfs, VfsLock, create_dir_durable},
};
use raft_core::{
    Ballot, Entry, LogIndex, LogPos, Membership, PersistSeq, Quarantine, StartError, Term, WriteOp,
};
use raft_log::{
    FetchError, LogDone, LogJob,
    parts::{LogState, OpenedLog, SalvagedLog, read_ballot, read_summary},
};

use crate::{
    config::ReplicaConfig,
    directories::{DAMAGED_DIR, LOG_DIR, STORE_DIR, remove_tree},
    kept::{self, Reason},
    membership::is_only_voter,
    repair::set_aside::names,
    startup::{
        error::OpenError,
        options::{log_options, store_options},
    },
};

/// The temporary name of a replacement log.
pub(crate) const NEW_LOG_DIR: &str = "raft-log.new";
/// A marker file whose presence makes the engine count as damaged.
pub(crate) const DIVERGED_MARKER: &str = "CONDEMNED";
/// The name under which such an engine is set aside. No peer is ever repaired from it.
const DIVERGED_DIR: &str = "diverged";

/// Moves the directory `part` of a data directory aside, if it exists, under the next free variant of `name`.
fn move_aside(vfs: &dyn Vfs, data_dir: &Path, part: &str, name: &str) -> Result<(), OpenError> {
    let (from, aside) = (data_dir.join(part), data_dir.join(DAMAGED_DIR));
    let exists = |path: &Path| vfs.exists(path).map_err(failed("look for", path));
    if !exists(&from)? {
        return Ok(());
    }
    create_dir_durable(vfs, &aside).map_err(failed("create", &aside))?;
    for to in names(data_dir, name) {
        if !exists(&to)? {
            vfs.rename(&from, &to).map_err(failed("rename", &from))?;
            break;
        }
    }
    vfs.sync_dir(&aside).map_err(failed("sync", &aside))?;
    vfs.sync_dir(data_dir).map_err(failed("sync", data_dir))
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
    if !is_diverged(vfs, data_dir)? {
        return Ok(());
    }
    let detail = "the data differ from those of the other nodes";
    Err(Error::corruption(&data_dir.join(STORE_DIR), 0, detail).into())
}

fn is_diverged(vfs: &dyn Vfs, data_dir: &Path) -> Result<bool, OpenError> {
    let marker = data_dir.join(DIVERGED_MARKER);
    vfs.exists(&marker).map_err(failed("look for", &marker))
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
            match self.open_log().map(|log| log.map(|it| it.state)) {
                Ok(Some(log)) => return self.replace_engine(damage, &log),
                Err(newer) if newer.is_newer() => return Err(newer.into()),
                Ok(None) | Err(_) => {}
            }
        }
        self.replace_log(damage)
    }

    /// Returns the damaged directory, if `error` indicates damage.
    pub(crate) fn damaged_part(&self, error: &OpenError) -> Option<&'static str> {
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

    fn open_log(&self) -> Result<Option<OpenedLog>, Error> {
        let options = log_options(self.config, self.identity, self.seed, None, false);
        let dir = self.dir.join(LOG_DIR);
        raft_log::parts::open(Arc::clone(self.vfs), &dir, options, Arc::clone(self.lock))
    }

    /// Replaces the engine, given that the log is intact.
    fn replace_engine(&self, damage: OpenError, log: &LogState) -> Result<String, OpenError> {
        let membership = log.memberships.last().map(|(_at, membership)| &**membership);
        let is_diverged = is_diverged(&**self.vfs, self.dir)?;
        let has_peer = membership.is_some_and(|it| !is_only_voter(it, self.config.node_id));
        if log.base.index == LogIndex(0) && !(is_diverged && has_peer) {
            self.keep_if_diverged(log.last)?;
            self.set_engine_aside()?;
            return Ok(self.describe_repair(&damage, "the state is rebuilt from the log"));
        }
        let damage = self.require_other_voter(membership, damage)?;
        self.keep_if_diverged(log.last)?;
        if is_diverged {
            self.drop_committed_entries()?;
        }
        self.set_engine_aside()?;
        Ok(self.describe_repair(&damage, "the data is recovered from the other nodes"))
    }

    /// Keeps a copy of diverged data. Nothing proves that the majority is right: it may have been restored from images.
    fn keep_if_diverged(&self, last: LogPos) -> Result<(), OpenError> {
        // After a crash, the engine may be gone although the marker is still there.
        let has_engine = self.vfs.exists(&self.dir.join(STORE_DIR)).unwrap_or(true);
        if !is_diverged(&**self.vfs, self.dir)? || !has_engine {
            return Ok(());
        }
        let reason = Reason { text: "this node's data differed from the majority's".into(), last };
        kept::copy(&**self.vfs, self.dir, &reason).map_err(failed("keep a copy of", self.dir))
    }

    /// Compacts the log up to its commit hint. The entries may be what has diverged, in which case a replay would diverge again.
    fn drop_committed_entries(&self) -> Result<(), OpenError> {
        let Some(OpenedLog { state, reader, writer, .. }) = self.open_log()? else { return Ok(()) };
        let (commit, last) = (state.commit_hint, state.last.index);
        let Some(first) = state.position(commit).and_then(|at| state.restarted_at(at)) else {
            return Ok(());
        };
        let mut entries: Vec<Entry> = Vec::new();
        let mut next = commit.next();
        while next <= last {
            entries.extend(reader.fetch(next, last, usize::MAX)?);
            next = entries.last().map_or(next, |entry| entry.pos.index.next());
        }
        drop((reader, writer));
        self.swap_log(first, entries, commit)
    }

    fn replace_log(&self, damage: OpenError) -> Result<String, OpenError> {
        let dir = self.dir.join(LOG_DIR);
        let log_id = self.identity.store_id(LOG_DIR);
        let ballot = match read_ballot(&**self.vfs, &dir, log_id) {
            Ok(Some(found)) => found.ballot,
            Err(newer) if newer.is_newer() => return Err(newer.into()),
            Ok(None) | Err(_) => return Err(self.ballot_lost(damage)),
        };
        let held = self.engine_position()?.unwrap_or_default();
        let mut salvaged = SalvagedLog::read(&**self.vfs, &dir, log_id, held)?;
        // A release that does not maintain the summary may have run since it was written.
        let newest = |state: &LogState| state.memberships.last().map(|(at, _)| *at);
        let logged = salvaged.membership.as_ref().map(|(at, _)| *at);
        let summary = read_summary(&**self.vfs, self.dir).filter(|it| newest(it) >= logged);
        salvaged.quarantine = salvaged.quarantine.or(summary.as_ref().and_then(|it| it.quarantine));
        let members = summary.as_ref().and_then(|it| it.memberships.last());
        let members = members.or(salvaged.membership.as_ref()).map(|(_at, it)| Arc::clone(it));
        // An unusable engine is found again by the next attempt, and is then rebuilt from this log.
        let base = match held.index {
            LogIndex(0) => {
                summary.and_then(|it| it.restarted_at(held)).or(Some(self.initial_state()))
            }
            LogIndex(_) => salvaged.after.take().or_else(|| summary?.restarted_at(held)),
        };

        let entries = salvaged.entries_after(held, usize::MAX);
        let end = entries.last().map_or(held, |entry| entry.pos);
        // Older files were copied over the directory, as in a rollback by kubeadm. The vote keeps the node from casting another
        // in this term. Those of later terms are lost, as with any image: the marks are as old, so the roll call reveals that.
        let is_ballot_stale = ballot.term < end.term;
        let ballot = match is_ballot_stale {
            true => Ballot { term: end.term, voted_for: Some(self.config.node_id) },
            false => ballot,
        };
        let is_complete = salvaged.last >= Some(held.index)
            && salvaged.end(ballot.term).is_some_and(|had| end >= had);
        if let Some(base) = base.clone().filter(|_| is_complete) {
            let commit = salvaged.commit_hint.min(end.index);
            self.swap_log(LogState { ballot, quarantine: None, ..base }, entries, commit)?;
            return Ok(self.describe_repair(&damage, "every entry that is still needed was intact"));
        }
        let damage = self.require_other_voter(members.as_deref(), damage)?;
        let had = salvaged.last.map(|last| last.max(held.index));
        let quarantine = Some(quarantine(salvaged.quarantine, had, ballot.term));
        if let Some(base) = base {
            // The entries before the gap may have been overwritten in it, so none of them counts as committed.
            self.swap_log(LogState { ballot, quarantine, ..base }, entries, held.index)?;
            let what =
                format!("everything after index {} is recovered from the other nodes", end.index);
            return Ok(self.describe_repair(&damage, &what));
        }
        self.keep_if_diverged(end)?;
        self.set_engine_aside()?;
        self.swap_log(
            LogState { ballot, quarantine, ..self.initial_state() },
            Vec::new(),
            LogIndex(0),
        )?;
        Ok(self.describe_repair(&damage, "the data is recovered from the other nodes"))
    }

    /// Returns the engine's durable position, or `None` if the engine is unusable too.
    fn engine_position(&self) -> Result<Option<LogPos>, OpenError> {
        if is_diverged(&**self.vfs, self.dir)? {
            return Ok(None);
        }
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

    /// Replaces the damaged log with one that starts as `first` and holds `entries`.
    fn swap_log(
        &self,
        first: LogState,
        entries: Vec<Entry>,
        commit_hint: LogIndex,
    ) -> Result<(), OpenError> {
        let new = self.dir.join(NEW_LOG_DIR);
        let options = log_options(self.config, self.identity, self.seed, Some(first), false);
        let opened =
            raft_log::parts::open(Arc::clone(self.vfs), &new, options, Arc::clone(self.lock))?;
        if let Some(mut log) = opened.filter(|_| !entries.is_empty()) {
            let (seq, append) = (PersistSeq(1), entries.into());
            let write = WriteOp { seq, ballot: None, truncate_from: None, append, commit_hint };
            let written = match log.writer.handle(vec![LogJob::Write(write)]) {
                LogDone::Persisted { upto } if upto == seq => Ok(()),
                LogDone::Persisted { .. } => Err(io::ErrorKind::StorageFull.into()),
                LogDone::Failed { reason } => Err(io::Error::other(reason)),
            };
            written.map_err(failed("write to", &new))?;
            log.writer.close()?;
        }
        move_aside(&**self.vfs, self.dir, LOG_DIR, LOG_DIR)?;
        finish_log_swap(&**self.vfs, self.dir)
    }

    fn set_engine_aside(&self) -> Result<(), OpenError> {
        let (vfs, marker) = (&**self.vfs, self.dir.join(DIVERGED_MARKER));
        if !is_diverged(vfs, self.dir)? {
            return move_aside(vfs, self.dir, STORE_DIR, STORE_DIR);
        }
        move_aside(vfs, self.dir, STORE_DIR, DIVERGED_DIR)?;
        vfs.unlink(&marker).map_err(failed("remove", &marker))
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
        (Some(Quarantine::After(before)), _) => Quarantine::After(before.max(term)),
        (_, None) => Quarantine::After(term),
    }
}

pub(crate) fn failed<'a>(
    operation: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> OpenError + 'a {
    move |source| OpenError::Directory { operation, dir: path.to_owned(), source }
}
