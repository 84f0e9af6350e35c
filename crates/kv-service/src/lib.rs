//! [`Service`]: the one request pipeline behind every front end.
//!
//! ```text
//! authenticate ─► admit ─► validate ─► authorize ─► pace ─► batch ─► dispatch ⇄ retry ─► record
//!  authenticate   └─────────── admit ──────────┘   limits  batcher   └───── call ─────┘   record
//! ```
//!
//! A front end decodes a request, calls the service and encodes the response. It holds nothing else of the node, so it cannot
//! forget a permission check, a limit, a counter or an audit record. Every outcome reaches `record`: a rejection at any stage,
//! and a request whose client disconnects.
//!
//! This crate is internal, and its API may change in any release.

mod admit;
mod alarms;
mod amend;
mod authenticate;
mod batch_queue;
mod batcher;
mod call;
mod context;
mod defragment;
mod inspect;
mod leases;
mod limits;
mod listings;
mod locks;
mod long_polls;
mod manage;
mod parked_holds;
mod record;
mod renewal_check;
mod responses;
mod sessions;
mod shared_reads;
mod standby;
mod subscription;
mod tokens;
mod view;
mod watch;

use std::{sync::Arc, time::Duration};

use kv_state::StateReader;
use kv_telemetry::Telemetry;
use kv_types::{
    AdminRequest, AdminResponse, Fault, Outcome, Request, Response, Success, TimedRequest,
    ttl::Ttls,
};
use tokio::{runtime::Handle, sync::Semaphore};

use self::{
    batcher::Batcher, call::Call, renewal_check::RenewalCheck, responses::Settled,
    sessions::Sessions,
};
use kv_node::{
    auth::Auth,
    base::{holds::HistoryHolds, local::LocalNode},
    clients::Clients,
    cluster::tls::NodeTls,
    dispatch::dispatcher::Dispatcher,
    driver::capacity::Capacity,
    monitor::Monitor,
    read::watchers::Watchers,
    start::Node,
    takeover::Takeovers,
};

pub use kv_replica::{main_address, peer_addresses, url_address};
pub use kv_telemetry::{
    jobs::BackgroundJob,
    metrics::{
        EtcdMetrics, Held as GaugeGuard, Operation,
        families::Format,
        rpc::{RpcCall, RpcMetrics},
    },
    slow_requests::SlowRequest,
};

pub use self::{
    context::{ConnInfo, Protocol, RequestContext, Transport},
    long_polls::LongPolls,
    subscription::{Subscription, Update},
    view::NodeView,
    watch::WatchPermit,
};
pub use kv_node::{
    base::{
        account::{Account, Charge},
        body_memory::BodyMemory,
        client_gate::ClientGate,
        holds::{HOLD_TIME, Hold},
        memory::{MemoryBudget, MemoryUse},
        offload::Offload,
    },
    clients::STRANGER_GRACE,
    monitor::{
        etcd_metrics::{ETCD_CLUSTER_VERSION, ETCD_VERSION},
        health::{Health, Verdict},
        summary::{AlarmView, NodeSummary},
    },
};

/// The longest that a request waits for a node that makes progress.
pub const WAIT_MAX: Duration = Duration::from_secs(120);

/// A request and its execution options.
#[derive(Debug)]
pub struct Op {
    /// The request.
    pub request: Request,
    /// The keys of a write that get new leases.
    pub ttls: Ttls,
    /// The time that the client waits for the response.
    pub timeout: Duration,
    /// Whether a read-only transaction may be served from the local state. Other reads carry their own consistency.
    pub is_serializable: bool,
    /// The label for metrics and denials, if the client sent a different kind of request.
    pub sent_as: Option<Operation>,
    /// Whether the caller holds memory for other responses. A read is then rejected instead of waiting for more.
    pub holds_memory: bool,
}

impl Op {
    /// Creates an operation with default options.
    #[must_use]
    pub const fn new(request: Request, timeout: Duration) -> Self {
        let ttls = Ttls(Vec::new());
        Self { request, ttls, timeout, is_serializable: false, sent_as: None, holds_memory: false }
    }

    fn label(&self) -> Operation {
        self.sent_as.unwrap_or_else(|| Operation::of(&self.request))
    }
}

impl From<TimedRequest> for Op {
    fn from(timed: TimedRequest) -> Self {
        Self::new(timed.request, Duration::from_millis(timed.timeout_ms.into()))
    }
}

/// The request pipeline of one node.
#[derive(Debug)]
pub struct Service {
    local: Arc<LocalNode>,
    auth: Arc<Auth>,
    clients: Arc<Clients>,
    telemetry: Arc<Telemetry>,
    dispatcher: Arc<Dispatcher>,
    state: StateReader,
    tls: Option<Arc<NodeTls>>,
    memory: Arc<MemoryBudget>,
    watchers: Arc<Watchers>,
    holds: Arc<HistoryHolds>,
    capacity: Arc<Capacity>,
    monitor: Arc<Monitor>,
    takeovers: Arc<Takeovers>,
    view: NodeView,
    health: Health,
    batcher: Batcher,
    sessions: Sessions,
    lock_conflicts: locks::LockConflicts,
    raising_alarm: Semaphore,
    /// Limits the threads that estimate and rebuild the responses to writes.
    response_threads: Semaphore,
    offload: Offload,
    renewal_check: RenewalCheck,
    history_reads: shared_reads::SharedReads,
}

impl Service {
    /// Creates the pipeline of `node`, and spawns the tasks that make requests of their own.
    #[must_use]
    pub fn start(node: &Node, runtime: &Handle, network_threads: usize) -> Arc<Self> {
        let service = Arc::new(Self::new(node, network_threads));
        drop(kv_runtime::spawn_on(runtime, tokens::maintain_token_key(Arc::clone(&service))));
        drop(kv_runtime::spawn_on(runtime, standby::clean_up_after_cut_over(Arc::clone(&service))));
        drop(kv_runtime::spawn_on(runtime, tokens::extend_tokens(Arc::clone(&service))));
        service
    }

