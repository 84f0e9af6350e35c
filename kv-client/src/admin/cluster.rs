//! The status of the cluster, merged from what each node reports.
//!
//! Each node reports separately (see `survey`), so no leader is needed. `health` draws the conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use kv_types::{
    Inspection, NodeDescription, NodeStatus, OLDEST_VERSION, Revision, health::is_redacted,
    takeover::SUPERSEDED,
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::net::backoff;
use crate::{
    admin::{
        health::{Contact, rules},
        survey::{Relayed, Survey, TIMED_OUT, fetch_status},
        upgrade::{LevelBlocker, NOT_CONTACTED, next_level},
    },
    client::Client,
    error::{Effect, Error, ErrorKind, Result},
    net::job::NodeInfo,
};

/// A handle to the cluster's status, members and leader. Created by [`Client::cluster`].
///
/// ```
/// # kv_server::testing::run_on(3, async |cluster| {
/// # let kv = cluster.client();
/// let cluster = kv.cluster();
/// let leader = cluster.transfer_leadership(None).await?;
/// println!("node {leader} is the new leader");
/// for member in cluster.members().await?.members {
///     println!("node {} answers clients at {}", member.id, member.client_addr);
/// }
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Cluster {
    client: Client,
}

/// The status of the cluster.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// kv.put("key-01", "content 01").await?;
/// let status = kv.cluster().status().await?;
/// assert!(status.healthy && status.anyone_answered());
/// assert_eq!(status.leader, Some(1));
/// for node in &status.nodes {
///     match &node.status {
///         Ok(status) => println!("{}: {:?}", node.client_addr, status.role),
///         Err(reason) => println!("{}: {reason}", node.client_addr),
///     }
/// }
/// # Ok(()) });
/// ```
#[non_exhaustive]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterStatus {
    /// The leader, if it is up.
    pub leader: Option<u64>,
    /// The time since the leader was elected; `None` if there is no leader, or its release does not report this.
    pub leader_for: Option<Duration>,
    /// The term of the leader; without a leader, the highest term of any node; 0 if no node responded.
    pub term: u64,
    /// The latest revision of any node that responded.
    pub revision: Revision,
    /// The cluster's id, 32 hexadecimal digits; `None` if no node responded.
    pub cluster_id: Option<String>,
    /// True if the cluster has a leader and a quorum, is not stalled, diverged or partly restored, and a quorum has
    /// intact data. A cluster at its quota counts as healthy: it serves reads, and the deletes that free space. One whose disks
    /// are full does not.
    pub healthy: bool,
    /// All known members, by id, followed by endpoints that could not be matched to a member.
    pub nodes: Vec<NodeReport>,
    /// The current feature level, which determines the formats of log and state; 0 if no node responded.
    pub level: u16,
    /// The next level that the cluster can be raised to, once no node blocks it; the same as [`level`](Self::level) if no node
    /// supports a higher one.
    pub level_possible: u16,
    /// The members that block the next level.
    pub level_blocked: Vec<LevelBlocker>,
}

/// A node, or an endpoint that could not be matched to a node.
///
/// ```
/// # kv_server::testing::run_on(3, async |cluster| {
/// # let kv = cluster.client();
/// # cluster.kill(2).await;
/// // One of three nodes has been stopped.
/// let status = kv.cluster().status().await?;
/// let silent = status.nodes.iter().filter(|node| !node.is_reachable()).count();
/// assert_eq!(silent, 1);
/// # Ok(()) });
/// ```
#[non_exhaustive]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeReport {
    /// The node's id; `None` for an endpoint that did not respond and is not known to any node.
    pub id: Option<u64>,
    /// The member's name, if it has one.
    pub name: Option<String>,
    /// The client address. Empty for a member that was added by its peer URL and has not started.
    pub client_addr: String,
    /// The peer address, if known.
    pub peer_addr: Option<String>,
    /// True for a voter and false for a learner, if known.
    pub voter: Option<bool>,
    /// The node's own status, or the reason why there is none.
    pub status: Result<NodeStatus, String>,
    /// The node's release, such as `0.2.0`, if it responded.
    pub release: Option<String>,
    /// The feature levels that the node supports, if it responded.
    pub levels: Option<RangeInclusive<u16>>,
    /// Suggested improvements, each of the form `observation: fix`. None of them is a fault.
    pub advice: Vec<String>,
    /// The rest of the node's report, which may change in any release.
    pub details: NodeDescription,
    /// The offset of the node's wall clock from this machine's, if it could be measured.
    pub clock_ahead_ms: Option<i64>,
    /// How the node has responded.
    pub contact: Contact,
    /// True if this client tried `client_addr` and got no response.
    pub client_addr_failed: bool,
    /// True while neither this client nor another node has reported on an attempt to reach it.
    pub(crate) is_untried: bool,
}

