//! [`ConnectionError`], and how it is logged and counted.

use std::{io, time::Duration};

use kv_replica::PeerRefused;
use raft_rpc::{FrameError, HandshakeError, Refusal, Refused};

/// The reason why a connection was refused or closed early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error("the TLS handshake failed: {0}")]
    Tls(io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("evicted before completing its handshake: too many pending connections")]
    Evicted,
    #[error("no handshake within {} ms", .0.as_millis())]
    Silent(Duration),
    #[error("the storage id of a peer cannot be persisted: {0}")]
    Pins(PeerRefused),
}

impl ConnectionError {
    /// Returns the key by which log lines for this error are deduplicated, or `None` for a routine error such as a
    /// disconnect.
    pub(crate) fn kind<'a>(&self, reason: &'a str) -> Option<&'a str> {
        match self {
            // A peer dials all addresses of a name at once, and drops the slower connections.
            Self::Tls(error) if is_disconnect(error) => None,
            Self::Socket(_)
            | Self::Http(_)
            | Self::Frame(FrameError::Io(_))
            | Self::Handshake(HandshakeError::Io(_)) => None,
            Self::Frame(FrameError::TooLong { .. })
            | Self::Handshake(HandshakeError::TooLong { .. }) => Some("too long"),
            Self::Frame(FrameError::Malformed { .. })
            | Self::Handshake(
                HandshakeError::NotThisProtocol { .. } | HandshakeError::Item { .. },
            ) => Some("malformed"),
            Self::Frame(FrameError::DoesNotFit { .. } | FrameError::TooNew { .. })
            | Self::Handshake(
                HandshakeError::Timeout
                | HandshakeError::Closed
                | HandshakeError::Short { .. }
                | HandshakeError::Header { .. }
                | HandshakeError::NoCommonVersion(_)
                | HandshakeError::Purpose { .. }
                | HandshakeError::Refused(_),
            )
            | Self::Tls(_)
            | Self::Silent(_)
            | Self::Pins(_) => Some(reason),
            Self::Evicted => Some("silent"),
        }
    }

    /// Returns a low-cardinality label for metrics.
    pub(crate) const fn label(&self) -> &'static str {
        match self {
            Self::Socket(_)
            | Self::Http(_)
            | Self::Frame(FrameError::Io(_))
            | Self::Handshake(HandshakeError::Io(_) | HandshakeError::Closed) => "broken",
            Self::Evicted | Self::Silent(_) | Self::Handshake(HandshakeError::Timeout) => "silent",
            Self::Handshake(HandshakeError::Refused(Refused {
                refusal: Refusal::Busy { .. },
                ..
            })) => "full",
            Self::Handshake(HandshakeError::Refused(_) | HandshakeError::NoCommonVersion(_)) => {
                "refused"
            }
            Self::Frame(_) | Self::Handshake(_) => "malformed",
            Self::Tls(_) => "tls",
            Self::Pins(_) => "storage",
        }
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}
