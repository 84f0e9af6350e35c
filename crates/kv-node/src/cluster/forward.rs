//! Forwards writes from a follower to the leader, in batches and in one hop, over a `Forward` connection.
//!
//! Each peer has a task with a bounded queue. The task connects on demand, keeps the connection open, and sends
//! everything that is queued in as few calls as the frame limit allows. Lease renewals have their own queue and
//! connection, so that stalled writes cannot delay them.
//!
//! The caller gets one of three results:
//! * The write was not sent (no connection, a full queue, or a link that cannot carry the load). It had no effect, and can be retried elsewhere.
//! * The write was sent, but the connection broke, the leader changed or the call timed out. Its outcome is unknown. A
//!   deposed leader may be frozen and never respond.
//! * The leader's response, or this node's own if it applies the write first (`handle/forwarded.rs`).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use kv_net::Connector;
use kv_state::Footprint;
use kv_types::{AdminRequest, CLIENT_FRAME_BYTES, Fault, Outcome, Overload, Threshold};
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, Connection, LeaderClient, SendBacklog, Write, call_within};
use tarpc::client::RpcError;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::{
    forward_reads::{ReadForwarder, ReadLane},
    link_queue::{self, LinkQueue, Queued},
    route::{Route, millis},
};
use crate::{cluster::ClusterHandle, handle::forwarded::Reply};

/// The number of calls that may be queued for one peer. Further ones are rejected as overloaded.
const QUEUE_CALLS: usize = 1_024;
/// The maximum number of calls in flight to one peer.
const IN_FLIGHT_MAX: Threshold = Threshold::new("forwarded calls", 64);
/// The time that the leader's response may take beyond the caller's deadline.
const GRACE: Duration = Duration::from_millis(100);
/// How often a call in flight is checked for callers that have gone.
const ABANDONMENT_CHECK: Duration = Duration::from_millis(50);

/// A request that only the leader can serve.
#[derive(Debug)]
pub(crate) enum Forwarded {
    /// A write.
    Write {
        /// The command.
        command: Bytes,
        /// Whether the response includes the previous value.
        return_previous: bool,
    },
    /// An administrative request.
    Admin(AdminRequest),
}

impl Forwarded {
    fn is_measured(&self) -> bool {
        matches!(self, Self::Write { command, .. } if Footprint::of(command).is_some())
    }
}

/// A request on its way to the leader.
#[derive(Debug)]
pub(crate) struct ForwardJob {
    /// The request.
    pub request: Forwarded,
    /// The caller's deadline.
    pub deadline: Instant,
    /// The destination of the response.
    pub slot: Reply,
}

impl Queued for ForwardJob {
    fn bytes(&self) -> usize {
        match &self.request {
            Forwarded::Write { command, .. } => command.len(),
            Forwarded::Admin(_) => 0,
        }
    }

    fn deadline(&self) -> Instant {
        self.deadline
    }
}

/// A handle that forwards requests to one peer.
#[derive(Clone, Debug)]
pub(crate) struct Forwarder {
    writes: mpsc::Sender<Vec<ForwardJob>>,
    renewals: mpsc::Sender<Vec<ForwardJob>>,
    pub(super) reads: ReadForwarder,
}

impl Forwarder {
    /// Queues the writes of one call.
    ///
    /// # Errors
    /// Returns the jobs if the queue is full or the node is stopping.
    pub(crate) fn send(&self, jobs: Vec<ForwardJob>) -> Result<(), Vec<ForwardJob>> {
        let is_renewal = |job: &ForwardJob| {
            matches!(job.request, Forwarded::Admin(AdminRequest::KeepAlive { .. }))
        };
        let queue = if jobs.iter().all(is_renewal) { &self.renewals } else { &self.writes };
        queue.try_send(jobs).map_err(mpsc::error::TrySendError::into_inner)
    }
}

/// The task behind a [`Forwarder`].
pub(crate) struct ForwardTask {
    writes: Lane,
    renewals: Lane,
    reads: [ReadLane; 2],
}

/// A queue with its own connection to the peer.
struct Lane {
    route: Route,
    batch_bytes_max: usize,
    queue: mpsc::Receiver<Vec<ForwardJob>>,
}

