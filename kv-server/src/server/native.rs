//! The front end for the native protocol.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use kv_service::{ConnInfo, Format, Operation, Protocol, RequestContext, Service, overloaded};
use kv_state::response_size::fit_frame;
use kv_types::{
    Fault, Growing, LoggedIn, Login, ManageRequest, ManageResponse, NodeDescription, NodeStatus,
    Outcome, Response, Success, TimedRequest,
};
use raft_rpc::clients::Native;
use tarpc::context::Context;

/// One native connection. tarpc clones it for each request.
#[derive(Clone)]
pub(crate) struct NativeConnection {
    service: Arc<Service>,
    conn: Arc<ConnInfo>,
    /// The request context, which a login replaces.
    ctx: Arc<ArcSwap<RequestContext>>,
}

impl Native for NativeConnection {
    async fn execute(self, _: Context, batch: Vec<TimedRequest>) -> Vec<Outcome<Response>> {
        let (outcomes, memory) = self.service.execute(&self.context(), batch).await;
        let mut responses =
            Vec::from_iter(outcomes.into_iter().map(|it| it.and_then(Success::into_response)));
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

    async fn login(self, _: Context, Growing(login): Growing<Login>) -> Outcome<Growing<LoggedIn>> {
        let (ctx, logged_in) = self.service.login(&self.context(), login).await?;
        self.ctx.store(Arc::new(ctx));
        Ok(Growing(logged_in))
    }

    async fn metrics(self, _: Context, open_metrics: bool) -> Outcome<String> {
        let format = if open_metrics { Format::OpenMetrics } else { Format::Text };
        self.service.metrics(&self.context(), format).await
    }

    async fn manage(
        self,
        _: Context,
        request: ManageRequest,
        timeout_ms: u32,
    ) -> Outcome<ManageResponse> {
        self.service
            .manage(&self.context(), request, Duration::from_millis(timeout_ms.into()))
            .await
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

    /// Rejects a batch beyond the connection's limit on requests in flight.
    pub(crate) fn reject(&self, batch: &[TimedRequest]) -> Fault {
        let (ctx, error) = (self.ctx.load(), overloaded(self.service.view().id().get()));
        for timed in batch {
            self.service.reject(&ctx, Operation::of(&timed.request), &error);
        }
        error
    }
}
