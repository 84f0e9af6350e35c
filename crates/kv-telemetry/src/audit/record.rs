//! The JSON form of audit records. `docs/reference/audit-log.md` lists the fields.

use kv_state::audit::{Action, AppliedCommand, AuditOutcome, WriteSummary};
use kv_types::{
    AccessChange, AdminRequest, BackupRequest, KeyRange, LeaseId, MemberChange, Permission,
    Request, WriteOperation, units::show_utc,
};
use serde_json::{Map, Value, json};

/// The record that the response to a request produces, still without its user and outcome.
#[derive(Debug)]
pub enum ResponseRecord {
    /// Written for every outcome.
    Always(Record),
    /// Written only for a denial. Without a record, the action is the request's label in the metrics.
    IfDenied(Option<Record>),
}

impl ResponseRecord {
    /// Returns the record for a native request.
    pub fn of(request: &Request) -> Self {
        match request {
            Request::Admin(request) => Self::admin(request),
            Request::Write(write) => Self::IfDenied(Record::denied_write(&write.operation)),
            Request::Get(_) | Request::Range(_) | Request::Watch(_) => Self::IfDenied(None),
        }
    }

    /// Returns the record, regardless of the outcome.
    pub fn into_record(self) -> Option<Record> {
        match self {
            Self::Always(record) => Some(record),
            Self::IfDenied(record) => record,
        }
    }

    /// Returns a record that is written only if `action` is denied.
    pub fn if_denied(action: &str) -> Self {
        Self::IfDenied(Some(Record::action(action)))
    }

    /// Returns the record for an administrative request.
    pub fn admin(request: &AdminRequest) -> Self {
        Self::Always(match request {
            AdminRequest::ChangeMembers { changes } => Record::action("change_members")
                .with("changes", Value::from_iter(changes.iter().map(member_change))),
            AdminRequest::TransferLeader { to, .. } => {
                Record::action("transfer_leader").with("to", *to)
            }
            AdminRequest::RaiseLevel { to } => Record::action("raise_level").with("to", *to),
            AdminRequest::AccessBackup => Record::action("export_users"),
            AdminRequest::Members => return Self::if_denied("list_members"),
            AdminRequest::KeepAlive { .. } => return Self::if_denied("renew_lease"),
            AdminRequest::Leases => return Self::if_denied("list_leases"),
            AdminRequest::LockKeys { .. } => return Self::if_denied("list_locks"),
            AdminRequest::Stamps { .. } | AdminRequest::RevisionAt { .. } => {
                return Self::if_denied("read_history");
            }
            AdminRequest::RecordBackup { .. } => return Self::if_denied("record_backup"),
            AdminRequest::Backup(BackupRequest::List) => return Self::if_denied("list_backups"),
            AdminRequest::Backup(BackupRequest::Change(_)) => {
                return Self::if_denied("record_backup");
            }
            AdminRequest::Backup(BackupRequest::Changes(_) | BackupRequest::Range(_)) => {
                return Self::if_denied("read_history");
            }
            AdminRequest::Space(_) => return Self::if_denied("range"),
            AdminRequest::Defragment => return Self::if_denied("defragment"),
            AdminRequest::Lease { .. } => return Self::if_denied("inspect_lease"),
            AdminRequest::Access => return Self::if_denied("list_users"),
            AdminRequest::Inspect { .. } => return Self::if_denied("status"),
            AdminRequest::AnnounceMisaddressed { .. } => {
                return Self::if_denied("report_misaddressed");
            }
        })
    }
}

/// One line of the audit log.
#[derive(Clone, Debug, Default)]
pub struct Record(Map<String, Value>);

impl Record {
    /// Creates a record with the fields that every line has.
    pub fn new(action: &str, user: &str, from: &str, outcome: &str) -> Self {
        Self::action(action).with("user", user).with("from", from).with("outcome", outcome)
    }

