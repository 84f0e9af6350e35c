//! Writes at a follower: forwarded to the leader in one hop, batched, over a `Forward` connection.
//!
//! One task per peer with a bounded queue in front. It dials when there is something to hand over and keeps
//! the connection as long as it stands; everything that waits goes in as few calls as the frame limit allows.
//! Lease renewals have their own queue and connection, so that stalled writes cannot delay them.
//!
//! What a caller is told:
//! * nothing was sent (no connection, queue full): the write had no effect, and may be tried elsewhere;
//! * sent, and the connection broke, another node leads now, or nothing came in time: the outcome is
//!   unknown. A leader that was replaced may be frozen and never answer;
//! * else the leader's own answer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use kv_replica::Answer;
use kv_state::Footprint;
use raft_core::NodeId;
use raft_rpc::{
    AdminRequest, CLIENT_FRAME_BYTES, ConnectOptions, Connection, Connector, ForwardClient,
    ForwardedCommand, FrameError, Purpose, WireError, connect_forward, context_for, first_release,
};
use tarpc::client::RpcError;
use tokio::sync::mpsc;

use crate::{cluster::ClusterHandle, handle::pending::Slot};

const LOG_TARGET: &str = "kv_server::server::forward";

/// Calls whose writes wait for one peer; beyond it they are answered "overloaded".
const QUEUE_CALLS: usize = 1_024;
/// Calls to one peer without an answer.
const IN_FLIGHT_MAX: usize = 64;
/// How long the leader's answer may take beyond the caller's own time.
const GRACE: Duration = Duration::from_millis(100);

/// What only the leader can do.
#[derive(Debug)]
pub(crate) enum Forwarded {
    /// A write.
    Write {
        /// The command.
        command: Bytes,
        /// Answer with what was there before.
        return_previous: bool,
    },
    /// A change of the cluster itself.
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
    /// What is asked.
    pub what: Forwarded,
    /// When its caller gives up.
    pub deadline: Instant,
    /// Where the answer goes.
    pub slot: Slot,
}

/// Hands writes to one peer.
#[derive(Clone, Debug)]
pub(crate) struct Forwarder {
    writes: mpsc::Sender<Vec<ForwardJob>>,
    renewals: mpsc::Sender<Vec<ForwardJob>>,
}

impl Forwarder {
    /// Queues the writes of one call.
    ///
    /// # Errors
    /// The writes themselves if the queue is full or the node stops.
    pub(crate) fn send(&self, jobs: Vec<ForwardJob>) -> Result<(), Vec<ForwardJob>> {
        let is_renewal =
            |job: &ForwardJob| matches!(job.what, Forwarded::Admin(AdminRequest::KeepAlive { .. }));
        let queue = if jobs.iter().all(is_renewal) { &self.renewals } else { &self.writes };
        queue.try_send(jobs).map_err(mpsc::error::TrySendError::into_inner)
    }
}

/// The task behind a [`Forwarder`].
pub(crate) struct ForwardTask {
    writes: Lane,
    renewals: Lane,
}

/// A queue with its own connection to the peer.
struct Lane {
    cluster: Arc<ClusterHandle>,
    peer: NodeId,
    connector: Arc<dyn Connector>,
    options: ConnectOptions,
    batch_bytes_max: usize,
    queue: mpsc::Receiver<Vec<ForwardJob>>,
}

impl ForwardTask {
    /// A forwarder to `peer`, wherever it is when there is something to hand over, and its task.
    pub(crate) fn new(
        cluster: Arc<ClusterHandle>,
        peer: NodeId,
        connector: Arc<dyn Connector>,
        max_frame_bytes: usize,
    ) -> (Forwarder, Self) {
        let (writes, write_queue) = mpsc::channel(QUEUE_CALLS);
        let (renewals, renewal_queue) = mpsc::channel(QUEUE_CALLS);
        let batch_bytes_max = max_frame_bytes / 2;
        // The responses are those of clients, and as large.
        let max_frame_bytes = max_frame_bytes.max(CLIENT_FRAME_BYTES);
        let lane = |queue| Lane {
            cluster: Arc::clone(&cluster),
            peer,
            connector: Arc::clone(&connector),
            options: ConnectOptions { max_frame_bytes, ..ConnectOptions::default() },
            batch_bytes_max,
            queue,
        };
        let task = Self { writes: lane(write_queue), renewals: lane(renewal_queue) };
        (Forwarder { writes, renewals }, task)
    }

