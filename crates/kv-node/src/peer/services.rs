//! The server side of the peer protocol: Raft messages, and the requests that followers forward.
//!
//! `deliver` never blocks: a batch that does not fit in the queue is dropped, and Raft retransmits. A message is only
//! accepted over the connection of its sender.

use std::{
    iter,
    sync::Arc,
    time::{Duration, Instant},
};

use kv_replica::pipeline::Deferral;
use kv_state::{Withheld, jobs::Answer, limits::TRANSACTION_BYTES_MAX, response_size::total_bytes};
use kv_telemetry::Telemetry;
use kv_types::{AdminRequest, WireError};
use raft_core::{Envelope, NodeId};
use raft_rpc::{
    Forward, ForwardRequest, ForwardResponse, ForwardedCommand, Peer, PeerRequest, PeerResponse,
    wire_bytes,
};
use tarpc::context::Context;

use super::PeerPort;
use crate::{
    base::{
        account::{Account, Payer},
        inbox::{Class, Load},
        local::LocalNode,
        memory::overloaded,
    },
    cluster::forward::IN_FLIGHT_MAX,
    dispatch::dispatcher::{Dispatcher, Job},
    handle::{ConsensusHandle, pending::Batch, work::Work},
    monitor::{Monitor, inspection},
    peer::incarnations::ProcessConnection,
};

const LOG_TARGET: &str = "kv_server::server::peer_service";

/// The protocol version from which a follower builds a [`Withheld`] response itself. An older one retries the write.
const REBUILDS_SINCE: u16 = 10;
/// The size of the responses to a batch beyond which they are left to such a follower. It must read a frame before it can charge it.
const FORWARDED_BYTES_MAX: usize = 2 << 20;

/// The service that receives the messages of one peer.
#[derive(Clone)]
pub(crate) struct PeerService {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    telemetry: Arc<Telemetry>,
    from: NodeId,
    process: Option<ProcessConnection>,
}

impl PeerService {
    /// Creates the service for a connection from the peer `from`.
    pub(crate) fn new(port: &PeerPort, from: NodeId, process: Option<ProcessConnection>) -> Self {
        Self {
            local: Arc::clone(&port.local),
            consensus: Arc::clone(&port.consensus),
            telemetry: Arc::clone(&port.telemetry),
            from,
            process,
        }
    }
}

impl Peer for PeerService {
    async fn deliver(self, _: Context, mut batch: Vec<Envelope>) {
        if let Some(process) = &self.process {
            process.on_message();
        }
        let sent = batch.len();
        batch.retain(|message| message.from == self.from && message.to == self.local.id);
        if batch.len() < sent
            && self.telemetry.refusals.is_new(&self.from.to_string(), "wrong sender or receiver")
        {
            tracing::error!(target: LOG_TARGET, peer = self.from.get(),
                dropped = sent - batch.len(),
                "messages that name another sender or receiver are dropped"
            );
        }
        let load = Load { items: batch.len(), bytes: batch.iter().map(wire_bytes).sum() };
        if self.consensus.queue.offer(Class::Peer, load, Work::Messages(batch)).is_err() {
            self.telemetry.metrics.dropped_batches.add(1);
        }
    }
}

/// Returns the response to a batch beyond the connection's limit, which is never reached because `deliver` does not
/// wait.
pub(crate) const fn overloaded_peer(_request: &PeerRequest) -> Option<PeerResponse> {
    Some(PeerResponse::Deliver(()))
}

/// The service for requests that followers forward. They enter the pipeline at dispatch, because the follower
/// authorizes and records them. They are never forwarded again, and never wait for memory.
#[derive(Clone)]
pub(crate) struct ForwardService {
    local: Arc<LocalNode>,
    dispatcher: Arc<Dispatcher>,
    monitor: Arc<Monitor>,
    from: NodeId,
    pub(crate) account: Arc<Account>,
    /// The limit on the responses to a batch. The first one may exceed it.
    bytes_max: usize,
}