    fn new(node: &Node, network_threads: usize) -> Self {
        let (parts, monitor) = (node.parts(), Arc::clone(&node.monitor));
        Self {
            local: Arc::clone(&parts.local),
            auth: Arc::clone(&parts.auth),
            clients: Arc::clone(&parts.clients),
            telemetry: Arc::clone(&parts.telemetry),
            dispatcher: Arc::clone(&parts.dispatcher),
            state: parts.state.clone(),
            tls: parts.tls.clone(),
            memory: Arc::clone(&parts.memory),
            watchers: Arc::clone(&parts.watchers),
            holds: Arc::clone(&parts.holds),
            capacity: Arc::clone(&parts.capacity),
            view: NodeView::new(parts),
            health: Health::new(Arc::clone(&monitor)),
            batcher: Batcher::default(),
            sessions: Sessions::default(),
            lock_conflicts: locks::LockConflicts::default(),
            raising_alarm: Semaphore::new(1),
            response_threads: Semaphore::new(responses::THREADS),
            offload: Offload::new(network_threads),
            renewal_check: RenewalCheck::default(),
            history_reads: shared_reads::SharedReads::default(),
            monitor,
            takeovers: Arc::clone(&node.takeovers),
        }
    }

    /// Executes a batch of requests concurrently, and returns their responses in the same order, with their memory.
    ///
    /// An inspection or a defragmentation blocks, so it must be the only request in its batch. A watch does not wait here: see
    /// [`LongPolls`].
    pub async fn execute(&self, ctx: &RequestContext, batch: Vec<Op>) -> (Vec<Outcome>, Charge) {
        if let [Op { request: Request::Admin(AdminRequest::Inspect { node }), .. }] = *batch {
            let inspection = Box::pin(self.inspect(ctx, node)).await;
            let response = Response::Admin(AdminResponse::Inspected(inspection));
            return (vec![Ok(response.into())], Charge::default());
        }
        if let [Op { request: Request::Admin(AdminRequest::Defragment), .. }] = *batch {
            let outcome = Box::pin(self.erase_history(ctx)).await.map(Into::into);
            return (vec![outcome], Charge::default());
        }
        let auth = self.auth_of(ctx);
        let mut call = Call::new(self, batch.len());
        for op in batch {
            call.push(self.admit(ctx, &auth, op).await);
        }
        let mut settled = call.run().await;
        self.limit_to_frame(&mut settled);
        if settled.iter().any(Settled::lacks_memory) {
            Box::pin(self.wait_for_memory(ctx, &mut settled)).await;
        }
        let mut memory = Charge::default();
        let responses = settled.into_iter().map(|settled| {
            memory.merge(settled.charge);
            settled.answer
        });
        (responses.collect(), memory)
    }

    /// Like [`call_charged`](Self::call_charged), for a response that is small or that the caller consumes at once.
    ///
    /// # Errors
    /// The request was rejected, or has failed.
    pub async fn call(self: &Arc<Self>, ctx: &RequestContext, op: Op) -> Outcome<Response> {
        self.call_charged(ctx, op).await.map(|(response, _memory)| response)
    }

    /// Executes one request, and returns its response with the memory to hold until that is sent. Small requests that arrive at the same time are dispatched together, even those of different users.
    ///
    /// # Errors
    /// The request was rejected, or has failed.
    pub async fn call_charged(
        self: &Arc<Self>,
        ctx: &RequestContext,
        op: Op,
    ) -> Outcome<(Response, Charge)> {
        let (success, charge) = self.call_in_full(ctx, op).await?;
        Ok((success.into_response()?, charge))
    }

    /// Like [`call_charged`](Self::call_charged), with all that is known about a success.
    ///
    /// # Errors
    /// The request was rejected, or has failed.
    pub async fn call_in_full(
        self: &Arc<Self>,
        ctx: &RequestContext,
        op: Op,
    ) -> Outcome<(Success, Charge)> {
        let lane = batcher::lane(&op);
        let pending = self.admit(ctx, &self.auth_of(ctx), op).await?;
        // A delayed request must not hold up a batch.
        let mut settled = match lane.filter(|_| pending.admission.is_none()) {
            Some(lane) => self.submit(lane, pending).await,
            None => Box::pin(self.call_alone(pending)).await,
        };
        // Outside the batch, whose other requests must not wait too.
        if settled.lacks_memory() {
            Box::pin(self.wait_for_memory(ctx, std::slice::from_mut(&mut settled))).await;
        }
        let Settled { answer: response, charge, .. } = settled;
        // The error of a full disk ends by itself, in this mode too.
        if let Err(Fault::QuotaExceeded { node }) = response
            && self.local.settings.load().policies().latches_alarms
        {
            Box::pin(self.raise_quota_alarm(node)).await;
        }
        Ok((response?, charge))
    }

    /// Returns the facts about the node that need no permission.
    #[must_use]
    pub const fn view(&self) -> &NodeView {
        &self.view
    }

    /// Returns the health checks. They need no permission and no memory reservation, so a probe always gets a response.
    #[must_use]
    pub const fn health(&self) -> &Health {
        &self.health
    }

    /// Returns the memory budget, for the buffers that only a front end knows about.
    #[must_use]
    pub fn memory(&self) -> &MemoryBudget {
        &self.memory
    }

    /// Returns the threads on which front ends convert large messages.
    #[must_use]
    pub const fn offload(&self) -> &Offload {
        &self.offload
    }
}
