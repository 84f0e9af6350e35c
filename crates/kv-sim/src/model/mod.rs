//! The reference model: a minimal state machine that the real one is compared with.
//!
//! [`Model::apply`] applies committed entries in order and returns the expected response to each; [`Model::read`]
//! returns the expected result of a read at a revision. The model keeps every version of every key and the response to
//! every executed write. It shares only the command decoder with the real state machine.
//!
//! It implements the rules of `kv-server`'s state machine independently:
//! 1. The empty store is at revision 1. A write increments the revision once, however many keys it changes.
//! 2. A delete that matches no key and a write whose condition fails change nothing.
//! 3. A write in a session takes effect at most once; a retry gets the original response.

mod ordered;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kv_state::command::{Command, Operation};
use kv_types::{
    AdminResponse, BackupChange, Change, Check, Compare, CompareKeys, Condition, Consistency,
    GetRequest, Import, KeyRange, KeyValue, LeaseId, Nested, Projection, RangeRequest, Response,
    Revision, SessionTag, Transaction, TransactionOperation, TransactionResult, Update,
};

pub(crate) use self::ordered::range_request;

/// The idle time after which the next tick expires a session, in milliseconds of cluster time.
const SESSION_IDLE_MAX_MS: u64 = 60 * 60 * 1_000;

/// The maximum number of unacknowledged writes per session.
pub const SESSION_WINDOW: u64 = 1024;

/// The expected outcome of a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expected {
    /// A response. Outside transactions, it includes the previous value even if the client did not request it.
    Response(Response),
    /// The session does not exist.
    SessionExpired,
    /// The sequence number is already acknowledged or beyond the session window.
    BadSequence,
    /// The lease does not exist.
    LeaseNotFound,
    /// The requested revision is newer than the store's.
    FutureRevision,
    /// The requested revision has been compacted.
    Compacted,
}

/// The deduplication state of a session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Session {
    /// The cluster time of the last write, or of the registration.
    last_active_ms: u64,
    lowest_unacknowledged: u64,
    replies: BTreeMap<u64, Expected>,
}

/// The reference model of the store.
#[derive(Clone, Debug)]
pub struct Model {
    applied: u64,
    revision: Revision,
    /// Every version of every key, in ascending revision order; `None` is a tombstone.
    versions: BTreeMap<Bytes, Vec<(Revision, Option<KeyValue>)>>,
    sessions: BTreeMap<u64, Session>,
    /// The ids of the live leases.
    leases: BTreeSet<LeaseId>,
    /// The names of the backups on record.
    backups: BTreeSet<String>,
    /// The active feature level.
    level: u16,
    /// The compaction revision: older revisions are no longer readable.
    compacted: Revision,
    cluster_time_ms: u64,
    /// The outcome of every executed write in a session, including refused ones, by session and sequence number.
    executed: BTreeMap<(u64, u64), Expected>,
    /// Every write without a session, with its outcome.
    untagged: Vec<(Operation, Expected)>,
    /// The number of times each value was put.
    puts: BTreeMap<Bytes, u64>,
}

/// Normalizes either log encoding of a put to an `Update`. Clears `return_previous`, which affects only the response.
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
            revision: Revision(1),
            versions: BTreeMap::new(),
            sessions: BTreeMap::new(),
            leases: BTreeSet::new(),
            backups: BTreeSet::new(),
            level: 1,
            compacted: Revision(1),
            cluster_time_ms: 0,
            executed: BTreeMap::new(),
            untagged: Vec::new(),
            puts: BTreeMap::new(),
        }
    }
}

impl Model {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the index of the last applied entry.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the current revision.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the oldest readable revision.
    #[must_use]
    pub const fn oldest(&self) -> Revision {
        self.compacted
    }

    /// Returns whether the lease exists.
    #[must_use]
    pub fn has_lease(&self, lease: LeaseId) -> bool {
        self.leases.contains(&lease)
    }

    /// Returns the number of live leases.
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

    /// Returns all versions of a key except tombstones, in ascending revision order.
    pub fn versions(&self, key: &[u8]) -> impl Iterator<Item = &KeyValue> {
        self.versions.get(key).into_iter().flatten().filter_map(|(_, found)| found.as_ref())
    }

