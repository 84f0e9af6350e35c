//! [`Discovery`]: decides, without I/O, whether a node with an empty directory bootstraps, joins or waits.
//!
//! The node queries all listed peers in rounds. With `node.cluster-state = auto`, these rules apply:
//!
//! 1. **A node only takes an id that is reserved for its storage id.** A replaced disk has a new storage id, so it can never
//!    vote under an old node id. It applies to the leader for a new one (`succession.rs`). The exception is a bootstrap that
//!    was interrupted: if every listed node responds and none has ever voted, the founders' ids are still unused.
//! 2. **Only the first listed node bootstraps, and only if every listed node is vacant**, with the same storage id, in two
//!    consecutive rounds. All of them were thus vacant at one moment, so none holds data. An unreachable node might.
//! 3. **A node that replies to the second round discards its own round in progress**, whose replies may come from a cluster
//!    that has since lost its disks. It could otherwise revive that cluster beside the new one.
//! 4. **A node objects to bootstrapping while it knows of a cluster**: it was removed from one, or a member dials it. This
//!    covers members that the list omits, as long as they are reachable.
//!
//! With `new`, or with `--id` and `--cluster`, a node does not wait for its peers, but still bootstraps no cluster beside
//! one that it can reach ([`Discovery::check_founding`]).

use std::{collections::BTreeMap, time::Duration};

use kv_config::members::{ClusterState, MembersConfig};
use kv_replica::{Assignment, peer_addresses, url_address};
use raft_core::{Attributes, NodeId};

use super::{
    admission::predecessors,
    etcd_database::MISSING,
    initial_members,
    message::{Application, EtcdDatabase, Query, Reply, View, token_digest},
    response::{Response, already_bootstrapped},
    succession::Succession,
};

/// The time that a node listens for members before it agrees to bootstrap. They redial at least twice per second.
const LISTEN_MIN: Duration = Duration::from_millis(1_500);
/// The time that a sole founder listens for the members of a cluster that has grown from an earlier one.
const LISTEN_ALONE: Duration = Duration::from_millis(600);
/// The time for which a connection from a member prevents bootstrapping.
const CONTACT_TTL: Duration = Duration::from_secs(10);

/// The outcome of a round.
#[derive(Clone, Debug)]
pub enum Step {
    /// Format the directory for this assignment.
    Take(Assignment),
    /// Start the next round at once.
    Repeat,
    /// Send this query to the leader at this URL.
    Apply(String, Query),
    /// Pause, for this reason.
    Wait(String),
    /// Give up, for this reason.
    Refuse(String),
}

/// The state of a node that is looking for its cluster. Times are measured from its creation.
#[derive(Debug)]
pub struct Discovery {
    config: MembersConfig,
    storage_id: u128,
    former_cluster: Option<u128>,
    /// The last connection from a member, and its address.
    contact: Option<(Duration, String)>,
    /// The storage ids of the previous round, if all listed nodes were vacant.
    census: Option<BTreeMap<String, u128>>,
    is_round_void: bool,
    is_assigned: bool,
    succession: Succession,
    /// The etcd database in the directory. With one, `etcd_database.rs` ends the rounds.
    database: Option<EtcdDatabase>,
    /// The peers whose last reply ruled out a new cluster, with the reason.
    occupied: BTreeMap<String, String>,
}

impl Discovery {
    /// Creates the state of a node whose directory has this storage id, and was removed from `former_cluster`, if any.
    #[must_use]
    pub fn new(config: MembersConfig, storage_id: u128, former_cluster: Option<u128>) -> Self {
        Self {
            config,
            storage_id,
            former_cluster,
            contact: None,
            census: None,
            is_round_void: false,
            is_assigned: false,
            succession: Succession::default(),
            database: None,
            occupied: BTreeMap::new(),
        }
    }

    /// Records that the directory holds a database to import.
    pub(super) fn set_database(&mut self, database: EtcdDatabase) {
        self.database = Some(database);
    }

    /// Returns the address of a member that has dialled this node lately.
    fn contact(&self, now: Duration) -> Option<&str> {
        let (at, from) = self.contact.as_ref()?;
        (now < *at + CONTACT_TTL).then_some(from)
    }

    /// Records that the member at `from` has dialled this node.
    pub fn on_contact(&mut self, now: Duration, from: String) {
        self.contact = Some((now, from));
    }

