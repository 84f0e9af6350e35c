//! Tests when and by how much writers are slowed down, and that they never stall for long.

use std::path::Path;
use std::sync::Arc;

use lsm_table::vfs::MemVfs;

use super::*;
use crate::events::{EventSink, Listener};
use crate::store::Store;
use crate::{Keep, Op, PartitionId, PartitionOptions, Position, SequenceNumber};

const MEMTABLE: u64 = 64 << 20;
/// Bytes per tick.
const WORK: u64 = MEMTABLE / 500;

fn options() -> Options {
    Options::new(1, Vec::new())
}

#[test]
fn write_rate_matches_work_rate_halfway_to_the_limit() {
    let at = |depth| Lag::at(depth, 4, 36);
    assert_eq!((at(4).speed(100), at(3).speed(100)), (None, None), "no backlog");
    assert_eq!((at(5).speed(100), at(20).speed(100)), (Some(3100), Some(100)), "halfway");
    assert_eq!((at(36).speed(100), at(99).speed(100)), (Some(0), Some(0)), "at the limit");
    for depth in 4..36 {
        let (near, nearer) = (at(depth), at(depth + 1));
        assert!(near.speed(100).is_none_or(|s| nearer.speed(100) < Some(s)), "at {depth}");
        assert!(near.pressure() < nearer.pressure(), "at {depth}");
    }
    assert!((at(4).pressure()).abs() < 1e-9 && (at(36).pressure() - 1.0).abs() < 1e-9, "ends");
    assert!((at(20).pressure() - 0.5).abs() < 1e-9, "halfway");
}

#[test]
fn compaction_limit_yields_to_backlog() {
    let at = |depth| Lag::at(depth, 4, 36).relaxed(100);
    assert_eq!((at(0), at(4)), (Some(100), Some(100)), "no backlog");
    assert_eq!((at(8), at(12)), (Some(133), Some(200)), "a quarter of the way");
    assert_eq!((at(19), at(20), at(40)), (Some(1600), None, None), "half of it");
    let (backlog, options) = (Backlog::default(), options());
    assert_eq!(backlog.relaxed(&options, 100), Some(100), "idle");
    backlog.set_tables(12, 0);
    assert_eq!(backlog.relaxed(&options, 100), Some(200), "by level 0");
    let indebted = Backlog::default();
    indebted.set_tables(0, 112 * MEMTABLE);
    assert_eq!(indebted.relaxed(&options, 100), Some(200), "by debt");
    indebted.set_tables(8, 112 * MEMTABLE);
    assert_eq!(indebted.relaxed(&options, 100), Some(200), "by the larger backlog");
    let late = Backlog::default();
    late.set_tables(0, 160 * MEMTABLE);
    assert_eq!(late.relaxed(&options, 100), None, "too much debt for any limit");
}

/// Simulates a writer running at the allowed rate, and flushes that take `end` ticks longer than their progress shows.
/// Returns the bytes written in 20,000 ticks, or `Err` with the bytes written until the first stall.
fn simulate_flushes(options: &Options, work: u64, end: u64) -> std::result::Result<u64, u64> {
    let backlog = Backlog::default();
    backlog.flush_rate.update(WORK);
    let (mut active, mut frozen, mut total) = (0, Vec::new(), 0_u64);
    let mut flush: Option<(u64, u64)> = None;
    for _ in 0..20_000 {
        let bytes = frozen.iter().sum();
        let way = backlog.memtables(options, (frozen.len(), bytes), active);
        // Cap the rate at a plausible memory speed.
        let step = way.speed(WORK).unwrap_or(u64::MAX).min(WORK * 20);
        active += step;
        total += step;
        if active >= MEMTABLE {
            if frozen.len() >= options.frozen_max {
                return Err(total);
            }
            frozen.push(std::mem::take(&mut active));
        }
        flush = match flush {
            None if frozen.is_empty() => None,
            None => {
                backlog.record_flush_start(frozen.iter().sum());
                Some((frozen.len() as u64, end))
            }
            Some((sets, end)) => {
                let done = backlog.flushed.fetch_add(work, Ordering::Relaxed) + work;
                let left =
                    if done >= backlog.flushing.load(Ordering::Relaxed) { end } else { u64::MAX };
                if left == 0 {
                    frozen.drain(..usize::try_from(sets).expect("few"));
                    backlog.flushing.store(0, Ordering::Relaxed);
                    None
                } else {
                    Some((sets, if left == u64::MAX { end } else { left - 1 }))
                }
            }
        };
    }
    Ok(total)
}

