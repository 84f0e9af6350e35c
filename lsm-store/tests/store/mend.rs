//! Repairs from other copies: a repaired store reads exactly as one that was never damaged, whatever garbage each copy
//! has dropped, and a store without a donor loses nothing more.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lsm_store::repair::{Donor, Page, Region, VersionId};
use lsm_store::rng::SplitMix64;
use lsm_store::vfs::{CrashPolicy, MemVfs, Vfs};
use lsm_store::{
    Damage, Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position, Result,
    Separation, SequenceNumber, Store,
};

const DATA: PartitionId = PartitionId(0);
const SCRATCH: &str = "/db/patch";
/// Small enough that most regions take several pages.
const PAGE_BYTES: usize = 300;

/// A store on its own disk.
struct Copy {
    vfs: MemVfs,
    store: Store,
}

fn open(vfs: &MemVfs) -> Result<Store> {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let options = Options {
        block_bytes: 200,
        index_partition_bytes: 64,
        table_bytes: 3000,
        l0_trigger: 3,
        cache_bytes: 0,
        ..Options::new(3, partitions)
    };
    Store::open(Arc::new(vfs.clone()), Path::new("/db"), options, Executor::Inline)
}

impl Copy {
    fn new(seed: u64) -> Self {
        let vfs = MemVfs::new(seed);
        let store = open(&vfs).unwrap();
        store.separate_values(Separation::new(100, 8)).unwrap();
        Self { vfs, store }
    }

    fn write(&self, sequence: u64, key: &str, value: Option<&[u8]>) {
        let position = Position { index: sequence, term: 1, extra: vec![] };
        let (mut run, key) = (self.store.begin_run(position).unwrap(), key.as_bytes());
        let op = value.map_or(Op::Delete { key }, |value| Op::Put { key, value });
        run.apply(DATA, SequenceNumber(sequence), &[op]).unwrap();
        run.publish().unwrap();
    }

    fn tables(&self) -> Vec<PathBuf> {
        let mut files = self.vfs.files();
        files.retain(|file| file.extension().is_some_and(|it| it == "sst"));
        files
    }

    /// Flips a bit in the file that holds `text`.
    fn flip(&self, text: &[u8]) {
        let find = |file: PathBuf| {
            let at = self.vfs.content(&file).unwrap().windows(text.len()).position(|it| it == text);
            Some((file, at?))
        };
        let (file, at) = self.tables().into_iter().find_map(find).expect("it is in a file");
        self.vfs.flip(&file, at as u64, 1).unwrap();
        self.scrub();
    }

    fn scrub(&self) {
        while !self.store.scrub_step(1 << 20).unwrap().pass_ended {}
    }

    fn repair(&self, donors: &[&Self]) -> Vec<Damage> {
        let mut donors = Donors { stores: donors.iter().map(|it| &it.store).collect(), bytes: 0 };
        self.store.repair(&mut donors, Path::new(SCRATCH)).unwrap()
    }

    fn get(&self, key: &str) -> Result<Option<Bytes>> {
        Ok(self.store.get(DATA, key.as_bytes())?.map(|found| found.value))
    }
}

struct Donors<'a> {
    stores: Vec<&'a Store>,
    bytes: usize,
}

impl Donor for Donors<'_> {
    fn region(&mut self, region: &Region, after: Option<&VersionId>) -> Option<Page> {
        let page =
            self.stores.iter().find_map(|it| it.read_region(region, after, PAGE_BYTES).ok())?;
        self.bytes += page.entries.iter().flat_map(|it| &it.value).map(Bytes::len).sum::<usize>();
        Some(page)
    }

    fn values(&mut self, partition: PartitionId, wanted: &[VersionId]) -> Vec<Option<Bytes>> {
        let read =
            |store: &&Store| store.read_values(partition, &wanted[..1], PAGE_BYTES).remove(0);
        let value = self.stores.iter().find_map(read);
        self.bytes += value.as_ref().map_or(0, Bytes::len);
        vec![value]
    }
}

