//! The path of a client request to a node, and of its response.

use bytes::Bytes;
use kv_node::auth::UserPass;
use kv_replica::{Proposal, ReplicaInput};
use kv_state::command;
use kv_state::limits::Limits;
use kv_types::{AdminRequest, AdminResponse, Fault, Outcome, Request, Response, Revision};

use super::Sabotage;
use super::event::Event;
use super::node::{Token, position};
use super::world::World;

/// How often a client learns that its connection was refused, per thousand.
const REFUSAL_NOTICED: u64 = 500;

/// The sender of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// A lane of a client.
    Lane { client: usize, lane: usize },
    /// A watcher.
    Watcher(usize),
    /// The administrator who grants and revokes the guest's permissions.
    Admin,
    /// The user with these permissions.
    Guest,
    /// The sender of a numbered request that measures availability.
    Sampler(usize),
    /// A node's own command, such as those of the divergence check. The response is ignored.
    Auditor,
    /// The caller of [`World::post`].
    Probe,
}

/// A request in flight.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) caller: Caller,
    /// The attempt, numbered over the whole run.
    pub(super) attempt: u64,
    pub(super) request: Request,
    /// The highest index that any node had committed before the operation began.
    pub(super) floor: u64,
    /// A user's write, with the user attached by the first node.
    pub(super) command: Option<Bytes>,
    /// The user's permissions when its read arrived.
    pub(super) pass: Option<UserPass>,
}

impl Call {
    pub(super) const fn new(caller: Caller, attempt: u64, request: Request, floor: u64) -> Self {
        Self { caller, attempt, request, floor, command: None, pass: None }
    }
}

/// The result of an attempt.
#[derive(Clone, Debug)]
pub(super) enum Reply {
    /// The node's response.
    Answered(Outcome<Response>),
    /// The node is down, so the request had no effect.
    ConnectionRefused,
    /// The connection broke after the request was sent.
    ConnectionLost,
}

/// A request that waits at a node.
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    pub(super) node: usize,
    pub(super) call: Call,
    /// The follower that forwarded the request.
    pub(super) via: Option<usize>,
    /// For a write at the applier: its index, and whether the previous value is wanted.
    pub(super) applying: Option<(u64, bool)>,
}

impl World {
    /// Sends a request to a node. It may be lost.
    pub(super) fn send_call(&mut self, node: usize, call: Call) {
        if !self.network.loses_for_client(&mut self.random) {
            let delay = self.network.client_delay(&mut self.random);
            self.schedule(delay, Event::Request { node, call: Box::new(call) });
        }
    }

    pub(super) fn serve(&mut self, node: usize, boot: u64, token: Token) {
        let Some(waiting) = self.waiting.get(&token) else { return };
        let request = waiting.call.request.clone();
        let permitted = self.reauthorize_read(&waiting.call);
        let Some(machine) = self.machine(node, boot) else { return };
        let answer = match &request {
            Request::Get(get) => machine.state_reader.get(get),
            Request::Range(range) => machine.state_reader.range_until(range, None),
            Request::Watch(watch) => return self.serve_watch(node, token, watch),
            Request::Write(_) | Request::Admin(_) => return,
        };
        match &answer {
            Ok(response) => {
                self.check_monotonic(node, &request, response);
                self.check_read(&request, response);
            }
            Err(Fault::Compacted { requested, .. }) => self.check_compacted(node, *requested),
            Err(_) => {}
        }
        self.answer(node, token, permitted.and(answer));
    }

    /// Checks that a revision reported as compacted is compacted in the model too.
    fn check_compacted(&mut self, node: usize, requested: Revision) {
        self.counts.reads_compacted += 1;
        let oldest = self.checkers.model.oldest();
        if requested >= oldest && self.checkers.enabled() {
            let what = format!("node {node} has nothing left of revision {requested}");
            self.fail(format!("{what}, the oldest that has to be there is {oldest}"));
        }
    }

    /// Checks that the revisions that a node serves never decrease, even for stale reads.
    fn check_monotonic(&mut self, node: usize, request: &Request, response: &Response) {
        let revision = match (request, response) {
            (Request::Get(get), Response::Value { revision, .. }) if get.revision.is_none() => {
                *revision
            }
            (Request::Range(range), Response::Page { revision, .. })
                if range.revision.is_none() =>
            {
                *revision
            }
            _ => return,
        };
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let before = machine.served;
        machine.served = before.max(revision);
        if revision < before {
            self.fail(format!("node {node} serves revision {revision} after {before}"));
        }
    }

