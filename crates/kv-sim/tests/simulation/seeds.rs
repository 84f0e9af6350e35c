//! The cluster simulation over a sample of seeds, its determinism, and its ability to detect deliberate bugs.
//!
//! `SEED=n` runs one seed instead of the usual ones. More seeds:
//! `cargo run --profile simulate -p kv-sim -- --seeds 10000`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use kv_sim::sim::coverage::{Counts, Coverage};
use kv_sim::sim::decisions::Withheld;
use kv_sim::sim::reduce::reduce;
use kv_sim::sim::{self, Options, Sabotage};

/// The number of seeds that are checked for their coverage.
const COVERED_SEEDS: u64 = 60;
/// The first seed of the quick tests.
const FIRST_SEED: u64 = 120;

/// Further seeds, for rare events that those lack: the loss of the last copy, and a quarantine. When a change to consensus
/// shifts them, the column "first seed" of a long run lists the new ones.
const RARE: [u64; 2] = [169, 453];

/// The number of seeds that run in parallel.
const THREADS: usize = 4;

/// Runs `seeds`, and panics if one violates an invariant.
fn run_all(seeds: &[u64]) -> Coverage {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut reports = Vec::new();
        loop {
            let Some(&seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) else {
                return Ok(reports);
            };
            reports.push((seed, sim::run(seed, &Options::default())?));
        }
    };
    let results: Vec<Result<_, Box<sim::Failure>>> = thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let mut coverage = Coverage::default();
    for result in results {
        let reports = result.unwrap_or_else(|failure| panic!("{failure}"));
        reports.iter().for_each(|(seed, report)| coverage.add(*seed, report));
    }
    coverage
}

#[test]
fn invariants_hold() {
    let one = std::env::var("SEED").ok().map(|seed| seed.parse().expect("SEED is a number"));
    run_all(&one.map_or_else(|| (FIRST_SEED..FIRST_SEED + 10).collect(), |seed| vec![seed]));
}

/// Seeds that never hit some kind of fault, or do little work, would prove nothing.
#[test]
#[ignore = "slow"]
fn invariants_hold_with_full_coverage() {
    let coverage = run_all(&Vec::from_iter((0..COVERED_SEEDS).chain(RARE)));
    println!("{coverage}");
    assert_eq!(coverage.gaps(), [""; 0]);
}

/// A fleet is much cheaper to simulate than the rest of a seed, so it gets more seeds. `FLEET_SEEDS=n` sets their number.
#[test]
fn fleet_survives_wiped_and_restored_disks() {
    let count = std::env::var("FLEET_SEEDS").map_or(30, |it| it.parse().expect("a number"));
    let mut counts = Counts::default();
    for seed in FIRST_SEED..FIRST_SEED + count {
        match sim::fleet::run(seed, &Options { lines: true, ..Options::default() }) {
            Ok((more, _hash)) => counts = counts.plus(&more),
            Err(failure) => panic!("seed {seed}: {}\n{}", failure.what, failure.tail.join("\n")),
        }
    }
    let covered =
        [counts.rejoined, counts.rollbacks, counts.rollbacks_detected, counts.strays_held];
    println!("replaced, restored, detected, strays held: {covered:?}");
    assert!(covered.iter().all(|it| *it >= count / 10), "{covered:?}");
}

/// L18 applies to only one seed in twenty, which the other tests would miss.
#[test]
fn writes_over_slow_links_commit_in_time() {
    let served = (0..120).map(|seed| match sim::lasting::run(seed, &Options::default()) {
        Ok((counts, _hash)) => counts.served_over_slow_links,
        Err(failure) => panic!("seed {seed}: {}", failure.what),
    });
    assert!(served.sum::<u64>() >= 5, "too few seeds have slow links");
}

/// I25. The trace hash covers every event of a run.
#[test]
fn the_same_seed_gives_the_same_run() {
    let options = Options::default();
    let mut hashes = Vec::new();
    for seed in 5_000..5_003 {
        let [first, second] = [sim::run(seed, &options), sim::run(seed, &options)]
            .map(|result| result.unwrap_or_else(|failure| panic!("{failure}")));
        assert_eq!(
            (first.trace_hash, first.events),
            (second.trace_hash, second.events),
            "seed {seed} is run twice, differently"
        );
        hashes.push(first.trace_hash);
    }
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(hashes.len(), 3, "different seeds give different runs");
}

/// A minimized seed fails in the same way, is much smaller, and is deterministic.
#[test]
fn failing_seed_is_minimized_and_replays() {
    let options = Options { sabotage: Sabotage::AcknowledgeWithoutSync, ..Options::default() };
    let failure = sim::run(3, &options).expect_err("the log is acknowledged before it is synced");
    let reduced = reduce(&failure, &options);
    let [faults, operations, features] = reduced.left;
    assert!(
        faults <= 1 && operations <= 20 && features <= 4,
        "left are {faults} faults, {operations} operations, {features} features"
    );
    let withheld: Withheld = reduced.failure.withheld.to_string().parse().unwrap();
    for _ in 0..2 {
        let options = Options { withheld: withheld.clone(), ..options.clone() };
        let again = sim::run(3, &options).expect_err("the smaller run fails");
        assert_eq!(again.what, reduced.failure.what);
        assert_eq!(again.trace_hash, reduced.failure.trace_hash);
    }
}

