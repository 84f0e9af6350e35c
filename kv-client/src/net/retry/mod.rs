//! A single call: its attempts before one deadline, and whether it took effect.
//!
//! Every operation of a [`Client`](crate::Client) goes through here. `endpoints` chooses a node, whose connection sends
//! the request; the outcome decides whether to return, give up or retry, and where and when.
//!
//! Invariants
//! 1. A write has the same tag in all attempts, so that it takes effect once.
//! 2. Once the outcome of an attempt is unknown, only a response from the store can settle it: until then, every error
//!    has the effect `Unknown`.
//! 3. No attempt starts after the deadline, and no pause extends beyond it.
//!
//! | outcome                         | effect                      | next step                              |
//! |---------------------------------|-----------------------------|----------------------------------------|
//! | a response                      | as reported                 | done                                   |
//! | not sent                        | none                        | the next node at once, then with pauses|
//! | no handshake, another connected | none                        | that node, at once                     |
//! | connection lost after sending   | write: unknown              | the next node, same tag                |
//! | no response, another node leads | write: unknown              | that node, same tag                    |
//! | not the leader, with a hint     | none                        | the node named in the hint, at once    |
//! | no leader                       | none                        | pause, then the next node              |
//! | the node has timed out          | none                        | pause; for a read, then the next node  |
//! | overloaded, or beyond a rate    | none                        | pause for the delay the node suggests  |
//! | outcome unknown, storage error  | write: unknown              | the next node, same tag                |
//! | executed, but the response lost | unknown                     | one more attempt, then give up         |
//! | session expired                 | none, or unknown if a retry | a new session, or give up              |
//! | too large, bad input, …         | none                        | give up                                |
//! | node too old for the request    | none                        | a newer node at once, or give up       |
//! | no common protocol version      | none                        | another node at once, or give up       |
//! | another cluster                 | none                        | another node at once, or give up       |

mod attempt;
mod request;
mod span;
#[cfg(test)]
mod tests;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use kv_types::{
    AdminRequest, BackupRequest, Fault, ManageRequest, ManageResponse, OLDEST_VERSION, Request,
    Resource, Response, WriteOperation, WriteRequest, ttl::Ttls,
};
use raft_core::NodeId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{Instrument as _, Span};

use self::attempt::Attempt;
use self::request::Retried;
use self::verdict::Failure;
use crate::net::backoff;
use crate::{
    error::{Effect, Error, ErrorKind, Result},
    net::{
        connection::Link,
        endpoints::{Directory, Endpoint},
        incompatible::recreated,
        job::{Lane, WireResult},
        sendable::check_request,
        session::{Sessions, Tag},
        transport::secret_withheld,
    },
};
use kv_runtime::{Backoff, jittered};

/// Redirections followed without a pause. Two nodes that redirect to each other must not cause a tight loop.
const IMMEDIATE_REDIRECTS_MAX: u32 = 3;

/// An attempt has at most this fraction of the call's time before another node is tried: the first one may be waiting for a
/// leader that hangs, while the others have elected a new one.
const ATTEMPTS_PER_CALL: u32 = 3;
/// The minimum timeout of an attempt. A healthy node is never slower.
const ATTEMPT_MIN: Duration = Duration::from_secs(1);
/// How often a write replaces a session that has expired. If new sessions are unknown every time, something else is wrong.
const SESSIONS_REPLACED_MAX: u32 = 3;
/// The cap on timeouts, which keeps them from overflowing the clock.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The deadline of a call, and the timeouts that it was derived from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    at: Instant,
    timeout: Duration,
    /// The timeout of a single attempt, if the caller has set one.
    attempt: Option<Duration>,
}

impl Deadline {
    pub(crate) fn after(timeout: Duration, attempt: Option<Duration>) -> Self {
        Self::since(Instant::now(), timeout, attempt)
    }

    pub(crate) fn since(started: Instant, timeout: Duration, attempt: Option<Duration>) -> Self {
        Self { at: started + timeout.min(TIMEOUT_MAX), timeout, attempt }
    }
}