    /// Creates a record that has only its action so far.
    pub fn action(action: &str) -> Self {
        Self::default().with("action", action)
    }

    /// Adds a field.
    pub fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.0.insert(field.to_owned(), value.into());
        self
    }

    /// Describes a write by the action that it has when it is applied, unless that is also its label in the metrics.
    fn denied_write(operation: &WriteOperation) -> Option<Self> {
        let of_lease =
            |action, lease: &LeaseId| Self::action(action).with("lease", lease.to_string());
        Some(match operation {
            WriteOperation::RegisterSession => Self::action("register_session"),
            WriteOperation::GrantLease { .. } => Self::action("grant_lease"),
            WriteOperation::GrantLeaseAs { lease, .. } => of_lease("grant_lease", lease),
            WriteOperation::RevokeLease { lease } => of_lease("revoke_lease", lease),
            WriteOperation::RaiseRevision { .. } => Self::action("raise_revision"),
            WriteOperation::Import(_) => Self::action("import"),
            WriteOperation::Access(change) => {
                // The arguments may not have been validated yet, so their size is unbounded.
                let mut record = Self::access_change(change);
                record.0.retain(|field, _| field == "action");
                record
            }
            WriteOperation::Put { .. }
            | WriteOperation::Update(_)
            | WriteOperation::Delete { .. }
            | WriteOperation::DeleteRange { .. }
            | WriteOperation::Transaction(_)
            | WriteOperation::Ordered(_)
            | WriteOperation::Compact { .. } => return None,
        })
    }

    pub(super) fn applied(command: AppliedCommand) -> Self {
        let AppliedCommand { index, user, origin, action, revision, outcome } = command;
        let record = match &action {
            Action::Access(change) => Self::access_change(change),
            Action::Write(summary) => Self::write(summary),
        };
        let outcome = match outcome {
            AuditOutcome::Applied => "ok".to_owned(),
            AuditOutcome::ConditionFailed => "the condition failed".to_owned(),
            AuditOutcome::Rejected(reason) => reason,
        };
        let mut record = record.with("index", index).with("user", user).with("outcome", outcome);
        record.0.extend(revision.map(|revision| ("revision".to_owned(), revision.0.into())));
        match origin {
            Some(origin) => record.with("from", origin.address).with("protocol", origin.protocol),
            None => record.with("from", "the log"),
        }
    }

    fn write(summary: &WriteSummary) -> Self {
        let WriteSummary { kind, put, deleted, deleted_ranges, deleted_count, is_truncated, lease } =
            summary;
        let keys = || put.iter().chain(deleted).map(|key| text(key));
        let first = keys().chain(deleted_ranges.iter().map(|range| text(&range.start))).next();
        let optional = [
            ("key", first.map(Value::from)),
            (
                "ranges",
                (!deleted_ranges.is_empty()).then(|| deleted_ranges.iter().map(range).collect()),
            ),
            ("deleted", (*deleted_count > 0).then(|| json!(deleted_count))),
            ("truncated", is_truncated.then_some(Value::Bool(true))),
            // As text, since many JSON readers round numbers above 2^53.
            ("lease", lease.map(|lease| lease.to_string().into())),
        ];
        let record = Self::action(kind).with("keys", Value::from_iter(keys()));
        let present = optional.into_iter().filter_map(|(field, value)| Some((field, value?)));
        present.fold(record, |record, (field, value)| record.with(field, value))
    }

    fn access_change(change: &AccessChange) -> Self {
        let of_user = |action, user: &str| Self::action(action).with("target_user", user);
        let of_role = |action, role: &str| Self::action(action).with("role", role);
        match change {
            AccessChange::AddUser { user, .. } => of_user("add_user", user),
            AccessChange::RemoveUser { user } => of_user("remove_user", user),
            AccessChange::SetSecret { user, .. } => of_user("set_secret", user),
            AccessChange::SignOut { user } => of_user("sign_out", user),
            AccessChange::Grant { user, role } => of_user("grant_role", user).with("role", &**role),
            AccessChange::Revoke { user, role } => {
                of_user("revoke_role", user).with("role", &**role)
            }
            AccessChange::AddRole { role } => of_role("add_role", role),
            AccessChange::RemoveRole { role } => of_role("remove_role", role),
            AccessChange::Allow { role, permission } => {
                of_role("allow", role).permission(permission)
            }
            AccessChange::Deny { role, permission } => of_role("deny", role).permission(permission),
            AccessChange::SetPermission { role, range: keys, read, write } => {
                let (action, permission) = match (read, write) {
                    (true, true) => ("allow", "readwrite"),
                    (true, false) => ("allow", "read"),
                    (false, true) => ("allow", "write"),
                    (false, false) => ("deny", "readwrite"),
                };
                of_role(action, role).with("permission", permission).with("ranges", [range(keys)])
            }
            AccessChange::ExtendTokens { .. } => Self::action("extend_tokens"),
            AccessChange::EndToken { .. } => Self::action("logout"),
            AccessChange::SetAlarm { alarm, is_active } => {
                let action = if *is_active { "raise_alarm" } else { "disarm_alarm" };
                Self::action(action).with("alarm", alarm.kind.name()).with("member", alarm.member)
            }
            AccessChange::Enable { .. } => Self::action("enable_auth"),
            AccessChange::Disable => Self::action("disable_auth"),
            AccessChange::RequireTls(is_required) => {
                Self::action("require_tls").with("required", *is_required)
            }
            AccessChange::InitTokenKey { .. } | AccessChange::RotateTokenKey { .. } => {
                Self::action("rotate_token_key")
            }
            AccessChange::Restore { .. } => Self::action("restore_users"),
        }
    }

    fn permission(self, permission: &Permission) -> Self {
        match permission {
            Permission::Read(keys) => self.with("permission", "read").with("ranges", [range(keys)]),
            Permission::Write(keys) => {
                self.with("permission", "write").with("ranges", [range(keys)])
            }
            Permission::Operate => self.with("permission", "operate"),
            Permission::Admin => self.with("permission", "admin"),
        }
    }

    pub(super) fn into_line(self, node: u64) -> String {
        let time = show_utc(kv_runtime::wall_clock(), 3);
        let line = Value::Object(self.with("time", time).with("node", node).0).to_string();
        format!("{}\n", kv_types::units::sanitize_json(&line))
    }
}

