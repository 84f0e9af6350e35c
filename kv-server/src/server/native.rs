//! The front end for the native protocol.

use std::sync::Arc;

use arc_swap::ArcSwap;
use kv_node::service::{Format, Operation, RequestContext, Service, overloaded};
use kv_state::{jobs::Answer, response_size::fit_frame};
use raft_rpc::{
    Growing, Kv, KvRequest, KvResponse, LoggedIn, Login, NodeDescription, NodeStatus, TimedRequest,
    WireError,
};
use tarpc::context::Context;

/// One native connection. tarpc clones it for each request.
#[derive(Clone)]
pub(crate) struct NativeConnection {
    service: Arc<Service>,
    /// The request context, which a login replaces.
    ctx: Arc<ArcSwap<RequestContext>>,
}

impl Kv for NativeConnection {
    async fn execute(self, _: Context, batch: Vec<TimedRequest>) -> Vec<Answer> {
        let mut responses = self.service.execute(&self.ctx.load_full(), batch).await;
        fit_frame(self.service.view().id().get(), &mut responses);
        responses
    }

    async fn status(self, _: Context) -> NodeStatus {
        self.service.status(&self.ctx.load_full()).await
    }

    async fn ping(self, _: Context) {}

    async fn describe(self, _: Context) -> Growing<NodeDescription> {
        Growing(self.service.describe(&self.ctx.load_full()).await)
    }

    async fn login(
        self,
        _: Context,
        Growing(login): Growing<Login>,
    ) -> Result<Growing<LoggedIn>, WireError> {
        let (ctx, logged_in) = self.service.login(&self.ctx.load_full(), login).await?;
        self.ctx.store(Arc::new(ctx));
        Ok(Growing(logged_in))
    }

    async fn metrics(self, _: Context, open_metrics: bool) -> Result<String, WireError> {
        let format = if open_metrics { Format::OpenMetrics } else { Format::Text };
        self.service.metrics(&self.ctx.load_full(), format).await
    }
}

impl NativeConnection {
    pub(crate) fn new(service: Arc<Service>, ctx: RequestContext) -> Self {
        Self { service, ctx: Arc::new(ArcSwap::from_pointee(ctx)) }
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
        Some(KvResponse::Execute(vec![Err(error); batch.len()]))
    }
}