    /// Handles a request from a client or from a follower.
    pub(super) fn request(&mut self, node: usize, via: Option<usize>, mut call: Call) {
        let (boot, id) = (self.nodes[node].boot, self.nodes[node].id);
        let Some(machine) = &self.nodes[node].machine else {
            if self.random.chance(REFUSAL_NOTICED) {
                self.send_reply(node, via, call, Reply::ConnectionRefused);
            }
            return;
        };
        let leader = machine.consensus.status().leader;
        let checked = kv_state::validation::check(&Limits::default(), id, &call.request);
        if let Err(error) = checked.and_then(|()| self.authorize_guest(node, &mut call)) {
            self.send_reply(node, via, call, Reply::Answered(Err(error)));
            return;
        }
        if let Request::Write(_) | Request::Admin(_) = &call.request
            && let Some(leader) = leader
            && leader != id
            && via.is_none()
        {
            return self.forward(node, position(leader), call);
        }
        self.tokens += 1;
        let token = Token(self.tokens);
        self.trace.line(self.now, || {
            format!("node {node} takes {token:?}: {:?} attempt {}", call.caller, call.attempt)
        });
        let join = self.random.chance(500);
        let serve_at_once =
            Self::allows_stale(&call.request) || self.sabotage == Sabotage::UnconfirmedReads;
        let Some(machine) = &mut self.nodes[node].machine else { return };
        match &call.request {
            Request::Write(write) => {
                let proposal = Proposal {
                    command: call.command.clone().unwrap_or_else(|| command::encode(write)),
                    return_previous: command::returns_previous(write),
                    waiter: token,
                };
                match machine.inbox.back_mut() {
                    Some(ReplicaInput::Propose(proposals)) if join => proposals.push(proposal),
                    _ => machine.inbox.push_back(ReplicaInput::Propose(vec![proposal])),
                }
            }
            Request::Get(_) | Request::Range(_) | Request::Watch(_) if serve_at_once => {
                self.waiting.insert(token, Waiting { node, call, via, applying: None });
                self.schedule(1, Event::Serve { node, boot, token });
                return;
            }
            Request::Admin(AdminRequest::KeepAlive { leases }) => {
                if self.sabotage == Sabotage::KeepAliveForgotten {
                    let ttls_ms = vec![500; leases.len()];
                    let kept_alive = Response::Admin(AdminResponse::KeptAlive { ttls_ms });
                    self.send_reply(node, via, call, Reply::Answered(Ok(kept_alive)));
                    return;
                }
                let leases = Some(leases.clone());
                machine.inbox.push_back(ReplicaInput::KeepAlive { leases, waiter: token });
            }
            Request::Get(_) | Request::Range(_) | Request::Admin(_) | Request::Watch(_) => {
                match machine.inbox.back_mut() {
                    Some(ReplicaInput::Read(tokens)) if join => tokens.push(token),
                    _ => machine.inbox.push_back(ReplicaInput::Read(vec![token])),
                }
            }
        }
        self.waiting.insert(token, Waiting { node, call, via, applying: None });
        self.wake_soon(node);
    }

    /// Forwards a request to the node that `via` takes for the leader.
    pub(super) fn forward(&mut self, via: usize, to: usize, call: Call) {
        self.counts.forwarded += 1;
        if let Some(&delay) = self.carry(via, to).first() {
            self.schedule(delay, Event::Forwarded { node: to, via, call: Box::new(call) });
        }
    }

    /// Responds to a waiting request. I26: every request gets exactly one response.
    pub(super) fn answer(&mut self, node: usize, token: Token, answer: Outcome<Response>) {
        let Some(answer) = self.answer_operator(token, answer) else { return };
        self.trace.line(self.now, || format!("node {node} answers {token:?}"));
        self.check_admission(node, token, &answer);
        let Some(waiting) = self.waiting.remove(&token) else {
            self.fail(format!("I26: {token:?} at node {node} is answered twice: {answer:?}"));
            return;
        };
        if let Request::Admin(AdminRequest::KeepAlive { leases }) = &waiting.call.request
            && let Ok(Response::Admin(AdminResponse::KeptAlive { ttls_ms })) = &answer
        {
            let checked = self.checkers.renewed(leases, ttls_ms, waiting.call.floor);
            self.check(checked);
        }
        if let Err(Fault::Saturated { .. }) = &answer {
            self.counts.overloaded += 1;
        }
        self.send_reply(node, waiting.via, waiting.call, Reply::Answered(answer));
    }

    /// Sends a reply to the client, through the follower that forwarded the request, if any.
    pub(super) fn send_reply(&mut self, node: usize, via: Option<usize>, call: Call, reply: Reply) {
        let (call, reply) = (Box::new(call), Box::new(reply));
        match via {
            Some(via) => {
                let delays = self.carry(node, via);
                if let Some(&delay) = delays.first() {
                    self.schedule(delay, Event::Returned { node: via, call, reply });
                }
            }
            None => {
                let delay = self.network.client_delay(&mut self.random);
                if !self.network.loses_for_client(&mut self.random) {
                    self.schedule(delay, Event::Reply { call, reply });
                }
            }
        }
    }

    /// Relays the leader's response, if the follower is still running.
    pub(super) fn returned(&mut self, node: usize, call: Call, reply: Reply) {
        if self.nodes[node].machine.is_some() {
            self.send_reply(node, None, call, reply);
        }
    }

    /// Compares a read with the model at the revision of its response.
    pub(super) fn check_read(&mut self, request: &Request, response: &Response) {
        let model = &self.checkers.model;
        let (revision, expected) = match (request, response) {
            (Request::Get(get), Response::Value { revision, .. }) => {
                let found = model.read(get, *revision);
                (*revision, Response::Value { revision: *revision, found })
            }
            (
                Request::Range(range),
                Response::Page { revision, .. } | Response::Count { revision, .. },
            ) => (*revision, model.read_range(range, *revision)),
            _ => return,
        };
        let wrong = revision > model.revision() || expected != *response;
        if wrong && self.checkers.enabled() {
            let known = model.revision();
            self.fail(format!(
                "a read gives {response:?}, must give {expected:?} (the store is at revision {known})"
            ));
        }
    }
}
