//! The handshake: each side sends one `Hello` first, so that a mismatched peer is refused with a clear reason.
//!
//! ```text
//! hello     length u32 (at most 4,096) | magic 8 bytes | 6 u32 | purpose u8 | generation u64 |
//!           node id u64 | cluster id u128 | storage id u128 | refusal code u8 | found u128 | expected u128 |
//!           length u16 | the sender's address | extension
//! ```
//!
//! Integers are little-endian, and an id of 0 means none. The dialler sends first. The listener responds with its own
//! `Hello`, which includes the refusal, if any, so that the dialler can report it. Input that does not start with the
//! magic gets no response.
//!
//! The 6 is the protocol version of release 0.1.0, which aborts on any other number and ignores everything after the
//! address. It therefore never changes, even in refusals. The supported versions are in the extension instead, and both
//! ends use the highest one that they have in common.
//!
//! The server, not this module, decides which peers to admit.

use std::{fmt, io, time::Duration};

use bytes::{Buf, BufMut as _};
use kv_net::Io;
pub use kv_net::Port;
use kv_types::{Levels, OLDEST_VERSION, Versions};
use raft_core::NodeId;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use crate::{
    NoCommonVersion, Program, Refusal, Refused,
    extension::{EXTENSION_BYTES_MAX, Extension},
};

/// The maximum size of a `Hello` in bytes, excluding its length prefix.
pub const HELLO_BYTES_MAX: usize = 4096;
/// The time that each side waits for the other's `Hello`.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

const MAGIC: [u8; 8] = *b"raft-kv\n";
/// The constant that follows the magic, regardless of the supported versions.
const HEADER_VERSION: u32 = 6;
/// The highest version that a node of release 0.7.0 claims until it has opened its data directory. Until then it exchanges no
/// frames: it only refuses connections, and takes part in discovery.
const UNOPENED_VERSION: u16 = 10;
const _: () = assert!(OLDEST_VERSION == 12, "delete `UNOPENED_VERSION` with the support for 0.7.0");
/// The size of a `Hello` without address and extension.
const HELLO_BYTES: usize = 8 + 4 + 1 + 8 + 8 + 16 + 16 + 1 + 16 + 16 + 2;
/// The maximum size of the address in bytes. A host name has at most 253.
const ADDRESS_BYTES_MAX: usize = 1024;
const _: () = assert!(
    HELLO_BYTES + ADDRESS_BYTES_MAX + EXTENSION_BYTES_MAX < HELLO_BYTES_MAX,
    "release 0.1.0 reads no longer ones"
);

/// The id of a cluster: a hash of its initial members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClusterId(pub u128);

/// The id of a data directory, chosen at random when it is formatted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StorageId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for StorageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The purpose of a connection. The discriminants are part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Purpose {
    /// Consensus messages, on a peer port.
    Raft = 1,
    /// Client writes forwarded to the leader, on a peer port.
    Forward = 2,
    /// Snapshot transfer, on a peer port.
    Snapshot = 3,
    /// Client requests, on a client port.
    Client = 4,
    /// A query from a node that has no id yet, on a peer port.
    Discovery = 5,
    /// The repair of a damaged member, on a peer port.
    Repair = 6,
}

impl Purpose {
    pub(crate) const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Raft),
            2 => Some(Self::Forward),
            3 => Some(Self::Snapshot),
            4 => Some(Self::Client),
            5 => Some(Self::Discovery),
            6 => Some(Self::Repair),
            _ => None,
        }
    }

    /// Returns the port that accepts connections with this purpose.
    #[must_use]
    pub const fn port(self) -> Port {
        match self {
            Self::Raft | Self::Forward | Self::Snapshot | Self::Discovery | Self::Repair => {
                Port::Peer
            }
            Self::Client => Port::Client,
        }
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Raft => "raft",
            Self::Forward => "forward",
            Self::Snapshot => "snapshot",
            Self::Client => "client",
            Self::Discovery => "discovery",
            Self::Repair => "repair",
        })
    }
}

