//! The permissions that each operation requires.

use bytes::Bytes;
use kv_types::{
    AccessChange, BackupChange, CompareKeys, Condition, KeyRange, LEASE_HOLD, LeaseId,
    OrderedTransaction, Update,
};

use crate::{
    command::{
        Operation,
        txn_view::{Part, PutOp, Txn, TxnOp},
    },
    user::Rules,
};

/// The keys that a request reads or writes.
#[derive(Clone, Copy, Debug)]
pub enum Keys<'a> {
    /// A single key.
    One(&'a [u8]),
    /// All keys in a range.
    Range(&'a KeyRange),
}

impl Keys<'_> {
    /// All keys of the store.
    pub const ALL: Self = {
        static RANGE: KeyRange = KeyRange { start: Bytes::new(), end: None };
        Self::Range(&RANGE)
    };

    /// Returns the keys as a range.
    #[must_use]
    pub fn to_range(self) -> KeyRange {
        match self {
            Self::One(key) => KeyRange {
                start: Bytes::copy_from_slice(key),
                end: Some([key, b"\0"].concat().into()),
            },
            Self::Range(range) => range.clone(),
        }
    }
}

/// A permission that a request requires.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// Any permission at all.
    Something,
    /// Being authenticated, or [`Need::Something`].
    Login,
    /// Read access to these keys.
    Read(Keys<'a>),
    /// Write access to these keys.
    Write(Keys<'a>),
    /// The permission to operate the cluster.
    Operate,
    /// The role [`METRICS`](kv_types::METRICS), or [`Need::Operate`].
    Metrics,
    /// The permission to change users and roles.
    Admin,
    /// Being this user, or [`Need::Admin`].
    Identity(&'a str),
    /// Owning this lease, or [`Need::Operate`].
    Lease(LeaseId),
}

impl Need<'_> {
    /// Returns what is required in its place under `rules`.
    #[must_use]
    pub const fn under(self, rules: Rules) -> Self {
        match (rules, self) {
            (Rules::Etcd, Self::Something | Self::Lease(_)) => Self::Login,
            (Rules::Etcd, Self::Identity(_)) => Self::Admin,
            (Rules::Etcd | Rules::Native, need) => need,
        }
    }
}

/// Returns whether the union of `ranges` contains all of `keys`.
pub(super) fn covers<'a>(
    ranges: impl Iterator<Item = &'a KeyRange> + Clone,
    keys: Keys<'_>,
) -> bool {
    let (start, end) = match keys {
        Keys::One(key) => {
            return ranges.clone().any(|range| range.contains(key));
        }
        Keys::Range(range) => (&*range.start, range.end.as_deref()),
    };
    // No key is empty.
    let mut covered = if start.is_empty() { b"\0" } else { start };
    loop {
        if end.is_some_and(|end| end <= covered) {
            return true;
        }
        let Some(furthest) = furthest(ranges.clone(), covered) else { return false };
        match &furthest.end {
            Some(end) => covered = end,
            None => return true,
        }
    }
}

/// Returns the range with the greatest end among those that contain `key`.
pub(super) fn furthest<'a>(
    ranges: impl Iterator<Item = &'a KeyRange>,
    key: &[u8],
) -> Option<&'a KeyRange> {
    ranges.filter(|range| range.contains(key)).max_by_key(|range| (range.end.is_none(), &range.end))
}

