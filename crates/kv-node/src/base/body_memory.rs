//! [`BodyMemory`]: the memory of one message of an HTTP request.
//!
//! A large message reserves its whole length once it has begun to arrive. Until that is free, it is not read, and flow control holds
//! its sender.
//!
//! # Invariants
//! 1. A message that waits holds nothing of the share that it waits for, so messages cannot wait for each other.
//! 2. What it has received, and what flow control still lets its sender send, is charged meanwhile. If that fails, it is rejected.
//! 3. A sender that stalls, or is slow while others wait, keeps only the memory of what it has sent.
//! 4. A small message never waits.

use std::{pin::pin, time::Duration};

use kv_net::Reservation;
use kv_types::{Fault, Overload};
use tokio::time::{Instant, timeout, timeout_at};

use super::memory::{MemoryBudget, MemoryUse};

/// A message earns its reservation by sending this much, and keeps it by sending as much again in each [`PROGRESS_TIME`].
const PROGRESS_BYTES: usize = 16 << 10;
const PROGRESS_TIME: Duration = Duration::from_secs(1);
/// While others wait, it keeps the reservation only if it will be complete within this many of those periods.
const PERIODS_LEFT_MAX: usize = 8;
/// The most memory that a small message takes.
const SMALL_BYTES: usize = 2 * MemoryBudget::SMALL;
/// A message may wait for this long, whatever the timeout of its request. A client with an earlier deadline cancels the call.
const WAIT_MIN: Duration = Duration::from_secs(30);
/// Waiting messages leave this fraction of the budget free, for the small requests of others.
const HEADROOM_DIVISOR: usize = 16;

/// The reservations of a message, which must be held until its call ends.
#[derive(Debug)]
pub struct BodyMemory {
    free_bytes: usize,
    small: Reservation,
    large: Reservation,
    waiting: Reservation,
    /// The bytes that had arrived when the sender last proved its progress, and when that was.
    progress: (usize, Option<Instant>),
    wait_max: Duration,
    waited: Duration,
}

impl BodyMemory {
    /// Creates the memory of a message whose first `free_bytes` need no reservation, and whose request has `timeout`.
    #[must_use]
    pub fn new(free_bytes: usize, timeout: Duration) -> Self {
        let (small, large, waiting) = Default::default();
        let (wait_max, waited) = (timeout.max(WAIT_MIN), Duration::ZERO);
        Self { free_bytes, small, large, waiting, progress: (0, None), wait_max, waited }
    }

    /// Returns the memory of a message of `bytes`. Both its buffer and the command that is built from it hold them.
    const fn cost(&self, bytes: usize) -> usize {
        bytes.saturating_sub(self.free_bytes).saturating_mul(2)
    }

    /// Awaits the `next` part of a message, of which `received` of at most `expected` bytes have arrived. The `deadline` is
    /// extended by the time that the message has waited for memory.
    ///
    /// # Errors
    /// `Saturated` if there is no memory for it, or `Timeout`.
    pub async fn receive<T>(
        &mut self,
        budget: &MemoryBudget,
        (received, expected): (usize, usize),
        deadline: Option<Instant>,
        next: impl Future<Output = T>,
    ) -> Result<T, Fault> {
        if self.cost(expected) <= SMALL_BYTES {
            self.reserve_small(budget, self.cost(received))?;
        } else if self.progress.1.is_none() && received < self.progress.0 + PROGRESS_BYTES {
            self.charge_waiting(budget, received.saturating_sub(self.free_bytes))?;
        } else if self.progress.1.is_none() {
            let held = expected.min(received + budget.stream_window());
            self.reserve_large(budget, self.cost(expected), held).await?;
            self.progress = (received, Some(Instant::now()));
        }
        let (mut next, deadline) = (pin!(next), deadline.map(|it| it + self.waited));
        loop {
            let check_at = self.progress.1.map(|since| since + PROGRESS_TIME);
            let Some(until) = deadline.into_iter().chain(check_at).min() else {
                return Ok(next.await);
            };
            match timeout_at(until, next.as_mut()).await {
                Ok(part) => return Ok(part),
                Err(_) if Some(until) == deadline => {
                    return Err(Fault::Timeout { node: budget.node() });
                }
                Err(_) => self.check_progress(budget, received, expected),
            }
        }
    }

