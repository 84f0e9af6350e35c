//! The server side of the peer protocol: Raft messages, and the requests that followers forward.
//!
//! `deliver` never blocks: a batch that does not fit in the queue is dropped, and Raft retransmits. A message is only
//! accepted over the connection of its sender.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kv_replica::Answer;
use kv_state::response_size::fit_frame;
use raft_core::{Envelope, NodeId};
use raft_rpc::{
    AdminRequest, Forward, ForwardRequest, ForwardResponse, ForwardedCommand, Peer, PeerRequest,
    PeerResponse, WireError, wire_bytes,
};
use tarpc::context::Context;

use crate::{
    base::{
        inbox::{Class, Load},
        memory::overloaded,
    },
    dispatch::dispatcher::Job,
    handle::work::Work,
    monitor::{Monitor, inspection},
    peer::incarnations::ProcessConnection,
};

const LOG_TARGET: &str = "kv_server::server::peer_service";

/// The service that receives the messages of one peer.
#[derive(Clone)]
pub(crate) struct PeerService {
    monitor: Arc<Monitor>,
    from: NodeId,
    process: Option<ProcessConnection>,
}

impl PeerService {
    /// Creates the service for a connection from the peer `from`.
    pub(crate) const fn new(
        monitor: Arc<Monitor>,
        from: NodeId,
        process: Option<ProcessConnection>,
    ) -> Self {
        Self { monitor, from, process }
    }
}

impl Peer for PeerService {
    async fn deliver(self, _: Context, mut batch: Vec<Envelope>) {
        if let Some(process) = &self.process {
            process.on_message();
        }
        let sent = batch.len();
        batch.retain(|message| message.from == self.from && message.to == self.monitor.local.id);
        if batch.len() < sent
            && self
                .monitor
                .telemetry
                .refusals
                .is_new(&self.from.to_string(), "wrong sender or receiver")
        {
            tracing::error!(target: LOG_TARGET, peer = self.from.get(),
                dropped = sent - batch.len(),
                "messages that name another sender or receiver are dropped"
            );
        }
        let load = Load { items: batch.len(), bytes: batch.iter().map(wire_bytes).sum() };
        if self.monitor.consensus.queue.offer(Class::Peer, load, Work::Messages(batch)).is_err() {
            self.monitor.telemetry.metrics.dropped_batches.add(1);
        }
    }
}

/// Returns the response to a batch beyond the connection's limit, which is never reached because `deliver` does not
/// wait.
pub(crate) const fn overloaded_peer(_request: &PeerRequest) -> Option<PeerResponse> {
    Some(PeerResponse::Deliver(()))
}

/// The service for requests that followers forward. They enter the pipeline at dispatch, because the follower
/// authorizes and records them. They are never forwarded again.
#[derive(Clone)]
pub(crate) struct ForwardService {
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) from: NodeId,
}

impl ForwardService {
    async fn dispatch(
        &self,
        jobs: impl ExactSizeIterator<Item = Job>,
        timeout_ms: u32,
    ) -> Vec<Answer> {
        let (id, deadline) =
            (self.monitor.local.id, Instant::now() + Duration::from_millis(timeout_ms.into()));
        let results =
            self.monitor.dispatcher.dispatch(jobs, deadline, Some(id)).wait_until(deadline).await;
        results.into_iter().map(|result| result.unwrap_or_else(|| self.unknown())).collect()
    }

    fn unknown(&self) -> Answer {
        let reason = "no answer within the deadline".to_owned();
        Err(WireError::OutcomeUnknown { node: self.monitor.local.node(), reason })
    }
}

impl Forward for ForwardService {
    async fn forward(self, _: Context, batch: Vec<ForwardedCommand>) -> Vec<Answer> {
        let timeout_ms = batch.iter().map(|write| write.timeout_ms).max().unwrap_or(0);
        let job = |write: ForwardedCommand| Job::Write {
            command: write.command,
            return_previous: write.return_previous,
        };
        let mut responses = self.dispatch(batch.into_iter().map(job), timeout_ms).await;
        fit_frame(self.monitor.local.node(), &mut responses);
        responses
    }

    async fn administer(self, _: Context, timeout_ms: u32, request: AdminRequest) -> Answer {
        if let Some(response) = inspection::serve_peer(&self.monitor, self.from, &request).await {
            return Ok(response);
        }
        let response = self.dispatch([Job::Admin(request)].into_iter(), timeout_ms).await.pop();
        response.unwrap_or_else(|| self.unknown())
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
