//! [`Preflight`]: admits writes to consensus on the leader.
//!
//! A potentially expensive command is measured first, off the apply thread, and rejected if it would stall other writes
//! (see [`Footprint`]). Other commands may overtake it meanwhile.
//!
//! The applier repeats the scans of such a command, and nothing can overtake it there. So each user has a budget for the entries that
//! its unapplied commands will scan, and further ones wait here. Those that scan little, such as a lock's, need none.
//!
//! While the store is damaged, every command is checked for reads of the damaged keys. If no member has an intact copy, no
//! node could apply such a command, or any entry after it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use kv_replica::Proposal;
use kv_state::{Budget, Footprint, NOBODY, Reads, StateReader, UserId, command::signer_of};
use kv_types::{Fault, Overload, Threshold};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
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
/// A command that scans at most this many entries is light.
const LIGHT_ENTRIES: Threshold = Threshold::new("light scan", 1 << 10);
/// The entries that the unapplied commands of one user may scan, which takes about 10 ms. A larger command needs all of them.
const USER_ENTRIES: Threshold = Threshold::new("unapplied scans", 1 << 16);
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
    fast_lane: Arc<Semaphore>,
    slow_lane: Arc<Semaphore>,
    /// The users whose commands are waiting or being measured.
    scanners: Mutex<BTreeMap<UserId, Weak<Semaphore>>>,
    /// The users who have unapplied scans.
    budgets: Mutex<BTreeMap<UserId, Weak<Semaphore>>>,
}

/// Returns the semaphore of a user, which lasts while it is in use.
fn semaphore_of(
    users: &Mutex<BTreeMap<UserId, Weak<Semaphore>>>,
    user: UserId,
    permits: usize,
) -> Arc<Semaphore> {
    let mut users = users.lock();
    users.get(&user).and_then(Weak::upgrade).unwrap_or_else(|| {
        users.retain(|_, it| it.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(permits));
        users.insert(user, Arc::downgrade(&semaphore));
        semaphore
    })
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
            fast_lane: Arc::new(Semaphore::new(FAST_LANE_THREADS)),
            slow_lane: Arc::new(Semaphore::new(1)),
            scanners: Mutex::default(),
            budgets: Mutex::default(),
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
        for mut proposal in proposals {
            let footprint = Footprint::of(&proposal.command);
            if footprint.is_none() && !is_damaged {
                cheap.push(proposal);
                continue;
            }
            let this = Arc::clone(self);
            drop(kv_runtime::spawn(async move {
                match this.admit(&proposal.command, footprint, deadline).await {
                    Ok(scans) => {
                        if let Waiter::Write(slot) = &mut proposal.waiter {
                            slot.scans = scans;
                        }
                        this.enqueue(vec![proposal], deadline);
                    }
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

    /// Returns the share of its user's budget that a command takes.
    async fn admit(
        self: &Arc<Self>,
        command: &Bytes,
        footprint: Option<Footprint>,
        deadline: Instant,
    ) -> Result<Option<OwnedSemaphorePermit>, Fault> {
        let node = self.local.node();
        let bytes = u32::try_from(command.len() + TASK_BYTES).unwrap_or(u32::MAX);
        let Ok(_queued) = self.queue.try_acquire_many(bytes) else {
            return Err(Overload::WriteQueue.at(node));
        };
        // Leave time to commit and apply: a rejection is better than an unknown outcome.
        let timeout = deadline.saturating_duration_since(Instant::now()) * 3 / 4;
        let deadline = Instant::now() + timeout;
        self.await_readable(command, deadline).await?;
        let Some(footprint) = footprint.map(Arc::new) else { return Ok(None) };
        let user = signer_of(command).unwrap_or(NOBODY);
        let admitted = async {
            let entries = self.measure(&footprint, user, deadline).await?;
            if entries <= LIGHT_ENTRIES.get() as u64 || footprint.revokes_lease() {
                return Ok(None);
            }
            let budget = semaphore_of(&self.budgets, user, USER_ENTRIES.get());
            let share = u32::try_from(entries.min(USER_ENTRIES.get() as u64)).unwrap_or(u32::MAX);
            Ok(budget.acquire_many_owned(share).await.ok())
        };
        match timeout_at(deadline, admitted).await.unwrap_or(Err(Fault::Timeout { node })) {
            // The measurement has found new damage.
            Err(Fault::Storage { .. }) => {
                self.await_readable(command, deadline).await.map(|()| None)
            }
            admitted => admitted,
        }
    }

    /// Returns the entries that a command scans. Each attempt allows more than the last, so that no command waits for a much
    /// larger one.
    async fn measure(
        self: &Arc<Self>,
        footprint: &Arc<Footprint>,
        user: UserId,
        deadline: Instant,
    ) -> Result<u64, Fault> {
        let light = LIGHT_ENTRIES.get() as u64;
        if let Some(entries) =
            self.attempt(&self.fast_lane, footprint, FAST_LANE_TIME, light).await?
        {
            return Ok(entries);
        }
        // One user must not occupy all threads of the fast lane.
        let scanner = semaphore_of(&self.scanners, user, 1).acquire_owned().await;
        let measured = self.attempt(&self.fast_lane, footprint, FAST_LANE_TIME, u64::MAX).await?;
        drop(scanner);
        if let Some(entries) = measured {
            return Ok(entries);
        }
        let time = deadline.saturating_duration_since(Instant::now());
        let measured = self.attempt(&self.slow_lane, footprint, time, u64::MAX).await?;
        measured.ok_or(Fault::Timeout { node: self.local.node() })
    }

    /// Measures a command on a thread of `lane`. Returns `None` if that takes longer than `time`, or more than `entries_max`.
    async fn attempt(
        self: &Arc<Self>,
        lane: &Arc<Semaphore>,
        footprint: &Arc<Footprint>,
        time: Duration,
        entries_max: u64,
    ) -> Result<Option<u64>, Fault> {
        let (permit, this) = (Arc::clone(lane).acquire_owned().await, Arc::clone(self));
        let footprint = Arc::clone(footprint);
        let (abandoned, _waiting) = oneshot::channel::<()>();
        let checked = kv_runtime::spawn_blocking(move || {
            let (_permit, until) = (permit, Instant::now() + time);
            let is_late = |entries| {
                entries > entries_max
                    || Instant::now() >= until
                    || abandoned.is_closed()
                    || *this.local.lifecycle.drained.borrow()
            };
            footprint.check(&this.state, Budget::default(), &is_late)
        });
        match checked.await {
            Ok(Err(Fault::Timeout { .. })) => Ok(None),
            Ok(verdict) => verdict.map(Some),
            Err(_cancelled) => Err(Fault::ShuttingDown { node: self.local.node() }),
        }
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
