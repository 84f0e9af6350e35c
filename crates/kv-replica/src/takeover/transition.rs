//! Carries out a [`Transition`] before the node opens its data directory. Every step can be repeated.

use std::{collections::BTreeSet, io, path::Path, sync::Arc, time::Duration};

use kv_state::identity::{Identity, IdentityFile, set_generation};
use kv_types::takeover::Leases;
use lsm_store::{Executor, vfs::Vfs};
use raft_core::{
    Attributes, Ballot, Body, Entry, LogPos, Membership, MembershipError, Micros, NodeId,
    PersistSeq, Quarantine, Term, Voters, WriteOp,
};
use raft_log::{LogDone, LogJob, parts::LogState};

use super::{Fork, Lineage, Record, Transition};
use crate::{
    config::ReplicaConfig,
    directories::{LOG_DIR, remove_entries},
    roll_call::{MARKS_FILE, UNCHECKED_FILE},
    startup::{
        claim::lock_directory,
        error::OpenError,
        open::{Engine, OpenOptions, Parts, open_as},
        options::log_options,
        rebuild::failed,
        recover::incarnation_entries,
        unassigned::{EVENTS_FILE, TAKEOVER_FILE, remove_node_data},
    },
};

/// Carries out the transition that is recorded in `dir`, if any, and returns the resulting record. Blocks on disk I/O.
///
/// `seed` must be random, and `now` is the time since the Unix epoch.
///
/// # Errors
/// The directory cannot be opened or written. The next call continues.
pub fn resume(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    config: &ReplicaConfig,
    seed: u64,
    now: Duration,
) -> Result<Record, OpenError> {
    // Opening the directory reports whatever is wrong with it or its identity.
    let Ok(Some(identity)) = Identity::read(&**vfs, dir, config.newest_level) else {
        return Ok(Record::default());
    };
    let (node, record) =
        (StoppedNode { vfs, dir, config, identity, seed }, Record::read(&**vfs, dir)?);
    let entered = match &record.transition {
        None => return Ok(record),
        Some(Transition::Superseded(_)) => return node.withdraw().map(|()| record),
        Some(Transition::Found(fork, voters)) => node
            .found(fork, voters, now)?
            .map(|fork| Lineage([&record.lineage.0[..], &[fork]].concat())),
        Some(Transition::Follow(lineage)) => node.follow(lineage)?.then(|| lineage.clone()),
        Some(Transition::Rejoin(lineage)) => node.clear(lineage).map(|()| Some(lineage.clone()))?,
    };
    let _lock = lock_directory(&**vfs, dir)?;
    match &entered {
        Some(lineage) => node.enter(lineage)?,
        None => tracing::warn!(
            "this node does not take part in the takeover, because its log has changed meanwhile"
        ),
    }
    let record = Record { lineage: entered.unwrap_or(record.lineage), transition: None };
    record.write(&**vfs, dir)?;
    Ok(record)
}

struct StoppedNode<'a> {
    vfs: &'a Arc<dyn Vfs>,
    dir: &'a Path,
    config: &'a ReplicaConfig,
    identity: Identity,
    seed: u64,
}

