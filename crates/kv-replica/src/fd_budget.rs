//! Divides the process's file descriptor limit among its uses.
//!
//! A node that runs out of descriptors cannot write a table or a log segment. Each use therefore has a fixed share,
//! and clients get the remainder.

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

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
/// The highest soft limit that every release of macOS accepts, according to its `setrlimit(2)`.
const OPEN_MAX: u64 = 10_240;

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
/// On macOS, the hard limit is usually unlimited, or higher than the kernel allows. The soft limit is then raised to 10,240.
///
/// # Errors
/// Returns the error from `setrlimit`.
pub fn raise_limit() -> Result<(), Errno> {
    raise(getrlimit(Resource::Nofile), |limit| setrlimit(Resource::Nofile, limit))
}

fn raise(limit: Rlimit, set: impl Fn(Rlimit) -> Result<(), Errno>) -> Result<(), Errno> {
    let raise_to = |wanted| match limit.current {
        Some(current) if current < wanted => set(Rlimit { current: Some(wanted), ..limit }),
        Some(_) | None => Ok(()),
    };
    match raise_to(limit.maximum.unwrap_or(OPEN_MAX)) {
        Err(Errno::INVAL) if limit.maximum > Some(OPEN_MAX) => raise_to(OPEN_MAX),
        raised => raised,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns the soft limit after raising it on a kernel that rejects anything above `kernel_max`.
    fn raised(current: u64, maximum: Option<u64>, kernel_max: u64) -> Result<u64, Errno> {
        let soft = Cell::new(current);
        raise(Rlimit { current: Some(current), maximum }, |limit| {
            assert_eq!(limit.maximum, maximum, "the hard limit is kept");
            soft.set(limit.current.filter(|it| *it <= kernel_max).ok_or(Errno::INVAL)?);
            Ok(())
        })?;
        Ok(soft.get())
    }

    #[test]
    fn soft_limit_rises_as_far_as_the_kernel_allows() {
        assert_eq!(raised(1_024, Some(524_288), 1 << 20), Ok(524_288), "Linux");
        assert_eq!(raised(256, None, 24_576), Ok(10_240), "the defaults of macOS");
        assert_eq!(raised(256, Some(200_000), 24_576), Ok(10_240));
        assert_eq!(raised(20_000, None, 24_576), Ok(20_000), "it is never lowered");
        assert_eq!(raised(256, Some(4_096), 1_024), Err(Errno::INVAL));
    }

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
