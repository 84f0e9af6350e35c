//! The requests of operators: limits, connected clients, and the timeline of events.
//!
//! A variant can be added at the end of each enum, and a field at the end of each struct in a [`Growing`].

use serde::{Deserialize, Serialize};

use crate::{Growing, Limit, LimitChange, LimitUse, OLDEST_VERSION, Resource, Revision};

/// A request to any node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ManageRequest {
    /// Lists the limits.
    Limits,
    /// Lists the limits with their usage.
    LimitUsage,
    /// Changes the limits.
    ChangeLimits(LimitChange),
    /// Sends a query to every member over its peer port. Needs no leader.
    Survey(Survey),
    /// Closes a client's connection. Needs no leader.
    Disconnect {
        /// The node that the client is connected to.
        node: u64,
        /// The [id](ClientReport::id) of the connection.
        connection: u64,
    },
    /// Lists the leases that writes have created. Needs protocol version 12.
    CreatedLeases {
        /// The revision before the first.
        after: Revision,
        /// The last revision.
        upto: Revision,
    },
    /// A step of a takeover. Needs protocol version 12.
    Takeover(crate::takeover::TakeoverRequest),
    /// Asks whether the client may read and write these keys. Unlike an attempt, it counts as no denial. Needs protocol version 13.
    MayUse(crate::KeyRange),
    /// Asks for a number that changes with the users, passwords, roles and limits. Unlike their export, it is not audited. Needs
    /// protocol version 13.
    AccessDigest,
}

impl ManageRequest {
    /// Returns the oldest protocol version that has it.
    #[must_use]
    pub const fn first_version(&self) -> u16 {
        match self {
            Self::Limits
            | Self::LimitUsage
            | Self::ChangeLimits(_)
            | Self::Survey(_)
            | Self::Disconnect { .. }
            | Self::CreatedLeases { .. } => OLDEST_VERSION,
            Self::Takeover(request) => request.first_version(),
            Self::AccessDigest => crate::ACCESS_DIGEST_VERSION,
            Self::MayUse(_) => crate::MAY_USE_VERSION,
        }
    }
}

/// The response to a [`ManageRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ManageResponse {
    /// The limits, sorted by subject and resource.
    Limits(Vec<Limit>),
    /// The limits in the same order, as far as the client may see them.
    LimitUsage(Vec<LimitUse>),
    /// The limits were changed.
    Changed,
    /// The report of each member, or the reason why there is none.
    Survey(Vec<(u64, Result<NodeReply, String>)>),
    /// Whether the connection existed.
    Disconnected(bool),
    /// A first page of the leases.
    CreatedLeases(crate::ttl::CreatedLeases),
    /// The result of a step of a takeover.
    Takeover(crate::takeover::TakeoverResponse),
    /// Whether the client has the permissions.
    MayUse(bool),
    /// The digest.
    AccessDigest(u64),
}

/// What every member can be asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Survey {
    /// Its client connections.
    Clients,
    /// Its events.
    Events,
    /// The usage of the users who have limits.
    Users,
    /// Its part of a support bundle.
    Diagnostics,
}

/// A request of one node to another, which has been authorized.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeQuery {
    /// Returns a report.
    Report(Survey),
    /// Closes the client connection with this id.
    Disconnect(u64),
}

/// The response to a [`NodeQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeReply {
    /// The connections, the busiest first.
    Clients {
        /// As many as fit in a response.
        listed: Vec<Growing<ClientReport>>,
        /// The number of all.
        total: u64,
    },
    /// The events, oldest first.
    Events(Vec<Growing<Event>>),
    /// The name of a user, a resource, and its usage.
    Users(Vec<(String, Resource, u64)>),
    /// A JSON object, whose fields differ between releases.
    Diagnostics(String),
    /// Whether the connection existed.
    Disconnected(bool),
}

/// A client's connection.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClientReport {
    /// Identifies it within its node.
    pub id: u64,
    /// The user of its latest request.
    pub user: String,
    /// The client's address.
    pub address: String,
    /// `native`, `grpc`, `json` or `http`; empty before the first request.
    pub protocol: String,
    /// The time since it was opened, in seconds.
    pub age_s: u64,
    /// Its requests in the last second.
    pub requests: u64,
    /// The bytes of commands and responses in the last second.
    pub bytes: u64,
    /// Its open watches.
    pub watches: u64,
    /// The leases that it has granted or renewed within their TTL.
    pub leases: u64,
    /// The bytes of responses that its socket has yet to take.
    pub unsent_bytes: u64,
}

/// Something that a node has observed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Event {
    /// The time on that node's clock, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// One word, such as `election`.
    pub kind: String,
    /// A description for people. Keys and prefixes in it are in double quotes.
    pub text: String,
    /// Whether it was not planned.
    pub is_incident: bool,
}

/// Removes the keys from a message, which has them in double quotes. A key may contain quotes itself, and a message may have
/// been cut off, so this keeps only the text before the first quote.
#[must_use]
pub fn hide_quoted(text: &str) -> String {
    text.split_once('"').map_or_else(|| text.to_owned(), |(before, _)| format!("{before}(hidden)"))
}

/// Merges the events of all members in the order of time. One that several have observed at about the same time is listed
/// once, with their ids.
#[must_use]
pub fn merge_events(reports: impl IntoIterator<Item = (u64, NodeReply)>) -> Vec<(Event, Vec<u64>)> {
    /// Nodes notice a change within a second of each other, and their clocks differ a little.
    const SAME_MS: u64 = 3_000;
    let mut all = Vec::new();
    for (node, reply) in reports {
        if let NodeReply::Events(events) = reply {
            all.extend(events.into_iter().map(|it| (it.into_inner(), node)));
        }
    }
    all.sort_by_key(|(event, node)| (event.unix_ms, *node));
    let mut merged: Vec<(Event, Vec<u64>)> = Vec::new();
    for (event, node) in all {
        let is_recent = |it: &&mut (Event, Vec<u64>)| event.unix_ms - it.0.unix_ms <= SAME_MS;
        let mut recent = merged.iter_mut().rev().take_while(is_recent);
        match recent.find(|(it, nodes)| it.text == event.text && !nodes.contains(&node)) {
            Some((_, nodes)) => nodes.insert(nodes.partition_point(|it| *it < node), node),
            None => merged.push((event, vec![node])),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_observation_of_different_nodes_is_merged() {
        let events = |events: &[(u64, &str)]| {
            let event = |&(unix_ms, text): &(u64, &str)| {
                Growing(Event { unix_ms, text: text.to_owned(), ..Event::default() })
            };
            NodeReply::Events(events.iter().map(event).collect())
        };
        let first = events(&[(1_100, "a"), (1_200, "a"), (60_000, "b")]);
        let merged = merge_events([(1, first), (2, events(&[(1_000, "a"), (2_000, "b")]))]);
        let merged = Vec::from_iter(merged.iter().map(|(it, nodes)| (&*it.text, &nodes[..])));
        assert_eq!(merged, [("a", &[1, 2][..]), ("a", &[1]), ("b", &[2]), ("b", &[1])]);
    }
}
