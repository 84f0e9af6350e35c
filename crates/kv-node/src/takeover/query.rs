//! The queries of a takeover. Each has its own connection, on which the sender is authenticated as a member of any generation.

use std::{collections::BTreeMap, io, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use kv_net::{Io, first_success};
use kv_replica::takeover::{Lineage, Standing};
use kv_runtime::spawn_blocking;
use kv_types::{
    AdminResponse, OLDEST_VERSION, Response, SUPERSEDED_VERSION,
    takeover::{Leases, SupersededRead},
};
use raft_core::NodeId;
use raft_rpc::{HandshakeError, Hello, Purpose, Refusal, Refused, handshake};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{Obstacle, Takeovers};
use crate::{discovery::message, handle::work::Work};

/// A node that takes longer to complete a handshake counts as lost. This allows for one lost packet.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The time for a reply, which may need queries of its own.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// Above the changes of the largest revision.
const REPLY_BYTES_MAX: u32 = 256 << 20;

/// A query, as JSON. The reply is a JSON `Result` with an [`Obstacle`], except for a read.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Query {
    /// Returns the [`Standing`], as it concerns a node of this lineage.
    Standing(Lineage),
    /// Returns the [`Standing`], unless the node can reach a leader or a quorum.
    Probe {
        /// The source, if the takeover has been confirmed.
        pledge_to: Option<NodeId>,
    },
    /// Makes the node start a generation with these voters.
    Found(Vec<u64>),
    /// Returns an `Outcome<Response>` in postcard.
    Read(SupersededRead),
    /// Makes a superseded node enter this lineage.
    Rejoin(Lineage),
    /// Like `Found`, but the existing leases can no longer be renewed.
    FoundEndingLeases(Vec<u64>),
    /// Returns the users and limits of a superseded node, unless this lineage has started with the same.
    Access(Lineage),
}

impl Query {
    const fn first_version(&self) -> u16 {
        match self {
            Self::Standing(_)
            | Self::Probe { .. }
            | Self::Found(_)
            | Self::Read(_)
            | Self::Rejoin(_) => OLDEST_VERSION,
            Self::FoundEndingLeases(_) | Self::Access(_) => SUPERSEDED_VERSION,
        }
    }
}

/// The failure of a query.
#[derive(Debug)]
pub(super) enum Failure {
    /// There is no connection, for this reason.
    Unreachable(String),
    /// The node is there, but has refused or not replied.
    Obstacle(Obstacle),
}

impl Failure {
    pub(super) fn at(self, node: u64) -> Obstacle {
        match self {
            Self::Unreachable(reason) => {
                Obstacle::Transient(format!("node {node} does not respond: {reason}"))
            }
            Self::Obstacle(obstacle) => obstacle,
        }
    }

    pub(super) fn no_reply(node: u64, error: impl std::fmt::Display) -> Self {
        Self::Obstacle(Obstacle::Transient(format!(
            "node {node} is running, but has not replied: {error}"
        )))
    }
}

/// The standing of each member, or the reason why it cannot be reached.
pub(super) type Survey = BTreeMap<NodeId, Result<Standing, String>>;

impl Takeovers {
    /// Replies to the query in `body`.
    pub(crate) async fn serve(&self, io: &mut Io, body: &[u8]) -> io::Result<()> {
        match serde_json::from_slice(body)? {
            Query::Standing(peer) => message::send(io, &self.standing(&peer).await).await,
            Query::Probe { pledge_to } => message::send(io, &self.probe(pledge_to).await).await,
            Query::Found(voters) => {
                message::send(io, &self.found(&voters, Leases::Keep).await).await
            }
            Query::FoundEndingLeases(voters) => {
                message::send(io, &self.found(&voters, Leases::End).await).await
            }
            Query::Access(lineage) => message::send(io, &self.lost_access(&lineage).await).await,
            Query::Rejoin(lineage) => message::send(io, &self.rejoin(lineage).await).await,
            Query::Read(read) => {
                let page = postcard::to_vec(&self.read(read).await).map_err(io::Error::other)?;
                message::send_bytes(io, &page).await
            }
        }
    }

    /// Returns the standing of this node, as it concerns one with the lineage `peer`.
    pub(super) async fn standing(&self, peer: &Lineage) -> Result<Standing, Obstacle> {
        let (consensus, (reply, standing)) = (&self.cluster.consensus, oneshot::channel());
        // Bypasses the queue limit, which client requests may have exhausted.
        consensus.queue.push(Work::Standing(peer.clone(), reply));
        let stopping = |_| Obstacle::Transient(format!("node {} is stopping", self.local.id));
        let mut standing = standing.await.map_err(stopping)?;
        standing.data.age_ms =
            consensus.data_age.get().and_then(|it| it.as_millis().try_into().ok());
        let (state, revision) = (self.state.clone(), standing.data.revision);
        let stamps = timeout(
            CONNECT_TIMEOUT,
            spawn_blocking(move || state.stamps(&[(revision, Bytes::new())])),
        );
        if let Ok(Ok(Ok(Response::Admin(AdminResponse::Stamps(stamps))))) = stamps.await {
            standing.data.written_ms = stamps.first().map_or(0, |it| it.unix_ms);
        }
        Ok(standing)
    }

