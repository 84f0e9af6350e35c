//! Simulated clients, which behave like `kv-client`.
//!
//! A client has several lanes, each with one operation at a time. An operation is retried with the same tag until it
//! gets a response or times out. A failed operation has *no effect* if no attempt can have reached a log, and an
//! *unknown* outcome otherwise. At the end of a run, every outcome is compared with the log (`claims.rs`).

use std::collections::BTreeSet;

use kv_types::{
    AdminRequest, AdminResponse, Consistency, Fault, Outcome, Request, Response, SessionTag,
    WriteOperation, WriteRequest,
};
use raft_core::NodeId;

use super::Sabotage;
use super::calls::{Call, Caller, Reply};
use super::event::Event;
use super::plan::{Plan, Span};
use super::random::Random;
use super::world::World;
use crate::history::{ClientId, OperationId, normalize};
use crate::workload::lease::{Granter, Renewer};
use crate::workload::lock::{GUARDED, Locker, fence_of};
use crate::workload::{Repertoire, Workload};

/// In microseconds.
const SECOND: u64 = 1_000_000;

/// The pause between two operations of a client of chosen leases: well below their TTLs.
const LEASE_THINK: Span = Span { min: 20_000, max: 400_000 };

/// A client.
#[derive(Debug)]
pub(super) struct Client {
    id: ClientId,
    repertoire: Repertoire,
    /// The generator of its requests, which are thus independent of other clients.
    random: Random,
    wants_session: bool,
    session: Option<Session>,
    lanes: Vec<Lane>,
    think: Span,
    /// The number of operations started.
    begun: u32,
    /// The number of operations left to start.
    left: u64,
    /// The presumed leader.
    leader: Option<usize>,
}

#[derive(Debug)]
struct Session {
    id: u64,
    next_sequence: u64,
    unanswered: BTreeSet<u64>,
}

#[derive(Debug, Default)]
struct Lane {
    /// Incremented on each step, so that stale events are dropped.
    serial: u64,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    /// `None` for the registration of a session.
    operation: Option<OperationId>,
    request: Request,
    attempt: u64,
    attempts: u64,
    /// Whether an attempt may have reached a log.
    uncertain: bool,
    begun_at: u64,
    /// The start time of the last attempt.
    sent_at: u64,
    deadline: u64,
    floor: u64,
}

/// Returns whether an error leaves the outcome of a write unknown.
///
/// `repeated`: whether an earlier attempt may have reached a log.
const fn is_uncertain(error: &Fault, repeated: bool) -> bool {
    match error {
        Fault::OutcomeUnknown { .. }
        | Fault::ResponseLost { .. }
        | Fault::Storage { .. }
        | Fault::Recovering { .. } => true,
        Fault::SessionExpired { .. } => repeated,
        Fault::NotLeader { .. }
        | Fault::NoLeader { .. }
        | Fault::Overloaded { .. }
        | Fault::Saturated { .. }
        | Fault::Timeout { .. }
        | Fault::TooLarge { .. }
        | Fault::BadInput { .. }
        | Fault::Compacted { .. }
        | Fault::FutureRevision { .. }
        | Fault::BadSequence { .. }
        | Fault::TooStale { .. }
        | Fault::ShuttingDown { .. }
        | Fault::ChangeRefused { .. }
        | Fault::LeaseNotFound { .. }
        | Fault::Unsupported { .. }
        | Fault::Denied { .. }
        | Fault::LoginRefused { .. }
        | Fault::DiskFull { .. }
        | Fault::QuotaExceeded { .. }
        | Fault::ResponseTooLarge { .. }
        | Fault::ResponseExceedsMemory { .. }
        | Fault::LimitExceeded { .. } => false,
    }
}

/// Returns whether a retry may succeed.
const fn is_retryable(error: &Fault) -> bool {
    match error {
        Fault::NotLeader { .. }
        | Fault::NoLeader { .. }
        | Fault::Overloaded { .. }
        | Fault::Saturated { .. }
        | Fault::Timeout { .. }
        | Fault::OutcomeUnknown { .. }
        | Fault::ResponseLost { .. }
        | Fault::TooStale { .. }
        | Fault::FutureRevision { .. }
        | Fault::ShuttingDown { .. }
        | Fault::Storage { .. }
        | Fault::Recovering { .. } => true,
        Fault::TooLarge { .. }
        | Fault::BadInput { .. }
        | Fault::Compacted { .. }
        | Fault::SessionExpired { .. }
        | Fault::BadSequence { .. }
        | Fault::ChangeRefused { .. }
        | Fault::LeaseNotFound { .. }
        | Fault::Unsupported { .. }
        | Fault::Denied { .. }
        | Fault::LoginRefused { .. }
        | Fault::DiskFull { .. }
        | Fault::QuotaExceeded { .. }
        | Fault::ResponseTooLarge { .. }
        | Fault::ResponseExceedsMemory { .. }
        | Fault::LimitExceeded { .. } => false,
    }
}

