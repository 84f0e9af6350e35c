//! The last stage: metrics, the load, the audit log and the slow request log.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kv_state::answer_bytes;
use kv_telemetry::{
    audit::{Record, ResponseRecord},
    slow_requests::CompletedRequest,
};
use kv_types::{Fault, Outcome};

use super::{
    EtcdMetrics, Operation, RequestContext, RpcMetrics, Service,
    admit::{Action, Pending},
};
use kv_node::{
    auth::Principal,
    handle::pending::{Batch, Stage, response_of},
};

impl Service {
    /// Records a request that a front end has rejected while decoding it.
    pub fn reject(&self, ctx: &RequestContext, operation: Operation, error: &Fault) {
        self.record(ctx, operation, ResponseRecord::IfDenied(None), Some(error), Duration::ZERO);
    }

    /// Returns the counters of a gRPC method, given its name as `SERVICE/METHOD` and its `grpc_type` label.
    #[must_use]
    pub fn rpc_metrics(&self, name: &'static str, kind: &'static str) -> Arc<RpcMetrics> {
        self.telemetry.metrics.rpcs.register(name, kind)
    }

    /// Returns the metrics that the front ends of etcd's API update.
    #[must_use]
    pub fn etcd_metrics(&self) -> &EtcdMetrics {
        &self.telemetry.metrics.etcd
    }

    /// Records a request that has failed a permission check outside of admission.
    pub(super) fn deny(
        &self,
        ctx: &RequestContext,
        operation: Operation,
        action: &str,
        error: &Fault,
    ) {
        self.record(ctx, operation, ResponseRecord::if_denied(action), Some(error), Duration::ZERO);
    }

    /// Counts a request, and audits it if `record` applies to its outcome. Writes are audited when they are applied.
    pub(super) fn record(
        &self,
        ctx: &RequestContext,
        operation: Operation,
        record: ResponseRecord,
        error: Option<&Fault>,
        took: Duration,
    ) {
        ctx.conn.requests.add(1);
        ctx.record_requests(1);
        if let Some(Fault::LimitExceeded { exceeded, .. }) = error {
            self.record_refusal(ctx, &exceeded.limit);
        }
        self.telemetry.metrics.requests.record(operation, error, took);
        let is_denied = matches!(error, Some(Fault::Denied { .. } | Fault::LoginRefused { .. }));
        if is_denied || matches!(record, ResponseRecord::Always(_)) {
            let record =
                || record.into_record().unwrap_or_else(|| Record::action(operation.as_str()));
            self.audit(ctx, ctx.principal.name(), record, error);
        }
    }

    pub(super) fn record_login(&self, ctx: &RequestContext, user: &str, error: Option<&Fault>) {
        self.telemetry.metrics.logins.count(error.is_none());
        self.audit(ctx, user, || Record::action("login"), error);
    }

    /// Not counted as refused: a client may log in at several nodes, and leave once the first has responded.
    pub(super) fn record_abandoned_login(&self, ctx: &RequestContext, user: &str) {
        self.audit(ctx, user, || Record::action("login_abandoned"), Some(&self.disconnected()));
    }

    /// Returns the outcome to record for a request whose client has left.
    pub(super) fn disconnected(&self) -> Fault {
        let reason = "the client has disconnected".to_owned();
        Fault::OutcomeUnknown { node: self.local.node(), reason }
    }

    /// Records a request that was dispatched. `batch` is its last attempt.
    pub(super) fn record_response(
        &self,
        pending: Pending,
        error: Option<&Fault>,
        batch: Option<&Batch>,
    ) {
        let Pending { ctx, operation, action, arrived, audit, .. } = pending;
        let took = arrived.elapsed();
        self.record(&ctx, operation, audit, error, took);
        if self.telemetry.slow_requests.is_slow(took) {
            self.telemetry.metrics.requests.record_slow(operation);
            let [queued, agreed] = [Stage::Dequeued, Stage::Agreed].map(|stage| batch?.when(stage));
            let request = CompletedRequest {
                operation,
                from: &ctx.conn.address,
                took,
                queued,
                quorum: agreed.zip(queued).map(|(agreed, queued)| agreed.saturating_sub(queued)),
                data: batch.zip(agreed).map(|(batch, agreed)| batch.age().saturating_sub(agreed)),
                is_ok: error.is_none(),
            };
            self.telemetry.slow_requests.log(&request, || action.first_key());
        }
    }

    /// Charges an attempt at some requests to their users and keys. They share the time of the reader threads equally.
    pub(super) fn record_load<'a>(
        &self,
        attempts: impl ExactSizeIterator<Item = (&'a Pending, &'a Option<Outcome>)>,
        batch: &Batch,
    ) {
        let reading = batch.reader_time().div_f64(attempts.len().max(1) as f64);
        for (Pending { ctx, action, .. }, result) in attempts {
            let received = match action {
                Action::Write { command, .. } => command.len(),
                Action::Read(_) => 0,
                Action::Admin(_) => continue,
            };
            let sent = result.iter().filter_map(response_of).map(answer_bytes).sum::<usize>();
            self.record_cost(ctx, received + sent, reading, || action.first_key());
        }
    }

    /// Charges the `bytes` that a request has moved, and its time on a reader thread, to its user and its first `key`.
    pub(super) fn record_cost(
        &self,
        ctx: &RequestContext,
        bytes: usize,
        reading: Duration,
        key: impl FnOnce() -> Option<Bytes>,
    ) {
        ctx.conn.client.record_bytes(bytes);
        let Some(cost) = self.telemetry.load.sample(bytes, reading) else { return };
        let user = if matches!(ctx.principal, Principal::Anonymous) {
            format!("client {}", ctx.conn.address)
        } else {
            format!("user {}", ctx.principal)
        };
        let key = if self.local.settings.load().log_keys { key() } else { None };
        self.telemetry.load.record(cost, &user, key.as_deref());
    }

    fn audit(
        &self,
        ctx: &RequestContext,
        user: &str,
        record: impl FnOnce() -> Record,
        error: Option<&Fault>,
    ) {
        self.telemetry.audit.record(|| {
            let outcome = match error {
                None => "ok".to_owned(),
                Some(Fault::Denied { reason, .. }) => reason.clone(),
                Some(error) => error.to_string(),
            };
            let record = record().with("user", user).with("outcome", outcome);
            record.with("from", &*ctx.conn.address).with("protocol", ctx.protocol.name())
        });
    }
}
