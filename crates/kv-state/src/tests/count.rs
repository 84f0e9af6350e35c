//! Counts equal a scan, and visit few keys once the census knows their range.

use std::assert_matches;

use kv_types::{LeaseId, Revision};
use lsm_store::perf;

use super::log::{Log, write};
use super::*;

fn key(n: u64) -> Bytes {
    format!("key/{n:05}").into()
}

fn put(n: u64, lease: LeaseId) -> Bytes {
    write(WriteOperation::Update(Growing(Update { key: key(n), lease, ..Update::default() })))
}

fn count(reader: &StateReader, range: &KeyRange, revision: Revision) -> u64 {
    reader.count(&reader.past(revision).unwrap(), range, None, None).unwrap()
}

fn scan(reader: &StateReader, range: &KeyRange, revision: Revision) -> u64 {
    let mut keys = 0;
    crate::txn::compare::scan(&reader.past(revision).unwrap(), range, |_row| {
        keys += 1;
        Ok(true)
    })
    .unwrap();
    keys
}

#[test]
fn counts_equal_a_scan_beside_every_kind_of_write() {
    for seed in 0..8 {
        let (mut log, mut rng) = (Log::new(), SplitMix64::new(seed));
        let range = |rng: &mut SplitMix64, keys_max| {
            let first = rng.below(300);
            KeyRange { start: key(first), end: Some(key(first + rng.below(keys_max))) }
        };
        for _ in 0..600 {
            let (n, lease) = (rng.below(300), 1 + rng.below(3));
            let after = log.applier.applied().revision;
            let import = |now: bool| {
                let (key, revision) = (key(n), after + 2);
                let (create_revision, mod_revision, value) = (revision, revision, Bytes::new());
                let item = KeyValue {
                    key: key.clone(),
                    value,
                    create_revision,
                    mod_revision,
                    version: 1,
                    lease: LeaseId::NONE,
                };
                let changes =
                    vec![Change { revision, key, now: now.then_some(item), previous: None }];
                write(WriteOperation::Import(Import {
                    after,
                    changes,
                    revision,
                    oldest: Revision(1),
                }))
            };
            let command = match rng.below(20) {
                0 => write(WriteOperation::DeleteRange { range: range(&mut rng, 20) }),
                1 => write(WriteOperation::RevokeLease { lease: LeaseId(lease) }),
                2 | 3 => {
                    write(WriteOperation::GrantLeaseAs { lease: LeaseId(lease), ttl_ms: 60_000 })
                }
                4 | 5 => import(rng.chance(1, 2)),
                6..10 => put(n, LeaseId(lease)),
                _ => put(n, LeaseId::NONE),
            };
            log.push(0, &command);
            let reader = log.apply();
            let revision = (reader.applied().revision - rng.below(30)).max(Revision(1));
            let range = if rng.chance(1, 4) { KeyRange::prefix("") } else { range(&mut rng, 300) };
            assert_eq!(
                count(&reader, &range, revision),
                scan(&reader, &range, revision),
                "seed {seed}: {range:?} at {revision}"
            );
        }
    }
}

#[test]
fn repeated_count_beside_writes_reads_only_the_edges_of_its_range() {
    let mut log = Log::new();
    (0..20_000).step_by(2).for_each(|n| log.push(0, &put(n, LeaseId::NONE)));
    let reader = log.apply();
    log.applier.store.flush().unwrap();
    let blocks = |range: &KeyRange, expected| {
        reader.clear_caches();
        let (keys, cost) = perf::measure(|| count(&reader, range, reader.applied().revision));
        assert_eq!(keys, expected);
        cost.blocks_read
    };
    assert!(blocks(&KeyRange::prefix("key/"), 10_000) > 10);
    (1..20_000).step_by(200).for_each(|n| log.push(0, &put(n, LeaseId::NONE)));
    log.apply();
    assert_eq!(blocks(&KeyRange::prefix("key/"), 10_100), 0);
    let rest = KeyRange { start: key(9_002), ..KeyRange::prefix("key/") };
    let survey = reader.census.lock().survey(&rest, reader.applied().revision);
    assert_eq!(survey.gaps, [KeyRange { start: key(9_002), end: Some(key(9_004)) }]);
    blocks(&rest, 5_499 + 54);
}

#[test]
fn count_of_many_small_gaps_observes_its_deadline() {
    let mut log = Log::new();
    log.push(0, &write(WriteOperation::GrantLeaseAs { lease: LeaseId(1), ttl_ms: 60_000 }));
    (0..4_000).for_each(|n| log.push(0, &put(n, LeaseId(u64::from(n % 10 == 0)))));
    let (reader, all) = (log.apply(), KeyRange::prefix("key/"));
    assert_eq!(count(&reader, &all, reader.applied().revision), 4_000);
    log.push(0, &write(WriteOperation::RevokeLease { lease: LeaseId(1) }));
    log.apply();
    let (view, revision) = reader.newest();
    assert!(reader.census.lock().survey(&all, revision).gaps.len() > 300);

    let now = std::time::Instant::now();
    let late = reader.count(&view, &all, None, Some(now));
    assert_matches!(late, Err(Fault::Timeout { .. }));
    let deadline = now + std::time::Duration::from_secs(3600);
    assert_eq!(reader.count(&view, &all, None, Some(deadline)), Ok(3_600));
}

fn stage(from: &mut Applier, to: &Applier) {
    from.handle::<()>(ApplyJob::Flush);
    from.store.flush().unwrap();
    let checkpoint = from.store.checkpoint(Path::new("/checkpoint")).unwrap();
    let mut incoming = to.store.receive(checkpoint.description()).unwrap();
    for table in checkpoint.tables() {
        let mut bytes = vec![0; usize::try_from(table.len).unwrap()];
        checkpoint.read(table.uid, 0, &mut bytes).unwrap();
        incoming.write(table.uid, 0, &bytes).unwrap();
    }
    incoming.finish().unwrap();
}

#[test]
fn snapshot_discards_the_census_and_the_counts_of_old_views() {
    let [mut old, mut new] = [Log::new(), Log::new().restart(2)];
    (0..10).for_each(|n| old.push(0, &put(n, LeaseId::NONE)));
    (0..10).for_each(|n| new.push(0, &put(n % 7, LeaseId::NONE)));
    let (reader, all) = (old.apply(), KeyRange::prefix(""));
    let (view, revision) = reader.newest();
    assert_eq!(count(&reader, &all, revision), 10);

    new.push(0, &command::tick());
    new.apply();
    let at = new.applier.state.pos;
    stage(&mut new.applier, &old.applier);
    assert_matches!(old.applier.handle::<()>(ApplyJob::Adopt { at }).0, ApplyDone::Applied(_));
    assert_eq!(reader.count(&view, &all, None, None), Ok(10));
    assert_eq!(count(&reader, &all, revision), 7);
    old.entries = new.entries;
    for keys in [8, 9] {
        old.push(0, &put(20 + keys, LeaseId::NONE));
        assert_eq!(count(&old.apply(), &all, reader.applied().revision), keys);
    }
}