    /// Gives up the reservation of a sender that has stalled, provided that what it has sent can be charged as waiting.
    fn check_progress(&mut self, budget: &MemoryBudget, received: usize, expected: usize) {
        let (sent, share) =
            (received.saturating_sub(self.progress.0), budget.share(MemoryUse::Bodies));
        // A message that waits takes whatever is free.
        let others_wait = share.used() == share.capacity() as u64;
        let is_stalled = sent < PROGRESS_BYTES
            || others_wait && expected.saturating_sub(received) > sent * PERIODS_LEFT_MAX;
        self.progress = (received, Some(Instant::now()));
        if is_stalled && self.charge_waiting(budget, received).is_ok() {
            (self.large, self.progress.1) = (Reservation::default(), None);
        }
    }

    /// Sets the reservation to that of a complete message of `bytes`, plus `extra` for decoding it. Waits if it is large.
    ///
    /// # Errors
    /// `Saturated` if there is no memory for it.
    pub async fn cover(
        &mut self,
        budget: &MemoryBudget,
        bytes: usize,
        extra: usize,
    ) -> Result<(), Fault> {
        let needed = self.cost(bytes).saturating_add(extra);
        if needed <= SMALL_BYTES && self.large.bytes() < needed {
            self.reserve_small(budget, needed)?;
        } else if self.large.bytes() < needed {
            self.reserve_large(budget, needed, bytes).await?;
        }
        self.large.shrink_to(needed);
        self.waiting = Reservation::default();
        Ok(())
    }

    fn reserve_small(&mut self, budget: &MemoryBudget, needed: usize) -> Result<(), Fault> {
        if needed > self.small.bytes() {
            self.small.merge(budget.try_reserve(MemoryUse::Calls, needed - self.small.bytes())?);
        }
        Ok(())
    }

    /// Grows the reservation to `needed`. If it has to wait, the message takes `held` bytes meanwhile.
    async fn reserve_large(
        &mut self,
        budget: &MemoryBudget,
        needed: usize,
        held: usize,
    ) -> Result<(), Fault> {
        let share = budget.share(MemoryUse::Bodies);
        let missing = needed.min(share.capacity()).saturating_sub(self.large.bytes());
        if let Some(more) = share.try_reserve(missing) {
            self.large.merge(more);
        } else {
            self.charge_waiting(budget, held)?;
            (self.small, self.large) = Default::default();
            let (begun, left) = (Instant::now(), self.wait_max.saturating_sub(self.waited));
            // A response that waits takes all free memory, and may need that of the waiting messages too. They must not wait for it.
            let reserved = share.reserve_or_overdraw(needed, || budget.is_contended());
            // Boxed, to keep the futures of small calls small.
            let reserved = Box::pin(timeout(left, reserved)).await;
            self.large = reserved.map_err(|_elapsed| Overload::RequestMemory.at(budget.node()))?;
            self.waited += begun.elapsed();
        }
        (self.small, self.waiting) = Default::default();
        Ok(())
    }

