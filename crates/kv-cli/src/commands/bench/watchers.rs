//! The watchers of a benchmark, which receive every write and measure its delay.
//!
//! In the `watch` workload, a write's number is its start time, in microseconds since the start of the run. The value
//! contains that number, so a watcher can compute the delay from the event alone.

use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use hdrhistogram::Histogram;
use kv_client::{Client, Effect, Error, ErrorKind, Revision, WatchEvent, prefix};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::values::write_of;

/// The count and an order-independent checksum of a set of writes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Seen {
    pub(super) count: u64,
    sum: u64,
}

impl Seen {
    pub(super) fn add(&mut self, caller: u64, write: u64) {
        self.count += 1;
        // Odd, so that no two callers' numbers cancel out.
        self.sum = self.sum.wrapping_add(write.wrapping_mul(2 * caller + 1));
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.sum = self.sum.wrapping_add(other.sum);
    }
}

/// A set of running watchers.
pub(super) struct Watchers {
    tasks: JoinSet<Result<Seen, Error>>,
    /// The revision of the final write, once it is known.
    last: watch::Sender<Option<Revision>>,
    latencies: Arc<Mutex<Histogram<u64>>>,
}

impl Watchers {
    /// Starts `count` watchers of the prefix `below`, spread over the clients, and waits until all of them receive
    /// events. `started` is the start of the run.
    pub(super) async fn begin(
        count: u32,
        clients: &[Client],
        below: &str,
        started: Instant,
        latencies: Histogram<u64>,
    ) -> Result<Self, Error> {
        let (last, _) = watch::channel(None);
        let latencies = Arc::new(Mutex::new(latencies));
        let mut tasks = JoinSet::new();
        let watching = Arc::new(Semaphore::new(0));
        let Some(first) = clients.first() else { return Ok(Self { tasks, last, latencies }) };
        let from = first.put(format!("{below}begin"), "").await?.revision;
        for (_, client) in (0..count).zip(clients.iter().cycle()) {
            let mut events = client.watch(prefix(below.to_owned())).from_revision(from).await?;
            let (mut last, latencies) = (last.subscribe(), Arc::clone(&latencies));
            let watching = Arc::clone(&watching);
            tasks.spawn(async move {
                let (mut seen, mut revision) = (Seen::default(), Revision::ZERO);
                loop {
                    if last.borrow_and_update().is_some_and(|last| revision >= last) {
                        return Ok(seen);
                    }
                    let event = tokio::select! {
                        event = events.next() => event,
                        _known = last.changed() => continue,
                    };
                    let Some(event) = event.transpose()? else { return Ok(seen) };
                    if revision == Revision::ZERO {
                        watching.add_permits(1);
                    }
                    revision = event.revision();
                    let WatchEvent::Changes { changes, .. } = event else { continue };
                    let now = micros_since(started);
                    for value in changes.iter().filter_map(|change| change.now.as_ref()) {
                        if let Some((caller, write)) = write_of(&value.value) {
                            seen.add(caller, write);
                            latencies.lock().saturating_record(now.saturating_sub(write));
                        }
                    }
                }
            });
        }
        let mut this = Self { tasks, last, latencies };
        tokio::select! {
            // The semaphore is never closed.
            _all = watching.acquire_many(count) => Ok(this),
            // At this point, a watcher can only exit with an error.
            Some(ended) = this.tasks.join_next() => {
                Err(ended.ok().and_then(Result::err).unwrap_or_else(died))
            }
        }
    }

    /// Makes a final write through `client`, and waits until all watchers have seen it. Returns the writes that each
    /// saw, and the latencies.
    pub(super) async fn end(
        mut self,
        client: &Client,
        below: &str,
    ) -> Result<(Vec<Seen>, Histogram<u64>), Error> {
        let last = client.put(format!("{below}end"), "").await?.revision;
        self.last.send_replace(Some(last));
        let mut all = Vec::new();
        while let Some(ended) = self.tasks.join_next().await {
            all.push(ended.map_err(|_panicked| died())??);
        }
        let latencies = self.latencies.lock().clone();
        Ok((all, latencies))
    }
}

fn died() -> Error {
    Error::new(ErrorKind::Protocol, Effect::None, "a watcher died", "report this as a bug")
}

/// Returns the microseconds since the start of the run, at least 1.
pub(super) fn micros_since(started: Instant) -> u64 {
    u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_detects_different_writes() {
        let seen = |writes: &[(u64, u64)]| {
            let mut seen = Seen::default();
            writes.iter().for_each(|(caller, write)| seen.add(*caller, *write));
            seen
        };
        let all = seen(&[(0, 5), (1, 7), (2, 5)]);
        assert_eq!(all, seen(&[(2, 5), (0, 5), (1, 7)]), "the order does not matter");
        for other in [
            seen(&[(0, 5), (1, 7)]),
            seen(&[(0, 5), (1, 7), (2, 6)]),
            seen(&[(0, 5), (0, 5), (1, 7)]),
        ] {
            assert_ne!(all, other);
        }
    }
}
