//! Tests a panic in a thread that runs consensus inline. Interleavings are tested in `kv-server/tests/models/`.

use std::{sync::Arc, thread};

use crate::base::{
    consensus_queue::{After, ConsensusQueue, Driver},
    inbox::{Class, Load},
};

/// A driver that panics on any work.
struct Fragile;

impl Driver for Fragile {
    type Work = u64;

    fn take_turn(&mut self, work: &mut Vec<u64>) -> After {
        assert!(work.is_empty(), "on purpose");
        After::Next(None)
    }
}

#[test]
fn a_panic_in_place_of_the_thread_ends_the_thread_too() {
    let queue = Arc::new(ConsensusQueue::new(Load::NONE, Load::NONE));
    let own = thread::spawn({
        let queue = Arc::clone(&queue);
        move || queue.run(Fragile)
    });
    while !queue.is_asleep() {
        thread::yield_now();
    }
    let other = thread::spawn({
        let queue = Arc::clone(&queue);
        move || queue.offer(Class::Client, Load::default(), 7)
    });
    assert!(other.join().is_err(), "the thread that brought it took it");
    assert!(own.join().is_err(), "and the other learns of it");
}
