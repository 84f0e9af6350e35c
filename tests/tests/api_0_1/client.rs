//! The public items of `kv_client` in release 0.1.0.

use std::{
    error::Error as StdError,
    fmt::{Debug, Display},
    hash::Hash,
    io,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, future::BoxFuture};
use kv_client::{
    operation::*,
    transaction::Txn,
    typed::{Codec, Typed},
    *,
};
use raft_rpc::{Check, CompareKeys};
use serde::{Serialize, de::DeserializeOwned};

constants! {
    DEFAULT_TIMEOUT: Duration;
    KEY_BYTES_MAX: usize;
    VALUE_BYTES_MAX: usize;
}

calls! {
    [T] Conditional::is_applied(it: &Conditional<T>) -> bool;
    [T] Conditional::applied(it: Conditional<T>) -> Result<T>;
    Effect::as_str(it: Effect) -> &'static str;
    ErrorKind::as_str(it: ErrorKind) -> &'static str;
    [T: Ord + ?Sized] Relation::holds(it: Relation, left: &T, right: &T) -> bool;
    WatchEvent::revision(it: &WatchEvent) -> u64;
    all() -> KeyRange;
    between(start: impl IntoBytes, end: impl IntoBytes) -> KeyRange;
    join_command(id: u64, data_dir: &str, client: &str, peer: &str, cluster_id: &str) -> Vec<String>;
    only(key: impl IntoBytes) -> KeyRange;
    ordered(parts: impl Ordered) -> Bytes;
    prefix(it: impl IntoBytes) -> KeyRange;
    starting_at(start: impl IntoBytes) -> KeyRange;
    Attempt::put(it: &mut Attempt, key: impl IntoBytes, value: impl IntoBytes);
    Attempt::delete(it: &mut Attempt, key: impl IntoBytes);
    Attempt::revision(it: &Attempt) -> u64;
    [I: IntoIterator<Item: Into<String>>] BlockingClient::connect(endpoints: I) -> Result<BlockingClient>;
    BlockingClient::client(it: &BlockingClient) -> &Client;
    [F: IntoFuture] BlockingClient::call(it: &BlockingClient, call: impl FnOnce(&Client) -> F) -> F::Output;
    [F: Future] BlockingClient::wait(it: &BlockingClient, future: F) -> F::Output;
    Client::builder() -> ClientBuilder;
    Client::put(it: &Client, key: impl IntoBytes, value: impl IntoBytes) -> Put;
    Client::get(it: &Client, key: impl IntoBytes) -> Get;
    [T: DeleteTarget] Client::delete(it: &Client, target: T) -> T::Operation;
    Client::range(it: &Client, range: KeyRange) -> Range;
    Client::count(it: &Client, range: KeyRange) -> Count;
    Client::txn(it: &Client) -> Txn;
    Client::cluster(it: &Client) -> Cluster;
    Client::lease(it: &Client, ttl: Duration) -> Grant;
    Client::lock(it: &Client, name: impl IntoBytes) -> Lock;
    [T] Client::transact(it: &Client, body: impl AsyncFn(&mut Attempt) -> Result<T>)
        -> impl Future<Output = Result<T>>;
    [T: Serialize + DeserializeOwned] Client::typed(it: &Client, prefix: impl IntoBytes) -> Typed<T>;
    [T, C: Codec] Client::typed_with(it: &Client, prefix: impl IntoBytes, codec: C) -> Typed<T, C>;
    Client::watch(it: &Client, range: KeyRange) -> Watch;
    ClientBuilder::connect_blocking(it: ClientBuilder) -> Result<BlockingClient>;
    [I: IntoIterator<Item: Into<String>>] ClientBuilder::endpoints(it: ClientBuilder, endpoints: I)
        -> ClientBuilder;
    ClientBuilder::timeout(it: ClientBuilder, timeout: Duration) -> ClientBuilder;
    ClientBuilder::attempt_timeout(it: ClientBuilder, timeout: Duration) -> ClientBuilder;
    ClientBuilder::consistency(it: ClientBuilder, consistency: Consistency) -> ClientBuilder;
    ClientBuilder::connections(it: ClientBuilder, connections: usize) -> ClientBuilder;
    ClientBuilder::discover(it: ClientBuilder, discover: bool) -> ClientBuilder;
    ClientBuilder::spread_reads(it: ClientBuilder, spread: bool) -> ClientBuilder;
    ClientBuilder::connector(it: ClientBuilder, connector: Arc<dyn Connector>) -> ClientBuilder;
    ClientBuilder::connect_lazily(it: ClientBuilder) -> Result<Client>;
    ClusterStatus::anyone_answered(it: &ClusterStatus) -> bool;
    Cursor::revision(it: &Cursor) -> u64;
    Error::kind(it: &Error) -> ErrorKind;
    Error::effect(it: &Error) -> Effect;
    Error::is_retryable(it: &Error) -> bool;
    Error::retry_after(it: &Error) -> Option<Duration>;
    Error::oldest_revision(it: &Error) -> Option<u64>;
    Error::hint(it: &Error) -> &str;
    Grant::keep_alive(it: Grant) -> Grant;
    Lease::id(it: &Lease) -> u64;
    Lease::ttl(it: &Lease) -> Duration;
    Lease::is_lost(it: &Lease) -> bool;
    Lock::ttl(it: Lock, ttl: Duration) -> Lock;
    Lock::value(it: Lock, value: impl IntoBytes) -> Lock;
    Lock::watch_holder(it: &Lock) -> impl Stream<Item = Result<Option<Holder>>> + Send + use<>;
    LockGuard::fence(it: &LockGuard) -> u64;
    LockGuard::name(it: &LockGuard) -> &Bytes;
    LockGuard::is_lost(it: &LockGuard) -> bool;
    LockGuard::held(it: &LockGuard) -> Compare;
    NodeReport::is_reachable(it: &NodeReport) -> bool;
    Watch::and(it: Watch, range: KeyRange) -> Watch;
    Watch::from_revision(it: Watch, revision: u64) -> Watch;
    Watch::with_initial_state(it: Watch) -> Watch;
    Watch::resync(it: Watch) -> Watch;
    Watch::previous(it: Watch) -> Watch;
    Watch::open(it: Watch) -> WatchStream;
}

