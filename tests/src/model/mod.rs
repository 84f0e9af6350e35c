//! The store as it should be: the state machine in its plainest form, for comparison.
//!
//! [`Model::apply`] takes the committed entries in order and says what the answer to each must be;
//! [`Model::read`] says what a read at a revision must give. Everything is kept: all versions of all
//! keys, all replies of all sessions. Nothing here is shared with the real state machine but the
//! command's decoder.
//!
//! Rules (`kv-server`'s state machine states them too; this is the second, independent writing):
//! 1. The empty store is at revision 1. The revision rises by one with each command that changes
//!    something, however much.
//! 2. A delete of nothing and a write whose condition fails change nothing.
//! 3. A write of a session takes effect at most once; a repetition gets the first answer.

mod ordered;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kv_server::state_machine::command::{Command, Operation};
use raft_rpc::{
    AdminResponse, Change, Check, Compare, CompareKeys, Condition, Consistency, GetRequest, Import,
    KeyRange, KeyValue, Nested, Projection, RangeRequest, Response, SessionTag, Transaction,
    TransactionOperation, TransactionResult, Update,
};

pub(crate) use self::ordered::range_request;

/// A session idle for longer than this ends with the next tick, in milliseconds of cluster time.
const SESSION_IDLE_MAX_MS: u64 = 60 * 60 * 1_000;

/// Writes of one session that may be unanswered at a time.
pub const SESSION_WINDOW: u64 = 1024;

/// What the answer to a write must be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Told {
    /// This, with what was there before filled in whether it was asked for or not.
    Response(Response),
    /// The session does not exist.
    SessionExpired,
    /// The write's number is below what the client acknowledged, or too far ahead.
    BadSequence,
    /// There is no such lease.
    LeaseNotFound,
    /// That revision is still to come.
    FutureRevision,
    /// That revision is compacted.
    Compacted,
}

/// The writes of a session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Session {
    /// Cluster time of its last write.
    last_active_ms: u64,
    lowest_unacknowledged: u64,
    replies: BTreeMap<u64, Told>,
}

/// The store.
#[derive(Clone, Debug)]
pub struct Model {
    applied: u64,
    revision: u64,
    /// Every version of every key, by rising revision; `None` where it was deleted.
    versions: BTreeMap<Bytes, Vec<(u64, Option<KeyValue>)>>,
    sessions: BTreeMap<u64, Session>,
    /// Leases that were granted and have not ended.
    leases: BTreeSet<u64>,
    /// The level in force.
    level: u16,
    /// Everything older than this revision was let go of.
    compacted: u64,
    cluster_time_ms: u64,
    /// Every write of a session that took effect or was refused, with its answer.
    executed: BTreeMap<(u64, u64), Told>,
    /// Every write without a session, with its answer.
    untagged: Vec<(Operation, Told)>,
    /// How often each value was put.
    puts: BTreeMap<Bytes, u64>,
}

/// What a put does, whichever command it is logged as. What it answers is no part of that.
fn as_update(operation: &Operation) -> Option<Update> {
    match operation {
        Operation::Put { key, value, condition } => Some(Update {
            key: key.clone(),
            value: value.clone(),
            condition: condition.clone(),
            ..Update::default()
        }),
        Operation::Update(update) => Some(Update { return_previous: false, ..update.clone() }),
        _ => None,
    }
}

impl Default for Model {
    fn default() -> Self {
        Self {
            applied: 0,
            revision: 1,
            versions: BTreeMap::new(),
            sessions: BTreeMap::new(),
            leases: BTreeSet::new(),
            level: 1,
            compacted: 1,
            cluster_time_ms: 0,
            executed: BTreeMap::new(),
            untagged: Vec::new(),
            puts: BTreeMap::new(),
        }
    }
}

