//! Forwards the reads of a follower that is slow to apply the log.
//!
//! Lookups and scans each have a queue and a connection, so that stalled writes and large responses delay no lookup. The leader
//! serves them linearizably, and sees this node as one client, so scans take their turns here. This node authorizes and charges each
//! response as if it had read it, after adopting the leader's users and roles if they are newer than its own.
//!
//! A read has no effect, so it is simply routed again after any failure of the connection, or if this node catches up before it is sent.

use std::{iter, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use kv_state::access::LiveAccess;
use kv_types::{FORWARDED_READS_VERSION, Fault, Outcome, Overload, Response, Threshold};
use raft_core::{LogIndex, NodeId, codec::decode_membership};
use raft_rpc::{Connection, LeaderClient, Reads, call_within};
use tokio::{
    sync::{Mutex, mpsc},
    time::Instant,
};

use super::{
    ClusterHandle,
    route::{Route, millis},
};
use crate::{
    base::fair_queue::{Client, FairQueue, Shed},
    handle::{leader_state::Position, pending::ReadJob},
};

/// The number of jobs that may be queued for one peer. Further ones are rejected as overloaded.
const QUEUE_JOBS: usize = 16_384;
/// The maximum number of calls with lookups in flight to one peer.
const LOOKUP_CALLS_MAX: Threshold = Threshold::new("forwarded read calls", 64);
/// The same for scans. Those in flight are past their turn, and their responses share the link with the log that this node lacks.
const SCAN_CALLS_MAX: Threshold = Threshold::new("forwarded scans", 16);
/// Lookups share a call until it has this many reads.
const CALL_READS: usize = 256;

/// The sending ends of two [`ReadLane`]s.
#[derive(Clone, Debug)]
pub(crate) struct ReadForwarder {
    lookups: LaneSender,
    scans: LaneSender,
}

#[derive(Clone, Debug)]
struct LaneSender {
    queue: Arc<FairQueue<ReadJob>>,
    wake: mpsc::Sender<()>,
}

impl ClusterHandle {
    /// Returns the route for the reads of this node, if they would wait here and the leader can serve them.
    pub(crate) fn read_forwarder(&self) -> Option<ReadForwarder> {
        if !self.consensus.data_age.delays_reads() {
            return None;
        }
        let cluster = self.current();
        let leader = cluster.peer(self.consensus.role().leader?)?;
        let is_supported = leader.link.watch().borrow().version >= FORWARDED_READS_VERSION;
        is_supported.then(|| leader.forwarder.reads.clone())
    }
}

impl ReadForwarder {
    pub(super) fn new(route: &Route) -> (Self, [ReadLane; 2]) {
        let lane = |calls_max: Threshold| {
            let (queue, (wake, woken)) =
                (Arc::new(FairQueue::new(QUEUE_JOBS, 1)), mpsc::channel(1));
            let sender = LaneSender { queue: Arc::clone(&queue), wake };
            (sender, ReadLane { route: route.clone(), queue, woken, calls_max: calls_max.get() })
        };
        let [(lookups, lookup_lane), (scans, scan_lane)] =
            [LOOKUP_CALLS_MAX, SCAN_CALLS_MAX].map(lane);
        (Self { lookups, scans }, [lookup_lane, scan_lane])
    }

    /// Queues the reads of one call to `node`.
    pub(crate) fn send(&self, node: NodeId, job: ReadJob) {
        let (lane, client) = match job.has_scan() {
            true => (&self.scans, job.client()),
            false => (&self.lookups, Client::default()),
        };
        if let Err(Shed::Full(shed) | Shed::Closed(shed)) = lane.queue.push(client, job) {
            shed.fail(&Overload::ReadQueue.at(node));
        }
        // If the channel is full, the lane has yet to take an earlier wake-up.
        _ = lane.wake.try_send(());
    }
}

/// The queue of reads for one peer.
pub(super) struct ReadLane {
    route: Route,
    queue: Arc<FairQueue<ReadJob>>,
    woken: mpsc::Receiver<()>,
    calls_max: usize,
}

/// One connection of a lane.
struct Session<'a> {
    cluster: &'a ClusterHandle,
    peer: NodeId,
    client: LeaderClient,
    /// Lets one call fetch the users and roles for all.
    fetching: Mutex<()>,
}

impl ReadLane {
    /// Runs until every [`ReadForwarder`] is dropped.
    pub(super) async fn run(mut self) {
        while self.woken.recv().await.is_some() {
            if let Some((Connection { client, dispatch, .. }, _backlog)) =
                self.route.connect().await
            {
                self.serve(client, dispatch).await;
            }
            turn_back(&self.queue, &self.route.cluster);
        }
    }

