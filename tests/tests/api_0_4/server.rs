//! The public items that release 0.4.0 added to `kv_server`.

mod config {
    use kv_server::config::{
        AfterRemoval, ClusterState, ListenAddress, ListenConfig, ListenSocket, MembersConfig,
        PeerVerify, Scheme,
    };

    use kv_server::config::{OperationsConfig, TlsConfig};
    use raft_rpc::Port;
    use raft_rpc::tls::Protocols;
    use std::collections::BTreeMap;
    use std::net::SocketAddr;
    use std::path::PathBuf;
    use std::time::Duration;

    calls! {
        ListenAddress::parse_list(text: &str) -> Result<Vec<ListenAddress>, String>;
        ListenAddress::show_list(list: &[ListenAddress]) -> String;
        ListenAddress::stand_in(it: &ListenAddress) -> Option<SocketAddr>;
        MembersConfig::is_auto(it: &MembersConfig) -> bool;
        MembersConfig::peer_urls(it: &MembersConfig) -> &[String];
        MembersConfig::with_ports(it: MembersConfig, client_port: u16, peer_port: u16) -> MembersConfig;
        TlsConfig::serves(it: &TlsConfig, port: Port, is_strict: bool) -> bool;
    }

    fields! {
        ListenAddress { socket: ListenSocket, scheme: Scheme }
        ListenConfig { client: Vec<ListenAddress>, peer: Vec<ListenAddress>, http: Vec<ListenAddress>, probes:
            Vec<ListenAddress>, ping_interval: Duration, ping_timeout: Duration, streams: usize }
        MembersConfig { name: String, peers: BTreeMap<String, Vec<String>>, advertise_peer: Vec<String>,
            advertise_client: Vec<String>, token: String, state: ClusterState, strict_reconfig_check: bool,
            learners_max: Option<u64>, after_removal: Option<AfterRemoval> }
        OperationsConfig { etcd_strict: bool, etcd_json: bool, etcd_cors: Vec<String>, etcd_hosts: Vec<String>,
            http_anonymous_edit: bool, listen: ListenConfig, members: MembersConfig }
        TlsConfig { crl: PathBuf, allowed_cn: Vec<String>, allowed_hosts: Vec<String>, peer_cert: PathBuf, peer_key:
            PathBuf, peer_client_cert: PathBuf, peer_client_key: PathBuf, peer_ca: PathBuf, peer_crl: PathBuf,
            peer_allowed_cn: Vec<String>, peer_allowed_hosts: Vec<String>, peer_verify: PeerVerify, protocols: Protocols
            }
    }

    open_enums! {
        AfterRemoval { StandBy, Rejoin }
        ClusterState { New, Existing, Auto }
        ListenSocket { Ip(a: SocketAddr), Host(a: String, b: u16), Unix(a: PathBuf) }
        PeerVerify { Host, Ca, None }
        Scheme { Unspecified, Plaintext, Tls, Both }
    }

    traits! {
        Clone, Copy, PartialEq, Eq, std::fmt::Debug, Send => AfterRemoval, PeerVerify, Scheme;
        Clone, Copy, PartialEq, Eq, std::fmt::Debug, Default, std::fmt::Display, std::str::FromStr, Send =>
            ClusterState;
        Clone, PartialEq, Eq, std::fmt::Debug, std::fmt::Display, std::str::FromStr, Send => ListenAddress;
        Clone, PartialEq, Eq, std::fmt::Debug, Default, Send => ListenConfig, MembersConfig;
        Clone, PartialEq, Eq, std::fmt::Debug, std::fmt::Display, Send => ListenSocket;
    }
}

mod identity {
    use kv_server::identity::{Identity, IdentityError};
    use kv_server::level::Level;
    use lsm_store::vfs::Vfs;
    use raft_core::NodeId;
    use std::path::Path;

    calls! {
        Identity::claim_as(vfs: &dyn Vfs, dir: &Path, cluster_id: u128, node_id: NodeId, storage_id: u128, newest:
            Level) -> Result<Identity, IdentityError>;
        Identity::read(vfs: &dyn Vfs, dir: &Path, newest: Level) -> Result<Option<Identity>, IdentityError>;
    }
}

mod level {
    use kv_server::level::Level;

    constants! {
        Level::FOUR: Level;
    }
}

mod replica {
    use kv_server::replica::{DiskReport, Usage};

