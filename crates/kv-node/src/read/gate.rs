//! [`ReadGate`]: delays each read until its consistency level is met, and passes it to a reader.
//!
//! ```text
//! linearizable   consensus gives a read index ──► wait until it is applied here ──┐
//! at least R     wait until revision R is applied here ───────────────────────────┼──► reader thread ──► answer
//! stale          is the data young enough? ───────────────────────────────────────┘
//! ```
//!
//! A follower that is slow to apply takes its reads out of the gate, and forwards them (`cluster/forward_reads.rs`).
//!
//! Reads never block a network thread on the disk: reader threads serve them from bounded queues (`queues.rs`). No reader
//! is woken before a read is ready, and the caller is woken once for all its reads. A barrier, or a single read of a key in
//! memory, is served inline, which is faster than waking a thread.
//!
//! Only the applier calls `ReadGate::publish`; the other methods can be called from any thread. The lock
//! protects the wait lists, and is held for a few map operations.

use std::{collections::BTreeMap, sync::Arc};

use kv_runtime::invariant;
use kv_state::{StateReader, access::Access, jobs::Applied};
use kv_types::{Overload, Revision};
use parking_lot::Mutex;
use raft_core::{LogIndex, NodeId};
use tokio::time::Instant;

use crate::{
    base::read_request::{CAUGHT_UP, ReadRequest},
    handle::pending::ReadJob,
    read::queues::ReadQueues,
};

/// Holds reads back until the state they need is applied.
#[derive(Debug)]
pub struct ReadGate {
    node: NodeId,
    /// The maximum number of requests in the wait lists.
    waiting_max: usize,
    waiting: Mutex<Waiting>,
    /// Serves in-memory reads inline.
    state: Option<StateReader>,
    pub(crate) queues: ReadQueues,
}

#[derive(Debug, Default)]
struct Waiting {
    applied: Applied,
    /// The users and roles at `applied`. The live ones are published before the data, and so may be ahead.
    access: Arc<Access>,
    for_index: BTreeMap<LogIndex, Vec<ReadJob>>,
    for_revision: BTreeMap<Revision, Vec<ReadJob>>,
    /// The number of requests in both lists.
    count: usize,
}

impl ReadGate {
    /// Creates a gate at position `applied`.
    pub(crate) fn new(
        node: NodeId,
        waiting_max: usize,
        applied: Applied,
        state: Option<StateReader>,
        queues: ReadQueues,
    ) -> Self {
        let access = state.as_ref().map(|state| state.access().applied()).unwrap_or_default();
        let waiting = Mutex::new(Waiting { applied, access, ..Waiting::default() });
        Self { node, waiting_max, waiting, state, queues }
    }

    /// Serves `job` once everything up to `index` is applied here.
    pub(crate) fn when_applied(&self, index: LogIndex, job: ReadJob) {
        let mut waiting = self.waiting.lock();
        if waiting.applied.index >= index {
            drop(waiting);
            return self.serve(job);
        }
        match waiting.admit(self.waiting_max, &job) {
            true => waiting.for_index.entry(index).or_default().push(job),
            false => {
                drop(waiting);
                job.fail(&Overload::ReadQueue.at(self.node));
            }
        }
    }

    /// Serves `job` once `revision` is applied here.
    pub(crate) fn when_at_revision(&self, revision: Revision, job: ReadJob) {
        let mut waiting = self.waiting.lock();
        if waiting.applied.revision >= revision {
            drop(waiting);
            return self.serve(job);
        }
        match waiting.admit(self.waiting_max, &job) {
            true => waiting.for_revision.entry(revision).or_default().push(job),
            false => {
                drop(waiting);
                job.fail(&Overload::ReadQueue.at(self.node));
            }
        }
    }

    /// Serves `job` from the current applied state.
    pub(crate) fn serve(&self, job: ReadJob) {
        if let Some(job) = self.answer_from_memory(job) {
            self.queues.push(job);
        }
    }

