//! The sorted export, against the one in memory.

use super::*;

fn encode(item: KeyValue) -> Vec<u8> {
    let KeyValue { key, value, version, .. } = item;
    [&key[..], &version.to_le_bytes(), &value].concat()
}

fn filled(vfs: &MemVfs, keys: u64) -> StateReader {
    filled_from(vfs, keys, 0)
}

fn filled_from(vfs: &MemVfs, keys: u64, value_bytes_min: u64) -> StateReader {
    let put = |number: u64| TransactionOperation::Put {
        key: format!("k{}", number * 7919 % keys).into(),
        value: vec![b'v'; usize::try_from(value_bytes_min + number % 40).unwrap()].into(),
        lease: LeaseId::NONE,
        return_previous: false,
    };
    let transaction = |first: u64| {
        let then = (first..first + 3).map(put).collect();
        let operation = WriteOperation::Transaction(Transaction { then, ..Transaction::default() });
        Logged { stamp_ms: 0, request: Some(WriteRequest { tag: None, operation }) }
    };
    let log: Vec<Logged> = (0..keys * 2).step_by(3).map(transaction).collect();
    let mut applier = open_separated(vfs, 1, 20_000);
    apply(&mut applier, &log, 1, log.len() as u64).unwrap();
    applier.reader()
}

#[test]
fn export_is_the_same_in_memory_on_disk_and_on_a_full_disk() {
    for (keys, reserve) in [(10, 0), (10, u64::MAX), (900, 0), (900, u64::MAX)] {
        let reader = filled(&MemVfs::new(1), keys);
        reader.set_disk_reserve(reserve);
        let whole = reader.export(|item| encode(item).len()).unwrap();
        let expected = whole.items.iter().enumerate().map(|(index, it)| {
            ((it.revision, it.ordinal), it.bytes, encode(whole.read(index).unwrap().unwrap()))
        });
        let export = reader.export_sorted(encode, || true).unwrap();
        assert_eq!(export.lacks_space(), keys == 900 && reserve > 0);
        let mut found = Vec::new();
        let visited = export.visit(true, |place, size, item| {
            found.push((place, size, item.to_vec()));
            Ok(())
        });
        visited.unwrap();
        assert_eq!(found.len() as u64, keys);
        assert_eq!(found, Vec::from_iter(expected));
    }
}

#[test]
fn export_reads_no_large_value_before_it_is_visited() {
    let reader = filled_from(&MemVfs::new(1), 900, 2000);
    reader.engine().flush().unwrap();
    let (export, sort) =
        lsm_store::perf::measure(|| reader.export_sorted(encode, || true).unwrap());
    let check = |_place, size, item: &[u8]| {
        assert!(item.len() == size && item.ends_with(&[b'v'; 2000]));
        Ok(())
    };
    let ((), visit) = lsm_store::perf::measure(|| export.visit(true, check).unwrap());
    assert!(sort.blocks_read < 100 && visit.blocks_read > 800, "{sort:?}, then {visit:?}");
}

#[test]
fn unwanted_export_stops_at_once() {
    let asked = std::cell::Cell::new(0);
    let export =
        filled(&MemVfs::new(1), 900).export_sorted(encode, || asked.replace(asked.get() + 1) < 5);
    assert!(export.is_err());
    assert!(asked.get() < 10, "{asked:?}");
}

#[test]
fn export_sorts_only_the_keys_if_the_items_have_no_room() {
    let vfs = MemVfs::new(1);
    let reader = filled(&vfs, 900);
    // Unlike a real file system, this one frees an unlinked file only once its directory is synced.
    let free_unlinked = || vfs.sync_dir(Path::new("/data/store")).is_ok();
    assert!(free_unlinked());
    let stored = vfs.used();
    let export = || {
        let export = reader.export_sorted(|item| item.key.repeat(6), free_unlinked).unwrap();
        let mut items = Vec::new();
        export
            .visit(true, |_place, _size, item| std::io::Write::write_all(&mut items, item))
            .unwrap();
        (vfs.used() - stored, items)
    };
    let (whole, expected) = export();
    // A sort takes at most half of the space.
    vfs.set_capacity(Some(stored + whole * 7 / 4));
    let (spilled, items) = export();
    assert!((1..whole).contains(&spilled), "{spilled} of {whole} bytes");
    assert_eq!(items, expected);
}
