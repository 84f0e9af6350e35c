//! [`Session`]: one client of one front end.

use std::{fmt::Write as _, sync::Arc};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use etcd_wire::{
    client::Channel,
    messages::{self as etcd, WatchResponse},
};
use kv_types::{
    self as native, AccessChange, AdminRequest, AdminResponse, Check, CompareKeys, Condition,
    Consistency, Growing, KeyRange, LeaseId, Login, Projection, Relation, Request, Response,
    Revision, TimedRequest, TransactionOperation, WriteOperation, WriteRequest,
};
use raft_rpc::{ConnectOptions, Connector, NativeClient, call_within, connect_client};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::AsyncBufReadExt as _;
use xxhash_rust::xxh3::xxh3_128;

use crate::{FrontEnd, HttpResponse, Op, Outcome, Rejection, WAIT_LIMIT, in_time, texts};

pub const WATCH: &str = "etcdserverpb.Watch/Watch";
pub const KEEP_ALIVE: &str = "etcdserverpb.Lease/LeaseKeepAlive";

enum Link {
    Native(NativeClient),
    Grpc(Channel),
    /// A connection for each request.
    Http,
}

pub struct Session {
    front_end: FrontEnd,
    connector: Arc<dyn Connector>,
    endpoint: String,
    link: Link,
    pub token: String,
}

impl Session {
    pub async fn connect(
        front_end: FrontEnd,
        connector: Arc<dyn Connector>,
        endpoint: String,
    ) -> Self {
        let link = match front_end {
            FrontEnd::Native => {
                let options = ConnectOptions { connect_timeout: WAIT_LIMIT, ..Default::default() };
                let connection = connect_client(&*connector, &endpoint, None, &options).await;
                let connection = connection.unwrap();
                drop(kv_runtime::spawn(connection.dispatch));
                Link::Native(connection.client)
            }
            FrontEnd::Grpc => {
                let io = connector.connect(&endpoint).await.unwrap();
                Link::Grpc(Channel::over(io).await.unwrap())
            }
            FrontEnd::Json | FrontEnd::Console => Link::Http,
        };
        Self { front_end, connector, endpoint, link, token: String::new() }
    }

    pub async fn login(&mut self, user: &str, secret: &str) -> Result<(), Rejection> {
        let (user, secret) = (user.to_owned(), secret.to_owned());
        self.token = match &self.link {
            Link::Native(client) => {
                let login = Growing(Login { user, secret, token: String::new() });
                call_within(WAIT_LIMIT, |context| client.login(context, login))
                    .await
                    .unwrap()?
                    .0
                    .token
            }
            Link::Http if self.front_end == FrontEnd::Console => {
                let form = json!({ "user": user, "secret": secret }).to_string();
                let (head, _body) = self.console("POST /login", &form).await?;
                let (_, cookie) = head.split_once("kv-token=").unwrap();
                cookie.split_once(';').unwrap().0.to_owned()
            }
            Link::Grpc(_) | Link::Http => {
                let request = etcd::AuthenticateRequest { name: user, password: secret };
                let method = ("etcdserverpb.Auth/Authenticate", "auth/authenticate");
                self.unary::<etcd::AuthenticateResponse>(method, &request).await?.token
            }
        };
        Ok(())
    }

    pub async fn run(&mut self, op: Op<'_>) -> Outcome {
        assert!(self.front_end.supports(op), "{:?} has no {op:?}", self.front_end);
        in_time(async {
            match (op, self.front_end) {
                (Op::Login { user, secret }, _) => self.login(user, secret).await.map(|()| vec![]),
                (_, FrontEnd::Native) => self.run_native(op).await,
                (_, FrontEnd::Grpc | FrontEnd::Json) => self.run_etcd(op).await,
                (_, FrontEnd::Console) => self.run_console(op).await,
            }
        })
        .await
    }

    pub async fn execute(&self, request: Request) -> Result<Response, Rejection> {
        let Link::Native(client) = &self.link else { panic!("not a native session") };
        let timeout_ms = WAIT_LIMIT.as_millis().try_into().unwrap();
        let batch = vec![TimedRequest { timeout_ms, request }];
        Ok(call_within(WAIT_LIMIT, |context| client.execute(context, batch))
            .await
            .unwrap()
            .remove(0)?)
    }

