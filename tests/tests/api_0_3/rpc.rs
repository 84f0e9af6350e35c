//! The public items of `raft_rpc` in release 0.3.0.

mod root {
    use raft_rpc::{
        ANONYMOUS, AccessChange, AccessReport, AdminRequest, AdminResponse, AnswerDelay,
        ByteStream, CLIENT_FRAME_BYTES, Change, Check, ClientCodec, ClientTransport, ClusterId,
        Compare, CompareKeys, Condition, ConnectError, ConnectOptions, Connection, Connector,
        Consistency, DELIVER_ANSWER_DELAY, DESCRIPTION_TABLE, Dropped, Ended, Forward,
        ForwardClient, ForwardRequest, ForwardResponse, ForwardStub, ForwardedCommand, FrameError,
        Gathered, GetRequest, Growing, HELLO_BYTES_MAX, HELLO_TIMEOUT, HandshakeError, Hello,
        Import, InProcessConnector, InProcessListener, Io, KeyRange, KeyValue, Kv, KvClient,
        KvRequest, KvResponse, KvStub, LeaseStatus, Levels, Link, LinkOptions, LinkOwner,
        LinkStatus, LinkTask, LoggedIn, Login, MemberChange, MemberStatus, NESTING_MAX,
        NEWEST_VERSION, Nested, NoCommonVersion, NodeDescription, NodeId, NodeStatus,
        OLDEST_VERSION, OPERATOR, OrderedOperation, OrderedRead, OrderedTransaction,
        PEER_FRAME_BYTES, PEER_FRAME_SLACK_BYTES, Peer, PeerClient, PeerRequest, PeerResponse,
        PeerStatus, PeerStub, Permission, Port, Program, Projection, Purpose, READER, ROOT,
        RangeRequest, Refusal, Refused, Relation, Request, RequestMemory, Response, Role,
        RoleReport, Secret, ServeForward, ServeKv, ServePeer, ServeSnapshots, ServerCodec,
        ServerTransport, SessionTag, Since, SnapshotAsk, SnapshotChunk, SnapshotDescription,
        SnapshotPart, SnapshotRefusal, Snapshots, SnapshotsClient, SnapshotsRequest,
        SnapshotsResponse, SnapshotsStub, StorageId, StorageState, TcpConnector, TimedRequest,
        Transaction, TransactionOperation, TransactionResult, Turns, UNIX_ADDRESS, UNNAMED_RELEASE,
        Update, UserReport, ValueError, Versions, WatchRequest, WireError, WriteOperation,
        WriteRequest, client_frame_limit, client_transport, connect_client, connect_forward,
        connect_raft, connect_snapshots, context_for, first_release, gather, kv_server_transport,
        kv_transport_within, only, peer_frame_limit, serve, serve_with_delay, server_transport,
        tcp_io, widen_backlog, wire_bytes,
    };

    use bytes::Bytes;
    use futures::future::BoxFuture;
    use raft_core::{Envelope, LogIndex, LogPos};
    use serde::{Serialize, de::DeserializeOwned};
    use std::{
        fmt::Display, net::TcpListener, pin::Pin, str::FromStr, sync::Arc, task::Context,
        task::Poll, time::Duration,
    };
    use tokio::{io::AsyncWrite, net::TcpStream, sync::watch::Receiver};

    async_calls! {
        InProcessConnector::listen(it: &InProcessConnector, address: &str) -> InProcessListener;
        InProcessListener::accept(it: &mut InProcessListener) -> Option<Io>;
        LinkTask::run(it: LinkTask);
        connect_client(connector: &dyn Connector, address: &str, cluster: Option<ClusterId>, options: &ConnectOptions)
            -> Result<Connection<KvClient>, ConnectError>;
        connect_forward(connector: &dyn Connector, address: &str, ours: &Hello, expected: NodeId, options: &ConnectOptions)
            -> Result<Connection<ForwardClient>, ConnectError>;
        connect_raft(connector: &dyn Connector, address: &str, ours: &Hello, expected: NodeId, options: &ConnectOptions)
            -> Result<Connection<PeerClient>, ConnectError>;
        connect_snapshots(connector: &dyn Connector, address: &str, ours: &Hello, expected: NodeId,
            options: &ConnectOptions) -> Result<Connection<SnapshotsClient>, ConnectError>;
    }

