//! [`Etcd`]: a connection of an etcd client that never retries.

use std::{fmt::Display, io, time::Duration};

use bytes::Bytes;
use etcd_wire::{
    client::{CallError, Channel},
    messages::{AuthenticateRequest, AuthenticateResponse},
};
use futures::{
    AsyncBufReadExt as _, Stream, StreamExt as _, TryStreamExt as _,
    stream::{self, LocalBoxStream},
};
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use prost::Message;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::world::{KEY, USER, World, random};
use crate::cluster::TIMEOUT;

/// The name of a method in gRPC, and its path in the JSON gateway.
pub(super) type Method = (&'static str, &'static str);

/// The responses to a streaming call.
pub(super) type Responses<R> = LocalBoxStream<'static, Result<R, CallError>>;

pub(super) const PUT: Method = ("etcdserverpb.KV/Put", "/v3/kv/put");
pub(super) const RANGE: Method = ("etcdserverpb.KV/Range", "/v3/kv/range");
pub(super) const DELETE: Method = ("etcdserverpb.KV/DeleteRange", "/v3/kv/deleterange");
pub(super) const TXN: Method = ("etcdserverpb.KV/Txn", "/v3/kv/txn");
pub(super) const GRANT: Method = ("etcdserverpb.Lease/LeaseGrant", "/v3/lease/grant");
pub(super) const REVOKE: Method = ("etcdserverpb.Lease/LeaseRevoke", "/v3/lease/revoke");
pub(super) const AUTHENTICATE: Method = ("etcdserverpb.Auth/Authenticate", "/v3/auth/authenticate");

pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const STOPPED: &str = "etcdserver: server stopped";
const DEADLINE_EXCEEDED: i32 = 4;
/// The time after which a call has certainly reached its node.
const ARRIVAL: Duration = Duration::from_millis(10);
/// The time that a stopping node gives its calls.
const DRAIN_TIME: Duration = Duration::from_secs(8);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Etcd<'a> {
    world: &'a World<'a>,
    pub(super) node: u64,
    channel: Channel,
    pub(super) token: Option<String>,
    dialled_at: Instant,
}

pub(super) fn broken(error: impl Display) -> CallError {
    CallError { code: None, message: error.to_string() }
}

impl<'a> Etcd<'a> {
    /// Connects to a random node, and logs in. Pauses before it reports a failure.
    pub(super) async fn connect(world: &'a World<'a>) -> Option<Self> {
        Self::connect_to(world, random().between(1, world.plan.nodes)).await
    }

    pub(super) async fn connect_to(world: &'a World<'a>, node: u64) -> Option<Self> {
        let dialled_at = Instant::now();
        let dialled = async {
            Channel::over(world.cluster.connector().connect(&world.cluster.endpoint(node)).await?)
                .await
        };
        let etcd = match dialled.await {
            Ok(channel) => Self { world, node, channel, token: None, dialled_at }.log_in().await,
            Err(_) if world.was_restarting(node, dialled_at, Instant::now()) => None,
            Err(error) => {
                world.failed("a connection", error);
                None
            }
        };
        if etcd.is_none() {
            sleep(RECONNECT_PAUSE).await;
        }
        etcd
    }

    async fn log_in(self) -> Option<Self> {
        if !self.world.plan.has_users {
            return Some(self);
        }
        let (login, sent_at) = (
            AuthenticateRequest { name: USER.to_owned(), password: KEY.to_owned() },
            Instant::now(),
        );
        let response = self.call(AUTHENTICATE, &login).await;
        let AuthenticateResponse { token, .. } =
            response.inspect_err(|error| self.call_failed("a login", sent_at, error)).ok()?;
        Some(self.with_token(token))
    }

    pub(super) fn with_token(self, token: String) -> Self {
        let channel = self.channel.with_token(&token).expect("a token is text");
        Self { channel, token: Some(token), ..self }
    }

