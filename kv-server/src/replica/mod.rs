//! A node without threads, sockets and clocks: consensus, log and state machine as synchronous machines.
//!
//! [`open()`] gives the [`Parts`]: [`Consensus`] (raft-core and the waiting callers), [`LogWriter`] (append
//! and sync), [`Applier`] (the state machine), [`LogReader`] (old entries), [`StateReader`] (reads), and for
//! snapshots [`SnapshotSource`] and [`SnapshotReceiver`].
//! They share nothing that changes but the published state, and exchange owned values ([`io`]). The server
//! runs each on a thread of its own; the simulation runs those of many nodes in one thread.
//!
//! ```text
//! loop {
//!     for input in drained { consensus.handle(now, input) }      // messages and jobs first, then Timer
//!     consensus.flush(now, &mut outputs);
//!     hand over outputs; sleep until consensus.deadline() or the next input
//! }
//! ```
//!
//! Invariants:
//! 1. A job list is done in order by one owner; nothing here waits, sleeps or spawns.
//! 2. Every result depends on the inputs, the seed and the bytes on disk alone.
//! 3. After [`Outputs::fatal`] nothing more comes out; the process has to stop.

mod backlog;
mod changes;
mod cluster_clock;
mod config;
mod consensus;
mod etcd_directory;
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
mod rebuild;
mod recover;
mod space;
mod status;

pub use changes::InForce;
pub(crate) use changes::{members, plan};
pub use config::*;
pub(crate) use consensus::Admission;
pub use consensus::Consensus;
pub(crate) use etcd_directory::refuse_etcd_directory;
pub use io::*;
pub use levels::PeerProgram;
pub use lsm_store::Executor;
pub(crate) use open::LOG_DIR;
pub use open::{OpenError, Parts, StartReport, open};
pub use peer_pins::{PeerPins, PeerRefused};
pub use progress::Progress;
pub use quota::Usage;
pub(crate) use quota::{RESUME_PERCENT, WARN_PERCENT};
pub use rebuild::SetAside;
pub(crate) use rebuild::condemn_store;
pub use recover::{RecoverError, Recovery, recover};
pub use space::{DiskReport, Space, SpaceWatch};
pub use status::ReplicaStatus;

pub use crate::config::HistoryConfig;
pub use crate::jobs::*;
pub use crate::raft_log::{LogReader, LogWriter};
pub use crate::snapshot::{SnapshotReceiver, SnapshotSource};
pub use crate::state_machine::{Applier, StateReader};
