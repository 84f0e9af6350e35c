//! Divides the process's file descriptor limit among its uses.
//!
//! A node that runs out of descriptors cannot write a table or a log segment. Each use therefore has a fixed share,
//! and clients get the remainder.

use rustix::process::Rlimit;
use rustix::process::{Resource, getrlimit};

/// More open tables would not make reads faster.
const TABLES_MAX: u64 = 512;
/// The limit on peer connections: a few per peer, plus headroom for non-members that are being rejected.
const PEERS_MAX: u64 = 1_024;
/// The limit on connections in handshake.
const HANDSHAKES_MAX: u64 = 256;
/// The limit on HTTP connections.
pub const HTTP_MAX: usize = 64;
/// Descriptors for HTTP connections, the log, tables being written, and snapshots.
const RESERVED: u64 = 64 + HTTP_MAX as u64;
/// Under a low limit, tables, peers and handshakes each get the limit divided by these numbers.
const DIVISORS: [u64; 3] = [8, 16, 16];
/// The smallest share.
const SHARE_MIN: u64 = 16;

/// The number of file descriptors allotted to each use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shares {
    /// Open table files.
    pub tables: usize,
    /// Peer connections.
    pub peers: usize,
    /// Connections in handshake.
    pub strangers: usize,
    /// Client connections.
    pub clients: usize,
}

impl Shares {
    /// Computes the shares from the current limit of the process.
    pub fn now() -> Self {
        // `None` means unlimited.
        Self::of(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    fn of(limit: u64) -> Self {
        let [tables, peers, strangers] = DIVISORS.map(|divisor| (limit / divisor).max(SHARE_MIN));
        let (tables, peers) = (tables.min(TABLES_MAX), peers.min(PEERS_MAX));
        let strangers = strangers.min(HANDSHAKES_MAX);
        let clients = limit.saturating_sub(tables + peers + strangers + RESERVED).max(SHARE_MIN);
        let [tables, peers, strangers, clients] = [tables, peers, strangers, clients]
            .map(|share| usize::try_from(share).unwrap_or(usize::MAX));
        Self { tables, peers, strangers, clients }
    }
}

/// Raises the soft limit on open files to the hard limit.
///
/// # Errors
/// Returns the error from `setrlimit`.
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
    fn clients_get_the_remaining_descriptors() {
        let shares =
            |tables, peers, strangers, clients| Shares { tables, peers, strangers, clients };
        assert_eq!(Shares::of(1_024), shares(128, 64, 64, 640));
        assert_eq!(Shares::of(65_536), shares(512, 1_024, 256, 63_616));
        assert_eq!(Shares::of(20), shares(16, 16, 16, 16));
        assert!(Shares::of(u64::MAX).clients > 1 << 31, "no limit");
    }
}
