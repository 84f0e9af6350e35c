//! Conversion between HTTP bodies and messages. Every buffer here is charged to the node's memory budget.

pub(crate) mod grpc;
pub(crate) mod gzip;
pub(crate) mod json;
pub(crate) mod memory;
pub(crate) mod reply;
mod request_body;
mod txn_items;
