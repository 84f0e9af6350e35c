//! Whole nodes, from outside: one program, so that it is linked once.

mod clients;
mod cluster;
mod compaction;
mod differential;
mod ends;
mod etcd;
mod etcd_watches;
mod http;
mod large_requests;
mod members;
mod stalls;
mod strangers;
mod watchers;
