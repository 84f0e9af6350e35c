//! The public items of `kv_client` in release 0.3.0.

mod root {
    use kv_client::{
        Access, AccessReport, Attempt, BlockingClient, Change, Client, ClientBuilder, Cluster,
        ClusterStatus, Compare, Conditional, Connector, Consistency, Counted, Credentials, Cursor,
        DEFAULT_TIMEOUT, Deleted, Effect, Error, ErrorKind, Grant, Holder, IntoBytes, Io,
        KEY_BYTES_MAX, KeyRange, KeyValue, Lease, LeaseStatus, LevelBlocker, Lock, LockGuard,
        MemberStatus, Members, NewMember, NodeReport, NodeStatus, Ordered, Page, PeerStatus,
        Permission, ReadAt, Relation, Result, Role, RoleReport, Secret, StorageState, TcpConnector,
        UserReport, VALUE_BYTES_MAX, ValueError, Watch, WatchEvent, WatchStream, Written, all,
        between, join_command, only, ordered, prefix, starting_at, tls,
    };

    use kv_client::operation::ConditionalPut;
    use std::{ops::RangeInclusive, time::Duration};

    async_calls! {
        Access::report(it: &Access) -> Result<AccessReport>;
        Access::enable(it: &Access) -> Result<()>;
        Access::disable(it: &Access) -> Result<()>;
        Access::require_tls(it: &Access, required: bool) -> Result<()>;
        Cluster::finish_upgrade(it: &Cluster) -> Result<u16>;
        Cluster::raise_level(it: &Cluster, level: u16) -> Result<u16>;
    }

    calls! {
        Access::add_user(it: &Access, user: impl Into<String>, secret: Secret) -> impl Future<Output = Result<()>>;
        Access::remove_user(it: &Access, user: impl Into<String>) -> impl Future<Output = Result<()>>;
        Access::set_secret(it: &Access, user: impl Into<String>, secret: Secret) -> impl Future<Output = Result<()>>;
        Access::sign_out(it: &Access, user: impl Into<String>) -> impl Future<Output = Result<()>>;
        Access::grant(it: &Access, user: impl Into<String>, role: impl Into<String>) -> impl Future<Output = Result<()>>;
        Access::revoke(it: &Access, user: impl Into<String>, role: impl Into<String>) -> impl Future<Output = Result<()>>;
        Access::add_role(it: &Access, role: impl Into<String>) -> impl Future<Output = Result<()>>;
        Access::remove_role(it: &Access, role: impl Into<String>) -> impl Future<Output = Result<()>>;
        Access::allow(it: &Access, role: impl Into<String>, permission: Permission) -> impl Future<Output = Result<()>>;
        Access::deny(it: &Access, role: impl Into<String>, permission: Permission) -> impl Future<Output = Result<()>>;
        Client::access(it: &Client) -> Access;
        Client::attach(it: &Client, key: impl IntoBytes, lease: u64) -> ConditionalPut;
        Client::exists(it: &Client, key: impl IntoBytes) -> impl Future<Output = Result<bool>>;
        [K: IntoBytes] Client::get_many(it: &Client, keys: impl IntoIterator<Item = K>)
            -> impl Future<Output = Result<Vec<Option<KeyValue>>>>;
        [K: IntoBytes, V: IntoBytes] Client::put_many(it: &Client, pairs: impl IntoIterator<Item = (K, V)>)
            -> impl Future<Output = Result<u64>>;
        Client::increment(it: &Client, key: impl IntoBytes, by: i64) -> impl Future<Output = Result<i64>>;
        ClientBuilder::credentials(it: ClientBuilder, credentials: Credentials) -> ClientBuilder;
        ClusterStatus::voters_to_spare(it: &ClusterStatus) -> Option<usize>;
        ClusterStatus::can_raise_level(it: &ClusterStatus) -> bool;
        Credentials::password(user: impl Into<String>, secret: impl Into<String>) -> Credentials;
        Credentials::token(token: impl Into<String>) -> Credentials;
        Credentials::user(it: &Credentials) -> Option<String>;
        Credentials::latest_token(it: &Credentials) -> Option<String>;
        Grant::id(it: Grant, id: u64) -> Grant;
    }

    fields! {
        ClusterStatus { leader_for: Option<Duration>, level: u16, level_possible: u16, level_blocked: Vec<LevelBlocker> }
        LevelBlocker { id: u64, reason: String }
        NodeReport { release: Option<String>, levels: Option<RangeInclusive<u16>>, advice: Vec<String> }
    }

    open_enums! {
        ErrorKind { Unsupported, AnotherCluster, Denied }
    }

    traits! {
        Clone, std::fmt::Debug, Send, Sync => Access, Credentials;
        Clone, Eq, std::fmt::Debug, Send, Sync => LevelBlocker;
    }
}

mod kvctl {
    use kv_client::kvctl::main;

    use std::process::ExitCode;

    calls! {
        main() -> ExitCode;
    }
}

mod operation {
    use kv_client::operation::{
        Conditional, ConditionalDelete, ConditionalPut, Count, Counted, Cursor, Delete,
        DeleteRange, DeleteTarget, Deleted, Get, GetWithRevision, Page, Put, Range, RangeStream,
        ReadAt, Written,
    };

    use kv_client::Client;

    calls! {
        ConditionalPut::keep_lease(it: ConditionalPut) -> ConditionalPut;
        [This: DeleteTarget] DeleteTarget::delete_with(it: This, client: Client) -> This::Operation;
        Put::keep_lease(it: Put) -> Put;
    }
}

mod transaction {
    use kv_client::transaction::{
        Committed, Operation, OperationResult, Subject, Txn, count, delete, delete_range, each_of,
        either, get, key, put, range,
    };

    use kv_client::{Deleted, Page, Written};
    use raft_rpc::KeyValue;

    calls! {
        Txn::in_order(it: Txn) -> Txn;
    }

    enums! {
        OperationResult { Written(a: Written), Deleted(a: Deleted), Found(a: Option<KeyValue>), Page(a: Page),
            Count(a: u64), Transaction(a: Committed) }
    }

    structs! {
        Committed { succeeded: bool, revision: u64, results: Vec<OperationResult> }
    }
}

mod typed {
    use kv_client::typed::{Codec, Json, Typed, TypedEvent, Versioned};

    use bytes::Bytes;

    enums! {
        [T] TypedEvent { All(a: Vec<Versioned<T>>), Put(a: Versioned<T>), Deleted { key: Bytes, revision: u64 } }
    }

    structs! {
        [T] Versioned { key: Bytes, value: T, revision: u64 }
    }
}
