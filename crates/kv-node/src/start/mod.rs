//! [`Node`]: opens a replica, assembles the layers around it, and starts their threads and tasks.

mod threads;

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc};

use kv_config::{
    memory_limit,
    operations::LiveOperations,
    server::{FrameLimits, ServerConfig},
    sizing::Sizing,
};
use kv_net::Connector;
use kv_replica::{
    Halted, OpenError, Parts, Progress, StartReport,
    takeover::{self, Record},
};
use kv_runtime::{entropy, spawn_on};
use kv_state::level::{Level, RELEASE};
use kv_telemetry::{Telemetry, audit::Audit, jobs::FailingJobs};
use kv_types::AdminRequest;
use kv_types::ImportStage;
use lsm_store::{Executor, vfs::Vfs};
use raft_core::MembershipError;
use raft_rpc::{ClusterId, Hello, Purpose, StorageId};
use tokio::{runtime::Handle, time::Instant};

use self::threads::Threads;
use crate::{
    auth::Auth,
    base::{
        claimed_dir::ClaimedDir,
        client_gate::ClientGate,
        clock::Clock,
        events::{EventKind, EventLog},
        holds::HistoryHolds,
        lifecycle::Lifecycle,
        local::LocalNode,
        memory::MemoryBudget,
    },
    clients::Clients,
    cluster::{
        ClusterHandle,
        tls::{NodeTls, PeerConnector, listener::Listener},
    },
    control::Control,
    discovery::{
        DiscoveryEnv, EtcdOrigin, Search,
        token_guard::{self, TokenGuard},
    },
    dispatch::{dispatcher::Dispatcher, preflight::Preflight},
    driver::{
        capacity::{Capacity, report_disk},
        repair::RepairService,
        replica_config::replica_config,
        snapshots::{RateLimiter, SnapshotServer},
        storage_events,
    },
    handle::{
        ConsensusHandle,
        pending::{Batch, Waiter},
        work::Work,
    },
    monitor::{
        Monitor, addresses::AddressMonitor, baseline::request_baseline,
        detour::lead_from_within_reach, divergence::StateChecker, holders::revoke_holds,
        limits::count_prefixes, priority::lead_if_preferred, publish::publish,
        relocation::Relocator, removal::check_removal, sampler::Sampler, speed::compare_on_request,
    },
    parts::NodeParts,
    peer::PeerPort,
    read::{gate::ReadGate, queues::ReadQueues, watchers::Watchers},
    takeover::{Isolated, Takeovers},
};

const LOG_TARGET: &str = "kv_server::server";

/// The resources that the process provides to a node.
#[derive(Clone, Debug)]
pub struct Environment {
    /// The runtime for the node's tasks.
    pub runtime: Handle,
    /// The file system of the data directory.
    pub vfs: Arc<dyn Vfs>,
    /// The transport to other nodes, below TLS.
    pub connector: Arc<dyn Connector>,
    /// The node's certificate, if it has one.
    pub tls: Option<Arc<NodeTls>>,
    /// The settings that can be reloaded.
    pub settings: LiveOperations,
    /// The settings that should be the same on all nodes, as text.
    pub comparable: Vec<(String, String)>,
    /// Receives the progress of opening the data directory.
    pub progress: Arc<Progress>,
    /// The address of the client port.
    pub client_addr: SocketAddr,
    /// The address of the peer port.
    pub peer_addr: SocketAddr,
    /// All TCP listeners for clients and peers.
    pub listeners: Vec<Listener>,
    /// The highest feature level that the node supports.
    pub newest_level: Level,
}

impl Environment {
    fn dialling_tls(&self) -> Option<Arc<NodeTls>> {
        self.tls.clone().or_else(|| NodeTls::without_files(&self.settings))
    }

    /// Returns the resources for querying the nodes in `node.peers`.
    #[must_use]
    pub fn discovery_env(&self) -> DiscoveryEnv {
        DiscoveryEnv {
            vfs: Arc::clone(&self.vfs),
            connector: Arc::clone(&self.connector),
            tls: self.dialling_tls(),
            progress: Arc::clone(&self.progress),
            peer_port: self.peer_addr.port(),
        }
    }
}

