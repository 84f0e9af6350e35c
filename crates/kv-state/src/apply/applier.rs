//! [`Applier`]: the only writer of the state. Each chunk of committed entries becomes one run of the engine.
//!
//! ```text
//! decode all ─► begin run ─► look up the distinct keys (one multi_get)
//!     per command: deduplicate → authorize → execute → record the reply → update the state hash
//! session rows, if a memtable is about to freeze ─► publish once ─► responses ─► raise floor and formats
//! ```
//!
//! Session rows are written only before a freeze: entries after a flush are replayed from the log, so a row is needed on
//! disk only once the entries that produced it are no longer replayed.
//!
//! A snapshot from another node replaces the engine and all in-memory state between two runs.
//!
//! Entries wait for the repair of known damage (`schedule.rs`). Any other engine failure, or an unknown command, stops the state machine permanently. All current and later callers get
//! `Storage`, which means that the outcome is unknown.

use std::{collections::BTreeMap, sync::Arc};

use kv_types::{Fault, LeaseId, Outcome, Response, Revision, Success};
use lsm_store::{Error, Position, Run, Store, error::is_damage, formats::Formats};
use raft_core::{Entry, LogIndex, LogPos, NodeId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    apply::{
        auditor::Auditor,
        checks::RecentChecks,
        chunk::{Decoded, Slots, decode},
        response::PendingResponse,
        timeline::Timeline,
    },
    apply_error::ApplyError,
    audit::{AppliedCommand, AuditScope},
    identity::IdentityFile,
    jobs::{Applied, ApplyDone, ApplyJob, ApplyWaiter},
    level::Level,
    limits::Limits,
    model::{
        access::{Access, LiveAccess},
        backups::BackupTable,
        lease::{LeaseNews, LeaseTable},
        limits::LimitTable,
        live_store::LiveStore,
        loaded::LoadedState,
        partitions::{DATA, write_rows},
        row::Row,
        session::{Reply, SessionTable},
        state::{State, StateChange},
    },
    read::{
        delete_prefetch::Listings,
        event_cache::{EventCache, RunEvents},
        reader::StateReader,
    },
    txn::compare::TxnTrace,
    user::{NOBODY, UserId},
};

/// The number of retries while the engine is stalled. Each attempt blocks for a while.
const STALLS_MAX: u32 = 10;

/// The outcome codes that enter the state hash. They must never be renumbered.
pub(crate) mod outcome {
    pub(crate) const REGISTERED: u64 = 1;
    pub(crate) const WRITTEN: u64 = 2;
    pub(crate) const DELETED: u64 = 3;
    pub(crate) const REFUSED: u64 = 4;
    pub(crate) const TICKED: u64 = 5;
    pub(crate) const REPEATED: u64 = 6;
    pub(crate) const SESSION_UNKNOWN: u64 = 7;
    pub(crate) const OUT_OF_ORDER: u64 = 8;
    pub(crate) const TRANSACTED: u64 = 9;
    pub(crate) const LEASED: u64 = 10;
    pub(crate) const LEASE_UNKNOWN: u64 = 11;
    pub(crate) const LEASES_ENDED: u64 = 12;
    pub(crate) const COMPACTED: u64 = 13;
    pub(crate) const RAISED: u64 = 14;
    pub(crate) const LEVEL_RAISED: u64 = 15;
    pub(crate) const LEASES_EXTENDED: u64 = 16;
    pub(crate) const ACCESS_CHANGED: u64 = 17;
    pub(crate) const DENIED: u64 = 18;
    pub(crate) const CHECKED: u64 = 19;
    pub(crate) const IMPORTED: u64 = 20;
    pub(crate) const CLOCK_SET: u64 = 21;
    pub(crate) const BACKUP_RECORDED: u64 = 22;
    pub(crate) const BACKUPS_CHANGED: u64 = 23;
    pub(crate) const LIMITS_CHANGED: u64 = 24;
    pub(crate) const OVER_LIMIT: u64 = 25;
}

