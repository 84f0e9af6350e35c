//! [`Call`]: the requests that came together, until each has its answer.
//!
//! | an attempt ends with            | then |
//! |---------------------------------|------|
//! | an answer                       | done |
//! | another node leads, or none     | routed again, toward the node that was named, for at most half of the time |
//! | nobody knows whether it was done| told so; or, for clients that cannot repeat it themselves, handed over again if that is harmless |

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kv_replica::Answer;
use kv_state::{command, first_key, is_response_lost, level::Level};
use raft_core::{NodeId, RoleChange};
use raft_rpc::{
    AdminRequest, Consistency, GetRequest, RangeRequest, Request, Response, TimedRequest,
    WireError, WriteOperation, WriteRequest,
};

use crate::node::{
    auth::Pass,
    dispatch::dispatcher::Router,
    handle::pending::{Batch, ReadRequest, Stage},
    telemetry::{
        audit::Event,
        metrics::{Held, Operation},
        slow_requests::Answered,
    },
};

/// How often in a row a request follows the leader that an answer named before it waits for news.
const HOPS_MAX: u32 = 2;
/// How long a request waits for news of a leader before it is routed anew all the same: the leader this
/// node knows may just have been out of reach.
const ROUTE_AGAIN: Duration = Duration::from_millis(100);

/// A request that has no final answer yet.
pub(crate) struct Open {
    /// Its place in the call.
    place: usize,
    operation: Operation,
    pub(crate) what: What,
    /// Whether an earlier attempt may have taken effect.
    is_indeterminate: bool,
}

impl Open {
    pub(crate) const fn new(place: usize, operation: Operation, what: What) -> Self {
        Self { place, operation, what, is_indeterminate: false }
    }

    /// Whether it can be handed over again after this error, as it takes effect only once.
    fn is_repeatable(&mut self, error: &WireError) -> bool {
        let is_unknown =
            matches!(error, WireError::OutcomeUnknown { .. } | WireError::Storage { .. });
        self.is_indeterminate |= is_unknown;
        is_unknown && !is_response_lost(error) && self.what.is_harmless()
    }

    /// What its caller is told: an attempt without effect says nothing about those before it.
    fn final_answer(&self, node: u64, answer: Answer) -> Answer {
        match answer {
            Err(
                error @ (WireError::NotLeader { .. }
                | WireError::NoLeader { .. }
                | WireError::Overloaded { .. }
                | WireError::NoSpace { .. }
                | WireError::Timeout { .. }
                | WireError::TooLarge { .. }
                | WireError::BadInput { .. }
                | WireError::Unsupported { .. }
                | WireError::SessionExpired { .. }
                | WireError::BadSequence { .. }),
            ) if self.is_indeterminate => {
                Err(WireError::OutcomeUnknown { node, reason: error.to_string() })
            }
            answer => answer,
        }
    }
}

pub(crate) enum What {
    Write { command: Bytes, return_previous: bool },
    Read(ReadRequest),
    Admin(AdminRequest),
}

impl What {
    /// Whether it makes no difference how often it is done.
    fn is_harmless(&self) -> bool {
        match self {
            Self::Write { command, .. } => command::is_retry_safe(command),
            Self::Admin(request) => {
                matches!(request, AdminRequest::KeepAlive { .. } | AdminRequest::Leases)
            }
            // Nothing about a read is ever in doubt.
            Self::Read(_) => false,
        }
    }

    /// Whether the level `in_force` permits it.
    fn is_within(&self, in_force: Level) -> bool {
        match self {
            Self::Write { command, .. } => {
                command::validate(command.clone()).is_ok_and(|needed| needed <= in_force)
            }
            Self::Read(_) | Self::Admin(_) => false,
        }
    }

