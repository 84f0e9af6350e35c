//! [`RequestMemory`]: a memory budget that many connections share.
//!
//! When the decoder of a native connection sees the length of a large request, the socket is not read until that much memory
//! is reserved. The request holds its reservation until it has a response. Requests up to [`SMALL`] need none, because their
//! number is limited. A sender that stalls while others wait for its memory loses its connection.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Sleep, sleep},
};

use crate::Io;

/// The largest request that needs no reservation, in bytes.
const SMALL: usize = 64 << 10;
/// The granularity of reservations, in bytes.
const UNIT: usize = 256;
/// A sender is stalled if it has memory for a request, and sends nothing for this long.
const STALL_TIME: Duration = Duration::from_secs(3);

/// A memory budget. Clones share it.
#[derive(Clone, Debug)]
pub struct RequestMemory {
    free: Arc<Semaphore>,
    units: u32,
    /// The budget that this one is a share of.
    parent: Option<Arc<Semaphore>>,
}

/// Memory that is reserved until this is dropped.
#[derive(Debug, Default)]
#[must_use]
pub struct Reservation {
    own: Option<OwnedSemaphorePermit>,
    parent: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    /// Returns the reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.own.as_ref().map_or(0, |permit| permit.num_permits() * UNIT)
    }

    /// Gives back all but `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        for permit in [&mut self.own, &mut self.parent].into_iter().flatten() {
            drop(permit.split(permit.num_permits().saturating_sub(bytes.div_ceil(UNIT))));
        }
    }

    /// Adds another reservation to this one.
    ///
    /// # Panics
    /// If the two are from different budgets.
    pub fn merge(&mut self, other: Self) {
        for (held, added) in [(&mut self.own, other.own), (&mut self.parent, other.parent)] {
            match (held.as_mut(), added) {
                (Some(held), Some(added)) => held.merge(added),
                (None, added) => *held = added,
                (Some(_), None) => {}
            }
        }
    }
}

impl RequestMemory {
    /// Creates a budget of `bytes`. A reservation that is larger than that takes all of it.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let units = u32::try_from(bytes / UNIT).unwrap_or(u32::MAX).max(1);
        Self { free: Arc::new(Semaphore::new(units as usize)), units, parent: None }
    }

    /// Returns a budget of at most `bytes` whose reservations also count against this one. Shares do not nest.
    #[must_use]
    pub fn share(&self, bytes: usize) -> Self {
        Self { parent: Some(Arc::clone(&self.free)), ..Self::new(bytes.min(self.capacity())) }
    }

    /// Returns the size of the budget in bytes.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        self.units as usize * UNIT
    }

    /// Returns the reserved bytes.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.capacity().saturating_sub(self.free.available_permits() * UNIT) as u64
    }

    /// Waits until `bytes` are free, in order of arrival, and reserves them.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        self.reserve_or_overdraw(bytes, || false).await
    }

    /// Like [`reserve`](Self::reserve), but takes them from this share alone if, once it has them, the whole budget `is_blocked`.
    pub async fn reserve_or_overdraw(
        &self,
        bytes: usize,
        is_blocked: impl FnOnce() -> bool,
    ) -> Reservation {
        let units = self.units_of(bytes);
        // The semaphores are never closed.
        let own = Arc::clone(&self.free).acquire_many_owned(units).await.ok();
        let parent = match self.parent.clone().filter(|_| !is_blocked()) {
            Some(parent) => parent.acquire_many_owned(units).await.ok(),
            None => None,
        };
        Reservation { own, parent }
    }

    /// Reserves `bytes` if they are free now.
    #[must_use]
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let take =
            |free: &Arc<Semaphore>| Arc::clone(free).try_acquire_many_owned(self.units_of(bytes));
        let own = Some(take(&self.free).ok()?);
        Some(Reservation { own, parent: self.parent.as_ref().map(take).transpose().ok()? })
    }

    fn units_of(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX).min(self.units)
    }

    /// Wraps a connection so that it is read only while its decoder does not wait for memory.
    pub fn connect(&self, io: Io) -> (Io, MemoryGrant) {
        let grant = MemoryGrant(Arc::default());
        let (reserving, silence) = (None, None);
        let reader = Reader { io, memory: self.clone(), grant: grant.clone(), reserving, silence };
        (Box::new(reader), grant)
    }
}

/// The memory that the decoder of a connection has requested or been granted.
#[derive(Clone, Debug, Default)]
pub struct MemoryGrant(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The length of the request that waits for memory, or 0.
    wanted: usize,
    held: Option<Reservation>,
}

