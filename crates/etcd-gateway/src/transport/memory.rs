//! Memory accounting for open calls and for responses that have not been sent yet.

use std::sync::{
    Arc, OnceLock, Weak,
    atomic::{AtomicUsize, Ordering},
};

use futures::{Stream, StreamExt as _, stream};
use kv_net::Reservation;
use kv_service::{Account, Charge, ConnInfo, MemoryBudget, MemoryUse, RpcCall};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::timeout,
};
use tonic::Code;

use crate::{
    caller::{Caller, DEFAULT_TIMEOUT},
    errors::{self, GrpcResult},
};

/// The calls of each kind that a connection may have open without a reservation, so that ordinary clients keep working while
/// others exhaust the budget.
const FREE_CALLS: usize = 16;
/// The memory of an open unary call, as measured and rounded up.
const UNARY_BYTES: usize = 4 << 10;
/// The size of a message that the memory of its stream has room for.
pub(crate) const STREAM_MESSAGE_BYTES: usize = 4 << 10;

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

/// The memory of the responses that a stream has queued.
///
/// It is released only as the stream advances. If the stream waited for more memory to encode the first response, streams could
/// exhaust the budget and wait for each other. So the charge of a queued response includes room for one encoded message, which
/// the stream borrows when the budget is exhausted.
#[derive(Clone, Debug)]
pub(crate) struct Holdings {
    held: watch::Sender<Vec<Weak<Charge>>>,
    /// Limits the stream to one borrowed message at a time.
    loans: Arc<Semaphore>,
}

/// The memory of a queued response, if it needs any.
pub(crate) type Held = Option<Arc<Charge>>;

/// The memory of the encoded messages in a frame of a stream.
#[derive(Debug, Default)]
pub(crate) struct Cover {
    charge: Charge,
    loan: Option<(OwnedSemaphorePermit, Held)>,
}

impl Cover {
    /// Adds the memory of the next message. Returns whether another one may follow it in the same frame.
    pub(crate) fn extend(&mut self, next: Self) -> bool {
        self.charge.merge(next.charge);
        self.loan = next.loan;
        self.loan.is_none()
    }
}

impl Default for Holdings {
    fn default() -> Self {
        Self { held: watch::Sender::default(), loans: Arc::new(Semaphore::new(1)) }
    }
}

impl Holdings {
    /// Registers a charge for as long as the result is held.
    pub(crate) fn hold(&self, memory: Charge) -> Held {
        let memory = (memory.bytes() > 0).then(|| Arc::new(memory))?;
        self.held.send_modify(|held| {
            held.retain(|it| it.strong_count() > 0);
            held.push(Arc::downgrade(&memory));
        });
        Some(memory)
    }

    /// Reserves `bytes`, or borrows them as soon as the stream can.
    async fn cover(&self, account: &Account, bytes: usize) -> Cover {
        let borrow = async {
            // `self` has the semaphore and the sender, so neither wait can fail.
            let permit = Arc::clone(&self.loans).acquire_owned().await.ok()?;
            let (mut held, mut lender) = (self.held.subscribe(), None);
            let has_room = held.wait_for(|held| {
                lender = held.iter().filter_map(Weak::upgrade).max_by_key(|it| it.bytes());
                lender.is_some() || bytes <= STREAM_MESSAGE_BYTES
            });
            drop(has_room.await);
            Some((permit, lender))
        };
        kv_runtime::select! {
            biased;
            charge = account.charge(bytes) => Cover { charge, loan: None },
            loan = borrow => Cover { loan, ..Cover::default() },
        }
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
                CallKind::Unary => try_reserve(caller, MemoryUse::Calls, UNARY_BYTES),
                CallKind::Stream => try_reserve(caller, MemoryUse::Streams, MemoryBudget::STREAM),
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

fn try_reserve(caller: &Caller, usage: MemoryUse, bytes: usize) -> GrpcResult<Reservation> {
    caller.service().memory().try_reserve(usage, bytes).map_err(|error| caller.reject(&error))
}

/// Pairs each response of a stream with the memory for its encoding, whose size comes with it. Keeps the call's permit
/// until the stream ends, which it does after the first error.
///
/// If the memory does not become free, the stream ends with `Unavailable`, which makes clients resume it.
pub(crate) fn meter<A: Send + 'static>(
    caller: Caller,
    permit: Arc<CallPermit>,
    responses: impl Stream<Item = GrpcResult<(usize, A)>> + Send + 'static,
) -> impl Stream<Item = GrpcResult<(A, Cover)>> + Send + Unpin + 'static {
    let metered =
        stream::unfold(Some((caller, permit, Box::pin(responses))), move |open| async move {
            let (caller, permit, mut responses) = open?;
            let Some(response) = responses.next().await else {
                permit.finish(Code::Ok);
                return None;
            };
            let metered = async {
                let (bytes, response) = response?;
                if let Some(charge) = caller.account().try_charge(bytes) {
                    return Ok((response, Cover { charge, loan: None }));
                }
                let cover = permit.holdings().cover(caller.account(), bytes);
                let memory = Box::pin(timeout(DEFAULT_TIMEOUT, cover)).await;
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
    use raft_core::NodeId;

    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn stream_borrows_for_one_message_at_a_time() {
        let budget = Arc::new(MemoryBudget::new(NodeId::new(1).unwrap(), 8 * MIB, None));
        let (account, holdings) = (Account::new(Arc::clone(&budget)), Holdings::default());
        let page = account.try_charge(7 * MIB).unwrap();
        let mut first = Box::pin(holdings.cover(&account, MIB));
        assert!((&mut first).now_or_never().is_none(), "it holds nothing, so it may wait");

        let queued = holdings.hold(page);
        let first = first.now_or_never().expect("its own page would never be released");
        let mut second = Box::pin(holdings.cover(&account, MIB));
        assert!((&mut second).now_or_never().is_none(), "the first one has not been sent");
        drop(first);
        let second = second.await;
        drop(queued);
        assert_eq!(budget.total().used(), 7 * MIB as u64, "it keeps what it has borrowed");
        drop(second);
        assert_eq!(budget.total().used(), 0);
    }

    #[tokio::test]
    async fn lease_renewal_is_sent_without_any_memory() {
        let account = Account::new(Arc::new(MemoryBudget::new(NodeId::new(1).unwrap(), MIB, None)));
        let _all: Vec<_> = std::iter::from_fn(|| account.try_charge(1 << 10)).collect();
        assert!(Holdings::default().cover(&account, 100).now_or_never().is_some());
    }
}
