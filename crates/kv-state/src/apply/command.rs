//! The stages of one command: deduplicate, authorize, execute, and record the outcome.

use kv_types::{Fault, Revision, SessionTag};
use lsm_store::Run;

use crate::{
    apply::{
        applier::{Applier, Effect, outcome},
        chunk::{LoggedCommand, Slots},
        response::{PendingResponse, matches_operation},
    },
    apply_error::ApplyError,
    command::{Annex, Command, Operation, txn_view::Txn},
    model::{
        session::{DedupResult, Reply},
        state::StateChange,
    },
    read::digest::Checked,
    txn::compare::TxnTrace,
    user::NOBODY,
};

/// The reason why a command with a session tag is not executed.
enum Skipped {
    /// It was executed before, with this reply.
    Repeated(Reply),
    SessionUnknown,
    OutOfOrder(&'static str),
}

impl Skipped {
    const fn outcome(&self) -> u64 {
        match self {
            Self::Repeated(_) => outcome::REPEATED,
            Self::SessionUnknown => outcome::SESSION_UNKNOWN,
            Self::OutOfOrder(_) => outcome::OUT_OF_ORDER,
        }
    }
}

impl Applier {
    /// Applies one command. `wants_previous` is `Some` if the command has a waiter, and only then is a response returned.
    pub(super) fn apply_command(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        at: usize,
        logged: &LoggedCommand,
        wants_previous: Option<bool>,
    ) -> Result<Option<PendingResponse>, ApplyError> {
        self.state.cluster_time_ms = self.state.cluster_time_ms.max(logged.stamp_ms);
        let Command { author, tag, operation } = &logged.command;
        self.user = author.map_or(NOBODY, |author| author.user);
        let unauthorized = self.authorize(*author, operation, logged);
        let wants_previous =
            wants_previous.map(|it| it && self.may_read_previous(*author, operation));
        if let Some(tag) = *tag
            && let Some(skipped) = self.deduplicate(tag)
        {
            self.fold_outcome(logged, skipped.outcome());
            let is_permitted = unauthorized.is_none();
            return Ok(wants_previous.map(|return_previous| {
                self.skipped_response(skipped, tag, operation, is_permitted, return_previous)
            }));
        }
        // After deduplication: keys that were attached since do not concern a retry.
        let unauthorized = match unauthorized {
            None => self.authorize_lease_keys(run, operation)?,
            denied => denied,
        };
        if let Some(denied) = unauthorized {
            self.fold_outcome(logged, outcome::DENIED);
            return Ok(wants_previous.map(|_| PendingResponse::Now(Err(denied))));
        }
        let (previous_revision, previous_floor) = (self.state.revision, self.state.floor());
        self.auditor.begin(logged, &self.access);
        let effect = match &logged.annex {
            Some(Annex::Ttls(ttls)) => {
                let operation = self.begin_leases(logged.index.0, ttls, operation);
                self.execute_operation(run, slots, (at, logged), &operation)?
            }
            Some(Annex::Login(_)) | None => {
                self.execute_operation(run, slots, (at, logged), operation)?
            }
        };
        self.settle_leases(run)?;
        self.record_effect(run, slots, logged, &effect, previous_revision)?;
        Ok(wants_previous.map(|return_previous| {
            self.first_response(logged, effect, return_previous, previous_floor)
        }))
    }

    fn deduplicate(&mut self, tag: SessionTag) -> Option<Skipped> {
        match self.sessions.check(tag, self.user, self.state.cluster_time_ms) {
            DedupResult::New => None,
            DedupResult::Repeat(reply) => Some(Skipped::Repeated(reply)),
            DedupResult::Unknown => Some(Skipped::SessionUnknown),
            DedupResult::OutOfOrder(reason) => Some(Skipped::OutOfOrder(reason)),
        }
    }

    fn skipped_response(
        &self,
        skipped: Skipped,
        SessionTag { session, sequence, .. }: SessionTag,
        operation: &Operation,
        is_permitted: bool,
        return_previous: bool,
    ) -> PendingResponse {
        let bad_sequence =
            |reason: &str| Fault::BadSequence { session, sequence, reason: reason.to_owned() };
        let error = match skipped {
            Skipped::Repeated(_) if !is_permitted => Fault::OutcomeUnknown {
                node: self.node,
                reason: "it was applied, but its answer is not permitted any more".to_owned(),
            },
            Skipped::Repeated(reply) if matches_operation(reply, operation) => {
                let (operation, trace) = (operation.clone(), TxnTrace::default());
                return PendingResponse::FromHistory { reply, operation, return_previous, trace };
            }
            Skipped::Repeated(_) => bad_sequence("it was another operation before"),
            Skipped::SessionUnknown => Fault::SessionExpired { session },
            Skipped::OutOfOrder(reason) => bad_sequence(reason),
        };
        PendingResponse::Now(Err(error))
    }