impl Model {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The index of the last entry applied.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.applied
    }

    /// The store's revision.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The oldest revision that can be read.
    #[must_use]
    pub const fn oldest(&self) -> u64 {
        self.compacted
    }

    /// Whether there is such a lease.
    #[must_use]
    pub fn has_lease(&self, lease: u64) -> bool {
        self.leases.contains(&lease)
    }

    /// How many leases there are.
    #[must_use]
    pub fn leases(&self) -> usize {
        self.leases.len()
    }

    /// Returns the number of keys that the newest revision changed.
    #[must_use]
    pub fn last_changed(&self) -> usize {
        let newest = self.versions.values().filter_map(|versions| versions.last());
        newest.filter(|(at, _)| *at == self.revision).count()
    }

    /// Everything that a key ever held, by rising revision.
    pub fn versions(&self, key: &[u8]) -> impl Iterator<Item = &KeyValue> {
        self.versions.get(key).into_iter().flatten().filter_map(|(_, found)| found.as_ref())
    }

    /// What has changed in some ranges after a revision, up to another one: by revision, then by key.
    #[must_use]
    pub fn changes(
        &self,
        ranges: &[KeyRange],
        after: u64,
        upto: u64,
        previous: bool,
    ) -> Vec<Change> {
        let is_in = |key: &Bytes, range: &KeyRange| {
            range.start <= *key && range.end.as_ref().is_none_or(|end| key < end)
        };
        let mut changes = Vec::new();
        for (key, versions) in &self.versions {
            if !ranges.iter().any(|range| is_in(key, range)) {
                continue;
            }
            let from = versions.partition_point(|(at, _)| *at <= after);
            for (revision, now) in versions[from..].iter().take_while(|(at, _)| *at <= upto) {
                let previous = self.at(key, revision - 1).filter(|_| previous);
                let (revision, key, now) = (*revision, key.clone(), now.clone());
                changes.push(Change { revision, key, now, previous });
            }
        }
        changes.sort_by_key(|change| change.revision);
        changes
    }

    /// The answer of the first execution of a session's write, if it was executed.
    #[must_use]
    pub fn executed(&self, tag: SessionTag) -> Option<&Told> {
        self.executed.get(&(tag.session, tag.sequence))
    }

    /// How often a value was put.
    #[must_use]
    pub fn times_put(&self, value: &[u8]) -> u64 {
        self.puts.get(value).copied().unwrap_or(0)
    }

    /// The answer to a write without a session, if it was executed: the first of several that are equal. A put is logged
    /// in one of two forms, as the level allows.
    #[must_use]
    pub fn executed_untagged(&self, operation: &Operation) -> Option<&Told> {
        let put = as_update(operation);
        let is_it = |executed: &Operation| match &put {
            Some(put) => as_update(executed).as_ref() == Some(put),
            None => executed == operation,
        };
        self.untagged.iter().find(|(executed, _)| is_it(executed)).map(|(_, told)| told)
    }

    /// The next entry carries this cluster time. It never goes back.
    pub fn stamp(&mut self, cluster_time_ms: u64) {
        self.cluster_time_ms = self.cluster_time_ms.max(cluster_time_ms);
    }

    /// Applies the entry at `index`; `None` is one without a command (a no-op, a membership).
    /// Returns what the answer must be, if anyone waits.
    ///
    /// # Panics
    /// If an index is left out.
    pub fn apply(&mut self, index: u64, command: Option<&Command>) -> Option<Told> {
        assert!(index == self.applied + 1, "index {index} after {}", self.applied);
        self.applied = index;
        let command = command?;
        let Some(tag) = command.tag else {
            return match &command.operation {
                Operation::Tick => {
                    let now = self.cluster_time_ms;
                    self.sessions.retain(|_, session| {
                        now.saturating_sub(session.last_active_ms) <= SESSION_IDLE_MAX_MS
                    });
                    None
                }
                Operation::RegisterSession => {
                    let last_active_ms = self.cluster_time_ms;
                    let session = Session { last_active_ms, ..Session::default() };
                    self.sessions.insert(index, session);
                    Some(Told::Response(Response::Session { id: index }))
                }
                Operation::EndLeases { leases } => {
                    for lease in leases {
                        self.end_lease(*lease);
                    }
                    None
                }
                Operation::ExtendLeases { .. } => None,
                Operation::RaiseLevel { level, .. } => {
                    // No level is left out, and none comes again.
                    self.level += u16::from(*level == self.level + 1);
                    let level = self.level;
                    Some(Told::Response(Response::Admin(AdminResponse::LevelRaised { level })))
                }
                operation => {
                    let told = self.execute(operation);
                    self.untagged.push((operation.clone(), told.clone()));
                    Some(told)
                }
            };
        };
        let Some(session) = self.sessions.get_mut(&tag.session) else {
            return Some(Told::SessionExpired);
        };
        session.last_active_ms = self.cluster_time_ms;
        session.lowest_unacknowledged =
            session.lowest_unacknowledged.max(tag.lowest_unacknowledged);
        let lowest = session.lowest_unacknowledged;
        session.replies.retain(|&sequence, _| sequence >= lowest);
        if let Some(reply) = session.replies.get(&tag.sequence) {
            return Some(reply.clone());
        }
        if tag.sequence < lowest || tag.sequence >= lowest + SESSION_WINDOW {
            return Some(Told::BadSequence);
        }
        let told = self.execute(&command.operation);
        self.executed.insert((tag.session, tag.sequence), told.clone());
        if let Some(session) = self.sessions.get_mut(&tag.session) {
            session.replies.insert(tag.sequence, told.clone());
        }
        Some(told)
    }

    /// The level in force.
    #[must_use]
    pub const fn level(&self) -> u16 {
        self.level
    }

    fn execute(&mut self, operation: &Operation) -> Told {
        Told::Response(match operation {
            Operation::RegisterSession
            | Operation::Tick
            | Operation::EndLeases { .. }
            | Operation::ExtendLeases { .. }
            | Operation::RaiseLevel { .. }
            | Operation::Access(_)
            | Operation::Check(_)
            | Operation::ScanRows(_) => {
                // None of them changes a key. The model has no users, so responses to `Access` are not compared.
                Response::Session { id: self.applied }
            }
            Operation::Ordered(transaction) => return self.transact_in_order(transaction),
            Operation::Import(import) => self.import(import),
            Operation::GrantLeaseAs { lease, ttl_ms } => match self.leases.insert(*lease) {
                true => Response::Lease { lease: *lease, ttl_ms: *ttl_ms },
                false => Response::Refused { revision: self.revision, current: None },
            },
            Operation::Transaction(transaction) => return self.transact(transaction),
            Operation::GrantLease { ttl_ms } => {
                self.leases.insert(self.applied);
                Response::Lease { lease: self.applied, ttl_ms: *ttl_ms }
            }
            Operation::RevokeLease { lease } => match self.end_lease(*lease) {
                Some(count) => Response::Deleted { revision: self.revision, count, previous: None },
                None => return Told::LeaseNotFound,
            },
            Operation::Compact { revision } if *revision > self.revision => {
                return Told::FutureRevision;
            }
            // The model forgets nothing.
            Operation::Compact { revision } => {
                self.compacted = self.compacted.max(*revision);
                Response::Compacted { oldest: self.compacted }
            }
            Operation::RaiseRevision { revision } => {
                let everything = KeyRange { start: Bytes::new(), end: None };
                let is_empty = self.range_at(&everything, self.revision).is_empty();
                if !is_empty || *revision <= self.revision {
                    let revision = self.revision;
                    return Told::Response(Response::Refused { revision, current: None });
                }
                self.revision = *revision;
                self.compacted = *revision;
                Response::Written { revision: *revision, previous: None }
            }
            Operation::Put { key, value, condition } => {
                let previous = self.current(key);
                if !holds(condition, previous.as_ref()) {
                    return Told::Response(Response::Refused {
                        revision: self.revision,
                        current: previous,
                    });
                }
                self.revision += 1;
                self.store(key, value, 0, previous.as_ref());
                Response::Written { revision: self.revision, previous }
            }
            Operation::Update(update) => {
                let previous = self.current(&update.key);
                if !holds(&update.condition, previous.as_ref())
                    || update.keep_value && previous.is_none()
                {
                    return Told::Response(Response::Refused {
                        revision: self.revision,
                        current: previous,
                    });
                }
                let before = previous.as_ref();
                let kept = before.filter(|_| update.keep_value);
                let value = kept.map_or(&update.value, |before| &before.value).clone();
                let lease = match update.keep_lease {
                    true => before.map_or(0, |before| before.lease),
                    false => update.lease,
                };
                if lease > 0 && !self.leases.contains(&lease) {
                    return Told::LeaseNotFound;
                }
                self.revision += 1;
                self.store(&update.key, &value, lease, before);
                Response::Written { revision: self.revision, previous }
            }
            Operation::Delete { key, condition } => {
                let previous = self.current(key);
                if !holds(condition, previous.as_ref()) {
                    return Told::Response(Response::Refused {
                        revision: self.revision,
                        current: previous,
                    });
                }
                if previous.is_some() {
                    self.revision += 1;
                    self.versions.entry(key.clone()).or_default().push((self.revision, None));
                }
                let count = u64::from(previous.is_some());
                Response::Deleted { revision: self.revision, count, previous }
            }
            Operation::DeleteRange { range } => {
                let keys: Vec<_> = self
                    .range_at(range, self.revision)
                    .into_iter()
                    .map(|found| found.key)
                    .collect();
                if !keys.is_empty() {
                    self.revision += 1;
                }
                let count = keys.len() as u64;
                for key in keys {
                    self.versions.entry(key).or_default().push((self.revision, None));
                }
                Response::Deleted { revision: self.revision, count, previous: None }
            }
        })
    }

    fn import(&mut self, import: &Import) -> Response {
        if import.after != self.revision {
            return Response::Refused { revision: self.revision, current: None };
        }
        for Change { revision, key, now, .. } in &import.changes {
            self.versions.entry(key.clone()).or_default().push((*revision, now.clone()));
        }
        self.revision = import.revision;
        self.compacted = self.compacted.max(import.oldest.min(import.revision));
        Response::Written { revision: self.revision, previous: None }
    }

    /// The newest revision stores a value.
    fn store(&mut self, key: &Bytes, value: &Bytes, lease: u64, previous: Option<&KeyValue>) {
        let revision = self.revision;
        *self.puts.entry(value.clone()).or_default() += 1;
        let (create_revision, version) =
            previous.map_or((revision, 1), |found| (found.create_revision, found.version + 1));
        let now = KeyValue {
            key: key.clone(),
            value: value.clone(),
            create_revision,
            mod_revision: revision,
            version,
            lease,
        };
        self.versions.entry(key.clone()).or_default().push((revision, Some(now)));
    }

    /// Removes a lease and its keys, if it is there. Returns how many keys.
    fn end_lease(&mut self, lease: u64) -> Option<u64> {
        if !self.leases.remove(&lease) {
            return None;
        }
        let all = KeyRange { start: Bytes::new(), end: None };
        let mut keys = self.range_at(&all, self.revision);
        keys.retain(|found| found.lease == lease);
        self.revision += u64::from(!keys.is_empty());
        for found in &keys {
            self.versions.entry(found.key.clone()).or_default().push((self.revision, None));
        }
        Some(keys.len() as u64)
    }

    /// Decides by the revision before, then does all of it at once.
    fn transact(&mut self, transaction: &Transaction) -> Told {
        let before = self.revision;
        let mut writes = BTreeMap::new();
        let result = self.decide(transaction, before, &mut writes);
        let known = |lease: &u64| *lease == 0 || self.leases.contains(lease);
        if !writes.values().flatten().all(|(_value, lease)| known(lease)) {
            return Told::LeaseNotFound;
        }
        let changes =
            writes.iter().any(|(key, write)| write.is_some() || self.at(key, before).is_some());
        self.revision += u64::from(changes);
        for (key, write) in writes {
            let previous = self.at(&key, before);
            match write {
                Some((value, lease)) => self.store(&key, &value, lease, previous.as_ref()),
                None if previous.is_some() => {
                    self.versions.entry(key).or_default().push((self.revision, None));
                }
                None => {}
            }
        }
        let result = Nested::new(dated(result, self.revision));
        Told::Response(Response::Transaction { revision: self.revision, result })
    }

    /// What is to be written under which key, and the answers; those of writes still without their revision.
    fn decide(
        &self,
        transaction: &Transaction,
        at: u64,
        writes: &mut BTreeMap<Bytes, Option<(Bytes, u64)>>,
    ) -> TransactionResult {
        let succeeded = self.all_hold(&transaction.when, at);
        let chosen = if succeeded { &transaction.then } else { &transaction.otherwise };
        let revision = 0;
        let mut results = Vec::new();
        for operation in chosen {
            results.push(match operation {
                TransactionOperation::Put { key, value, lease, return_previous } => {
                    writes.insert(key.clone(), Some((value.clone(), *lease)));
                    let previous = self.at(key, at).filter(|_| *return_previous);
                    Response::Written { revision, previous }
                }
                TransactionOperation::Delete { key, return_previous } => {
                    writes.insert(key.clone(), None);
                    let previous = self.at(key, at);
                    let count = u64::from(previous.is_some());
                    let previous = previous.filter(|_| *return_previous);
                    Response::Deleted { revision, count, previous }
                }
                TransactionOperation::DeleteRange { range } => {
                    let found = self.range_at(range, at);
                    let count = found.len() as u64;
                    writes.extend(found.into_iter().map(|found| (found.key, None)));
                    Response::Deleted { revision, count, previous: None }
                }
                TransactionOperation::Get { key } => {
                    Response::Value { revision: at, found: self.at(key, at) }
                }
                TransactionOperation::Range { range, limit, reverse, projection } => {
                    let request = RangeRequest {
                        range: range.clone(),
                        limit: *limit,
                        reverse: *reverse,
                        projection: *projection,
                        revision: Some(at),
                        consistency: Consistency::Linearizable,
                    };
                    self.read_range(&request, at)
                }
                TransactionOperation::Transaction(nested) => {
                    let result = Nested::new(self.decide(nested, at, writes));
                    Response::Transaction { revision, result }
                }
            });
        }
        TransactionResult { succeeded, results }
    }

    /// Returns whether all comparisons hold at a revision.
    fn all_hold(&self, when: &[Compare], at: u64) -> bool {
        when.iter().all(|compare| {
            let found = match &compare.keys {
                CompareKeys::One(key) => self.at(key, at).into_iter().collect(),
                CompareKeys::Range(range) => self.range_at(range, at),
            };
            let mut found: Vec<Option<KeyValue>> = found.into_iter().map(Some).collect();
            if found.is_empty() {
                found.push(None);
            }
            found.iter().all(|found| satisfies(&compare.check, found.as_ref()))
        })
    }

    /// What a key holds.
    #[must_use]
    pub fn current(&self, key: &[u8]) -> Option<KeyValue> {
        self.at(key, self.revision)
    }

    /// What a key held at a revision.
    #[must_use]
    pub fn at(&self, key: &[u8], revision: u64) -> Option<KeyValue> {
        let versions = self.versions.get(key)?;
        let upto = versions.partition_point(|(at, _)| *at <= revision);
        versions[..upto].last().and_then(|(_, found)| found.clone())
    }

    /// What the keys of a range held at a revision, in order.
    #[must_use]
    pub fn range_at(&self, range: &KeyRange, revision: u64) -> Vec<KeyValue> {
        if range.end.as_ref().is_some_and(|end| *end <= range.start) {
            return Vec::new();
        }
        let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        self.versions
            .range::<Bytes, _>((Bound::Included(&range.start), end))
            .filter_map(|(key, _)| self.at(key, revision))
            .collect()
    }

    /// What a read of a key made at `revision` must find.
    #[must_use]
    pub fn read(&self, request: &GetRequest, revision: u64) -> Option<KeyValue> {
        self.at(&request.key, request.revision.unwrap_or(revision))
    }

    /// What a read of a range made at `revision` must give.
    #[must_use]
    pub fn read_range(&self, request: &RangeRequest, revision: u64) -> Response {
        let at = request.revision.unwrap_or(revision);
        let mut items = self.range_at(&request.range, at);
        if request.projection == Projection::Count {
            let count = (items.len() as u64).min(request.limit.unwrap_or(u64::MAX));
            return Response::Count { revision, count };
        }
        if request.reverse {
            items.reverse();
        }
        let limit = request.limit.and_then(|limit| usize::try_from(limit).ok());
        let more = limit.is_some_and(|limit| items.len() > limit);
        items.truncate(limit.unwrap_or(usize::MAX));
        if request.projection == Projection::KeysOnly {
            for item in &mut items {
                item.value = Bytes::new();
            }
        }
        Response::Page { revision, items, more }
    }
}

