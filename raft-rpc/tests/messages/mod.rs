//! A sample of every message. Field values are distinct, so that swapped
//! fields are detected. Shared by the golden and mutation tests.

mod access;
mod backups;
mod inspection;
mod peer;
mod repair;
mod responses;
mod space;
mod transactions;

use bytes::{Bytes, BytesMut};
use kv_types::*;
use raft_core::{Envelope, LogIndex, LogPos, NodeId, Term};
use raft_rpc::*;
use serde::{Serialize, de::DeserializeOwned};
use tarpc::{ClientMessage, Request as RpcRequest, Response as RpcResponse, ServerError};
use tokio_util::codec::{Decoder, Encoder};

use self::transactions::{ordered, transaction};

/// The frame limit of these tests, in bytes.
pub(crate) const LIMIT: usize = 1024 * 1024;

/// The decoder that reads a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    Hello,
    NativeRequest,
    NativeResponse,
    PeerRequest,
    PeerResponse,
    LeaderRequest,
    LeaderResponse,
    SnapshotsRequest,
    SnapshotsResponse,
    RepairsRequest,
    RepairsResponse,
}

/// A named frame.
pub(crate) struct Sample {
    pub(crate) name: String,
    pub(crate) side: Side,
    pub(crate) bytes: Vec<u8>,
}

/// Decodes one frame and re-encodes it. Returns `Ok(None)` if the frame is incomplete.
pub(crate) fn rewrite(side: Side, bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
    match side {
        Side::Hello => rewrite_hello(bytes),
        Side::NativeRequest => rewrite_request::<NativeRequest>(bytes),
        Side::PeerRequest => rewrite_request::<PeerRequest>(bytes),
        Side::LeaderRequest => rewrite_request::<LeaderRequest>(bytes),
        Side::SnapshotsRequest => rewrite_request::<SnapshotsRequest>(bytes),
        Side::NativeResponse => rewrite_response::<NativeResponse>(bytes),
        Side::PeerResponse => rewrite_response::<PeerResponse>(bytes),
        Side::LeaderResponse => rewrite_response::<LeaderResponse>(bytes),
        Side::SnapshotsResponse => rewrite_response::<SnapshotsResponse>(bytes),
        Side::RepairsRequest => rewrite_request::<RepairsRequest>(bytes),
        Side::RepairsResponse => rewrite_response::<RepairsResponse>(bytes),
    }
}

fn rewrite_hello(bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let Some((length, body)) = bytes.split_first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > HELLO_BYTES_MAX {
        return Err("too long".to_owned());
    }
    let Some(body) = body.get(..length) else { return Ok(None) };
    Hello::decode(body).map(|hello| Some(hello.encode())).map_err(|error| error.to_string())
}

fn rewrite_request<Req: Since + Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<Option<Vec<u8>>, String> {
    let reader = ServerCodec::<Req, PeerResponse>::new(LIMIT);
    rewrite_by(reader, ClientCodec::<Req, PeerResponse>::new(NEWEST_VERSION, LIMIT), bytes)
}

fn rewrite_response<Resp: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<Option<Vec<u8>>, String> {
    let reader = ClientCodec::<PeerRequest, Resp>::new(NEWEST_VERSION, LIMIT);
    rewrite_by(reader, ServerCodec::<PeerRequest, Resp>::new(LIMIT), bytes)
}

fn rewrite_by<R, W>(mut reader: R, mut writer: W, bytes: &[u8]) -> Result<Option<Vec<u8>>, String>
where
    R: Decoder<Error = FrameError>,
    W: Encoder<R::Item, Error = FrameError>,
{
    let decoded = reader.decode(&mut BytesMut::from(bytes)).map_err(|error| error.to_string())?;
    let Some(message) = decoded else { return Ok(None) };
    let mut out = BytesMut::new();
    if let Err(error) = writer.encode(message, &mut out) {
        assert!(out.is_empty(), "{error}, and it leaves {out:02x?}");
        return Err(error.to_string());
    }
    Ok(Some(out.to_vec()))
}

