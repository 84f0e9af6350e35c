//! Values that are left to the page cache of the real file system.

use std::assert_matches;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::vfs::{RealVfs, Vfs};
use lsm_store::{Error, Executor, Options, Store};

use super::{DATA, KEYS, SEPARATION, VALUE_BYTES, content, key, options, value, write};

/// Returns a store whose values have all been read, and the file and offset of the first one.
fn warmed(dir: &Path) -> (Store, PathBuf, u64) {
    let options = Options { cache_bytes: 8 << 20, ..options() };
    let store = Store::open(Arc::new(RealVfs), dir, options, Executor::Inline).expect("opens");
    store.separate_values(SEPARATION).expect("separates");
    write(&store, 0..KEYS);
    content(&store).expect("scans");
    (0..KEYS).for_each(|n| drop(store.view().get(DATA, &key(n)).expect("reads")));
    let first = value(1);
    let locate = |path: PathBuf| {
        let at =
            fs::read(&path).expect("listed").windows(VALUE_BYTES).position(|it| it == first)?;
        Some((path, at as u64))
    };
    let files = RealVfs.list(&dir.join("sst")).expect("lists");
    let (path, offset) = files.into_iter().find_map(locate).expect("stored");
    (store, path, offset)
}

/// Returns whether the file system has non-blocking reads, which tmpfs and macOS lack.
fn has_cached_reads(path: &Path) -> bool {
    RealVfs.open_read(path).expect("opens").read_cached_at(&mut [0], 0).is_ok()
}

#[test]
fn values_are_in_one_cache_and_readable_without_blocking() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, path, _) = warmed(dir.path());
    for n in 0..KEYS {
        let found = store.view().get_in_memory(DATA, &key(n)).expect("in memory").expect("reads");
        assert_eq!(found.expect("there").value, value(n + 1));
    }
    let cached = store.metrics().cache.cached_bytes;
    assert_eq!(cached < KEYS * VALUE_BYTES as u64 / 2, has_cached_reads(&path), "{cached} bytes");
}

#[test]
fn damage_after_the_first_read_is_never_returned() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, path, offset) = warmed(dir.path());
    RealVfs.open_rw(&path).expect("opens").write_all_at(&[0; 8], offset + 500).expect("writes");
    let view = store.view();
    if has_cached_reads(&path) {
        assert!(view.get_in_memory(DATA, &key(0)).is_none());
        assert_matches!(view.get(DATA, &key(0)), Err(Error::Corruption { .. }));
        assert!(store.is_damaged());
    } else {
        assert_eq!(view.get(DATA, &key(0)).expect("cached").expect("there").value, value(1));
    }
}