impl NodeReport {
    /// Returns whether the node responded, directly or through another node. [Example](Self)
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.status.is_ok()
    }

    /// Creates the report of an address that did not respond.
    pub(crate) fn unreachable(client_addr: &str, failure: &str) -> Self {
        Self {
            id: None,
            name: None,
            client_addr: client_addr.to_owned(),
            peer_addr: None,
            voter: None,
            status: Err(failure.to_owned()),
            release: None,
            levels: None,
            advice: Vec::new(),
            details: NodeDescription::default(),
            clock_ahead_ms: None,
            contact: Contact::None,
            client_addr_failed: false,
            is_untried: false,
        }
    }

    fn record(&mut self, contact: Contact, status: &NodeStatus, description: &NodeDescription) {
        self.contact = contact;
        // A node that lags, or has missed a takeover, is wrong about its own vote.
        self.voter.get_or_insert(status.voter);
        self.status = Ok(status.clone());
        self.release = Some(description.release.clone());
        self.levels = Some(description.levels.lowest..=description.levels.highest);
        self.advice.clone_from(&description.advice);
        self.details = description.clone();
    }

    fn record_relayed(&mut self, via: u64, inspection: &Inspection) {
        if let Inspection::Report(report) = inspection
            && self.is_redacted()
        {
            return self.record(self.contact.clone(), &report.status, &report.description);
        }
        let Err(failure) = &mut self.status else { return };
        match inspection {
            Inspection::Report(report) => {
                self.record(Contact::Relayed { via }, &report.status, &report.description);
            }
            Inspection::Connected { release, levels } => {
                self.contact = Contact::Connected { via };
                self.release = Some(release.clone());
                self.levels = Some(levels.lowest..=levels.highest);
            }
            Inspection::Misaddressed(problem) => {
                (self.contact, self.is_untried) = (Contact::Misaddressed, false);
                failure.clone_from(problem);
            }
            Inspection::Unreachable(reason) if self.is_untried => {
                self.is_untried = false;
                *failure = format!("node {via} cannot reach it: {reason}");
            }
            Inspection::Unreachable(_) => {}
        }
    }
}

impl ClusterStatus {
    /// Returns whether any node responded. [Example](Self)
    #[must_use]
    pub fn anyone_answered(&self) -> bool {
        self.nodes.iter().any(NodeReport::is_reachable)
    }

    /// Returns how many more voters may fail before the quorum is lost; `None` if the cluster has no leader or quorum,
    /// or is stalled.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # let kv = cluster.client();
    /// let status = kv.cluster().status().await?;
    /// assert_eq!(status.voters_to_spare(), Some(1));
    /// # // Not the leader: there would be none for a moment.
    /// # cluster.kill(if status.leader == Some(3) { 2 } else { 3 }).await;
    /// // One of three nodes has been stopped.
    /// let status = kv.cluster().status().await?;
    /// assert_eq!((status.healthy, status.voters_to_spare()), (true, Some(0)));
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn voters_to_spare(&self) -> Option<usize> {
        self.rules().voters_to_spare()
    }

    /// Returns the known voters.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let status = kv.cluster().status().await?;
    /// let names = kv.cluster().member_names().await;
    /// for node in status.voters() {
    ///     assert!(node.is_up() && node.can_vote() && status.is_node_healthy(node));
    ///     println!("{:?}, details withheld: {}", node.id.and_then(|id| names.get(&id)), node.is_redacted());
    /// }
    /// # Ok(()) });
    /// ```
    pub fn voters(&self) -> impl Iterator<Item = &NodeReport> {
        self.nodes.iter().filter(|node| node.voter == Some(true))
    }
}