#[test]
fn slow_flush_does_not_stall_writers() {
    for frozen_max in [1, 2, 5] {
        let options = Options { frozen_max, ..options() };
        for (work, end) in [(WORK, 0), (WORK, 250), (WORK / 2, 0), (WORK / 2, 500)] {
            let written = simulate_flushes(&options, work, end);
            let least = 20_000 * work / 3;
            assert!(
                written.is_ok_and(|total| total > least),
                "{frozen_max} frozen, {work} a tick and {end} ticks more: {written:?}, {least}"
            );
        }
    }
}

#[test]
fn slow_level_0_compaction_does_not_stall_writers() {
    // Depth is counted in sixteenths of a run, and each job takes all of level 0.
    let (mut depth, mut job, mut most) = (0_u64, None, 0);
    for tick in 0..20_000_u64 {
        let speed = Lag::at(depth / 16, 4, 36).speed(4).unwrap_or(64).min(64);
        depth += speed;
        job = match job {
            None if depth >= 64 => Some((depth, tick + depth * 10 / 4)),
            Some((taken, until)) if until == tick => {
                depth -= taken;
                None
            }
            job => job,
        };
        most = most.max(depth / 16);
    }
    assert!((20..36).contains(&most), "{most} deep");
}

#[test]
fn debt_slows_but_never_stops_writers() {
    let backlog = Backlog::default();
    let options = options();
    backlog.set_tables(0, 64 * MEMTABLE);
    assert_eq!(backlog.debt_lag(&options).speed(100), None, "that much is usual");
    let more = Backlog::default();
    more.set_tables(0, u64::MAX);
    assert!((more.debt_lag(&options).pressure() - 1.0).abs() < 1e-9, "too much");
    backlog.set_tables(0, 256 * MEMTABLE);
    let once = backlog.debt_lag(&options).pressure();
    assert!(once > 0.2 && once < 0.3, "one jump counts for a quarter: {once}");
}

#[test]
fn slowest_cause_sets_the_write_rate() {
    let (backlog, options) = (Backlog::default(), Options { frozen_max: 2, ..options() });
    let at = |sets: usize, active| backlog.limit_at(&options, (sets, sets as u64 * 100), active);
    backlog.set_tables(20, 0);
    assert_eq!(at(1, 0), None, "nothing was measured");
    backlog.flush_rate_now.store(1000, Ordering::Relaxed);
    assert_eq!(at(0, 0), Some((1000, StallCause::Level0)), "rate of the first flush");
    backlog.flush_rate.update(2000);
    assert_eq!(at(0, 0), Some((2000, StallCause::Level0)), "flush rate");
    backlog.level0_drained(500, Duration::from_secs(1));
    assert_eq!(at(0, 0), Some((500, StallCause::Level0)), "level 0 compaction rate");
    backlog.set_tables(4, 0);
    assert_eq!(at(0, 0), None, "no backlog");
    // Half a memtable of headroom, and a backlog of two.
    let (two, half) = (2 * MEMTABLE, MEMTABLE / 2);
    let full = backlog.limit_at(&options, (2, two), half);
    assert_eq!(full, Some((2000 / 4, StallCause::Memtables)), "of the speed of flushes");
    backlog.set_tables(30, 0);
    let (slowest, cause) = backlog.limit_at(&options, (2, two), half).expect("both");
    assert_eq!((slowest, cause), (500 * 6 / 26, StallCause::Level0), "the slower of both");
    backlog.set_tables(0, u64::MAX);
    backlog.settle();
    let indebted = Some((500 / DEBT_SLOWEST, StallCause::Debt));
    assert_eq!(at(0, 0), indebted, "not slower, however much debt");
    backlog.set_tables(0, 160 * MEMTABLE);
    backlog.settle();
    assert_eq!(at(0, 0), Some((500, StallCause::Debt)), "halfway");
}

