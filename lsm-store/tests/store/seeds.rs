//! Seed handling shared by the randomised tests, so that all of them are replayed in the same way.
//!
//! `LSM_STORE_SEED=S` runs only seed `S`; `LSM_STORE_SEEDS=N` runs `N` seeds instead of the default number.

use std::ops::Range;

use lsm_store::rng::SplitMix64;

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| unreachable!("{name}={text} is not a number")))
}

/// Returns the seeds to run: `default` of them, unless the environment overrides it.
pub(crate) fn seeds(default: u64) -> Range<u64> {
    match number("LSM_STORE_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("LSM_STORE_SEEDS").unwrap_or(default),
    }
}

/// Returns the command that replays one seed of a test.
pub(crate) fn replay(seed: u64, target: &str, test: &str) -> String {
    let filter = format!("--include-ignored --exact {test}");
    format!("LSM_STORE_SEED={seed} cargo test -p lsm-store --test {target} -- {filter}")
}

/// Draws an index below `len`, or 0 if `len` is 0.
pub(crate) fn index(rng: &mut SplitMix64, len: usize) -> usize {
    usize::try_from(rng.below(len as u64)).unwrap_or(0)
}
