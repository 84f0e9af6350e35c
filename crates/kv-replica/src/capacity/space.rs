//! Free disk space: new entries are accepted only while a reserve is free.
//!
//! The reserve is for operations that must not fail: writing accepted entries, ballots, flushes, and freeing space.
//!
//! | free | a leader accepts | a follower accepts |
//! |---|---|---|
//! | less than the reserve | commands that add no data | everything, and sends a [`DiskReport`] |
//! | less than half of it | the same | entries that add no data, and small ones |
//! | less than a quarter | the same | entries that add no data |
//! | less than a 64th | nothing | nothing |

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kv_state::command::KIND_DISK_REPORT;
use lsm_store::vfs::Vfs;
use raft_core::NodeId;

/// Writes resume once the reserve plus the reserve divided by this number is free. Without this hysteresis, every
/// deleted file would admit a few writes.
const HYSTERESIS_DIVISOR: u64 = 8;

/// Space is low below this multiple of the reserve, which leaves enough headroom to free more.
const LOW_SPACE_FACTOR: u64 = 4;

/// Free disk space, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// The space available to this node.
    pub free: u64,
    /// The free space required to accept new entries.
    pub needed: u64,
    /// Whether new entries are refused.
    pub is_full: bool,
    /// Whether space is low.
    pub is_short: bool,
}

impl Space {
    /// Returns whether there is enough for entries that the leader has accepted.
    pub(crate) const fn has_half(&self) -> bool {
        self.free >= self.needed / 2
    }

    /// Returns whether there is enough for small entries.
    pub(crate) const fn has_quarter(&self) -> bool {
        self.free >= self.needed / 4
    }

    /// Returns whether there is enough for entries that add no data.
    pub(crate) const fn has_minimum(&self) -> bool {
        self.free >= self.needed / 64
    }

    const fn thresholds(&self) -> [bool; 5] {
        [self.is_short, self.is_full, self.has_half(), self.has_quarter(), self.has_minimum()]
    }
}

/// A follower's notice to the leader that its disk is full, or no longer is.
///
/// A leader that kept accepting data for a quorum without space would append entries that cannot be committed, and no
/// delete could get past them. The report is forwarded like a command, and the leader consumes it instead of logging
/// it. Releases before 0.4.0 reject it as an unknown command, so it is safe at every feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskReport {
    pub(crate) node: NodeId,
    pub(crate) free: u64,
    pub(crate) needed: u64,
}

/// The time after which the leader ignores a [`DiskReport`].
pub const DISK_REPORT_LIFETIME: Duration = Duration::from_secs(5);

impl DiskReport {
    /// The time between reports while the disk is full.
    pub const INTERVAL: Duration = Duration::from_millis(500);
    /// The command version that introduced reports, and their kind.
    const HEADER: [u8; 2] = [6, KIND_DISK_REPORT];

    /// Describes the disk of `node`.
    #[must_use]
    pub const fn new(node: NodeId, space: Space) -> Self {
        Self { node, free: space.free, needed: space.needed }
    }

    /// Encodes the report as the command of a [`Proposal`](crate::Proposal). The response has no meaning.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let mut out = BytesMut::from(&Self::HEADER[..]);
        for number in [self.node.get(), self.free, self.needed] {
            out.put_u64_le(number);
        }
        out.freeze()
    }

    pub(crate) fn decode(command: &[u8]) -> Option<Self> {
        let mut fields = command.strip_prefix(&Self::HEADER)?;
        let mut next = || fields.try_get_u64_le().ok();
        Some(Self { node: NodeId::new(next()?)?, free: next()?, needed: next()? })
    }
}

/// A monitor of free disk space. Owned by the thread that writes the log.
#[derive(Debug)]
pub struct SpaceWatch {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    reserve: u64,
    /// The last measurement.
    last: Space,
}

impl SpaceWatch {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, dir: &Path, reserve: u64) -> Self {
        let last = Space { free: reserve, needed: reserve, is_full: false, is_short: false };
        Self { vfs, dir: dir.to_owned(), reserve, last }
    }

    /// Returns whether the disk was full at the last measurement. If so, keep measuring even while nothing is written.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.last.is_full
    }

    /// Measures the free space, and returns it if it has crossed a threshold that matters to consensus. A failed
    /// measurement is ignored.
    pub fn measure(&mut self) -> Option<Space> {
        if self.reserve == 0 {
            return None;
        }
        let free = self.vfs.free_space(&self.dir).ok()?;
        let needed = if self.last.is_full {
            self.reserve.saturating_add(self.reserve / HYSTERESIS_DIVISOR)
        } else {
            self.reserve
        };
        let (is_full, is_short) =
            (free < needed, free < self.reserve.saturating_mul(LOW_SPACE_FACTOR));
        let space = Space { free, needed, is_full, is_short };
        let has_changed = space.thresholds() != self.last.thresholds();
        self.last = space;
        has_changed.then_some(space)
    }
}

#[cfg(test)]
mod tests {
    use lsm_store::vfs::MemVfs;

    use super::*;

    #[test]
    fn threshold_crossings_are_reported_with_hysteresis() {
        let vfs = MemVfs::new(1);
        let mut watch = SpaceWatch::new(Arc::new(vfs.clone()), Path::new("/"), 800);
        for (free, expected) in [
            (10_000, None),
            (3_199, Some(Space { free: 3_199, needed: 800, is_full: false, is_short: true })),
            (800, None),
            (799, Some(Space { free: 799, needed: 800, is_full: true, is_short: true })),
            (500, None),
            (449, Some(Space { free: 449, needed: 900, is_full: true, is_short: true })),
            (224, Some(Space { free: 224, needed: 900, is_full: true, is_short: true })),
            (14, None),
            (0, Some(Space { free: 0, needed: 900, is_full: true, is_short: true })),
            (899, Some(Space { free: 899, needed: 900, is_full: true, is_short: true })),
            (900, Some(Space { free: 900, needed: 900, is_full: false, is_short: true })),
            (800, None),
            (3_200, Some(Space { free: 3_200, needed: 800, is_full: false, is_short: false })),
        ] {
            vfs.set_capacity(Some(free));
            assert_eq!(watch.measure(), expected, "{free} bytes are free");
        }
    }
}
