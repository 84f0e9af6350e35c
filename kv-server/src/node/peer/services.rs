//! The services between nodes, answering side: batches of messages into the inbox, and client writes that
//! followers hand to this node.
//!
//! `deliver` never waits: what does not fit the queue is dropped, and the protocol repeats what matters.
//! A message is only taken from the node it says it comes from.

use std::{
    sync::{Arc, atomic::Ordering},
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

use crate::node::{
    base::inbox::{Class, Load},
    dispatch::dispatcher::Router,
    handle::{
        pending::{Batch, overloaded},
        shared::{Shared, Work},
    },
    monitor::{inspection, status::StatusSource},
    peer::incarnations::ProcessConnection,
};

const LOG_TARGET: &str = "kv_server::server::peer_service";

/// Takes the messages of one peer.
#[derive(Clone)]
pub(crate) struct PeerService {
    shared: Arc<Shared>,
    from: NodeId,
    process: Option<ProcessConnection>,
}

impl PeerService {
    /// For a connection of `from`.
    pub(crate) const fn new(
        shared: Arc<Shared>,
        from: NodeId,
        process: Option<ProcessConnection>,
    ) -> Self {
        Self { shared, from, process }
    }
}

impl Peer for PeerService {
    async fn deliver(self, _: Context, mut batch: Vec<Envelope>) {
        if let Some(process) = &self.process {
            process.on_message();
        }
        let sent = batch.len();
        batch.retain(|message| message.from == self.from && message.to == self.shared.id);
        if batch.len() < sent
            && self.shared.refused.is_new(&self.from.to_string(), "wrong sender or receiver")
        {
            tracing::error!(target: LOG_TARGET, peer = self.from.get(),
                dropped = sent - batch.len(),
                "messages that name another sender or receiver are dropped"
            );
        }
        let load = Load { items: batch.len(), bytes: batch.iter().map(wire_bytes).sum() };
        if self.shared.inbox.offer(Class::Peer, load, Work::Messages(batch)).is_err() {
            self.shared.dropped_batches.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The answer to a batch beyond the limit of one connection; it cannot be reached, since `deliver` never waits.
pub(crate) const fn overloaded_peer(_request: &PeerRequest) -> Option<PeerResponse> {
    Some(PeerResponse::Deliver(()))
}

/// Proposes what followers hand over.
#[derive(Clone)]
pub(crate) struct ForwardService {
    router: Arc<Router>,
    status: Arc<StatusSource>,
    from: NodeId,
    node: u64,
}

impl ForwardService {
    /// Over the node's router.
    pub(crate) const fn new(
        router: Arc<Router>,
        status: Arc<StatusSource>,
        from: NodeId,
        node: u64,
    ) -> Self {
        Self { router, status, from, node }
    }
}

impl Forward for ForwardService {
    async fn forward(self, _: Context, batch: Vec<ForwardedCommand>) -> Vec<Answer> {
        let longest = batch.iter().map(|write| write.timeout_ms).max().unwrap_or(0);
        let deadline = Instant::now() + Duration::from_millis(longest.into());
        let commands =
            batch.into_iter().map(|write| (write.command, write.return_previous)).collect();
        let answers = self.router.propose_here(commands, deadline).wait_until(deadline).await;
        let node = self.node;
        let unknown = || {
            let reason = "no answer within the deadline".to_owned();
            Err(WireError::OutcomeUnknown { node, reason })
        };
        let mut answers: Vec<_> =
            answers.into_iter().map(|answer| answer.unwrap_or_else(unknown)).collect();
        fit_frame(node, &mut answers);
        answers
    }

    async fn administer(self, _: Context, timeout_ms: u32, request: AdminRequest) -> Answer {
        if let Some(response) =
            inspection::serve_peer(&self.router.shared, &self.status, self.from, &request).await
        {
            return Ok(response);
        }
        let deadline = Instant::now() + Duration::from_millis(timeout_ms.into());
        let batch = Batch::new(self.node, 1);
        self.router.administer(batch.slot(0), request, deadline, Some(self.router.id()));
        let answer = batch.wait_until(deadline).await.pop().flatten();
        answer.unwrap_or_else(|| {
            let reason = "no answer within the deadline".to_owned();
            Err(WireError::OutcomeUnknown { node: self.node, reason })
        })
    }
}

/// The answer to a hand-over beyond the limit of one connection.
#[expect(clippy::unnecessary_wraps, reason = "the shape the request loop asks for")]
pub(crate) fn overloaded_forward(node: u64, request: &ForwardRequest) -> Option<ForwardResponse> {
    let error = overloaded(node);
    Some(match request {
        ForwardRequest::Forward { batch } => {
            ForwardResponse::Forward(batch.iter().map(|_write| Err(error.clone())).collect())
        }
        ForwardRequest::Administer { .. } => ForwardResponse::Administer(Err(error)),
    })
}