/// Applies committed entries to the engine. Owned by one thread.
#[derive(Debug)]
pub struct Applier {
    pub(crate) node: NodeId,
    /// The current engine.
    pub(crate) store: Store,
    live: LiveStore,
    pub(crate) reader: StateReader,
    pub(crate) state: State,
    pub(crate) sessions: SessionTable,
    pub(crate) leases: LeaseTable,
    /// The implicit leases of the command being applied, by TTL.
    pub(crate) new_leases: BTreeMap<u64, LeaseId>,
    /// Lease events that have not been taken yet.
    pub(crate) lease_events: Vec<LeaseNews>,
    pub(crate) access: Arc<Access>,
    /// The copy of `access` that is published to readers.
    pub(crate) live_access: LiveAccess,
    pub(crate) backups: BackupTable,
    pub(crate) limits: LimitTable,
    pub(crate) auditor: Auditor,
    pub(crate) timeline: Timeline,
    /// Divergence checks that have not been taken yet.
    pub(crate) checks: RecentChecks,
    /// The author of the command being applied.
    pub(crate) user: UserId,
    /// Keys of ranges that are about to be deleted.
    pub(crate) listings: Listings,
    event_cache: EventCache,
    /// The watch events of the current run; `None` if there are no watchers, or too many events to cache.
    pub(crate) changes: Option<RunEvents>,
    /// The floor that the engine has been given.
    pub(crate) floor: Revision,
    /// The file format version that the engine has been given.
    pub(crate) formats: Formats,
    /// Records a new feature level before the state uses it.
    identity: IdentityFile,
    /// The failure that stopped the applier, which every later job reports.
    failed: Option<ApplyDone>,
    /// A reusable buffer for the row being written.
    pub(crate) row: Vec<u8>,
}

/// The result of executing a command.
pub(crate) struct Effect {
    pub(crate) change: StateChange,
    /// The reply that the session stores for retries.
    pub(crate) reply: Option<Reply>,
    /// The previous row of the key, which may lack its value.
    pub(crate) before: Option<Row>,
    pub(crate) trace: TxnTrace,
}

impl Applier {
    /// Loads the state from an open engine.
    ///
    /// # Errors
    /// The engine fails, or its rows are malformed or inconsistent.
    pub fn open(
        node: NodeId,
        live: LiveStore,
        limits: &Limits,
        identity: IdentityFile,
    ) -> Result<Self, ApplyError> {
        let store = Store::clone(&live.now());
        let LoadedState { state, sessions, leases, access, extensions, backups, limits: table } =
            LoadedState::from(&store)?;
        let live_access = LiveAccess::default();
        live_access.publish(Arc::clone(&access));
        live_access.publish_limits(&table.users);
        live_access.replace_leases(&leases);
        live_access.replace_extensions(extensions);
        let event_cache = EventCache::default();
        event_cache.reset(state.revision);
        let reader =
            StateReader::new(node, live.clone(), event_cache.clone(), live_access.clone(), limits);
        reader.publish_backups(&backups);
        reader.publish_ages(&store.view(), &state);
        let mut this = Self {
            node,
            listings: reader.listings().clone(),
            reader,
            timeline: Timeline::load(&store.view(), &state)?,
            floor: Revision(store.floor(DATA).0),
            formats: Formats::OLDEST,
            store,
            live,
            state,
            sessions,
            lease_events: leases.all().into(),
            leases,
            new_leases: BTreeMap::new(),
            access,
            live_access,
            backups,
            limits: table,
            auditor: Auditor::default(),
            checks: RecentChecks::default(),
            user: NOBODY,
            event_cache,
            changes: None,
            identity,
            failed: None,
            row: Vec::new(),
        };
        this.raise_formats()?;
        Ok(this)
    }

    /// Returns a reader of the applied state.
    pub fn reader(&self) -> StateReader {
        self.reader.clone()
    }

    /// Returns a summary of the applied state.
    #[must_use]
    pub fn applied(&self) -> Applied {
        self.state.applied(LogIndex(self.store.durable_position().index))
    }

