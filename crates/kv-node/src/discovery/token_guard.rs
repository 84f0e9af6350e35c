//! Keeps a clone of a data directory out of the original cluster.
//!
//! A clone has the ids of its original, so while that is down, the peers take it for the member at a new address. What sets it
//! apart is that both its address and its cluster token have changed. Such a node asks each peer for its token before it
//! connects, and the original's members never learn of its address. If all volumes move together, they all have the new token,
//! and the node stops asking once every member has confirmed that at its registered address.
//!
//! Tokens are not compared otherwise: as in etcd, members that were added later often have none.

use std::{collections::BTreeSet, fmt, io, sync::Arc};

use futures::future::BoxFuture;
use kv_net::{Connector, Io};
use kv_replica::peer_addresses;
use kv_runtime::spawn_blocking;
use lsm_store::small_file::{self, SmallFileError};
use raft_core::{Membership, NodeId};
use tokio::time::timeout;

use crate::{
    base::local::LocalNode,
    discovery::{
        QUERY_TIMEOUT,
        message::{self, Query, Reply, token_digest},
    },
};

const LOG_TARGET: &str = "kv_server::server::addresses";

const FILE: &str = "TOKEN";
const NAME: &str = "kv-server token";
const VERSION: u32 = 1;

/// The settings with which a data directory has last run as itself.
#[derive(PartialEq, Eq, Debug)]
struct Origin {
    token_digest: String,
    address: String,
}

impl Origin {
    fn read(local: &LocalNode) -> Result<Option<Self>, SmallFileError> {
        let file = small_file::read(&*local.vfs, &local.data_dir.join(FILE), NAME, VERSION)?;
        let Some(mut fields) = file else { return Ok(None) };
        let mut text = |name| fields.take(name, |text| Some(text.to_owned()));
        let origin = Self { token_digest: text("token_digest")?, address: text("address")? };
        fields.finish().map(|()| Some(origin))
    }

    fn current(local: &LocalNode) -> Option<Self> {
        let address = local.configured_address().filter(|_| !local.members.peers.is_empty())?;
        Some(Self { token_digest: hex::encode(token_digest(&local.members.token)), address })
    }

    fn write(self, local: &LocalNode) {
        let fields = [("token_digest", self.token_digest), ("address", self.address)];
        let file = local.data_dir.join(FILE);
        if let Err(error) = small_file::write(&*local.vfs, &file, NAME, VERSION, &fields) {
            tracing::warn!(target: LOG_TARGET, %error, "cannot record the cluster token");
        }
    }
}

/// Decides whether the node may be a clone, and otherwise records its settings. `registered` are its addresses in the membership.
pub(crate) fn examine(local: &LocalNode, registered: &[String], is_new: bool) {
    let Some(current) = Origin::current(local) else { return };
    // The file is only a precaution, so a damaged one counts as missing.
    let recorded = Origin::read(local).ok().flatten().filter(|_| !is_new);
    let has_changed = match &recorded {
        Some(it) => it.token_digest != current.token_digest && it.address != current.address,
        // An earlier release has written the directory, so the token may have changed. Only a member that an operator
        // has added can do without the token of its peers.
        None => {
            let has_moved = !registered.is_empty() && !registered.contains(&current.address);
            !is_new && has_moved && (local.members.is_auto() || !local.members.token.is_empty())
        }
    };
    if has_changed {
        *local.token_witnesses.lock() = Some(BTreeSet::new());
    } else if recorded.as_ref() != Some(&current) {
        current.write(local);
    }
}

pub(crate) fn may_be_clone(local: &LocalNode) -> bool {
    local.token_witnesses.lock().is_some()
}

/// Ends the suspicion if no member's address can lead to the original cluster any more.
pub(crate) async fn release_if_confirmed(local: &Arc<LocalNode>, membership: &Membership) {
    let is_confirmed = |witnesses: &mut BTreeSet<String>| {
        let mut others = membership.nodes().keys().filter(|id| **id != local.id);
        others.all(|id| peer_addresses(membership, *id).iter().any(|it| witnesses.contains(it)))
    };
    let is_released = local.token_witnesses.lock().take_if(is_confirmed).is_some();
    if let Some(current) = is_released.then(|| Origin::current(local)).flatten() {
        let local = Arc::clone(local);
        drop(spawn_blocking(move || current.write(&local)).await);
    }
}

/// A connector that reaches only the peers with this node's cluster token, for as long as the node may be a clone.
#[derive(Clone)]
pub(crate) struct TokenGuard {
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) local: Arc<LocalNode>,
}

impl fmt::Debug for TokenGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TokenGuard").field(&self.connector).finish()
    }
}

impl TokenGuard {
    /// Asks anonymously, since a handshake with this node's ids would already have an effect. Returns whether a member has
    /// responded.
    async fn check(&self, address: &str, peer: Option<NodeId>) -> io::Result<bool> {
        let io = self.connector.connect_to(address, peer).await?;
        let query = Query {
            token_digest: Some(token_digest(&self.local.members.token)),
            ..Query::default()
        };
        match timeout(QUERY_TIMEOUT, message::ask(io, &query)).await?? {
            Reply::HasToken(false) => Err(io::Error::other(
                "it has another cluster token, and this node has a new address, so it may be a clone of a member; if it has only \
                 moved, give it the token of its peers",
            )),
            // It may yet join the original.
            Reply::Vacant { .. } => Ok(false),
            // Releases before 0.7.0 reply with their view.
            Reply::HasToken(true) | Reply::Member(_) | Reply::Admitted(_) | Reply::Committed(_) => {
                Ok(true)
            }
        }
    }
}

impl Connector for TokenGuard {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        self.connect_to(address, None)
    }

    fn connect_to(
        &self,
        address: &str,
        peer: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        let (this, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            if may_be_clone(&this.local)
                && this.check(&address, peer).await?
                && let Some(witnesses) = &mut *this.local.token_witnesses.lock()
            {
                witnesses.insert(address.clone());
            }
            this.connector.connect_to(&address, peer).await
        })
    }

    fn uses_tls(&self) -> bool {
        self.connector.uses_tls()
    }

    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let (local, routes) = (Arc::clone(&self.local), self.connector.per_address(address));
        let guard = move |connector| Arc::new(Self { connector, local: Arc::clone(&local) }) as _;
        Box::pin(async move { Ok(routes.await?.into_iter().map(guard).collect()) })
    }
}
