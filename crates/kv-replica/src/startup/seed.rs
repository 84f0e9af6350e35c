//! [`seed`]: converts another store's history into the tables of a new node, without a log or a network.
//!
//! The history is applied as commands that depend on nothing else, and the log starts after them. Founders with the same
//! history therefore have the same state at the same position, as if they had all received one snapshot.

use std::{collections::BTreeSet, io, path::Path, sync::Arc};

use bytes::Bytes;
use kv_state::{
    Applier, Author, SUPERUSER, command,
    level::Level,
    limits::{KEY_BYTES_MAX, LONG_TTL_MS_MAX, TTL_MS_MIN, VALUE_BYTES_MAX},
};
use kv_types::{
    Change, ChangeLog, Import, LEASE_HOLD, LeaseId, Revision, WriteOperation, WriteRequest,
};
use lsm_store::{Executor, vfs::Vfs};
use raft_core::{Ballot, Body, Entry, LogPos, Membership, Micros, PersistSeq, SnapshotMeta, Term};
use raft_log::LogJob;
use xxhash_rust::xxh3::Xxh3;

use crate::{
    config::{ReplicaConfig, StorageConfig},
    directories::remove_tree,
    progress::Progress,
    startup::{
        claim::RECOVERED_DIR,
        open::{Engine, OpenOptions, Parts, open_as},
        recover::{offline_config, write},
        unassigned::Assignment,
    },
};

/// The start of every [`Survey::hash`]. It must change whenever the same history would yield other commands.
pub const SEED_VERSION: &str = "v1-";

const STAGING_DIR: &str = "converting";
const TERM: Term = Term(1);
/// Part of the seed's format: all members must convert a database to the same log, whatever their release.
const LEVEL: Level = Level::FIVE;
/// The approximate size of one command. A revision is never divided.
const BATCH_BYTES: usize = 64 << 10;
/// The overhead of a change, in addition to its key and value.
const CHANGE_BYTES: usize = 64;
/// The end of the import lifts the hold, so this only bounds one that never ends.
const HOLD_TTL_MS: u64 = 60 * 60 * 1_000;

/// The facts about a history that decide whether and how it is converted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survey {
    /// The last revision.
    pub revision: Revision,
    /// Equal for histories that yield the same state.
    pub hash: String,
    /// The oldest revision that remains readable. It is later than the source's if earlier ones have oversized keys.
    pub oldest: Revision,
    /// The existing keys that exceed the size limit for keys or for values. The history cannot be converted if there are any.
    pub oversized: BTreeSet<Bytes>,
}

fn value_of(change: &Change) -> &[u8] {
    change.now.as_ref().map_or(&[], |now| &now.value)
}

fn fits(change: &Change) -> bool {
    change.key.len() <= KEY_BYTES_MAX && value_of(change).len() <= VALUE_BYTES_MAX
}

impl Survey {
    /// Reads the whole history. `context` is other data that the hash must cover.
    ///
    /// # Errors
    /// The history is damaged or cannot be read.
    pub fn of(log: &dyn ChangeLog, context: &[u8]) -> io::Result<Self> {
        let (mut revision, mut oldest) = (log.oldest(), log.oldest());
        let (mut hasher, mut oversized, mut previous) =
            (Xxh3::new(), BTreeSet::new(), Revision::ZERO);
        let mut hash = |numbers: &[u64], bytes: &[u8]| {
            for number in numbers.iter().chain([&(bytes.len() as u64)]) {
                hasher.update(&number.to_le_bytes());
            }
            hasher.update(bytes);
        };
        hash(&[oldest.0], context);
        leases(log).for_each(|(lease, ttl_ms)| hash(&[lease.0, ttl_ms], b""));
        log.for_each_revision(&mut |changes| {
            for change in &changes {
                check_order(change, previous)?;
                hash(&[change.revision.0], &change.key);
                if let Some(now) = &change.now {
                    hash(&[now.create_revision.0, now.version, now.lease.0], &now.value);
                }
                if change.now.is_some() && !fits(change) {
                    oversized.insert(change.key.clone());
                } else if oversized.remove(&change.key) {
                    oldest = oldest.max(change.revision);
                }
            }
            previous = changes.first().map_or(previous, |it| it.revision);
            Ok(())
        })?;
        revision = revision.max(previous);
        let hash = format!("{SEED_VERSION}{:032x}", hasher.digest128());
        Ok(Self { revision, hash, oldest, oversized })
    }
}

/// The commands bypass the validation of requests, and the source has no checksums.
fn check_order(change: &Change, previous: Revision) -> io::Result<()> {
    let Change { revision, key, now, .. } = change;
    let is_plausible = now.as_ref().is_none_or(|it| {
        it.mod_revision == *revision
            && (Revision::FIRST..=*revision).contains(&it.create_revision)
            && it.version > 0
    });
    if is_plausible && !key.is_empty() && *revision > previous.max(Revision::FIRST) {
        return Ok(());
    }
    let reason = format!("the history is damaged after revision {previous}");
    Err(io::Error::new(io::ErrorKind::InvalidData, reason))
}

