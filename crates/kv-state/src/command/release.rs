//! [`Release`]: recognizes the commands that give something back, which no limit on a user may refuse.

use bytes::Bytes;
use kv_types::{AccessChange, Check, Compare, CompareKeys, Condition, LeaseId, Relation};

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
    /// A key that may stand for a lock or a leadership, if the comparisons hold.
    Key(Bytes, Vec<Compare>),
    /// A lease.
    Lease(LeaseId),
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
            Operation::Delete { key, condition, .. } => {
                let check = match condition {
                    Condition::Always => Check::Exists,
                    Condition::Absent => return None,
                    Condition::Value(value) => Check::Value(Relation::Equal, value),
                    Condition::Revision(it) => Check::ModRevision(Relation::Equal, it),
                };
                Some(Self::Key(key.clone(), vec![Compare { keys: CompareKeys::One(key), check }]))
            }
            Operation::RevokeLease { lease } => Some(Self::Lease(lease)),
            Operation::Access(AccessChange::EndToken { .. }) => Some(Self::Login),
            operation => {
                let txn = Txn::of(&operation)?;
                Some(Self::Key(only_deleted_key(txn)?.clone(), txn.comparisons().to_vec()))
            }
        }
    }
}

/// Returns the key of a short transaction that deletes it if its comparisons hold, and otherwise only looks at single keys.
fn only_deleted_key(txn: Txn<'_>) -> Option<&Bytes> {
    let is_lookup = |part: &Part<'_>| match part {
        Part::Compare(compare) => matches!(compare.keys, CompareKeys::One(_)),
        Part::Op(TxnOp::Range(read)) => read.range.single_key().is_some(),
        Part::Op(operation) => matches!(operation, TxnOp::Get(_)),
    };
    if txn.parts().nth(PARTS_MAX).is_some() || txn.parts().filter(|it| !is_lookup(it)).count() != 1
    {
        return None;
    }
    txn.branch(true).find_map(|operation| match operation {
        TxnOp::Delete { key, .. } => Some(key),
        TxnOp::DeleteRange(range) => range.single_key(),
        TxnOp::Put(_) | TxnOp::Get(_) | TxnOp::Range(_) | TxnOp::Nested(_) => None,
    })
}
