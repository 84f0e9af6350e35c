//! The front end for the native protocol.

use std::sync::Arc;

use arc_swap::ArcSwap;
use kv_service::{ConnInfo, Format, Operation, Protocol, RequestContext, Service, overloaded};
use kv_state::{jobs::Answer, response_size::fit_frame};
use kv_types::{
    Growing, LoggedIn, Login, NodeDescription, NodeStatus, TimedRequest, WireError, legacy,
};
use raft_rpc::{Kv, KvRequest, KvResponse};
use tarpc::context::Context;

/// One native connection. tarpc clones it for each request.
#[derive(Clone)]
pub(crate) struct NativeConnection {
    service: Arc<Service>,
    conn: Arc<ConnInfo>,
    /// The request context, which a login replaces.
    ctx: Arc<ArcSwap<RequestContext>>,
}

impl Kv for NativeConnection {
    async fn execute(self, _: Context, batch: Vec<TimedRequest>) -> Vec<Answer> {
        let (outcomes, memory) = self.service.execute(&self.context(), batch).await;
        let mut responses = Vec::from_iter(outcomes.into_iter().map(legacy::answer));
        fit_frame(self.service.view().id().get(), &mut responses);
        self.conn.account().hold_until_flushed(memory);
        responses
    }

    async fn status(self, _: Context) -> NodeStatus {
        self.service.status(&self.context()).await
    }

    async fn ping(self, _: Context) {}

    async fn describe(self, _: Context) -> Growing<NodeDescription> {
        Growing(self.service.describe(&self.context()).await)
    }

    async fn login(
        self,
        _: Context,
        Growing(login): Growing<Login>,
    ) -> Result<Growing<LoggedIn>, WireError> {
        let (ctx, logged_in) = self.service.login(&self.context(), login).await?;
        self.ctx.store(Arc::new(ctx));
        Ok(Growing(logged_in))
    }

    async fn metrics(self, _: Context, open_metrics: bool) -> Result<String, WireError> {
        let format = if open_metrics { Format::OpenMetrics } else { Format::Text };
        Ok(self.service.metrics(&self.context(), format).await?)
    }
}

impl NativeConnection {
    pub(crate) fn new(service: Arc<Service>, conn: Arc<ConnInfo>) -> Self {
        let ctx = Arc::new(ArcSwap::from_pointee(service.context(&conn, Protocol::Native)));
        Self { service, conn, ctx }
    }

    /// Returns the context for a request. The user of a certificate may have become known since the connection was accepted.
    fn context(&self) -> Arc<RequestContext> {
        let ctx = self.ctx.load_full();
        if ctx.is_anonymous() && self.conn.is_encrypted() {
            let current = self.service.context(&self.conn, Protocol::Native);
            if !current.is_anonymous() {
                // A concurrent login takes precedence.
                drop(self.ctx.compare_and_swap(&ctx, Arc::new(current)));
                return self.ctx.load_full();
            }
        }
        ctx
    }

    /// Returns whether the connection's login is no longer valid.
    pub(crate) fn is_logged_out(&self) -> bool {
        self.service.is_logged_out(&self.ctx.load())
    }

    /// Rejects a request beyond the connection's limit on requests in flight.
    pub(crate) fn reject(&self, request: &KvRequest) -> Option<KvResponse> {
        let KvRequest::Execute { batch } = request else { return None };
        let (ctx, error) = (self.ctx.load(), overloaded(self.service.view().id().get()));
        for timed in batch {
            self.service.reject(&ctx, Operation::of(&timed.request), &error);
        }
        Some(KvResponse::Execute(vec![Err(error.into()); batch.len()]))
    }
}
