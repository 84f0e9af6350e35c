//! [`open`]: builds the components of a replica from a data directory.
//!
//! ```text
//! DIR/LOCK        held for the lifetime of the process
//! DIR/IDENTITY    the directory's owner; fsynced before anything else is written
//! DIR/BOOTSTRAP   how a node with `node.peers` got its ids (`unassigned.rs`)
//! DIR/PEERS       the peers' pinned storage ids
//! DIR/BALLOT      a copy of the log's last ballot
//! DIR/SUMMARY     a copy of the log's memberships and quarantine
//! DIR/raft-log/   the replicated log; the name `log` is left free for diagnostic logs
//! DIR/store/      the engine; its `incoming` holds a snapshot that is being received
//! DIR/snapshot/   a snapshot for peers to fetch; removed at every start
//! DIR/damaged/    damaged files, until the node has recovered, and data that is kept for the operator (`kept.rs`)
//! ```
//!
//! 1. Lock the directory, then claim the identity.
//! 2. Open the log and the engine, each bound to the storage id. Check that log base ≤ engine position ≤ last log
//!    index and commit hint ≤ last log index; each mismatch has its own error. If the log starts after a snapshot
//!    that the engine has not adopted yet, the engine adopts it first.
//! 3. Replay (engine position, commit hint] into the state machine, up to the first entry that needs damaged data.
//! 4. Start consensus. If the engine is behind the log's base, consensus runs without it until a snapshot arrives.
//! 5. If any step failed because of damage, set the damaged part aside and restart at step 2 (`rebuild.rs`).
//!
//! Startup is idempotent: it writes only missing data, so a crash at any point leads to the same state.

use std::{path::Path, sync::Arc};

use kv_state::{
    Applier, StateReader, StoreHome,
    audit::AuditScope,
    identity::{DirectoryState, Identity, IdentityError, IdentityFile, boot_seed},
};
use kv_types::Threshold;
use lsm_store::{
    Executor, IncomingSnapshot, Options,
    events::EventSink,
    vfs::{Vfs, VfsLock},
};
use raft_core::{LogIndex, LogPos, Membership, Micros, Raft, StartError, codec};
use raft_log::{
    LogReader, LogWriter,
    parts::{LogState, OpenedLog, SummaryFile},
};

use super::{
    claim::{lock_directory, refuse_unclaimed_data},
    error::OpenError,
    options::{log_options, store_options},
};
use crate::{
    capacity::space::SpaceWatch,
    config::ReplicaConfig,
    consensus::{Consensus, ConsensusParts, backlog::Backlog},
    directories::{LOG_DIR, SNAPSHOT_DIR, STORE_DIR},
    io::ReplicaInput,
    kept,
    membership::{is_only_voter, peer_pins::PeerPins},
    repair::{PATCH_FILE, RepairSource, Repairer, set_aside::SetAside},
    snapshot::{SnapshotReceiver, SnapshotSource},
    startup::{
        etcd_directory::refuse_etcd_directory,
        rebuild::{Damaged, check_diverged, failed, finish_log_swap},
        unassigned::BootstrapFile,
    },
};

/// The limit on repairs per start. After the second repair, both the log and the engine are new.
const REPAIRS_MAX: usize = 3;

/// The components of one replica.
#[derive(Debug)]
pub struct Parts<W> {
    /// Consensus and the waiting callers.
    pub consensus: Consensus<W>,
    /// The writer that appends to the log and syncs it.
    pub log_writer: LogWriter,
    /// The state machine, which applies committed entries.
    pub applier: Applier,
    /// A cloneable reader of old log entries.
    pub log_reader: LogReader,
    /// A cloneable reader of the state.
    pub state_reader: StateReader,
    /// The source of snapshots for other nodes.
    pub snapshot_source: SnapshotSource,
    /// The receiver of snapshots from other nodes.
    pub snapshot_receiver: SnapshotReceiver,
    /// The peers' pinned storage ids.
    pub peer_pins: PeerPins,
    /// The monitor of free disk space.
    pub space: SpaceWatch,
    /// The damaged files, to be removed once consensus reports that the node has recovered.
    pub set_aside: SetAside,
    /// The node that this directory belongs to.
    pub identity: Identity,
    /// A summary of the startup.
    pub report: StartReport,
}

