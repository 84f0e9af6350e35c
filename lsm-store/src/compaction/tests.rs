//! Tests of the picker on a simulated partition. Tables are lists of versions, concurrent jobs finish in any order, and
//! every key is checked against a model after each step.

use std::collections::{BTreeMap, BTreeSet};

use lsm_table::internal_key::Kind;
use lsm_table::rng::SplitMix64;
use lsm_table::types::FileNumber;

use crate::compaction::claims::{ClaimId, Claims};
use crate::compaction::gc::{GcDecision, KeyGc};
use crate::compaction::manual::{self, KeyRange, Manual};
use crate::compaction::picker::{Method, Pick, PickOptions, depth, pick};
use crate::compaction::shape::{RunInfo, Shape, TableInfo};
use crate::options::LEVELS;

/// Versions of keys, newest first within a key.
type Entries = Vec<(u8, u64, Kind)>;

const KEYS: u64 = 40;
const SEEDS: u64 = 30;
/// Bytes of an entry.
const ENTRY: u64 = 10;

#[derive(Clone, Debug)]
struct SimTable {
    level: usize,
    epoch: u64,
    keys: (Vec<u8>, Vec<u8>),
    entries: Entries,
}

struct Running {
    claim: ClaimId,
    pick: Pick,
    bound: u64,
    /// The key ranges outside the inputs that could hold older versions when the job started.
    older: Vec<(Vec<u8>, Vec<u8>)>,
}

