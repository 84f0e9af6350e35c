//! [`Router`]: where the requests of clients go. Their answers are waited for once per call (`call.rs`).
//!
//! ```text
//! write  limits ─► encoded once ─┬─ this node leads: consensus inbox ──────────────┐
//!                                ├─ another leads: forwarded, one hop ─────────────┼─► slots ─► one wake-up
//!                                └─ nobody known: wait for a part of the time left │
//! read   by its consistency: consensus (read index) · gate (revision) · at once ───┘
//! ```
//!
//! Dropping the handler cancels nothing: what was handed over continues.
//!
//! Everything up to the first wait happens in the order in which a connection's requests came, except for writes that are
//! measured first (`preflight.rs`).

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::future::{FusedFuture as _, FutureExt as _};
use kv_replica::{Answer, Proposal};
use kv_state::{
    level::{self, Level},
    limits::Limits,
};
use raft_core::{LogIndex, NodeId};
use raft_rpc::{
    AdminRequest, Consistency, Request, Response, TimedRequest, WatchRequest, WireError,
};
use tokio::time::timeout;

use crate::node::{
    auth::Pass,
    base::inbox::{Class, Load},
    cluster::forward::{ForwardJob, Forwarded, Forwarder},
    dispatch::{bootstrap, preflight},
    handle::{
        pending::{Batch, ReadJob, ReadRequest, Slot, Waiter, overloaded},
        shared::{Shared, Work},
    },
    read::{gate::check_age, watchers::Asked},
    service::call::{Call, Open, What, consistency},
    telemetry::metrics::Operation,
};

/// How long the changes of a watcher may take to be read beyond its time.
const READ_TIME: Duration = Duration::from_secs(5);

/// Where requests go.
#[derive(Debug)]
pub(crate) struct Router {
    pub(crate) shared: Arc<Shared>,
    limits: Limits,
    /// How fresh transactions of reads alone have to be: their requests cannot say it.
    pub(crate) transactions: Consistency,
}