/// A summary of the state found on disk at startup, for logging.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StartReport {
    /// Whether the directory was formatted by this start.
    pub formatted: bool,
    /// The last position in the log.
    pub last: LogPos,
    /// The last index that the engine had flushed.
    pub durable: LogIndex,
    /// The number of entries replayed from the log.
    pub replayed: u64,
    /// The file, offset and size of an incomplete last record that was truncated, if any.
    pub torn_tail: Option<String>,
    /// A description of each instance of damage and its repair.
    pub mended: Vec<String>,
}

/// Opens the replica in `data_dir`, formatting an empty directory. An engine with a damaged table is set aside and
/// replaced as a whole; see [`open_repairable`] for the alternative.
///
/// Blocks on disk I/O: it reads the whole log once and applies the entries that are committed but not flushed.
/// `seed` determines election timeouts and new storage ids, so draw a fresh one from the operating system at each
/// start. `now` must come from the same clock as in all later calls.
///
/// # Errors
/// Returns an [`OpenError`] if the directory is unusable, or damaged beyond automatic repair.
pub fn open<W>(
    vfs: Arc<dyn Vfs>,
    data_dir: &Path,
    config: &ReplicaConfig,
    executor: Executor,
    seed: u64,
    now: Micros,
) -> Result<Parts<W>, OpenError> {
    open_with(vfs, data_dir, config, OpenOptions::plain(executor, seed, now))
}

/// The arguments of [`open_with`].
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions {
    /// The way in which the engine runs its background work.
    pub executor: Executor,
    /// The maximum number of concurrent compactions.
    pub compaction_threads: usize,
    /// The seed of election timeouts and new storage ids.
    pub seed: u64,
    /// The current time.
    pub now: Micros,
    /// The commands to audit, including those that are replayed.
    pub audit: AuditScope,
}

impl OpenOptions {
    /// Returns the options with one compaction thread and no auditing.
    #[must_use]
    pub const fn plain(executor: Executor, seed: u64, now: Micros) -> Self {
        Self { executor, compaction_threads: 1, seed, now, audit: AuditScope::Off }
    }
}

/// Like [`open`], with auditing.
///
/// # Errors
/// As for [`open`].
pub fn open_with<W>(
    vfs: Arc<dyn Vfs>,
    data_dir: &Path,
    config: &ReplicaConfig,
    options: OpenOptions,
) -> Result<Parts<W>, OpenError> {
    open_as(vfs, data_dir, config, options, Engine::Intact)
}

/// Like [`open_with`], but keeps an engine with damaged tables in use. The driver must run the [`Repairer`], and take
/// its apply jobs through [`Applier::next_job`].
///
/// # Errors
/// As for [`open`].
pub fn open_repairable<W>(
    vfs: Arc<dyn Vfs>,
    data_dir: &Path,
    config: &ReplicaConfig,
    options: OpenOptions,
) -> Result<(Parts<W>, Repairer), OpenError> {
    let parts = open_as(vfs, data_dir, config, options, Engine::Repairable)?;
    let (state, log) = (parts.state_reader.clone(), parts.log_reader.clone());
    let source = RepairSource::new(state, log, parts.set_aside.clone());
    Ok((parts, Repairer::new(source, data_dir.join(PATCH_FILE))))
}

/// The engine that a replica is opened with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Engine<'a> {
    /// The one in the data directory, unless a table is damaged.
    Intact,
    /// The one in the data directory, even with damaged tables.
    Repairable,
    /// The one in this directory, which was salvaged from the node's own.
    Salvaged(&'a Path),
}

