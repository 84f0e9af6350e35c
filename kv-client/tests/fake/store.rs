//! Reads and writes of the fake cluster's store.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kv_types::{Condition, Fault, KeyRange, KeyValue, Response, WriteOperation, WriteRequest};
use kv_types::{LeaseId, Revision};
use raft_core::NodeId;

use super::{NEEDS_REAL_NODE, Store};

impl Store {
    pub(super) fn new() -> Self {
        Self { revision: Revision(1), next_session: 100, ..Self::default() }
    }

    pub(super) fn read_revision(
        &self,
        wanted: Option<u64>,
        node: NodeId,
    ) -> Result<Revision, Fault> {
        match wanted {
            Some(requested) if requested > self.revision.0 => Err(Fault::FutureRevision {
                node,
                requested: Revision(requested),
                current: self.revision,
            }),
            Some(requested) => Ok(Revision(requested)),
            None => Ok(self.revision),
        }
    }

    pub(super) fn get(&self, key: &[u8], revision: Revision) -> Option<KeyValue> {
        let versions = self.versions.get(key)?;
        versions.iter().rev().find(|(at, _)| *at <= revision.0)?.1.clone()
    }

    pub(super) fn range(&self, range: &KeyRange, revision: Revision) -> Vec<KeyValue> {
        let end = match &range.end {
            Some(end) if *end <= range.start => return Vec::new(),
            Some(end) => Bound::Excluded(end.clone()),
            None => Bound::Unbounded,
        };
        self.versions
            .range((Bound::Included(range.start.clone()), end))
            .filter_map(|(key, _)| self.get(key, revision))
            .collect()
    }

    pub(super) fn write(
        &mut self,
        write: WriteRequest,
        node: NodeId,
        value_limit: usize,
    ) -> Result<Response, Fault> {
        if write.operation == WriteOperation::RegisterSession {
            self.next_session += 1;
            self.registered += 1;
            self.sessions.insert(self.next_session, BTreeMap::new());
            return Ok(Response::Session { id: self.next_session });
        }
        if let WriteOperation::Put { value, .. } = &write.operation
            && value.len() > value_limit
        {
            return Err(Fault::TooLarge {
                node,
                what: "value".to_owned(),
                size: value.len() as u64,
                limit: value_limit as u64,
                setting: "limits.value".to_owned(),
            });
        }
        let Some(tag) = write.tag else { return Ok(self.apply(write.operation)) };
        let Some(session) = self.sessions.get_mut(&tag.session) else {
            return Err(Fault::SessionExpired { session: tag.session });
        };
        session.retain(|sequence, _| *sequence >= tag.lowest_unacknowledged);
        if let Some(first) = session.get(&tag.sequence) {
            return Ok(first.clone());
        }
        let response = self.apply(write.operation);
        if let Some(session) = self.sessions.get_mut(&tag.session) {
            session.insert(tag.sequence, response.clone());
        }
        Ok(response)
    }

    fn apply(&mut self, operation: WriteOperation) -> Response {
        self.applied += 1;
        match operation {
            WriteOperation::RegisterSession => unreachable!("handled by the caller"),
            WriteOperation::Put { key, value, condition, return_previous } => {
                let current = self.get(&key, self.revision);
                if !holds(&condition, current.as_ref()) {
                    return Response::Refused { revision: self.revision, current };
                }
                self.revision += 1;
                let revision = self.revision;
                let item = KeyValue {
                    key: key.clone(),
                    value,
                    create_revision: current.as_ref().map_or(revision, |old| old.create_revision),
                    mod_revision: revision,
                    version: current.as_ref().map_or(1, |old| old.version + 1),
                    lease: LeaseId::NONE,
                };
                self.versions.entry(key).or_default().push((revision.0, Some(item)));
                Response::Written { revision, previous: current.filter(|_| return_previous) }
            }
            WriteOperation::Delete { key, condition, return_previous } => {
                let current = self.get(&key, self.revision);
                if !holds(&condition, current.as_ref()) {
                    return Response::Refused { revision: self.revision, current };
                }
                let count = self.remove(current.iter().map(|item| item.key.clone()).collect());
                let previous = current.filter(|_| return_previous);
                Response::Deleted { revision: self.revision, count, previous }
            }
            WriteOperation::DeleteRange { range } => {
                let keys = self.range(&range, self.revision);
                let count = self.remove(keys.into_iter().map(|item| item.key).collect());
                Response::Deleted { revision: self.revision, count, previous: None }
            }
            WriteOperation::Update(_)
            | WriteOperation::Transaction(_)
            | WriteOperation::GrantLease { .. }
            | WriteOperation::RevokeLease { .. }
            | WriteOperation::Compact { .. }
            | WriteOperation::RaiseRevision { .. }
            | WriteOperation::Access(_)
            | WriteOperation::Ordered(_)
            | WriteOperation::GrantLeaseAs { .. }
            | WriteOperation::Import(_) => unreachable!("{NEEDS_REAL_NODE}"),
        }
    }

    fn remove(&mut self, keys: Vec<Bytes>) -> u64 {
        if !keys.is_empty() {
            self.revision += 1;
        }
        for key in &keys {
            self.versions.entry(key.clone()).or_default().push((self.revision.0, None));
        }
        keys.len() as u64
    }
}

fn holds(condition: &Condition, current: Option<&KeyValue>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::Absent => current.is_none(),
        Condition::Value(value) => current.is_some_and(|current| current.value == *value),
        Condition::Revision(revision) => {
            current.is_some_and(|current| current.mod_revision == *revision)
        }
    }
}
