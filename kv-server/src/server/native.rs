//! The front end for the native protocol.

use std::{
    sync::Arc,
    task::{self, Poll},
    time::Duration,
};

use arc_swap::ArcSwap;
use kv_service::{
    Charge, ConnInfo, Format, LongPolls, Op, Operation, Protocol, RequestContext, Service,
};
use kv_state::response_size::fit_frame;
use kv_types::{
    Fault, Growing, LoggedIn, Login, ManageRequest, ManageResponse, NodeDescription, NodeStatus,
    Outcome, Overload, Request, Response, Success, TimedRequest, WatchRequest, ttl::Ttls,
};
use raft_rpc::{Native, Watches};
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
        self.run(batch.into_iter().map(Op::from).collect()).await
    }

    async fn execute_with_ttls(
        self,
        _: Context,
        batch: Vec<(TimedRequest, Ttls)>,
    ) -> Vec<Outcome<Response>> {
        self.run(batch.into_iter().map(|(timed, ttls)| Op { ttls, ..timed.into() }).collect()).await
    }

    /// `NativeWatches` takes all of these calls that may wait.
    async fn resume_watch(
        self,
        context: Context,
        watch: WatchRequest,
        timeout_ms: u32,
    ) -> Vec<Outcome<Response>> {
        self.execute(context, vec![TimedRequest { timeout_ms, request: Request::Watch(watch) }])
            .await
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

/// The watches of a native connection.
struct NativeWatches {
    connection: NativeConnection,
    polls: LongPolls,
}

impl Watches for NativeWatches {
    fn accepts(&self, watch: &WatchRequest) -> bool {
        self.polls.accepts(watch)
    }

    fn push(&mut self, id: u64, watch: WatchRequest, timeout: Duration, is_resumed: bool) {
        self.polls.push(id, self.connection.context(), watch, timeout, is_resumed);
    }

    fn poll_response(&mut self, cx: &mut task::Context<'_>) -> Poll<(u64, Vec<Outcome<Response>>)> {
        self.polls.poll_response(cx).map(|(id, result)| match result {
            Ok((response, memory)) => (id, self.connection.respond(vec![Ok(response)], memory)),
            Err(error) => (id, vec![Err(error)]),
        })
    }

    fn is_empty(&self) -> bool {
        self.polls.is_empty()
    }
}

impl NativeConnection {
    pub(crate) fn new(service: Arc<Service>, conn: Arc<ConnInfo>) -> Self {
        let ctx = Arc::new(ArcSwap::from_pointee(service.context(&conn, Protocol::Native)));
        Self { service, conn, ctx }
    }

    /// Creates the set that holds the connection's watches.
    pub(crate) fn watches(&self) -> impl Watches + use<> {
        NativeWatches {
            connection: self.clone(),
            polls: LongPolls::new(Arc::clone(&self.service), (*self.context()).clone()),
        }
    }

    async fn run(&self, batch: Vec<Op>) -> Vec<Outcome<Response>> {
        let (outcomes, memory) = self.service.execute(&self.context(), batch).await;
        self.respond(
            outcomes.into_iter().map(|it| it.and_then(Success::into_response)).collect(),
            memory,
        )
    }

    /// Prepares the responses to a batch, which must be encoded next.
    fn respond(
        &self,
        mut responses: Vec<Outcome<Response>>,
        memory: Charge,
    ) -> Vec<Outcome<Response>> {
        fit_frame(self.service.view().id(), &mut responses);
        self.conn.account().hold_until_flushed(memory);
        responses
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
    pub(crate) fn reject(&self, batch: &mut dyn Iterator<Item = &TimedRequest>) -> Fault {
        let (ctx, error) = (self.ctx.load(), Overload::Connection.at(self.service.view().id()));
        for timed in batch {
            self.service.reject(&ctx, Operation::of(&timed.request), &error);
        }
        error
    }
}
