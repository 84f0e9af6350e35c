//! Model-checks the queue of consensus and of the applier, in which a producer may run the driver while its thread sleeps.
//!
//! The sources are compiled again here, against the checker's locks and a manual clock. They use no other blocking
//! primitives (see `crates/kv-node/src/base/sync.rs`).
//!
//! `KV_SCHEDULES` sets the number of schedules. A failing one is printed, and can be replayed with `shuttle::replay`.

mod server;

use std::sync::Arc;

use server::{
    driver_queue::{Driver, DriverQueue, Step},
    inbox::{Class, Load},
    sync::Instant,
};
use shuttle::thread;

const PRODUCERS: u64 = 3;
const EACH: u64 = 4;
/// A time after every deadline.
const LATE: Instant = Instant(1_000);

/// A driver that sets a timer for every sixth item, and stops once all items have arrived and all timers have fired. It leaves
/// every fifth item to its own thread.
#[derive(Default)]
struct Model {
    kept: Vec<u64>,
    taken: Vec<u64>,
    due: Vec<Instant>,
}

impl Driver for Model {
    type Work = u64;

    fn step(&mut self, work: &mut Vec<u64>) -> Step {
        let now = Instant::now();
        work.splice(..0, self.kept.drain(..));
        self.due.retain(|due| *due > now);
        let alarming = work.iter().filter(|item| **item % 6 == 0);
        self.due.extend(alarming.map(|_item| Instant(LATE.0.min(now.0 + 2))));
        self.taken.append(work);
        thread::yield_now();
        if self.taken.len() as u64 == PRODUCERS * EACH && self.due.is_empty() {
            for producer in 0..PRODUCERS {
                let own = self.taken.iter().filter(|item| **item / EACH == producer);
                assert!(own.clone().count() as u64 == EACH && own.is_sorted(), "{:?}", self.taken);
            }
            return Step::Stop;
        }
        Step::Continue(self.due.iter().min().copied())
    }

    fn try_step(&mut self, work: &mut Vec<u64>) -> Option<Step> {
        assert!(self.kept.is_empty(), "a producer overtakes the driver's thread");
        if work.iter().all(|item| item % 5 != 0) {
            return Some(self.step(work));
        }
        self.kept.append(work);
        None
    }
}

fn schedule() {
    Instant(0).set();
    let queue = Arc::new(DriverQueue::<Model>::new(Load::NONE, Load::NONE));
    let producers: Vec<_> = (0..PRODUCERS)
        .map(|producer| {
            let queue = Arc::clone(&queue);
            thread::spawn(move || {
                for item in producer * EACH..(producer + 1) * EACH {
                    match (producer + item) % EACH {
                        // A lazy item needs a later one to wake the consumer, so it must not be a producer's last.
                        0 if item % EACH < EACH - 1 => queue.push_lazily(item),
                        0 | 1 => queue.offer(Class::Peer, Load::default(), item).expect("open"),
                        2 => queue.push_inline(item),
                        _ => queue.push(item),
                    }
                }
            })
        })
        .collect();
    let clock = thread::spawn(|| {
        for tick in 0..10 {
            Instant(tick).set();
            thread::yield_now();
        }
    });
    let own = thread::spawn({
        let queue = Arc::clone(&queue);
        move || drop(queue.run(Model::default()))
    });
    for thread in producers.into_iter().chain([clock]) {
        thread.join().expect("no panic");
    }
    LATE.set();
    own.join().expect("every item and every moment is seen");
    assert_eq!(queue.offer(Class::Client, Load::default(), 7), Err(7), "it has ended");
}

#[test]
#[ignore = "slow"]
fn queue_loses_no_item_or_deadline() {
    let schedules = std::env::var("KV_SCHEDULES").ok().and_then(|n| n.parse().ok());
    shuttle::check_random(schedule, schedules.unwrap_or(20_000));
}