impl MemoryGrant {
    /// Requests memory for a request that has begun to arrive.
    pub fn ask(&self, length: usize) {
        if length > SMALL {
            let mut state = self.0.lock();
            if state.held.is_none() {
                state.wanted = length;
            }
        }
    }

    /// Returns whether the connection waits for memory.
    pub fn is_wanted(&self) -> bool {
        self.0.lock().wanted > 0
    }

    /// Takes the reservation of the request that has just arrived.
    pub fn take(&self) -> Option<Reservation> {
        let mut state = self.0.lock();
        state.wanted = 0;
        state.held.take()
    }
}

struct Reader {
    io: Io,
    memory: RequestMemory,
    grant: MemoryGrant,
    reserving: Option<BoxFuture<'static, Reservation>>,
    silence: Option<Pin<Box<Sleep>>>,
}

impl Reader {
    /// Completes when the sender has stalled, and the budget is exhausted.
    fn poll_stalled(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            ready!(
                self.silence.get_or_insert_with(|| Box::pin(sleep(STALL_TIME))).as_mut().poll(cx)
            );
            self.silence = None;
            // A waiter takes whatever is free.
            if self.memory.free.available_permits() == 0 {
                let reason = "a request has stalled while others wait for its memory";
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, reason));
            }
        }
    }

    fn io(&mut self) -> Pin<&mut Io> {
        Pin::new(&mut self.io)
    }
}

impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (wanted, is_held) = {
            let state = self.grant.0.lock();
            (state.wanted, state.held.is_some())
        };
        if wanted > 0 {
            let this = &mut *self;
            let reserving = this.reserving.get_or_insert_with(|| {
                let memory = this.memory.clone();
                Box::pin(async move { memory.reserve(wanted).await })
            });
            let held = Some(ready!(reserving.as_mut().poll(cx)));
            this.reserving = None;
            *this.grant.0.lock() = State { wanted: 0, held };
        }
        let read = self.io().poll_read(cx, buf);
        if read.is_pending() && (is_held || wanted > 0) {
            return self.poll_stalled(cx).map(Err);
        }
        self.silence = None;
        read
    }
}

impl AsyncWrite for Reader {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const KIB: usize = 1 << 10;

    #[tokio::test]
    async fn a_large_request_waits_until_another_one_is_answered() {
        let memory = RequestMemory::new(200 * KIB);
        let connect = || {
            let (client, node) = tokio::io::duplex(1);
            let (io, grant) = memory.connect(Box::new(node));
            (client, io, grant)
        };
        let (mut first, mut first_io, first_room) = connect();
        let (mut second, mut second_io, second_room) = connect();
        first_room.ask(150 * KIB);
        second_room.ask(100 * KIB);
        first.write_all(b"1").await.unwrap();
        second.write_all(b"2").await.unwrap();
        assert_eq!(first_io.read_u8().await.unwrap(), b'1');
        assert!(second_io.read_u8().now_or_never().is_none() && second_room.is_wanted());
        assert!(memory.used() >= 150 * KIB as u64);
        let request = first_room.take();
        assert!(second_io.read_u8().now_or_never().is_none(), "it is not answered yet");
        drop(request);
        assert_eq!(second_io.read_u8().await.unwrap(), b'2');
        drop((second_io, second_room));
        assert_eq!(memory.used(), 0, "a connection that breaks gives it back");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_sender_loses_its_memory_only_to_another() {
        let memory = RequestMemory::new(200 * KIB);
        let (_client, node) = tokio::io::duplex(1);
        let (mut io, grant) = memory.connect(Box::new(node));
        grant.ask(150 * KIB);
        assert!(tokio::time::timeout(5 * STALL_TIME, io.read_u8()).await.is_err());
        let stalled = async move {
            let error = io.read_u8().await.unwrap_err();
            drop((io, grant));
            error.kind()
        };
        let (kind, _reserved) = tokio::join!(stalled, memory.reserve(100 * KIB));
        assert_eq!(kind, io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn small_requests_never_wait_and_one_beyond_everything_does_not_for_ever() {
        let memory = RequestMemory::new(100 * KIB);
        let (mut client, node) = tokio::io::duplex(2);
        let (mut io, grant) = memory.connect(Box::new(node));
        client.write_all(b"ab").await.unwrap();
        grant.ask(SMALL);
        assert!(!grant.is_wanted());
        assert_eq!(io.read_u8().await.unwrap(), b'a');
        grant.ask(1 << 30);
        assert_eq!(io.read_u8().await.unwrap(), b'b');
        assert_eq!(memory.used(), 100 * KIB as u64);
    }
}