impl World {
    /// Adds and starts the clients of the plan.
    pub fn add_clients(&mut self) {
        for number in 0..self.plan.all_clients() {
            let wants_session = !self.random.chance(self.plan.without_session);
            self.add_client(number, wants_session);
        }
        self.add_watchers();
        self.add_guests();
    }

    fn add_client(&mut self, number: usize, wants_session: bool) {
        let Plan { keys, value_bytes_max, mix, mut operations, mut think, .. } = self.plan;
        let lockers_end = self.plan.clients + self.plan.lockers;
        let id = u32::try_from(number).unwrap_or(u32::MAX);
        let (repertoire, lanes) = if number < self.plan.clients {
            let workload = Workload::new(id, keys, value_bytes_max, mix);
            (Repertoire::Everything(workload), self.plan.lanes)
        } else if number < lockers_end {
            let is_fenced = self.sabotage != Sabotage::UnfencedWrites;
            (Repertoire::Lock(Locker::new(id, is_fenced)), 1)
        } else if number == lockers_end {
            (Repertoire::Grants(Granter::default()), 3)
        } else {
            (Repertoire::Renewals(Renewer::default()), 1)
        };
        if number >= lockers_end {
            think = LEASE_THINK;
            operations = operations.min(lanes as u64 * self.plan.fault_time / think.max);
        }
        // Without a session, a blocked write is given up after one attempt, and the next one is sent.
        let wants_session = wants_session && (number < lockers_end || self.random.chance(500));
        self.clients.push(Client {
            id: ClientId(id),
            repertoire,
            random: self.random.branch(),
            wants_session,
            session: None,
            lanes: (0..lanes).map(|_| Lane::default()).collect(),
            think,
            begun: 0,
            left: operations,
            leader: None,
        });
        for lane in 0..lanes {
            let delay = think.draw(&mut self.random);
            self.schedule(delay, Event::Lane { client: number, lane, serial: 0 });
        }
    }

    /// Lets clients finish their operations in flight, but start no more.
    pub fn stop_clients(&mut self) {
        for client in &mut self.clients {
            client.left = 0;
        }
    }

    /// Returns whether no operation is in flight.
    #[must_use]
    pub fn clients_are_idle(&self) -> bool {
        let mut lanes = self.clients.iter().flat_map(|client| &client.lanes);
        lanes.all(|lane| lane.running.is_none())
    }

    /// Returns whether all clients have finished all their operations.
    #[must_use]
    pub fn clients_are_done(&self) -> bool {
        self.clients_are_idle() && self.clients.iter().all(|client| client.left == 0)
    }

    /// Starts a lane's next operation, or retries its current one.
    pub(super) fn lane(&mut self, client: usize, lane: usize, serial: u64) {
        if self.clients[client].lanes[lane].serial != serial {
            return;
        }
        if self.clients[client].lanes[lane].running.is_none() && !self.begin(client, lane) {
            return;
        }
        self.attempt(client, lane);
    }

    /// Begins the lane's next operation, if there is one.
    fn begin(&mut self, number: usize, lane: usize) -> bool {
        let client = &mut self.clients[number];
        if client.left == 0 {
            return false;
        }
        if client.wants_session && client.session.is_none() {
            if lane > 0 {
                let serial = client.lanes[lane].serial;
                self.schedule(10_000, Event::Lane { client: number, lane, serial });
                return false;
            }
            let operation = WriteOperation::RegisterSession;
            let request = Request::Write(WriteRequest { tag: None, operation });
            self.run(number, lane, None, request);
            return true;
        }
        let number_of_operation = client.begun;
        client.begun += 1;
        client.left -= 1;
        let mut request = client.repertoire.next(&mut client.random);
        if self.withheld.operation(client.id.0, number_of_operation) {
            self.next(number, lane);
            return false;
        }
        if let (Request::Write(write), Some(session)) = (&mut request, &mut client.session) {
            write.tag = Some(session.tag());
        }
        let operation = self.history.invoke(client.id, normalize(request.clone()));
        self.run(number, lane, Some(operation), request);
        true
    }

