//! The writes of etcd clients and of a migration from etcd: ordered transactions, imports and raised revisions.

use bytes::Bytes;
use kv_types::{
    Change, Check, Compare, CompareKeys, Import, KeyRange, KeyValue, LeaseId, Nested,
    OrderedOperation, OrderedRead, OrderedTransaction, Projection, Relation, Revision, Transaction,
    TransactionOperation, Update, WriteOperation, only,
};

use super::{PROJECTIONS, Workload};
use crate::linearizability::UNCHECKED_PREFIX;
use crate::sim::random::Random;

/// The number of keys under [`UNCHECKED_PREFIX`].
const UNCHECKED_KEYS: u64 = 3;

impl Workload {
    pub(super) fn ordered(&mut self, random: &mut Random) -> OrderedTransaction {
        match random.weighted(&[2, 2, 1]) {
            0 => self.guarded_write(random),
            1 => {
                let transaction = self.transaction(random);
                self.in_order(transaction, random)
            }
            _ => {
                let count = random.between(2, 5);
                let then = (0..count).map(|_| self.overlapping_operation(random)).collect();
                OrderedTransaction { then, ..OrderedTransaction::default() }
            }
        }
    }

    /// Returns a create, update or delete as Kubernetes sends it.
    fn guarded_write(&mut self, random: &mut Random) -> OrderedTransaction {
        let key = self.key(random);
        let seen = self.seen.get(&key).filter(|_| random.chance(700));
        let check = Check::ModRevision(
            Relation::Equal,
            seen.map_or(Revision::ZERO, |seen| seen.mod_revision),
        );
        let write = if random.chance(250) {
            OrderedOperation::Delete(only(&key))
        } else {
            let (value, lease) = (self.value(random), self.lease(random));
            OrderedOperation::Put(Update { key: key.clone(), value, lease, ..Update::default() })
        };
        OrderedTransaction {
            then: vec![write],
            otherwise: vec![OrderedOperation::Read(read_all(only(&key)))],
            when: vec![Compare { keys: CompareKeys::One(key), check }],
        }
    }

    /// Converts a transaction, which writes no key twice. Some reads become historical.
    fn in_order(&self, transaction: Transaction, random: &mut Random) -> OrderedTransaction {
        let mut convert = |operation| match operation {
            TransactionOperation::Put { key, value, lease, return_previous } => {
                let put = Update { key, value, lease, return_previous, ..Update::default() };
                OrderedOperation::Put(put)
            }
            TransactionOperation::Delete { key, .. } => OrderedOperation::Delete(only(&key)),
            TransactionOperation::DeleteRange { range } => OrderedOperation::Delete(range),
            TransactionOperation::Get { key } => OrderedOperation::Read(read_all(only(&key))),
            TransactionOperation::Range { range, limit, reverse, projection } => {
                let recent = (self.revision + 2 - random.below(20)).max(Revision::FIRST);
                let revision = random.chance(300).then_some(recent);
                OrderedOperation::Read(OrderedRead { range, revision, limit, reverse, projection })
            }
            TransactionOperation::Transaction(nested) => {
                let nested = self.in_order(nested.into_inner(), random);
                OrderedOperation::Transaction(Nested::new(nested))
            }
        };
        OrderedTransaction {
            when: transaction.when,
            then: transaction.then.into_iter().map(&mut convert).collect(),
            otherwise: transaction.otherwise.into_iter().map(&mut convert).collect(),
        }
    }

    /// Returns an operation on so few keys that a transaction often writes one of them twice.
    fn overlapping_operation(&mut self, random: &mut Random) -> OrderedOperation {
        let key = unchecked_key(random.below(UNCHECKED_KEYS));
        let rest = KeyRange { start: key.clone(), end: Some(unchecked_key(UNCHECKED_KEYS)) };
        match random.weighted(&[5, 1, 1, 2]) {
            0 => OrderedOperation::Put(Update {
                key,
                value: self.value(random),
                lease: self.lease(random),
                return_previous: random.chance(300),
                keep_value: random.chance(100),
                keep_lease: random.chance(100),
                ..Update::default()
            }),
            1 => OrderedOperation::Delete(only(&key)),
            2 => OrderedOperation::Delete(rest),
            _ => {
                let projection = *random.pick(&PROJECTIONS);
                OrderedOperation::Read(OrderedRead { projection, ..read_all(rest) })
            }
        }
    }

    /// Returns a step of a migration. The store refuses it if it is not empty or not at the expected revision.
    pub(super) fn migration(&mut self, random: &mut Random) -> WriteOperation {
        let after = self.revision.max(Revision(1));
        if random.chance(400) {
            return WriteOperation::RaiseRevision { revision: after + random.between(1, 50) };
        }
        let (mut changes, mut revision) = (Vec::<Change>::new(), after);
        for _ in 0..random.between(1, 3) {
            revision += random.between(1, 3);
            let previous_revision = changes.len();
            for key in (0..UNCHECKED_KEYS).map(unchecked_key) {
                let last = changes[..previous_revision].iter().rfind(|change| change.key == key);
                let now = match last.and_then(|change| change.now.as_ref()) {
                    _ if random.chance(400) => continue,
                    Some(_) if random.chance(500) => None,
                    before => Some(KeyValue {
                        key: key.clone(),
                        value: self.value(random),
                        create_revision: before.map_or(revision, |it| it.create_revision),
                        mod_revision: revision,
                        version: before.map_or(1, |it| it.version + 1),
                        lease: self.leases.first().copied().unwrap_or(LeaseId::NONE),
                    }),
                };
                changes.push(Change { revision, key, now, previous: None });
            }
        }
        let oldest = if random.chance(200) { random.between(1, revision.0) } else { 1 };
        WriteOperation::Import(Import { after, changes, revision, oldest: Revision(oldest) })
    }
}

fn unchecked_key(number: u64) -> Bytes {
    format!("{UNCHECKED_PREFIX}{number}").into()
}

const fn read_all(range: KeyRange) -> OrderedRead {
    let projection = Projection::KeyValues;
    OrderedRead { range, revision: None, limit: None, reverse: false, projection }
}
