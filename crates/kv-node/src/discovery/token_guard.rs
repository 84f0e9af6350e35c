//! Keeps a clone of a data directory out of the original cluster.
//!
//! A clone has the ids of its original, so while that is down, the peers take it for the member at a new address. What sets it
//! apart is that both its address and its cluster token have changed. Such a node asks each peer for its token before it
//! connects, and the original's members never learn of its address. If all volumes move together, they all have the new token.
//!
//! Tokens are not compared otherwise: as in etcd, members that were added later often have none.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use kv_net::{Connector, Io};
use lsm_store::small_file::{self, SmallFileError};
use raft_core::NodeId;
use raft_rpc::{Hello, Purpose, handshake};
use tokio::time::timeout;

use crate::{
    base::local::LocalNode,
    discovery::{
        QUERY_TIMEOUT,
        message::{self, Query, REPLY_BYTES_MAX, Reply, token_digest},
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

    fn write(self, local: &LocalNode) -> Result<(), SmallFileError> {
        let fields = [("token_digest", self.token_digest), ("address", self.address)];
        small_file::write(&*local.vfs, &local.data_dir.join(FILE), NAME, VERSION, &fields)
    }
}

/// Returns whether the node may be a clone, and otherwise records its settings. `registered` are its addresses in the membership.
pub(crate) fn examine(local: &LocalNode, registered: &[String], is_new: bool) -> bool {
    let address = local.configured_address().filter(|_| !local.members.peers.is_empty());
    let Some(address) = address else { return false };
    let current = Origin { token_digest: hex::encode(token_digest(&local.members.token)), address };
    // The file is only a precaution, so a damaged one counts as missing.
    let recorded = Origin::read(local).ok().flatten().filter(|_| !is_new);
    let may_be_clone = match &recorded {
        // This stays true after the move is registered, since other members may still have the original's addresses.
        Some(it) => it.token_digest != current.token_digest && it.address != current.address,
        // An earlier release has written the directory, so the token may have changed.
        None => !is_new && !registered.is_empty() && !registered.contains(&current.address),
    };
    if !may_be_clone
        && recorded.as_ref() != Some(&current)
        && let Err(error) = current.write(local)
    {
        tracing::warn!(target: LOG_TARGET, %error, "cannot record the cluster token");
    }
    may_be_clone
}

/// A connector that reaches only the peers with this node's cluster token.
#[derive(Clone, Debug)]
pub(crate) struct TokenGuard {
    connector: Arc<dyn Connector>,
    query: Query,
}

impl TokenGuard {
    pub(crate) fn new(connector: Arc<dyn Connector>, token: &str) -> Self {
        let query = Query { token_digest: Some(token_digest(token)), ..Query::default() };
        Self { connector, query }
    }

    /// Asks anonymously, since a handshake with this node's ids would already have an effect.
    async fn check(&self, address: &str, peer: Option<NodeId>) -> io::Result<()> {
        let mut io = self.connector.connect_to(address, peer).await?;
        let ours = Hello { purpose: Purpose::Discovery, ..Hello::of_client(None) };
        handshake::dial(&mut io, &ours).await.map_err(io::Error::other)?;
        let exchange = async {
            message::send(&mut io, &self.query).await?;
            message::receive(&mut io, REPLY_BYTES_MAX).await
        };
        match timeout(QUERY_TIMEOUT, exchange).await?? {
            Reply::HasToken(false) => Err(io::Error::other(
                "it has another cluster token, and this node has a new address, so it may be a clone of a member; if it has only \
                 moved, give it the token of its peers",
            )),
            // Releases before 0.7.0 reply with their view.
            Reply::HasToken(true)
            | Reply::Vacant { .. }
            | Reply::Member(_)
            | Reply::Admitted(_)
            | Reply::Committed(_) => Ok(()),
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
            this.check(&address, peer).await?;
            this.connector.connect_to(&address, peer).await
        })
    }

    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let (query, routes) = (self.query.clone(), self.connector.per_address(address));
        let guard = move |connector| Arc::new(Self { connector, query: query.clone() }) as _;
        Box::pin(async move { Ok(routes.await?.into_iter().map(guard).collect()) })
    }
}