/// Returns the permissions that an operation requires. The applier checks its leases separately.
pub fn needs(operation: &Operation) -> Vec<Need<'_>> {
    let on_one = |key, condition: &Condition| {
        let mut needs = vec![Need::Write(Keys::One(key))];
        // The response to a failed condition reveals the value.
        if *condition != Condition::Always {
            needs.push(Need::Read(Keys::One(key)));
        }
        needs
    };
    match operation {
        Operation::Put { key, condition, .. }
        | Operation::Delete { key, condition }
        | Operation::Update(Update { key, condition, .. }) => on_one(key, condition),
        Operation::DeleteRange { range } => vec![Need::Write(Keys::Range(range))],
        Operation::Transaction(txn) => needs_of_txn(Txn::Snapshot(txn)),
        Operation::Ordered(txn) => needs_of_txn(Txn::Ordered(txn)),
        Operation::GrantLeaseAs { lease: LEASE_HOLD, .. } => vec![Need::Admin],
        Operation::RegisterSession
        | Operation::GrantLease { .. }
        | Operation::GrantLeaseAs { .. }
        | Operation::RevokeLease { .. } => {
            vec![Need::Something]
        }
        Operation::RecordBackup { .. } => vec![Need::Read(Keys::ALL)],
        Operation::Backup(change) => vec![match change {
            BackupChange::Report(_) => Need::Read(Keys::ALL),
            // The applier checks whose backup it is.
            BackupChange::Drop { .. } => Need::Something,
            BackupChange::Release { .. } => Need::Operate,
            BackupChange::Begin { .. } => Need::Admin,
        }],
        Operation::Compact { .. } => vec![Need::Operate],
        Operation::RaiseRevision { .. } | Operation::Import(_) => vec![Need::Admin],
        Operation::Access(AccessChange::SetSecret { user, .. }) => vec![Need::Identity(user)],
        // The applier checks whose token it is.
        Operation::Access(AccessChange::EndToken { .. }) => vec![Need::Login],
        Operation::Access(_) => vec![Need::Admin],
        // Only the leader issues these.
        Operation::Tick
        | Operation::EndLeases { .. }
        | Operation::ExtendLeases { .. }
        | Operation::RaiseLevel { .. }
        | Operation::Check(_)
        | Operation::SetClock { .. }
        | Operation::ScanRows(_) => Vec::new(),
    }
}

/// Returns the permissions that an ordered transaction requires.
pub fn needs_of_ordered(transaction: &OrderedTransaction) -> Vec<Need<'_>> {
    needs_of_txn(Txn::Ordered(transaction))
}

fn needs_of_txn(txn: Txn<'_>) -> Vec<Need<'_>> {
    let mut needs = vec![Need::Something];
    for part in txn.parts() {
        match part {
            Part::Compare(compare) => needs.push(Need::Read(match &compare.keys {
                CompareKeys::One(key) => Keys::One(key),
                CompareKeys::Range(range) => Keys::Range(range),
            })),
            Part::Op(
                TxnOp::Put(PutOp { key, return_previous, .. })
                | TxnOp::Delete { key, return_previous },
            ) => {
                needs.push(Need::Write(Keys::One(key)));
                needs.extend(return_previous.then_some(Need::Read(Keys::One(key))));
            }
            Part::Op(TxnOp::DeleteRange(range)) => needs.push(Need::Write(Keys::Range(range))),
            Part::Op(TxnOp::Get(key)) => needs.push(Need::Read(Keys::One(key))),
            Part::Op(TxnOp::Range(read)) => needs.push(Need::Read(Keys::Range(read.range))),
            Part::Op(TxnOp::Nested(_)) => {}
        }
    }
    needs
}

/// Returns the leases that an operation attaches keys to, or revokes.
pub fn leases_used(operation: &Operation) -> Vec<LeaseId> {
    fn of_txn(txn: Txn<'_>) -> impl Iterator<Item = LeaseId> {
        txn.all_puts().map(|put| put.lease).filter(|lease| *lease != LeaseId::NONE)
    }
    let mut leases = Vec::new();
    match operation {
        Operation::Update(Update { lease, .. }) | Operation::RevokeLease { lease } => {
            leases.extend((*lease != LeaseId::NONE).then_some(*lease));
        }
        Operation::Transaction(txn) => leases.extend(of_txn(Txn::Snapshot(txn))),
        Operation::Ordered(txn) => leases.extend(of_txn(Txn::Ordered(txn))),
        Operation::RegisterSession
        | Operation::Put { .. }
        | Operation::Delete { .. }
        | Operation::DeleteRange { .. }
        | Operation::Tick
        | Operation::GrantLease { .. }
        | Operation::GrantLeaseAs { .. }
        | Operation::Import(_)
        | Operation::EndLeases { .. }
        | Operation::ExtendLeases { .. }
        | Operation::Compact { .. }
        | Operation::RaiseRevision { .. }
        | Operation::RaiseLevel { .. }
        | Operation::Access(_)
        | Operation::Check(_)
        | Operation::SetClock { .. }
        | Operation::RecordBackup { .. }
        | Operation::Backup(_)
        | Operation::ScanRows(_) => {}
    }
    leases
}
