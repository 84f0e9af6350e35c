//! The settings of a node: timeouts and limits, checked together at the start.
//!
//! Every queue and buffer of the core has its limit here. Nothing in this file changes while a node runs.

use core::time::Duration;

use crate::{Compaction, Leases};

/// Timeouts and limits. The defaults suit a local network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// How often a leader sends every peer a message, and a pre-candidate repeats its request. 50 ms.
    pub heartbeat: Duration,
    /// The shortest election timeout: a follower that does not hear from the leader for less than this does not stand
    /// for election, and votes for nobody else. Also how long a leader leads without hearing from a quorum. At least
    /// three heartbeats. 300 ms.
    pub election_min: Duration,
    /// The upper limit of the random time added to `election_min`. At least one heartbeat. 300 ms.
    pub election_jitter: Duration,
    /// Whether a follower takes [`Input::PeerDisconnected`](crate::Input::PeerDisconnected) as a hint
    /// that its leader is gone. Without effect with `leases`, whose promise outlives the connection. On.
    pub fast_failover: bool,
    /// Lease reads: a leader serves reads without asking the others while these promise to elect nobody else, and asks
    /// them otherwise. The price is trust in clocks: stale reads are possible if one drifts more than [`Leases`]
    /// says, or stands still while its machine sleeps. A node with leases neither votes nor stands for election in the
    /// first `election_min` after its start. Before it is started without leases, or with a shorter `election_min`, it
    /// has to have been down for the old one. Each node has its own setting, which holds while it follows and while it
    /// leads. `None`.
    pub leases: Option<Leases>,
    /// A leader whose oldest write is unfinished for longer than this falls silent, so that it is replaced within two
    /// election timeouts, provided that a quorum of the other nodes has written the same entries much faster. 1 s.
    pub persist_stall: Duration,
    /// How long a new commit index may wait for the next entries that carry it to the followers, before it is sent in a
    /// message of its own. A caller that waits for each write before the next then costs half the messages. The
    /// messages that confirm a read carry the commit index too, so reads do not wait for it. 0.
    pub commit_delay: Duration,
    /// Limit on the encoded entries of one append message; one entry always fits. 1 MiB.
    pub max_append_bytes: usize,
    /// Limit on unanswered append messages to one peer. 64.
    pub max_inflight_messages: usize,
    /// Limit on the bytes in unanswered append messages to one peer; one message always fits. 8 MiB.
    pub max_inflight_bytes: usize,
    /// Limit on the encoded entries above the applied index; beyond it proposals are refused.
    /// When there are none, one proposal of any size is taken. 64 MiB.
    pub max_unapplied_bytes: usize,
    /// Limit on the encoded entries of one [`Effect::Apply`](crate::Effect::Apply); one entry
    /// always fits. At most four such batches are unanswered at a time. 4 MiB.
    pub max_apply_bytes: usize,
    /// Limit on reads waiting for their index. 16,384.
    pub max_waiting_reads: usize,
    /// Limit on entries kept in memory; older ones are loaded by
    /// [`Effect::FetchLog`](crate::Effect::FetchLog). Entries that are not yet durable stay beyond it. 32 MiB.
    pub max_tail_bytes: usize,
    /// Whether a leader tells a follower that it has lost entries it had acknowledged, and whether a follower that is
    /// told so goes into quarantine. Without it a leader does not notice such a loss, and a node that starts in
    /// quarantine gets what it lacks only from a later leader. The driver has to handle
    /// [`Effect::Quarantine`](crate::Effect::Quarantine) then, which is never emitted otherwise, unless the node starts
    /// in quarantine. Off.
    pub quarantine: bool,
    /// How the log is compacted, as far as the state machine no longer needs it after a crash; `None` keeps all of it.
    /// With it the driver has to support snapshots, since a peer may need entries that are gone:
    /// [`FetchSnapshot`](crate::Effect::FetchSnapshot), [`InstallSnapshot`](crate::Effect::InstallSnapshot) and
    /// [`CompactLog`](crate::Effect::CompactLog) are never emitted otherwise. `None`.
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

/// Settings that do not work together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// The heartbeat is shorter than a millisecond.
    #[error("heartbeat is {heartbeat:?}: it must be at least 1 ms")]
    HeartbeatTooShort {
        /// The setting.
        heartbeat: Duration,
    },
    /// A follower could miss its leader because of one late heartbeat.
    #[error(
        "election_min is {election_min:?}: it must be at least three heartbeats ({heartbeat:?} each)"
    )]
    ElectionTooShort {
        /// The setting.
        election_min: Duration,
        /// The heartbeat.
        heartbeat: Duration,
    },
    /// Split votes would be too likely.
    #[error(
        "election_jitter is {election_jitter:?}: it must be at least one heartbeat ({heartbeat:?})"
    )]
    JitterTooShort {
        /// The setting.
        election_jitter: Duration,
        /// The heartbeat.
        heartbeat: Duration,
    },
    /// A lease ends before the next heartbeat can renew it.
    #[error(
        "leases last {lease:?} after drift and margin: it must be more than two heartbeats ({heartbeat:?} each)"
    )]
    LeaseTooShort {
        /// What is left of `election_min`.
        lease: Duration,
        /// The heartbeat.
        heartbeat: Duration,
    },
    /// A timeout is longer than a day.
    #[error("{name} is {value:?}: it must be at most a day")]
    TooLong {
        /// Which setting.
        name: &'static str,
        /// Its value.
        value: Duration,
    },
    /// A limit is zero.
    #[error("{name} is 0: it must be at least 1")]
    ZeroLimit {
        /// Which setting.
        name: &'static str,
    },
}

/// No timeout may be longer: sums of a few of them and any clock then never overflow.
const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);

impl Config {
    /// Checks that the settings work together.
    ///
    /// # Errors
    /// The first rule that does not hold.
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
            if value > LONGEST {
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
            let lease = leases.rely_on(election_min);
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
