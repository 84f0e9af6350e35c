//! [`Call`]: dispatches a batch of authorized requests, and retries them until each has its response.

use std::{sync::Arc, time::Duration};

use kv_replica::pipeline::{Attempt, Claim, Decision, RETRY_TIME_MAX, Writer, retry_time};
use kv_state::{
    access::Rules,
    audit::AuditScope,
    command::{self, Origin},
};
use kv_telemetry::metrics::Held;
use kv_types::{AdminRequest, AdminResponse, Fault, LeaseId, Outcome, Response, Success};
use raft_core::{NodeId, RoleChange};
use tokio::time::{Instant, timeout_at};

use super::{
    Operation, Protocol, Service,
    admit::{Action, Pending},
    amend::make_lag_retryable,
    responses::Settled,
};
use kv_node::{
    base::{
        account::{Charge, Payer},
        holds::Purpose,
        presence::{Caller, Presence},
        read_request::ReadRequest,
    },
    dispatch::dispatcher::Job,
    handle::pending::{Batch, Stage, response_of},
};

/// The key that `etcdctl endpoint health` reads.
pub(super) const HEALTH_KEY: &[u8] = b"health";
/// The number of redirects in a row after which a call waits for this node to learn of a leader.
const REDIRECTS_MAX: u32 = 2;
/// The pause before a retry at the same leader, which may just have been unreachable or busy.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Requests that are dispatched together. Dropping it records those that are still open.
pub(super) struct Call<'a> {
    service: &'a Service,
    responses: Vec<Option<Settled>>,
    /// The requests without a response, each with its index.
    open: Vec<(usize, Pending)>,
    _in_flight: Held,
}

/// The target and timing of the next attempt.
#[derive(Default)]
struct Retry {
    redirect: Option<NodeId>,
    must_wait: bool,
}

impl<'a> Call<'a> {
    pub(super) fn new(service: &'a Service, size: usize) -> Self {
        let _in_flight = service.telemetry.metrics.requests.in_flight.hold(size as u64);
        Self {
            service,
            responses: Vec::with_capacity(size),
            open: Vec::with_capacity(size),
            _in_flight,
        }
    }

    /// Adds the next request, or the error that rejected it.
    pub(super) fn push(&mut self, admitted: Result<Pending, Fault>) {
        match admitted {
            Ok(pending) => {
                self.open.push((self.responses.len(), pending));
                self.responses.push(None);
            }
            Err(error) => self.responses.push(Some(Err(error).into())),
        }
    }

    /// Responds to all requests with an error, without dispatching them.
    pub(super) fn reject(mut self, error: &Fault) {
        for (_, pending) in self.open.drain(..) {
            self.service.record_response(pending, Some(error), None);
        }
    }

    /// Returns the results in the order of the requests.
    pub(super) async fn run(mut self) -> Vec<Settled> {
        let (service, requests) = (self.service, || self.open.iter().map(|(_, pending)| pending));
        if let Some(deadline) = requests().map(|it| it.arrived + it.timeout).max() {
            let retry_until = requests()
                .map(|it| it.arrived + retry_time(it.timeout, it.ctx.protocol.server_retries()))
                .max()
                .unwrap_or(deadline);
            let changes_access = requests()
                .any(|it| matches!(it.action, Action::Write { changes_access: true, .. }));
            if requests().any(|it| it.admission.is_some()) {
                Box::pin(self.retain(async |pending| service.wait_for_admission(pending).await))
                    .await;
            }
            self.retry_until_done(deadline, retry_until).await;
            if changes_access {
                // The next request must see the new permissions. If this node cannot learn them, the client must still be told
                // in time that the change is committed.
                let until = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
                drop(Box::pin(service.dispatcher.read_anywhere(ReadRequest::Barrier, until)).await);
            }
        }
        let timeout = || Err(Fault::Timeout { node: service.local.node() }).into();
        self.responses.drain(..).map(|response| response.unwrap_or_else(timeout)).collect()
    }

