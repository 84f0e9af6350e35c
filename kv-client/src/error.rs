//! The errors of a call, and their consequences for the caller.
//!
//! An [`Error`] has a kind ([`Error::kind`]), states whether the call may have taken effect ([`Error::effect`]) and
//! whether a retry is safe ([`Error::is_retryable`], [`Error::retry_after`]), and suggests a fix ([`Error::hint`]).
//!
//! Invariants
//! 1. [`Effect::None`] is reported only if no attempt of the call can have changed the store.
//! 2. The names of [`ErrorKind`] are those that `kvctl` prints and never change.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use kv_types::{Fault, Revision, calls::UnexpectedResponse};

/// The result of a call.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{Client, Result};
///
/// async fn greet(kv: &Client) -> Result<kv_client::Revision> {
///     Ok(kv.put("greeting", "hello").await?.revision)
/// }
/// println!("greeted at revision {}", greet(&kv).await?);
/// # Ok(()) });
/// ```
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of a failed call.
///
/// Programs use [`kind`](Self::kind) and [`effect`](Self::effect), people read the message and the
/// [`hint`](Self::hint), and retry loops check [`is_retryable`](Self::is_retryable).
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{Effect, ErrorKind};
///
/// let error = kv.get("key-01").at(kv_client::Revision(1_000_000)).await.expect_err("that revision does not exist yet");
/// assert_eq!(error.kind(), ErrorKind::FutureRevision);
/// assert_eq!(error.effect(), Effect::None);
/// assert!(error.is_retryable(), "it may exist later");
/// println!("{error}; {}", error.hint());
/// if let Some(pause) = error.retry_after() {
///     tokio::time::sleep(pause).await;
/// }
/// # Ok(()) });
/// ```
#[non_exhaustive]
#[derive(Clone, PartialEq, Eq)]
pub struct Error {
    inner: Box<Inner>,
}

#[derive(Clone, PartialEq, Eq)]
struct Inner {
    kind: ErrorKind,
    effect: Effect,
    message: String,
    hint: String,
    /// Overrides what the kind implies.
    is_retryable: Option<bool>,
    retry_after: Option<Duration>,
    oldest_revision: Option<Revision>,
    malformed_key: Option<Bytes>,
}

/// The kinds of failure.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::ErrorKind;
///
/// match kv.put("", "content").await {
///     Ok(written) => println!("written at revision {}", written.revision),
///     Err(error) if error.kind() == ErrorKind::OutcomeUnknown => println!("may have been written"),
///     Err(error) => assert_eq!(error.kind().as_str(), "bad_input"),
/// }
/// # Ok(()) });
/// ```
#[non_exhaustive]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ErrorKind {
    /// No leader was found before the deadline.
    NoLeader,
    /// No endpoint could be reached before the deadline.
    Unavailable,
    /// There was no response before the deadline, and the call changed nothing.
    Timeout,
    /// The nodes were overloaded until the deadline.
    Overloaded,
    /// The write was sent, but whether it took effect could not be determined before the deadline, or a compaction has
    /// removed what its response would contain.
    OutcomeUnknown,
    /// A key, a value or a request exceeds a limit.
    TooLarge,
    /// The request is invalid.
    BadInput,
    /// The requested revision was compacted.
    Compacted,
    /// The requested revision does not exist yet.
    FutureRevision,
    /// A condition failed that the caller required to hold
    /// ([`Conditional::applied`](crate::Conditional::applied)), or an optimistic update met conflicts until its deadline. Only the
    /// latter is [retryable](Error::is_retryable).
    ConditionFailed,
    /// A stale read was refused: the node's data may be older than allowed.
    TooStale,
    /// The storage of a node failed.
    Storage,
    /// The cluster's state does not allow this change of members, leadership, users or roles.
    Refused,
    /// The leader's disk is nearly full, so writes are refused; reads still work.
    NoSpace,
    /// The lease does not exist, or has expired.
    LeaseNotFound,
    /// The lock that fences a write is no longer held, or a waiter is no longer in the queue.
    LockLost,
    /// A node sent an unexpected response, or no node has a protocol version in common with this client.
    Protocol,
    /// The cluster does not support this yet: a node's release is too old, or an upgrade is not finished.
    Unsupported,
    /// A different cluster responded than before: it was recreated or recovered, or an address is wrong.
    AnotherCluster,
    /// The client is not authenticated or not authorized, or it refused to send a secret unencrypted: see
    /// [`Credentials`](crate::Credentials).
    Denied,
    /// The request would exceed a limit on a prefix or a user, which `kvctl limit list` shows. For a rate,
    /// [`Error::retry_after`] tells when it would pass.
    LimitExceeded,
    /// The [session](crate::Session::close) or the [client](crate::Client::close) was closed, and takes no more leases or locks.
    Closed,
}

