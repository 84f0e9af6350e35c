//! [`UserUsage`]: what one user consumes at this node, and the delays that keep it within its rates.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use kv_replica::pipeline::TokenBucket;
use kv_types::Resource;
use parking_lot::Mutex;
use raft_core::Micros;
use tokio::time::Instant;

use super::meter::Meter;

/// The memory that the delayed requests of a user may hold. They draw on a budget that all users share.
const DELAYED_BYTES_MAX: u64 = 16 << 20;
/// The memory of a delayed request beyond its own bytes.
const REQUEST_BYTES: u64 = 2 << 10;
const RATES: [Resource; 3] = [Resource::Writes, Resource::Reads, Resource::WriteBytes];

/// The usage of one user.
#[derive(Debug, Default)]
pub struct UserUsage {
    pub(super) connections: Arc<AtomicU64>,
    pub(super) watches: Arc<AtomicU64>,
    delayed_bytes: Arc<AtomicU64>,
    /// These two follow the order of [`RATES`].
    buckets: Mutex<[TokenBucket; 3]>,
    meters: [Meter; 3],
}

/// A part of a count, which is given back when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Counted(Arc<AtomicU64>, u64);

impl Counted {
    /// Adds `amount`, unless the count would then exceed `max`. In that case, returns the count.
    pub(super) fn add(count: &Arc<AtomicU64>, amount: u64, max: Option<u64>) -> Result<Self, u64> {
        let add =
            |now: u64| now.checked_add(amount).filter(|sum| max.is_none_or(|max| *sum <= max));
        count.fetch_update(Relaxed, Relaxed, add).map(|_| Self(Arc::clone(count), amount))
    }

    /// Takes over another part of the same count.
    pub fn merge(&mut self, mut other: Self) {
        if Arc::ptr_eq(&self.0, &other.0) {
            self.1 += std::mem::take(&mut other.1);
        }
    }

    /// Gives back one unit.
    pub fn release_one(&mut self) {
        if let Some(rest) = self.1.checked_sub(1) {
            self.0.fetch_sub(1, Relaxed);
            self.1 = rest;
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

/// The wait of a request that is ahead of its user's rate.
#[derive(Debug)]
pub struct Delay {
    /// The time at which it may be dispatched.
    pub until: Instant,
    _memory: Counted,
}

/// A limit that refuses a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// What is limited.
    pub resource: Resource,
    /// The limit.
    pub max: u64,
    /// The usage without the request.
    pub used: u64,
    /// The time after which it would pass at once; zero if waiting does not help.
    pub retry_after: Duration,
}

impl UserUsage {
    /// Admits a request, with a delay if it is ahead of a rate. `cost` returns, for each rate, what the request consumes and the
    /// limit. It occupies `bytes` while it waits.
    ///
    /// # Errors
    /// It would have to wait for longer than `patience`, or too many requests are waiting. It then consumes nothing.
    pub fn pace(
        &self,
        now: Micros,
        cost: impl Fn(Resource) -> Option<(u64, Option<u64>)>,
        bytes: u64,
        patience: Duration,
    ) -> Result<Option<Delay>, Refusal> {
        let (costs, mut buckets) = (RATES.map(cost), self.buckets.lock());
        let delays = (0..RATES.len()).filter_map(|at| {
            let (tokens, max) = costs[at]?;
            Some((buckets[at].delay(now, max?, tokens), at, max?))
        });
        let mut delay = None;
        if let Some((wait, at, max)) = delays.max().filter(|(wait, ..)| !wait.is_zero()) {
            let retry_after = if max == 0 { Duration::ZERO } else { wait };
            let refusal =
                Refusal { resource: RATES[at], max, used: self.meters[at].peak(), retry_after };
            if wait > patience {
                return Err(refusal);
            }
            let memory = (bytes + REQUEST_BYTES).min(DELAYED_BYTES_MAX);
            let memory = Counted::add(&self.delayed_bytes, memory, Some(DELAYED_BYTES_MAX));
            delay = Some(Delay {
                until: Instant::now() + wait,
                _memory: memory.map_err(|_full| refusal)?,
            });
        }
        for (at, (tokens, max)) in (0..RATES.len()).filter_map(|at| Some((at, costs[at]?))) {
            self.meters[at].add(tokens);
            if max.is_some() {
                buckets[at].take(tokens);
            }
        }
        Ok(delay)
    }

    /// Returns the usage of a resource that each node limits by itself.
    pub(crate) fn used(&self, resource: Resource) -> u64 {
        match RATES.iter().position(|it| *it == resource) {
            Some(at) => self.meters[at].rate(),
            None if resource == Resource::Watches => self.watches.load(Relaxed),
            None => self.connections.load(Relaxed),
        }
    }

    pub(super) fn tick(&self, seconds: f64) {
        self.meters.iter().for_each(|meter| meter.tick(seconds));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn refused_request_consumes_nothing_and_names_the_slower_rate() {
        let usage = UserUsage::default();
        let write = |bytes| {
            let costs =
                [(Resource::Writes, (1, Some(2))), (Resource::WriteBytes, (bytes, Some(100)))];
            let cost = |resource| costs.iter().find(|it| it.0 == resource).map(|it| it.1);
            usage.pace(Micros(1), cost, bytes, SECOND / 2).map(|delay| delay.is_some())
        };
        assert_eq!(write(100), Ok(false));
        for _ in 0..10 {
            let refusal = Refusal {
                resource: Resource::WriteBytes,
                max: 100,
                used: 100,
                retry_after: SECOND,
            };
            assert_eq!(write(100), Err(refusal));
        }
        assert_eq!(write(10), Ok(true));
    }

    #[test]
    fn delayed_requests_hold_a_bounded_amount_of_memory() {
        let usage = UserUsage::default();
        let cost = |resource| (resource == Resource::Writes).then_some((1, Some(1)));
        let write = || usage.pace(Micros(1), cost, 1 << 20, 1_000 * SECOND);
        let mut delays = Vec::from_iter(std::iter::from_fn(|| write().ok()));
        assert_eq!(delays.len(), 16);
        delays.pop();
        assert!(write().is_ok());
    }
}