/// The handshake message, which identifies the sender and the purpose of the connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The purpose of the connection. The response echoes it.
    pub purpose: Purpose,
    /// The cluster's generation, which is 0 until its first takeover.
    pub generation: u64,
    /// The sender's node id; `None` for a client.
    pub node: Option<NodeId>,
    /// The sender's cluster id, which a client may omit.
    pub cluster: Option<ClusterId>,
    /// The sender's storage id; `None` for a client.
    pub storage: Option<StorageId>,
    /// The sender's peer address, if it knows it; `None` for a client. A node that has just joined replies to this
    /// address before it has received a membership.
    pub address: Option<String>,
    /// In a response, the reason for refusing the connection.
    pub refusal: Option<Refusal>,
    /// The protocol versions that the sender supports.
    pub versions: Versions,
    /// The sender's release, such as `0.2.0`.
    pub release: String,
    /// The feature levels that the sender supports; `None` for a client.
    pub levels: Option<Levels>,
    /// The remedy for a refusal.
    pub advice: Option<String>,
    /// A random id of the sender's process; `None` for a client.
    pub start: Option<u64>,
}

impl Hello {
    /// Creates a client's `Hello`.
    #[must_use]
    pub fn of_client(cluster: Option<ClusterId>) -> Self {
        Self {
            purpose: Purpose::Client,
            generation: 0,
            node: None,
            cluster,
            storage: None,
            address: None,
            refusal: None,
            versions: Versions::OURS,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            levels: None,
            advice: None,
            start: None,
        }
    }

    /// Creates a node's `Hello`.
    #[must_use]
    pub fn of_node(
        node: NodeId,
        cluster: ClusterId,
        generation: u64,
        storage: StorageId,
        purpose: Purpose,
    ) -> Self {
        Self {
            purpose,
            generation,
            node: Some(node),
            cluster: Some(cluster),
            storage: Some(storage),
            address: None,
            refusal: None,
            versions: Versions::OURS,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            levels: None,
            advice: None,
            start: None,
        }
    }

    /// Adds a refusal to this `Hello`.
    #[must_use]
    pub fn refusing(self, refused: Refused) -> Self {
        Self { refusal: Some(refused.refusal), advice: refused.advice, ..self }
    }

    /// Validates a `Hello` received on `port` against the listener's own, `ours`. The purpose must match the port, the
    /// cluster and generation must agree, and the sender must not have the listener's id.
    ///
    /// # Errors
    /// Returns the refusal to respond with.
    pub fn check_received(&self, ours: &Self, port: Port) -> Result<(), Refusal> {
        if self.purpose.port() != port {
            return Err(Refusal::Purpose { port, purpose: self.purpose as u8 });
        }
        if self.purpose == Purpose::Discovery {
            return Ok(());
        }
        self.check_cluster(ours, port == Port::Client)?;
        match (port, self.node) {
            (Port::Client, _) => Ok(()),
            (Port::Peer, None) => Err(Refusal::UnknownNode { node: 0 }),
            (Port::Peer, Some(node)) if Some(node) == ours.node => {
                Err(Refusal::OwnId { node: node.get() })
            }
            (Port::Peer, Some(_)) => Ok(()),
        }
    }

    /// Checks that this response comes from node `expected`, with the same cluster and generation as `ours`.
    ///
    /// # Errors
    /// Returns the mismatch as a refusal.
    pub fn check_answer(&self, ours: &Self, expected: Option<NodeId>) -> Result<(), Refusal> {
        self.check_cluster(ours, ours.purpose == Purpose::Client)?;
        match expected {
            Some(expected) if self.node != Some(expected) => Err(Refusal::WrongNode {
                found: self.node.map_or(0, NodeId::get),
                expected: expected.get(),
            }),
            Some(_) | None => Ok(()),
        }
    }

