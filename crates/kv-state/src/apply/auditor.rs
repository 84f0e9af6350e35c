//! [`Auditor`]: collects the audit records while commands are applied.

use bytes::Bytes;
use kv_types::{
    ANONYMOUS, AccessChange, BackupChange, Condition, IncarnationOrigin, KeyRange, LeaseId, ROOT,
    RestoreMode, Revision, Update,
};

use crate::{
    apply::{
        applier::{Applier, Effect},
        chunk::LoggedCommand,
    },
    audit::{Action, AppliedCommand, AuditOutcome, AuditScope, WriteSummary},
    command::{Command, Operation, STAMP_BYTES, origin_of},
    model::{access::Access, session::Reply},
    user::{NOBODY, SUPERUSER},
};

/// The limits on the keys that the record of a lease lists. Unlike those of a request, they have no bound of their own.
const LEASE_KEYS_MAX: usize = 1_000;
const LEASE_KEY_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct Auditor {
    pub(crate) scope: AuditScope,
    /// The log index of the command being applied.
    index: u64,
    /// The record of the command being applied, if it is audited.
    current: Option<AppliedCommand>,
    /// Records of the current run, which are lost if it fails.
    unpublished: Vec<AppliedCommand>,
    pub(crate) published: Vec<AppliedCommand>,
}

impl Auditor {
    /// Starts the record of a command that is about to be executed, if it is in scope.
    pub(crate) fn begin(&mut self, logged: &LoggedCommand, access: &Access) {
        if self.scope == AuditScope::Off {
            return;
        }
        self.index = logged.index.0;
        let Some(action) = action_of(&logged.command.operation, self.scope) else { return };
        let origin = logged.body.get(STAMP_BYTES..).and_then(origin_of);
        if origin.is_none() && is_internal(&logged.command) {
            return;
        }
        let user = match logged.command.author.map_or(NOBODY, |author| author.user) {
            NOBODY => ANONYMOUS.to_owned(),
            SUPERUSER => ROOT.to_owned(),
            id => access.user_by_id(id).map_or_else(|| format!("#{id}"), |it| it.0.to_owned()),
        };
        let (index, outcome) = (self.index, AuditOutcome::Applied);
        self.current =
            Some(AppliedCommand { index, user, origin, action, revision: None, outcome });
    }

    /// Starts the record of one of the leases that the current command expires.
    pub(crate) fn begin_expiry(&mut self, lease: LeaseId) {
        self.current = (self.scope == AuditScope::Writes).then(|| AppliedCommand {
            index: self.index,
            user: ROOT.to_owned(),
            origin: None,
            action: Action::Write(WriteSummary {
                kind: "expire_lease",
                lease: Some(lease),
                ..WriteSummary::default()
            }),
            revision: None,
            outcome: AuditOutcome::Applied,
        });
    }

    /// Completes the record of an expiry, which has created `revision` if the lease had keys.
    pub(crate) fn finish_expiry(&mut self, revision: Option<Revision>) {
        self.unpublished
            .extend(self.current.take().map(|record| AppliedCommand { revision, ..record }));
    }

    fn summary(&mut self) -> Option<&mut WriteSummary> {
        match &mut self.current.as_mut()?.action {
            Action::Write(summary) => Some(summary),
            Action::Access(_) => None,
        }
    }

    pub(crate) fn record_put(&mut self, key: &Bytes, lease: LeaseId) {
        if let Some(summary) = self.summary() {
            summary.put.push(key.clone());
            summary.lease = summary.lease.or((lease != LeaseId::NONE).then_some(lease));
        }
    }

    /// Records a key that is deleted by name. [`Auditor::count_deleted`] counts it.
    pub(crate) fn record_delete(&mut self, key: &Bytes) {
        if let Some(summary) = self.summary() {
            summary.deleted.push(key.clone());
        }
    }

    /// Records the next keys of a lease that ends, as far as they fit. [`Auditor::count_deleted`] counts them all.
    pub(crate) fn record_lease_keys(&mut self, keys: &[Bytes]) {
        let Some(summary) = self.summary().filter(|it| !it.is_truncated) else { return };
        let mut bytes: usize = summary.deleted.iter().map(Bytes::len).sum();
        for key in keys {
            bytes += key.len();
            if bytes > LEASE_KEY_BYTES_MAX || summary.deleted.len() == LEASE_KEYS_MAX {
                summary.is_truncated = true;
                return;
            }
            summary.deleted.push(key.clone());
        }
    }

    /// Records a range from which `count` keys were deleted.
    pub(crate) fn record_delete_range(&mut self, range: &KeyRange, count: u64) {
        if let Some(summary) = self.summary().filter(|_| count > 0) {
            summary.deleted_ranges.push(range.clone());
        }
    }