async_calls! {
    Attempt::get(it: &mut Attempt, key: impl IntoBytes + Send) -> Result<Option<Bytes>>;
    Attempt::range(it: &mut Attempt, range: KeyRange) -> Result<Vec<KeyValue>>;
    [I: IntoIterator<Item: Into<String>> + Send] Client::connect(endpoints: I) -> Result<Client>;
    Client::revision(it: &Client) -> Result<u64>;
    Client::compact(it: &Client, revision: u64) -> Result<u64>;
    Client::raise_revision(it: &Client, revision: u64) -> Result<u64>;
    Client::revoke_lease(it: &Client, lease: u64) -> Result<Deleted>;
    Client::keep_alive(it: &Client, leases: &[u64]) -> Result<Vec<Option<Duration>>>;
    Client::leases(it: &Client) -> Result<Vec<LeaseStatus>>;
    ClientBuilder::connect(it: ClientBuilder) -> Result<Client>;
    Cluster::status(it: &Cluster) -> Result<ClusterStatus>;
    Cluster::report(it: &Cluster) -> ClusterStatus;
    Cluster::members(it: &Cluster) -> Result<Members>;
    Cluster::add_learner(it: &Cluster, peer_addr: impl Into<String> + Send,
        client_addr: impl Into<String> + Send) -> Result<NewMember>;
    Cluster::promote(it: &Cluster, id: u64) -> Result<Members>;
    Cluster::demote(it: &Cluster, id: u64) -> Result<Members>;
    Cluster::remove(it: &Cluster, id: u64) -> Result<Members>;
    Cluster::replace(it: &Cluster, remove: u64, promote: u64) -> Result<Members>;
    Cluster::relocate(it: &Cluster, id: u64, peer_addr: impl Into<String> + Send,
        client_addr: impl Into<String> + Send) -> Result<Members>;
    Cluster::transfer_leadership(it: &Cluster, to: Option<u64>) -> Result<u64>;
    Lease::lost(it: &Lease);
    Lease::revoke(it: Lease) -> Result<Deleted>;
    Lock::holder(it: &Lock) -> Result<Option<Holder>>;
    Lock::acquire(it: Lock) -> Result<LockGuard>;
    Lock::try_acquire(it: Lock) -> Result<Option<LockGuard>>;
    LockGuard::lost(it: &LockGuard);
    LockGuard::release(it: LockGuard) -> Result<()>;
}

