//! Listening sockets and accept loops.

pub(crate) mod accept;
pub(crate) mod accept_http;
mod brief;
mod error;
pub(crate) mod held;
#[cfg(feature = "etcd")]
mod held_calls;
pub(crate) mod lobby;
mod permit;
mod probe_port;
pub(crate) mod seeking;
pub(crate) mod socket;
pub(crate) mod sockets;
mod trust;
