//! [`PeerPort`]: the services that a node offers to other nodes.

mod discovery;
mod incarnations;
mod roll_call;
mod services;
mod source;

use std::sync::Arc;

use futures::future::BoxFuture;
use kv_config::server::FrameLimits;
use kv_net::{Io, Port, tls::Certificate};
use kv_replica::{PeerPins, PeerRefused, ReplicaInput, peer_addresses};
use kv_telemetry::Telemetry;
use kv_types::Overload;
use raft_core::NodeId;
use raft_rpc::{
    AcceptedPeer, FrameError, Hello, Purpose, Refusal, Refused, Repairs as _, Snapshots as _,
    serve, serve_leader, serve_peer, server_transport,
};

use self::{
    incarnations::PeerProcesses,
    services::{ForwardService, PeerService},
};
use crate::{
    base::{local::LocalNode, memory::MemoryBudget},
    cluster::{
        ClusterHandle,
        admission::check_peer,
        tls::{Known, NodeTls},
    },
    dispatch::dispatcher::Dispatcher,
    driver::{
        repair::{REPAIR_REQUESTS_MAX, RepairService},
        snapshots::{SNAPSHOT_REQUESTS_MAX, SnapshotServer},
    },
    handle::{ConsensusHandle, work::Work},
    monitor::Monitor,
    parts::NodeParts,
    takeover::Takeovers,
};

/// Admits and serves the connections of other nodes.
#[derive(Debug)]
pub struct PeerPort {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    cluster: Arc<ClusterHandle>,
    telemetry: Arc<Telemetry>,
    dispatcher: Arc<Dispatcher>,
    memory: Arc<MemoryBudget>,
    tls: Option<Arc<NodeTls>>,
    monitor: Arc<Monitor>,
    pins: PeerPins,
    snapshots: SnapshotServer,
    repairs: RepairService,
    frames: FrameLimits,
    processes: PeerProcesses,
    takeovers: Arc<Takeovers>,
}

impl PeerPort {
    pub(crate) fn new(
        parts: &NodeParts,
        monitor: Arc<Monitor>,
        takeovers: Arc<Takeovers>,
        pins: PeerPins,
        snapshots: SnapshotServer,
        repairs: RepairService,
        frames: FrameLimits,
    ) -> Self {
        Self {
            local: Arc::clone(&parts.local),
            consensus: Arc::clone(&parts.consensus),
            cluster: Arc::clone(&parts.cluster),
            telemetry: Arc::clone(&parts.telemetry),
            dispatcher: Arc::clone(&parts.dispatcher),
            memory: Arc::clone(&parts.memory),
            tls: parts.tls.clone(),
            monitor,
            pins,
            snapshots,
            repairs,
            frames,
            processes: PeerProcesses::default(),
            takeovers,
        }
    }

    /// Returns this node's handshake, which is the same on both ports.
    #[must_use]
    pub fn hello(&self, purpose: Purpose) -> Hello {
        self.cluster.hello(purpose)
    }

    /// Checks that `certificate`, which was presented from the IP address `from`, belongs to the node in the handshake.
    ///
    /// # Errors
    /// Returns the reason for refusing the connection.
    pub async fn authenticate(
        &self,
        certificate: &Certificate,
        theirs: &Hello,
        from: &str,
    ) -> Result<(), String> {
        let Some(tls) = &self.tls else { return Ok(()) };
        // The certificate of a stranger is about to be refused.
        self.takeovers.call_back(theirs);
        let cluster = self.cluster.current();
        if let Some(node) = theirs.node {
            let (mut registered, advertised) = (cluster.addresses(node), theirs.address.clone());
            registered.extend(peer_addresses(cluster.membership(), node));
            registered.extend(self.cluster.listed_addresses(cluster.membership(), node));
            registered.dedup();
            let known = if !registered.is_empty() {
                Known::Member(registered)
            } else if cluster.membership().nodes().is_empty() && self.local.members.is_auto() {
                // The leader may have added itself, and be missing from `node.peers`.
                Known::Stranger { advertised, has_leader: false }
            } else if cluster.membership().nodes().is_empty() {
                Known::Nothing { advertised }
            } else if cluster.check_removed(node).is_err() {
                // `admit` refuses it, and tells it that it was removed.
                return Ok(());
            } else {
                let has_leader = self.consensus.role().leader.is_some();
                Known::Stranger { advertised, has_leader }
            };
            tls.check_peer(certificate, node, known)?;
        } else {
            tls.check_applicant(certificate)?;
        }
        let members = cluster.membership().nodes().values().map(|it| it.peer_addr.clone());
        let addresses = theirs.address.clone().into_iter().chain(members).collect();
        let by_name = tls.check_source(certificate, addresses, from);
        self.check_source(by_name, certificate, theirs, from).await
    }