impl ForwardTask {
    /// Creates a forwarder to `peer`, and its task. The address is looked up for each new connection.
    pub(crate) fn new(
        cluster: Arc<ClusterHandle>,
        peer: NodeId,
        connector: Arc<dyn Connector>,
        max_frame_bytes: usize,
    ) -> (Forwarder, Self) {
        let (writes, write_queue) = mpsc::channel(QUEUE_CALLS);
        let (renewals, renewal_queue) = mpsc::channel(QUEUE_CALLS);
        let batch_bytes_max = max_frame_bytes / 2;
        // The responses can be as large as those on the client port.
        let max_frame_bytes = max_frame_bytes.max(CLIENT_FRAME_BYTES);
        let options = ConnectOptions { max_frame_bytes, ..ConnectOptions::default() };
        let route = Route { cluster, peer, connector, options };
        let (reads, read_lanes) = ReadForwarder::new(&route);
        let lane = |queue| Lane { route: route.clone(), batch_bytes_max, queue };
        let task =
            Self { writes: lane(write_queue), renewals: lane(renewal_queue), reads: read_lanes };
        (Forwarder { writes, renewals, reads }, task)
    }

    /// Runs until every [`Forwarder`] is dropped.
    pub(crate) async fn run(self) {
        let [lookups, scans] = self.reads;
        tokio::join!(self.writes.run(), self.renewals.run(), lookups.run(), scans.run());
    }
}

impl Lane {
    async fn run(mut self) {
        let mut jobs = Vec::new();
        while self.take(&mut jobs).await {
            match self.route.connect().await {
                Some((connection, backlog)) => {
                    self.session(connection, &backlog, &mut jobs).await;
                }
                None => self.turn_back(jobs.drain(..)),
            }
        }
    }

    /// Fails jobs that have not been sent, so that they are routed again.
    fn turn_back(&self, jobs: impl IntoIterator<Item = ForwardJob>) {
        let node = self.route.cluster.local.node();
        jobs.into_iter().for_each(|job| job.slot.fill(Err(Fault::NoLeader { node })));
    }

    /// Waits for jobs and takes all that are queued. Returns `false` if the queue is closed.
    async fn take(&mut self, jobs: &mut Vec<ForwardJob>) -> bool {
        if !jobs.is_empty() {
            return true;
        }
        let mut calls = Vec::new();
        let count = self.queue.recv_many(&mut calls, QUEUE_CALLS).await;
        jobs.extend(calls.into_iter().flatten());
        count > 0
    }

    /// Forwards jobs until the connection or the Raft link ends, or the peer loses leadership with calls in flight.
    async fn session(
        &mut self,
        connection: Connection<LeaderClient>,
        backlog: &SendBacklog,
        jobs: &mut Vec<ForwardJob>,
    ) {
        let Connection { client, mut dispatch, .. } = connection;
        let mut broken = Box::pin(self.route.link_broken());
        let mut in_flight = FuturesUnordered::new();
        let mut calls = Vec::new();
        let (mut held, mut poll) = (LinkQueue::new(), interval(link_queue::POLL));
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // A batch is answered as a whole, so cheap writes must not share one with those that the leader measures first.
            let mut measured = jobs.extract_if(.., |job| job.request.is_measured()).collect();
            for jobs in [&mut *jobs, &mut measured] {
                while let Some(batch) = next_batch(jobs, self.batch_bytes_max) {
                    let cluster = Arc::clone(&self.route.cluster);
                    let (bytes, sent_at) = (batch.iter().map(Queued::bytes).sum(), Instant::now());
                    let call = forward_batch(cluster, self.route.peer, client.clone(), batch);
                    in_flight.push(call.map(move |()| (bytes, sent_at.elapsed())));
                }
            }
            kv_runtime::select! {
                biased;
                Some((bytes, took)) = in_flight.next(), if !in_flight.is_empty() => held.on_response(bytes, took),
                _ended = &mut dispatch => break,
                () = &mut broken => break,
                () = self.route.replaced(), if !in_flight.is_empty() => break,
                _ = poll.tick(), if !held.is_empty() => {
                    let has_room = in_flight.len() < IN_FLIGHT_MAX.get() && backlog.delay().is_zero();
                    for job in held.release(Instant::now(), has_room, jobs) {
                        job.slot.fill(Err(Overload::Bandwidth.at(self.route.cluster.local.node())));
                    }
                }
                count = self.queue.recv_many(&mut calls, QUEUE_CALLS), if in_flight.len() < IN_FLIGHT_MAX.get() && !held.is_full() => {
                    if count == 0 {
                        break;
                    }
                    jobs.extend(calls.drain(..).flatten());
                    held.hold(jobs, backlog.delay());
                }
            }
        }
        self.turn_back(held.into_writes());
        // Without the dispatch task, every call in flight fails immediately.
        drop(client);
        drop(dispatch);
        while in_flight.next().await.is_some() {}
    }
}

