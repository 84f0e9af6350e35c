//! Pending responses: one [`Batch`] per call, one slot per request, and one wake-up when the last slot is filled.
//!
//! A oneshot channel per request would cost an allocation and a wake-up each. A slot is only an `Arc` and an index.
//!
//! # Invariants
//! 1. A slot is filled exactly once: by `Slot::fill`, or with `OutcomeUnknown` when it is dropped.
//! 2. Filling a slot never blocks.
//! 3. A slot with a [`Payer`] holds no response that is not charged. A read that finds no memory yields `Saturated`, and a write
//!    yields [`Success::Withheld`].

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    task::{Poll, Waker},
    time::Duration,
};

use kv_runtime::invariant;
use kv_state::{ResponseAccount, response_size::memory_bytes, withheld::withhold};
use kv_types::{Fault, Outcome, Overload, Response, Success};
use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::time::Instant;

use super::write_queue::Turn;
use crate::{
    auth::AuthContext,
    base::{
        account::{Charge, Payer},
        fair_queue::Client,
        presence::Caller,
        read_request::ReadRequest,
    },
};

/// The stages that a call passes, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Consensus has dequeued the call.
    Dequeued,
    /// A quorum has the write, or has confirmed the leader for a read.
    Agreed,
}

/// The responses of one call.
#[derive(Debug)]
pub struct Batch {
    node: NodeId,
    begun: Instant,
    /// The time of each [`Stage`] in microseconds since `begun`, or 0 if it was not reached.
    stages: [AtomicU32; 2],
    /// The microseconds that its reads have waited for reader threads, and then occupied them.
    reader_wait: AtomicU32,
    reader_time: AtomicU32,
    state: Mutex<BatchState>,
}

#[derive(Debug)]
struct BatchState {
    answers: Vec<Option<Outcome>>,
    missing: usize,
    waker: Option<Waker>,
    /// One for each request, or none if the responses stay within the node.
    bills: Vec<Bill>,
}

/// The memory of one response.
#[derive(Debug)]
pub struct Bill {
    payer: Payer,
    /// The memory that the response holds.
    pub charge: Charge,
    /// The size of the response, if it was dropped for lack of memory.
    pub unpaid: Option<usize>,
}

impl Bill {
    /// Grows the charge to that of a response of `bytes`, if the memory is free now. Returns whether it was.
    fn try_grow(&mut self, bytes: usize) -> bool {
        let Some(charge) = self.payer.try_charge(bytes) else { return false };
        self.charge.merge(charge);
        self.payer.prepaid = self.payer.prepaid.max(self.payer.cost(bytes));
        true
    }
}

/// The bill of a read whose response is being built.
struct OpenBill<'a> {
    batch: &'a Batch,
    index: usize,
}

impl ResponseAccount for OpenBill<'_> {
    fn reserve(&self, bytes: usize) -> bool {
        let mut state = self.batch.state.lock();
        // After a timeout the caller is gone, with the bills.
        !state.answers.is_empty()
            && state.bills.get_mut(self.index).is_none_or(|bill| bill.try_grow(bytes))
    }

    fn defer(&self, bytes: usize) {
        if let Some(bill) = self.batch.state.lock().bills.get_mut(self.index) {
            (bill.charge, bill.unpaid) = (Charge::default(), Some(bytes));
        }
    }
}

impl Batch {
    /// Creates the batch for a call of `size` requests to `node`, whose responses are not charged.
    pub(crate) fn new(node: NodeId, size: usize) -> Arc<Self> {
        Self::with_bills(node, size, Vec::new())
    }

    /// Creates the batch for a call with one request for each payer.
    pub fn charged(node: NodeId, payers: impl Iterator<Item = Payer>) -> Arc<Self> {
        let bill = |payer| Bill { payer, charge: Charge::default(), unpaid: None };
        let bills = Vec::from_iter(payers.map(bill));
        Self::with_bills(node, bills.len(), bills)
    }

    fn with_bills(node: NodeId, size: usize, bills: Vec<Bill>) -> Arc<Self> {
        let answers = std::iter::repeat_with(|| None).take(size).collect();
        let state = BatchState { answers, missing: size, waker: None, bills };
        let (stages, reader_wait, reader_time) = Default::default();
        let (begun, state) = (Instant::now(), Mutex::new(state));
        Arc::new(Self { node, begun, stages, reader_wait, reader_time, state })
    }

    /// Returns the time since the call began.
    pub fn age(&self) -> Duration {
        self.begun.elapsed()
    }

    fn reached(&self, stage: Stage, now: Instant) {
        let after = micros(now.saturating_duration_since(self.begun));
        self.stages[stage as usize].store(after.max(1), Ordering::Relaxed);
    }

