//! Reads of the applied state, from any thread and without waiting for the applier.

mod backlog;
pub(crate) mod cost;
mod count;
pub(crate) mod delete_prefetch;
pub(crate) mod digest;
pub(crate) mod event_cache;
mod event_page;
pub(crate) mod events;
pub(crate) mod export;
mod external_sort;
mod large_revision;
pub(crate) mod leases;
mod limits;
mod locks;
pub(crate) mod readable;
pub(crate) mod reader;
pub mod response_size;
pub(crate) mod sorted_export;
mod space;
pub(crate) mod timeline;
pub(crate) mod txn_response;