    pub async fn change_access(&self, change: AccessChange) {
        self.execute(write(WriteOperation::Access(change))).await.unwrap();
    }

    /// Writes a key that is attached to `lease`, or to none for 0. Returns the revision.
    pub async fn put(&self, key: &str, lease: LeaseId) -> Revision {
        let transaction = native::Transaction {
            when: vec![],
            then: vec![native_put(key, lease)],
            otherwise: vec![],
        };
        match self.execute(write(WriteOperation::Transaction(transaction))).await.unwrap() {
            Response::Transaction { revision, .. } => revision,
            other => panic!("{other:?}"),
        }
    }

    pub fn channel(&self) -> Channel {
        let Link::Grpc(channel) = &self.link else { panic!("not a gRPC session") };
        match &*self.token {
            "" => channel.clone(),
            token => channel.clone().with_token(token).unwrap(),
        }
    }

    async fn run_native(&self, op: Op<'_>) -> Outcome {
        let (consistency, condition) = (Consistency::Linearizable, Condition::Always);
        let request = match op {
            Op::Get(key) => {
                Request::Get(native::GetRequest { key: bytes(key), revision: None, consistency })
            }
            Op::Range(keys) => Request::Range(native::RangeRequest {
                range: KeyRange::prefix(bytes(keys)),
                limit: None,
                reverse: false,
                projection: Projection::KeyValues,
                revision: None,
                consistency,
            }),
            Op::Put(key, size) => {
                let (key, value) = (bytes(key), value(size));
                write(WriteOperation::Put { key, value, condition, return_previous: false })
            }
            Op::Delete(key) => {
                write(WriteOperation::Delete { key: bytes(key), condition, return_previous: false })
            }
            Op::DeleteRange(keys) => {
                write(WriteOperation::DeleteRange { range: KeyRange::prefix(bytes(keys)) })
            }
            Op::Txn { absent, put, delete } => {
                let keys = CompareKeys::One(bytes(absent));
                let delete =
                    TransactionOperation::Delete { key: bytes(delete), return_previous: false };
                write(WriteOperation::Transaction(native::Transaction {
                    when: vec![native::Compare { keys, check: Check::Version(Relation::Equal, 0) }],
                    then: vec![native_put(put, LeaseId::NONE), delete],
                    otherwise: vec![],
                }))
            }
            Op::Watch(key) => native_watch(key, Revision(1)),
            Op::Grant { lease, seconds } => {
                write(WriteOperation::GrantLeaseAs { lease, ttl_ms: seconds * 1_000 })
            }
            Op::KeepAlive(lease) => Request::Admin(AdminRequest::KeepAlive { leases: vec![lease] }),
            Op::Revoke(lease) => write(WriteOperation::RevokeLease { lease }),
            Op::Leases => Request::Admin(AdminRequest::Leases),
            Op::AddRole(role) => {
                write(WriteOperation::Access(AccessChange::AddRole { role: role.to_owned() }))
            }
            Op::LeaseKeys(_) | Op::Login { .. } => unreachable!("handled by `run`"),
        };
        Ok(match (self.execute(request).await?, op) {
            (Response::Value { found, .. }, _) => texts(found.map(|it| it.key)),
            (Response::Page { items, .. }, _) => texts(items.into_iter().map(|it| it.key)),
            (Response::Changes { changes, .. }, _) => texts(changes.into_iter().map(|it| it.key)),
            (Response::Admin(AdminResponse::Leases(all)), _) => ids(all.iter().map(|it| it.lease)),
            (Response::Admin(AdminResponse::KeptAlive { ttls_ms }), Op::KeepAlive(lease)) => {
                ids((ttls_ms[0] > 0).then_some(lease))
            }
            _ => vec![],
        })
    }

