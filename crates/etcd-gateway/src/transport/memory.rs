//! Memory accounting for open calls and for responses that have not been sent yet.

use std::sync::{
    Arc, OnceLock, Weak,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use kv_node::service::{ConnInfo, MemoryBudget, MemoryUse, RpcCall};
use raft_rpc::{RequestMemory, Reservation};
use tokio::{sync::watch, time::timeout};
use tonic::Code;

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
    holdings: OnceLock<Holdings>,
    /// `None` for an unknown method.
    call: Option<RpcCall>,
}

/// The reservations of the responses that a stream has queued.
///
/// They are released only as the stream advances. If it waited for more memory to encode the first response, streams
/// could exhaust the budget and wait for each other. It borrows one of these reservations instead.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holdings(watch::Sender<Vec<Weak<Reservation>>>);

/// The memory that an encoded response of a stream is charged to, unless it is small.
pub(crate) type Charge = Option<Arc<Reservation>>;

impl Holdings {
    /// Registers a reservation for as long as the result is held.
    pub(crate) fn hold(&self, memory: Reservation) -> Charge {
        let memory = (memory.bytes() > 0).then(|| Arc::new(memory))?;
        self.0.send_modify(|held| {
            held.retain(|it| it.strong_count() > 0);
            held.push(Arc::downgrade(&memory));
        });
        Some(memory)
    }

    /// Reserves `bytes`, or borrows a reservation as soon as the stream holds one.
    async fn reserve(&self, share: &RequestMemory, bytes: usize) -> Charge {
        let (mut held, mut borrowed) = (self.0.subscribe(), None);
        let holds_any = held.wait_for(|held| {
            borrowed = held.iter().filter_map(Weak::upgrade).max_by_key(|it| it.bytes());
            borrowed.is_some()
        });
        tokio::select! {
            biased;
            memory = share.reserve(bytes) => return Some(Arc::new(memory)),
            // `self` has the sender, so the wait cannot fail.
            () = async { drop(holds_any.await) } => {}
        }
        borrowed
    }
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
        call: Option<RpcCall>,
    ) -> GrpcResult<CallPermit> {
        let open = self.open[kind as usize].fetch_add(1, Ordering::Relaxed);
        let mut permit = CallPermit {
            connection: self,
            kind,
            memory: Reservation::default(),
            holdings: OnceLock::new(),
            call,
        };
        if open >= FREE_CALLS {
            let reserved = match kind {
                CallKind::Unary => try_reserve(caller, MemoryUse::Bodies, UNARY_BYTES),
                CallKind::Stream => try_reserve(caller, MemoryUse::Streams, STREAM_BYTES),
            };
            permit.memory = reserved.inspect_err(|status| permit.finish(status.code()))?;
        }
        Ok(permit)
    }
}

impl CallPermit {
    /// Sets the status under which the call is counted.
    pub(crate) fn finish(&self, code: Code) {
        if let Some(call) = &self.call {
            call.finish(code as usize);
        }
    }

    pub(crate) fn conn(&self) -> &Arc<ConnInfo> {
        &self.connection.info
    }

    pub(crate) fn holdings(&self) -> &Holdings {
        self.holdings.get_or_init(Holdings::default)
    }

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
pub(crate) fn charged(data: Vec<u8>, memory: Charge) -> Bytes {
    struct Charged {
        data: Vec<u8>,
        _memory: Arc<Reservation>,
    }
    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }
    match memory {
        Some(memory) => Bytes::from_owner(Charged { data, _memory: memory }),
        None => data.into(),
    }
}

/// Pairs each response of a stream with the memory for its encoding, which `encoded_len` measures. Keeps the call's permit
/// until the stream ends, which it does after the first error.
///
/// If the memory does not become free, the stream ends with `Unavailable`, which makes clients resume it.
pub(crate) fn meter<A: Send + 'static>(
    caller: Caller,
    permit: Arc<CallPermit>,
    responses: impl Stream<Item = GrpcResult<A>> + Send + 'static,
    encoded_len: fn(&A) -> usize,
) -> impl Stream<Item = GrpcResult<(A, Charge)>> + Send + Unpin + 'static {
    let metered =
        stream::unfold(Some((caller, permit, Box::pin(responses))), move |open| async move {
            let (caller, permit, mut responses) = open?;
            let Some(response) = responses.next().await else {
                permit.finish(Code::Ok);
                return None;
            };
            let metered = async {
                let response = response?;
                let bytes = encoded_len(&response);
                if bytes <= MemoryBudget::SMALL {
                    return Ok((response, None));
                }
                let share = caller.service().memory().share(MemoryUse::Responses);
                let memory =
                    Box::pin(timeout(TIMEOUT_MAX, permit.holdings().reserve(share, bytes))).await;
                Ok((response, memory.map_err(|_elapsed| errors::timed_out())?))
            };
            let metered: GrpcResult<_> = metered.await;
            if let Err(status) = &metered {
                permit.finish(status.code());
                if let Some(error) = errors::unrecorded(status) {
                    drop(caller.reject(&error));
                }
            }
            let open = metered.is_ok().then_some((caller, permit, responses));
            Some((metered, open))
        });
    metered.boxed()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn stream_never_waits_while_it_holds_memory() {
        let (share, holdings) = (RequestMemory::new(3 * MIB), Holdings::default());
        let reserved = holdings.reserve(&share, MIB).await;
        let page = share.try_reserve(2 * MIB).unwrap();
        let mut waiting = Box::pin(holdings.reserve(&share, MIB));
        assert!((&mut waiting).now_or_never().is_none(), "it holds nothing, so it may wait");

        let queued = holdings.hold(page);
        let borrowed = waiting.now_or_never().expect("its own page would never be released");
        drop((queued, reserved));
        assert_eq!(share.used(), 2 * MIB as u64, "the response keeps what it has borrowed");
        drop(borrowed);
        assert_eq!(share.used(), 0);
    }
}
