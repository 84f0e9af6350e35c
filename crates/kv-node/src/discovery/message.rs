//! The discovery protocol: after the handshake, one [`Query`] and one [`Reply`], each as JSON behind a `u32` length.

use std::io;

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kv_net::Io;
use kv_replica::takeover::Notice;
use kv_types::EtcdImport;
use raft_core::{LogIndex, LogPos, Membership, NodeId, codec};
use raft_rpc::{Hello, Purpose, handshake};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned, de::Error as _,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::EtcdOrigin;

/// The maximum size of a query in bytes.
pub(crate) const QUERY_BYTES_MAX: u32 = 16 << 10;
/// The maximum size of a reply in bytes.
pub(crate) const REPLY_BYTES_MAX: u32 = 1 << 20;

/// A request from a node that has no id or knows no member. The default only asks a member for its view.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Query {
    /// A hash of the sender's `node.peers` and cluster token.
    pub(crate) fingerprint: u128,
    /// Whether the sender bootstraps the cluster if all replies are the same as in its previous round.
    pub(crate) is_confirmation: bool,
    /// Asks the leader to add the sender.
    pub application: Option<Application>,
    /// The id of the cluster that a sender with `--cluster` is about to bootstrap.
    #[serde(default)]
    pub(crate) cluster_id: Option<u128>,
    /// Asks whether the cluster has committed the log of a removed node.
    #[serde(default)]
    pub(crate) former_log: Option<LogEnd>,
    /// Asks whether the member has the cluster token with this digest.
    #[serde(default)]
    pub(crate) token_digest: Option<Vec<u8>>,
}

/// The end of a log in a cluster.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) cluster_id: u128,
    pub(crate) last: LogPos,
}

/// A node's request to become a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Application {
    pub(crate) cluster_id: u128,
    pub(crate) token_digest: Vec<u8>,
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) storage_id: u128,
    /// Whether it is to stay a learner, unless it replaces a voter.
    #[serde(default)]
    pub(crate) is_standby: bool,
}

/// The response to a [`Query`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The node has no id either.
    Vacant {
        /// Its name.
        name: String,
        /// The storage id that it would be formatted with.
        storage_id: u128,
        /// The reason why the sender must not bootstrap a cluster with this node.
        objection: Option<String>,
        /// The hash of its founders and token, and its etcd database, if it has one.
        #[serde(default)]
        database: Option<(u128, EtcdDatabase)>,
    },
    /// The node belongs to a cluster.
    Member(View),
    /// The outcome of an application.
    Admitted(Result<(), String>),
    /// Whether the cluster has committed a removed node's log, if the member can tell.
    Committed(Option<bool>),
    /// Whether the member has the cluster token of the query.
    HasToken(bool),
}

/// A member's view of its cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct View {
    /// The cluster id.
    pub cluster_id: u128,
    /// The leader that the member knows of.
    pub leader: Option<NodeId>,
    /// Whether the member is the leader, and no membership change is in progress.
    pub is_authoritative: bool,
    /// The last committed membership, which has no members if none is known.
    #[serde(serialize_with = "encode_membership", deserialize_with = "decode_membership")]
    pub membership: Membership,
    /// The index of that membership's entry, or 0 for the initial one.
    pub membership_at: u64,
    /// The members that are known to have run.
    pub started: Vec<NodeId>,
    /// The members that are connected to this one, and itself.
    #[serde(default)]
    pub running: Vec<NodeId>,
    /// Whether the member has no data, and has never taken part in an election.
    #[serde(default)]
    pub is_pristine: bool,
    /// Whether the member knows standbys. Before release 0.7.0, a leader would promote one.
    #[serde(default)]
    pub admits_standbys: bool,
    /// The etcd database that the member started with.
    #[serde(default)]
    pub etcd_import: Option<EtcdImport>,
    /// The etcd cluster that its own was founded on.
    #[serde(default)]
    pub etcd_origin: EtcdOrigin,
    /// The latest generation of the cluster that the member knows of.
    #[serde(default)]
    pub takeovers: Notice,
}

impl Reply {
    /// Returns an index by which the removal of `node` from the cluster `cluster_id` was committed, if this reply proves it.
    #[must_use]
    pub fn removal_of(&self, cluster_id: u128, node: NodeId) -> Option<LogIndex> {
        let Self::Member(view) = self else { return None };
        let is_removed = view.cluster_id == cluster_id && view.membership.is_removed(node);
        is_removed.then_some(LogIndex(view.membership_at))
    }
}

/// Returns the form in which a cluster token is sent and compared.
pub(crate) fn token_digest(token: &str) -> Vec<u8> {
    digest(&SHA256, format!("kv cluster token\0{token}").as_bytes()).as_ref().to_vec()
}

fn encode_membership<S: Serializer>(membership: &Membership, to: S) -> Result<S::Ok, S::Error> {
    let mut bytes = Vec::new();
    if !membership.nodes().is_empty() {
        codec::encode_membership_into(membership, &mut bytes);
    }
    to.serialize_str(&STANDARD.encode(bytes))
}

fn decode_membership<'de, D: Deserializer<'de>>(from: D) -> Result<Membership, D::Error> {
    let bytes = STANDARD.decode(String::deserialize(from)?).map_err(D::Error::custom)?;
    if bytes.is_empty() {
        return Ok(Membership::unknown());
    }
    codec::decode_membership(bytes.into()).map_err(D::Error::custom)
}

/// Sends a query over a new connection, without this node's ids.
pub(crate) async fn ask(mut io: Io, query: &Query) -> io::Result<Reply> {
    let ours = Hello { purpose: Purpose::Discovery, ..Hello::of_client(None) };
    handshake::dial(&mut io, &ours).await.map_err(io::Error::other)?;
    send(&mut io, query).await?;
    receive(&mut io, REPLY_BYTES_MAX).await
}

pub(crate) async fn send(io: &mut Io, message: &impl Serialize) -> io::Result<()> {
    send_bytes(io, &serde_json::to_vec(message)?).await
}

pub(crate) async fn send_bytes(io: &mut Io, body: &[u8]) -> io::Result<()> {
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    io.write_all(&[&length.to_le_bytes()[..], body].concat()).await?;
    io.flush().await
}

pub(crate) async fn receive<T: DeserializeOwned>(io: &mut Io, bytes_max: u32) -> io::Result<T> {
    Ok(serde_json::from_slice(&receive_bytes(io, bytes_max).await?)?)
}

pub(crate) async fn receive_bytes(io: &mut Io, bytes_max: u32) -> io::Result<Vec<u8>> {
    let length = io.read_u32_le().await?;
    if length > bytes_max {
        let reason = format!("a discovery message has {length} bytes, the limit is {bytes_max}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    let mut body = Vec::new();
    io.take(length.into()).read_to_end(&mut body).await?;
    Ok(body)
}

/// A founder's report on its etcd database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EtcdDatabase {
    /// Its contents. The stage is `Agreed` while the founder converts it.
    pub import: EtcdImport,
    /// etcd's id of the cluster, unless the database was just restored.
    pub cluster_id: Option<u64>,
    /// The index of the last entry of etcd's log that the database includes.
    pub applied: u64,
    /// The index of the last write in etcd's log, if that is later, or else `applied`.
    pub logged: u64,
}
