//! [`Uncommitted`]: the age and size of a leader's uncommitted entries, and the limit on them while its links are slow.
//!
//! On a saturated link, every admitted write delays all later ones, until none completes before its deadline. The leader
//! therefore measures how fast its entries commit, and admits only as many bytes as commit within
//! [`persist_stall`](crate::Config::persist_stall). Slow disks impose no limit, since one sync covers any backlog.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::{Leader, Role};
use crate::{Config, LogIndex, Micros, common::Common, raft::Raft};

/// The limit is lifted after this many stall thresholds without a late entry.
const CALM_STALLS: u32 = 10;

/// The entries of one flush.
#[derive(Clone, Copy, Debug)]
struct Batch {
    last: LogIndex,
    appended_at: Micros,
    bytes: usize,
    /// The uncommitted bytes after it was appended.
    queued: usize,
}

impl Batch {
    /// Returns how many bytes commit within `period`, if this batch and those ahead of it took until `now`.
    fn throughput(&self, now: Micros, period: Duration) -> usize {
        let took = now.since(self.appended_at).as_micros().max(1);
        usize::try_from(self.queued as u128 * period.as_micros() / took).unwrap_or(usize::MAX)
    }
}

/// A limit on uncommitted bytes.
#[derive(Clone, Copy, Debug)]
struct Limit {
    bytes: usize,
    until: Micros,
}

/// The entries that a leader has appended, but not committed.
#[derive(Debug, Default)]
pub(super) struct Uncommitted {
    batches: VecDeque<Batch>,
    /// The size of the commands in `batches`, and of those since the last flush.
    bytes: usize,
    unflushed_bytes: usize,
    limit: Option<Limit>,
    /// The time that the last committed batch has taken.
    latency: Duration,
}

impl Uncommitted {
    pub(super) const fn on_propose(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.unflushed_bytes += bytes;
    }

    /// Records the entries that have been appended and committed since the last flush.
    pub(super) fn update(&mut self, common: &Common) {
        let (now, last) = (common.now, common.log.last().index);
        if last > self.batches.back().map_or(common.commit, |batch| batch.last) {
            let bytes = core::mem::take(&mut self.unflushed_bytes);
            self.batches.push_back(Batch { last, appended_at: now, bytes, queued: self.bytes });
        }
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.last <= common.commit) {
            self.bytes -= batch.bytes;
            self.latency = now.since(batch.appended_at);
            if let Some(limit) = self.limit.as_mut().filter(|_| batch.bytes > 0) {
                // A short burst can pass at a rate that the link does not sustain, so the limit rises gradually.
                let highest = limit.bytes.saturating_add(2 * batch.bytes);
                limit.bytes = batch.throughput(now, common.config.persist_stall).min(highest);
            }
        }
    }

    /// Sets, lowers or lifts the limit, given that a quorum has received what was sent before `delivered`. Returns whether
    /// the oldest entry is late.
    fn check(&mut self, now: Micros, config: &Config, delivered: Option<Micros>) -> bool {
        self.limit.take_if(|limit| limit.until <= now);
        let Some((oldest, delivered)) = self.batches.front().zip(delivered) else { return false };
        if now.since(delivered.max(oldest.appended_at)) < late_after(config) {
            return false;
        }
        let bytes = oldest.throughput(now, config.persist_stall);
        self.limit = Some(Limit {
            bytes: self.limit.map_or(bytes, |limit| limit.bytes.min(bytes)),
            until: now.after(config.persist_stall * CALM_STALLS),
        });
        true
    }
}

/// Returns the time after which an entry should have reached a quorum. The election timeout exceeds any round trip.
pub(super) fn late_after(config: &Config) -> Duration {
    (config.persist_stall / 2).max(config.election_min)
}

impl Leader {
    /// Updates the limit on uncommitted bytes. Returns whether an entry is late in reaching a quorum.
    pub(super) fn check_delivery(&mut self, common: &Common) -> bool {
        let (now, config) = (common.now, &common.config);
        let delivered = common.membership().quorum_value(|voter| match self.peer(voter) {
            Some(peer) => Some(peer.delivered_before(now, config)),
            None => Some(Some(now)),
        });
        self.uncommitted.check(now, config, delivered)
    }
}

impl Raft {
    /// Returns when this leader appended its oldest uncommitted entry.
    #[must_use]
    pub fn uncommitted_since(&self) -> Option<Micros> {
        self.uncommitted()?.batches.front().map(|batch| batch.appended_at)
    }

    /// Returns how many more bytes this leader can commit promptly, or `None` unless its links have recently been too slow.
    /// While it is 0, the driver should hold back or reject the writes of clients. The core itself enforces no such limit.
    #[must_use]
    pub fn proposal_capacity(&self) -> Option<usize> {
        let uncommitted = self.uncommitted()?;
        // A write of any size is admitted if nothing is ahead of it.
        Some(uncommitted.limit?.bytes.max(1).saturating_sub(uncommitted.bytes))
    }

    /// Returns how long a write of `bytes` takes to commit if it is admitted at the limit of
    /// [`proposal_capacity`](Self::proposal_capacity).
    #[must_use]
    pub fn congested_commit_time(&self, bytes: usize) -> Option<Duration> {
        let uncommitted = self.uncommitted()?;
        let limit = uncommitted.limit?.bytes.max(1) as u128;
        let micros = self.common.config.persist_stall.as_micros() * (limit + bytes as u128) / limit;
        // Small writes understate the rate, and a burst overstates the latency, so both estimates are upper bounds.
        Some(Duration::from_micros(micros.try_into().unwrap_or(u64::MAX)).min(uncommitted.latency))
    }

    fn uncommitted(&self) -> Option<&Uncommitted> {
        match &self.role {
            Role::Leader(leader) => Some(&leader.uncommitted),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => None,
        }
    }
}