    /// Sends `query` to all other members. `own` is the reply of this node.
    pub(super) async fn survey(
        &self,
        query: &Query,
        own: impl Future<Output = Result<Standing, Obstacle>>,
    ) -> Result<Survey, Obstacle> {
        let (cluster, began) = (self.cluster.current(), Instant::now());
        let has_returned = |id| self.cluster.connected_since(id).is_some_and(|since| since > began);
        let others = cluster.membership().nodes().keys().copied().filter(|id| *id != self.local.id);
        let ask = |ids: Vec<NodeId>| {
            join_all(ids.into_iter().map(|id| async move { (id, self.ask(id.get(), query).await) }))
        };
        let (own, replies) = tokio::join!(own, ask(others.collect()));
        let mut replies = BTreeMap::from_iter(replies);
        let missing = replies.iter().filter(|(_, it)| matches!(it, Err(Failure::Unreachable(_))));
        let mut missing = Vec::from_iter(missing.map(|(id, _)| *id));
        // A node may have started while the survey waited for others. Each gets one more query, in case it keeps restarting.
        while let returned = Vec::from_iter(missing.extract_if(.., |id| has_returned(*id)))
            && !returned.is_empty()
        {
            replies.extend(ask(returned).await);
        }
        let (mut survey, mut obstacles) = (Survey::new(), Vec::new());
        for (id, reply) in
            replies.into_iter().chain([(self.local.id, own.map_err(Failure::Obstacle))])
        {
            match reply {
                Ok(standing) => drop(survey.insert(id, Ok(standing))),
                Err(Failure::Unreachable(reason)) => drop(survey.insert(id, Err(reason))),
                Err(Failure::Obstacle(obstacle)) => obstacles.push(obstacle),
            }
        }
        obstacles
            .into_iter()
            .max_by_key(|it| matches!(it, Obstacle::Permanent(_)))
            .map_or(Ok(survey), Err)
    }

    /// Returns the standing of all members, once none of them is about to change its generation.
    pub(super) async fn standings(&self) -> Result<Survey, Obstacle> {
        let lineage = &self.local.takeovers.lineage;
        let survey = self.survey(&Query::Standing(lineage.clone()), self.standing(lineage)).await?;
        let nodes = || survey.values().flatten();
        match nodes().find(|node| nodes().any(|other| node.react(&other.notice).is_some())) {
            Some(node) => {
                Err(Obstacle::Transient(format!("node {} has yet to learn of a takeover", node.id)))
            }
            None => Ok(survey),
        }
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        node: u64,
        query: &Query,
    ) -> Result<T, Failure> {
        let reply =
            serde_json::from_slice::<Result<T, Obstacle>>(&self.exchange(node, query).await?);
        reply.map_err(|error| Failure::no_reply(node, error))?.map_err(Failure::Obstacle)
    }

    pub(super) async fn exchange(&self, node: u64, query: &Query) -> Result<Vec<u8>, Failure> {
        let mut io = self.reach(node, query).await?;
        let exchange = async {
            message::send(&mut io, query).await?;
            message::receive_bytes(&mut io, REPLY_BYTES_MAX).await
        };
        let reply =
            timeout(REPLY_TIMEOUT, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if reply.is_err() {
            // A node that has crashed meanwhile is as missing as one that was down from the start.
            self.reach(node, query).await?;
        }
        reply.map_err(|error| Failure::no_reply(node, error))
    }

    /// Connects to a member at any of its addresses, if it understands `query`.
    async fn reach(&self, node: u64, query: &Query) -> Result<Io, Failure> {
        let refused =
            |reason| Failure::Obstacle(Obstacle::Permanent(format!("node {node} {reason}")));
        let peer = NodeId::new(node).and_then(|id| self.cluster.current().peer(id).cloned());
        let peer = peer.ok_or_else(|| refused("is not a member".to_owned()))?;
        let attempts =
            peer.candidates().into_iter().map(|address| self.connect(peer.id, address)).collect();
        let connected = timeout(CONNECT_TIMEOUT, first_success(attempts)).await;
        let connected = connected.unwrap_or_else(|_elapsed| Err(vec!["timed out".to_owned()]));
        let (io, theirs) = connected.map_err(|reasons| Failure::Unreachable(reasons.join(", ")))?;
        if theirs.versions.highest < query.first_version() {
            return Err(refused(format!(
                "runs release {}, which is too old for this step: upgrade or stop it",
                theirs.release
            )));
        }
        Ok(io)
    }

    async fn connect(&self, node: NodeId, address: String) -> Result<(Io, Hello), String> {
        let own = self.cluster.own_address(&self.cluster.current());
        let ours = Hello { address: own, ..self.cluster.hello(Purpose::Discovery) };
        let mut io =
            self.connector.connect_to(&address, Some(node)).await.map_err(|it| it.to_string())?;
        let (theirs, _version) = handshake::dial(&mut io, &ours).await.map_err(|error| {
            let HandshakeError::Refused(Refused { refusal, .. }) = &error else {
                return error.to_string();
            };
            if let Refusal::Storage { .. } | Refusal::Removed { .. } = refusal {
                format!(
                    "it does not accept this node {} as a member: leave this one out of the endpoints",
                    self.local.id
                )
            } else {
                error.to_string()
            }
        })?;
        theirs
            .check_answer(&Hello { generation: theirs.generation, ..ours }, Some(node))
            .map_err(|it| it.to_string())?;
        let known = self.cluster.current().storage_id(node);
        match known {
            Some(known) if theirs.storage.is_none_or(|it| it.0 != known) => {
                Err("its disk was replaced".to_owned())
            }
            Some(_) | None => Ok((io, theirs)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Obstacle, Query, Standing};
    use crate::discovery::golden::assert_compatible;

    #[test]
    fn takeover_messages_match_those_of_0_7_0() {
        assert_compatible::<Query>("takeover-query");
        assert_compatible::<Result<Standing, Obstacle>>("takeover-standing");
        assert_compatible::<Result<(), Obstacle>>("takeover-result");
    }
}
