//! Integration tests of the client and `kvctl`, against fake and real nodes.

mod client;
mod coordination;
mod fake;
#[cfg(feature = "cli")]
mod kvctl;
#[cfg(feature = "cli")]
mod kvctl_access;
mod releases;
mod spawn;
