//! The limits on a user that each node enforces by itself: rates, watches and connections.
//!
//! A request that is ahead of a rate waits in its user's queue, and is refused only if it would miss its deadline. Lease renewals,
//! health checks, `root` and whatever gives something back are exempt. The state machine enforces the limits on prefixes and leases.

use std::{sync::Arc, time::Duration};

use kv_node::{
    auth::AuthContext,
    base::{events::EventKind, read_request::ReadRequest},
    clients::{Counted, Delay, Refusal, UserUsage},
};
use kv_replica::pipeline::{Demand, Toll};
use kv_runtime::spawn_blocking;
use kv_state::command::{Release, written_bytes};
use kv_types::{ANONYMOUS, AdminRequest, Exceeded, Fault, Limit, Resource, Subject};
use tokio::time::sleep;

use super::{
    Operation, Protocol, RequestContext, Service,
    admit::{Action, Pending},
    authenticate::CATCH_UP_TIMEOUT,
    call::HEALTH_KEY,
};

/// The time that a delayed request keeps for its execution, or a quarter of its timeout if that is less.
const EXECUTION_TIME: Duration = Duration::from_millis(250);
/// The longest that an etcd client waits for a rate, as long as a call without a deadline lasts.
const ETCD_DELAY_MAX: Duration = Duration::from_secs(7);
/// The time for which the refusal of a rate is held back from a client that is not told when to retry.
const REFUSAL_PAUSE: Duration = Duration::from_millis(100);
/// A limit that keeps refusing requests appears in the timeline again after this time.
const EVENT_PERIOD: Duration = Duration::from_secs(60 * 60);

/// A request that a limit holds up: its place in the queue of a rate, or the refusal.
pub(super) type Throttled = Result<Delay, Refusal>;

impl Service {
    /// Returns the limit of the principal on a resource.
    fn max_of(&self, auth: &AuthContext, resource: Resource) -> Option<u64> {
        let limits = self.auth.live.limits();
        if limits.is_empty() { None } else { limits.max(auth.limited_name()?, resource) }
    }

    /// Returns the usage of the principal, among whose connections this one counts from now on. The user may have those of `nodes`
    /// nodes.
    fn usage_of(
        &self,
        ctx: &RequestContext,
        auth: &AuthContext,
        nodes: u64,
    ) -> Result<Arc<UserUsage>, Refusal> {
        let max = || Some(self.max_of(auth, Resource::Connections)?.saturating_mul(nodes));
        self.clients.claim(&ctx.conn.client, ctx.principal.id(), max)
    }

    /// Counts a connection for its user, even if it then stays idle. If it is one too many, its first request says so.
    pub(super) fn identify(&self, ctx: &RequestContext) {
        if ctx.protocol != Protocol::Internal && !ctx.conn.client.is_owned_by(ctx.principal.id()) {
            drop(self.usage_of(ctx, &self.auth_of(ctx), 1));
        }
    }

    /// Counts a watch for its user. One that `is_resumed` may come from another node, and one node may have to serve them all.
    pub(super) fn count_watch(
        &self,
        ctx: &RequestContext,
        auth: &AuthContext,
        is_resumed: bool,
    ) -> Result<[Counted; 2], Fault> {
        let count = |nodes: u64| {
            let max = self.max_of(auth, Resource::Watches).map(|max| max.saturating_mul(nodes));
            ctx.conn.client.count_watch(&*self.usage_of(ctx, auth, nodes)?, max)
        };
        let nodes = || self.view.membership().nodes().len().max(1) as u64;
        count(1)
            .or_else(
                |refusal| if is_resumed { count(nodes()).or(Err(refusal)) } else { Err(refusal) },
            )
            .map_err(|refusal| self.refuse(auth, refusal))
    }

    /// Counts an authorized request against the limits of its user. Returns `None` if it may proceed at once.
    pub(super) async fn pace(
        &self,
        ctx: &RequestContext,
        auth: &AuthContext,
        (operation, action): (Operation, &Action),
        timeout: Duration,
    ) -> Option<Throttled> {
        let Some(rate) = rate_of(operation, action).filter(|_| ctx.protocol != Protocol::Internal)
        else {
            self.identify(ctx);
            return None;
        };
        let (mut bytes, mut memory) = (None, 0);
        if let Action::Write { command, .. } = action {
            memory = command.len() as u64;
            if let Some(rate) = self.max_of(auth, Resource::WriteBytes) {
                let (mut written, kept) = written_bytes(command.clone());
                if !kept.is_empty() {
                    let state = self.state.clone();
                    written += spawn_blocking(move || state.value_bytes(&kept)).await.unwrap_or(0);
                }
                // What stores nothing, such as a delete, does not wait for this rate.
                bytes = (written > 0).then_some(Toll { tokens: written as u64, rate });
            }
        }
        self.charge(ctx, auth, rate, (bytes, memory), timeout).transpose()
    }

