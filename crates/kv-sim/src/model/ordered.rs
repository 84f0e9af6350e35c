//! Ordered transactions: comparisons see the state before the transaction, and each operation sees the earlier ones.

use bytes::Bytes;
use kv_types::{
    Consistency, KeyValue, LeaseId, Nested, OrderedOperation, OrderedRead, OrderedTransaction,
    RangeRequest, Response, Revision, TransactionResult, Update,
};

use super::{Expected, Model};

/// A transaction in progress. Its writes go straight to the model, which is rolled back if an operation fails.
struct Execution<'a> {
    model: &'a mut Model,
    /// The revision before the transaction.
    before: Revision,
    /// The values put so far, which are counted only if the transaction commits.
    values: Vec<Bytes>,
}

impl Model {
    pub(super) fn transact_in_order(&mut self, transaction: &OrderedTransaction) -> Expected {
        let before = self.revision;
        let mut execution = Execution { model: self, before, values: Vec::new() };
        let result = execution.run(transaction);
        let values = execution.values;
        for versions in self.versions.values_mut() {
            // A key has one version per revision, and none if the transaction both created and deleted it.
            let last = versions.drain(versions.partition_point(|(at, _)| *at <= before)..).last();
            let existed = versions.last().is_some_and(|(_, found)| found.is_some());
            versions.extend(last.filter(|(_, now)| result.is_ok() && (existed || now.is_some())));
        }
        match result {
            Ok(response) => {
                for value in values {
                    *self.puts.entry(value).or_default() += 1;
                }
                Expected::Response(response)
            }
            Err(failure) => {
                self.revision = before;
                *failure
            }
        }
    }
}

impl Execution<'_> {
    fn run(&mut self, transaction: &OrderedTransaction) -> Result<Response, Box<Expected>> {
        let succeeded = self.model.all_hold(&transaction.when, self.before);
        let mut results = Vec::new();
        for operation in if succeeded { &transaction.then } else { &transaction.otherwise } {
            results.push(match operation {
                OrderedOperation::Put(update) => self.put(update)?,
                OrderedOperation::Delete(range) => {
                    let found = self.model.range_at(range, self.model.revision);
                    found.iter().for_each(|found| self.write(&found.key, None));
                    let (revision, count) = (self.model.revision, found.len() as u64);
                    Response::Deleted { revision, count, previous: None }
                }
                OrderedOperation::Read(read) => self.read(read)?,
                OrderedOperation::Transaction(nested) => self.run(nested)?,
            });
        }
        let result = Nested::new(TransactionResult { succeeded, results });
        Ok(Response::Transaction { revision: self.model.revision, result })
    }

    fn put(&mut self, update: &Update) -> Result<Response, Box<Expected>> {
        if update.lease != LeaseId::NONE
            && !update.keep_lease
            && !self.model.has_lease(update.lease)
        {
            return Err(Expected::LeaseNotFound.into());
        }
        let (previous, revision) = (self.model.current(&update.key), self.before + 1);
        let mut now = KeyValue {
            key: update.key.clone(),
            value: update.value.clone(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: update.lease,
        };
        if let Some(previous) = &previous {
            (now.create_revision, now.version) = (previous.create_revision, previous.version + 1);
            if update.keep_value {
                now.value = previous.value.clone();
            }
            if update.keep_lease {
                now.lease = previous.lease;
            }
        } else if update.keep_value || update.keep_lease {
            let refused = Response::Refused { revision: self.before, current: None };
            return Err(Expected::Response(refused).into());
        }
        if !update.keep_value {
            self.values.push(update.value.clone());
        }
        self.write(&update.key, Some(now));
        Ok(Response::Written { revision, previous: previous.filter(|_| update.return_previous) })
    }

    fn read(&self, read: &OrderedRead) -> Result<Response, Box<Expected>> {
        match read.revision {
            Some(revision) if revision > self.before => Err(Expected::FutureRevision.into()),
            Some(revision) if revision < self.model.compacted => Err(Expected::Compacted.into()),
            Some(_) | None => Ok(self.model.read_range(&range_request(read), self.model.revision)),
        }
    }

    fn write(&mut self, key: &Bytes, now: Option<KeyValue>) {
        self.model.revision = self.before + 1;
        self.model.versions.entry(key.clone()).or_default().push((self.before + 1, now));
    }
}

/// Returns the standalone request that is equivalent to a read in a transaction.
pub(crate) fn range_request(read: &OrderedRead) -> RangeRequest {
    let OrderedRead { range, revision, limit, reverse, projection } = read.clone();
    let consistency = Consistency::Linearizable;
    RangeRequest { range, limit, reverse, projection, revision, consistency }
}