    fn run(
        &mut self,
        client: usize,
        lane: usize,
        operation: Option<OperationId>,
        request: Request,
    ) {
        let deadline = self.now + self.plan.operation_timeout.draw(&mut self.random);
        let floor = self.checkers.committed();
        self.clients[client].lanes[lane].running = Some(Running {
            operation,
            request,
            attempt: 0,
            attempts: 0,
            uncertain: false,
            begun_at: self.now,
            sent_at: self.now,
            deadline,
            floor,
        });
    }

    fn attempt(&mut self, number: usize, lane: usize) {
        self.attempts += 1;
        let attempt = self.attempts;
        let anybody = self.any_node();
        let client = &mut self.clients[number];
        let Some(running) = &mut client.lanes[lane].running else { return };
        running.attempt = attempt;
        running.attempts += 1;
        running.sent_at = self.now;
        if running.attempts > 1 {
            self.counts.retries += 1;
            if let Request::Write(write) = &mut running.request
                && let (Some(tag), Some(session)) = (&mut write.tag, &mut client.session)
            {
                if self.sabotage == Sabotage::RetryWithNewTag && running.uncertain {
                    *tag = session.tag();
                } else if tag.session == session.id && self.random.chance(500) {
                    let lowest = session.unanswered.first().copied();
                    tag.lowest_unacknowledged = lowest.unwrap_or(tag.sequence).min(tag.sequence);
                }
            }
        }
        let node = match (&running.request, client.leader) {
            (Request::Write(_) | Request::Admin(_), Some(leader)) if self.random.chance(700) => {
                leader
            }
            _ => anybody,
        };
        let (request, floor) = (running.request.clone(), running.floor);
        let caller = Caller::Lane { client: number, lane };
        self.send_call(node, Call::new(caller, attempt, request, floor));
        let wait = self.plan.attempt_timeout.draw(&mut self.random);
        self.schedule(wait, Event::Timeout { client: number, lane, attempt });
    }

    /// Picks a node, usually one in service: a client's member list may be outdated.
    pub(super) fn any_node(&mut self) -> usize {
        let known = self.in_service();
        if known.is_empty() || self.random.chance(50) {
            return self.random.index(self.nodes.len());
        }
        *self.random.pick(&known)
    }

    fn awaits(&self, client: usize, lane: usize, attempt: u64) -> bool {
        let lane = self.clients.get(client).and_then(|client| client.lanes.get(lane));
        lane.and_then(|lane| lane.running.as_ref()).is_some_and(|r| r.attempt == attempt)
    }

    pub(super) fn timeout(&mut self, client: usize, lane: usize, attempt: u64) {
        if self.awaits(client, lane, attempt) {
            self.clients[client].leader = None;
            let uncertain = self.sabotage != Sabotage::DenyUnknown;
            self.failed(client, lane, uncertain, true);
        }
    }

    pub(super) fn reply(&mut self, call: &Call, reply: Reply) {
        let (number, lane) = match call.caller {
            Caller::Lane { client, lane } => (client, lane),
            Caller::Watcher(number) => return self.watcher_reply(number, call.attempt, &reply),
            Caller::Admin => return self.admin_reply(call.attempt, &reply),
            Caller::Guest => return self.guest_reply(call.attempt, &reply),
            Caller::Sampler(number) => return self.samples.record(self.now, number, &reply),
            Caller::Probe if call.attempt == self.probe_attempt => {
                self.probe = Some(reply);
                return;
            }
            Caller::Probe | Caller::Auditor => return,
        };
        // Ignore the response to an abandoned attempt.
        if !self.awaits(number, lane, call.attempt) {
            return;
        }
        match reply {
            Reply::Answered(Ok(response)) => self.succeeded(number, lane, response),
            Reply::Answered(Err(error)) => {
                let client = &mut self.clients[number];
                let Some(running) = &client.lanes[lane].running else { return };
                if let Fault::NotLeader { hint, .. } = &error {
                    client.leader = hint.and_then(|id| usize::try_from(id.get() - 1).ok());
                }
                if let Fault::SessionExpired { .. } = &error
                    && let Request::Write(write) = &running.request
                    && let Some(tag) = write.tag
                    && client.session.take_if(|session| session.id == tag.session).is_some()
                {
                    self.counts.sessions_expired += 1;
                }
                let uncertain = is_uncertain(&error, running.uncertain);
                self.failed(number, lane, uncertain, is_retryable(&error));
            }
            Reply::ConnectionRefused => {
                self.clients[number].leader = None;
                self.failed(number, lane, false, true);
            }
            Reply::ConnectionLost => {
                self.clients[number].leader = None;
                self.failed(number, lane, true, true);
            }
        }
    }

