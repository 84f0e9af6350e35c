//! Short-lived connections for diagnostic requests.

use std::{sync::Arc, time::Duration};

use kv_net::Connector;
use kv_types::{AdminRequest, NodeQuery, NodeReply, Outcome, Response, Success};
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, Connection, Hello, LeaderClient, call_within, connect_leader};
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

    /// Sends one request to a peer.
    pub(crate) async fn call(
        &self,
        target: Target<'_>,
        request: AdminRequest,
    ) -> Result<Response, String> {
        let call = |client: LeaderClient| async move {
            let outcome =
                call_within(TIMEOUT, |context| client.administer(context, request, TIMEOUT_MS));
            Ok(outcome.await?.and_then(Success::into_response))
        };
        self.exchange(target, TIMEOUT, call).await
    }

    /// Like [`call`](Self::call), for a query.
    pub(crate) async fn query(
        &self,
        target: Target<'_>,
        query: NodeQuery,
    ) -> Result<NodeReply, String> {
        let call = |client: LeaderClient| async move {
            call_within(QUERY_TIMEOUT, |context| client.query(context, query)).await
        };
        self.exchange(target, QUERY_TIMEOUT, call).await
    }

    async fn exchange<T, F: Future<Output = Result<Outcome<T>, RpcError>>>(
        &self,
        (hello, peer, address): Target<'_>,
        limit: Duration,
        call: impl FnOnce(LeaderClient) -> F,
    ) -> Result<T, String> {
        let exchange = async {
            let Self { connector, permits } = self;
            let _permit = permits.acquire().await;
            let options = ConnectOptions::default();
            let (Connection { client, dispatch, .. }, _backlog) =
                connect_leader(&**connector, address, hello, peer, &options)
                    .await
                    .map_err(|error| error.to_string())?;
            kv_runtime::select! {
                biased;
                response = call(client.clone()) => {
                    let response = response.map_err(|error| error.to_string())?;
                    response.map_err(|error| error.to_string())
                }
                _closed = dispatch => Err("the connection was closed".to_owned()),
            }
        };
        timeout(limit, exchange)
            .await
            .unwrap_or_else(|_elapsed| Err("no answer in time".to_owned()))
    }
}
