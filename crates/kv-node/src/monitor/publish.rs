//! Publishes the node's name and URLs through the log, once per start.

use std::{sync::Arc, time::Duration};

use kv_config::members::MembersConfig;
use kv_telemetry::jobs::BackgroundJob;
use kv_types::{AdminRequest, Fault, Growing, MemberChange, MemberUpdate, units::Address};
use raft_core::{Membership, NodeId};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    base::{presence::Caller, read_request::ReadRequest},
    dispatch::dispatcher::Job,
    monitor::Monitor,
};

const LOG_TARGET: &str = "kv_server::server::members";

const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a transient error, such as another change in progress.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The pause after an error that needs an operator.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// Runs until a quorum has confirmed that this node is a member with its configured name and URLs.
pub(crate) async fn publish(monitor: Arc<Monitor>, client_port: u16) {
    let attempts = async {
        let mut logged = None;
        while let Err(error) = attempt(&monitor, client_port).await {
            let is_refused = matches!(
                error,
                Fault::ChangeRefused { retry_after_ms: 0, .. } | Fault::Unsupported { .. }
            );
            if is_refused {
                if logged.replace(error.clone()).as_ref() != Some(&error) {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot publish this node's name and URLs; retrying");
                }
                monitor.local.jobs.failed(BackgroundJob::Publication, &error);
                // That must not keep the node from serving.
                monitor.cluster.published.send_replace(true);
            }
            sleep(if is_refused { REFUSED_PAUSE } else { RETRY_PAUSE }).await;
        }
        monitor.local.jobs.succeeded(BackgroundJob::Publication);
        monitor.cluster.published.send_replace(true);
    };
    kv_runtime::select! {
        biased;
        () = monitor.local.lifecycle.winding_down() => {}
        () = attempts => {}
    }
}

async fn attempt(monitor: &Monitor, client_port: u16) -> Result<(), Fault> {
    let Monitor { local, consensus, cluster, dispatcher, .. } = monitor;
    let timed_out = || Fault::Timeout { node: local.node() };
    let mut roles = consensus.leadership.subscribe();
    let has_leader = timeout(TIMEOUT, roles.wait_for(|role| role.leader.is_some())).await.is_ok();
    if !has_leader {
        return Err(timed_out());
    }
    let membership = || Arc::clone(cluster.current().membership());
    let (members, deadline) = (&local.members, Instant::now() + TIMEOUT);
    let is_configured = !members.name.is_empty() || !members.advertise_client.is_empty();
    let has_address =
        |it: &Membership| it.nodes().get(&local.id).is_some_and(|it| !it.client_addr.is_empty());
    if !is_configured && has_address(&membership()) {
        return Ok(());
    }
    // The local membership may be outdated.
    dispatcher.read_internal(ReadRequest::Barrier, deadline).await?;
    let membership = membership();
    if !is_configured && has_address(&membership) {
        return Ok(());
    }
    // Clients that connect with TLS are given `https` in any case.
    let scheme =
        if monitor.tls.as_ref().is_some_and(|tls| tls.is_required()) { "https" } else { "http" };
    let update =
        desired(members, &membership, local.id, (scheme, client_port)).ok_or_else(timed_out)?;
    let request =
        AdminRequest::ChangeMembers { changes: vec![MemberChange::Update(Growing(update))] };
    let batch =
        dispatcher.dispatch([Job::Admin(request, Caller::NODE)].into_iter(), deadline, None);
    batch.wait_until(deadline).await.pop().flatten().ok_or_else(timed_out)?.map(drop)
}

/// Returns the attributes that node `id` should have, or `None` if it is not a member.
fn desired(
    members: &MembersConfig,
    membership: &Membership,
    id: NodeId,
    (scheme, client_port): (&str, u16),
) -> Option<MemberUpdate> {
    let info = membership.nodes().get(&id)?;
    // As in etcd, the other modes leave the peer URLs to the operator.
    let peer_urls = if members.is_auto() { members.peer_urls().to_vec() } else { Vec::new() };
    let mut client_urls = members.advertise_client.clone();
    // The addresses in `node.cluster` and those from `kvctl members add` are explicit.
    if client_urls.is_empty() && (info.client_addr.is_empty() || !members.peers.is_empty()) {
        let peer =
            kv_replica::main_address(&peer_urls).unwrap_or_else(|_none| info.peer_addr.clone());
        client_urls.push(match peer.parse::<Address>() {
            Ok(peer) if peer.host() != "unix" => {
                format!("{scheme}://{}", peer.with_port(client_port))
            }
            Ok(_) | Err(_) => format!("{scheme}://localhost:{client_port}"),
        });
    }
    let name = if members.name.is_empty() { format!("node-{id}") } else { members.name.clone() };
    Some(MemberUpdate { id: id.get(), name, peer_urls, client_urls })
}
