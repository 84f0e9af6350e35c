//! etcd's KV service.

pub(crate) mod listing;
pub(crate) mod range;
pub(crate) mod range_stream;
pub(crate) mod sorted_reads;
pub(crate) mod swap;
pub(crate) mod txn;
pub(crate) mod write;
