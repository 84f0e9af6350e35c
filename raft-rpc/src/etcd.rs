//! A gRPC [`client`] for etcd, and etcd's messages and database files.

pub use etcd_wire::{PREFIX_BYTES, auth, backend, bolt, client, framed, member, messages, records};
