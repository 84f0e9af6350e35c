//! [`Seeker`]: decides, without I/O, whether a node with an empty directory bootstraps, joins or waits.
//!
//! The node queries all listed peers in rounds. With `node.cluster-state = auto`, these rules apply:
//!
//! 1. **A node only takes an id that is reserved for its storage id.** A replaced disk has a new storage id, so it can never
//!    vote under an old node id. It applies to the leader for a new one.
//! 2. **Only the first listed node bootstraps, and only if every listed node is vacant**, with the same storage id, in two
//!    consecutive rounds. All of them were thus vacant at one moment, so none holds data. An unreachable node might.
//! 3. **A node that replies to the second round discards its own round in progress**, whose replies may come from a cluster
//!    that has since lost its disks. It could otherwise revive that cluster beside the new one.
//! 4. **A node objects to bootstrapping while it knows of a cluster**: it was removed from one, or a member dials it. This
//!    covers members that the list omits, as long as they are reachable.

use std::{collections::BTreeMap, time::Duration};

use kv_replica::{Seat, peer_addresses, url_address};
use raft_core::NodeId;

use super::{
    founders,
    message::{Application, Query, Reply, View, token_digest},
};
use crate::config::members::{ClusterState, MembersConfig};

/// The time that a node listens for members before it agrees to bootstrap. They redial at least twice per second.
const LISTEN_MIN: Duration = Duration::from_millis(1_500);
/// The time for which a connection from a member prevents bootstrapping.
const CONTACT_TTL: Duration = Duration::from_secs(10);

/// The result of querying one node.
#[derive(Clone, Debug)]
pub(super) struct Response {
    /// The node's name in the list. A leader that is not listed has none.
    pub(super) name: Option<String>,
    pub(super) url: String,
    pub(super) reply: Result<Reply, String>,
}

/// The outcome of a round.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Format the directory for this seat.
    Take(Seat),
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
pub(super) struct Seeker {
    config: MembersConfig,
    storage_id: u128,
    former_cluster: Option<u128>,
    /// The last connection from a member, and its address.
    contact: Option<(Duration, String)>,
    /// The storage ids of the previous round, if all listed nodes were vacant.
    census: Option<BTreeMap<String, u128>>,
    is_round_void: bool,
    is_seated: bool,
}

impl Seeker {
    pub(super) const fn new(
        config: MembersConfig,
        storage_id: u128,
        former_cluster: Option<u128>,
    ) -> Self {
        Self {
            config,
            storage_id,
            former_cluster,
            contact: None,
            census: None,
            is_round_void: false,
            is_seated: false,
        }
    }

    /// Records that the member at `from` has dialled this node.
    pub(super) fn on_contact(&mut self, now: Duration, from: String) {
        self.contact = Some((now, from));
    }

    /// Replies to the query of another node, unless this one is no longer vacant.
    pub(super) fn respond(&mut self, now: Duration, query: &Query) -> Option<Reply> {
        self.is_round_void |= query.is_confirmation;
        let differs = query.fingerprint != founders::fingerprint(&self.config);
        let differs =
            differs.then(|| "it has a different `node.peers` or `node.cluster-token`".to_owned());
        let (name, objection) = (self.config.name.clone(), differs.or_else(|| self.objection(now)));
        (!self.is_seated).then_some(Reply::Vacant { name, storage_id: self.storage_id, objection })
    }

    fn objection(&self, now: Duration) -> Option<String> {
        let contact = self.contact.as_ref().filter(|(at, _from)| now < *at + CONTACT_TTL);
        Some(match (self.config.state, self.former_cluster, contact) {
            (state @ (ClusterState::New | ClusterState::Existing), ..) => {
                format!("its cluster state is `{state}`")
            }
            (ClusterState::Auto, Some(cluster), _) => {
                format!("it was a member of cluster {cluster:032x}")
            }
            (ClusterState::Auto, None, Some((_at, from))) => {
                format!("a member of an existing cluster dials it from {from}")
            }
            (ClusterState::Auto, None, None) if now < LISTEN_MIN => {
                "it has only just started".to_owned()
            }
            (ClusterState::Auto, None, None) => return None,
        })
    }

    /// Starts a round, and returns the query for all other listed nodes.
    pub(super) fn begin_round(&mut self) -> Query {
        self.is_round_void = false;
        let fingerprint = founders::fingerprint(&self.config);
        Query { fingerprint, is_confirmation: self.census.is_some(), application: None }
    }

