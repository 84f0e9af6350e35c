//! The translation between [`Fault`] and [`WireError`].

use std::fmt;

use crate::{ChangeRefusal, Fault, LoginRefusal, WireError};

const APPLIED: &str = "applied at revision ";
const PEER_URL_IN_USE: &str = "the peer URL is in use: ";
const OWNER: &str = " is an address of node ";
const TOO_MANY_LEARNERS: &str = "too many learners: the limit is ";
const LOGIN_REFUSALS: [(LoginRefusal, &str); 4] = [
    (LoginRefusal::Plaintext, "secrets are not taken over a connection without TLS: use --tls-ca"),
    (LoginRefusal::NoPassword, "the user has no password"),
    (LoginRefusal::StaleToken, "users or roles have changed since the token was issued"),
    (
        LoginRefusal::VerifyOnly,
        "this node takes no passwords: `auth.token` has no priv-key, so it only verifies tokens",
    ),
];
/// The `what` and the `setting` of a response that is too large.
const RESPONSE: &str = "answer";
const FIXED: &str = "fixed";
const CLIENT_MEMORY: &str = "limits.client-memory";

/// Converts `$value` between the two types: by the given arms, or else to the variant of the same name.
macro_rules! convert {
    ($value:ident: $from:ident { $($arms:tt)* }) => {
        convert!(@ $value $from { $($arms)* }
            NotLeader { node, hint, hint_addr }
            NoLeader { node }
            Overloaded { node, retry_after_ms }
            Timeout { node }
            BadInput { reason }
            Compacted { requested, oldest }
            FutureRevision { node, requested, current }
            SessionExpired { session }
            BadSequence { session, sequence, reason }
            TooStale { node, age_ms, max_age_ms }
            ShuttingDown { node }
            Storage { node, reason }
            LeaseNotFound { lease }
            Unsupported { node, reason, advice }
            Denied { node, reason, advice }
            TooLarge { node, what, size, limit, setting }
        )
    };
    (@ $value:ident $from:ident { $($arms:tt)* } $($variant:ident { $($field:ident),* })*) => {
        match $value {
            $($arms)*
            $($from::$variant { $($field),* } => Self::$variant { $($field),* },)*
        }
    };
}

#[doc(hidden)]
impl From<Fault> for WireError {
    fn from(fault: Fault) -> Self {
        let too_large = |node, size, limit, setting: &str| {
            let (what, setting) = (RESPONSE.to_owned(), setting.to_owned());
            Self::TooLarge { node, what, size, limit, setting }
        };
        convert!(fault: Fault {
            Fault::OutcomeUnknown { node, reason } => Self::OutcomeUnknown { node, reason },
            Fault::ResponseLost { node, revision, reason } => {
                Self::OutcomeUnknown { node, reason: format!("{APPLIED}{revision}, but {reason}") }
            }
            Fault::ResponseTooLarge { node, size, limit } => too_large(node, size, limit, FIXED),
            Fault::ResponseExceedsMemory { node, size, limit } => {
                too_large(node, size, limit, CLIENT_MEMORY)
            }
            Fault::Recovering { node } => {
                let reason = "it is recovering its data from the other nodes".to_owned();
                Self::Storage { node, reason }
            }
            // Older clients wait before they retry it, or do not retry. `NoSpace` would blame the whole cluster.
            Fault::LimitExceeded { node, exceeded, retry_after_ms } => {
                Self::ChangeRefused { node, reason: exceeded.to_string(), retry_after_ms }
            }
            Fault::Saturated { node, retry_after_ms, .. } => Self::Overloaded { node, retry_after_ms },
            Fault::DiskFull { node, free, needed } => Self::NoSpace { node, free, needed },
            // A full disk always needs some space.
            Fault::QuotaExceeded { node } => Self::NoSpace { node, free: 0, needed: 0 },
            Fault::ChangeRefused { node, reason, retry_after_ms } => {
                Self::ChangeRefused { node, reason: reason.to_string(), retry_after_ms }
            }
            Fault::LoginRefused { node, reason, retry_after_ms } => {
                Self::LoginRefused { node, reason: reason.to_string(), retry_after_ms }
            }
        })
    }
}

#[doc(hidden)]
impl From<WireError> for Fault {
    fn from(error: WireError) -> Self {
        convert!(error: WireError {
            WireError::OutcomeUnknown { node, reason } => {
                response_lost(node, &reason).unwrap_or(Self::OutcomeUnknown { node, reason })
            }
            WireError::TooLarge { node, what, size, limit, setting } if what == RESPONSE => {
                match setting == CLIENT_MEMORY {
                    true => Self::ResponseExceedsMemory { node, size, limit },
                    false => Self::ResponseTooLarge { node, size, limit },
                }
            }
            WireError::NoSpace { node, needed: 0, .. } => Self::QuotaExceeded { node },
            WireError::NoSpace { node, free, needed } => Self::DiskFull { node, free, needed },
            WireError::ChangeRefused { node, reason, retry_after_ms } => {
                let reason = change_refusal(&reason).unwrap_or(ChangeRefusal::Other(reason));
                Self::ChangeRefused { node, reason, retry_after_ms }
            }
            WireError::LoginRefused { node, reason, retry_after_ms } => {
                let known = LOGIN_REFUSALS.into_iter().find(|it| it.1 == reason);
                let reason = known.map_or(LoginRefusal::Other(reason), |it| it.0);
                Self::LoginRefused { node, reason, retry_after_ms }
            }
        })
    }
}

fn response_lost(node: u64, text: &str) -> Option<Fault> {
    let (revision, rest) = text.strip_prefix(APPLIED)?.split_once(' ')?;
    let revision = revision.trim_end_matches(',').parse().ok()?;
    let reason = rest.trim_prefix("but ").to_owned();
    Some(Fault::ResponseLost { node, revision, reason })
}

fn change_refusal(text: &str) -> Option<ChangeRefusal> {
    if let Some(limit) = text.strip_prefix(TOO_MANY_LEARNERS) {
        return Some(ChangeRefusal::TooManyLearners { limit: limit.parse().ok()? });
    }
    let (url, owner) = text.strip_prefix(PEER_URL_IN_USE)?.rsplit_once(OWNER)?;
    Some(ChangeRefusal::PeerUrlInUse { url: url.to_owned(), owner: owner.parse().ok()? })
}

impl fmt::Display for ChangeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Other(reason) => f.write_str(reason),
            Self::PeerUrlInUse { url, owner } => write!(f, "{PEER_URL_IN_USE}{url}{OWNER}{owner}"),
            Self::TooManyLearners { limit } => write!(f, "{TOO_MANY_LEARNERS}{limit}"),
        }
    }
}

impl fmt::Display for LoginRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Other(reason) => f.write_str(reason),
            Self::Plaintext | Self::NoPassword | Self::StaleToken | Self::VerifyOnly => {
                let known = LOGIN_REFUSALS.into_iter().find(|it| it.0 == *self);
                f.write_str(known.map_or("", |it| it.1))
            }
        }
    }
}
