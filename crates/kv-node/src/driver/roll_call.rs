//! Drives the [`RollCall`]: a task per peer makes the calls, and a thread writes the marks.
//!
//! The calls travel on a connection of their own, with the purpose `Discovery` and the node's ids in the handshake.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use crossbeam_channel::{Receiver, Sender};
use kv_net::{Connector, Io, first_success};
use kv_replica::{
    Consensus, Halted, PeerPins, ReplicaFailure,
    kept::{self, Reason},
    roll_call::{CallOutcome, Detection, Marks, RollCall, Verdict},
};
use kv_telemetry::jobs::BackgroundJob;
use raft_core::{Envelope, FatalError, LogPos, Micros, NodeId};
use raft_rpc::{Hello, LinkStatus, Purpose, handshake};
use tokio::{
    io::BufReader,
    runtime::Handle,
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};

use crate::{
    base::{events::EventKind, lifecycle::ServerFailure, local::LocalNode},
    cluster::{ClusterHandle, admission::check_peer},
    discovery::message::{self, REPLY_BYTES_MAX},
    handle::{ConsensusHandle, pending::Waiter, work::RollCallWork},
};

const LOG_TARGET: &str = "kv_server::server::roll_call";

/// The timeout of a call, including the connection. Generous, because the call may share a slow link with a snapshot.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a call that has failed although the link to the peer is up.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The number of such failures at which they are logged, if the peer has never responded. One that drains refuses all calls.
const FAILURES_REPORTED: u32 = 10;

/// The part of the roll call that runs with consensus.
pub(crate) struct RollCallDriver {
    roll_call: RollCall,
    local: Arc<LocalNode>,
    /// The marks that wait for the writer. Newer ones replace them, through the receiver.
    unsaved: (Sender<Marks>, Receiver<Marks>),
}

impl RollCallDriver {
    /// Starts the calls and the writer, which ends with the returned driver.
    pub(crate) fn start(
        roll_call: RollCall,
        local: &Arc<LocalNode>,
        caller: Caller,
        runtime: &Handle,
    ) -> io::Result<Self> {
        let unsaved = crossbeam_channel::bounded::<Marks>(1);
        let (node, queue) = (Arc::clone(local), unsaved.1.clone());
        local.lifecycle.spawn("kv-marks", move || {
            let mut is_failing = false;
            while let Ok(marks) = kv_runtime::thread::recv(&queue) {
                let written = marks.write(&*node.vfs, &node.data_dir);
                if let (Err(error), false) = (&written, is_failing) {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot record the progress of the peers");
                }
                node.jobs.record(BackgroundJob::Marks, &written);
                is_failing = written.is_err();
            }
        })?;
        drop(kv_runtime::spawn_on(runtime, Arc::new(caller).call_all()));
        Ok(Self { roll_call, local: Arc::clone(local), unsaved })
    }

    /// Returns whether consensus may receive this message.
    pub(crate) fn admits(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<Waiter>,
        envelope: &Envelope,
    ) -> bool {
        self.roll_call.admits(now, consensus, envelope)
    }

    /// Stops consensus if the roll call demands it. It then blocks on the disk, which no longer delays anything.
    pub(crate) fn judge(&mut self, now: Micros, consensus: &mut Consensus<Waiter>) {
        if let Some(detection) = self.roll_call.take_detection() {
            self.record(detection);
        }
        let LocalNode { vfs, data_dir, election_timeout, .. } = &*self.local;
        match self.roll_call.judge(now, consensus, *election_timeout) {
            None => {}
            Some(Verdict::Keep(reason)) => {
                // Without the marker, the next start comes to the same verdict, and has discarded nothing either.
                if let Err(error) = kept::request_copy(&**vfs, data_dir, &reason) {
                    tracing::error!(target: LOG_TARGET, %error, "cannot arrange for a copy of the data");
                }
                let reason = format!("{}; the next start keeps a copy of the data", reason.text);
                consensus.abort(ReplicaFailure::Damaged { reason });
            }
            Some(Verdict::Halt(halted)) => {
                self.stay_stopped(&halted);
                consensus.abort(ReplicaFailure::Apply { reason: halted.to_string() });
            }
        }
    }

