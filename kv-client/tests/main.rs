//! The client and `kvctl` from outside, against pretended and real nodes.

mod client;
mod coordination;
mod fake;
#[cfg(feature = "cli")]
mod kvctl;
mod releases;
mod spawn;