    fn check_cluster(&self, ours: &Self, client: bool) -> Result<(), Refusal> {
        // Only a client may omit the cluster id.
        let found = self.cluster.map_or(0, |cluster| cluster.0);
        let expected = ours.cluster.map_or(0, |cluster| cluster.0);
        if found != expected && !(client && (found == 0 || expected == 0)) {
            return Err(Refusal::Cluster { found, expected });
        }
        if !client && self.generation != ours.generation {
            return Err(Refusal::Generation { found: self.generation, expected: ours.generation });
        }
        Ok(())
    }

    /// Returns whether the sender may be a node of release 0.7.0 that has yet to open its data directory.
    fn is_unopened(&self) -> bool {
        self.node.is_none() && self.release == "0.7.0"
    }

    /// Returns this `Hello` with versions that such a node accepts.
    fn for_unopened(&self) -> Self {
        let lowest = match self.versions.lowest {
            OLDEST_VERSION => UNOPENED_VERSION,
            other => other,
        };
        Self { versions: Versions { lowest, ..self.versions }, ..self.clone() }
    }

    /// Negotiates the protocol version with the sender of `theirs`.
    fn version_with(&self, theirs: &Self) -> Result<u16, NoCommonVersion> {
        let program =
            |hello: &Self| Program { release: hello.release.clone(), versions: hello.versions };
        self.versions
            .common(theirs.versions)
            .ok_or_else(|| NoCommonVersion { theirs: program(theirs), ours: program(self) })
    }

    /// Encodes this `Hello` with its length prefix.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Omit an overlong address, which could not be dialled anyway.
        let address = self.address.as_deref().filter(|address| address.len() <= ADDRESS_BYTES_MAX);
        let address = address.unwrap_or_default();
        let mut extension = Vec::new();
        Extension {
            versions: self.versions,
            release: self.release.clone(),
            levels: self.levels,
            advice: self.advice.clone(),
            start: self.start,
            parks_watches: self.purpose == Purpose::Client && self.node.is_some(),
        }
        .write(&mut extension);
        let length = HELLO_BYTES + address.len() + extension.len();
        let mut out = Vec::with_capacity(4 + length);
        #[expect(clippy::cast_possible_truncation, reason = "below 4,096")]
        out.put_u32_le(length as u32);
        out.put_slice(&MAGIC);
        out.put_u32_le(HEADER_VERSION);
        out.put_u8(self.purpose as u8);
        out.put_u64_le(self.generation);
        out.put_u64_le(self.node.map_or(0, NodeId::get));
        out.put_u128_le(self.cluster.map_or(0, |cluster| cluster.0));
        out.put_u128_le(self.storage.map_or(0, |storage| storage.0));
        let (code, found, expected) = self.refusal.map_or((0, 0, 0), Refusal::numbers);
        out.put_u8(code);
        out.put_u128_le(found);
        out.put_u128_le(expected);
        #[expect(clippy::cast_possible_truncation, reason = "at most 1,024")]
        out.put_u16_le(address.len() as u16);
        out.put_slice(address.as_bytes());
        out.put_slice(&extension);
        out
    }

    /// Decodes a `Hello` without its length prefix.
    ///
    /// # Errors
    /// Fails if `body` is not a valid `Hello`.
    pub fn decode(mut body: &[u8]) -> Result<Self, HandshakeError> {
        let length = body.len();
        if body.first_chunk() != Some(&MAGIC) {
            return Err(HandshakeError::NotThisProtocol {
                first: body.iter().take(8).copied().collect(),
            });
        }
        body.advance(MAGIC.len());
        let short = |_short| HandshakeError::Short { length };
        let header = body.try_get_u32_le().map_err(short)?;
        if header != HEADER_VERSION {
            return Err(HandshakeError::Header { found: header });
        }
        let purpose = body.try_get_u8().map_err(short)?;
        let generation = body.try_get_u64_le().map_err(short)?;
        let node = body.try_get_u64_le().map_err(short)?;
        let cluster = body.try_get_u128_le().map_err(short)?;
        let storage = body.try_get_u128_le().map_err(short)?;
        let code = body.try_get_u8().map_err(short)?;
        let found = body.try_get_u128_le().map_err(short)?;
        let expected = body.try_get_u128_le().map_err(short)?;
        let address_length = usize::from(body.try_get_u16_le().map_err(short)?);
        let (address, extension) =
            body.split_at_checked(address_length).ok_or(HandshakeError::Short { length })?;
        let address = std::str::from_utf8(address).ok().filter(|address| !address.is_empty());
        let purpose =
            Purpose::from_number(purpose).ok_or(HandshakeError::Purpose { found: purpose })?;
        let Extension { versions, release, levels, advice, start, .. } =
            Extension::read(extension)?;
        Ok(Self {
            purpose,
            generation,
            node: NodeId::new(node),
            cluster: (cluster != 0).then_some(ClusterId(cluster)),
            storage: (storage != 0).then_some(StorageId(storage)),
            address: address.map(str::to_owned),
            refusal: Refusal::from_numbers(code, found, expected),
            versions,
            release,
            levels,
            advice,
            start,
        })
    }
}

