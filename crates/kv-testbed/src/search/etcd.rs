//! [`Etcd`]: a connection of an etcd client that never retries.

use std::{fmt::Display, time::Duration};

use bytes::Bytes;
use etcd_wire::{
    client::{CallError, Channel},
    messages::{AuthenticateRequest, AuthenticateResponse},
};
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use prost::Message;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep, timeout};

use super::world::{KEY, USER, World, random};
use crate::cluster::TIMEOUT;

/// The name of a method in gRPC, and its path in the JSON gateway.
pub(super) type Method = (&'static str, &'static str);

pub(super) const PUT: Method = ("etcdserverpb.KV/Put", "/v3/kv/put");
pub(super) const RANGE: Method = ("etcdserverpb.KV/Range", "/v3/kv/range");
pub(super) const DELETE: Method = ("etcdserverpb.KV/DeleteRange", "/v3/kv/deleterange");
pub(super) const TXN: Method = ("etcdserverpb.KV/Txn", "/v3/kv/txn");
const AUTHENTICATE: Method = ("etcdserverpb.Auth/Authenticate", "/v3/auth/authenticate");

const DEADLINE_EXCEEDED: i32 = 4;
/// The time after which a call has certainly reached its node.
const ARRIVAL: Duration = Duration::from_millis(10);
/// The time that a stopping node gives its calls.
const DRAIN_TIME: Duration = Duration::from_secs(8);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Etcd<'a> {
    world: &'a World<'a>,
    pub(super) node: u64,
    pub(super) channel: Channel,
    token: Option<String>,
    dialled_at: Instant,
}

pub(super) fn broken(error: impl Display) -> CallError {
    CallError { code: None, message: error.to_string() }
}

impl<'a> Etcd<'a> {
    /// Connects to a random node, and logs in. Pauses before it reports a failure.
    pub(super) async fn connect(world: &'a World<'a>) -> Option<Self> {
        let (node, dialled_at) = (random().between(1, world.plan.nodes), Instant::now());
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
        Some(Self {
            channel: self.channel.with_token(&token).expect("a token is text"),
            token: Some(token),
            ..self
        })
    }

    /// Records a failed call. A node that restarts may close the connection, but must give a call that it has received time to finish.
    pub(super) fn call_failed(&self, call: impl Display, sent_at: Instant, error: &CallError) {
        let excused_until = (sent_at + ARRIVAL).max(Instant::now() - DRAIN_TIME);
        if error.code.is_some()
            || !self.world.was_restarting(self.node, self.dialled_at, excused_until)
        {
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
            let response =
                self.post(path, serde_json::to_vec(request).expect("it is JSON")).await?;
            Ok(serde_json::from_slice(&response).expect("the response is JSON"))
        };
        let late = CallError { code: Some(DEADLINE_EXCEEDED), message: "no response".to_owned() };
        timeout(TIMEOUT, call).await.unwrap_or(Err(late))
    }

    async fn post(&self, path: &str, body: Vec<u8>) -> Result<Bytes, CallError> {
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
        let body = body.collect().await.map_err(broken)?.to_bytes();
        if head.status.is_success() {
            return Ok(body);
        }
        let error: serde_json::Value = serde_json::from_slice(&body).expect("the error is JSON");
        let (code, message) =
            error["code"].as_i64().zip(error["message"].as_str()).expect("it is a status");
        Err(CallError { code: code.try_into().ok(), message: message.to_owned() })
    }
}