/// Removes the next batch: as many writes as fit in `bytes_max` but at least one, or a single administrative request.
fn next_batch(jobs: &mut Vec<ForwardJob>, bytes_max: usize) -> Option<Vec<ForwardJob>> {
    /// The length, timeout and flag of one command.
    const FIXED_BYTES: usize = 16;
    let mut bytes = 0_usize;
    let fitting = jobs.iter().take_while(|job| {
        let first = bytes == 0;
        let length = match &job.request {
            Forwarded::Write { command, .. } => command.len() + FIXED_BYTES,
            // Always sent alone.
            Forwarded::Admin(_) => bytes_max + 1,
        };
        bytes = bytes.saturating_add(length);
        first || bytes <= bytes_max
    });
    let count = fitting.count();
    (count > 0).then(|| jobs.drain(..count).collect())
}

/// Makes one call.
async fn forward_batch(
    cluster: Arc<ClusterHandle>,
    peer: NodeId,
    client: LeaderClient,
    jobs: Vec<ForwardJob>,
) {
    let now = Instant::now();
    let mut longest = Duration::ZERO;
    let mut batch = Vec::with_capacity(jobs.len());
    let mut slots = Vec::with_capacity(jobs.len());
    for job in jobs.into_iter().filter(|job| !job.slot.is_abandoned()) {
        let left = job.deadline.saturating_duration_since(now);
        if left.is_zero() {
            job.slot.fill(Err(Fault::Timeout { node: cluster.local.node() }));
            continue;
        }
        longest = longest.max(left);
        match job.request {
            Forwarded::Write { command, return_previous } => {
                batch.push(Write { command, return_previous });
                slots.push(job.slot);
            }
            Forwarded::Admin(request) => {
                cluster.telemetry.metrics.forwarded.add(1);
                let answer = call_within(left + GRACE, |context| {
                    client.administer(context, request, millis(left))
                })
                .await;
                return fill(&cluster, peer, vec![job.slot], answer.map(|answer| vec![answer]));
            }
        }
    }
    if batch.is_empty() {
        return;
    }
    cluster.telemetry.metrics.forwarded.add(batch.len() as u64);
    let call =
        call_within(longest + GRACE, |context| client.write(context, batch, millis(longest)));
    let answer = kv_runtime::select! {
        biased;
        answer = call => answer,
        // This cancels the call, so that the leader drops the writes that it still holds.
        () = abandoned(&slots) => return,
    };
    fill(&cluster, peer, slots, answer);
}

/// Completes once the callers of all `slots` have gone. It polls, since nearly every call ends before the first check.
async fn abandoned(slots: &[Reply]) {
    loop {
        sleep(ABANDONMENT_CHECK).await;
        if slots.iter().all(Reply::is_abandoned) {
            return;
        }
    }
}

/// Delivers the result of a call.
fn fill(
    cluster: &ClusterHandle,
    peer: NodeId,
    slots: Vec<Reply>,
    answer: Result<Vec<Outcome>, RpcError>,
) {
    let node = cluster.local.node();
    let unknown = |reason: String| Fault::OutcomeUnknown { node, reason };
    let error = match answer {
        Ok(answers) if answers.len() == slots.len() => {
            return slots.into_iter().zip(answers).for_each(|(slot, answer)| slot.fill(answer));
        }
        Ok(answers) => {
            unknown(format!("node {peer} gave {} answers to {} writes", answers.len(), slots.len()))
        }
        // Not sent: it exceeds the frame limit.
        Err(RpcError::Send(error)) => Fault::BadInput {
            reason: format!("the write cannot be handed to node {peer}: {error}"),
        },
        Err(RpcError::Shutdown | RpcError::Channel(_)) => unknown(format!(
            "node {peer} leads no more, or the connection to it was lost, after send"
        )),
        Err(RpcError::DeadlineExceeded) => unknown(format!("no answer from node {peer} in time")),
        Err(RpcError::Server(error)) => unknown(format!("node {peer}: {error}")),
    };
    for slot in slots {
        slot.fill(Err(error.clone()));
    }
}