    /// Runs one job, and returns its result and the response for each waiter. It reads from disk, but syncs only for a
    /// compaction or a new feature level.
    ///
    /// After the first [`ApplyDone::Failed`] every later job fails too.
    pub fn handle<W>(&mut self, job: ApplyJob<W>) -> (ApplyDone, Vec<(W, Outcome<Response>)>) {
        let (done, outcomes) = self.handle_with(job, &|_waiter, outcome| outcome);
        (
            done,
            outcomes
                .into_iter()
                .map(|(waiter, it)| (waiter, it.and_then(Success::into_response)))
                .collect(),
        )
    }

    /// Like [`handle`](Self::handle), but passes each response through `filter` before it builds the next one. Together, the
    /// responses of a job may not fit in memory.
    pub fn handle_with<W>(
        &mut self,
        job: ApplyJob<W>,
        filter: &dyn Fn(&W, Outcome) -> Outcome,
    ) -> (ApplyDone, Vec<(W, Outcome)>) {
        let (entries, waiters) = match job {
            ApplyJob::Entries { entries, waiters } => (entries, waiters),
            ApplyJob::Flush => {
                let flushed = |this: &mut Self| {
                    this.add_session_rows()?;
                    match this.store.start_flush() {
                        // The engine retries the flush itself.
                        Err(Error::NoSpace { .. }) => Ok(()),
                        Err(error) if error.is_full_disk() => Ok(()),
                        started => Ok(started?),
                    }
                };
                return (self.run_job(flushed), Vec::new());
            }
            ApplyJob::Adopt { at } => return (self.run_job(|this| this.adopt(at)), Vec::new()),
        };
        if entries.is_empty() && self.failed.is_none() {
            let responses = self.fail_waiters(waiters, "a snapshot replaces its damaged data");
            return (ApplyDone::Applied(self.applied()), responses);
        }
        if let Some(failure) = &self.failed {
            let reason = failure.reason().to_owned();
            let responses = self.fail_waiters(waiters, &reason);
            return (failure.clone(), responses);
        }
        let result = self.apply_and_pin(&entries, &waiters, filter);
        match result {
            Ok(responses) => {
                let responses = waiters.into_iter().map(|waiting| waiting.waiter).zip(responses);
                (ApplyDone::Applied(self.applied()), responses.collect())
            }
            Err(error) => {
                let failure = self.fail(&error);
                (failure, self.fail_waiters(waiters, &error.to_string()))
            }
        }
    }

    /// Returns the lease events since the last call; the first call returns all leases. Pass them to consensus
    /// (`ReplicaInput::Leases`) before the result of the job.
    pub fn take_lease_news(&mut self) -> Vec<LeaseNews> {
        std::mem::take(&mut self.lease_events)
    }

    /// Returns the id and the TTL in milliseconds of every lease.
    #[must_use]
    pub fn leases(&self) -> Vec<(LeaseId, u64)> {
        self.leases.ttls_ms()
    }

    /// Sets the capacity of the cache of recent watch events.
    pub const fn set_event_cache_bytes(&mut self, bytes: usize) {
        self.event_cache.capacity = bytes;
    }

    /// Sets which of the commands applied from now on are audited.
    pub const fn set_audit_scope(&mut self, scope: AuditScope) {
        self.auditor.scope = scope;
    }

    /// Returns the audit records since the last call, in log order. Unless auditing is off, call it after every job.
    pub fn take_audit(&mut self) -> Vec<AppliedCommand> {
        std::mem::take(&mut self.auditor.published)
    }

    /// Returns whether the next [`ApplyJob`] must wait because the disk is full. Call it before each job; it becomes
    /// `false` again once there is space.
    #[must_use]
    pub fn waits_for_space(&self) -> bool {
        self.store.waits_for_space()
    }

    /// Stops the applier permanently.
    fn fail(&mut self, error: &ApplyError) -> ApplyDone {
        let reason = error.to_string();
        let failure = match error {
            ApplyError::Engine(error) if is_damage(error) => ApplyDone::Damaged { reason },
            // The next start detects this too, and repairs it.
            ApplyError::SnapshotMissing { .. } => ApplyDone::Damaged { reason },
            ApplyError::Engine(_)
            | ApplyError::Level(_)
            | ApplyError::Mark(_)
            | ApplyError::Command { .. }
            | ApplyError::Row { .. }
            | ApplyError::SessionsBehind { .. } => ApplyDone::Failed { reason },
        };
        self.failed = Some(failure.clone());
        failure
    }

