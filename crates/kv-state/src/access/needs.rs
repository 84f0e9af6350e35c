//! What has to be permitted for each operation.

use kv_types::{
    AccessChange, Compare, CompareKeys, Condition, KeyRange, OrderedOperation, OrderedTransaction,
    Transaction, TransactionOperation, Update,
};

use crate::command::Operation;

/// Keys that somebody wants to read or write.
#[derive(Clone, Copy, Debug)]
pub enum Keys<'a> {
    One(&'a [u8]),
    Range(&'a KeyRange),
}

/// What has to be permitted for a request.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// Anything at all.
    Something,
    Read(Keys<'a>),
    Write(Keys<'a>),
    Operate,
    Admin,
    /// To be this user, or else [`Need::Admin`].
    Identity(&'a str),
    /// To own this lease, or else [`Need::Operate`].
    Lease(u64),
}

/// Whether all of `keys` are in some of `ranges`, perhaps a part in each.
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

/// Everything that has to be permitted for an operation. What it does to leases is another matter: see `Applier::authorize`.
pub fn needs(operation: &Operation) -> Vec<Need<'_>> {
    let on_one = |key, condition: &Condition| {
        let mut needs = vec![Need::Write(Keys::One(key))];
        // Whoever is refused is told what the key holds.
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
        Operation::Transaction(transaction) => {
            let mut needs = vec![Need::Something];
            needs_of_transaction(transaction, &mut needs);
            needs
        }
        Operation::Ordered(transaction) => needs_of_ordered(transaction),
        Operation::RegisterSession
        | Operation::GrantLease { .. }
        | Operation::GrantLeaseAs { .. }
        | Operation::RevokeLease { .. } => {
            vec![Need::Something]
        }
        Operation::Compact { .. } => vec![Need::Operate],
        Operation::RaiseRevision { .. } | Operation::Import(_) => vec![Need::Admin],
        Operation::Access(AccessChange::SetSecret { user, .. }) => vec![Need::Identity(user)],
        Operation::Access(_) => vec![Need::Admin],
        // The leader's own.
        Operation::Tick
        | Operation::EndLeases { .. }
        | Operation::ExtendLeases { .. }
        | Operation::RaiseLevel { .. }
        | Operation::Check(_)
        | Operation::ScanRows(_) => Vec::new(),
    }
}

fn need_of_compare(compare: &Compare) -> Need<'_> {
    Need::Read(match &compare.keys {
        CompareKeys::One(key) => Keys::One(key),
        CompareKeys::Range(range) => Keys::Range(range),
    })
}

/// Everything that has to be permitted for a transaction in order.
pub fn needs_of_ordered(transaction: &OrderedTransaction) -> Vec<Need<'_>> {
    let mut needs = vec![Need::Something];
    add_needs_of_ordered(transaction, &mut needs);
    needs
}

fn add_needs_of_ordered<'a>(transaction: &'a OrderedTransaction, needs: &mut Vec<Need<'a>>) {
    needs.extend(transaction.when.iter().map(need_of_compare));
    for operation in transaction.operations() {
        match operation {
            OrderedOperation::Put(update) => {
                needs.push(Need::Write(Keys::One(&update.key)));
                if update.return_previous {
                    needs.push(Need::Read(Keys::One(&update.key)));
                }
            }
            OrderedOperation::Delete(range) => needs.push(Need::Write(Keys::Range(range))),
            OrderedOperation::Read(read) => needs.push(Need::Read(Keys::Range(&read.range))),
            OrderedOperation::Transaction(nested) => add_needs_of_ordered(nested, needs),
        }
    }
}

fn needs_of_transaction<'a>(transaction: &'a Transaction, needs: &mut Vec<Need<'a>>) {
    needs.extend(transaction.when.iter().map(need_of_compare));
    for operation in transaction.then.iter().chain(&transaction.otherwise) {
        match operation {
            TransactionOperation::Put { key, return_previous, .. }
            | TransactionOperation::Delete { key, return_previous } => {
                needs.push(Need::Write(Keys::One(key)));
                if *return_previous {
                    needs.push(Need::Read(Keys::One(key)));
                }
            }
            TransactionOperation::DeleteRange { range } => {
                needs.push(Need::Write(Keys::Range(range)));
            }
            TransactionOperation::Get { key } => needs.push(Need::Read(Keys::One(key))),
            TransactionOperation::Range { range, .. } => needs.push(Need::Read(Keys::Range(range))),
            TransactionOperation::Transaction(nested) => needs_of_transaction(nested, needs),
        }
    }
}

/// The leases that an operation attaches keys to, or ends.
pub fn leases_used(operation: &Operation) -> Vec<u64> {
    fn of_transaction(transaction: &Transaction, leases: &mut Vec<u64>) {
        for operation in transaction.then.iter().chain(&transaction.otherwise) {
            match operation {
                TransactionOperation::Put { lease, .. } => leases.push(*lease),
                TransactionOperation::Transaction(nested) => of_transaction(nested, leases),
                TransactionOperation::Delete { .. }
                | TransactionOperation::DeleteRange { .. }
                | TransactionOperation::Get { .. }
                | TransactionOperation::Range { .. } => {}
            }
        }
    }
    fn of_ordered(transaction: &OrderedTransaction, leases: &mut Vec<u64>) {
        for operation in transaction.operations() {
            match operation {
                OrderedOperation::Put(update) => leases.push(update.lease),
                OrderedOperation::Transaction(nested) => of_ordered(nested, leases),
                OrderedOperation::Delete(_) | OrderedOperation::Read(_) => {}
            }
        }
    }
    let mut leases = Vec::new();
    match operation {
        Operation::Update(Update { lease, .. }) | Operation::RevokeLease { lease } => {
            leases.push(*lease);
        }
        Operation::Transaction(transaction) => of_transaction(transaction, &mut leases),
        Operation::Ordered(transaction) => of_ordered(transaction, &mut leases),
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
        | Operation::ScanRows(_) => {}
    }
    leases.retain(|lease| *lease > 0);
    leases
}