    fn succeeded(&mut self, number: usize, lane: usize, response: Response) {
        let client = &mut self.clients[number];
        let Some(running) = client.lanes[lane].running.take() else { return };
        match (running.operation, &response) {
            (None, Response::Session { id }) => {
                let session = Session { id: *id, next_sequence: 1, unanswered: BTreeSet::new() };
                client.session = Some(session);
            }
            (None, _) => {
                let what = format!("a session is registered with {response:?}");
                self.fail(what);
                return;
            }
            (Some(operation), _) => {
                client.acknowledge(&running.request);
                client.repertoire.learn(&response);
                self.counts.count_answer(&response);
                self.record_promises(&running, &response);
                self.history.answer(operation, response);
            }
        }
        self.trace_operation(running.operation);
        self.next(number, lane);
    }

    /// Records lease guarantees, which run from the time of the request. For a grant that is the first attempt, because
    /// a retry gets the first attempt's response.
    fn record_promises(&mut self, running: &Running, response: &Response) {
        match (&running.request, response) {
            (_, Response::Lease { lease, ttl_ms }) => {
                let checked = self.checkers.promised(*lease, running.begun_at, *ttl_ms);
                self.check(checked);
            }
            (
                Request::Admin(AdminRequest::KeepAlive { leases }),
                Response::Admin(AdminResponse::KeptAlive { ttls_ms }),
            ) => {
                for (lease, ttl_ms) in leases.iter().zip(ttls_ms).filter(|(_, ttl)| **ttl > 0) {
                    self.counts.leases_kept += 1;
                    let checked = self.checkers.promised(*lease, running.sent_at, *ttl_ms);
                    self.check(checked);
                }
            }
            _ => {}
        }
    }

    /// Retries or fails an operation after a failed attempt.
    fn failed(&mut self, number: usize, lane: usize, uncertain: bool, is_retryable: bool) {
        let client = &mut self.clients[number];
        let Some(running) = &mut client.lanes[lane].running else { return };
        let writes = matches!(running.request, Request::Write(_));
        running.uncertain |= uncertain && writes;
        let tagged = match &running.request {
            Request::Write(write) => write.tag.is_some() || running.operation.is_none(),
            Request::Get(_) | Request::Range(_) | Request::Admin(_) | Request::Watch(_) => true,
        };
        // Without a tag, a retry might take effect twice.
        let repeats = is_retryable && self.now < running.deadline && (tagged || !running.uncertain);
        if repeats {
            let delay = self.random.between(1_000, 60_000);
            let lane_state = &mut client.lanes[lane];
            lane_state.serial += 1;
            let serial = lane_state.serial;
            self.schedule(delay, Event::Lane { client: number, lane, serial });
            return;
        }
        let Some(running) = client.lanes[lane].running.take() else { return };
        if let Some(operation) = running.operation {
            client.acknowledge(&running.request);
            client.repertoire.give_up();
            if running.uncertain {
                self.counts.unknown += 1;
                self.history.give_up(operation);
            } else {
                self.counts.no_effect += 1;
                self.history.no_effect(operation);
            }
        }
        self.trace_operation(running.operation);
        self.next(number, lane);
    }

    fn trace_operation(&mut self, operation: Option<OperationId>) {
        let Some(id) = operation else { return };
        self.counts.operations += 1;
        let operation = self.history.operation(id);
        self.trace.event(&[22, id.0 as u64, operation.completed.0]);
        let line = || operation.to_string();
        self.trace.line(self.now, line);
    }

    fn next(&mut self, number: usize, lane: usize) {
        let delay = self.clients[number].think.draw(&mut self.random);
        let lane_state = &mut self.clients[number].lanes[lane];
        lane_state.serial += 1;
        let serial = lane_state.serial;
        self.schedule(delay, Event::Lane { client: number, lane, serial });
    }

