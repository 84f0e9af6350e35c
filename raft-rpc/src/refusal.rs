//! Reasons for refusing a connection during the handshake, including version mismatches.

use std::fmt;

use kv_net::Port;
use kv_types::{
    IncarnationId, Revision, Versions, first_release,
    takeover::{HistoryEnd, SUPERSEDED},
};

use crate::{ClusterId, Purpose, StorageId};

/// The reason for refusing a connection. The codes on the wire never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The protocol versions are incompatible.
    #[error("speaks protocol version {found}, supported is {supported}")]
    Version {
        /// The dialler's version.
        found: u32,
        /// The listener's version.
        supported: u32,
    },
    /// The port does not accept connections with this purpose.
    #[error(
        "the {port} takes no {} connections",
        Purpose::from_number(*purpose).map_or_else(|| format!("purpose {purpose}"), |known| known.to_string())
    )]
    Purpose {
        /// The port that was dialled.
        port: Port,
        /// The requested purpose.
        purpose: u8,
    },
    /// The cluster ids differ.
    #[error("belongs to cluster {}, expected {}", ClusterId(*found), ClusterId(*expected))]
    Cluster {
        /// The remote cluster id, or 0 if none was sent.
        found: u128,
        /// The local cluster id.
        expected: u128,
    },
    /// The generations differ, because one side has missed a takeover.
    #[error("belongs to generation {found} of the cluster, expected {expected}")]
    Generation {
        /// The remote generation.
        found: u64,
        /// The local generation.
        expected: u64,
    },
    /// The dialler is not a member.
    #[error("node {node} is no member of this cluster")]
    UnknownNode {
        /// The id that it claimed, or 0 if it sent none.
        node: u64,
    },
    /// The dialler has the listener's own id.
    #[error(
        "node {node} is this node's own id; two nodes were started with it, or it dials itself"
    )]
    OwnId {
        /// The id.
        node: u64,
    },
    /// The node's storage id has changed.
    #[error(
        "storage id is {}, known is {}; a node whose data was lost needs a new id",
        StorageId(*found), StorageId(*expected)
    )]
    Storage {
        /// The storage id that it presented.
        found: u128,
        /// The storage id on record.
        expected: u128,
    },
    /// A different node is listening at this address.
    #[error("node {found} answers, expected node {expected}")]
    WrongNode {
        /// The node that responded.
        found: u64,
        /// The node that was dialled.
        expected: u64,
    },
    /// Too many connections.
    #[error("has {limit} connections already, the limit")]
    Busy {
        /// The limit.
        limit: u64,
    },
    /// The node is stopping.
    #[error("is shutting down")]
    Stopping,
    /// The dialler was removed from the cluster.
    #[error("node {node} was removed from the cluster by the entry at log index {at}")]
    Removed {
        /// The dialler.
        node: u64,
        /// The index of the entry that removed it.
        at: u64,
    },
    /// A takeover has superseded the node. It says so from protocol version 13 on.
    #[error("is {SUPERSEDED}")]
    Superseded(HistoryEnd),
    /// A reason that is only a code, such as [`Refusal::COPY`], or one that this release does not know.
    #[error("{}", describe_code(*code))]
    Unknown {
        /// The code.
        code: u8,
    },
}

/// Describes a code that was added after release 0.1.0.
fn describe_code(code: u8) -> String {
    if (Refusal::Unknown { code }) == Refusal::COPY {
        return "another process runs with a copy of its data directory".to_owned();
    }
    if (Refusal::Unknown { code }) == Refusal::TLS_REQUIRED {
        return "takes only connections with TLS".to_owned();
    }
    format!("refused with code {code}, which this version does not know")
}

impl Refusal {
    /// Another process is running as the dialler's node, with a copy of its data directory.
    pub const COPY: Self = Self::Unknown { code: 12 };

    /// The node only accepts TLS connections.
    pub const TLS_REQUIRED: Self = Self::Unknown { code: 13 };

