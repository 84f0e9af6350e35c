//! Short-lived connections for diagnostic requests.

use std::{sync::Arc, time::Duration};

use kv_net::Connector;
use kv_types::{AdminRequest, NodeQuery, NodeReply, Outcome, Response, Since as _, Success};
use raft_core::NodeId;
use raft_rpc::{
    ConnectOptions, Connection, Hello,
    nodes::{AnyLeader, call_within, connect_leader},
};
use tarpc::client::RpcError;
use tokio::{sync::Semaphore, time::timeout};

const TIMEOUT_MS: u32 = 1_200;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
/// The reports are larger than a status, and a node whose disk hangs waits for parts of them.
const QUERY_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Any client can request a status, and must not use up the connections of a peer port that way.
const CONNECTIONS_MAX: usize = 2;

/// This node's handshake, and the id and the address of the peer.
type Target<'a> = (&'a Hello, NodeId, &'a str);

/// Short-lived diagnostic connections to one peer.
#[derive(Debug)]
pub(crate) struct Dialer {
    pub(crate) connector: Arc<dyn Connector>,
    permits: Semaphore,
}

impl Dialer {
    pub(crate) fn new(connector: Arc<dyn Connector>) -> Self {
        Self { connector, permits: Semaphore::new(CONNECTIONS_MAX) }
    }

    /// Sends one request to a peer. Returns `None` if it completes the handshake, but is too old for the request.
    pub(crate) async fn call(
        &self,
        target: Target<'_>,
        request: AdminRequest,
    ) -> Result<Option<Response>, String> {
        let call = |client: AnyLeader, version| async move {
            if version < request.since() {
                return Ok(None);
            }
            let outcome =
                call_within(TIMEOUT, |context| client.administer(context, request, TIMEOUT_MS))
                    .await?;
            Ok(Some(outcome.and_then(Success::into_response)))
        };
        self.exchange(target, TIMEOUT, call).await
    }

    /// Like [`call`](Self::call), for a query.
    pub(crate) async fn query(
        &self,
        target: Target<'_>,
        query: NodeQuery,
    ) -> Result<Option<NodeReply>, String> {
        let call = |client: AnyLeader, _version| async move {
            call_within(QUERY_TIMEOUT, |context| client.query(context, query)).await
        };
        self.exchange(target, QUERY_TIMEOUT, call).await
    }

    async fn exchange<T, F: Future<Output = Result<Option<Outcome<T>>, RpcError>>>(
        &self,
        (hello, peer, address): Target<'_>,
        limit: Duration,
        call: impl FnOnce(AnyLeader, u16) -> F,
    ) -> Result<Option<T>, String> {
        let exchange = async {
            let Self { connector, permits } = self;
            let _permit = permits.acquire().await;
            let options = ConnectOptions::default();
            let (Connection { client, dispatch, version, .. }, _backlog) =
                connect_leader(&**connector, address, hello, peer, &options)
                    .await
                    .map_err(|error| error.to_string())?;
            kv_runtime::select! {
                biased;
                response = call(client.clone(), version) => {
                    let response = response.map_err(|error| error.to_string())?;
                    response.transpose().map_err(|error| error.to_string())
                }
                _closed = dispatch => Err("the connection was closed".to_owned()),
            }
        };
        timeout(limit, exchange)
            .await
            .unwrap_or_else(|_elapsed| Err("no answer in time".to_owned()))
    }
}
