//! [`ForwardedWrites`]: lets a follower respond to a forwarded write as soon as it has applied that write itself.
//!
//! With three voters, that is a round trip before the leader's response arrives. The follower recognizes the entry by its
//! bytes. They include a session tag, so every entry with these bytes yields the same result once one has succeeded.
//!
//! # Invariants
//! 1. Only a success is taken from the local apply. An error may belong to an earlier attempt, and is left to the leader.
//! 2. A slot is listed only while its [`Reply`] exists, so the queues of the forwarder bound the list.

use std::{
    collections::{HashMap, hash_map},
    sync::Arc,
};

use bytes::Bytes;
use kv_state::{
    command::{self, STAMP_BYTES},
    jobs::ApplyWaiter,
};
use kv_types::Outcome;
use parking_lot::Mutex;
use raft_core::{Body, Entry};

use super::pending::{SharedSlot, Slot};

/// The slots of the forwarded writes, by session and sequence number.
#[derive(Debug, Default)]
pub(crate) struct ForwardedWrites {
    listed: Mutex<HashMap<(u64, u64), Listed>>,
}

#[derive(Debug)]
struct Listed {
    command: Bytes,
    return_previous: bool,
    slot: SharedSlot,
}

/// The destination of the leader's response to a forwarded request.
#[derive(Debug)]
pub(crate) struct Reply {
    slot: SharedSlot,
    listing: Option<(Arc<ForwardedWrites>, (u64, u64))>,
}

impl Reply {
    /// Returns whether the caller has gone without a response.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.slot.is_abandoned()
    }

    /// Delivers the response, unless the local apply was faster.
    pub(crate) fn fill(self, answer: Outcome) {
        if let Some(slot) = self.slot.take() {
            slot.fill(answer);
        }
    }
}

impl From<Slot> for Reply {
    fn from(slot: Slot) -> Self {
        Self { slot: SharedSlot::new(slot), listing: None }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if let Some((writes, key)) = &self.listing {
            writes.listed.lock().remove(key);
        }
        // The applier may hold the slot too, and must not keep the caller waiting.
        drop(self.slot.take());
    }
}

impl ForwardedWrites {
    /// Lists a write that is about to be forwarded, if it can be recognized in the log and is not listed yet.
    pub(crate) fn list(
        self: &Arc<Self>,
        command: &Bytes,
        return_previous: bool,
        slot: Slot,
    ) -> Reply {
        let mut reply = Reply::from(slot);
        if let Some(key) = command::data_write_id(command)
            && let hash_map::Entry::Vacant(entry) = self.listed.lock().entry(key)
        {
            let (command, slot) = (command.clone(), reply.slot.clone());
            entry.insert(Listed { command, return_previous, slot });
            reply.listing = Some((Arc::clone(self), key));
        }
        reply
    }

    /// Returns a waiter for each of `entries` that is a listed write.
    pub(crate) fn waiters<W>(
        &self,
        entries: &[Entry],
        wrap: fn(SharedSlot) -> W,
    ) -> Vec<ApplyWaiter<W>> {
        let listed = self.listed.lock();
        let waiter = |entry: &Entry| {
            let Body::Command(body) = &entry.body else { return None };
            let command = body.get(STAMP_BYTES..)?;
            let write = listed.get(&command::data_write_id(command)?)?;
            (write.command == command).then(|| ApplyWaiter {
                index: entry.pos.index,
                return_previous: write.return_previous,
                waiter: wrap(write.slot.clone()),
            })
        };
        if listed.is_empty() { Vec::new() } else { entries.iter().filter_map(waiter).collect() }
    }
}

#[cfg(test)]
mod tests {

    use std::assert_matches;

    use kv_types::{
        Condition, Fault, Response, Revision, SessionTag, WriteOperation, WriteRequest,
    };
    use raft_core::{LogIndex, LogPos, NodeId, Term};
    use tokio::time::Instant;

    use super::*;
    use crate::handle::pending::Batch;

    fn put(sequence: Option<u64>, value: &'static str) -> Bytes {
        let tag =
            sequence.map(|sequence| SessionTag { session: 7, sequence, lowest_unacknowledged: 1 });
        let (key, value, condition) = ("k".into(), value.into(), Condition::Always);
        let operation = WriteOperation::Put { key, value, condition, return_previous: false };
        command::encode(&WriteRequest { tag, operation })
    }

    fn waiters(writes: &ForwardedWrites, commands: &[Bytes]) -> Vec<ApplyWaiter<SharedSlot>> {
        let entry = |(index, command): (u64, &Bytes)| {
            let body = command::stamped(5, command);
            let pos = LogPos { term: Term(1), index: LogIndex(index) };
            Entry { pos, body: Body::Command(body) }
        };
        writes.waiters(&(1..).zip(commands).map(entry).collect::<Vec<_>>(), |slot| slot)
    }

    fn written(revision: Revision) -> Outcome {
        Ok(Response::Written { revision, previous: None }.into())
    }

    #[test]
    fn only_the_same_tagged_command_is_recognized() {
        let (writes, batch) =
            (Arc::new(ForwardedWrites::default()), Batch::new(NodeId::new(1).unwrap(), 2));
        let (tagged, untagged) = (put(Some(1), "a"), put(None, "a"));
        let replies = [
            writes.list(&tagged, false, batch.slot(0)),
            writes.list(&untagged, false, batch.slot(1)),
        ];
        let log = [untagged, put(Some(2), "a"), put(Some(1), "b"), tagged];
        let found = waiters(&writes, &log);
        assert_eq!(found.iter().map(|it| it.index).collect::<Vec<_>>(), [LogIndex(4)]);
        drop(replies);
        assert!(writes.listed.lock().is_empty());
    }

    #[tokio::test]
    async fn local_success_or_any_response_of_the_leader_counts() {
        let (writes, batch) =
            (Arc::new(ForwardedWrites::default()), Batch::new(NodeId::new(1).unwrap(), 4));
        let log = [1, 2, 3, 4].map(|sequence| put(Some(sequence), "a"));
        let [first, second, third, fourth] =
            [0, 1, 2, 3].map(|at| writes.list(&log[at], false, batch.slot(at)));
        let (local, timeout) =
            (waiters(&writes, &log), Err(Fault::Timeout { node: NodeId::new(2).unwrap() }));
        local[0].waiter.fill_if_ok(written(Revision(1)));
        first.fill(timeout.clone());
        local[1].waiter.fill_if_ok(timeout.clone());
        second.fill(written(Revision(2)));
        third.fill(timeout.clone());
        local[2].waiter.fill_if_ok(written(Revision(3)));
        drop(fourth);
        let answers = batch.wait_until(Instant::now()).await;
        assert_eq!(answers[..3], [written(Revision(1)), written(Revision(2)), timeout].map(Some));
        assert_matches!(answers[3], Some(Err(Fault::OutcomeUnknown { .. })));
    }
}