struct World {
    rng: SplitMix64,
    options: PickOptions,
    tables: BTreeMap<FileNumber, SimTable>,
    /// Quarantined tables.
    damaged: BTreeSet<FileNumber>,
    claims: Claims,
    running: Vec<Running>,
    next_number: u64,
    sequence: u64,
    model: BTreeMap<u8, (u64, Kind)>,
    done: BTreeMap<&'static str, u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = SplitMix64::new(seed);
        let options = PickOptions {
            l0_trigger: 1 + usize::try_from(rng.below(4)).expect("small"),
            level_ratio: 2 + rng.below(3),
            base_level_bytes: ENTRY * (2 + rng.below(8)),
            table_bytes: ENTRY * (1 + rng.below(6)),
            compressed_from: usize::try_from(rng.below(8)).expect("small"),
        };
        Self {
            rng,
            options,
            tables: BTreeMap::new(),
            damaged: BTreeSet::new(),
            claims: Claims::default(),
            running: Vec::new(),
            next_number: 1,
            sequence: 0,
            model: BTreeMap::new(),
            done: BTreeMap::new(),
        }
    }

    fn shape<R>(&self, inspect: impl FnOnce(&Shape<'_>) -> R) -> R {
        let info = |(number, t): (&FileNumber, &'_ SimTable)| -> (usize, u64, FileNumber) {
            (t.level, t.epoch, *number)
        };
        let mut order: Vec<_> = self.tables.iter().map(info).collect();
        order.sort_by_key(|(_, _, n)| self.tables[n].keys.0.clone());
        let table = |n: &FileNumber| {
            let t = &self.tables[n];
            let mut garbage = 0;
            let mut last = None;
            for (key, _, kind) in &t.entries {
                garbage += u64::from(last == Some(*key) || *kind == Kind::Delete);
                last = Some(*key);
            }
            let deletes = t.entries.iter().filter(|e| e.2 == Kind::Delete).count() as u64;
            TableInfo {
                number: *n,
                bytes: t.entries.len() as u64 * ENTRY,
                smallest: &t.keys.0,
                largest: &t.keys.1,
                entries: t.entries.len() as u64,
                deletes,
                garbage,
                dense: deletes * 2 > t.entries.len() as u64,
                quarantined: self.damaged.contains(n),
            }
        };
        let mut runs: BTreeMap<u64, RunInfo<'_>> = BTreeMap::new();
        let mut levels = vec![Vec::new(); LEVELS];
        for (level, epoch, number) in &order {
            if *level == 0 {
                let run = runs.entry(*epoch).or_default();
                run.epoch = *epoch;
                run.tables.push(table(number));
            } else {
                levels[*level].push(table(number));
            }
        }
        inspect(&Shape { runs: runs.into_values().rev().collect(), levels })
    }

    /// Writes entries into tables of random size, cutting only between user keys.
    fn write(&mut self, level: usize, epoch: u64, entries: &Entries) {
        let mut tables: Vec<Entries> = Vec::new();
        for entry in entries {
            let size = 1 + self.rng.below(6);
            match tables.last_mut() {
                Some(t) if (t.len() as u64) < size || t.last().is_some_and(|l| l.0 == entry.0) => {
                    t.push(*entry);
                }
                _ => tables.push(vec![*entry]),
            }
        }
        for entries in tables {
            let keys = (vec![entries[0].0], vec![entries[entries.len() - 1].0]);
            let table = SimTable { level, epoch, keys, entries };
            self.tables.insert(FileNumber(self.next_number), table);
            self.next_number += 1;
        }
    }

    fn flush(&mut self) {
        let sequential = self.rng.chance(1, 4);
        let count = 1 + self.rng.below(12);
        let start = self.rng.below(KEYS);
        let mut entries: BTreeMap<(u8, std::cmp::Reverse<u64>), Kind> = BTreeMap::new();
        for i in 0..count {
            let key = if sequential { (start + i) % KEYS } else { self.rng.below(KEYS) };
            let key = u8::try_from(key).expect("small");
            self.sequence += 1;
            let kind = if self.rng.chance(1, 3) { Kind::Delete } else { Kind::Value };
            entries.insert((key, std::cmp::Reverse(self.sequence)), kind);
            self.model.insert(key, (self.sequence, kind));
        }
        let epochs = self.tables.values().filter(|t| t.level == 0).map(|t| t.epoch);
        let epoch = epochs.max().unwrap_or(0) + 1;
        let entries = entries.into_iter().map(|((key, seq), kind)| (key, seq.0, kind)).collect();
        self.write(0, epoch, &entries);
    }

    fn start(&mut self, pick: Pick) {
        let claim = self.claims.take(pick.claim(0));
        let inputs: BTreeSet<FileNumber> = pick.tables().collect();
        assert!(self.damaged.is_disjoint(&inputs), "a damaged table is an input: {pick:?}");
        let oldest = inputs.iter().map(|n| self.tables[n].epoch).min();
        let older = |(number, t): &(&FileNumber, &SimTable)| {
            let older_run = pick.output_level == 0 && t.level == 0 && Some(t.epoch) < oldest;
            !inputs.contains(number) && (t.level > pick.output_level || older_run)
        };
        let older = self.tables.iter().filter(older).map(|(_, t)| t.keys.clone()).collect();
        self.running.push(Running { claim, pick, bound: self.sequence, older });
    }

    /// Finishes a job as the store does, using the state captured when it started.
    fn finish(&mut self, at: usize) {
        let Running { claim, pick, bound, older } = self.running.swap_remove(at);
        let numbers: Vec<_> = pick.tables().collect();
        let name = match pick.method {
            Method::Move => "move",
            Method::Merge if pick.inputs[0].0 == 0 => "level 0 down",
            Method::Merge if pick.inputs.len() > 2 => "several levels",
            Method::Merge if pick.inputs[0].0 == pick.output_level => "in place",
            Method::Merge => "down",
            Method::Level0 { .. } => "within level 0",
        };
        *self.done.entry(name).or_default() += 1;
        let inputs: Vec<SimTable> = numbers
            .iter()
            .map(|n| self.tables.remove(n).expect("claimed, so still there"))
            .collect();
        if let Method::Level0 { epoch } = pick.method {
            assert!(inputs.iter().any(|t| t.epoch == epoch), "the epoch of an input");
        }
        if pick.method == Method::Move {
            for (number, table) in numbers.into_iter().zip(inputs) {
                let level = pick.output_level;
                self.tables.insert(number, SimTable { level, epoch: 0, ..table });
            }
        } else {
            let older = |key: u8| older.iter().any(|(from, to)| from[0] <= key && key <= to[0]);
            let mut entries: Entries = inputs.into_iter().flat_map(|t| t.entries).collect();
            entries.sort_by_key(|(key, sequence, _)| (*key, std::cmp::Reverse(*sequence)));
            let mut kept = Entries::new();
            let mut key_gc = KeyGc::new(bound);
            let mut current = None;
            for (key, sequence, kind) in entries {
                if current != Some(key) {
                    current = Some(key);
                    key_gc = KeyGc::new(bound);
                }
                if key_gc.next(sequence, kind, || older(key)) == GcDecision::Keep {
                    kept.push((key, sequence, kind));
                }
            }
            let epoch = match pick.method {
                Method::Level0 { epoch } => epoch,
                Method::Merge | Method::Move => 0,
            };
            self.write(pick.output_level, epoch, &kept);
        }
        self.claims.release(claim);
        self.check();
    }

    /// Checks that no level has overlapping tables and that every key matches the model.
    fn check(&self) {
        self.shape(|shape| {
            let lists = shape.runs.iter().map(|r| &r.tables).chain(&shape.levels);
            for tables in lists.clone() {
                for (a, b) in tables.iter().zip(tables.iter().skip(1)) {
                    assert!(a.largest < b.smallest, "{a:?} and {b:?} overlap");
                }
            }
            for key in 0..u8::try_from(KEYS).expect("small") {
                let found = lists.clone().find_map(|tables| {
                    let at = tables
                        .iter()
                        .find(|t| t.smallest <= &[key][..] && &[key][..] <= t.largest)?;
                    self.tables[&at.number].entries.iter().find(|e| e.0 == key).copied()
                });
                let live = |kind: Kind, sequence| (kind == Kind::Value).then_some(sequence);
                let found = found.and_then(|(_, sequence, kind)| live(kind, sequence));
                let expected =
                    self.model.get(&key).and_then(|(sequence, kind)| live(*kind, *sequence));
                assert_eq!(found, expected, "key {key}");
            }
        });
    }

    fn pick(&self) -> Option<Pick> {
        self.shape(|shape| pick(shape, &self.options, 0, &self.claims))
    }

    fn manual(&self, range: KeyRange<'_>) -> Manual {
        self.shape(|shape| manual::next(shape, &self.options, 0, &self.claims, range))
    }

    fn finish_any(&mut self) {
        let at = self.rng.below(self.running.len() as u64);
        self.finish(usize::try_from(at).expect("small"));
    }

    /// Runs jobs until none is due.
    fn settle(&mut self, concurrency: usize) {
        for _ in 0..2000 {
            let picked = (self.running.len() < concurrency).then(|| self.pick()).flatten();
            match picked {
                Some(pick) => self.start(pick),
                None if self.running.is_empty() => return,
                None => self.finish_any(),
            }
        }
        panic!("picking does not terminate: {:?}", self.done);
    }
}

