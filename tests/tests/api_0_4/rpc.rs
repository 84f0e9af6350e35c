//! The public items that release 0.4.0 added to `raft_rpc`.

mod root {
    use raft_rpc::{
        AccessBackup, AlarmKind, BCRYPT_COST_MAX, ChangeLog, ClusterAlarm, EtcdImport,
        IMPORT_MARKER, ImportStage, Inspection, LEASE_HOLD, LOCKED_HASH, MemberUpdate,
        NAME_BYTES_MAX, NATIVE_LOCKS, NewMember, RESTORE_MARKER, Redacted, Reservation,
        RestoreMode, STAMPS_MAX, SelfReport, TokenId, UserBackup, WireStamp, bcrypt_cost,
        first_success, from_unix_ms, is_valid_name, lock_queue, other_lock_queue, show_name,
        unix_ms,
    };

    use bytes::Bytes;
    use raft_rpc::{
        AccessChange, AdminRequest, AdminResponse, Growing, KeyRange, KeyValue, Levels,
        MemberChange, NodeDescription, NodeStatus, OrderedTransaction, Purpose, RequestMemory,
        RoleReport, Transaction, UserReport,
    };
    use std::borrow::Cow;
    use std::time::SystemTime;

    calls! {
        AccessBackup::is_empty(it: &AccessBackup) -> bool;
        AlarmKind::name(it: AlarmKind) -> &'static str;
        KeyRange::prefix(prefix: impl Into<Bytes>) -> KeyRange;
        KeyRange::contains(it: &KeyRange, key: &[u8]) -> bool;
        KeyRange::is_empty(it: &KeyRange) -> bool;
        KeyRange::single_key(it: &KeyRange) -> Option<&Bytes>;
        OrderedTransaction::depth(it: &OrderedTransaction) -> u32;
        RequestMemory::share(it: &RequestMemory, bytes: usize) -> RequestMemory;
        RequestMemory::capacity(it: &RequestMemory) -> usize;
        RequestMemory::reserve(it: &RequestMemory, bytes: usize) -> impl Future<Output = Reservation>;
        RequestMemory::try_reserve(it: &RequestMemory, bytes: usize) -> Option<Reservation>;
        Reservation::bytes(it: &Reservation) -> usize;
        Reservation::merge(it: &mut Reservation, other: Reservation);
        Transaction::depth(it: &Transaction) -> u32;
        UserBackup::is_anonymous(it: &UserBackup) -> bool;
        UserReport::is_anonymous(it: &UserReport) -> bool;
        bcrypt_cost(hash: &str) -> Option<u32>;
        [T, E, F: Future<Output = Result<T, E>>] first_success(attempts: Vec<F>) -> impl Future<Output = Result<T,
            Vec<E>>>;
        from_unix_ms(unix_ms: u64) -> Option<SystemTime>;
        is_valid_name(name: &str) -> bool;
        lock_queue(key: &[u8], lease: u64) -> Option<&[u8]>;
        other_lock_queue(queue: &[u8]) -> Vec<u8>;
        show_name(name: &str) -> Cow<'_, str>;
        unix_ms(time: SystemTime) -> u64;
    }

    constants! {
        BCRYPT_COST_MAX: u32;
        IMPORT_MARKER: &str;
        LEASE_HOLD: u64;
        LOCKED_HASH: &str;
        NAME_BYTES_MAX: usize;
        NATIVE_LOCKS: &str;
        RESTORE_MARKER: &str;
        STAMPS_MAX: usize;
    }

