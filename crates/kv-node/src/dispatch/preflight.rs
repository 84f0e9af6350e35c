//! [`Preflight`]: admits writes to consensus on the leader.
//!
//! A potentially expensive command is measured first, off the apply thread, and rejected if it would stall other writes
//! (see [`Footprint`]). Other commands may overtake it meanwhile.
//!
//! The applier repeats the scans of such a command, so they pass the node's scan gate. Those that scan little, such as a lock's, and
//! revocations never wait there.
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
use kv_state::{Budget, Footprint, NOBODY, StateReader, UserId, command::signer_of};
use kv_types::{Fault, Overload, Threshold};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, oneshot},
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
/// Bytes of the commands that wait to be measured.
const QUEUE_BYTES: usize = 128 << 20;
/// The memory that a waiting command takes beyond its own bytes.
const TASK_BYTES: usize = 2 << 10;

/// The time for which a command waits for the repair of its keys, and the interval between its checks.
const REPAIR_TIME: Duration = Duration::from_secs(1);
const REPAIR_POLL: Duration = Duration::from_millis(50);

/// The kind of a command that must be measured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Revocation,
    Scan,
}

/// The queue and threads for measuring commands.
#[derive(Debug)]
pub(crate) struct Preflight {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    state: StateReader,
    queue: Semaphore,
    fast_lane: Arc<Semaphore>,
    slow_lane: Arc<Semaphore>,
    /// The users whose commands are waiting or being measured. A revocation never queues behind a scan.
    scanners: Mutex<BTreeMap<(UserId, Kind), Weak<Semaphore>>>,
}

fn user_of(command: &[u8]) -> UserId {
    signer_of(command).unwrap_or(NOBODY)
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
            let kind = Footprint::of(&proposal.command)
                .map(|it| if it.revokes_lease() { Kind::Revocation } else { Kind::Scan });
            if kind.is_none() && !is_damaged {
                cheap.push(proposal);
                continue;
            }
            let this = Arc::clone(self);
            drop(kv_runtime::spawn(async move {
                match this.admit(&proposal.command, kind, deadline).await {
                    Ok(()) => this.enqueue(vec![proposal], deadline),
                    Err(error) => proposal.waiter.answer(Err(error)),
                }
            }));
        }
        if !cheap.is_empty() {
            self.consensus.scans.on_writes(cheap.iter().map(|it| user_of(&it.command)));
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

    /// Waits until a command may be proposed.
    async fn admit(
        self: &Arc<Self>,
        command: &Bytes,
        kind: Option<Kind>,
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
        let Some(kind) = kind else { return Ok(()) };
        let measured = timeout_at(deadline, self.measure(command, kind, deadline)).await;
        match measured.unwrap_or(Err(Fault::Timeout { node })) {
            // The measurement has found new damage.
            Err(Fault::Storage { .. }) => self.await_readable(command, deadline).await,
            admitted => admitted,
        }
    }

    /// Measures a command. Each attempt allows more than the last, so that no command waits for a much larger one.
    async fn measure(
        self: &Arc<Self>,
        command: &Bytes,
        kind: Kind,
        deadline: Instant,
    ) -> Result<(), Fault> {
        let (user, gate) = (user_of(command), &self.consensus.scans);
        let light = LIGHT_ENTRIES.get() as u64;
        if self.attempt(&self.fast_lane, command, FAST_LANE_TIME, light).await? {
            gate.on_writes([user]);
            return Ok(());
        }
        // One user must not occupy all threads of the fast lane.
        let turn = self.scanner((user, kind)).acquire_owned().await;
        gate.on_scan(user);
        if kind == Kind::Scan {
            gate.pass(user).await;
        }
        if self.attempt(&self.fast_lane, command, FAST_LANE_TIME, u64::MAX).await? {
            return Ok(());
        }
        // Otherwise, the user's commands would gather in the slow lane, beyond the gate.
        let _turn = (kind == Kind::Scan && gate.delays_others(user)).then_some(turn);
        let time = deadline.saturating_duration_since(Instant::now());
        let is_measured = self.attempt(&self.slow_lane, command, time, u64::MAX).await?;
        is_measured.then_some(()).ok_or(Fault::Timeout { node: self.local.node() })
    }

    /// Returns the semaphore of a user, which lasts while it is in use.
    fn scanner(&self, user: (UserId, Kind)) -> Arc<Semaphore> {
        let mut users = self.scanners.lock();
        users.get(&user).and_then(Weak::upgrade).unwrap_or_else(|| {
            users.retain(|_, it| it.strong_count() > 0);
            let semaphore = Arc::new(Semaphore::new(1));
            users.insert(user, Arc::downgrade(&semaphore));
            semaphore
        })
    }

    /// Measures a command on a thread of `lane`. Returns `false` if that takes longer than `time`, or more than `entries_max`.
    async fn attempt(
        self: &Arc<Self>,
        lane: &Arc<Semaphore>,
        command: &Bytes,
        time: Duration,
        entries_max: u64,
    ) -> Result<bool, Fault> {
        let (permit, this) = (Arc::clone(lane).acquire_owned().await, Arc::clone(self));
        let command = command.clone();
        let (abandoned, _waiting) = oneshot::channel::<()>();
        let checked = kv_runtime::spawn_blocking(move || {
            // Decoded only now: a small operation then takes tens of times its length, which the queue does not count.
            let Some(footprint) = Footprint::of(&command) else { return Ok(0) };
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
            Ok(Err(Fault::Timeout { .. })) => Ok(false),
            Ok(verdict) => verdict.map(|_entries| true),
            Err(_cancelled) => Err(Fault::ShuttingDown { node: self.local.node() }),
        }
    }

    /// Waits briefly until this node can read everything that a command needs.
    async fn await_readable(&self, command: &Bytes, deadline: Instant) -> Result<(), Fault> {
        let (node, deadline) = (self.local.node(), deadline.min(Instant::now() + REPAIR_TIME));
        while self.state.is_damaged() {
            let (state, command) = (self.state.clone(), command.clone());
            let permit = self.fast_lane.acquire().await;
            let checked = kv_runtime::spawn_blocking(move || state.check_readable(&command)).await;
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
