//! The start of a node.
//!
//! 1. The sockets are bound before anything else is touched, so a port in use is found at once.
//! 2. The replica opens its directory, which replays what the log holds and the tables do not.
//! 3. The threads start, consensus last: it hands work to all others.
//! 4. Connections are accepted. Until then they wait in the sockets' backlog.
//!
//! If a step fails, dropping the [`Server`] ends what the steps before it started.

use std::{
    fs::{self, Permissions},
    hash::{BuildHasher as _, Hasher as _},
    io,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
};

use arc_swap::ArcSwap;
use crossbeam_channel::Receiver;
use kv_replica::{
    self, OpenError, Parts, PeerPins, Progress, ReplicaConfig, StateReader,
    fd_budget::{HTTP_MAX, Shares},
    snapshot::{SnapshotReceiver, SnapshotSource},
};
use kv_state::limits::{KEY_BYTES_MAX, TRANSACTION_BYTES_MAX};
use lsm_store::{
    Executor,
    vfs::{RealVfs, Vfs, create_dir_durable},
};
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_rpc::{
    ClusterId, Connector, Hello, InProcessConnector, Port, Purpose, RequestMemory, StorageId,
    client_frame_limit, peer_frame_limit,
};
use tokio::{
    runtime::{self, Runtime},
    sync::{mpsc, watch},
};

use crate::{
    config::{
        LiveOperations, OperationsConfig, ServerConfig,
        units::{show_duration, show_size},
    },
    node::{
        auth::Logins,
        base::{
            consensus_queue::ConsensusQueue,
            inbox::{Inbox, Load},
            lifecycle::Lifecycle,
        },
        cluster::{
            link_owner::Owner,
            peers::{Cluster, PeerKeeper},
            tls::{NodeTls, PeerConnector},
        },
        dispatch::{bootstrap::Founding, dispatcher::Router, preflight::Preflight},
        driver::{
            capacity::{Capacity, Reclaimer, report_disk},
            consensus::{ConsensusDriver, Downstream},
            replica_config::replica_config,
            snapshots::{
                Pace, QUESTIONS_MAX, SnapshotDoor, SnapshotFetcher, SnapshotThread, SnapshotWork,
            },
            storage_events,
            storage_ids::StorageNotes,
            storage_threads::{run_apply, run_fetch, run_log},
        },
        handle::{
            pending::{ReadJob, Waiter},
            shared::{Clock, Contact, NO_LEADER, RefusedLog, Shared},
        },
        monitor::{
            addresses::{AddressMonitor, Addresses},
            divergence::StateChecker,
            exposition::Exposition,
            health::Health,
            sampler::Vitals,
            status::StatusSource,
        },
        peer::incarnations::PeerProcesses,
        read::{
            gate::{PATIENT_QUEUE, ReadGate, Reader},
            watchers::Watchers,
        },
        service::token_key::maintain_token_key,
        telemetry::{
            audit::Audit, divergence::StateChecks, metrics::MeteredConnector,
            slow_requests::SlowRequests,
        },
    },
    server::{
        Server, etcd,
        http::{HttpService, console::Page},
        listen::{
            accept::Acceptor,
            accept_http::HTTP_IDLE_MIN,
            sockets::{Listeners, bind, prepare},
            starting::Opening,
        },
        net::connection_limit::Places,
    },
};

/// Bytes of clients' requests that wait for consensus.
const CLIENT_BYTES_MAX: usize = 64 << 20;
/// Batches and bytes of peers that wait for consensus: all windows of a few peers together.
const PEER_LOAD_MAX: Load = Load { items: 65_536, bytes: 64 << 20 };
/// Bytes of a write besides its key and values, rounded up.
const REQUEST_OVERHEAD_BYTES: usize = 256;