    /// Serves a single read inline if it needs no I/O. Otherwise returns the job.
    fn answer_from_memory(&self, job: ReadJob) -> Option<ReadJob> {
        if job.len() != 1 {
            return Some(job);
        }
        job.execute(|request, _account| match request {
            ReadRequest::Barrier => Some(Ok(CAUGHT_UP)),
            ReadRequest::Get(get) => self.state.as_ref()?.get_in_memory(get),
            ReadRequest::Range(_)
            | ReadRequest::Transaction(..)
            | ReadRequest::Members
            | ReadRequest::Access
            | ReadRequest::AccessBackup
            | ReadRequest::LockKeys(_)
            | ReadRequest::Stamps(_)
            | ReadRequest::RevisionAt(_)
            | ReadRequest::Backups
            | ReadRequest::Space(_)
            | ReadRequest::Held(_)
            | ReadRequest::TokenExpiry(_)
            | ReadRequest::Listing(_)
            | ReadRequest::Changes(..) => None,
        })
    }

    /// Returns the position that is visible to readers.
    pub fn applied(&self) -> Applied {
        self.waiting.lock().applied
    }

    /// Returns the number of reads that wait for [`publish`](Self::publish).
    pub(crate) fn waiting_reads(&self) -> usize {
        self.waiting.lock().count
    }

    /// Returns the visible position, and the users and roles of the same state.
    pub fn access(&self) -> (Applied, Arc<Access>) {
        let waiting = self.waiting.lock();
        (waiting.applied, Arc::clone(&waiting.access))
    }

    /// Advances the visible position, and releases the reads that waited for it.
    pub(crate) fn publish(&self, applied: Applied) {
        let mut ready = Vec::new();
        {
            let mut waiting = self.waiting.lock();
            invariant!(
                applied.index >= waiting.applied.index
                    && applied.revision >= waiting.applied.revision,
                "the published state goes back"
            );
            waiting.applied = applied;
            if let Some(state) = &self.state {
                waiting.access = state.access().applied();
            }
            while let Some(first) = waiting.for_index.first_entry()
                && *first.key() <= applied.index
            {
                ready.append(&mut first.remove());
            }
            while let Some(first) = waiting.for_revision.first_entry()
                && *first.key() <= applied.revision
            {
                ready.append(&mut first.remove());
            }
            waiting.count -= ready.iter().map(ReadJob::len).sum::<usize>();
        }
        for job in ready {
            self.serve(job);
        }
    }

    /// Removes and returns the waiting reads that another node can serve.
    pub(crate) fn take_forwardable(&self) -> Vec<ReadJob> {
        let waiting = &mut *self.waiting.lock();
        let mut jobs = Vec::new();
        let mut take = |list: &mut Vec<ReadJob>| {
            jobs.extend(list.extract_if(.., |job| job.is_forwardable()));
            !list.is_empty()
        };
        waiting.for_index.retain(|_index, list| take(list));
        waiting.for_revision.retain(|_revision, list| take(list));
        waiting.count -= jobs.iter().map(ReadJob::len).sum::<usize>();
        jobs
    }

    /// Fails all waiting reads with `ShuttingDown`, and stops the readers.
    pub(crate) fn close(&self) {
        self.queues.close();
        let mut waiting = self.waiting.lock();
        waiting.count = 0;
        let lists =
            (std::mem::take(&mut waiting.for_index), std::mem::take(&mut waiting.for_revision));
        drop(waiting);
        drop(lists);
    }
}