/// A node that does not report its status within this time counts as unreachable.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    pub(crate) const fn client(&self) -> &Client {
        &self.client
    }

    /// Requests the status of every endpoint, and with [`discover`](crate::ClientBuilder::discover) of every other
    /// member too. Members that this client cannot reach are queried through those that it can. If a node does not
    /// respond, this takes up to 2 s, or the client's timeout if that is shorter. [Example](ClusterStatus)
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if no node responded; [`ErrorKind::Protocol`] if no node has a protocol version in
    /// common with this client. [`report`](Self::report) returns a status even then.
    pub async fn status(&self) -> Result<ClusterStatus> {
        let status = self.report().await;
        if status.anyone_answered() {
            return Ok(status);
        }
        if let Some(error) = self.client.directory().unsupported_error(OLDEST_VERSION) {
            return Err(error);
        }
        let reasons: BTreeSet<&str> = status
            .nodes
            .iter()
            .filter_map(|node| node.status.as_ref().err().map(String::as_str))
            .collect();
        Err(unavailable(&self.client, reasons.first().copied().unwrap_or("no answer")))
    }

    /// Returns the same as [`status`](Self::status), but never fails, even if no node responded.
    ///
    /// ```
    /// # kv_server::testing::run_on(1, async |cluster| {
    /// # let kv = cluster.client();
    /// # cluster.kill(1).await;
    /// // All nodes are down.
    /// let report = kv.cluster().report().await;
    /// assert!(!report.healthy && !report.anyone_answered());
    /// println!("{}: {:?}", report.nodes[0].client_addr, report.nodes[0].status);
    /// # Ok(()) });
    /// ```
    pub async fn report(&self) -> ClusterStatus {
        let directory = self.client.directory();
        let deadline = Instant::now() + self.client.default_timeout().min(STATUS_TIMEOUT);
        merge(&Survey::run(directory, deadline).await)
    }

    /// Returns the names of the members by id, according to the first endpoint that responds. [Example](ClusterStatus::voters)
    pub async fn member_names(&self) -> BTreeMap<u64, String> {
        // A node that is joining knows no members yet.
        let info = self.first_info(|info| !info.status.members.is_empty()).await;
        info.into_iter().flat_map(|info| info.description.member_names).collect()
    }

    /// Queries all endpoints, and returns the first response that `accept` accepts.
    pub(crate) async fn first_info(&self, accept: impl Fn(&NodeInfo) -> bool) -> Option<NodeInfo> {
        let deadline = Instant::now() + self.client.default_timeout().min(STATUS_TIMEOUT);
        let endpoints = self.client.directory().endpoints();
        let mut requests: FuturesUnordered<_> =
            endpoints.iter().map(|endpoint| fetch_status(endpoint, deadline)).collect();
        while let Some(reply) = requests.next().await {
            if let Some(info) = reply.ok().filter(&accept) {
                return Some(info);
            }
        }
        None
    }

    /// Waits until any endpoint responds.
    pub(crate) async fn wait_for_any(&self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        let endpoints = self.client.directory().endpoints();
        let mut backoff = backoff::for_attempts();
        let mut reason = TIMED_OUT.to_owned();
        loop {
            let mut requests: FuturesUnordered<_> = endpoints
                .iter()
                .map(|endpoint| timeout_at(deadline, endpoint.request_status()))
                .collect();
            while let Some(reply) = requests.next().await {
                match reply {
                    Ok(Ok(_info)) => return Ok(()),
                    // An earlier error is more informative than the timeout.
                    Err(_elapsed) => {}
                    Ok(Err(failure)) => reason = failure,
                }
            }
            if let Some(error) = self.client.directory().unsupported_error(OLDEST_VERSION) {
                return Err(error);
            }
            let pause = backoff.next_delay();
            if Instant::now() + pause >= deadline {
                return Err(unavailable(&self.client, &reason));
            }
            sleep(pause).await;
        }
    }
}