/// Returns a value that is found in no other version, and does not compress.
fn value(sequence: u64, len: usize) -> Vec<u8> {
    let mut rng = SplitMix64::new(sequence);
    (0..len).map(|_| u8::try_from(rng.below(256)).unwrap()).collect()
}

type Rows = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;
type Change = (Vec<u8>, u64, Option<Bytes>);

/// Returns the state at each readable sequence number, from scans and from lookups, and the changes since the floor.
fn history(store: &Store) -> (Vec<Rows>, Vec<Change>) {
    let (floor, last) = (store.floor(DATA), store.last_sequence(DATA));
    let state = |sequence| {
        let view = store.view_at(DATA, SequenceNumber(sequence)).unwrap();
        let (mut iter, mut rows) = (view.iter(DATA, Unbounded, Unbounded).unwrap(), Rows::new());
        while iter.next().unwrap() {
            rows.insert(iter.key().to_vec(), (iter.sequence().0, iter.value().to_vec()));
        }
        for key in (0..KEYS).map(|number| key(number).into_bytes()) {
            let found = view.get(DATA, &key).unwrap().map(|it| (it.sequence.0, it.value.to_vec()));
            assert_eq!(
                found.as_ref(),
                rows.get(&key),
                "a lookup differs from the scan at {sequence}"
            );
        }
        rows
    };
    let states = (floor.0..=last.0).step_by(17).chain([last.0]).map(state).collect();
    let since = SequenceNumber(floor.0.max(1));
    let mut changes = store.view().changes(DATA, since, Unbounded, Unbounded).unwrap();
    let (mut events, mut is_valid) = (Vec::new(), changes.seek_to_first().unwrap());
    while is_valid {
        events.push((changes.key().to_vec(), changes.sequence().0, changes.value_bytes()));
        is_valid = changes.next().unwrap();
    }
    (states, events)
}

const KEYS: u64 = 60;

fn key(number: u64) -> String {
    format!("key/{number:03}")
}

