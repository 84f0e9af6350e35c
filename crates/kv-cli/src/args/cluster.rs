//! The arguments of `status`, `members`, `upgrade` and `bench`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use kv_types::units::Address;

use super::duration;

#[derive(Args, Debug)]
pub(crate) struct Status {
    /// Wait up to this long until the cluster is healthy, or, with --restart, until it is safe to restart the node.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) wait: Option<Duration>,
    /// Only check whether node N, an id or a name, can be restarted without interrupting service: exit code 0 if so, 6 if not.
    #[arg(long, value_name = "N", value_parser = member)]
    pub(crate) restart: Option<Member>,
    /// In a table, also show releases, addresses, log positions and counters.
    #[arg(short, long)]
    pub(crate) verbose: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Members {
    /// List all members.
    List,
    /// Add a node, and print the command that starts it. It begins as a learner: it receives the log, but
    /// has no vote until it is promoted.
    Add {
        /// Peer address and client address of the node: HOST:PORT/HOST:PORT.
        #[arg(value_name = "PEER_ADDR/CLIENT_ADDR", value_parser = addresses)]
        addresses: Addresses,
    },
    /// Promote a learner to voter. Fails while it is down or lagging.
    Promote {
        /// Node id or name.
        #[arg(value_parser = member)]
        id: Member,
        /// Wait up to this long for it to catch up.
        #[arg(long, value_name = "TIME", value_parser = duration)]
        wait: Option<Duration>,
    },
    /// Demote a voter to learner: it still receives the log, but does not vote.
    Demote {
        /// Node id or name.
        #[arg(value_parser = member)]
        id: Member,
    },
    /// Make the standbys the voters, and the voters standbys, without interrupting service. Fails while a new voter is down or
    /// lagging.
    Switch {
        /// Ids or names of the new voters, which makes the command safe to repeat [default: all learners, after confirmation].
        #[arg(value_name = "NODE", value_parser = member, value_delimiter = ',')]
        voters: Vec<Member>,
        /// Wait up to this long for them to catch up.
        #[arg(long, value_name = "TIME", value_parser = duration)]
        wait: Option<Duration>,
    },
    /// Make the surviving nodes the voters after a majority is lost. Writes that reached none of them are lost. Shows the plan,
    /// and asks first.
    Takeover {
        /// Ids or names of the new voters [default: all survivors].
        #[arg(value_name = "NODE", value_delimiter = ',')]
        voters: Vec<String>,
        /// Let the existing leases be renewed. A client may then keep a lock that the cluster has granted to another.
        #[arg(long)]
        keep_leases: bool,
    },
    /// Print the writes that a takeover has lost, as JSON lines for `import`; exit code 6 if the list may be incomplete.
    ///
    /// They are read from the nodes that have returned since, or from a backup.
    LostWrites {
        #[command(flatten)]
        backup: super::FromBackup,
    },
    /// Make the nodes that have returned after a takeover discard their data, and rejoin as standbys, one at a time. Asks first.
    Rejoin {
        /// Ids or names [default: all superseded nodes].
        #[arg(value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
        /// Wait up to this long for each to catch up.
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
        wait: Duration,
    },
    /// Remove a node permanently: it stops, and its id is never reused. Fails if the remaining nodes would
    /// have no quorum.
    Remove {
        /// Node id or name.
        #[arg(value_parser = member)]
        id: Member,
    },
    /// Remove the named nodes that a smaller cluster no longer has; safe to repeat. Fails unless those that remain are healthy
    /// voters.
    Shrink {
        /// Names of the nodes so far. If all of them remain, the cluster is not contacted.
        #[arg(long, value_name = "A,B,…", value_delimiter = ',', required = true)]
        from: Vec<String>,
        /// Names of the nodes that remain. Members that are in neither list remain too.
        #[arg(long, value_name = "A,B,…", value_delimiter = ',', required = true)]
        to: Vec<String>,
    },
    /// Remove a node permanently and promote a learner, in one step.
    Replace {
        /// Node to remove.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// Learner that replaces it.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        by: u64,
        /// Wait up to this long for the learner to catch up.
        #[arg(long, value_name = "TIME", value_parser = duration)]
        wait: Option<Duration>,
    },
    /// Change a node's addresses.
    Move {
        /// Node id.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// Peer address and client address of the node: HOST:PORT/HOST:PORT.
        #[arg(value_name = "PEER_ADDR/CLIENT_ADDR", value_parser = addresses)]
        addresses: Addresses,
    },
}

#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum UpgradeStep {
    /// Raise the cluster to the highest level that all members support, and print it. Asks for confirmation, as older releases
    /// can no longer be used afterwards.
    Finish,
}

/// A member, as the user refers to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Member {
    Id(u64),
    Name(String),
}

fn member(text: &str) -> Result<Member, String> {
    match text.parse() {
        Ok(0) => Err(format!("0 is not in 1..{}", u64::MAX)),
        Ok(id) => Ok(Member::Id(id)),
        Err(_name) => Ok(Member::Name(text.to_owned())),
    }
}

/// The peer and client addresses of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Addresses {
    pub(crate) peer: String,
    pub(crate) client: String,
}

fn addresses(text: &str) -> Result<Addresses, String> {
    let is_address = |text| Address::to_dial(text).is_ok();
    match text.split_once('/') {
        Some((peer, client)) if is_address(peer) && is_address(client) => {
            Ok(Addresses { peer: peer.to_owned(), client: client.to_owned() })
        }
        Some(_) | None => {
            Err("expected HOST:PORT/HOST:PORT, for example 10.0.0.5:4331/10.0.0.5:3331".to_owned())
        }
    }
}

fn value_size(text: &str) -> Result<u32, String> {
    let bytes = u32::try_from(kv_types::units::size(text.trim_start_matches('+'))?).ok();
    let bytes = bytes.filter(|bytes| (16..=16 << 20).contains(bytes));
    bytes.ok_or_else(|| "must be between 16B and 16MiB".to_owned())
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Workload {
    /// Writes.
    Put,
    /// Linearizable reads of single keys.
    Get,
    /// Reads and writes of single keys.
    Mixed,
    /// Linearizable reads of 100 consecutive keys.
    Range,
    /// Transactions that update three keys if unchanged.
    Txn,
    /// Writes seen by --watchers; measures the events delivered, and their latency from the start of the write.
    Watch,
    /// Lease grants and revocations.
    Lease,
}

#[derive(Args, Debug)]
pub(crate) struct Bench {
    /// Workload to run.
    pub(crate) workload: Workload,
    /// Number of concurrent clients, each with one request in flight.
    #[arg(long, value_name = "C", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// Number of connections, spread over the available endpoints [default: 8, but no more than clients].
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) connections: Option<u32>,
    /// Duration in seconds.
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub(crate) seconds: u32,
    /// Size of values, such as 256 or 4KiB; at least 16 bytes.
    #[arg(long, value_name = "B", default_value_t = 256, value_parser = value_size)]
    pub(crate) value_bytes: u32,
    /// Percentage of reads in the mixed workload.
    #[arg(long, value_name = "P", default_value_t = 50, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub(crate) read_percent: u32,
    /// Number of watchers in the watch workload, each on all keys; those on the same connection share one stream.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) watchers: u32,
    /// Number of ten-second leases to keep alive during the benchmark.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    pub(crate) leases: u32,
    /// Do not delete the keys afterwards.
    #[arg(long)]
    pub(crate) keep: bool,
}
