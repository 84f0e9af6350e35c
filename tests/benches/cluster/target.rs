//! A cluster under measurement: its processes, connections and expected keys.

use std::sync::Arc;
use std::time::Duration;

use lsm_store::bench::Outcome;

use crate::Options;
use crate::connection::Connection;
use crate::keys::Keys;
use crate::load::{self, Operation};
use crate::usage::{self, Usage};

const SMALL_VALUE_BYTES: usize = 256;
const LARGE_VALUE_BYTES: usize = 16 << 10;
/// Fewer would not give each caller a key of its own.
const LARGE_KEYS_MIN: usize = 1024;

/// A row of the result tables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    operation: Operation,
    callers: usize,
    pub(crate) large: bool,
}

const fn row(name: &'static str, operation: Operation, callers: usize) -> Row {
    Row { name, operation, callers, large: false }
}

pub(crate) const LONE_PUT: Row = row("put, 1 caller", Operation::Put, 1);
pub(crate) const BUSY_PUT: Row = row("put, 256 callers", Operation::Put, 256);
pub(crate) const BUSY_GET: Row = row("get, 256 callers", Operation::Get, 256);
pub(crate) const LARGE_PUT: Row =
    Row { large: true, ..row("put of 16 KiB, 64 callers", Operation::Put, 64) };

/// The rows measured for both stores.
pub(crate) const ROWS: [Row; 8] = [
    LONE_PUT,
    row("put, 64 callers", Operation::Put, 64),
    BUSY_PUT,
    row("put, 1,000 callers", Operation::Put, 1000),
    row("get, 1 caller", Operation::Get, 1),
    BUSY_GET,
    row("range of 100 keys, 64 callers", Operation::Range, 64),
    LARGE_PUT,
];

/// The measurements of one row. Server usage is summed over all nodes, until they are idle again.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) operations: usize,
    pub(crate) rate: f64,
    pub(crate) p50: Duration,
    pub(crate) p99: Duration,
    pub(crate) longest_pause: Duration,
    pub(crate) cpu: Duration,
    pub(crate) client_cpu: Duration,
    pub(crate) switches: u64,
    /// The bytes that each node wrote to disk per value byte. 0 for small values, where the whole pages written by each
    /// sync would dominate.
    pub(crate) write_amplification: f64,
    /// The share of the machine that unrelated processes used meanwhile, from 0 to 1.
    pub(crate) others: f64,
}

impl Measured {
    /// Returns the value bytes written, if the row is [`LARGE_PUT`].
    pub(crate) fn large_bytes(&self) -> usize {
        self.operations * LARGE_VALUE_BYTES
    }
}

pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) processes: Vec<u32>,
    connections: Vec<Connection>,
    small: Arc<Keys>,
    large: Arc<Keys>,
    time: Duration,
}

impl Target {
    /// Writes all keys. Large values, if needed, add up to the same size as the small ones.
    pub(crate) async fn fill(
        name: &str,
        processes: Vec<u32>,
        connections: Vec<Connection>,
        options: &Options,
    ) -> Outcome<Self> {
        let large = options.rows / (LARGE_VALUE_BYTES / SMALL_VALUE_BYTES);
        let large = if options.needs_large_values() { large.max(LARGE_KEYS_MIN) } else { 0 };
        let target = Self {
            name: name.to_owned(),
            processes,
            connections,
            small: Arc::new(Keys::new("small", options.rows, SMALL_VALUE_BYTES)),
            large: Arc::new(Keys::new("large", large, LARGE_VALUE_BYTES)),
            time: Duration::from_secs(options.seconds),
        };
        for keys in [&target.small, &target.large] {
            load::fill(&target.connections, keys).await?;
        }
        usage::settle(&target.processes).await?;
        Ok(target)
    }

    pub(crate) async fn measure(&self, row: Row) -> Outcome<Measured> {
        let keys = if row.large { &self.large } else { &self.small };
        let client = [std::process::id()];
        let (before, client_before) = (Usage::of(&self.processes)?, Usage::of(&client)?);
        let busy_before = usage::machine_busy()?;
        let samples = load::run(&self.connections, keys, row.operation, row.callers, self.time)
            .await
            .map_err(|error| format!("{}: {error}", self.name))?;
        let busy = usage::machine_busy()?.saturating_sub(busy_before);
        let client_cpu = Usage::of(&client)?.since(client_before).cpu;
        let others =
            busy.saturating_sub(client_cpu + Usage::of(&self.processes)?.since(before).cpu);
        let cores = std::thread::available_parallelism()?.get() as f64;
        usage::settle(&self.processes).await?;
        let used = Usage::of(&self.processes)?.since(before);
        if let Some(error) = &samples.first_error {
            println!("{}, {}: {} errors, first: {error}", self.name, row.name, samples.errors);
        }
        if samples.count() == 0 {
            return Err(format!("{}, {}: no response", self.name, row.name).into());
        }
        let write_amplification = if row.large {
            let given = samples.count() * keys.value_bytes() * self.processes.len();
            used.written_bytes as f64 / given as f64
        } else {
            0.0
        };
        Ok(Measured {
            operations: samples.count(),
            rate: samples.count() as f64 / samples.elapsed.as_secs_f64(),
            p50: samples.quantile(0.5),
            p99: samples.quantile(0.99),
            longest_pause: samples.longest_pause(),
            cpu: used.cpu,
            client_cpu,
            switches: used.switches,
            write_amplification,
            others: others.as_secs_f64() / (samples.elapsed.as_secs_f64() * cores),
        })
    }

    /// Verifies every key, and returns the number of keys.
    pub(crate) async fn verify(&self) -> Outcome<usize> {
        for keys in [&self.small, &self.large] {
            load::verify(&self.connections, keys)
                .await
                .map_err(|error| format!("{}: {error}", self.name))?;
        }
        Ok(self.small.count() + self.large.count())
    }
}
