//! [`Preflight`]: admits writes to consensus on the leader.
//!
//! A potentially expensive command is measured first, off the apply thread, and rejected if it would stall other writes
//! (see [`Footprint`]). Other commands may overtake it meanwhile.
//!
//! While the store is damaged, every command is checked for reads of the damaged keys. If no member has an intact copy, no
//! node could apply such a command, or any entry after it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kv_replica::Proposal;
use kv_state::{Budget, Footprint, Reads, StateReader};
use kv_types::{Fault, Overload};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};

use crate::{
    base::{
        inbox::{Class, Load},
        local::LocalNode,
    },
    handle::{ConsensusHandle, pending::Waiter, work::Work},
};

/// A measurement that takes longer starts over in the slow lane, so that a lock never waits behind a large delete.
const FAST_LANE_TIME: Duration = Duration::from_millis(20);
const FAST_LANE_THREADS: usize = 2;
/// Bytes of the commands that wait to be measured.
const QUEUE_BYTES: usize = 128 << 20;
/// The memory that a waiting command takes beyond its own bytes.
const TASK_BYTES: usize = 2 << 10;

/// The time for which a command waits for the repair of its keys, and the interval between its checks.
const REPAIR_TIME: Duration = Duration::from_secs(1);
const REPAIR_POLL: Duration = Duration::from_millis(50);

/// The queue and threads for measuring commands.
#[derive(Debug)]
pub(crate) struct Preflight {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    state: StateReader,
    queue: Semaphore,
    fast_lane: Semaphore,
    slow_lane: Semaphore,
}

impl Preflight {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        consensus: Arc<ConsensusHandle>,
        state: StateReader,
    ) -> Self {
        Self {
            local,
            consensus,
            state,
            queue: Semaphore::new(QUEUE_BYTES),
            fast_lane: Semaphore::new(FAST_LANE_THREADS),
            slow_lane: Semaphore::new(1),
        }
    }

    /// Proposes cheap commands at once, and the others once they have been measured.
    pub(crate) fn propose(
        self: &Arc<Self>,
        proposals: impl ExactSizeIterator<Item = Proposal<Waiter>>,
        deadline: Instant,
    ) {
        let mut cheap = Vec::with_capacity(proposals.len());
        let is_damaged = self.state.is_damaged();
        for proposal in proposals {
            let footprint = Footprint::of(&proposal.command);
            if footprint.is_none() && !is_damaged {
                cheap.push(proposal);
                continue;
            }
            let this = Arc::clone(self);
            drop(kv_runtime::spawn(async move {
                match this.admit(&proposal.command, footprint, deadline).await {
                    Ok(()) => this.enqueue(vec![proposal], deadline),
                    Err(error) => proposal.waiter.answer(Err(error)),
                }
            }));
        }
        if !cheap.is_empty() {
            self.enqueue(cheap, deadline);
        }
    }

    fn enqueue(&self, proposals: Vec<Proposal<Waiter>>, deadline: Instant) {
        let bytes = proposals.iter().map(|proposal| proposal.command.len()).sum();
        let load = Load { items: proposals.len(), bytes };
        let work = Work::Propose { proposals, deadline };
        if let Err(Work::Propose { proposals, .. }) =
            self.consensus.queue.offer(Class::Client, load, work)
        {
            for proposal in proposals {
                proposal.waiter.answer(Err(Overload::WriteQueue.at(self.local.node())));
            }
        }
    }

    async fn admit(
        self: &Arc<Self>,
        command: &Bytes,
        footprint: Option<Footprint>,
        deadline: Instant,
    ) -> Result<(), Fault> {
        let node = self.local.node();
        let bytes = u32::try_from(command.len() + TASK_BYTES).unwrap_or(u32::MAX);
        let Ok(_queued) = self.queue.try_acquire_many(bytes) else {
            return Err(Overload::WriteQueue.at(node));
        };
        // Leave time to commit and apply: a rejection is better than an unknown outcome.
        let timeout = deadline.saturating_duration_since(Instant::now()) * 3 / 4;
        let deadline = Instant::now() + timeout;
        self.await_readable(command, deadline).await?;
        let Some(footprint) = footprint.map(Arc::new) else { return Ok(()) };
        for (lane, time) in [(&self.fast_lane, FAST_LANE_TIME), (&self.slow_lane, timeout)] {
            let Ok(Ok(_permit)) = timeout_at(deadline, lane.acquire()).await else { break };
            let (this, footprint) = (Arc::clone(self), Arc::clone(&footprint));
            let checked = kv_runtime::spawn_blocking(move || {
                let until = deadline.min(Instant::now() + time);
                let is_late = || Instant::now() >= until || *this.local.lifecycle.drained.borrow();
                footprint.check(&this.state, Budget::default(), &is_late)
            });
            match checked.await {
                Ok(Err(Fault::Timeout { .. })) => {}
                // The measurement has found new damage.
                Ok(Err(Fault::Storage { .. })) => {
                    return self.await_readable(command, deadline).await;
                }
                Ok(verdict) => return verdict,
                Err(_cancelled) => return Err(Fault::ShuttingDown { node }),
            }
        }
        Err(Fault::Timeout { node })
    }

    /// Waits briefly until this node can read everything that a command needs.
    async fn await_readable(&self, command: &Bytes, deadline: Instant) -> Result<(), Fault> {
        let (node, deadline) = (self.local.node(), deadline.min(Instant::now() + REPAIR_TIME));
        while self.state.is_damaged() {
            let (state, command) = (self.state.clone(), command.clone());
            let permit = self.fast_lane.acquire().await;
            let checked =
                kv_runtime::spawn_blocking(move || Reads(&state).check_readable(&command)).await;
            drop(permit);
            match checked {
                Ok(Err(_damaged)) if Instant::now() + REPAIR_POLL < deadline => {
                    sleep(REPAIR_POLL).await
                }
                Ok(verdict) => return verdict,
                Err(_cancelled) => return Err(Fault::ShuttingDown { node }),
            }
        }
        Ok(())
    }
}
