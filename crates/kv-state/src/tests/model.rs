//! A reference model of the state machine, which keeps everything in maps.

use kv_types::{LeaseId, Revision};

use super::*;

#[derive(Clone, Default)]
pub(super) struct ModelSession {
    pub(super) last_active_ms: u64,
    pub(super) lowest: u64,
    pub(super) answers: BTreeMap<u64, Outcome<Response>>,
}

/// The simplest implementation of the documented behaviour.
#[derive(Clone)]
pub(super) struct Model {
    /// The whole store at each revision, from `oldest` on.
    pub(super) history: Vec<BTreeMap<Bytes, KeyValue>>,
    pub(super) oldest: Revision,
    pub(super) sessions: BTreeMap<u64, ModelSession>,
    pub(super) leases: BTreeSet<LeaseId>,
    pub(super) time_ms: u64,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            history: vec![BTreeMap::new()],
            oldest: Revision(1),
            sessions: BTreeMap::new(),
            leases: BTreeSet::new(),
            time_ms: 0,
        }
    }

    pub(super) fn revision(&self) -> Revision {
        self.oldest + self.history.len() as u64 - 1
    }

    pub(super) fn now(&self) -> &BTreeMap<Bytes, KeyValue> {
        self.history.last().unwrap()
    }

    pub(super) fn at(&self, revision: Revision) -> &BTreeMap<Bytes, KeyValue> {
        &self.history[usize::try_from(revision.since(self.oldest)).unwrap()]
    }

    pub(super) fn apply(&mut self, index: u64, logged: &Logged) -> Outcome<Response> {
        self.time_ms = self.time_ms.max(logged.stamp_ms);
        let Some(request) = &logged.request else {
            let time_ms = self.time_ms;
            self.sessions.retain(|_, s| time_ms - s.last_active_ms <= IDLE_MAX_MS);
            return Ok(Response::Session { id: index });
        };
        let Some(tag) = request.tag else { return self.change(index, &request.operation) };
        let Some(session) = self.sessions.get_mut(&tag.session) else {
            return Err(Fault::SessionExpired { session: tag.session });
        };
        let lowest = session.lowest.max(tag.lowest_unacknowledged);
        if tag.sequence < session.lowest || tag.sequence >= lowest + 1024 {
            let (session, sequence) = (tag.session, tag.sequence);
            return Err(Fault::BadSequence { session, sequence, reason: String::new() });
        }
        session.lowest = lowest;
        session.last_active_ms = self.time_ms;
        session.answers.retain(|sequence, _| *sequence >= lowest);
        if let Some(response) = session.answers.get(&tag.sequence) {
            return response.clone();
        }
        let response = self.change(index, &request.operation);
        if let Some(session) = self.sessions.get_mut(&tag.session) {
            session.answers.insert(tag.sequence, response.clone());
        }
        response
    }

    pub(super) fn change(&mut self, index: u64, operation: &WriteOperation) -> Outcome<Response> {
        let mut next = self.now().clone();
        let revision = self.revision() + 1;
        Ok(match operation {
            WriteOperation::RegisterSession => {
                let session =
                    ModelSession { last_active_ms: self.time_ms, lowest: 1, ..Default::default() };
                self.sessions.insert(index, session);
                Response::Session { id: index }
            }
            WriteOperation::Put { key, value, condition, return_previous } => {
                let old = next.get(key).cloned();
                if !self.holds(condition, old.as_ref()) {
                    return Ok(Response::Refused { revision: self.revision(), current: old });
                }
                let new = KeyValue {
                    key: key.clone(),
                    value: value.clone(),
                    create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
                    mod_revision: revision,
                    version: old.as_ref().map_or(0, |old| old.version) + 1,
                    lease: LeaseId::NONE,
                };
                next.insert(key.clone(), new);
                self.history.push(next);
                Response::Written { revision, previous: old.filter(|_| *return_previous) }
            }
            WriteOperation::Update(update) => {
                let Update { key, condition, .. } = &**update;
                let old = next.get(key).cloned();
                if !self.holds(condition, old.as_ref()) || update.keep_value && old.is_none() {
                    return Ok(Response::Refused { revision: self.revision(), current: old });
                }
                let kept = old.as_ref();
                let lease = match update.keep_lease {
                    true => kept.map_or(LeaseId::NONE, |old| old.lease),
                    false => update.lease,
                };
                if lease != LeaseId::NONE && !self.leases.contains(&lease) {
                    return Err(Fault::LeaseNotFound { lease });
                }
                let value = match kept {
                    Some(old) if update.keep_value => &old.value,
                    Some(_) | None => &update.value,
                };
                let new = KeyValue {
                    key: key.clone(),
                    value: value.clone(),
                    create_revision: kept.map_or(revision, |old| old.create_revision),
                    mod_revision: revision,
                    version: kept.map_or(0, |old| old.version) + 1,
                    lease,
                };
                next.insert(key.clone(), new);
                self.history.push(next);
                Response::Written { revision, previous: old.filter(|_| update.return_previous) }
            }
            WriteOperation::Delete { key, condition, return_previous } => {
                let old = next.remove(key);
                if !self.holds(condition, old.as_ref()) {
                    return Ok(Response::Refused { revision: self.revision(), current: old });
                }
                let count = u64::from(old.is_some());
                if count > 0 {
                    self.history.push(next);
                }
                let previous = old.filter(|_| *return_previous);
                Response::Deleted { revision: self.revision(), count, previous }
            }
            WriteOperation::DeleteRange { range } => {
                let before = next.len();
                next.retain(|key, _| !contains(range, key));
                let count = (before - next.len()) as u64;
                if count > 0 {
                    self.history.push(next);
                }
                Response::Deleted { revision: self.revision(), count, previous: None }
            }
            WriteOperation::Transaction(transaction) => return self.transact(transaction),
            WriteOperation::GrantLease { ttl_ms } => {
                self.leases.insert(LeaseId(index));
                Response::Lease { lease: LeaseId(index), ttl_ms: *ttl_ms }
            }
            WriteOperation::RevokeLease { lease } => {
                if !self.leases.remove(lease) {
                    return Err(Fault::LeaseNotFound { lease: *lease });
                }
                let before = next.len();
                next.retain(|_, item| item.lease != *lease);
                let count = (before - next.len()) as u64;
                if count > 0 {
                    self.history.push(next);
                }
                Response::Deleted { revision: self.revision(), count, previous: None }
            }
            WriteOperation::Ordered(transaction) => return self.transact_ordered(transaction),
            WriteOperation::GrantLeaseAs { lease, ttl_ms } => {
                if !self.leases.insert(*lease) {
                    return Ok(Response::Refused { revision: self.revision(), current: None });
                }
                Response::Lease { lease: *lease, ttl_ms: *ttl_ms }
            }
            WriteOperation::Import(_) => panic!("imports have a test of their own"),
            WriteOperation::Compact { .. } => panic!("history is compared as a whole"),
            WriteOperation::Access(_) => panic!("users have tests of their own"),
            WriteOperation::RaiseRevision { revision } => {
                if !next.is_empty() || *revision <= self.revision() {
                    return Ok(Response::Refused { revision: self.revision(), current: None });
                }
                (self.history, self.oldest) = (vec![next], *revision);
                Response::Written { revision: *revision, previous: None }
            }
        })
    }

    pub(super) fn transact(&mut self, transaction: &Transaction) -> Outcome<Response> {
        let before = self.now().clone();
        // The first pass finds out whether it writes, which determines the revision for the second.
        let mut outcome = Transacted { next: before.clone(), writes: false, missing: None };
        self.decide(transaction, &before, self.revision() + 1, &mut outcome);
        if let Some(lease) = outcome.missing {
            return Err(Fault::LeaseNotFound { lease });
        }
        let revision = self.revision() + u64::from(outcome.writes);
        outcome.next.clone_from(&before);
        let result = self.decide(transaction, &before, revision, &mut outcome);
        if outcome.writes {
            self.history.push(outcome.next);
        }
        Ok(Response::Transaction { revision, result: Nested::new(result) })
    }

    fn transact_ordered(&mut self, transaction: &OrderedTransaction) -> Outcome<Response> {
        let (mut next, mut revision) = (self.now().clone(), self.revision());
        let result = match self.execute(transaction, &mut next, &mut revision) {
            Ok(result) => Nested::new(result),
            Err(undone) => return *undone,
        };
        if revision > self.revision() {
            self.history.push(next);
        }
        Ok(Response::Transaction { revision, result })
    }

    /// Executes the operations in order, and stops at the first that fails.
    fn execute(
        &self,
        transaction: &OrderedTransaction,
        next: &mut BTreeMap<Bytes, KeyValue>,
        revision: &mut Revision,
    ) -> Result<TransactionResult, Box<Outcome<Response>>> {
        let own = self.revision() + 1;
        let succeeded = transaction.when.iter().all(|compare| compares(compare, self.now()));
        let operations = if succeeded { &transaction.then } else { &transaction.otherwise };
        let mut results = Vec::new();
        for operation in operations {
            results.push(match operation {
                OrderedOperation::Put(update) => {
                    let lease = update.lease;
                    if lease != LeaseId::NONE && !self.leases.contains(&lease) {
                        return Err(Box::new(Err(Fault::LeaseNotFound { lease })));
                    }
                    let old = next.get(&update.key).cloned();
                    if old.is_none() && (update.keep_value || update.keep_lease) {
                        let revision = self.revision();
                        return Err(Box::new(Ok(Response::Refused { revision, current: None })));
                    }
                    let kept = old.as_ref();
                    let kept_value = kept.filter(|_| update.keep_value).map(|old| &old.value);
                    let kept_lease = kept.filter(|_| update.keep_lease).map(|old| old.lease);
                    let new = KeyValue {
                        key: update.key.clone(),
                        value: kept_value.unwrap_or(&update.value).clone(),
                        create_revision: kept.map_or(own, |old| old.create_revision),
                        mod_revision: own,
                        version: kept.map_or(0, |old| old.version) + 1,
                        lease: kept_lease.unwrap_or(lease),
                    };
                    next.insert(update.key.clone(), new);
                    *revision = own;
                    let previous = old.filter(|_| update.return_previous);
                    Response::Written { revision: own, previous }
                }
                OrderedOperation::Delete(range) => {
                    let before = next.len();
                    next.retain(|key, _| !contains(range, key));
                    let count = (before - next.len()) as u64;
                    *revision = if count > 0 { own } else { *revision };
                    Response::Deleted { revision: *revision, count, previous: None }
                }
                OrderedOperation::Read(read) => {
                    let past = read.revision;
                    if let Some(requested) = past.filter(|past| *past >= own) {
                        let (node, current) = (NODE, self.revision());
                        let error = Fault::FutureRevision { node, requested, current };
                        return Err(Box::new(Err(error)));
                    }
                    if let Some(requested) = past.filter(|past| *past < self.oldest) {
                        let oldest = self.oldest;
                        return Err(Box::new(Err(Fault::Compacted { requested, oldest })));
                    }
                    let state = past.map_or(&*next, |past| self.at(past));
                    read_of(read, state, *revision)
                }
                OrderedOperation::Transaction(nested) => {
                    let result = self.execute(nested, next, revision)?;
                    Response::Transaction { revision: *revision, result: Nested::new(result) }
                }
            });
        }
        Ok(TransactionResult { succeeded, results })
    }

    pub(super) fn decide(
        &self,
        transaction: &Transaction,
        before: &BTreeMap<Bytes, KeyValue>,
        revision: Revision,
        outcome: &mut Transacted,
    ) -> TransactionResult {
        let succeeded = transaction.when.iter().all(|compare| compares(compare, before));
        let operations = if succeeded { &transaction.then } else { &transaction.otherwise };
        let mut results = Vec::new();
        for operation in operations {
            results.push(match operation {
                TransactionOperation::Put { key, value, lease, return_previous } => {
                    if *lease != LeaseId::NONE && !self.leases.contains(lease) {
                        outcome.missing.get_or_insert(*lease);
                    }
                    let old = before.get(key).cloned();
                    outcome.writes = true;
                    outcome.next.insert(
                        key.clone(),
                        KeyValue {
                            key: key.clone(),
                            value: value.clone(),
                            create_revision: old
                                .as_ref()
                                .map_or(revision, |old| old.create_revision),
                            mod_revision: revision,
                            version: old.as_ref().map_or(0, |old| old.version) + 1,
                            lease: *lease,
                        },
                    );
                    Response::Written { revision, previous: old.filter(|_| *return_previous) }
                }
                TransactionOperation::Delete { key, return_previous } => {
                    let old = outcome.next.remove(key);
                    outcome.writes |= old.is_some();
                    let count = u64::from(old.is_some());
                    Response::Deleted {
                        revision,
                        count,
                        previous: old.filter(|_| *return_previous),
                    }
                }
                TransactionOperation::DeleteRange { range } => {
                    let count = before.keys().filter(|key| contains(range, key)).count() as u64;
                    outcome.next.retain(|key, _| !contains(range, key));
                    outcome.writes |= count > 0;
                    Response::Deleted { revision, count, previous: None }
                }
                TransactionOperation::Get { key } => {
                    Response::Value { revision: self.revision(), found: before.get(key).cloned() }
                }
                TransactionOperation::Range { range, limit, reverse, projection } => {
                    self.page(&RangeRequest {
                        range: range.clone(),
                        limit: *limit,
                        reverse: *reverse,
                        projection: *projection,
                        revision: None,
                        consistency: Consistency::Linearizable,
                    })
                }
                TransactionOperation::Transaction(nested) => {
                    let result = self.decide(nested, before, revision, outcome);
                    Response::Transaction { revision, result: Nested::new(result) }
                }
            });
        }
        TransactionResult { succeeded, results }
    }

    pub(super) fn holds(&self, condition: &Condition, old: Option<&KeyValue>) -> bool {
        match condition {
            Condition::Always => true,
            Condition::Absent => old.is_none(),
            Condition::Value(value) => old.is_some_and(|old| old.value == *value),
            Condition::Revision(revision) => old.is_some_and(|old| old.mod_revision == *revision),
        }
    }

    pub(super) fn page(&self, request: &RangeRequest) -> Response {
        let revision = request.revision.unwrap_or(self.revision());
        let mut items: Vec<KeyValue> = self
            .at(revision)
            .values()
            .filter(|item| contains(&request.range, &item.key))
            .cloned()
            .collect();
        if request.reverse {
            items.reverse();
        }
        let limit = usize::try_from(request.limit.unwrap_or(u64::MAX)).unwrap();
        if request.projection == Projection::Count {
            return Response::Count { revision, count: items.len().min(limit) as u64 };
        }
        if request.projection == Projection::KeysOnly {
            items.iter_mut().for_each(|item| item.value = Bytes::new());
        }
        let mut bytes = 0;
        let fits = items.iter().take_while(|item| {
            let fits = bytes == 0 || bytes < 400;
            bytes += item.key.len() + item.value.len() + 48;
            fits
        });
        let count = fits.count().min(limit);
        let more = count < items.len();
        items.truncate(count);
        Response::Page { revision, items, more }
    }
}

