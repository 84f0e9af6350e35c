//! Waits for the memory of responses that have found none.
//!
//! The size of a response is known only once it is built. If it cannot be charged then, it is dropped, so that a waiting request
//! holds no data:
//!
//! | request | once there is memory | if there is none in time |
//! |---|---|---|
//! | a read | it is dispatched again | `Saturated` |
//! | a write that has been applied | its response is built from history, on this node | an error that says so |
//! | a new write with a large response, while others wait | it is dispatched | `Saturated`, without effect |
//!
//! A call never waits while it holds shared memory, so calls cannot wait for each other.

use bytes::Bytes;
use kv_runtime::spawn_blocking;
use kv_state::{
    limits::TRANSACTION_BYTES_MAX,
    response_size::total_bytes,
    withheld::{rebuild, withhold},
};
use kv_types::{Fault, Outcome, Overload, Success, Withheld};
use raft_core::NodeId;
use tokio::time::{Instant, timeout_at};

use super::{
    Charge, MemoryBudget, RequestContext, Service,
    admit::{Action, Pending},
    call::Call,
};
use kv_node::{
    base::holds::{Hold, WRITE_HOLD_TIME},
    handle::pending::response_of,
};

/// The number of threads that estimate and rebuild responses.
pub(super) const THREADS: usize = 2;

/// The result of a request that needs no further attempt, unless it [lacks memory](Self::lacks_memory).
#[derive(Debug)]
pub(super) struct Settled {
    pub(super) answer: Outcome,
    pub(super) charge: Charge,
    source: Option<Box<Source>>,
}

/// The means to build a response again.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is always boxed")]
enum Source {
    /// A read, which has not been recorded yet, and the size of its response.
    Read(Pending, usize),
    Write(AppliedWrite),
}

#[derive(Clone, Debug)]
struct AppliedWrite {
    command: Bytes,
    hold: Hold,
    deadline: Instant,
}

impl From<Outcome> for Settled {
    fn from(answer: Outcome) -> Self {
        Self { answer, charge: Charge::default(), source: None }
    }
}

impl Settled {
    /// Creates the result of `pending`.
    pub(super) fn new(pending: &Pending, answer: Outcome, charge: Charge) -> Self {
        let mut source = None;
        if (matches!(answer, Ok(Success::Withheld(_))) || charge.bytes() > 0)
            && let (Action::Write { command, .. }, Some(hold)) = (&pending.action, &pending.hold)
        {
            // Only a native client can fetch the response with a retry. A client that gives up earlier ends the wait.
            let timeout = if pending.ctx.protocol.server_retries() {
                WRITE_HOLD_TIME
            } else {
                pending.timeout
            };
            let (command, hold, deadline) =
                (command.clone(), hold.clone(), pending.arrived + timeout);
            source = Some(Box::new(Source::Write(AppliedWrite { command, hold, deadline })));
        }
        Self { answer, charge, source }
    }

    /// Creates the result of a read whose response of `bytes` has found no memory.
    pub(super) fn unread(node: NodeId, pending: Pending, bytes: usize) -> Self {
        // From here on, the client's own task holds the request.
        let pending = Pending { caller: None, ..pending };
        let source = Some(Box::new(Source::Read(pending, bytes)));
        Self { source, ..Err(Overload::ResponseMemory.at(node)).into() }
    }

    pub(super) fn lacks_memory(&self) -> bool {
        self.withheld().is_some() || matches!(self.source.as_deref(), Some(Source::Read(..)))
    }

    fn withheld(&self) -> Option<(Withheld, &AppliedWrite)> {
        let Source::Write(write) = self.source.as_deref()? else { return None };
        let Ok(Success::Withheld(withheld)) = self.answer else { return None };
        Some((withheld, write))
    }

    /// Returns the size of the response, whether it is present or not.
    fn bytes(&self) -> usize {
        match (&self.answer, self.source.as_deref()) {
            (Ok(Success::Withheld(withheld)), _) => withheld.bytes,
            (Ok(success), _) => success.response().map_or(0, total_bytes),
            (Err(_), Some(Source::Read(_, bytes))) => *bytes,
            (Err(_), _) => 0,
        }
    }

    /// Replaces a charged response with what makes a native client retry, and frees its memory.
    fn release(&mut self, node: NodeId) {
        if let Some(response) = response_of(&self.answer) {
            let withheld = withhold(node, response).filter(|_| self.source.is_some());
            let retry = Overload::BatchSize.at(node);
            self.answer = withheld.map(Success::Withheld).ok_or(retry);
        }
        self.charge = Charge::default();
    }
}

impl Service {
    /// Gives up the responses that the frame of a native batch cannot hold, so that no memory is held or awaited for them.
    pub(super) fn limit_to_frame(&self, batch: &mut [Settled]) {
        let (node, mut total) = (self.local.node(), 0);
        for settled in batch {
            let bytes = settled.bytes();
            if total == 0 || total + bytes <= TRANSACTION_BYTES_MAX {
                total += bytes;
            } else if settled.charge.bytes() > 0 || settled.lacks_memory() {
                settled.release(node);
                self.give_up(settled, &Overload::BatchSize.at(node));
            }
        }
    }

    /// Forgoes building a response again. A read is recorded as failed with `error`.
    pub(super) fn give_up(&self, settled: &mut Settled, error: &Fault) {
        if let Some(Source::Read(pending, _bytes)) = settled.source.take().map(|source| *source) {
            self.record_response(pending, Some(error), None);
        }
    }