    fields! {
        AccessBackup { enabled: bool, requires_tls: bool, users: Vec<UserBackup>, roles: Vec<RoleReport> }
        ClusterAlarm { member: u64, kind: AlarmKind }
        EtcdImport { revision: u64, hash: String, stage: ImportStage }
        MemberUpdate { id: u64, name: String, peer_urls: Vec<String>, client_urls: Vec<String> }
        NewMember { name: String, peer_urls: Vec<String>, promote_when_ready: bool, storage_id: Option<u128>,
            learners_max: Option<u64> }
        NodeDescription { has_disk_space: bool, is_diverged: bool, is_restoring: bool, is_misaddressed: bool,
            client_addr_hint: Option<String>, etcd_import: Option<EtcdImport>, member_names: Vec<(u64, String)>,
            backup_unix_ms: u64 }
        SelfReport { status: NodeStatus, description: Growing<NodeDescription>, node_json: String }
        TokenId { user: u32, expires: u64 }
        UserBackup { name: String, hash: Redacted<String>, roles: Vec<String> }
        WireStamp { unix_ms: u64, user: String }
    }

    fn methods_of_generic_types() {
        let _method = Redacted::<u64>::new;
        let _method = Redacted::<u64>::expose;
    }

    open_enums! {
        AccessChange { InitTokenKey { token_key: Redacted<Vec<u8>> }, Restore { backup: AccessBackup, mode: RestoreMode
            }, RotateTokenKey { token_key: Redacted<Vec<u8>> }, SetPermission { role: String, range: KeyRange, read:
            bool, write: bool }, ExtendTokens { now_ms: u64, tokens: Vec<(TokenId, u64)> }, SetAlarm { alarm:
            ClusterAlarm, is_active: bool } }
        AdminRequest { AccessBackup, Inspect { node: u64 }, AnnounceMisaddressed { problem: String }, LockKeys { queue:
            Option<Bytes> }, Lease { lease: u64 }, Stamps { changes: Vec<(u64, Bytes)> }, RevisionAt { unix_ms: u64 },
            RecordBackup { unix_ms: u64 } }
        AdminResponse { AccessBackup(a: AccessBackup), Inspected(a: Inspection), LockKeys(a: Vec<KeyValue>), Stamps(a:
            Vec<WireStamp>), RevisionAt { revision: Option<u64>, oldest_unix_ms: u64 } }
        AlarmKind { NoSpace, Corrupt }
        ImportStage { Comparing, Agreed, Done }
        Inspection { Report(a: Box<Growing<SelfReport>>), Connected { release: String, levels: Levels }, Misaddressed(a:
            String), Unreachable(a: String) }
        MemberChange { AddByUrls(a: Growing<NewMember>), Update(a: Growing<MemberUpdate>) }
        Purpose { Discovery }
        RestoreMode { DryRun, Apply, Finish { claim: String }, Once }
    }

    traits! {
        Clone, PartialEq, Eq, std::fmt::Debug, Default, Send => AccessBackup, MemberUpdate, NewMember, WireStamp;
        Clone, Copy, PartialEq, Eq, Ord, std::fmt::Debug, Send => AlarmKind, TokenId;
        Clone, Copy, PartialEq, Eq, Ord, std::fmt::Debug, std::fmt::Display, Send => ClusterAlarm;
        Clone, PartialEq, Eq, std::fmt::Debug, Send => EtcdImport, Inspection, RestoreMode, SelfReport, UserBackup;
        Clone, Copy, PartialEq, Eq, std::fmt::Debug, Send => ImportStage;
        std::fmt::Debug, Default, Send => Reservation;
    }
}

mod tls {
    use raft_rpc::tls::{
        Certificate, Protocols, Revocations, TlsAcceptor, Validity, Verifier, Version, host_of,
        self_sign,
    };

    use raft_rpc::Io;
    use raft_rpc::tls::{Authority, Holder, Identity, TlsConnector, TlsError};
    use std::path::{Path, PathBuf};
    use std::sync::Arc;
    use std::time::Duration;

