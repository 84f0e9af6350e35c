//! How a node with `node.peers` obtains its node id and cluster id, before it opens its data directory.
//!
//! A directory that has an identity keeps it. Otherwise the node queries its peers until `rounds` has decided. Members reply
//! through [`PeerPort`](crate::peer::PeerPort), and other nodes without an id through [`Search::serve`].

pub(crate) mod admission;
mod etcd_database;
mod from_etcd;
#[cfg(test)]
pub(crate) mod golden;
mod initial_members;
pub(crate) mod message;
#[cfg(test)]
mod model;
mod response;
mod rounds;
mod succession;
pub(crate) mod token_guard;

use std::{
    io::{
        self,
        ErrorKind::{ConnectionReset, UnexpectedEof},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use kv_net::{Connector, Io, Port, first_success};
use kv_replica::{
    Assignment, Directory, FormerLog, LOG_DIR, OpenError, Progress, UnassignedDir, check_name,
    url_address,
};
use kv_runtime::entropy;
use kv_state::identity::IDENTITY_FILE;
use lsm_store::vfs::Vfs;
use parking_lot::Mutex;
use raft_core::{LogIndex, Membership, NodeId, NodeInfo};
use raft_rpc::{HandshakeError, Hello, Purpose, Refusal, Refused, handshake};
use tokio::{
    net::lookup_host,
    time::{Instant, sleep, timeout},
};

use self::message::QUERY_BYTES_MAX;
// The decisions have no I/O, and the simulation runs them too.
pub use self::{
    admission::changes_for,
    etcd_database::EtcdSource,
    message::{Application, EtcdDatabase, Query, Reply, View},
    response::Response,
    rounds::{Discovery, Step},
};
use kv_config::members::{AfterRemoval, ClusterState, MembersConfig};

pub use crate::base::etcd_origin::EtcdOrigin;
use crate::cluster::tls::NodeTls;

const LOG_TARGET: &str = "kv_server::server::discovery";

/// The timeout of a query, including the connection.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of an application, which waits for a membership change.
pub(crate) const APPLICATION_TIMEOUT: Duration = Duration::from_secs(5);
const ROUND_PAUSE: Duration = Duration::from_millis(200);
const REMOVAL_POLL: Duration = Duration::from_secs(1);
const CANCEL_POLL: Duration = Duration::from_millis(50);
/// The interval at which an unchanged reason for waiting is logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

/// The resources of a search.
#[derive(Debug)]
pub struct DiscoveryEnv {
    /// The file system of the data directory.
    pub vfs: Arc<dyn Vfs>,
    /// The transport to other nodes, below TLS.
    pub connector: Arc<dyn Connector>,
    /// The node's certificate, if it has one.
    pub tls: Option<Arc<NodeTls>>,
    /// Receives the reason for waiting, and may cancel the search.
    pub progress: Arc<Progress>,
    /// The port of the peer listener.
    pub peer_port: u16,
}

/// The result of examining a data directory.
#[derive(Debug)]
pub enum Start {
    /// The directory has a cluster id and a node id.
    Known(u128, NodeId),
    /// The node has to [search](Search::run) for them.
    Unknown(Arc<Search>, UnassignedDir),
    /// The node was removed, and does nothing until it is stopped.
    Removed,
}

/// A node's search for its cluster.
#[derive(Debug)]
pub struct Search {
    config: MembersConfig,
    env: DiscoveryEnv,
    dir: PathBuf,
    started: Instant,
    discovery: Mutex<Discovery>,
    /// The address of the last member that has dialled this node.
    dialler: Mutex<Option<String>>,
}

impl Search {
    /// Examines `dir`, and prepares a search if it has no identity.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub fn prepare(
        mut config: MembersConfig,
        dir: &Path,
        env: DiscoveryEnv,
        database: Option<EtcdDatabase>,
    ) -> Result<Start, OpenError> {
        if config.after_removal == Some(AfterRemoval::StandBy) {
            return Ok(Start::Removed);
        }
        let fresh_id = u128::from(entropy()) << 64 | u128::from(entropy());
        let unassigned = match Directory::examine(
            Arc::clone(&env.vfs),
            dir,
            fresh_id,
            config.after_removal.is_some(),
        )? {
            Directory::Taken(cluster, node) => return Ok(Start::Known(cluster, node)),
            Directory::Unassigned(unassigned) => unassigned,
        };
        if config.peer_urls().is_empty() {
            config.advertise_peer = vec![derive_peer_url(&config, env.peer_port)];
        }
        let mut discovery =
            Discovery::new(config.clone(), unassigned.storage_id(), unassigned.former_cluster());
        if let Some(database) = database {
            discovery.set_database(database);
        }
        Ok(Start::Unknown(Self::new(config, dir, env, discovery), unassigned))
    }

    /// Prepares [`Search::check_founding`] for a node with `--id` and `--cluster`. Returns `None` if `dir` is not empty.
    #[must_use]
    pub fn of_founder(
        id: NodeId,
        founders: &Membership,
        dir: &Path,
        env: DiscoveryEnv,
    ) -> Option<Arc<Self>> {
        // Opening the directory reports errors, and data without an identity.
        let is_absent = |name: &&str| env.vfs.exists(&dir.join(name)).is_ok_and(|it| !it);
        [IDENTITY_FILE, LOG_DIR].iter().all(is_absent).then_some(())?;
        let peer = |(id, info): (&NodeId, &NodeInfo)| {
            (id.to_string(), vec![format!("http://{}", info.peer_addr)])
        };
        let (name, peers) = (id.to_string(), founders.nodes().iter().map(peer).collect());
        let mut config = MembersConfig::named(name, peers);
        config.state = ClusterState::New;
        Some(Self::of_member(config, dir, env))
    }

    /// Prepares [`Search::removal`] for a node that has an id.
    pub(crate) fn of_member(config: MembersConfig, dir: &Path, env: DiscoveryEnv) -> Arc<Self> {
        Self::new(config.clone(), dir, env, Discovery::new(config, 0, None))
    }

    fn new(
        config: MembersConfig,
        dir: &Path,
        env: DiscoveryEnv,
        discovery: Discovery,
    ) -> Arc<Self> {
        let (dir, started, discovery) = (dir.to_owned(), Instant::now(), Mutex::new(discovery));
        Arc::new(Self { config, env, dir, started, discovery, dialler: Mutex::default() })
    }

    /// Waits until no peer with data stands in the way of bootstrapping the cluster `cluster_id`.
    ///
    /// # Errors
    /// The start was cancelled.
    pub async fn check_founding(&self, cluster_id: u128) -> Result<(), OpenError> {
        let checks = async {
            let mut logged = Instant::now();
            loop {
                let query =
                    Query { cluster_id: Some(cluster_id), ..self.discovery.lock().begin_round() };
                let responses = self.query_all(&query).await;
                let now = self.started.elapsed();
                let checked = self.discovery.lock().check_founding(now, cluster_id, &responses);
                let Err(awaited) = checked else { return Ok(()) };
                self.pause(&awaited, &mut logged).await;
            }
        };
        self.unless_cancelled(checks).await
    }

    /// Completes when a peer reports that `node` was removed from the cluster `cluster_id`.
    pub(crate) async fn removal(&self, cluster_id: u128, node: NodeId) -> LogIndex {
        loop {
            sleep(REMOVAL_POLL).await;
            let responses = self.query_all(&Query::default()).await;
            let mut replies = responses.iter().filter_map(|it| it.reply.as_ref().ok());
            if let Some(at) = replies.find_map(|it| it.removal_of(cluster_id, node)) {
                return at;
            }
        }
    }

    async fn unless_cancelled<T>(
        &self,
        search: impl Future<Output = Result<T, String>>,
    ) -> Result<T, OpenError> {
        let found = kv_runtime::select! {
            found = search => found,
            () = cancelled(&self.env.progress) => Err("the node was stopped".to_owned()),
        };
        self.env.progress.set_awaited(None);
        found.map_err(|reason| OpenError::Directory {
            operation: "initialize",
            dir: self.dir.clone(),
            source: io::Error::other(reason),
        })
    }

    /// Reports the reason for waiting, and waits for the next round.
    async fn pause(&self, awaited: &str, logged: &mut Instant) {
        if self.env.progress.set_awaited(Some(awaited)) || logged.elapsed() >= REMINDER_INTERVAL {
            tracing::info!(target: LOG_TARGET, name = self.config.name, "{awaited}");
            *logged = Instant::now();
        }
        sleep(ROUND_PAUSE).await;
    }

    /// Queries the peers until the node has an assignment, and records it in the directory. Returns the cluster id and the node id.
    ///
    /// # Errors
    /// The settings or the cluster rule out an assignment, the search was cancelled, or the directory cannot be written.
    pub async fn run(&self, unassigned: UnassignedDir) -> Result<(u128, NodeId), OpenError> {
        let assignment = self.unless_cancelled(self.find_assignment()).await?;
        if let Some(log) = unassigned.former_log()
            && !log.is_redundant(&self.verdicts_on(log, assignment.cluster_id).await)
        {
            unassigned.keep_former_data(log)?;
        }
        unassigned.take(&assignment)?;
        let (name, node, cluster) = (
            &self.config.name,
            assignment.node_id.get(),
            format!("{:032x}", assignment.cluster_id),
        );
        match assignment.founders {
            Some(_) => {
                tracing::info!(target: LOG_TARGET, name, node, cluster, "bootstrapping a new cluster")
            }
            None => {
                tracing::info!(target: LOG_TARGET, name, node, cluster, "joining an existing cluster")
            }
        }
        Ok((assignment.cluster_id, assignment.node_id))
    }

    /// Asks the peers whether the cluster has committed all of `log`. Returns the verdicts of those that can tell.
    async fn verdicts_on(&self, log: FormerLog, cluster_id: u128) -> Vec<bool> {
        let Some(last) = log.end else { return Vec::new() };
        let query =
            Query { former_log: Some(message::LogEnd { cluster_id, last }), ..Query::default() };
        let verdict = |response: Response| {
            let Ok(Reply::Committed(verdict)) = response.reply else { return None };
            verdict
        };
        self.query_all(&query).await.into_iter().filter_map(verdict).collect()
    }

    async fn find_assignment(&self) -> Result<Assignment, String> {
        self.check_settings().await?;
        let mut logged = Instant::now();
        loop {
            let responses = self.round_without_etcd(&mut logged).await?;
            let step = self.discovery.lock().finish_round(self.started.elapsed(), &responses);
            let awaited = match step {
                Step::Take(assignment) => return self.copy_origin(assignment, &responses),
                Step::Refuse(reason) => return Err(reason),
                Step::Repeat => continue,
                Step::Wait(awaited) => awaited,
                Step::Apply(url, query) => match self.query(&url, &query).await {
                    Ok(Reply::Admitted(Ok(()))) => {
                        "waiting for the addition of this node to be committed".to_owned()
                    }
                    Ok(Reply::Admitted(Err(reason))) | Err(reason) => {
                        format!("waiting for the leader at {url} to add this node: {reason}")
                    }
                    Ok(
                        Reply::Vacant { .. }
                        | Reply::Member(_)
                        | Reply::Committed(_)
                        | Reply::HasToken(_),
                    ) => {
                        format!("{url} is no longer the leader")
                    }
                },
            };
            self.pause(&awaited, &mut logged).await;
        }
    }

    /// Checks the settings that only matter for an empty directory.
    async fn check_settings(&self) -> Result<(), String> {
        let config = &self.config;
        check_name(&config.name)?;
        if config.state == ClusterState::Auto {
            return kv_replica::main_address(config.peer_urls()).map(drop);
        }
        let listed =
            config.peers.get(&config.name).ok_or_else(|| initial_members::not_listed(config))?;
        let advertised = config.peer_urls();
        if advertised.iter().any(|url| listed.contains(url)) {
            return Ok(());
        }
        let listed_addresses = resolve(listed).await;
        if resolve(advertised).await.iter().any(|it| listed_addresses.contains(it)) {
            return Ok(());
        }
        Err(format!(
            "the initial cluster lists {} at {}, but the node advertises the peer URL {}: make them the same",
            config.name,
            listed.join(","),
            advertised.join(",")
        ))
    }

    /// Queries the other listed nodes, and the leader if it is not among those that respond. A node that does not
    /// wait for its peers queries a member that dials it instead, which the list may omit.
    async fn query_all(&self, query: &Query) -> Vec<Response> {
        let others = self.config.peers.iter().filter(|(name, _)| **name != self.config.name);
        let mut responses =
            join_all(others.map(|(name, urls)| self.query_any(Some(name.clone()), urls, query)))
                .await;
        let views = || responses.iter().filter_map(Response::view);
        let leader_urls = |view: &View| {
            let leader = view.leader?;
            let address = &view.membership.nodes().get(&leader)?.peer_addr;
            let derived = format!("{}://{address}", self.scheme());
            let urls = view.membership.attributes().get(&leader).map(|it| it.peer_urls.clone());
            Some(urls.filter(|urls| !urls.is_empty()).unwrap_or_else(|| vec![derived]))
        };
        let is_leader_missing =
            self.config.state != ClusterState::New && !views().any(|view| view.is_authoritative);
        let leader_urls = views().find_map(leader_urls).filter(|_| is_leader_missing);
        let dialler =
            self.dialler.lock().clone().filter(|_| self.config.state == ClusterState::New);
        if let Some(urls) =
            leader_urls.or(dialler.map(|address| vec![format!("{}://{address}", self.scheme())]))
        {
            responses.push(self.query_any(None, &urls, query).await);
        }
        responses
    }

    /// Returns the scheme of this node's peer URL.
    fn scheme(&self) -> &str {
        let url = self.config.peer_urls().first();
        url.and_then(|url| url.split_once("://")).map_or("http", |(scheme, _address)| scheme)
    }

    async fn query_any(&self, name: Option<String>, urls: &[String], query: &Query) -> Response {
        let attempts =
            urls.iter().map(|url| async move { Ok((url, self.query(url, query).await?)) });
        match first_success::<_, String, _>(attempts.collect()).await {
            Ok((url, reply)) => Response { name, url: url.clone(), reply: Ok(reply) },
            Err(reasons) => Response { name, url: urls.join(","), reply: Err(reasons.join(", ")) },
        }
    }

    async fn query(&self, url: &str, query: &Query) -> Result<Reply, String> {
        let exchange = async { message::ask(self.connect(url).await?, query).await };
        let limit = if query.application.is_some() { APPLICATION_TIMEOUT } else { QUERY_TIMEOUT };
        let reply = timeout(limit, exchange).await.map_err(|_elapsed| "timed out".to_owned())?;
        reply.map_err(|error| error.to_string())
    }

    /// Connects with TLS if this node has a certificate for peers, and otherwise only if the URL and the settings allow it.
    async fn connect(&self, url: &str) -> io::Result<Io> {
        let (address, plain) = (url_address(url).map_err(io::Error::other)?, &self.env.connector);
        let needs_tls = url.starts_with("https:")
            || url.starts_with("unixs:")
            || self.env.tls.as_ref().is_some_and(|tls| tls.is_required_for(&address));
        match self.env.tls.as_ref().filter(|tls| tls.serves(Port::Peer)) {
            Some(tls) => match tls.over(Arc::clone(plain)).connect(&address).await {
                // A listener without TLS closes the connection without responding.
                Err(error)
                    if !needs_tls && matches!(error.kind(), UnexpectedEof | ConnectionReset) =>
                {
                    plain.connect(&address).await
                }
                connected => connected,
            },
            None if needs_tls => {
                let dialler = NodeTls::anonymous_dialler(self.env.tls.as_deref())?;
                dialler.over(Arc::clone(plain)).connect(&address).await
            }
            None => plain.connect(&address).await,
        }
    }

    /// Serves a connection to the peer port, whose `first` bytes have been read.
    ///
    /// # Errors
    /// The connection broke, or does not follow the protocol.
    pub async fn serve(
        &self,
        first: [u8; 4],
        mut io: Io,
        from: &str,
    ) -> Result<(), HandshakeError> {
        let ours = Hello::of_client(None);
        let (theirs, _version) =
            handshake::receive_after(first, &mut io, &ours, Port::Peer).await?;
        let response = Hello { purpose: theirs.purpose, ..ours };
        if theirs.purpose != Purpose::Discovery || theirs.node.is_some() {
            if theirs.node.is_some() {
                self.discovery.lock().on_contact(self.started.elapsed(), from.to_owned());
                let mut dialler = self.dialler.lock();
                *dialler = theirs.address.clone().or(dialler.take());
            }
            // Such a node is about to start, so a refusal would only alarm the other founders.
            if self.config.state == ClusterState::New {
                return Ok(());
            }
            let advice = Some("has no data, and is looking for its cluster".to_owned());
            return handshake::answer(
                &mut io,
                &response.refusing(Refused { refusal: Refusal::Stopping, advice }),
            )
            .await;
        }
        handshake::answer(&mut io, &response).await?;
        let exchange = async {
            let query = message::receive(&mut io, QUERY_BYTES_MAX).await?;
            let reply = self.discovery.lock().respond(self.started.elapsed(), &query);
            match reply {
                Some(reply) => message::send(&mut io, &reply).await,
                None => Ok(()),
            }
        };
        Ok(timeout(QUERY_TIMEOUT, exchange).await.map_err(|_elapsed| HandshakeError::Timeout)??)
    }
}

/// Completes when the start is cancelled.
pub async fn cancelled(progress: &Progress) {
    while !progress.is_cancelled() {
        sleep(CANCEL_POLL).await;
    }
}

/// Returns the peer URL of a node that is not listed: that of a listed node whose host starts with its name, with this
/// node's name instead, or else the name as the host.
fn derive_peer_url(config: &MembersConfig, port: u16) -> String {
    let urls = || {
        config
            .peers
            .iter()
            .filter_map(|(name, urls)| Some((name, urls.first()?.split_once("://")?)))
    };
    let like_sibling = urls().find_map(|(name, (scheme, address))| {
        let rest = address.strip_prefix(name.as_str()).filter(|rest| rest.starts_with('.'))?;
        Some(format!("{scheme}://{}{rest}", config.name))
    });
    let scheme = urls().next().map_or("http", |(_name, (scheme, _address))| scheme);
    like_sibling.unwrap_or_else(|| format!("{scheme}://{}:{port}", config.name))
}

async fn resolve(urls: &[String]) -> Vec<std::net::SocketAddr> {
    let mut resolved = Vec::new();
    for address in urls.iter().filter_map(|url| url_address(url).ok()) {
        resolved.extend(lookup_host(address).await.into_iter().flatten());
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_node_derives_its_url_from_its_siblings() {
        let derive = |url: &str| {
            let peers = [("kv-0".to_owned(), vec![url.to_owned()])].into();
            derive_peer_url(&MembersConfig::named("kv-3".to_owned(), peers), 9)
        };
        assert_eq!(derive("https://kv-0.kv.shop:4331"), "https://kv-3.kv.shop:4331");
        assert_eq!(derive("http://10.0.0.1:4331"), "http://kv-3:9");
    }
}
