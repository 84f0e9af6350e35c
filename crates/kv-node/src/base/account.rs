//! [`Account`]: the memory of one connection's responses, from the moment they are built until the socket has taken them.
//!
//! # Invariants
//! 1. A response that cannot be charged is dropped, and built again once there is memory.
//! 2. A small response depends only on its own connection, whose allowance no other client can use.
//! 3. A connection that does not read cannot keep memory from the others for long: see [`Account::stalled`].

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use kv_net::{Io, RequestMemory, Reservation, WakeFlag};
use kv_types::Threshold;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Notify,
    time::sleep,
};

use super::memory::MemoryBudget;

/// The small responses that a connection may hold outside the budget.
const ALLOWANCE_BYTES: Threshold =
    Threshold::new("allowance", 2 * MemoryBudget::SMALL).at_least(1024);
/// A response of this size is covered by the memory of its request.
const FREE_BYTES: Threshold = Threshold::new("free response", 512);
/// A connection is stalled if it has responses to send for this long, and sends less than [`PROGRESS_BYTES`].
const STALL_TIME: Duration = Duration::from_secs(10);
const PROGRESS_BYTES: usize = 64 << 10;

/// The memory of the responses on one connection.
#[derive(Debug)]
pub struct Account {
    budget: Arc<MemoryBudget>,
    allowance: RequestMemory,
    /// The number of [`Sending`] guards.
    sending: AtomicUsize,
    began_sending: Notify,
    /// The bytes that have been [attached](Self::attach), and not yet sent.
    attached: AtomicUsize,
    /// The bytes written, plus [`PROGRESS_BYTES`] for each time that nothing was left to send.
    progress: AtomicUsize,
    /// The memory of the responses in the write buffer of a native connection.
    unflushed: Mutex<Charge>,
}

/// The memory of a response, which is reserved until this is dropped.
#[derive(Debug, Default)]
#[must_use]
pub struct Charge {
    allowance: Reservation,
    shared: Reservation,
}

impl Charge {
    /// Returns the reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.allowance.bytes() + self.shared.bytes()
    }

    /// Returns whether other connections may be waiting for this memory.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.shared.bytes() > 0
    }

    /// Adds another charge of the same account.
    pub fn merge(&mut self, other: Self) {
        self.allowance.merge(other.allowance);
        self.shared.merge(other.shared);
    }
}

impl From<Reservation> for Charge {
    /// Converts a reservation from the share for responses.
    fn from(shared: Reservation) -> Self {
        Self { shared, allowance: Reservation::default() }
    }
}

impl Account {
    /// Creates the account of a new connection.
    #[must_use]
    pub fn new(budget: Arc<MemoryBudget>) -> Arc<Self> {
        Arc::new(Self {
            budget,
            allowance: RequestMemory::new(ALLOWANCE_BYTES.get()),
            sending: AtomicUsize::new(0),
            began_sending: Notify::new(),
            attached: AtomicUsize::new(0),
            progress: AtomicUsize::new(0),
            unflushed: Mutex::default(),
        })
    }

    /// Reserves `bytes` if they are free now.
    #[must_use]
    pub fn try_charge(&self, bytes: usize) -> Option<Charge> {
        if bytes <= MemoryBudget::SMALL
            && let Some(allowance) = self.allowance.try_reserve(bytes)
        {
            return Some(Charge { allowance, ..Charge::default() });
        }
        self.budget.try_reserve_response(bytes).map(Charge::from)
    }

    /// Reserves what an encoded response of `bytes` needs beyond `charge`, if that is free now. Returns whether it is covered.
    pub fn try_cover(&self, charge: &mut Charge, bytes: usize) -> bool {
        let missing = bytes.saturating_sub(charge.bytes());
        missing <= FREE_BYTES.get()
            || self.try_charge(missing).map(|more| charge.merge(more)).is_some()
    }

