//! The etcd gateway: what programs written for etcd's protocol, version 3, ask over gRPC, on the port for clients.
//!
//! ```text
//! HTTP/2 ─► application/grpc ─┬─► `methods` ─► a method of `Caller` ─► native requests ─► Router
//! HTTP   ─► POST /v3/…       ─┘
//! ```
//!
//! It has no rules of its own: revisions are the store's, one to one, and every answer is made of native ones.
//!
//! * `grpc`, `post`: from HTTP to messages and back · `groups`: what arrives together goes on together · `sessions`: and
//!   takes effect once · `errors`: codes and texts that clients compare
//! * `kv`, `find`: reads and writes · `counts`: for listings in pages · `txn`: transactions · `watch` · `lease` · `lock`: locks and elections
//! * `members` · `maintenance`: status, alarms · `auth`: users and roles · `snapshot`: a file for the way back to etcd

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "all answers that do not fit their question are the same error"
)]

pub(crate) mod errors;
pub(crate) mod grpc;
pub(crate) mod json;
pub(crate) mod kv;
pub(crate) mod routes;
pub(crate) mod services;

#[cfg(test)]
mod differential;
#[cfg(test)]
mod differential_json;
#[cfg(test)]
mod differential_watches;
#[cfg(test)]
mod transcript;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use http_body_util::Full;
use hyper::{Request, body::Incoming, header::CONTENT_TYPE};
use kv_state::{
    StateReader,
    access::Need,
    limits::{Limits, VALUE_BYTES_MAX},
};
use raft_rpc::{
    AdminRequest, Consistency, GetRequest, Response, WireError, WriteOperation, WriteRequest,
    etcd::messages::ResponseHeader,
};
use tokio::sync::Semaphore;
use tonic::Status;

use crate::{
    node::{
        auth::{self, Pass},
        dispatch::dispatcher::Router,
        handle::shared::Shared,
        monitor::status::StatusSource,
        service::{batcher::Groups, sessions::Sessions},
    },
    server::{
        etcd::{errors::status_of, kv::count_cache::Counts},
        http::{Trust, credentials::Visitor},
    },
};

pub(crate) use tonic::body::Body;

/// What a method ends with.
pub(crate) type Outcome<T> = Result<T, Status>;

/// By how much a message may exceed the largest write and still be told so in etcd's words.
const MESSAGE_MARGIN_BYTES: usize = 512 << 10;
/// Watches of all clients.
const WATCHES_MAX: usize = 250_000;
/// Whoever wants an answer only while there is a leader is refused after so many election timeouts without one, as by etcd.
const LEADERLESS_ELECTIONS: u32 = 3;
/// How long a read of what this node has applied waits for what it has told before.
const LAG_MAX: Duration = Duration::from_millis(100);
/// How long a call may take, whatever its caller says.
const PATIENCE_MAX: Duration = Duration::from_secs(7);

/// See the module.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(crate) shared: Arc<Shared>,
    pub(crate) router: Arc<Router>,
    /// For transactions that may read what is stale.
    stale_router: Arc<Router>,
    status: Arc<StatusSource>,
    state: StateReader,
    /// Places for watches.
    watches: Arc<Semaphore>,
    pub(crate) groups: Groups,
    pub(crate) sessions: Sessions,
    counts: Counts,
    /// Elections take no longer.
    leaderless_max: Duration,
    /// The newest revision that a client was told. A follower tells that of a write before it has applied it, and goes on
    /// from there, as etcd's members do.
    told: AtomicU64,
}

