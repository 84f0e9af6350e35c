//! Integration tests of the client, against fake and real nodes.

mod async_code;
#[cfg(feature = "typed")]
mod cache;
mod client;
mod coordination;
mod environment;
#[path = "../../crates/kv-client-core/tests/fake/mod.rs"]
mod fake;
mod fencing;
mod host_names;
#[cfg(feature = "typed")]
mod optimistic;
mod queue;
mod releases;
mod scope;
mod spans;
mod spawn;
mod ttl;
#[cfg(feature = "typed")]
mod typed;
mod unresponsive;
