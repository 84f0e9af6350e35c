//! Polls the status of a node over one connection.
//!
//! `dev` uses it to monitor its nodes. The scenario and the tests use it to wait for a condition with a deadline,
//! instead of sleeping for a fixed time.

use std::{fmt, sync::Arc, time::Duration};

use kv_net::{Connector, TcpConnector};
use kv_types::NodeStatus;
use raft_rpc::{ConnectOptions, NativeClient, connect_client, context_for};
use tokio::task::JoinHandle;

/// The interval at which [`wait_until`] checks its condition. A status request costs a node about 50 µs.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The timeout of one request, so that a frozen node does not delay polling the others.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// A status client for one node. It connects lazily and reconnects after a failure.
pub struct Probe {
    address: String,
    connector: Arc<dyn Connector>,
    connection: Option<Connected>,
}

struct Connected {
    client: NativeClient,
    dispatch: JoinHandle<()>,
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.dispatch.abort();
    }
}

impl fmt::Debug for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let connected = self.connection.is_some();
        f.debug_struct("Probe")
            .field("address", &self.address)
            .field("connected", &connected)
            .finish_non_exhaustive()
    }
}

impl Probe {
    /// Creates a probe for the node with the client address `address`.
    #[must_use]
    pub fn new(address: impl Into<String>) -> Self {
        Self { address: address.into(), connector: Arc::new(TcpConnector), connection: None }
    }

    /// Uses `connector` instead of plain TCP.
    #[must_use]
    pub fn over(self, connector: Arc<dyn Connector>) -> Self {
        Self { connector, ..self }
    }

    /// Returns the address of the node.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Requests the status of the node.
    ///
    /// # Errors
    /// Returns a human-readable message if the connection fails or no response arrives within half a second.
    pub async fn status(&mut self) -> Result<NodeStatus, String> {
        if self.connection.as_ref().is_some_and(|connected| connected.dispatch.is_finished()) {
            self.connection = None;
        }
        let connected = match self.connection.take() {
            Some(connected) => connected,
            None => self.connect().await?,
        };
        let response = connected.client.status(context_for(REQUEST_TIMEOUT));
        match tokio::time::timeout(REQUEST_TIMEOUT, response).await {
            Ok(Ok(status)) => {
                self.connection = Some(connected);
                Ok(status)
            }
            Ok(Err(error)) => Err(format!("{}: {error}", self.address)),
            // Keep the connection: a frozen node responds on it once it resumes.
            Err(_elapsed) => {
                self.connection = Some(connected);
                Err(format!(
                    "{}: no answer within {} ms",
                    self.address,
                    REQUEST_TIMEOUT.as_millis()
                ))
            }
        }
    }

    async fn connect(&self) -> Result<Connected, String> {
        let options =
            ConnectOptions { connect_timeout: REQUEST_TIMEOUT, ..ConnectOptions::default() };
        let connection = connect_client(&*self.connector, &self.address, None, &options)
            .await
            .map_err(|error| error.to_string())?;
        let dispatch = connection.dispatch;
        let dispatch = tokio::spawn(async move {
            // The next request notices that the connection has closed.
            drop(dispatch.await);
        });
        Ok(Connected { client: connection.client, dispatch })
    }
}

/// Polls `condition` until it returns `Ok`, and returns that value. An `Err` describes what is still missing.
///
/// # Errors
/// Returns the last such description once `limit` has elapsed.
pub async fn wait_until<T>(
    limit: Duration,
    mut condition: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let deadline = tokio::time::Instant::now() + limit;
    let mut missing = String::from("the first check did not complete");
    let waiting = async {
        loop {
            match condition().await {
                Ok(found) => return found,
                Err(reason) => missing = reason,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout_at(deadline, waiting)
        .await
        .map_err(|_elapsed| format!("not within {} ms: {missing}", limit.as_millis()))
}