/// The answers of writes, with their revision.
fn dated(result: TransactionResult, at: u64) -> TransactionResult {
    let TransactionResult { succeeded, mut results } = result;
    for response in &mut results {
        match response {
            Response::Written { revision, .. } | Response::Deleted { revision, .. } => {
                *revision = at
            }
            Response::Transaction { revision, result } => {
                *revision = at;
                *result = Nested::new(dated((**result).clone(), at));
            }
            _ => {}
        }
    }
    TransactionResult { succeeded, results }
}

fn satisfies(check: &Check, found: Option<&KeyValue>) -> bool {
    let of = |number: fn(&KeyValue) -> u64| found.map_or(0, number);
    match check {
        Check::Exists => found.is_some(),
        Check::Absent => found.is_none(),
        Check::Value(relation, value) => {
            found.is_some_and(|found| relation.holds(&found.value, value))
        }
        Check::Version(relation, version) => relation.holds(&of(|it| it.version), version),
        Check::CreateRevision(relation, at) => relation.holds(&of(|it| it.create_revision), at),
        Check::ModRevision(relation, at) => relation.holds(&of(|it| it.mod_revision), at),
        Check::Lease(relation, lease) => relation.holds(&of(|it| it.lease), lease),
    }
}

/// Whether a condition holds for what a key holds.
fn holds(condition: &Condition, current: Option<&KeyValue>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::Absent => current.is_none(),
        Condition::Value(value) => current.is_some_and(|found| found.value == *value),
        Condition::Revision(revision) => {
            current.is_some_and(|found| found.mod_revision == *revision)
        }
    }
}
