//! [`Dispatcher`]: sends authorized requests to where they are served.
//!
//! | request | destination |
//! |---|---|
//! | write or admin request on the leader | the queue of consensus |
//! | the same on a follower | the leader, in one hop |
//! | linearizable read | consensus for a read index, then the read gate |
//! | other read | the read gate |
//! | a read that would wait on a follower that lags | the leader, in one hop |
//!
//! Dispatching does not wait. The writes of one connection keep their order while they wait for their turn (see `WriteQueue`),
//! except for those that are measured first (see `Preflight`). A write whose [`Caller`] has gone is dropped,
//! unless it has been proposed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kv_replica::{Proposal, pipeline::Claim};
use kv_types::{
    AdminRequest, Consistency, Fault, Outcome, Overload, Response, Revision, WatchRequest,
};
use raft_core::{LogIndex, Micros, NodeId};
use tokio::time::{Instant, sleep_until};

use super::preflight::Preflight;
use crate::{
    auth::{Auth, AuthContext, Principal},
    base::{
        inbox::{Class, Load},
        local::LocalNode,
        presence::Caller,
        read_request::ReadRequest,
    },
    cluster::{
        ClusterHandle,
        forward::{ForwardJob, Forwarded},
    },
    handle::{
        ConsensusHandle,
        pending::{Batch, Read, ReadJob, Slot, Waiter},
        work::Work,
        write_queue::Write,
    },
    read::gate::ReadGate,
};

/// How often the waiting writes are checked for their deadlines.
const OVERDUE_CHECK: Duration = Duration::from_millis(50);

/// One attempt at a request.
#[derive(Debug)]
pub enum Job {
    /// A write, for the leader.
    Write {
        /// The encoded command.
        command: Bytes,
        /// Whether the response includes the previous value.
        return_previous: bool,
        /// Its claim on a share of the log. Without one, it does not wait for its turn.
        claim: Option<Claim>,
        /// The client that waits for it.
        caller: Caller,
    },
    /// A read, with the permissions to check again before the response.
    Read(ReadRequest, Arc<AuthContext>),
    /// A read that this node must serve itself, because its caller relies on the local state afterwards.
    LocalRead(ReadRequest, Arc<AuthContext>),
    /// An administrative request, for the leader.
    Admin(AdminRequest, Caller),
}

/// The routes from this node to consensus, the leader and the readers.
#[derive(Debug)]
pub struct Dispatcher {
    pub(crate) local: Arc<LocalNode>,
    /// The handle to this node's consensus.
    pub consensus: Arc<ConsensusHandle>,
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) gate: Arc<ReadGate>,
    pub(crate) preflight: Arc<Preflight>,
}

impl Dispatcher {
    /// Dispatches jobs, and returns the batch that collects their results. `leader` overrides the leader that this node knows.
    pub fn dispatch(
        &self,
        jobs: impl ExactSizeIterator<Item = Job>,
        deadline: Instant,
        leader: Option<NodeId>,
    ) -> Arc<Batch> {
        self.dispatch_to(Batch::new(self.local.node(), jobs.len()), jobs, deadline, leader)
    }

    /// Like [`dispatch`](Self::dispatch), with a batch that has a slot for each job.
    pub fn dispatch_to(
        &self,
        batch: Arc<Batch>,
        jobs: impl Iterator<Item = Job>,
        deadline: Instant,
        leader: Option<NodeId>,
    ) -> Arc<Batch> {
        let (mut writes, mut linearizable, mut stale) = (Vec::new(), Vec::new(), Vec::new());
        let read_job = |reads| ReadJob::new(Arc::clone(&batch), reads, deadline);
        let mut local = Vec::new();
        for (index, job) in jobs.enumerate() {
            let is_local = matches!(job, Job::LocalRead(..));
            match job {
                Job::Write { command, return_previous, claim, caller } => {
                    let slot = batch.slot(index).of(caller);
                    writes
                        .push((claim, Write { command, return_previous, slot, deadline, leader }));
                }
                Job::Admin(request, caller) => {
                    self.administer(batch.slot(index).of(caller), request, deadline, leader)
                }
                Job::Read(request, auth) | Job::LocalRead(request, auth) => {
                    let (consistency, read) =
                        (request.consistency(), Read { index, request, auth });
                    match self.route_read(consistency) {
                        Ok(_)
                            if !is_local
                                && let ReadRequest::Changes(watch, _) = &read.request
                                && self.lacks_history(watch) =>
                        {
                            linearizable.push(read)
                        }
                        Ok(Consistency::Linearizable) if is_local => local.push(read),
                        Ok(Consistency::Linearizable) => linearizable.push(read),
                        Ok(Consistency::AtLeast(revision)) if is_local => {
                            self.gate.when_at_revision(revision, read_job(vec![read]))
                        }
                        Ok(Consistency::AtLeast(revision)) => {
                            self.read_at(revision, read_job(vec![read]).forwardable())
                        }
                        Ok(Consistency::Stale { .. }) => stale.push(read),
                        Err(error) => batch.slot(index).fill(Err(error)),
                    }
                }
            }
        }
        if !stale.is_empty() {
            self.gate.serve(read_job(stale));
        }
        if !local.is_empty() {
            self.read_linearizably(read_job(local));
        }
        if !linearizable.is_empty() {
            let job = read_job(linearizable).forwardable();
            match self.cluster.read_forwarder() {
                Some(leader) => leader.send(self.local.node(), job),
                None => self.read_linearizably(job),
            }
        }
        if !writes.is_empty() {
            let (ready, rejected) = self.consensus.writes.offer(writes);
            self.write(ready);
            for write in rejected {
                write.slot.fill(Err(Overload::WriteQueue.at(self.local.node())));
            }
        }
        batch
    }