    use bytes::Bytes;
    use kv_server::replica::{
        Answer, Applied, Applier, ApplyDone, ApplyWaiter, Consensus, LogJob, PeerPins, PeerRefused,
        Progress, Space, StateReader, StorageConfig,
    };
    use kv_server::state_machine::ApplyError;
    use lsm_store::Store;
    use raft_core::{Entry, NodeId};
    use raft_rpc::{
        Change, GetRequest, KeyValue, OrderedTransaction, RangeRequest, WatchRequest, WireError,
    };
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    calls! {
        Applier::reader(it: &Applier) -> StateReader;
        Applier::set_event_cache_bytes(it: &mut Applier, bytes: usize);
        [W] Applier::apply(it: &mut Applier, entries: &[Entry], waiters: &[ApplyWaiter<W>]) -> Result<Vec<Answer>,
            ApplyError>;
        Applier::take_row_digests(it: &mut Applier) -> Result<BTreeMap<u64, u64>, lsm_store::Error>;
        ApplyDone::reason(it: &ApplyDone) -> &str;
        DiskReport::new(node: NodeId, space: Space) -> DiskReport;
        DiskReport::encode(it: DiskReport) -> Bytes;
        LogJob::entries(it: &LogJob) -> usize;
        PeerPins::check_stranger(it: &PeerPins, node: NodeId, storage_id: u128) -> Result<(), PeerRefused>;
        Progress::set_awaited(it: &Progress, awaited: Option<&str>) -> bool;
        Progress::cancel(it: &Progress);
        Progress::is_cancelled(it: &Progress) -> bool;
        StateReader::recent_changes(it: &StateReader, request: &WatchRequest) -> Option<(Vec<Change>, u64)>;
        StateReader::visit_recent_changes(it: &StateReader, after: u64, visit: impl FnMut(&Change)) -> bool;
        StateReader::lock_key_in(it: &StateReader, queue: &[u8]) -> Result<Option<KeyValue>, WireError>;
        StateReader::lock_keys(it: &StateReader, deadline: Instant) -> Result<Vec<KeyValue>, WireError>;
        StateReader::engine(it: &StateReader) -> Arc<Store>;
        StateReader::clear_caches(it: &StateReader);
        StateReader::get_in_memory(it: &StateReader, request: &GetRequest) -> Option<Answer>;
        StateReader::range_until(it: &StateReader, request: &RangeRequest, deadline: Option<Instant>) -> Answer;
        StateReader::keys_of_lease(it: &StateReader, lease: u64) -> Result<Vec<Bytes>, WireError>;
        StateReader::first_keys_of_lease(it: &StateReader, lease: u64, limit: usize) -> Result<Vec<Bytes>, WireError>;
        StateReader::stamps(it: &StateReader, changes: &[(u64, Bytes)]) -> Answer;
        StateReader::revision_at(it: &StateReader, unix_ms: u64) -> Answer;
        StateReader::read_in_order(it: &StateReader, transaction: &OrderedTransaction) -> Answer;
        StorageConfig::recent_writes_bytes(it: &StorageConfig) -> usize;
        Usage::new(used: u64, quota: u64) -> Usage;
        Usage::exceeds(it: Usage, percent: u64) -> bool;
    }

    constants! {
        DiskReport::INTERVAL: Duration;
    }

    fields! {
        Applied { backup_unix_ms: u64 }
        Usage { used: u64, quota: u64 }
    }

    fn methods_of_generic_types() {
        let _method = Consensus::<u64>::set_usage;
        let _method = Consensus::<u64>::admission;
        let _method = Consensus::<u64>::set_wall_clock;
        let _method = Consensus::<u64>::look_up_lease;
        let _method = Consensus::<u64>::change_membership;
        let _method = Consensus::<u64>::queue;
    }

    traits! {
        Clone, Copy, PartialEq, Eq, std::fmt::Debug, Send => DiskReport;
        Clone, Copy, PartialEq, Eq, std::fmt::Debug, Default, Send => Usage;
    }
}

mod state_machine_command {
    use kv_server::state_machine::command::{RowScan, scan_rows};

    use bytes::Bytes;
    use kv_server::state_machine::command::Operation;
    use raft_rpc::Condition;

    calls! {
        Operation::on_one_key(it: &Operation) -> Option<(&Bytes, &Condition)>;
        scan_rows(scan: &RowScan) -> Bytes;
    }

    fields! {
        RowScan { node: u64, start: Bytes }
    }

    open_enums! {
        Operation { ScanRows(a: RowScan), SetClock { unix_ms: u64 }, RecordBackup { unix_ms: u64 } }
    }

    traits! {
        Clone, PartialEq, Eq, std::fmt::Debug, Send => RowScan;
    }
}
