//! Black-box tests of complete nodes, in one binary so that they are linked only once.
//!
//! They run in virtual time, on `kv-testbed`, unless they need real sockets or real threads.

#![expect(clippy::unwrap_used, reason = "helpers fail their test")]

mod abandoned_writes;
mod ageing;
mod bad_connections;
mod catch_up;
mod clients;
mod compaction;
mod console;
mod coordination;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod differential;
mod etcd;
mod etcd_api;
mod etcd_auth;
mod etcd_watches;
mod failover;
mod forwarded_reads;
mod front_end_matrix;
mod history;
mod holds;
mod http;
mod large_events;
mod large_requests;
mod latency;
mod logins;
mod members;
mod native;
mod one_state;
mod overload;
mod permission_changes;
mod priorities;
mod quota;
#[expect(clippy::disallowed_methods, reason = "in real time")]
mod races;
mod retention;
mod secured;
mod shutdown;
mod slow_links;
mod snapshot;
mod sockets;
mod stalls;
mod starting;
mod switches;
mod takeover_checks;
mod takeover_removals;
mod takeovers;
mod tenants;
mod watchers;
