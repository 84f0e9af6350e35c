//! [`Link`]: the handle by which callers reach the task of a connection.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use raft_rpc::ClusterId;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Mutex, mpsc};

use super::{BROKEN, CONNECTED, INCOMPATIBLE, LinkShared, Task};
use crate::net::background::{Background, Resident};
use crate::net::batch::READ_BATCH_FIRST;
use crate::net::credentials::Credentials;
use crate::net::endpoints::Directory;
use crate::net::incompatible::Incompatible;
use crate::net::job::{ControlJob, Job, LANES, Lane};
use crate::net::transport::Transport;

/// The maximum number of jobs waiting in a lane: as many as a session can have outstanding writes.
const LANE_JOBS_MAX: usize = 1024;

/// The callers' side of a connection.
#[derive(Debug)]
pub(crate) struct Link {
    lanes: [mpsc::Sender<Job>; LANES.len()],
    control: mpsc::Sender<ControlJob>,
    shared: Arc<LinkShared>,
    _task: Arc<Resident>,
}

impl Link {
    /// Starts the task. It connects once there is something to send, and ends when the link is dropped.
    pub(crate) fn spawn(
        background: &Background,
        address: String,
        transport: Transport,
        cluster: Arc<OnceLock<ClusterId>>,
        directory: Weak<Directory>,
        credentials: Option<Credentials>,
    ) -> Self {
        let channels = LANES.map(|_| mpsc::channel(LANE_JOBS_MAX));
        let lanes = channels.each_ref().map(|(sender, _)| sender.clone());
        let queues = channels.map(|(_, receiver)| receiver);
        let (control, control_jobs) = mpsc::channel(64);
        let shared = Arc::new(LinkShared::default());
        let task = Task {
            address,
            transport,
            cluster,
            directory,
            credentials,
            queues,
            held: [const { Vec::new() }; LANES.len()],
            last_batch: [0; LANES.len()],
            read_batch_max: READ_BATCH_FIRST,
            control: control_jobs,
            held_control: None,
            shared: Arc::clone(&shared),
        };
        // Its queues outlive a runtime that shuts down.
        let task = Arc::new(Mutex::new(task));
        let _task = background.keep_running(move || {
            let task = Arc::clone(&task);
            Box::pin(async move { task.lock().await.run().await })
        });
        Self { lanes, control, shared, _task }
    }

    /// Queues a job; waits while the lane is full. Dropping the future cancels this.
    pub(crate) async fn submit(&self, background: &Background, lane: Lane, job: Job) {
        let sender = &self.lanes[lane.number()];
        // The caller of a job that is dropped sees a failure before anything was sent.
        if let Err(TrySendError::Full(job)) = sender.try_send(job) {
            // The channel reserves places for its waiters, even for those that nobody polls.
            let sender = sender.clone();
            Box::pin(background.run(async move { drop(sender.send(job).await) })).await;
        }
    }

    /// Queues a request that bypasses the lanes; false if too many such requests are waiting.
    pub(crate) fn control(&self, job: ControlJob) -> bool {
        self.control.try_send(job).is_ok()
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.shared.state.load(Ordering::Acquire) == CONNECTED
    }

    pub(crate) fn is_dialling(&self) -> bool {
        self.shared.is_dialling.load(Ordering::Acquire)
    }

    pub(crate) fn is_exposed(&self) -> bool {
        self.shared.is_exposed.load(Ordering::Acquire)
    }

    pub(crate) fn superseded_at(&self) -> Option<kv_types::takeover::HistoryEnd> {
        *self.shared.superseded_at.lock()
    }

    pub(crate) fn is_broken(&self) -> bool {
        matches!(self.shared.state.load(Ordering::Acquire), BROKEN | INCOMPATIBLE)
    }

    /// Returns whether the node responds, but is incompatible.
    pub(crate) fn is_incompatible(&self) -> bool {
        self.shared.state.load(Ordering::Acquire) == INCOMPATIBLE
    }

    /// Returns the reason why the node is incompatible, if it is.
    pub(crate) fn incompatible(&self) -> Option<Incompatible> {
        if self.is_incompatible() { self.shared.incompatible.lock().clone() } else { None }
    }

    /// Returns whether there is a connection with an older protocol version than `needed`.
    pub(crate) fn is_older_than(&self, needed: u16) -> bool {
        (1..needed).contains(&self.shared.version.load(Ordering::Acquire))
    }

    /// Returns the release of the node that completed the last handshake.
    pub(crate) fn release(&self) -> String {
        self.shared.release.lock().clone()
    }

    /// Returns the node that completed the last handshake.
    pub(crate) fn node(&self) -> Option<u64> {
        match self.shared.node.load(Ordering::Acquire) {
            0 => None,
            node => Some(node),
        }
    }

    /// Returns the number of batches completed so far, which shows whether the node makes progress.
    pub(crate) fn batches_completed(&self) -> u64 {
        self.shared.batches_completed.load(Ordering::Relaxed)
    }

    /// Returns the last failure.
    pub(crate) fn failure(&self) -> String {
        self.shared.failure.lock().clone().unwrap_or_else(|| "the connection ended".to_owned())
    }
}