    /// Takes one request from `rate`, unless the call has been charged already, and `bytes` from theirs.
    fn charge(
        &self,
        ctx: &RequestContext,
        auth: &AuthContext,
        rate: Resource,
        (bytes, memory): (Option<Toll>, u64),
        timeout: Duration,
    ) -> Result<Option<Delay>, Refusal> {
        let max = self.max_of(auth, rate).filter(|_| !ctx.is_charged);
        let tolls = [max.map(|rate| Toll { tokens: 1, rate }), bytes];
        if ctx.is_charged && bytes.is_none() {
            return Ok(None);
        }
        let usage = self.usage_of(ctx, auth, 1)?;
        if tolls == [None; 2] {
            return Ok(None);
        }
        let timeout = if ctx.protocol.is_etcd() { timeout.min(ETCD_DELAY_MAX) } else { timeout };
        let patience = timeout - EXECUTION_TIME.min(timeout / 4);
        let rates = if rate == Resource::Reads { &usage.reads } else { &usage.writes };
        rates.admit(Demand { connection: ctx.conn.client.id, tolls, memory, patience })
    }

    /// Charges a read that bypasses admission, and waits for its turn.
    ///
    /// # Errors
    /// The rate of its user does not admit it in time.
    pub async fn pace_read(
        &self,
        ctx: &RequestContext,
        operation: Operation,
        timeout: Duration,
    ) -> Result<(), Fault> {
        let auth = self.auth_of(ctx);
        let charged = self.charge(ctx, &auth, Resource::Reads, (None, 0), timeout);
        let Some(throttled) = charged.transpose() else { return Ok(()) };
        let Err(refusal) = wait(throttled).await else { return Ok(()) };
        let error = self.refuse(&auth, refusal);
        self.reject(ctx, operation, &error);
        Err(slow_down(error, timeout).await)
    }

    /// Waits until a request is within the limits of its user, unless it gives something back.
    pub(super) async fn wait_for_rate(
        &self,
        pending: &Pending,
        throttled: Throttled,
    ) -> Result<(), Fault> {
        let release = match &pending.action {
            Action::Write { command, .. } => Release::of(command),
            Action::Read(_) | Action::Admin(_) => None,
        };
        if self.is_held(release.as_ref()).await {
            return Ok(());
        }
        let Err(refusal) = wait(throttled).await else { return Ok(()) };
        let error = self.refuse(&pending.auth, refusal);
        if !pending.ctx.protocol.server_retries() {
            return Err(error);
        }
        // etcd's clients rotate among the nodes, so this one may not have applied the lock yet.
        if release.is_some() {
            drop(Box::pin(self.barrier(CATCH_UP_TIMEOUT)).await);
            if self.is_held(release.as_ref()).await {
                return Ok(());
            }
        }
        Err(slow_down(error, pending.timeout).await)
    }

    async fn is_held(&self, release: Option<&Release>) -> bool {
        let Some(release) = release.cloned() else { return false };
        let state = self.state.clone();
        self.run_blocking(move || release.is_held(&state)).await.unwrap_or(false)
    }

    fn refuse(
        &self,
        auth: &AuthContext,
        Refusal { resource, max, used, retry_after }: Refusal,
    ) -> Fault {
        let subject = Subject::User(auth.limited_name().unwrap_or(ANONYMOUS).to_owned());
        let exceeded = Exceeded { limit: Limit { subject, resource, max }, used };
        let retry_after_ms =
            u32::try_from(retry_after.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX);
        Fault::LimitExceeded { node: self.local.node(), exceeded, retry_after_ms }
    }

    pub(super) fn record_refusal(
        &self,
        ctx: &RequestContext,
        Limit { subject, resource, max }: &Limit,
    ) {
        if *resource == Resource::Connections {
            ctx.conn.client.refuse();
        }
        let text = format!(
            "requests exceed the limit `{}` of {} on {subject}",
            resource.name(),
            resource.show(*max)
        );
        self.local.events.add_once_in(EVENT_PERIOD, EventKind::Limit, &text);
    }
}

/// Returns the rate that a request counts against, unless it is exempt.
fn rate_of(operation: Operation, action: &Action) -> Option<Resource> {
    // `etcdctl endpoint health` and kube-apiserver read such a key.
    let is_probe = |key: &[u8]| key == HEALTH_KEY || key.ends_with(b"/health");
    match action {
        Action::Write { .. } => (operation != Operation::Session).then_some(Resource::Writes),
        Action::Read(ReadRequest::Get(get)) if is_probe(&get.key) => None,
        // Watches have a limit of their own, although a node that lags serves some of their polls as reads.
        Action::Read(ReadRequest::Changes(..)) => None,
        Action::Read(ReadRequest::Members) | Action::Admin(AdminRequest::KeepAlive { .. }) => None,
        Action::Read(_) | Action::Admin(_) => Some(Resource::Reads),
    }
}

async fn wait(throttled: Throttled) -> Result<(), Refusal> {
    throttled?.wait().await
}

/// Returns `error`, after a pause if it is the refusal of a rate. A client that repeats its request at once then cannot spin.
async fn slow_down(error: Fault, timeout: Duration) -> Fault {
    if let Fault::LimitExceeded { exceeded, .. } = &error
        && exceeded.limit.resource.is_rate()
    {
        sleep(REFUSAL_PAUSE.min(timeout / 2)).await;
    }
    error
}
