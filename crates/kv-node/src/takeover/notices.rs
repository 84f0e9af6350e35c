//! Learns of another generation from a refused handshake, and follows it or withdraws.
//!
//! A node with data believes only what it hears by dialling its members and `node.peers`, with the usual check of their certificates.
//! A takeover by a copy at another address therefore cannot stop the original cluster. Nor can one by removed nodes alone.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use kv_replica::{takeover::Transition, url_address};
use raft_core::NodeId;
use raft_rpc::{Hello, Refusal, Refused};
use tokio::time::{sleep, timeout};

use super::{LOG_TARGET, Takeovers};
use crate::{
    base::client_gate::superseded,
    discovery::{QUERY_TIMEOUT, Query, Reply, message},
};

/// The pause after a notice without consequence, such as that of a generation which has yet to elect a leader.
const PAUSE: Duration = Duration::from_millis(200);

impl Takeovers {
    /// Returns whether this node replicates with the sender of a handshake.
    pub(crate) fn is_peer(&self, theirs: &Hello) -> bool {
        theirs.generation == self.local.hello.generation && !self.local.client_gate.is_superseded()
    }

    /// Calls back a stranger of another generation, if `node.peers` has its address. It may have replaced the survivors.
    pub(crate) fn call_back(&self, theirs: &Hello) {
        let mut listed =
            self.local.members.peers.values().flatten().filter_map(|url| url_address(url).ok());
        if theirs.generation != self.local.hello.generation
            && let Some((node, address)) =
                theirs.node.zip(listed.find(|it| Some(it) == theirs.address.as_ref()))
            && self.cluster.current().check_removed(node).is_ok()
        {
            self.cluster.record_generation(node, vec![address], theirs.generation);
        }
    }

    /// Refuses a connection unless [`is_peer`](Self::is_peer).
    pub(crate) fn check_generation(&self, theirs: &Hello) -> Result<(), Refused> {
        if self.is_peer(theirs) {
            return Ok(());
        }
        self.call_back(theirs);
        // A node that is joining has nobody to dial, and nothing to lose.
        if self.cluster.current().membership().nodes().is_empty()
            && let Some((node, address)) = theirs.node.zip(theirs.address.clone())
        {
            self.cluster.record_generation(node, vec![address], theirs.generation);
        }
        let (record, found) = (&self.local.takeovers, theirs.generation);
        let successor = record.successor();
        // A superseded node passes the news on to those that cannot reach the new generation.
        if successor.is_some_and(|it| !it.includes(found) || found == it.generation())
            && let Some(refused) = self.local.client_gate.superseded_refusal(theirs)
        {
            return Err(refused);
        }
        Err(Refused {
            refusal: Refusal::Generation {
                found,
                expected: successor.unwrap_or(&record.lineage).generation(),
            },
            advice: Some("one of the two has missed a takeover".to_owned()),
        })
    }

    /// Asks the peers that show another generation for their notice, until one calls for a transition.
    pub(crate) async fn follow_notices(self: Arc<Self>) {
        if self.local.client_gate.is_superseded() {
            return tracing::warn!(target: LOG_TARGET, "this node is {}", superseded());
        }
        let mut foreign = self.cluster.foreign.subscribe();
        while foreign.wait_for(|it| !it.is_empty()).await.is_ok() {
            let mut reactions = FuturesUnordered::new();
            for (peer, addresses) in self.cluster.foreign.send_replace(BTreeMap::new()) {
                reactions.extend(addresses.into_iter().map(|it| self.react_to(peer, it)));
            }
            while let Some(reaction) = reactions.next().await {
                if let Some(transition) = reaction {
                    // The node stops either way.
                    return drop(self.leave(transition).await);
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Asks without this node's ids, since the other generation may have removed it. After a failure, the link is refused again.
    async fn react_to(&self, peer: NodeId, address: String) -> Option<Transition> {
        let ask = async {
            message::ask(self.connector.connect_to(&address, Some(peer)).await?, &Query::default())
                .await
        };
        let Reply::Member(view) = timeout(QUERY_TIMEOUT, ask).await.ok()?.ok()? else {
            return None;
        };
        self.local.hello.cluster.filter(|it| it.0 == view.cluster_id)?;
        self.standing(&view.takeovers.lineage).await.ok()?.react(&view.takeovers)
    }
}