fn unavailable(client: &Client, reason: &str) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        Effect::None,
        format!("cannot reach {}: {reason}", client.directory().summary()),
        "check the addresses (--endpoints, KVCTL_ENDPOINTS), and that the nodes are running",
    )
}

/// Lists the members by id, followed by the endpoints that match none.
fn node_reports(survey: &Survey) -> Vec<NodeReport> {
    let mut nodes: BTreeMap<u64, NodeReport> = BTreeMap::new();
    // The nodes that have applied the most in the latest term have the latest list of members. The others may list removed ones.
    let lists = || survey.statuses().filter(|status| !status.members.is_empty());
    let latest = lists().map(|status| (status.term, status.applied_index)).max();
    let current = lists().filter(|status| Some((status.term, status.applied_index)) == latest);
    for member in current.flat_map(|status| &status.members) {
        let report = NodeReport {
            id: Some(member.id),
            peer_addr: Some(member.peer_addr.clone()),
            voter: Some(member.voter),
            is_untried: true,
            ..NodeReport::unreachable(&member.client_addr, NOT_CONTACTED)
        };
        nodes.insert(member.id, report);
    }
    let mut unmatched = Vec::new();
    for (address, response) in &survey.direct {
        match response {
            Ok(NodeInfo { status, description, clock_ahead_ms }) => {
                let new = || NodeReport {
                    id: Some(status.id),
                    voter: latest.map(|_list| false),
                    ..NodeReport::unreachable(address, "")
                };
                let report = nodes.entry(status.id).or_insert_with(new);
                // A node may respond twice: in full over its admin socket, and redacted at its client address.
                if !report.is_reachable() || !is_redacted(status) {
                    report.record(Contact::Direct, status, description);
                    report.clock_ahead_ms = *clock_ahead_ms;
                }
            }
            Err(failure) => match nodes.values_mut().find(|node| node.client_addr == *address) {
                Some(known) => {
                    (known.client_addr_failed, known.is_untried) = (true, false);
                    // It may have responded at another address.
                    if known.status.is_err() {
                        known.status = Err(failure.clone());
                    }
                }
                None => unmatched.push(NodeReport::unreachable(address, failure)),
            },
        }
    }
    for Relayed { node, via, inspection } in &survey.relayed {
        if let Some(report) = nodes.get_mut(node) {
            report.record_relayed(*via, inspection);
        }
    }
    let names: BTreeMap<u64, String> =
        nodes.values().flat_map(|node| node.details.member_names.clone()).collect();
    for (id, node) in &mut nodes {
        node.name = names.get(id).cloned();
    }
    let mut nodes = Vec::from_iter(nodes.into_values().chain(unmatched));
    let (rules, refused) =
        (rules(&nodes), |it: &NodeReport| survey.superseded.contains(&it.client_addr));
    let is_superseded = |it: &NodeReport| {
        !it.is_up() && refused(it) || it.id.is_some_and(|id| rules.is_superseded(id))
    };
    for at in Vec::from_iter((0..nodes.len()).filter(|at| is_superseded(&nodes[*at]))) {
        (nodes[at].contact, nodes[at].status) = (Contact::Superseded, Err(SUPERSEDED.to_owned()));
    }
    nodes
}

/// Merges statuses as [`Cluster::status`] does, for the tests of their presentation. `None` is a node that did not respond.
pub fn from_statuses(nodes: impl Iterator<Item = (u64, Option<NodeStatus>)>) -> ClusterStatus {
    let reply = |(id, status): (u64, Option<NodeStatus>)| {
        let info = status.map(NodeInfo::without_description).ok_or_else(|| "refused".to_owned());
        (format!("h:333{id}"), info)
    };
    merge(&Survey { direct: nodes.map(reply).collect(), ..Survey::default() })
}

