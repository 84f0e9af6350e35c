//! [`MemoryBudget`]: the memory that clients can make a node hold, over all protocols.
//!
//! Each use has a share that is smaller than the whole, so that no single kind of load starves the others. Small requests and
//! responses are not counted, and keep flowing when the budget is exhausted.

use raft_rpc::{RequestMemory, Reservation, WireError};
use tokio::sync::{Mutex, MutexGuard};

/// The budget is at most this fraction of the memory that the process may use; the engine and the log need the rest.
const PROCESS_DIVISOR: u64 = 4;

/// The budget `limits.client-memory`, and its shares.
#[derive(Debug)]
pub struct MemoryBudget {
    node: u64,
    total: RequestMemory,
    bodies: RequestMemory,
    streams: RequestMemory,
    responses: RequestMemory,
    hashing: RequestMemory,
    large_response: Mutex<()>,
}

/// A use of memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryUse {
    /// Requests that are arriving or in flight.
    Bodies,
    /// Open streams and watches.
    Streams,
    /// Responses that are being built or sent.
    Responses,
    /// Password hashing.
    Hashing,
}

impl MemoryBudget {
    /// The size up to which a request or a response needs no reservation.
    pub const SMALL: usize = 64 << 10;

    /// Creates a budget of `bytes`, or less if the process is limited to `process_limit`.
    pub fn new(node: u64, bytes: usize, process_limit: Option<u64>) -> Self {
        let cap = process_limit.and_then(|limit| usize::try_from(limit / PROCESS_DIVISOR).ok());
        let bytes = bytes.min(cap.unwrap_or(usize::MAX));
        let total = RequestMemory::new(bytes);
        Self {
            node,
            bodies: total.share(bytes / 2),
            streams: total.share(bytes / 2),
            responses: total.share(bytes - bytes / 8),
            hashing: total.share(bytes / 4),
            total,
            large_response: Mutex::new(()),
        }
    }

    /// Returns the whole budget.
    pub const fn total(&self) -> &RequestMemory {
        &self.total
    }

    /// Returns the share of one use.
    pub const fn share(&self, usage: MemoryUse) -> &RequestMemory {
        match usage {
            MemoryUse::Bodies => &self.bodies,
            MemoryUse::Streams => &self.streams,
            MemoryUse::Responses => &self.responses,
            MemoryUse::Hashing => &self.hashing,
        }
    }

    /// Reserves `bytes` without waiting.
    ///
    /// # Errors
    /// `Overloaded` if they are not free.
    pub fn try_reserve(&self, usage: MemoryUse, bytes: usize) -> Result<Reservation, WireError> {
        self.share(usage).try_reserve(bytes).ok_or(overloaded(self.node))
    }

    /// Reserves memory for a response without waiting, unless it is small.
    ///
    /// # Errors
    /// `Overloaded` if it is not free.
    pub fn try_reserve_response(&self, bytes: usize) -> Result<Reservation, WireError> {
        match bytes <= Self::SMALL {
            true => Ok(Reservation::default()),
            false => self.try_reserve(MemoryUse::Responses, bytes),
        }
    }

    /// Acquires the right to wait for more memory while holding some. Only one response has it at a time, which
    /// prevents a deadlock between growing responses.
    pub async fn large_response(&self) -> MutexGuard<'_, ()> {
        self.large_response.lock().await
    }
}

/// Returns the error for a request that the node has no capacity for at the moment.
pub const fn overloaded(node: u64) -> WireError {
    WireError::Overloaded { node, retry_after_ms: 20 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn shares_count_against_total() {
        let budget = MemoryBudget::new(1, 64 * MIB, None);
        let bodies = budget.try_reserve(MemoryUse::Bodies, 32 * MIB).unwrap();
        assert!(budget.try_reserve(MemoryUse::Bodies, 1).is_err());
        let _streams = budget.try_reserve(MemoryUse::Streams, 32 * MIB).unwrap();
        assert!(budget.try_reserve_response(MIB).is_err());
        assert!(budget.try_reserve_response(MemoryBudget::SMALL).is_ok());
        drop(bodies);
        assert!(budget.try_reserve_response(32 * MIB).is_ok());
    }

    #[test]
    fn budget_respects_process_limit() {
        assert_eq!(MemoryBudget::new(1, 256 * MIB, Some(512 << 20)).total().capacity(), 128 * MIB);
        assert_eq!(MemoryBudget::new(1, 256 * MIB, Some(8 << 30)).total().capacity(), 256 * MIB);
    }
}
