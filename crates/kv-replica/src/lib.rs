//! A replica without threads, sockets or clocks: consensus, log and state machine as synchronous components.
//!
//! [`open()`] returns the [`Parts`]: [`Consensus`] (raft-core and the waiting callers), [`LogWriter`] (append and
//! sync), [`Applier`] (the state machine), [`LogReader`] (old entries), [`StateReader`] (reads), and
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

mod address;
mod backlog;
mod changes;
mod cluster_clock;
mod config;
mod consensus;
mod etcd_directory;
pub mod fd_budget;
mod flush_policy;
mod history;
pub mod io;
mod leases;
mod levels;
mod open;
mod peer_pins;
mod pending;
mod progress;
mod quota;
pub mod raft_log;
mod rebuild;
mod recover;
pub mod snapshot;
mod space;
mod status;
#[cfg(test)]
mod testing;

pub use changes::InForce;
pub use changes::{members, plan};
pub use config::*;
pub use consensus::Admission;
pub use consensus::Consensus;
pub use etcd_directory::refuse_etcd_directory;
pub use io::*;
pub use levels::PeerProgram;
pub use lsm_store::Executor;
pub use open::LOG_DIR;
pub use open::{OpenError, Parts, StartReport, open};
pub use peer_pins::{PeerPins, PeerRefused};
pub use progress::Progress;
pub use quota::Usage;
pub use quota::{RESUME_PERCENT, WARN_PERCENT};
pub use rebuild::SetAside;
pub use rebuild::condemn_store;
pub use recover::{RecoverError, Recovery, recover};
pub use space::{DiskReport, Space, SpaceWatch};
pub use status::ReplicaStatus;

pub use crate::raft_log::{LogReader, LogWriter};
pub use crate::snapshot::{SnapshotReceiver, SnapshotSource};
pub use address::{MEMBERS_MAX, check_address};
pub use kv_state::jobs::*;
pub use kv_state::{Applier, StateReader};