    /// Returns the wire fields: code, found and expected.
    pub(crate) fn numbers(self) -> (u8, u128, u128) {
        match self {
            Self::Version { found, supported } => (1, found.into(), supported.into()),
            Self::Purpose { port: Port::Peer, purpose } => (2, purpose.into(), 1),
            Self::Purpose { port: Port::Client, purpose } => (2, purpose.into(), 2),
            Self::Cluster { found, expected } => (3, found, expected),
            Self::Generation { found, expected } => (4, found.into(), expected.into()),
            Self::UnknownNode { node } => (5, node.into(), 0),
            Self::OwnId { node } => (6, node.into(), 0),
            Self::Storage { found, expected } => (7, found, expected),
            Self::WrongNode { found, expected } => (8, found.into(), expected.into()),
            Self::Busy { limit } => (9, 0, limit.into()),
            Self::Stopping => (10, 0, 0),
            Self::Removed { node, at } => (11, node.into(), at.into()),
            Self::Superseded(end) => (14, end.incarnation.0.into(), end.revision.0.into()),
            Self::Unknown { code } => (code, 0, 0),
        }
    }

    pub(crate) fn from_numbers(code: u8, found: u128, expected: u128) -> Option<Self> {
        let small = |number: u128| u64::try_from(number).unwrap_or(u64::MAX);
        let version = |number: u128| u32::try_from(number).unwrap_or(u32::MAX);
        Some(match code {
            0 => return None,
            1 => Self::Version { found: version(found), supported: version(expected) },
            2 => Self::Purpose {
                port: if expected == 2 { Port::Client } else { Port::Peer },
                purpose: u8::try_from(found).unwrap_or(u8::MAX),
            },
            3 => Self::Cluster { found, expected },
            4 => Self::Generation { found: small(found), expected: small(expected) },
            5 => Self::UnknownNode { node: small(found) },
            6 => Self::OwnId { node: small(found) },
            7 => Self::Storage { found, expected },
            8 => Self::WrongNode { found: small(found), expected: small(expected) },
            9 => Self::Busy { limit: small(expected) },
            10 => Self::Stopping,
            11 => Self::Removed { node: small(found), at: small(expected) },
            14 => Self::Superseded(HistoryEnd {
                incarnation: IncarnationId(small(found)),
                revision: Revision(small(expected)),
            }),
            code => Self::Unknown { code },
        })
    }
}

/// A refusal with optional advice from its sender.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub struct Refused {
    /// The refusal.
    pub refusal: Refusal,
    /// A human-readable remedy.
    pub advice: Option<String>,
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        Self { refusal, advice: None }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.refusal, &self.advice) {
            // These codes exist for releases that cannot read the advice, which is more specific.
            (Refusal::Version { .. } | Refusal::Stopping, Some(advice)) => f.write_str(advice),
            (refusal, Some(advice)) if *refusal == Refusal::TLS_REQUIRED => f.write_str(advice),
            (refusal, Some(advice)) => write!(f, "{refusal}: {advice}"),
            (refusal, None) => refusal.fmt(f),
        }
    }
}

/// The version information of one end of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Program {
    /// The release version.
    pub release: String,
    /// The supported protocol versions.
    pub versions: Versions,
}

/// The error for two programs that have no protocol version in common.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub struct NoCommonVersion {
    /// The program at the other end.
    pub theirs: Program,
    /// The local program.
    pub ours: Program,
}

impl NoCommonVersion {
    /// Returns the corresponding refusal.
    #[must_use]
    pub fn refusal(&self) -> Refusal {
        let (found, supported) = self.theirs.versions.nearest(self.ours.versions);
        Refusal::Version { found: found.into(), supported: supported.into() }
    }

    /// Returns the error as the remote end sees it.
    #[must_use]
    pub fn mirrored(self) -> Self {
        Self { theirs: self.ours, ours: self.theirs }
    }

    /// Returns advice to upgrade the older end. `name` is the name of the local program.
    #[must_use]
    pub fn remedy(&self, name: &str) -> String {
        if self.ours.versions.highest < self.theirs.versions.lowest {
            format!("install {name} {} or newer", self.theirs.release)
        } else {
            format!("install release {} or newer there", first_release(self.ours.versions.lowest))
        }
    }
}

impl fmt::Display for NoCommonVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "release {} speaks protocol versions {}, this program ({}) {}: {}",
            self.theirs.release,
            self.theirs.versions,
            self.ours.release,
            self.ours.versions,
            self.remedy("release")
        )
    }
}