    /// What is to be done for a request, if that is permitted.
    fn of(request: Request, router: &Router, pass: &Pass) -> Result<Self, WireError> {
        let node = router.shared.node();
        let read = match request {
            // Nothing of it has to be logged.
            Request::Write(WriteRequest { operation: WriteOperation::Ordered(asked), .. })
                if asked.only_reads() =>
            {
                ReadRequest::Transaction(Arc::new(asked), router.transactions)
            }
            Request::Write(write) => {
                let command = command::encode(&write);
                let return_previous = command::returns_previous(&write);
                pass.check_command(node, &command, return_previous)?;
                return Ok(Self::Write { command: pass.sign(command), return_previous });
            }
            Request::Get(get) => ReadRequest::Get(get),
            Request::Range(range) => ReadRequest::Range(range),
            Request::Watch(request) => ReadRequest::Changes(request, None),
            Request::Admin(AdminRequest::Members) => ReadRequest::Members,
            Request::Admin(AdminRequest::Access) => ReadRequest::Access,
            Request::Admin(AdminRequest::AccessBackup) => ReadRequest::AccessBackup,
            Request::Admin(change) => {
                pass.check_admin(node, &change)?;
                return Ok(Self::Admin(change));
            }
        };
        pass.check_read(node, &read)?;
        Ok(Self::Read(read))
    }

    /// Its first key, if it has one.
    pub(crate) fn key(&self) -> Option<Bytes> {
        match self {
            Self::Write { command, .. } => first_key(command.clone()),
            Self::Read(ReadRequest::Get(get)) => Some(get.key.clone()),
            Self::Read(ReadRequest::Range(range)) => Some(range.range.start.clone()),
            Self::Read(
                ReadRequest::Members
                | ReadRequest::Access
                | ReadRequest::AccessBackup
                | ReadRequest::Changes(..)
                | ReadRequest::Transaction(..),
            )
            | Self::Admin(_) => None,
        }
    }
}

pub(crate) const fn consistency(request: &ReadRequest) -> Consistency {
    match request {
        ReadRequest::Get(GetRequest { consistency, .. })
        | ReadRequest::Range(RangeRequest { consistency, .. })
        | ReadRequest::Transaction(_, consistency) => *consistency,
        ReadRequest::Members | ReadRequest::Access | ReadRequest::AccessBackup => {
            Consistency::Linearizable
        }
        // A watcher says itself what it knows.
        ReadRequest::Changes(..) => Consistency::Stale { max_age_ms: None },
    }
}

fn is_change_of_access(request: &Request) -> bool {
    matches!(request, Request::Write(WriteRequest { operation: WriteOperation::Access(_), .. }))
}

/// What the audit log says of requests.
impl Router {
    fn note_denied(&self, from: &str, pass: &Pass, operation: Operation, reason: &str) {
        let (user, action) = (&*pass.caller().to_string(), operation.word());
        let event = Event { user, from, action, key: None, revision: None, outcome: reason };
        self.shared.audit.note(&event);
    }

    fn note_write(
        &self,
        from: &str,
        pass: &Pass,
        (operation, what): (Operation, &What),
        answer: &Answer,
    ) {
        let (revision, outcome) = match answer {
            Ok(
                Response::Written { revision, .. }
                | Response::Deleted { revision, .. }
                | Response::Transaction { revision, .. },
            ) => (Some(*revision), "ok".to_owned()),
            Ok(Response::Refused { .. }) => (None, "the condition failed".to_owned()),
            Ok(_) => (None, "ok".to_owned()),
            Err(error) => (None, error.to_string()),
        };
        let (user, key) = (&*pass.caller().to_string(), what.key());
        let (action, outcome) = (operation.word(), &*outcome);
        self.shared.audit.note(&Event { user, from, action, key, revision, outcome });
    }
}

/// One call of a client.
pub(crate) struct Call {
    router: Arc<Router>,
    from: Arc<str>,
    pass: Arc<Pass>,
    begun: Instant,
    /// Counts its requests as under way.
    _in_flight: Held,
    answers: Vec<Option<Answer>>,
    open: Vec<Open>,
    /// Whether it hands over again what its caller cannot repeat.
    repeats: bool,
    /// Whether it changes who may do what.
    changes_access: bool,
    /// Until when a request without effect is routed anew.
    patience: Instant,
    deadline: Instant,
    /// Who led, as far as this node knew, when the requests were routed last.
    tried: RoleChange,
}

