//! The callers of a benchmark, which send requests and record the results.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use hdrhistogram::Histogram;
use kv_client::{
    Client, Conditional, Effect, Error, ErrorKind, Lease, LeaseId, Revision, starting_at,
    transaction::{get, key, put},
};

use super::leases::TTL;
use super::values::{Random, value, write_of};
use super::watchers::{Seen, micros_since};
use crate::args::{Bench, Workload};

/// The number of keys per request in the range workload.
const RANGE_KEYS: u64 = 100;
/// The number of keys that a transaction updates.
const SWAPPED_KEYS: u64 = 3;

/// The keys of a run. Each has exactly one writer.
#[derive(Debug)]
pub(super) struct Keys {
    prefix: String,
    callers: u64,
    per_caller: u64,
}

impl Keys {
    pub(super) fn new(run: String, callers: u64, per_caller: u64) -> Self {
        Self { prefix: format!("__bench/{run}/"), callers, per_caller }
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(super) fn count(&self) -> u64 {
        self.callers * self.per_caller
    }

    /// Returns the key of `caller` with this number.
    pub(super) fn key(&self, caller: u64, number: u64) -> Bytes {
        Bytes::from(format!("{}{:010}", self.prefix, number * self.callers + caller))
    }
}

/// A caller's last write to one of its keys.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct LastWrite {
    /// The number of the last acknowledged write; 0 for none.
    pub(super) acknowledged: u64,
    /// True if a later write may have taken effect, so that the key cannot be checked.
    pub(super) uncertain: bool,
    /// The revision of the last transaction that wrote the key; 0 for none.
    revision: Revision,
}

/// The combined results of all callers.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) ops: u64,
    pub(super) errors: u64,
    pub(super) first_error: Option<Error>,
    /// The latencies of successful requests, in microseconds.
    pub(super) latencies: Histogram<u64>,
    /// Each caller's number and last writes.
    pub(super) written: Vec<(u64, Vec<LastWrite>)>,
    pub(super) acknowledged: Seen,
    pub(super) revoked: Vec<LeaseId>,
}

impl Tally {
    pub(super) fn new(latencies: Histogram<u64>) -> Self {
        Self {
            ops: 0,
            errors: 0,
            first_error: None,
            latencies,
            written: Vec::new(),
            acknowledged: Seen::default(),
            revoked: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, part: Part) {
        self.ops += part.latencies_us.len() as u64;
        self.errors += part.errors;
        self.first_error = self.first_error.take().or(part.first_error);
        for latency in part.latencies_us {
            self.latencies.saturating_record(u64::from(latency));
        }
        self.written.push((part.caller, part.written));
        self.acknowledged.merge(part.acknowledged);
        self.revoked.extend(part.revoked);
    }
}

/// The results of one caller. Latencies are stored individually, 4 bytes each, and aggregated afterwards: that keeps
/// the loop cheap, and thousands of histograms would take more memory.
#[derive(Debug)]
pub(super) struct Part {
    caller: u64,
    latencies_us: Vec<u32>,
    errors: u64,
    first_error: Option<Error>,
    written: Vec<LastWrite>,
    acknowledged: Seen,
    revoked: Vec<LeaseId>,
}

/// A caller with one request in flight at a time.
#[derive(Debug)]
pub(super) struct Worker {
    client: Client,
    keys: Arc<Keys>,
    workload: Workload,
    value_bytes: usize,
    read_percent: u64,
    random: Random,
    /// The start of the run.
    started: Instant,
    /// The number of the last write.
    writes: u64,
    /// The lease that was granted last, until it is revoked.
    lease: Option<Lease>,
    part: Part,
}

impl Worker {
    pub(super) fn new(
        caller: u64,
        client: Client,
        keys: Arc<Keys>,
        args: &Bench,
        started: Instant,
    ) -> Self {
        let per_caller = usize::try_from(keys.per_caller).unwrap_or(usize::MAX);
        Self {
            client,
            workload: args.workload,
            value_bytes: args.value_bytes as usize,
            read_percent: u64::from(args.read_percent),
            random: Random::new(caller + 1),
            started,
            writes: 0,
            lease: None,
            part: Part {
                caller,
                latencies_us: Vec::new(),
                errors: 0,
                first_error: None,
                written: vec![LastWrite::default(); per_caller],
                acknowledged: Seen::default(),
                revoked: Vec::new(),
            },
            keys,
        }
    }

    pub(super) async fn run(mut self, until: Instant) -> Part {
        while Instant::now() < until {
            let start = Instant::now();
            let result = match self.workload {
                Workload::Put | Workload::Watch => self.put().await,
                Workload::Get => self.get().await,
                Workload::Range => self.range().await,
                Workload::Mixed if self.random.below(100) < self.read_percent => self.get().await,
                Workload::Mixed => self.put().await,
                Workload::Txn => self.swap().await,
                Workload::Lease => self.lease().await,
            };
            match result {
                Ok(()) => {
                    let latency = start.elapsed().as_micros();
                    self.part.latencies_us.push(u32::try_from(latency).unwrap_or(u32::MAX));
                }
                Err(error) => {
                    self.part.errors += 1;
                    self.part.first_error.get_or_insert(error);
                }
            }
        }
        // A remaining lease simply expires.
        self.part
    }

