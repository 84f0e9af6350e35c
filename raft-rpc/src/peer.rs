//! [`Peer`]: the service for consensus messages.
//!
//! tarpc would generate these types, but its service would then see whether a call is a probe, which concerns only the transport.

use raft_core::Envelope;
use serde::{Deserialize, Serialize};
use tarpc::{
    RequestName, ServerError,
    client::{Channel, RpcError},
    context::Context,
    server::Serve,
};

use crate::Since;

/// The receiver of consensus messages (handshake purpose `Raft`).
pub trait Peer: Sized {
    /// Enqueues a batch. The response only acknowledges receipt; replies to the messages travel on the receiver's own
    /// connection. A batch that does not fit in the queue is dropped, since Raft retransmits.
    fn deliver(self, context: Context, batch: Vec<Envelope>) -> impl Future<Output = ()>;

    /// Returns the handler for [`serve`](crate::serve()).
    fn serve(self) -> ServePeer<Self> {
        ServePeer(self)
    }
}

/// A call of [`Peer`].
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// [`Peer::deliver`].
    Deliver {
        /// The messages.
        batch: Vec<Envelope>,
        /// Whether the response is needed at once, with all that are delayed.
        is_probe: bool,
    },
}

impl Since for PeerRequest {}

impl RequestName for PeerRequest {
    fn name(&self) -> &str {
        "Peer.deliver"
    }
}

/// The response to a [`PeerRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerResponse {
    /// The batch has arrived.
    Delivered,
}

/// The handler that passes requests to a [`Peer`].
#[derive(Clone, Debug)]
pub struct ServePeer<P>(P);

impl<P: Peer> Serve for ServePeer<P> {
    type Req = PeerRequest;
    type Resp = PeerResponse;

    async fn serve(
        self,
        context: Context,
        request: PeerRequest,
    ) -> Result<PeerResponse, ServerError> {
        let PeerRequest::Deliver { batch, .. } = request;
        self.0.deliver(context, batch).await;
        Ok(PeerResponse::Delivered)
    }
}

/// The client of a [`Peer`], for one connection. A [`Link`](crate::Link) also reconnects, and never waits.
#[derive(Clone, Debug)]
pub struct PeerClient(pub(crate) Channel<PeerRequest, PeerResponse>);

impl PeerClient {
    /// Sends a batch, and waits until it has arrived.
    ///
    /// # Errors
    /// The connection has broken, or the deadline has passed.
    pub async fn deliver(&self, context: Context, batch: Vec<Envelope>) -> Result<(), RpcError> {
        self.0.call(context, PeerRequest::Deliver { batch, is_probe: true }).await.map(drop)
    }
}
