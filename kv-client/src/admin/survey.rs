//! Collects the status of every member: directly if possible, and otherwise through the nodes that respond.
//!
//! A member that this client cannot reach need not be down: there may be a load balancer, NAT or a firewall in between.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use kv_types::{
    AdminRequest, AdminResponse, Inspection, NodeDescription, NodeStatus, Request, Response,
    health::is_redacted, ttl::Ttls,
};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::net::background::Background;
use crate::net::endpoints::{Directory, Endpoint};
use crate::net::job::{Job, Lane, NodeInfo, WireResult};

pub(crate) const TIMED_OUT: &str = "no answer in time";
/// The head start of direct requests. It is short, so that all reports describe about the same moment.
const RELAY_DELAY: Duration = Duration::from_millis(100);

/// The responses of the nodes.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The address and the response of each endpoint, in order.
    pub(crate) direct: Vec<(String, Result<NodeInfo, String>)>,
    pub(crate) relayed: Vec<Relayed>,
    /// The addresses at which a superseded node has refused the connection.
    pub(crate) superseded: BTreeSet<String>,
}

/// The findings of node `via` about `node`.
#[derive(Debug)]
pub(crate) struct Relayed {
    pub(crate) node: u64,
    pub(crate) via: u64,
    pub(crate) inspection: Inspection,
}

impl Survey {
    /// Queries all endpoints, including those that are discovered on the way.
    pub(crate) async fn run(directory: &Directory, deadline: Instant) -> Self {
        Self::run_until(directory, deadline, |_survey| false).await
    }

    /// Like [`run`](Self::run), but ends as soon as the responses are `enough`.
    pub(crate) async fn run_until(
        directory: &Directory,
        deadline: Instant,
        enough: impl Fn(&Self) -> bool,
    ) -> Self {
        let mut survey = Self::default();
        let (mut direct, mut relays) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut requested = BTreeSet::new();
        let relay_at = Instant::now() + RELAY_DELAY;
        loop {
            let endpoints = directory.endpoints();
            for (at, endpoint) in endpoints.iter().cloned().enumerate().skip(survey.direct.len()) {
                survey.direct.push((endpoint.address.clone(), Err(TIMED_OUT.to_owned())));
                direct.push(async move { (at, fetch_status(&endpoint, deadline).await) });
            }
            let missing = survey.missing();
            let is_relaying = direct.is_empty() || Instant::now() >= relay_at;
            for (endpoint, (_address, response)) in endpoints.iter().zip(&survey.direct) {
                let Ok(NodeInfo { status, .. }) = response else { continue };
                for &node in &missing {
                    if is_relaying && requested.insert((status.id, node)) {
                        relays.push(relay(
                            &directory.background,
                            Arc::clone(endpoint),
                            status.id,
                            node,
                            deadline,
                        ));
                    }
                }
            }
            if enough(&survey) || direct.is_empty() && (relays.is_empty() || missing.is_empty()) {
                let superseded = endpoints.iter().filter(|it| it.superseded_at().is_some());
                survey.superseded = superseded.map(|it| it.address.clone()).collect();
                return survey;
            }
            kv_runtime::select! {
                Some((at, response)) = direct.next() => survey.direct[at].1 = response,
                Some(relayed) = relays.next() => survey.relayed.extend(relayed),
                () = sleep_until(relay_at), if !is_relaying => {}
            }
        }
    }

    /// Returns all statuses, direct or relayed.
    pub(crate) fn statuses(&self) -> impl Iterator<Item = &NodeStatus> {
        self.reports().map(|(status, _description)| status)
    }

    /// Returns the same, each with its node's description.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (&NodeStatus, &NodeDescription)> {
        let direct = self.direct.iter().flat_map(|(_, info)| info);
        direct.map(|info| (&info.status, &info.description)).chain(self.relayed.iter().filter_map(
            |relayed| match &relayed.inspection {
                Inspection::Report(report) => Some((&report.status, &*report.description)),
                Inspection::Connected { .. }
                | Inspection::Misaddressed(_)
                | Inspection::Unreachable(_) => None,
            },
        ))
    }

    /// Returns the members without a status. A redacted one does not count if a node can relay the full status: over an
    /// admin socket, this client is privileged at that node only.
    fn missing(&self) -> BTreeSet<u64> {
        let members = self.statuses().flat_map(|status| &status.members).map(|member| member.id);
        let mut direct = self.direct.iter().flat_map(|(_, response)| response);
        let is_privileged = direct.any(|info| !is_redacted(&info.status));
        let known = || self.statuses().filter(|status| !is_privileged || !is_redacted(status));
        members.filter(|id| known().all(|status| status.id != *id)).collect()
    }
}

/// Requests the status of the node at `endpoint`.
pub(crate) async fn fetch_status(
    endpoint: &Endpoint,
    deadline: Instant,
) -> Result<NodeInfo, String> {
    timeout_at(deadline, endpoint.request_status())
        .await
        .unwrap_or_else(|_elapsed| Err(TIMED_OUT.to_owned()))
}

/// Inspects `node` through `endpoint`, whose node is `via`.
pub(crate) async fn relay(
    background: &Background,
    endpoint: Arc<Endpoint>,
    via: u64,
    node: u64,
    deadline: Instant,
) -> Option<Relayed> {
    let request = Request::Admin(AdminRequest::Inspect { node });
    let response = ask(background, &endpoint, request, deadline).await?;
    let Ok(Response::Admin(AdminResponse::Inspected(inspection))) = response else { return None };
    Some(Relayed { node, via, inspection })
}

/// Sends a request to one node, once. Returns `None` if there is no response.
pub(crate) async fn ask(
    background: &Background,
    endpoint: &Endpoint,
    request: Request,
    deadline: Instant,
) -> Option<WireResult> {
    let (reply, response) = oneshot::channel();
    let job = Job {
        request,
        ttls: Ttls::default(),
        is_resumed: false,
        deadline,
        attempt: None,
        alone: true,
        ticket: Arc::default(),
        reply,
    };
    // In this lane it does not queue behind writes, which may be stalled.
    timeout_at(deadline, endpoint.link().submit(background, Lane::Watch, job)).await.ok()?;
    timeout_at(deadline, response).await.ok()?.ok()
}
