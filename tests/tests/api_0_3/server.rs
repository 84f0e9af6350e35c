//! The public items of `kv_server` in release 0.3.0.

mod root {
    use kv_server::{
        BuildError, Listeners, Node, NodeBuilder, Server, ServerFailure, SmallFileError,
        StartError, StopHandle,
    };

    use kv_server::{config::OperationsConfig, config::ServerConfig};
    use lsm_store::vfs::Vfs;
    use raft_rpc::Connector;
    use std::{path::PathBuf, sync::Arc};

    calls! {
        NodeBuilder::operate(it: NodeBuilder, change: impl FnOnce(&mut OperationsConfig)) -> NodeBuilder;
        Server::start_with(config: &ServerConfig, operations: &OperationsConfig) -> Result<Server, StartError>;
        Server::start_on_with(config: &ServerConfig, operations: &OperationsConfig, listeners: Listeners,
            connector: Arc<dyn Connector>, vfs: Arc<dyn Vfs>) -> Result<Server, StartError>;
    }

    enums! {
        SmallFileError { Io { operation: &'static str, path: PathBuf, source: Arc<std::io::Error> },
            Damaged { path: PathBuf, line: usize, detail: String }, UnknownVersion { path: PathBuf, found: u32,
            supported: u32 } }
    }

    traits! {
        Clone, std::fmt::Debug, std::fmt::Display, std::error::Error, Send, Sync => SmallFileError;
    }
}

mod cli {
    use kv_server::cli::main;

    use std::process::ExitCode;

    calls! {
        main() -> ExitCode;
    }
}

mod config {
    use kv_server::config::{
        ConfigError, DEFAULT_LOG_FILTER, Given, HistoryConfig, Limits, LogConfig, LogFormat,
        Missing, OperationsConfig, Origin, RaftSettings, Resolved, ServerConfig, StorageSettings,
        TlsConfig, from_variables, resolve, resolve_all,
    };

    use kv_server::config::setting::Setting;
    use raft_core::{NodeId, NodeInfo};
    use raft_rpc::{GetRequest, RangeRequest, Request, WatchRequest, WireError, WriteRequest};
    use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

    calls! {
        Limits::check(it: &Limits, node: u64, request: &Request) -> Result<(), WireError>;
        Limits::check_write(it: &Limits, node: u64, request: &WriteRequest) -> Result<(), WireError>;
        Limits::check_get(node: u64, request: &GetRequest) -> Result<(), WireError>;
        Limits::check_range(node: u64, request: &RangeRequest) -> Result<(), WireError>;
        Limits::check_watch(node: u64, request: &WatchRequest) -> Result<(), WireError>;
        resolve_all(given: Vec<Given>, missing: Missing) -> Result<(Resolved, OperationsConfig), Vec<ConfigError>>;
    }