/// An error during the handshake.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The socket failed.
    #[error("handshake: {0}")]
    Io(#[from] io::Error),
    /// No `Hello` arrived in time.
    #[error("no handshake within {} ms", HELLO_TIMEOUT.as_millis())]
    Timeout,
    /// The remote end closed the connection without responding.
    #[error("the connection was closed before the handshake was answered")]
    Closed,
    /// The announced length is too large for a `Hello`.
    #[error(
        "not this protocol: the first bytes announce a handshake of {length} bytes, limit is {HELLO_BYTES_MAX}"
    )]
    TooLong {
        /// The announced length.
        length: usize,
    },
    /// The input does not start with the magic.
    #[error("not this protocol: a handshake begins with {first:02x?}")]
    NotThisProtocol {
        /// The first bytes, at most 8.
        first: Vec<u8>,
    },
    /// The `Hello` is truncated.
    #[error("a handshake of {length} bytes is too short")]
    Short {
        /// The length that was received.
        length: usize,
    },
    /// The remote end predates release 0.1.0, or the data is corrupt.
    #[error("speaks protocol version {found}, supported is {}", Versions::OURS)]
    Header {
        /// The number that follows the magic.
        found: u32,
    },
    /// An item of the extension is malformed.
    #[error("item {tag} of the handshake: {reason}")]
    Item {
        /// The item's tag.
        tag: u16,
        /// A description of the problem.
        reason: &'static str,
    },
    /// The two ends have no protocol version in common.
    #[error(transparent)]
    NoCommonVersion(#[from] NoCommonVersion),
    /// The purpose is unknown.
    #[error("connection purpose {found} is unknown")]
    Purpose {
        /// The number that was received.
        found: u8,
    },
    /// One of the two ends refused the connection.
    #[error(transparent)]
    Refused(#[from] Refused),
}

impl From<Refusal> for HandshakeError {
    fn from(refusal: Refusal) -> Self {
        Refused::from(refusal).into()
    }
}

/// Sends `ours`, and returns the listener's `Hello` and the negotiated protocol version.
///
/// # Errors
/// Fails if the handshake fails or the listener refuses the connection.
pub async fn dial(io: &mut Io, ours: &Hello) -> Result<(Hello, u16), HandshakeError> {
    let claimed = ours.for_unopened();
    let exchange = async {
        io.write_all(&claimed.encode()).await?;
        io.flush().await?;
        read(io).await
    };
    let answer =
        timeout(HELLO_TIMEOUT, exchange).await.map_err(|_late| HandshakeError::Timeout)??;
    // Check the versions first: a mismatch explains a refusal better than its code does.
    let version = if answer.is_unopened() { &claimed } else { ours }.version_with(&answer)?;
    match answer.refusal {
        Some(refusal) => Err(Refused { refusal, advice: answer.advice }.into()),
        None => Ok((answer, version)),
    }
}

/// Waits for the dialler's `Hello`, and returns it with the negotiated protocol version. If there is no common version
/// or the purpose is unknown, sends a refusal before returning.
///
/// # Errors
/// Fails if the handshake fails. The caller should then close the connection.
pub async fn receive(
    io: &mut Io,
    ours: &Hello,
    port: Port,
) -> Result<(Hello, u16), HandshakeError> {
    let first = first_bytes(io).await?;
    receive_after(first, io, ours, port).await
}

/// Reads the first four bytes of a connection, which for a `Hello` are its length.
///
/// # Errors
/// Fails on a timeout or an I/O error, or if the connection closes first.
pub async fn first_bytes(io: &mut Io) -> Result<[u8; 4], HandshakeError> {
    let mut first = [0; 4];
    let read = timeout(HELLO_TIMEOUT, io.read_exact(&mut first));
    read.await.map_err(|_late| HandshakeError::Timeout)?.map_err(closed)?;
    Ok(first)
}

/// Like [`receive`], after [`first_bytes`] has been called.
///
/// # Errors
/// See [`receive`].
pub async fn receive_after(
    first: [u8; 4],
    io: &mut Io,
    ours: &Hello,
    port: Port,
) -> Result<(Hello, u16), HandshakeError> {
    let received = timeout(HELLO_TIMEOUT, read_after(first, io));
    let received = received.await.map_err(|_late| HandshakeError::Timeout)?;
    let agreed = received.and_then(|theirs| {
        let version = match theirs.purpose == Purpose::Discovery && theirs.is_unopened() {
            true => ours.for_unopened().version_with(&theirs)?,
            false => ours.version_with(&theirs)?,
        };
        Ok((theirs, version))
    });
    let refused: Refused = match &agreed {
        Err(HandshakeError::NoCommonVersion(error)) => {
            let advice = Some(error.clone().mirrored().remedy("release"));
            Refused { refusal: error.refusal(), advice }
        }
        Err(HandshakeError::Header { found }) => {
            Refusal::Version { found: *found, supported: ours.versions.lowest.into() }.into()
        }
        Err(HandshakeError::Purpose { found }) => Refusal::Purpose { port, purpose: *found }.into(),
        Ok(_)
        | Err(
            HandshakeError::Io(_)
            | HandshakeError::Timeout
            | HandshakeError::Closed
            | HandshakeError::TooLong { .. }
            | HandshakeError::NotThisProtocol { .. }
            | HandshakeError::Short { .. }
            | HandshakeError::Item { .. }
            | HandshakeError::Refused(_),
        ) => return agreed,
    };
    answer(io, &ours.clone().refusing(refused)).await?;
    agreed
}

/// Responds to the dialler with `ours`, which may hold a refusal.
///
/// # Errors
/// Fails on a timeout or an I/O error.
pub async fn answer(io: &mut Io, ours: &Hello) -> Result<(), HandshakeError> {
    let is_discovery = ours.purpose == Purpose::Discovery;
    let encoded = if is_discovery { ours.for_unopened().encode() } else { ours.encode() };
    let write = async {
        io.write_all(&encoded).await?;
        io.flush().await
    };
    timeout(HELLO_TIMEOUT, write).await.map_err(|_late| HandshakeError::Timeout)??;
    Ok(())
}

fn closed(error: io::Error) -> HandshakeError {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        HandshakeError::Closed
    } else {
        HandshakeError::Io(error)
    }
}

async fn read(io: &mut Io) -> Result<Hello, HandshakeError> {
    let mut first = [0; 4];
    io.read_exact(&mut first).await.map_err(closed)?;
    read_after(first, io).await
}

async fn read_after(length: [u8; 4], io: &mut Io) -> Result<Hello, HandshakeError> {
    let length = u32::from_le_bytes(length) as usize;
    if length > HELLO_BYTES_MAX {
        return Err(HandshakeError::TooLong { length });
    }
    // This is the only allocation based on a length prefix, and it is at most 4 KiB.
    let mut body = vec![0; length];
    io.read_exact(&mut body).await.map_err(closed)?;
    Hello::decode(&body)
}
