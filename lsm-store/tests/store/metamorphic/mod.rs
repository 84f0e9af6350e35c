//! Metamorphic tests: a store's results must not depend on its options, mode or executor, or on when it flushes,
//! compacts, closes, is killed or loses power.
//!
//! Each seed generates a history over the whole API, which runs against a model and against stores with random options.
//! Every outcome must match the model's. Writes lost in a crash are replayed from the caller's log, so the histories
//! stay equal. Based on Pebble's metamorphic tests (<https://github.com/cockroachdb/pebble>, `metamorphic/`).
//!
//! A failure is shrunk, in both operations and options, and printed with the command that reproduces it.
//! `LSM_STORE_SEEDS=1000` runs more seeds.

mod model;
mod ops;
mod player;
mod setups;
mod shrink;

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::seeds::{replay, seeds};
use model::{Model, Outcome};
use ops::{Generator, Op, Preset};
use player::{Player, Setup};
use shrink::{Failure, describe, shrink};

/// The number of stores that run each history.
const SETUPS: u64 = 5;

/// Runs a history and returns the first difference from the model, or the panic message. `tamper` may alter the
/// store's outcomes.
fn difference(history: &[Op], setup: &Setup, tamper: &dyn Fn(&Op, &mut Outcome)) -> Option<String> {
    let mut at = 0;
    let played = catch_unwind(AssertUnwindSafe(|| {
        let (mut model, mut player) = (Model::default(), Player::new(setup.clone()));
        for (i, op) in history.iter().enumerate() {
            at = i;
            let expected = model.play(op);
            let mut found = player.play(op);
            tamper(op, &mut found);
            if found != expected {
                return Some(format!("operation {i}\n   shows {found:?}\nand not {expected:?}"));
            }
        }
        at = history.len();
        player.finish();
        None
    }));
    played.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Some(format!("operation {at} panics: {}", text.unwrap_or("?")))
    })
}

fn no_tampering(_: &Op, _: &mut Outcome) {}

fn play_all(test: &str, preset: Preset, default_seeds: u64, length: usize) {
    for seed in seeds(default_seeds) {
        let ops = Generator::new(seed, preset).history(length);
        for nth in 0..SETUPS {
            let setup = setups::draw(seed, nth);
            let fails = |ops: &[Op], setup: &Setup| difference(ops, setup, &no_tampering);
            if let Some(what) = fails(&ops, &setup) {
                // Silence the panics of the many shrinking attempts.
                std::panic::set_hook(Box::new(|_| {}));
                let failure = shrink(Failure { ops: ops.clone(), setup, what }, fails);
                drop(std::panic::take_hook());
                let again = replay(seed, "store", &format!("metamorphic::{test}"));
                unreachable!("seed {seed}, setup {nth}: {}\nagain: {again}", describe(&failure));
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn matches_model_with_many_keys() {
    let test = "matches_model_with_many_keys";
    play_all(test, Preset::ManyKeys, 15, 150);
}

#[test]
fn matches_model_with_many_versions() {
    let test = "matches_model_with_many_versions";
    play_all(test, Preset::ManyVersions, 8, 150);
}

/// Tests the harness: an injected wrong result is detected and the history is shrunk to a minimum.
#[test]
fn injected_bug_is_found_and_shrunk() {
    let tamper = |op: &Op, found: &mut Outcome| {
        if let (Op::Scan { backward: true, .. }, Outcome::Rows(rows)) = (op, found) {
            rows.retain(|(key, ..)| key.first() != Some(&0xFF));
        }
    };
    let setup = setups::draw(1, 2);
    let fails = |ops: &[Op], setup: &Setup| difference(ops, setup, &tamper);
    let found = (0..100).find_map(|seed| {
        let ops = Generator::new(seed, Preset::ManyKeys).history(300);
        fails(&ops, &setup).map(|what| (ops, what))
    });
    let (ops, what) = found.expect("some history scans a key of 0xFF backward");
    let failure = shrink(Failure { ops, setup, what }, fails);
    assert_matches!(failure.ops.as_slice(),
            [Op::Run { batches, .. }, Op::Scan { backward: true, .. }]
                if matches!(batches.as_slice(), [batch] if batch.ops.len() == 1), "one write and one scan are left: {}",
        describe(&failure));
    let plain = setups::default_options(failure.setup.options[0].mode);
    assert_eq!(failure.setup.options, [plain.clone(), plain], "no option matters");
}