fn leases(log: &dyn ChangeLog) -> impl Iterator<Item = (LeaseId, u64)> {
    log.leases().iter().map(|(lease, ttl)| {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        (*lease, ttl_ms.clamp(TTL_MS_MIN, LONG_TTL_MS_MAX))
    })
}

/// The arguments of [`seed`].
#[derive(Debug)]
pub struct SeedOptions<'a> {
    /// The new node's place among the founders.
    pub assignment: &'a Assignment,
    /// The survey of the history.
    pub survey: &'a Survey,
    /// The engine's settings.
    pub storage: &'a StorageConfig,
    /// The way in which the engine runs its background work.
    pub executor: Executor,
    /// May cancel the conversion.
    pub progress: &'a Progress,
    /// The seed of the storage id.
    pub entropy: u64,
}

/// Prepares a node with the history and the leases of `log` inside `dir`, which the caller has locked and which holds no node.
/// [`finish_recovery_in_place`](crate::finish_recovery_in_place) then moves it into place. A crash leaves all of it or none.
///
/// # Errors
/// The history cannot be read, the disk is full or fails, or the start was cancelled.
pub fn seed(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    log: &dyn ChangeLog,
    options: &SeedOptions<'_>,
) -> io::Result<()> {
    let staging = dir.join(STAGING_DIR);
    if vfs.exists(&staging)? {
        remove_tree(&**vfs, &staging)?;
    }
    if let Err(error) = build(vfs, &staging, log, options) {
        // The source's program may need the space to start again. If this fails, the next attempt cleans up.
        drop(remove_tree(&**vfs, &staging));
        return Err(error);
    }
    vfs.rename(&staging, &dir.join(RECOVERED_DIR))?;
    vfs.sync_dir(dir)
}

fn build(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    log: &dyn ChangeLog,
    options: &SeedOptions<'_>,
) -> io::Result<()> {
    let Assignment { cluster_id, node_id, founders } = options.assignment.clone();
    let founders = founders.unwrap_or_else(Membership::unknown);
    let config = offline_config(node_id, cluster_id, founders.clone());
    let config = ReplicaConfig { storage: options.storage.clone(), ..config };
    let plain = OpenOptions::plain(options.executor, options.entropy, Micros(0));
    let mut parts: Parts<()> =
        open_as(Arc::clone(vfs), dir, &config, plain, Engine::Intact).map_err(io::Error::other)?;
    Seeder { applier: &mut parts.applier, options }.apply_all(log)?;
    let pos = LogPos { index: parts.applier.applied().index, term: TERM };
    let meta = SnapshotMeta { pos, membership: Arc::new(founders), membership_at: pos.index };
    let ballot = Some(Ballot { term: TERM, voted_for: None });
    write(&mut parts, LogJob::Install { seq: PersistSeq(1), ballot, meta })
        .map_err(io::Error::other)?;
    parts.applier.close().map_err(io::Error::other)
}

struct Seeder<'a> {
    applier: &'a mut Applier,
    options: &'a SeedOptions<'a>,
}

impl Seeder<'_> {
    fn apply_all(&mut self, log: &dyn ChangeLog) -> io::Result<()> {
        for level in self.applier.applied().level.steps_to(LEVEL) {
            self.apply(&command::raise_level(level))?;
        }
        for (lease, ttl_ms) in [(LEASE_HOLD, HOLD_TTL_MS)].into_iter().chain(leases(log)) {
            self.write(WriteOperation::GrantLeaseAs { lease, ttl_ms })?;
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        log.for_each_revision(&mut |changes| {
            for change in changes.into_iter().filter(fits) {
                bytes += CHANGE_BYTES + change.key.len() + value_of(&change).len();
                batch.push(change);
            }
            let Some(last) = batch.last().filter(|_| bytes >= BATCH_BYTES) else { return Ok(()) };
            bytes = 0;
            self.import(last.revision, std::mem::take(&mut batch))
        })?;
        self.import(self.options.survey.revision, batch)
    }

    fn import(&mut self, revision: Revision, changes: Vec<Change>) -> io::Result<()> {
        let after = self.applier.applied().revision;
        let oldest = self.options.survey.oldest.min(revision);
        self.write(WriteOperation::Import(Import { after, changes, revision, oldest }))?;
        match self.applier.applied().revision == revision {
            true => Ok(()),
            false => Err(io::Error::other(format!("revision {revision} was not applied"))),
        }
    }

    fn write(&mut self, operation: WriteOperation) -> io::Result<()> {
        let command = command::encode(&WriteRequest { tag: None, operation });
        self.apply(&command::sign(&command, Author { user: SUPERUSER, epoch: 0 }))
    }

    fn apply(&mut self, command: &[u8]) -> io::Result<()> {
        if self.options.progress.is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        if self.applier.waits_for_space() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let body = command::stamped(0, command);
        let pos = LogPos { index: self.applier.applied().index.next(), term: TERM };
        let entry = Entry { pos, body: Body::Command(body) };
        self.applier.apply::<()>(&[entry], &[]).map(drop).map_err(io::Error::other)
    }
}
