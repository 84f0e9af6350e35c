//! Synchronisation primitives for the commit queue and the visible sequence numbers.
//!
//! Those two modules take all their primitives from here, so that `tests/models/` can compile the same source against
//! model checkers.

pub(crate) use parking_lot::Mutex;

pub(crate) mod atomic {
    pub(crate) use std::sync::atomic::{AtomicU64, Ordering, fence};
}

pub(crate) mod thread {
    pub(crate) use std::thread::{Thread, current, park, yield_now};
}