impl ErrorKind {
    /// Returns the name that `kvctl` prints. [Example](Self)
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoLeader => "no_leader",
            Self::Unavailable => "unavailable",
            Self::Timeout => "timeout",
            Self::Overloaded => "overloaded",
            Self::OutcomeUnknown => "outcome_unknown",
            Self::TooLarge => "too_large",
            Self::BadInput => "bad_input",
            Self::Compacted => "compacted",
            Self::FutureRevision => "future_revision",
            Self::ConditionFailed => "condition_failed",
            Self::TooStale => "too_stale",
            Self::Storage => "storage",
            Self::Refused => "refused",
            Self::NoSpace => "no_space",
            Self::LeaseNotFound => "lease_not_found",
            Self::LockLost => "lock_lost",
            Self::Protocol => "protocol",
            Self::Unsupported => "unsupported",
            Self::AnotherCluster => "another_cluster",
            Self::Denied => "denied",
            Self::LimitExceeded => "limit_exceeded",
            Self::Closed => "closed",
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The effect of a failed call on the store.
///
/// ```
/// # kv_server::testing::run_on(1, async |cluster| {
/// # let kv = cluster.client();
/// use std::time::Duration;
/// use kv_client::Effect;
///
/// # cluster.kill(1).await;
/// let error = kv.put("job/1", "mine").timeout(Duration::from_millis(100)).await.expect_err("no node");
/// match error.effect() {
///     Effect::None => println!("not written"),
///     Effect::Unknown => println!("read the key to find out"),
/// }
/// assert_eq!(error.effect().as_str(), "none");
/// # Ok(()) });
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Effect {
    /// The call has changed nothing, and never will.
    None,
    /// The call may have taken effect, or may still do so, but only once.
    Unknown,
}

impl Effect {
    /// Returns the name that `kvctl` prints. [Example](Self)
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Error {
    /// Returns whether a reachable cluster, or the client itself, has rejected the request without any effect.
    pub(crate) fn is_rejection(&self) -> bool {
        use ErrorKind::{
            BadInput, Denied, LimitExceeded, LockLost, NoSpace, TooLarge, Unsupported,
        };
        self.effect() == Effect::None
            && matches!(
                self.kind(),
                BadInput | Denied | LimitExceeded | LockLost | NoSpace | TooLarge | Unsupported
            )
    }

    /// Returns whether an idempotent request should be retried.
    pub(crate) fn is_transient(&self) -> bool {
        self.is_retryable() || self.kind() == ErrorKind::OutcomeUnknown
    }

    /// Returns the error for a call on a client or a session that was closed.
    pub(crate) fn closed(what: &str) -> Self {
        let hint = format!("create a new {what}");
        Self::new(ErrorKind::Closed, Effect::None, format!("the {what} was closed"), hint)
    }

    /// Returns the kind of failure. [Example](Self)
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.inner.kind
    }

    /// Returns whether the call may have changed the store. [Example](Self)
    #[must_use]
    pub fn effect(&self) -> Effect {
        self.inner.effect
    }

