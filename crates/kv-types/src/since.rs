//! The protocol version that introduced each message. A peer must never be sent a variant that it does not know, because it
//! would close the connection and fail every request in flight.
//!
//! Every enum on the wire is matched without `_`, so a new variant does not compile until it has a version. Structs are not
//! listed: they never change, unless they are wrapped in [`Growing`](crate::Growing).
//!
//! The codecs check this only on connections that use an older version than the newest.

use raft_core::{Message, VoteKind};

use crate::{
    AccessBackup, AccessChange, AdminRequest, AdminResponse, AlarmKind, BackupChange,
    BackupRequest, Check, CompareKeys, Condition, Consistency, Inspection, MemberChange,
    OLDEST_VERSION, OrderedOperation, Permission, Projection, Relation, Request, Response,
    RestoreMode, Role, Secret, StorageState, Transaction, TransactionOperation, WireError,
    WriteOperation,
};

/// A message, or part of one, that knows which protocol version introduced it.
pub trait Since {
    /// Returns the oldest protocol version that can represent the whole value.
    fn since(&self) -> u16;

    /// Replaces any errors in the value with equivalents that protocol `version` can represent.
    fn translate_errors(&mut self, _version: u16) {}
}

/// Returns the newest version that any of `parts` needs.
pub fn newest<'a, T: Since + 'a>(parts: impl IntoIterator<Item = &'a T>) -> u16 {
    parts.into_iter().map(Since::since).max().unwrap_or(OLDEST_VERSION)
}

impl Since for Message {
    fn since(&self) -> u16 {
        match self {
            Self::Append { .. }
            | Self::AppendOk { .. }
            | Self::AppendReject { .. }
            | Self::ReadIndex { .. }
            | Self::ReadIndexReply { .. }
            | Self::TimeoutNow { .. }
            | Self::Removed { .. }
            | Self::SnapshotOffer { .. }
            | Self::SnapshotUnderWay { .. }
            | Self::Regressed { .. } => 6,
            Self::Vote { kind, .. } | Self::VoteReply { kind, .. } => match kind {
                VoteKind::Pre | VoteKind::Real | VoteKind::Transfer => 6,
            },
        }
    }
}

impl Since for Request {
    fn since(&self) -> u16 {
        match self {
            Self::Write(write) => write.operation.since(),
            Self::Get(get) => get.consistency.since(),
            Self::Range(range) => range.projection.since().max(range.consistency.since()),
            Self::Admin(request) => request.since(),
            Self::Watch(_) => 6,
        }
    }
}

impl Since for WriteOperation {
    fn since(&self) -> u16 {
        match self {
            Self::Put { condition, .. } | Self::Delete { condition, .. } => condition.since(),
            Self::Transaction(transaction) => transaction.since(),
            Self::RegisterSession
            | Self::DeleteRange { .. }
            | Self::GrantLease { .. }
            | Self::RevokeLease { .. }
            | Self::Compact { .. }
            | Self::RaiseRevision { .. } => 6,
            Self::Update(update) => update.condition.since().max(7),
            Self::Access(change) => change.since(),
            Self::Ordered(transaction) => {
                let keys = newest(transaction.when.iter().map(|compare| &compare.keys));
                let checks = newest(transaction.when.iter().map(|compare| &compare.check));
                keys.max(checks).max(newest(transaction.operations())).max(8)
            }
            Self::GrantLeaseAs { .. } | Self::Import(_) => 8,
        }
    }
}

impl Since for OrderedOperation {
    fn since(&self) -> u16 {
        match self {
            Self::Put(_) | Self::Delete(_) | Self::Read(_) | Self::Transaction(_) => 8,
        }
    }
}

impl Since for Condition {
    fn since(&self) -> u16 {
        match self {
            Self::Always | Self::Absent | Self::Value(_) | Self::Revision(_) => 6,
        }
    }
}

impl Since for Consistency {
    fn since(&self) -> u16 {
        match self {
            Self::Linearizable | Self::AtLeast(_) | Self::Stale { .. } => 6,
        }
    }
}

