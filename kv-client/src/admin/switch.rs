//! A planned switch: gives the votes to other members, in one joint membership change.

use std::sync::Arc;

use futures::future::join_all;
use kv_types::{Inspection, MemberChange, MemberStatus};
use tokio::time::Instant;

use crate::admin::cluster::{Cluster, ClusterStatus, STATUS_TIMEOUT};
use crate::admin::members::Members;
use crate::admin::survey::relay;
use crate::error::{Effect, Error, ErrorKind, Result};

impl Cluster {
    /// Makes `voters` the only voters, and all other members learners, in one step. Requests, leases and watches continue.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # let kv = cluster.client();
    /// use std::time::Duration;
    /// use kv_client::ErrorKind;
    ///
    /// // Node 3 may still be catching up.
    /// while let Err(error) = kv.cluster().switch(&[3]).await {
    ///     assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    ///     tokio::time::sleep(Duration::from_millis(100)).await;
    /// }
    /// let all = kv.cluster().members().await?.members;
    /// assert!(all.iter().all(|member| member.voter == (member.id == 3)));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] unless `voters` are healthy members that have caught up and are connected to each other; or any
    /// write error.
    pub async fn switch(&self, voters: &[u64]) -> Result<Members> {
        let members = self.members().await?.members;
        let refused = |problem: String| {
            let message = format!("{problem}; nothing was changed");
            Error::new(
                ErrorKind::Refused,
                Effect::None,
                message,
                "`kvctl status` shows the state of each member",
            )
        };
        if let Some(id) = voters.iter().find(|id| members.iter().all(|it| it.id != **id)) {
            return Err(refused(format!("node {id} is not a member")));
        }
        if members.iter().any(|member| member.voter != voters.contains(&member.id)) {
            let status = self.status().await?;
            check_ready(&status, voters).map_err(refused)?;
            self.check_links(&status, voters).await.map_err(refused)?;
        }
        // The role of every member is stated, so concurrent switches cannot add up to a third set of voters.
        let change = |&MemberStatus { id, .. }: &MemberStatus| match voters.contains(&id) {
            true => MemberChange::Promote { id },
            false => MemberChange::Demote { id },
        };
        self.change(members.iter().map(change).collect()).await
    }

    /// Has those of `voters` that this client reaches call the others. An idle link looks intact for a minute after it was cut.
    async fn check_links(&self, status: &ClusterStatus, voters: &[u64]) -> Result<(), String> {
        let (directory, deadline) = (self.client().directory(), Instant::now() + STATUS_TIMEOUT);
        let (endpoints, mut calls) = (directory.endpoints(), Vec::new());
        for from in
            status.nodes.iter().flat_map(|it| &it.status).filter(|it| voters.contains(&it.id))
        {
            let Some(endpoint) = endpoints.iter().find(|it| it.node() == Some(from.id)) else {
                continue;
            };
            let call = |to: &u64| {
                relay(&directory.background, Arc::clone(endpoint), from.id, *to, deadline)
            };
            calls.extend(voters.iter().filter(|to| **to != from.id).map(call));
        }
        let mut results = join_all(calls).await.into_iter().flatten();
        match results.find(|it| matches!(it.inspection, Inspection::Unreachable(_))) {
            Some(cut) => Err(no_connection(cut.via, cut.node)),
            None => Ok(()),
        }
    }
}

/// Checks that `voters` could elect a leader. The current one knows only that they have its log, and cannot undo the switch.
fn check_ready(status: &ClusterStatus, voters: &[u64]) -> Result<(), String> {
    for &id in voters {
        let report = status.nodes.iter().find(|node| node.id == Some(id));
        let Some((report, Ok(node))) = report.map(|it| (it, &it.status)) else {
            return Err(format!("node {id} does not respond"));
        };
        if !status.is_node_healthy(report) || report.details.is_diverged {
            return Err(format!("node {id} is not healthy"));
        }
        if let Some(peer) = node.peers.iter().find(|it| voters.contains(&it.id) && !it.connected) {
            return Err(no_connection(id, peer.id));
        }
    }
    Ok(())
}

fn no_connection(from: u64, to: u64) -> String {
    format!("node {from} has no connection to node {to}")
}
