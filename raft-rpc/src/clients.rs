//! Connections between a client and a node of any release. Both use only the service of protocol version 11, and the functions
//! here translate it for an older end. Not part of the stable API.

use std::{
    collections::BTreeSet,
    future::Future,
    task::{self, Poll},
    time::Duration,
};

use kv_net::{Connector, Io, RequestMemory};
use kv_types::{
    Fault, Growing, LoggedIn, Login, ManageRequest, ManageResponse, NodeDescription, NodeStatus,
    Outcome, Request, Response, TTL_VERSION, TYPED_VERSION, TimedRequest, WatchRequest, ttl::Ttls,
};
use tarpc::{client::RpcError, context::Context};

pub use crate::typed::{Native, NativeClient, NativeRequest, NativeResponse};
use crate::{
    ClusterId, ConnectError, ConnectOptions, Connection, FrameError, HandshakeError, Hello,
    KvClient, KvRequest, KvResponse, client_transport,
    codec::client_port_transport,
    extension::Capabilities,
    handshake,
    legacy::Adapter,
    serve::{Parked, serve_probed},
    transport::{Established, config, connect_unpaced, until_old},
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

/// The watches of a connection that are alone in their batches. The implementation bounds their number.
pub trait Watches {
    /// Returns whether it takes a watch. Any other goes to the service, like an ordinary request.
    fn accepts(&self, _watch: &WatchRequest) -> bool {
        true
    }

    /// Adds the watch of request `id`. It `is_resumed` if a node has accepted it before.
    fn push(&mut self, id: u64, watch: WatchRequest, timeout: Duration, is_resumed: bool);

    /// Returns the response to the next batch, with the id of its request.
    fn poll_response(&mut self, cx: &mut task::Context<'_>) -> Poll<(u64, Vec<Outcome<Response>>)>;

    /// Returns whether all watches have their responses.
    fn is_empty(&self) -> bool;
}

/// The watches of a connection with the typed service, in which two calls can be one.
struct ParkedWatches<W> {
    watches: W,
    /// The ids of the calls of `resume_watch`.
    resumed: BTreeSet<u64>,
}

impl<W: Watches> Parked<NativeRequest, NativeResponse> for ParkedWatches<W> {
    fn park(&mut self, id: u64, request: NativeRequest) -> Option<NativeRequest> {
        if let NativeRequest::ResumeWatch { watch, .. } = &request
            && self.watches.accepts(watch)
            && let NativeRequest::ResumeWatch { watch, timeout_ms } = request
        {
            self.resumed.insert(id);
            self.watches.push(id, watch, Duration::from_millis(timeout_ms.into()), true);
            return None;
        }
        let NativeRequest::Execute { batch } = request else { return Some(request) };
        park_watch(&mut self.watches, id, batch).map(|batch| NativeRequest::Execute { batch })
    }

    fn poll_response(&mut self, cx: &mut task::Context<'_>) -> Poll<(u64, NativeResponse)> {
        self.watches.poll_response(cx).map(|(id, batch)| match self.resumed.remove(&id) {
            true => (id, NativeResponse::ResumeWatch(batch)),
            false => (id, NativeResponse::Execute(batch)),
        })
    }

    fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }
}

impl<W: Watches> Parked<KvRequest, KvResponse> for W {
    fn park(&mut self, id: u64, request: KvRequest) -> Option<KvRequest> {
        let KvRequest::Execute { batch } = request else { return Some(request) };
        park_watch(self, id, batch).map(|batch| KvRequest::Execute { batch })
    }

    fn poll_response(&mut self, cx: &mut task::Context<'_>) -> Poll<(u64, KvResponse)> {
        Watches::poll_response(self, cx).map(|(id, batch)| {
            (id, KvResponse::Execute(batch.into_iter().map(|it| Ok(it?)).collect()))
        })
    }

    fn is_empty(&self) -> bool {
        Watches::is_empty(self)
    }
}

/// Takes a batch that consists of one accepted watch, and returns any other.
fn park_watch(
    watches: &mut impl Watches,
    id: u64,
    mut batch: Vec<TimedRequest>,
) -> Option<Vec<TimedRequest>> {
    if let [TimedRequest { request: Request::Watch(watch), .. }] = &*batch
        && watches.accepts(watch)
        && let Some(TimedRequest { request: Request::Watch(watch), timeout_ms }) = batch.pop()
    {
        watches.push(id, watch, Duration::from_millis(timeout_ms.into()), false);
        return None;
    }
    Some(batch)
}

/// Accepts the handshake of a client, and announces the capabilities of [`serve_client`].
///
/// # Errors
/// Fails if the response cannot be sent.
pub async fn accept_client(io: &mut Io, ours: &Hello) -> Result<(), HandshakeError> {
    handshake::answer_with(io, ours, Capabilities { parks_watches: true }).await
}

/// Serves a client like [`serve()`](crate::serve()). A batch beyond `in_flight_max` fails with the error that `reject` returns for it.
///
/// # Errors
/// Returns the error that broke the connection.
pub async fn serve_client(
    Accepted { io, version, max_frame_bytes, memory }: Accepted<'_>,
    service: impl Native + Clone,
    watches: impl Watches,
    in_flight_max: usize,
    reject: impl Fn(&mut dyn Iterator<Item = &TimedRequest>) -> Fault,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError> {
    if version < TYPED_VERSION {
        let reject = |request: &_| {
            let KvRequest::Execute { batch } = request else { return None };
            Some(KvResponse::Execute(vec![Err(reject(&mut batch.iter()).into()); batch.len()]))
        };
        let transport = client_port_transport(io, version, max_frame_bytes, memory);
        let service = (crate::Kv::serve(Adapter(service)), watches);
        return serve_probed(transport, service, in_flight_max, reject, None, |_, _| false, stop)
            .await;
    }
    let reject = |request: &_| {
        if let NativeRequest::ExecuteWithTtls { batch } = request {
            let error = reject(&mut batch.iter().map(|(timed, _ttls)| timed));
            return Some(NativeResponse::ExecuteWithTtls(vec![Err(error); batch.len()]));
        }
        let NativeRequest::Execute { batch } = request else { return None };
        Some(NativeResponse::Execute(vec![Err(reject(&mut batch.iter())); batch.len()]))
    };
    let transport = client_port_transport(io, version, max_frame_bytes, memory);
    let service = (service.serve(), ParkedWatches { watches, resumed: BTreeSet::new() });
    serve_probed(transport, service, in_flight_max, reject, None, |_, _| false, stop).await
}

/// The client of a node of any release. Each method is the call of [`Native`] with that name.
#[derive(Clone, Debug)]
pub struct AnyNode {
    client: Client,
    capabilities: Capabilities,
    version: u16,
}

#[derive(Clone, Debug)]
enum Client {
    Typed(NativeClient),
    Released(KvClient),
}

/// Like [`connect_client`](crate::connect_client), with the current protocol version.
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
    ours.versions.highest = kv_types::CURRENT_VERSION;
    let Established { io, server, version, capabilities } =
        connect_unpaced(connector, address, &ours, None, options).await?;
    let (client, dispatch) = if version < TYPED_VERSION {
        let new = KvClient::new(config(options), client_transport(io, version, limit));
        (Client::Released(new.client), until_old(new.dispatch))
    } else {
        let new = NativeClient::new(config(options), client_transport(io, version, limit));
        (Client::Typed(new.client), until_old(new.dispatch))
    };
    Ok(Connection { client: AnyNode { client, capabilities, version }, server, version, dispatch })
}

#[expect(missing_docs, reason = "`Native` documents the calls")]
impl AnyNode {
    /// Returns whether watches are exempt from the node's limit on the requests of a connection.
    #[must_use]
    pub const fn parks_watches(&self) -> bool {
        self.capabilities.parks_watches
    }

    pub async fn execute(
        &self,
        context: Context,
        batch: Vec<TimedRequest>,
    ) -> Result<Vec<Outcome<Response>>, RpcError> {
        match &self.client {
            Client::Typed(client) => client.execute(context, batch).await,
            Client::Released(client) => {
                Ok(client.execute(context, batch).await?.into_iter().map(|it| Ok(it?)).collect())
            }
        }
    }

    /// A node that is too old for it gets no request.
    pub async fn execute_with_ttls(
        &self,
        context: Context,
        batch: Vec<(TimedRequest, Ttls)>,
    ) -> Result<Vec<Outcome<Response>>, RpcError> {
        match &self.client {
            Client::Typed(client) => client.execute_with_ttls(context, batch).await,
            Client::Released(_) => Err(RpcError::Send("the node is too old for TTLs".into())),
        }
    }

    /// A node that is too old for it gets a new watch.
    pub async fn resume_watch(
        &self,
        context: Context,
        watch: WatchRequest,
        timeout_ms: u32,
    ) -> Result<Vec<Outcome<Response>>, RpcError> {
        match &self.client {
            Client::Typed(client) if self.version >= TTL_VERSION => {
                client.resume_watch(context, watch, timeout_ms).await
            }
            Client::Typed(_) | Client::Released(_) => {
                let request = Request::Watch(watch);
                self.execute(context, vec![TimedRequest { timeout_ms, request }]).await
            }
        }
    }

    pub async fn status(&self, context: Context) -> Result<NodeStatus, RpcError> {
        match &self.client {
            Client::Typed(client) => client.status(context).await,
            Client::Released(client) => client.status(context).await,
        }
    }

    pub async fn ping(&self, context: Context) -> Result<(), RpcError> {
        match &self.client {
            Client::Typed(client) => client.ping(context).await,
            Client::Released(client) => client.ping(context).await,
        }
    }

    pub async fn describe(&self, context: Context) -> Result<Growing<NodeDescription>, RpcError> {
        match &self.client {
            Client::Typed(client) => client.describe(context).await,
            Client::Released(client) => client.describe(context).await,
        }
    }

    pub async fn login(
        &self,
        context: Context,
        login: Growing<Login>,
    ) -> Result<Outcome<Growing<LoggedIn>>, RpcError> {
        match &self.client {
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
        match &self.client {
            Client::Typed(client) if self.version >= request.first_version() => {
                client.manage(context, request, timeout_ms).await.map(Some)
            }
            Client::Typed(_) | Client::Released(_) => Ok(None),
        }
    }
}