    /// Runs until every [`Forwarder`] is gone.
    pub(crate) async fn run(self) {
        tokio::join!(self.writes.run(), self.renewals.run());
    }
}

impl Lane {
    async fn run(mut self) {
        let mut jobs = Vec::new();
        while self.take(&mut jobs).await {
            match self.dial().await {
                Some(connection) => {
                    self.session(connection, &mut jobs).await;
                }
                None => {
                    let error = WireError::NoLeader { node: self.cluster.local.node() };
                    for job in jobs.drain(..) {
                        job.slot.fill(Err(error.clone()));
                    }
                }
            }
        }
    }

    async fn dial(&self) -> Option<Connection<ForwardClient>> {
        let ours = self.cluster.hello(Purpose::Forward);
        let known = self.cluster.current().peer(self.peer).cloned();
        for address in known.into_iter().flat_map(|peer| peer.addresses) {
            let dialled =
                connect_forward(&*self.connector, &address, &ours, self.peer, &self.options);
            match dialled.await {
                Ok(connection) => return Some(connection),
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, peer = self.peer.get(), %error, "writes cannot be handed over");
                }
            }
        }
        None
    }

    /// Waits for work and takes all of it.
    async fn take(&mut self, jobs: &mut Vec<ForwardJob>) -> bool {
        if !jobs.is_empty() {
            return true;
        }
        let mut calls = Vec::new();
        let count = self.queue.recv_many(&mut calls, QUEUE_CALLS).await;
        jobs.extend(calls.into_iter().flatten());
        count > 0
    }

    /// Hands over what comes until the connection ends, or the peer leads no more while writes wait for it. The link to
    /// the peer notices first that nothing arrives any more; a connection of the same time is as dead then.
    async fn session(&mut self, connection: Connection<ForwardClient>, jobs: &mut Vec<ForwardJob>) {
        let Connection { client, mut dispatch, .. } = connection;
        let Some(mut link) = self.cluster.current().peer(self.peer).map(|it| it.link.watch())
        else {
            return;
        };
        let begun = link.borrow_and_update().clone();
        let breaks_at = begun.changes + if begun.connected { 1 } else { 2 };
        let mut under_way = FuturesUnordered::new();
        let mut calls = Vec::new();
        let mut leadership = self.cluster.consensus.leadership.subscribe();
        let peer = self.peer;
        loop {
            // A batch is answered as a whole, so cheap writes must not share one with those that the leader measures first.
            let mut measured = jobs.extract_if(.., |job| job.what.is_measured()).collect();
            for jobs in [&mut *jobs, &mut measured] {
                while let Some(batch) = next_batch(jobs, self.batch_bytes_max) {
                    let cluster = Arc::clone(&self.cluster);
                    under_way.push(hand_over(cluster, self.peer, client.clone(), batch));
                }
            }
            tokio::select! {
                biased;
                Some(()) = under_way.next(), if !under_way.is_empty() => {}
                _ended = &mut dispatch => break,
                _broken = link.wait_for(|link| link.changes >= breaks_at) => break,
                _replaced = leadership.wait_for(|known| known.leader.is_some_and(|leader| leader != peer)),
                    if !under_way.is_empty() => break,
                count = self.queue.recv_many(&mut calls, QUEUE_CALLS), if under_way.len() < IN_FLIGHT_MAX => {
                    if count == 0 {
                        break;
                    }
                    jobs.extend(calls.drain(..).flatten());
                }
            }
        }
        // The dispatch is gone: every call under way ends now, with the reason.
        drop(client);
        drop(dispatch);
        while under_way.next().await.is_some() {}
    }
}

