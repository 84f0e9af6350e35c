//! Starts a node and connects its front ends to the listeners.
//!
//! The sockets are bound before anything else is touched, so that a port conflict is reported at once. If a later step fails,
//! dropping the [`Server`] stops what has been started.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use futures::future::maybe_done;
use kv_config::server::FrameLimits;
use kv_net::{InProcessConnector, Port};
use kv_node::{
    cluster::tls::{
        NodeTls,
        listener::{Exposure, Listener},
    },
    discovery::EtcdSource,
    start::{Environment, Node, NodeError},
};
use kv_replica::{
    Progress,
    fd_budget::{HTTP_MAX, Shares},
};
use kv_runtime::Runtime;
use kv_service::Service;
use kv_state::level::Level;
use kv_telemetry::advice::AWAITS_AUTH;
use lsm_store::vfs::{RealVfs, create_dir_durable};
use tokio::{
    sync::{Semaphore, SetOnce},
    time::{sleep, timeout},
};

use crate::{
    config::{LiveOperations, OperationsConfig, ServerConfig},
    server::{
        Host, Server, StartError,
        http::HttpService,
        listen::{
            accept::Acceptor,
            accept_http::HTTP_IDLE_MIN,
            held::HELD_STREAMS_MAX,
            lobby::Lobby,
            seeking::{check_founding, resolve_ids},
            socket::Socket,
            sockets::Sockets,
        },
        net::{connection_limit::ConnectionLimit, http_connection::HttpOptions},
    },
};
use kv_types::units::{show_duration, show_size};

const READY_POLL: Duration = Duration::from_millis(20);
/// The longest delay of the warning about open listeners.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);

/// Starts a node on bound sockets.
///
/// `supervised` is set for the node of a program that can report a waiting start, and cancel it. Only such a founder with
/// an id first looks for an existing cluster: other callers start their nodes one by one, and expect each to return.
pub(crate) fn start(
    config: &ServerConfig,
    operations: &OperationsConfig,
    sockets: Sockets,
    Host { connector, vfs, is_next_release }: Host,
    supervised: Option<Arc<Progress>>,
    etcd: Option<Arc<dyn EtcdSource>>,
) -> Result<Server, StartError> {
    let (is_supervised, progress) = (supervised.is_some(), supervised.unwrap_or_default());
    let has_ids = operations.members.peers.is_empty();
    if has_ids && config.join.is_none() && !config.initial_cluster.contains_key(&config.node_id) {
        return Err(StartError::NotAMember { node: config.node_id });
    }
    let listeners = sockets.listeners();
    for &Listener { scheme, address, .. } in listeners.iter().filter(|it| it.port == Port::Peer) {
        operations.check_peer_listener(address, scheme).map_err(|open| StartError::Listen {
            what: "peers",
            address,
            source: io::Error::other(open),
            hint: "",
        })?;
    }
    let client_addr = Socket::first_address(&sockets.client);
    let peer_addr = Socket::first_address(&sockets.peer);

    let live: LiveOperations = Arc::new(ArcSwap::from_pointee(operations.clone()));
    let tls = operations.tls.clone();
    let tls = tls
        .map(|files| NodeTls::new(files, Arc::clone(&live), has_ids.then_some(config.node_id)))
        .transpose();
    let (what, address) = ("TLS connections", config.listen_client);
    let tls = tls.map_err(|source| StartError::Listen { what, address, source, hint: "" })?;
    let runtime = Runtime::new("kv-net", config.network_threads.max(1))
        .map_err(|source| StartError::Threads { source })?;
    let lobby = Arc::new(lobby(config, operations, tls.clone(), Arc::clone(&progress)));
    let env = Environment {
        runtime: runtime.handle().clone(),
        vfs,
        connector,
        tls: tls.clone(),
        settings: live,
        comparable: comparable(config),
        progress,
        client_addr,
        peer_addr,
        listeners,
        newest_level: if is_next_release { Level::NEWEST.next() } else { Level::NEWEST },
    };
    let mut acceptors = lobby.accept_clients(sockets.client, sockets.probes, runtime.handle())?;
    let resolved = resolve_ids(config, &env, &runtime, &sockets.peer, etcd).and_then(|config| {
        if is_supervised {
            check_founding(&config, &env, &runtime, &sockets.peer)?;
        }
        Ok(config)
    });
    let config = &match resolved {
        Ok(config) => config,
        Err(error) => {
            runtime.block_on(acceptors.shutdown());
            // Dropping the runtime would wait for name lookups, which can hang.
            runtime.shut_down(Duration::ZERO);
            return Err(error);
        }
    };
    let node = Node::start(config, &env).map_err(|error| match error {
        NodeError::Membership(error) => error.into(),
        NodeError::Open(error) => error.into(),
        NodeError::Audit(source) => cannot_serve(config, source),
        NodeError::Threads(source) => StartError::Threads { source },
    })?;
    let service = Service::start(&node, &env.runtime, config.network_threads.max(1));
    // This cannot fail, since nothing else sets it.
    drop(lobby.node.set(acceptor(config, &node, &service, tls)));

    let mut server = Server {
        service,
        node,
        runtime: Some(runtime),
        acceptors,
        peer_acceptor: None,
        in_process: InProcessConnector::default(),
        client_addr,
        peer_addr,
    };
    server.accept(sockets.peer, &lobby)?;
    if let Some(socket) = &operations.admin_socket {
        server.accept_admin(&lobby, &config.data_dir.join(socket));
    }
    server.log_start(config);
    server.log_when_ready(operations.policies().satisfies_etcd_scripts);
    Ok(server)
}

