//! Connections between nodes of any release. A node implements and calls only the services of protocol version 11, and the
//! functions here translate them for an older peer. Not part of the stable API.

use std::{future::Future, time::Duration};

use kv_net::{Connector, Io};
use kv_types::{AdminRequest, Fault, NodeQuery, NodeReply, Outcome, TYPED_VERSION, legacy};
use raft_core::NodeId;
use tarpc::{client::RpcError, context::Context};

use crate::{
    AnswerDelay, ConnectError, ConnectOptions, Connection, DELIVER_ANSWER_DELAY, ForwardClient,
    FrameError, Hello, Purpose, client_transport,
    codec::{paced_server_transport, pacing::Paced},
    context_for,
    legacy::{self as adapters, Adapter},
    serve,
    serve::{NoParking, serve_probed},
    serve_with_delay,
    transport::{config, connect_paced, until_old},
};
pub use crate::{
    codec::pacing::SendBacklog,
    link::packet_bytes,
    typed::{
        Leader, LeaderClient, LeaderRequest, LeaderResponse, Reads, Replication, ReplicationClient,
        ReplicationRequest, ReplicationResponse, Speed, Write,
    },
};

/// The limit on batches in flight from one peer. It is never reached, because delivery does not wait.
const DELIVERIES_MAX: usize = 1_024;

/// An accepted connection.
#[expect(missing_debug_implementations, reason = "it only groups arguments")]
pub struct Accepted<F> {
    /// The stream, after the handshake.
    pub io: Io,
    /// The negotiated protocol version.
    pub version: u16,
    /// The largest frame, in both directions.
    pub max_frame_bytes: usize,
    /// Called periodically while frames are late, although their data is arriving.
    pub on_congestion: F,
}