pub(crate) fn gateway(
    (shared, status): (Arc<Shared>, Arc<StatusSource>),
    state: StateReader,
    election: Duration,
) -> Option<Arc<Gateway>> {
    // As in etcd, a value is limited by the size of its request.
    let limits = Limits { value_bytes: VALUE_BYTES_MAX, ..shared.limits.clone() };
    let [router, stale_router] =
        [Consistency::Linearizable, Consistency::Stale { max_age_ms: None }]
            .map(|it| Arc::new(Router::with_terms(Arc::clone(&shared), limits.clone(), it)));
    Some(Arc::new(Gateway {
        shared,
        router,
        stale_router,
        status,
        state,
        watches: Arc::new(Semaphore::new(WATCHES_MAX)),
        groups: Groups::default(),
        sessions: Sessions::default(),
        counts: Counts::default(),
        leaderless_max: election * LEADERLESS_ELECTIONS,
        told: AtomicU64::new(0),
    }))
}

pub(crate) fn body(body: Full<Bytes>) -> Body {
    Body::new(body)
}

/// One call, or a stream of them.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) pass: Arc<Pass>,
    pub(crate) from: Arc<str>,
    /// Whether nobody can read along.
    is_private: bool,
    pub(crate) patience: Duration,
    /// Whether it wants no answer of a node that knows no leader.
    needs_leader: bool,
}

/// Whether a request is for the gateway.
pub(crate) fn is_for(request: &Request<Incoming>) -> bool {
    is_grpc(request) || json::method(request.uri().path()).is_some()
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    kind.is_some_and(|kind| kind.starts_with("application/grpc"))
}

impl Gateway {
    pub(crate) async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        trust: Trust,
        visitor: Arc<Visitor>,
    ) -> hyper::Response<Body> {
        let is_grpc = is_grpc(&request);
        let refuse = match is_grpc {
            true => |status: Status| status.into_http(),
            false => |status: Status| json::refuse(&status),
        };
        if let Some(reason) = trust.missing() {
            return refuse(Status::unauthenticated(reason));
        }
        let pass = match visitor.pass(&self.shared, request.headers()).await {
            Ok(pass) => pass,
            // Whoever logs in may have shown a login that has ended.
            Err(_) if request.uri().path().to_ascii_lowercase().ends_with("/authenticate") => {
                Pass::nobody(&self.shared.access)
            }
            Err(error) => return refuse(status_of(&error)),
        };
        let patience = grpc::timeout(request.headers()).unwrap_or(PATIENCE_MAX).min(PATIENCE_MAX);
        let from = Arc::clone(&visitor.from);
        let needs_leader = request.headers().get("hasleader").is_some_and(|it| it == "true");
        let is_private = visitor.is_private;
        let caller = Caller { gateway: self, pass, from, is_private, patience, needs_leader };
        if needs_leader && !caller.gateway.has_leader().await {
            return refuse(errors::no_leader());
        }
        match is_grpc {
            true => caller.over_grpc(request).await,
            // The other way has to stay small: it is taken thousands of times a second.
            false => Box::pin(json::answer(caller, request)).await,
        }
    }

    /// Whether there is a leader, or one is elected soon.
    async fn has_leader(&self) -> bool {
        let mut leadership = self.shared.leadership.subscribe();
        let elected = leadership.wait_for(|it| it.leader.is_some());
        tokio::time::timeout(self.leaderless_max, elected).await.is_ok()
    }
}

impl Caller {
    /// Asks as any client does.
    async fn ask(&self, request: raft_rpc::Request) -> Outcome<Response> {
        self.ask_router(request).await.map_err(|error| self.refusal(&error))
    }

    /// What it is told if the node refuses what it asks.
    fn refusal(&self, error: &WireError) -> Status {
        match error {
            WireError::Denied { .. } if *self.pass.caller() == auth::Caller::Nobody => {
                errors::no_user()
            }
            error => status_of(error),
        }
    }

    /// For what the node does on its own authority.
    fn as_node(&self) -> Self {
        let pass = Pass::of_node(&self.gateway.shared.access);
        Self { pass, patience: PATIENCE_MAX, ..self.clone() }
    }

    fn check(&self, need: Need<'_>) -> Outcome<()> {
        let checked = self.pass.check(self.gateway.shared.node(), need);
        checked.map_err(|error| self.refusal(&error))
    }