/// Makes a write that takes effect exactly once, and registers a session for it if necessary. It must run in the background.
pub(crate) async fn write(
    directory: &Directory,
    sessions: &Arc<Sessions>,
    (operation, ttls): (WriteOperation, Ttls),
    deadline: Deadline,
) -> Result<Response> {
    for _ in 0..=SESSIONS_REPLACED_MAX {
        let tag = next_tag(directory, sessions, deadline).await?;
        let mut call = Call::new(directory, Lane::of_write(&operation), deadline);
        call.ttls.clone_from(&ttls);
        let ended = call.run(|| {
            let operation = operation.clone();
            Request::Write(WriteRequest { tag: Some(tag.wire()), operation })
        });
        match ended.await {
            // The session had expired before the write was first sent: it had no effect, and can be repeated in
            // a new session.
            Err(CallError::SessionExpired) => forget(sessions, &tag),
            Err(CallError::Failed(error)) => return Err(error),
            Ok(response) => return Ok(response),
        }
    }
    Err(Error::new(
        ErrorKind::Protocol,
        Effect::None,
        "every new session was unknown to the cluster right after its registration",
        "check that all endpoints belong to one cluster",
    ))
}

/// Returns the next number of the session, after registering one if necessary. It must run in the background.
pub(crate) async fn next_tag(
    directory: &Directory,
    sessions: &Arc<Sessions>,
    deadline: Deadline,
) -> Result<Tag> {
    match timeout_at(deadline.at, sessions.tag(|| register(directory, deadline))).await {
        Ok(Ok(tag)) => Ok(tag),
        // Unless there was not enough time left to register a session.
        Ok(Err(error)) if error.kind() != ErrorKind::Timeout => Err(error),
        Ok(Err(_)) | Err(_) => Err(not_started_error(directory, sessions, deadline)),
    }
}

/// Returns the error for a write that got no session, or no sequence number, before its deadline.
fn not_started_error(directory: &Directory, sessions: &Sessions, deadline: Deadline) -> Error {
    if sessions.is_registered() {
        return Error::new(
            ErrorKind::Timeout,
            Effect::None,
            format!(
                "the write could not be sent within {:?}: {} other writes are in progress",
                deadline.timeout,
                crate::net::session::WINDOW.get()
            ),
            "raise the timeout, or reduce the number of concurrent writes",
        );
    }
    // Another call has tried to register the session all this time, and fails for the same reason.
    let mut call = Call::new(directory, Lane::Write, deadline);
    if directory.reach().connected == 0 {
        let (_, endpoint) = directory.route(Lane::Write, None, OLDEST_VERSION, None);
        call.last = Failure::Connection(endpoint.link().failure());
        return call.final_error();
    }
    call.no_leader_error()
}

fn forget(sessions: &Sessions, tag: &Tag) {
    tracing::debug!(target: "kv_client::retry", session = tag.session(), "session expired, registering another");
    sessions.forget(tag.session());
}

async fn register(directory: &Directory, deadline: Deadline) -> Result<u64> {
    let mut call = Call::new(directory, Lane::Release, deadline);
    // If the response is lost, an unused session may remain, which the store expires later. So it does not matter
    // whether the registration took effect.
    call.is_write = false;
    let registered = call.run(|| {
        Request::Write(WriteRequest { tag: None, operation: WriteOperation::RegisterSession })
    });
    match registered.await {
        Ok(Response::Session { id }) => Ok(id),
        Ok(_other) => Err(Error::new(
            ErrorKind::Protocol,
            Effect::None,
            "unexpected answer to the registration of a session",
            "the client and the node are incompatible; check their versions",
        )),
        Err(CallError::Failed(error)) => Err(error),
        Err(CallError::SessionExpired) => Err(Error::new(
            ErrorKind::Protocol,
            Effect::None,
            "unexpected answer to the registration of a session: it has expired",
            "the client and the node are incompatible; check their versions",
        )),
    }
}