impl Call {
    /// Checks every request, encodes the writes, and hands everything over. Does not wait.
    pub(crate) fn begin(
        router: Arc<Router>,
        from: Arc<str>,
        pass: Arc<Pass>,
        batch: Vec<TimedRequest>,
    ) -> (Self, Arc<Batch>) {
        let node = router.shared.node();
        let begun = Instant::now();
        let requests = &router.shared.metrics.requests;
        let in_flight = requests.in_flight.hold(batch.len() as u64);
        let mut longest = Duration::ZERO;
        let mut answers: Vec<Option<Answer>> = Vec::with_capacity(batch.len());
        let mut open = Vec::with_capacity(batch.len());
        let mut changes_access = false;
        for (place, timed) in batch.into_iter().enumerate() {
            changes_access |= is_change_of_access(&timed.request);
            let left = Duration::from_millis(timed.timeout_ms.into());
            let operation = Operation::of(&timed.request);
            let what = if left.is_zero() {
                Err(WireError::Timeout { node })
            } else {
                router.check(&timed.request).and_then(|()| What::of(timed.request, &router, &pass))
            };
            match what {
                Ok(what) => {
                    answers.push(None);
                    longest = longest.max(left);
                    open.push(Open::new(place, operation, what));
                }
                Err(error) => {
                    if let WireError::Denied { reason, .. } = &error {
                        router.note_denied(&from, &pass, operation, reason);
                    }
                    let answer = Err(error);
                    requests.answered(operation, &answer, Duration::ZERO);
                    answers.push(Some(answer));
                }
            }
        }
        let deadline = begun + longest;
        let tried = *router.shared.leadership.borrow();
        let round = router.hand_over(&open, deadline, None, &pass);
        let patience = begun + longest / 2;
        let call = Self {
            router,
            from,
            pass,
            begun,
            _in_flight: in_flight,
            answers,
            open,
            repeats: false,
            changes_access,
            patience,
            deadline,
            tried,
        };
        (call, round)
    }

    /// For a caller that cannot repeat what it asked without doing it twice.
    pub(crate) fn repeating(self) -> Self {
        Self { repeats: true, ..self }
    }

    /// Waits for the answers, routing anew what had no effect.
    pub(crate) async fn finish(mut self, mut round: Arc<Batch>) -> Vec<Answer> {
        let mut hops = 0;
        loop {
            let answers = round.wait_until(self.deadline).await;
            let hint = self.settle(&round, answers);
            if self.open.is_empty() {
                break;
            }
            let hint = hint.filter(|_named| hops < HOPS_MAX);
            if hint.is_some() {
                hops += 1;
            } else {
                self.news_of_a_leader().await;
                hops = 0;
            }
            self.tried = *self.router.shared.leadership.borrow();
            round = self.router.hand_over(&self.open, self.deadline, hint, &self.pass);
        }
        if self.changes_access {
            // The leader answers for all nodes. Who was permitted something is to find it permitted here, too.
            drop(self.router.confirm(self.deadline).await);
        }
        let node = self.router.shared.node();
        let unanswered = || Err(WireError::Timeout { node });
        self.answers.into_iter().map(|answer| answer.unwrap_or_else(unanswered)).collect()
    }

    /// Takes the answers of a round over. What stays open is to be routed again, toward the node that
    /// an answer named.
    fn settle(&mut self, round: &Batch, answers: Vec<Option<Answer>>) -> Option<NodeId> {
        let shared = &self.router.shared;
        let (node, now) = (shared.node(), Instant::now());
        let took = now.saturating_duration_since(self.begun);
        let last = now >= self.patience;
        let are_writes =
            self.open.first().is_some_and(|open| matches!(open.what, What::Write { .. }));
        if are_writes
            && let Some((taken, agreed)) = round.when(Stage::Taken).zip(round.when(Stage::Agreed))
        {
            shared.metrics.commit.record(agreed.saturating_sub(taken));
        }
        let mut hint = None;
        let mut again = Vec::new();
        for (mut open, answer) in std::mem::take(&mut self.open).into_iter().zip(answers) {
            let answer = answer.unwrap_or_else(|| {
                Err(match open.what {
                    What::Write { .. } | What::Admin(_) => WireError::OutcomeUnknown {
                        node,
                        reason: "no answer within the deadline".to_owned(),
                    },
                    What::Read(_) => WireError::Timeout { node },
                })
            });
            let goes_on = match &answer {
                // What this node itself names, the router knows anyway.
                Err(WireError::NotLeader { node: who, hint: named, .. }) => {
                    if *who != node {
                        hint = named.and_then(NodeId::new).filter(|named| named.get() != *who);
                    }
                    true
                }
                Err(WireError::NoLeader { .. }) => true,
                // The leader has yet to apply what this node has applied: a higher level.
                Err(WireError::Unsupported { .. }) => {
                    open.what.is_within(shared.gate.applied().level)
                }
                Err(error) => self.repeats && open.is_repeatable(error),
                Ok(_) => false,
            };
            if goes_on && !last {
                again.push(open);
                continue;
            }
            let answer = open.final_answer(node, answer);
            let Open { place, operation, what, .. } = open;
            shared.metrics.requests.answered(operation, &answer, took);
            if shared.audit.includes_writes() && matches!(what, What::Write { .. }) {
                self.router.note_write(&self.from, &self.pass, (operation, &what), &answer);
            }
            if shared.slow_requests.includes(took) {
                shared.metrics.requests.was_slow(operation);
                let (from, is_ok) = (&*self.from, answer.is_ok());
                let request = Answered { operation, from, took, round, is_ok };
                shared.slow_requests.log(&request, || what.key());
            }
            if let Some(place) = self.answers.get_mut(place) {
                *place = Some(answer);
            }
        }
        self.open = again;
        hint
    }

