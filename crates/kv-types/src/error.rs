//! Errors that cross the wire. Each says what happened and whether the request took effect.

use serde::{Deserialize, Serialize};

use crate::Since;

/// Why a request was not answered with a [`Response`](crate::Response).
///
/// The order of the variants is the wire format and never changes. `node` is who says so.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum WireError {
    /// The node does not lead and could not hand the request on; ask `hint`. No effect.
    #[error("node {node} is not the leader")]
    NotLeader {
        /// Who says so.
        node: u64,
        /// The leader it knows of.
        hint: Option<u64>,
        /// Where clients reach that leader.
        hint_addr: Option<String>,
    },
    /// No leader is known. No effect.
    #[error("node {node} knows of no leader")]
    NoLeader {
        /// Who says so.
        node: u64,
    },
    /// Too much is waiting; try again later. No effect.
    #[error("node {node} is overloaded")]
    Overloaded {
        /// Who says so.
        node: u64,
        /// When to try again, in milliseconds.
        retry_after_ms: u32,
    },
    /// The time ran out before the request was begun. No effect.
    #[error("node {node} did not start the request in time")]
    Timeout {
        /// Who says so.
        node: u64,
    },
    /// The write was handed on, and its answer was lost: it may or may not take effect. A retry with the same tag is safe.
    #[error("outcome unknown: {reason} (node {node})")]
    OutcomeUnknown {
        /// Who says so.
        node: u64,
        /// What happened.
        reason: String,
    },
    /// Something exceeds a limit. No effect.
    #[error("{what} is {size} bytes, limit is {limit} ({setting} on node {node})")]
    TooLarge {
        /// Who says so.
        node: u64,
        /// What is too large: `key`, `value`, `request`.
        what: String,
        /// Its size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
        /// The setting that holds the limit.
        setting: String,
    },
    /// The request makes no sense. No effect.
    #[error("{reason}")]
    BadInput {
        /// What is wrong with it.
        reason: String,
    },
    /// The revision asked for was compacted. No effect.
    #[error("revision {requested} was compacted; oldest readable is {oldest}")]
    Compacted {
        /// What was asked for.
        requested: u64,
        /// What can be had.
        oldest: u64,
    },
    /// The revision asked for is not there yet. No effect.
    #[error("revision {requested} does not exist yet; node {node} is at {current}")]
    FutureRevision {
        /// Who says so.
        node: u64,
        /// What was asked for.
        requested: u64,
        /// What can be had.
        current: u64,
    },
    /// The session is unknown or expired. For a first try no effect; for a retry unknown.
    #[error("session {session} is unknown or expired")]
    SessionExpired {
        /// Which.
        session: u64,
    },
    /// The tag's sequence was acknowledged by the client before, or runs too far ahead. No effect.
    #[error("write {sequence} of session {session} is out of order: {reason}")]
    BadSequence {
        /// Which session.
        session: u64,
        /// Which write.
        sequence: u64,
        /// What is wrong.
        reason: String,
    },
    /// A stale read was refused: the node has not heard from a leader for too long. No effect.
    #[error(
        "node {node} has not heard from a leader for {age_ms} ms, more than the {max_age_ms} ms allowed"
    )]
    TooStale {
        /// Who says so.
        node: u64,
        /// How long, in milliseconds.
        age_ms: u64,
        /// How long was allowed.
        max_age_ms: u64,
    },
    /// The node is stopping. No effect.
    #[error("node {node} is shutting down")]
    ShuttingDown {
        /// Who says so.
        node: u64,
    },
    /// The node's storage failed. A read: no effect; a write: unknown.
    #[error("storage of node {node}: {reason}")]
    Storage {
        /// Who says so.
        node: u64,
        /// What failed.
        reason: String,
    },
    /// The members cannot be changed so, or leadership not handed over. No effect.
    #[error("{reason}")]
    ChangeRefused {
        /// Who says so.
        node: u64,
        /// What speaks against it.
        reason: String,
        /// If that passes by itself: when to try again, in milliseconds; else 0.
        retry_after_ms: u32,
    },
    /// The leader's disk is nearly full, so it takes no writes. No effect.
    #[error("the disk of node {node} is full: {free} bytes free, {needed} needed")]
    NoSpace {
        /// Who says so.
        node: u64,
        /// Free for the node, in bytes.
        free: u64,
        /// What has to be free before writes are taken again, in bytes.
        needed: u64,
    },
    /// The lease does not exist, or has ended. No effect.
    #[error("lease {lease} does not exist or has expired")]
    LeaseNotFound {
        /// Which.
        lease: u64,
    },
    /// The cluster cannot do this yet: a node is too old, or the level too low. No effect.
    #[error("{reason}")]
    Unsupported {
        /// Who says so.
        node: u64,
        /// What is missing.
        reason: String,
        /// What to do about it.
        advice: String,
    },
    /// Who asks may not do this. No effect.
    #[error("{reason}")]
    Denied {
        /// Who says so.
        node: u64,
        /// Who may not do what.
        reason: String,
        /// What is permitted, or how to get the permission.
        advice: String,
    },
    /// A login is refused, or has ended. No effect.
    #[error("{reason}")]
    LoginRefused {
        /// Who says so.
        node: u64,
        /// Why.
        reason: String,
        /// When to try again, in milliseconds, if there were too many failures; else 0.
        retry_after_ms: u32,
    },
}

impl WireError {
    /// The same for a reader that speaks `version`: what it does not know is said with what it does.
    #[must_use]
    pub fn for_version(self, version: u16) -> Self {
        if self.since() <= version {
            return self;
        }
        match self {
            // It has no effect and is final, as this one.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OLDEST_VERSION;

    /// The error whose number on the wire is `variant`, all its fields zero or empty; `None` if there is none.
    fn error(variant: u8) -> Option<WireError> {
        let mut bytes = [0; 32];
        bytes[0] = variant;
        postcard::take_from_bytes(&bytes).ok().map(|(error, _rest)| error)
    }

    #[test]
    fn every_error_can_be_said_to_a_speaker_of_the_oldest_version() {
        let all: Vec<WireError> = (0..=u8::MAX).map_while(error).collect();
        assert!(matches!(all.last(), Some(WireError::LoginRefused { .. })), "{all:?}");
        for error in all {
            let said = error.clone().for_version(OLDEST_VERSION);
            assert!(said.since() <= OLDEST_VERSION, "{error:?} becomes {said:?}");
            assert_eq!(said == error, error.since() <= OLDEST_VERSION, "only if it has to");
        }
    }

    #[test]
    fn what_the_cluster_cannot_do_yet_is_refused_with_the_advice_in_its_reason() {
        let unsupported = WireError::Unsupported {
            node: 2,
            reason: "node 1 is too old".to_owned(),
            advice: "install release 0.2.0 or newer on it".to_owned(),
        };
        assert_eq!(unsupported.clone().for_version(7), unsupported);
        let said = unsupported.for_version(6);
        let text = "node 1 is too old: install release 0.2.0 or newer on it";
        assert_eq!(said.to_string(), text);
        assert!(matches!(said, WireError::ChangeRefused { node: 2, retry_after_ms: 0, .. }));
    }
}
