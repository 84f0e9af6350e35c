//! Benchmarks the memtable: inserts, lookups, a scan, and reads concurrent with a writer.
//!
//! `cargo bench -p lsm-store --features internals --bench memtable [-- WORKLOAD]`. Keys are 16 digits, a hard case
//! because they differ only near the end; values are 100 bytes. Times are thread CPU time per operation, except for
//! `readers`, which reports lookup latency quantiles while another thread writes. `KEYS` (400,000) and `ROUNDS` (3) are
//! read from the environment; the best round is printed.

#![expect(clippy::print_stdout, reason = "prints its results")]

mod common;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::{cpu_time, key};
use lsm_store::Op;
use lsm_store::internals::{Memtable, Scan};
use lsm_store::rng::SplitMix64;

const VALUE: [u8; 100] = [b'v'; 100];

fn main() {
    let wanted: Vec<String> = std::env::args().skip(1).filter(|a| !a.starts_with('-')).collect();
    let wants = |workload: &str| wanted.is_empty() || wanted.iter().any(|w| w == workload);
    let (keys, rounds) = (number("KEYS", 400_000), number("ROUNDS", 3));
    let mut best = Best::default();
    for _ in 0..rounds {
        if wants("sequential") {
            sequential(keys, &mut best);
        }
        if wants("random") {
            random(keys, &mut best);
        }
    }
    for (name, nanos) in best.0 {
        println!("{:<22} {nanos:>8.1} ns", &name[2..]);
    }
    if wants("readers") {
        readers(keys);
    }
}

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|n| n.parse().ok()).unwrap_or(otherwise)
}

/// Nanoseconds per operation in the best round, by name. Each name starts with a digit that orders the output.
#[derive(Default)]
struct Best(BTreeMap<&'static str, f64>);

impl Best {
    fn record(&mut self, name: &'static str, operations: u64, from: Duration) {
        let nanos = (cpu_time() - from).as_secs_f64() * 1e9 / operations.max(1) as f64;
        let before = self.0.entry(name).or_insert(nanos);
        *before = before.min(nanos);
    }
}

fn insert_all(table: &Memtable, keys: &[[u8; 16]]) {
    for (key, sequence) in keys.iter().zip(1..) {
        table.apply(sequence, &[Op::Put { key, value: &VALUE }]);
    }
}

fn get_all(table: &Memtable, keys: &[[u8; 16]]) {
    for key in keys {
        black_box(table.get(key, u64::MAX));
    }
}

/// Returns keys for random numbers below `keys`, mapped through `number`.
fn random_keys(keys: u64, seed: u64, number: impl Fn(u64) -> u64) -> Vec<[u8; 16]> {
    let mut rng = SplitMix64::new(seed);
    (0..keys).map(|_| key(number(rng.below(keys)))).collect()
}

fn sequential(keys: u64, best: &mut Best) {
    let table = Memtable::new();
    let rising: Vec<_> = (0..keys).map(key).collect();
    let from = cpu_time();
    insert_all(&table, &rising);
    best.record("1 insert sequential", keys, from);
    let wanted = random_keys(keys, 3, |n| n);
    let from = cpu_time();
    get_all(&table, &wanted);
    best.record("2 get of sequential", keys, from);
}

fn random(keys: u64, best: &mut Best) {
    let table = Memtable::new();
    let even = random_keys(keys, 5, |n| 2 * n);
    let from = cpu_time();
    insert_all(&table, &even);
    best.record("3 insert random", keys, from);
    let wanted = random_keys(keys, 7, |n| 2 * n);
    let from = cpu_time();
    get_all(&table, &wanted);
    best.record("4 get", keys, from);
    let missing = random_keys(keys, 7, |n| 2 * n + 1);
    let from = cpu_time();
    get_all(&table, &missing);
    best.record("5 get missing", keys, from);
    let from = cpu_time();
    let rows = scan(&table);
    best.record("6 scan", rows as u64, from);
}

/// Scans all entries and returns their number.
fn scan(table: &Memtable) -> usize {
    let mut scan = Scan::default();
    let mut from = Some(&b""[..]);
    let mut all = 0;
    loop {
        let copied = table.scan(from.take(), 64, &mut scan);
        if copied == 0 {
            return all;
        }
        for i in 0..copied {
            let (key, value) = scan.entry(i);
            black_box((key[0], value[99]));
        }
        all += copied;
    }
}

/// Times each get of one reader while one writer inserts random keys.
fn readers(keys: u64) {
    let table = Memtable::new();
    let done = AtomicBool::new(false);
    let (writer, mut nanos) = std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut rng = SplitMix64::new(17);
            let mut nanos = Vec::new();
            while !done.load(Ordering::Relaxed) {
                let key = key(rng.below(keys));
                let from = Instant::now();
                black_box(table.get(&key, u64::MAX));
                nanos.push(from.elapsed().as_nanos());
            }
            nanos
        });
        let mut rng = SplitMix64::new(19);
        let from = cpu_time();
        for sequence in 1..=keys {
            table.apply(sequence, &[Op::Put { key: &key(rng.below(keys)), value: &VALUE }]);
        }
        let took = cpu_time() - from;
        done.store(true, Ordering::Relaxed);
        (took, reader.join().unwrap_or_default())
    });
    nanos.sort_unstable();
    let at = |per_thousand: usize| {
        nanos.get(nanos.len() * per_thousand / 1000).copied().unwrap_or_default()
    };
    println!(
        "{:<22} {:>8.1} ns; get p50 {} p99 {} p99.9 {} max {} ns of {}",
        "insert beside a reader",
        writer.as_secs_f64() * 1e9 / keys as f64,
        at(500),
        at(990),
        at(999),
        nanos.last().copied().unwrap_or_default(),
        nanos.len()
    );
    println!("{:<22} {:>8} bytes in all", "memory", table.bytes());
}
