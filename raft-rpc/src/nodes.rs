//! The server side of a peer's connections.

use std::time::Duration;

use kv_net::Io;
use kv_types::Fault;

use crate::{
    FrameError, Leader, LeaderRequest, LeaderResponse, Peer, PeerRequest,
    codec::{paced_server_transport, pacing::Paced},
    serve,
    serve::{NoParking, serve_probed},
};

/// The longest delay of the response to `deliver`, well within a link's timeout. Without it, every batch of messages would cost a
/// response packet and a wake-up, which is most of an idle node's work.
const DELIVER_DELAY: Duration = Duration::from_millis(400);
/// The limit on batches in flight from one peer. It is never reached, because delivery does not wait.
const DELIVERIES_MAX: usize = 1_024;

/// The accepted connection of a peer.
#[expect(missing_debug_implementations, reason = "it only groups arguments")]
pub struct AcceptedPeer<F> {
    /// The stream, after the handshake.
    pub io: Io,
    /// The largest frame, in both directions.
    pub max_frame_bytes: usize,
    /// Called periodically while frames are late, although their data is arriving.
    pub on_congestion: F,
}

/// Serves a `Raft` connection like [`serve()`]. Several responses share a packet, unless the link needs one at once.
///
/// # Errors
/// Returns the error that broke the connection.
pub async fn serve_peer(
    AcceptedPeer { io, max_frame_bytes, on_congestion }: AcceptedPeer<impl Fn() + Send + 'static>,
    service: impl Peer + Clone,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError> {
    let io = Paced::listener(io, max_frame_bytes).on_congestion(on_congestion);
    let transport = paced_server_transport(io, max_frame_bytes);
    let is_probe = |&PeerRequest::Deliver { is_probe, .. }: &_| is_probe;
    let service = (service.serve(), NoParking);
    serve_probed(transport, service, DELIVERIES_MAX, |_| None, Some(DELIVER_DELAY), is_probe, stop)
        .await
}

/// Serves a `Forward` connection like [`serve()`]. The requests beyond `in_flight_max` fail with `overloaded`.
///
/// # Errors
/// Returns the error that broke the connection.
pub async fn serve_leader(
    AcceptedPeer { io, max_frame_bytes, on_congestion }: AcceptedPeer<impl Fn() + Send + 'static>,
    service: impl Leader + Clone,
    in_flight_max: usize,
    overloaded: Fault,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError> {
    let io = Paced::listener(io, max_frame_bytes).on_congestion(on_congestion).with_pauses();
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
    let transport = paced_server_transport(io, max_frame_bytes);
    serve(transport, service.serve(), in_flight_max, reject, stop).await
}