pub(crate) fn open_as<W>(
    vfs: Arc<dyn Vfs>,
    data_dir: &Path,
    config: &ReplicaConfig,
    options: OpenOptions,
    engine: Engine<'_>,
) -> Result<Parts<W>, OpenError> {
    let (node_id, seed) = (config.node_id, options.seed);
    refuse_etcd_directory(&*vfs, data_dir)?;
    let lock = lock_directory(&*vfs, data_dir)?;
    refuse_unclaimed_data(&*vfs, data_dir)?;
    let (cluster_id, newest) = (config.cluster_id, config.newest_level);
    let bootstrap = BootstrapFile::of(&*vfs, data_dir, cluster_id, node_id)?;
    let identity = match bootstrap.storage_id {
        Some(id) => Identity::claim_as(&*vfs, data_dir, cluster_id, node_id, id, newest)?,
        None => Identity::claim(&*vfs, data_dir, cluster_id, node_id, seed, newest)?,
    };
    let founders = bootstrap.assignment.as_ref().and_then(|assignment| assignment.founders.clone());
    let founded = founders.map(|it| ReplicaConfig { initial_membership: it, ..config.clone() });
    let config = founded.as_ref().unwrap_or(config);
    let identity = IdentityFile::new(Arc::clone(&vfs), data_dir, identity, newest);
    let peer_pins = PeerPins::open(Arc::clone(&vfs), data_dir)?;
    finish_log_swap(&*vfs, data_dir)?;
    kept::copy_if_requested(&*vfs, data_dir).map_err(failed("keep a copy of", data_dir))?;
    let (mut repaired, mut may_retry) = (Vec::new(), engine == Engine::Repairable);
    loop {
        let context = OpenContext { vfs: &vfs, data_dir, config, lock: &lock, options, engine };
        let opened = check_diverged(&*vfs, data_dir)
            .and_then(|()| context.open_parts(&identity, peer_pins.clone()));
        let damage = match opened {
            Ok(mut parts) => {
                bootstrap.spend(&*vfs, data_dir)?;
                parts.report.mended.splice(..0, repaired);
                return Ok(parts);
            }
            Err(error) => error,
        };
        // Without quarantine, the core would not recover the data that is set aside.
        if !config.raft.quarantine || repaired.len() >= REPAIRS_MAX {
            return Err(damage);
        }
        let (vfs, lock) = (&vfs, &lock);
        let identity = &identity.get();
        let damaged = Damaged { vfs, dir: data_dir, config, identity, lock, seed };
        // A replay that runs into damage records it, so the next one stops short of it.
        if damaged.damaged_part(&damage) != Some(STORE_DIR) || !std::mem::take(&mut may_retry) {
            repaired.push(damaged.repair(damage)?);
        }
    }
}

/// The arguments of [`open`], shared by all attempts.
struct OpenContext<'a> {
    vfs: &'a Arc<dyn Vfs>,
    data_dir: &'a Path,
    config: &'a ReplicaConfig,
    lock: &'a Arc<dyn VfsLock>,
    options: OpenOptions,
    engine: Engine<'a>,
}

/// Selects the log's file format by the feature level in `IDENTITY`.
#[derive(Debug)]
struct LevelFormats(IdentityFile);

impl raft_log::parts::FormatSource for LevelFormats {
    fn formats(&self) -> lsm_store::formats::Formats {
        self.0.get().level.formats()
    }
}

