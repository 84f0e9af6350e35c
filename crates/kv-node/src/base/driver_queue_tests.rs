//! Tests a panic in a thread that runs a driver inline. Interleavings are tested in `kv-server/tests/models/`.

use std::{sync::Arc, thread};

use crate::base::{
    driver_queue::{Driver, DriverQueue, Step},
    inbox::{Class, Load},
};

/// A driver that panics on any work.
struct PanickingDriver;

impl Driver for PanickingDriver {
    type Work = u64;

    fn step(&mut self, work: &mut Vec<u64>) -> Step {
        assert!(work.is_empty(), "on purpose");
        Step::Continue(None)
    }
}

#[test]
fn inline_panic_stops_the_drivers_thread() {
    let queue = Arc::new(DriverQueue::new(Load::NONE, Load::NONE));
    let own = thread::spawn({
        let queue = Arc::clone(&queue);
        move || queue.run(PanickingDriver)
    });
    while !queue.is_asleep() {
        thread::yield_now();
    }
    let other = thread::spawn({
        let queue = Arc::clone(&queue);
        move || queue.offer(Class::Client, Load::default(), 7)
    });
    assert!(other.join().is_err(), "the producer ran the driver inline");
    assert!(own.join().is_err(), "the driver's thread panics too");
}