/// Sends an admin request. These are idempotent, so they can be retried without a session.
pub(crate) async fn administer(
    directory: &Directory,
    request: AdminRequest,
    deadline: Deadline,
) -> Result<Response> {
    let lane = if matches!(request, AdminRequest::KeepAlive { .. }) {
        Lane::Renewal
    } else if matches!(
        request,
        AdminRequest::Members
            | AdminRequest::AccessBackup
            | AdminRequest::LockKeys { .. }
            | AdminRequest::Stamps { .. }
            | AdminRequest::Space(_)
            | AdminRequest::RevisionAt { .. }
            | AdminRequest::Backup(
                BackupRequest::List | BackupRequest::Changes(_) | BackupRequest::Range(_)
            )
    ) {
        Lane::Read
    } else {
        Lane::Write
    };
    let mut call = Call::new(directory, lane, deadline);
    // A batch completes as a whole, and other requests should not have to wait for a membership change.
    call.alone = true;
    call.is_idempotent = true;
    let request = Request::Admin(request);
    check_request(&request)?;
    match call.run(|| request.clone()).await {
        Ok(response) => Ok(response),
        Err(CallError::Failed(error)) if error.effect() == Effect::Unknown => {
            let hint = "`kvctl members list` shows whether it took effect; it is safe to retry";
            Err(error.with_hint(hint))
        }
        Err(CallError::Failed(error)) => Err(error),
        Err(CallError::SessionExpired) => Err(Error::new(
            ErrorKind::Protocol,
            Effect::None,
            "unexpected answer to a request about the cluster: the session has expired",
            "the client and the node are incompatible; check their versions",
        )),
    }
}

/// Sends an operator's request. Each kind is idempotent, and any node serves it.
pub(crate) async fn manage(
    directory: &Directory,
    request: ManageRequest,
    deadline: Deadline,
) -> Result<ManageResponse> {
    let mut call = Call::new(directory, Lane::Stale, deadline);
    call.is_idempotent = true;
    call.is_write = matches!(request, ManageRequest::ChangeLimits(_))
        || matches!(&request, ManageRequest::Takeover(step) if step.is_write());
    // The others wait for further nodes, which would take as long again at the next endpoint.
    if !matches!(
        request,
        ManageRequest::Limits | ManageRequest::CreatedLeases { .. } | ManageRequest::AccessDigest
    ) {
        call.attempt_limit = deadline.attempt;
    }
    call.run(|| request.clone()).await.map_err(|error| match error {
        CallError::Failed(error) if error.effect() == Effect::Unknown => {
            error.with_hint("it may still take effect, and it is safe to retry")
        }
        CallError::Failed(error) => error,
        CallError::SessionExpired => call.final_error(),
    })
}

/// Makes a read. `is_resumed` is true for a watch that a node has accepted before.
pub(crate) async fn read(
    directory: &Directory,
    request: Request,
    is_resumed: bool,
    deadline: Deadline,
) -> Result<Response> {
    check_request(&request)?;
    let mut call = Call::new(directory, Lane::of(&request), deadline);
    call.is_resumed = is_resumed;
    match call.run(|| request.clone()).await {
        Ok(response) => {
            if let (Request::Watch(watch), Response::Changes { revision, .. }) =
                (&request, &response)
                && *revision <= watch.after
                && let Some(affinity) = request.affinity()
            {
                directory.move_watch(affinity);
            }
            Ok(response)
        }
        Err(CallError::Failed(error)) => Err(error),
        Err(CallError::SessionExpired) => Err(Error::new(
            ErrorKind::Protocol,
            Effect::None,
            "unexpected answer to a read: the session has expired",
            "the client and the node are incompatible; check their versions",
        )),
    }
}

enum CallError {
    /// No attempt can have taken effect.
    SessionExpired,
    Failed(Error),
}

