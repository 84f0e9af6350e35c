//! [`KvService`]: what a connection of a client is answered.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kv_replica::Answer;
use kv_state::{access::Need, response_size::fit_frame};
use raft_rpc::{
    AdminRequest, AdminResponse, Growing, Kv, KvRequest, KvResponse, LoggedIn, Login,
    NodeDescription, NodeStatus, Redacted, Request, Response, TimedRequest, WireError,
};
use tarpc::context::Context;

use crate::node::{
    auth::Identity,
    dispatch::{bootstrap, dispatcher::Router},
    handle::pending::overloaded,
    monitor::{
        description::{Redact, describe},
        exposition::Exposition,
        inspection::{inspect, is_diagnostic, misdirected},
        status::StatusSource,
    },
    service::call::Call,
    telemetry::{
        audit::Event,
        metrics::{Counter, Format, Operation},
    },
};

/// The service of one node; one clone per request.
#[derive(Clone)]
pub(crate) struct KvService {
    router: Arc<Router>,
    status: Arc<StatusSource>,
    exposition: Arc<Exposition>,
    /// Where the connection comes from.
    from: Arc<str>,
    /// Who asks.
    identity: Arc<Identity>,
    /// Whether nobody can read along.
    is_private: bool,
    asked: Arc<Counter>,
}

impl KvService {
    /// A service for the connection of `from`.
    pub(crate) fn new(
        (router, status, exposition): (Arc<Router>, Arc<StatusSource>, Arc<Exposition>),
        from: Arc<str>,
        identity: Arc<Identity>,
        is_private: bool,
    ) -> Self {
        let asked = router.shared.metrics.clients.of(&from);
        Self { router, status, exposition, from, identity, is_private, asked }
    }

    /// Redacts a report unless the client is an operator.
    fn disclose<T: Redact>(&self, report: T) -> T {
        match self.identity.pass().check(self.router.shared.node(), Need::Operate) {
            Ok(()) => report,
            Err(_denied) => report.redact(),
        }
    }

    /// Refuses all requests of a call.
    fn refuse(batch: &[TimedRequest], error: &WireError) -> Vec<Answer> {
        batch.iter().map(|_request| Err(error.clone())).collect()
    }
}

impl Kv for KvService {
    async fn execute(self, _: Context, mut batch: Vec<TimedRequest>) -> Vec<Answer> {
        self.asked.add(batch.len() as u64);
        if let [TimedRequest { request: Request::Admin(AdminRequest::Inspect { node }), .. }] =
            *batch
        {
            let inspection = inspect(&self.router.shared, &self.status, node).await;
            return vec![Ok(Response::Admin(AdminResponse::Inspected(self.disclose(inspection))))];
        }
        if batch.iter().any(|timed| is_diagnostic(&timed.request)) {
            return Self::refuse(&batch, &misdirected());
        }
        let pass = self.identity.pass();
        if let Err(error) = self.router.shared.logins.prepare(&pass, &mut batch).await {
            return Self::refuse(&batch, &error);
        }
        // Others must not wait for a watcher, so it comes alone.
        if let [TimedRequest { request: Request::Watch(_), .. }] = &*batch
            && let Some(TimedRequest { timeout_ms, request: Request::Watch(request) }) = batch.pop()
        {
            let (begun, metrics) = (Instant::now(), Arc::clone(&self.router.shared.metrics));
            let patience = Duration::from_millis(timeout_ms.into());
            let answer = self.router.watch(request, patience, &pass).await;
            metrics.requests.answered(Operation::Watch, &answer, begun.elapsed());
            if let Ok(Response::Changes { changes, .. }) = &answer {
                metrics.watch_events.add(changes.len() as u64);
            }
            return vec![answer];
        }
        let node = self.router.shared.node();
        let (call, round) = Call::begin(self.router, self.from, pass, batch);
        let mut answers = call.finish(round).await;
        fit_frame(node, &mut answers);
        answers
    }

    async fn status(self, _: Context) -> NodeStatus {
        self.disclose(self.status.collect().await)
    }

    async fn ping(self, _: Context) {}

    async fn describe(self, _: Context) -> Growing<NodeDescription> {
        let shared = &self.router.shared;
        bootstrap::settle(shared).await;
        Growing(self.disclose(describe(shared, &self.status).await))
    }

    async fn login(
        self,
        _: Context,
        Growing(login): Growing<Login>,
    ) -> Result<Growing<LoggedIn>, WireError> {
        let shared = &self.router.shared;
        let user = login.user.clone();
        let token_key = (!login.token.is_empty())
            .then(|| Redacted::new(shared.access.now().token_key().to_vec()));
        let result = shared.logins.login(login, &self.from, self.is_private).await;
        let (user, outcome) = match &result {
            Ok((caller, _)) => (caller.to_string(), "ok".to_owned()),
            Err(error) => (user, error.to_string()),
        };
        shared.metrics.logins.count(result.is_ok());
        let (from, outcome) = (&*self.from, &*outcome);
        let event =
            Event { user: &user, from, action: "login", key: None, revision: None, outcome };
        shared.audit.note(&event);
        let (caller, logged_in) = result?;
        self.identity.change(caller, token_key);
        Ok(Growing(logged_in))
    }

    async fn metrics(self, _: Context, open_metrics: bool) -> Result<String, WireError> {
        let node = self.router.shared.node();
        self.identity.pass().check(node, Need::Operate)?;
        let format = if open_metrics { Format::OpenMetrics } else { Format::Text };
        self.exposition.text(format).await.ok_or(WireError::ShuttingDown { node })
    }
}

/// The answer to a request beyond the limit of one connection.
pub(crate) fn overloaded_client(node: u64, request: &KvRequest) -> Option<KvResponse> {
    match request {
        KvRequest::Execute { batch } => {
            let error = overloaded(node);
            Some(KvResponse::Execute(batch.iter().map(|_request| Err(error.clone())).collect()))
        }
        KvRequest::Status {}
        | KvRequest::Ping {}
        | KvRequest::Describe {}
        | KvRequest::Login { .. }
        | KvRequest::Metrics { .. } => None,
    }
}