    async fn retry_until_done(&mut self, deadline: Instant, mut retry_until: Instant) {
        let service = self.service;
        let (mut redirect, mut redirects) = (None, 0);
        let presence = Presence::default();
        while !self.open.is_empty() {
            if self.open.iter_mut().any(|(_, pending)| !service.try_tag(pending)) {
                Box::pin(self.retain(async |pending| service.tag(pending, deadline).await)).await;
            }
            self.drop_abandoned();
            self.hold_history();
            let role = service.dispatcher.consensus.role();
            let scope = service.telemetry.audit.scope();
            let jobs = self.open.iter().map(|(_, pending)| {
                service.job(
                    pending,
                    scope,
                    pending.caller.clone().unwrap_or_else(|| presence.caller()),
                )
            });
            let payers =
                self.open.iter().map(|(_, it)| Payer { prepaid: it.prepaid, ..it.ctx.payer() });
            let batch = Batch::charged(service.local.node(), payers);
            let batch = service.dispatcher.dispatch_to(batch, jobs, deadline, redirect);
            let mut results = batch.wait_until(deadline).await;
            for ((_, pending), result) in self.open.iter().zip(&mut results) {
                if let Some(Ok(Success::Response(Response::Admin(response)))) = result
                    && let Err(denied) = service.complete_listing(pending, response).await
                {
                    *result = Some(Err(denied));
                }
            }
            let retry = self.settle(&batch, results, retry_until);
            // They must not make the others wait for their retry.
            self.drop_abandoned();
            redirect = retry.redirect.filter(|_| redirects < REDIRECTS_MAX);
            redirects = if redirect.is_some() { redirects + 1 } else { 0 };
            if retry.must_wait && redirect.is_none() && !self.open.is_empty() {
                drop(batch);
                retry_until = retry_until.min(Instant::now() + RETRY_TIME_MAX);
                Box::pin(self.wait_for_leader(role, retry_until)).await;
            }
        }
    }

    /// Ends the requests whose caller has gone.
    fn drop_abandoned(&mut self) {
        for (index, pending) in
            Vec::from_iter(self.open.extract_if(.., |(_, it)| it.is_abandoned()))
        {
            let error = self.service.disconnected();
            self.respond(index, pending, (Err(error), Charge::default()), None);
        }
    }

    /// Keeps the history that the responses to writes may have to be built from, even if a compaction follows them.
    fn hold_history(&mut self) {
        let (Service { state, holds, .. }, mut pin) = (self.service, None);
        for (_, pending) in &mut self.open {
            if let (Action::Write { returns_data: true, .. }, None) =
                (&pending.action, &pending.hold)
            {
                let pin = pin.get_or_insert_with(|| state.pin_history()).clone();
                pending.hold = Some(holds.hold(pending.ctx.client_id(), Purpose::Write, pin));
            }
        }
    }

    /// Takes each open request through a step, and responds to those that fail it.
    async fn retain(&mut self, step: impl AsyncFnOnce(&mut Pending) -> Result<(), Fault> + Copy) {
        let mut at = 0;
        while let Some((_, pending)) = self.open.get_mut(at) {
            match step(pending).await {
                Ok(()) => at += 1,
                Err(error) => {
                    let (index, pending) = self.open.remove(at);
                    self.respond(index, pending, (Err(error), Charge::default()), None);
                }
            }
        }
    }

    /// Responds to the requests that are not retried.
    fn settle(
        &mut self,
        batch: &Batch,
        results: Vec<Option<Outcome>>,
        retry_until: Instant,
    ) -> Retry {
        let service = self.service;
        if let Some((_, Pending { action: Action::Write { .. }, .. })) = self.open.first()
            && let Some((taken, agreed)) =
                batch.when(Stage::Dequeued).zip(batch.when(Stage::Agreed))
        {
            service.telemetry.metrics.commit.record(agreed.saturating_sub(taken));
        }
        if let Some(queued) = batch.queued() {
            service.telemetry.metrics.queue.record(queued);
        }
        service.record_load(self.open.iter().map(|(_, it)| it).zip(&results), batch);
        let has_time = Instant::now() < retry_until;
        let mut retry = Retry::default();
        for (((index, mut pending), mut result), bill) in
            std::mem::take(&mut self.open).into_iter().zip(results).zip(batch.take_bills())
        {
            if let Some(bytes) = bill.unpaid {
                self.responses[index] = Some(Settled::unread(service.local.node(), pending, bytes));
                continue;
            }
            // Without the history, only a retry can obtain the response.
            if let (Some(Ok(Success::Withheld(withheld))), None) = (&result, &pending.hold) {
                result = Some(Err(withheld.retry()));
            }
            if let Some((tag, result)) = pending.tag.as_ref().zip(result.as_ref()) {
                tag.observe(service.local.clock, result);
            }
            let (kind, server_retries) =
                (pending.action.kind(), pending.ctx.protocol.server_retries());
            let mut has_time = has_time;
            if let (Action::Read(read), Some(Err(error))) = (&pending.action, &mut result) {
                has_time &= !service.dispatcher.is_cut_off();
                if !server_retries {
                    make_lag_retryable(read, error);
                }
            }
            let attempt = Attempt { node: service.local.id, kind, server_retries, has_time };
            match pending.retries.decide(&attempt, result) {
                Decision::Respond(response) => {
                    self.respond(index, pending, (response, bill.charge), Some(batch));
                    continue;
                }
                Decision::Retry { redirect } => {
                    retry = Retry { redirect: redirect.or(retry.redirect), must_wait: true }
                }
                Decision::NewSession => pending.tag = None,
            }
            self.open.push((index, pending));
        }
        retry
    }

