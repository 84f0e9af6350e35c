//! Random transactions with comparisons of every kind, some of which hold, and operations in both branches.
//!
//! No execution path writes a key twice: each branch takes the keys that it writes from a list of free keys, and a key
//! written by either branch of a nested transaction is no longer free in the enclosing one.

use bytes::Bytes;
use kv_types::{
    Check, Compare, CompareKeys, KeyRange, LeaseId, Nested, Relation, Revision, Transaction,
    TransactionOperation,
};

use super::{PROJECTIONS, Workload};
use crate::sim::random::Random;

/// The maximum nesting depth of transactions.
const DEPTH_MAX: u32 = 3;

impl Workload {
    pub(super) fn transaction(&mut self, random: &mut Random) -> Transaction {
        let mut free: Vec<Bytes> =
            (0..self.keys).map(|number| format!("k{number}").into()).collect();
        free.sort();
        self.decision(&mut free, 1, random)
    }

    fn decision(&mut self, free: &mut Vec<Bytes>, depth: u32, random: &mut Random) -> Transaction {
        let compares = *random.pick(&[0, 1, 1, 1, 2, 3]);
        let when = (0..compares).map(|_| self.compare(random)).collect();
        let mut free_otherwise = free.clone();
        let then = self.operations(free, depth, random);
        let otherwise = self.operations(&mut free_otherwise, depth, random);
        free.retain(|key| free_otherwise.contains(key));
        Transaction { when, then, otherwise }
    }

    /// Returns a random comparison, usually against the state that the client last observed.
    fn compare(&self, random: &mut Random) -> Compare {
        let key = self.key(random);
        let seen = self.seen.get(&key);
        let relation = *random.pick(&[
            Relation::Equal,
            Relation::Equal,
            Relation::NotEqual,
            Relation::Less,
            Relation::Greater,
        ]);
        let check = match random.below(7) {
            0 => Check::Exists,
            1 => Check::Absent,
            2 => Check::Value(relation, seen.map_or("nothing".into(), |seen| seen.value.clone())),
            3 => Check::Version(relation, seen.map_or(0, |seen| seen.version)),
            4 => Check::CreateRevision(
                relation,
                seen.map_or(Revision::ZERO, |seen| seen.create_revision),
            ),
            5 => {
                Check::ModRevision(relation, seen.map_or(Revision::ZERO, |seen| seen.mod_revision))
            }
            _ => Check::Lease(relation, seen.map_or(LeaseId::NONE, |seen| seen.lease)),
        };
        let keys = match random.chance(200) {
            true => CompareKeys::Range(self.key_range(random)),
            false => CompareKeys::One(key),
        };
        Compare { keys, check }
    }

    fn operations(
        &mut self,
        free: &mut Vec<Bytes>,
        depth: u32,
        random: &mut Random,
    ) -> Vec<TransactionOperation> {
        let count = *random.pick(&[0, 1, 1, 2, 3, 5]);
        (0..count).map(|_| self.operation(free, depth, random)).collect()
    }

    fn operation(
        &mut self,
        free: &mut Vec<Bytes>,
        depth: u32,
        random: &mut Random,
    ) -> TransactionOperation {
        let nested = u64::from(depth < DEPTH_MAX);
        let drawn = random.weighted(&[5, 2, 1, 1, nested, 2]);
        let return_previous = random.chance(300);
        match drawn {
            0..=2 if free.is_empty() => TransactionOperation::Get { key: self.key(random) },
            0 => {
                let (key, value) = (free.remove(random.index(free.len())), self.value(random));
                let lease = self.lease(random);
                TransactionOperation::Put { key, value, lease, return_previous }
            }
            1 => {
                let key = free.remove(random.index(free.len()));
                TransactionOperation::Delete { key, return_previous }
            }
            2 => TransactionOperation::DeleteRange { range: self.free_range(free, random) },
            3 => TransactionOperation::Range {
                range: self.key_range(random),
                limit: random.chance(300).then(|| random.between(1, 3)),
                reverse: random.chance(300),
                projection: *random.pick(&PROJECTIONS),
            },
            4 => {
                let nested = self.decision(free, depth + 1, random);
                TransactionOperation::Transaction(Nested::new(nested))
            }
            _ => TransactionOperation::Get { key: self.key(random) },
        }
    }

    /// Removes a contiguous run of keys from `free` and returns a range that covers no other workload key.
    fn free_range(&self, free: &mut Vec<Bytes>, random: &mut Random) -> KeyRange {
        let mut all: Vec<Bytes> =
            (0..self.keys).map(|number| format!("k{number}").into()).collect();
        all.sort();
        let start = free.remove(random.index(free.len()));
        let mut behind = all.into_iter().skip_while(|key| *key <= start);
        let mut end = behind.next();
        while random.chance(500)
            && let Some(at) = free.iter().position(|key| end.as_ref() == Some(key))
        {
            free.remove(at);
            end = behind.next();
        }
        // Bound the range: keys after the last `k` key belong to other workloads.
        KeyRange { start, end: Some(end.unwrap_or_else(|| "l".into())) }
    }
}

#[cfg(test)]
mod tests {
    use kv_state::limits::Limits;
    use kv_types::{Request, WriteOperation, WriteRequest};
    use raft_core::NodeId;

    use super::*;
    use crate::sim::plan::Plan;

    #[test]
    fn generated_transactions_pass_validation() {
        let mut random = Random::new(1);
        for keys in 1..13 {
            let mut workload = Workload::new(1, keys, 16, Plan::calm(3).mix);
            for _ in 0..300 {
                let operation = WriteOperation::Transaction(workload.transaction(&mut random));
                let request = Request::Write(WriteRequest { tag: None, operation });
                assert_eq!(
                    kv_state::validation::check(
                        &Limits::default(),
                        NodeId::new(1).unwrap(),
                        &request
                    ),
                    Ok(()),
                    "{request:?}"
                );
            }
        }
    }
}