/// Reports that a resource needed to serve clients is unavailable.
fn cannot_serve(config: &ServerConfig, source: io::Error) -> StartError {
    StartError::Listen { what: "clients", address: config.listen_client, source, hint: "" }
}

/// Returns the names and formatted values of the settings that should match on all nodes.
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

fn lobby(
    config: &ServerConfig,
    operations: &OperationsConfig,
    tls: Option<Arc<NodeTls>>,
    progress: Arc<Progress>,
) -> Lobby {
    let shares = Shares::now();
    if shares.clients < config.limits.connections {
        tracing::warn!(
            connections = shares.clients,
            wanted = config.limits.connections,
            "the open file limit is too low for `limits.connections`: raise it (`ulimit -n`, LimitNOFILE)"
        );
    }
    Lobby {
        node: SetOnce::new(),
        progress,
        tls,
        http: operations.http.then(|| HttpOptions::for_clients(operations)),
        client_connections_max: config.limits.connections.min(shares.clients),
        peer_connections_max: shares.peers,
        handshakes_max: shares.strangers,
        held_streams: Semaphore::new(HELD_STREAMS_MAX),
    }
}

fn acceptor(
    config: &ServerConfig,
    node: &Node,
    service: &Arc<Service>,
    tls: Option<Arc<NodeTls>>,
) -> Acceptor {
    Acceptor {
        service: Arc::clone(service),
        peers: Arc::clone(&node.peers),
        telemetry: Arc::clone(node.telemetry()),
        http: Arc::new(HttpService::new(node, Arc::clone(service))),
        http_limit: ConnectionLimit::new(HTTP_MAX, HTTP_IDLE_MIN),
        tls,
        client_frame_bytes: FrameLimits::of(config).client,
        requests_per_connection: config.limits.requests_per_connection,
    }
}