/// Returns all samples.
pub(crate) fn samples() -> Vec<Sample> {
    let mut samples = Samples(Vec::new());
    for (name, hello) in hellos() {
        let from_0_1_0 = Hello {
            versions: Versions::UNNAMED,
            release: UNNAMED_RELEASE.to_owned(),
            ..hello.clone()
        };
        samples.hello(&name, &from_0_1_0);
    }
    let levels = Some(Levels { lowest: 1, highest: 3, in_force: 2 });
    let refusal = Some(Refusal::Version { found: 7, supported: 8 });
    let advice = Some("install release 2.0 or newer".to_owned());
    for (name, hello) in [
        ("hello with versions and release", node_hello()),
        ("hello with levels", Hello { levels, ..node_hello() }),
        ("hello with refusal and advice", Hello { refusal, advice, ..node_hello() }),
    ] {
        samples.hello(name, &hello);
    }
    for (name, request) in kv_requests() {
        let batch = vec![TimedRequest { timeout_ms: 4_000, request }];
        samples.request(
            Side::NativeRequest,
            &format!("kv execute, {name}"),
            NativeRequest::Execute { batch },
        );
    }
    for (at, change) in access::changes().into_iter().enumerate() {
        let operation = WriteOperation::Access(change);
        let request = Request::Write(WriteRequest { tag: None, operation });
        let batch = vec![TimedRequest { timeout_ms: 4_000, request }];
        let name = format!("kv execute, change {at} of access");
        samples.request(Side::NativeRequest, &name, NativeRequest::Execute { batch });
    }
    samples.request(Side::NativeRequest, "kv status", NativeRequest::Status {});
    samples.request(Side::NativeRequest, "kv ping", NativeRequest::Ping {});
    samples.request(Side::NativeRequest, "kv describe", NativeRequest::Describe {});
    let (user, secret, token) = ("ci".to_owned(), "secret".to_owned(), "token".to_owned());
    let login = Growing(Login { user: user.clone(), secret, token: token.clone() });
    samples.request(Side::NativeRequest, "kv login", NativeRequest::Login { login });
    samples.request(
        Side::NativeRequest,
        "kv metrics",
        NativeRequest::Metrics { open_metrics: true },
    );
    let logged_in = Growing(LoggedIn { user, token, expires_in_ms: 3_600_000 });
    samples.response(
        Side::NativeResponse,
        "kv answer, login",
        NativeResponse::Login(Ok(logged_in)),
    );
    let metrics = NativeResponse::Metrics(Ok("up 1".to_owned()));
    samples.response(Side::NativeResponse, "kv answer, metrics", metrics);
    samples.cancel::<NativeRequest>(Side::NativeRequest, "kv cancel");

    for (name, answer) in responses::responses() {
        samples.response(
            Side::NativeResponse,
            &format!("kv answer, {name}"),
            NativeResponse::Execute(vec![answer]),
        );
    }
    samples.response(Side::NativeResponse, "kv answer, status", NativeResponse::Status(status()));
    samples.response(Side::NativeResponse, "kv answer, ping", NativeResponse::Ping(()));
    let description = NativeResponse::Describe(Growing(inspection::description()));
    samples.response(Side::NativeResponse, "kv answer, description", description);
    inspection::add_samples(&mut samples);
    samples.failure::<NativeResponse>(Side::NativeResponse, "kv failure");

    for (name, msg) in peer::messages() {
        let envelope = Envelope { from: node(2), to: node(3), term: Term(7), msg };
        let batch = vec![envelope];
        samples.request(
            Side::PeerRequest,
            &format!("peer deliver, {name}"),
            PeerRequest::Deliver { batch, is_probe: false },
        );
    }
    samples.response(Side::PeerResponse, "peer answer", PeerResponse::Delivered);

    let request = AdminRequest::TransferLeader { from: Some(2), to: Some(3) };
    samples.request(
        Side::LeaderRequest,
        "administer",
        LeaderRequest::Administer { timeout_ms: 900, request },
    );
    let written = Ok(Response::Written { revision: Revision(9), previous: None }.into());
    let response = LeaderResponse::Write(vec![written, Err(Fault::NoLeader { node: node(3) })]);
    samples.response(Side::LeaderResponse, "forward answer", response);
    for (name, ask) in snapshot_requests() {
        let request = SnapshotsRequest::Fetch { ask };
        samples.request(Side::SnapshotsRequest, &format!("snapshot {name}"), request);
    }
    for (name, answer) in snapshot_responses() {
        let response = SnapshotsResponse::Fetch(answer);
        samples.response(Side::SnapshotsResponse, &format!("snapshot answer, {name}"), response);
    }
    repair::add_samples(&mut samples);
    samples.0
}

