//! A member's side of discovery: it describes the cluster, and as the leader adds nodes that apply.

use std::io;

use kv_net::Io;
use kv_telemetry::audit::ResponseRecord;
use kv_types::AdminRequest;
use raft_core::{Membership, NodeId, Term};
use raft_rpc::Refusal;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::PeerPort;
use crate::{
    base::inbox::{Class, Load},
    base::presence::Caller,
    discovery::{
        APPLICATION_TIMEOUT, QUERY_TIMEOUT,
        admission::changes_for,
        message::{self, Application, LogEnd, QUERY_BYTES_MAX, Query, Reply, View, token_digest},
    },
    dispatch::dispatcher::Job,
    handle::work::Work,
};

const LOG_TARGET: &str = "kv_server::server::discovery";

impl PeerPort {
    /// Serves a discovery connection from the host `from`. `may_claim` tells whether its certificate, if it needs one, is
    /// valid for an address.
    ///
    /// # Errors
    /// The connection broke, or does not follow the protocol.
    pub async fn serve_discovery(
        &self,
        mut io: Io,
        from: &str,
        may_claim: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        let query: Query =
            timeout(QUERY_TIMEOUT, message::receive(&mut io, QUERY_BYTES_MAX)).await??;
        let reply = match (query.application, query.former_log, query.token_digest) {
            (None, Some(log), _) => Reply::Committed(self.has_committed(log).await),
            (None, None, Some(digest)) => {
                Reply::HasToken(digest == token_digest(&self.local.members.token))
            }
            (None, None, None) => {
                let view = self.view();
                if let Some(found) = query.cluster_id.filter(|it| *it != view.cluster_id)
                    && self.telemetry.refusals.is_new(from, "cluster id")
                {
                    let reason = Refusal::Cluster { found, expected: view.cluster_id };
                    tracing::warn!(target: LOG_TARGET, from, %reason, "an empty node lists this one as its peer");
                }
                Reply::Member(view)
            }
            (Some(application), ..) => {
                let outcome = self.add(&application, may_claim).await;
                self.record(&application, from, &outcome);
                Reply::Admitted(outcome.map(drop))
            }
        };
        timeout(QUERY_TIMEOUT, message::send(&mut io, &reply)).await?
    }

    async fn has_committed(&self, log: LogEnd) -> Option<bool> {
        self.local.hello.cluster.filter(|it| it.0 == log.cluster_id)?;
        let (reply, verdict) = oneshot::channel();
        let work = Work::HasCommitted(log.last, reply);
        self.consensus.queue.offer(Class::Client, Load { items: 1, bytes: 0 }, work).ok()?;
        verdict.await.ok()?
    }

    fn view(&self) -> View {
        let cluster = self.cluster.current();
        let (membership, at) = cluster.committed();
        let has_run = |id: &NodeId| {
            *id == self.local.id
                || cluster.storage_id(*id).is_some()
                || self.pins.known(*id).is_some()
        };
        // A superseded node has applied changes that the cluster may never have committed.
        let (committed, membership_at) = match self.local.client_gate.is_superseded() {
            true => (Membership::unknown(), 0),
            false => ((**membership).clone(), at.0),
        };
        // The role is only published when it changes, so it lacks the term that the node started in.
        let term = self.consensus.role().term.max(self.monitor.last_term());
        View {
            cluster_id: self.local.hello.cluster.map_or(0, |it| it.0),
            leader: self.consensus.role().leader,
            is_authoritative: self.consensus.is_leader() && cluster.is_settled(),
            membership: committed,
            membership_at,
            started: membership.nodes().keys().copied().filter(has_run).collect(),
            running: membership.nodes().keys().copied().filter(|id| self.is_running(*id)).collect(),
            admits_standbys: true,
            takeovers: self.local.takeovers.notice(self.consensus.leader_term()),
            is_pristine: term == Term(0) && self.local.settings.load().etcd_import.is_none(),
            etcd_import: self.local.client_gate.import(),
            etcd_origin: self.local.etcd_origin.clone(),
        }
    }

    fn is_running(&self, id: NodeId) -> bool {
        id == self.local.id || self.cluster.connected_since(id).is_some()
    }

    /// Adds the applicant, and returns the request that did so. Never forwarded, so the leader's own settings decide.
    async fn add(
        &self,
        application: &Application,
        may_claim: impl Fn(&str) -> bool,
    ) -> Result<AdminRequest, String> {
        let (local, cluster) = (&self.local, &self.cluster);
        if !local.members.is_auto() {
            return Err("nodes may only add themselves if the leader has `node.peers` and the cluster state `auto`; otherwise add \
                        the member first, and start it with the cluster state `existing`".to_owned());
        }
        if application.token_digest != token_digest(&local.members.token) {
            return Err("`node.cluster-token` differs from the leader's".to_owned());
        }
        if local.hello.cluster.is_none_or(|it| it.0 != application.cluster_id) {
            return Err("the leader belongs to another cluster".to_owned());
        }
        kv_replica::check_name(&application.name)?;
        for url in &application.peer_urls {
            if !may_claim(&kv_replica::url_address(url)?) {
                return Err(format!(
                    "its certificate is not valid for the peer URL {url}, or is tied to a node id: `kvctl tls node NAME --address HOST` issues one"
                ));
            }
        }
        let is_running = |id| self.is_running(id);
        let changes = changes_for(cluster.current().membership(), application, is_running)?;
        let (request, deadline) =
            (AdminRequest::ChangeMembers { changes }, Instant::now() + APPLICATION_TIMEOUT / 2);
        let batch = self.dispatcher.dispatch(
            [Job::Admin(request.clone(), Caller::NODE)].into_iter(),
            deadline,
            Some(local.id),
        );
        match batch.wait_until(deadline).await.pop().flatten() {
            Some(Ok(_members)) => Ok(request),
            Some(Err(error)) => Err(error.to_string()),
            None => Err("the membership change has timed out, and may still complete".to_owned()),
        }
    }

    /// Logs and audits an application. A refused node keeps applying, so repeated refusals are omitted.
    fn record(
        &self,
        application: &Application,
        from: &str,
        outcome: &Result<AdminRequest, String>,
    ) {
        let (telemetry, name) = (&self.telemetry, application.name.as_str());
        let (record, outcome) = match outcome {
            Ok(request) => {
                tracing::info!(target: LOG_TARGET, name, from, "added a node at its own request");
                (ResponseRecord::admin(request).into_record(), "ok")
            }
            Err(reason) if telemetry.refusals.is_new(from, reason) => {
                tracing::warn!(target: LOG_TARGET, name, from, reason, "refused to add a node");
                (None, reason.as_str())
            }
            Err(_repeated) => return,
        };
        telemetry.audit.record(|| {
            let record =
                record.unwrap_or_default().with("action", "admit_member").with("name", name);
            let record =
                record.with("peer_urls", application.peer_urls.clone()).with("outcome", outcome);
            record.with("user", "").with("from", from).with("protocol", "peer")
        });
    }
}