impl Since for Projection {
    fn since(&self) -> u16 {
        match self {
            Self::KeyValues | Self::KeysOnly | Self::Count => 6,
        }
    }
}

impl Since for Transaction {
    fn since(&self) -> u16 {
        let keys = newest(self.when.iter().map(|compare| &compare.keys));
        let checks = newest(self.when.iter().map(|compare| &compare.check));
        keys.max(checks).max(newest(&self.then)).max(newest(&self.otherwise))
    }
}

impl Since for CompareKeys {
    fn since(&self) -> u16 {
        match self {
            Self::One(_) | Self::Range(_) => 6,
        }
    }
}

impl Since for Check {
    fn since(&self) -> u16 {
        match self {
            Self::Exists | Self::Absent => 6,
            Self::Value(relation, _)
            | Self::Version(relation, _)
            | Self::CreateRevision(relation, _)
            | Self::ModRevision(relation, _)
            | Self::Lease(relation, _) => relation.since(),
        }
    }
}

impl Since for Relation {
    fn since(&self) -> u16 {
        match self {
            Self::Equal | Self::NotEqual | Self::Less | Self::Greater => 6,
        }
    }
}

impl Since for TransactionOperation {
    fn since(&self) -> u16 {
        match self {
            Self::Put { .. }
            | Self::Delete { .. }
            | Self::DeleteRange { .. }
            | Self::Get { .. } => 6,
            Self::Range { projection, .. } => projection.since(),
            Self::Transaction(inner) => inner.since(),
        }
    }
}

impl Since for AdminRequest {
    fn since(&self) -> u16 {
        match self {
            Self::ChangeMembers { changes } => newest(changes),
            Self::Members | Self::TransferLeader { .. } | Self::KeepAlive { .. } | Self::Leases => {
                6
            }
            Self::RaiseLevel { .. } => 7,
            Self::Access => 8,
            Self::Inspect { .. } | Self::AnnounceMisaddressed { .. } => 9,
            Self::AccessBackup | Self::LockKeys { .. } | Self::Lease { .. } => 9,
            Self::Stamps { .. } | Self::RevisionAt { .. } | Self::RecordBackup { .. } => 9,
            Self::Backup(request) => request.since(),
            Self::Defragment | Self::Space(_) => 10,
        }
    }
}

impl Since for BackupRequest {
    fn since(&self) -> u16 {
        match self {
            Self::List | Self::Changes(_) | Self::Range(_) => 10,
            Self::Change(change) => match change {
                BackupChange::Report(_)
                | BackupChange::Drop { .. }
                | BackupChange::Release { .. }
                | BackupChange::Begin { .. } => 10,
            },
        }
    }
}

impl Since for AccessChange {
    fn since(&self) -> u16 {
        match self {
            Self::AddUser { secret, .. } | Self::SetSecret { secret, .. } => secret.since(),
            Self::Allow { permission, .. } | Self::Deny { permission, .. } => permission.since(),
            Self::RemoveUser { .. }
            | Self::SignOut { .. }
            | Self::Grant { .. }
            | Self::Revoke { .. }
            | Self::AddRole { .. }
            | Self::RemoveRole { .. }
            | Self::Enable { .. }
            | Self::Disable
            | Self::RequireTls(_) => 8,
            Self::InitTokenKey { .. }
            | Self::RotateTokenKey { .. }
            | Self::SetPermission { .. }
            | Self::ExtendTokens { .. } => 9,
            Self::EndToken { .. } => 10,
            Self::SetAlarm { alarm, .. } => match alarm.kind {
                AlarmKind::NoSpace | AlarmKind::Corrupt => 9,
            },
            Self::Restore { backup, mode } => match mode {
                RestoreMode::DryRun
                | RestoreMode::Apply
                | RestoreMode::Finish { .. }
                | RestoreMode::Once => backup.since(),
            },
        }
    }
}

impl Since for AccessBackup {
    fn since(&self) -> u16 {
        newest(self.roles.iter().flat_map(|role| &role.permissions)).max(9)
    }
}