fn snapshot_requests() -> [(&'static str, SnapshotAsk); 3] {
    let describe = |begun| SnapshotAsk::Describe { at_least: LogIndex(300), begun };
    let (snapshot, table) = (0x0a0b, 0x0c0d);
    [
        ("describe", describe(None)),
        ("describe, begun", describe(Some(0x0a0b))),
        ("read", SnapshotAsk::Read { snapshot, table, offset: 700, max_bytes: 1 << 20 }),
    ]
}

fn snapshot_responses() -> Vec<(&'static str, Result<SnapshotPart, SnapshotRefusal>)> {
    let description = SnapshotDescription {
        id: 0x0a0b,
        pos: LogPos { term: Term(7), index: LogIndex(400) },
        membership: bytes("members"),
        membership_at: LogIndex(350),
        description_bytes: 900,
    };
    let chunk = SnapshotChunk { bytes: bytes("some of a table"), digest: 0x0102_0304_0506_0708 };
    let reason = || "why".to_owned();
    vec![
        ("description", Ok(SnapshotPart::Description(description))),
        ("chunk", Ok(SnapshotPart::Chunk(chunk))),
        ("not now", Err(SnapshotRefusal::NotNow { node: node(3), reason: reason() })),
        ("unknown", Err(SnapshotRefusal::Unknown { node: node(3) })),
        ("damaged", Err(SnapshotRefusal::Damaged { node: node(3), reason: reason() })),
    ]
}

struct Samples(Vec<Sample>);

impl Samples {
    fn push(&mut self, side: Side, name: &str, mut bytes: Vec<u8>) {
        // The time left, which follows length, kind and id, depends on the clock. Replace it with a constant.
        if bytes.get(4) == Some(&1) {
            bytes[13..17].copy_from_slice(&5_000_u32.to_le_bytes());
        }
        self.0.push(Sample { name: name.to_owned(), side, bytes });
    }

    fn hello(&mut self, name: &str, hello: &Hello) {
        self.push(Side::Hello, name, hello.encode());
    }

    fn request<Req: Since + Serialize>(&mut self, side: Side, name: &str, message: Req) {
        let context = context_for(std::time::Duration::from_secs(5));
        let request = ClientMessage::Request(RpcRequest { context, id: 0x0102_0304, message });
        self.frame(
            side,
            name,
            ClientCodec::<Req, PeerResponse>::new(OLDEST_VERSION, LIMIT),
            request,
        );
    }

    fn cancel<Req: Since + Serialize>(&mut self, side: Side, name: &str) {
        let trace_context = tarpc::trace::Context::default();
        let cancel = ClientMessage::Cancel { trace_context, request_id: 0x0506 };
        self.frame(
            side,
            name,
            ClientCodec::<Req, PeerResponse>::new(OLDEST_VERSION, LIMIT),
            cancel,
        );
    }

    fn response<Resp: Serialize>(&mut self, side: Side, name: &str, message: Resp) {
        let response = RpcResponse { request_id: 0x0102_0304, message: Ok(message) };
        self.frame(side, name, ServerCodec::<(), Resp>::new(LIMIT), response);
    }

    fn failure<Resp: Serialize>(&mut self, side: Side, name: &str) {
        let error = ServerError::new(std::io::ErrorKind::Other, "too much".to_owned());
        let response = RpcResponse { request_id: 0x0102_0304, message: Err(error) };
        self.frame(side, name, ServerCodec::<(), Resp>::new(LIMIT), response);
    }

    fn frame<M, C: Encoder<M, Error = FrameError>>(
        &mut self,
        side: Side,
        name: &str,

        mut codec: C,
        message: M,
    ) {
        let mut out = BytesMut::new();
        codec.encode(message, &mut out).expect("a small message fits");
        self.push(side, name, out.to_vec());
    }
}

pub(crate) fn node_hello() -> Hello {
    let hello = Hello::of_node(node(2), ClusterId(0xc1), 3, StorageId(0x51), Purpose::Raft);
    let address = Some("127.0.0.1:4332".to_owned());
    let versions = Versions { lowest: 6, highest: 7 };
    Hello { address, release: "0.2.0".to_owned(), versions, ..hello }
}

pub(crate) fn refusals() -> Vec<Refusal> {
    vec![
        Refusal::Version { found: 2, supported: 1 },
        Refusal::Purpose { port: Port::Peer, purpose: 4 },
        Refusal::Purpose { port: Port::Client, purpose: 1 },
        Refusal::Cluster { found: 0xc2, expected: 0xc1 },
        Refusal::Generation { found: 1, expected: 3 },
        Refusal::UnknownNode { node: 9 },
        Refusal::OwnId { node: 2 },
        Refusal::Storage { found: 0x52, expected: 0x51 },
        Refusal::WrongNode { found: 3, expected: 2 },
        Refusal::Busy { limit: 1_000 },
        Refusal::Stopping,
        Refusal::Removed { node: 2, at: 43 },
        Refusal::Unknown { code: 200 },
    ]
}

/// Returns the handshake messages.
pub(crate) fn hellos() -> Vec<(String, Hello)> {
    let client = Hello { release: "0.2.0".to_owned(), ..Hello::of_client(None) };
    let mut all = vec![("hello of a client".to_owned(), client)];
    for purpose in [Purpose::Raft, Purpose::Forward, Purpose::Snapshot] {
        all.push((format!("hello of a node, {purpose}"), Hello { purpose, ..node_hello() }));
    }
    for refusal in refusals() {
        let hello = Hello { refusal: Some(refusal), ..node_hello() };
        all.push((format!("hello with refusal: {refusal}"), hello));
    }
    all
}

fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("not zero")
}

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn key_value() -> KeyValue {
    KeyValue {
        key: bytes("key"),
        value: bytes("value"),
        create_revision: Revision(3),
        mod_revision: Revision(5),
        version: 2,
        lease: LeaseId::NONE,
    }
}