fn seeds() -> Vec<u64> {
    let one = std::env::var("SEED").ok().and_then(|s| s.parse().ok());
    one.map_or_else(|| (0..SEEDS).collect(), |seed| vec![seed])
}

/// Runs `scenario` for each seed, and reports a failing seed so that it can be replayed.
fn each_seed(
    scenario: impl Fn(&mut World) + std::panic::RefUnwindSafe,
) -> BTreeMap<&'static str, u64> {
    let mut done = BTreeMap::new();
    for seed in seeds() {
        let outcome = std::panic::catch_unwind(|| {
            let mut world = World::new(seed);
            scenario(&mut world);
            world.done
        });
        let Ok(outcome) = outcome else {
            panic!("seed {seed} fails; replay it with SEED={seed}");
        };
        outcome.into_iter().for_each(|(name, count)| *done.entry(name).or_default() += count);
    }
    done
}

#[test]
fn concurrent_jobs_preserve_reads() {
    let done = each_seed(|world| {
        for _ in 0..150 {
            let choice = world.rng.below(5);
            match choice {
                0 | 1 => world.flush(),
                2 if !world.running.is_empty() => world.finish_any(),
                _ if world.running.len() < 4 => {
                    if let Some(pick) = world.pick() {
                        world.start(pick);
                    }
                }
                _ => world.finish_any(),
            }
            world.check();
        }
    });
    for kind in ["move", "level 0 down", "in place", "down", "within level 0"] {
        assert!(seeds().len() < 2 || done.contains_key(kind), "no job of kind {kind}: {done:?}");
    }
}