    enums! {
        LogFormat { Text, Json }
        Missing { Allowed, Refused }
        Origin { Flag(a: &'static str), Variable(a: String), File { path: PathBuf, line: usize } }
    }

    fields! {
        OperationsConfig { http: bool, etcd: bool, etcd_operations: usize, etcd_request_bytes: usize,
            etcd_progress: Duration, http_hosts: Vec<String>, http_listen: Option<SocketAddr>, tls: Option<TlsConfig>,
            slow: Duration, log_keys: bool, open_metrics: bool, admin_socket: Option<PathBuf>, audit_file: Option<PathBuf>,
            audit_writes: bool, client_memory_bytes: usize, first_level: u16, quota_bytes: u64 }
        TlsConfig { cert: PathBuf, key: PathBuf, ca: PathBuf, required: bool, client_cert: bool, grace: Duration }
    }

    structs! {
        ConfigError { origin: Option<Origin>, message: String }
        Given { setting: &'static Setting, text: String, origin: Origin }
        HistoryConfig { revisions: usize, time: Duration }
        Limits { value_bytes: usize, transaction_bytes: usize, operations: usize, page_bytes: usize, queue: usize,
            connections: usize, requests_per_connection: usize }
        LogConfig { filter: String, filter_origin: Option<Origin>, format: LogFormat }
        RaftSettings { heartbeat: Duration, election: Duration, election_jitter: Duration, disk_stall: Duration,
            lease_reads: bool, append_bytes_max: usize, inflight_messages_max: usize, inflight_bytes_max: usize,
            uncommitted_bytes_max: usize, apply_bytes_max: usize, waiting_reads_max: usize }
        Resolved { server: Option<ServerConfig>, log: LogConfig, missing: Vec<&'static Setting> }
        ServerConfig { node_id: NodeId, data_dir: PathBuf, listen_client: SocketAddr, listen_peer: SocketAddr,
            initial_cluster: BTreeMap<NodeId, NodeInfo>, join: Option<u128>, raft: RaftSettings, limits: Limits,
            history: HistoryConfig, storage: StorageSettings, network_threads: usize }
        StorageSettings { memtable_bytes: usize, block_cache_bytes: usize, log_segment_bytes: u64, flush_log_bytes: u64,
            log_trailing_entries: usize, log_trailing_bytes: u64, log_lag_bytes: u64, snapshot_bytes_a_second: u64,
            flush_idle: Duration, reserve_bytes: u64, reader_threads: usize }
    }

    traits! {
        Clone, Default, Eq, std::fmt::Debug, Send, Sync => OperationsConfig, TlsConfig;
    }
}

mod identity {
    use kv_server::identity::{
        DirectoryState, IDENTITY_VERSION, Identity, IdentityError, IdentityFile, cluster_id,
    };

    use kv_server::{SmallFileError, level::Level, level::UnknownLevel};
    use lsm_store::vfs::Vfs;
    use raft_core::{Membership, NodeId};
    use std::{path::Path, path::PathBuf, sync::Arc};

    calls! {
        Identity::claim(vfs: &dyn Vfs, dir: &Path, cluster_id: u128, node_id: NodeId, seed: u64, newest: Level)
            -> Result<Identity, IdentityError>;
        Identity::store_id(it: &Identity, of: &str) -> u128;
        IdentityFile::new(vfs: Arc<dyn Vfs>, dir: &Path, identity: Identity, newest: Level) -> IdentityFile;
        IdentityFile::get(it: &IdentityFile) -> Identity;
        IdentityFile::newest_level(it: &IdentityFile) -> Level;
        IdentityFile::set_ready(it: &IdentityFile) -> Result<(), SmallFileError>;
        IdentityFile::raise_level(it: &IdentityFile, level: Level) -> Result<(), SmallFileError>;
        cluster_id(membership: &Membership) -> u128;
    }

    constants! {
        IDENTITY_VERSION: u32;
    }

    fields! {
        Identity { cluster_id: u128, node_id: NodeId, storage_id: u128, generation: u64, state: DirectoryState,
            level: Level }
    }

    open_enums! {
        DirectoryState { Formatting, Ready }
        IdentityError { File(a: SmallFileError), Level { dir: PathBuf, source: UnknownLevel }, OtherCluster { dir: PathBuf,
            found: u128, node: NodeId, asked: u128 }, OtherNode { dir: PathBuf, cluster: u128, found: NodeId,
            asked: NodeId }, Missing { dir: PathBuf, held: &'static str }, LogLost { dir: PathBuf } }
    }
}

mod level {
    use kv_server::level::{Level, RELEASE, UnknownLevel, check, needed, told};

    use raft_rpc::{Levels, Request, WireError};

    calls! {
        Level::new(number: u16) -> Option<Level>;
        Level::get(it: Level) -> u16;
        Level::next(it: Level) -> Level;
        Level::release(it: Level) -> &'static str;
        Level::command_version(it: Level) -> u8;
        Level::of_command(version: u8) -> Level;
        Level::protocol_version(it: Level) -> u16;
        check(node: u64, needed: Level, in_force: Level) -> Result<(), WireError>;
        needed(request: &Request) -> Level;
        told(newest: Level, in_force: Level) -> Levels;
    }

    constants! {
        Level::ONE: Level;
        Level::TWO: Level;
        Level::THREE: Level;
        Level::NEWEST: Level;
        RELEASE: &str;
    }

    fields! {
        UnknownLevel { found: u16, newest: Level, release: String }
    }
}

mod limits {
    use kv_server::limits::{
        KEY_BYTES_MAX, Limits, PAGE_ITEMS_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX,
    };

    constants! {
        KEY_BYTES_MAX: usize;
        PAGE_ITEMS_MAX: usize;
        TRANSACTION_BYTES_MAX: usize;
        VALUE_BYTES_MAX: usize;
    }
}

mod raft_log {
    use kv_server::raft_log::{LogReader, LogWriter, RECORD_FORMAT};

    use kv_server::{replica::FetchDone, replica::FetchJob, replica::LogDone, replica::LogJob};
    use lsm_store::Error;

    calls! {
        LogReader::handle(it: &LogReader, job: FetchJob) -> FetchDone;
        LogWriter::handle(it: &mut LogWriter, jobs: Vec<LogJob>) -> LogDone;
        LogWriter::lacks_room(it: &LogWriter) -> bool;
        LogWriter::note_durable(it: &mut LogWriter) -> Result<(), Error>;
        LogWriter::close(it: LogWriter) -> Result<(), Error>;
    }

    constants! {
        RECORD_FORMAT: u8;
    }
}

mod replica {
    use kv_server::replica::{
        Answer, Applied, Applier, ApplyDone, ApplyJob, ApplyWaiter, Consensus, ConsensusInput,
        Executor, FetchDone, FetchError, FetchJob, HistoryConfig, InForce, LogDone, LogJob,
        LogReader, LogWriter, OpenError, Outputs, Parts, PeerPins, PeerProgram, PeerRefused,
        Progress, Proposal, ReadsReady, RecoverError, Recovery, ReplicaConfig, ReplicaFailure,
        ReplicaStatus, SetAside, SnapshotJob, SnapshotNews, SnapshotReceiver, SnapshotSource,
        Space, SpaceWatch, StartReport, StateReader, StorageConfig, open, recover,
    };

    use bytes::Bytes;
    use kv_server::{
        SmallFileError, config::Limits, identity::Identity, identity::IdentityError, level::Level,
        snapshot::MadeSnapshot, snapshot::Received, snapshot::SnapshotAnswer,
        state_machine::ApplyError, state_machine::LeaseNews,
    };
    use lsm_store::{Error, events::EventSink, vfs::Vfs};
    use raft_core::{
        Ballot, Config, Entry, Envelope, FatalError, FetchFor, FetchId, LogIndex, LogPos,
        Membership, MembershipChange, Micros, NodeId, NodeInfo, PeerStatus, PersistSeq, Quarantine,
        RoleChange, RoleKind, SnapshotMeta, StartError, Term, WriteOp,
    };
    use raft_rpc::{
        GetRequest, Levels, RangeRequest, SnapshotAsk, SnapshotPart, SnapshotRefusal, WatchRequest,
    };
    use std::{collections::BTreeMap, path::Path, path::PathBuf, sync::Arc, time::Duration};

    calls! {
        Applier::applied(it: &Applier) -> Applied;
        [W] Applier::handle(it: &mut Applier, job: ApplyJob<W>) -> (ApplyDone, Vec<(W, Answer)>);
        Applier::take_lease_news(it: &mut Applier) -> Vec<LeaseNews>;
        Applier::waits_for_space(it: &Applier) -> bool;
        Applier::close(it: Applier) -> Result<(), ApplyError>;
        [W] Consensus::status(it: &Consensus<W>) -> ReplicaStatus;
        [W] Consensus::peers(it: &Consensus<W>) -> Vec<PeerStatus>;
        [W] Consensus::handle(it: &mut Consensus<W>, now: Micros, input: ConsensusInput<W>);
        [W] Consensus::flush(it: &mut Consensus<W>, now: Micros, out: &mut Outputs<W>);
        [W] Consensus::deadline(it: &Consensus<W>) -> Micros;
        [W] Consensus::leases(it: &Consensus<W>) -> usize;
        [W] Consensus::snapshot_meta(it: &Consensus<W>, index: LogIndex) -> Option<SnapshotMeta>;
        [W] Consensus::check_invariants(it: &Consensus<W>);
        LogJob::seq(it: &LogJob) -> Option<PersistSeq>;
        LogJob::ballot(it: &LogJob) -> Option<Ballot>;
        [W] Outputs::new() -> Outputs<W>;
        [W] Outputs::is_empty(it: &Outputs<W>) -> bool;
        PeerPins::known(it: &PeerPins, node: NodeId) -> Option<u128>;
        PeerPins::check_peer(it: &PeerPins, node: NodeId, storage_id: u128) -> Result<(), PeerRefused>;
        SetAside::remove(it: &SetAside) -> std::io::Result<()>;
        SnapshotReceiver::handle(it: &mut SnapshotReceiver, job: SnapshotJob) -> Received;
        SnapshotReceiver::answer(it: &mut SnapshotReceiver, answer: SnapshotAnswer) -> Received;
        SnapshotSource::applied(it: &SnapshotSource) -> LogIndex;
        SnapshotSource::wait_for_tables(it: &SnapshotSource, index: LogIndex) -> Result<(), SnapshotRefusal>;
        SnapshotSource::has_to_make(it: &SnapshotSource, now: Micros, ask: &SnapshotAsk) -> bool;
        SnapshotSource::make(it: &mut SnapshotSource, now: Micros, meta_of: impl FnOnce(LogIndex) -> Option<SnapshotMeta>)
            -> Result<MadeSnapshot, SnapshotRefusal>;
        SnapshotSource::answer(it: &mut SnapshotSource, now: Micros, ask: SnapshotAsk) -> Result<SnapshotPart,
            SnapshotRefusal>;
        SnapshotSource::deadline(it: &SnapshotSource) -> Option<Micros>;
        SnapshotSource::expire(it: &mut SnapshotSource, now: Micros);
        SpaceWatch::is_full(it: &SpaceWatch) -> bool;
        SpaceWatch::measure(it: &mut SpaceWatch) -> Option<Space>;
        StateReader::applied(it: &StateReader) -> Applied;
        StateReader::get(it: &StateReader, request: &GetRequest) -> Answer;
        StateReader::range(it: &StateReader, request: &RangeRequest) -> Answer;
        StateReader::changes(it: &StateReader, request: &WatchRequest) -> Answer;
        [W] open(vfs: Arc<dyn Vfs>, data_dir: &Path, config: &ReplicaConfig, executor: Executor, seed: u64, now: Micros)
            -> Result<Parts<W>, OpenError>;
        recover(vfs: &Arc<dyn Vfs>, from: &Path, to: &Path, seed: u64) -> Result<Recovery, RecoverError>;
    }

    fields! {
        Applied { index: LogIndex, durable: LogIndex, revision: u64, state_hash: u64, cluster_time_ms: u64, sessions: u64,
            oldest_revision: u64, level: Level }
        [W] ApplyWaiter { index: LogIndex, return_previous: bool, waiter: W }
        FetchDone { id: FetchId, purpose: FetchFor, result: Result<Arc<[Entry]>, FetchError> }
        FetchJob { id: FetchId, purpose: FetchFor, lo: LogIndex, hi: LogIndex, max_bytes: usize }
        InForce { membership: Arc<Membership>, at: LogIndex, is_committed: bool }
        [W] Outputs { send: Vec<Envelope>, log: Vec<LogJob>, apply: Vec<ApplyJob<W>>, fetch: Vec<FetchJob>,
            snapshot: Vec<SnapshotJob>, reads_ready: Vec<ReadsReady<W>>, answers: Vec<(W, Answer)>, events: Vec<RoleChange>,
            membership: Option<InForce>, is_whole: Option<bool>, fatal: Option<ReplicaFailure> }
        [W] Parts { consensus: Consensus<W>, log_writer: LogWriter, applier: Applier, log_reader: LogReader,
            state_reader: StateReader, snapshot_source: SnapshotSource, snapshot_receiver: SnapshotReceiver,
            peer_pins: PeerPins, space: SpaceWatch, set_aside: SetAside, identity: Identity, report: StartReport }
        PeerProgram { release: String, levels: Levels }
        [W] Proposal { command: Bytes, return_previous: bool, waiter: W }
        [W] ReadsReady { index: LogIndex, waiters: Vec<W> }
        Recovery { node_id: NodeId, info: NodeInfo, cluster_id: u128, last: LogPos, uncertain: u64, revision: u64,
            was_whole: bool }
        ReplicaConfig { node_id: NodeId, cluster_id: u128, initial_membership: Membership, raft: Config,
            history: HistoryConfig, limits: Limits, storage: StorageConfig, newest_level: Level, progress: Arc<Progress> }
        ReplicaStatus { node_id: NodeId, cluster_id: u128, role: RoleKind, term: Term, leader: Option<NodeId>,
            last_index: LogIndex, durable_index: LogIndex, commit_index: LogIndex, applied: Applied,
            membership: Arc<Membership>, elections: u64, role_changes: u64, waiting_proposals: usize, waiting_reads: usize,
            failure: Option<String>, quarantine: Option<Quarantine>, is_whole: bool, lease_until: Option<Micros>,
            space: Option<Space>, is_over_quota: bool, damage: Option<String>, is_stalled: bool }
        Space { free: u64, needed: u64, is_full: bool, is_short: bool }
        StartReport { formatted: bool, last: LogPos, durable: LogIndex, replayed: u64, torn_tail: Option<String>,
            mended: Vec<String> }
        StorageConfig { log_segment_bytes: u64, memtable_bytes: usize, block_cache_bytes: usize, replay_chunk_bytes: usize,
            flush_log_bytes: u64, flush_idle: Duration, space_reserve_bytes: u64, scrub_bytes_per_second: u64,
            events: EventSink }
    }

    open_enums! {
        ApplyDone { Applied(a: Applied), Failed { reason: String }, Damaged { reason: String } }
        [W] ApplyJob { Entries { entries: Arc<[Entry]>, waiters: Vec<ApplyWaiter<W>> }, Flush, Adopt { at: LogPos } }
        [W] ConsensusInput { Message(a: Envelope), Propose(a: Vec<Proposal<W>>), Read(a: Vec<W>), Leases(a: Vec<LeaseNews>),
            KeepAlive { leases: Option<Vec<u64>>, waiter: W }, Timer, LogDone(a: LogDone), ApplyDone(a: ApplyDone),
            Fetched(a: FetchDone), Snapshot(a: SnapshotNews), Space(a: Space), Quota(a: Option<Space>), Damaged(a: String),
            PeerUnreachable(a: NodeId), PeerDisconnected(a: NodeId), ChangeMembership { change: MembershipChange,
            waiter: W }, RaiseLevel { to: u16, programs: BTreeMap<NodeId, PeerProgram>, waiter: W },
            TransferLeader { to: Option<NodeId>, waiter: W } }
        FetchError { Unavailable, Storage { reason: String }, Damaged { reason: String } }
        LogDone { Persisted { upto: PersistSeq }, Failed { reason: String } }
        LogJob { Write(a: WriteOp), Compact { upto: LogPos }, Install { seq: PersistSeq, ballot: Option<Ballot>,
            meta: SnapshotMeta }, Quarantine { seq: PersistSeq, quarantine: Option<Quarantine> } }
        OpenError { Directory { operation: &'static str, dir: PathBuf, source: std::io::Error }, InUse { dir: PathBuf },
            Identity(a: IdentityError), Peers(a: SmallFileError), Storage(a: Error), Replay(a: FetchError),
            Apply(a: ApplyError), SnapshotMissing { dir: PathBuf, base: LogPos, applied: LogIndex },
            Consensus(a: StartError), OnlyCopy { damage: Box<OpenError>, store: PathBuf },
            BallotLost { damage: Box<OpenError>, node: NodeId, addresses: String } }
        PeerRefused { OtherStorage { node: NodeId, shown: u128, pinned: u128 }, File(a: SmallFileError) }
        RecoverError { Nothing { dir: PathBuf }, Exists { dir: PathBuf }, Stranger { dir: PathBuf }, Open(a: OpenError),
            Identity(a: IdentityError), Log(a: FetchError), Copy { reason: String }, Directory { operation: &'static str,
            path: PathBuf, source: std::io::Error } }
        ReplicaFailure { Log { reason: String }, Fetch { reason: String }, Damaged { reason: String },
            Apply { reason: String }, Removed { at: LogIndex }, Consensus(a: FatalError) }
        SnapshotJob { Fetch { id: FetchId, from: NodeId, at_least: LogIndex }, Discard { id: FetchId }, Clear }
        SnapshotNews { Progress { id: FetchId, at: LogIndex }, Staged { id: FetchId, meta: SnapshotMeta, bytes: u64 },
            Failed { id: FetchId, reason: String } }
    }
}

mod server {
    use kv_server::server::{Listeners, Server, ServerFailure, StartError, StopHandle, UserPass};

    use bytes::Bytes;
    use kv_server::replica::StateReader;
    use raft_rpc::{GetRequest, WireError, WriteRequest};

    calls! {
        UserPass::new(node: u64, state: &StateReader, user: &str) -> Option<UserPass>;
        UserPass::command(it: &UserPass, request: &WriteRequest) -> Result<Bytes, WireError>;
        UserPass::check_read(it: &UserPass, request: &GetRequest) -> Result<(), WireError>;
        UserPass::check_answer(it: &UserPass, request: &GetRequest) -> Result<(), WireError>;
    }
}

mod snapshot {
    use kv_server::snapshot::{
        MadeSnapshot, Received, SnapshotAnswer, SnapshotQuestion, SnapshotReceiver, SnapshotSource,
    };

    use kv_server::replica::SnapshotNews;
    use raft_core::{FetchId, LogIndex, NodeId};
    use raft_rpc::{SnapshotAsk, SnapshotPart};

    fields! {
        MadeSnapshot { index: LogIndex, tables: usize, bytes: u64 }
        Received { question: Option<SnapshotQuestion>, news: Option<SnapshotNews> }
        SnapshotAnswer { id: FetchId, result: Result<SnapshotPart, String> }
        SnapshotQuestion { id: FetchId, to: NodeId, ask: SnapshotAsk }
    }
}

mod state_machine {
    use kv_server::state_machine::{
        Applier, ApplyError, Author, EVICTED, FIRST_REVISION, IDLE_MAX_MS, LEASES_MAX,
        LONG_TTL_MS_MAX, LeaseNews, NOBODY, OUTSTANDING_MAX, SESSIONS_MAX, SUPERUSER, StateReader,
        TTL_MS_MAX, TTL_MS_MIN, UserId,
    };

    use kv_server::{SmallFileError, level::UnknownLevel, state_machine::command::CommandError};
    use lsm_store::{Error, coding::DecodeError};
    use raft_core::{LogIndex, LogPos};

    constants! {
        EVICTED: usize;
        FIRST_REVISION: u64;
        IDLE_MAX_MS: u64;
        LEASES_MAX: usize;
        LONG_TTL_MS_MAX: u64;
        NOBODY: UserId;
        OUTSTANDING_MAX: u64;
        SESSIONS_MAX: usize;
        SUPERUSER: UserId;
        TTL_MS_MAX: u64;
        TTL_MS_MIN: u64;
    }

    fields! {
        Author { user: UserId, epoch: u64 }
    }

    open_enums! {
        ApplyError { Engine(a: Error), Command { index: LogIndex, source: CommandError }, Level(a: UnknownLevel),
            Mark(a: SmallFileError), Row { what: &'static str, source: DecodeError }, SessionsBehind { position: u64,
            rows: u64 }, SnapshotMissing { at: LogPos, dir: String } }
        LeaseNews { Granted { lease: u64, ttl_ms: u64 }, Ended { lease: u64 }, All(a: Vec<(u64, u64)>), Bounds(a: Vec<(u64,
            u64)>) }
    }
}

mod testing {
    use kv_server::testing::{TestCluster, TestResult, run, run_at_level, run_on};

    use kv_server::StartError;

    async_calls! {
        TestCluster::start_at_level(size: u64, first_level: u16) -> Result<TestCluster, StartError>;
    }

    calls! {
        run_at_level(nodes: u64, first_level: u16, test: impl AsyncFnOnce(&mut TestCluster) -> TestResult);
    }
}

mod cli_exit {
    use kv_server::cli::exit::{Code, DONE, FAILED, REFUSED, USAGE};

    constants! {
        DONE: Code;
        FAILED: Code;
        REFUSED: Code;
        USAGE: Code;
    }

    tuples! {
        Code(u8);
    }
}

mod cli_probe {
    use kv_server::cli::probe::{Probe, wait_until};

    use raft_rpc::{Connector, NodeStatus};
    use std::{sync::Arc, time::Duration};

    async_calls! {
        Probe::status(it: &mut Probe) -> Result<NodeStatus, String>;
    }

    calls! {
        Probe::new(address: impl Into<String>) -> Probe;
        Probe::over(it: Probe, connector: Arc<dyn Connector>) -> Probe;
        Probe::address(it: &Probe) -> &str;
        [T] wait_until(limit: Duration, condition: impl AsyncFnMut() -> Result<T, String>) -> impl Future<Output = Result<T,
            String>>;
    }
}

mod cli_scenario {
    use kv_server::cli::scenario::{Event, Limits, Nodes, Outcome, Step, play};

    use raft_core::NodeId;
    use std::{collections::BTreeMap, time::Duration};

    calls! {
        [This: Nodes] Nodes::endpoints(it: &This) -> BTreeMap<NodeId, String>;
        [This: Nodes] Nodes::start(it: &mut This, node: NodeId) -> Result<(), String>;
        [This: Nodes] Nodes::kill(it: &mut This, node: NodeId) -> impl Future<Output = Result<(), String>>;
        [This: Nodes] Nodes::freeze(it: &mut This, node: NodeId) -> impl Future<Output = Result<(), String>>;
        [This: Nodes] Nodes::thaw(it: &mut This, node: NodeId) -> impl Future<Output = Result<(), String>>;
        Outcome::held(it: &Outcome) -> bool;
        Outcome::line(it: &Outcome, step: Step) -> String;
        Step::name(it: Step) -> &'static str;
        [N: Nodes] play(nodes: &mut N, limits: Limits, report: impl FnMut(Step, &Outcome)) -> impl Future<Output = bool>;
    }

    constants! {
        Limits::DEMO: Limits;
        Step::ALL: [Step; 11];
    }

    fields! {
        Event { took: Duration, sentence: String }
        Limits { elect: Duration, step: Duration }
    }

    open_enums! {
        Outcome { Held(a: Event), Failed(a: String), NotReached(a: Step) }
        Step { Elect, Put1, Put2, Get3, Kill, ReElect, FirstWrite, ReadAll, Freeze, StepDown, Rejoin }
    }
}

mod config_cluster {
    use kv_server::config::cluster::{parse, parse_node_id, show};
}

mod config_file {
    use kv_server::config::file::{FileSettings, parse};

    use kv_server::{config::ConfigError, config::Given};

    structs! {
        FileSettings { given: Vec<Given>, errors: Vec<ConfigError> }
    }
}

mod config_setting {
    use kv_server::config::setting::{SETTINGS, Setting, by_name, nearest, sections};

    calls! {
        Setting::is_live(it: &Setting) -> bool;
    }

    fields! {
        Setting { name: &'static str, flag: &'static str, variable: &'static str, value_name: &'static str,
            help: &'static str }
    }
}

mod config_units {
    use kv_server::config::units::{parse_duration, parse_size, show_duration, show_size};
}

mod config_variables {
    use kv_server::config::variables::{UnknownVariable, Variables, read};

    use kv_server::{config::ConfigError, config::Given};
    use std::ffi::OsString;

    calls! {
        UnknownVariable::as_error(it: &UnknownVariable) -> Option<ConfigError>;
        read(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Variables;
    }

    fields! {
        UnknownVariable { name: String, nearest: Option<&'static str> }
        Variables { given: Vec<Given>, errors: Vec<ConfigError>, unknown: Vec<UnknownVariable> }
    }

    traits! {
        Clone, Eq, std::fmt::Debug, Send, Sync => UnknownVariable;
        Default, std::fmt::Debug, Send, Sync => Variables;
    }
}

mod replica_io {
    use kv_server::replica::io::{ConsensusInput, Outputs, Proposal, ReadsReady, ReplicaFailure};
}

mod state_machine_command {
    use kv_server::state_machine::command::{
        COMMAND_VERSION, Command, CommandError, Operation, REVISION_RAISED_MAX, STAMP_BYTES,
        StateCheck, check_state, compact, decode, decode_stamped, encode, end_leases,
        extend_leases, raise_level, returns_previous, sign, stamp_of, tick, validate,
    };

    use bytes::Bytes;
    use kv_server::{level::Level, state_machine::Author};
    use raft_rpc::{
        AccessChange, Condition, Import, KeyRange, OrderedTransaction, SessionTag, Transaction,
        Update, WriteRequest,
    };

    calls! {
        check_state(check: StateCheck) -> Bytes;
        compact(revision: u64) -> Bytes;
        decode(bytes: Bytes) -> Result<Command, CommandError>;
        decode_stamped(body: Bytes) -> Result<(u64, Command), CommandError>;
        encode(request: &WriteRequest) -> Bytes;
        end_leases(leases: &[u64]) -> Bytes;
        extend_leases(leases: &[u64]) -> Bytes;
        raise_level(level: Level) -> Bytes;
        returns_previous(request: &WriteRequest) -> bool;
        sign(command: &[u8], author: Author) -> Bytes;
        stamp_of(body: &[u8]) -> Option<u64>;
        tick() -> Bytes;
        validate(bytes: Bytes) -> Result<Level, CommandError>;
    }

    constants! {
        COMMAND_VERSION: u8;
        REVISION_RAISED_MAX: u64;
        STAMP_BYTES: usize;
    }

    fields! {
        Command { author: Option<Author>, tag: Option<SessionTag>, operation: Operation }
        StateCheck { node: u64, index: u64, hash: u64 }
    }

    open_enums! {
        CommandError { UnknownVersion { found: u8, supported: u8 }, Malformed { field: &'static str } }
        Operation { RegisterSession, Put { key: Bytes, value: Bytes, condition: Condition }, Delete { key: Bytes,
            condition: Condition }, DeleteRange { range: KeyRange }, Tick, Transaction(a: Transaction),
            GrantLease { ttl_ms: u64 }, RevokeLease { lease: u64 }, EndLeases { leases: Vec<u64> },
            ExtendLeases { leases: Vec<u64> }, Compact { revision: u64 }, RaiseRevision { revision: u64 },
            RaiseLevel { level: u16, release: String }, Update(a: Update), Access(a: AccessChange), Check(a: StateCheck),
            Ordered(a: OrderedTransaction), GrantLeaseAs { lease: u64, ttl_ms: u64 }, Import(a: Import) }
    }
}
