//! Node configuration: timeouts and limits, validated together at startup.
//!
//! The limits of the core's queues and buffers are defined here. The configuration is immutable while a node runs.

use core::time::Duration;

use crate::{Compaction, Leases};

/// Timeouts and limits. The defaults suit a local network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The interval between a leader's heartbeats, and between a pre-candidate's retries. Default: 50 ms.
    pub heartbeat: Duration,
    /// The minimum election timeout. For this long after it last heard from the leader, a follower neither campaigns
    /// nor votes for another node. A leader steps down after this long without a response from a quorum. At least three
    /// heartbeats. Default: 300 ms.
    pub election_min: Duration,
    /// The maximum random delay added to `election_min`. At least one heartbeat. Default: 300 ms.
    pub election_jitter: Duration,
    /// Makes a follower treat [`Input::PeerDisconnected`](crate::Input::PeerDisconnected) as a hint that its leader has
    /// failed. Ignored with `leases`, because a lease promise outlives the connection. Default: on.
    pub fast_failover: bool,
    /// Enables lease reads: a leader serves reads locally while a quorum has promised not to elect another node, and
    /// falls back to a confirmation round otherwise. Leases rely on clocks: stale reads are possible if a clock drifts
    /// more than [`Leases`] allows, or stops while its machine is suspended. A node with leases neither votes nor
    /// campaigns for `election_min` after it starts. Before a node is restarted without leases or with a shorter
    /// `election_min`, it must stay down for the old `election_min`. The setting is per node, and applies to it both as
    /// follower and as leader. Default: `None`.
    pub leases: Option<Leases>,
    /// The stall threshold. A leader whose oldest write has been pending for longer stops sending, so that it is
    /// replaced within two election timeouts, provided that a quorum of the other nodes has written the same entries
    /// much faster. Default: 1 s.
    pub persist_stall: Duration,
    /// The maximum time for which a new commit index waits to be piggybacked on entries before it is sent in a separate
    /// message. This halves the messages for a caller that writes sequentially. Read confirmation rounds also carry the
    /// commit index, so reads are not delayed. There is no delay while a voter lags. Default: 0.
    pub commit_delay: Duration,
    /// The maximum encoded size of the entries in one append message; one entry always fits. Default: 1 MiB.
    pub max_append_bytes: usize,
    /// The maximum number of append messages in flight to one peer. Default: 64.
    pub max_inflight_messages: usize,
    /// The maximum number of bytes in flight to one peer; one message always fits. Default: 8 MiB.
    pub max_inflight_bytes: usize,
    /// The maximum encoded size of the entries above the applied index; proposals beyond it are rejected. If there are
    /// no such entries, one proposal of any size is accepted. Default: 64 MiB.
    pub max_unapplied_bytes: usize,
    /// The maximum encoded size of one [`Effect::Apply`](crate::Effect::Apply); one entry always fits. At most four
    /// batches are in flight at a time. Default: 4 MiB.
    pub max_apply_bytes: usize,
    /// The maximum number of reads waiting for a read index. Default: 16,384.
    pub max_waiting_reads: usize,
    /// The maximum size of the entries cached in memory; older ones are loaded with
    /// [`Effect::FetchLog`](crate::Effect::FetchLog). Entries that are not yet durable are never evicted. Default: 32
    /// MiB.
    pub max_tail_bytes: usize,
    /// Makes a leader notify a follower that has lost acknowledged entries, and makes a notified follower enter
    /// quarantine. Without it, a leader does not detect such a loss, and a node that starts in quarantine receives the
    /// missing entries only from a later leader. The driver must handle
    /// [`Effect::Quarantine`](crate::Effect::Quarantine), which is otherwise emitted only if the node starts in
    /// quarantine. Default: off.
    pub quarantine: bool,
    /// The policy for compacting entries that the state machine no longer needs for recovery; `None` keeps the whole
    /// log. Compaction requires a driver that supports snapshots, since a peer may need compacted entries. Without it,
    /// [`FetchSnapshot`](crate::Effect::FetchSnapshot), [`InstallSnapshot`](crate::Effect::InstallSnapshot) and
    /// [`CompactLog`](crate::Effect::CompactLog) are never emitted. Default: `None`.
    pub compaction: Option<Compaction>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(300),
            election_jitter: Duration::from_millis(300),
            fast_failover: true,
            leases: None,
            persist_stall: Duration::from_secs(1),
            commit_delay: Duration::ZERO,
            max_append_bytes: 1 << 20,
            max_inflight_messages: 64,
            max_inflight_bytes: 8 << 20,
            max_unapplied_bytes: 64 << 20,
            max_apply_bytes: 4 << 20,
            max_waiting_reads: 16 << 10,
            max_tail_bytes: 32 << 20,
            quarantine: false,
            compaction: None,
        }
    }
}