#[test]
fn picking_terminates() {
    each_seed(|world| {
        for _ in 0..30 {
            (0..world.rng.below(8)).for_each(|_| world.flush());
            let concurrency = 1 + usize::try_from(world.rng.below(3)).expect("small");
            world.settle(concurrency);
            assert_eq!(world.pick(), None, "nothing due");
            let runs = world.tables.values().filter(|t| t.level == 0).map(|t| t.epoch);
            let runs = runs.collect::<BTreeSet<_>>().len();
            assert!(runs <= 2 * world.options.l0_trigger + 1, "{runs} runs left");
        }
    });
}

#[test]
fn level_0_stays_shallow_above_damage() {
    let done = each_seed(|world| {
        (0..4).for_each(|_| world.flush());
        if world.rng.chance(1, 2) {
            world.settle(2);
        }
        let present: Vec<_> = world.tables.keys().copied().collect();
        for _ in 0..=world.rng.below(2) {
            let at = usize::try_from(world.rng.below(present.len() as u64)).expect("small");
            world.damaged.insert(present[at]);
        }
        let (mut max_depth, trigger) = (0, world.options.l0_trigger);
        for _ in 0..150 {
            world.flush();
            world.settle(2);
            max_depth = max_depth.max(world.shape(|shape| {
                let tables = shape.runs.iter().flat_map(|run| &run.tables);
                depth(tables.map(|t| (t.smallest, t.largest)), shape.runs.len(), 0)
            }));
        }
        assert!(max_depth <= 2 * trigger + 8, "{max_depth} deep with a trigger of {trigger}");
        assert!(world.damaged.iter().all(|n| world.tables.contains_key(n)), "still there");
    });
    assert!(seeds().len() < 2 || done.contains_key("within level 0"), "{done:?}");
}

#[test]
fn manual_compaction_leaves_only_live_versions() {
    let done = each_seed(|world| {
        for _ in 0..40 {
            world.flush();
            if world.rng.chance(1, 2) {
                world.settle(2);
            }
        }
        // The manual compaction must wait for a running job.
        if let Some(pick) = world.pick() {
            world.start(pick);
        }
        loop {
            match world.manual(KeyRange { smallest: None, largest: None }) {
                Manual::Job(pick) => {
                    world.start(pick);
                    let last = world.running.len() - 1;
                    world.finish(last);
                }
                Manual::Blocked => world.finish_any(),
                Manual::Done => break,
            }
        }
        while !world.running.is_empty() {
            world.finish_any();
        }
        let left: Vec<_> = world.tables.values().collect();
        assert!(left.iter().all(|t| t.level == LEVELS - 1), "all in the last level");
        let live = world.model.values().filter(|(_, kind)| *kind == Kind::Value).count();
        assert_eq!(left.iter().map(|t| t.entries.len()).sum::<usize>(), live, "no garbage");
    });
    assert!(seeds().len() < 2 || done.contains_key("several levels"), "{done:?}");
}

#[test]
fn manual_compaction_moves_range_to_last_level() {
    each_seed(|world| {
        for _ in 0..20 {
            world.flush();
            world.settle(1);
        }
        let (smallest, largest) = ([10_u8], [19_u8]);
        let range = KeyRange { smallest: Some(&smallest), largest: Some(&largest) };
        while let Manual::Job(pick) = world.manual(range) {
            world.start(pick);
            world.finish(0);
        }
        for table in world.tables.values() {
            let touches = table.keys.0 <= largest.to_vec() && smallest.to_vec() <= table.keys.1;
            assert!(!touches || table.level == LEVELS - 1, "{table:?} is not in the last level");
        }
    });
}
