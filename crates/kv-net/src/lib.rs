//! Byte streams between nodes and clients, independent of the protocol that they carry.
//!
//! * [`Connector`] opens a stream: over TCP, a Unix socket or [within the process](InProcessConnector).
//! * `tls` encrypts and authenticates it.
//! * [`RequestMemory`] bounds the memory of requests that are being read.
//! * [`gather`] coalesces small writes.
//!
//! This crate is internal, and its API may change in any release. `raft-rpc` re-exports the stable items.

#![deny(clippy::indexing_slicing)]

pub mod buffers;
mod connector;
mod in_process;
#[cfg(feature = "http")]
mod incoming_body;
mod percent;
mod port;
mod request_memory;
#[cfg(feature = "tls")]
pub mod tls;
mod wake_flag;
mod write_coalescing;

pub use connector::{
    ByteStream, Connector, Io, TcpConnector, UNIX_ADDRESS, first_success, tcp_io, widen_backlog,
};
pub use in_process::{InProcessConnector, InProcessListener};
#[cfg(feature = "http")]
pub use incoming_body::{IncomingBody, UnreadBody, is_grpc};
pub use percent::percent_decode;
pub use port::Port;
pub use request_memory::{MemoryGrant, RequestMemory, Reservation};
pub use wake_flag::{WakeFlag, when_woken};
pub use write_coalescing::{Gathered, Turns, gather};
