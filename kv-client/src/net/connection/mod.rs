//! A connection to a node, owned by one task, which sends queued requests in batches and reconnects.
//!
//! ```text
//! callers ──job──► lane of renewals ─┐
//! callers ──job──► lane of releases ─┤   at most BATCHES_IN_FLIGHT per lane    ┌──► responses, each to its
//! callers ──job──► lane of writes ───┼──► batch ──► execute() ──► node ────────┘    own caller
//! callers ──job──► lane of reads ────┤
//! callers ──job──► lane of stale ────┤
//! callers ──job──► lane of watches ──┘   each alone
//! ```
//!
//! `retry` decides where a job goes and what its failure means. A batch is whatever is waiting in a lane: a single request,
//! without delay, at low load; otherwise, everything that arrived while earlier batches were in flight.
//!
//! Invariants
//! 1. A job is marked as sent before any of its bytes are, so "not sent" is reliable.
//! 2. A job is completed or dropped; a dropped job was [`Stage::Queued`](crate::net::job::Stage) (never sent) or
//!    [`Stage::Sent`](crate::net::job::Stage) (the connection or the node failed it; [`Link::failure`] says how).
//! 3. Reads, stale reads and writes never share a batch, as its response has to wait for the slowest request.
//! 4. Lanes are bounded. A full lane makes callers wait, within their deadlines.
//! 5. A request introduced by a later protocol version than that of the connection is never sent.
//! 6. So is a request with a secret if the connection is exposed (see `transport`), and no login is attempted.
//!
//! Retries, the choice of a node and sessions are handled elsewhere.

mod link;

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt};
use kv_types::TimedRequest;
use parking_lot::Mutex;
use raft_rpc::{ClusterId, ConnectOptions, Connection, NativeClient, connect_client};
use tarpc::client::RpcError;
use tokio::sync::mpsc;
use tokio::task::unconstrained;
use tokio::time::{Instant, MissedTickBehavior, sleep_until};

pub(crate) use self::link::Link;
use crate::net::backoff;
use crate::net::{
    batch::{BATCH_REQUESTS_MAX, READ_RESPONSE_BYTES, batch_length, response_bytes},
    call::{Call, Done, perform},
    credentials::{Credentials, Refused},
    endpoints::Directory,
    incompatible::Incompatible,
    job::{ControlJob, Job, LANES, Lane, WireResult},
    transport::{Transport, has_secret},
};

/// The maximum number of batches in flight per lane: enough to keep both the network and the node busy. With more, the
/// batches would only become smaller.
const BATCHES_IN_FLIGHT: usize = 4;
/// The maximum number of concurrent watches. A dropped watch waits at the node until its poll ends, so without this limit, one
/// client could use up the node's memory for watches.
const WATCHES_IN_FLIGHT: usize = 1 << 14;
/// The maximum number of concurrent calls: those of all lanes, and a few for the status of the node. With fewer, watches could
/// block everything else.
const CALLS_IN_FLIGHT: usize = WATCHES_IN_FLIGHT + LANES.len() * BATCHES_IN_FLIGHT + 8;
/// The maximum number of watches taken from their lane at once. They are sent one by one, and each shifts the rest.
const WATCHES_TAKEN: usize = 32;
/// A call is abandoned this long after the last deadline in its batch, so that the node can report a timeout first.
const CALL_GRACE: Duration = Duration::from_secs(1);
/// How often to check whether the node is silent. Silence is measured in checks, not in time, so that a process that was
/// suspended does not blame the node.
const SILENCE_CHECK: Duration = Duration::from_millis(250);
/// After this many silent checks during a call, the node is pinged.
const SILENT_BEFORE_PING: u32 = 2;
/// After this many silent checks, in spite of the ping, the connection is closed: the node hangs or is unreachable.
const SILENT_MAX: u32 = 6;
/// How long to wait before retrying an incompatible node.
const INCOMPATIBLE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The same after a refusal of TLS, which a new file can end at any time.
const TLS_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The state that the task publishes.
#[derive(Debug, Default)]
struct LinkShared {
    state: AtomicU8,
    /// The node that completed the last handshake, 0 for none yet.
    node: AtomicU64,
    /// The release of that node.
    release: Mutex<String>,
    /// The protocol version of the connection, 0 if there is none.
    version: AtomicU16,
    /// True while the transport connects, and during the handshake.
    is_dialling: AtomicBool,
    /// True if the last connection was unfit for secrets.
    is_exposed: AtomicBool,
    failure: Mutex<Option<String>>,
    /// Set if the last attempt to connect has found a node that a takeover has superseded.
    superseded_at: Mutex<Option<kv_types::takeover::HistoryEnd>>,
    /// The reason for the state [`INCOMPATIBLE`].
    incompatible: Mutex<Option<Incompatible>>,
    /// The number of batches completed, over all connections of this link.
    batches_completed: AtomicU64,
}