    /// Returns the time that the call took to reach a stage on this node, if it did.
    pub fn when(&self, stage: Stage) -> Option<Duration> {
        let after = self.stages[stage as usize].load(Ordering::Relaxed);
        (after > 0).then(|| Duration::from_micros(after.into()))
    }

    /// Returns the time that the call has spent in queues, unless it has passed none.
    pub fn queued(&self) -> Option<Duration> {
        let for_readers = Duration::from_micros(self.reader_wait.load(Ordering::Relaxed).into());
        let queued = self.when(Stage::Dequeued).unwrap_or_default() + for_readers;
        (!queued.is_zero()).then_some(queued)
    }

    /// Returns the time that reader threads have spent on the call.
    pub fn reader_time(&self) -> Duration {
        Duration::from_micros(self.reader_time.load(Ordering::Relaxed).into())
    }

    /// Returns the slot of request `index`. Must be called at most once per index.
    pub(crate) fn slot(self: &Arc<Self>, index: usize) -> Slot {
        Slot {
            node: self.node,
            batch: Some(Arc::clone(self)),
            index,
            caller: Caller::NODE,
            turn: None,
        }
    }

    /// Waits until all slots are filled or `deadline` passes. Unfilled slots yield `None`.
    pub async fn wait_until(&self, deadline: Instant) -> Vec<Option<Outcome>> {
        let filled = poll_fn(|cx| {
            let mut state = self.state.lock();
            if state.missing == 0 {
                return Poll::Ready(());
            }
            match &mut state.waker {
                Some(waker) => waker.clone_from(cx.waker()),
                None => state.waker = Some(cx.waker().clone()),
            }
            Poll::Pending
        });
        // After a timeout, the responses that have arrived are still returned.
        _ = tokio::time::timeout_at(deadline, filled).await;
        std::mem::take(&mut self.state.lock().answers)
    }

    /// Takes the memory of the responses, in the order of the requests.
    pub fn take_bills(&self) -> Vec<Bill> {
        std::mem::take(&mut self.state.lock().bills)
    }

    /// Charges the response to a request, unless that has been done. Without memory, returns what stands in for it.
    fn charge(&self, index: usize, outcome: Outcome, is_read: bool) -> Outcome {
        let (success, node) = (outcome?, self.node);
        let Some(response) = success.response() else { return Ok(success) };
        let bytes = memory_bytes(response);
        if bytes == 0 {
            return Ok(success);
        }
        if let Some(bill) = self.state.lock().bills.get_mut(index)
            && !bill.try_grow(bytes)
        {
            let withheld = withhold(node, response).filter(|_| !is_read);
            bill.unpaid = withheld.is_none().then_some(bytes);
            return withheld.map(Success::Withheld).ok_or(Overload::ResponseMemory.at(node));
        }
        Ok(success)
    }

    fn fill(&self, index: usize, answer: Outcome) {
        let mut state = self.state.lock();
        // After a timeout the caller is gone, and the list is empty.
        if let Some(slot) = state.answers.get_mut(index) {
            assert!(slot.is_none(), "request {index} of a call was answered twice");
            *slot = Some(answer);
        }
        invariant!(state.missing > 0, "a call gets more responses than it has requests");
        state.missing = state.missing.saturating_sub(1);
        if state.missing == 0
            && let Some(waker) = state.waker.take()
        {
            drop(state);
            waker.wake();
        }
    }
}