    /// Waits until this node knows of another leader than it did, or for a while.
    async fn news_of_a_leader(&self) {
        let tried = (self.tried.term, self.tried.leader);
        let mut leadership = self.router.shared.leadership.subscribe();
        let news = leadership
            .wait_for(|known| known.leader.is_some() && (known.term, known.leader) != tried);
        let until = match tried.1 {
            Some(_leader) => self.patience.min(Instant::now() + ROUTE_AGAIN),
            None => self.patience,
        };
        // Late or not: the next answer tells.
        drop(tokio::time::timeout_at(tokio::time::Instant::from_std(until), news).await);
    }
}

#[cfg(test)]
mod tests {
    use raft_rpc::SessionTag;

    use super::*;
    use kv_state::Author;

    const UNKNOWN: WireError = WireError::OutcomeUnknown { node: 2, reason: String::new() };

    fn put(tag: Option<SessionTag>) -> Bytes {
        let operation = WriteOperation::RevokeLease { lease: 7 };
        let command = command::encode(&WriteRequest { tag, operation });
        command::sign(&command, Author { user: 3, epoch: 9 })
    }

    fn open(tag: Option<SessionTag>) -> Open {
        let what = What::Write { command: put(tag), return_previous: false };
        Open::new(0, Operation::Put, what)
    }

    const TAG: SessionTag = SessionTag { session: 5, sequence: 1, lowest_unacknowledged: 1 };

    #[test]
    fn only_a_write_of_a_session_is_repeated_when_nobody_knows_what_became_of_it() {
        assert!(!open(None).is_repeatable(&UNKNOWN));
        assert!(open(Some(TAG)).is_repeatable(&UNKNOWN));
    }

    #[test]
    fn a_write_whose_response_is_lost_is_not_retried() {
        let reason = "applied at revision 7, but what was there before is compacted".to_owned();
        assert!(!open(Some(TAG)).is_repeatable(&WireError::OutcomeUnknown { node: 2, reason }));
    }

    /// It has checked that itself before.
    #[test]
    fn a_write_that_this_node_would_permit_waits_for_the_level_of_the_leader() {
        let write = open(None).what;
        assert!(!write.is_within(Level::ONE));
        assert!(write.is_within(Level::THREE));
    }

    #[test]
    fn after_an_attempt_that_is_in_doubt_no_other_says_that_nothing_was_done() {
        let no_leader = || Err(WireError::NoLeader { node: 1 });
        let mut write = open(Some(TAG));
        assert_eq!(write.final_answer(1, no_leader()), no_leader());
        assert!(write.is_repeatable(&UNKNOWN));
        assert!(matches!(
            write.final_answer(1, no_leader()),
            Err(WireError::OutcomeUnknown { node: 1, .. })
        ));
        let expired = WireError::SessionExpired { session: 5 };
        let answer = write.final_answer(1, Err(expired));
        assert!(matches!(answer, Err(WireError::OutcomeUnknown { .. })), "{answer:?}");
    }
}