/// An invalid configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// The heartbeat is shorter than a millisecond.
    #[error("heartbeat is {heartbeat:?}: it must be at least 1 ms")]
    HeartbeatTooShort {
        /// The configured value.
        heartbeat: Duration,
    },
    /// One late heartbeat could trigger an election.
    #[error(
        "election_min is {election_min:?}: it must be at least three heartbeats ({heartbeat:?} each)"
    )]
    ElectionTooShort {
        /// The configured value.
        election_min: Duration,
        /// The heartbeat.
        heartbeat: Duration,
    },
    /// Split votes would be too likely.
    #[error(
        "election_jitter is {election_jitter:?}: it must be at least one heartbeat ({heartbeat:?})"
    )]
    JitterTooShort {
        /// The configured value.
        election_jitter: Duration,
        /// The heartbeat.
        heartbeat: Duration,
    },
    /// A lease would expire before the next heartbeat can renew it.
    #[error(
        "leases last {lease:?} after drift and margin: it must be more than two heartbeats ({heartbeat:?} each)"
    )]
    LeaseTooShort {
        /// The lease duration: `election_min` minus drift and margin.
        lease: Duration,
        /// The heartbeat.
        heartbeat: Duration,
    },
    /// A timeout is longer than a day.
    #[error("{name} is {value:?}: it must be at most a day")]
    TooLong {
        /// The name of the setting.
        name: &'static str,
        /// The configured value.
        value: Duration,
    },
    /// A limit is zero.
    #[error("{name} is 0: it must be at least 1")]
    ZeroLimit {
        /// The name of the setting.
        name: &'static str,
    },
}

/// The upper bound on any timeout, so that adding a few timeouts to a clock reading cannot overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

impl Config {
    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns the first violated constraint.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let Self { heartbeat, election_min, election_jitter, persist_stall, .. } = *self;
        if heartbeat < Duration::from_millis(1) {
            return Err(ConfigError::HeartbeatTooShort { heartbeat });
        }
        for (name, value) in [
            ("heartbeat", heartbeat),
            ("election_min", election_min),
            ("election_jitter", election_jitter),
            ("persist_stall", persist_stall),
            ("commit_delay", self.commit_delay),
        ] {
            if value > MAX_TIMEOUT {
                return Err(ConfigError::TooLong { name, value });
            }
        }
        if election_min < heartbeat * 3 {
            return Err(ConfigError::ElectionTooShort { election_min, heartbeat });
        }
        if election_jitter < heartbeat {
            return Err(ConfigError::JitterTooShort { election_jitter, heartbeat });
        }
        if let Some(leases) = self.leases {
            let lease = leases.lease_duration(election_min);
            if lease <= heartbeat * 2 {
                return Err(ConfigError::LeaseTooShort { lease, heartbeat });
            }
        }
        for (name, value) in [
            ("persist_stall", usize::from(!persist_stall.is_zero())),
            ("max_append_bytes", self.max_append_bytes),
            ("max_inflight_messages", self.max_inflight_messages),
            ("max_inflight_bytes", self.max_inflight_bytes),
            ("max_unapplied_bytes", self.max_unapplied_bytes),
            ("max_apply_bytes", self.max_apply_bytes),
            ("max_waiting_reads", self.max_waiting_reads),
            ("max_tail_bytes", self.max_tail_bytes),
        ] {
            if value == 0 {
                return Err(ConfigError::ZeroLimit { name });
            }
        }
        Ok(())
    }
}