    /// Completes the results of one client that lack memory.
    pub(super) async fn wait_for_memory(&self, ctx: &RequestContext, batch: &mut [Settled]) {
        if batch.iter().any(|settled| settled.withheld().is_some()) {
            self.rebuild_writes(ctx, batch).await;
        }
        while self.repeat_reads(ctx, batch).await {}
    }

    async fn rebuild_writes(&self, ctx: &RequestContext, batch: &mut [Settled]) {
        let node = self.local.node();
        batch.iter_mut().filter(|it| it.charge.is_shared()).for_each(|it| it.release(node));
        let (mut slots, mut writes) = (Vec::new(), Vec::new());
        for settled in batch {
            if let Some((withheld, write)) = settled.withheld() {
                writes.push((withheld, write.clone()));
                slots.push((withheld, settled));
            }
        }
        match self.rebuild(ctx, writes).await {
            Ok((answers, mut charge)) => {
                for ((_, settled), answer) in slots.into_iter().zip(answers) {
                    *settled =
                        Settled { answer, charge: std::mem::take(&mut charge), source: None };
                }
            }
            Err(cause) if ctx.protocol.server_retries() => {
                for (withheld, settled) in slots {
                    *settled = Err(withheld.lost(node, &cause)).into();
                }
            }
            // A withheld response makes the client retry.
            Err(_cause) => {}
        }
    }

    /// Builds the responses to writes, once this node has applied them and has memory for all of them.
    async fn rebuild(
        &self,
        ctx: &RequestContext,
        writes: Vec<(Withheld, AppliedWrite)>,
    ) -> Result<(Vec<Outcome>, Charge), Fault> {
        let deadline = writes.iter().map(|it| it.1.deadline).max().unwrap_or_else(Instant::now);
        let revision = writes.iter().map(|it| it.0.revision).max().unwrap_or_default();
        self.await_revision(revision, deadline).await?;
        let payer = ctx.payer();
        let cost = payer.cost(writes.iter().map(|it| it.0.bytes).sum());
        let charge = timeout_at(deadline, payer.account.charge(cost)).await;
        let charge = charge.map_err(|_elapsed| Overload::ResponseMemory.at(self.local.node()))?;
        let state = self.state.clone();
        self.run_blocking(move || {
            let answers = writes
                .into_iter()
                .map(|(it, to)| rebuild(it, to.command, &state, to.hold.pin()).map(Success::from));
            (answers.collect(), charge)
        })
        .await
    }

    /// Dispatches the reads that lack memory again, once there is some. Returns whether it did.
    async fn repeat_reads(&self, ctx: &RequestContext, batch: &mut [Settled]) -> bool {
        let mut may_wait = !batch.iter().any(|settled| settled.charge.is_shared());
        let (payer, mut reads, mut slots) = (ctx.payer(), Vec::new(), Vec::new());
        let (mut cost, mut deadline) = (0, Instant::now());
        for settled in batch {
            let source = settled.source.take_if(|source| matches!(**source, Source::Read(..)));
            let Some(Source::Read(mut pending, bytes)) = source.map(|it| *it) else { continue };
            pending.prepaid = payer.cost(bytes);
            cost += pending.prepaid;
            // The rest of the time is left for the read.
            deadline = deadline.max(pending.arrived + pending.timeout * 3 / 4);
            // A small response also gets memory from its own connection, which depends on no other call.
            may_wait &= !pending.holds_memory || cost <= MemoryBudget::SMALL;
            reads.push(pending);
            slots.push(settled);
        }
        if reads.is_empty() {
            return false;
        }
        let mut call = Call::new(self, reads.len());
        reads.into_iter().for_each(|pending| call.push(Ok(pending)));
        let charge = match may_wait {
            true => timeout_at(deadline, payer.account.charge(cost)).await.ok(),
            false => None,
        };
        let Some(mut charge) = charge else {
            call.reject(&Overload::ResponseMemory.at(self.local.node()));
            return false;
        };
        for (slot, settled) in slots.into_iter().zip(call.run().await) {
            *slot = settled;
            if slot.answer.is_ok() {
                slot.charge.merge(std::mem::take(&mut charge));
            }
        }
        true
    }

    /// Queues a write behind the responses that wait for memory, unless its own is small. Until it is dispatched, it can still be
    /// rejected without effect.
    pub(super) async fn wait_for_turn(&self, pending: &Pending) -> Result<(), Fault> {
        let Action::Write { command, return_previous, .. } = &pending.action else { return Ok(()) };
        let (command, return_previous) = (command.clone(), *return_previous);
        let timeout = pending.timeout.saturating_sub(pending.arrived.elapsed());
        let (state, limit) = (self.state.clone(), MemoryBudget::SMALL);
        let turn = async {
            if self
                .run_blocking(move || state.may_return_more(command, return_previous, limit))
                .await?
            {
                drop(self.memory().reserve_response(limit).await);
            }
            Ok(())
        };
        // The second half is left for the write.
        let turn = tokio::time::timeout(timeout / 2, turn).await;
        turn.unwrap_or(Err(Overload::ResponseMemory.at(self.local.node())))
    }

    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Fault> {
        let _permit = self.response_threads.acquire().await;
        let node = self.local.node();
        spawn_blocking(work).await.map_err(|_cancelled| Fault::ShuttingDown { node })
    }
}
