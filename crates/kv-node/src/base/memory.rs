//! [`MemoryBudget`]: the memory that clients can make a node hold, over all protocols.
//!
//! Each use has a share that is smaller than the whole, so that no single kind of load starves the others. Small requests and
//! responses keep flowing when the budget is exhausted: see [`Account`](super::account::Account).

use std::{
    ops::RangeInclusive,
    sync::atomic::{AtomicUsize, Ordering},
};

use kv_net::{RequestMemory, Reservation};
use kv_types::{Fault, Overload, Threshold};
use raft_core::NodeId;
use tokio::sync::{Mutex, MutexGuard};

/// The budget is at most this fraction of the memory that the process may use; the engine and the log need the rest.
const PROCESS_DIVISOR: u64 = 4;
/// Streams and watches may use this fraction of the budget.
const STREAMS_DIVISOR: usize = 2;
/// The same for uploads that wait for memory.
const WAITING_DIVISOR: usize = 2;
/// HTTP/2 lets a client send one stream window of each upload that waits. A larger window speeds up distant clients, and a smaller
/// one lets more uploads wait.
const STREAM_WINDOWS: RangeInclusive<usize> = 128 << 10..=256 << 10;
const WAITING_UPLOADS: usize = 256;

/// The budget `limits.client-memory`, and its shares.
#[derive(Debug)]
pub struct MemoryBudget {
    node: NodeId,
    total: RequestMemory,
    stream_window: usize,
    calls: RequestMemory,
    bodies: RequestMemory,
    uploads: RequestMemory,
    streams: RequestMemory,
    responses: RequestMemory,
    hashing: RequestMemory,
    large_response: Mutex<()>,
    /// The number of responses that wait for memory.
    waiting: AtomicUsize,
    /// The number of times that a response has found no memory.
    shortages: AtomicUsize,
}

/// Counts a waiting response until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A use of memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryUse {
    /// Open calls, and their small messages. They have their own share, so that they never queue behind large requests.
    Calls,
    /// Large requests that are arriving or in flight.
    Bodies,
    /// The received part of large requests that have no place in [`Bodies`](Self::Bodies).
    WaitingBodies,
    /// Open streams and watches.
    Streams,
    /// Responses that are being built or sent.
    Responses,
    /// Password hashing.
    Hashing,
}

impl MemoryBudget {
    /// The size up to which a request needs no reservation, and a response can use the allowance of its connection.
    pub const SMALL: usize = 64 << 10;

    /// The charge for an open gRPC stream, as measured and rounded up.
    pub const STREAM: usize = 12 << 10;
    /// The charge for a watch of an etcd client, with room for a key of ordinary length.
    pub const WATCH: usize = 512;

    /// Returns the smallest budget that admits so many streams and watches.
    #[must_use]
    pub const fn needed_for(streams: u64, watches: u64) -> u64 {
        let bytes = streams
            .saturating_mul(Self::STREAM as u64)
            .saturating_add(watches.saturating_mul(Self::WATCH as u64));
        bytes.saturating_mul(STREAMS_DIVISOR as u64)
    }

    /// Returns the window of an HTTP/2 stream under a budget of `bytes`, and the most that waiting uploads can leave unread.
    #[must_use]
    pub fn flow_control(bytes: usize) -> (usize, usize) {
        let waiting = bytes / WAITING_DIVISOR;
        ((waiting / WAITING_UPLOADS).clamp(*STREAM_WINDOWS.start(), *STREAM_WINDOWS.end()), waiting)
    }

    /// Creates a budget of `bytes`, or less if the process is limited to `process_limit`.
    pub fn new(node: NodeId, bytes: usize, process_limit: Option<u64>) -> Self {
        let (stream_window, _waiting) = Self::flow_control(bytes);
        let cap = process_limit.and_then(|limit| usize::try_from(limit / PROCESS_DIVISOR).ok());
        let bytes = bytes.min(cap.unwrap_or(usize::MAX));
        let total = RequestMemory::new(bytes);
        let responses = Threshold::new("response share", bytes - bytes / 8).at_least(1 << 10);
        Self {
            node,
            stream_window,
            calls: total.share(bytes / 2),
            bodies: total.share(bytes / 4),
            uploads: total.share(bytes / WAITING_DIVISOR),
            streams: total.share(bytes / STREAMS_DIVISOR),
            responses: total.share(responses.get()),
            hashing: total.share(bytes / 4),
            total,
            large_response: Mutex::new(()),
            waiting: AtomicUsize::new(0),
            shortages: AtomicUsize::new(0),
        }
    }