    pub(crate) fn count_deleted(&mut self, count: u64) {
        if let Some(summary) = self.summary() {
            summary.deleted_count += count;
        }
    }

    /// Releases the records of a run that has been published.
    pub(crate) fn publish(&mut self) {
        self.published.append(&mut self.unpublished);
    }
}

impl Applier {
    /// Completes the current record, if there is one.
    pub(crate) fn finish_audit(
        &mut self,
        operation: &Operation,
        effect: &Effect,
        previous_revision: Revision,
    ) {
        let Some(mut record) = self.auditor.current.take() else { return };
        record.revision = Some(self.state.revision).filter(|it| *it > previous_revision);
        if let (Action::Write(summary), Some(Reply::Leased { lease })) =
            (&mut record.action, effect.reply)
        {
            summary.lease = Some(lease);
        }
        record.outcome = match effect.reply {
            Some(Reply::Refused { .. }) => refusal(operation),
            Some(Reply::Transacted { .. }) if effect.trace.decisions.first() == Some(&false) => {
                AuditOutcome::ConditionFailed
            }
            Some(Reply::Transacted { .. }) | None => AuditOutcome::Applied,
            Some(reply) => match self.response_from_reply(reply, operation, None) {
                Ok(_) => AuditOutcome::Applied,
                Err(error) => AuditOutcome::Rejected(error.to_string()),
            },
        };
        self.auditor.unpublished.push(record);
    }
}

/// Returns the action to record, or `None` if the operation is out of scope or, like an expiry, has a record per lease.
fn action_of(operation: &Operation, scope: AuditScope) -> Option<Action> {
    let (kind, lease) = match operation {
        Operation::Access(
            AccessChange::Restore { mode: RestoreMode::DryRun, .. }
            | AccessChange::ExtendTokens { .. },
        )
        | Operation::RegisterSession
        | Operation::Tick
        | Operation::EndLeases { .. }
        | Operation::ExtendLeases { .. }
        | Operation::RaiseLevel { .. }
        | Operation::Check(_)
        | Operation::SetClock { .. }
        | Operation::RecordBackup { .. }
        | Operation::Backup(BackupChange::Report(_))
        | Operation::ScanRows(_) => return None,
        Operation::Access(change) => return Some(Action::Access(change.clone())),
        Operation::Put { .. } | Operation::Update(_) => ("put", None),
        Operation::Delete { .. } => ("delete", None),
        Operation::DeleteRange { .. } => ("delete_range", None),
        Operation::Transaction(_) | Operation::Ordered(_) => ("transaction", None),
        Operation::GrantLease { .. } => ("grant_lease", None),
        Operation::GrantLeaseAs { lease, .. } => ("grant_lease", Some(*lease)),
        Operation::RevokeLease { lease } => ("revoke_lease", Some(*lease)),
        Operation::Compact { .. } => ("compact", None),
        Operation::Backup(BackupChange::Begin { incarnation, .. })
            if incarnation.origin == IncarnationOrigin::Import =>
        {
            ("import", None)
        }
        Operation::RaiseRevision { .. } | Operation::Backup(BackupChange::Begin { .. }) => {
            ("raise_revision", None)
        }
        Operation::Backup(BackupChange::Drop { .. }) => ("drop_backup", None),
        Operation::Backup(BackupChange::Release { .. }) => ("release_holds", None),
        Operation::Import(_) => ("import", None),
    };
    (scope == AuditScope::Writes)
        .then(|| Action::Write(WriteSummary { kind, lease, ..WriteSummary::default() }))
}

/// Returns whether a command without an origin is the leader's own, although clients can issue its kind too.
fn is_internal(Command { author, tag, operation }: &Command) -> bool {
    let is_compaction = matches!(operation, Operation::Compact { .. }) && author.is_none();
    let is_first_key = matches!(operation, Operation::Access(AccessChange::InitTokenKey { .. }))
        && author.is_none_or(|author| author.user == SUPERUSER);
    tag.is_none() && (is_compaction || is_first_key)
}

/// Explains a [`Reply::Refused`], which also stands for failures other than that of a condition.
fn refusal(operation: &Operation) -> AuditOutcome {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others only have conditions")]
    let reason = match operation {
        Operation::Update(Update { condition: Condition::Always, .. }) | Operation::Ordered(_) => {
            "key not found"
        }
        Operation::GrantLeaseAs { .. } => "the lease already exists",
        Operation::RaiseRevision { .. } | Operation::Backup(BackupChange::Begin { .. }) => {
            "the store has keys, or has reached that revision"
        }
        Operation::Backup(_) => "the backup belongs to another user",
        Operation::Import(_) => "the store is at another revision",
        _ => return AuditOutcome::ConditionFailed,
    };
    AuditOutcome::Rejected(reason.to_owned())
}
