//! Black-box tests of complete nodes, in one binary so that they are linked only once.
//!
//! They run in virtual time, on `kv-testbed`, unless they need real sockets or real threads.

#![expect(clippy::unwrap_used, reason = "helpers fail their test")]

mod bad_connections;
mod clients;
mod cluster;
mod compaction;
mod differential;
mod etcd;
mod etcd_api;
mod etcd_watches;
mod gated_disk;
mod http;
mod large_requests;
mod latency;
mod members;
mod native;
mod one_state;
mod overload;
mod races;
mod shutdown;
mod stalls;
mod starting;
mod watchers;
