//! Limits on what a prefix may hold, and on what a user may do.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::show_name;

/// The most prefixes, and the most users, that can have limits.
pub const LIMIT_SUBJECTS_MAX: usize = 10_000;

/// What a limit applies to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Subject {
    /// The keys that start with these bytes.
    Prefix(Bytes),
    /// Each user who has no limit of their own on the resource.
    EveryUser,
    /// The user with this name.
    User(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prefix(prefix) => write!(f, "prefix \"{}\"", prefix.escape_ascii()),
            Self::EveryUser => f.write_str("every user"),
            Self::User(name) => write!(f, "user {}", show_name(name)),
        }
    }
}

/// What a limit measures. The order of the variants is the format on the wire and on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Resource {
    /// The bytes of the live keys and values under a prefix, before compression.
    Size,
    /// The live keys under a prefix.
    Keys,
    /// A user's writes per second, at each node.
    Writes,
    /// A user's reads per second, at each node.
    Reads,
    /// The bytes of keys and values that a user writes per second, at each node.
    WriteBytes,
    /// A user's watches, at each node.
    Watches,
    /// A user's leases, in the whole cluster.
    Leases,
    /// A user's connections, at each node.
    Connections,
}

impl Resource {
    /// All resources, in order.
    pub const ALL: [Self; 8] = [
        Self::Size,
        Self::Keys,
        Self::Writes,
        Self::Reads,
        Self::WriteBytes,
        Self::Watches,
        Self::Leases,
        Self::Connections,
    ];

    /// Returns the name of its flag, which is also that in files and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Size => "size",
            Self::Keys => "keys",
            Self::Writes => "writes",
            Self::Reads => "reads",
            Self::WriteBytes => "write-bytes",
            Self::Watches => "watches",
            Self::Leases => "leases",
            Self::Connections => "connections",
        }
    }

    /// Returns the resource with this [name](Self::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// Returns whether a limit on it can have this subject.
    #[must_use]
    pub const fn suits(self, subject: &Subject) -> bool {
        matches!(self, Self::Size | Self::Keys) == matches!(subject, Subject::Prefix(_))
    }

    /// Returns whether it is measured per second.
    #[must_use]
    pub const fn is_rate(self) -> bool {
        matches!(self, Self::Writes | Self::Reads | Self::WriteBytes)
    }

    /// Returns whether each node enforces the limit by itself.
    #[must_use]
    pub const fn is_per_node(self) -> bool {
        !matches!(self, Self::Size | Self::Keys | Self::Leases)
    }

    /// Formats an amount of it.
    #[must_use]
    pub fn show(self, amount: u64) -> String {
        let text = match self {
            _ if amount == Limit::UNLIMITED => return "unlimited".to_owned(),
            Self::Size | Self::WriteBytes => show_bytes(amount),
            Self::Keys
            | Self::Writes
            | Self::Reads
            | Self::Watches
            | Self::Leases
            | Self::Connections => amount.to_string(),
        };
        if self.is_rate() { text + "/s" } else { text }
    }
}

/// Rounds down, so that a usage below its limit never looks like more.
fn show_bytes(bytes: u64) -> String {
    let units = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) if bytes.is_multiple_of(unit) => format!("{} {name}", bytes / unit),
        Some((name, unit)) => format!("{}.{} {name}", bytes / unit, bytes % unit * 10 / unit),
        None => format!("{bytes} B"),
    }
}

/// A limit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Limit {
    /// What it applies to.
    pub subject: Subject,
    /// What it measures.
    pub resource: Resource,
    /// The most that is permitted.
    pub max: u64,
}

impl Limit {
    /// The value of `max` that exempts a user from the default, or only measures a prefix.
    pub const UNLIMITED: u64 = u64::MAX;
}

/// A limit and its usage.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LimitUse {
    /// The limit.
    pub limit: Limit,
    /// The usage, at the node where it is highest. `None` while the keys of a prefix are being counted.
    pub used: Option<u64>,
    /// For [`Subject::EveryUser`], the user with that usage.
    pub user: Option<String>,
}

impl LimitUse {
    /// Returns the usage as a percentage of the limit, rounded down.
    #[must_use]
    pub fn percent(&self) -> Option<u64> {
        let (used, max) = (u128::from(self.used?), u128::from(self.limit.max));
        let percent = (used * 100).checked_div(max).unwrap_or(100);
        u64::try_from(percent).ok().filter(|_| self.limit.max != Limit::UNLIMITED)
    }
}

/// A limit that has refused a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Exceeded {
    /// The limit. For a default, its subject is the user who has reached it.
    pub limit: Limit,
    /// The usage without the request.
    pub used: u64,
}

impl fmt::Display for Exceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Limit { subject, resource, max } = &self.limit;
        let (name, used, max) = (resource.name(), resource.show(self.used), resource.show(*max));
        let scope = if resource.is_per_node() { " per node" } else { "" };
        write!(
            f,
            "the limit `{name}` of {subject} would be exceeded: {used} in use, of {max}{scope}"
        )
    }
}

/// A change to the limits. Repeating one has no further effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LimitChange {
    /// Adds or replaces limits.
    Set(#[serde(deserialize_with = "crate::decode_budget::counted")] Vec<Limit>),
    /// Adds the limits that do not exist, as a restore does.
    AddMissing(#[serde(deserialize_with = "crate::decode_budget::counted")] Vec<Limit>),
    /// Removes limits, whatever their values.
    Remove(#[serde(deserialize_with = "crate::decode_budget::counted")] Vec<Limit>),
    /// Completes the usage of prefixes. Only the leader issues it.
    Counted(#[serde(deserialize_with = "crate::decode_budget::counted")] Vec<Baseline>),
}

/// What a prefix held when it got its limits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Baseline {
    /// The prefix.
    pub prefix: Bytes,
    /// The log index of the entry that started the count.
    pub since: u64,
    /// The bytes of keys and values at that index.
    pub bytes: i64,
    /// The keys at that index.
    pub keys: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_the_limit_and_its_usage() {
        let text = |subject, resource, used, max| {
            Exceeded { limit: Limit { subject, resource, max }, used }.to_string()
        };
        assert_eq!(
            text(Subject::Prefix("a\"\n/".into()), Resource::Size, (500 << 20) - 1, 500 << 20),
            r#"the limit `size` of prefix "a\"\n/" would be exceeded: 499.9 MiB in use, of 500 MiB"#
        );
        assert_eq!(
            text(Subject::User("ci".to_owned()), Resource::Writes, 101, 100),
            "the limit `writes` of user ci would be exceeded: 101/s in use, of 100/s per node"
        );
    }
}
