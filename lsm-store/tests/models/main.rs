//! Model checks of the store's concurrent components, covering schedules that tests on real threads would never hit.
//!
//! The components' sources are compiled again here against the checkers' locks, threads and atomics, which works
//! because they take all primitives from `src/sync.rs`. This needs neither a build flag for all dependencies nor
//! test-only type parameters. The inline modules below stand in for the modules that these sources import.

#[path = "../../src/wal/queue.rs"]
mod queue;
#[expect(dead_code, reason = "floors and ages have tests of their own")]
#[path = "../../src/store/read/retention.rs"]
mod retention;
#[path = "../../src/store/read/visible.rs"]
mod visible;

mod readers;
mod writers;

mod store {
    pub(crate) mod read {
        pub(crate) use crate::visible;
    }
}

mod options {
    pub(crate) use lsm_store::Keep;
}

/// Synchronisation primitives. Locks and threads come from shuttle, which randomises schedules for the commit queue;
/// atomics come from loom, which models memory ordering for `VisibleCell`.
mod sync {
    use std::sync::PoisonError;

    pub(crate) use shuttle::sync::MutexGuard;

    #[derive(Debug)]
    pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(shuttle::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner)
        }
    }

    pub(crate) mod thread {
        pub(crate) use shuttle::thread::{Thread, current, park, yield_now};
    }

    pub(crate) mod atomic {
        pub(crate) use loom::sync::atomic::{AtomicU64, Ordering, fence};
    }
}