    fn fail_waiters<W>(&self, waiters: Vec<ApplyWaiter<W>>, reason: &str) -> Vec<(W, Outcome)> {
        let error = Fault::Storage { node: self.node, reason: reason.to_owned() };
        waiters.into_iter().map(|waiting| (waiting.waiter, Err(error.clone()))).collect()
    }

    /// Runs a job that has no waiters.
    fn run_job(&mut self, work: impl FnOnce(&mut Self) -> Result<(), ApplyError>) -> ApplyDone {
        if let Some(failure) = &self.failed {
            return failure.clone();
        }
        match work(self) {
            Ok(()) => ApplyDone::Applied(self.applied()),
            Err(error) => self.fail(&error),
        }
    }

    /// Replaces the engine with the staged snapshot. Readers see either the old state or the new one.
    fn adopt(&mut self, at: LogPos) -> Result<(), ApplyError> {
        let home = self.live.home();
        let Some(staged) = home.staged(at)? else {
            let dir = home.dir.display().to_string();
            return Err(ApplyError::SnapshotMissing { at, dir });
        };
        let store = self.store.clone().adopt(staged)?;
        let loaded = LoadedState::from(&store)?;
        // Views of the old engine remain, and it may have had other keys at the same revision.
        self.reader.census.lock().reset(self.state.revision.max(loaded.state.revision));
        (self.state, self.sessions, self.leases) = (loaded.state, loaded.sessions, loaded.leases);
        self.lease_events.extend(self.leases.all());
        self.access = loaded.access;
        self.live_access.publish(Arc::clone(&self.access));
        self.limits = loaded.limits;
        self.live_access.publish_limits(&self.limits.users);
        self.live_access.replace_leases(&self.leases);
        self.live_access.replace_extensions(loaded.extensions);
        self.backups = loaded.backups;
        self.reader.publish_backups(&self.backups);
        self.reader.publish_ages(&store.view(), &self.state);
        self.timeline = Timeline::load(&store.view(), &self.state)?;
        self.floor = Revision(store.floor(DATA).0);
        self.formats = Formats::OLDEST;
        self.store = store.clone();
        self.live.replace(store);
        self.event_cache.reset(self.state.revision);
        Ok(())
    }

    /// Flushes everything applied and closes the engine, so that the next start has nothing to replay.
    ///
    /// # Errors
    /// The engine failed. No data is lost, because the log still has all entries.
    pub fn close(mut self) -> Result<(), ApplyError> {
        if self.failed.is_none() {
            self.add_session_rows()?;
            self.store.flush()?;
        }
        Ok(self.store.close()?)
    }

    /// Writes the sessions that changed since the last freeze. After a flush, they can no longer be rebuilt from the log.
    fn add_session_rows(&mut self) -> Result<(), Error> {
        if !self.sessions.is_dirty() {
            return Ok(());
        }
        let mut run = self.store.begin_addendum()?;
        write_rows(&mut run, &self.sessions.take_dirty_rows())?;
        run.publish()
    }

    /// Applies `entries` as one run, and returns the responses in the order of `waiters`.
    ///
    /// # Errors
    /// The engine failed, or an entry cannot be decoded. The applier must not be used afterwards.
    ///
    /// # Panics
    /// If `entries` do not follow the last applied entry, or a waiter does not belong to a command among them.
    pub fn apply<W>(
        &mut self,
        entries: &[Entry],
        waiters: &[ApplyWaiter<W>],
    ) -> Result<Vec<Outcome<Response>>, ApplyError> {
        let outcomes = self.apply_run(entries, waiters, &|_waiter, outcome| outcome)?;
        Ok(outcomes.into_iter().map(|it| it.and_then(Success::into_response)).collect())
    }