    /// Waits until `bytes` are free, and reserves them. The caller must hold no shared memory, or two could wait for each other.
    pub async fn charge(&self, bytes: usize) -> Charge {
        kv_runtime::select! {
            biased;
            allowance = self.allowance.reserve(bytes), if bytes <= MemoryBudget::SMALL => {
                Charge { allowance, ..Charge::default() }
            }
            shared = self.budget.reserve_response(bytes) => shared.into(),
        }
    }

    /// Returns `data` as bytes that keep `memory` until an HTTP connection has sent them.
    pub fn attach(self: &Arc<Self>, data: Vec<u8>, memory: impl Send + 'static) -> Bytes {
        struct Unsent<M> {
            data: Vec<u8>,
            _memory: M,
            sending: Sending,
        }
        impl<M> Drop for Unsent<M> {
            fn drop(&mut self) {
                self.sending.0.attached.fetch_sub(self.data.len(), Ordering::Relaxed);
            }
        }
        impl<M> AsRef<[u8]> for Unsent<M> {
            fn as_ref(&self) -> &[u8] {
                &self.data
            }
        }
        self.attached.fetch_add(data.len(), Ordering::Relaxed);
        Bytes::from_owner(Unsent { data, _memory: memory, sending: Sending::new(self) })
    }

    /// Returns the size of the responses that the socket has yet to take.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.attached.load(Ordering::Relaxed) + self.unflushed.lock().bytes()
    }

    /// Keeps `charge` until the [metered](Self::meter) connection is next flushed. The response must be encoded before that, which
    /// holds for one that a native handler is about to return.
    pub fn hold_until_flushed(&self, charge: Charge) {
        if charge.bytes() > 0 {
            self.unflushed.lock().merge(charge);
        }
    }

    /// Wraps the connection, to observe what it sends.
    #[must_use]
    pub fn meter(self: &Arc<Self>, io: Io) -> Io {
        Box::new(Metered { io, account: Arc::clone(self), blocked: None })
    }

    /// Drives a connection until it ends or is [stalled](Self::stalled). A response that is sent at once causes no wake-up.
    pub async fn unless_stalled<F: Future>(
        &self,
        mut connection: Pin<&mut F>,
    ) -> Option<F::Output> {
        let (mut stalled, woken) = (pin!(self.stalled()), WakeFlag::default());
        poll_fn(|context| {
            woken.disarm();
            if let Poll::Ready(output) = connection.as_mut().poll(context) {
                return Poll::Ready(Some(output));
            }
            woken.poll_and_arm(context, |context| stalled.as_mut().poll(context)).map(|()| None)
        })
        .await
    }

    /// Completes when the client has stopped reading while responses lack memory. The connection must then be dropped, since there
    /// is no other way to take back what it has queued.
    pub async fn stalled(&self) {
        loop {
            while self.sending.load(Ordering::Acquire) == 0 {
                self.began_sending.notified().await;
            }
            let (progress, shortages) =
                (self.progress.load(Ordering::Relaxed), self.budget.shortages());
            sleep(STALL_TIME).await;
            if self.sending.load(Ordering::Acquire) > 0
                && self.progress.load(Ordering::Relaxed).wrapping_sub(progress) < PROGRESS_BYTES
                && (self.budget.is_contended() || self.budget.shortages() != shortages)
            {
                return;
            }
        }
    }
}

/// The terms on which one response is charged.
#[derive(Clone, Debug)]
pub struct Payer {
    /// The account of the connection.
    pub account: Arc<Account>,
    /// The memory that the front end needs, relative to the size of the response.
    pub percent: usize,
    /// Whether all responses of the batch are sent in one frame.
    pub shares_frame: bool,
    /// The bytes that the caller has reserved already.
    pub prepaid: usize,
}

impl Payer {
    /// Returns the memory to reserve for a response of `bytes`.
    pub const fn cost(&self, bytes: usize) -> usize {
        bytes.saturating_mul(self.percent) / 100
    }

    /// Reserves what a response of `bytes` costs beyond the prepaid amount, if that is free now.
    pub fn try_charge(&self, bytes: usize) -> Option<Charge> {
        match self.cost(bytes).saturating_sub(self.prepaid) {
            missing if missing <= FREE_BYTES.get() => Some(Charge::default()),
            missing => self.account.try_charge(missing),
        }
    }
}

