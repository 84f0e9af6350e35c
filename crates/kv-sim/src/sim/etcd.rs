//! Requests of etcd clients, which have no sessions: the node tags their writes and retries on their behalf.
//!
//! The decisions are the server's [`SessionPool`] and [`Retries`]; this file replaces the waiting of its `Call` with events.
//! The client trusts the node's response, so the checks of `claims.rs` and of linearizability cover both decisions.

use std::collections::BTreeMap;

use kv_replica::pipeline::{Attempt, Decision, RequestKind, Retries, SessionPool};
use kv_state::command;
use kv_state::jobs::Answer;
use kv_types::{
    Fault, Request, Response, SessionTag, WireError, WriteOperation, WriteRequest, legacy,
};
use raft_core::NodeId;

use super::Sabotage;
use super::calls::{Call, Caller, Reply};
use super::decisions::{Feature, Withheld};
use super::event::Event;
use super::node::position;
use super::plan::{Plan, Span};
use super::random::Random;
use super::world::World;

/// The number of consecutive redirects after which a request pauses.
const REDIRECTS_MAX: u32 = 2;
/// The pause before a retry, which stands in for waiting for an election.
const RETRY_PAUSE: Span = Span { min: 1_000, max: 100_000 };
/// The interval at which a write checks whether another one has registered a session, in microseconds.
const SESSION_POLL: u64 = 10_000;

/// The state that a node keeps for its etcd clients.
#[derive(Debug, Default)]
pub(super) struct Gateway {
    sessions: SessionPool,
    /// The open requests, by the number of their current attempt or pause. Events with an older number are stale.
    pub(super) open: BTreeMap<u64, Pending>,
}

/// A request without a response.
#[derive(Debug)]
pub(super) struct Pending {
    call: Call,
    /// The position of the operation in the history.
    operation: usize,
    tag: Option<SessionTag>,
    retries: Retries,
    /// The retry state of the session registration that the write has started.
    registration: Option<Retries>,
    is_in_flight: bool,
    redirects: u32,
    retry_until: u64,
    deadline: u64,
}

impl Pending {
    /// Returns the request of the next attempt.
    fn request(&self) -> Request {
        let Request::Write(write) = &self.call.request else { return self.call.request.clone() };
        let operation = match self.registration {
            Some(_) => WriteOperation::RegisterSession,
            None => write.operation.clone(),
        };
        Request::Write(WriteRequest { tag: self.tag, operation })
    }
}

impl Plan {
    /// Turns every second client into an etcd client, in 40 % of the runs without a guest. With authentication enabled, a
    /// node does not tag anonymous writes.
    pub(super) fn add_etcd_clients(&mut self, seed: u64, withheld: &Withheld) {
        let mut random = Random::new(seed ^ 0x4554_4344);
        self.has_etcd_clients =
            random.chance(400) && !self.has_guests && !withheld.feature(Feature::EtcdClients);
    }
}

impl World {
    /// Takes a request of an etcd client.
    pub(super) fn accept_etcd(&mut self, node: usize, call: Call, operation: usize, timeout: u64) {
        let pending = Pending {
            call,
            operation,
            tag: None,
            retries: Retries::default(),
            registration: None,
            is_in_flight: false,
            redirects: 0,
            // The second half is left to the last attempt.
            retry_until: self.now + timeout / 2,
            deadline: self.now + timeout,
        };
        self.dispatch_etcd(node, pending, None);
    }

    fn gateway(&mut self, node: usize) -> Option<&mut Gateway> {
        self.nodes[node].machine.as_mut().map(|machine| &mut machine.gateway)
    }

    /// Starts the next attempt. A write first gets a tag, for which it may have to register a session.
    fn dispatch_etcd(&mut self, node: usize, mut pending: Pending, redirect: Option<NodeId>) {
        let (now, local, id) = (self.now, self.local(node), self.nodes[node].id.get());
        let Some(gateway) = self.gateway(node) else { return };
        let is_write = matches!(pending.call.request, Request::Write(_));
        if is_write && pending.tag.is_none() && pending.registration.is_none() {
            pending.tag = gateway.sessions.acquire(local);
            if let Some(tag) = pending.tag {
                self.counts.pooled_writes += 1;
                self.pooled_tags.insert(pending.operation, tag);
            } else if gateway.open.values().all(|other| other.registration.is_none()) {
                pending.registration = Some(Retries::default());
            } else if now < pending.deadline {
                self.park(node, pending, SESSION_POLL);
                return;
            } else {
                return self.respond_etcd(node, pending, Err(WireError::Timeout { node: id }));
            }
        }
        let (request, floor) = (pending.request(), pending.call.floor);
        // A forwarded request that is lost ends with a broken connection.
        let broken_in = self.plan.attempt_timeout.draw(&mut self.random);
        let timeout = broken_in.min(pending.deadline.saturating_sub(now));
        pending.is_in_flight = true;
        let attempt = self.park(node, pending, timeout);
        let call = Call::new(Caller::Gateway, attempt, request, floor);
        match redirect.map(position).filter(|to| *to != node) {
            Some(to) => self.forward(node, to, call),
            None => self.request(node, None, call),
        }
    }

