//! The limits on a user that each node enforces by itself: rates, watches and connections.
//!
//! A request that is ahead of a rate is delayed, and refused only if it would miss its deadline. Lease renewals, health checks and
//! `root` are exempt. The state machine enforces the limits on prefixes and leases.

use std::{sync::Arc, time::Duration};

use kv_node::{
    auth::AuthContext,
    base::{events::EventKind, read_request::ReadRequest},
    clients::{Counted, Delay, Refusal, UserUsage},
};
use kv_runtime::spawn_blocking;
use kv_state::command::written_bytes;
use kv_types::{ANONYMOUS, AdminRequest, Exceeded, Fault, Limit, Resource, Subject};
use tokio::time::sleep;

use super::{Operation, Protocol, RequestContext, Service, admit::Action};

/// The time that a delayed request keeps for its execution, or a quarter of its timeout if that is less.
const EXECUTION_TIME: Duration = Duration::from_millis(250);
/// A delayed request books its tokens, so one with a distant deadline would make those with a near one fail.
const ETCD_DELAY_MAX: Duration = Duration::from_secs(7);
/// The time for which the refusal of a rate is held back from a client that is not told when to retry.
const REFUSAL_PAUSE: Duration = Duration::from_millis(100);
/// A limit that keeps refusing requests appears in the timeline again after this time.
const EVENT_PERIOD: Duration = Duration::from_secs(60 * 60);

impl Service {
    /// Returns the limit of the principal on a resource.
    fn max_of(&self, auth: &AuthContext, resource: Resource) -> Option<u64> {
        let limits = self.auth.live.limits();
        if limits.is_empty() { None } else { limits.max(auth.limited_name()?, resource) }
    }

    /// Returns the usage of the principal, among whose connections this one counts from now on.
    pub(super) fn usage_of(
        &self,
        ctx: &RequestContext,
        auth: &AuthContext,
    ) -> Result<Arc<UserUsage>, Fault> {
        let max = || self.max_of(auth, Resource::Connections);
        self.clients
            .claim(&ctx.conn.client, ctx.principal.id(), max)
            .map_err(|it| self.refuse(auth, it))
    }

    pub(super) fn count_watch(
        &self,
        ctx: &RequestContext,
        auth: &AuthContext,
    ) -> Result<[Counted; 2], Fault> {
        let (usage, max) = (self.usage_of(ctx, auth)?, self.max_of(auth, Resource::Watches));
        ctx.conn.client.count_watch(&usage, max).map_err(|it| self.refuse(auth, it))
    }

    /// Counts an authorized request against the limits of its user, and returns the time that it must wait.
    pub(super) async fn pace(
        &self,
        ctx: &RequestContext,
        auth: &AuthContext,
        (operation, action): (Operation, &Action),
        timeout: Duration,
    ) -> Result<Option<Delay>, Fault> {
        let Some(rate) = rate_of(operation, action).filter(|_| ctx.protocol != Protocol::Internal)
        else {
            return Ok(None);
        };
        let usage = self.usage_of(ctx, auth)?;
        let (max, mut written) = (self.max_of(auth, rate), None);
        if let Action::Write { command, .. } = action
            && let Some(max) = self.max_of(auth, Resource::WriteBytes)
        {
            let (mut bytes, kept) = written_bytes(command.clone());
            if !kept.is_empty() {
                let state = self.state.clone();
                bytes += spawn_blocking(move || state.value_bytes(&kept)).await.unwrap_or(0);
            }
            // What stores nothing, such as a delete, does not wait for the bytes of earlier writes.
            written = (bytes > 0).then_some((bytes as u64, Some(max)));
        }
        if max.is_none() && written.is_none() {
            return Ok(None);
        }
        let cost = |resource| match resource == Resource::WriteBytes {
            true => written,
            false => (resource == rate).then_some((1, max)),
        };
        let bytes = if let Action::Write { command, .. } = action { command.len() } else { 0 };
        let timeout = if ctx.protocol.is_etcd() { timeout.min(ETCD_DELAY_MAX) } else { timeout };
        let patience = timeout - EXECUTION_TIME.min(timeout / 4);
        usage
            .pace(self.local.clock.now(), cost, bytes as u64, patience)
            .map_err(|it| self.refuse(auth, it))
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

    pub(super) fn record_refusal(&self, Limit { subject, resource, max }: &Limit) {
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
    let is_probe = |key: &[u8]| key == b"health" || key.ends_with(b"/health");
    match action {
        Action::Write { .. } => (operation != Operation::Session).then_some(Resource::Writes),
        Action::Read(ReadRequest::Get(get)) if is_probe(&get.key) => None,
        Action::Read(ReadRequest::Members) | Action::Admin(AdminRequest::KeepAlive { .. }) => None,
        Action::Read(_) | Action::Admin(_) => Some(Resource::Reads),
    }
}

/// Returns `error`, after a pause if it is the refusal of a rate. A client that repeats its request at once then cannot spin.
pub(super) async fn slow_down(error: Fault, timeout: Duration) -> Fault {
    if let Fault::LimitExceeded { exceeded, .. } = &error
        && exceeded.limit.resource.is_rate()
    {
        sleep(REFUSAL_PAUSE.min(timeout / 2)).await;
    }
    error
}
