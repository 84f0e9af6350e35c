//! Integration tests of the client, against fake and real nodes.

#![expect(clippy::disallowed_methods, reason = "these tests use the client as programs do")]

mod async_code;
#[cfg(feature = "typed")]
mod cache;
mod client;
#[cfg(feature = "typed")]
mod config;
mod coordination;
mod environment;
#[cfg(feature = "typed")]
mod evolution;
mod fake;
mod fencing;
mod host_names;
#[cfg(feature = "typed")]
mod lists;
#[cfg(feature = "typed")]
mod optimistic;
mod queue;
mod releases;
mod scope;
mod session;
mod spans;
mod spawn;
mod ttl;
#[cfg(feature = "typed")]
mod typed;
mod unresponsive;