const IDLE: u8 = 0;
const CONNECTED: u8 = 1;
const BROKEN: u8 = 2;
/// The node responds, but is incompatible.
const INCOMPATIBLE: u8 = 3;

/// The owner of one connection.
struct Task {
    address: String,
    transport: Transport,
    /// The cluster of the first node that responded; sessions must not be used in another one.
    cluster: Arc<OnceLock<ClusterId>>,
    directory: Weak<Directory>,
    credentials: Option<Credentials>,
    queues: [mpsc::Receiver<Job>; LANES.len()],
    /// Taken from a queue, not yet in a batch: at most [`BATCH_REQUESTS_MAX`] per lane.
    held: [Vec<Job>; LANES.len()],
    last_batch: [usize; LANES.len()],
    /// The current maximum number of reads in a batch.
    read_batch_max: usize,
    control: mpsc::Receiver<ControlJob>,
    held_control: Option<ControlJob>,
    shared: Arc<LinkShared>,
}

impl Task {
    async fn run(&mut self) {
        // A runtime that has shut down took the connection with it.
        self.shared.version.store(0, Ordering::Release);
        self.shared.state.store(IDLE, Ordering::Release);
        let mut backoff = backoff::for_connections();
        let options = ConnectOptions {
            in_flight_max: CALLS_IN_FLIGHT,
            waiting_max: CALLS_IN_FLIGHT,
            ..ConnectOptions::default()
        };
        loop {
            self.wait_for_work().await;
            let expected = self.cluster.get().copied();
            let dialer = self.transport.dialer();
            self.shared.is_dialling.store(true, Ordering::Release);
            let connected =
                connect_client(&*dialer.connector, &self.address, expected, &options).await;
            self.shared.is_dialling.store(false, Ordering::Release);
            let refusal = connected.as_ref().err().and_then(raft_rpc::ConnectError::refusal);
            *self.shared.superseded_at.lock() =
                if let Some(raft_rpc::Refusal::Superseded(end)) = refusal {
                    Some(end)
                } else {
                    None
                };
            match connected {
                Ok(mut connection) => {
                    if let Some(theirs) = connection.server.cluster {
                        let ours = *self.cluster.get_or_init(|| theirs);
                        if ours != theirs {
                            self.avoid_node(Incompatible::Cluster { theirs, ours }).await;
                            continue;
                        }
                    }
                    if self
                        .directory
                        .upgrade()
                        .is_some_and(|it| it.record_handshake(&connection.server))
                    {
                        // Requests that refer to the old cluster must not reach this one.
                        self.drop_waiting();
                    }
                    self.shared.is_exposed.store(dialer.is_exposed(), Ordering::Release);
                    let credentials = self
                        .credentials
                        .as_ref()
                        .filter(|it| it.apply_to(connection.server.cluster));
                    if credentials.is_some() && dialer.is_exposed() {
                        self.avoid_node(Incompatible::Plaintext).await;
                        continue;
                    }
                    if let Some(credentials) = credentials
                        && let Err(refused) = credentials.log_in(&mut connection).await
                    {
                        match refused {
                            Refused::ByNode(error) => {
                                self.avoid_node(Incompatible::Login(error)).await;
                            }
                            Refused::Transient(failure) => {
                                self.fail(BROKEN, failure);
                                self.pause(backoff.next_delay()).await;
                            }
                        }
                        continue;
                    }
                    let node = connection.server.node.map_or(0, |node| node.get());
                    self.shared.node.store(node, Ordering::Release);
                    self.shared.release.lock().clone_from(&connection.server.release);
                    self.shared.version.store(connection.version, Ordering::Release);
                    self.shared.state.store(CONNECTED, Ordering::Release);
                    tracing::debug!(target: "kv_client::connection", address = %self.address, node, "connected");
                    if self.serve(connection).await {
                        backoff.reset();
                    } else {
                        // Do not reconnect in a tight loop to a node that accepts connections and then closes them.
                        self.pause(backoff.next_delay()).await;
                    }
                }
                Err(error) => {
                    if let Some(incompatible) =
                        Incompatible::of(&error, self.cluster.get().copied())
                    {
                        self.avoid_node(incompatible).await;
                    } else {
                        self.fail(BROKEN, error.to_string());
                        self.pause(backoff.next_delay()).await;
                    }
                }
            }
        }
    }