    /// Forwards jobs until the connection ends, or the peer loses leadership with calls in flight.
    async fn serve(&mut self, client: LeaderClient, mut dispatch: impl Future + Unpin) {
        let Self { route, queue, woken, calls_max } = self;
        let session =
            Session { cluster: &route.cluster, peer: route.peer, client, fetching: Mutex::new(()) };
        let mut broken = Box::pin(route.link_broken());
        let mut in_flight = FuturesUnordered::new();
        loop {
            while in_flight.len() < *calls_max
                && let Some(call) = next_call(queue)
            {
                in_flight.push(session.forward(call));
            }
            if !route.cluster.consensus.data_age.delays_reads() {
                turn_back(queue, &route.cluster);
            }
            kv_runtime::select! {
                biased;
                Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
                _ended = &mut dispatch => break,
                () = &mut broken => break,
                () = route.replaced(), if !in_flight.is_empty() => break,
                woken = woken.recv() => if woken.is_none() {
                    break;
                },
            }
        }
        // Without the dispatch task, every call in flight fails immediately.
        drop(dispatch);
        while in_flight.next().await.is_some() {}
    }
}

/// Removes the jobs of the next call. A call is answered as a whole, so a scan travels alone.
fn next_call(queue: &FairQueue<ReadJob>) -> Option<Vec<ReadJob>> {
    let first = queue.try_pop()?;
    let (is_scan, mut reads, mut jobs) = (first.has_scan(), first.len(), vec![first]);
    while !is_scan
        && reads < CALL_READS
        && let Some(job) = queue.try_pop()
    {
        reads += job.len();
        jobs.push(job);
    }
    Some(jobs)
}

/// Fails the jobs that have not been sent, so that they are routed again.
fn turn_back(queue: &FairQueue<ReadJob>, cluster: &ClusterHandle) {
    iter::from_fn(|| queue.try_pop()).for_each(|job| job.fail(&unreachable(cluster)));
}

/// Returns the error after which a read is routed again.
fn unreachable(cluster: &ClusterHandle) -> Fault {
    Fault::NoLeader { node: cluster.local.node() }
}

impl Session<'_> {
    async fn forward(&self, jobs: Vec<ReadJob>) {
        match self.read(&jobs).await {
            Ok(outcomes) => {
                let mut outcomes = outcomes.into_iter().map(|outcome| match outcome {
                    // This node is not, so its client must not be told so.
                    Err(Fault::ShuttingDown { .. }) => Err(unreachable(self.cluster)),
                    outcome => outcome,
                });
                for job in jobs {
                    if let Some(unanswered) = job.execute(|_request, _account| outcomes.next()) {
                        unanswered.fail(&unreachable(self.cluster));
                    }
                }
            }
            Err(error) => jobs.into_iter().for_each(|job| job.fail(&error)),
        }
    }

    /// Makes one call, and records the leader's state before any of its responses is delivered.
    async fn read(&self, jobs: &[ReadJob]) -> Outcome<Vec<Outcome<Response>>> {
        let reads = || jobs.iter().flat_map(ReadJob::reads);
        let deadline = jobs.iter().map(ReadJob::deadline).max().unwrap_or_else(Instant::now);
        let left = || deadline.saturating_duration_since(Instant::now());
        let Some(first) = reads().next().filter(|_| !left().is_zero()) else {
            return Err(Fault::Timeout { node: self.cluster.local.node() });
        };
        let batch = Vec::from_iter(reads().map(|read| read.request.encode()));
        self.cluster.telemetry.metrics.forwarded.add(batch.len() as u64);
        let call = call_within(left(), |context| self.client.read(context, batch, millis(left())));
        let Reads { outcomes, index, revision, oldest_revision, access_epoch, membership } =
            call.await.map_err(|error| self.failed(&error))??;
        self.adopt_access(first.auth.live(), access_epoch, left()).await?;
        let membership = membership.map(decode_membership).transpose();
        self.cluster.consensus.leader_state.record(
            Position { index: LogIndex(index), revision, oldest_revision },
            membership.map_err(|error| self.failed(&error))?,
        );
        Ok(outcomes)
    }

    /// Fetches the users and roles of `epoch` or later, unless this node has them.
    async fn adopt_access(&self, live: &LiveAccess, epoch: u64, timeout: Duration) -> Outcome<()> {
        if live.epoch() == epoch {
            return Ok(());
        }
        let _fetching = self.fetching.lock().await;
        if live.epoch() != epoch {
            let encoded = call_within(timeout, |context| self.client.access(context)).await;
            let encoded = encoded.map_err(|error| self.failed(&error))?;
            live.adopt(postcard::from_bytes(&encoded).map_err(|error| self.failed(&error))?);
        }
        Ok(())
    }

    fn failed(&self, error: &dyn std::error::Error) -> Fault {
        tracing::debug!(target: super::route::LOG_TARGET, peer = self.peer.get(), %error, "cannot forward reads");
        unreachable(self.cluster)
    }
}
