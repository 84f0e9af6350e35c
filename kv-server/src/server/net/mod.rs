//! Connection limits and HTTP transport.

mod authority;
mod bdp_pings;
mod coarse_timer;
pub(crate) mod connection_limit;
pub(crate) mod drain;
pub(crate) mod handshake_limit;
pub(crate) mod http2_frame;
mod http2_streams;
pub(crate) mod http_connection;
pub(crate) mod prefixed_io;
pub(crate) mod run_limit;