impl ForwardService {
    /// Creates the service for a connection from the peer `from`, with protocol `version`.
    pub(crate) fn new(port: &PeerPort, from: NodeId, version: u16) -> Self {
        let account = Account::new(Arc::clone(&port.memory));
        let bytes_max =
            if version >= REBUILDS_SINCE { FORWARDED_BYTES_MAX } else { TRANSACTION_BYTES_MAX };
        Self {
            local: Arc::clone(&port.local),
            dispatcher: Arc::clone(&port.dispatcher),
            monitor: Arc::clone(&port.monitor),
            from,
            account,
            bytes_max,
        }
    }

    async fn dispatch(
        &self,
        jobs: impl ExactSizeIterator<Item = Job>,
        timeout_ms: u32,
        is_deferred: bool,
    ) -> Vec<Answer> {
        let (id, deadline) =
            (self.local.id, Instant::now() + Duration::from_millis(timeout_ms.into()));
        let account = Arc::clone(&self.account);
        let payer = Payer { account, percent: 100, shares_frame: true, prepaid: 0 };
        let batch = Batch::charged(id.get(), iter::repeat_n(payer, jobs.len()));
        let batch = self.dispatcher.dispatch_to(batch, jobs, deadline, Some(id));
        // With a lower limit, deferred calls could cause others to be rejected.
        if is_deferred && self.local.limits.requests_per_connection >= IN_FLIGHT_MAX {
            let uptime = || Duration::from_micros(self.local.clock.now().0);
            batch.wait_quietly(deadline, || Instant::now() + Deferral::until_tick(uptime())).await;
        }
        let (results, mut total) = (batch.wait_until(deadline).await, 0);
        let responses = results.into_iter().zip(batch.take_bills()).map(|(result, bill)| {
            let response = result.unwrap_or_else(|| self.unknown())?;
            let bytes = total_bytes(&response);
            if total > 0
                && total + bytes > self.bytes_max
                && let Some(withheld) = Withheld::of(&response)
            {
                return Err(withheld.into_error(id.get()));
            }
            total += bytes;
            self.account.hold_until_flushed(bill.charge);
            Ok(response)
        });
        responses.collect()
    }

    fn unknown(&self) -> Answer {
        let reason = "no answer within the deadline".to_owned();
        Err(WireError::OutcomeUnknown { node: self.local.node(), reason })
    }
}

impl Forward for ForwardService {
    async fn forward(self, _: Context, batch: Vec<ForwardedCommand>) -> Vec<Answer> {
        let timeout_ms = batch.iter().map(|write| write.timeout_ms & !Deferral::FLAG).max();
        let is_deferred = batch.iter().all(|write| write.timeout_ms & Deferral::FLAG != 0);
        let job = |write: ForwardedCommand| Job::Write {
            command: write.command,
            return_previous: write.return_previous,
        };
        self.dispatch(batch.into_iter().map(job), timeout_ms.unwrap_or(0), is_deferred).await
    }

    async fn administer(self, _: Context, timeout_ms: u32, request: AdminRequest) -> Answer {
        if let Some(response) = inspection::serve_peer(&self.monitor, self.from, &request).await {
            return Ok(response);
        }
        let jobs = [Job::Admin(request)].into_iter();
        self.dispatch(jobs, timeout_ms, false).await.pop().unwrap_or_else(|| self.unknown())
    }
}

/// Returns the response to a forwarded call beyond the connection's limit.
#[expect(clippy::unnecessary_wraps, reason = "the request loop requires this signature")]
pub(crate) fn overloaded_forward(node: u64, request: &ForwardRequest) -> Option<ForwardResponse> {
    let error = overloaded(node);
    Some(match request {
        ForwardRequest::Forward { batch } => {
            ForwardResponse::Forward(batch.iter().map(|_write| Err(error.clone())).collect())
        }
        ForwardRequest::Administer { .. } => ForwardResponse::Administer(Err(error)),
    })
}
