//! A closed-loop load generator: each caller waits for a response before it sends its next request.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lsm_store::bench::Outcome;
use tokio::task::JoinSet;

use crate::connection::Connection;
use crate::keys::{Keys, mix};

/// The number of callers that write the initial keys and verify them at the end.
const FILLERS: usize = 256;
/// The maximum number of keys per initial write, for a total of 8 MiB in flight.
const FILL_BATCH_MAX: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Put,
    Get,
    Range,
}

/// The arrival time and latency of a response, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at_us: u32,
    took_us: u32,
}

/// The samples and errors of one run.
#[derive(Default, Debug)]
pub(crate) struct Samples {
    samples: Vec<Sample>,
    pub(crate) errors: usize,
    pub(crate) first_error: Option<String>,
    pub(crate) elapsed: Duration,
}

impl Samples {
    pub(crate) fn count(&self) -> usize {
        self.samples.len()
    }

    /// Returns the latency at the quantile `share`.
    pub(crate) fn quantile(&self, share: f64) -> Duration {
        quantile(&mut self.samples.iter().map(|sample| sample.took_us).collect::<Vec<_>>(), share)
    }

    /// Returns the longest interval without any response.
    pub(crate) fn longest_pause(&self) -> Duration {
        let mut times: Vec<u32> = self.samples.iter().map(|sample| sample.at_us).collect();
        times.push(0);
        times.push(micros(self.elapsed));
        times.sort_unstable();
        let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
        Duration::from_micros(u64::from(longest))
    }

    fn add(&mut self, part: Self) {
        self.samples.extend(part.samples);
        self.errors += part.errors;
        self.first_error = self.first_error.take().or(part.first_error);
    }
}

/// Returns the quantile `share` of durations in microseconds.
pub(crate) fn quantile(micros: &mut [u32], share: f64) -> Duration {
    let rank = (micros.len() as f64 * share).ceil() as usize;
    if micros.is_empty() {
        return Duration::ZERO;
    }
    let (_, found, _) = micros.select_nth_unstable(rank.clamp(1, micros.len()) - 1);
    Duration::from_micros(u64::from(*found))
}

/// Runs `callers` concurrent callers for `time`.
///
/// # Errors
/// If a read returns a wrong value. Failed requests are only counted.
pub(crate) async fn run(
    connections: &[Connection],
    keys: &Arc<Keys>,
    operation: Operation,
    callers: usize,
    time: Duration,
) -> Outcome<Samples> {
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for (number, connection) in (0..callers).zip(connections.iter().cycle()) {
        let caller = Caller {
            number,
            callers,
            connection: connection.clone(),
            keys: Arc::clone(keys),
            start,
            random: mix(mix(start.elapsed().as_nanos() as u64) ^ number as u64),
        };
        tasks.spawn(caller.run(operation, time));
    }
    let mut all = Samples::default();
    while let Some(part) = tasks.join_next().await {
        all.add(part??);
    }
    all.elapsed = start.elapsed();
    Ok(all)
}

struct Caller {
    number: usize,
    callers: usize,
    connection: Connection,
    keys: Arc<Keys>,
    start: Instant,
    random: u64,
}

impl Caller {
    async fn run(mut self, operation: Operation, time: Duration) -> Outcome<Samples> {
        let mut part = Samples::default();
        while self.start.elapsed() < time {
            let sent_at = Instant::now();
            let result = match operation {
                Operation::Put => self.put().await,
                Operation::Get => self.get().await?,
                Operation::Range => self.range().await?,
            };
            let took_us = micros(sent_at.elapsed());
            match result {
                Ok(()) => {
                    part.samples.push(Sample { at_us: micros(self.start.elapsed()), took_us });
                }
                Err(error) => {
                    part.errors += 1;
                    part.first_error.get_or_insert(error);
                }
            }
        }
        Ok(part)
    }

    /// Writes one of the keys that no other caller writes.
    async fn put(&mut self) -> Result<(), String> {
        let own = (self.keys.count() - self.number).div_ceil(self.callers);
        let number = self.number + self.below(own) * self.callers;
        let (write, value) = self.keys.next_write(number);
        match self.connection.put(self.keys.key(number), value).await {
            Ok(()) => {
                self.keys.acknowledged(number, write);
                Ok(())
            }
            Err(error) => {
                self.keys.failed(number);
                Err(error.to_string())
            }
        }
    }

    async fn get(&mut self) -> Outcome<Result<(), String>> {
        let number = self.below(self.keys.count());
        match self.connection.get(self.keys.key(number)).await {
            Ok(found) => self.keys.verify(number, found.as_ref()).map(Ok),
            Err(error) => Ok(Err(error.to_string())),
        }
    }

    async fn range(&mut self) -> Outcome<Result<(), String>> {
        let count = self.keys.range_keys();
        let first = self.below(self.keys.count() - count + 1);
        let (start, end) = (self.keys.key(first), self.keys.key(first + count));
        match self.connection.range(start, end).await {
            Ok(found) => self.keys.verify_range(first, count, &found).map(Ok),
            Err(error) => Ok(Err(error.to_string())),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_add(1);
        (mix(self.random) % limit as u64) as usize
    }
}

/// Writes every key once.
///
/// # Errors
/// If a write fails.
pub(crate) async fn fill(connections: &[Connection], keys: &Arc<Keys>) -> Outcome<()> {
    let mut tasks = JoinSet::new();
    let step = keys.range_keys().min(FILL_BATCH_MAX);
    for (filler, connection) in (0..FILLERS).zip(connections.iter().cycle()) {
        let (mut connection, keys) = (connection.clone(), Arc::clone(keys));
        tasks.spawn(async move {
            for first in (filler * step..keys.count()).step_by(FILLERS * step) {
                let numbers = first..keys.count().min(first + step);
                let items = numbers.map(|number| (keys.key(number), keys.first_value(number)));
                connection.put_many(items.collect()).await?;
            }
            Outcome::Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

/// Reads every key back.
///
/// # Errors
/// If a read fails or does not return the last value written.
pub(crate) async fn verify(connections: &[Connection], keys: &Arc<Keys>) -> Outcome<()> {
    let mut tasks = JoinSet::new();
    let step = keys.range_keys();
    for (reader, connection) in (0..FILLERS).zip(connections.iter().cycle()) {
        let (mut connection, keys) = (connection.clone(), Arc::clone(keys));
        tasks.spawn(async move {
            for first in (reader * step..keys.count()).step_by(FILLERS * step) {
                let count = step.min(keys.count() - first);
                let found = connection.range(keys.key(first), keys.key(first + count)).await?;
                keys.verify_range(first, count, &found)?;
            }
            Outcome::Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}
