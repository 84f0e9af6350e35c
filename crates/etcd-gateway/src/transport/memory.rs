//! Memory accounting for open calls and for responses that have not been sent yet.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use kv_node::service::{ConnInfo, MemoryBudget, MemoryUse};
use prost::Message;
use raft_rpc::Reservation;

use crate::{
    caller::{Caller, TIMEOUT_MAX},
    errors::{self, GrpcResult},
};

/// The calls of each kind that a connection may have open without a reservation, so that ordinary clients keep working while
/// others exhaust the budget.
const FREE_CALLS: usize = 16;
/// The memory of an open unary call and of a stream, as measured and rounded up.
const UNARY_BYTES: usize = 4 << 10;
const STREAM_BYTES: usize = 12 << 10;

/// The gateway's state for one HTTP connection.
#[derive(Debug)]
pub struct Connection {
    pub(crate) info: Arc<ConnInfo>,
    /// The number of open calls of each [`CallKind`].
    open: [AtomicUsize; 2],
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CallKind {
    Unary,
    Stream,
}

/// Counts an open call until it is dropped.
#[derive(Debug)]
pub(crate) struct CallPermit {
    connection: Arc<Connection>,
    kind: CallKind,
    memory: Reservation,
}

impl Connection {
    /// Creates the state for a new connection.
    #[must_use]
    pub fn new(info: Arc<ConnInfo>) -> Arc<Self> {
        Arc::new(Self { info, open: Default::default() })
    }

    pub(crate) fn admit(
        self: Arc<Self>,
        caller: &Caller,
        kind: CallKind,
    ) -> GrpcResult<CallPermit> {
        let open = self.open[kind as usize].fetch_add(1, Ordering::Relaxed);
        let mut permit = CallPermit { connection: self, kind, memory: Reservation::default() };
        if open >= FREE_CALLS {
            permit.memory = match kind {
                CallKind::Unary => try_reserve(caller, MemoryUse::Bodies, UNARY_BYTES)?,
                CallKind::Stream => try_reserve(caller, MemoryUse::Streams, STREAM_BYTES)?,
            };
        }
        Ok(permit)
    }
}

impl CallPermit {
    /// Returns the size up to which a message of this call needs no reservation.
    pub(crate) fn free_bytes(&self) -> usize {
        if self.memory.bytes() == 0 { MemoryBudget::SMALL } else { UNARY_BYTES / 4 }
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        self.connection.open[self.kind as usize].fetch_sub(1, Ordering::Relaxed);
    }
}

pub(crate) fn try_reserve(
    caller: &Caller,
    usage: MemoryUse,
    bytes: usize,
) -> GrpcResult<Reservation> {
    caller.service().memory().try_reserve(usage, bytes).map_err(|error| caller.reject(&error))
}

/// Returns `data` as bytes that hold a reservation until the connection has sent them.
pub(crate) fn charged(data: Vec<u8>, memory: Reservation) -> Bytes {
    struct Charged {
        data: Vec<u8>,
        _memory: Reservation,
    }
    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }
    if memory.bytes() == 0 {
        data.into()
    } else {
        Bytes::from_owner(Charged { data, _memory: memory })
    }
}

/// Pairs each response of a stream with the memory for its encoding, and keeps the call's permit until the stream ends.
///
/// If the memory does not become free, the stream ends with `Unavailable`, which makes clients resume it.
pub(crate) fn meter<A: Message + 'static>(
    caller: Caller,
    permit: Arc<CallPermit>,
    responses: impl Stream<Item = GrpcResult<A>> + Send + 'static,
) -> impl Stream<Item = GrpcResult<(A, Reservation)>> + Send + Unpin + 'static {
    let metered = responses.and_then(move |response| {
        let (_permit, bytes) = (&permit, response.encoded_len());
        let share = (bytes > MemoryBudget::SMALL)
            .then(|| caller.service().memory().share(MemoryUse::Responses).clone());
        async move {
            let Some(share) = share else { return Ok((response, Reservation::default())) };
            let memory = Box::pin(tokio::time::timeout(TIMEOUT_MAX, share.reserve(bytes))).await;
            Ok((response, memory.map_err(|_elapsed| errors::timed_out())?))
        }
    });
    metered.boxed()
}