/// Asserts that one of these seeds detects the bug with one of the messages in `by`. For a rarely detected bug, the
/// range starts at a seed that detects it; the rest is a reserve for when the simulation changes.
fn assert_caught(
    sabotage: Sabotage,
    invariants: bool,
    seeds: impl Iterator<Item = u64> + Clone,
    by: &[&str],
) {
    let options = Options { sabotage, invariants, ..Options::default() };
    let mut others = Vec::new();
    let (first, last) = (seeds.clone().min().unwrap(), seeds.clone().max().unwrap());
    for seed in seeds {
        if let Err(failure) = sim::run(seed, &options) {
            if by.iter().any(|by| failure.what.contains(by)) {
                println!("{sabotage:?} is caught by seed {seed} of {first} to {last}");
                return;
            }
            others.push(format!("seed {seed}: {}", failure.what));
        }
    }
    panic!(
        "{sabotage:?} was not noticed by {by:?} in the seeds {first} to {last}, but:\n{}",
        others.join("\n")
    );
}

#[test]
fn detects_ack_without_sync() {
    assert_caught(Sabotage::AcknowledgeWithoutSync, true, 0..5, &["I8:", "I11:", "I12:"]);
}

#[test]
fn history_detects_ack_without_sync() {
    assert_caught(Sabotage::AcknowledgeWithoutSync, false, 134..334, &["not linearizable"]);
}

#[test]
fn history_detects_unconfirmed_reads() {
    assert_caught(Sabotage::UnconfirmedReads, true, 0..50, &["not linearizable"]);
}

#[test]
#[ignore = "slow"]
fn detects_retry_with_a_new_tag() {
    let by = ["in the log 2 times", "several revisions"];
    assert_caught(Sabotage::RetryWithNewTag, true, 0..100, &by);
}

#[test]
#[ignore = "slow"]
fn detects_denied_effect() {
    let by = ["in the log 1 times", "an effect was denied"];
    assert_caught(Sabotage::DenyUnknown, true, 0..50, &by);
}

#[test]
#[ignore = "slow"]
fn history_detects_denied_effect() {
    assert_caught(Sabotage::DenyUnknown, false, 0..100, &["no operation wrote"]);
}

#[test]
#[ignore = "slow"]
fn detects_missing_watch_event() {
    assert_caught(Sabotage::ChangeDropped, true, 0..10, &["I36:"]);
}

#[test]
#[ignore = "slow"]
fn detects_duplicate_watch_event() {
    assert_caught(Sabotage::ChangeDuplicated, true, 0..10, &["I36:"]);
}

#[test]
#[ignore = "slow"]
fn detects_node_dependent_event_order() {
    assert_caught(Sabotage::ChangesReordered, true, 0..50, &["I34:"]);
}

#[test]
#[ignore = "slow"]
fn detects_write_over_the_quota() {
    assert_caught(Sabotage::QuotaIgnored, true, 0..100, &["I35:"]);
}

#[test]
#[ignore = "slow"]
fn detects_held_write_that_is_never_released() {
    assert_caught(Sabotage::HeldWritesForgotten, true, 18..118, &["I26:"]);
}

#[test]
fn detects_early_lease_expiry() {
    assert_caught(Sabotage::KeepAliveForgotten, true, 0..50, &["I27:"]);
}

#[test]
#[ignore = "slow"]
fn detects_two_lock_holders() {
    assert_caught(Sabotage::UnfencedWrites, true, 0..100, &["I28:"]);
}

#[test]
fn detects_read_with_a_revoked_permission() {
    // Only every fourth seed can have a guest.
    assert_caught(Sabotage::PermissionsCached, true, (1997..3997).step_by(4), &["I31:"]);
}

#[test]
fn detects_lease_reads_beyond_the_drift_bound() {
    assert_caught(Sabotage::ClocksBeyondDrift, true, 156..356, &["I17:"]);
}

#[test]
#[ignore = "slow"]
fn detects_skipped_comparisons() {
    assert_caught(Sabotage::SkipCompares, true, 0..10, &["I18:", "the model at"]);
}

#[test]
#[ignore = "slow"]
fn history_detects_skipped_comparisons() {
    assert_caught(Sabotage::SkipCompares, false, 0..50, &["not linearizable"]);
}

#[test]
#[ignore = "slow"]
fn detects_skipped_command() {
    assert_caught(Sabotage::SkipOneApply, true, 0..5, &["I18:", "I20:"]);
}

#[test]
#[ignore = "slow"]
fn history_detects_skipped_command() {
    assert_caught(Sabotage::SkipOneApply, false, 33..233, &["not linearizable"]);
}

#[test]
fn detects_upgrade_bugs() {
    assert_caught(Sabotage::BranchWithoutLevel, true, 0..50, &["I18:", "I20:", "the model at"]);
    assert_caught(Sabotage::IdentityLast, true, 1..101, &["I29:"]);
    assert_caught(Sabotage::RaiseWithMemberAway, true, 39..139, &["I30:"]);
}
