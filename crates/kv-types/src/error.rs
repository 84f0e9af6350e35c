//! The errors on the wire. Each states what happened, and whether the request took effect.

use serde::{Deserialize, Serialize};

use crate::Since;

/// The error that a node returns instead of a [`Response`](crate::Response).
///
/// The order of the variants is the wire format, and never changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum WireError {
    /// The node is not the leader and could not forward the request; try `hint`. No effect.
    #[error("node {node} is not the leader")]
    NotLeader {
        /// The node that reports the error.
        node: u64,
        /// The leader, if known.
        hint: Option<u64>,
        /// The leader's client address.
        hint_addr: Option<String>,
    },
    /// No leader is known. No effect.
    #[error("node {node} knows of no leader")]
    NoLeader {
        /// The node that reports the error.
        node: u64,
    },
    /// The node's queues are full; retry later. No effect.
    #[error("node {node} is overloaded")]
    Overloaded {
        /// The node that reports the error.
        node: u64,
        /// The delay before a retry, in milliseconds.
        retry_after_ms: u32,
    },
    /// The timeout elapsed before the request was started. No effect.
    #[error("node {node} did not start the request in time")]
    Timeout {
        /// The node that reports the error.
        node: u64,
    },
    /// The write was dispatched, but its response was lost: it may or may not take effect. A retry with the same tag is safe.
    #[error("outcome unknown: {reason} (node {node})")]
    OutcomeUnknown {
        /// The node that reports the error.
        node: u64,
        /// The cause.
        reason: String,
    },
    /// A size limit was exceeded. No effect.
    #[error("{what} is {size} bytes, limit is {limit} ({setting} on node {node})")]
    TooLarge {
        /// The node that reports the error.
        node: u64,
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
        requested: u64,
        /// The oldest readable revision.
        oldest: u64,
    },
    /// The requested revision does not exist yet. No effect.
    #[error("revision {requested} does not exist yet; node {node} is at {current}")]
    FutureRevision {
        /// The node that reports the error.
        node: u64,
        /// The requested revision.
        requested: u64,
        /// The node's current revision.
        current: u64,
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
        node: u64,
        /// An upper bound on the age of the data, in milliseconds. It saturates if the node knows of none.
        age_ms: u64,
        /// The limit from the request.
        max_age_ms: u64,
    },
    /// The node is stopping. No effect.
    #[error("node {node} is shutting down")]
    ShuttingDown {
        /// The node that reports the error.
        node: u64,
    },
    /// The node's storage failed. For a write, the outcome is unknown.
    #[error("storage of node {node}: {reason}")]
    Storage {
        /// The node that reports the error.
        node: u64,
        /// The cause.
        reason: String,
    },
    /// A membership change, leadership transfer or access change was refused. No effect.
    #[error("{reason}")]
    ChangeRefused {
        /// The node that reports the error.
        node: u64,
        /// The reason for the refusal.
        reason: String,
        /// The delay before a retry in milliseconds, or 0 if the condition is not temporary.
        retry_after_ms: u32,
    },
    /// The leader's disk is nearly full, or the store is over its quota, so it rejects writes. No effect.
    #[error("{}", no_space(*node, *free, *needed))]
    NoSpace {
        /// The node that reports the error.
        node: u64,
        /// The bytes available to the node.
        free: u64,
        /// The free bytes at which writes are accepted again, or 0 if the cause is the quota.
        needed: u64,
    },
    /// The lease does not exist, or has expired. No effect.
    #[error("lease {lease} does not exist or has expired")]
    LeaseNotFound {
        /// The lease id.
        lease: u64,
    },
    /// The cluster does not support the request yet: a node is too old, or the feature level too low. No effect.
    #[error("{reason}")]
    Unsupported {
        /// The node that reports the error.
        node: u64,
        /// The unmet requirement.
        reason: String,
        /// The remedy.
        advice: String,
    },
    /// The client is not authorized. No effect.
    #[error("{reason}")]
    Denied {
        /// The node that reports the error.
        node: u64,
        /// The user and the denied action.
        reason: String,
        /// The user's related permissions, or how to obtain the missing one.
        advice: String,
    },
    /// Authentication failed, or the login is no longer valid. No effect.
    #[error("{reason}")]
    LoginRefused {
        /// The node that reports the error.
        node: u64,
        /// The cause.
        reason: String,
        /// The delay before a retry in milliseconds after too many failures, or else 0.
        retry_after_ms: u32,
    },
}

impl WireError {
    /// Converts the error, if necessary, to the closest one that protocol `version` can represent.
    #[must_use]
    pub fn for_version(self, version: u16) -> Self {
        if self.since() <= version {
            return self;
        }
        match self {
            // `ChangeRefused` is also final and without effect.
            Self::Unsupported { node, reason, advice } | Self::Denied { node, reason, advice } => {
                Self::ChangeRefused {
                    node,
                    reason: format!("{reason}: {advice}"),
                    retry_after_ms: 0,
                }
            }
            Self::LoginRefused { node, reason, retry_after_ms } => {
                Self::ChangeRefused { node, reason, retry_after_ms }
            }
            known @ (Self::NotLeader { .. }
            | Self::NoLeader { .. }
            | Self::Overloaded { .. }
            | Self::Timeout { .. }
            | Self::OutcomeUnknown { .. }
            | Self::TooLarge { .. }
            | Self::BadInput { .. }
            | Self::Compacted { .. }
            | Self::FutureRevision { .. }
            | Self::SessionExpired { .. }
            | Self::BadSequence { .. }
            | Self::TooStale { .. }
            | Self::ShuttingDown { .. }
            | Self::Storage { .. }
            | Self::ChangeRefused { .. }
            | Self::NoSpace { .. }
            | Self::LeaseNotFound { .. }) => known,
        }
    }
}

fn no_space(node: u64, free: u64, needed: u64) -> String {
    match needed {
        0 => format!("the store is full: node {node} has reached its quota (`quota.size`)"),
        _ => format!("the disk of node {node} is full: {free} bytes free, {needed} needed"),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::OLDEST_VERSION;

    /// Returns the error with this discriminant and zeroed fields, if there is one.
    fn error(variant: u8) -> Option<WireError> {
        let mut bytes = [0; 32];
        bytes[0] = variant;
        postcard::take_from_bytes(&bytes).ok().map(|(error, _rest)| error)
    }

    #[test]
    fn every_error_translates_to_the_oldest_version() {
        let all: Vec<WireError> = (0..=u8::MAX).map_while(error).collect();
        assert_matches!(all.last(), Some(WireError::LoginRefused { .. }), "{all:?}");
        for error in all {
            let translated = error.clone().for_version(OLDEST_VERSION);
            assert!(translated.since() <= OLDEST_VERSION, "{error:?} becomes {translated:?}");
            assert_eq!(
                translated == error,
                error.since() <= OLDEST_VERSION,
                "translated only if necessary"
            );
        }
    }

    #[test]
    fn translated_error_keeps_its_advice() {
        let unsupported = WireError::Unsupported {
            node: 2,
            reason: "node 1 is too old".to_owned(),
            advice: "install release 0.2.0 or newer on it".to_owned(),
        };
        assert_eq!(unsupported.clone().for_version(7), unsupported);
        let translated = unsupported.for_version(6);
        let text = "node 1 is too old: install release 0.2.0 or newer on it";
        assert_eq!(translated.to_string(), text);
        assert_matches!(translated, WireError::ChangeRefused { node: 2, retry_after_ms: 0, .. });
    }
}