    /// Returns whether the same call may succeed later, without anyone's intervention, and without the risk of being applied
    /// twice. [Example](Self)
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        if self.inner.effect == Effect::Unknown {
            return false;
        }
        self.inner.is_retryable.unwrap_or(match self.inner.kind {
            ErrorKind::NoLeader
            | ErrorKind::Unavailable
            | ErrorKind::Timeout
            | ErrorKind::Overloaded
            | ErrorKind::TooStale
            | ErrorKind::FutureRevision
            | ErrorKind::Storage => true,
            ErrorKind::LimitExceeded => self.inner.retry_after.is_some(),
            ErrorKind::OutcomeUnknown
            | ErrorKind::TooLarge
            | ErrorKind::BadInput
            | ErrorKind::Compacted
            | ErrorKind::ConditionFailed
            | ErrorKind::Refused
            | ErrorKind::NoSpace
            | ErrorKind::LeaseNotFound
            | ErrorKind::LockLost
            | ErrorKind::Protocol
            | ErrorKind::Unsupported
            | ErrorKind::AnotherCluster
            | ErrorKind::Denied
            | ErrorKind::Closed => false,
        })
    }

    /// States whether a retry may succeed, for an error that is unusual for its kind.
    pub(crate) fn retryable(mut self, is_retryable: bool) -> Self {
        self.inner.is_retryable = Some(is_retryable);
        self
    }

