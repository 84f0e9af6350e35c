//! The wire protocol between nodes, and between clients and nodes.
//!
//! * [`Peer`] carries the messages of `raft-core`. [`Native`], [`Leader`], [`Snapshots`] and [`Repairs`] are the other services of the
//!   key-value store.
//! * [`ClientCodec`] and [`ServerCodec`]: framing and serialization.
//! * [`handshake`]: the exchange of `Hello` messages that opens every connection and negotiates its protocol version.
//! * [`Since`]: the protocol version that introduced each request. Unsupported requests are never sent.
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

mod clients;
mod codec;
mod extension;
pub mod handshake;
mod link;
mod nodes;
mod peer;
mod refusal;
mod serve;
mod services;
mod transport;

pub use clients::{AcceptedClient, Watches, serve_client};
pub use codec::{pacing::SendBacklog, *};
pub use handshake::{
    ClusterId, HELLO_BYTES_MAX, HELLO_TIMEOUT, HandshakeError, Hello, Port, Purpose, StorageId,
};
#[cfg(feature = "tls")]
pub use kv_net::tls;
pub use kv_net::{
    ByteStream, Connector, InProcessConnector, InProcessListener, Io, TcpConnector, tcp_io,
};
pub use kv_types::{Levels, Versions};
pub use link::{Dropped, Link, LinkOptions, LinkOwner, LinkStatus, LinkTask, wire_bytes};
pub use nodes::{AcceptedPeer, serve_leader, serve_peer};
pub use peer::*;
pub use refusal::*;
pub use serve::serve;
pub use services::*;
pub use transport::*;