fn kv_requests() -> Vec<(&'static str, Request)> {
    let tag = Some(SessionTag { session: 300, sequence: 17, lowest_unacknowledged: 16 });
    let write = |operation| Request::Write(WriteRequest { tag, operation });
    let put = |condition| WriteOperation::Put {
        key: bytes("key"),
        value: bytes("value"),
        condition,
        return_previous: true,
    };
    let range = |projection, limit, reverse, end, revision| {
        Request::Range(RangeRequest {
            range: KeyRange { start: bytes("a"), end },
            limit,
            reverse,
            projection,
            revision,
            consistency: Consistency::AtLeast(Revision(40)),
        })
    };
    vec![
        (
            "register session",
            Request::Write(WriteRequest { tag: None, operation: WriteOperation::RegisterSession }),
        ),
        ("put", write(put(Condition::Always))),
        ("put if absent", write(put(Condition::Absent))),
        ("put if value", write(put(Condition::Value(bytes("old"))))),
        ("put if revision", write(put(Condition::Revision(Revision(5))))),
        (
            "delete",
            write(WriteOperation::Delete {
                key: bytes("key"),
                condition: Condition::Always,
                return_previous: false,
            }),
        ),
        (
            "delete range",
            write(WriteOperation::DeleteRange {
                range: KeyRange { start: bytes("a"), end: Some(bytes("b")) },
            }),
        ),
        (
            "get",
            Request::Get(GetRequest {
                key: bytes("key"),
                revision: None,
                consistency: Consistency::Linearizable,
            }),
        ),
        (
            "get stale",
            Request::Get(GetRequest {
                key: bytes("key"),
                revision: Some(Revision(12)),
                consistency: Consistency::Stale { max_age_ms: Some(10_000) },
            }),
        ),
        ("range", range(Projection::KeyValues, Some(100), false, Some(bytes("b")), None)),
        ("range keys", range(Projection::KeysOnly, None, true, None, Some(Revision(8)))),
        ("range count", range(Projection::Count, None, false, None, None)),
        ("members", Request::Admin(AdminRequest::Members)),
        ("change members", Request::Admin(AdminRequest::ChangeMembers { changes: changes() })),
        (
            "transfer leader",
            Request::Admin(AdminRequest::TransferLeader { from: None, to: Some(1) }),
        ),
        ("transaction", write(WriteOperation::Transaction(transaction()))),
        ("grant lease", write(WriteOperation::GrantLease { ttl_ms: 10_000 })),
        ("revoke lease", write(WriteOperation::RevokeLease { lease: LeaseId(300) })),
        ("compact", write(WriteOperation::Compact { revision: Revision(40_211) })),
        (
            "raise revision",
            write(WriteOperation::RaiseRevision { revision: Revision(10_000_000_812) }),
        ),
        (
            "keep alive",
            Request::Admin(AdminRequest::KeepAlive { leases: vec![LeaseId(300), LeaseId(301)] }),
        ),
        ("leases", Request::Admin(AdminRequest::Leases)),
        ("raise level", Request::Admin(AdminRequest::RaiseLevel { to: 2 })),
        (
            "update",
            write(WriteOperation::Update(Growing(Update {
                key: bytes("key"),
                value: bytes("value"),
                condition: Condition::Revision(Revision(5)),
                return_previous: true,
                lease: LeaseId(300),
                keep_value: false,
                keep_lease: true,
            }))),
        ),
        ("access", Request::Admin(AdminRequest::Access)),
        ("access backup", Request::Admin(AdminRequest::AccessBackup)),
        ("lock keys", Request::Admin(AdminRequest::LockKeys { queue: Some("nightly".into()) })),
        (
            "stamps",
            Request::Admin(AdminRequest::Stamps { changes: vec![(Revision(7), "mode".into())] }),
        ),
        ("revision at", Request::Admin(AdminRequest::RevisionAt { unix_ms: 1_772_356_200_123 })),
        (
            "record backup",
            Request::Admin(AdminRequest::RecordBackup { unix_ms: 1_772_356_200_123 }),
        ),
        ("list backups", backups::request(BackupRequest::List)),
        ("report backup", backups::report()),
        ("drop backup", backups::change(BackupChange::Drop { name: "name".to_owned() })),
        ("release holds", backups::change(BackupChange::Release { upto: Revision(812) })),
        ("begin incarnation", backups::begin()),
        ("held changes", backups::changes()),
        ("defragment", Request::Admin(AdminRequest::Defragment)),
        ("space", space::request()),
        ("ordered transaction", write(WriteOperation::Ordered(ordered()))),
        (
            "grant lease as",
            write(WriteOperation::GrantLeaseAs { lease: LeaseId(7), ttl_ms: 10_000 }),
        ),
        (
            "import",
            write(WriteOperation::Import(Import {
                after: Revision(1),
                changes: vec![Change {
                    revision: Revision(300),
                    key: bytes("key"),
                    now: Some(key_value()),
                    previous: None,
                }],
                revision: Revision(301),
                oldest: Revision(2),
            })),
        ),
        (
            "watch",
            Request::Watch(WatchRequest {
                ranges: vec![KeyRange { start: bytes("a"), end: Some(bytes("b")) }],
                after: Revision(812),
                previous: true,
                wait_ms: 30_000,
            }),
        ),
    ]
}