    /// Keeps the node stopped if `failure` shows that the history has forked.
    pub(crate) fn on_failure(&self, failure: &ReplicaFailure) {
        if let ReplicaFailure::Consensus(
            fork @ (FatalError::CommittedConflict { .. } | FatalError::TwoLeaders { .. }),
        ) = failure
        {
            let halted = Halted(fork.to_string());
            tracing::error!(target: LOG_TARGET, "{halted}");
            self.stay_stopped(&halted);
        }
    }

    fn stay_stopped(&self, halted: &Halted) {
        if let Err(error) = halted.record(&*self.local.vfs, &self.local.data_dir) {
            tracing::error!(target: LOG_TARGET, %error, "cannot record that this node must stay stopped: do not restart it");
        }
    }

    /// Records that this node is an image, on another thread.
    fn record(&self, detection: Detection) {
        let local = Arc::clone(&self.local);
        let spawned = self.local.lifecycle.spawn("kv-image", move || {
            local.events.add_incident(EventKind::Image, "the data directory was found to be an outdated copy");
            local.events.save(&local.jobs);
            let text = "this node was restored from an outdated copy and took part in an election, so acknowledged writes may be lost";
            let reason = Reason { text: text.to_owned(), last: LogPos::default() };
            if detection == Detection::Late
                && let Err(error) = kept::record_incident(&*local.vfs, &local.data_dir, &reason)
            {
                tracing::error!(target: LOG_TARGET, %error, "cannot record that {text}");
            }
        });
        if let Err(error) = spawned {
            tracing::error!(target: LOG_TARGET, %error, "cannot spawn a thread to record the outdated copy");
        }
    }

    /// Handles the work of a connection, which may have ended meanwhile.
    pub(crate) fn handle(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<Waiter>,
        peer: NodeId,
        work: RollCallWork,
    ) {
        let roll_call = &mut self.roll_call;
        let _is_awaited = match work {
            RollCallWork::Begin(reply) => reply.send(roll_call.call(consensus, peer)).is_ok(),
            RollCallWork::Respond(call, reply) => {
                reply.send(roll_call.respond(now, consensus, peer, call)).is_ok()
            }
            RollCallWork::Finish(outcome, reply) => {
                reply.send(roll_call.finish_call(now, consensus, peer, outcome)).is_ok()
            }
        };
    }

    /// Passes the marks to the writer if they are due, or if the node stops. A removed node has no use for them.
    pub(crate) fn save(&mut self, now: Micros, consensus: &Consensus<Waiter>, is_stopping: bool) {
        let is_removed = || {
            matches!(
                self.local.lifecycle.failure(),
                Some(ServerFailure::Replica(ReplicaFailure::Removed { .. }))
            )
        };
        let marks = match is_stopping {
            true if is_removed() => None,
            true => self.roll_call.take_unsaved(consensus),
            false => self.roll_call.take_due(now, consensus),
        };
        if let Some(marks) = marks {
            drop(self.unsaved.1.try_recv());
            // This is the only sender, and it has just made room.
            drop(self.unsaved.0.try_send(marks));
        }
    }
}

/// The resources of the tasks that call the peers.
pub(crate) struct Caller {
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) pins: PeerPins,
}

impl Caller {
    /// Keeps a task for every link.
    async fn call_all(self: Arc<Self>) {
        let (mut clusters, mut tasks) = (self.cluster.subscribe(), JoinSet::new());
        let mut links: BTreeMap<NodeId, (watch::Receiver<LinkStatus>, AbortHandle)> =
            BTreeMap::new();
        loop {
            let cluster = Arc::clone(&clusters.borrow_and_update());
            let is_gone = |id: &NodeId, status: &watch::Receiver<LinkStatus>| {
                cluster.peer(*id).is_none_or(|peer| !peer.link.watch().same_channel(status))
            };
            links.extract_if(.., |id, it| is_gone(id, &it.0)).for_each(|(_id, it)| it.1.abort());
            while tasks.try_join_next().is_some() {}
            for peer in cluster.peers() {
                links.entry(peer.id).or_insert_with(|| {
                    let calls = Arc::clone(&self).call_regularly(peer.id, peer.link.watch());
                    (peer.link.watch(), kv_runtime::spawn_in(&mut tasks, calls))
                });
            }
            drop(cluster);
            if clusters.changed().await.is_err() {
                return;
            }
        }
    }