    async fn run_etcd(&self, op: Op<'_>) -> Outcome {
        const RANGE: (&str, &str) = ("etcdserverpb.KV/Range", "kv/range");
        let end = |keys: &str| KeyRange::prefix(bytes(keys)).end.unwrap();
        let put = |key, size| etcd::PutRequest {
            key: bytes(key),
            value: value(size),
            ..Default::default()
        };
        let delete = |key, range_end| etcd::DeleteRangeRequest {
            key: bytes(key),
            range_end,
            ..Default::default()
        };
        let lease = |lease: LeaseId| etcd::LeaseRequest { id: lease.0.cast_signed() };
        match op {
            Op::Get(key) | Op::Range(key) => {
                let range_end = if let Op::Get(_) = op { Bytes::new() } else { end(key) };
                let request =
                    etcd::RangeRequest { key: bytes(key), range_end, ..Default::default() };
                let response: etcd::RangeResponse = self.unary(RANGE, &request).await?;
                Ok(texts(response.kvs.into_iter().map(|it| it.key)))
            }
            Op::Put(key, size) => {
                self.ack(("etcdserverpb.KV/Put", "kv/put"), &put(key, size)).await
            }
            Op::Delete(key) | Op::DeleteRange(key) => {
                let range_end = if let Op::Delete(_) = op { Bytes::new() } else { end(key) };
                let method = ("etcdserverpb.KV/DeleteRange", "kv/deleterange");
                self.ack(method, &delete(key, range_end)).await
            }
            Op::Txn { absent, put: written, delete: deleted } => {
                let operand = Some(etcd::Operand::Version(0));
                let success = [
                    etcd::Operation::Put(put(written, 1)),
                    etcd::Operation::DeleteRange(delete(deleted, Bytes::new())),
                ];
                let request = etcd::TxnRequest {
                    compare: vec![etcd::Compare {
                        key: bytes(absent),
                        operand,
                        ..Default::default()
                    }],
                    success: success.map(|it| etcd::RequestOp { request: Some(it) }).into(),
                    failure: vec![],
                };
                self.ack(("etcdserverpb.KV/Txn", "kv/txn"), &request).await
            }
            Op::Watch(key) => {
                let is_last = |it: &WatchResponse| it.canceled || !it.events.is_empty();
                watched(
                    self.stream((WATCH, "watch"), &etcd_watch(key, Revision(1)), is_last).await?,
                )
            }
            Op::Grant { lease, seconds } => {
                let (id, ttl) = (lease.0.cast_signed(), seconds.cast_signed());
                let method = ("etcdserverpb.Lease/LeaseGrant", "lease/grant");
                self.ack(method, &etcd::LeaseGrantRequest { id, ttl }).await
            }
            Op::KeepAlive(id) => {
                let response: etcd::LeaseKeepAliveResponse =
                    self.stream((KEEP_ALIVE, "lease/keepalive"), &lease(id), |_| true).await?;
                Ok(ids((response.ttl > 0).then_some(id)))
            }
            Op::Revoke(id) => {
                self.ack(("etcdserverpb.Lease/LeaseRevoke", "lease/revoke"), &lease(id)).await
            }
            Op::Leases => {
                let method = ("etcdserverpb.Lease/LeaseLeases", "lease/leases");
                let response: etcd::LeaseLeasesResponse =
                    self.unary(method, &etcd::Nothing::default()).await?;
                Ok(ids(response.leases.iter().map(|it| LeaseId(it.id.cast_unsigned()))))
            }
            Op::LeaseKeys(id) => {
                let method = ("etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive");
                let request = etcd::LeaseTimeToLiveRequest { id: id.0.cast_signed(), keys: true };
                Ok(texts(self.unary::<etcd::LeaseTimeToLiveResponse>(method, &request).await?.keys))
            }
            Op::AddRole(role) => {
                let request = etcd::RoleAddRequest { name: role.to_owned() };
                self.ack(("etcdserverpb.Auth/RoleAdd", "auth/role/add"), &request).await
            }
            Op::Login { .. } => unreachable!("handled by `run`"),
        }
    }

    async fn run_console(&self, op: Op<'_>) -> Outcome {
        let Op::Range(prefix) = op else { unreachable!("handled by `run`") };
        let mut request = "GET /api/keys?prefix=".to_owned();
        prefix.bytes().for_each(|byte| write!(request, "%{byte:02x}").unwrap());
        let page: Value = serde_json::from_str(&self.console(&request, "").await?.1).unwrap();
        let key =
            |item: &Value| BASE64_STANDARD.decode(item["key"].as_str().unwrap()).unwrap().into();
        Ok(texts(page["keys"].as_array().unwrap().iter().map(key).collect::<Vec<Bytes>>()))
    }

    /// Calls a method whose response matters only for its status.
    async fn ack(&self, method: (&str, &str), request: &impl Message) -> Outcome {
        self.unary::<etcd::HeaderResponse>(method, request).await.map(|_| vec![])
    }