/// Why a node does not start. Each is one line that says what to do; the program's exit code is 1.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A listener cannot be opened.
    #[error("cannot listen for {what} on {address}: {source}{hint}")]
    Listen {
        /// `clients` or `peers`.
        what: &'static str,
        /// Where.
        address: SocketAddr,
        /// What the system said.
        source: io::Error,
        /// What to do.
        hint: &'static str,
    },
    /// The node is not in the list of members.
    #[error(
        "node {node} is not in the list of members: add it to --cluster, the same on every node"
    )]
    NotAMember {
        /// Which.
        node: NodeId,
    },
    /// The list of members makes no cluster.
    #[error(transparent)]
    Membership(#[from] raft_core::MembershipError),
    /// The data directory does not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The system gives no threads.
    #[error("cannot start threads: {source}")]
    Threads {
        /// What the system said.
        source: io::Error,
    },
}

/// Starts a node on sockets that listen already.
pub(crate) fn start(
    config: &ServerConfig,
    listeners: Listeners,
    connector: Arc<dyn Connector>,
    vfs: Arc<dyn Vfs>,
    operations: &OperationsConfig,
    progress: Arc<Progress>,
) -> Result<Server, StartError> {
    if config.join.is_none() && !config.initial_cluster.contains_key(&config.node_id) {
        return Err(StartError::NotAMember { node: config.node_id });
    }
    let (client_listener, client_addr) =
        prepare(listeners.client, "clients", config.listen_client)?;
    let (peer_listener, peer_addr) = prepare(listeners.peer, "peers", config.listen_peer)?;
    let probes = operations.http_listen.map(|address| {
        let (listener, _address) = prepare(bind("HTTP", address)?, "HTTP", address)?;
        Ok::<_, StartError>((listener, address))
    });
    let probes = probes.transpose()?;

    let live: LiveOperations = Arc::new(ArcSwap::from_pointee(operations.clone()));
    let tls = operations.tls.clone();
    let tls = tls.map(|files| NodeTls::new(files, Arc::clone(&live), config.node_id)).transpose();
    let tls = tls.map_err(|source| cannot_serve(config, source))?;
    let clock = Clock::start();
    let (events, engine_events) = storage_events::listen(config.node_id);
    let mut replica_config = replica_config(config)?;
    replica_config.storage.events = events;
    replica_config.progress = Arc::clone(&progress);
    let runtime = network_runtime(config)?;
    let for_clients = operations.http.then_some((&client_listener, tls.clone()));
    let for_probes = probes.as_ref().map(|(listener, _address)| (listener, None));
    let opening = for_clients.into_iter().chain(for_probes);
    let opening = opening
        .map(|(listener, tls)| Opening::begin(&runtime, listener, tls, Arc::clone(&progress)))
        .collect::<io::Result<Vec<Opening>>>();
    let opening = opening.map_err(|source| cannot_serve(config, source))?;
    let (executor, seed, now) = (Executor::Threads, entropy(), clock.now());
    let replica =
        kv_replica::open(Arc::clone(&vfs), &config.data_dir, &replica_config, executor, seed, now)?;

    let (shared, read_jobs) = shared_state(config, live, replica_config, &replica, clock)?;
    let connector: Arc<dyn Connector> = match &tls {
        Some(tls) => {
            drop(runtime.spawn(Arc::clone(tls).follow_files(Arc::clone(&shared.lifecycle))));
            Arc::new(PeerConnector {
                tls: Arc::clone(tls),
                connector,
                access: shared.access.clone(),
                secured: Arc::default(),
            })
        }
        None => connector,
    };
    let dialler = Arc::clone(&connector);
    let connector: Arc<dyn Connector> = Arc::new(MeteredConnector {
        connector,
        traffic: Arc::clone(&shared.metrics.connections.peer_traffic),
    });
    let (runtime_handle, frames) = (runtime.handle().clone(), FrameLimits::of(config));
    let vitals_runtime = runtime_handle.clone();
    // From here on, dropping it ends what was started.
    let mut server = Server {
        lifecycle: Arc::clone(&shared.lifecycle),
        shared: Arc::clone(&shared),
        runtime: Some(runtime),
        acceptors: Vec::new(),
        in_process: InProcessConnector::default(),
        client_addr,
        peer_addr,
        report: replica.report.clone(),
        hand_over_patience: config.raft.election,
        pace: Arc::new(Pace::new(config.storage.snapshot_bytes_a_second)),
    };
    engine_events.forward_to(&shared, replica.report.mended.is_empty());
    drop(runtime_handle.spawn(Arc::clone(&shared.watchers).run()));
    let (cluster_id, peer_pins) = (replica.identity.cluster_id, replica.peer_pins.clone());
    let first_status = replica.consensus.status();
    let is_unknown_to_cluster = first_status.membership.nodes().is_empty();
    let network = Network { connector, runtime: runtime_handle, frames };
    let state = replica.state_reader.clone();
    let snapshots = start_threads(config, &shared, network, replica, &read_jobs)?;

    let status =
        StatusSource::new(Arc::clone(&shared), first_status, Arc::clone(&vfs), &config.data_dir);
    let status = Arc::new(status);
    let router = Arc::new(Router::new(Arc::clone(&shared)));
    let exposition = Arc::new(Exposition::new(
        Arc::clone(&shared),
        Arc::clone(&status),
        state.clone(),
        config.data_dir.clone(),
        tls.clone(),
    ));
    let client_memory = RequestMemory::new(operations.client_memory_bytes);
    let http = (operations.http || probes.is_some()).then(|| {
        let health = Health::new(Arc::clone(&shared), Arc::clone(&router), Arc::clone(&status));
        let parts = (Arc::clone(&shared), Arc::clone(&router), Arc::clone(&status));
        let page = Page::new(parts, dialler);
        let (shared, exposition) = (Arc::clone(&shared), Arc::clone(&exposition));
        let parts = (Arc::clone(&shared), Arc::clone(&status));
        let gateway = || etcd::gateway(parts, state.clone(), config.raft.election);
        let etcd = operations.etcd.then(gateway).flatten();
        Arc::new(HttpService { shared, health, exposition, page, etcd })
    });
    let checker = StateChecker {
        shared: Arc::clone(&shared),
        router: Arc::clone(&router),
        vfs: Arc::clone(&vfs),
        data_dir: config.data_dir.clone(),
    };
    drop(vitals_runtime.spawn(checker.run()));
    let monitor = AddressMonitor { shared: Arc::clone(&shared), client_addr, peer_addr };
    drop(vitals_runtime.spawn(monitor.run()));
    let vitals = Vitals {
        shared: Arc::clone(&shared),
        status: Arc::clone(&status),
        vfs,
        data_dir: config.data_dir.clone(),
        reserve: config.storage.reserve_bytes,
        tls: tls.clone(),
        ports: [client_addr, peer_addr],
    };
    drop(vitals_runtime.spawn(vitals.run()));
    drop(vitals_runtime.spawn(report_disk(Arc::clone(&shared), Arc::clone(&router))));
    drop(vitals_runtime.spawn(maintain_token_key(Arc::clone(&router))));
    let snapshots = SnapshotDoor {
        node: shared.node(),
        metrics: Arc::clone(&shared.metrics),
        inbox: snapshots,
        pace: Arc::clone(&server.pace),
    };
    let on_client_port = http.clone().filter(|_| operations.http);
    let doors = (router, status, exposition, on_client_port, tls);
    let acceptor = acceptor(config, &shared, (frames, client_memory), peer_pins, snapshots, doors);
    drop(opening);
    let acceptor = Arc::new(acceptor);
    server.accept_tcp(&acceptor, client_listener, Port::Client, config.listen_client)?;
    server.accept_tcp(&acceptor, peer_listener, Port::Peer, config.listen_peer)?;
    server.accept_in_process(&acceptor);
    if let Some(((listener, address), http)) = probes.zip(http) {
        server.accept_probes(http, listener, address)?;
    }
    if let Some(socket) = &operations.admin_socket {
        server.accept_admin(&acceptor, &config.data_dir.join(socket));
    }
    server.log_start(ClusterId(cluster_id));
    if is_unknown_to_cluster {
        tracing::info!(
            node = shared.node(),
            "waiting for the leader to connect, which it does after `kvctl members add` has added this node"
        );
    }
    Ok(server)
}