    /// Decides whether to accept a peer.
    ///
    /// # Errors
    /// The storage id of a new peer cannot be stored.
    pub async fn admit(&self, theirs: &Hello) -> Result<Result<(), Refused>, PeerRefused> {
        let is_query = theirs.purpose == Purpose::Discovery;
        if is_query && theirs.node.is_none() {
            return Ok(Ok(()));
        }
        // Only members of this cluster may make a query under an id. Those of a takeover cross generations.
        let ours = Hello { generation: theirs.generation, ..self.hello(Purpose::Raft) };
        let purpose = if is_query { Purpose::Raft } else { theirs.purpose };
        if let Err(refusal) =
            (Hello { purpose, ..theirs.clone() }).check_received(&ours, Port::Peer)
        {
            return Ok(Err(refusal.into()));
        }
        let admitted = self.admit_member(theirs).await?;
        // A wiped node has forgotten the generation too, and must learn that it was wiped. A later generation may have reused its id.
        let is_wiped = theirs.generation <= self.local.hello.generation
            && matches!(admitted, Err(Refused { refusal: Refusal::Storage { .. }, .. }));
        if is_query || is_wiped {
            return Ok(admitted);
        }
        Ok(self.takeovers.check_generation(theirs).and(admitted))
    }

    async fn admit_member(&self, theirs: &Hello) -> Result<Result<(), Refused>, PeerRefused> {
        let Some(node) = theirs.node.filter(|node| !self.is_non_member(*node)) else {
            return Ok(Err(
                Refusal::UnknownNode { node: theirs.node.map_or(0, NodeId::get) }.into()
            ));
        };
        let checked = check_peer(&self.cluster, &self.pins, node, theirs).await?;
        if checked.is_ok()
            && let Some(start) = theirs.start
            && self.processes.is_duplicate(node, start).await
        {
            return Ok(Err(Refusal::COPY.into()));
        }
        Ok(checked)
    }

    /// Returns whether `node` is certainly not a member. Only the leader can know: a follower may have missed its
    /// addition.
    fn is_non_member(&self, node: NodeId) -> bool {
        let cluster = self.cluster.current();
        self.consensus.is_leader()
            && cluster.peer(node).is_none()
            && cluster.check_removed(node).is_ok()
    }

    /// Completes when a shutdown closes the connections for `purpose`. Those of Raft stay open while clients drain.
    async fn stopping(&self, purpose: Purpose) {
        self.local.lifecycle.winding_down().await;
        if purpose == Purpose::Raft {
            let mut drained = self.local.lifecycle.drained.subscribe();
            let mut leadership = self.consensus.leadership.subscribe();
            kv_runtime::select! {
                _drained = drained.wait_for(|is_drained| *is_drained) => {}
                // It accepts no forwarded writes, so it must not keep its quorum.
                _leads = leadership.wait_for(|it| it.leader == Some(self.local.id)) => {}
            }
        }
    }