    /// Calls `peer` whenever its link is up. Returns `None` when the link or consensus has ended.
    async fn call_regularly(
        self: Arc<Self>,
        peer: NodeId,
        mut link: watch::Receiver<LinkStatus>,
    ) -> Option<()> {
        let (mut failures, mut has_responded) = (0_u32, false);
        loop {
            let status = link.borrow_and_update().clone();
            if status.connected {
                kv_runtime::select! {
                    changed = link.changed() => {
                        changed.ok()?;
                        failures = 0;
                    }
                    error = self.call_until_failure(peer, &status.address, &mut has_responded) => {
                        failures = failures.saturating_add(1);
                        if !has_responded {
                            self.cluster.local.jobs.failed(BackgroundJob::RollCall, format_args!("node {peer}: {error}"));
                        }
                        if failures == FAILURES_REPORTED && !has_responded {
                            tracing::warn!(target: LOG_TARGET, peer = peer.get(), %error,
                                "cannot compare progress with a connected peer, whose messages are ignored until that has succeeded once");
                        }
                        self.finish(peer, CallOutcome::Failed).await?;
                        sleep(RETRY_PAUSE).await;
                    }
                }
            } else {
                if status.last_error.is_some() {
                    self.finish(peer, CallOutcome::Failed).await?;
                }
                link.changed().await.ok()?;
            }
        }
    }

    async fn call_until_failure(
        &self,
        peer: NodeId,
        address: &str,
        has_responded: &mut bool,
    ) -> io::Error {
        let calls = async {
            let mut io = timeout(CALL_TIMEOUT, self.connect(peer, address)).await??;
            loop {
                let call = self.consensus.roll_call(peer, RollCallWork::Begin).await;
                let call = call.ok_or(io::ErrorKind::Interrupted)?;
                let exchange = async {
                    message::send(&mut io, &call).await?;
                    message::receive(&mut io, REPLY_BYTES_MAX).await
                };
                let response = timeout(CALL_TIMEOUT, exchange).await??;
                *has_responded = true;
                let pause = self.finish(peer, CallOutcome::Responded(response)).await;
                sleep(pause.ok_or(io::ErrorKind::Interrupted)?).await;
            }
        };
        let Err(error): io::Result<!> = calls.await;
        error
    }

    /// Connects as a link does: to whichever of the addresses behind the name responds as `peer`.
    async fn connect(&self, peer: NodeId, address: &str) -> io::Result<Io> {
        let mut routes = self.connector.per_address(address).await?;
        if routes.is_empty() {
            routes.push(Arc::clone(&self.connector));
        }
        let attempts = routes.iter().map(|route| self.connect_over(&**route, peer, address));
        let failed = |mut errors: Vec<_>| errors.pop().unwrap_or(io::ErrorKind::NotFound.into());
        first_success(attempts.collect()).await.map_err(failed)
    }

    async fn connect_over(
        &self,
        route: &dyn Connector,
        peer: NodeId,
        address: &str,
    ) -> io::Result<Io> {
        let mut io = route.connect_to(address, Some(peer)).await?;
        let address = self.cluster.own_address(&self.cluster.current());
        let ours = Hello { address, ..self.cluster.hello(Purpose::Discovery) };
        let (theirs, _version) = handshake::dial(&mut io, &ours).await.map_err(io::Error::other)?;
        theirs.check_answer(&ours, Some(peer)).map_err(io::Error::other)?;
        let checked = check_peer(&self.cluster, &self.pins, peer, &theirs).await;
        checked.map_err(io::Error::other)?.map_err(io::Error::other)?;
        Ok(Box::new(BufReader::new(io)))
    }

    async fn finish(&self, peer: NodeId, outcome: CallOutcome) -> Option<Duration> {
        self.consensus.roll_call(peer, |reply| RollCallWork::Finish(outcome, reply)).await
    }
}
