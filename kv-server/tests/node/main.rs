//! Black-box tests of complete nodes, in one binary so that they are linked only once.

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
