//! Short-lived connections for diagnostic requests.

use std::{sync::Arc, time::Duration};

use kv_net::Connector;
use kv_types::{AdminRequest, Response, Since as _, Success};
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, Connection, Hello, context_for, nodes::connect_leader};
use tokio::{sync::Semaphore, time::timeout};

const TIMEOUT_MS: u32 = 1_200;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
/// Any client can request a status, and must not use up the connections of a peer port that way.
const CONNECTIONS_MAX: usize = 2;

/// Short-lived diagnostic connections to one peer.
#[derive(Debug)]
pub(crate) struct Dialer {
    connector: Arc<dyn Connector>,
    permits: Semaphore,
}

impl Dialer {
    pub(crate) fn new(connector: Arc<dyn Connector>) -> Self {
        Self { connector, permits: Semaphore::new(CONNECTIONS_MAX) }
    }

    /// Sends one request to `peer`. Returns `None` if it completes the handshake, but is too old for the request.
    pub(crate) async fn call(
        &self,
        hello: &Hello,
        peer: NodeId,
        address: &str,
        request: AdminRequest,
    ) -> Result<Option<Response>, String> {
        let exchange = async {
            let Self { connector, permits } = self;
            let _permit = permits.acquire().await;
            let options = ConnectOptions::default();
            let (Connection { client, dispatch, version, .. }, _backlog) =
                connect_leader(&**connector, address, hello, peer, &options)
                    .await
                    .map_err(|error| error.to_string())?;
            if version < request.since() {
                return Ok(None);
            }
            tokio::select! {
                biased;
                response = client.administer(context_for(TIMEOUT), request, TIMEOUT_MS) => {
                    let response = response.map_err(|error| error.to_string())?;
                    response.and_then(Success::into_response).map(Some).map_err(|error| error.to_string())
                }
                _closed = dispatch => Err("the connection was closed".to_owned()),
            }
        };
        timeout(TIMEOUT, exchange)
            .await
            .unwrap_or_else(|_elapsed| Err("no answer in time".to_owned()))
    }
}
