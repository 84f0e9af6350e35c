//! [`Release`]: recognizes the commands that give something back, which no limit on a user may refuse.

use bytes::Bytes;
use kv_types::{AccessChange, CompareKeys};

use super::{
    KIND_ACCESS_V7, KIND_DELETE, KIND_ORDERED, KIND_REVOKE_LEASE, KIND_TRANSACTION, Operation,
    classify::kind_of,
    decode,
    txn_view::{Part, Txn, TxnOp},
};

/// The most comparisons and operations with which a client library unlocks or resigns.
const PARTS_MAX: usize = 8;

/// What a command would give back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Release {
    /// A key that may stand for a lock or a leadership.
    Key(Bytes),
    /// A lease.
    Lease(u64),
    /// A login.
    Login,
}

impl Release {
    /// Returns what an encoded command gives back, if it does nothing else.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "only transactions remain")]
    pub fn of(command: &Bytes) -> Option<Self> {
        let kinds =
            [KIND_DELETE, KIND_REVOKE_LEASE, KIND_ACCESS_V7, KIND_TRANSACTION, KIND_ORDERED];
        if !kinds.contains(&kind_of(command)) {
            return None;
        }
        match decode(command.clone()).ok()?.operation {
            Operation::Delete { key, .. } => Some(Self::Key(key)),
            Operation::RevokeLease { lease } => Some(Self::Lease(lease)),
            Operation::Access(AccessChange::EndToken { .. }) => Some(Self::Login),
            operation => only_deleted_key(Txn::of(&operation)?).cloned().map(Self::Key),
        }
    }
}

/// Returns the key of a short transaction that deletes one key, and otherwise only looks at single keys.
fn only_deleted_key(txn: Txn<'_>) -> Option<&Bytes> {
    let mut deleted = None;
    for (index, part) in txn.parts().enumerate() {
        let key = match part {
            _ if index == PARTS_MAX => return None,
            Part::Op(TxnOp::Delete { key, .. }) => key,
            Part::Op(TxnOp::DeleteRange(range)) => range.single_key()?,
            Part::Compare(compare) if matches!(compare.keys, CompareKeys::One(_)) => continue,
            Part::Op(TxnOp::Range(read)) if read.range.single_key().is_some() => continue,
            Part::Op(TxnOp::Get(_) | TxnOp::Nested(_)) => continue,
            Part::Compare(_) | Part::Op(TxnOp::Put(_) | TxnOp::Range(_)) => return None,
        };
        if *deleted.get_or_insert(key) != key {
            return None;
        }
    }
    deleted
}
