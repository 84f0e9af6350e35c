//! The released services, as adapters of those in `typed.rs`. [`kv_types::legacy`] has their conventions.

use kv_types::{
    AdminRequest, Fault, Growing, LoggedIn, Login, NEWEST_VERSION, NodeDescription, NodeStatus,
    Response, Since as _, TimedRequest, WireError, legacy,
};
use raft_core::{Envelope, peer::Packet};
use tarpc::context::Context;

use crate::{
    Forward, ForwardRequest, ForwardResponse, ForwardedCommand, Kv, Peer, PeerRequest,
    typed::{Leader, Native, Replication, Write},
};

type Answer = Result<Response, WireError>;

/// Serves a node or a client that lacks protocol version 11.
#[derive(Clone)]
pub(crate) struct Adapter<S>(pub(crate) S);

impl<S: Native> Kv for Adapter<S> {
    async fn execute(self, context: Context, batch: Vec<TimedRequest>) -> Vec<Answer> {
        self.0.execute(context, batch).await.into_iter().map(|it| Ok(it?)).collect()
    }

    async fn status(self, context: Context) -> NodeStatus {
        self.0.status(context).await
    }

    async fn ping(self, context: Context) {
        self.0.ping(context).await;
    }

    async fn describe(self, context: Context) -> Growing<NodeDescription> {
        self.0.describe(context).await
    }

    async fn login(
        self,
        context: Context,
        login: Growing<Login>,
    ) -> Result<Growing<LoggedIn>, WireError> {
        Ok(self.0.login(context, login).await?)
    }

    async fn metrics(self, context: Context, open_metrics: bool) -> Result<String, WireError> {
        Ok(self.0.metrics(context, open_metrics).await?)
    }
}

impl<S: Replication> Peer for Adapter<S> {
    async fn deliver(self, context: Context, batch: Vec<Envelope>) {
        // The request loop has already recognized a probe.
        self.0.deliver(context, batch.into_iter().map(Packet::from).collect(), false).await;
    }
}

impl<S: Leader> Forward for Adapter<S> {
    async fn forward(self, context: Context, batch: Vec<ForwardedCommand>) -> Vec<Answer> {
        let timeout_ms = batch.iter().map(|it| legacy::timeout(it.timeout_ms)).max().unwrap_or(0);
        let flags = Vec::from_iter(batch.iter().map(|it| it.return_previous));
        let write =
            |ForwardedCommand { command, return_previous, .. }| Write { command, return_previous };
        let batch = batch.into_iter().map(write).collect();
        let outcomes = self.0.write(context, batch, timeout_ms).await;
        outcomes.into_iter().zip(flags).map(|it| legacy::forwarded_answer(it.0, it.1)).collect()
    }

    async fn administer(self, context: Context, timeout_ms: u32, request: AdminRequest) -> Answer {
        legacy::answer(self.0.administer(context, request, timeout_ms).await)
    }
}

/// Returns whether protocol `version` can represent `packet`.
pub(crate) fn is_supported(packet: &Packet, version: u16) -> bool {
    version >= NEWEST_VERSION || Envelope::from(packet.clone()).msg.since() <= version
}

/// Returns the call that carries `batch`.
pub(crate) fn deliver(batch: Vec<Packet>) -> PeerRequest {
    PeerRequest::Deliver { batch: batch.into_iter().map(Envelope::from).collect() }
}

/// Converts the writes of a call.
pub(crate) fn commands(
    batch: Vec<Write>,
    timeout_ms: u32,
    reports_revision: fn(&[u8]) -> bool,
) -> Vec<ForwardedCommand> {
    let convert = |Write { command, return_previous }| ForwardedCommand {
        timeout_ms,
        return_previous: return_previous || reports_revision(&command),
        command,
    };
    batch.into_iter().map(convert).collect()
}

/// Returns the response that fails all of `request`.
pub(crate) fn reject(request: &ForwardRequest, fault: Fault) -> ForwardResponse {
    let answer = Err(fault.into());
    match request {
        ForwardRequest::Forward { batch } => ForwardResponse::Forward(vec![answer; batch.len()]),
        ForwardRequest::Administer { .. } => ForwardResponse::Administer(answer),
    }
}