/// Serves a `Raft` connection like [`serve()`]. Before [`TYPED_VERSION`], the packets have yet to be
/// [interpreted](raft_core::Raft::interpret).
///
/// # Errors
/// Returns the error that broke the connection.
pub async fn serve_replication(
    Accepted { io, version, max_frame_bytes, on_congestion }: Accepted<impl Fn() + Send + 'static>,
    service: impl Replication + Clone,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError> {
    let io = Paced::listener(io, max_frame_bytes).on_congestion(on_congestion);
    // A link that sends no probes needs its responses before its window is full.
    let has_probes = version >= legacy::PROBES_SINCE;
    let count = if has_probes { DELIVERIES_MAX } else { DELIVER_ANSWER_DELAY.count };
    let delay = Some(AnswerDelay { count, ..DELIVER_ANSWER_DELAY });
    if version < TYPED_VERSION {
        let (transport, service) =
            (paced_server_transport(io, version, max_frame_bytes), Adapter(service));
        let service = crate::Peer::serve(service);
        return serve_with_delay(transport, service, DELIVERIES_MAX, |_| None, delay, stop).await;
    }
    let transport = paced_server_transport(io, version, max_frame_bytes);
    let is_probe = |_id, &ReplicationRequest::Deliver { is_probe, .. }: &_| is_probe;
    let service = (service.serve(), NoParking);
    serve_probed(transport, service, DELIVERIES_MAX, |_| None, delay, is_probe, stop).await
}

/// Serves a `Forward` connection like [`serve()`]. The requests beyond `in_flight_max` fail with `overloaded`.
///
/// # Errors
/// Returns the error that broke the connection.
pub async fn serve_leader(
    Accepted { io, version, max_frame_bytes, on_congestion }: Accepted<impl Fn() + Send + 'static>,
    service: impl Leader + Clone,
    in_flight_max: usize,
    overloaded: Fault,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError> {
    let io = Paced::listener(io, max_frame_bytes).on_congestion(on_congestion).with_pauses();
    if version < TYPED_VERSION {
        let transport = paced_server_transport(io, version, max_frame_bytes);
        let reject = |request: &_| Some(adapters::reject(request, overloaded.clone()));
        let service = crate::Forward::serve(Adapter(service));
        return serve(transport, service, in_flight_max, reject, stop).await;
    }
    let reject = |request: &_| {
        let fault = overloaded.clone();
        Some(match request {
            LeaderRequest::Write { batch, .. } => {
                LeaderResponse::Write(vec![Err(fault); batch.len()])
            }
            LeaderRequest::Administer { .. } => LeaderResponse::Administer(Err(fault)),
            LeaderRequest::Query { .. } => LeaderResponse::Query(Err(fault)),
            LeaderRequest::Read { .. } => LeaderResponse::Read(Err(fault)),
            LeaderRequest::Measure {} | LeaderRequest::Echo { .. } | LeaderRequest::Access {} => {
                return None;
            }
        })
    };
    let transport = paced_server_transport(io, version, max_frame_bytes);
    serve(transport, service.serve(), in_flight_max, reject, stop).await
}

/// The client of a leader of any release.
#[derive(Clone, Debug)]
pub struct AnyLeader(Client);

#[derive(Clone, Debug)]
enum Client {
    Typed(LeaderClient),
    Released(ForwardClient),
}

/// Connects to the peer port of node `expected` at `address` to forward requests. The backlog stays empty before protocol
/// version 10.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn connect_leader(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: NodeId,
    options: &ConnectOptions,
) -> Result<(Connection<AnyLeader>, SendBacklog), ConnectError> {
    let ours = Hello { purpose: Purpose::Forward, ..ours.clone() };
    let (backlog, limit) = (SendBacklog::default(), options.max_frame_bytes);
    let (io, server, version) =
        connect_paced(connector, address, &ours, Some(expected), options, Some(&backlog)).await?;
    let (client, dispatch) = if version < TYPED_VERSION {
        let new = ForwardClient::new(config(options), client_transport(io, version, limit));
        (Client::Released(new.client), until_old(new.dispatch))
    } else {
        let new = LeaderClient::new(config(options), client_transport(io, version, limit));
        (Client::Typed(new.client), until_old(new.dispatch))
    };
    Ok((Connection { client: AnyLeader(client), server, version, dispatch }, backlog))
}

impl AnyLeader {
    /// Returns the client for the calls that have no equivalent before protocol version 11.
    #[must_use]
    pub fn into_typed(self) -> Option<LeaderClient> {
        match self.0 {
            Client::Typed(client) => Some(client),
            Client::Released(_) => None,
        }
    }

    /// Calls [`Leader::write`]. An older leader must be told which commands `report_revision`: compactions and lease grants.
    ///
    /// # Errors
    /// The call has failed as a whole.
    pub async fn write(
        &self,
        context: Context,
        batch: Vec<Write>,
        timeout_ms: u32,
        reports_revision: fn(&[u8]) -> bool,
    ) -> Result<Vec<Outcome>, RpcError> {
        match &self.0 {
            Client::Typed(client) => client.write(context, batch, timeout_ms).await,
            Client::Released(client) => {
                let batch =
                    adapters::commands(batch, legacy::timeout(timeout_ms), reports_revision);
                let answers = client.forward(context, batch).await?;
                Ok(answers.into_iter().map(legacy::outcome).collect())
            }
        }
    }

    /// Calls [`Leader::administer`].
    ///
    /// # Errors
    /// The call has failed, rather than the request.
    pub async fn administer(
        &self,
        context: Context,
        request: AdminRequest,
        timeout_ms: u32,
    ) -> Result<Outcome, RpcError> {
        match &self.0 {
            Client::Typed(client) => client.administer(context, request, timeout_ms).await,
            Client::Released(client) => {
                client.administer(context, timeout_ms, request).await.map(legacy::outcome)
            }
        }
    }

    /// Calls [`Leader::query`]. Returns `None` if the node is too old for it.
    ///
    /// # Errors
    /// The call has failed, rather than the query.
    pub async fn query(
        &self,
        context: Context,
        query: NodeQuery,
    ) -> Result<Option<Outcome<NodeReply>>, RpcError> {
        match &self.0 {
            Client::Typed(client) => client.query(context, query).await.map(Some),
            Client::Released(_) => Ok(None),
        }
    }
}

/// Makes a call that fails after `timeout`.
///
/// tarpc measures a deadline on the real clock, so a simulation needs a timer of its own to be repeatable.
///
/// # Errors
/// The call has failed.
pub async fn call_within<T, F: Future<Output = Result<T, RpcError>>>(
    timeout: Duration,
    call: impl FnOnce(Context) -> F,
) -> Result<T, RpcError> {
    if kv_runtime::is_simulated() {
        let call = Box::pin(tokio::time::timeout(timeout, call(context_for(Duration::MAX))));
        return call.await.unwrap_or(Err(RpcError::DeadlineExceeded));
    }
    call(context_for(timeout)).await
}