    pub(crate) fn apply_run<W>(
        &mut self,
        entries: &[Entry],
        waiters: &[ApplyWaiter<W>],
        filter: &dyn Fn(&W, Outcome) -> Outcome,
    ) -> Result<Vec<Outcome>, ApplyError> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Ok(Vec::new());
        };
        assert!(
            first.pos.index == self.state.pos.index.next(),
            "entries from {} on were to be applied, {} is applied",
            first.pos.index,
            self.state.pos.index
        );
        let commands = decode(entries, self.identity.newest_level())?;
        // Watch events need the previous values, which may be unreadable. Watchers then fall back to history.
        self.changes = self.event_cache.begin_run().filter(|_| !self.store.is_damaged());
        let mut run = self.begin_run(Position {
            index: last.pos.index.0,
            term: last.pos.term.0,
            extra: Vec::new(),
        })?;
        let slots = Slots::resolve(&commands, &run, |len| self.keeps_previous(len));
        let mut slots = slots.inspect_err(|error| self.record_damage(error))?;
        let mut pending = Vec::with_capacity(waiters.len());
        let mut waiting = waiters.iter().peekable();
        for (at, decoded) in commands.iter().enumerate() {
            let waiter = waiting.next_if(|waiter| waiter.index == decoded.index());
            let response = match decoded {
                Decoded::Command(logged) => {
                    let wants_previous = waiter.map(|it| it.return_previous);
                    self.apply_command(&mut run, &mut slots, at, logged, wants_previous)
                }
                Decoded::Limits(logged) => self
                    .change_limits(&mut run, logged)
                    .map(|response| waiter.map(|_| PendingResponse::Now(response))),
            };
            pending.extend(response.inspect_err(|error| self.record_damage(error))?);
        }
        assert!(
            pending.len() == waiters.len(),
            "{} of {} callers wait for entries that are not commands of this chunk",
            waiters.len() - pending.len(),
            waiters.len()
        );
        write_rows(&mut run, &self.limits.take_dirty_rows())?;
        self.timeline.write(&mut run, self.state.kept())?;
        self.state.pos = last.pos;
        self.state.session_changes = self.sessions.changes();
        self.state.sessions = self.sessions.len();
        if self.store.freeze_is_due() {
            write_rows(&mut run, &self.sessions.take_dirty_rows())?;
        }
        run.set_extra(self.state.extra())?;
        // Publish permissions before data, so that a revoked permission never exposes a later write.
        if self.live_access.applied().epoch() != self.access.epoch() {
            self.live_access.publish(Arc::clone(&self.access));
        }
        run.publish()?;
        self.auditor.publish();
        self.event_cache.publish(self.changes.take(), self.state.revision);
        // Build the responses before raising the floor: they read history that a compaction in this run may discard.
        let responses = pending.into_iter().zip(waiters);
        let responses = responses.map(|(it, to)| filter(&to.waiter, self.response(it))).collect();
        self.raise_floor()?;
        self.raise_formats()?;
        Ok(responses)
    }

    fn begin_run(&self, position: Position) -> Result<Run, Error> {
        let mut stalls = 0;
        loop {
            match self.store.begin_promised_run(position.clone()) {
                Err(Error::Stalled { .. }) if stalls < STALLS_MAX => stalls += 1,
                result => return result,
            }
        }
    }

    /// Raises the feature level by one, from the next entry on. Any other `level` is ignored, since two leaders may log
    /// the same raise.
    pub(crate) fn raise_level(
        &mut self,
        run: &mut Run,
        index: u64,
        level: u16,
    ) -> Result<Effect, ApplyError> {
        let next = self.state.level.next();
        if level == next.get() {
            self.identity.raise_level(next)?;
            self.state.level = next;
            if next == Level::FOUR {
                self.discard_token_key(run, index)?;
            }
        }
        let count = self.state.level.get().into();
        let change =
            StateChange { outcome: outcome::LEVEL_RAISED, count, ..StateChange::default() };
        Ok(Effect::of(change, None))
    }
}

impl Effect {
    pub(crate) fn of(change: StateChange, reply: Option<Reply>) -> Self {
        Self { change, reply, before: None, trace: TxnTrace::default() }
    }

    pub(crate) fn of_ids(outcome: u64, ids: &[u64]) -> Self {
        let others = ids.iter().fold(0, |hash, id| xxh3_64_with_seed(&id.to_le_bytes(), hash));
        let count = ids.len() as u64;
        let change = StateChange { outcome, count, others, ..StateChange::default() };
        Self::of(change, None)
    }
}