structs! {
    Change { revision: u64, key: Bytes, now: Option<KeyValue>, previous: Option<KeyValue> }
    Compare { keys: CompareKeys, check: Check }
    Counted { count: u64, revision: u64 }
    Deleted { revision: u64, count: u64, previous: Option<KeyValue> }
    Holder { value: Bytes, fence: u64 }
    KeyRange { start: Bytes, end: Option<Bytes> }
    KeyValue { key: Bytes, value: Bytes, create_revision: u64, mod_revision: u64, version: u64, lease: u64 }
    LeaseStatus { lease: u64, ttl_ms: u64, left_ms: u64 }
    MemberStatus { id: u64, peer_addr: String, client_addr: String, voter: bool }
    NodeStatus { id: u64, cluster_id: String, version: String, role: Role, voter: bool, term: u64,
        leader: Option<u64>, revision: u64, last_index: u64, commit_index: u64, applied_index: u64,
        state_hash: String, storage: StorageState, alarms: Vec<String>, elections: u64, role_changes: u64,
        connection_changes: u64, forwarded: u64, members: Vec<MemberStatus>, peers: Vec<PeerStatus> }
    Page { items: Vec<KeyValue>, next: Option<Cursor>, revision: u64 }
    PeerStatus { id: u64, connected: bool, changes: u64 }
    ReadAt { revision: u64, found: Option<KeyValue> }
    TcpConnector {}
    Written { revision: u64, previous: Option<KeyValue> }
}

fields! {
    ClusterStatus { leader: Option<u64>, term: u64, revision: u64, cluster_id: Option<String>,
        healthy: bool, nodes: Vec<NodeReport> }
    Members { revision: u64, members: Vec<MemberStatus> }
    NewMember { id: u64, cluster_id: String }
    NodeReport { id: Option<u64>, client_addr: String, peer_addr: Option<String>, voter: Option<bool>,
        status: Result<NodeStatus, String> }
}

enums! {
    [T] Conditional { Applied(a: T), Refused { revision: u64, current: Option<KeyValue> } }
    Effect { None, Unknown }
    Relation { Equal, NotEqual, Less, Greater }
    Role { Follower, PreCandidate, Candidate, Leader, Learner, Quarantined, Halted }
    StorageState { Ok, Damaged, Quarantined, Full, Stalled }
    WatchEvent { State { revision: u64, items: Vec<KeyValue> },
        Changes { revision: u64, changes: Vec<Change> }, Progress { revision: u64 } }
}

open_enums! {
    Consistency { Linearizable, Session, AtLeast(a: u64), Stale { max_age: Option<Duration> } }
    ErrorKind { NoLeader, Unavailable, Timeout, Overloaded, OutcomeUnknown, TooLarge, BadInput, Compacted,
        FutureRevision, ConditionFailed, TooStale, Storage, Refused, NoSpace, LeaseNotFound, LockLost,
        Protocol }
}

traits! {
    Send, Sync, Clone, PartialEq, Eq, Debug => Conditional<Written>, WatchEvent, ClusterStatus, Deleted,
        Holder, Members, NewMember, NodeReport, Page, ReadAt, Written;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Default => Consistency;
    Send, Sync, Clone, Copy, PartialEq, Eq, Hash, Debug, Display => Effect, ErrorKind;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Serialize, DeserializeOwned => Relation, Role,
        StorageState, LeaseStatus;
    Send, Sync, Debug => Attempt, BlockingClient, Lease, LockGuard;
    Send, Sync, Clone, PartialEq, Eq, Debug, Serialize, DeserializeOwned => Change, Compare, KeyValue,
        MemberStatus, NodeStatus, PeerStatus;
    Send, Sync, Clone, Debug => Client, ClientBuilder, Cluster, Lock, Watch;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug => Counted;
    Send, Sync, Clone, PartialEq, Eq, Hash, Debug => Cursor;
    Send, Sync, Clone, PartialEq, Eq, Display, Debug, StdError => Error;
    Send, Sync, Clone, Debug, IntoFuture<Output = std::result::Result<Lease, Error>> => Grant;
    Send, Sync, Clone, PartialEq, Eq, Hash, Debug, Serialize, DeserializeOwned => KeyRange;
    Send, Sync, Clone, Copy, Debug, Default, Connector => TcpConnector;
    Send, Debug, Stream<Item = std::result::Result<WatchEvent, Error>> => WatchStream;
}

/// Traits that users implement must not gain required items.
#[derive(Clone, Debug)]
struct Own;

impl IntoBytes for Own {
    fn into_bytes(self) -> Bytes {
        Bytes::new()
    }
}

impl Ordered for Own {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(0);
    }
}

impl Connector for Own {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        TcpConnector.connect(address)
    }
}

impl Codec for Own {
    fn encode<T: Serialize>(&self, value: &T) -> std::result::Result<Vec<u8>, String> {
        serde_json::to_vec(value).map_err(|error| error.to_string())
    }

    fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> std::result::Result<T, String> {
        serde_json::from_slice(bytes).map_err(|error| error.to_string())
    }
}

mod operation {
    use super::*;