    /// Returns the retry delay that the cluster suggested, if any. [Example](Self)
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.inner.retry_after
    }

    /// Returns the oldest revision that can still be read, if the requested one was [compacted](ErrorKind::Compacted).
    /// [Example](crate::admin::Cluster::compact)
    #[must_use]
    pub fn oldest_revision(&self) -> Option<Revision> {
        self.inner.oldest_revision
    }

    /// Returns the key, without the prefix of its keyspace, if the error is that a typed value cannot be decoded.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("limits/api", "plenty").await?;
    /// let error = kv.keyspace::<String, u32>("limits/").get("api").await.expect_err("that is no number");
    /// assert!(error.malformed_key().is_some_and(|key| key == "api"));
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn malformed_key(&self) -> Option<&Bytes> {
        self.inner.malformed_key.as_ref()
    }

    #[cfg(feature = "typed")]
    pub(crate) fn with_malformed_key(mut self, key: Bytes) -> Self {
        self.inner.malformed_key = Some(key);
        self
    }

    /// Returns a human-readable suggestion for a fix. [Example](Self)
    #[must_use]
    pub fn hint(&self) -> &str {
        &self.inner.hint
    }

    /// Creates an error, for example to abort a [transaction](crate::Client::transact), or to test how a program handles it.
    ///
    /// ```
    /// use kv_client::{Effect, Error, ErrorKind};
    ///
    /// let error = Error::new(ErrorKind::Timeout, Effect::None, "no response", "try again");
    /// assert_eq!(error.with_hint("call the operator").hint(), "call the operator");
    /// ```
    pub fn new(
        kind: ErrorKind,
        effect: Effect,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self {
            inner: Box::new(Inner {
                kind,
                effect,
                message: message.into(),
                hint: hint.into(),
                is_retryable: None,
                retry_after: None,
                oldest_revision: None,
                malformed_key: None,
            }),
        }
    }

    /// Replaces the hint with one that fits the caller. [Example](Self::new)
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.inner.hint = hint.into();
        self
    }

    pub(crate) fn bad_input(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ErrorKind::BadInput, Effect::None, message, hint)
    }

    /// Converts a node's final error. `effect` is that of the earlier attempts of the same call.
    pub(crate) fn from_wire(error: &Fault, effect: Effect) -> Self {
        let (kind, hint, retry_after) = match error {
            Fault::Unsupported { advice, .. } => (ErrorKind::Unsupported, advice.as_str(), None),
            Fault::Denied { advice, .. } => (ErrorKind::Denied, advice.as_str(), None),
            Fault::LoginRefused { retry_after_ms, .. } => {
                let wait = Duration::from_millis((*retry_after_ms).into());
                (ErrorKind::Denied, LOGIN_HINT, Some(wait).filter(|wait| !wait.is_zero()))
            }
            Fault::NotLeader { .. } | Fault::NoLeader { .. } => (
                ErrorKind::NoLeader,
                "`kvctl status` shows which nodes are down; stale reads still work",
                None,
            ),
            Fault::Overloaded { retry_after_ms, .. } | Fault::Saturated { retry_after_ms, .. } => (
                ErrorKind::Overloaded,
                "retry later, or send fewer requests at once",
                Some(Duration::from_millis(u64::from(*retry_after_ms))),
            ),
            Fault::Timeout { .. } => {
                (ErrorKind::Timeout, "raise the timeout, or reduce the load", None)
            }
            Fault::OutcomeUnknown { .. } | Fault::ResponseLost { .. } => {
                (ErrorKind::OutcomeUnknown, UNKNOWN_HINT, None)
            }
            Fault::TooLarge { .. }
            | Fault::ResponseTooLarge { .. }
            | Fault::ResponseExceedsMemory { .. } => {
                (ErrorKind::TooLarge, "split it, or raise the limit on every node", None)
            }
            Fault::BadInput { .. } => (ErrorKind::BadInput, "correct the request", None),
            Fault::Compacted { .. } => {
                (ErrorKind::Compacted, "use that revision or a newer one", None)
            }
            Fault::FutureRevision { .. } => (
                ErrorKind::FutureRevision,
                "check the number; a node that lags behind may not have that revision yet",
                None,
            ),
            Fault::SessionExpired { .. } => (ErrorKind::OutcomeUnknown, UNKNOWN_HINT, None),
            Fault::BadSequence { .. } => {
                (ErrorKind::Protocol, "create a new client, and report this as a bug", None)
            }
            Fault::TooStale { .. } => {
                (ErrorKind::TooStale, "allow older data, or ask another node", None)
            }
            Fault::ShuttingDown { .. } => {
                (ErrorKind::Unavailable, "ask another node, or wait until this one is back", None)
            }
            Fault::Storage { .. } | Fault::Recovering { .. } => {
                (ErrorKind::Storage, "see the node's log and the alarms in kvctl status", None)
            }
            Fault::ChangeRefused { .. } => (
                ErrorKind::Refused,
                "`kvctl members list` shows the members, `kvctl status` which of them are up",
                None,
            ),
            Fault::QuotaExceeded { .. } => (
                ErrorKind::NoSpace,
                "delete keys and compact their history (`kvctl del`, `kvctl compact`), or raise `quota.size`",
                None,
            ),
            Fault::LimitExceeded { retry_after_ms, .. } => (
                ErrorKind::LimitExceeded,
                "`kvctl limit list` shows the limits and their usage, and `kvctl limit set` raises one",
                Some(Duration::from_millis((*retry_after_ms).into()))
                    .filter(|wait| !wait.is_zero()),
            ),
            Fault::DiskFull { .. } => (
                ErrorKind::NoSpace,
                "free some disk space; writes then resume by themselves, reads still work",
                None,
            ),
            Fault::LeaseNotFound { .. } => {
                (ErrorKind::LeaseNotFound, "create a new lease, and write its keys again", None)
            }
        };
        let too_large = |what, size, limit, setting, node| {
            let (size, limit) = (bytes_text(size), bytes_text(limit));
            format!("{what} is {size}, limit is {limit} ({setting} on node {node})")
        };
        let message = if let Fault::TooLarge { node, what, size, limit, setting } = error {
            too_large(what.as_str(), *size, *limit, setting.as_str(), *node)
        } else if let Fault::ResponseTooLarge { node, size, limit } = *error {
            too_large("answer", size, limit, "fixed", node)
        } else if let Fault::ResponseExceedsMemory { node, size, limit } = *error {
            too_large("answer", size, limit, "limits.client-memory", node)
        } else if let Fault::DiskFull { node, free, needed } = *error {
            let (free, needed) = (bytes_text(free), bytes_text(needed));
            format!("the disk of node {node} is full: {free} free, {needed} needed")
        } else {
            error.to_string()
        };
        let mut made = Self::new(kind, effect, message, hint);
        made.inner.retry_after = retry_after;
        if let Fault::Compacted { oldest, .. } = error {
            made.inner.oldest_revision = Some(*oldest);
        }
        made
    }
}

