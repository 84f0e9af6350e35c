//! The state machine: what committed commands do to the engine, and how the result is read.
//!
//! * [`command`]: the bytes of commands · `access`: who may do what · `row`: the bytes under a key · `state`: the numbers kept with
//!   each position · `session`: exactly-once retries
//! * [`Applier`]: one owner, one committed chunk = one run of the engine, published once · `writes`: what each command
//!   does to it · `transaction`, `ordered`, `lease`, `removal`, `import`: those with more to say · `play`: what a
//!   transaction in order comes to · `answers`: what callers are told
//! * [`StateReader`]: any number of readers, over views of the engine · `live_store`: the engine in force, which a
//!   snapshot replaces · `events`, `recent`: watch events and their cache · `listing`: the keys of a large range, before
//!   it is deleted · `cost`, `response_size`: limits on the work and the response of one command
//!
//! Invariants:
//! 1. Apply is total and pure over (state, entry): no clock, no setting, no randomness, no hash order. Otherwise
//!    the replicas would diverge. What depends on this machine alone (a failed read, a full disk) stops the node.
//! 2. A successful change takes the next revision of the store; refused conditions, empty deletes and
//!    repeated commands take none. The revision is the engine's sequence number in the partition `data`.
//! 3. Position, revision, state hash and cluster time become visible together with the data, in one
//!    publish, and are durable together with it in one edit of the manifest: no entry is applied twice after a crash.
//! 4. Everything above the engine's durable position is applied again from the log after a restart, with
//!    the same result; nothing here syncs on the way of a write.

pub mod access;
mod answers;
pub mod audit;
mod auditor;
pub mod damage;
pub mod identity;
pub mod jobs;
pub mod level;
pub mod limits;
pub mod small_file;
mod validation;

mod applier;
mod apply_error;
mod chunk;
pub mod command;
mod cost;
mod digest;
mod events;
mod export;
mod fields;
mod first_key;
mod growth;
mod import;
pub mod lease;
mod listing;
mod live_store;
mod loaded;
mod ordered;
mod play;
mod reader;
mod recent;
mod removal;
pub mod response_size;
mod row;
mod session;
mod spans;
mod state;
#[cfg(test)]
mod tests;
mod transaction;
mod transaction_codec;
mod txn_response;
mod txn_view;
mod writes;

use lsm_store::{Keep, PartitionId, PartitionOptions};

pub use access::{Author, NOBODY, SUPERUSER, UserId};
pub use answers::is_response_lost;
pub use applier::Applier;
pub use apply_error::ApplyError;
pub use cost::{Budget, Footprint};
pub use digest::{Checked, Digest, Slice};
pub use events::HistoryPin;
pub use export::{Export, Exported};
pub use first_key::first_key;
pub use growth::adds_data;
pub use lease::{LEASES_MAX, LONG_TTL_MS_MAX, LeaseNews, TTL_MS_MAX, TTL_MS_MIN};
pub use limits::OPERATIONS_MAX;
pub(crate) use listing::Listings;
pub use live_store::{LiveStore, StoreHome};
pub use reader::StateReader;
pub use reader::answer_bytes;
pub use recent::matches;
pub use session::{EVICTED, IDLE_MAX_MS, OUTSTANDING_MAX, SESSIONS_MAX};
pub use state::FIRST_REVISION;
pub use state::level_of;
pub use transaction_codec::{successor, written_twice};

/// Keys and values; the sequence number is the store's revision, and history is kept.
pub const DATA: PartitionId = PartitionId(0);

/// Sessions and leases; only the newest version is kept.
pub(crate) const META: PartitionId = PartitionId(1);

/// The partitions of the engine, in the order of their ids.
pub fn partitions() -> Vec<PartitionOptions> {
    vec![
        PartitionOptions { name: "data".to_owned(), keep: Keep::All },
        PartitionOptions { name: "meta".to_owned(), keep: Keep::NewestOnly },
    ]
}