impl Since for Secret {
    fn since(&self) -> u16 {
        match self {
            Self::None | Self::Password(_) | Self::Key(_) | Self::Hash(_) => 8,
        }
    }
}

impl Since for Permission {
    fn since(&self) -> u16 {
        match self {
            Self::Read(_) | Self::Write(_) | Self::Operate | Self::Admin => 8,
        }
    }
}

impl Since for MemberChange {
    fn since(&self) -> u16 {
        match self {
            Self::Add { .. }
            | Self::Move { .. }
            | Self::Promote { .. }
            | Self::Demote { .. }
            | Self::Remove { .. }
            | Self::Replace { .. } => 6,
            Self::AddByUrls(_) | Self::Update(_) => 9,
        }
    }
}

impl Since for Response {
    fn since(&self) -> u16 {
        match self {
            Self::Session { .. }
            | Self::Written { .. }
            | Self::Deleted { .. }
            | Self::Refused { .. }
            | Self::Value { .. }
            | Self::Page { .. }
            | Self::Count { .. }
            | Self::Lease { .. }
            | Self::Compacted { .. }
            | Self::Changes { .. } => 6,
            Self::Admin(response) => response.since(),
            Self::Transaction { result, .. } => newest(&result.results),
        }
    }
}

impl Since for AdminResponse {
    fn since(&self) -> u16 {
        match self {
            Self::Members { .. }
            | Self::HandedOver { .. }
            | Self::KeptAlive { .. }
            | Self::Leases(_) => 6,
            Self::LevelRaised { .. } => 7,
            Self::Inspected(inspection) => inspection.since(),
            Self::LockKeys(_) | Self::Stamps(_) | Self::RevisionAt { .. } => 9,
            Self::Backups(_) | Self::Space(_) => 10,
            Self::Listed(_) => crate::FORWARDED_READS_VERSION,
            Self::AccessBackup(backup) => backup.since(),
            Self::Access(report) => {
                let roles = report.roles.iter();
                newest(roles.flat_map(|role| &role.permissions)).max(8)
            }
        }
    }
}

impl Since for Inspection {
    fn since(&self) -> u16 {
        match self {
            Self::Report(report) => {
                report.status.role.since().max(report.status.storage.since()).max(9)
            }
            Self::Connected { .. } | Self::Misaddressed(_) | Self::Unreachable(_) => 9,
        }
    }
}

impl Since for Role {
    fn since(&self) -> u16 {
        match self {
            Self::Follower
            | Self::PreCandidate
            | Self::Candidate
            | Self::Leader
            | Self::Learner
            | Self::Quarantined
            | Self::Halted => 6,
        }
    }
}

impl Since for StorageState {
    fn since(&self) -> u16 {
        match self {
            Self::Ok | Self::Damaged | Self::Quarantined | Self::Full | Self::Stalled => 6,
        }
    }
}

impl Since for WireError {
    fn since(&self) -> u16 {
        match self {
            Self::NotLeader { .. }
            | Self::NoLeader { .. }
            | Self::Overloaded { .. }
            | Self::Timeout { .. }
            | Self::OutcomeUnknown { .. }
            | Self::TooLarge { .. }
            | Self::BadInput { .. }
            | Self::Compacted { .. }
            | Self::FutureRevision { .. }
            | Self::SessionExpired { .. }
            | Self::BadSequence { .. }
            | Self::TooStale { .. }
            | Self::ShuttingDown { .. }
            | Self::Storage { .. }
            | Self::ChangeRefused { .. }
            | Self::NoSpace { .. }
            | Self::LeaseNotFound { .. } => 6,
            Self::Unsupported { .. } => 7,
            Self::Denied { .. } | Self::LoginRefused { .. } => 8,
        }
    }
}

impl Since for Result<Response, WireError> {
    fn since(&self) -> u16 {
        match self {
            Ok(response) => response.since(),
            Err(error) => error.since(),
        }
    }
}
