//! [`NodeView`]: the read-only facts that front ends need for headers, redirects and shutdown.

use std::{sync::Arc, time::Duration};

use kv_config::operations::OperationsConfig;
use kv_replica::Usage;
use kv_state::{CounterFloors, StateReader, access::Access, audit::AuditScope, jobs::Applied};
use kv_telemetry::{Telemetry, jobs::FailingJobs};
use kv_types::Revision;
use raft_core::{Membership, NodeId, RoleChange, Term};
use raft_rpc::ClusterId;
use tokio::sync::watch;

use kv_node::{
    auth::Auth,
    base::local::LocalNode,
    cluster::{
        ClusterHandle,
        tls::{NodeTls, listener::Requirements},
    },
    driver::capacity::Capacity,
    handle::ConsensusHandle,
    monitor::etcd_metrics::db_size,
    parts::NodeParts,
    read::gate::ReadGate,
};

/// An election normally takes fewer timeouts than this.
const LEADERLESS_ELECTIONS: u32 = 3;

/// The state of a node as its front ends see it. It gives no access to keys or users.
#[derive(Debug)]
pub struct NodeView {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    cluster: Arc<ClusterHandle>,
    telemetry: Arc<Telemetry>,
    auth: Arc<Auth>,
    gate: Arc<ReadGate>,
    state: StateReader,
    capacity: Arc<Capacity>,
    tls: Option<Arc<NodeTls>>,
}

impl NodeView {
    pub(super) fn new(parts: &NodeParts) -> Self {
        Self {
            local: Arc::clone(&parts.local),
            consensus: Arc::clone(&parts.consensus),
            cluster: Arc::clone(&parts.cluster),
            telemetry: Arc::clone(&parts.telemetry),
            auth: Arc::clone(&parts.auth),
            gate: Arc::clone(&parts.gate),
            state: parts.state.clone(),
            capacity: Arc::clone(&parts.capacity),
            tls: parts.tls.clone(),
        }
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.local.id
    }

    /// Translates the id that a member had in etcd, before the cluster was imported. Returns any other id unchanged.
    #[must_use]
    pub fn node_of_member(&self, id: u64) -> u64 {
        let found = self.local.etcd_origin.members.iter().find(|(member, _)| *member == id);
        found.map_or(id, |(_, node)| node.get())
    }

