//! The order in which [`RateQueue`] releases requests.

use std::assert_matches;

use super::*;

const PATIENCE: Duration = Duration::from_secs(60);
const HEARTBEAT: u64 = 1_000_000;

fn at(ms: u64) -> Micros {
    Micros(1_000_000 + ms * 1_000)
}

fn request(connection: u64, rate: u64) -> Demand {
    let tolls = [Some(Toll { tokens: 1, rate }), None];
    Demand { connection, tolls, memory: 0, patience: PATIENCE }
}

fn put(connection: u64, bytes: u64) -> Demand {
    let tolls = [Some(Toll { tokens: 1, rate: 500 }), Some(Toll { tokens: bytes, rate: 1 << 20 })];
    Demand { connection, tolls, memory: bytes, patience: PATIENCE }
}

/// Runs workers for a minute, each of which sends `next` whenever a request has passed, beside one `heartbeat` a second. Returns
/// the connections of the workers' requests that have passed, and the longest wait of a heartbeat in milliseconds.
fn run(
    workers: impl Iterator<Item = Demand>,
    mut next: impl FnMut(Demand) -> Demand,
    heartbeat: Option<Demand>,
) -> (Vec<u64>, u64) {
    let (mut queue, mut due) = (RateQueue::default(), Vec::from_iter(workers));
    let (mut passed, mut longest) = (Vec::new(), 0);
    for ms in 0..60_000 {
        let mut done = Vec::new();
        due.extend(heartbeat.filter(|_| ms % 1_000 == 999));
        for demand in due.drain(..) {
            match queue.offer(at(ms), demand, || (demand, ms)) {
                Verdict::Pass => done.push((demand, ms)),
                Verdict::Wait(..) => {}
                Verdict::Refuse(shortage) => panic!("{demand:?} at {ms}: {shortage:?}"),
            }
        }
        queue.release(at(ms), |it| done.push(it));
        for (demand, sent_ms) in done {
            if demand.connection == HEARTBEAT {
                longest = longest.max(ms - sent_ms);
            } else {
                passed.push(demand.connection);
                due.push(next(demand));
            }
        }
    }
    (passed, longest)
}

fn count(passed: &[u64], connection: u64) -> usize {
    passed.iter().filter(|it| **it == connection).count()
}

#[test]
fn heartbeat_passes_many_busy_connections() {
    let workers = (0..40).map(|it| request(it, 10));
    let mut queue = RateQueue::default();
    let mut due = Vec::from_iter(workers);
    for ms in (0..20_000).step_by(10) {
        for demand in due.drain(..) {
            while queue.offer(at(ms), demand, || demand) == Verdict::Pass {}
        }
        queue.release(at(ms), |it| due.push(it));
    }
    let heartbeat = request(HEARTBEAT, 10);
    assert_matches!(queue.offer(at(20_000), heartbeat, || heartbeat), Verdict::Wait(..));
    let mut first = None;
    queue.release(at(20_100), |it| first = first.or(Some(it.connection)));
    assert_eq!(first, Some(HEARTBEAT));
}

#[test]
fn heartbeat_passes_requests_that_exceed_the_rate() {
    let (passed, longest) =
        run([put(1, 4 << 20); 2].into_iter(), |it| it, Some(put(HEARTBEAT, 10)));
    assert_eq!(passed.len(), 15);
    assert!(longest <= 1, "{longest} ms");
}

#[test]
fn debt_of_a_large_request_stalls_no_other_connection() {
    let (mut queue, mut passed) = (RateQueue::default(), Vec::new());
    let mut offer = |ms, demand: Demand| {
        let verdict = queue.offer(at(ms), demand, || (demand.connection, ms));
        queue.release(at(ms), |(connection, sent_ms)| passed.push((connection, ms - sent_ms)));
        verdict
    };
    assert_eq!(offer(0, put(1, 10 << 20)), Verdict::Pass);
    assert_matches!(offer(0, put(1, 1_100 << 10)), Verdict::Wait(..));
    // Its connection is never quiet for long enough to be prompt.
    (10..300).for_each(|step| {
        assert!(!matches!(offer(step * 100, put(2, 30 << 10)), Verdict::Refuse(_)))
    });
    let longest = |connection| passed.iter().filter(|it| it.0 == connection).map(|it| it.1).max();
    assert!(longest(2) <= Some(1_000), "{passed:?}");
    assert!(longest(1).is_some_and(|ms| (10_000..16_000).contains(&ms)), "{passed:?}");
}

#[test]
fn pipelining_earns_no_larger_share() {
    let workers = (0..200).map(|_| request(1, 100)).chain([request(2, 100)]);
    let (passed, _) = run(workers, |it| it, None);
    assert!((6_000..=6_100).contains(&passed.len()), "{} passed", passed.len());
    assert!(count(&passed, 2) > 2_900, "{} of {}", count(&passed, 2), passed.len());
}

#[test]
fn new_connections_get_half_of_the_rate() {
    let mut last = 100;
    let redial = |it: Demand| {
        last += 1;
        if it.connection == 1 { it } else { request(last, 100) }
    };
    let (passed, _) = run((1..=20).map(|it| request(it, 100)), redial, None);
    assert!(passed.len() <= 6_100, "{} passed", passed.len());
    assert!(count(&passed, 1) > 2_900, "{} of {}", count(&passed, 1), passed.len());
}

#[test]
fn requests_of_a_connection_keep_their_order() {
    let (mut queue, mut passed) = (RateQueue::default(), Vec::new());
    for number in 0..300 {
        let demand = put(number % 7, if number % 3 == 1 { 100_000 } else { 10 });
        if queue.offer(at(number), demand, || number) == Verdict::Pass {
            passed.push(number);
        }
    }
    for ms in 300..20_000 {
        queue.release(at(ms), |number| passed.push(number));
    }
    assert_eq!(passed.len(), 300);
    assert!((0..7).all(|connection| passed.iter().filter(|it| *it % 7 == connection).is_sorted()));
}

#[test]
fn refused_request_consumes_nothing_and_names_the_slower_rate() {
    let mut queue = RateQueue::default();
    let impatient = Demand { patience: Duration::from_millis(500), ..put(1, 1 << 20) };
    assert_eq!(queue.offer(at(0), impatient, || ()), Verdict::Pass);
    for _ in 0..10 {
        let shortage = Shortage { wait: Duration::from_secs(1), toll: 1 };
        assert_eq!(queue.offer(at(0), impatient, || ()), Verdict::Refuse(shortage));
    }
    let Verdict::Wait(place, _) = queue.offer(at(0), put(1, 1 << 20), || ()) else { panic!() };
    assert!(queue.cancel(at(0), place) && !queue.cancel(at(0), place));
    assert_eq!(queue.offer(at(1_000), impatient, || ()), Verdict::Pass);
}

#[test]
fn memory_is_bounded_at_the_expense_of_the_heaviest_connection() {
    let mut queue = RateQueue::default();
    let mut offer = |demand| !matches!(queue.offer(at(0), demand, || ()), Verdict::Refuse(_));
    assert_eq!((0..20).filter(|_| offer(put(1, 1 << 20))).count(), 16);
    assert!(offer(put(2, 1 << 20)) && offer(put(3, 10)));
    assert!(queue.memory <= MEMORY_MAX);
}
