//! `Db` against a `BTreeMap`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use lsm_store::rng::SplitMix64;
use lsm_store::vfs::{CrashPolicy, MemVfs, RealVfs};
use lsm_store::{
    Db, Error, Executor, Keep, MAX_BATCH_BYTES, MAX_KEY_BYTES, Mode, Options, PartitionId,
    PartitionOptions, Range, Store, Tree,
};

fn open(vfs: &Arc<MemVfs>, partitions: &[&str]) -> Result<Db, Error> {
    let partition = |name: &&str| PartitionOptions { name: (*name).into(), keep: Keep::NewestOnly };
    let partitions = partitions.iter().map(partition).collect();
    let options = Options { mode: Mode::Wal, ..Options::new(1, partitions) };
    let store = Store::open(vfs.clone(), "/db".as_ref(), options, Executor::Inline)?;
    Ok(Db::new(store, PartitionId::DEFAULT))
}

fn in_memory() -> Db {
    open(&Arc::new(MemVfs::new(1)), &["default", "trees"]).expect("the store opens")
}

/// Returns up to three bytes around the point where a prefix's successor overflows.
fn key(rng: &mut SplitMix64) -> Bytes {
    (0..rng.below(4)).map(|_| u8::try_from(rng.below(4)).expect("a byte").wrapping_sub(2)).collect()
}

fn bound(rng: &mut SplitMix64) -> Bound<Bytes> {
    match rng.below(3) {
        0 => Bound::Unbounded,
        1 => Bound::Included(key(rng)),
        _ => Bound::Excluded(key(rng)),
    }
}

/// Takes entries from both ends at random, until they meet.
fn assert_same(
    rng: &mut SplitMix64,
    mut range: Range,
    mut model: impl DoubleEndedIterator<Item = (Bytes, Bytes)>,
) {
    loop {
        let (found, expected) = if rng.chance(1, 2) {
            (range.next(), model.next())
        } else {
            (range.next_back(), model.next_back())
        };
        assert_eq!(found.transpose().expect("a readable entry"), expected, "the next entry");
        if expected.is_none() {
            break;
        }
    }
    assert!(range.next().is_none() && range.next_back().is_none(), "it stays ended");
}

#[test]
fn behaves_like_an_ordered_map() {
    let (db, mut model, rng) = (in_memory(), BTreeMap::new(), &mut SplitMix64::new(1));
    for step in 0..1_000 {
        let (bounds, prefix, before) = ((bound(rng), bound(rng)), key(rng), model.clone());
        let (in_bounds, under_prefix) = (db.range(bounds.clone()), db.prefix(&prefix));

        let written = key(rng);
        if rng.chance(1, 3) {
            db.delete(&written).unwrap();
            model.remove(&written);
        } else {
            db.put(&written, step.to_string()).unwrap();
            model.insert(written.clone(), Bytes::from(step.to_string()));
        }
        if step % 50 == 0 {
            db.store().flush().unwrap();
        }
        if step % 200 == 0 {
            db.store().compact_all().unwrap();
        }

        assert_eq!(db.get(&written).unwrap().as_ref(), model.get(&written));
        let matching = |it: &(Bytes, Bytes)| bounds.contains(&it.0);
        assert_same(rng, in_bounds, before.clone().into_iter().filter(matching));
        assert_same(rng, under_prefix, before.into_iter().filter(|it| it.0.starts_with(&prefix)));
    }
}

#[test]
fn trees_batches_and_snapshots_behave_like_maps() {
    let (db, rng) = (in_memory(), &mut SplitMix64::new(2));
    // Some names are prefixes of others.
    let named = ["", "a", "ab", "b"].map(|name| db.tree(name).unwrap());
    let trees = Vec::from_iter(named.into_iter().chain([Tree::clone(&db)]));
    let mut models = vec![BTreeMap::<Bytes, Bytes>::new(); trees.len()];
    for step in 0..600 {
        let (snapshot, before, mut batch) = (db.snapshot(), models.clone(), db.batch());
        for number in 0..rng.below(12) {
            let at = usize::try_from(rng.below(5)).unwrap();
            let (tree, model, key) = (&trees[at], &mut models[at], key(rng));
            match rng.below(12) {
                0 => {
                    let bounds = (bound(rng), bound(rng));
                    batch.delete_range(tree, bounds.clone());
                    model.retain(|key, _| !bounds.contains(key));
                }
                1 => {
                    batch.delete_prefix(tree, &key);
                    model.retain(|other, _| !other.starts_with(&key));
                }
                2 => {
                    batch.delete(tree, &key).unwrap();
                    model.remove(&key);
                }
                _ => {
                    batch.put(tree, &key, format!("{step}.{number}")).unwrap();
                    model.insert(key, format!("{step}.{number}").into());
                }
            }
        }
        batch.commit().unwrap();
        if step % 20 == 0 {
            let (at, bounds) = (step / 20 % 5, (bound(rng), bound(rng)));
            let deleted = models[at].extract_if(.., |key, _| bounds.contains(key)).count();
            assert_eq!(trees[at].delete_range(bounds).unwrap(), deleted as u64);
            db.store().flush().unwrap();
        }
        for ((tree, model), before) in trees.iter().zip(&models).zip(before) {
            let (key, bounds) = (key(rng), (bound(rng), bound(rng)));
            assert_same(rng, tree.iter(), model.clone().into_iter());
            assert_eq!(tree.get(&key).unwrap().as_ref(), model.get(&key));
            assert_eq!(snapshot.get(tree, &key).unwrap().as_ref(), before.get(&key));
            let within = before.into_iter().filter(|it| bounds.contains(&it.0));
            assert_same(rng, snapshot.range(tree, bounds.clone()), within);
        }
    }
}

