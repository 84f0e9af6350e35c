//! Listening sockets and accept loops.

pub(crate) mod accept;
pub(crate) mod accept_http;
mod brief;
mod error;
mod held;
mod probe_port;
pub(crate) mod seeking;
pub(crate) mod socket;
pub(crate) mod sockets;
pub(crate) mod starting;
mod trust;