    /// Sends a request to a node, outside the lanes and the history. [`World::take_answer`] returns the response. Only
    /// one such request may be in flight.
    pub fn post(&mut self, node: usize, request: &Request) {
        self.probe = None;
        self.attempts += 1;
        let floor = self.checkers.committed();
        let attempt = self.attempts;
        self.probe_attempt = attempt;
        let call = Call::new(Caller::Probe, attempt, request.clone(), floor);
        self.schedule(0, Event::Request { node, call: Box::new(call) });
    }

    /// Returns the response to [`World::post`], if it has arrived. A broken connection is an unknown outcome.
    pub fn take_answer(&mut self) -> Option<Outcome<Response>> {
        let node = NodeId(std::num::NonZeroU64::MAX);
        match self.probe.take()? {
            Reply::Answered(answer) => Some(answer),
            Reply::ConnectionRefused => Some(Err(Fault::NoLeader { node })),
            Reply::ConnectionLost => {
                let reason = "the connection broke".to_owned();
                Some(Err(Fault::OutcomeUnknown { node, reason }))
            }
        }
    }

    /// Sends a request to a node and waits up to `micros` for the response.
    pub fn ask(
        &mut self,
        node: usize,
        request: &Request,
        micros: u64,
    ) -> Option<Outcome<Response>> {
        self.post(node, request);
        self.run_until(micros, |world| world.probe.is_some());
        self.take_answer()
    }

    /// Executes a request at a node and records it in the history, retrying for up to `micros`. A write that may have
    /// reached a log is not retried.
    pub fn execute(&mut self, node: usize, request: &Request, micros: u64) -> Option<Response> {
        let id = self.history.invoke(ClientId(u32::MAX), request.clone());
        let deadline = self.now + micros;
        while self.now < deadline && self.failure.is_none() {
            let writes = matches!(request, Request::Write(_));
            match self.ask(node, request, SECOND.min(deadline - self.now)) {
                Some(Ok(response)) => {
                    self.history.answer(id, response.clone());
                    return Some(response);
                }
                Some(Err(error)) => {
                    self.trace.line(self.now, || format!("probe at node {node}: {error}"));
                    if writes && is_uncertain(&error, false) {
                        return None;
                    }
                }
                None if writes => return None,
                None => {}
            }
            self.run_for(20_000);
        }
        None
    }

    /// Returns whether a read accepts stale data.
    pub(super) const fn allows_stale(request: &Request) -> bool {
        match request {
            Request::Get(get) => !matches!(get.consistency, Consistency::Linearizable),
            Request::Range(range) => !matches!(range.consistency, Consistency::Linearizable),
            // A watch carries its own position.
            Request::Watch(_) => true,
            Request::Write(_) | Request::Admin(_) => false,
        }
    }

    /// Returns the number of locks acquired, and of writes rejected by a fence.
    pub(super) fn locks(&self) -> (u64, u64) {
        let lockers = self.clients.iter().filter_map(|client| match &client.repertoire {
            Repertoire::Lock(locker) => Some((locker.acquired, locker.refused)),
            Repertoire::Everything(_) | Repertoire::Grants(_) | Repertoire::Renewals(_) => None,
        });
        lockers.fold((0, 0), |sum, locker| (sum.0 + locker.0, sum.1 + locker.1))
    }

    /// Checks I28: once a lock holder has written the guarded key, no earlier holder does.
    pub(super) fn check_fences(&mut self) {
        let fences = self.checkers.model.versions(GUARDED.as_bytes());
        let fences: Vec<_> = fences.filter_map(|found| fence_of(&found.value)).collect();
        if !fences.is_sorted() && self.checkers.enabled() {
            self.fail(format!("I28: a lock has two holders who write: {fences:?}"));
        }
    }
}

impl Client {
    /// Acknowledges the tag of a finished operation, whatever its outcome.
    fn acknowledge(&mut self, request: &Request) {
        if let (Request::Write(write), Some(session)) = (request, &mut self.session)
            && let Some(tag) = write.tag
        {
            // The tag may belong to an expired session.
            if tag.session == session.id {
                session.unanswered.remove(&tag.sequence);
            }
        }
    }
}

impl Session {
    /// Returns the tag of the next write.
    fn tag(&mut self) -> SessionTag {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.unanswered.insert(sequence);
        let lowest_unacknowledged = self.unanswered.first().copied().unwrap_or(sequence);
        SessionTag { session: self.id, sequence, lowest_unacknowledged }
    }
}
