//! [`recover`]: creates a single-node cluster from one node's data after a permanent loss of quorum.
//!
//! ```text
//! old directory                                    new directory, under a temporary name until it is complete
//! engine: the flushed state        ── copied ───►  engine
//! log: all later entries           ── copied ───►  log: based at the flushed state; this node is the only member
//! ```
//!
//! 1. The old node is only opened, as at any start, so it could still rejoin its cluster.
//! 2. The rest of its log is copied whether or not it is known to be committed, since it holds every acknowledged write
//!    that reached this node. Writes that did not reach it are lost.
//! 3. The new cluster has a new id, so that it rejects nodes of the old one. It never reuses a node id.
//! 4. It starts an incarnation, so that it does not reuse the revisions of the writes that are lost.
//!    Those may have taken or released locks, so the existing leases cannot be renewed.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use kv_state::{
    Author, SUPERUSER, command,
    identity::{IDENTITY_FILE, Identity, IdentityError},
    jobs::{ApplyDone, ApplyJob},
    level::Level,
    limits::{LONG_TTL_MS_MAX, Limits},
};
use kv_types::{
    BackupChange, Incarnation, IncarnationId, IncarnationOrigin, LEASE_FENCE, Revision,
    WriteOperation, WriteRequest,
    revision_clock::{SKEW_MAX_MS, first_revision},
    takeover::Leases,
};
use lsm_store::{Executor, vfs::Vfs};
use raft_core::{
    Ballot, Body, Entry, FetchId, LogIndex, LogPos, Membership, MembershipError, Micros, NodeId,
    NodeInfo, PersistSeq, SnapshotMeta, WriteOp,
};
use raft_log::{FetchError, LogDone, LogJob};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::{
    config::{HistoryConfig, ReplicaConfig, StorageConfig},
    directories::remove_tree,
    snapshot::{Received, SnapshotAnswer, SnapshotJob, SnapshotNews},
    startup::{
        error::OpenError,
        etcd_directory::{refuse_etcd_directory, refuse_unfinished_import},
        open::{Engine, OpenOptions, Parts, open_as},
    },
};

/// The name, or name suffix, of the new directory until it is complete.
const STAGING: &str = ".incomplete";

/// This machine's clock is trusted if it is at most a week after the end of the log.
const OUTAGE_MAX_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The time by which the fence outlasts the longest lease, which allows for an expiry that has to be logged again.
const FENCE_MARGIN_MS: u64 = 60_000;

/// The number of bytes of entries copied per batch.
const CHUNK_BYTES: usize = 4 << 20;

/// The result of a successful [`recover`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovery {
    /// The id of the only node, which is unchanged.
    pub node_id: NodeId,
    /// The node's addresses, which are unchanged.
    pub info: NodeInfo,
    /// The id of the new cluster.
    pub cluster_id: u128,
    /// The last position in the old log. The node with the highest one, comparing terms first, has the most data.
    pub last: LogPos,
    /// The number of trailing entries that were not known to be committed.
    pub uncertain: u64,
    /// The last revision of the old cluster that was recovered.
    pub revision: Revision,
    /// `false` if the node was still recovering from data loss, in which case another node may have more data.
    pub was_whole: bool,
}

/// Describes a recovery for the operator.
#[must_use]
pub fn describe_recovery(recovery: &Recovery) -> String {
    let Recovery { last, uncertain, revision, was_whole, .. } = recovery;
    let mut text = format!(
        "recovered all data up to revision {revision}: the log ends in term {} at index {}",
        last.term, last.index
    );
    if *uncertain > 0 {
        text +=
            &format!("; its last {uncertain} entries may not have been committed, and are kept");
    }
    if !was_whole {
        text.push_str("; this node had lost data before, so another one may have more");
    }
    text
}

