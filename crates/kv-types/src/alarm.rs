//! etcd's alarms, which stay active on all nodes until an administrator disarms them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An alarm, and the member that it was raised for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClusterAlarm {
    /// The member. It need not exist.
    pub member: u64,
    /// The condition.
    pub kind: AlarmKind,
}

/// The condition that a [`ClusterAlarm`] reports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum AlarmKind {
    /// Writes that add data are rejected.
    NoSpace,
    /// All changes of keys and leases, and compactions, are rejected.
    Corrupt,
}

impl AlarmKind {
    /// Returns etcd's name for the alarm.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        }
    }
}

impl fmt::Display for ClusterAlarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { member, kind } = self;
        write!(
            f,
            "the alarm {} of member {member} blocks writes: remove its cause, then run `etcdctl alarm disarm`",
            kind.name()
        )
    }
}

/// Returns the text of the alarm of a node that cannot reach `peer`.
#[must_use]
pub fn connection_alarm(peer: impl fmt::Display, reason: &str) -> String {
    format!("no connection to node {peer}: {reason}")
}

/// Returns whether `text` is a [`connection_alarm`] about `peer`. A status carries its alarms only as text.
#[must_use]
pub fn is_connection_alarm(text: &str, peer: u64) -> bool {
    text.starts_with(&connection_alarm(peer, ""))
}
