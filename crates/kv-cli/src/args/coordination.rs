//! The arguments of `watch`, `lease`, `lock` and `locks`.

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::TypedValueParser as _;
use clap::{Args, Subcommand};
use kv_types::LeaseId;

use super::duration;
use super::prefix::{Prefix, not_empty};
use crate::time::{When, nonzero_point};

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("keys").required(true).args(["key", "prefix"]))]
pub(crate) struct Watch {
    /// Key.
    pub(crate) key: Option<OsString>,
    /// Watch all keys that start with P; '' for every key.
    #[arg(long, value_name = "P")]
    pub(crate) prefix: Option<Prefix>,
    /// Start with the changes of a revision, or at a time such as 09:10 or 2h (ago).
    #[arg(long, visible_alias = "from-revision", value_name = "WHEN", conflicts_with = "initial", value_parser = nonzero_point)]
    pub(crate) since: Option<When>,
    /// Print the current keys first.
    #[arg(long)]
    pub(crate) initial: bool,
    /// Also print the previous value.
    #[arg(long)]
    pub(crate) prev: bool,
    /// Run CMD with `sh -c` for each change instead of printing it. It gets `KV_EVENT` (put or delete), `KV_KEY` and
    /// `KV_REVISION` in its environment, and the value on standard input.
    #[arg(long, value_name = "CMD", value_parser = not_empty())]
    pub(crate) exec: Option<OsString>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Lease {
    /// Create a lease and print its id.
    Grant {
        /// Time after which it expires unless renewed, such as 10s; at least 500ms.
        #[arg(value_parser = duration)]
        ttl: Duration,
        /// Id of the lease, instead of one that the store chooses.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..).map(LeaseId))]
        id: Option<LeaseId>,
    },
    /// Renew leases; exit code 1 if one has expired.
    Keepalive {
        /// Lease ids.
        #[arg(required = true)]
        ids: Vec<LeaseId>,
    },
    /// Attach an existing key to a lease, without changing its value; exit code 1 if there is no such key.
    Attach {
        /// Lease id; 0 detaches the key, so that it never expires.
        id: LeaseId,
        /// Key.
        key: OsString,
    },
    /// Revoke a lease, delete its keys, and print how many there were.
    Revoke {
        /// Lease id.
        id: LeaseId,
    },
    /// List all leases.
    List,
}

#[derive(Args, Debug)]
pub(crate) struct Lock {
    /// Name of the lock.
    #[arg(required_unless_present_any = ["list", "broken"], value_parser = not_empty())]
    pub(crate) name: Option<OsString>,
    /// List locks with their holders and waiters, as `kvctl locks` does.
    #[arg(long, conflicts_with_all = ["name", "broken"])]
    pub(crate) list: bool,
    /// Break a lock, as `kvctl locks break` does.
    #[arg(long = "break", value_name = "NAME", conflicts_with = "name", value_parser = not_empty())]
    pub(crate) broken: Option<OsString>,
    /// Write only the key under NAME/, as `etcdctl lock` and etcd's libraries do, and none under __lock/.
    #[arg(long, conflicts_with = "list")]
    pub(crate) etcd: bool,
    /// Write only the key under __lock/, so that etcd's clients do not wait for this lock.
    #[arg(long, conflicts_with_all = ["list", "etcd"])]
    pub(crate) native: bool,
    /// How long the lock stays held after its holder disappears.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(crate) ttl: Duration,
    /// Maximum time to wait for the lock; exit code 1 if it is still held then.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) wait: Option<Duration>,
    /// Command to run, with its arguments.
    #[arg(last = true, conflicts_with_all = ["list", "broken"])]
    pub(crate) command: Vec<OsString>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Locks {
    /// Break a lock: its holder's command is stopped, and the next waiter acquires the lock. Asks for confirmation.
    Break {
        /// Name of the lock.
        #[arg(value_parser = not_empty())]
        name: OsString,
        /// Break the etcd lock of this name, instead of the native one.
        #[arg(long)]
        etcd: bool,
    },
}