/// The state of a call, kept across its attempts.
struct Call<'a> {
    directory: &'a Directory,
    lane: Lane,
    deadline: Deadline,
    is_write: bool,
    ttls: Ttls,
    /// True for a watch that a node may have accepted before.
    is_resumed: bool,
    /// The protocol version that introduced the request.
    needed: u16,
    backoff: Backoff,
    /// Number of endpoints tried since the last pause.
    tried: usize,
    redirections: u32,
    /// The endpoint that failed last.
    avoid: Option<usize>,
    /// The timeout of one attempt; unlimited by default if there is only one endpoint.
    attempt_limit: Option<Duration>,
    /// True if further attempts get a batch of their own.
    alone: bool,
    /// True if a refusal reflects the current state, regardless of the outcome of earlier attempts.
    is_idempotent: bool,
    /// The first reason why the outcome of an attempt is unknown.
    unknown: Option<String>,
    /// The number of attempts whose outcome is unknown.
    unsettled: u32,
    /// The responses that overtaken attempts may still get: at most one for each change of leader.
    overtaken: Vec<oneshot::Receiver<WireResult>>,
    /// A node's report that it has executed the write, but cannot build the response.
    lost: Option<Fault>,
    /// The failure of the last attempt.
    last: Failure,
    /// The [`Directory::cluster_number`] that the request is meant for.
    cluster: u64,
}

/// The timing of the next attempt.
enum Next {
    /// At once.
    Now,
    /// After the next backoff delay.
    Pause,
    /// After this time.
    After(Duration),
}

impl<'a> Call<'a> {
    fn new(directory: &'a Directory, lane: Lane, deadline: Deadline) -> Self {
        let share = (deadline.timeout / ATTEMPTS_PER_CALL).max(ATTEMPT_MIN);
        let by_default = (directory.len() > 1).then_some(share);
        Self {
            attempt_limit: deadline.attempt.or(by_default),
            directory,
            lane,
            deadline,
            is_write: matches!(lane, Lane::Write | Lane::Renewal | Lane::Release),
            ttls: Ttls::default(),
            is_resumed: false,
            needed: OLDEST_VERSION,
            backoff: backoff::for_attempts(),
            tried: 0,
            redirections: 0,
            avoid: None,
            alone: false,
            is_idempotent: false,
            unknown: None,
            unsettled: 0,
            overtaken: Vec::new(),
            lost: None,
            last: Failure::NoneYet,
            cluster: directory.cluster_number(),
        }
    }

    async fn run<R: Retried>(&mut self, request: impl Fn() -> R) -> Result<R::Response, CallError> {
        let span = span::of_call();
        let ended = self.make_attempts(request, &span).instrument(span.clone()).await;
        if let Err(CallError::Failed(error)) = &ended {
            span.record("error", error.kind().as_str());
        }
        ended
    }

    async fn make_attempts<R: Retried>(
        &mut self,
        request: impl Fn() -> R,
        span: &Span,
    ) -> Result<R::Response, CallError> {
        let mut attempts = 0_u32;
        loop {
            let request = request();
            if self.cluster != self.directory.cluster_number() && request.names_revision() {
                return Err(CallError::Failed(recreated()));
            }
            self.needed = request.version();
            let affinity = request.affinity();
            let (position, endpoint) =
                self.directory.route(self.lane, self.avoid, self.needed, affinity);
            if self.directory.has_alternatives() {
                self.directory.check_leader(&endpoint);
            }
            attempts = attempts.saturating_add(1);
            span::record_attempt(span, attempts, request.name(), &endpoint.address);
            let (link, has_secret) = (endpoint.link_for(affinity), request.has_secret());
            let next = match request.attempt(self, position, link).await {
                Attempt::Response(Ok(response)) => {
                    self.directory.record_response();
                    return Ok(response);
                }
                Attempt::Response(Err(error)) => self.handle_error(position, error)?,
                Attempt::Failed { sent: false } if has_secret && link.is_exposed() => {
                    return Err(CallError::Failed(
                        self.settled(secret_withheld(&endpoint.address)),
                    ));
                }
                Attempt::Failed { sent } => {
                    self.connection_failed(position, &endpoint, link, sent)?
                }
                Attempt::TimedOut { sent } => {
                    self.record_timeout(&endpoint, sent);
                    self.fail_over(position)
                }
                Attempt::Overtaken { sent } => {
                    self.record_timeout(&endpoint, sent);
                    self.avoid = Some(position);
                    Next::Now
                }
                Attempt::DeadlineExceeded { sent } => {
                    self.record_timeout(&endpoint, sent);
                    return Err(CallError::Failed(self.final_error()));
                }
            };
            // A node that goes away during the first poll has not said whether it had accepted the watch.
            self.is_resumed |= self.lane == Lane::Watch;
            let pause = match next {
                Next::Now => continue,
                Next::Pause => self.backoff.next_delay(),
                Next::After(duration) => duration + jittered(duration / 2),
            };
            let until = Instant::now() + pause;
            if until >= self.deadline.at {
                return Err(CallError::Failed(self.final_error()));
            }
            self.tried = 0;
            if let Some(reason) = self.last.outage() {
                self.directory.record_outage(reason);
            }
            sleep_until(until).await;
        }
    }