/// Returns the response in `outcome`, unless it is a failure or withheld.
pub fn response_of(outcome: &Outcome) -> Option<&Response> {
    outcome.as_ref().ok()?.response()
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

/// The destination of one response.
#[derive(Debug)]
pub struct Slot {
    node: NodeId,
    batch: Option<Arc<Batch>>,
    index: usize,
    caller: Caller,
    pub(super) turn: Option<Turn>,
}

impl Slot {
    /// Ties the slot to the caller that waits for it.
    pub(crate) fn of(mut self, caller: Caller) -> Self {
        self.caller = caller;
        self
    }

    /// Returns whether the caller has gone, so that its write must not be proposed.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.caller.has_gone()
    }

    /// Charges the response to a write ahead of its delivery, or replaces it with [`Success::Withheld`].
    fn charge(&self, answer: Outcome) -> Outcome {
        match &self.batch {
            Some(batch) => batch.charge(self.index, answer, false),
            None => answer,
        }
    }

    /// Delivers the response.
    pub(crate) fn fill(mut self, answer: Outcome) {
        if let Some(turn) = self.turn.take() {
            turn.end(answer.is_ok());
        }
        if let Some(batch) = self.batch.take() {
            batch.fill(self.index, batch.charge(self.index, answer, false));
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(turn) = self.turn.take() {
            turn.end(false);
        }
        if let Some(batch) = self.batch.take() {
            let reason = "the node stopped while the write was in flight".to_owned();
            batch.fill(self.index, Err(Fault::OutcomeUnknown { node: batch.node, reason }));
        }
    }
}

/// A slot that the first of two responses fills.
#[derive(Clone, Debug)]
pub struct SharedSlot {
    node: NodeId,
    slot: Arc<Mutex<Option<Slot>>>,
}

impl SharedSlot {
    pub(super) fn new(slot: Slot) -> Self {
        Self { node: slot.node, slot: Arc::new(Mutex::new(Some(slot))) }
    }

    /// Returns whether the slot is still empty, and its caller has gone.
    pub(super) fn is_abandoned(&self) -> bool {
        self.slot.lock().as_ref().is_some_and(Slot::is_abandoned)
    }

    /// Returns the slot, unless it has been taken.
    pub(super) fn take(&self) -> Option<Slot> {
        self.slot.lock().take()
    }

    /// Like [`Slot::charge`]. A response that comes too late is dropped at once, since nothing accounts for its memory.
    fn charge(&self, answer: Outcome) -> Outcome {
        let slot = self.slot.lock();
        slot.as_ref().map_or(Err(Fault::Timeout { node: self.node }), |slot| slot.charge(answer))
    }

    /// Delivers a successful response, unless another was faster.
    pub(super) fn fill_if_ok(&self, answer: Outcome) {
        if response_of(&answer).is_some()
            && let Some(slot) = self.take()
        {
            slot.fill(answer);
        }
    }
}

/// The reads of one call that have the same consistency level, and are served together.
#[derive(Debug)]
pub struct ReadJob {
    batch: Arc<Batch>,
    requests: Vec<Read>,
    deadline: Instant,
    /// The time at which it was queued for a reader thread.
    queued_at: Option<Instant>,
    /// False if the caller goes on to use this node's own state.
    is_forwardable: bool,
}

/// One read of a [`ReadJob`].
#[derive(Debug)]
pub(crate) struct Read {
    /// Its index in the batch.
    pub(crate) index: usize,
    pub(crate) request: ReadRequest,
    pub(crate) auth: Arc<AuthContext>,
}

impl ReadJob {
    /// Creates a job for some reads of `batch`.
    pub(crate) const fn new(batch: Arc<Batch>, requests: Vec<Read>, deadline: Instant) -> Self {
        Self { batch, requests, deadline, queued_at: None, is_forwardable: false }
    }

    /// Records that the call has reached a stage.
    pub(crate) fn reached(&self, stage: Stage, now: Instant) {
        self.batch.reached(stage, now);
    }

    /// Records that the job starts to wait for a reader thread.
    pub(crate) fn enqueued(&mut self) {
        self.queued_at = Some(Instant::now());
    }

    /// Records that a reader thread has taken the job.
    pub(crate) fn dequeued(&mut self, now: Instant) {
        let waited = self.queued_at.take().map(|at| now.saturating_duration_since(at));
        self.batch.reader_wait.fetch_add(waited.map_or(0, micros), Ordering::Relaxed);
    }

    /// Returns a function that charges the time of a reader thread to the call.
    pub(crate) fn meter(&self) -> impl Fn(Duration) + use<> {
        let batch = Arc::clone(&self.batch);
        move |took| _ = batch.reader_time.fetch_add(micros(took), Ordering::Relaxed)
    }

    /// Returns the number of reads.
    pub(crate) const fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns whether any of the reads may cover many keys or revisions.
    pub(crate) fn has_scan(&self) -> bool {
        self.requests.iter().any(|read| read.request.is_scan())
    }

    /// Lets another node serve the reads.
    pub(crate) const fn forwardable(mut self) -> Self {
        self.is_forwardable = true;
        self
    }

    pub(crate) const fn is_forwardable(&self) -> bool {
        self.is_forwardable
    }

    /// Returns the reads, in the order in which [`execute`](Self::execute) visits them.
    pub(crate) fn reads(&self) -> &[Read] {
        &self.requests
    }

    /// Returns the user and the connection of the first read. The node's own reads count as one connection.
    pub(crate) fn client(&self) -> Client {
        let Some(Read { index, auth, .. }) = self.requests.first() else {
            return Client::default();
        };
        let state = self.batch.state.lock();
        // Each connection has one account, which lives at least as long as this job.
        let account = state.bills.get(*index).map(|bill| Arc::as_ptr(&bill.payer.account).addr());
        Client { user: auth.user(), connection: account.unwrap_or_default() }
    }

    /// Returns whether the deadline has passed.
    pub(crate) fn is_expired(&self, now: Instant) -> bool {
        now >= self.deadline
    }

    /// Gives every read the same response.
    pub(crate) fn respond(mut self, response: &Outcome) {
        for read in self.requests.drain(..) {
            self.batch.fill(read.index, response.clone());
        }
    }

    /// Responds to the reads for which `execute` returns a result, and returns a job with the rest. A result is withheld if its
    /// permission has been withdrawn meanwhile, or if there is no memory for it.
    pub(crate) fn execute(
        mut self,
        mut execute: impl FnMut(&ReadRequest, &dyn ResponseAccount) -> Option<Outcome<Response>>,
    ) -> Option<Self> {
        let batch = &self.batch;
        self.requests.retain(|Read { index, request, auth }| {
            let Some(result) = execute(request, &OpenBill { batch, index: *index }) else {
                return true;
            };
            let result = auth.recheck_read(request).and(result).map(Success::from);
            batch.fill(*index, batch.charge(*index, result, true));
            false
        });
        (!self.requests.is_empty()).then_some(self)
    }

    /// Returns whether the responses are sent in one frame, which limits their total size.
    pub(crate) fn shares_frame(&self) -> bool {
        self.batch.state.lock().bills.first().is_none_or(|bill| bill.payer.shares_frame)
    }

    /// Returns the caller's deadline.
    pub(crate) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Fails all reads with the same error.
    pub(crate) fn fail(self, error: &Fault) {
        self.respond(&Err(error.clone()));
    }
}

impl Drop for ReadJob {
    fn drop(&mut self) {
        let node = self.batch.node;
        for read in self.requests.drain(..) {
            self.batch.fill(read.index, Err(Fault::ShuttingDown { node }));
        }
    }
}

/// A caller that waits for the replica. [`Consensus`](kv_replica::Consensus) and [`Applier`](kv_state::Applier) carry
/// it along with its request.
#[derive(Debug)]
pub enum Waiter {
    /// A write or an administrative request.
    Write(Slot),
    /// A write that this node has forwarded to the leader.
    Forwarded(SharedSlot),
    /// Reads that wait for a read index.
    Read(ReadJob),
    /// A probe of the age of the node's data.
    Probe,
    /// An internal request, whose response is discarded.
    Internal,
}

impl Waiter {
    /// Returns whether it is a write whose caller has gone.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self, Self::Write(slot) if slot.is_abandoned())
    }

    /// Records that the call has reached a stage.
    pub(crate) fn reached(&self, stage: Stage, now: Instant) {
        match self {
            Self::Write(slot) => slot.batch.iter().for_each(|batch| batch.reached(stage, now)),
            Self::Read(job) => job.reached(stage, now),
            Self::Forwarded(_) | Self::Probe | Self::Internal => {}
        }
    }

    /// Charges the response to a write ahead of its delivery, or replaces it with [`Success::Withheld`].
    pub(crate) fn charge(&self, answer: Outcome) -> Outcome {
        match self {
            Self::Write(slot) => slot.charge(answer),
            Self::Forwarded(slot) => slot.charge(answer),
            Self::Read(_) | Self::Probe | Self::Internal => answer,
        }
    }

    /// Delivers the replica's response.
    pub(crate) fn answer(self, answer: Outcome) {
        match (self, answer) {
            (Self::Write(slot), answer) => slot.fill(answer),
            (Self::Forwarded(slot), answer) => slot.fill_if_ok(answer),
            (Self::Read(job), answer) => job.respond(&answer),
            (Self::Probe | Self::Internal, _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use kv_types::Revision;

    use super::*;

    fn block_on<F: Future>(future: F) -> F::Output {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        runtime.block_on(future)
    }

    fn written(revision: Revision) -> Outcome {
        Ok(Response::Written { revision, previous: None }.into())
    }

    #[test]
    fn dropped_slot_yields_unknown_outcome() {
        let batch = Batch::new(NodeId::new(3).unwrap(), 3);
        let slots: Vec<Slot> = (0..3).map(|index| batch.slot(index)).collect();
        #[expect(clippy::disallowed_methods, reason = "it races a real thread")]
        let filler = std::thread::spawn(move || {
            for (index, slot) in slots.into_iter().enumerate() {
                match index {
                    1 => drop(slot),
                    _ => slot.fill(written(Revision(index as u64))),
                }
            }
        });
        let answers = block_on(batch.wait_until(Instant::now() + Duration::from_secs(60)));
        filler.join().expect("no panic");
        assert_eq!(answers[0], Some(written(Revision::ZERO)));
        assert_matches!(answers[1], Some(Err(Fault::OutcomeUnknown { node, .. })) if node.get() == 3);
        assert_eq!(answers[2], Some(written(Revision(2))));
    }

    #[test]
    fn late_response_is_ignored() {
        let batch = Batch::new(NodeId::new(3).unwrap(), 2);
        batch.slot(0).fill(written(Revision(1)));
        let late = batch.slot(1);
        let answers = block_on(batch.wait_until(Instant::now()));
        assert_eq!(answers, [Some(written(Revision(1))), None]);
        late.fill(written(Revision(2)));
    }
}
