//! The arguments of `limit`, `clients` and `events`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use kv_types::{Limit, Resource};

use super::{Prefix, duration};

#[derive(Subcommand, Debug)]
pub(crate) enum Limits {
    /// Set limits on a prefix, on a user, or for every user. Other limits stay as they are.
    ///
    /// A write that would exceed --size or --keys has no effect; deletes and shrinking writes always work. A request that is
    /// ahead of a rate is delayed, and refused only if it would miss its timeout. Lease renewals, health checks and users with
    /// the role root are never delayed.
    ///
    /// Size, keys and leases are counted for the whole cluster. Each node enforces the others by itself, so a user of three
    /// nodes can get three times as much. The value `unlimited` exempts a user from a default, or only measures a prefix.
    ///
    /// Here, --user names the user to limit. To log in as someone, put --user before `limit`.
    Set(SetLimits),
    /// Remove some or all limits of a prefix, of a user, or of every user.
    #[command(visible_alias = "rm")]
    Remove {
        #[command(flatten)]
        subject: LimitSubject,
        /// Limits to remove, such as size or writes [default: all].
        #[arg(value_name = "LIMIT", value_parser = resource)]
        resources: Vec<Resource>,
    },
    /// List the limits with their usage. For a limit per node, that is the usage at the busiest node.
    #[command(visible_alias = "ls")]
    List,
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("subject").required(true)))]
pub(crate) struct LimitSubject {
    /// The keys that start with P. Prefixes may nest.
    #[arg(long, value_name = "P", group = "subject", value_parser = Prefix::narrow_parser("pass --all instead"))]
    pub(crate) prefix: Option<Prefix>,
    /// All keys in the store together.
    #[arg(long, group = "subject")]
    pub(crate) all: bool,
    /// One user.
    #[arg(long = "user", value_name = "NAME", group = "subject")]
    pub(crate) limited_user: Option<String>,
    /// Each user without their own limit of the same kind, including anonymous clients.
    #[arg(long, group = "subject")]
    every_user: bool,
    /// Has the id of the global `--user`, which keeps that flag out of this command.
    #[arg(id = "user", long = "log-in-as", hide = true)]
    _login: Option<String>,
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("limits").required(true).multiple(true)))]
pub(crate) struct SetLimits {
    #[command(flatten)]
    pub(crate) subject: LimitSubject,
    /// Size of the live keys and values under the prefix, before compression, such as 500MiB.
    #[arg(long, group = "limits", value_parser = size)]
    size: Option<u64>,
    /// Number of keys under the prefix.
    #[arg(long, value_name = "N", group = "limits", value_parser = count)]
    keys: Option<u64>,
    /// Writes per second. A transaction is one write.
    #[arg(long, value_name = "N", group = "limits", value_parser = count)]
    writes: Option<u64>,
    /// Reads per second.
    #[arg(long, value_name = "N", group = "limits", value_parser = count)]
    reads: Option<u64>,
    /// Size of the keys and values written per second, which bounds the user's history.
    #[arg(long, value_name = "SIZE", group = "limits", value_parser = size)]
    write_bytes: Option<u64>,
    /// Open watches.
    #[arg(long, value_name = "N", group = "limits", value_parser = count)]
    watches: Option<u64>,
    /// Leases.
    #[arg(long, value_name = "N", group = "limits", value_parser = count)]
    leases: Option<u64>,
    /// Open connections.
    #[arg(long, value_name = "N", group = "limits", value_parser = count)]
    connections: Option<u64>,
}

impl SetLimits {
    /// Returns the limits that were given.
    pub(crate) fn given(&self) -> impl Iterator<Item = (Resource, u64)> {
        let value = |resource| match resource {
            Resource::Size => self.size,
            Resource::Keys => self.keys,
            Resource::Writes => self.writes,
            Resource::Reads => self.reads,
            Resource::WriteBytes => self.write_bytes,
            Resource::Watches => self.watches,
            Resource::Leases => self.leases,
            Resource::Connections => self.connections,
        };
        Resource::ALL.into_iter().filter_map(move |resource| Some((resource, value(resource)?)))
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum Clients {
    /// Close a connection; exit code 1 if it is not open.
    ///
    /// The client will probably reconnect. To keep it out, change its user's secret or roles.
    Disconnect {
        /// Connection, as listed: NODE-NUMBER.
        #[arg(value_parser = connection)]
        connection: (u64, u64),
    },
}

#[derive(Args, Debug)]
pub(crate) struct Events {
    /// Show only this much of the past, such as 12h.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) since: Option<Duration>,
}

const UNLIMITED: &str = "unlimited";

fn size(text: &str) -> Result<u64, String> {
    if text == UNLIMITED { Ok(Limit::UNLIMITED) } else { kv_types::units::size(text) }
}

fn count(text: &str) -> Result<u64, String> {
    match text {
        UNLIMITED => Ok(Limit::UNLIMITED),
        _ => text.parse().map_err(|_invalid| format!("expected a whole number, or `{UNLIMITED}`")),
    }
}

fn resource(text: &str) -> Result<Resource, String> {
    Resource::named(text)
        .ok_or_else(|| format!("expected one of {}", Resource::ALL.map(Resource::name).join(", ")))
}

fn connection(text: &str) -> Result<(u64, u64), String> {
    let parsed = text.split_once('-').and_then(|(node, id)| node.parse().ok().zip(id.parse().ok()));
    parsed.ok_or_else(|| {
        "expected a connection that `kvctl clients` lists, such as 2-481516".to_owned()
    })
}