#[test]
fn flush_backlog_is_at_least_a_quarter() {
    let (backlog, options) = (Backlog::default(), Options { frozen_max: 2, ..options() });
    let behind = || backlog.memtables(&options, (1, 100), 0).behind;
    assert_eq!(backlog.memtables(&options, (0, 0), 0).behind, 0, "nothing is frozen");
    assert_eq!(behind(), 100, "frozen, not begun");
    backlog.record_flush_start(8 * STEP_BYTES);
    let steps: Vec<u64> = (0..10)
        .map(|_| {
            backlog.record_flush_step(None);
            behind() / STEP_BYTES
        })
        .collect();
    assert_eq!(steps, [7, 6, 5, 4, 3, 2, 2, 2, 2, 2], "of eight steps");
    backlog.record_flush_end(None);
    assert_eq!(behind(), 100, "memtables frozen during the flush");
}

/// Counts `DelaysBegan` and `DelaysEnded` events.
#[derive(Debug, Default)]
struct DelayEvents(AtomicU64, AtomicU64);

impl Listener for DelayEvents {
    fn on_event(&self, event: &Event) {
        let (began, ended) = (&self.0, &self.1);
        began.fetch_add(u64::from(matches!(event, Event::DelaysBegan { .. })), Ordering::Relaxed);
        ended.fetch_add(u64::from(matches!(event, Event::DelaysEnded { .. })), Ordering::Relaxed);
    }
}

#[test]
fn debt_delays_end_when_idle() {
    let listener = Arc::new(DelayEvents::default());
    let events = EventSink::new(Arc::<DelayEvents>::clone(&listener));
    let data = PartitionOptions { name: "data".to_owned(), keep: Keep::All };
    let options = Options { events, ..Options::new(1, vec![data]) };
    let vfs = Arc::new(MemVfs::new(1));
    let store = Store::open(vfs, Path::new("/db"), options, Executor::Threads).expect("opens");
    let (inner, backlog) = (store.inner(), &store.inner().backlog);
    backlog.flush_rate.update(1000);
    backlog.set_tables(0, u64::MAX);
    let mut index = 0;
    while listener.0.load(Ordering::Relaxed) == 0 {
        // Set the debt on every iteration, because an idle compaction thread may reset it.
        backlog.set_tables(0, u64::MAX);
        index += 1;
        let position = Position { index, ..Position::default() };
        let mut run = store.begin_run(position).expect("begins");
        let op = Op::Put { key: b"key", value: &[7; 1000] };
        run.apply(PartitionId(0), SequenceNumber(index), &[op]).expect("applies");
        run.publish().expect("publishes");
    }
    assert_eq!(listener.1.load(Ordering::Relaxed), 0, "not over yet");
    backlog.set_tables(0, 0);
    assert!(!inner.compact_once().expect("finds nothing"), "nothing is due");
    assert_eq!(backlog.debt_lag(&inner.options).behind, 0, "nothing is owed");
    let deadline = Instant::now() + Duration::from_secs(60);
    // Another idle thread may be about to emit the event.
    while listener.1.load(Ordering::Relaxed) == 0 {
        assert!(Instant::now() < deadline, "no DelaysEnded event");
        std::thread::yield_now();
    }
}

#[test]
fn cause_is_the_highest_pressure() {
    assert_eq!(Pressure::default().cause(), None, "none");
    let pressure = Pressure { memtables: 0.2, debt: 0.3, ..Pressure::default() };
    assert_eq!((pressure.cause(), pressure.level()), (Some(StallCause::Debt), 0.3), "debt");
}