    fn charge_waiting(&mut self, budget: &MemoryBudget, bytes: usize) -> Result<(), Fault> {
        let (missing, total) = (bytes.saturating_sub(self.waiting.bytes()), budget.total());
        if missing == 0 {
            return Ok(());
        }
        let limit = total.capacity() - total.capacity() / HEADROOM_DIVISOR;
        if total.used() + missing as u64 > limit as u64 {
            return Err(Overload::RequestMemory.at(budget.node()));
        }
        self.waiting.merge(budget.try_reserve(MemoryUse::WaitingBodies, missing)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::{FutureExt as _, future::join_all};
    use raft_core::NodeId;
    use tokio::time::sleep;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Returns a budget with room for four messages of 1 MiB.
    fn budget() -> MemoryBudget {
        MemoryBudget::new(NodeId::new(1).unwrap(), 32 * MIB, None)
    }

    fn memory() -> BodyMemory {
        BodyMemory::new(0, Duration::ZERO)
    }

    fn used(budget: &MemoryBudget, usage: MemoryUse) -> usize {
        usize::try_from(budget.share(usage).used()).unwrap()
    }

    /// Receives a message of 1 MiB in parts of 16 KiB, each after a `pause`.
    async fn upload(budget: &MemoryBudget, pause: Duration) -> Result<BodyMemory, Fault> {
        let mut memory = memory();
        for received in (0..MIB).step_by(PROGRESS_BYTES) {
            memory.receive(budget, (received, MIB), None, sleep(pause)).await?;
        }
        memory.cover(budget, MIB, 0).await?;
        Ok(memory)
    }

    #[tokio::test(start_paused = true)]
    async fn uploads_wait_until_their_windows_fill_a_share_and_small_messages_pass() {
        let budget = budget();
        let uploads =
            (0..200).map(|_| upload(&budget, Duration::from_millis(1)).map(|it| it.is_ok()));
        let small = async {
            sleep(Duration::from_millis(10)).await;
            assert_eq!(used(&budget, MemoryUse::Bodies), 8 * MIB);
            memory().cover(&budget, MemoryBudget::SMALL, 0).now_or_never().unwrap().unwrap();
        };
        let (served, ()) = tokio::join!(join_all(uploads), small);
        let waiting = 16 * MIB / (PROGRESS_BYTES + budget.stream_window());
        assert_eq!(served.into_iter().filter(|it| *it).count(), 4 + waiting);
        assert_eq!(budget.total().used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_sender_keeps_only_what_it_has_sent() {
        for (received, reserved) in [(1 << 10, 0), (MIB / 2, 2 * MIB)] {
            let (budget, mut memory) = (budget(), memory());
            let deadline = Some(Instant::now() + 5 * PROGRESS_TIME);
            let stalled = memory.receive(&budget, (received, MIB), deadline, pending::<()>());
            let observe = async {
                sleep(PROGRESS_TIME / 2).await;
                assert_eq!(used(&budget, MemoryUse::Bodies), reserved);
                sleep(PROGRESS_TIME).await;
                assert_eq!(budget.total().used(), received as u64);
            };
            assert!(matches!(tokio::join!(stalled, observe).0, Err(Fault::Timeout { .. })));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_sender_is_served() {
        let budget = budget();
        let _memory = upload(&budget, 3 * PROGRESS_TIME).await.unwrap();
        assert_eq!(budget.total().used(), 2 * MIB as u64);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_senders_make_way_for_a_fast_one() {
        let (budget, begun) = (budget(), Instant::now());
        let slow = (0..4).map(|_| upload(&budget, PROGRESS_TIME / 3).map(|it| it.is_ok()));
        let fast = async {
            sleep(PROGRESS_TIME).await;
            upload(&budget, Duration::from_millis(1)).await.unwrap();
            assert!(begun.elapsed() < 3 * PROGRESS_TIME);
        };
        assert_eq!(tokio::join!(join_all(slow), fast).0, [true; 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_uploads_and_a_large_response_do_not_block_each_other() {
        let (budget, begun) = (budget(), Instant::now());
        let uploads =
            (0..80).map(|_| upload(&budget, Duration::from_millis(1)).map(|it| it.is_ok()));
        let response = async {
            sleep(Duration::from_millis(10)).await;
            drop(budget.reserve_response(26 * MIB).await);
        };
        assert_eq!(tokio::join!(join_all(uploads), response).0, [true; 80]);
        assert!(begun.elapsed() < WAIT_MIN / 10);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_is_bounded_and_does_not_count_against_the_deadline() {
        for (busy, is_served) in [(WAIT_MIN / 2, true), (2 * WAIT_MIN, false)] {
            let (budget, mut memory) = (budget(), memory());
            let all = budget.try_reserve(MemoryUse::Bodies, 8 * MIB).unwrap();
            let deadline = Some(Instant::now() + PROGRESS_TIME);
            let next = ready(()).then(|()| sleep(PROGRESS_TIME / 2));
            let received = memory.receive(&budget, (PROGRESS_BYTES, MIB), deadline, next);
            let (received, ()) = tokio::join!(received, sleep(busy).map(|()| drop(all)));
            assert_eq!(received.is_ok(), is_served);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn messages_that_grow_do_not_wait_for_each_other() {
        let budget = budget();
        let grow = async |_| {
            let mut memory = upload(&budget, Duration::from_millis(1)).await?;
            memory.cover(&budget, MIB, 4 * MIB).await
        };
        assert!(join_all((0..8).map(grow)).await.iter().all(Result::is_ok));
    }
}