/// Takes as many writes off the front as fit `bytes_max`, at least one; or one request of another kind.
fn next_batch(jobs: &mut Vec<ForwardJob>, bytes_max: usize) -> Option<Vec<ForwardJob>> {
    /// Length, time left and mark of one command.
    const FIXED_BYTES: usize = 16;
    let mut bytes = 0_usize;
    let fitting = jobs.iter().take_while(|job| {
        let first = bytes == 0;
        let length = match &job.what {
            Forwarded::Write { command, .. } => command.len() + FIXED_BYTES,
            // Travels alone.
            Forwarded::Admin(_) => bytes_max + 1,
        };
        bytes = bytes.saturating_add(length);
        first || bytes <= bytes_max
    });
    let count = fitting.count();
    (count > 0).then(|| jobs.drain(..count).collect())
}

async fn hand_over(
    cluster: Arc<ClusterHandle>,
    peer: NodeId,
    client: ForwardClient,
    jobs: Vec<ForwardJob>,
) {
    let now = Instant::now();
    let mut longest = Duration::ZERO;
    let mut batch = Vec::with_capacity(jobs.len());
    let mut slots = Vec::with_capacity(jobs.len());
    for job in jobs {
        let left = job.deadline.saturating_duration_since(now);
        if left.is_zero() {
            job.slot.fill(Err(WireError::Timeout { node: cluster.local.node() }));
            continue;
        }
        longest = longest.max(left);
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
        match job.what {
            Forwarded::Write { command, return_previous } => {
                batch.push(ForwardedCommand { timeout_ms, command, return_previous });
                slots.push(job.slot);
            }
            Forwarded::Admin(request) => {
                cluster.telemetry.metrics.forwarded.add(1);
                let context = context_for(left + GRACE);
                let answer = client.administer(context, timeout_ms, request).await;
                return fill(&cluster, peer, vec![job.slot], answer.map(|answer| vec![answer]));
            }
        }
    }
    if batch.is_empty() {
        return;
    }
    cluster.telemetry.metrics.forwarded.add(batch.len() as u64);
    let answer = client.forward(context_for(longest + GRACE), batch).await;
    fill(&cluster, peer, slots, answer);
}

fn fill(
    cluster: &ClusterHandle,
    peer: NodeId,
    slots: Vec<Slot>,
    answer: Result<Vec<Answer>, RpcError>,
) {
    let node = cluster.local.node();
    let unknown = |reason: String| WireError::OutcomeUnknown { node, reason };
    let error = match answer {
        Ok(answers) if answers.len() == slots.len() => {
            for (slot, answer) in slots.into_iter().zip(answers) {
                slot.fill(answer);
            }
            return;
        }
        Ok(answers) => {
            unknown(format!("node {peer} gave {} answers to {} writes", answers.len(), slots.len()))
        }
        // Not sent: the leader does not know the message, or it does not fit a frame.
        Err(RpcError::Send(error)) => match error.downcast_ref() {
            Some(FrameError::TooNew { since, .. }) => leader_too_old(cluster, peer, *since),
            Some(_) | None => WireError::BadInput {
                reason: format!("the write cannot be handed to node {peer}: {error}"),
            },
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

/// The answer to a request that came with protocol version `since`, which `leader` does not speak.
fn leader_too_old(cluster: &ClusterHandle, leader: NodeId, since: u16) -> WireError {
    let known = cluster.current();
    let release = known.peer(leader).map(|peer| peer.link.status().release).unwrap_or_default();
    WireError::Unsupported {
        node: cluster.local.node(),
        reason: format!("node {leader} leads and runs release {release}, which cannot do this"),
        advice: format!("install release {} or newer on node {leader}", first_release(since)),
    }
}