    /// Keeps a request under a new number, which it returns, and sets its timer.
    fn park(&mut self, node: usize, pending: Pending, timeout: u64) -> u64 {
        self.attempts += 1;
        let attempt = self.attempts;
        if let Some(gateway) = self.gateway(node) {
            gateway.open.insert(attempt, pending);
        }
        self.schedule(timeout, Event::GatewayTimer { node, attempt });
        attempt
    }

    /// Ends a pause, or an attempt that has no result.
    pub(super) fn gateway_timer(&mut self, node: usize, attempt: u64) {
        let Some(pending) = self.gateway(node).and_then(|it| it.open.remove(&attempt)) else {
            return;
        };
        if pending.is_in_flight {
            let reply = (self.now < pending.deadline).then_some(Reply::ConnectionLost);
            self.decide(node, pending, reply);
        } else {
            self.dispatch_etcd(node, pending, None);
        }
    }

    /// Handles the result of an attempt.
    pub(super) fn gateway_reply(&mut self, node: usize, attempt: u64, reply: Reply) {
        if let Some(pending) = self.gateway(node).and_then(|it| it.open.remove(&attempt)) {
            self.decide(node, pending, Some(reply));
        }
    }

    fn decide(&mut self, node: usize, mut pending: Pending, reply: Option<Reply>) {
        let (id, level, local) = (self.nodes[node].id, self.nodes[node].level, self.local(node));
        let (request, command) = (pending.request(), &mut None);
        let kind = match &request {
            Request::Write(write) => RequestKind::Write(command.insert(command::encode(write))),
            Request::Admin(request) => RequestKind::Admin(request),
            Request::Get(_) | Request::Range(_) | Request::Watch(_) => RequestKind::Read,
        };
        let result = match reply {
            Some(Reply::Answered(answer)) => Some(answer),
            Some(Reply::ConnectionLost) if !matches!(kind, RequestKind::Read) => {
                let reason = "the connection broke".to_owned();
                Some(Err(WireError::OutcomeUnknown { node: id.get(), reason }))
            }
            Some(_) => Some(Err(WireError::NoLeader { node: id.get() })),
            None => None,
        };
        let result = result.map(legacy::outcome);
        if let (Some(tag), Some(result), Some(gateway)) = (pending.tag, &result, self.gateway(node))
        {
            gateway.sessions.observe(local, tag, result);
        }
        if self.sabotage == Sabotage::RetriesForgotten {
            pending.retries = Retries::default();
        }
        let is_unknown = matches!(result, None | Some(Err(Fault::OutcomeUnknown { .. })));
        let has_time = self.now < pending.retry_until;
        let attempt = Attempt { node: id, level, kind, server_retries: true, has_time };
        pending.is_in_flight = false;
        let retries = pending.registration.as_mut().unwrap_or(&mut pending.retries);
        let decision = retries.decide(&attempt, result);
        self.trace.line(self.now, || {
            format!(
                "node {node} decides on {:?}, {:?}: {decision:?}",
                pending.call.caller, pending.tag
            )
        });
        match decision {
            Decision::Respond(answer) if pending.registration.is_some() => {
                self.registered(node, pending, legacy::answer(answer));
            }
            Decision::Respond(answer) => {
                let is_masked = matches!(answer, Err(Fault::OutcomeUnknown { .. }));
                self.counts.rejections_masked += u64::from(is_masked && !is_unknown);
                self.respond_etcd(node, pending, legacy::answer(answer));
            }
            Decision::Retry { redirect: Some(leader) } if pending.redirects < REDIRECTS_MAX => {
                self.counts.node_redirects += 1;
                pending.redirects += 1;
                self.dispatch_etcd(node, pending, Some(leader));
            }
            Decision::Retry { .. } => {
                self.counts.node_retries += 1;
                self.counts.unknown_retried += u64::from(is_unknown && pending.tag.is_some());
                pending.redirects = 0;
                let pause = RETRY_PAUSE.draw(&mut self.random);
                self.park(node, pending, pause);
            }
            Decision::NewSession => {
                self.counts.pooled_sessions_replaced += 1;
                self.release_tag(node, &mut pending);
                self.dispatch_etcd(node, pending, None);
            }
        }
    }

    /// Continues a write after its session registration.
    fn registered(&mut self, node: usize, mut pending: Pending, answer: Answer) {
        let (local, id) = (self.local(node), self.nodes[node].id.get());
        pending.registration = None;
        let error = match (answer, self.gateway(node)) {
            (Ok(Response::Session { id }), Some(gateway)) => {
                gateway.sessions.insert(local, id);
                return self.dispatch_etcd(node, pending, None);
            }
            // The write itself was never sent.
            (Ok(_) | Err(WireError::OutcomeUnknown { .. }), _) => WireError::Timeout { node: id },
            (Err(error), _) => error,
        };
        self.respond_etcd(node, pending, Err(error));
    }

    fn release_tag(&mut self, node: usize, pending: &mut Pending) {
        if let (Some(tag), Some(gateway)) = (pending.tag.take(), self.gateway(node)) {
            gateway.sessions.release(tag);
        }
    }

    fn respond_etcd(&mut self, node: usize, mut pending: Pending, answer: Answer) {
        self.release_tag(node, &mut pending);
        self.send_reply(node, None, pending.call, Reply::Answered(answer));
    }
}
