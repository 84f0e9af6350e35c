//! A replica without threads, sockets or clocks: consensus, log and state machine as synchronous components.
//!
//! [`open()`] returns the [`Parts`]: [`Consensus`] (raft-core and the waiting callers), [`LogWriter`](raft_log::LogWriter) (append and
//! sync), [`Applier`](kv_state::Applier) (the state machine), [`LogReader`](raft_log::LogReader) (old entries), [`StateReader`](kv_state::StateReader) (reads), and
//! [`SnapshotSource`] and [`SnapshotReceiver`] (snapshots). They exchange owned values ([`io`]) and share no mutable
//! data except the published state. The server runs each on its own thread; the simulation runs those of many nodes
//! on a single thread.
//!
//! ```text
//! loop {
//!     for input in drained { consensus.handle(now, input) }      // messages and jobs first, then Timer
//!     consensus.flush(now, &mut outputs);
//!     dispatch outputs; sleep until consensus.deadline() or the next input
//! }
//! ```
//!
//! Invariants:
//! 1. Each job list is executed in order by a single owner. Nothing here waits, sleeps or spawns.
//! 2. Every result depends only on the inputs, the seed and the bytes on disk.
//! 3. No output follows [`Outputs::fatal`]; the process must stop.
//!
//! This crate is internal, and its API may change in any release.

mod capacity;
mod config;
mod consensus;
mod directories;
pub mod fd_budget;
mod halted;
pub mod io;
pub mod kept;
mod membership;
pub mod pipeline;
mod progress;
mod repair;
pub mod roll_call;
pub mod snapshot;
mod startup;
pub mod takeover;
#[cfg(test)]
mod testing;

pub use capacity::{
    quota::{RESUME_PERCENT, Usage, WARN_PERCENT},
    space::{DISK_REPORT_LIFETIME, DiskReport, Space, SpaceWatch},
    urgency::{Urgency, is_over_quota},
};
pub use config::*;
pub use consensus::{Admission, Consensus, history::Relief, status::ReplicaStatus};
pub use directories::{LOG_DIR, other_copies};
pub use halted::Halted;
pub use io::*;
pub use membership::{
    address::{MEMBERS_MAX, check_address},
    changes::{InForce, members, plan, plan_with_attributes},
    levels::PeerProgram,
    named::Plan,
    peer_pins::{PeerPins, PeerRefused},
    urls::{check_name, main_address, peer_addresses, url_address},
};
pub use progress::Progress;
pub use repair::{
    RepairPeers, RepairReport, RepairSource, RepairStatus, Repairer, set_aside::SetAside,
};
pub use snapshot::{SnapshotJob, SnapshotNews, SnapshotReceiver, SnapshotSource};
pub use startup::{
    error::OpenError,
    etcd_directory::{
        IMPORTED_FILE, IMPORTING_FILE, refuse_etcd_directory, refuse_unfinished_import,
    },
    former::FormerLog,
    in_place::{finish_recovery_in_place, recover_in_place},
    open::{OpenOptions, Parts, StartReport, open, open_repairable, open_with},
    rebuild::condemn_store,
    recover::{RecoverError, Recovery, describe_recovery, recover, recover_at},
    retire::{FinalState, Retiring},
    salvage::recover_readable,
    seed::{SEED_VERSION, SeedOptions, Survey, seed},
    unassigned::{Assignment, Directory, EVENTS_FILE, NODE_DATA, UnassignedDir},
};
