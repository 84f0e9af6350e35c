//! Repairs a running node from the other members. A driver runs it on a thread of its own, because it blocks.
//!
//! ```text
//! Consensus::repair_status ─► Repairer::round ─► Consensus::on_repair
//!                                   │
//!                              RepairPeers ─► another node's RepairSource
//! ```
//!
//! | damaged | remedy | if that fails repeatedly |
//! |---|---|---|
//! | a table or blob file | fetch the lost versions, from any members that have them | fetch a snapshot from an intact member, or rebuild from a log that starts at index 1 |
//! | entries that are not flushed yet | the leader sends them | fetch them from any member's log |
//!
//! Invariants:
//! 1. Nothing is discarded before its replacement is durable. A node without a remedy keeps serving its other keys,
//!    and keeps trying.
//! 2. A damaged node is a source for the others, so nodes that are damaged in different places repair each other.

mod donors;
pub(crate) mod set_aside;
mod source;

use std::{path::PathBuf, time::Duration};

use kv_state::damage::name_keys;
use kv_types::{RepairRequest, RepairResponse};
use raft_core::{Entry, LogIndex, LogPos, NodeId, Term};

use self::donors::Donors;
pub use self::source::RepairSource;

const LOG_TARGET: &str = "kv_server::repair";

/// The file in the data directory that holds the fetched data until a table is rewritten.
pub(crate) const PATCH_FILE: &str = "PATCH";

/// The pause after the first unsuccessful round. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The unsuccessful rounds before a costlier remedy. They give peers time to restart, catch up or repair themselves.
const ROUNDS_MAX: u32 = 4;

/// The connections to the other members.
pub trait RepairPeers {
    /// Sends a request to a member's [`RepairSource`], and waits for the response. Returns `None` if it is down, or
    /// the request was lost.
    fn request(&mut self, to: NodeId, request: RepairRequest) -> Option<RepairResponse>;
}

/// The state of consensus that a round of repair depends on.
#[derive(Clone, Debug)]
pub struct RepairStatus {
    pub(crate) peers: Vec<NodeId>,
    pub(crate) term: Term,
    pub(crate) last: LogPos,
    pub(crate) applied: LogIndex,
    pub(crate) is_quarantined: bool,
    pub(crate) is_receiving_snapshot: bool,
}

/// The result of a round, for [`ReplicaInput::Repair`](crate::ReplicaInput::Repair).
#[derive(Debug)]
pub struct RepairReport {
    pub(crate) condition: Condition,
    pub(crate) remedies: Vec<Remedy>,
    pause: Option<Duration>,
    error: Option<String>,
}

impl RepairReport {
    /// Returns whether the tables are intact.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.condition == Condition::Intact
    }

    /// Returns the error that has ended the round, if any. Data that no member has is a condition, not an error.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Returns the time until the next round, or `None` if it is needed only once the engine reports damage.
    #[must_use]
    pub const fn pause(&self) -> Option<Duration> {
        self.pause
    }
}

/// The condition of a node's tables.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Condition {
    #[default]
    Intact,
    Repairing,
    /// No remedy is available at present. The text names the unreadable keys.
    Unreadable(String),
}

/// The part of a repair that consensus performs.
#[derive(Debug)]
pub(crate) enum Remedy {
    /// Flush the engine. History that a peer has compacted must not be needed for the replay after a crash.
    Flush,
    /// Replace the state with a snapshot from this member.
    Snapshot(NodeId),
    /// Restart, and rebuild the state from the log.
    Rebuild { reason: String },
    /// Append entries that the log has lost. See [`raft_core::Raft::restore_log`].
    Entries { prev: LogPos, entries: Vec<Entry>, lost_end: LogPos },
}

/// The repair of one node. Owned by one thread, which blocks on the disk and on peers.
#[derive(Debug)]
pub struct Repairer {
    source: RepairSource,
    patch: PathBuf,
    condition: Condition,
    /// The consecutive rounds that have left the tables damaged.
    failures: u32,
    /// The error of the current round.
    error: Option<String>,
}