/// The reason why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The list of members is invalid.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The audit log cannot be opened.
    #[error(transparent)]
    Audit(io::Error),
    /// A thread cannot be spawned.
    #[error(transparent)]
    Threads(io::Error),
}

/// A running node without its listeners. Dropping it stops its threads, and waits for them.
#[derive(Debug)]
pub struct Node {
    /// The reports on the node's state.
    pub monitor: Arc<Monitor>,
    /// The services for other nodes.
    pub peers: Arc<PeerPort>,
    /// The node's part in takeovers.
    pub takeovers: Arc<Takeovers>,
    /// The state of the data directory at startup.
    pub report: StartReport,
    /// Whether the node knew no members at startup, and waits for a leader to contact it.
    pub is_joining: bool,
    rate_limiter: Arc<RateLimiter>,
    threads: Threads,
}

impl Node {
    /// Opens the data directory and starts the node. Blocks while the log is replayed.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub fn start(config: &ServerConfig, env: &Environment) -> Result<Self, NodeError> {
        let dir = Arc::new(ClaimedDir::new(Arc::clone(&env.vfs), &config.data_dir));
        let env = &Environment { vfs: Arc::clone(&dir) as _, ..env.clone() };
        let (clock, settings) = (Clock::start(), env.settings.load_full());
        let audit = Audit::new(config.node_id.get());
        let jobs = Arc::default();
        let (events, damage_reports) = storage_events::listen(config.node_id, Arc::clone(&jobs));
        let mut replica_config = replica_config(config)?;
        (replica_config.storage.events, replica_config.progress) =
            (events, Arc::clone(&env.progress));
        replica_config.newest_level = env.newest_level;
        let options = kv_replica::OpenOptions {
            executor: if kv_runtime::is_simulated() { Executor::Inline } else { Executor::Threads },
            compaction_threads: Sizing::detect().compaction_threads(),
            seed: entropy(),
            now: clock.now(),
            audit: Audit::scope_of(settings.audit_file.as_deref(), settings.audit_writes),
        };
        Halted::check(&*env.vfs, &config.data_dir).map_err(|source| OpenError::Directory {
            operation: "use",
            dir: config.data_dir.clone(),
            source,
        })?;
        if settings.etcd_import.is_none() {
            kv_replica::refuse_unfinished_import(&*env.vfs, &config.data_dir)?;
        }
        let takeovers = takeover::resume(
            &env.vfs,
            &config.data_dir,
            &replica_config,
            entropy(),
            kv_runtime::unix_time(),
        )?;
        let (mut replica, repairer) = kv_replica::open_repairable(
            Arc::clone(&env.vfs),
            &config.data_dir,
            &replica_config,
            options,
        )?;
        dir.claim();
        // The audit file may be inside the data directory, which exists only now.
        audit
            .write_to(settings.audit_file.as_deref(), settings.audit_writes)
            .map_err(NodeError::Audit)?;
        audit.record_applied(replica.applier.take_audit(), replica.report.last.index.0);

        let local = local_node(config, env, &replica, clock, jobs, takeovers);
        local.events.add_start(RELEASE);
        replica
            .report
            .mended
            .iter()
            .for_each(|it| local.events.add_incident(EventKind::Repair, it));
        local.events.save(&local.jobs);
        let parts = assemble(config, env, local, audit, &replica);
        let monitor =
            Arc::new(Monitor::new(&parts, env.listeners.clone(), replica.consensus.status()));
        let threads = Threads { parts: Arc::clone(&parts), is_joined: false };
        let repairs = RepairService(repairer.source());
        let connector = secure(env, &parts);
        let is_joining = replica.consensus.status().membership.nodes().is_empty();
        let (report, pins, frames) =
            (replica.report.clone(), replica.peer_pins.clone(), FrameLimits::of(config));
        threads.start_readers(config).map_err(NodeError::Threads)?;
        let inbox = threads
            .start_replica(replica, (repairer, damage_reports), config, &env.runtime, &connector)
            .map_err(NodeError::Threads)?;
        kv_runtime::invariant!(
            is_joining
                || parts.local.lifecycle.failure().is_some()
                || !parts.cluster.current().membership().nodes().is_empty(),
            "the node would serve before it knows its members"
        );