impl Waiting {
    /// Counts `job` if there is capacity. When the lists are full, expired reads are evicted first, since a read of a
    /// far future revision would otherwise stay forever.
    fn admit(&mut self, waiting_max: usize, job: &ReadJob) -> bool {
        if self.count + job.len() > waiting_max {
            let now = Instant::now();
            for list in self.for_index.values_mut().chain(self.for_revision.values_mut()) {
                list.retain(|job| !job.is_expired(now));
            }
            self.for_index.retain(|_index, list| !list.is_empty());
            self.for_revision.retain(|_revision, list| !list.is_empty());
            let lists = self.for_index.values().chain(self.for_revision.values());
            self.count = lists.flatten().map(ReadJob::len).sum();
        }
        let fits = self.count + job.len() <= waiting_max;
        if fits {
            self.count += job.len();
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use kv_types::{Consistency, GetRequest};

    use super::*;
    use crate::{
        auth::{AuthContext, Principal},
        handle::pending::{Batch, Read},
    };

    fn gate(waiting_max: usize) -> ReadGate {
        ReadGate::new(
            NodeId::new(1).unwrap(),
            waiting_max,
            applied(5, Revision(50)),
            None,
            ReadQueues::new(NodeId::new(1).unwrap(), 1),
        )
    }

    fn job(deadline: Instant) -> ReadJob {
        let get = GetRequest {
            key: Bytes::from_static(b"k"),
            revision: None,
            consistency: Consistency::Linearizable,
        };
        job_of(&Batch::new(NodeId::new(1).unwrap(), 1), ReadRequest::Get(get), deadline)
    }

    fn job_of(batch: &Arc<Batch>, request: ReadRequest, deadline: Instant) -> ReadJob {
        let auth = Arc::new(AuthContext::new(
            NodeId::new(1).unwrap(),
            &kv_state::access::LiveAccess::default(),
            Principal::Superuser,
        ));
        ReadJob::new(Arc::clone(batch), vec![Read { index: 0, request, auth }], deadline)
    }

    fn applied(index: u64, revision: Revision) -> Applied {
        Applied { index: LogIndex(index), revision, ..Applied::default() }
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    #[test]
    fn read_waits_for_index_or_revision() {
        let gate = gate(10);
        let jobs = &gate.queues;
        gate.when_applied(LogIndex(5), job(soon()));
        assert_eq!(jobs.len(), 1, "applied already");
        gate.when_applied(LogIndex(6), job(soon()));
        gate.when_at_revision(Revision(52), job(soon()));
        gate.publish(applied(5, Revision(50)));
        assert_eq!(jobs.len(), 1, "nothing new");
        gate.publish(applied(6, Revision(51)));
        assert_eq!(jobs.len(), 2, "the index is there, the revision is not");
        gate.publish(applied(7, Revision(52)));
        assert_eq!(jobs.len(), 3);
    }

    #[tokio::test]
    async fn barrier_waits_for_its_index_but_needs_no_reader() {
        let (gate, batch) = (gate(10), Batch::new(NodeId::new(1).unwrap(), 1));
        gate.when_applied(LogIndex(6), job_of(&batch, ReadRequest::Barrier, soon()));
        assert_eq!(gate.waiting_reads(), 1);
        gate.publish(applied(6, Revision(50)));
        assert_eq!((gate.waiting_reads(), gate.queues.len()), (0, 0));
        assert_eq!(batch.wait_until(soon()).await, [Some(Ok(CAUGHT_UP.into()))]);
    }

    #[test]
    fn full_wait_list_evicts_expired_reads() {
        let gate = gate(2);
        let late = Instant::now();
        gate.when_at_revision(Revision::MAX, job(late));
        gate.when_at_revision(Revision::MAX, job(late));
        gate.when_at_revision(Revision(99), job(soon()));
        gate.when_applied(LogIndex(9), job(soon()));
        assert_eq!(gate.waiting_reads(), 2, "the late ones are gone");
        gate.when_applied(LogIndex(9), job(soon()));
        let waiting = gate.waiting.lock();
        assert_eq!(waiting.count, 2, "no room");
        assert_eq!(waiting.for_index.values().map(Vec::len).sum::<usize>(), 1);
    }
}