    /// Refuses a write that is larger than `etcd.max-request-bytes`.
    fn check_size(&self, request: &impl prost::Message) -> Outcome<()> {
        let bytes_max = self.gateway.shared.operations.load().etcd_request_bytes;
        if request.encoded_len() <= bytes_max { Ok(()) } else { Err(errors::too_large()) }
    }

    /// The largest message that is read at all.
    fn message_bytes_max(&self) -> usize {
        self.gateway.shared.operations.load().etcd_request_bytes + MESSAGE_MARGIN_BYTES
    }

    async fn write(&self, operation: WriteOperation) -> Outcome<Response> {
        self.ask(raft_rpc::Request::Write(WriteRequest { tag: None, operation })).await
    }

    /// Ends when there has been no leader for too long, if that matters to the caller.
    async fn leaderless(self) -> Status {
        if !self.needs_leader {
            return std::future::pending().await;
        }
        let mut leadership = self.gateway.shared.leadership.subscribe();
        loop {
            // The sender is there as long as the gateway.
            drop(leadership.wait_for(|it| it.leader.is_none()).await);
            if !self.gateway.has_leader().await {
                return errors::no_leader();
            }
        }
    }

    /// Answers that end with the node, or when the caller wants no more of them.
    fn while_served<T: Send + 'static, S: Stream<Item = Outcome<T>> + Send + 'static>(
        self,
        answers: S,
    ) -> impl Stream<Item = Outcome<T>> + Send + 'static {
        let lifecycle = Arc::clone(&self.gateway.shared.lifecycle);
        let leaderless = self.leaderless();
        let end = async move {
            tokio::select! {
                () = lifecycle.winding_down() => errors::stopped(),
                status = leaderless => status,
            }
        };
        let open = (Box::pin(answers), Box::pin(end));
        stream::unfold(Some(open), |open| async {
            let (mut answers, mut end) = open?;
            tokio::select! {
                biased;
                status = &mut end => Some((Err(status), None)),
                answer = answers.next() => Some((answer?, Some((answers, end)))),
            }
        })
    }

    /// Who answers, at a revision.
    fn header(&self, revision: u64) -> Option<ResponseHeader> {
        let shared = &self.gateway.shared;
        let cluster = shared.hello.cluster.map_or(0, |cluster| cluster.0);
        self.gateway.told.fetch_max(revision, Ordering::Relaxed);
        Some(ResponseHeader {
            #[expect(clippy::cast_possible_truncation, reason = "etcd has 64 bits for it")]
            cluster_id: cluster as u64,
            member_id: shared.node(),
            revision: signed(revision),
            raft_term: shared.leadership.borrow().term.0,
        })
    }

    /// Waits until this node has applied everything that was acknowledged before.
    async fn catch_up(&self) -> Outcome<()> {
        self.ask(raft_rpc::Request::Admin(AdminRequest::Members)).await.map(drop)
    }

    /// The newest revision that this node knows.
    fn revision(&self) -> u64 {
        let applied = self.gateway.shared.gate.applied().revision;
        applied.max(self.gateway.told.load(Ordering::Relaxed))
    }

    /// Waits a little until this node has applied what it has told its clients, unless it is cut off.
    async fn catch_up_with_told(&self) {
        let told = self.gateway.told.load(Ordering::Relaxed);
        if self.gateway.shared.gate.applied().revision < told {
            let get = GetRequest {
                key: Bytes::from_static(b"\0"),
                revision: None,
                consistency: Consistency::AtLeast(told),
            };
            drop(tokio::time::timeout(LAG_MAX, self.ask(raft_rpc::Request::Get(get))).await);
        }
    }
}

/// A number as etcd has it. Ours stay below 2^53, but for leases, whose ids are any 64 bits.
const fn signed(number: u64) -> i64 {
    number.cast_signed()
}

/// A number of a client; nothing negative is one.
fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// An answer of the node that is not one to the request.
fn mismatch(answer: &Response) -> Status {
    Status::internal(format!("an answer of another kind: {answer:?}"))
}