/// Writes one random history to all copies, each of which flushes and drops garbage at its own times.
fn fill(copies: &[&Copy], rng: &mut SplitMix64) {
    let has_floor = rng.below(4) > 0;
    for sequence in 1..=300 + rng.below(200) {
        let (key, len) =
            (key(rng.below(KEYS)), [20, 20, 150][usize::try_from(rng.below(3)).unwrap()]);
        let value = (rng.below(3) > 0).then(|| value(sequence, len));
        let floor =
            (has_floor && rng.below(60) == 0).then(|| sequence - rng.below(sequence.min(40)));
        for copy in copies {
            copy.write(sequence, &key, value.as_deref());
            if let Some(floor) = floor {
                copy.store.set_floor_keeping_deletes(DATA, SequenceNumber(floor)).unwrap();
            }
            match rng.below(200) {
                0..8 => drop(copy.store.flush().unwrap()),
                8 => copy.store.reclaim(1, || false).unwrap(),
                _ => {}
            }
        }
    }
    for copy in copies {
        copy.store.flush().unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn repaired_store_equals_its_donor() {
    let mut repaired = 0;
    for seed in 0..150 {
        let mut rng = SplitMix64::new(seed);
        let (mut damaged, donor) = (Copy::new(1), Copy::new(2));
        fill(&[&damaged, &donor], &mut rng);
        if rng.below(2) == 0 {
            donor.store.reclaim(1, || false).unwrap();
        }
        let tables = damaged.tables();
        let file = &tables[usize::try_from(rng.below(tables.len() as u64)).unwrap()];
        let len = damaged.vfs.content(file).unwrap().len() as u64;
        damaged.store.close().unwrap();
        match rng.below(5) {
            0 => damaged.vfs.replace(file, b"overwritten").unwrap(),
            flips => (0..flips).for_each(|_| damaged.vfs.flip(file, rng.below(len), 1).unwrap()),
        }
        damaged.store = open(&damaged.vfs).unwrap();
        damaged.scrub();
        repaired += u32::from(damaged.store.is_damaged());
        assert_eq!(damaged.repair(&[&donor]), [], "seed {seed}");
        assert!(!damaged.store.is_damaged(), "seed {seed}: {:?}", damaged.store.damage());
        damaged.store.verify().unwrap();
        assert!(history(&damaged.store) == history(&donor.store), "seed {seed}");
        damaged.store.reclaim(1, || false).unwrap();
        assert!(history(&damaged.store) == history(&donor.store), "seed {seed}, after a rewrite");
    }
    assert!(repaired > 140, "only {repaired} stores were damaged");
}

/// Returns copies with one version of each key, of `len` bytes. Key `n` has sequence number `n + 1`.
fn equal_copies<const N: usize>(len: usize) -> [Copy; N] {
    std::array::from_fn(|seed| {
        let copy = Copy::new(seed as u64);
        (0..KEYS).for_each(|n| copy.write(n + 1, &key(n), Some(&value(n + 1, len))));
        copy.store.flush().unwrap();
        copy
    })
}

#[test]
fn only_the_lost_versions_are_fetched() {
    for (len, bytes_max) in [(150, 150), (20, 200)] {
        let [damaged, donor] = equal_copies(len);
        damaged.flip(&value(30, len)[10..]);
        let mut donors = Donors { stores: vec![&donor.store], bytes: 0 };
        assert_eq!(damaged.store.repair(&mut donors, Path::new(SCRATCH)).unwrap(), []);
        assert!((len..=bytes_max).contains(&donors.bytes), "{} bytes", donors.bytes);
        assert_eq!(damaged.get(&key(29)).unwrap().unwrap(), value(30, len));
        assert!(!damaged.vfs.exists(Path::new(SCRATCH)).unwrap(), "the patch is removed");
    }
}

#[test]
fn damaged_copies_repair_each_other() {
    // Neighbouring blob values, and inline values in different blocks.
    for (len, sequences) in [(150, [30, 31, 32]), (20, [5, 30, 55])] {
        let copies: [Copy; 3] = equal_copies(len);
        copies.iter().zip(sequences).for_each(|(copy, at)| copy.flip(&value(at, len)[10..]));
        let [one, two, three] = &copies;
        for (copy, donors) in [(one, [two, three]), (two, [three, one]), (three, [one, two])] {
            assert_eq!(copy.repair(&donors), []);
        }
        assert!(
            copies.iter().all(|it| history(&it.store) == history(&equal_copies::<1>(len)[0].store))
        );
    }
}

#[test]
fn value_comes_from_a_donor_that_has_lost_its_reference() {
    let [mut no_table, no_value] = equal_copies(150);
    no_value.flip(&value(30, 150)[10..]);
    let files = no_table.tables();
    no_table.store.close().unwrap();
    for file in files {
        // Only blob files hold whole values.
        let content = no_table.vfs.content(&file).unwrap();
        if !(1..=KEYS).any(|n| content.windows(150).any(|it| it == value(n, 150))) {
            no_table.vfs.unlink(&file).unwrap();
        }
    }
    no_table.store = open(&no_table.vfs).unwrap();
    assert!(no_table.get(&key(29)).is_err());
    assert_eq!(no_value.repair(&[&no_table]), []);
    assert_eq!(no_table.repair(&[&no_value]), []);
    assert!(history(&no_table.store) == history(&equal_copies::<1>(150)[0].store));
}

#[test]
fn lost_table_is_pieced_together_from_damaged_donors() {
    let [mut lost, one, two] = equal_copies(20);
    one.flip(&value(10, 20)[10..]);
    two.flip(&value(50, 20)[10..]);
    lost.store.close().unwrap();
    lost.vfs
        .files()
        .iter()
        .filter(|it| it.extension().is_some_and(|it| it == "sst"))
        .for_each(|file| lost.vfs.unlink(file).unwrap());
    lost.store = open(&lost.vfs).unwrap();
    assert_eq!(lost.repair(&[&one, &two]), []);
    assert!(history(&lost.store) == history(&equal_copies::<1>(20)[0].store));
}

#[test]
fn value_comes_from_a_donor_that_is_behind_the_floor() {
    let [damaged, behind] = equal_copies(150);
    damaged.write(100, "later", Some(b"value"));
    damaged.store.set_floor(DATA, SequenceNumber(100)).unwrap();
    damaged.store.flush().unwrap();
    damaged.flip(&value(30, 150)[10..]);
    assert_eq!(damaged.repair(&[&behind]), []);
    assert_eq!(damaged.get(&key(29)).unwrap().unwrap(), value(30, 150));
}

#[test]
fn donor_with_less_history_is_refused() {
    let [damaged, ahead] = equal_copies(20);
    ahead.write(100, &key(29), None);
    ahead.store.set_floor(DATA, SequenceNumber(100)).unwrap();
    ahead.store.flush().unwrap();
    ahead.store.reclaim(1, || false).unwrap();
    damaged.flip(&value(30, 20)[10..]);
    assert_eq!(damaged.repair(&[&ahead]).len(), 1);
    assert!(damaged.get(&key(29)).is_err(), "the key must not look deleted");
}

#[test]
fn value_without_a_copy_is_named_and_ends_with_its_history() {
    let [damaged] = equal_copies(150);
    damaged.flip(&value(30, 150)[10..]);
    for _attempt in 0..2 {
        let missing = damaged.repair(&[]);
        let ranges: Vec<_> = missing.into_iter().map(|it| (it.smallest, it.largest)).collect();
        assert_eq!(ranges, [(key(29).into_bytes(), key(29).into_bytes())]);
        for number in 0..KEYS {
            assert_eq!(damaged.get(&key(number)).is_ok(), number != 29, "key {number}");
        }
    }
    damaged.write(100, &key(29), Some(b"rewritten"));
    damaged.store.set_floor(DATA, SequenceNumber(100)).unwrap();
    assert_eq!(damaged.repair(&[]).len(), 1, "the replay after a crash would need the old value");
    damaged.store.flush().unwrap();
    assert_eq!(damaged.repair(&[]), []);
    assert!(!damaged.store.is_damaged());
}

#[test]
fn crash_during_a_repair_loses_nothing() {
    for len in [20, 150] {
        let [original, donor] = equal_copies(len);
        original.flip(&value(30, len)[10..]);
        original.store.close().unwrap();
        for (call, policy) in (0..).zip(CrashPolicy::ALL.iter().cycle()) {
            let vfs = original.vfs.fork();
            let store = open(&vfs).unwrap();
            vfs.crash_at(vfs.mutating_calls() + call);
            let mut donors = Donors { stores: vec![&donor.store], bytes: 0 };
            let _interrupted = store.repair(&mut donors, Path::new(SCRATCH)).is_err();
            let is_complete = !vfs.has_stopped();
            drop(store);
            vfs.crash(*policy, call);
            let copy = Copy { store: open(&vfs).unwrap(), vfs };
            assert_eq!(copy.repair(&[&donor]), [], "call {call}");
            assert!(history(&copy.store) == history(&donor.store), "call {call}");
            if is_complete {
                assert!(call > 5, "a repair has several steps");
                break;
            }
        }
    }
}

#[test]
fn many_values_without_a_copy_are_reported_as_a_range() {
    let [damaged] = equal_copies(150);
    (1..=KEYS).for_each(|sequence| damaged.flip(&value(sequence, 150)[10..]));
    let missing = damaged.repair(&[]);
    assert!((missing.len() as u64) < KEYS, "{} ranges", missing.len());
    for key in (0..KEYS).map(|number| key(number).into_bytes()) {
        assert!(missing.iter().any(|it| it.smallest <= key && key <= it.largest));
    }
}