    /// Avoids an incompatible node for a while.
    async fn avoid_node(&mut self, incompatible: Incompatible) {
        let failure = incompatible.failure(&self.address);
        let is_tls = matches!(incompatible, Incompatible::Tls(_));
        *self.shared.incompatible.lock() = Some(incompatible);
        self.fail(INCOMPATIBLE, failure);
        self.pause(if is_tls { TLS_RETRY_DELAY } else { INCOMPATIBLE_RETRY_DELAY }).await;
    }

    /// Waits until a job is held.
    async fn wait_for_work(&mut self) {
        if self.held_control.is_none() && self.held.iter().all(Vec::is_empty) {
            self.receive([true; LANES.len()]).await;
        }
    }

    /// Takes a control job, or jobs from the first of the `wanted` lanes that has any. Returns that lane and their number.
    fn receive(
        &mut self,
        wanted: [bool; LANES.len()],
    ) -> impl Future<Output = Option<(Lane, usize)>> {
        poll_fn(move |cx| {
            for lane in LANES.into_iter().filter(|lane| wanted[lane.number()]) {
                let most = match lane {
                    Lane::Renewal => 1,
                    Lane::Watch => WATCHES_TAKEN,
                    Lane::Release | Lane::Write | Lane::Read | Lane::Stale => {
                        BATCH_REQUESTS_MAX.get()
                    }
                };
                let (queue, held) =
                    (&mut self.queues[lane.number()], &mut self.held[lane.number()]);
                if let Poll::Ready(count @ 1..) = queue.poll_recv_many(cx, held, most) {
                    return Poll::Ready(Some((lane, count)));
                }
            }
            // Once the channels are closed, the task is about to be aborted.
            let Poll::Ready(Some(job)) = self.control.poll_recv(cx) else { return Poll::Pending };
            self.held_control = Some(job);
            Poll::Ready(None)
        })
    }

    /// Records why there is no connection, and drops all jobs that wait for one.
    fn fail(&mut self, state: u8, failure: String) {
        tracing::debug!(target: "kv_client::connection", address = %self.address, failure, "no connection");
        *self.shared.failure.lock() = Some(failure);
        self.shared.state.store(state, Ordering::Release);
        self.drop_waiting();
    }

    fn drop_waiting(&mut self) {
        for lane in LANES {
            self.held[lane.number()].clear();
            while let Ok(job) = self.queues[lane.number()].try_recv() {
                drop(job);
            }
        }
        self.held_control = None;
        while let Ok(job) = self.control.try_recv() {
            drop(job);
        }
    }

    /// Waits for the backoff. Jobs that arrive in the meantime fail at once, so that their callers can try another node.
    async fn pause(&mut self, delay: Duration) {
        let until = Instant::now() + delay;
        loop {
            self.drop_waiting();
            kv_runtime::select! {
                biased;
                () = sleep_until(until) => break,
                _taken = self.wait_for_work() => {}
            }
        }
        // The next job triggers another attempt.
        self.shared.state.store(IDLE, Ordering::Release);
    }

