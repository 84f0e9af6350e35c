//! Reads, writes, transactions and watches.

pub(crate) mod consistency;
pub(crate) mod feed;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod many;
pub mod operation;
pub(crate) mod optimistic;
pub(crate) mod ordered;
pub(crate) mod scope;
pub(crate) mod stm;
pub mod transaction;
pub(crate) mod ttl;
pub(crate) mod txn_ordered;
pub(crate) mod watch;
pub(crate) mod watch_dedup;
