//! The wire protocol between nodes, and between clients and nodes.
//!
//! * [`Kv`], [`Peer`], [`Forward`] and [`Snapshots`]: the services. Their wire types are re-exported from `kv-types`.
//! * [`ClientCodec`] and [`ServerCodec`]: framing and serialization.
//! * [`handshake`]: the exchange of `Hello` messages that opens every connection and negotiates its protocol version.
//! * [`Since`]: the protocol version that introduced each message. Unsupported messages are never sent.
//! * [`connect_client`] and its siblings: the client side of a connection, over any [`Connector`].
//! * [`serve()`]: the request loop of the server side.
//! * [`Link`]: a reconnecting connection to one peer.
//!
//! This crate's `PROTOCOL.md` specifies the wire format. The crate does not interpret requests.
//!
//! ```
//! use raft_rpc::*;
//! use tarpc::context::Context;
//!
//! #[derive(Clone)]
//! struct Printer;
//!
//! impl Peer for Printer {
//!     async fn deliver(self, _: Context, batch: Vec<raft_core::Envelope>) {
//!         println!("{} messages", batch.len());
//!     }
//! }
//!
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! let (one, two) = (raft_core::NodeId::new(1).unwrap(), raft_core::NodeId::new(2).unwrap());
//! let hello = |node| Hello::of_node(node, ClusterId(7), 0, StorageId(node.get().into()), Purpose::Raft);
//! let network = InProcessConnector::default();
//! let mut listener = network.listen("two").await;
//!
//! // Node 2 answers one connection.
//! tokio::spawn(async move {
//!     let mut io = listener.accept().await.unwrap();
//!     let (theirs, version) = handshake::receive(&mut io, &hello(two), Port::Peer).await.unwrap();
//!     theirs.check_received(&hello(two), Port::Peer).unwrap();
//!     handshake::answer(&mut io, &hello(two)).await.unwrap();
//!     let transport = server_transport(io, version, PEER_FRAME_BYTES);
//!     serve(transport, Printer.serve(), 64, |_| None, std::future::pending()).await.unwrap();
//! });
//!
//! // Node 1 dials it and hands a batch over.
//! let options = ConnectOptions::default();
//! let connection = connect_raft(&network, "two", &hello(one), two, &options).await.unwrap();
//! tokio::spawn(connection.dispatch);
//! let context = context_for(std::time::Duration::from_secs(1));
//! connection.client.deliver(context, Vec::new()).await.unwrap();
//! # });
//! ```

#![deny(clippy::indexing_slicing)]

#[doc(hidden)]
pub mod clients;
mod codec;
#[cfg(feature = "etcd")]
pub mod etcd;
mod extension;
pub mod handshake;
mod kv;
mod legacy;
mod link;
#[doc(hidden)]
pub mod nodes;
mod peer;
mod refusal;
mod serve;
mod since;
mod transport;
mod typed;

pub use codec::*;
pub use handshake::{
    ClusterId, HELLO_BYTES_MAX, HELLO_TIMEOUT, HandshakeError, Hello, Port, Purpose, StorageId,
};
pub use kv::*;
#[cfg(feature = "tls")]
pub use kv_net::tls;
pub use kv_net::{
    ByteStream, Connector, Gathered, InProcessConnector, InProcessListener, Io, RequestMemory,
    Reservation, TcpConnector, Turns, UNIX_ADDRESS, first_success, gather, tcp_io, widen_backlog,
};
pub use kv_types::{
    ANONYMOUS, AccessBackup, AccessChange, AccessReport, AdminRequest, AdminResponse,
    BCRYPT_COST_MAX, CLIENT_FRAME_BYTES, Change, ChangeLog, Check, Compare, CompareKeys, Condition,
    Consistency, DESCRIPTION_TABLE, EtcdImport, GetRequest, Growing, IMPORT_MARKER, Import,
    ImportStage, Inspection, KeyRange, KeyValue, LEASE_HOLD, LeaseStatus, Levels, LoggedIn, Login,
    MemberChange, MemberStatus, NATIVE_LOCKS, NESTING_MAX, NEWEST_VERSION, Nested, NodeDescription,
    NodeStatus, OLDEST_VERSION, OPERATOR, OrderedOperation, OrderedRead, OrderedTransaction,
    PeerStatus, Permission, Projection, READER, RESTORE_MARKER, ROOT, RangeRequest, Redacted,
    Relation, Request, Response, RestoreMode, Role, RoleReport, Secret, SelfReport, SessionTag,
    Since, SnapshotAsk, SnapshotChunk, SnapshotDescription, SnapshotPart, SnapshotRefusal,
    StorageState, TimedRequest, Transaction, TransactionOperation, TransactionResult,
    UNNAMED_RELEASE, Update, UserBackup, UserReport, ValueError, Versions, WatchRequest, WireError,
    WriteOperation, WriteRequest, bcrypt_cost, first_release, is_valid_name, lock_queue, only,
    other_lock_queue,
};
pub use kv_types::{AlarmKind, ClusterAlarm};
pub use kv_types::{
    BackupChange, BackupMode, BackupReport, BackupRequest, BackupStatus, Backups, Incarnation,
    IncarnationId, IncarnationOrigin,
};
pub use kv_types::{LOCKED_HASH, NAME_BYTES_MAX, TokenId, show_name};
pub use kv_types::{MemberUpdate, NewMember};
#[doc(hidden)]
pub use kv_types::{QuotaUse, Sizes, SpacePage, SpaceRequest};
pub use kv_types::{RepairRequest, RepairResponse};
pub use kv_types::{STAMPS_MAX, WireStamp, from_unix_ms, unix_ms};
pub use link::{Dropped, Link, LinkOptions, LinkOwner, LinkStatus, LinkTask, wire_bytes};
pub use peer::*;
pub use raft_core::NodeId;
pub use refusal::*;
pub use serve::{AnswerDelay, DELIVER_ANSWER_DELAY, serve, serve_with_delay};
pub use transport::*;
