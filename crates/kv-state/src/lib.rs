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

mod apply;
mod apply_error;
pub mod audit;
pub mod command;
pub mod damage;
mod datadir;
pub mod jobs;
mod keys;
pub mod level;
pub mod limits;
mod model;
mod read;
#[cfg(test)]
mod tests;
mod txn;
mod user;
mod validation;

pub use apply::{applier::Applier, response::is_response_lost};
pub use apply_error::ApplyError;
pub use command::{first_key::first_key, growth::adds_data, transaction_codec::written_twice};
pub use datadir::{identity, small_file};
pub use keys::{matches, successor};
pub use limits::{LONG_TTL_MS_MAX, OPERATIONS_MAX, TTL_MS_MAX, TTL_MS_MIN};
pub use model::{
    access, lease,
    lease::{LEASES_MAX, LeaseNews},
    live_store::{LiveStore, StoreHome},
    partitions::{DATA, partitions},
    session::{EVICTED, IDLE_MAX_MS, OUTSTANDING_MAX, SESSIONS_MAX},
    state::{FIRST_REVISION, level_of},
};
pub use read::{
    cost::{Budget, Footprint},
    digest::{Checked, Digest, Slice},
    events::HistoryPin,
    export::{Export, Exported},
    reader::{StateReader, answer_bytes},
    response_size,
};
pub use user::{Author, NOBODY, SUPERUSER, UserId};