        let rate_limiter = Arc::new(RateLimiter::new(config.storage.snapshot_bytes_a_second));
        let metrics = Arc::clone(&parts.telemetry.metrics);
        let snapshots = SnapshotServer {
            node: config.node_id,
            metrics,
            inbox,
            rate_limiter: Arc::clone(&rate_limiter),
        };
        let takeovers = Arc::new(Takeovers::new(&parts, connector));
        drop(spawn_on(&env.runtime, Arc::clone(&takeovers).follow_notices()));
        let peers = Arc::new(PeerPort::new(
            &parts,
            Arc::clone(&monitor),
            Arc::clone(&takeovers),
            pins,
            snapshots,
            repairs,
            frames,
        ));
        spawn_tasks(config, env, &parts, &monitor);
        Ok(Self { monitor, peers, takeovers, report, is_joining, rate_limiter, threads })
    }

    /// Returns the components that the request pipeline is built from.
    #[must_use]
    pub const fn parts(&self) -> &Arc<NodeParts> {
        &self.threads.parts
    }

    /// Returns the lifecycle, through which the node is asked to stop and reports failures.
    #[must_use]
    pub fn lifecycle(&self) -> &Arc<Lifecycle> {
        &self.threads.parts.local.lifecycle
    }

    /// Returns the telemetry, in which listeners record their connections.
    #[must_use]
    pub fn telemetry(&self) -> &Arc<Telemetry> {
        &self.threads.parts.telemetry
    }

    /// Returns a handle for the process around the node.
    #[must_use]
    pub fn control(&self) -> Control {
        let NodeParts { local, consensus, telemetry, auth, .. } = &*self.threads.parts;
        Control {
            local: Arc::clone(local),
            consensus: Arc::clone(consensus),
            telemetry: Arc::clone(telemetry),
            auth: Arc::clone(auth),
            rate_limiter: Arc::clone(&self.rate_limiter),
            listeners: self.monitor.listeners.clone(),
            published: self.threads.parts.cluster.published.subscribe(),
        }
    }

    /// Transfers leadership if that takes no longer than an election would, and tells connections to finish their requests.
    pub async fn wind_down(&self) {
        let NodeParts { local, consensus, watchers, .. } = &*self.threads.parts;
        if local.lifecycle.outcome().is_ok() && consensus.is_leader() {
            let deadline = Instant::now() + local.election_timeout;
            let (batch, request) = (
                Batch::new(local.node(), 1),
                AdminRequest::TransferLeader { from: None, to: None },
            );
            // Bypasses the queue limit, which client requests may have exhausted.
            consensus.queue.push(Work::Administer { request, slot: batch.slot(0), deadline });
            match batch.wait_until(deadline).await.pop().flatten() {
                Some(Ok(_)) => tracing::info!(target: LOG_TARGET, "leadership transferred"),
                Some(Err(error)) => {
                    tracing::info!(target: LOG_TARGET, %error, "leadership transfer failed")
                }
                None => {
                    tracing::info!(target: LOG_TARGET, "leadership transfer timed out")
                }
            }
        }
        local.lifecycle.stop();
        local.lifecycle.wind_down();
        watchers.wake_all();
        if local.lifecycle.outcome().is_err() {
            self.disconnect_peers();
        }
    }

    /// Closes the connections that Raft's messages arrive on. Requests in flight need them, so this comes after the clients.
    pub fn disconnect_peers(&self) {
        self.lifecycle().drained.send_replace(true);
    }

    /// Stops the threads and waits for them. Requests that still wait for consensus fail with an unknown outcome.
    pub fn join(&mut self) {
        self.threads.join();
    }
}