    calls! {
        Authority::sign_hosts(it: &Authority, name: &str, hosts: &[String]) -> Result<[PathBuf; 2], TlsError>;
        Authority::hosts_of(it: &Authority, node: &str) -> Result<Vec<String>, TlsError>;
        Certificate::fits(it: &Certificate, address: &str) -> bool;
        Identity::read_any_mode(cert: &Path, key: &Path) -> Result<(Identity, Option<TlsError>), TlsError>;
        Identity::file(it: &Identity) -> &Path;
        Identity::certificate(it: &Identity) -> &Certificate;
        Identity::validities(it: &Identity) -> Vec<Validity>;
        Protocols::check(it: &Protocols) -> Result<(), String>;
        Revocations::read(file: &Path) -> Result<Arc<Revocations>, TlsError>;
        Revocations::file(it: &Revocations) -> &Path;
        Revocations::reload(it: &Revocations) -> Result<usize, TlsError>;
        TlsAcceptor::new(identity: &Identity, verifier: Option<&Verifier>, is_mandatory: bool, protocols: &Protocols) ->
            Result<TlsAcceptor, TlsError>;
        TlsAcceptor::accept(it: &TlsAcceptor, io: Io) -> impl Future<Output = std::io::Result<(Io,
            Option<Arc<Certificate>>)>>;
        TlsConnector::to_peers(identity: &Identity, verifier: Option<&Verifier>, protocols: &Protocols) ->
            Result<TlsConnector, TlsError>;
        Validity::overdue_at(it: Validity) -> u64;
        Verifier::new(ca: &Path) -> Result<Verifier, TlsError>;
        Verifier::path(it: &Verifier, certificate: &Certificate) -> Result<Vec<Validity>, String>;
        Verifier::validity(it: &Verifier) -> Option<Validity>;
        Verifier::is_revoked(it: &Verifier, certificate: &Certificate) -> bool;
        Verifier::allows(it: &Verifier, certificate: &Certificate) -> bool;
        host_of(address: &str) -> &str;
        self_sign(cert: &Path, key: &Path, hosts: &[String], days: u32) -> Result<(), TlsError>;
    }

    fields! {
        Certificate { holder: Option<Holder>, common_name: Option<String>, hosts: Vec<String>, is_for_servers: bool,
            is_for_clients: bool }
        Protocols { min: Version, max: Version, cipher_suites: Vec<String> }
        Validity { not_before: u64, not_after: u64 }
        Verifier { grace: Duration, revocations: Option<Arc<Revocations>>, allowed_common_names: Vec<String>,
            allowed_hosts: Vec<String> }
    }

    open_enums! {
        Version { Tls12, Tls13 }
    }

    traits! {
        Clone, PartialEq, Eq, std::fmt::Debug, std::fmt::Display, Send => Certificate;
        Clone, PartialEq, Eq, std::fmt::Debug, Default, Send => Protocols;
        std::fmt::Debug, Send => Revocations;
        Clone, std::fmt::Debug, Send => TlsAcceptor, Verifier;
        Clone, Copy, PartialEq, Eq, std::fmt::Debug, Send => Validity;
        Clone, Copy, PartialEq, Eq, Ord, std::fmt::Debug, std::fmt::Display, std::str::FromStr, Send => Version;
    }
}

mod etcd_auth {
    use raft_rpc::etcd::auth::{
        Converted, READ, READ_AND_WRITE, Rows, WRITE, buckets, keys, permissions, root_can_log_in,
    };

    use bytes::Bytes;
    use raft_rpc::etcd::bolt::Database;
    use raft_rpc::etcd::messages::Permission;
    use raft_rpc::{AccessBackup, KeyRange, RoleReport};
    use std::collections::BTreeMap;

    calls! {
        Converted::read(database: &Database) -> std::io::Result<Converted>;
        buckets(backup: &AccessBackup) -> std::io::Result<BTreeMap<&'static str, Rows>>;
        keys(key: &Bytes, end: &Bytes) -> KeyRange;
        permissions(role: &RoleReport) -> Vec<Permission>;
        root_can_log_in(backup: &AccessBackup) -> bool;
    }

    constants! {
        READ: i32;
        READ_AND_WRITE: i32;
        WRITE: i32;
    }

