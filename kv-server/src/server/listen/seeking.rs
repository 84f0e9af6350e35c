//! Serves the peer port while a node with `node.peers` looks for its cluster.

use std::{future::pending, io, sync::Arc};

use kv_config::listen::Scheme;
use kv_net::{Io, Port};
use kv_node::{
    cluster::tls::{
        NodeTls,
        listener::{Anonymous, Requirements},
    },
    discovery::{EtcdSource, Search, Start, cancelled},
    start::Environment,
};
use kv_replica::{OpenError, url_address};
use kv_runtime::Runtime;
use kv_service::Transport;
use kv_state::identity::cluster_id;
use raft_core::Membership;
use raft_rpc::{Hello, Refusal, Refused, handshake};

use crate::{
    config::{OperationsConfig, ServerConfig},
    server::{
        StartError,
        listen::{
            brief,
            error::ConnectionError,
            socket::{Remote, Socket},
        },
    },
};

const STANDING_BY: &str =
    "this node was removed from the cluster: stop it, or restart it to join again";

/// Returns `config` with the node's ids. Blocks until they are known, or the start is cancelled.
pub(crate) fn resolve_ids(
    config: &ServerConfig,
    env: &Environment,
    runtime: &Runtime,
    sockets: &[Socket],
    etcd: Option<Arc<dyn EtcdSource>>,
) -> Result<ServerConfig, StartError> {
    let own = || env.settings.load().members.clone();
    let members = etcd.as_ref().map_or_else(own, |it| it.founders());
    if members.peers.is_empty() {
        return Ok(config.clone());
    }
    if let Some(tls) = &env.tls {
        tls.expect_peers(
            members.peers.values().flatten().filter_map(|url| url_address(url).ok()).collect(),
        );
    }
    let members = members.with_ports(env.client_addr.port(), env.peer_addr.port());
    let database = etcd.as_ref().map(|it| it.database());
    let (cluster_id, node_id) =
        match Search::prepare(members, &config.data_dir, env.discovery_env(), database)? {
            Start::Known(cluster_id, node_id) => (cluster_id, node_id),
            Start::Unknown(search, unassigned) => match etcd {
                Some(etcd) => {
                    serve_during(&search, env, runtime, sockets, search.import(unassigned, etcd))?
                }
                None => serve_during(&search, env, runtime, sockets, search.run(unassigned))?,
            },
            Start::Removed => {
                tracing::warn!("{STANDING_BY}");
                env.progress.stand_by(STANDING_BY);
                runtime.block_on(cancelled(&env.progress));
                let (dir, source) = (config.data_dir.clone(), io::Error::other(STANDING_BY));
                return Err(OpenError::Directory { operation: "use", dir, source }.into());
            }
        };
    Ok(ServerConfig { node_id, join: Some(cluster_id), ..config.clone() })
}

/// Blocks while a founder with `--id` and `--cluster` has an empty directory, and would form a cluster beside another.
pub(crate) fn check_founding(
    config: &ServerConfig,
    env: &Environment,
    runtime: &Runtime,
    sockets: &[Socket],
) -> Result<(), StartError> {
    if config.join.is_some() {
        return Ok(());
    }
    let founders = Membership::of_voters(config.initial_cluster.clone())?;
    let search =
        Search::of_founder(config.node_id, &founders, &config.data_dir, env.discovery_env());
    let Some(search) = search else { return Ok(()) };
    serve_during(&search, env, runtime, sockets, search.check_founding(cluster_id(&founders)))
}

/// Lets `search` serve the peer port until `work` has completed.
fn serve_during<T>(
    search: &Arc<Search>,
    env: &Environment,
    runtime: &Runtime,
    sockets: &[Socket],
    work: impl Future<Output = Result<T, OpenError>>,
) -> Result<T, StartError> {
    let incoming = Socket::incoming(sockets, &env.runtime)?;
    let serve = |io, remote| {
        serve(Arc::clone(search), env.tls.clone(), env.settings.load_full(), io, remote)
    };
    Ok(runtime.block_on(async {
        let accepting = async {
            brief::accept(incoming, pending(), serve).await;
            pending().await
        };
        kv_runtime::select! {
            done = work => done,
            never = accepting => never,
        }
    })?)
}

/// Returns whether `remote` may add itself as the node at `address`. If this node has a certificate for peers, so must it.
pub(super) fn may_claim(tls: Option<&NodeTls>, remote: &Remote, address: &str) -> bool {
    tls.filter(|tls| tls.serves(Port::Peer)).is_none_or(|tls| match &remote.transport {
        Transport::Tls(certificate) => tls.peer_may_be_at(certificate.as_deref(), address),
        Transport::Local | Transport::Loopback | Transport::Plaintext => {
            remote.scheme == Scheme::Plaintext
        }
    })
}

async fn serve(
    search: Arc<Search>,
    tls: Option<Arc<NodeTls>>,
    settings: Arc<OperationsConfig>,
    io: Io,
    mut remote: Remote,
) -> Result<(), ConnectionError> {
    let (mut io, first) = remote.secure(io, tls.as_deref(), Port::Peer).await?;
    let requirements = Requirements::new(&settings, tls.as_deref(), None);
    if requirements.anonymous(remote.arrival(Port::Peer)) == Anonymous::NeedsTls {
        let ours = Hello::of_client(None);
        let (theirs, _version) =
            handshake::receive_after(first, &mut io, &ours, Port::Peer).await?;
        let response = Hello { purpose: theirs.purpose, ..ours }
            .refusing(Refused::from(Refusal::TLS_REQUIRED));
        return Ok(handshake::answer(&mut io, &response).await?);
    }
    Ok(search.serve(first, io, &remote.address).await?)
}
