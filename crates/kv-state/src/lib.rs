//! The deterministic state machine: it applies committed commands to the storage engine, and serves reads of the result.
//!
//! Each folder imports only those listed before it:
//!
//! * [`command`]: the encoding and validation of commands, and one view over both kinds of transactions.
//! * `model`: rows, sessions, [`lease`]s, users and roles ([`access`]), and their encoding in the engine.
//! * `txn`: comparisons and the write set of a transaction.
//! * `read`: [`StateReader`], which serves reads, watch events and cost estimates from any thread.
//! * `apply`: [`Applier`], the only writer, which also produces the [`audit`] records.
//!
//! Invariants:
//! 1. Applying is a total, pure function of the state and the entry. It uses no clock, setting, randomness or hash
//!    order, or the replicas would diverge. A local failure, such as a read error, stops the node.
//! 2. A successful write takes the next revision. Failed conditions, empty deletes and retries take none. The revision
//!    is the engine's sequence number in the `data` partition.
//! 3. The log position, revision, state hash and cluster time become visible and durable atomically with the data, so
//!    no entry is applied twice after a crash.
//! 4. Entries after the engine's durable position are replayed from the log after a restart, with the same result. The
//!    write path therefore never syncs.
//!
//! This crate is internal, and its API may change in any release.

mod apply;
mod apply_error;
pub mod audit;
pub mod command;
mod compressed;
mod counters;
pub mod damage;
pub mod identity;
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
pub mod validation;

pub use apply::{applier::Applier, withheld};
pub use apply_error::ApplyError;
pub use command::{first_key::first_key, growth::adds_data, transaction_codec::written_twice};
pub use counters::CounterFloors;
pub use keys::{matches, successor};
pub use limits::{LONG_TTL_MS_MAX, OPERATIONS_MAX, TTL_MS_MAX, TTL_MS_MIN};
pub use model::{
    access, lease,
    lease::{LEASES_MAX, LeaseNews},
    limits::UserLimits,
    live_store::{LiveStore, StoreHome},
    partitions::{DATA, partitions},
    session::{EVICTED, IDLE_MAX_MS, OUTSTANDING_MAX, SESSIONS_MAX},
    state::level_of,
};
pub use read::{
    cost::{Budget, Footprint},
    digest::{Checked, Digest, Slice},
    events::HistoryPin,
    export::{Export, Exported},
    leases::LeaseView,
    reader::{StateReader, answer_bytes},
    response_size,
    txn_response::{ResponseAccount, read_on_account},
};
pub use read::{sorted_export::SortedExport, timeline::StoredAges};
pub use user::{Author, NOBODY, SUPERUSER, UserId};
