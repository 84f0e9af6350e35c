//! Black-box tests of complete nodes, in one binary so that they are linked only once.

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
mod one_state;
mod overload;
mod shutdown;
mod stalls;
mod starting;
mod watchers;