    pub(super) const fn node(&self) -> NodeId {
        self.node
    }

    pub(super) const fn stream_window(&self) -> usize {
        self.stream_window
    }

    /// Returns the whole budget.
    pub const fn total(&self) -> &RequestMemory {
        &self.total
    }

    /// Returns the share of one use.
    pub const fn share(&self, usage: MemoryUse) -> &RequestMemory {
        match usage {
            MemoryUse::Calls => &self.calls,
            MemoryUse::Bodies => &self.bodies,
            MemoryUse::WaitingBodies => &self.uploads,
            MemoryUse::Streams => &self.streams,
            MemoryUse::Responses => &self.responses,
            MemoryUse::Hashing => &self.hashing,
        }
    }

    /// Returns the limit on the memory of the events that one revision sends to one watch. It leaves room for their encoding.
    pub(crate) fn revision_bytes_max(&self) -> usize {
        self.total.capacity() / 8 * 5
    }

    /// Reserves `bytes` without waiting.
    ///
    /// # Errors
    /// `Saturated` if they are not free.
    pub fn try_reserve(&self, usage: MemoryUse, bytes: usize) -> Result<Reservation, Fault> {
        let cause = match usage {
            MemoryUse::Calls | MemoryUse::Bodies | MemoryUse::WaitingBodies => {
                Overload::RequestMemory
            }
            MemoryUse::Streams => Overload::StreamMemory,
            MemoryUse::Responses => Overload::ResponseMemory,
            MemoryUse::Hashing => Overload::Logins,
        };
        self.share(usage).try_reserve(bytes).ok_or(cause.at(self.node))
    }

    /// Reserves memory for a response, if it is free and no other response waits.
    pub fn try_reserve_response(&self, bytes: usize) -> Option<Reservation> {
        let reserved = self.responses.try_reserve(bytes);
        if reserved.is_none() {
            self.shortages.fetch_add(1, Ordering::Relaxed);
        }
        reserved
    }

    /// Waits for the memory of a response, in order of arrival. A caller that holds some already needs
    /// [`large_response`](Self::large_response), or a timeout.
    pub async fn reserve_response(&self, bytes: usize) -> Reservation {
        if let Some(reserved) = self.try_reserve_response(bytes) {
            return reserved;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        self.responses.reserve(bytes).await
    }

    /// Returns whether a response waits for memory.
    pub fn is_contended(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Returns how often a response has found no memory.
    pub(crate) fn shortages(&self) -> usize {
        self.shortages.load(Ordering::Relaxed)
    }

    /// Acquires the right to wait for more memory while holding some. Only one response has it at a time, which
    /// prevents a deadlock between growing responses.
    pub async fn large_response(&self) -> MutexGuard<'_, ()> {
        self.large_response.lock().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn shares_count_against_total() {
        let budget = MemoryBudget::new(NodeId::new(1).unwrap(), 64 * MIB, None);
        let calls = budget.try_reserve(MemoryUse::Calls, 32 * MIB).unwrap();
        assert!(budget.try_reserve(MemoryUse::Calls, 1).is_err());
        let _streams = budget.try_reserve(MemoryUse::Streams, 32 * MIB).unwrap();
        assert!(budget.try_reserve_response(MIB).is_none());
        drop(calls);
        assert!(budget.try_reserve_response(32 * MIB).is_some());
    }

    #[test]
    fn budget_respects_process_limit() {
        assert_eq!(
            MemoryBudget::new(NodeId::new(1).unwrap(), 256 * MIB, Some(512 << 20))
                .total()
                .capacity(),
            128 * MIB
        );
        assert_eq!(
            MemoryBudget::new(NodeId::new(1).unwrap(), 256 * MIB, Some(8 << 30)).total().capacity(),
            256 * MIB
        );
    }
}