    /// Handles a connection that failed, could not be established, or is too old for this request.
    fn connection_failed(
        &mut self,
        position: usize,
        endpoint: &Endpoint,
        link: &Link,
        sent: bool,
    ) -> Result<Next, CallError> {
        let failure = link.failure();
        if sent {
            let name = endpoint.name();
            self.record_unknown(|| format!("connection to {name} lost after sending: {failure}"));
            // The response to the whole batch may have been too large for a frame. In a batch of its own, the request
            // does not depend on others.
            self.alone = true;
        }
        if let Some(error) = self.directory.unsupported_error(self.needed) {
            return Err(CallError::Failed(self.settled(error)));
        }
        if !sent && link.is_older_than(self.needed) {
            // The node is healthy, and remains in use for other requests.
            return Ok(self.skip_endpoint(position));
        }
        self.last = Failure::Connection(failure);
        Ok(self.fail_over(position))
    }

    /// Moves on to another endpoint: at once while some are untried, then after a pause.
    fn fail_over(&mut self, position: usize) -> Next {
        self.directory.failed(position);
        self.skip_endpoint(position)
    }

    /// Like [`Self::fail_over`], but the endpoint remains in use for other calls.
    fn skip_endpoint(&mut self, position: usize) -> Next {
        self.avoid = Some(position);
        self.tried += 1;
        if self.tried < self.directory.len() { Next::Now } else { Next::Pause }
    }