    /// Returns the changes to `ranges` in the revisions `(after, upto]`, ordered by revision, then by key.
    #[must_use]
    pub fn changes(
        &self,
        ranges: &[KeyRange],
        after: Revision,
        upto: Revision,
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
                let previous = self.at(key, *revision - 1).filter(|_| previous);
                let (revision, key, now) = (*revision, key.clone(), now.clone());
                changes.push(Change { revision, key, now, previous });
            }
        }
        changes.sort_by_key(|change| change.revision);
        changes
    }

    /// Returns the original outcome of a write in a session, if it was executed.
    #[must_use]
    pub fn executed(&self, tag: SessionTag) -> Option<&Expected> {
        self.executed.get(&(tag.session, tag.sequence))
    }

    /// Returns the number of times a value was put.
    #[must_use]
    pub fn times_put(&self, value: &[u8]) -> u64 {
        self.puts.get(value).copied().unwrap_or(0)
    }

    /// Returns the outcome of the first executed write without a session that equals `operation`. A put matches both
    /// of its log encodings, since the feature level determines which one is used.
    #[must_use]
    pub fn executed_untagged(&self, operation: &Operation) -> Option<&Expected> {
        let put = as_update(operation);
        let is_it = |executed: &Operation| match &put {
            Some(put) => as_update(executed).as_ref() == Some(put),
            None => executed == operation,
        };
        self.untagged.iter().find(|(executed, _)| is_it(executed)).map(|(_, modeled)| modeled)
    }

    /// Advances cluster time to the timestamp of the next entry. Cluster time never decreases.
    pub fn stamp(&mut self, cluster_time_ms: u64) {
        self.cluster_time_ms = self.cluster_time_ms.max(cluster_time_ms);
    }

    /// Applies the entry at `index`; `command` is `None` for a no-op or a membership change.
    /// Returns the expected outcome, or `None` if the entry has no response.
    ///
    /// # Panics
    /// Panics if `index` does not directly follow the last applied index.
    pub fn apply(&mut self, index: u64, command: Option<&Command>) -> Option<Expected> {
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
                    Some(Expected::Response(Response::Session { id: index }))
                }
                Operation::EndLeases { leases } => {
                    for lease in leases {
                        self.end_lease(*lease);
                    }
                    None
                }
                Operation::ExtendLeases { .. } => None,
                Operation::RaiseLevel { level, .. } => {
                    // The feature level rises one step at a time; any other request has no effect.
                    self.level += u16::from(*level == self.level + 1);
                    let level = self.level;
                    Some(Expected::Response(Response::Admin(AdminResponse::LevelRaised { level })))
                }
                operation => {
                    let modeled = self.execute(operation);
                    self.untagged.push((operation.clone(), modeled.clone()));
                    Some(modeled)
                }
            };
        };
        let Some(session) = self.sessions.get_mut(&tag.session) else {
            return Some(Expected::SessionExpired);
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
            return Some(Expected::BadSequence);
        }
        let modeled = self.execute(&command.operation);
        self.executed.insert((tag.session, tag.sequence), modeled.clone());
        if let Some(session) = self.sessions.get_mut(&tag.session) {
            session.replies.insert(tag.sequence, modeled.clone());
        }
        Some(modeled)
    }

    /// Returns the active feature level.
    #[must_use]
    pub const fn level(&self) -> u16 {
        self.level
    }

    fn execute(&mut self, operation: &Operation) -> Expected {
        Expected::Response(match operation {
            Operation::RegisterSession
            | Operation::Tick
            | Operation::EndLeases { .. }
            | Operation::ExtendLeases { .. }
            | Operation::RaiseLevel { .. }
            | Operation::Access(_)
            | Operation::Check(_)
            | Operation::SetClock { .. }
            | Operation::RecordBackup { .. }
            | Operation::ScanRows(_) => {
                // None of them changes a key. The model has no users, so responses to `Access` are not compared.
                Response::Session { id: self.applied }
            }
            // Holds must be invisible to clients. The simulation starts no incarnations.
            Operation::Backup(BackupChange::Drop { name }) => {
                let count = u64::from(self.backups.remove(name));
                Response::Deleted { revision: self.revision, count, previous: None }
            }
            Operation::Backup(change) => {
                if let BackupChange::Report(report) = change {
                    self.backups.insert(report.name.clone());
                }
                Response::Written { revision: self.revision, previous: None }
            }
            Operation::Ordered(transaction) => return self.transact_in_order(transaction),
            Operation::Import(import) => self.import(import),
            Operation::GrantLeaseAs { lease, ttl_ms } => match self.leases.insert(*lease) {
                true => Response::Lease { lease: *lease, ttl_ms: *ttl_ms },
                false => Response::Refused { revision: self.revision, current: None },
            },
            Operation::Transaction(transaction) => return self.transact(transaction),
            Operation::GrantLease { ttl_ms } => {
                self.leases.insert(LeaseId(self.applied));
                Response::Lease { lease: LeaseId(self.applied), ttl_ms: *ttl_ms }
            }
            Operation::RevokeLease { lease } => match self.end_lease(*lease) {
                Some(count) => Response::Deleted { revision: self.revision, count, previous: None },
                None => return Expected::LeaseNotFound,
            },
            Operation::Compact { revision } if *revision > self.revision => {
                return Expected::FutureRevision;
            }
            // The model only records the compaction revision and keeps all versions.
            Operation::Compact { revision } => {
                self.compacted = self.compacted.max(*revision);
                Response::Compacted { oldest: self.compacted }
            }
            Operation::RaiseRevision { revision } => {
                let everything = KeyRange { start: Bytes::new(), end: None };
                let is_empty = self.range_at(&everything, self.revision).is_empty();
                if !is_empty || *revision <= self.revision {
                    let revision = self.revision;
                    return Expected::Response(Response::Refused { revision, current: None });
                }
                self.revision = *revision;
                self.compacted = *revision;
                Response::Written { revision: *revision, previous: None }
            }
            Operation::Put { key, value, condition } => {
                let previous = self.current(key);
                if !holds(condition, previous.as_ref()) {
                    return Expected::Response(Response::Refused {
                        revision: self.revision,
                        current: previous,
                    });
                }
                self.revision += 1;
                self.store(key, value, LeaseId::NONE, previous.as_ref());
                Response::Written { revision: self.revision, previous }
            }
            Operation::Update(update) => {
                let previous = self.current(&update.key);
                if !holds(&update.condition, previous.as_ref())
                    || update.keep_value && previous.is_none()
                {
                    return Expected::Response(Response::Refused {
                        revision: self.revision,
                        current: previous,
                    });
                }
                let before = previous.as_ref();
                let kept = before.filter(|_| update.keep_value);
                let value = kept.map_or(&update.value, |before| &before.value).clone();
                let lease = match update.keep_lease {
                    true => before.map_or(LeaseId::NONE, |before| before.lease),
                    false => update.lease,
                };
                if lease != LeaseId::NONE && !self.leases.contains(&lease) {
                    return Expected::LeaseNotFound;
                }
                self.revision += 1;
                self.store(&update.key, &value, lease, before);
                Response::Written { revision: self.revision, previous }
            }
            Operation::Delete { key, condition } => {
                let previous = self.current(key);
                if !holds(condition, previous.as_ref()) {
                    return Expected::Response(Response::Refused {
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

    /// Stores a value at the current revision.
    fn store(&mut self, key: &Bytes, value: &Bytes, lease: LeaseId, previous: Option<&KeyValue>) {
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

    /// Removes a lease and its keys. Returns the number of deleted keys, or `None` if the lease does not exist.
    fn end_lease(&mut self, lease: LeaseId) -> Option<u64> {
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

    /// Evaluates a transaction against the current revision, then applies its writes atomically.
    fn transact(&mut self, transaction: &Transaction) -> Expected {
        let before = self.revision;
        let mut writes = BTreeMap::new();
        let result = self.decide(transaction, before, &mut writes);
        let known = |lease: &LeaseId| *lease == LeaseId::NONE || self.leases.contains(lease);
        if !writes.values().flatten().all(|(_value, lease)| known(lease)) {
            return Expected::LeaseNotFound;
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
        Expected::Response(Response::Transaction { revision: self.revision, result })
    }

    /// Evaluates a transaction at revision `at` and buffers its writes. Write responses have revision 0 until `dated`.
    fn decide(
        &self,
        transaction: &Transaction,
        at: Revision,
        writes: &mut BTreeMap<Bytes, Option<(Bytes, LeaseId)>>,
    ) -> TransactionResult {
        let succeeded = self.all_hold(&transaction.when, at);
        let chosen = if succeeded { &transaction.then } else { &transaction.otherwise };
        let revision = Revision::ZERO;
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
    fn all_hold(&self, when: &[Compare], at: Revision) -> bool {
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

    /// Returns the current version of a key.
    #[must_use]
    pub fn current(&self, key: &[u8]) -> Option<KeyValue> {
        self.at(key, self.revision)
    }

    /// Returns the version of a key at a revision.
    #[must_use]
    pub fn at(&self, key: &[u8], revision: Revision) -> Option<KeyValue> {
        let versions = self.versions.get(key)?;
        let upto = versions.partition_point(|(at, _)| *at <= revision);
        versions[..upto].last().and_then(|(_, found)| found.clone())
    }

    /// Returns the key-value pairs in a range at a revision, in key order.
    #[must_use]
    pub fn range_at(&self, range: &KeyRange, revision: Revision) -> Vec<KeyValue> {
        if range.end.as_ref().is_some_and(|end| *end <= range.start) {
            return Vec::new();
        }
        let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        self.versions
            .range::<Bytes, _>((Bound::Included(&range.start), end))
            .filter_map(|(key, _)| self.at(key, revision))
            .collect()
    }

    /// Returns the expected result of a get served at `revision`.
    #[must_use]
    pub fn read(&self, request: &GetRequest, revision: Revision) -> Option<KeyValue> {
        self.at(&request.key, request.revision.unwrap_or(revision))
    }

    /// Returns the expected response to a range request served at `revision`.
    #[must_use]
    pub fn read_range(&self, request: &RangeRequest, revision: Revision) -> Response {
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

/// Sets the revision of all write responses and nested transactions to `at`.
fn dated(result: TransactionResult, at: Revision) -> TransactionResult {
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
    match check {
        Check::Exists => found.is_some(),
        Check::Absent => found.is_none(),
        Check::Value(relation, value) => {
            found.is_some_and(|found| relation.holds(&found.value, value))
        }
        Check::Version(relation, version) => {
            relation.holds(&found.map_or_default(|it| it.version), version)
        }
        Check::CreateRevision(relation, at) => {
            relation.holds(&found.map_or_default(|it| it.create_revision), at)
        }
        Check::ModRevision(relation, at) => {
            relation.holds(&found.map_or_default(|it| it.mod_revision), at)
        }
        Check::Lease(relation, lease) => {
            relation.holds(&found.map_or_default(|it| it.lease), lease)
        }
    }
}

/// Returns whether a condition holds for the current version of a key.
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
