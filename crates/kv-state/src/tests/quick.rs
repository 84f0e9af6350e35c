//! A quick job runs on a network thread, so it must be short and must not touch the disk.

use lsm_store::{Separation, perf};

use super::*;
use crate::model::row::HEADER_BYTES_MAX;

fn open_threaded(memtable_bytes: usize) -> Applier {
    open_on(Executor::Threads, &MemVfs::new(1), 1, memtable_bytes, &Limits::default())
}

fn is_quick(applier: &Applier, log: &[Logged]) -> bool {
    let indexes = applier.state.pos.index.0 + 1..;
    let entries = log.iter().zip(indexes).map(|(logged, index)| logged.entry(index)).collect();
    applier.is_quick(&ApplyJob::<()>::Entries { entries, waiters: Vec::new() })
}

fn put(key: &'static str, value_bytes: usize) -> Logged {
    let mut rng = SplitMix64::new(1);
    let value = (0..value_bytes).map(|_| rng.next_u64().to_le_bytes()[0]).collect();
    let (key, condition) = (key.into(), Condition::Always);
    let operation = WriteOperation::Put { key, value, condition, return_previous: false };
    Logged { stamp_ms: 0, request: Some(WriteRequest { tag: None, operation }) }
}

#[test]
fn quick_jobs_do_no_io() {
    let (mut quick, mut slow_reads) = (0, 0);
    for seed in 0..30 {
        let mut applier = open_threaded(1 << 20);
        let (store, mut generator) = (applier.store.clone(), Generator::new(seed));
        if seed % 2 == 0 {
            store.separate_values(Separation::new(HEADER_BYTES_MAX + 1, HEADER_BYTES_MAX)).unwrap();
        }
        let (log, _responses) = generator.log(300);
        for (index, logged) in (1..).zip(log.chunks(1)) {
            let (is_quick, floor) = (is_quick(&applier, logged), applier.floor);
            let (result, cost) = perf::measure(|| apply(&mut applier, &log, index, 1));
            result.unwrap();
            let waits = cost.blocks_read + cost.sync_nanos + cost.wait_nanos;
            assert!(!is_quick || waits == 0, "seed {seed}, {logged:?}: {cost:?}");
            quick += u32::from(is_quick);
            slow_reads += cost.blocks_read;
            // This leaves the background threads nothing that could replace a table between the check and the job.
            if applier.floor != floor || generator.rng.chance(1, 10) {
                store.flush().unwrap();
                store.compact_all().unwrap();
            }
            if generator.rng.chance(1, 10) {
                store.clear_cache();
            }
        }
    }
    assert!(quick > 300 && slow_reads > 300, "{quick} quick jobs, {slow_reads} reads");
}

#[test]
fn quick_jobs_are_small() {
    let mut applier = open_threaded(1 << 20);
    assert!(is_quick(&applier, &vec![put("a", 1000); 8]));
    assert!(!is_quick(&applier, &vec![put("a", 1); 9]));
    assert!(!is_quick(&applier, &vec![put("a", 10_000); 2]));
    apply(&mut applier, &[put("large", 20_000)], 1, 1).unwrap();
    assert!(!is_quick(&applier, &[put("large", 1)]), "the response may hold the previous value");
    assert!(!applier.is_quick(&ApplyJob::<()>::Flush));
}

#[test]
fn quick_job_neither_fills_nor_freezes_a_memtable() {
    let (mut applier, log) = (open_threaded(1 << 20), vec![put("a", 4000); 300]);
    for index in 1..=300 {
        let (is_quick, was_full) = (is_quick(&applier, &log[..1]), applier.store.freeze_is_due());
        apply(&mut applier, &log, index, 1).unwrap();
        assert!(!is_quick || !was_full && !applier.store.freeze_is_due(), "entry {index}");
        if was_full {
            return;
        }
    }
    panic!("the memtable never filled up");
}
