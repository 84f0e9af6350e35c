//! The public items of the lower layers. They are listed by name, so that the internals of those crates stay out of this
//! crate's API.

/// The identity of a data directory: its cluster, node and storage.
pub mod identity {
    pub use kv_state::identity::{
        DirectoryState, IDENTITY_VERSION, Identity, IdentityError, IdentityFile, cluster_id,
    };
}

/// Feature levels, which gate new commands and formats during a rolling upgrade.
pub mod level {
    pub use kv_state::level::{Level, RELEASE, UnknownLevel, check, needed, told};
}

/// Limits on the size and number of requests.
pub mod limits {
    pub use kv_state::limits::{
        KEY_BYTES_MAX, Limits, PAGE_ITEMS_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX,
    };
}

/// The replicated log on disk.
pub mod raft_log {
    pub use raft_log::{LogReader, LogWriter, RECORD_FORMAT};
}

/// A node without threads, sockets or clocks. See [`kv_replica`].
pub mod replica {
    pub use kv_replica::{
        Consensus, ConsensusInput, DiskReport, HistoryConfig, InForce, OpenError, Outputs, Parts,
        PeerPins, PeerProgram, PeerRefused, Progress, Proposal, ReadsReady, RecoverError, Recovery,
        ReplicaConfig, ReplicaFailure, ReplicaStatus, SetAside, SnapshotJob, SnapshotNews,
        SnapshotReceiver, SnapshotSource, Space, SpaceWatch, StartReport, StorageConfig, Usage,
        open, recover,
    };
    pub use kv_state::{
        Applier, StateReader,
        jobs::{Answer, Applied, ApplyDone, ApplyJob, ApplyWaiter},
    };
    pub use lsm_store::Executor;
    pub use raft_log::{FetchDone, FetchError, FetchJob, LogDone, LogJob, LogReader, LogWriter};

    /// The inputs and outputs of [`Consensus`].
    pub mod io {
        pub use kv_replica::{
            ConsensusInput,
            io::{Outputs, Proposal, ReadsReady, ReplicaFailure},
        };
    }
}

/// Snapshots for nodes that lag behind the log.
pub mod snapshot {
    pub use kv_replica::snapshot::{
        MadeSnapshot, Received, SnapshotAnswer, SnapshotQuestion, SnapshotReceiver, SnapshotSource,
    };
}

/// The deterministic state machine. See [`kv_state`].
pub mod state_machine {
    pub use kv_state::{
        Applier, ApplyError, Author, EVICTED, FIRST_REVISION, IDLE_MAX_MS, LEASES_MAX,
        LONG_TTL_MS_MAX, LeaseNews, NOBODY, OUTSTANDING_MAX, SESSIONS_MAX, SUPERUSER, StateReader,
        TTL_MS_MAX, TTL_MS_MIN, UserId,
    };

    /// The commands in the log, and their encoding.
    pub mod command {
        pub use kv_state::command::{
            COMMAND_VERSION, Command, CommandError, Operation, REVISION_RAISED_MAX, RowScan,
            STAMP_BYTES, StateCheck, check_state, compact, decode, decode_stamped, encode,
            end_leases, extend_leases, raise_level, returns_previous, scan_rows, sign, stamp_of,
            tick, validate,
        };
    }
}