impl StoppedNode<'_> {
    /// Commits the whole log, an incarnation and the new voters. Returns the fork with its revision, unless it is out of date.
    fn found(
        &self,
        fork: &Fork,
        voters: &BTreeSet<NodeId>,
        now: Duration,
    ) -> Result<Option<Fork>, OpenError> {
        let mut parts = self.open()?;
        if parts.report.last.term == fork.term {
            let begun = parts.state_reader.backups().incarnation;
            return Ok(Some(Fork {
                revision: begun.map_or(fork.revision, |it| it.parent_revision),
                access_digest: parts.state_reader.access_digest().ok(),
                ..fork.clone()
            }));
        }
        let membership = with_voters(&parts.consensus.status().membership, voters, &fork.delayed);
        let Some(membership) = membership.ok().filter(|_| parts.report.last == fork.last) else {
            return Ok(None);
        };
        if parts.applier.applied().index < fork.last.index {
            self.commit(parts, None, &[])?;
            parts = self.open()?;
        }
        let applied = parts.applier.applied();
        if applied.index < fork.last.index {
            return Err(self.failed(
                "its last writes need data that is damaged: see `kv-server recover --help`",
            ));
        }
        // The terms differ, so that a quarantine can last until the last entry.
        let after = LogPos { term: previous(fork.term), ..fork.last };
        let leases = if fork.ends_leases { Leases::End } else { Leases::Keep };
        let mut entries = incarnation_entries(&parts, after, leases, self.seed, now)
            .map_err(|error| self.failed(error))?;
        let index = entries.last().map_or(after, |it| it.pos).index.next();
        let body = Body::Config(Arc::new(membership));
        entries.push(Entry { pos: LogPos { term: fork.term, index }, body });
        let access_digest = parts.state_reader.access_digest().ok();
        self.commit(parts, None, &entries)?;
        Ok(Some(Fork { revision: applied.revision, access_digest, ..fork.clone() }))
    }

    /// Starts the quarantine. Returns `false` if the log has outgrown the source's.
    fn follow(&self, lineage: &Lineage) -> Result<bool, OpenError> {
        let parts = self.open()?;
        if lineage.0.last().is_none_or(|fork| parts.report.last > fork.last) {
            return Ok(false);
        }
        // A node that has just been added is in no earlier membership.
        let status = parts.consensus.status();
        if status.term > Term(0) || !status.membership.nodes().is_empty() {
            self.write(
                parts,
                vec![LogJob::Quarantine {
                    seq: PersistSeq(1),
                    quarantine: Some(quarantine(lineage)),
                }],
            )?;
        }
        Ok(true)
    }

    /// Commits the whole log, since any entry may have been acknowledged. The quarantine keeps even a sole voter from leading.
    fn withdraw(&self) -> Result<(), OpenError> {
        let parts = self.open()?;
        let term = parts.consensus.status().term;
        self.commit(parts, Some(Quarantine::After(term)), &[])
    }

    /// Replaces the data with an empty log. The node can keep its id, because it has promised nothing in the new generation.
    fn clear(&self, lineage: &Lineage) -> Result<(), OpenError> {
        let Self { vfs, dir, config, ref identity, seed } = *self;
        let lock = lock_directory(&**vfs, dir)?;
        remove_node_data(&**vfs, dir, &[TAKEOVER_FILE, EVENTS_FILE])
            .map_err(failed("clear", dir))?;
        let empty = LogState {
            ballot: Ballot { term: lineage.term(), voted_for: None },
            quarantine: Some(quarantine(lineage)),
            ..LogState::bootstrap(Membership::unknown())
        };
        let options = log_options(config, identity, seed, Some(empty), false);
        raft_log::parts::open(Arc::clone(vfs), &dir.join(LOG_DIR), options, lock)?;
        Ok(())
    }

    fn enter(&self, lineage: &Lineage) -> Result<(), OpenError> {
        let Self { vfs, dir, config, identity, .. } = *self;
        // The marks refer to the old log, and would make the nodes that rejoin look like images.
        remove_entries(&**vfs, dir, [MARKS_FILE, UNCHECKED_FILE]).map_err(failed("clear", dir))?;
        // A replay may have raised its level.
        let identity = Identity::read(&**vfs, dir, config.newest_level)?.unwrap_or(identity);
        let file = IdentityFile::new(Arc::clone(vfs), dir, identity, config.newest_level);
        Ok(set_generation(&file, lineage.generation())?)
    }

    fn open(&self) -> Result<Parts<()>, OpenError> {
        let options = OpenOptions::plain(Executor::Inline, self.seed, Micros(0));
        open_as(Arc::clone(self.vfs), self.dir, self.config, options, Engine::Repairable)
    }

    /// Sets the quarantine, and then appends `entries` and marks the whole log as committed, in one record.
    fn commit(
        &self,
        parts: Parts<()>,
        quarantine: Option<Quarantine>,
        entries: &[Entry],
    ) -> Result<(), OpenError> {
        let end = entries.last().map(|it| it.pos);
        let commit_hint = end.unwrap_or(parts.report.last).index;
        let ballot = end.map(|it| Ballot { term: it.term, voted_for: None });
        let write = WriteOp {
            seq: PersistSeq(2),
            ballot,
            truncate_from: None,
            append: entries.into(),
            commit_hint,
        };
        self.write(
            parts,
            vec![LogJob::Quarantine { seq: PersistSeq(1), quarantine }, LogJob::Write(write)],
        )
    }

    fn write(&self, mut parts: Parts<()>, jobs: Vec<LogJob>) -> Result<(), OpenError> {
        match parts.log_writer.handle(jobs) {
            LogDone::Persisted { .. } if parts.log_writer.lacks_room() => {
                Err(self.failed("the disk is full"))
            }
            LogDone::Persisted { .. } => Ok(parts.log_writer.close()?),
            LogDone::Failed { reason } => Err(self.failed(reason)),
        }
    }

    fn failed(&self, reason: impl ToString) -> OpenError {
        failed("complete the takeover in", self.dir)(io::Error::other(reason.to_string()))
    }
}

const fn previous(term: Term) -> Term {
    Term(term.0.saturating_sub(1))
}

/// Returns the quarantine that lasts until a log has the voters of `lineage`.
fn quarantine(lineage: &Lineage) -> Quarantine {
    Quarantine::After(previous(lineage.term()))
}

/// Returns the membership in which all members but `voters` are standbys. The `delayed` ones are promoted when they are ready.
fn with_voters(
    old: &Membership,
    voters: &BTreeSet<NodeId>,
    delayed: &BTreeSet<NodeId>,
) -> Result<Membership, MembershipError> {
    let voters = voters - delayed;
    let standbys = old.nodes().keys().filter(|id| !voters.contains(id)).copied().collect();
    let new = Membership::from_parts(
        Voters::Uniform(voters),
        standbys,
        BTreeSet::new(),
        old.nodes().clone(),
        old.highest_id(),
    )?;
    let attributes = |id: &NodeId| {
        let old = old.attributes().get(id).cloned().unwrap_or_default();
        (*id, Attributes { promote_when_ready: delayed.contains(id), ..old })
    };
    Ok(new.with_attributes(old.nodes().keys().map(attributes)))
}
