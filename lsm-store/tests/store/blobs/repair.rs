//! Damage to a blob file costs only the values in it, and is repaired or salvaged like damage to a table.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::vfs::{MemVfs, Vfs};
use lsm_store::{Damage, Error, KeyRange, Mode, Op, Options, Position, Store};

use super::{
    DATA, KEYS, churn, content, discard_history, files_with, key, open, open_at, options, send,
    separated, value, write,
};
use crate::commit::commit;
use crate::survive::no_orphans;

/// Returns the disk of a closed store, and an open intact copy of it.
fn twins() -> (MemVfs, Store) {
    let vfs = MemVfs::new(1);
    churn(&separated(&vfs));
    let intact = open_at(&vfs.fork(), "/db", Options { uid_seed: 1, ..options() });
    (vfs, intact)
}

/// Damages the value of a key that was written only once, and returns its file.
fn damage_value(vfs: &MemVfs, n: u64) -> PathBuf {
    let (file, at) = files_with(vfs, &value(n + 1)).remove(0);
    vfs.flip(&file, at + 100, 4).expect("there");
    file
}

fn scrub(store: &Store) -> Vec<Damage> {
    while !store.scrub_step(1 << 20).expect("scrubs").pass_ended {}
    store.damage().expect("lists")
}

fn repair(store: &Store, from: &Store, range: &KeyRange) {
    let export = from.export_range(range, from.last_sequence(DATA), Path::new("/export"));
    let export = export.expect("exports");
    let (staged, _) = send(&export, store);
    store.excise_and_ingest(&staged).expect("ingests");
    export.remove().expect("removes");
}

fn check_repaired(vfs: &MemVfs, store: &Store, intact: &Store) {
    assert_eq!(store.damage().expect("lists"), [], "the damaged file is gone");
    assert_eq!(content(store).expect("reads"), content(intact).expect("reads"), "repaired");
    store.verify().expect("verifies");
    store.flush().expect("runs the background work");
    assert_eq!(store.metrics().blobs.tables_to_convert, 0, "the values are separated again");
    assert_eq!(content(store).expect("reads"), content(intact).expect("reads"), "converted");
    let is_staged = |path: &PathBuf| path.starts_with("/db/incoming");
    vfs.files().into_iter().filter(is_staged).for_each(|path| vfs.unlink(&path).expect("there"));
    no_orphans(vfs, store, "repaired");
}

#[test]
fn damaged_values_are_repaired_one_at_a_time() {
    let (vfs, intact) = twins();
    let file = damage_value(&vfs, 3);
    assert_eq!(damage_value(&vfs, 6), file, "both in one file");
    let store = open(&vfs);
    let damage = scrub(&store);
    let [first, second] = &damage[..] else { unreachable!("{damage:?}") };
    assert!(first.file == file && first.range().contains(&key(3)), "{first:?}");
    assert!(!first.range().contains(&key(6)) && second.range().contains(&key(6)), "{damage:?}");
    for n in 0..KEYS {
        assert_eq!(store.get(DATA, &key(n)).is_err(), n == 3 || n == 6, "key {n}");
    }
    assert_matches!(store.checkpoint(Path::new("/copy")), Err(Error::Corruption { .. }));
    repair(&store, &intact, &first.range());
    assert!(store.get(DATA, &key(3)).is_ok() && store.get(DATA, &key(6)).is_err());
    assert!(store.damage().expect("lists").contains(second), "still known");
    repair(&store, &intact, &second.range());
    check_repaired(&vfs, &store, &intact);
}

#[test]
fn missing_blob_file_is_repaired() {
    let (vfs, intact) = twins();
    let file = damage_value(&vfs, 3);
    vfs.unlink(&file).expect("there");
    let store = open(&vfs);
    assert_matches!(store.get(DATA, &key(3)), Err(Error::Corruption { file: it, .. }) if it == file);
    let damage = store.damage().expect("lists");
    let [damage] = &damage[..] else { unreachable!("{damage:?}") };
    repair(&store, &intact, &damage.range());
    check_repaired(&vfs, &store, &intact);
}

#[test]
fn damaged_blob_file_blocks_no_other_work() {
    let (vfs, _) = twins();
    let file = damage_value(&vfs, 3);
    let store = open(&vfs);
    discard_history(&store);
    // The first collection finds the damage, and later ones avoid the file.
    assert_matches!(store.reclaim(1, || false), Err(Error::Corruption { .. }));
    store.compact_all().expect("compacts");
    assert!(store.metrics().blobs.bytes_relocated > 0 && vfs.exists(&file).expect("checks"));
    write(&store, 0..KEYS);
    discard_history(&store);
    store.compact_all().expect("compacts");
    assert_eq!(store.damage().expect("lists"), [], "overwriting the values releases the file");
}

#[test]
fn salvage_loses_only_the_damaged_value() {
    for has_manifest in [true, false] {
        let (vfs, intact) = twins();
        let file = damage_value(&vfs, 3);
        let is_manifest = |path: &PathBuf| path.to_string_lossy().contains("MANIFEST");
        for path in vfs.files().into_iter().filter(|path| is_manifest(path) && !has_manifest) {
            vfs.unlink(&path).expect("there");
        }
        let salvaged = Store::salvage(
            Arc::new(vfs.clone()),
            Path::new("/db"),
            &options(),
            Path::new("/saved"),
        );
        let salvaged = salvaged.expect("salvages");
        let lost: Vec<_> =
            salvaged.lost.iter().map(|it| (&it.smallest, &it.largest, &it.file)).collect();
        assert_eq!(lost, [(&key(3), &key(3), &file)], "manifest: {has_manifest}");
        assert_eq!((salvaged.tables_in_part, salvaged.manifest.is_none()), (1, has_manifest));
        let saved = open_at(&vfs, "/saved", options());
        let mut expected = content(&intact).expect("reads");
        expected.remove(&key(3));
        assert_eq!(content(&saved).expect("reads"), expected, "manifest: {has_manifest}");
        saved.verify().expect("verifies");
    }
}

#[test]
fn lost_table_costs_a_bounded_share_of_the_values() {
    const COUNT: u64 = 100;
    let (vfs, large) = (MemVfs::new(1), Vec::from_iter((1..=16).flat_map(value)));
    let store = separated(&vfs);
    for index in 1..=COUNT {
        let put = Op::Put { key: &key(index * 37 % COUNT), value: &large };
        commit(&store, Mode::External, Position { index, ..Position::default() }, &[(DATA, put)]);
    }
    store.flush().expect("flushes");
    store.compact_all().expect("compacts");
    drop(store);
    let is_table = |path: &PathBuf| {
        path.starts_with("/db/sst") && vfs.content(path).expect("listed").len() < large.len()
    };
    let unreadable_without = |table: PathBuf| {
        let vfs = vfs.fork();
        vfs.unlink(&table).expect("there");
        let store = open(&vfs);
        (0..COUNT).filter(|n| store.get(DATA, &key(*n)).is_err()).count()
    };
    let most = vfs.files().into_iter().filter(is_table).map(unreadable_without).max();
    // An aligned table may have twice the target size.
    assert!(most.is_some_and(|keys| (1..=17).contains(&keys)), "{most:?} of {COUNT} keys");
}