fn local_node(
    config: &ServerConfig,
    env: &Environment,
    replica: &Parts<Waiter>,
    clock: Clock,
    jobs: Arc<FailingJobs>,
    takeovers: Record,
) -> LocalNode {
    let identity = &replica.identity;
    let (cluster, storage) = (ClusterId(identity.cluster_id), StorageId(identity.storage_id));
    let hello =
        Hello::of_node(config.node_id, cluster, identity.generation, storage, Purpose::Raft);
    let members = env.settings.load().members.clone();
    let is_founder = !replica.consensus.status().membership.nodes().is_empty();
    let import = env.settings.load().etcd_import.as_ref().map(|it| it.stage);
    let is_new = replica.report.formatted || import.is_some_and(|it| it != ImportStage::Done);
    let has_list = config.join.is_some() && members.peers.is_empty();
    let superseded_at = takeovers.successor().map(|_| kv_types::takeover::HistoryEnd {
        incarnation: replica.state_reader.backups().incarnation_id(),
        revision: replica.state_reader.applied().revision,
    });
    let mut local = LocalNode {
        id: config.node_id,
        listed: if has_list { config.initial_cluster.clone() } else { BTreeMap::new() },
        destination: None,
        peer_addr: env.peer_addr,
        hello: Hello { start: Some(entropy()), ..hello },
        limits: config.limits.clone(),
        members: members.with_ports(env.client_addr.port(), env.peer_addr.port()),
        etcd_origin: EtcdOrigin::read(&*env.vfs, &config.data_dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "this node does not know etcd's member ids: copy the file from another one");
            EtcdOrigin::default()
        }),
        settings: Arc::clone(&env.settings),
        connections_max: config.limits.connections,
        comparable: env.comparable.clone(),
        heartbeat: config.raft.heartbeat,
        election_timeout: config.raft.election,
        disk_stall: config.raft.disk_stall,
        newest_level: env.newest_level,
        may_bootstrap: is_new && is_founder,
        log_end: replica.report.last.index,
        vfs: Arc::clone(&env.vfs),
        data_dir: config.data_dir.clone(),
        events: EventLog::open(Arc::clone(&env.vfs), &config.data_dir),
        jobs,
        token_witnesses: None.into(),
        client_gate: ClientGate::new(&env.settings.load(), superseded_at),
        takeovers,
        clock,
        lifecycle: Lifecycle::new(),
    };
    let registered = kv_replica::peer_addresses(&replica.consensus.status().membership, local.id);
    local.destination = local.configured_address().filter(|address| {
        !local.members.is_auto() && !registered.is_empty() && !registered.contains(address)
    });
    token_guard::examine(&local, &registered, replica.report.formatted);
    local
}

/// Builds the layers from the bottom up. Returns them, and the queue of the reader threads.
fn assemble(
    config: &ServerConfig,
    env: &Environment,
    local: LocalNode,
    audit: Audit,
    replica: &Parts<Waiter>,
) -> Arc<NodeParts> {
    let (local, state, status) =
        (Arc::new(local), &replica.state_reader, replica.consensus.status());
    state.set_disk_reserve(config.storage.reserve_bytes);
    let (node, applied) = (local.node(), state.applied());
    let memory =
        Arc::new(MemoryBudget::new(node, env.settings.load().client_memory_bytes, memory_limit()));
    let telemetry =
        Arc::new(Telemetry::new(local.id, Arc::clone(&local.settings), audit, applied.index));
    let auth = Arc::new(Auth::new(
        node,
        state.access().clone(),
        Arc::clone(&env.settings),
        Arc::clone(&memory),
    ));
    let consensus = Arc::new(ConsensusHandle::new(
        local.clock,
        local.limits.queue,
        applied.level,
        status.is_whole,
    ));
    // Only an elected leader appends entries.
    consensus.record_leader_term(replica.report.last.term);
    let cluster = Arc::new(ClusterHandle::new(
        Arc::clone(&local),
        Arc::clone(&consensus),
        Arc::clone(&telemetry),
        Arc::clone(&env.connector),
    ));
    let queues = ReadQueues::new(node, config.storage.reader_threads);
    let gate =
        ReadGate::new(node, config.raft.waiting_reads_max, applied, Some(state.clone()), queues);
    let gate = Arc::new(gate);
    let dispatcher = Dispatcher {
        local: Arc::clone(&local),
        consensus: Arc::clone(&consensus),
        cluster: Arc::clone(&cluster),
        auth: Arc::clone(&auth),
        gate: Arc::clone(&gate),
        preflight: Arc::new(Preflight::new(
            Arc::clone(&local),
            Arc::clone(&consensus),
            state.clone(),
        )),
    };
    let holds = Arc::new(HistoryHolds::new(state.clone()));
    let parts = NodeParts {
        clients: Arc::new(Clients::new(local.clock)),
        local,
        consensus,
        cluster,
        telemetry,
        auth,
        gate,
        watchers: Arc::new(Watchers::new(state.clone(), Arc::clone(&holds))),
        holds,
        capacity: Arc::new(Capacity::new(state.clone(), Arc::clone(&env.settings))),
        memory,
        dispatcher: Arc::new(dispatcher),
        state: state.clone(),
        tls: env.tls.clone(),
    };
    Arc::new(parts)
}

