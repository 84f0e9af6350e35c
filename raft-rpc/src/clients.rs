//! The server side of a client's connection.

use std::{
    collections::BTreeSet,
    task::{self, Poll},
    time::Duration,
};

use kv_net::{Io, RequestMemory};
use kv_types::{Fault, Outcome, Request, Response, TimedRequest, WatchRequest};

use crate::{
    FrameError, Native, NativeRequest, NativeResponse,
    codec::client_port_transport,
    serve::{Parked, serve_probed},
};

/// The accepted connection of a client.
#[expect(missing_debug_implementations, reason = "it only groups arguments")]
pub struct AcceptedClient<'a> {
    /// The stream, after the handshake.
    pub io: Io,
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

/// The watches of a connection, which arrive by two kinds of call.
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

/// Serves a client like [`serve()`](crate::serve()). A batch beyond `in_flight_max` fails with the error that `reject` returns for it.
///
/// # Errors
/// Returns the error that broke the connection.
pub async fn serve_client(
    AcceptedClient { io, max_frame_bytes, memory }: AcceptedClient<'_>,
    service: impl Native + Clone,
    watches: impl Watches,
    in_flight_max: usize,
    reject: impl Fn(&mut dyn Iterator<Item = &TimedRequest>) -> Fault,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError> {
    let reject = |request: &_| {
        if let NativeRequest::ExecuteWithTtls { batch } = request {
            let error = reject(&mut batch.iter().map(|(timed, _ttls)| timed));
            return Some(NativeResponse::ExecuteWithTtls(vec![Err(error); batch.len()]));
        }
        let NativeRequest::Execute { batch } = request else { return None };
        Some(NativeResponse::Execute(vec![Err(reject(&mut batch.iter())); batch.len()]))
    };
    let transport = client_port_transport(io, max_frame_bytes, memory);
    let service = (service.serve(), ParkedWatches { watches, resumed: BTreeSet::new() });
    serve_probed(transport, service, in_flight_max, reject, None, |_| false, stop).await
}
