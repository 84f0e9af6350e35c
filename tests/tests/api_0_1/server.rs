//! The public items of `kv_server` in release 0.1.0: the embeddable server and its configuration.

use std::{
    collections::BTreeMap,
    error::Error,
    fmt::{Debug, Display},
    io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use kv_client::Client;
use kv_server::{
    config::{setting::Setting, *},
    replica::{HistoryConfig, OpenError, ReplicaFailure, StartReport},
    testing::*,
    *,
};
use lsm_store::vfs::Vfs;
use raft_core::{MembershipError, NodeId, NodeInfo};
use raft_rpc::Connector;

calls! {
    ServerFailure::is_mended_by_restart(it: &ServerFailure) -> bool;
    Listeners::bind(config: &ServerConfig) -> Result<Listeners, StartError>;
    Node::builder(id: u64, data_dir: impl Into<PathBuf>) -> Result<NodeBuilder, BuildError>;
    Node::id(it: &Node) -> u64;
    Node::client(it: &Node) -> Client;
    Node::client_addr(it: &Node) -> SocketAddr;
    NodeBuilder::member(it: NodeBuilder, id: u64, peer_addr: &str, client_addr: &str) -> Result<NodeBuilder,
        BuildError>;
    NodeBuilder::configure(it: NodeBuilder, change: impl FnOnce(&mut ServerConfig)) -> NodeBuilder;
    Server::start(config: &ServerConfig) -> Result<Server, StartError>;
    Server::start_on(config: &ServerConfig, listeners: Listeners, connector: Arc<dyn Connector>,
        vfs: Arc<dyn Vfs>) -> Result<Server, StartError>;
    Server::in_process(it: &Server) -> Arc<dyn Connector>;
    Server::client_addr(it: &Server) -> SocketAddr;
    Server::peer_addr(it: &Server) -> SocketAddr;
    Server::report(it: &Server) -> &StartReport;
    Server::stop_handle(it: &Server) -> StopHandle;
    Server::wait(it: Server) -> Result<(), ServerFailure>;
    Server::stop(it: Server) -> Result<(), ServerFailure>;
    StopHandle::kill(it: &StopHandle);
    StopHandle::stop(it: &StopHandle);
}

async_calls! {
    Node::stopped(it: &Node) -> Result<(), ServerFailure>;
    Node::shutdown(it: Node) -> Result<(), ServerFailure>;
    Node::kill(it: Node);
    NodeBuilder::start(it: NodeBuilder) -> Result<Node, StartError>;
    NodeBuilder::start_with(it: NodeBuilder, listeners: Option<Listeners>, connector: Arc<dyn Connector>)
        -> Result<Node, StartError>;
}

structs! {
    Listeners { client: TcpListener, peer: TcpListener }
}

enums! {
    BuildError { Id, Address { address: String } }
    ServerFailure { Replica(a: ReplicaFailure), Killed, Thread { name: &'static str } }
    StartError { Listen { what: &'static str, address: SocketAddr, source: io::Error, hint: &'static str },
        NotAMember { node: NodeId }, Membership(a: MembershipError), Open(a: OpenError),
        Threads { source: io::Error } }
}

traits! {
    Send, Sync, Clone, PartialEq, Eq, Debug, Error, Display => BuildError;
    Send, Sync, Clone, PartialEq, Eq, Debug, Error, Display, From<ReplicaFailure> => ServerFailure;
    Send, Sync, Debug, Error, Display, From<MembershipError>, From<OpenError> => StartError;
    Send, Sync, Debug => Listeners, Node, Server;
    Send, Sync, Clone, Debug => NodeBuilder, StopHandle;
}

mod testing {
    use super::*;

    calls! {
        run(test: impl AsyncFnOnce(Client) -> TestResult);
        run_on(nodes: u64, test: impl AsyncFnOnce(&mut TestCluster) -> TestResult);
        TestCluster::client(it: &TestCluster) -> Client;
        TestCluster::endpoints(it: &TestCluster) -> Vec<String>;
        TestCluster::node(it: &TestCluster, id: u64) -> Option<&Node>;
        TestCluster::partition(it: &TestCluster, nodes: &[u64]);
        TestCluster::heal(it: &TestCluster);
    }

    async_calls! {
        TestCluster::start(size: u64) -> Result<TestCluster, StartError>;
        TestCluster::kill(it: &mut TestCluster, id: u64);
        TestCluster::stop(it: &mut TestCluster, id: u64) -> Result<(), ServerFailure>;
        TestCluster::restart(it: &mut TestCluster, id: u64) -> Result<(), StartError>;
    }

    traits! {
        Send, Sync, Debug => TestCluster;
    }
}

mod config {
    use super::*;

    constants! {
        DEFAULT_LOG_FILTER: &str;
    }

    calls! {
        from_variables(variables: impl IntoIterator<Item = (String, String)>) -> (Vec<Given>, Vec<ConfigError>,
            Vec<String>);
        resolve(given: Vec<Given>, missing: Missing) -> Result<Resolved, Vec<ConfigError>>;
        ServerConfig::new(node_id: NodeId, data_dir: PathBuf, listen_client: SocketAddr,
            listen_peer: SocketAddr, initial_cluster: BTreeMap<NodeId, NodeInfo>) -> ServerConfig;
        ServerConfig::joining(node_id: NodeId, data_dir: PathBuf, listen_client: SocketAddr,
            listen_peer: SocketAddr, cluster_id: u128) -> ServerConfig;
    }

    structs! {
        ConfigError { origin: Option<Origin>, message: String }
        Given { setting: &'static Setting, text: String, origin: Origin }
        Limits { value_bytes: usize, transaction_bytes: usize, operations: usize, page_bytes: usize,
            queue: usize, connections: usize, requests_per_connection: usize }
        LogConfig { filter: String, filter_origin: Option<Origin>, format: LogFormat }
        RaftSettings { heartbeat: Duration, election: Duration, election_jitter: Duration, disk_stall: Duration,
            lease_reads: bool, append_bytes_max: usize, inflight_messages_max: usize, inflight_bytes_max: usize,
            uncommitted_bytes_max: usize, apply_bytes_max: usize, waiting_reads_max: usize }
        Resolved { server: Option<ServerConfig>, log: LogConfig, missing: Vec<&'static Setting> }
        ServerConfig { node_id: NodeId, data_dir: PathBuf, listen_client: SocketAddr, listen_peer: SocketAddr,
            initial_cluster: BTreeMap<NodeId, NodeInfo>, join: Option<u128>, raft: RaftSettings, limits: Limits,
            history: HistoryConfig, storage: StorageSettings, network_threads: usize }
        StorageSettings { memtable_bytes: usize, block_cache_bytes: usize, log_segment_bytes: u64,
            flush_log_bytes: u64, log_trailing_entries: usize, log_trailing_bytes: u64, log_lag_bytes: u64,
            snapshot_bytes_a_second: u64, flush_idle: Duration, reserve_bytes: u64, reader_threads: usize }
    }

    enums! {
        LogFormat { Text, Json }
        Missing { Allowed, Refused }
        Origin { Flag(a: &'static str), Variable(a: String), File { path: PathBuf, line: usize } }
    }

    traits! {
        Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Display => LogFormat;
        Send, Sync, Clone, Copy, PartialEq, Eq, Debug => Missing;
        Send, Sync, Clone, PartialEq, Eq, Debug, Display => Origin;
        Send, Sync, Clone, PartialEq, Eq, Debug, Display, Error => ConfigError;
        Send, Sync, Clone, Debug => Given, Resolved;
        Send, Sync, Clone, PartialEq, Eq, Debug, Default => Limits, RaftSettings, StorageSettings;
        Send, Sync, Clone, PartialEq, Eq, Debug => LogConfig, ServerConfig;
    }

    mod cluster {
        use kv_server::config::cluster::*;

        use super::*;

        calls! {
            parse(text: &str) -> Result<BTreeMap<NodeId, NodeInfo>, String>;
            parse_node_id(text: &str) -> Result<NodeId, String>;
            show(nodes: &BTreeMap<NodeId, NodeInfo>) -> String;
        }
    }

    mod file {
        use kv_server::config::file::*;

        use super::*;

        calls! {
            parse(path: &Path, text: &str) -> FileSettings;
        }

        structs! {
            FileSettings { given: Vec<Given>, errors: Vec<ConfigError> }
        }

        traits! {
            Send, Sync, Debug, Default => FileSettings;
        }
    }

    mod setting {
        use kv_server::config::setting::*;

        use super::*;

        constants! {
            SETTINGS: &[Setting];
        }

        calls! {
            by_name(name: &str) -> Option<&'static Setting>;
            ['k] nearest(unknown: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str>;
            sections() -> impl Iterator<Item = &'static str>;
            Setting::section(it: &Setting) -> &'static str;
            Setting::key(it: &Setting) -> &'static str;
            Setting::default(it: &Setting) -> Option<String>;
            Setting::is_switch(it: &Setting) -> bool;
        }

        fields! {
            Setting { name: &'static str, flag: &'static str, variable: &'static str, value_name: &'static str,
                help: &'static str }
        }

        traits! {
            Send, Sync, Debug => Setting;
        }
    }

    mod units {
        use kv_server::config::units::*;

        use super::*;

        calls! {
            parse_duration(text: &str) -> Result<Duration, String>;
            parse_size(text: &str) -> Result<u64, String>;
            show_duration(duration: Duration) -> String;
            show_size(bytes: u64) -> String;
        }
    }
}
