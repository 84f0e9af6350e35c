//! The protection that the nodes report, for the commands that raise it or rely on it.

use kv_backup::snapshot::{Head, SavedAccess};
use kv_client::{Client, ErrorKind, admin::ClusterStatus};
use kv_types::units::Warning;

use super::catch_up::await_catch_up;
use crate::failure::Failure;
use crate::output::{Print as _, narrate};

/// Waits until all members have applied what is committed. Otherwise names the others after `problem`, and fails with exit code 6.
pub(super) async fn confirm_on_all_nodes(kv: &Client, problem: &str) -> Result<(), Failure> {
    let status = kv.cluster().report().await;
    let index = status.rules().commit_index();
    let status = await_catch_up(kv, status, |it| lagging(it, index).is_empty()).await;
    let lagging = lagging(&status, index);
    if lagging.is_empty() {
        return Ok(());
    }
    narrate(&format!("{problem} until they have caught up: {}", lagging.join(", ")));
    Err(Failure::Problem)
}

/// Returns the members that are not known to have applied the log up to `index`.
fn lagging(status: &ClusterStatus, index: u64) -> Vec<String> {
    let nodes = status.nodes.iter();
    let lagging =
        nodes.filter(|node| !node.status.as_ref().is_ok_and(|it| it.applied_index >= index));
    lagging.filter_map(|node| Some(node.id?.to_string())).collect()
}

pub(super) fn has_open_peer_port(status: &ClusterStatus) -> bool {
    status.nodes.iter().any(|node| node.details.protection.has_open_peer_port)
}

pub(super) fn warn_of_open_peer_port() {
    Warning::OpenPeerPort.print(
        "the nodes are insecure, so anyone who can reach a peer port can bypass authentication until `kvctl tls require`",
    );
}

/// The ways in which the source of a copy was protected.
#[derive(Clone, Copy)]
pub(super) struct Original {
    pub(super) has_logins: bool,
    pub(super) has_peer_certificates: bool,
    pub(super) has_client_certificates: bool,
}

impl Original {
    pub(super) fn of(head: &Head) -> Self {
        let requires_tls = matches!(&head.access, SavedAccess::Complete(it, _) if it.requires_tls);
        Self {
            has_logins: head.access.was_enabled(),
            has_peer_certificates: head.had_peer_certificates || requires_tls,
            has_client_certificates: head.had_client_certificates,
        }
    }

    /// Fails if the nodes lack a protection that users do not bring along.
    pub(super) async fn check_nodes(self, kv: &Client) -> Result<(), Failure> {
        if !self.has_logins && !self.has_client_certificates {
            return Ok(());
        }
        let status = kv.cluster().status().await.map_err(Failure::Read)?;
        let mut nodes =
            status.nodes.iter().filter(|it| it.is_reachable()).map(|it| it.details.protection);
        let (problem, remedy) = if self.has_peer_certificates && has_open_peer_port(&status) {
            (
                "any machine can join this cluster and copy them",
                "give the nodes certificates, and remove `insecure`",
            )
        } else if !self.has_logins
            && !nodes.all(|it| it.needs_client_certificate || it.awaits_auth)
            && is_open(kv).await?
        {
            (
                "this cluster serves anyone",
                "set tls.client-cert on the nodes, or enable authentication",
            )
        } else {
            return Ok(());
        };
        Err(Failure::refused(
            format!("certificates have protected the keys, but {problem}; nothing was changed"),
            format!("{remedy}; or pass --skip-users to leave the keys open"),
        ))
    }
}

/// Returns whether the cluster serves clients without authentication.
pub(super) async fn is_open(kv: &Client) -> Result<bool, Failure> {
    match kv.access().report().await {
        Ok(report) => Ok(!report.enabled),
        Err(error) if error.kind() == ErrorKind::Denied => Ok(false),
        Err(error) => Err(Failure::Read(error)),
    }
}