/// The hint for a refused login.
pub const LOGIN_HINT: &str = "log in again: kvctl login";

/// The hint for a write with an unknown outcome.
pub(crate) const UNKNOWN_HINT: &str = "read the key to find out whether the write took effect; \
     a write with a condition can then be repeated safely";

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.inner.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.inner.kind)
            .field("effect", &self.inner.effect)
            .field("message", &self.inner.message)
            .field("hint", &self.inner.hint)
            .field("retry_after", &self.inner.retry_after)
            .finish()
    }
}

impl std::error::Error for Error {}

/// Returns the error for a response that does not match its request.
pub(crate) fn mismatch(effect: Effect) -> Error {
    let hint = "the client and the node are incompatible; check their versions";
    Error::new(ErrorKind::Protocol, effect, UnexpectedResponse.to_string(), hint)
}

/// Formats a size for people: exact below 1 KiB, and otherwise with at most one decimal.
pub fn bytes_text(bytes: u64) -> String {
    const UNITS: [(&str, u64); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    for (name, unit) in UNITS {
        if bytes >= unit {
            let tenths = bytes / (unit / 10).max(1);
            // Whole units without a decimal. A size slightly above a unit must not look equal to it, or a
            // refused value would get "value is 1 MiB, limit is 1 MiB".
            if bytes.is_multiple_of(unit) {
                return format!("{} {name}", bytes / unit);
            }
            if tenths.is_multiple_of(10) {
                return format!("{bytes} bytes");
            }
            return format!("{}.{} {name}", tenths / 10, tenths % 10);
        }
    }
    format!("{bytes} bytes")
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    #[test]
    fn formats_sizes() {
        assert_eq!(bytes_text(0), "0 bytes");
        assert_eq!(bytes_text(4097), "4097 bytes");
        assert_eq!(bytes_text(1 << 20), "1 MiB");
        assert_eq!(bytes_text((1 << 20) + 1), "1048577 bytes");
        assert_eq!(bytes_text(5 * (1 << 20) + 220_000), "5.2 MiB");
    }

    #[test]
    fn limit_error_names_node_and_setting() {
        let wire = Fault::TooLarge {
            node: NodeId::new(2).unwrap(),
            what: "value".into(),
            size: 5_452_595,
            limit: 1 << 20,
            setting: "limits.value".into(),
        };
        let error = Error::from_wire(&wire, Effect::None);
        assert_eq!(error.to_string(), "value is 5.2 MiB, limit is 1 MiB (limits.value on node 2)");
        assert_eq!(error.kind().as_str(), "too_large");
        assert_eq!(error.effect(), Effect::None);
        assert!(!error.is_retryable(), "the same value stays too large");
    }

    #[test]
    fn unknown_outcome_is_not_retryable() {
        let wire = Fault::Overloaded { node: NodeId::new(1).unwrap(), retry_after_ms: 20 };
        assert!(Error::from_wire(&wire, Effect::None).is_retryable());
        assert!(!Error::from_wire(&wire, Effect::Unknown).is_retryable());
        assert_eq!(
            Error::from_wire(&wire, Effect::None).retry_after(),
            Some(Duration::from_millis(20))
        );
    }
}