    /// Records a failed call. A node that restarts may close the connection, but must give a call that it has received the whole
    /// drain time. Only then may it respond that it has stopped.
    pub(super) fn call_failed(&self, call: impl Display, sent_at: Instant, error: &CallError) {
        let was_restarting = |until| self.world.was_restarting(self.node, self.dialled_at, until);
        let is_closed = error.code.is_none();
        if (is_closed || error.message == STOPPED) && was_restarting(Instant::now() - DRAIN_TIME) {
            self.world.count("calls that outlasted a stop");
        } else if !(is_closed && was_restarting(sent_at + ARRIVAL)) {
            self.world.failed(call, error);
        }
    }

    /// Records the end of a stream, or of another wait without a bound, which a restart may interrupt.
    pub(super) fn wait_failed(&self, wait: &str, error: impl Display) {
        if !self.world.was_restarting(self.node, self.dialled_at, Instant::now()) {
            self.world.failed(wait, error);
        }
    }

    /// Makes a unary call, usually over gRPC.
    pub(super) async fn call<R: Message + Default + DeserializeOwned>(
        &self,
        (name, path): Method,
        request: &(impl Message + Serialize),
    ) -> Result<R, CallError> {
        let call = async {
            if random().chance(850) {
                self.world.count("gRPC calls");
                return self.channel.ask(name, request).await;
            }
            self.world.count("JSON calls");
            read_json(self.post(path, &[request]).await?).await
        };
        let late = CallError { code: Some(DEADLINE_EXCEEDED), message: "no response".to_owned() };
        timeout(TIMEOUT, call).await.unwrap_or(Err(late))
    }

    pub(super) async fn grpc_stream<R: Message + Default + 'static>(
        &self,
        name: &str,
        requests: impl Stream<Item: Message> + Send + 'static,
    ) -> Result<Responses<R>, CallError> {
        let answers = self.channel.stream::<R>(name, requests).await?;
        Ok(stream::try_unfold(answers, async |mut it| Ok(it.next().await?.map(|next| (next, it))))
            .boxed_local())
    }

    /// Over JSON, all requests precede the first response.
    pub(super) async fn json_stream<R: DeserializeOwned + 'static>(
        &self,
        path: &str,
        requests: &[impl Serialize],
    ) -> Result<Responses<R>, CallError> {
        self.world.count("JSON streams");
        let chunks = self.post(path, requests).await?.into_data_stream();
        let lines = chunks.map_err(io::Error::other).into_async_read().lines();
        let responses = lines.map(|line| {
            let mut line: Value =
                serde_json::from_str(&line.map_err(broken)?).expect("a line is JSON");
            match line.get_mut("result") {
                Some(result) => {
                    Ok(serde_json::from_value(result.take()).expect("it is a response"))
                }
                None => Err(status(&line)),
            }
        });
        Ok(responses.boxed_local())
    }

    async fn post(&self, path: &str, requests: &[impl Serialize]) -> Result<Incoming, CallError> {
        let body = Vec::from_iter(
            requests.iter().flat_map(|it| serde_json::to_vec(it).expect("it is JSON")),
        );
        let (cluster, host) = (self.world.cluster, self.world.cluster.endpoint(self.node));
        let io = cluster.connector().connect(&host).await.map_err(broken)?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(io)).await.map_err(broken)?;
        drop(kv_runtime::spawn(connection));
        let mut request = Request::post(path).header("host", host);
        if let Some(token) = &self.token {
            request = request.header("authorization", token);
        }
        let request = request.body(Full::<Bytes>::from(body)).expect("the request is valid");
        let (head, body) = sender.send_request(request).await.map_err(broken)?.into_parts();
        if head.status.is_success() { Ok(body) } else { Err(status(&read_json(body).await?)) }
    }
}

async fn read_json<R: DeserializeOwned>(body: Incoming) -> Result<R, CallError> {
    let body = body.collect().await.map_err(broken)?.to_bytes();
    Ok(serde_json::from_slice(&body).expect("the response is JSON"))
}

fn status(body: &Value) -> CallError {
    // A stream nests its error.
    let error = body.get("error").filter(|it| it.is_object()).unwrap_or(body);
    let (code, message) =
        error["code"].as_i64().zip(error["message"].as_str()).expect("it is a status");
    CallError { code: code.try_into().ok(), message: message.to_owned() }
}