    /// Ends a round. `responses` has an item for every other listed node.
    pub(super) fn finish_round(&mut self, now: Duration, responses: &[Response]) -> Step {
        let previous = self.census.take();
        let views = responses.iter().filter_map(|it| match &it.reply {
            Ok(Reply::Member(view)) => Some((it, view)),
            Ok(Reply::Vacant { .. } | Reply::Admitted(_)) | Err(_) => None,
        });
        let views: Vec<(&Response, &View)> = views.collect();
        let step = match self.config.state {
            ClusterState::New => self.bootstrap_alone(&views),
            ClusterState::Existing => self.find_addition(&views, responses),
            ClusterState::Auto if self.is_round_void => Step::Repeat,
            ClusterState::Auto if views.is_empty() => {
                self.bootstrap_together(now, responses, previous.as_ref())
            }
            ClusterState::Auto => self.join(&views),
        };
        if let (Step::Take(seat), Some(former)) = (&step, self.former_cluster)
            && seat.cluster_id != former
        {
            // Taking the seat would delete what may be the last copy of that data.
            return Step::Refuse(format!(
                "it holds the data of a removed member of cluster {former:032x}: use an empty directory"
            ));
        }
        self.is_seated = matches!(step, Step::Take(_));
        step
    }

    /// `new`: takes the listed seat, unless a peer knows that it was taken before.
    fn bootstrap_alone(&self, views: &[(&Response, &View)]) -> Step {
        let seat = match founders::seat(&self.config, &BTreeMap::new()) {
            Ok(seat) => seat,
            Err(reason) => return Step::Refuse(reason),
        };
        let was_taken = |view: &View| {
            view.cluster_id == seat.cluster_id
                && (view.started.contains(&seat.node_id)
                    || view.membership.is_removed(seat.node_id))
        };
        match views.iter().any(|(_, view)| was_taken(view)) {
            true => Step::Refuse(already_bootstrapped(seat.node_id)),
            false => Step::Take(seat),
        }
    }

    /// `existing`: takes the seat of the unstarted member that has this node's peer URL.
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

    /// `auto`, if a cluster exists: takes the seat that is reserved for this storage, or applies for one.
    fn join(&self, views: &[(&Response, &View)]) -> Step {
        let reserved = views.iter().find_map(|(_, view)| {
            let mut nodes = view.membership.nodes().iter();
            let (id, _) = nodes.find(|(_, info)| info.storage_id == Some(self.storage_id))?;
            Some(seat_in(view, *id))
        });
        if let Some(seat) = reserved {
            return Step::Take(seat);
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
                "waiting for the leader of the existing cluster at {}; if a majority has lost its data, run `kv-server recover` on a node that still has it",
                urls.join(", ")
            ));
        };
        let application = Application {
            cluster_id: view.cluster_id,
            token_digest: token_digest(&self.config.token),
            name: self.config.name.clone(),
            peer_urls: self.config.peer_urls().to_vec(),
            storage_id: self.storage_id,
        };
        let fingerprint = founders::fingerprint(&self.config);
        Step::Apply(
            leader.url.clone(),
            Query { fingerprint, is_confirmation: false, application: Some(application) },
        )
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
            if let Ok(Reply::Vacant { name, storage_id, objection: None }) = &response.reply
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
        if let Some((first, _)) =
            founders::in_order(&self.config).first().filter(|(it, _)| **it != self.config.name)
        {
            return Step::Wait(format!("waiting for {first} to bootstrap the cluster"));
        }
        if previous != Some(&census) {
            self.census = Some(census);
            return Step::Repeat;
        }
        founders::seat(&self.config, &census).map_or_else(Step::Refuse, Step::Take)
    }
}

fn seat_in(view: &View, node_id: NodeId) -> Seat {
    let founders = (view.membership_at == 0).then(|| view.membership.clone());
    Seat { cluster_id: view.cluster_id, node_id, founders }
}

fn already_bootstrapped(id: NodeId) -> String {
    format!(
        "member {id:x} has already been bootstrapped, so this node has lost its data: remove that member, add it again, and start the node with the cluster state `existing`",
        id = id.get()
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
            Ok(Reply::Member(_) | Reply::Admitted(_)) => "is a member".to_owned(),
        };
        format!("{} at {} {state}", it.name.as_deref().unwrap_or("the leader"), it.url)
    };
    match responses {
        [] => "no other node is listed".to_owned(),
        _ => responses.iter().map(describe).collect::<Vec<_>>().join("; "),
    }
}