    /// Serves an established connection until it fails. Returns whether it has delivered any response.
    async fn serve(&mut self, connection: Connection<NativeClient>) -> bool {
        let Connection { client, server: _, version, mut dispatch } = connection;
        let mut calls = FuturesUnordered::new();
        let mut in_flight = [0_usize; LANES.len()];
        let mut responded = false;
        let mut pinging = false;
        let mut silent = 0;
        let mut silence = tokio::time::interval(SILENCE_CHECK);
        silence.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let failure = loop {
            if calls.is_empty() {
                silent = 0;
            }
            if let Some(job) = self.held_control.take() {
                let call = match job {
                    ControlJob::Status { reply } => Call::Status { reply },
                    ControlJob::Manage(job) if version < job.request.first_version() => {
                        drop(job.reply.send(None));
                        continue;
                    }
                    ControlJob::Manage(job) => Call::Manage(job),
                };
                calls.push(perform(client.clone(), call));
            }
            for lane in LANES {
                while in_flight[lane.number()] < in_flight_max(lane) {
                    let Some(call) = self.next_batch(lane) else { break };
                    in_flight[lane.number()] += 1;
                    calls.push(perform(client.clone(), call));
                }
            }
            // Only take jobs that can be sent at once, so that the limit of the queue holds.
            let take = LANES.map(|lane| {
                let (number, most) = (lane.number(), in_flight_max(lane));
                self.held[number].is_empty() && in_flight[number] < most
            });
            let received = kv_runtime::select! {
                biased;
                Some(done) = calls.next(), if !calls.is_empty() => {
                    // Calls to a frozen node complete too, by timing out.
                    if done.has_response() {
                        silent = 0;
                    }
                    match self.finish(done, &mut in_flight, &mut pinging) {
                        Ok(()) => { responded = true; None }
                        Err(failure) => break failure,
                    }
                }
                ended = &mut dispatch => break match ended {
                    Ok(()) => "the node closed the connection".to_owned(),
                    Err(error) => causes(&error),
                },
                received = self.receive(take) => received,
                _ = silence.tick(), if !calls.is_empty() => {
                    silent += 1;
                    if silent >= SILENT_MAX {
                        break format!("no sign of life for {:?}", SILENCE_CHECK * silent);
                    }
                    if silent >= SILENT_BEFORE_PING && !pinging {
                        pinging = true;
                        calls.push(perform(client.clone(), Call::Ping));
                    }
                    None
                }
            };
            if let Some((lane, count)) = received {
                self.coalesce(lane, count).await;
            }
        };
        *self.shared.failure.lock() = Some(failure.clone());
        // The last responses may have arrived just before the close, and callers must not treat them as lost.
        let mut incomplete = Vec::new();
        while let Some(Some(done)) = unconstrained(calls.next()).now_or_never() {
            if done.has_response() {
                responded |= self.finish(done, &mut in_flight, &mut pinging).is_ok();
            } else {
                incomplete.push(done);
            }
        }
        self.shared.version.store(0, Ordering::Release);
        self.shared.state.store(if responded { IDLE } else { BROKEN }, Ordering::Release);
        tracing::info!(target: "kv_client::connection", address = %self.address, failure, "connection lost");
        // These own the reply channels, so dropping them notifies their callers.
        drop((incomplete, calls));
        responded
    }

    /// Yields if there are fewer jobs than in the last batch: its callers may be about to send their next requests from this
    /// thread. That makes one batch instead of two, and costs a single caller nothing.
    async fn coalesce(&mut self, lane: Lane, count: usize) {
        if lane == Lane::Watch {
            return;
        }
        let lane = lane.number();
        if count < self.last_batch[lane] {
            tokio::task::yield_now().await;
            while self.held[lane].len() < BATCH_REQUESTS_MAX.get() {
                let Ok(job) = self.queues[lane].try_recv() else { break };
                self.held[lane].push(job);
            }
        }
        self.last_batch[lane] = self.held[lane].len();
    }