    calls! {
        [Req, Resp] ClientCodec::new(version: u16, max_frame_bytes: usize) -> ClientCodec<Req, Resp>;
        ConnectError::refusal(it: &ConnectError) -> Option<Refusal>;
        ConnectError::no_common_version(it: &ConnectError) -> Option<&NoCommonVersion>;
        [This: Forward] Forward::serve(it: This) -> ServeForward<This>;
        [T] Growing::into_inner(it: Growing<T>) -> T;
        Hello::of_client(cluster: Option<ClusterId>) -> Hello;
        Hello::of_node(node: NodeId, cluster: ClusterId, generation: u64, storage: StorageId, purpose: Purpose) -> Hello;
        Hello::refusing(it: Hello, refused: Refused) -> Hello;
        Hello::check_received(it: &Hello, ours: &Hello, port: Port) -> Result<(), Refusal>;
        Hello::check_answer(it: &Hello, ours: &Hello, expected: Option<NodeId>) -> Result<(), Refusal>;
        Hello::encode(it: &Hello) -> Vec<u8>;
        Hello::decode(body: &[u8]) -> Result<Hello, HandshakeError>;
        KeyValue::text(it: &KeyValue) -> Result<&str, ValueError>;
        [T: FromStr<Err: Display>] KeyValue::parse(it: &KeyValue) -> Result<T, ValueError>;
        [This: Kv] Kv::serve(it: This) -> ServeKv<This>;
        Link::new(peer: NodeId, address: String, connector: Arc<dyn Connector>, owner: Arc<dyn LinkOwner>,
            options: LinkOptions, seed: u64) -> (Link, LinkTask);
        Link::send(it: &Link, batch: Vec<Envelope>) -> Result<(), Dropped>;
        Link::nudge(it: &Link);
        Link::redirect(it: &Link, addresses: Vec<String>);
        Link::status(it: &Link) -> LinkStatus;
        Link::watch(it: &Link) -> Receiver<LinkStatus>;
        LinkOptions::new(max_frame_bytes: usize) -> LinkOptions;
        [This: LinkOwner] LinkOwner::hello(it: &This) -> Hello;
        ['a, This: LinkOwner] LinkOwner::outdated(it: &'a This, said: &'a Hello) -> BoxFuture<'a, ()>;
        ['a, This: LinkOwner] LinkOwner::admit(it: &'a This, answer: &'a Hello) -> BoxFuture<'a, Result<(), Refused>>;
        [This: LinkOwner] LinkOwner::broken(it: &This, peer: NodeId);
        [This: LinkOwner] LinkOwner::refused(it: &This, peer: NodeId, refusal: Refusal);
        [T] Nested::new(inner: T) -> Nested<T>;
        [T] Nested::into_inner(it: Nested<T>) -> T;
        NoCommonVersion::refusal(it: &NoCommonVersion) -> Refusal;
        NoCommonVersion::mirrored(it: NoCommonVersion) -> NoCommonVersion;
        NoCommonVersion::remedy(it: &NoCommonVersion, name: &str) -> String;
        OrderedTransaction::operations(it: &OrderedTransaction) -> impl Iterator<Item = &OrderedOperation>;
        OrderedTransaction::only_reads(it: &OrderedTransaction) -> bool;
        OrderedTransaction::operation_count(it: &OrderedTransaction) -> usize;
        [This: Peer] Peer::serve(it: This) -> ServePeer<This>;
        Purpose::port(it: Purpose) -> Port;
        RequestMemory::new(bytes: usize) -> RequestMemory;
        RequestMemory::used(it: &RequestMemory) -> u64;
        [Req, Resp] ServerCodec::new(version: u16, max_frame_bytes: usize) -> ServerCodec<Req, Resp>;
        [This: Since] Since::since(it: &This) -> u16;
        [This: Since] Since::translate_errors(it: &mut This, version: u16);
        [This: Snapshots] Snapshots::serve(it: This) -> ServeSnapshots<This>;
        Transaction::operation_count(it: &Transaction) -> usize;
        [T: AsyncWrite + Unpin, C: Future] Turns::poll(it: &mut Turns<T>, connection: Pin<&mut C>, are_many: bool,
            context: &mut Context<'_>) -> Poll<C::Output>;
        Versions::common(it: Versions, other: Versions) -> Option<u16>;
        Versions::nearest(it: Versions, other: Versions) -> (u16, u16);
        WireError::for_version(it: WireError, version: u16) -> WireError;
        client_frame_limit(largest_request_bytes: usize) -> usize;
        [Req: Serialize + Since, Resp: DeserializeOwned] client_transport(io: Io, version: u16, max_frame_bytes: usize)
            -> ClientTransport<Req, Resp>;
        first_release(version: u16) -> &'static str;
        [T] gather(io: T) -> (Gathered<T>, Turns<T>);
        kv_server_transport(io: Io, version: u16, max_frame_bytes: usize) -> ServerTransport<KvRequest, KvResponse>;
        kv_transport_within(io: Io, version: u16, max_frame_bytes: usize, memory: &RequestMemory)
            -> ServerTransport<KvRequest, KvResponse>;
        only(key: &Bytes) -> KeyRange;
        peer_frame_limit(largest_entry_bytes: usize) -> usize;
        [Req: DeserializeOwned, Resp: Serialize + Since] server_transport(io: Io, version: u16, max_frame_bytes: usize)
            -> ServerTransport<Req, Resp>;
        tcp_io(stream: TcpStream) -> std::io::Result<Io>;
        widen_backlog(listener: &TcpListener) -> std::io::Result<()>;
        wire_bytes(envelope: &Envelope) -> usize;
    }

    constants! {
        ANONYMOUS: &str;
        CLIENT_FRAME_BYTES: usize;
        DELIVER_ANSWER_DELAY: AnswerDelay;
        DESCRIPTION_TABLE: u128;
        HELLO_BYTES_MAX: usize;
        HELLO_TIMEOUT: Duration;
        Levels::UNNAMED: Levels;
        NESTING_MAX: u32;
        NEWEST_VERSION: u16;
        OLDEST_VERSION: u16;
        OPERATOR: &str;
        PEER_FRAME_BYTES: usize;
        PEER_FRAME_SLACK_BYTES: usize;
        READER: &str;
        ROOT: &str;
        Refusal::COPY: Refusal;
        Refusal::TLS_REQUIRED: Refusal;
        UNIX_ADDRESS: &str;
        UNNAMED_RELEASE: &str;
        Versions::OURS: Versions;
        Versions::UNNAMED: Versions;
    }

    enums! {
        Permission { Read(a: KeyRange), Write(a: KeyRange), Operate, Admin }
        Secret { None, Password(a: String), Key(a: String), Hash(a: String) }
    }

    fields! {
        AccessReport { enabled: bool, requires_tls: bool, users: Vec<UserReport>, roles: Vec<RoleReport> }
        AnswerDelay { count: usize, time: Duration }
        ConnectOptions { connect_timeout: Duration, in_flight_max: usize, waiting_max: usize, max_frame_bytes: usize }
        [C] Connection { client: C, server: Hello, version: u16, dispatch: BoxFuture<'static, Ended> }
        ForwardedCommand { timeout_ms: u32, command: Bytes, return_previous: bool }
        GetRequest { key: Bytes, revision: Option<u64>, consistency: Consistency }
        Hello { purpose: Purpose, generation: u64, node: Option<NodeId>, cluster: Option<ClusterId>,
            storage: Option<StorageId>, address: Option<String>, refusal: Option<Refusal>, versions: Versions,
            release: String, levels: Option<Levels>, advice: Option<String>, start: Option<u64> }
        Import { after: u64, changes: Vec<Change>, revision: u64, oldest: u64 }
        Levels { lowest: u16, highest: u16, in_force: u16 }
        LinkOptions { queue_batches: usize, in_flight_max: usize, batch_bytes_max: usize, answer_timeout: Duration,
            backoff_min: Duration, backoff_max: Duration, connect: ConnectOptions }
        LoggedIn { user: String, token: String, expires_in_ms: u64 }
        Login { user: String, secret: String, token: String }
        NoCommonVersion { theirs: Program, ours: Program }
        NodeDescription { release: String, levels: Levels, leads_for_ms: u64, advice: Vec<String>, settings: Vec<(String,
            String)>, unix_ms: u64, has_certificate: bool, plain_peers: Vec<u64>, plain_clients: Vec<String> }
        OrderedRead { range: KeyRange, revision: Option<u64>, limit: Option<u64>, reverse: bool, projection: Projection }
        OrderedTransaction { when: Vec<Compare>, then: Vec<OrderedOperation>, otherwise: Vec<OrderedOperation> }
        Program { release: String, versions: Versions }
        RangeRequest { range: KeyRange, limit: Option<u64>, reverse: bool, projection: Projection, revision: Option<u64>,
            consistency: Consistency }
        Refused { refusal: Refusal, advice: Option<String> }
        SessionTag { session: u64, sequence: u64, lowest_unacknowledged: u64 }
        SnapshotChunk { bytes: Bytes, digest: u64 }
        SnapshotDescription { id: u128, pos: LogPos, membership: Bytes, membership_at: LogIndex, description_bytes: u64 }
        TimedRequest { timeout_ms: u32, request: Request }
        Transaction { when: Vec<Compare>, then: Vec<TransactionOperation>, otherwise: Vec<TransactionOperation> }
        TransactionResult { succeeded: bool, results: Vec<Response> }
        Update { key: Bytes, value: Bytes, condition: Condition, return_previous: bool, lease: u64, keep_value: bool,
            keep_lease: bool }
        Versions { lowest: u16, highest: u16 }
        WatchRequest { ranges: Vec<KeyRange>, after: u64, previous: bool, wait_ms: u32 }
        WriteRequest { tag: Option<SessionTag>, operation: WriteOperation }
    }

    open_enums! {
        AccessChange { AddUser { user: String, secret: Secret }, RemoveUser { user: String }, SetSecret { user: String,
            secret: Secret }, SignOut { user: String }, Grant { user: String, role: String }, Revoke { user: String,
            role: String }, AddRole { role: String }, RemoveRole { role: String }, Allow { role: String,
            permission: Permission }, Deny { role: String, permission: Permission }, Enable { token_key: Vec<u8> }, Disable,
            RequireTls(a: bool) }
        AdminRequest { Members, ChangeMembers { changes: Vec<MemberChange> }, TransferLeader { from: Option<u64>,
            to: Option<u64> }, KeepAlive { leases: Vec<u64> }, Leases, RaiseLevel { to: u16 }, Access }
        AdminResponse { Members { revision: u64, members: Vec<MemberStatus> }, HandedOver { leader: Option<u64>,
            term: u64 }, KeptAlive { ttls_ms: Vec<u64> }, Leases(a: Vec<LeaseStatus>), LevelRaised { level: u16 },
            Access(a: Growing<AccessReport>) }
        Check { Exists, Absent, Value(a: Relation, b: Bytes), Version(a: Relation, b: u64), CreateRevision(a: Relation,
            b: u64), ModRevision(a: Relation, b: u64), Lease(a: Relation, b: u64) }
        CompareKeys { One(a: Bytes), Range(a: KeyRange) }
        Condition { Always, Absent, Value(a: Bytes), Revision(a: u64) }
        ConnectError { Io { address: String, source: std::io::Error }, Timeout { address: String, waited: Duration },
            Handshake { address: String, source: HandshakeError } }
        Consistency { Linearizable, AtLeast(a: u64), Stale { max_age_ms: Option<u64> } }
        ForwardRequest { Forward { batch: Vec<ForwardedCommand> }, Administer { timeout_ms: u32, request: AdminRequest } }
        ForwardResponse { Forward(a: Vec<Result<Response, WireError>>), Administer(a: Result<Response, WireError>) }
        FrameError { Io(a: std::io::Error), TooLong { length: usize, limit: usize }, DoesNotFit { limit: usize },
            TooNew { since: u16, spoken: u16 }, Malformed { length: usize, reason: String } }
        HandshakeError { Io(a: std::io::Error), Timeout, Closed, TooLong { length: usize },
            NotThisProtocol { first: Vec<u8> }, Short { length: usize }, Header { found: u32 }, Item { tag: u16,
            reason: &'static str }, NoCommonVersion(a: NoCommonVersion), Purpose { found: u8 }, Refused(a: Refused) }
        KvRequest { Execute { batch: Vec<TimedRequest> }, Status {  }, Ping {  }, Describe {  },
            Login { login: Growing<Login> }, Metrics { open_metrics: bool } }
        KvResponse { Execute(a: Vec<Result<Response, WireError>>), Status(a: NodeStatus), Ping(a: ()),
            Describe(a: Growing<NodeDescription>), Login(a: Result<Growing<LoggedIn>, WireError>), Metrics(a: Result<String,
            WireError>) }
        MemberChange { Add { peer_addr: String, client_addr: String }, Move { id: u64, peer_addr: String,
            client_addr: String }, Promote { id: u64 }, Demote { id: u64 }, Remove { id: u64 }, Replace { remove: u64,
            promote: u64 } }
        OrderedOperation { Put(a: Update), Delete(a: KeyRange), Read(a: OrderedRead),
            Transaction(a: Nested<OrderedTransaction>) }
        PeerRequest { Deliver { batch: Vec<Envelope> } }
        PeerResponse { Deliver(a: ()) }
        Port { Peer, Client }
        Projection { KeyValues, KeysOnly, Count }
        Purpose { Raft, Forward, Snapshot, Client }
        Refusal { Version { found: u32, supported: u32 }, Purpose { port: Port, purpose: u8 }, Cluster { found: u128,
            expected: u128 }, Generation { found: u64, expected: u64 }, UnknownNode { node: u64 }, OwnId { node: u64 },
            Storage { found: u128, expected: u128 }, WrongNode { found: u64, expected: u64 }, Busy { limit: u64 }, Stopping,
            Removed { node: u64, at: u64 }, Unknown { code: u8 } }
        Request { Write(a: WriteRequest), Get(a: GetRequest), Range(a: RangeRequest), Admin(a: AdminRequest),
            Watch(a: WatchRequest) }
        Response { Session { id: u64 }, Written { revision: u64, previous: Option<KeyValue> }, Deleted { revision: u64,
            count: u64, previous: Option<KeyValue> }, Refused { revision: u64, current: Option<KeyValue> },
            Value { revision: u64, found: Option<KeyValue> }, Page { revision: u64, items: Vec<KeyValue>, more: bool },
            Count { revision: u64, count: u64 }, Admin(a: AdminResponse), Transaction { revision: u64,
            result: Nested<TransactionResult> }, Lease { lease: u64, ttl_ms: u64 }, Compacted { oldest: u64 },
            Changes { revision: u64, changes: Vec<Change> } }
        SnapshotAsk { Describe { at_least: LogIndex, begun: Option<u128> }, Read { snapshot: u128, table: u128, offset: u64,
            max_bytes: u32 } }
        SnapshotPart { Description(a: SnapshotDescription), Chunk(a: SnapshotChunk) }
        SnapshotRefusal { NotNow { node: u64, reason: String }, Unknown { node: u64 }, Damaged { node: u64,
            reason: String } }
        SnapshotsRequest { Fetch { ask: SnapshotAsk } }
        SnapshotsResponse { Fetch(a: Result<SnapshotPart, SnapshotRefusal>) }
        TransactionOperation { Put { key: Bytes, value: Bytes, lease: u64, return_previous: bool }, Delete { key: Bytes,
            return_previous: bool }, DeleteRange { range: KeyRange }, Get { key: Bytes }, Range { range: KeyRange,
            limit: Option<u64>, reverse: bool, projection: Projection }, Transaction(a: Nested<Transaction>) }
        WireError { NotLeader { node: u64, hint: Option<u64>, hint_addr: Option<String> }, NoLeader { node: u64 },
            Overloaded { node: u64, retry_after_ms: u32 }, Timeout { node: u64 }, OutcomeUnknown { node: u64,
            reason: String }, TooLarge { node: u64, what: String, size: u64, limit: u64, setting: String },
            BadInput { reason: String }, Compacted { requested: u64, oldest: u64 }, FutureRevision { node: u64,
            requested: u64, current: u64 }, SessionExpired { session: u64 }, BadSequence { session: u64, sequence: u64,
            reason: String }, TooStale { node: u64, age_ms: u64, max_age_ms: u64 }, ShuttingDown { node: u64 },
            Storage { node: u64, reason: String }, ChangeRefused { node: u64, reason: String, retry_after_ms: u32 },
            NoSpace { node: u64, free: u64, needed: u64 }, LeaseNotFound { lease: u64 }, Unsupported { node: u64,
            reason: String, advice: String }, Denied { node: u64, reason: String, advice: String },
            LoginRefused { node: u64, reason: String, retry_after_ms: u32 } }
        WriteOperation { RegisterSession, Put { key: Bytes, value: Bytes, condition: Condition, return_previous: bool },
            Delete { key: Bytes, condition: Condition, return_previous: bool }, DeleteRange { range: KeyRange },
            Transaction(a: Transaction), GrantLease { ttl_ms: u64 }, RevokeLease { lease: u64 }, Compact { revision: u64 },
            RaiseRevision { revision: u64 }, Update(a: Growing<Update>), Access(a: AccessChange),
            Ordered(a: OrderedTransaction), GrantLeaseAs { lease: u64, ttl_ms: u64 }, Import(a: Import) }
    }

    structs! {
        RoleReport { name: String, permissions: Vec<Permission> }
        UserReport { name: String, roles: Vec<String>, has_secret: bool }
    }

    traits! {
        Clone, Default, Eq, std::fmt::Debug, Send, Sync => AccessReport, Secret;
        Clone, Eq, std::hash::Hash, std::fmt::Debug, Display, Send, Sync => Permission;
        Clone, Eq, std::fmt::Debug, Send, Sync => RoleReport, UserReport;
        Clone, Eq, std::fmt::Debug, Display, std::error::Error, Send, Sync => ValueError;
    }

    tuples! {
        ClusterId(u128);
        StorageId(u128);
    }
}

mod handshake {
    use raft_rpc::handshake::{
        ClusterId, HELLO_BYTES_MAX, HELLO_TIMEOUT, HandshakeError, Hello, Port, Purpose, StorageId,
        answer, dial, first_bytes, receive, receive_after,
    };

    use raft_rpc::Io;

    async_calls! {
        answer(io: &mut Io, ours: &Hello) -> Result<(), HandshakeError>;
        dial(io: &mut Io, ours: &Hello) -> Result<(Hello, u16), HandshakeError>;
        first_bytes(io: &mut Io) -> Result<[u8; 4], HandshakeError>;
        receive(io: &mut Io, ours: &Hello, port: Port) -> Result<(Hello, u16), HandshakeError>;
        receive_after(first: [u8; 4], io: &mut Io, ours: &Hello, port: Port) -> Result<(Hello, u16), HandshakeError>;
    }
}

mod tls {
    use raft_rpc::tls::{Authority, GRACE, Holder, Identity, TlsConnector, TlsError, TlsServer};

    use raft_rpc::{Connector, Io, Port};
    use std::{path::Path, path::PathBuf, sync::Arc, time::Duration};

    async_calls! {
        TlsConnector::secure(it: &TlsConnector, address: &str, io: Io) -> std::io::Result<(Io, Option<Holder>)>;
        TlsServer::accept(it: &TlsServer, io: Io, port: Port) -> std::io::Result<(Io, Option<Holder>)>;
    }

    calls! {
        Authority::create(directory: &Path) -> Result<Authority, TlsError>;
        Authority::open(directory: &Path) -> Result<Authority, TlsError>;
        Authority::sign(it: &Authority, holder: &Holder, hosts: &[String]) -> Result<[PathBuf; 2], TlsError>;
        Identity::read(cert: &Path, key: &Path) -> Result<Identity, TlsError>;
        TlsConnector::new(ca: &Path, identity: Option<&Identity>) -> Result<TlsConnector, TlsError>;
        TlsConnector::of_node(ca: &Path, identity: &Identity, grace: Duration) -> Result<TlsConnector, TlsError>;
        TlsConnector::to_etcd(ca: &Path, identity: Option<&Identity>) -> Result<TlsConnector, TlsError>;
        TlsConnector::over(it: TlsConnector, connector: Arc<dyn Connector>) -> TlsConnector;
        TlsServer::new(ca: &Path, identity: &Identity, grace: Duration) -> Result<TlsServer, TlsError>;
    }

    constants! {
        Authority::CERTIFICATE: &str;
        GRACE: Duration;
    }

    enums! {
        TlsError { File { file: PathBuf, source: std::io::Error }, Missing { file: PathBuf, what: &'static str },
            Exposed { file: PathBuf }, Mismatch { key: PathBuf, cert: PathBuf }, Unusable { file: PathBuf,
            reason: String } }
    }

    fields! {
        Identity { holder: Option<Holder> }
        TlsServer { expires_at: Option<u64> }
    }

    traits! {
        std::fmt::Debug, Send, Sync => Authority;
        Clone, std::fmt::Debug, Send, Sync => Identity, TlsConnector, TlsServer;
        std::fmt::Debug, std::fmt::Display, std::error::Error, Send, Sync => TlsError;
    }
}