impl OpenContext<'_> {
    /// Performs steps 2 to 4 of the module documentation.
    fn open_parts<W>(
        &self,
        identity_file: &IdentityFile,
        peer_pins: PeerPins,
    ) -> Result<Parts<W>, OpenError> {
        let Self { vfs, data_dir, config, lock, options, engine } = *self;
        let OpenOptions { executor, compaction_threads, seed, now, audit } = options;
        let (node_id, identity) = (config.node_id, &identity_file.get());
        let formatted = identity.state == DirectoryState::Formatting;
        let first = formatted.then(|| LogState::bootstrap(config.initial_membership.clone()));
        let helper = executor == Executor::Threads;
        let log_options = log_options(config, identity, seed, first, helper);
        let log_dir = data_dir.join(LOG_DIR);
        let opened =
            raft_log::parts::open(Arc::clone(vfs), &log_dir, log_options, Arc::clone(lock))?;
        let Some(log) = opened else {
            return Err(IdentityError::LogLost { dir: data_dir.to_owned() }.into());
        };
        let (base, own_dir) = (log.state.base, data_dir.join(STORE_DIR));
        // A log that starts at index 1 rebuilds the engine without any peer.
        let refuse_damaged = engine != Engine::Repairable || base.index == LogIndex(0);
        let store_options =
            Options { compaction_threads, refuse_damaged, ..store_options(config, identity, seed) };
        let store_dir = if let Engine::Salvaged(dir) = engine { dir } else { &own_dir };
        let home = StoreHome::new(Arc::clone(vfs), store_dir);
        let store = home.open(store_options.clone(), executor, base)?;
        let durable = LogIndex(store.now().durable_position().index);
        let membership = match log.state.memberships.last() {
            Some((_index, membership)) => Arc::clone(membership),
            None => Arc::new(Membership::unknown()),
        };
        let is_state_lost = durable < base.index;
        let mut repaired = Vec::new();
        if is_state_lost {
            let missing =
                OpenError::SnapshotMissing { dir: data_dir.to_owned(), base, applied: durable };
            if !config.raft.quarantine || is_only_voter(&membership, node_id) {
                return Err(missing);
            }
            // An empty engine is the result of a repair that was already reported.
            if durable > LogIndex(0) {
                repaired.push(format!("{missing}; the data is recovered from the other nodes"));
            }
        }
        check_consistent(&log.state, durable)?;
        let source_dir = data_dir.join(SNAPSHOT_DIR);
        let snapshot_source = SnapshotSource::open(node_id, store.clone(), source_dir)?;

        let mut applier =
            Applier::open(node_id, store.clone(), &config.limits, identity_file.clone())?;
        applier.set_audit_scope(audit);
        let event_cache =
            Threshold::new("event cache", config.storage.recent_writes_bytes()).at_least(256);
        applier.set_event_cache_bytes(event_cache.get());
        let replayed_bytes = if is_state_lost { 0 } else { replay(&log, &mut applier, config)? };
        if formatted {
            identity_file.set_ready()?;
        }

        let OpenedLog { mut writer, reader, state, bytes, torn_tail } = log;
        writer.follow(Arc::new(LevelFormats(identity_file.clone())));
        writer.summarize_in(SummaryFile::new(Arc::clone(vfs), data_dir))?;
        let applied = applier.applied();
        let partial = partial_snapshot(&home, applied.index)?;
        let logged_after = applied.index.max(base.index);
        let (mut backlog, unapplied_bytes) =
            read_backlog(&reader, logged_after, state.last.index, config)?;
        let recovered = state.clone().into_recovered(logged_after, unapplied_bytes, bytes);
        let raft_seed = boot_seed(seed, node_id, "election timeouts");
        let mut raft = Raft::new(node_id, config.raft.clone(), recovered, raft_seed, now)?;
        raft.transfer_when_apply_stalls();
        raft.resign_when_outpaced();
        raft.campaign_in_order();
        if is_state_lost {
            raft.mark_state_lost();
            backlog.on_state_lost(base.index);
        }
        let report = StartReport {
            formatted,
            last: state.last,
            durable,
            replayed: applied.index.0 - durable.0,
            torn_tail,
            mended: repaired,
        };
        // Further damage in an engine that is set aside is no news.
        let lenient =
            Options { refuse_damaged: false, events: EventSink::default(), ..store_options };
        let set_aside =
            SetAside::new(Arc::clone(vfs), data_dir, lenient, (identity.store_id(LOG_DIR), base));
        let mut consensus = Consensus::new(
            ConsensusParts {
                node_id,
                cluster_id: identity.cluster_id,
                raft,
                membership,
                waiting_proposals_max: config.limits.queue,
                waiting_reads_max: config.raft.max_waiting_reads,
                storage: config.storage.clone(),
                history: config.history,
                applied,
                state: applier.reader(),
                backlog,
                replayed_bytes,
                received: partial.map(|(_id, index)| index),
                persist_stall: config.raft.persist_stall,
                linger_max: config.raft.commit_delay * 2,
                newest_level: config.newest_level,
                level: identity.level,
                is_recovered: state.quarantine.is_none() && !is_state_lost && !set_aside.exists(),
            },
            now,
        );
        consensus.handle(now, ReplicaInput::Leases(applier.take_lease_news()));
        Ok(Parts {
            consensus,
            log_writer: writer,
            state_reader: applier.reader(),
            applier,
            log_reader: reader,
            snapshot_source,
            snapshot_receiver: SnapshotReceiver::new(
                store,
                partial.map(|(id, _index)| id),
                identity_file.clone(),
            ),
            peer_pins,
            space: SpaceWatch::new(Arc::clone(vfs), data_dir, config.storage.space_reserve_bytes),
            set_aside,
            identity: identity_file.get(),
            report,
        })
    }
}