/// Adds TLS to the connector, where the node's certificate or a peer's URL calls for it.
fn secure(env: &Environment, parts: &NodeParts) -> Arc<dyn Connector> {
    if parts.local.client_gate.is_superseded() {
        return Arc::new(Isolated);
    }
    let connector = Arc::new(PeerConnector {
        tls: env.dialling_tls(),
        cluster: Arc::downgrade(&parts.cluster),
        connector: Arc::clone(&parts.cluster.locator) as _,
        access: Some(parts.auth.live.clone()),
        secured: Arc::default(),
    });
    match token_guard::may_be_clone(&parts.local) {
        true => Arc::new(TokenGuard { connector, local: Arc::clone(&parts.local) }),
        false => connector,
    }
}

fn spawn_tasks(
    config: &ServerConfig,
    env: &Environment,
    parts: &NodeParts,
    monitor: &Arc<Monitor>,
) {
    let Environment { runtime, client_addr, peer_addr, .. } = env;
    let checker = StateChecker {
        local: Arc::clone(&parts.local),
        consensus: Arc::clone(&parts.consensus),
        cluster: Arc::clone(&parts.cluster),
        telemetry: Arc::clone(&parts.telemetry),
        dispatcher: Arc::clone(&parts.dispatcher),
    };
    let addresses = AddressMonitor {
        monitor: Arc::clone(monitor),
        client_addr: *client_addr,
        peer_addr: *peer_addr,
    };
    let sampler = Sampler { monitor: Arc::clone(monitor), reserve: config.storage.reserve_bytes };
    drop(spawn_on(runtime, Arc::clone(&parts.watchers).run()));
    drop(spawn_on(runtime, Arc::clone(&parts.dispatcher).release_writes()));
    drop(spawn_on(runtime, count_prefixes(Arc::clone(monitor))));
    drop(spawn_on(runtime, revoke_holds(Arc::clone(monitor))));
    drop(spawn_on(runtime, checker.run()));
    drop(spawn_on(runtime, publish(Arc::clone(monitor), client_addr.port())));
    drop(spawn_on(runtime, request_baseline(Arc::clone(monitor))));
    drop(spawn_on(runtime, addresses.run()));
    drop(spawn_on(runtime, Relocator::new(Arc::clone(monitor)).run()));
    drop(spawn_on(runtime, lead_from_within_reach(Arc::clone(monitor))));
    drop(spawn_on(runtime, lead_if_preferred(Arc::clone(monitor))));
    drop(spawn_on(runtime, compare_on_request(Arc::clone(monitor))));
    drop(spawn_on(runtime, sampler.run()));
    drop(spawn_on(
        runtime,
        report_disk(Arc::clone(&parts.capacity), Arc::clone(&parts.dispatcher)),
    ));
    let NodeParts { local, cluster, .. } = parts;
    if !local.members.peers.is_empty() {
        let search = Search::of_member(local.members.clone(), &local.data_dir, env.discovery_env());
        drop(spawn_on(runtime, check_removal(Arc::clone(local), Arc::clone(cluster), search)));
    }
    if let Some(tls) = env.tls.clone() {
        let lifecycle = Arc::clone(&parts.local.lifecycle);
        drop(spawn_on(runtime, tls.watch_files(Arc::clone(&parts.cluster), lifecycle)));
    }
}