/// An error from [`recover`]. The old directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The source is not a node's data directory.
    #[error("{dir} is not the data directory of a node: it has no IDENTITY file")]
    Nothing {
        /// The directory.
        dir: PathBuf,
    },
    /// The destination is not empty.
    #[error("{dir} is not empty: name an empty directory, or one that does not exist")]
    Exists {
        /// The directory.
        dir: PathBuf,
    },
    /// The node is not in its own membership, if it has one.
    #[error(
        "the node of {dir} was removed, or never received the list of members: use another node's data"
    )]
    Stranger {
        /// The directory.
        dir: PathBuf,
    },
    /// A replica cannot be opened, for example because it is damaged.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The old identity cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The old log cannot be read.
    #[error("the log cannot be copied: {0}")]
    Log(#[from] FetchError),
    /// The tables cannot be copied, or the new log cannot be written.
    #[error("the data cannot be copied: {reason}")]
    Copy {
        /// A description of the failure.
        reason: String,
    },
    /// An operation on the new directory failed.
    #[error("cannot {operation} {path}: {source}")]
    Directory {
        /// The operation that failed.
        operation: &'static str,
        /// The path that it failed on.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Creates a single-node cluster in `to`, which must be empty or absent, from the data of the stopped node in `from`.
///
/// Blocks until everything is copied. `seed` has the same meaning as for [`open`](crate::open()).
///
/// # Errors
/// Returns a [`RecoverError`] on failure. After a crash, `to` holds either a complete node or none.
pub fn recover(
    vfs: &Arc<dyn Vfs>,
    from: &Path,
    to: &Path,
    seed: u64,
) -> Result<Recovery, RecoverError> {
    recover_at(vfs, from, to, seed, Duration::ZERO)
}

/// Like [`recover`], with the time since the Unix epoch, by which later restores are ordered after this recovery.
///
/// # Errors
/// As for [`recover`].
pub fn recover_at(
    vfs: &Arc<dyn Vfs>,
    from: &Path,
    to: &Path,
    seed: u64,
    now: Duration,
) -> Result<Recovery, RecoverError> {
    recover_with(vfs, from, Engine::Intact, to, seed, now)
}

/// Like [`recover`], with the old node's engine or one that was salvaged from it.
pub(crate) fn recover_with(
    vfs: &Arc<dyn Vfs>,
    from: &Path,
    engine: Engine<'_>,
    to: &Path,
    seed: u64,
    now: Duration,
) -> Result<Recovery, RecoverError> {
    let exists = vfs.exists(to).map_err(failed("look for", to))?;
    if exists && !vfs.list(to).map_err(failed("list", to))?.iter().all(|path| is_ignorable(path)) {
        return Err(RecoverError::Exists { dir: to.to_owned() });
    }
    let staging = match exists {
        // `to` may be a mount point, so a sibling directory could not be renamed into it.
        true => to.join(STAGING),
        false => {
            let mut staging = to.as_os_str().to_owned();
            staging.push(STAGING);
            PathBuf::from(staging)
        }
    };
    let (recovery, _membership, mut new) = copy_node(vfs, (from, engine), &staging, seed)?;
    let Recovery { node_id, cluster_id, .. } = recovery;
    begin_incarnation(&mut new, xxh3_64(&cluster_id.to_le_bytes()), now)?;
    drop(new);
    // Opening the directory applies the new entries.
    let copy = (staging.as_path(), Engine::Intact);
    drop(open_replica(vfs, copy, node_id, cluster_id, Membership::unknown(), seed)?);
    if exists {
        move_content(&**vfs, &staging, to)?;
    } else {
        vfs.rename(&staging, to).map_err(failed("rename", &staging))?;
        let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or_else(|| Path::new("."));
        vfs.sync_dir(parent).map_err(failed("sync", parent))?;
    }
    Ok(recovery)
}

/// Replaces `to` with a sole voter that has applied the whole log of the node in `from`. Returns it open, with the old membership.
pub(crate) fn copy_node(
    vfs: &Arc<dyn Vfs>,
    (from, engine): (&Path, Engine<'_>),
    to: &Path,
    seed: u64,
) -> Result<(Recovery, Arc<Membership>, Parts<()>), RecoverError> {
    refuse_unfinished_import(&**vfs, from)?;
    let Some(identity) = Identity::read(&**vfs, from, Level::NEWEST)? else {
        refuse_etcd_directory(&**vfs, from)?;
        return Err(RecoverError::Nothing { dir: from.to_owned() });
    };
    let node_id = identity.node_id;
    let mut old = open_replica(
        vfs,
        (from, engine),
        node_id,
        identity.cluster_id,
        Membership::unknown(),
        seed,
    )?;
    if vfs.exists(to).map_err(failed("look for", to))? {
        remove_tree(&**vfs, to).map_err(failed("remove", to))?;
    }
    let (status, last) = (old.consensus.status(), old.report.last);
    let Some(info) = status.membership.nodes().get(&node_id).cloned() else {
        return Err(RecoverError::Stranger { dir: from.to_owned() });
    };
    let sole_voter =
        sole_voter(node_id, &info, status.membership.highest_id()).map_err(copy_failed)?;
    let cluster_id = next_cluster_id(identity.cluster_id, status.last_index, seed);
    let mut new =
        open_replica(vfs, (to, Engine::Intact), node_id, cluster_id, sole_voter.clone(), seed)?;

    let ballot = Some(Ballot { term: status.term, voted_for: None });
    let after = copy_tables(&mut old, &mut new, node_id, ballot, &sole_voter)?;
    copy_log(&old, &mut new, ballot, after, status.last_index)?;
    drop((old, new));
    // Opening the copy verifies it.
    let new =
        open_replica(vfs, (to, Engine::Intact), node_id, cluster_id, Membership::unknown(), seed)?;
    let recovery = Recovery {
        node_id,
        info,
        cluster_id,
        last,
        uncertain: last.index.0 - status.commit_index.0,
        revision: new.applier.applied().revision,
        was_whole: status.is_whole,
    };
    Ok((recovery, status.membership, new))
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RecoverError {
    move |source| RecoverError::Directory { operation, path: path.to_owned(), source }
}

/// Returns whether `path` is a leftover of `mkfs` or of an earlier attempt, so that its directory counts as empty.
fn is_ignorable(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == "lost+found" || name == STAGING)
}

/// Moves the contents of `from` to `to`. The identity moves last, because no node starts without it.
fn move_content(vfs: &dyn Vfs, from: &Path, to: &Path) -> Result<(), RecoverError> {
    let identity = from.join(IDENTITY_FILE);
    let mut content = vfs.list(from).map_err(failed("list", from))?;
    content.retain(|path| *path != identity);
    for path in content.iter().chain([&identity]) {
        if *path == identity {
            vfs.sync_dir(to).map_err(failed("sync", to))?;
        }
        let name = path.file_name().unwrap_or_default();
        vfs.rename(path, &to.join(name)).map_err(failed("rename", path))?;
    }
    vfs.remove_dir(from).map_err(failed("remove", from))?;
    vfs.sync_dir(to).map_err(failed("sync", to))
}

pub(crate) fn copy_failed(error: impl ToString) -> RecoverError {
    RecoverError::Copy { reason: error.to_string() }
}

/// Returns a single-voter membership that never reuses a node id of the old cluster.
fn sole_voter(
    node_id: NodeId,
    info: &NodeInfo,
    highest_id: NodeId,
) -> Result<Membership, MembershipError> {
    let info = NodeInfo { storage_id: None, ..info.clone() };
    let (nodes, voters) = (BTreeMap::from([(node_id, info)]), BTreeSet::from([node_id]));
    let voters = raft_core::Voters::Uniform(voters);
    Membership::from_parts(voters, BTreeSet::new(), BTreeSet::new(), nodes, highest_id)
}

fn next_cluster_id(old: u128, last: LogIndex, seed: u64) -> u128 {
    let mut bytes = b"kv cluster, recovered\0".to_vec();
    bytes.extend_from_slice(&old.to_le_bytes());
    bytes.extend_from_slice(&last.0.to_le_bytes());
    bytes.extend_from_slice(&seed.to_le_bytes());
    xxh3_128(&bytes)
}

/// Returns the configuration of a replica that is opened without its cluster.
pub(crate) fn offline_config(
    node_id: NodeId,
    cluster_id: u128,
    initial_membership: Membership,
) -> ReplicaConfig {
    ReplicaConfig {
        progress: Arc::default(),
        node_id,
        cluster_id,
        initial_membership,
        // Damage is an error, not set aside: there is no other node to get the data from.
        raft: raft_core::Config { quarantine: false, ..raft_core::Config::default() },
        limits: Limits::default(),
        history: HistoryConfig::default(),
        storage: StorageConfig { space_reserve_bytes: 0, ..StorageConfig::default() },
        newest_level: Level::NEWEST,
    }
}

fn open_replica(
    vfs: &Arc<dyn Vfs>,
    (dir, engine): (&Path, Engine<'_>),
    node_id: NodeId,
    cluster_id: u128,
    initial_membership: Membership,
    seed: u64,
) -> Result<Parts<()>, OpenError> {
    let config = offline_config(node_id, cluster_id, initial_membership);
    open_as(
        Arc::clone(vfs),
        dir,
        &config,
        OpenOptions::plain(Executor::Inline, seed, Micros(0)),
        engine,
    )
}

/// Flushes and copies the old node's committed state, and bases the new log on it. Returns its last index.
fn copy_tables(
    old: &mut Parts<()>,
    new: &mut Parts<()>,
    node_id: NodeId,
    ballot: Option<Ballot>,
    sole_voter: &Membership,
) -> Result<LogIndex, RecoverError> {
    if old.applier.applied().index == LogIndex(0) {
        return Ok(LogIndex(0));
    }
    let (done, _responses) = old.applier.handle::<()>(ApplyJob::Flush);
    if !matches!(done, ApplyDone::Applied(_)) {
        return Err(copy_failed(done.reason()));
    }
    let (now, id) = (Micros(0), FetchId(0));
    let fetch = SnapshotJob::Fetch { id, from: node_id, at_least: LogIndex(1) };
    let mut received = new.snapshot_receiver.handle(fetch);
    let meta = loop {
        let Received { question, news } = received;
        match (question, news) {
            (_, Some(SnapshotNews::Staged { meta, .. })) => break meta,
            (_, Some(SnapshotNews::Failed { reason, .. })) => return Err(copy_failed(reason)),
            (None, _) => return Err(copy_failed("nothing is asked for")),
            (Some(question), _) => {
                let source = &mut old.snapshot_source;
                if source.has_to_make(now, &question.ask) {
                    let meta_of = |index| {
                        let meta = old.consensus.snapshot_meta(index)?;
                        Some(SnapshotMeta { membership: Arc::new(sole_voter.clone()), ..meta })
                    };
                    source.make(now, meta_of).map_err(copy_failed)?;
                }
                let result = source.answer(now, question.ask).map_err(|error| error.to_string());
                received = new.snapshot_receiver.answer(SnapshotAnswer { id, result });
            }
        }
    };
    // Remove the checkpoint, which has no other receiver.
    old.snapshot_source.expire(Micros(u64::MAX));
    let after = meta.pos.index;
    write(new, LogJob::Install { seq: PersistSeq(1), ballot, meta })?;
    Ok(after)
}

/// Copies the entries after `after` and marks them committed. Membership entries become no-ops.
fn copy_log(
    old: &Parts<()>,
    new: &mut Parts<()>,
    ballot: Option<Ballot>,
    after: LogIndex,
    last: LogIndex,
) -> Result<(), RecoverError> {
    // The tables, if there are any, were the first write.
    let (mut next, mut seq) = (after.next(), PersistSeq(1 + u64::from(after > LogIndex(0))));
    while next <= last {
        let mut entries = old.log_reader.fetch(next, last, CHUNK_BYTES)?;
        for entry in &mut entries {
            if let Body::Config(_) = entry.body {
                *entry = Entry { pos: entry.pos, body: Body::Noop };
            }
        }
        let Some(commit_hint) = entries.last().map(|entry| entry.pos.index) else { break };
        let append = entries.into();
        write(
            new,
            LogJob::Write(WriteOp { seq, ballot, truncate_from: None, append, commit_hint }),
        )?;
        next = commit_hint.next();
        seq = PersistSeq(seq.0 + 1);
    }
    Ok(())
}

/// Appends the committed entries that start the incarnation to a log that was just opened.
fn begin_incarnation(new: &mut Parts<()>, random: u64, now: Duration) -> Result<(), RecoverError> {
    let append = incarnation_entries(new, new.report.last, Leases::End, random, now)?;
    let (seq, commit_hint) =
        (PersistSeq(1), LogIndex(new.report.last.index.0 + append.len() as u64));
    let append = append.into();
    write(
        new,
        LogJob::Write(WriteOp { seq, ballot: None, truncate_from: None, append, commit_hint }),
    )
}

/// Returns the entries that start an incarnation after the state that `new` has applied. They follow `after`, in its term.
pub(crate) fn incarnation_entries(
    new: &Parts<()>,
    after: LogPos,
    leases: Leases,
    random: u64,
    now: Duration,
) -> Result<Vec<Entry>, RecoverError> {
    let (applied, parent) = (new.applier.applied(), new.applier.reader().backups().incarnation);
    let reached = applied.revision.0.max(parent.map_or(0, |it| it.base));
    let incarnation = Incarnation {
        id: IncarnationId(random.max(1)),
        origin: IncarnationOrigin::Recovery,
        parent: parent.map(|it| it.id).unwrap_or_default(),
        parent_revision: applied.revision,
        base: Incarnation::base_after(reached, now, random),
    };
    let logged_ms = new.applier.reader().applied_unix_ms();
    let revision = revision_after(applied.revision, logged_ms, now, random);
    let begin = command::change_backups(&BackupChange::Begin { incarnation, revision });
    let fence = if leases == Leases::End { fence(new) } else { Vec::new() };
    // A millisecond separates the fence from all later leases.
    let fence = fence.into_iter().map(|command| (applied.cluster_time_ms, command));
    let steps = applied.level.steps_to(Level::BASELINE).map(command::raise_level);
    let mut commands: Vec<_> = steps.map(|command| (applied.cluster_time_ms, command)).collect();
    for (stamp_ms, command) in fence.chain([(applied.cluster_time_ms + 1, begin)]) {
        let command = command::sign(&command, Author { user: SUPERUSER, epoch: 0 });
        command::validate(command.clone()).map_err(copy_failed)?;
        commands.push((stamp_ms, command));
    }
    let entry = |((stamp_ms, command), index): ((u64, Bytes), u64)| {
        let body = command::stamped(stamp_ms, &command);
        Entry { pos: LogPos { index: LogIndex(index), ..after }, body: Body::Command(body) }
    };
    Ok(commands.into_iter().zip(after.index.0 + 1..).map(entry).collect())
}

/// Returns the commands that replace the [`LEASE_FENCE`] with one that outlasts all other leases, if there are any.
fn fence(new: &Parts<()>) -> Vec<Bytes> {
    let others = new.applier.leases().into_iter().filter(|(lease, _ttl_ms)| *lease != LEASE_FENCE);
    let Some(longest_ms) = others.map(|(_lease, ttl_ms)| ttl_ms).max() else { return Vec::new() };
    let ttl_ms = (longest_ms + FENCE_MARGIN_MS).min(LONG_TTL_MS_MAX);
    let operations = [
        WriteOperation::RevokeLease { lease: LEASE_FENCE },
        WriteOperation::GrantLeaseAs { lease: LEASE_FENCE, ttl_ms },
    ];
    operations.map(|operation| command::encode(&WriteRequest { tag: None, operation })).into()
}

/// Returns the first revision of a cluster whose log ends with `revision`, at the time `logged_ms` of its leader.
fn revision_after(
    revision: Revision,
    logged_ms: Option<u64>,
    now: Duration,
    random: u64,
) -> Revision {
    let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let logged_ms = logged_ms.unwrap_or(now_ms);
    let by_clock = |now_ms| first_revision(&[(revision, logged_ms)], Some(now_ms), random);
    let plausible = logged_ms.saturating_sub(SKEW_MAX_MS)..logged_ms.saturating_add(OUTAGE_MAX_MS);
    if plausible.contains(&now_ms) {
        return by_clock(now_ms);
    }
    // Either clock may be wrong, and the later one would move the revisions for good.
    first_revision(&[(by_clock(now_ms.min(logged_ms)), 0)], None, random)
}

pub(crate) fn write(new: &mut Parts<()>, job: LogJob) -> Result<(), RecoverError> {
    match new.log_writer.handle(vec![job]) {
        LogDone::Persisted { .. } if !new.log_writer.lacks_room() => Ok(()),
        LogDone::Persisted { .. } => Err(copy_failed("the disk is full")),
        LogDone::Failed { reason } => Err(copy_failed(reason)),
    }
}

#[cfg(test)]
mod tests {
    use kv_types::REVISION_MARGIN;

    use super::*;

    #[test]
    fn one_wrong_clock_does_not_move_the_revisions_far() {
        const NOW_MS: u64 = 1_798_761_600_000;
        const YEAR_MS: u64 = 365 * 86_400_000;
        let after = |logged_ms, now_ms| {
            revision_after(Revision(812), Some(logged_ms), Duration::from_millis(now_ms), 7)
        };
        let right = after(NOW_MS - 1_000, NOW_MS);
        assert_eq!(right, Revision(3_153_600_000_000));
        for wrong in [after(NOW_MS, NOW_MS + YEAR_MS), after(NOW_MS + YEAR_MS, NOW_MS)] {
            assert_eq!(wrong, right + REVISION_MARGIN + 7);
        }
        assert!(after(NOW_MS, 0) > Revision(812 + REVISION_MARGIN));
    }
}
