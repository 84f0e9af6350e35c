//! `Db` against a `BTreeMap`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;

use bytes::Bytes;
use lsm_store::rng::SplitMix64;
use lsm_store::vfs::MemVfs;
use lsm_store::{
    Db, Error, Executor, Keep, Mode, Options, PartitionId, PartitionOptions, Range, Store,
};

fn in_memory() -> Db {
    let partition = PartitionOptions { name: "default".to_owned(), keep: Keep::NewestOnly };
    let options = Options { mode: Mode::Wal, ..Options::new(1, vec![partition]) };
    let store = Store::open(Arc::new(MemVfs::new(1)), "/db".as_ref(), options, Executor::Inline);
    Db::new(store.expect("the store opens"), PartitionId::DEFAULT)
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
