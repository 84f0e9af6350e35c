//! Black-box tests of complete nodes, in one binary so that they are linked only once.
//!
//! They run in virtual time, on `kv-testbed`, unless they need real sockets or real threads.

#![expect(clippy::unwrap_used, reason = "helpers fail their test")]

mod bad_connections;
mod clients;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod cluster;
mod compaction;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod differential;
mod etcd;
mod etcd_api;
mod etcd_watches;
mod failover;
#[expect(clippy::disallowed_types, reason = "in real time")]
mod gated_disk;
mod http;
mod large_requests;
mod latency;
mod members;
mod native;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod one_state;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod overload;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod races;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod shutdown;
mod stalls;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod starting;
mod watchers;