fn changes() -> Vec<MemberChange> {
    let (peer_addr, client_addr) = ("h:4335".to_owned(), "h:3335".to_owned());
    vec![
        MemberChange::Add { peer_addr: peer_addr.clone(), client_addr: client_addr.clone() },
        MemberChange::Move { id: 3, peer_addr, client_addr },
        MemberChange::Promote { id: 4 },
        MemberChange::Demote { id: 2 },
        MemberChange::Remove { id: 1 },
        MemberChange::Replace { remove: 6, promote: 7 },
    ]
}

fn status() -> NodeStatus {
    NodeStatus {
        id: 2,
        cluster_id: "00112233445566778899aabbccddeeff".to_owned(),
        version: "0.1.0".to_owned(),
        role: Role::Follower,
        voter: true,
        term: 5,
        leader: Some(1),
        revision: Revision(812),
        last_index: 903,
        commit_index: 902,
        applied_index: 901,
        state_hash: "0123456789abcdef".to_owned(),
        storage: StorageState::Ok,
        alarms: vec!["an alarm".to_owned()],
        elections: 1,
        role_changes: 2,
        connection_changes: 6,
        forwarded: 4,
        members: vec![MemberStatus {
            id: 2,
            peer_addr: "127.0.0.1:4332".to_owned(),
            client_addr: "127.0.0.1:3332".to_owned(),
            voter: true,
        }],
        peers: vec![PeerStatus { id: 1, connected: true, changes: 3 }],
    }
}