    /// Replies to the query of another node, unless this one is no longer vacant.
    pub fn respond(&mut self, now: Duration, query: &Query) -> Option<Reply> {
        self.is_round_void |= query.is_confirmation;
        let fingerprint = initial_members::fingerprint(&self.config);
        let differs = query.fingerprint != fingerprint;
        let differs = differs.then(|| {
            "it has a different `node.peers` or `node.cluster-token`, or other `node.standbys`"
                .to_owned()
        });
        let (name, objection) = (self.config.name.clone(), differs.or_else(|| self.objection(now)));
        (!self.is_assigned).then_some(Reply::Vacant {
            name,
            storage_id: self.storage_id,
            objection,
            database: self.database.clone().map(|database| (fingerprint, database)),
        })
    }

    fn objection(&self, now: Duration) -> Option<String> {
        Some(match (self.config.state, self.former_cluster, self.contact(now)) {
            (state @ (ClusterState::New | ClusterState::Existing), ..) => {
                format!("its cluster state is `{state}`")
            }
            (ClusterState::Auto, Some(cluster), _) => {
                format!("it was a member of cluster {cluster:032x}")
            }
            (ClusterState::Auto, None, Some(from)) => {
                format!("a member of an existing cluster dials it from {from}")
            }
            (ClusterState::Auto, None, None) if now < LISTEN_MIN => {
                "it has only just started".to_owned()
            }
            (ClusterState::Auto, None, None) => return None,
        })
    }

    /// Starts a round, and returns the query for all other listed nodes.
    pub fn begin_round(&mut self) -> Query {
        self.is_round_void = false;
        let fingerprint = initial_members::fingerprint(&self.config);
        Query { fingerprint, is_confirmation: self.census.is_some(), ..Query::default() }
    }

    /// Ends a round. `responses` has an item for every other listed node.
    pub fn finish_round(&mut self, now: Duration, responses: &[Response]) -> Step {
        let previous = self.census.take();
        let views = responses.iter().filter_map(|it| Some((it, it.view()?)));
        let views: Vec<(&Response, &View)> = views.collect();
        if !views.iter().any(|(_, view)| view.is_authoritative) {
            self.succession.interrupt();
        }
        let step = match self.config.state {
            ClusterState::New => self.bootstrap_alone(now, &views, responses),
            ClusterState::Existing => self.find_addition(&views, responses),
            ClusterState::Auto if self.is_round_void => Step::Repeat,
            ClusterState::Auto if views.is_empty() => {
                self.bootstrap_together(now, responses, previous.as_ref())
            }
            ClusterState::Auto => self.join(now, &views, responses),
        };
        if let (Step::Take(assignment), Some(former)) = (&step, self.former_cluster)
            && assignment.cluster_id != former
        {
            // Taking the assignment would delete what may be the last copy of that data.
            return Step::Refuse(format!(
                "it holds the data of a removed member of cluster {former:032x}: use an empty directory"
            ));
        }
        self.is_assigned = matches!(step, Step::Take(_));
        step
    }

    /// `new`: takes the listed assignment, unless a peer knows that it was taken before, or belongs to another cluster.
    fn bootstrap_alone(
        &mut self,
        now: Duration,
        views: &[(&Response, &View)],
        responses: &[Response],
    ) -> Step {
        let assignment = match initial_members::assignment(&self.config, &BTreeMap::new()) {
            Ok(assignment) => assignment,
            Err(reason) => return Step::Refuse(reason),
        };
        let was_taken = |view: &View| {
            view.cluster_id == assignment.cluster_id
                && (view.started.contains(&assignment.node_id)
                    || view.membership.is_removed(assignment.node_id))
        };
        if views.iter().any(|(_, view)| was_taken(view)) {
            return Step::Refuse(already_bootstrapped(assignment.node_id));
        }
        let has_database =
            |it: &&Response| matches!(it.reply, Ok(Reply::Vacant { database: Some(_), .. }));
        if let Some(Response { url, .. }) = responses.iter().find(has_database) {
            return Step::Wait(format!(
                "refusing to serve an empty store: the member at {url} has etcd's database, but this node has none; unless a \
                 majority of the members has it, {MISSING}"
            ));
        }
        match self.check_founding(now, assignment.cluster_id, responses) {
            Err(reason) if self.occupied.is_empty() => Step::Wait(reason),
            Err(reason) => Step::Refuse(reason),
            Ok(()) => Step::Take(assignment),
        }
    }

    /// Checks that this empty node may bootstrap the cluster `cluster_id` without waiting for its peers.
    ///
    /// A recovery or an import gives a cluster another id than its members' settings imply, so any member with data counts,
    /// whatever its cluster. It counts until its address responds differently, because it may only be restarting.
    ///
    /// # Errors
    /// Returns the reason why it may not, or not yet.
    pub(super) fn check_founding(
        &mut self,
        now: Duration,
        cluster_id: u128,
        responses: &[Response],
    ) -> Result<(), String> {
        let is_alone = self.config.peers.len() == 1;
        for Response { url, reply, .. } in responses {
            match reply {
                Ok(Reply::Member(view))
                    if !view.is_pristine && (view.cluster_id != cluster_id || is_alone) =>
                {
                    self.occupied.insert(url.clone(), occupied(url, view.cluster_id, cluster_id));
                }
                Ok(_) => drop(self.occupied.remove(url)),
                Err(_) => {}
            }
        }
        match self.occupied.values().next() {
            Some(reason) => Err(reason.clone()),
            None if is_alone && now < LISTEN_ALONE => {
                Err("listening for members of an existing cluster".to_owned())
            }
            None => Ok(()),
        }
    }