    calls! {
        ConditionalDelete::previous(it: ConditionalDelete) -> ConditionalDelete;
        ConditionalDelete::timeout(it: ConditionalDelete, timeout: Duration) -> ConditionalDelete;
        ConditionalPut::ttl(it: ConditionalPut, ttl: Duration) -> ConditionalPut;
        ConditionalPut::lease(it: ConditionalPut, lease: &Lease) -> ConditionalPut;
        ConditionalPut::fenced_by(it: ConditionalPut, guard: &LockGuard) -> ConditionalPut;
        ConditionalPut::previous(it: ConditionalPut) -> ConditionalPut;
        ConditionalPut::timeout(it: ConditionalPut, timeout: Duration) -> ConditionalPut;
        Count::at(it: Count, revision: u64) -> Count;
        Count::consistency(it: Count, consistency: Consistency) -> Count;
        Count::timeout(it: Count, timeout: Duration) -> Count;
        Delete::previous(it: Delete) -> Delete;
        Delete::timeout(it: Delete, timeout: Duration) -> Delete;
        Delete::if_revision(it: Delete, revision: u64) -> ConditionalDelete;
        Delete::if_value(it: Delete, expected: impl IntoBytes) -> ConditionalDelete;
        DeleteRange::timeout(it: DeleteRange, timeout: Duration) -> DeleteRange;
        Get::at(it: Get, revision: u64) -> Get;
        Get::consistency(it: Get, consistency: Consistency) -> Get;
        Get::timeout(it: Get, timeout: Duration) -> Get;
        Get::with_revision(it: Get) -> GetWithRevision;
        Put::ttl(it: Put, ttl: Duration) -> Put;
        Put::lease(it: Put, lease: &Lease) -> Put;
        Put::fenced_by(it: Put, guard: &LockGuard) -> Put;
        Put::previous(it: Put) -> Put;
        Put::timeout(it: Put, timeout: Duration) -> Put;
        Put::if_absent(it: Put) -> ConditionalPut;
        Put::if_revision(it: Put, revision: u64) -> ConditionalPut;
        Put::if_value(it: Put, expected: impl IntoBytes) -> ConditionalPut;
        Range::limit(it: Range, limit: u64) -> Range;
        Range::keys_only(it: Range) -> Range;
        Range::reverse(it: Range) -> Range;
        Range::at(it: Range, revision: u64) -> Range;
        Range::from(it: Range, cursor: Cursor) -> Range;
        Range::consistency(it: Range, consistency: Consistency) -> Range;
        Range::timeout(it: Range, timeout: Duration) -> Range;
        Range::stream(it: Range) -> RangeStream;
        RangeStream::revision(it: &RangeStream) -> Option<u64>;
    }

    traits! {
        Send, Sync, Clone, Debug, IntoFuture<Output = Result<Conditional<Deleted>, Error>> => ConditionalDelete;
        Send, Sync, Clone, Debug, IntoFuture<Output = Result<Conditional, Error>> => ConditionalPut;
        Send, Sync, Clone, Debug, IntoFuture<Output = Result<Counted, Error>> => Count;
        Send, Sync, Clone, Debug, IntoFuture<Output = Result<Deleted, Error>> => Delete, DeleteRange;
        Send, Sync, Clone, Debug, IntoFuture<Output = Result<Option<KeyValue>, Error>> => Get;
        Send, Sync, Clone, Debug, IntoFuture<Output = Result<ReadAt, Error>> => GetWithRevision;
        Send, Sync, Clone, Debug, IntoFuture<Output = Result<Written, Error>> => Put;
        Send, Sync, Clone, Debug, IntoFuture<Output = Result<Page, Error>> => Range;
        Send, Debug, Stream<Item = Result<KeyValue, Error>> => RangeStream;
    }
}

mod transaction {
    use kv_client::transaction::*;

    use super::{
        Compare, Debug, Deleted, Duration, IntoBytes, KeyRange, KeyValue, Lease, Page, Relation,
        Result, Written,
    };

