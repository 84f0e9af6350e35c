//! Connections between a client and a node of any release. Both use only the service of protocol version 11, and the functions
//! here translate it for an older end. Not part of the stable API.

use std::future::Future;

use kv_net::{Connector, Io, RequestMemory};
use kv_types::{
    Fault, Growing, LoggedIn, Login, ManageRequest, ManageResponse, NodeDescription, NodeStatus,
    Outcome, Response, TYPED_VERSION, TimedRequest,
};
use tarpc::{client::RpcError, context::Context};

pub use crate::typed::{Native, NativeClient, NativeRequest, NativeResponse};
use crate::{
    ClusterId, ConnectError, ConnectOptions, Connection, FrameError, Hello, KvClient, KvRequest,
    KvResponse, client_transport,
    codec::client_port_transport,
    legacy::Adapter,
    serve,
    transport::{config, connect_unpaced},
};

/// An accepted connection.
#[expect(missing_debug_implementations, reason = "it only groups arguments")]
pub struct Accepted<'a> {
    /// The stream, after the handshake.
    pub io: Io,
    /// The negotiated protocol version.
    pub version: u16,
    /// The largest frame, in both directions.
    pub max_frame_bytes: usize,
    /// The budget of large requests.
    pub memory: &'a RequestMemory,
}

/// Serves a client like [`serve()`]. A batch beyond `in_flight_max` fails with the error that `reject` returns for it.
///
/// # Errors
/// Returns the error that broke the connection.
pub async fn serve_client(
    Accepted { io, version, max_frame_bytes, memory }: Accepted<'_>,
    service: impl Native + Clone,
    in_flight_max: usize,
    reject: impl Fn(&[TimedRequest]) -> Fault,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError> {
    if version < TYPED_VERSION {
        let reject = |request: &_| {
            let KvRequest::Execute { batch } = request else { return None };
            Some(KvResponse::Execute(vec![Err(reject(batch).into()); batch.len()]))
        };
        let transport = client_port_transport(io, version, max_frame_bytes, memory);
        return serve(transport, crate::Kv::serve(Adapter(service)), in_flight_max, reject, stop)
            .await;
    }
    let reject = |request: &_| {
        let NativeRequest::Execute { batch } = request else { return None };
        Some(NativeResponse::Execute(vec![Err(reject(batch)); batch.len()]))
    };
    let transport = client_port_transport(io, version, max_frame_bytes, memory);
    serve(transport, service.serve(), in_flight_max, reject, stop).await
}

/// The client of a node of any release. Each method is the call of [`Native`] with that name.
#[derive(Clone, Debug)]
pub struct AnyNode(Client);

#[derive(Clone, Debug)]
enum Client {
    Typed(NativeClient),
    Released(KvClient),
}

/// Like [`connect_client`](crate::connect_client), with protocol version 11.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn connect_node(
    connector: &dyn Connector,
    address: &str,
    cluster: Option<ClusterId>,
    options: &ConnectOptions,
) -> Result<Connection<AnyNode>, ConnectError> {
    let (mut ours, limit) = (Hello::of_client(cluster), options.max_frame_bytes);
    ours.versions.highest = TYPED_VERSION;
    let (io, server, version) = connect_unpaced(connector, address, &ours, None, options).await?;
    let (client, dispatch) = if version < TYPED_VERSION {
        let new = KvClient::new(config(options), client_transport(io, version, limit));
        (Client::Released(new.client), Box::pin(new.dispatch) as _)
    } else {
        let new = NativeClient::new(config(options), client_transport(io, version, limit));
        (Client::Typed(new.client), Box::pin(new.dispatch) as _)
    };
    Ok(Connection { client: AnyNode(client), server, version, dispatch })
}

#[expect(missing_docs, reason = "`Native` documents the calls")]
impl AnyNode {
    pub async fn execute(
        &self,
        context: Context,
        batch: Vec<TimedRequest>,
    ) -> Result<Vec<Outcome<Response>>, RpcError> {
        match &self.0 {
            Client::Typed(client) => client.execute(context, batch).await,
            Client::Released(client) => {
                Ok(client.execute(context, batch).await?.into_iter().map(|it| Ok(it?)).collect())
            }
        }
    }

    pub async fn status(&self, context: Context) -> Result<NodeStatus, RpcError> {
        match &self.0 {
            Client::Typed(client) => client.status(context).await,
            Client::Released(client) => client.status(context).await,
        }
    }

    pub async fn ping(&self, context: Context) -> Result<(), RpcError> {
        match &self.0 {
            Client::Typed(client) => client.ping(context).await,
            Client::Released(client) => client.ping(context).await,
        }
    }

    pub async fn describe(&self, context: Context) -> Result<Growing<NodeDescription>, RpcError> {
        match &self.0 {
            Client::Typed(client) => client.describe(context).await,
            Client::Released(client) => client.describe(context).await,
        }
    }

    pub async fn login(
        &self,
        context: Context,
        login: Growing<Login>,
    ) -> Result<Outcome<Growing<LoggedIn>>, RpcError> {
        match &self.0 {
            Client::Typed(client) => client.login(context, login).await,
            Client::Released(client) => {
                Ok(client.login(context, login).await?.map_err(Fault::from))
            }
        }
    }

    /// Returns `None` if the node is too old for it.
    pub async fn manage(
        &self,
        context: Context,
        request: ManageRequest,
        timeout_ms: u32,
    ) -> Result<Option<Outcome<ManageResponse>>, RpcError> {
        match &self.0 {
            Client::Typed(client) => client.manage(context, request, timeout_ms).await.map(Some),
            Client::Released(_) => Ok(None),
        }
    }
}