    fn respond(
        &mut self,
        index: usize,
        pending: Pending,
        (response, charge): (Outcome, Charge),
        batch: Option<&Batch>,
    ) {
        if pending.ctx.protocol != Protocol::Internal {
            self.service.record_leases(&pending, &response);
        }
        let settled = Settled::new(&pending, response, charge);
        self.service.record_response(pending, settled.answer.as_ref().err(), batch);
        self.responses[index] = Some(settled);
    }

    /// Waits until this node knows of another leader than the one in `tried`, or for a pause.
    async fn wait_for_leader(&self, tried: RoleChange, retry_until: Instant) {
        let mut leadership = self.service.dispatcher.consensus.leadership.subscribe();
        let elected = leadership.wait_for(|it| {
            it.leader.is_some() && (it.term, it.leader) != (tried.term, tried.leader)
        });
        // A read must find out when the node is cut off.
        let has_read = || self.open.iter().any(|(_, it)| matches!(it.action, Action::Read(_)));
        let until = match tried.leader.is_some() || has_read() {
            true => retry_until.min(Instant::now() + RETRY_PAUSE),
            false => retry_until,
        };
        drop(timeout_at(until, elected).await);
    }
}

/// Returns whether etcd's clients send a read to find out whether this node has caught up.
fn probes_node(protocol: Protocol, request: &ReadRequest) -> bool {
    protocol.is_etcd() && matches!(request, ReadRequest::Get(get) if get.key == HEALTH_KEY)
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        for (_, pending) in self.open.drain(..) {
            self.service.record_response(pending, Some(&self.service.disconnected()), None);
        }
    }
}

impl Service {
    pub(super) async fn call_alone(&self, pending: Pending) -> Settled {
        let mut call = Call::new(self, 1);
        call.push(Ok(pending));
        call.run()
            .await
            .pop()
            .unwrap_or_else(|| Err(Fault::Timeout { node: self.local.node() }).into())
    }

    /// Notes the leases that a connection has granted or renewed.
    fn record_leases(&self, Pending { ctx, action, .. }: &Pending, outcome: &Outcome) {
        let record = |lease: &LeaseId, ttl_ms: &u64| {
            ctx.conn.client.record_lease(self.local.clock.now(), *lease, *ttl_ms)
        };
        match (action, response_of(outcome)) {
            (Action::Write { .. }, Some(Response::Lease { lease, ttl_ms })) => {
                record(lease, ttl_ms)
            }
            (
                Action::Admin(AdminRequest::KeepAlive { leases }),
                Some(Response::Admin(AdminResponse::KeptAlive { ttls_ms })),
            ) => leases.iter().zip(ttls_ms).for_each(|(lease, ttl_ms)| record(lease, ttl_ms)),
            _ => {}
        }
    }

    /// Builds one attempt at a request. A write gets its user, and its origin if it will be audited.
    fn job(&self, pending: &Pending, scope: AuditScope, caller: Caller) -> Job {
        match &pending.action {
            Action::Read(request) if probes_node(pending.ctx.protocol, request) => {
                Job::LocalRead(request.clone(), Arc::clone(&pending.auth))
            }
            Action::Read(request) => Job::Read(request.clone(), Arc::clone(&pending.auth)),
            Action::Admin(request) => Job::Admin(request.clone(), caller),
            Action::Write { command, return_previous, changes_access, operations, .. } => {
                let mut command = match pending.auth.rules() {
                    Rules::Etcd => {
                        pending.auth.attribute_with_rules(command.clone(), *changes_access)
                    }
                    Rules::Native => pending.auth.attribute(command.clone()),
                };
                let needed = if *changes_access { AuditScope::Access } else { AuditScope::Writes };
                if scope >= needed && pending.operation != Operation::Session {
                    let (protocol, address) =
                        (pending.ctx.protocol.name(), &*pending.ctx.conn.address);
                    let origin = Origin {
                        node: self.local.node().get(),
                        protocol: protocol.to_owned(),
                        address: address.to_owned(),
                    };
                    command = command::with_origin(&command, &origin);
                }
                // A registration holds up the writes that need its session. The node's own writes are too few to matter.
                let takes_turns = pending.operation != Operation::Session
                    && pending.ctx.protocol != Protocol::Internal;
                let writer = Writer {
                    user: pending.ctx.principal.id(),
                    connection: pending.ctx.conn.client.id,
                };
                let claim = takes_turns.then(|| Claim::new(writer, command.len(), *operations));
                Job::Write { command, return_previous: *return_previous, claim, caller }
            }
        }
    }
}