    /// Returns whether this node lags, and has yet to apply the history that a watch asks for. A read of it is then linearizable.
    pub fn lacks_history(&self, watch: &WatchRequest) -> bool {
        let applied = self.gate.applied();
        watch.after >= applied.revision
            && (self.forwards_reads() || self.consensus.leader_state.position(&applied).is_some())
    }

    /// Requests a read index for `job`, which then waits for it in the gate.
    fn read_linearizably(&self, job: ReadJob) {
        let load = Load { items: job.len(), bytes: 0 };
        if let Err(Work::Read(job)) =
            self.consensus.queue.offer(Class::Client, load, Work::Read(job))
        {
            job.fail(&Overload::ReadQueue.at(self.local.node()));
        }
    }

    fn read_at(&self, revision: Revision, job: ReadJob) {
        match self.cluster.read_forwarder().filter(|_| self.gate.applied().revision < revision) {
            Some(leader) => leader.send(self.local.node(), job),
            None => self.gate.when_at_revision(revision, job),
        }
    }

    /// Serves the reads that a follower has forwarded, and will authorize. `batch` has a slot for each.
    ///
    /// All are linearizable, so that they form one job, whose responses fit a frame. None waits for a future revision, which
    /// would hold up the others.
    pub(crate) fn serve_forwarded(
        &self,
        batch: &Arc<Batch>,
        requests: Vec<ReadRequest>,
        deadline: Instant,
    ) {
        let (applied, auth) = (self.gate.applied().revision, self.own_context());
        let mut reads = Vec::with_capacity(requests.len());
        for (index, request) in requests.into_iter().enumerate() {
            match request.consistency() {
                needed @ Consistency::AtLeast(revision) if revision > applied => {
                    let error = self.consensus.data_age.too_stale(self.local.node(), needed);
                    batch.slot(index).fill(Err(error));
                }
                Consistency::AtLeast(_) | Consistency::Linearizable | Consistency::Stale { .. } => {
                    reads.push(Read { index, request, auth: Arc::clone(&auth) });
                }
            }
        }
        self.read_linearizably(ReadJob::new(Arc::clone(batch), reads, deadline));
    }

    fn own_context(&self) -> Arc<AuthContext> {
        self.auth.context(Principal::Superuser, kv_state::access::Rules::Native)
    }

    /// Sends the waiting writes when it is their turn. Runs until the connections have drained.
    pub(crate) async fn release_writes(self: Arc<Self>) {
        let (queue, mut drained) =
            (&self.consensus.writes, self.local.lifecycle.drained.subscribe());
        let mut check_at = Instant::now();
        loop {
            kv_runtime::select! {
                biased;
                _ = drained.wait_for(|is_drained| *is_drained) => break,
                () = sleep_until(check_at), if queue.waiting() > 0 => {
                    check_at = Instant::now() + OVERDUE_CHECK;
                    self.write(queue.release_overdue(self.local.clock.now().after(OVERDUE_CHECK)));
                }
                () = queue.changed.notified() => {}
            }
            while let released = queue.release()
                && !released.is_empty()
            {
                self.write(released);
            }
        }
        self.write(queue.release_overdue(Micros(u64::MAX)));
    }

    /// Returns the consistency level at which to serve a read, if this node can serve it at all.
    fn route_read(&self, consistency: Consistency) -> Result<Consistency, Fault> {
        let (node, age) = (self.local.node(), &self.consensus.data_age);
        match consistency {
            Consistency::Linearizable => Ok(consistency),
            // It waits for its revision, or is forwarded.
            Consistency::AtLeast(Revision(1..)) if self.consensus.role().leader.is_some() => {
                Ok(consistency)
            }
            // A node that has never had any data cannot tell that a key is missing.
            Consistency::Stale { .. } | Consistency::AtLeast(_)
                if self.gate.applied().index == LogIndex(0) =>
            {
                Err(Fault::NoLeader { node })
            }
            Consistency::Stale { .. } if !self.consensus.is_recovered() => {
                Err(Fault::Recovering { node })
            }
            Consistency::Stale { max_age_ms: Some(limit) }
                if age.get().is_none_or(|age| age > Duration::from_millis(limit)) =>
            {
                // The bound is refreshed only a few times a second, so the data may be young enough.
                if self.consensus.role().leader.is_some() {
                    Ok(Consistency::Linearizable)
                } else {
                    Err(age.too_stale(node, consistency))
                }
            }
            Consistency::Stale { .. } | Consistency::AtLeast(_) => Ok(consistency),
        }
    }