fn compares(compare: &Compare, before: &BTreeMap<Bytes, KeyValue>) -> bool {
    let range = match &compare.keys {
        CompareKeys::One(key) => return satisfies(&compare.check, before.get(key)),
        CompareKeys::Range(range) => range,
    };
    let mut inside = before.values().filter(|item| contains(range, &item.key)).peekable();
    match inside.peek() {
        None => satisfies(&compare.check, None),
        Some(_) => inside.all(|item| satisfies(&compare.check, Some(item))),
    }
}

fn read_of(read: &OrderedRead, state: &BTreeMap<Bytes, KeyValue>, revision: Revision) -> Response {
    let inside = state.values().filter(|item| contains(&read.range, &item.key)).cloned();
    let mut items: Vec<KeyValue> = inside.collect();
    let limit = read.limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap());
    if read.reverse {
        items.reverse();
    }
    let more = items.len() > limit;
    items.truncate(limit);
    if read.projection == Projection::Count {
        return Response::Count { revision, count: items.len() as u64 };
    }
    if read.projection == Projection::KeysOnly {
        items.iter_mut().for_each(|item| item.value = Bytes::new());
    }
    Response::Page { revision, items, more }
}

/// The outcome of a transaction.
pub(super) struct Transacted {
    pub(super) next: BTreeMap<Bytes, KeyValue>,
    pub(super) writes: bool,
    /// A lease that does not exist.
    pub(super) missing: Option<LeaseId>,
}

pub(super) fn satisfies(check: &Check, item: Option<&KeyValue>) -> bool {
    let number = |of: fn(&KeyValue) -> u64| item.map_or(0, of);
    match check {
        Check::Exists => item.is_some(),
        Check::Absent => item.is_none(),
        Check::Value(relation, value) => {
            item.is_some_and(|item| relation.holds(&item.value, value))
        }
        Check::Version(relation, other) => relation.holds(&number(|item| item.version), other),
        Check::CreateRevision(relation, other) => {
            relation.holds(&Revision(number(|item| item.create_revision.0)), other)
        }
        Check::ModRevision(relation, other) => {
            relation.holds(&Revision(number(|item| item.mod_revision.0)), other)
        }
        Check::Lease(relation, other) => {
            relation.holds(&LeaseId(number(|item| item.lease.0)), other)
        }
    }
}

pub(super) fn contains(range: &KeyRange, key: &Bytes) -> bool {
    *key >= range.start && range.end.as_ref().is_none_or(|end| key < end)
}