#[test]
fn range_delete_never_splits_a_concurrent_batch() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir).unwrap();
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 0..100 {
                let mut batch = db.batch();
                batch.put(&db, "latest", number.to_string()).unwrap();
                batch.put(&db, number.to_string(), "").unwrap();
                batch.commit().unwrap();
            }
        });
        while !writer.is_finished() {
            db.delete_prefix("").unwrap();
            let now = db.snapshot();
            assert_eq!(now.iter(&db).count() > 0, now.get(&db, "latest").unwrap().is_some());
        }
    });
}

#[test]
fn range_beyond_a_batch_is_deleted_in_several() {
    let db = in_memory();
    let count = (MAX_BATCH_BYTES / MAX_KEY_BYTES + 2) as u64;
    for number in 0..count {
        let mut key = number.to_be_bytes().to_vec();
        key.resize(MAX_KEY_BYTES, 0);
        db.put(key, "").unwrap();
    }
    let mut batch = db.batch();
    batch.delete_prefix(&db, "");
    assert_matches!(batch.commit(), Err(Error::TooLarge { .. }));
    assert_eq!(db.delete_prefix("").unwrap(), count);
    assert!(db.iter().next().is_none());
}

#[test]
fn partition_can_be_added_later() {
    for is_flushed in [false, true] {
        let vfs = Arc::new(MemVfs::new(1));
        let db = open(&vfs, &["default"]).unwrap();
        db.put("old", "1").unwrap();
        assert_matches!(db.tree("index"), Err(Error::InvalidArgument(_)));
        if is_flushed {
            db.store().flush().unwrap();
        }
        drop(db);

        let db = open(&vfs, &["default", "trees"]).unwrap();
        db.tree("index").unwrap().put("new", "2").unwrap();
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        drop(db);
        for other in [&["default"][..], &["trees", "default"], &["default", "other", "trees"]] {
            assert_matches!(open(&vfs, other), Err(Error::InvalidArgument(_)));
        }
        let db = open(&vfs, &["default", "trees"]).unwrap();
        db.store().flush().unwrap();
        assert_eq!(db.get("old").unwrap(), Some("1".into()));
        assert_eq!(db.tree("index").unwrap().get("new").unwrap(), Some("2".into()));
    }
}

#[test]
fn database_of_0_7_0_gets_named_trees() {
    let dir = tempfile::tempdir().unwrap();
    let partition = PartitionOptions { name: "default".to_owned(), keep: Keep::NewestOnly };
    let options = Options { mode: Mode::Wal, ..Options::new(9, vec![partition]) };
    let store = Store::open(Arc::new(RealVfs::new()), dir.path(), options, Executor::Threads);
    Db::new(store.unwrap(), PartitionId::DEFAULT).put("apple", "red").unwrap();

    Db::open(&dir).unwrap().tree(&"n".repeat(255)).unwrap().put("apple", "green").unwrap();
    let own = PartitionOptions { name: "own".to_owned(), keep: Keep::All };
    let db = Db::open_with(&dir, |options| options.partitions.push(own)).unwrap();
    assert_eq!(db.get("apple").unwrap(), Some("red".into()));
    assert_eq!(db.tree(&"n".repeat(255)).unwrap().get("apple").unwrap(), Some("green".into()));
    assert_matches!(db.tree(&"n".repeat(256)), Err(Error::TooLarge { .. }));
}

#[test]
#[should_panic = "another database"]
fn tree_of_another_database_is_refused() {
    drop(in_memory().batch().put(&in_memory(), "key", "value"));
}

#[test]
fn writes_survive_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    db.put("a", "1").unwrap();
    db.put("b", "2").unwrap();
    db.delete("b").unwrap();
    drop(db);
    let db = Db::open(dir.path()).unwrap();
    assert_eq!(Vec::from_iter(db.range("a"..).map(Result::unwrap)), [("a".into(), "1".into())]);
}

#[test]
fn range_ends_after_an_error() {
    let mut range = in_memory().store().view().prefix(PartitionId(9), "");
    assert_matches!(range.next_back(), Some(Err(Error::InvalidArgument(_))));
    assert!(range.next().is_none());
}