    /// `existing`: takes the assignment of the unstarted member that has this node's peer URL.
    fn find_addition(&self, views: &[(&Response, &View)], responses: &[Response]) -> Step {
        let newest =
            views.iter().max_by_key(|(_, view)| (view.membership_at, view.is_authoritative));
        let Some((_, view)) = newest else {
            return Step::Wait(format!(
                "waiting for a member of the cluster: {}",
                describe(responses)
            ));
        };
        let listed = self.config.peers.get(&self.config.name).into_iter().flatten();
        let own: Vec<String> =
            listed.chain(self.config.peer_urls()).filter_map(|it| url_address(it).ok()).collect();
        let is_own =
            |id: &NodeId| peer_addresses(&view.membership, *id).iter().any(|it| own.contains(it));
        let problem = match view.membership.nodes().keys().copied().rfind(is_own) {
            Some(id) if view.started.contains(&id) => already_bootstrapped(id),
            Some(id) => return Step::Take(seat_in(view, id)),
            None => format!(
                "no member has the peer URL {}: add it with `etcdctl member add` or `kvctl members add`",
                self.config.peer_urls().join(",")
            ),
        };
        // A follower may have missed the addition.
        match view.is_authoritative {
            true => Step::Refuse(problem),
            false => Step::Wait(format!(
                "waiting for the leader, since a follower reports that {problem}"
            )),
        }
    }

    /// `auto`, if a cluster exists: takes the assignment that is reserved for this storage, or applies for one.
    fn join(
        &mut self,
        now: Duration,
        views: &[(&Response, &View)],
        responses: &[Response],
    ) -> Step {
        // The old site's leader would admit this node under an id that the cluster does not know.
        let has_missed_takeover = |leader: &View| {
            leader.is_authoritative
                && views.iter().any(|(_, other)| other.takeovers.is_news_to(&leader.takeovers))
        };
        if let Some((leader, _)) = views.iter().find(|(_, view)| has_missed_takeover(view)) {
            return Step::Wait(format!(
                "waiting until the peers agree on the cluster: the leader at {} has missed a takeover",
                leader.url
            ));
        }
        let reserved = views.iter().find_map(|(_, view)| {
            let mut nodes = view.membership.nodes().iter();
            let (id, _) = nodes.find(|(_, info)| info.storage_id == Some(self.storage_id))?;
            Some(seat_in(view, *id))
        });
        if let Some(assignment) = reserved.or_else(|| self.unused_assignment(now, responses)) {
            return Step::Take(assignment);
        }
        let expected = self.former_cluster.or(views.first().map(|(_, view)| view.cluster_id));
        if let Some((response, view)) =
            views.iter().find(|(_, view)| Some(view.cluster_id) != expected)
        {
            return Step::Wait(format!(
                "waiting until the peers agree on the cluster: {} belongs to {:032x}, expected {:032x}",
                response.url,
                view.cluster_id,
                expected.unwrap_or_default()
            ));
        }
        let Some((leader, view)) = views.iter().find(|(_, view)| view.is_authoritative) else {
            let urls: Vec<&str> = views.iter().map(|(it, _)| it.url.as_str()).collect();
            return Step::Wait(format!(
                "waiting for the leader of the existing cluster at {}; if a majority has lost its data, run `kvctl members takeover`, or `kv-server recover` on a node that still has it",
                urls.join(", ")
            ));
        };
        let application = Application {
            cluster_id: view.cluster_id,
            token_digest: token_digest(&self.config.token),
            name: self.config.name.clone(),
            peer_urls: self.config.peer_urls().to_vec(),
            storage_id: self.storage_id,
            is_standby: self.config.standbys.contains(&self.config.name),
        };
        if application.is_standby && !view.admits_standbys {
            return Step::Wait(format!(
                "waiting to join as a standby: the leader at {} would make this node a voter, so upgrade it to release 0.7.0",
                leader.url
            ));
        }
        let is_dialled = self.contact(now).is_some();
        let checked = predecessors(&view.membership, &application)
            .and_then(|ids| self.succession.check(now, &ids, &view.running, is_dialled));
        if let Err(reason) = checked {
            return Step::Wait(format!("waiting to join the cluster: {reason}"));
        }
        let (fingerprint, application) =
            (initial_members::fingerprint(&self.config), Some(application));
        let query = Query { fingerprint, application, ..Query::default() };
        Step::Apply(leader.url.clone(), query)
    }