impl Server {
    /// Warns about the listeners that are open to anyone, or closed to everyone. If `announces`, then logs the line that supervisors and test harnesses
    /// wait for after starting etcd.
    fn log_when_ready(&self, announces: bool) {
        let (service, monitor) = (Arc::clone(self.service()), Arc::clone(&self.node.monitor));
        if !announces && monitor.exposed_listeners().is_empty() && !monitor.protection().awaits_auth
        {
            return;
        }
        self.spawn(async move {
            let ready = async {
                // Without a leader the check would fail, and its result is cached.
                drop(service.view().roles().wait_for(|role| role.leader.is_some()).await);
                service.view().published().await;
                while service.health().is_ready().await.is_err() {
                    sleep(READY_POLL).await;
                }
            };
            let mut ready = pin!(maybe_done(ready));
            // A node that has not caught up may not know that the cluster requires logins or TLS.
            let _is_ready = timeout(CATCH_UP_WAIT, ready.as_mut()).await.is_ok();
            warn_about(&monitor.exposed_listeners());
            if monitor.protection().awaits_auth {
                tracing::warn!(target: "kv_server::cli::run", "{AWAITS_AUTH}");
            }
            if announces {
                ready.await;
                tracing::info!("ready to serve client requests");
            }
        });
    }

    fn log_start(&self, config: &ServerConfig) {
        let (view, report) = (self.service.view(), &self.node.report);
        let node = view.id();
        for repaired in &report.mended {
            tracing::error!(node = node.get(), "{repaired}");
        }
        tracing::info!(
            node = node.get(),
            cluster = view.cluster_id().map(tracing::field::display),
            clients = %self.client_addr,
            peers = %self.peer_addr,
            formatted = report.formatted,
            last_index = report.last.index.0,
            last_term = report.last.term.0,
            durable_index = report.durable.0,
            replayed = report.replayed,
            torn_tail = report.torn_tail,
            memtable_bytes = config.storage.memtable_bytes,
            block_cache_bytes = config.storage.block_cache_bytes,
            network_threads = config.network_threads,
            reader_threads = config.storage.reader_threads,
            "started"
        );
        if self.node.is_joining && view.settings().members.peers.is_empty() {
            tracing::info!(
                node = node.get(),
                "waiting for the leader to connect, which it does after `kvctl members add` has added this node"
            );
        }
    }
}

/// Logs a warning for each way in which strangers can get in, with the listeners concerned.
fn warn_about(exposed: &[(Listener, Exposure)]) {
    let mut listeners: BTreeMap<Exposure, Vec<String>> = BTreeMap::new();
    for (Listener { port, address, .. }, exposure) in exposed {
        let of = if *port == Port::Client { "clients" } else { "peers" };
        listeners.entry(*exposure).or_default().push(format!("{address} ({of})"));
    }
    for (exposure, listening) in listeners {
        let (cause, ports) = match exposure {
            Exposure::Plaintext => {
                ("connections are neither encrypted nor authenticated", "these ports")
            }
            Exposure::OptionalTls => {
                ("connections without TLS are accepted until `tls.required` is set", "these ports")
            }
            Exposure::AnyClient => {
                ("clients need no certificate until `tls.client-cert` is set", "the client port")
            }
            Exposure::AnyPeer => ("peers need no certificate", "the peer port"),
        };
        tracing::warn!(
            target: "kv_server::cli::run",
            listening = listening.join(", "),
            "{cause}: anyone who can reach {ports} can read and write all data"
        );
    }
}

/// Creates the data directory if necessary, and denies other users access to it.
///
/// The group keeps its access to a directory that is in use, or that an operator has prepared for it alone. A new one that is open
/// to everyone only has the mode of a plain `mkdir`.
pub(crate) fn keep_private(dir: &Path) -> io::Result<()> {
    const OTHERS: u32 = 0o007;
    const GROUP: u32 = 0o070;
    create_dir_durable(&RealVfs, dir)?;
    let mode = fs::metadata(dir)?.permissions().mode();
    if mode & OTHERS > 0 {
        let is_used = dir.join(kv_state::identity::IDENTITY_FILE).exists();
        let denied = if is_used { OTHERS } else { OTHERS | GROUP };
        fs::set_permissions(dir, Permissions::from_mode(mode & !denied))?;
    }
    Ok(())
}

/// Returns whether `error` only shows that `dir` is the root of a volume that belongs to another user. The kubelet mounts volumes
/// that way, and the operator cannot change it.
pub(super) fn is_foreign_volume(dir: &Path, error: &io::Error) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).ok();
    error.kind() == io::ErrorKind::PermissionDenied && device(dir) != device(&dir.join(".."))
}
