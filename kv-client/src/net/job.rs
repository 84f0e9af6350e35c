//! A request in transit from its caller to a connection's task, and its progress.
//!
//! Invariant: a job is marked as sent before any of its bytes are, and is never sent after its caller has cancelled it. So
//! [`Ticket::cancel`] is reliable.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use kv_types::{
    AccessChange, ManageRequest, ManageResponse, NodeDescription, NodeStatus, Outcome, Request,
    Response, WriteOperation, ttl::Ttls,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The queues of a connection, which keep fast requests from waiting for slow ones. They are served in this order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lane {
    /// Lease renewals, which must get through while writes are stalled.
    Renewal,
    /// Revocations and logouts, which must get through while a rate limit delays other writes.
    Release,
    /// Other writes.
    Write,
    /// Reads that wait for a leader or a revision.
    Read,
    /// Stale reads, which a node serves immediately.
    Stale,
    /// Watches, which wait for changes; each has a batch of its own.
    Watch,
}

pub(crate) const LANES: [Lane; 6] =
    [Lane::Renewal, Lane::Release, Lane::Write, Lane::Read, Lane::Stale, Lane::Watch];

impl Lane {
    pub(crate) fn of(request: &Request) -> Self {
        let consistency = match request {
            Request::Write(_) | Request::Admin(_) => return Self::Write,
            Request::Watch(_) => return Self::Watch,
            Request::Get(get) => get.consistency,
            Request::Range(range) => range.consistency,
        };
        match consistency {
            kv_types::Consistency::Linearizable | kv_types::Consistency::AtLeast(_) => Self::Read,
            kv_types::Consistency::Stale { .. } => Self::Stale,
        }
    }

    pub(crate) const fn of_write(operation: &WriteOperation) -> Self {
        let gives_back = matches!(
            operation,
            WriteOperation::RevokeLease { .. }
                | WriteOperation::Access(AccessChange::EndToken { .. })
        );
        if gives_back { Self::Release } else { Self::Write }
    }

    pub(crate) const fn number(self) -> usize {
        self as usize
    }
}

/// The progress of a job, shared by its caller and the task of the connection.
#[derive(Debug, Default)]
pub(crate) struct Ticket(AtomicU8);

/// The stages of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// Waiting; nothing was sent.
    Queued,
    /// May have been sent.
    Sent,
}

const QUEUED: u8 = 0;
const SENT: u8 = 1;
const CANCELLED: u8 = 2;

impl Ticket {
    /// Marks the job as sent; false if the caller has cancelled it.
    pub(crate) fn take(&self) -> bool {
        self.0.compare_exchange(QUEUED, SENT, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    pub(crate) fn stage(&self) -> Stage {
        match self.0.load(Ordering::Acquire) {
            SENT => Stage::Sent,
            _queued_or_given_up => Stage::Queued,
        }
    }

    /// Cancels the job, and returns its stage: if it was queued, it will never be sent.
    pub(crate) fn cancel(&self) -> Stage {
        match self.0.compare_exchange(QUEUED, CANCELLED, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) | Err(CANCELLED) => Stage::Queued,
            Err(_) => Stage::Sent,
        }
    }
}

pub(crate) type WireResult = Outcome<Response>;

/// A request on its way to a node.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) request: Request,
    pub(crate) ttls: Ttls,
    /// True for a watch that a node may have accepted before.
    pub(crate) is_resumed: bool,
    pub(crate) deadline: Instant,
    /// The timeout of this attempt, if it is shorter than the time until the deadline.
    pub(crate) attempt: Option<Duration>,
    /// True if the request must be sent in a batch of its own.
    pub(crate) alone: bool,
    pub(crate) ticket: Arc<Ticket>,
    pub(crate) reply: oneshot::Sender<WireResult>,
}

/// A request to one node that does not wait in a lane.
#[derive(Debug)]
pub(crate) enum ControlJob {
    /// Asks for the status. Without `reply`, only the directory uses the response.
    Status {
        reply: Option<oneshot::Sender<NodeInfo>>,
    },
    Manage(ManageJob),
}

/// An operator's request.
#[derive(Debug)]
pub(crate) struct ManageJob {
    pub(crate) request: ManageRequest,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<Managed>,
}

/// The response to a [`ManageJob`], or `None` if the node is too old for it.
pub(crate) type Managed = Option<Outcome<ManageResponse>>;

/// A node's report about itself.
#[derive(Clone, Debug)]
pub(crate) struct NodeInfo {
    pub(crate) status: NodeStatus,
    pub(crate) description: NodeDescription,
    /// The offset of the node's wall clock from this machine's, if it could be measured.
    pub(crate) clock_ahead_ms: Option<i64>,
}

impl NodeInfo {
    /// Creates the report for a caller that needs only the status.
    pub(crate) fn without_description(status: NodeStatus) -> Self {
        Self { status, description: NodeDescription::default(), clock_ahead_ms: None }
    }
}