    /// Returns the assignment that the bootstrap has reserved for an earlier start of this node, if the cluster has never been used.
    /// Without it, a majority that restarts between the census and its assignments could never form the cluster.
    fn unused_assignment(&self, now: Duration, responses: &[Response]) -> Option<Assignment> {
        // Being dialled shows that this node is the one at the founder's address.
        self.contact(now).filter(|_| self.former_cluster.is_none())?;
        let mut found: Option<&View> = None;
        for response in responses {
            match response.reply.as_ref().ok()? {
                Reply::Member(view) if view.is_pristine => {
                    (found.get_or_insert(view).cluster_id == view.cluster_id).then_some(())?;
                }
                Reply::Vacant { .. } => {}
                Reply::Member(_)
                | Reply::Admitted(_)
                | Reply::Committed(_)
                | Reply::HasToken(_) => return None,
            }
        }
        let View { cluster_id, membership, .. } = found?;
        let storage_id = |(id, attributes): (&NodeId, &Attributes)| {
            Some((attributes.name.clone(), membership.nodes().get(id)?.storage_id?))
        };
        let census = membership.attributes().iter().map(storage_id).collect::<Option<_>>()?;
        initial_members::assignment(&self.config, &census)
            .ok()
            .filter(|assignment| assignment.cluster_id == *cluster_id)
    }

    /// `auto`, if no member responds: bootstraps if that is provably safe.
    fn bootstrap_together(
        &mut self,
        now: Duration,
        responses: &[Response],
        previous: Option<&BTreeMap<String, u128>>,
    ) -> Step {
        let mut census = BTreeMap::from([(self.config.name.clone(), self.storage_id)]);
        for response in responses {
            if let Ok(Reply::Vacant { name, storage_id, objection: None, .. }) = &response.reply
                && response.name.as_ref() == Some(name)
            {
                census.insert(name.clone(), *storage_id);
            }
        }
        if !census.keys().eq(self.config.peers.keys()) {
            return Step::Wait(format!(
                "waiting for a member of the cluster, or for all of `node.peers` to be empty: {}",
                describe(responses)
            ));
        }
        if let Some(objection) = self.objection(now) {
            return Step::Wait(format!(
                "this node does not bootstrap a cluster, because {objection}"
            ));
        }
        if let Some((first, _)) = initial_members::in_order(&self.config)
            .first()
            .filter(|(it, _)| **it != self.config.name)
        {
            return Step::Wait(format!("waiting for {first} to bootstrap the cluster"));
        }
        if previous != Some(&census) {
            self.census = Some(census);
            return Step::Repeat;
        }
        initial_members::assignment(&self.config, &census).map_or_else(Step::Refuse, Step::Take)
    }
}

fn seat_in(view: &View, node_id: NodeId) -> Assignment {
    let founders = (view.membership_at == 0).then(|| view.membership.clone());
    Assignment { cluster_id: view.cluster_id, node_id, founders }
}

fn occupied(url: &str, found: u128, derived: u128) -> String {
    let relation = match found == derived {
        true => "which has grown from an earlier disk of this node".to_owned(),
        false => format!("whereas this node's settings would bootstrap {derived:032x}"),
    };
    format!(
        "the peer at {url} has data and belongs to cluster {found:032x}, {relation}; this empty node does not form a second \
         cluster. To join, remove its old member if that is still listed, add a new one, and start the node as \
         `etcdctl member add` or `kvctl members add` prints it. To start over, stop that peer first"
    )
}

/// Describes the state of each queried node.
fn describe(responses: &[Response]) -> String {
    let describe = |it: &Response| {
        let state = match &it.reply {
            Err(reason) => format!("is unreachable ({reason})"),
            Ok(Reply::Vacant { name, .. }) if it.name.as_ref() != Some(name) => {
                format!("has the name {name:?}")
            }
            Ok(Reply::Vacant { objection: Some(objection), .. }) => {
                format!("is empty, but {objection}")
            }
            Ok(Reply::Vacant { .. }) => "is empty".to_owned(),
            Ok(
                Reply::Member(_) | Reply::Admitted(_) | Reply::Committed(_) | Reply::HasToken(_),
            ) => "is a member".to_owned(),
        };
        format!("{} at {} {state}", it.name.as_deref().unwrap_or("the leader"), it.url)
    };
    match responses {
        [] => "no other node is listed".to_owned(),
        _ => responses.iter().map(describe).collect::<Vec<_>>().join("; "),
    }
}