    /// Serves an admitted connection from the IP address `source` until it ends, the peer is removed, or this node stops.
    ///
    /// # Errors
    /// The connection broke.
    pub fn serve<'a>(
        &'a self,
        io: Io,
        theirs: &'a Hello,
        version: u16,
        source: &'a str,
    ) -> BoxFuture<'a, Result<(), FrameError>> {
        // Boxed here, so that it is compiled with this crate, rather than with the last one of the build.
        Box::pin(self.serve_purpose(io, theirs, version, source))
    }

    async fn serve_purpose(
        &self,
        io: Io,
        theirs: &Hello,
        version: u16,
        source: &str,
    ) -> Result<(), FrameError> {
        let Some(from) = theirs.node else { return Ok(()) };
        let _sightings =
            self.takeovers.is_peer(theirs).then(|| self.record_source(from, theirs, source));
        let stop = async {
            kv_runtime::select! {
                () = self.stopping(theirs.purpose) => {}
                // It reconnects, and the handshake then tells it that it was removed.
                () = self.cluster.removed(from) => {}
            }
        };
        match theirs.purpose {
            Purpose::Raft => self.serve_raft(io, from, theirs, stop).await,
            Purpose::Forward => {
                let service = ForwardService::new(self, from);
                let account = Arc::clone(&service.account);
                let queue = Arc::clone(&self.consensus.queue);
                let accepted = AcceptedPeer {
                    io: account.meter(io),
                    max_frame_bytes: self.frames.client,
                    on_congestion: move || queue.push(ReplicaInput::SlowForwarding(from).into()),
                };
                let (limit, overloaded) = (
                    self.local.limits.requests_per_connection,
                    Overload::WriteQueue.at(self.local.node()),
                );
                kv_runtime::select! {
                    served = serve_leader(accepted, service, limit, overloaded, stop) => served,
                    () = account.stalled() => Ok(()),
                }
            }
            Purpose::Snapshot => {
                let transport = server_transport(io, version, self.frames.peer);
                serve(
                    transport,
                    self.snapshots.service(from).serve(),
                    SNAPSHOT_REQUESTS_MAX,
                    |_request| None,
                    stop,
                )
                .await
            }
            Purpose::Repair => {
                let transport = server_transport(io, version, self.frames.peer);
                serve(
                    transport,
                    self.repairs.clone().serve(),
                    REPAIR_REQUESTS_MAX,
                    |_request| None,
                    stop,
                )
                .await
            }
            // `serve_discovery` serves the nodes that have no id.
            Purpose::Discovery => {
                kv_runtime::select! {
                    () = self.serve_member(io, from, theirs) => Ok(()),
                    () = stop => Ok(()),
                }
            }
            // The handshake refuses it.
            Purpose::Client => Ok(()),
        }
    }

    async fn serve_raft(
        &self,
        io: Io,
        from: NodeId,
        theirs: &Hello,
        stop: impl Future<Output = ()>,
    ) -> Result<(), FrameError> {
        self.consensus.queue.push(Work::Connected { peer: from, address: theirs.address.clone() });
        // The peer is alive, so our link to it need not wait out its backoff.
        if let Some(peer) = self.cluster.current().peer(from) {
            if let Some(start) = theirs.start {
                peer.link.expect_process(start);
            }
            peer.link.nudge();
        }
        let process = theirs.start.map(|start| self.processes.connected(from, start));
        let watched = process.clone();
        let stop = async {
            let Some(process) = &watched else { return stop.await };
            kv_runtime::select! {
                () = stop => {}
                () = self.processes.predecessor_resumed(from, process) => {}
            }
        };
        let queue = Arc::clone(&self.consensus.queue);
        let on_congestion = move || queue.push(ReplicaInput::LinkCongested(from).into());
        let accepted = AcceptedPeer { io, max_frame_bytes: self.frames.peer, on_congestion };
        let service = PeerService::new(self, from, process);
        let served = serve_peer(accepted, service, stop).await;
        // A stopping node closes its connections itself, which says nothing about the peer.
        if !self.local.lifecycle.is_winding_down() {
            self.consensus.queue.push(Work::Disconnected(from));
        }
        served
    }
}