/// Merges the responses of the nodes.
fn merge(survey: &Survey) -> ClusterStatus {
    let nodes = node_reports(survey);
    let (leader, term) = rules(&nodes).leader().map(|(leader, term)| (leader.id, term)).unzip();
    let leader = leader.and_then(|id| nodes.iter().find(|node| node.id == Some(id)));
    let leader_for = leader.map(|leader| Duration::from_millis(leader.details.leads_for_ms));
    // The level never decreases: a node that reports a lower one is behind with the log.
    let reachable = nodes.iter().filter(|node| node.is_reachable());
    let level = reachable.map(|node| node.details.levels.in_force).max().unwrap_or(0);
    let (level_possible, level_blocked) =
        next_level(level, &nodes, leader.and_then(|leader| leader.status.as_ref().ok()));
    let newest = survey.statuses().max_by_key(|status| status.applied_index);
    let mut status = ClusterStatus {
        leader: leader.and_then(|leader| leader.id),
        leader_for: leader_for.filter(|time| !time.is_zero()),
        term: term.or_else(|| survey.statuses().map(|status| status.term).max()).unwrap_or(0),
        revision: survey.statuses().map(|status| status.revision).max().unwrap_or(Revision::ZERO),
        cluster_id: newest.map(|status| status.cluster_id.clone()),
        healthy: false,
        nodes,
        level,
        level_possible,
        level_blocked,
    };
    status.healthy = status.rules().is_working();
    status
}

#[cfg(test)]
mod tests {
    use kv_types::{Levels, Role, StorageState, health::Health};

    use super::*;
    use crate::fake_status::status;

    fn merge(direct: Vec<(String, Result<NodeInfo, String>)>) -> ClusterStatus {
        super::merge(&Survey { direct, ..Survey::default() })
    }

    fn reply(status: NodeStatus) -> (String, Result<NodeInfo, String>) {
        (format!("h:333{}", status.id), Ok(NodeInfo::without_description(status)))
    }

    fn no_reply(id: u64) -> (String, Result<NodeInfo, String>) {
        (format!("h:333{id}"), Err("refused".into()))
    }

    #[test]
    fn three_of_four_with_a_leader_are_healthy() {
        let merged = merge(vec![
            no_reply(1),
            reply(status(2, Role::Leader, 5, Some(2))),
            reply(status(3, Role::Follower, 5, Some(2))),
            reply(status(4, Role::Follower, 5, Some(2))),
        ]);
        assert_eq!((merged.leader, merged.term, merged.healthy), (Some(2), 5, true));
        assert_eq!(merged.revision, Revision(14));
        let ids: Vec<Option<u64>> = merged.nodes.iter().map(|node| node.id).collect();
        assert_eq!(ids, [Some(1), Some(2), Some(3), Some(4)]);
        assert_eq!(merged.nodes[0].status, Err("refused".into()));
    }

    #[test]
    fn member_that_only_a_lagging_node_lists_is_removed() {
        let current = |id, role| {
            let mut status = NodeStatus { applied_index: 9, ..status(id, role, 5, Some(1)) };
            status.members.pop();
            reply(status)
        };
        let lagging = reply(status(3, Role::Follower, 5, Some(1)));
        let merged = merge(vec![current(1, Role::Leader), current(2, Role::Follower), lagging]);
        assert_eq!((merged.nodes.len(), merged.voters_to_spare()), (3, Some(1)));
    }

    #[test]
    fn voters_are_those_of_the_latest_term_whatever_a_node_claims() {
        let mut leader = status(1, Role::Leader, 20_000, Some(1));
        leader.members[3].voter = false;
        let old = NodeStatus { applied_index: 1_000_000, ..status(4, Role::PreCandidate, 5, None) };
        assert_eq!(merge(vec![reply(leader), reply(old)]).voters().count(), 3);
    }

    #[test]
    fn unhealthy_voter_is_not_spare() {
        let nodes = |storage| {
            let last = NodeStatus { storage, ..status(4, Role::Follower, 5, Some(1)) };
            let follower = |id| reply(status(id, Role::Follower, 5, Some(1)));
            let leader = reply(status(1, Role::Leader, 5, Some(1)));
            merge(vec![leader, follower(2), follower(3), reply(last)]).voters_to_spare()
        };
        assert_eq!(nodes(StorageState::Ok), Some(1), "three of four are needed");
        assert_eq!(nodes(StorageState::Full), Some(0));
        let leaderless = merge(vec![reply(status(2, Role::Follower, 5, None))]);
        assert_eq!(leaderless.voters_to_spare(), None, "nothing can be written now");
    }

