//! `DataAge`: publishes the [`Freshness`](kv_replica::pipeline::Freshness) of the node to the threads that admit reads.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use kv_replica::pipeline::Lag;
use kv_types::{Consistency, Fault};
use raft_core::{Micros, NodeId};

use crate::base::clock::Clock;

/// The reason why a node that is behind serves no read.
pub const BEHIND: &str = "it has fallen behind the other nodes";
/// Stands for a time that is not known.
const UNKNOWN: u64 = u64::MAX;

/// An upper bound on the age of the node's data.
#[derive(Debug)]
pub(crate) struct DataAge {
    clock: Clock,
    /// The last time at which the data is known to have been current.
    current_at: AtomicU64,
    is_behind: AtomicBool,
    delays_reads: AtomicBool,
    is_cut_off: AtomicBool,
}

impl DataAge {
    pub(super) const fn new(clock: Clock) -> Self {
        Self {
            clock,
            current_at: AtomicU64::new(UNKNOWN),
            is_behind: AtomicBool::new(false),
            delays_reads: AtomicBool::new(false),
            is_cut_off: AtomicBool::new(false),
        }
    }

    pub(crate) fn publish(&self, current_at: Option<Micros>, lag: Lag, is_cut_off: bool) {
        self.current_at.store(current_at.map_or(UNKNOWN, |at| at.0), Ordering::Release);
        self.is_behind.store(lag.is_behind, Ordering::Relaxed);
        self.delays_reads.store(lag.delays_reads, Ordering::Relaxed);
        self.is_cut_off.store(is_cut_off, Ordering::Relaxed);
    }

    /// Returns the bound, or `None` if no quorum has confirmed the data since the start.
    pub(crate) fn get(&self) -> Option<Duration> {
        let at = self.current_at.load(Ordering::Acquire);
        (at != UNKNOWN).then(|| self.clock.now().since(Micros(at)))
    }

    /// Returns whether the node has long lacked entries that the cluster has committed.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    /// Returns whether it is a follower whose linearizable reads would wait.
    pub(crate) fn delays_reads(&self) -> bool {
        self.delays_reads.load(Ordering::Relaxed)
    }

    /// Returns whether it has reached no quorum for much longer than an election takes.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    /// Returns the error for a read that needs more recent data than this node has.
    pub(crate) fn too_stale(&self, node: NodeId, consistency: Consistency) -> Fault {
        let max_age_ms = match consistency {
            Consistency::Stale { max_age_ms } => max_age_ms.unwrap_or(0),
            Consistency::Linearizable | Consistency::AtLeast(_) => 0,
        };
        let age_ms = self.get().and_then(|age| age.as_millis().try_into().ok()).unwrap_or(u64::MAX);
        Fault::TooStale { node, age_ms, max_age_ms }
    }
}