    /// Adds a command that has changed nothing to the state hash.
    fn fold_outcome(&mut self, logged: &LoggedCommand, outcome: u64) {
        self.state.fold(
            logged.index,
            &logged.body,
            &StateChange { outcome, ..StateChange::default() },
        );
    }

    /// Executes the operation of the `at`th command of the run.
    fn execute_operation(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        (at, logged): (usize, &LoggedCommand),
        operation: &Operation,
    ) -> Result<Effect, ApplyError> {
        let now_ms = self.state.cluster_time_ms;
        Ok(match operation {
            Operation::RegisterSession => {
                let evicted = self.sessions.register(logged.index.0, self.user, now_ms);
                Effect::of_ids(outcome::REGISTERED, &evicted)
            }
            Operation::Tick => {
                self.expire_snapshot_holds(run)?;
                let expired = self.sessions.expire(now_ms);
                Effect::of_ids(outcome::TICKED, &expired)
            }
            Operation::Put { value, condition, .. } => {
                self.put(run, slots, slots.slot(at), value, condition)?
            }
            Operation::Delete { condition, .. } => {
                self.delete(run, slots, slots.slot(at), condition)?
            }
            Operation::DeleteRange { range } => self.delete_range(run, slots, range)?,
            Operation::Transaction(transaction) => {
                self.transact(run, slots, Txn::Snapshot(transaction))?
            }
            Operation::Ordered(transaction) => {
                self.transact(run, slots, Txn::Ordered(transaction))?
            }
            Operation::GrantLease { ttl_ms } => {
                let lease = self.leases.free_id(self.backups.base() + logged.index.0);
                self.grant(run, lease, *ttl_ms)?
            }
            Operation::GrantLeaseAs { lease, ttl_ms } => self.grant(run, *lease, *ttl_ms)?,
            Operation::Import(import) => self.import(run, slots, import)?,
            Operation::RevokeLease { lease } => self.revoke(run, slots, *lease)?,
            Operation::EndLeases { leases } => self.end_leases(run, slots, leases)?,
            Operation::ExtendLeases { leases } => self.extend_leases(run, leases)?,
            Operation::Compact { revision } => {
                self.expire_snapshot_holds(run)?;
                let effect = self.compact(*revision);
                self.record_hold_sizes(run)?;
                effect
            }
            Operation::Backup(change) => self.change_backups(run, logged.index.0, change)?,
            Operation::RaiseRevision { revision } => self.raise(run, *revision)?,
            Operation::RaiseLevel { level, .. } => self.raise_level(run, logged.index.0, *level)?,
            Operation::Update(update) => {
                self.update(run, slots, slots.slot(at), update, logged.compressed.as_deref())?
            }
            Operation::Access(change) => self.change_access(run, slots, logged, change)?,
            Operation::SetClock { unix_ms } => self.set_clock(logged.stamp_ms, *unix_ms),
            Operation::RecordBackup { unix_ms } => self.record_backup(logged.stamp_ms, *unix_ms),
            Operation::Check(_) | Operation::ScanRows(_) => Effect::of(
                StateChange { outcome: outcome::CHECKED, ..StateChange::default() },
                None,
            ),
        })
    }

    /// Records an executed command in the timeline, the audit log, its session and the state hash.
    fn record_effect(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        logged: &LoggedCommand,
        effect: &Effect,
        previous_revision: Revision,
    ) -> Result<(), ApplyError> {
        let Command { tag, operation, .. } = &logged.command;
        if self.state.revision != previous_revision {
            if !matches!(operation, Operation::Import(_)) {
                self.end_lease_hold(run, slots)?;
            }
            if self.state.held > Revision::ZERO {
                self.state.written += logged.body.len() as u64;
            }
            self.stamp_revisions(previous_revision, logged.stamp_ms, operation);
        }
        self.finish_audit(operation, effect, previous_revision);
        if let (Some(tag), Some(reply)) = (*tag, effect.reply) {
            self.sessions.remember(tag, reply);
        }
        self.state.fold(logged.index, &logged.body, &effect.change);
        if let Operation::Check(check) = *operation {
            let (index, hash) = (logged.index.0, self.state.hash);
            self.checks.push(Checked::Report { index, hash, check });
        }
        Ok(())
    }
}