    #[test]
    fn storage_of_leader_or_quorum_affects_health() {
        use StorageState::{Full, Ok, Stalled};
        for (storages, expected) in [
            ([Stalled, Ok, Ok, Ok], (Health::Stalled, false, None)),
            ([Ok, Stalled, Stalled, Ok], (Health::Stalled, false, None)),
            ([Ok, Stalled, Ok, Ok], (Health::Ok, true, Some(0))),
            ([Full; 4], (Health::Full, false, Some(0))),
            ([Ok, Full, Full, Ok], (Health::Full, false, Some(0))),
        ] {
            let nodes = (1..).zip(storages).map(|(id, storage)| {
                let role = if id == 1 { Role::Leader } else { Role::Follower };
                reply(NodeStatus { storage, ..status(id, role, 5, Some(1)) })
            });
            let merged = merge(nodes.collect());
            assert_eq!((merged.health(), merged.healthy, merged.voters_to_spare()), expected);
        }
    }

    #[test]
    fn two_of_four_are_not_a_quorum() {
        let merged = merge(vec![
            no_reply(1),
            no_reply(2),
            reply(status(3, Role::Leader, 5, Some(3))),
            reply(status(4, Role::Follower, 5, Some(3))),
        ]);
        assert_eq!((merged.leader, merged.healthy), (Some(3), false));
    }

    #[test]
    fn unreachable_leader_is_ignored() {
        let merged = merge(vec![
            no_reply(1),
            reply(status(2, Role::Follower, 5, Some(1))),
            reply(status(3, Role::Follower, 5, Some(1))),
            reply(status(4, Role::Follower, 5, Some(1))),
        ]);
        assert_eq!((merged.leader, merged.healthy), (None, false));
    }

    #[test]
    fn deposed_leader_is_ignored() {
        let merged = merge(vec![
            reply(status(1, Role::Leader, 4, Some(1))),
            reply(status(2, Role::Leader, 6, Some(2))),
            reply(status(3, Role::Follower, 6, Some(2))),
            no_reply(4),
        ]);
        assert_eq!((merged.leader, merged.term), (Some(2), 6));
        let old_only = merge(vec![
            reply(status(1, Role::Leader, 4, Some(1))),
            no_reply(2),
            reply(status(3, Role::Follower, 6, Some(2))),
            reply(status(4, Role::Follower, 6, Some(2))),
        ]);
        assert_eq!(old_only.leader, None, "its followers are in a higher term");
    }

    #[test]
    fn reports_leader_duration_if_known() {
        let info = |id, role, leads_for_ms| {
            let (address, info) = reply(status(id, role, 5, Some(2)));
            let described = |mut info: NodeInfo| {
                info.description.leads_for_ms = leads_for_ms;
                info
            };
            (address, info.map(described))
        };
        let leader_for =
            |ms| merge(vec![info(1, Role::Follower, 0), info(2, Role::Leader, ms)]).leader_for;
        assert_eq!(leader_for(1_500), Some(Duration::from_millis(1_500)));
        assert_eq!(leader_for(0), None);
    }

    #[test]
    fn level_is_the_highest_applied() {
        let new = |id: u64, in_force: u16| {
            let levels = Levels { lowest: 1, highest: 3, in_force };
            let release = "0.3.0".to_owned();
            let description = NodeDescription { release, levels, ..NodeDescription::default() };
            let status = status(id, Role::Follower, 5, Some(1));
            (format!("h:333{id}"), Ok(NodeInfo { status, description, clock_ahead_ms: None }))
        };
        let merged = merge(vec![new(1, 2), new(2, 1), new(3, 2), new(4, 2)]);
        assert_eq!((merged.level, merged.level_possible), (2, 3), "node 2 is behind");
        assert_eq!(merged.nodes[1].levels, Some(1..=3));
    }

    #[test]
    fn unknown_endpoint_has_no_id() {
        let merged = merge(vec![("h:9999".into(), Err("refused".into()))]);
        assert_eq!(merged.nodes[0].id, None);
        assert!(!merged.anyone_answered(), "no node responded");
        assert_eq!((merged.cluster_id, merged.level), (None, 0));
    }
}