fn member_change(change: &MemberChange) -> Value {
    match change {
        MemberChange::Add { peer_addr, client_addr } => {
            json!({ "change": "add", "peer_addr": peer_addr, "client_addr": client_addr })
        }
        MemberChange::Move { id, peer_addr, client_addr } => {
            json!({ "change": "move", "id": id, "peer_addr": peer_addr, "client_addr": client_addr })
        }
        MemberChange::AddByUrls(new) => {
            json!({ "change": "add", "name": new.name, "peer_urls": new.peer_urls, "promote": new.promote_when_ready })
        }
        MemberChange::Update(it) => {
            json!({ "change": "update", "id": it.id, "name": it.name, "peer_urls": it.peer_urls, "client_urls": it.client_urls })
        }
        MemberChange::Promote { id } => json!({ "change": "promote", "id": id }),
        MemberChange::Demote { id } => json!({ "change": "demote", "id": id }),
        MemberChange::Remove { id } => json!({ "change": "remove", "id": id }),
        MemberChange::Replace { remove, promote } => {
            json!({ "change": "replace", "remove": remove, "promote": promote })
        }
    }
}

fn range(range: &KeyRange) -> Value {
    json!({ "start": text(&range.start), "end": range.end.as_deref().map(text) })
}

/// Returns a key as text, with escapes if it is not UTF-8.
fn text(key: &[u8]) -> String {
    std::str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), str::to_owned)
}