impl Repairer {
    pub(crate) const fn new(source: RepairSource, patch: PathBuf) -> Self {
        Self { source, patch, condition: Condition::Intact, failures: 0, error: None }
    }

    /// Returns the source that serves the other members' requests.
    #[must_use]
    pub fn source(&self) -> RepairSource {
        self.source.clone()
    }

    /// Makes one attempt to repair all known damage. Call it at startup, whenever the engine reports damage, and after
    /// the report's [`pause`](RepairReport::pause).
    pub fn round(&mut self, status: &RepairStatus, peers: &mut dyn RepairPeers) -> RepairReport {
        let mut donors = Donors::new(peers, &status.peers);
        let mut remedies = Vec::from_iter(self.restore_log(status, &mut donors));
        let pause = (!remedies.is_empty()).then_some(PAUSE_MIN);
        remedies.extend(self.repair_tables(status, &mut donors));
        let backoff = (self.condition != Condition::Intact).then(|| match self.failures {
            0 => Duration::ZERO,
            failures => PAUSE_MIN.saturating_mul(1 << (failures - 1).min(16)).min(PAUSE_MAX),
        });
        let pause = pause.into_iter().chain(backoff).min();
        RepairReport {
            condition: self.condition.clone(),
            remedies,
            pause,
            error: self.error.take(),
        }
    }

    /// Finds the entries that continue a log with a gap, in its own remains or in any member's log.
    fn restore_log(&self, status: &RepairStatus, donors: &mut Donors<'_>) -> Option<Remedy> {
        let remains = status.is_quarantined.then(|| self.source.remains())??;
        let (prev, lost_end) = (status.last, remains.end(status.term)?);
        let entries = match self.source.entries_after(prev) {
            _ if prev >= lost_end || status.is_receiving_snapshot => Vec::new(),
            own if own.is_empty() => donors.entries_after(prev),
            own => own,
        };
        Some(Remedy::Entries { prev, entries, lost_end })
    }

    fn repair_tables(&mut self, status: &RepairStatus, donors: &mut Donors<'_>) -> Option<Remedy> {
        let store = self.source.state.engine();
        let mut missing = Vec::new();
        if store.is_damaged() && self.condition == Condition::Intact {
            // Report the damage first: the attempt may take long.
            self.condition = Condition::Repairing;
            return None;
        }
        if store.is_damaged() && !status.is_receiving_snapshot {
            match store.repair(donors, &self.patch) {
                Ok(unavailable) => missing = unavailable,
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot repair the tables yet");
                    self.error = Some(error.to_string());
                }
            }
        }
        if !store.is_damaged() {
            if std::mem::take(&mut self.condition) != Condition::Intact {
                let fetched_bytes = donors.fetched_bytes();
                tracing::info!(target: LOG_TARGET, fetched_bytes, "the damaged tables have been repaired");
            }
            self.failures = 0;
            return None;
        }
        self.failures = self.failures.saturating_add(1);
        // If nothing is missing, a compaction, the disk or a snapshot was in the way.
        let first = missing.first()?;
        if self.failures < ROUNDS_MAX {
            return Some(Remedy::Flush);
        }
        let reason =
            format!("{} cannot be read from {}", name_keys(&missing), first.file.display());
        if let Some(peer) = donors.intact_peer(status.applied) {
            tracing::warn!(target: LOG_TARGET, %peer, "{reason}, nor fetched separately; fetching a snapshot");
            self.condition = Condition::Repairing;
            return Some(Remedy::Snapshot(peer));
        }
        if self.source.has_whole_log() {
            return Some(Remedy::Rebuild { reason });
        }
        let unreadable = Condition::Unreadable(reason.clone());
        if std::mem::replace(&mut self.condition, unreadable) != self.condition {
            tracing::error!(target: LOG_TARGET, "{reason}, and no reachable member has an intact copy");
        }
        Some(Remedy::Flush)
    }
}