    fn next_write(&mut self) -> u64 {
        self.writes += 1;
        if self.workload == Workload::Watch {
            self.writes = self.writes.max(micros_since(self.started));
        }
        self.writes
    }

    async fn put(&mut self) -> Result<(), Error> {
        let number = self.random.below(self.keys.per_caller);
        let write = self.next_write();
        let key = self.keys.key(self.part.caller, number);
        let value = value(self.part.caller, write, self.value_bytes);
        let result = self.client.put(key, value).await;
        let index = usize::try_from(number).unwrap_or(usize::MAX);
        if let Some(last) = self.part.written.get_mut(index) {
            match &result {
                Ok(_) => *last = LastWrite { acknowledged: write, ..LastWrite::default() },
                Err(error) => last.uncertain |= error.effect() == Effect::Unknown,
            }
        }
        if result.is_ok() {
            self.part.acknowledged.add(self.part.caller, write);
        }
        result.map(drop)
    }

    /// Updates a few keys in a transaction, if they are unchanged since this caller's last write.
    async fn swap(&mut self) -> Result<(), Error> {
        let caller = self.part.caller;
        let first = self.random.below(self.keys.per_caller);
        let numbers = (0..SWAPPED_KEYS.min(self.keys.per_caller))
            .map(|next| (first + next) % self.keys.per_caller);
        let targets: Vec<(usize, Bytes)> = numbers
            .map(|number| {
                (usize::try_from(number).unwrap_or(usize::MAX), self.keys.key(caller, number))
            })
            .collect();
        let write = self.next_write();
        let value = value(caller, write, self.value_bytes);
        let known = |index: &usize| self.part.written.get(*index).copied().unwrap_or_default();
        let swapped = self
            .client
            .txn()
            // A key that does not exist has revision 0.
            .when(targets.iter().map(|(index, name)| key(name).revision(known(index).revision)))
            .then(targets.iter().map(|(_, name)| put(name, &value)))
            .otherwise(targets.iter().map(|(_, name)| get(name)))
            .commit()
            .await;
        let mut explained = false;
        for (at, (index, _name)) in targets.iter().enumerate() {
            let Some(last) = self.part.written.get_mut(*index) else { continue };
            match &swapped {
                Ok(Conditional::Applied(done)) => {
                    let revision = done.revision;
                    *last = LastWrite { acknowledged: write, uncertain: false, revision };
                }
                Ok(Conditional::Refused { current, .. }) => {
                    explained |= last.uncertain;
                    let found = current.get(at).and_then(|result| result.found());
                    *last = LastWrite {
                        acknowledged: found
                            .and_then(|found| write_of(&found.value))
                            .map_or(0, |(_caller, write)| write),
                        uncertain: false,
                        revision: found.map_or(Revision::ZERO, |found| found.mod_revision),
                    };
                }
                Err(error) => last.uncertain |= error.effect() == Effect::Unknown,
            }
        }
        if swapped?.is_applied() || explained {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::ConditionFailed,
            Effect::None,
            "a key that no other client writes has changed",
            "report this",
        ))
    }

    /// Alternately grants a lease and revokes it.
    async fn lease(&mut self) -> Result<(), Error> {
        if let Some(lease) = self.lease.take() {
            let id = lease.id();
            lease.revoke().await?;
            self.part.revoked.push(id);
        } else {
            self.lease = Some(self.client.lease(TTL).await?);
        }
        Ok(())
    }

    async fn get(&mut self) -> Result<(), Error> {
        let number = self.random.below(self.keys.per_caller);
        self.client.get(self.keys.key(self.part.caller, number)).await.map(drop)
    }

    async fn range(&mut self) -> Result<(), Error> {
        let number = self.random.below(self.keys.per_caller);
        let start = self.keys.key(self.part.caller, number);
        self.client.range(starting_at(start)).limit(RANGE_KEYS).await.map(drop)
    }
}

/// Writes every key once, so that reads find something.
pub(super) async fn preload(
    keys: &Keys,
    clients: &[Client],
    value_bytes: usize,
    concurrency: usize,
) -> Result<(), Error> {
    let all = (0..keys.callers)
        .flat_map(|caller| (0..keys.per_caller).map(move |number| (caller, number)));
    futures::stream::iter(all.zip(clients.iter().cycle()))
        .map(|((caller, number), client)| {
            client.put(keys.key(caller, number), value(caller, 0, value_bytes)).into_future()
        })
        .buffer_unordered(concurrency)
        .try_for_each(|_| std::future::ready(Ok(())))
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_encodes_its_write() {
        for bytes in [16, 17, 256, 1001] {
            let value = value(3, 77, bytes);
            assert_eq!(value.len(), bytes);
            assert_eq!(write_of(&value), Some((3, 77)));
        }
        assert_eq!(write_of(b"short"), None);
    }

    #[test]
    fn callers_have_disjoint_keys() {
        let keys = Keys::new("run".into(), 3, 4);
        let mut all: Vec<Bytes> = (0..3)
            .flat_map(|caller| (0..4).map(move |number| (caller, number)))
            .map(|(caller, number)| keys.key(caller, number))
            .collect();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), 12);
        assert!(all.iter().all(|key| key.starts_with(b"__bench/run/")), "{all:?}");
    }
}