    /// Takes the next batch from the waiting jobs of a lane. Drops jobs that are cancelled, or whose secret the
    /// connection would expose.
    fn next_batch(&mut self, lane: Lane) -> Option<Call> {
        let longest = match lane {
            Lane::Write | Lane::Release => BATCH_REQUESTS_MAX.get(),
            Lane::Read | Lane::Stale => self.read_batch_max,
            Lane::Watch | Lane::Renewal => 1,
        };
        let held = &mut self.held[lane.number()];
        let now = Instant::now();
        let is_exposed = self.shared.is_exposed.load(Ordering::Acquire);
        while !held.is_empty() {
            let length = batch_length(held, longest);
            let mut requests = Vec::with_capacity(length);
            let mut replies = Vec::with_capacity(length);
            let (mut timeout, mut is_resumed) = (Duration::ZERO, false);
            for job in held.drain(..length) {
                let is_withheld = is_exposed && has_secret(&job.request);
                if job.reply.is_closed() || is_withheld || !job.ticket.take() {
                    continue;
                }
                let left = job.deadline.saturating_duration_since(now);
                let left = job.attempt.map_or(left, |attempt| attempt.min(left));
                timeout = timeout.max(left);
                let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
                requests.push((TimedRequest { timeout_ms, request: job.request }, job.ttls));
                is_resumed |= job.is_resumed;
                replies.push(job.reply);
            }
            if !requests.is_empty() {
                return Some(Call::Batch {
                    lane,
                    timeout: timeout + CALL_GRACE,
                    requests,
                    is_resumed,
                    replies,
                });
            }
        }
        None
    }

    /// Adapts the size of read batches to the size of the responses: it shrinks at once, and grows gradually.
    fn learn_sizes(&mut self, responses: &[WireResult]) {
        let bytes: usize = responses.iter().map(response_bytes).sum();
        let mean = bytes / responses.len().max(1);
        let fitting = (READ_RESPONSE_BYTES / mean.max(1)).clamp(1, BATCH_REQUESTS_MAX.get());
        self.read_batch_max = fitting.min(self.read_batch_max * 2);
    }

    /// Passes the results of a call on to its callers.
    ///
    /// # Errors
    /// The reason why the connection cannot be used any longer.
    fn finish(
        &mut self,
        done: Done,
        in_flight: &mut [usize; LANES.len()],
        pinging: &mut bool,
    ) -> Result<(), String> {
        let error = match done {
            Done::Batch { lane, replies, result } => {
                in_flight[lane.number()] -= 1;
                match result {
                    Ok(responses) if responses.len() == replies.len() => {
                        self.shared.batches_completed.fetch_add(1, Ordering::Relaxed);
                        if matches!(lane, Lane::Read | Lane::Stale) {
                            self.learn_sizes(&responses);
                        }
                        for (reply, response) in replies.into_iter().zip(responses) {
                            // The caller may have been dropped.
                            drop(reply.send(response));
                        }
                        return Ok(());
                    }
                    Ok(responses) => {
                        let (got, sent) = (responses.len(), replies.len());
                        return Err(format!("the node gave {got} answers to {sent} requests"));
                    }
                    Err(error) => {
                        // Set this before the callers wake up and read it.
                        *self.shared.failure.lock() = Some(causes(&error));
                        drop(replies);
                        error
                    }
                }
            }
            Done::Abandoned(lane) => {
                in_flight[lane.number()] -= 1;
                return Ok(());
            }
            Done::Status { reply, result: Ok(info) } => {
                if let Some(directory) = self.directory.upgrade() {
                    directory.learn(&info.status);
                }
                if let Some(reply) = reply {
                    drop(reply.send(*info));
                }
                return Ok(());
            }
            Done::Manage { reply, result: Ok(outcome) } => {
                drop(reply.send(Some(outcome)));
                return Ok(());
            }
            Done::Manage { reply, result: Err(error) } => {
                *self.shared.failure.lock() = Some(causes(&error));
                drop(reply);
                error
            }
            Done::Ping(Ok(())) => {
                *pinging = false;
                return Ok(());
            }
            Done::Status { reply, result: Err(error) } => {
                *self.shared.failure.lock() = Some(causes(&error));
                drop(reply);
                error
            }
            Done::Ping(Err(error)) => {
                *pinging = false;
                error
            }
        };
        match error {
            // Only this call failed; the connection is still good.
            RpcError::Server(_) | RpcError::DeadlineExceeded | RpcError::Send(_) => Ok(()),
            RpcError::Shutdown | RpcError::Channel(_) => Err(causes(&error)),
        }
    }
}

/// Returns the maximum number of batches in flight for a lane.
const fn in_flight_max(lane: Lane) -> usize {
    match lane {
        Lane::Write | Lane::Read | Lane::Stale | Lane::Renewal | Lane::Release => BATCHES_IN_FLIGHT,
        Lane::Watch => WATCHES_IN_FLIGHT,
    }
}

/// Formats an error with its causes, since the outer layers of an RPC error are uninformative.
fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}