    /// Returns the id of the cluster.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.local.hello.cluster
    }

    /// Returns the current settings.
    #[must_use]
    pub fn settings(&self) -> arc_swap::Guard<Arc<OperationsConfig>> {
        self.local.settings.load()
    }

    /// Returns the gate that listeners consult before they serve a client.
    #[must_use]
    pub fn client_gate(&self) -> &super::ClientGate {
        &self.local.client_gate
    }

    /// Returns the record of failing background jobs.
    #[must_use]
    pub fn jobs(&self) -> &FailingJobs {
        &self.local.jobs
    }

    /// Returns the position of the applied state.
    #[must_use]
    pub fn applied(&self) -> Applied {
        self.gate.applied()
    }

    /// Returns the size of the data, and its quota.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.capacity.usage()
    }

    /// Returns the size of the data for etcd's tools, which is never 0.
    #[must_use]
    pub fn db_size(&self) -> u64 {
        db_size(self.usage())
    }

    /// Returns the members as far as this node knows them.
    #[must_use]
    pub fn membership(&self) -> Arc<Membership> {
        Arc::clone(self.cluster.current().membership())
    }

    /// Returns the members in the form that clients receive.
    #[must_use]
    pub fn members(&self) -> Vec<kv_types::MemberStatus> {
        kv_replica::members(&self.known_membership())
    }

    /// Returns for how long the link to `peer` has been up, or `None` if it is down.
    #[must_use]
    pub fn connected_for(&self, peer: NodeId) -> Option<Duration> {
        self.cluster.connected_since(peer).map(|since| since.elapsed())
    }

    /// Completes once the leader has accepted or refused this node's name and URLs.
    pub async fn published(&self) {
        // `self` holds the sender, so this cannot fail.
        drop(self.cluster.published.subscribe().wait_for(|is_published| *is_published).await);
    }

    /// Returns this node's role, and the leader that it knows of.
    #[must_use]
    pub fn role(&self) -> RoleChange {
        self.consensus.role()
    }

    /// Returns the term to show to clients: the latest in which this node knows that a leader was elected.
    ///
    /// A candidate's term would not do. If the candidate is cut off, the others stay in the previous term, and a client that
    /// has seen the later one takes all of them for outdated.
    #[must_use]
    pub fn leader_term(&self) -> Term {
        self.consensus.leader_term()
    }

    /// Returns the values from which the cluster's incarnation counts.
    #[must_use]
    pub fn counter_floors(&self) -> CounterFloors {
        let mut floors = self.state.counter_floors();
        // A takeover keeps the cluster id, and the lost nodes may have had a longer log. It has raised the term itself.
        if self.local.hello.generation > 0 {
            floors.index = self.state.backups().incarnation.map_or(0, |it| it.base);
        }
        floors
    }

    /// Subscribes to changes of the [`role`](Self::role).
    #[must_use]
    pub fn roles(&self) -> watch::Receiver<RoleChange> {
        self.consensus.leadership.subscribe()
    }

    /// Returns the time without a leader that an election can explain.
    #[must_use]
    pub fn leaderless_max(&self) -> Duration {
        self.local.election_timeout * LEADERLESS_ELECTIONS
    }

    /// Returns whether the audit log records every write.
    #[must_use]
    pub fn audits_writes(&self) -> bool {
        self.telemetry.audit.scope() == AuditScope::Writes
    }

    /// Returns whether clients must authenticate.
    #[must_use]
    pub fn is_auth_enabled(&self) -> bool {
        self.auth.live.now().is_enabled()
    }

    /// Returns the latest revision that this node has applied, or has learned from the leader by forwarding a read.
    #[must_use]
    pub fn known_revision(&self) -> Revision {
        let applied = self.applied();
        self.consensus.leader_state.position(&applied).map_or(applied.revision, |it| it.revision)
    }

    /// Like [`known_revision`](Self::known_revision), for the compaction revision.
    #[must_use]
    pub fn known_oldest_revision(&self) -> Revision {
        let applied = self.applied();
        let leader = self.consensus.leader_state.position(&applied);
        leader.map_or(applied.oldest_revision, |it| it.oldest_revision)
    }

    /// Returns whether this node has applied all that forwarded reads have shown.
    #[must_use]
    pub fn has_applied_forwarded(&self) -> bool {
        self.consensus.leader_state.position(&self.applied()).is_none()
    }

    /// Like [`membership`](Self::membership), unless a forwarded read of the members has shown a later one.
    #[must_use]
    pub fn known_membership(&self) -> Arc<Membership> {
        let leaders = self.consensus.leader_state.membership(&self.applied());
        leaders.unwrap_or_else(|| self.membership())
    }

    /// Returns the latest known revision, and the users and roles of the same state. Authorize a client before disclosing them.
    #[must_use]
    pub fn access(&self) -> (Revision, Arc<Access>) {
        let (applied, access) = self.gate.access();
        match self.consensus.leader_state.position(&applied) {
            Some(leader) => (leader.revision, self.auth.live.now()),
            None => (applied.revision, access),
        }
    }

    /// Subscribes to changes of users, roles and security settings. The value is the log index of the last change.
    #[must_use]
    pub fn access_changes(&self) -> watch::Receiver<u64> {
        self.auth.epoch.subscribe()
    }

    /// Returns whether the cluster has revoked a client's certificate.
    #[must_use]
    pub fn is_revoked(&self, certificate: &kv_net::tls::Certificate) -> bool {
        self.auth.live.now().revocations().any(|it| it.covers(&certificate.subject))
    }

    /// Returns whether `node` is in the current membership.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.cluster.current().membership().nodes().contains_key(&node)
    }

    /// Completes when `node` has been a member, and no longer is.
    pub async fn left(&self, node: NodeId) {
        let mut cluster = self.cluster.subscribe();
        for is_member in [true, false] {
            // The sender lives as long as the view.
            drop(
                cluster
                    .wait_for(|it| it.membership().nodes().contains_key(&node) == is_member)
                    .await,
            );
        }
    }

    /// Passes the requirements on connections to `decide`.
    pub fn with_requirements<T>(&self, decide: impl FnOnce(Requirements<'_>) -> T) -> T {
        let (settings, access) = (self.settings(), self.auth.live.now());
        decide(Requirements::new(&settings, self.tls.as_deref(), Some(&access)))
    }

    /// Returns whether this node refuses all connections without TLS.
    #[must_use]
    pub fn requires_tls(&self) -> bool {
        self.tls
            .as_ref()
            .is_some_and(|tls| tls.is_required() || self.auth.live.now().requires_tls())
    }

    /// Returns whether the node is shutting down.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.local.lifecycle.is_winding_down()
    }

    /// Completes when the node begins to shut down.
    pub async fn stopping(&self) {
        self.local.lifecycle.winding_down().await;
    }
}