    /// Decides what to do about an error returned by a node.
    fn handle_error(&mut self, position: usize, error: Fault) -> Result<Next, CallError> {
        let next = match &error {
            Fault::NotLeader { hint, hint_addr, .. } => {
                let elsewhere = self.directory.redirected(
                    position,
                    hint.map(NodeId::get),
                    hint_addr.as_deref(),
                );
                self.avoid = None;
                self.redirections += 1;
                if elsewhere && self.redirections <= IMMEDIATE_REDIRECTS_MAX {
                    Next::Now
                } else {
                    // The hint is missing or outdated: this node may know more soon, or another one may know more
                    // now.
                    self.avoid = (!elsewhere).then_some(position);
                    Next::Pause
                }
            }
            Fault::NoLeader { .. } => {
                self.directory.no_leader(position);
                self.avoid = Some(position);
                Next::Pause
            }
            Fault::Overloaded { retry_after_ms, .. } | Fault::Saturated { retry_after_ms, .. } => {
                self.avoid = None;
                Next::After(Duration::from_millis(u64::from((*retry_after_ms).max(1))))
            }
            Fault::ChangeRefused { retry_after_ms: after @ 1.., .. }
            | Fault::LimitExceeded { retry_after_ms: after @ 1.., .. } => {
                Next::After(Duration::from_millis(u64::from(*after)))
            }
            // Another node may have room, or this one once the others are back.
            Fault::LimitExceeded { exceeded, .. }
                if self.is_resumed
                    && matches!(
                        exceeded.limit.resource,
                        Resource::Watches | Resource::Connections
                    ) =>
            {
                self.skip_endpoint(position)
            }
            Fault::ShuttingDown { .. } => self.fail_over(position),
            // The node closes the connection, and the next one logs in again.
            Fault::LoginRefused { .. } => Next::Pause,
            // A follower that lags holds its reads if the leader runs 0.7.0.
            Fault::Timeout { .. } if !self.is_write => {
                self.avoid = Some(position);
                Next::Pause
            }
            Fault::Timeout { .. } => Next::Pause,
            Fault::OutcomeUnknown { reason, node } => {
                let text = format!("{reason} (node {node})");
                self.record_unknown(|| text);
                self.fail_over(position)
            }
            Fault::ResponseLost { .. } => {
                self.record_unknown(|| error.to_string());
                // One node may have failed to read its history. But compacted history does not return, and each attempt adds
                // an entry to the log.
                if self.lost.replace(error.clone()).is_some() {
                    return Err(CallError::Failed(self.final_error()));
                }
                self.avoid = Some(position);
                Next::Now
            }
            Fault::Storage { .. } | Fault::Recovering { .. } => {
                let text = error.to_string();
                self.record_unknown(|| text);
                self.fail_over(position)
            }
            Fault::TooStale { .. } => {
                self.tried += 1;
                if self.tried >= self.directory.len() {
                    return Err(CallError::Failed(self.wire_error(&error)));
                }
                self.avoid = Some(position);
                Next::Now
            }
            // In another cluster, the session's id may belong to another client.
            Fault::SessionExpired { .. } | Fault::BadSequence { .. } => {
                return Err(match self.unknown {
                    None if self.is_write => CallError::SessionExpired,
                    None => CallError::Failed(self.wire_error(&error)),
                    Some(_) => {
                        self.last = Failure::Wire(error);
                        CallError::Failed(self.final_error())
                    }
                });
            }
            // Only the applier reports this, and the session gives every attempt the same response.
            Fault::LeaseNotFound { .. } if !self.is_idempotent => {
                return Err(CallError::Failed(Error::from_wire(&error, Effect::None)));
            }
            Fault::ChangeRefused { .. } if self.is_idempotent => {
                let effect = self.unknown.as_ref().map_or(Effect::None, |_reason| Effect::Unknown);
                let refused = Error::from_wire(&error, Effect::None);
                let (text, hint) = (refused.to_string(), refused.hint());
                return Err(CallError::Failed(Error::new(refused.kind(), effect, text, hint)));
            }
            Fault::TooLarge { .. }
            | Fault::BadInput { .. }
            | Fault::Compacted { .. }
            | Fault::FutureRevision { .. }
            | Fault::ChangeRefused { .. }
            | Fault::ResponseTooLarge { .. }
            | Fault::ResponseExceedsMemory { .. }
            | Fault::DiskFull { .. }
            | Fault::QuotaExceeded { .. }
            | Fault::LimitExceeded { .. }
            | Fault::LeaseNotFound { .. }
            | Fault::Denied { .. }
            | Fault::Unsupported { .. } => {
                return Err(CallError::Failed(self.wire_error(&error)));
            }
        };
        self.last = Failure::Wire(error);
        Ok(next)
    }

    /// Records that an attempt got no response in time, if the request was sent at all.
    fn record_timeout(&mut self, endpoint: &Endpoint, sent: bool) {
        if !sent {
            return;
        }
        let name = endpoint.name();
        self.record_unknown(|| format!("no answer from {name}"));
        // Unreadable data or a refusal is the likelier cause of the failure than one retry that has run out of time.
        if !matches!(
            self.last,
            Failure::Wire(
                Fault::Storage { .. } | Fault::Recovering { .. } | Fault::ChangeRefused { .. }
            )
        ) {
            self.last = Failure::Waiting { endpoint: name };
        }
    }

    fn record_unknown(&mut self, reason: impl FnOnce() -> String) {
        if self.is_write {
            self.unsettled += 1;
            self.unknown.get_or_insert_with(reason);
        }
    }
}