    fields! {
        Converted { backup: AccessBackup, warnings: Vec<String> }
    }

    traits! {
        std::fmt::Debug, Default, Send => Converted;
    }
}

mod etcd_backend {
    use raft_rpc::etcd::backend::Backend;

    use raft_rpc::etcd::auth::Converted;
    use raft_rpc::etcd::bolt::Database;

    calls! {
        Backend::read(database: Database) -> std::io::Result<Backend>;
        Backend::fingerprint(it: &Backend) -> std::io::Result<(u64, String)>;
    }

    fields! {
        Backend { access: Converted }
    }

    traits! {
        std::fmt::Debug, Send => Backend;
    }
}

mod etcd_member {
    use raft_rpc::etcd::member::{DATABASE_PATH, Member, MemberDirectory};

    use raft_rpc::etcd::backend::Backend;
    use std::path::Path;

    calls! {
        MemberDirectory::open(data_dir: &Path, wal_dir: Option<&Path>) -> std::io::Result<MemberDirectory>;
    }

    constants! {
        DATABASE_PATH: &str;
    }

    fields! {
        Member { id: u64, name: String, peer_urls: Vec<String>, is_learner: bool }
        MemberDirectory { backend: Backend, member_id: u64, cluster_id: Option<u64>, members: Vec<Member> }
    }

    traits! {
        Clone, PartialEq, Eq, std::fmt::Debug, Send => Member;
        std::fmt::Debug, Send => MemberDirectory;
    }
}

mod etcd_messages {
    use raft_rpc::etcd::messages::{
        AlarmAction, AlarmType, CompareResult, CompareTarget, DowngradeAction, DowngradeInfo,
        DowngradeRequest, DowngradeResponse, EventType, FilterType, FullStatusResponse,
        HashResponse, HealthListResponse, PermissionType, RangeStreamResponse, ServingStatus,
        SortOrder, SortTarget,
    };

    use raft_rpc::etcd::messages::{HealthResponse, RangeResponse, ResponseHeader};
    use std::collections::BTreeMap;

    fields! {
        DowngradeInfo { enabled: bool, target_version: String }
        DowngradeRequest { action: i32, version: String }
        DowngradeResponse { header: Option<ResponseHeader>, version: String }
        FullStatusResponse { header: Option<ResponseHeader>, version: String, db_size: i64, leader: u64, raft_index:
            u64, raft_term: u64, raft_applied_index: u64, errors: Vec<String>, db_size_in_use: i64, is_learner: bool,
            storage_version: String, db_size_quota: i64, downgrade_info: Option<DowngradeInfo> }
        HashResponse { header: Option<ResponseHeader>, hash: u32 }
        HealthListResponse { statuses: BTreeMap<String, HealthResponse> }
        RangeStreamResponse { range_response: Option<RangeResponse> }
    }

    open_enums! {
        AlarmAction { Get, Activate, Deactivate }
        AlarmType { None, NoSpace, Corrupt }
        CompareResult { Equal, Greater, Less, NotEqual }
        CompareTarget { Version, Create, Mod, Value, Lease }
        DowngradeAction { Validate, Enable, Cancel }
        EventType { Put, Delete }
        FilterType { NoPut, NoDelete }
        PermissionType { Read, Write, ReadWrite }
        ServingStatus { Unknown, Serving, NotServing, ServiceUnknown }
        SortOrder { None, Ascend, Descend }
        SortTarget { Key, Version, Create, Mod, Value }
    }

    traits! {
        Clone, Copy, PartialEq, Eq, std::hash::Hash, std::fmt::Debug, Send => AlarmAction, AlarmType, CompareResult,
            CompareTarget, DowngradeAction, EventType, FilterType, PermissionType, ServingStatus, SortOrder, SortTarget;
        Clone, PartialEq, Send => DowngradeInfo, DowngradeRequest, DowngradeResponse, FullStatusResponse, HashResponse,
            HealthListResponse, RangeStreamResponse;
    }
}