    async fn unary<A: Message + Default + DeserializeOwned>(
        &self,
        method: (&str, &str),
        request: &impl Message,
    ) -> Result<A, Rejection> {
        self.stream(method, request, |_| true).await
    }

    /// Calls a method, given by its gRPC name and its JSON path, and returns the first response that `is_last` accepts.
    async fn stream<A: Message + Default + DeserializeOwned>(
        &self,
        (name, path): (&str, &str),
        request: &impl Message,
        is_last: impl Fn(&A) -> bool,
    ) -> Result<A, Rejection> {
        if self.front_end == FrontEnd::Grpc {
            let mut responses = self.channel().begin(name, request).await?;
            loop {
                if let Some(response) = Some(responses.next().await?.unwrap()).filter(&is_last) {
                    return Ok(response);
                }
            }
        }
        let body = serde_json::to_string(request).unwrap();
        let mut lines = self.http(&format!("POST /v3/{path}"), &body).await.body.lines();
        loop {
            let line: Value =
                serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap();
            if let Some(error) = line.get("error") {
                return Err(Rejection::of_etcd(&error.to_string()));
            }
            let response = A::deserialize(line.get("result").unwrap_or(&line)).unwrap();
            if is_last(&response) {
                return Ok(response);
            }
        }
    }

    /// Returns the head and the body of a successful response.
    pub async fn console(&self, request: &str, body: &str) -> Result<(String, String), Rejection> {
        let mut response = self.http(request, body).await;
        let text = response.text().await;
        match response.status {
            200 => Ok((response.head, text)),
            400 | 413 => Err(Rejection::Invalid),
            401 => Err(Rejection::Unauthenticated),
            403 => Err(Rejection::Denied),
            429 => Err(Rejection::Throttled),
            status => Err(Rejection::Other(format!("{status} {text}"))),
        }
    }

    /// Uses HTTP/1.0, so that a streamed body arrives without chunked encoding.
    async fn http(&self, request: &str, body: &str) -> HttpResponse {
        let credentials = match (&*self.token, self.front_end) {
            ("", _) => String::new(),
            (token, FrontEnd::Console) => format!("cookie: kv-token={token}\r\n"),
            (token, _) => format!("authorization: {token}\r\n"),
        };
        let host = &self.endpoint;
        let head = format!(
            "{request} HTTP/1.0\r\nhost: {host}\r\n{credentials}content-type: application/json\r\n"
        );
        HttpResponse::to(&*self.connector, host, &head, body.as_bytes()).await
    }
}

/// A message of etcd's API, in both of its encodings.
trait Message: prost::Message + serde::Serialize {}

impl<T: prost::Message + serde::Serialize> Message for T {}

pub fn native_watch(key: &str, after: Revision) -> Request {
    let (ranges, wait_ms) = (vec![native::only(&bytes(key))], u32::MAX);
    Request::Watch(native::WatchRequest { ranges, after, previous: false, wait_ms })
}

pub fn etcd_watch(key: &str, after: Revision) -> etcd::WatchRequest {
    let start_revision = after.0.cast_signed() + 1;
    let create = etcd::WatchCreateRequest { key: bytes(key), start_revision, ..Default::default() };
    etcd::WatchRequest { request: Some(etcd::Watching::Create(create)) }
}

/// Returns the changed keys, or the reason that the watch was canceled.
pub fn watched(response: WatchResponse) -> Outcome {
    match response.canceled {
        true => Err(Rejection::of_etcd(&response.cancel_reason)),
        false => Ok(texts(response.events.into_iter().map(|it| it.kv.unwrap().key))),
    }
}

fn ids(leases: impl IntoIterator<Item = LeaseId>) -> Vec<String> {
    let mut leases = Vec::from_iter(leases);
    leases.sort_unstable();
    leases.iter().map(LeaseId::to_string).collect()
}

const fn write(operation: WriteOperation) -> Request {
    Request::Write(WriteRequest { tag: None, operation })
}

fn native_put(key: &str, lease: LeaseId) -> TransactionOperation {
    TransactionOperation::Put { key: bytes(key), value: value(1), lease, return_previous: false }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns an incompressible value.
pub fn value(size: usize) -> Bytes {
    (0_u64..).flat_map(|at| xxh3_128(&at.to_le_bytes()).to_le_bytes()).take(size).collect()
}