impl Router {
    /// Over the node.
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let limits = shared.limits.clone();
        Self::with_terms(shared, limits, Consistency::Linearizable)
    }

    /// For a protocol with limits and transactions of its own.
    pub(crate) const fn with_terms(
        shared: Arc<Shared>,
        limits: Limits,
        transactions: Consistency,
    ) -> Self {
        Self { shared, limits, transactions }
    }

    /// Whether a request is within the limits of this node and the level of the cluster.
    pub(crate) fn check(&self, request: &Request) -> Result<(), WireError> {
        let node = self.shared.node();
        self.limits.check(node, request)?;
        match level::needed(request) {
            Level::ONE => Ok(()),
            needed => {
                let applied = self.shared.gate.applied();
                let (target, uptime) = (self.shared.first_level(), self.shared.clock.now());
                if bootstrap::is_under_way(needed, target, uptime, &applied) {
                    // The client comes again soon.
                    return Err(WireError::NoLeader { node });
                }
                level::check(node, needed, applied.level)
            }
        }
    }

    /// Answers one request that came in another way than over a connection of the native protocol.
    pub(crate) async fn ask(
        self: Arc<Self>,
        from: &Arc<str>,
        pass: Arc<Pass>,
        request: Request,
        patience: Duration,
    ) -> Answer {
        if let Request::Watch(request) = request {
            return self.watch(request, patience, &pass).await;
        }
        let node = self.shared.node();
        let timeout_ms = u32::try_from(patience.as_millis()).unwrap_or(u32::MAX);
        let asked = vec![TimedRequest { timeout_ms, request }];
        self.ask_all(from, pass, asked).await.pop().unwrap_or(Err(WireError::Timeout { node }))
    }

    /// The same for several that are no watches.
    pub(crate) async fn ask_all(
        self: Arc<Self>,
        from: &Arc<str>,
        pass: Arc<Pass>,
        mut requests: Vec<TimedRequest>,
    ) -> Vec<Answer> {
        let is_new = |timed: &&TimedRequest| level::needed(&timed.request) > Level::ONE;
        if let Some(timed) = requests.iter().find(is_new) {
            // A native client would come again.
            let patience = Duration::from_millis(timed.timeout_ms.into()) / 2;
            let begun = Instant::now();
            bootstrap::first_level(&self.shared, patience).await;
            take_off(&mut requests, begun.elapsed());
        }
        let (call, round) = Call::begin(self, Arc::clone(from), pass, requests);
        call.repeating().finish(round).await
    }

    /// The oldest revision that can be read here.
    pub(crate) fn oldest_revision(&self) -> u64 {
        self.shared.gate.applied().oldest_revision
    }

    /// Whether this node can answer linearizable reads: one that a quorum has to confirm.
    pub(crate) async fn confirm(&self, deadline: Instant) -> Answer {
        let pass = Pass::of_node(&self.shared.access);
        self.read(ReadRequest::Members, Operation::Admin, deadline, &pass).await
    }

    /// One attempt at a read that has been checked.
    async fn read(
        &self,
        request: ReadRequest,
        operation: Operation,
        deadline: Instant,
        pass: &Arc<Pass>,
    ) -> Answer {
        let open = [Open::new(0, operation, What::Read(request))];
        let round = self.hand_over(&open, deadline, None, pass);
        let answer = round.wait_until(deadline).await.pop().flatten();
        answer.unwrap_or(Err(WireError::Timeout { node: self.shared.node() }))
    }

    /// Hands the requests of one round over; every slot of the returned batch will be filled.
    pub(crate) fn hand_over(
        &self,
        open: &[Open],
        deadline: Instant,
        hint: Option<NodeId>,
        pass: &Arc<Pass>,
    ) -> Arc<Batch> {
        let node = self.shared.node();
        let batch = Batch::new(node, open.len());
        let mut writes = Writes::default();
        let (mut linearizable, mut stale) = (Vec::new(), Vec::new());
        for (slot, open) in open.iter().enumerate() {
            match &open.what {
                What::Write { command, return_previous } => {
                    writes.push((slot, command.clone(), *return_previous));
                }
                What::Admin(request) => {
                    self.administer(batch.slot(slot), request.clone(), deadline, hint);
                }
                What::Read(request) => match consistency(request) {
                    Consistency::Linearizable => linearizable.push((slot, request.clone())),
                    // This node never had any data, so it cannot tell that a key is missing.
                    Consistency::Stale { .. } | Consistency::AtLeast(_)
                        if self.shared.gate.applied().index == LogIndex(0) =>
                    {
                        batch.slot(slot).fill(Err(WireError::NoLeader { node }));
                    }
                    Consistency::AtLeast(revision) => {
                        let job = ReadJob::new(
                            Arc::clone(&batch),
                            vec![(slot, request.clone())],
                            deadline,
                            Arc::clone(pass),
                        );
                        self.shared.gate.when_at_revision(revision, job);
                    }
                    Consistency::Stale { .. } if !self.shared.is_whole.load(Ordering::Acquire) => {
                        let reason = "it is recovering its data from the other nodes".to_owned();
                        batch.slot(slot).fill(Err(WireError::Storage { node, reason }));
                    }
                    Consistency::Stale { max_age_ms } => {
                        match check_age(node, self.shared.leader_age(), max_age_ms) {
                            Ok(()) => stale.push((slot, request.clone())),
                            Err(error) => batch.slot(slot).fill(Err(error)),
                        }
                    }
                },
            }
        }
        if !stale.is_empty() {
            self.shared.gate.serve(ReadJob::new(
                Arc::clone(&batch),
                stale,
                deadline,
                Arc::clone(pass),
            ));
        }
        if !linearizable.is_empty() {
            let load = Load { items: linearizable.len(), bytes: 0 };
            let job = ReadJob::new(Arc::clone(&batch), linearizable, deadline, Arc::clone(pass));
            if let Err(Work::Read(job)) =
                self.shared.inbox.offer(Class::Client, load, Work::Read(job))
            {
                job.refuse(&overloaded(node));
            }
        }
        if !writes.is_empty() {
            self.write(&batch, writes, deadline, hint);
        }
        batch
    }

    /// Hands writes to consensus here, or to the leader.
    fn write(&self, batch: &Arc<Batch>, writes: Writes, deadline: Instant, hint: Option<NodeId>) {
        let known = self.shared.leadership.borrow().leader;
        match hint.or(known) {
            Some(leader) if leader == self.shared.id => self.propose(batch, writes, deadline),
            Some(leader) => self.forward(batch, writes, deadline, leader),
            None => self.refuse(batch, writes),
        }
    }

    /// As nobody is known to lead.
    fn refuse(&self, batch: &Arc<Batch>, writes: Writes) {
        for (slot, _command, _previous) in writes {
            batch.slot(slot).fill(Err(WireError::NoLeader { node: self.shared.node() }));
        }
    }

    fn propose(&self, batch: &Arc<Batch>, writes: Writes, deadline: Instant) {
        let proposals = writes.into_iter().map(|(slot, command, return_previous)| Proposal {
            command,
            return_previous,
            waiter: Waiter::Write(batch.slot(slot)),
        });
        preflight::propose(&self.shared, proposals, deadline);
    }

    fn forward(&self, batch: &Arc<Batch>, writes: Writes, deadline: Instant, leader: NodeId) {
        let Some(forwarder) = self.forwarder(leader) else { return self.refuse(batch, writes) };
        let jobs = writes.into_iter().map(|(slot, command, return_previous)| ForwardJob {
            what: Forwarded::Write { command, return_previous },
            deadline,
            slot: batch.slot(slot),
        });
        let error = overloaded(self.shared.node());
        for job in forwarder.send(jobs.collect()).err().unwrap_or_default() {
            job.slot.fill(Err(error.clone()));
        }
    }

    /// Hands a change of the cluster itself to consensus here, or to the leader.
    pub(crate) fn administer(
        &self,
        slot: Slot,
        request: AdminRequest,
        deadline: Instant,
        hint: Option<NodeId>,
    ) {
        let node = self.shared.node();
        let known = self.shared.leadership.borrow().leader;
        let Some(leader) = hint.or(known) else {
            return slot.fill(Err(WireError::NoLeader { node }));
        };
        let refusal = Err(overloaded(node));
        if leader == self.shared.id {
            let work = Work::Administer { request, slot, deadline };
            let load = Load { items: 1, bytes: 0 };
            if let Err(Work::Administer { slot, .. }) =
                self.shared.inbox.offer(Class::Client, load, work)
            {
                slot.fill(refusal);
            }
            return;
        }
        let Some(forwarder) = self.forwarder(leader) else {
            return slot.fill(Err(WireError::NoLeader { node }));
        };
        let job = ForwardJob { what: Forwarded::Admin(request), deadline, slot };
        for refused in forwarder.send(vec![job]).err().unwrap_or_default() {
            refused.slot.fill(refusal.clone());
        }
    }

    /// Responds to a watch request as soon as something has changed, or when its time is up.
    pub(crate) async fn watch(
        &self,
        request: WatchRequest,
        patience: Duration,
        pass: &Arc<Pass>,
    ) -> Answer {
        self.watch_until(request, patience, pass, std::future::pending::<()>()).await
    }

    /// Like [`watch`](Self::watch), but also stops waiting when `interrupt` completes. Dropping the future instead would lose
    /// the progress made so far, and a compaction could then cancel the watch.
    pub(crate) async fn watch_until(
        &self,
        mut request: WatchRequest,
        patience: Duration,
        pass: &Arc<Pass>,
        interrupt: impl Future<Output = ()>,
    ) -> Answer {
        let (node, watchers) = (self.shared.node(), &self.shared.watchers);
        Limits::check_watch(node, &request)?;
        let permission = ReadRequest::Changes(request.clone(), None);
        pass.check_read(node, &permission)?;
        let begun = Instant::now();
        let wait = patience.min(Duration::from_millis(request.wait_ms.into()));
        let mut interrupt = pin!(timeout(wait, interrupt).map(drop).fuse());
        let client_after = request.after;
        // A position beyond this node's may stem from a store that is about to be restored here, whose history is lost.
        let may_use_pin = client_after <= watchers.revision();
        let mut pin = None;
        loop {
            let asked = match self.shared.is_whole.load(Ordering::Acquire) {
                true => watchers.ask(&request, client_after),
                // The read reports that the node is still recovering its data.
                false => Asked::History,
            };
            let watcher = match asked {
                Asked::Changes(changes, revision) => {
                    pass.check_answer(node, &permission)?;
                    return Ok(Response::Changes { revision, changes });
                }
                Asked::Nothing(watcher) => watcher,
                Asked::History => {
                    let read = ReadRequest::Changes(request.clone(), pin.clone());
                    let deadline = Instant::now().max(begun + patience) + READ_TIME;
                    let found = self.read(read, Operation::Watch, deadline, pass).await?;
                    let Response::Changes { revision, changes } = &found else { return Ok(found) };
                    if !changes.is_empty() {
                        return Ok(found);
                    }
                    request.after = *revision;
                    continue;
                }
            };
            drop(pin.take());
            // A change of permissions wakes all watchers for this check.
            pass.check_answer(node, &permission)?;
            let is_due = interrupt.is_terminated()
                || watchers.is_compacted(client_after)
                || self.shared.lifecycle.is_winding_down();
            let woken = match is_due {
                true => watcher.wait(async {}).await,
                false => watcher.wait(&mut interrupt).await,
            };
            match woken {
                Ok(wakeup) => {
                    request.after = request.after.max(wakeup.unchanged_until);
                    pin = wakeup.pin.filter(|_| may_use_pin);
                }
                Err(revision) => return Ok(Response::Changes { revision, changes: Vec::new() }),
            }
        }
    }

    /// Logs a command of this node's own, through whoever leads. Nobody waits for it: what is lost is said again.
    pub(crate) fn log_own(&self, command: Bytes, deadline: Instant) {
        let writes = vec![(0, command, false)];
        self.write(&Batch::new(self.shared.node(), 1), writes, deadline, None);
    }

    fn forwarder(&self, leader: NodeId) -> Option<Forwarder> {
        self.shared.cluster.borrow().peer(leader).map(|peer| peer.forwarder.clone())
    }

    /// This node.
    pub(crate) fn id(&self) -> NodeId {
        self.shared.id
    }

    /// Proposes writes that another node handed over; never forwarded again. Consensus refuses what is no
    /// command.
    pub(crate) fn propose_here(
        &self,
        commands: Vec<(Bytes, bool)>,
        deadline: Instant,
    ) -> Arc<Batch> {
        let batch = Batch::new(self.shared.node(), commands.len());
        let mut writes = Writes::default();
        for (slot, (command, return_previous)) in commands.into_iter().enumerate() {
            writes.push((slot, command, return_previous));
        }
        if !writes.is_empty() {
            self.write(&batch, writes, deadline, Some(self.shared.id));
        }
        batch
    }
}

/// Leaves requests the time that their callers still have after a wait.
fn take_off(requests: &mut [TimedRequest], waited: Duration) {
    let waited_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
    for timed in requests {
        timed.timeout_ms = timed.timeout_ms.saturating_sub(waited_ms);
    }
}

/// Commands, each with its slot and whether it returns the previous value.
type Writes = Vec<(usize, Bytes, bool)>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_have_waited_keep_the_rest_of_their_time() {
        let request = Request::Admin(AdminRequest::Members);
        let timed = |timeout_ms| TimedRequest { timeout_ms, request: request.clone() };
        let mut requests = [timed(7_000), timed(1_000)];
        take_off(&mut requests, Duration::from_millis(3_500));
        assert_eq!(requests, [timed(3_500), timed(0)]);
    }
}