/// Something that the client port needs cannot be had: `source` says what.
fn cannot_serve(config: &ServerConfig, source: io::Error) -> StartError {
    StartError::Listen { what: "clients", address: config.listen_client, source, hint: "" }
}

/// How other nodes are reached.
struct Network {
    connector: Arc<dyn Connector>,
    /// Runs the tasks of the connections.
    runtime: runtime::Handle,
    frames: FrameLimits,
}

/// The largest frames that are sent and taken, in bytes.
#[derive(Clone, Copy)]
struct FrameLimits {
    client: usize,
    peer: usize,
}

impl FrameLimits {
    /// Enough for the largest request that the limits permit.
    fn of(config: &ServerConfig) -> Self {
        let largest_request = (2 * config.limits.value_bytes + KEY_BYTES_MAX)
            .max(TRANSACTION_BYTES_MAX)
            + REQUEST_OVERHEAD_BYTES;
        Self {
            client: client_frame_limit(largest_request),
            peer: peer_frame_limit(largest_request.max(config.raft.append_bytes_max)),
        }
    }
}

/// What all threads and tasks of the node see, and the reads that the gate lets through.
fn shared_state(
    config: &ServerConfig,
    operations: LiveOperations,
    replica_config: ReplicaConfig,
    replica: &Parts<Waiter>,
    clock: Clock,
) -> Result<(Arc<Shared>, Receiver<ReadJob>), StartError> {
    let access = replica.state_reader.access().clone();
    let access_epoch = watch::Sender::new(access.epoch());
    let audit = Audit::new(config.node_id.get());
    let now = operations.load_full();
    audit
        .write_to(now.audit_file.as_deref(), now.audit_writes)
        .map_err(|source| cannot_serve(config, source))?;
    let ReplicaConfig { limits, newest_level, .. } = replica_config;
    let (gate, read_jobs) = ReadGate::new(
        config.node_id.get(),
        config.raft.waiting_reads_max,
        replica.state_reader.applied(),
        Some(replica.state_reader.clone()),
    );
    let identity = &replica.identity;
    let hello = Hello::of_node(
        config.node_id,
        ClusterId(identity.cluster_id),
        identity.generation,
        StorageId(identity.storage_id),
        Purpose::Raft,
    );
    let client_limit = Load { items: config.limits.queue, bytes: CLIENT_BYTES_MAX };
    let (leadership, _receiver) = watch::channel(NO_LEADER);
    let shared = Shared {
        id: config.node_id,
        hello: Hello { start: Some(entropy()), ..hello },
        cluster: watch::Sender::new(Arc::new(Cluster::unknown())),
        may_found: replica.report.formatted && config.join.is_none(),
        log_end: replica.report.last.index,
        limits,
        newest_level,
        inbox: Arc::new(ConsensusQueue::new(client_limit, PEER_LOAD_MAX)),
        gate,
        capacity: Capacity::new(replica.state_reader.clone(), Arc::clone(&operations)),
        level: watch::Sender::new(replica.state_reader.applied().level),
        logins: Logins::new(config.node_id.get(), access.clone(), access_epoch.subscribe()),
        access_epoch,
        access,
        audit,
        preflight: Preflight::new(replica.state_reader.clone()),
        watchers: Watchers::new(replica.state_reader.clone()),
        leadership,
        leads_since: AtomicU64::new(0),
        contact: Contact::default(),
        clock,
        lifecycle: Lifecycle::new(),
        forwarded: AtomicU64::new(0),
        dropped_batches: AtomicU64::new(0),
        is_whole: AtomicBool::new(replica.consensus.status().is_whole),
        metrics: Arc::default(),
        figures: ArcSwap::default(),
        alarms: Mutex::default(),
        slow_requests: SlowRequests::new(Arc::clone(&operations)),
        last_turn: AtomicU64::new(0),
        refused: RefusedLog::default(),
        plain_text: Arc::default(),
        state_checks: Mutex::new(StateChecks::new(
            config.node_id,
            replica.state_reader.applied().index,
        )),
        addresses: Addresses::default(),
        advice: ArcSwap::default(),
        comparable: comparable(config),
        operations,
    };
    Ok((Arc::new(shared), read_jobs))
}