    /// Returns whether this node has reached no quorum for much longer than an election takes. A read should then fail instead
    /// of waiting for a leader.
    pub fn is_cut_off(&self) -> bool {
        self.consensus.data_age.is_cut_off()
    }

    /// Returns whether this node passes its linearizable reads to the leader.
    pub fn forwards_reads(&self) -> bool {
        self.cluster.read_forwarder().is_some()
    }

    /// Returns whether this node has long lacked entries that the cluster has committed.
    pub fn is_behind(&self) -> bool {
        self.consensus.data_age.is_behind()
    }

    /// Returns whether this node's data may be outdated, although it can reach a quorum.
    pub fn is_catching_up(&self) -> bool {
        let age = &self.consensus.data_age;
        age.get().is_none_or(|age| age > self.local.disk_stall) && !age.is_cut_off()
    }

    /// Sends writes to the leader. Those of different calls travel together, until the latest of their deadlines.
    fn write(&self, mut writes: Vec<Write>) {
        while let Some(&Write { leader, .. }) = writes.first() {
            let rest = writes.split_off(writes.iter().take_while(|it| it.leader == leader).count());
            self.write_to(leader, std::mem::replace(&mut writes, rest));
        }
    }

    fn write_to(&self, leader: Option<NodeId>, writes: Vec<Write>) {
        let leader = leader.or_else(|| self.consensus.role().leader);
        if leader == Some(self.local.id) {
            let Some(deadline) = writes.iter().map(|it| it.deadline).max() else { return };
            let proposals =
                writes.into_iter().map(|Write { command, return_previous, slot, .. }| Proposal {
                    command,
                    return_previous,
                    waiter: Waiter::Write(slot),
                });
            return self.preflight.propose(proposals, deadline);
        }
        let jobs =
            writes.into_iter().map(|Write { command, return_previous, slot, deadline, .. }| {
                ForwardJob {
                    slot: self.consensus.forwarded.list(&command, return_previous, slot),
                    request: Forwarded::Write { command, return_previous },
                    deadline,
                }
            });
        self.forward(jobs.collect(), leader);
    }

    fn administer(
        &self,
        slot: Slot,
        request: AdminRequest,
        deadline: Instant,
        leader: Option<NodeId>,
    ) {
        let leader = leader.or_else(|| self.consensus.role().leader);
        if leader != Some(self.local.id) {
            return self.forward(
                vec![ForwardJob {
                    request: Forwarded::Admin(request),
                    deadline,
                    slot: slot.into(),
                }],
                leader,
            );
        }
        let (work, load) =
            (Work::Administer { request, slot, deadline }, Load { items: 1, bytes: 0 });
        if let Err(Work::Administer { slot, .. }) =
            self.consensus.queue.offer(Class::Client, load, work)
        {
            slot.fill(Err(Overload::WriteQueue.at(self.local.node())));
        }
    }

    fn forward(&self, jobs: Vec<ForwardJob>, leader: Option<NodeId>) {
        let (node, cluster) = (self.local.node(), self.cluster.current());
        let (rejected, error) = match leader.and_then(|leader| cluster.peer(leader)) {
            Some(peer) => {
                (peer.forwarder.send(jobs).err().unwrap_or_default(), Overload::WriteQueue.at(node))
            }
            None => (jobs, Fault::NoLeader { node }),
        };
        for job in rejected {
            job.slot.fill(Err(error.clone()));
        }
    }

    /// Proposes a command of this node's own. Best effort; the caller retries.
    pub(crate) fn propose_internal(&self, command: Bytes, deadline: Instant) -> Arc<Batch> {
        let job = Job::Write { command, return_previous: false, claim: None, caller: Caller::NODE };
        self.dispatch([job].into_iter(), deadline, None)
    }

    /// Makes one attempt at a read of this node's own state.
    ///
    /// # Errors
    /// The read has failed or timed out.
    pub async fn read_internal(
        &self,
        request: ReadRequest,
        deadline: Instant,
    ) -> Outcome<Response> {
        self.read_once(Job::LocalRead(request, self.own_context()), deadline).await
    }

    /// Like [`read_internal`](Self::read_internal), but the leader serves the read if this node lags.
    ///
    /// # Errors
    /// The read has failed or timed out.
    pub async fn read_anywhere(
        &self,
        request: ReadRequest,
        deadline: Instant,
    ) -> Outcome<Response> {
        self.read_once(Job::Read(request, self.own_context()), deadline).await
    }

    async fn read_once(&self, job: Job, deadline: Instant) -> Outcome<Response> {
        let batch = self.dispatch([job].into_iter(), deadline, None);
        let response = batch.wait_until(deadline).await.pop().flatten();
        response.unwrap_or(Err(Fault::Timeout { node: self.local.node() }))?.into_response()
    }
}