    calls! {
        OperationResult::found(it: &OperationResult) -> Option<&KeyValue>;
        count(range: KeyRange) -> Operation;
        delete(key: impl IntoBytes) -> Operation;
        delete_range(range: KeyRange) -> Operation;
        each_of(range: KeyRange) -> Subject;
        either(when: impl IntoIterator<Item = Compare>, then: impl IntoIterator<Item = Operation>,
            otherwise: impl IntoIterator<Item = Operation>) -> Operation;
        get(key: impl IntoBytes) -> Operation;
        key(it: impl IntoBytes) -> Subject;
        put(key: impl IntoBytes, value: impl IntoBytes) -> Operation;
        range(it: KeyRange) -> Operation;
        Operation::lease(it: Operation, lease: &Lease) -> Operation;
        Operation::lease_id(it: Operation, id: u64) -> Operation;
        Operation::previous(it: Operation) -> Operation;
        Operation::limit(it: Operation, most: u64) -> Operation;
        Operation::reverse(it: Operation) -> Operation;
        Operation::keys_only(it: Operation) -> Operation;
        Subject::exists(it: Subject) -> Compare;
        Subject::absent(it: Subject) -> Compare;
        Subject::value(it: Subject, value: impl IntoBytes) -> Compare;
        Subject::value_is(it: Subject, relation: Relation, value: impl IntoBytes) -> Compare;
        Subject::revision(it: Subject, revision: u64) -> Compare;
        Subject::revision_is(it: Subject, relation: Relation, revision: u64) -> Compare;
        Subject::created_is(it: Subject, relation: Relation, revision: u64) -> Compare;
        Subject::version_is(it: Subject, relation: Relation, version: u64) -> Compare;
        Subject::lease(it: Subject, lease: u64) -> Compare;
        Txn::when(it: Txn, comparisons: impl IntoIterator<Item = Compare>) -> Txn;
        Txn::then(it: Txn, operations: impl IntoIterator<Item = Operation>) -> Txn;
        Txn::otherwise(it: Txn, operations: impl IntoIterator<Item = Operation>) -> Txn;
        Txn::timeout(it: Txn, timeout: Duration) -> Txn;
    }

    async_calls! {
        Txn::commit(it: Txn) -> Result<Committed>;
    }

    structs! {
        Committed { succeeded: bool, revision: u64, results: Vec<OperationResult> }
    }

    enums! {
        OperationResult { Written(a: Written), Deleted(a: Deleted), Found(a: Option<KeyValue>), Page(a: Page),
            Count(a: u64), Transaction(a: Committed) }
    }

    traits! {
        Send, Sync, Clone, PartialEq, Eq, Debug => OperationResult, Committed, Operation;
        Send, Sync, Clone, Debug => Subject, Txn;
    }
}

mod typed {
    use kv_client::typed::*;

    use super::*;

    calls! {
        [T: Serialize + DeserializeOwned + Send + 'static, C: Codec] Typed::watch(it: &Typed<T, C>)
            -> impl Stream<Item = Result<TypedEvent<T>>> + Send + use<T, C>;
    }

    async_calls! {
        [T: Serialize + DeserializeOwned + Send + Sync, C: Codec + Send + Sync] Typed::get(it: &Typed<T, C>,
            key: impl IntoBytes + Send) -> Result<Option<Versioned<T>>>;
        [T: Serialize + DeserializeOwned + Send + Sync, C: Codec + Send + Sync] Typed::put(it: &Typed<T, C>,
            key: impl IntoBytes + Send, value: &T) -> Result<u64>;
        [T: Serialize + DeserializeOwned + Send + Sync, C: Codec + Send + Sync] Typed::create(it: &Typed<T, C>,
            key: impl IntoBytes + Send, value: &T) -> Result<Option<u64>>;
        [T: Serialize + DeserializeOwned + Send + Sync, C: Codec + Send + Sync] Typed::replace(it: &Typed<T, C>,
            old: &Versioned<T>, new: &T) -> Result<Option<u64>>;
        [T: Serialize + DeserializeOwned + Send + Sync, C: Codec + Send + Sync] Typed::update(it: &Typed<T, C>,
            key: impl IntoBytes + Send, next: impl FnMut(Option<T>) -> T + Send) -> Result<Versioned<T>>;
        [T: Serialize + DeserializeOwned + Send + Sync, C: Codec + Send + Sync] Typed::delete(it: &Typed<T, C>,
            key: impl IntoBytes + Send) -> Result<Deleted>;
        [T: Serialize + DeserializeOwned + Send + Sync, C: Codec + Send + Sync] Typed::list(it: &Typed<T, C>)
            -> Result<Vec<Versioned<T>>>;
    }

    structs! {
        Json {}
        [T] Versioned { key: Bytes, value: T, revision: u64 }
    }

    enums! {
        [T] TypedEvent { All(a: Vec<Versioned<T>>), Put(a: Versioned<T>),
            Deleted { key: Bytes, revision: u64 } }
    }

    traits! {
        Send, Sync, Clone, PartialEq, Eq, Debug => TypedEvent<String>, Versioned<String>;
        Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Default, Codec => Json;
        Send, Sync, Clone, Debug => Typed<String>;
    }
}