/// Marks a connection as having something to send, until it is dropped.
struct Sending(Arc<Account>);

impl Sending {
    fn new(account: &Arc<Account>) -> Self {
        if account.sending.fetch_add(1, Ordering::AcqRel) == 0 {
            account.began_sending.notify_one();
        }
        Self(Arc::clone(account))
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        if self.0.sending.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.progress.fetch_add(PROGRESS_BYTES, Ordering::Relaxed);
        }
    }
}

/// A connection that reports its writes to its account.
struct Metered {
    io: Io,
    account: Arc<Account>,
    /// Set from a write that blocks until the next complete flush.
    blocked: Option<Sending>,
}

impl Metered {
    fn observe<T>(&mut self, polled: Poll<T>) -> Poll<T> {
        if polled.is_pending() && self.blocked.is_none() {
            self.blocked = Some(Sending::new(&self.account));
        }
        polled
    }
}

impl Drop for Metered {
    fn drop(&mut self) {
        drop(std::mem::take(&mut *self.account.unflushed.lock()));
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(context, bytes);
        let written = ready!(self.observe(polled))?;
        self.account.progress.fetch_add(written, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_flush(context);
        ready!(self.observe(polled))?;
        self.blocked = None;
        drop(std::mem::take(&mut *self.account.unflushed.lock()));
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use raft_core::NodeId;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, duplex},
        time::timeout,
    };

    use super::*;

    const MIB: usize = 1 << 20;

    fn accounts() -> [Arc<Account>; 2] {
        let budget = Arc::new(MemoryBudget::new(NodeId::new(1).unwrap(), 8 * MIB, None));
        [(); 2].map(|()| Account::new(Arc::clone(&budget)))
    }

    #[tokio::test]
    async fn small_responses_depend_only_on_their_connection() {
        let [greedy, modest] = accounts();
        let held: Vec<_> = std::iter::from_fn(|| greedy.try_charge(MemoryBudget::SMALL)).collect();
        assert_eq!(held.iter().map(Charge::bytes).sum::<usize>(), 7 * MIB + ALLOWANCE_BYTES.get());
        let mut large = Box::pin(modest.charge(MIB));
        assert!((&mut large).now_or_never().is_none());

        let small = [(); 2].map(|()| modest.try_charge(MemoryBudget::SMALL).unwrap());
        let mut third = Box::pin(modest.charge(MemoryBudget::SMALL));
        assert!((&mut third).now_or_never().is_none());
        drop(small);
        assert!(!third.await.is_shared(), "it overtakes the large one");
        drop(held);
        assert!(large.await.is_shared());
    }

    #[tokio::test(start_paused = true)]
    async fn client_is_stalled_only_if_it_stops_reading_while_others_wait() {
        let [account, other] = accounts();
        let (mut client, io) = duplex(PROGRESS_BYTES);
        let mut io = account.meter(Box::new(io));
        account.hold_until_flushed(account.try_charge(7 * MIB).unwrap());
        let writer = kv_runtime::spawn(async move {
            io.write_all(&vec![0; MIB]).await.unwrap();
            io.flush().await.unwrap();
            io
        });
        let is_stalled = async || timeout(3 * STALL_TIME, account.stalled()).await.is_ok();
        assert!(!is_stalled().await, "no response needs its memory");

        let waiting = kv_runtime::spawn(async move { other.charge(MIB).await });
        assert!(is_stalled().await);

        let read_slowly = async {
            for _ in 0..MIB / PROGRESS_BYTES {
                client.read_exact(&mut vec![0; PROGRESS_BYTES]).await.unwrap();
                sleep(STALL_TIME / 2).await;
            }
        };
        kv_runtime::select! {
            () = account.stalled() => panic!("a slow client is not stalled"),
            () = read_slowly => {}
        }
        let _open = writer.await.unwrap();
        assert!(waiting.await.unwrap().is_shared(), "the flush has released the memory");
    }
}
