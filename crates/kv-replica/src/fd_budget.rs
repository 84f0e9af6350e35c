//! How the files and sockets that the process may open are shared out.
//!
//! A node that runs out of them cannot write a table or a log segment. So each use has a share of its own, and clients get
//! what is left.

use rustix::process::Rlimit;
use rustix::process::{Resource, getrlimit};

/// More open tables would not make reads faster.
const TABLES_MAX: u64 = 512;
/// Connections of peers: a few for each, and a reserve for strangers that are being refused.
const PEERS_MAX: u64 = 1_024;
/// Connections that have not said yet who they are.
const STRANGERS_MAX: u64 = 256;
/// Connections that speak HTTP.
pub const HTTP_MAX: usize = 64;
/// These, the log, tables being written, and snapshots.
const OTHERS: u64 = 64 + HTTP_MAX as u64;
/// Under a low limit, tables, peers and strangers get these parts of it.
const SMALL_PART: [u64; 3] = [8, 16, 16];
/// The smallest share.
const LEAST: u64 = 16;

/// How many each may open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shares {
    pub tables: usize,
    pub peers: usize,
    pub strangers: usize,
    pub clients: usize,
}

impl Shares {
    /// By the current limit of the process.
    pub fn now() -> Self {
        // None is no limit.
        Self::of(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    fn of(limit: u64) -> Self {
        let [tables, peers, strangers] = SMALL_PART.map(|part| (limit / part).max(LEAST));
        let (tables, peers) = (tables.min(TABLES_MAX), peers.min(PEERS_MAX));
        let strangers = strangers.min(STRANGERS_MAX);
        let clients = limit.saturating_sub(tables + peers + strangers + OTHERS).max(LEAST);
        let [tables, peers, strangers, clients] = [tables, peers, strangers, clients]
            .map(|share| usize::try_from(share).unwrap_or(usize::MAX));
        Self { tables, peers, strangers, clients }
    }
}

/// Raises the limit on open files from the shell's default to what the administrator allows.
pub fn raise_limit() -> Result<(), rustix::io::Errno> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return Ok(());
    }
    rustix::process::setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_what_the_others_leave() {
        let shares =
            |tables, peers, strangers, clients| Shares { tables, peers, strangers, clients };
        assert_eq!(Shares::of(1_024), shares(128, 64, 64, 640));
        assert_eq!(Shares::of(65_536), shares(512, 1_024, 256, 63_616));
        assert_eq!(Shares::of(20), shares(16, 16, 16, 16));
        assert!(Shares::of(u64::MAX).clients > 1 << 31, "no limit");
    }
}