/// Checks that the log and the engine are consistent before anything is replayed.
fn check_consistent(log: &LogState, durable: LogIndex) -> Result<(), StartError> {
    if durable > log.last.index {
        return Err(StartError::AppliedBeyondLog { applied: durable, last: log.last });
    }
    if log.commit_hint > log.last.index {
        return Err(StartError::CommitBeyondLog { hint: log.commit_hint, last: log.last });
    }
    Ok(())
}

/// Returns the id and index of a snapshot that an earlier process partially received. Removes an obsolete one.
fn partial_snapshot(
    home: &StoreHome,
    applied: LogIndex,
) -> Result<Option<(u128, LogIndex)>, OpenError> {
    let Some(partial) = IncomingSnapshot::resume(Arc::clone(&home.vfs), &home.dir)? else {
        return Ok(None);
    };
    let index = LogIndex(partial.position().index);
    if index <= applied {
        partial.abort()?;
        return Ok(None);
    }
    Ok(Some((partial.id(), index)))
}

/// Applies the committed entries that the engine lacks, and returns their encoded size.
fn replay(
    log: &OpenedLog,
    applier: &mut Applier,
    config: &ReplicaConfig,
) -> Result<u64, OpenError> {
    let mut bytes = 0;
    let mut next = applier.applied().index.next();
    let (begin, end) = (applier.applied().index, log.state.commit_hint);
    while next <= end {
        config.progress.set(LogIndex(next.0 - 1 - begin.0), LogIndex(end.0 - begin.0));
        let entries = log.reader.fetch(next, end, config.storage.replay_chunk_bytes)?;
        let entries = &entries[..applier.readable_prefix(&entries)];
        if entries.is_empty() {
            break;
        }
        bytes += entries.iter().map(|entry| codec::encoded_len(entry) as u64).sum::<u64>();
        applier.apply::<()>(entries, &[])?;
        next = applier.applied().index.next();
    }
    Ok(bytes)
}

/// Reads the entries above `applied`. Returns their summary and their encoded size.
fn read_backlog(
    reader: &LogReader,
    applied: LogIndex,
    last: LogIndex,
    config: &ReplicaConfig,
) -> Result<(Backlog, usize), OpenError> {
    let mut backlog = Backlog::default();
    let mut bytes = 0;
    let mut next = applied.next();
    while next <= last {
        let entries = reader.fetch(next, last, config.storage.replay_chunk_bytes)?;
        backlog.append(&entries);
        for entry in &entries {
            bytes += codec::encoded_len(entry);
            next = entry.pos.index.next();
        }
    }
    Ok((backlog, bytes))
}

#[cfg(test)]
mod tests {
    use lsm_store::vfs::RealVfs;

    use super::*;

    #[test]
    fn file_as_data_directory_is_reported() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = lock_directory(&RealVfs, file.path()).err().unwrap().to_string();
        assert!(error.ends_with(": it is a file, not a directory"), "{error}");
    }
}
