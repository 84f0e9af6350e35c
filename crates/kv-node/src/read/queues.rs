//! [`ReadQueues`]: the reads that wait for a thread, by cost. Each queue has its own threads, so an expensive read never delays a
//! cheaper one.
//!
//! | queue | reads | order |
//! |---|---|---|
//! | lookups | single keys | arrival |
//! | scans | ranges and history | users and connections in turn |
//! | long reads | scans that exceeded their time slice | the same, on one thread |

use crossbeam_channel::{Receiver, Sender, TrySendError};
use kv_types::{Fault, Overload};
use parking_lot::RwLock;
use raft_core::NodeId;

use crate::{
    base::fair_queue::{FairQueue, Shed},
    handle::pending::ReadJob,
};

/// The number of calls that may wait for a lookup, and for a scan. Further ones are rejected as overloaded.
const WAITING_MAX: usize = 4_096;
/// The number of calls that may wait for the long-read thread.
const LONG_WAITING_MAX: usize = 256;

/// The queues of the reader threads.
#[derive(Debug)]
pub(crate) struct ReadQueues {
    node: NodeId,
    /// `None` once the node stops.
    lookup_sender: RwLock<Option<Sender<ReadJob>>>,
    pub(super) lookups: Receiver<ReadJob>,
    pub(super) scans: FairQueue<ReadJob>,
    pub(super) long_reads: FairQueue<ReadJob>,
}

impl ReadQueues {
    /// Creates the queues for `threads` threads of lookups, and as many of scans.
    pub(crate) fn new(node: NodeId, threads: usize) -> Self {
        let (sender, lookups) = crossbeam_channel::bounded(WAITING_MAX);
        Self {
            node,
            lookup_sender: RwLock::new(Some(sender)),
            lookups,
            scans: FairQueue::new(WAITING_MAX, threads),
            long_reads: FairQueue::new(LONG_WAITING_MAX, 1),
        }
    }

    /// Queues a job, or fails it.
    pub(super) fn push(&self, mut job: ReadJob) {
        job.enqueued();
        if job.has_scan() {
            return self.fail_shed(self.scans.push(job.client(), job));
        }
        let sent = match &*self.lookup_sender.read() {
            Some(sender) => sender.try_send(job),
            None => Err(TrySendError::Disconnected(job)),
        };
        self.fail_shed(sent.map_err(|error| match error {
            TrySendError::Full(job) => Shed::Full(job),
            TrySendError::Disconnected(job) => Shed::Closed(job),
        }));
    }

    /// Queues the rest of a job that has exceeded its time slice, or fails it.
    pub(super) fn push_long(&self, mut job: ReadJob) {
        job.enqueued();
        self.fail_shed(self.long_reads.push(job.client(), job));
    }

    fn fail_shed(&self, pushed: Result<(), Shed<ReadJob>>) {
        match pushed {
            Ok(()) => {}
            Err(Shed::Full(job)) => job.fail(&Overload::ReadQueue.at(self.node)),
            Err(Shed::Closed(job)) => job.fail(&Fault::ShuttingDown { node: self.node }),
        }
    }

    /// Returns the number of waiting calls.
    pub(crate) fn len(&self) -> usize {
        self.lookups.len() + self.scans.len() + self.long_reads.len()
    }

    /// Stops the readers.
    pub(super) fn close(&self) {
        drop(self.lookup_sender.write().take());
        self.scans.close();
        self.long_reads.close();
    }
}
