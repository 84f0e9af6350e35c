//! [`Cause`]: the distinctions within a [`WireError`] that programs act on.
//!
//! `WireError` can gain neither variants nor fields: programs match it exhaustively, and older nodes relay it. A cause
//! therefore travels as a fixed tag at the start of the `reason`, where released nodes already put these texts. Only this
//! module knows the tags. They are part of the protocol, and never change; the rest of a reason is free text.

use crate::WireError;

/// A cause that a caller must tell apart from others of the same error variant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// `OutcomeUnknown`: the write took effect, but no retry can obtain its response.
    ResponseLost,
    /// `ChangeRefused`: another member has this peer URL.
    PeerUrlInUse,
    /// `ChangeRefused`: the cluster has the maximum number of learners.
    TooManyLearners,
    /// `LoginRefused`: the connection has no TLS.
    Plaintext,
    /// `LoginRefused`: the user has no password.
    NoPassword,
    /// `LoginRefused`: the JWT is older than the last change to users or roles.
    StaleToken,
    /// `LoginRefused`: the node has no private key to sign a JWT with.
    VerifyOnly,
}

impl Cause {
    /// Returns the text with which the `reason` starts.
    #[must_use]
    pub const fn tag(self) -> &'static str {
        match self {
            Self::ResponseLost => "applied at revision",
            Self::PeerUrlInUse => "the peer URL is in use",
            Self::TooManyLearners => "too many learners",
            Self::Plaintext => "secrets are not taken over a connection without TLS: use --tls-ca",
            Self::NoPassword => "the user has no password",
            Self::StaleToken => "users or roles have changed since the token was issued",
            Self::VerifyOnly => {
                "this node takes no passwords: `auth.token` has no priv-key, so it only verifies tokens"
            }
        }
    }

    /// Decodes the cause of an error, if it has one.
    #[must_use]
    pub fn of(error: &WireError) -> Option<Self> {
        let (reason, possible): (_, &[Self]) =
            if let WireError::OutcomeUnknown { reason, .. } = error {
                (reason, &[Self::ResponseLost])
            } else if let WireError::ChangeRefused { reason, .. } = error {
                (reason, &[Self::PeerUrlInUse, Self::TooManyLearners])
            } else if let WireError::LoginRefused { reason, .. } = error {
                (reason, &[Self::Plaintext, Self::NoPassword, Self::StaleToken, Self::VerifyOnly])
            } else {
                return None;
            };
        possible.iter().copied().find(|cause| reason.starts_with(cause.tag()))
    }
}

/// The tag within the alarms about the quota, which [`NodeStatus::alarms`](crate::NodeStatus::alarms) carries as text.
pub const QUOTA_TAG: &str = "`quota.size` permits";

/// Returns whether a node reports that its data is near the quota, or beyond it.
#[must_use]
pub fn nears_quota(status: &crate::NodeStatus) -> bool {
    status.alarms.iter().any(|alarm| alarm.contains(QUOTA_TAG))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_release_0_4_keep_their_causes() {
        let unknown = |reason: &str| WireError::OutcomeUnknown { node: 1, reason: reason.into() };
        let refused = |reason: &str| WireError::ChangeRefused {
            node: 1,
            reason: reason.into(),
            retry_after_ms: 0,
        };
        for (error, cause) in [
            (unknown("applied at revision 7 as another operation"), Some(Cause::ResponseLost)),
            (unknown("leadership was lost"), None),
            (
                refused("the peer URL is in use: http://a:1 is an address of node 2"),
                Some(Cause::PeerUrlInUse),
            ),
            (refused("too many learners: the limit is 1"), Some(Cause::TooManyLearners)),
            (refused("applied at revision 7"), None),
        ] {
            assert_eq!(Cause::of(&error), cause, "{error}");
        }
    }
}
