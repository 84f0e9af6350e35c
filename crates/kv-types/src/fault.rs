//! [`Fault`]: the reason why a request has failed.

use std::num::NonZeroU64;

use raft_core::NodeId;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{Exceeded, LeaseId, Overload, Revision};

/// The error that a node returns instead of a response. Each says whether the request took effect.
///
/// The order of the variants is the wire format. Text fields are for people only: a distinction that code acts on gets a variant.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Fault {
    /// The node is not the leader and could not forward the request; try `hint`. No effect.
    #[error("node {node} is not the leader")]
    NotLeader {
        /// The node that reports the error.
        node: NodeId,
        /// The leader, if known.
        hint: Option<NodeId>,
        /// The leader's client address.
        hint_addr: Option<String>,
    },
    /// No leader is known. No effect.
    #[error("node {node} knows of no leader")]
    NoLeader {
        /// The node that reports the error.
        node: NodeId,
    },
    /// Like [`Saturated`](Self::Saturated), for an unknown cause.
    #[error("node {node} is overloaded")]
    Overloaded {
        /// The node that reports the error.
        node: NodeId,
        /// The delay before a retry, in milliseconds.
        retry_after_ms: u32,
    },
    /// The timeout elapsed before the request was started. No effect.
    #[error("node {node} did not start the request in time")]
    Timeout {
        /// The node that reports the error.
        node: NodeId,
    },
    /// The write was dispatched, but its response was lost: it may or may not take effect. A retry with the same tag is safe.
    #[error("outcome unknown: {reason} (node {node})")]
    OutcomeUnknown {
        /// The node that reports the error.
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// A size limit was exceeded. No effect.
    #[error("{what} is {size} bytes, limit is {limit} ({setting} on node {node})")]
    TooLarge {
        /// The node that reports the error.
        node: NodeId,
        /// The item that is too large, such as `key`, `value` or `request`.
        what: String,
        /// The size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
        /// The name of the setting for the limit.
        setting: String,
    },
    /// The request is invalid. No effect.
    #[error("{reason}")]
    BadInput {
        /// A description of the problem.
        reason: String,
    },
    /// The requested revision was compacted. No effect.
    #[error("revision {requested} was compacted; oldest readable is {oldest}")]
    Compacted {
        /// The requested revision.
        requested: Revision,
        /// The oldest readable revision.
        oldest: Revision,
    },
    /// The requested revision does not exist yet. No effect.
    #[error("revision {requested} does not exist yet; node {node} is at {current}")]
    FutureRevision {
        /// The node that reports the error.
        node: NodeId,
        /// The requested revision.
        requested: Revision,
        /// The node's current revision.
        current: Revision,
    },
    /// The session is unknown or expired. A first attempt has no effect; for a retry, the outcome is unknown.
    #[error("session {session} is unknown or expired")]
    SessionExpired {
        /// The session id.
        session: u64,
    },
    /// The sequence number was already acknowledged, or is too far ahead. No effect.
    #[error("write {sequence} of session {session} is out of order: {reason}")]
    BadSequence {
        /// The session id.
        session: u64,
        /// The sequence number.
        sequence: u64,
        /// A description of the problem.
        reason: String,
    },
    /// A read was refused: the node's data may be older than the read allows. No effect.
    #[error("node {node} cannot confirm that its data is at most {max_age_ms} ms old")]
    TooStale {
        /// The node that reports the error.
        node: NodeId,
        /// An upper bound on the age of the data, in milliseconds. It saturates if the node knows of none.
        age_ms: u64,
        /// The limit from the request.
        max_age_ms: u64,
    },
    /// The node is stopping. No effect.
    #[error("node {node} is shutting down")]
    ShuttingDown {
        /// The node that reports the error.
        node: NodeId,
    },
    /// The node's storage failed. For a write, the outcome is unknown.
    #[error("storage of node {node}: {reason}")]
    Storage {
        /// The node that reports the error, or that an alarm names.
        #[serde(deserialize_with = "alarmed_node")]
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// A membership change, leadership transfer or access change was refused. No effect.
    #[error("{reason}")]
    ChangeRefused {
        /// The node that reports the error.
        node: NodeId,
        /// The reason for the refusal.
        reason: ChangeRefusal,
        /// The delay before a retry in milliseconds, or 0 if the condition is not temporary.
        retry_after_ms: u32,
    },
    /// The lease does not exist, or has expired. No effect.
    #[error("lease {lease} does not exist or has expired")]
    LeaseNotFound {
        /// The lease id.
        lease: LeaseId,
    },
    /// The cluster does not support the request yet: a node is too old, or the feature level too low. No effect.
    #[error("{reason}")]
    Unsupported {
        /// The node that reports the error.
        node: NodeId,
        /// The unmet requirement.
        reason: String,
        /// The remedy.
        advice: String,
    },
    /// The client is not authorized. No effect.
    #[error("{reason}")]
    Denied {
        /// The node that reports the error.
        node: NodeId,
        /// The user and the denied action.
        reason: String,
        /// The user's related permissions, or how to obtain the missing one.
        advice: String,
    },
    /// Authentication failed, or the login is no longer valid. No effect.
    #[error("{reason}")]
    LoginRefused {
        /// The node that reports the error.
        node: NodeId,
        /// The cause.
        reason: LoginRefusal,
        /// The delay before a retry in milliseconds after too many failures, or else 0.
        retry_after_ms: u32,
    },
    /// The leader's disk is nearly full, so it rejects writes. No effect.
    #[error("the disk of node {node} is full: {free} bytes free, {needed} needed")]
    DiskFull {
        /// The node that reports the error.
        node: NodeId,
        /// The bytes available to the node.
        free: u64,
        /// The free bytes at which writes are accepted again.
        needed: u64,
    },
    /// The store has reached its quota. No effect.
    #[error("the store is full: node {node} has reached its quota (`quota.size`)")]
    QuotaExceeded {
        /// The node that reports the error, or that an alarm names.
        #[serde(deserialize_with = "alarmed_node")]
        node: NodeId,
    },
    /// The write was executed, but no retry can obtain its response. Its condition may have failed.
    #[error("outcome unknown: applied at revision {revision}, but {reason} (node {node})")]
    ResponseLost {
        /// The node that reports the error.
        node: NodeId,
        /// The revision at which it was executed.
        revision: Revision,
        /// The cause.
        reason: String,
    },
    /// The response would exceed the fixed limit. No effect.
    #[error("answer is {size} bytes, limit is {limit} (fixed on node {node})")]
    ResponseTooLarge {
        /// The node that reports the error.
        node: NodeId,
        /// The size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The response would exceed `limits.client-memory`. No effect.
    #[error("answer is {size} bytes, limit is {limit} (limits.client-memory on node {node})")]
    ResponseExceedsMemory {
        /// The node that reports the error.
        node: NodeId,
        /// The size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The node serves no read until it has recovered its data from the others. No effect.
    #[error("storage of node {node}: it is recovering its data from the other nodes")]
    Recovering {
        /// The node that reports the error.
        node: NodeId,
    },
    /// A limit on a prefix or a user refuses the request. No effect.
    #[error("{exceeded}")]
    LimitExceeded {
        /// The node that reports the error.
        node: NodeId,
        /// The limit, and its usage.
        exceeded: Exceeded,
        /// The delay before a retry in milliseconds, or 0 if the condition is not temporary.
        retry_after_ms: u32,
    },
    /// The node is overloaded; retry later. No effect.
    #[error("node {node} is overloaded: {cause}")]
    Saturated {
        /// The node that reports the error.
        node: NodeId,
        /// The resource that is exhausted.
        cause: Overload,
        /// The delay before a retry, in milliseconds.
        retry_after_ms: u32,
    },
}

/// An alarm need not name a member, and release 0.7.0 then sends 0.
fn alarmed_node<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
    Ok(NodeId::new(u64::deserialize(deserializer)?).unwrap_or(NodeId(NonZeroU64::MAX)))
}

impl Fault {
    /// Returns whether the request or its response exceeds a limit on size.
    #[must_use]
    pub const fn is_too_large(&self) -> bool {
        matches!(
            self,
            Self::TooLarge { .. }
                | Self::ResponseTooLarge { .. }
                | Self::ResponseExceedsMemory { .. }
        )
    }
}

impl Overload {
    /// Returns the error with which `node` rejects a request.
    #[must_use]
    pub const fn at(self, node: NodeId) -> Fault {
        // The next batch has room at once.
        let retry_after_ms = if matches!(self, Self::BatchSize) { 0 } else { 20 };
        Fault::Saturated { node, cause: self, retry_after_ms }
    }
}

/// The reason for refusing a change to the members, the leader or the users.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum ChangeRefusal {
    /// A reason that no caller acts on.
    #[error("{0}")]
    Other(String),
    /// Another member has this peer URL.
    #[error("the peer URL is in use: {url} is an address of node {owner}")]
    PeerUrlInUse {
        /// The URL.
        url: String,
        /// That member.
        owner: NodeId,
    },
    /// The cluster has the maximum number of learners.
    #[error("too many learners: the limit is {limit}")]
    TooManyLearners {
        /// That number.
        limit: u64,
    },
}

impl From<String> for ChangeRefusal {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

/// The reason for refusing a login.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum LoginRefusal {
    /// A reason that no caller acts on.
    #[error("{0}")]
    Other(String),
    /// The connection has no TLS.
    #[error("secrets are not taken over a connection without TLS: use --tls-ca")]
    Plaintext,
    /// The user has no password. Only etcd's clients in strict mode learn that.
    #[error("the user has no password")]
    NoPassword,
    /// The JWT is older than the last change to users or roles.
    #[error("users or roles have changed since the token was issued")]
    StaleToken,
    /// The node has no private key to sign a JWT with.
    #[error(
        "this node takes no passwords: `auth.token` has no priv-key, so it only verifies tokens"
    )]
    VerifyOnly,
}

impl From<&str> for LoginRefusal {
    fn from(reason: &str) -> Self {
        Self::Other(reason.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn alarm_without_a_member_is_still_a_refusal() {
        let mut bytes =
            postcard::to_vec(&Fault::QuotaExceeded { node: NodeId::new(1).unwrap() }).unwrap();
        bytes[1] = 0;
        assert_matches!(postcard::from_bytes(&bytes), Ok(Fault::QuotaExceeded { .. }));
    }
}