/// Settings that should be the same on all nodes, as text.
fn comparable(config: &ServerConfig) -> Vec<(String, String)> {
    [
        ("raft.heartbeat", show_duration(config.raft.heartbeat)),
        ("raft.election", show_duration(config.raft.election)),
        ("limits.value", show_size(config.limits.value_bytes as u64)),
        ("limits.transaction", show_size(config.limits.transaction_bytes as u64)),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into()
}

fn network_runtime(config: &ServerConfig) -> Result<Runtime, StartError> {
    runtime::Builder::new_multi_thread()
        .worker_threads(config.network_threads.max(1))
        .thread_name("kv-net")
        .enable_all()
        .build()
        .map_err(|source| StartError::Threads { source })
}

/// Gives every machine of the replica its thread. Returns the inbox of the one for snapshots, which other nodes ask.
fn start_threads(
    config: &ServerConfig,
    shared: &Arc<Shared>,
    network: Network,
    replica: Parts<Waiter>,
    read_jobs: &Receiver<ReadJob>,
) -> Result<Arc<Inbox<SnapshotWork>>, StartError> {
    let Parts { consensus, log_writer, applier, log_reader, state_reader, .. } = replica;
    let Parts { snapshot_source, snapshot_receiver, peer_pins, space, set_aside, .. } = replica;
    // If a thread does not start, dropping this ends those before it.
    let downstream = Downstream::new(set_aside);
    let Downstream { log, apply, fetch, .. } = &downstream;
    let (log, apply, fetch) = (Arc::clone(log), Arc::clone(apply), Arc::clone(fetch));
    spawn(shared, "kv-log", move |shared| run_log(shared, &log, log_writer, space))?;
    spawn(shared, "kv-apply", move |shared| run_apply(shared, &apply, applier))?;
    spawn(shared, "kv-fetch", move |shared| run_fetch(shared, &fetch, &log_reader))?;
    let apply = Arc::clone(&downstream.apply);
    spawn(shared, "kv-reclaim", move |shared| Reclaimer::run(shared, &apply))?;
    start_snapshots(shared, &network, &downstream, snapshot_source, snapshot_receiver)?;
    start_readers(config, shared, network.frames, &state_reader, read_jobs)?;

    let own_storage = (config.node_id, replica.identity.storage_id);
    let storage_notes = StorageNotes::new(peer_pins.clone(), own_storage);
    let owner = Arc::new(Owner { shared: Arc::clone(shared), pins: peer_pins });
    let Network { connector, runtime, frames } = network;
    let peers = PeerKeeper::new(Arc::clone(shared), connector, owner, runtime, frames.peer);
    let snapshots = Arc::clone(&downstream.snapshots);
    let founding = Founding::new(shared.may_found, shared.first_level());
    let consensus = ConsensusDriver::new(
        Arc::clone(shared),
        consensus,
        downstream,
        peers,
        storage_notes,
        founding,
    );
    spawn(shared, "kv-consensus", move |shared| shared.inbox.run(consensus))?;
    Ok(snapshots)
}

/// Starts the thread that makes and receives snapshots, and the task that asks other nodes for theirs.
fn start_snapshots(
    shared: &Arc<Shared>,
    network: &Network,
    downstream: &Downstream,
    source: SnapshotSource,
    receiver: SnapshotReceiver,
) -> Result<(), StartError> {
    let (questions, asked) = mpsc::channel(QUESTIONS_MAX);
    let fetcher = SnapshotFetcher {
        shared: Arc::clone(shared),
        connector: Arc::clone(&network.connector),
        max_frame_bytes: network.frames.peer,
        questions: asked,
        inbox: Arc::clone(&downstream.snapshots),
    };
    drop(network.runtime.spawn(fetcher.run()));
    let thread = SnapshotThread {
        shared: Arc::clone(shared),
        inbox: Arc::clone(&downstream.snapshots),
        apply: Arc::clone(&downstream.apply),
        questions,
        source,
        receiver,
        fetching: None,
    };
    spawn(shared, "kv-snapshot", move |_shared| thread.run())
}

/// Starts the pool that serves reads, and the thread for those that take long.
fn start_readers(
    config: &ServerConfig,
    shared: &Arc<Shared>,
    frames: FrameLimits,
    state: &StateReader,
    jobs: &Receiver<ReadJob>,
) -> Result<(), StartError> {
    let (patient, patient_jobs) = crossbeam_channel::bounded(PATIENT_QUEUE);
    let reader =
        |patient| Reader { state: state.clone(), answer_bytes_max: frames.client / 2, patient };
    for _ in 0..config.storage.reader_threads.max(1) {
        let (reader, jobs) = (reader(Some(patient.clone())), jobs.clone());
        spawn(shared, "kv-read", move |shared| reader.run(shared, &jobs))?;
    }
    let reader = reader(None);
    spawn(shared, "kv-read-long", move |shared| reader.run(shared, &patient_jobs))
}

fn spawn(
    shared: &Arc<Shared>,
    name: &'static str,
    body: impl FnOnce(&Shared) + Send + 'static,
) -> Result<(), StartError> {
    let for_thread = Arc::clone(shared);
    let spawned = shared.lifecycle.spawn(name, move || body(&for_thread));
    spawned.map_err(|source| StartError::Threads { source })
}

/// What connections are led to.
type Doors = (
    Arc<Router>,
    Arc<StatusSource>,
    Arc<Exposition>,
    Option<Arc<HttpService>>,
    Option<Arc<NodeTls>>,
);

/// What serves the connections of clients and peers.
fn acceptor(
    config: &ServerConfig,
    shared: &Arc<Shared>,
    (frames, client_memory): (FrameLimits, RequestMemory),
    pins: PeerPins,
    snapshots: SnapshotDoor,
    (router, status, exposition, http, tls): Doors,
) -> Acceptor {
    let shares = Shares::now();
    if shares.clients < config.limits.connections {
        tracing::warn!(
            connections = shares.clients,
            wanted = config.limits.connections,
            "the process may open too few files for `limits.connections`: raise its limit (`ulimit -n`, LimitNOFILE)"
        );
    }
    Acceptor {
        shared: Arc::clone(shared),
        router,
        status,
        exposition,
        http,
        http_places: Places::new(HTTP_MAX, HTTP_IDLE_MIN),
        tls,
        pins,
        snapshots,
        client_frame_bytes: frames.client,
        client_memory,
        peer_frame_bytes: frames.peer,
        client_connections_max: config.limits.connections.min(shares.clients),
        peer_connections_max: shares.peers,
        strangers_max: shares.strangers,
        requests_per_connection: config.limits.requests_per_connection,
        processes: PeerProcesses::default(),
    }
}

impl Server {
    fn log_start(&self, cluster_id: ClusterId) {
        let (node, report) = (self.shared.node(), &self.report);
        for mended in &report.mended {
            tracing::error!(node, "{mended}");
        }
        tracing::info!(
            node,
            cluster = %cluster_id,
            clients = %self.client_addr,
            peers = %self.peer_addr,
            formatted = report.formatted,
            last_index = report.last.index.0,
            last_term = report.last.term.0,
            durable_index = report.durable.0,
            replayed = report.replayed,
            torn_tail = report.torn_tail,
            "started"
        );
    }
}

/// Denies other users of the machine access to a data directory, which is created if it is missing. The rights of its group
/// stay as they are, so that backups can be made without root.
pub(crate) fn keep_private(dir: &Path) -> io::Result<()> {
    const OTHERS: u32 = 0o007;
    create_dir_durable(&RealVfs, dir)?;
    let mode = fs::metadata(dir)?.permissions().mode();
    if mode & OTHERS > 0 {
        fs::set_permissions(dir, Permissions::from_mode(mode & !OTHERS))?;
    }
    Ok(())
}

/// An unpredictable number: the standard library seeds its hash maps from the operating system.
pub(crate) fn entropy() -> u64 {
    std::hash::RandomState::new().build_hasher().finish()
}
