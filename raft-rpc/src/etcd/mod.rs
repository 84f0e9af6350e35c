//! A gRPC [`client`] for etcd, and etcd's messages and database files.

pub mod client;

pub use etcd_wire::{PREFIX_BYTES, auth, backend, bolt, framed, member, messages, records};
