//! The sources under test, and replacements for the locks and the clock that they import.

#[expect(dead_code, reason = "`is_asleep` is only used by unit tests")]
#[path = "../../../crates/kv-node/src/base/driver_queue.rs"]
pub(crate) mod driver_queue;
#[path = "../../../crates/kv-node/src/base/inbox.rs"]
pub(crate) mod inbox;

pub(crate) mod sync {
    use std::{
        ops::{Deref, DerefMut},
        sync::{
            Arc, PoisonError,
            atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
        },
    };

    use shuttle::thread::yield_now;

    /// The value of [`Instant::now`]. Schedules run sequentially, so they can share it.
    static NOW: AtomicU64 = AtomicU64::new(0);

    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub(crate) struct Instant(pub u64);

    impl Instant {
        pub(crate) fn now() -> Self {
            Self(NOW.load(SeqCst))
        }

        pub(crate) fn set(self) {
            NOW.store(self.0, SeqCst);
        }
    }

    #[derive(Debug)]
    pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

    #[derive(Debug)]
    pub(crate) struct MutexGuard<'a, T> {
        mutex: &'a Mutex<T>,
        /// `None` only during a wait on a [`Condvar`].
        guard: Option<shuttle::sync::MutexGuard<'a, T>>,
    }

    impl<T> Mutex<T> {
        pub(crate) const fn new(value: T) -> Self {
            Self(shuttle::sync::Mutex::new(value))
        }

        fn guard(&self) -> shuttle::sync::MutexGuard<'_, T> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner)
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            MutexGuard { mutex: self, guard: Some(self.guard()) }
        }
    }

    impl<T> Deref for MutexGuard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            self.guard.as_ref().expect("locked")
        }
    }

    impl<T> DerefMut for MutexGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            self.guard.as_mut().expect("locked")
        }
    }

    /// A condition variable with timeouts on the manual clock, which the checker's own lacks. Notifications are not
    /// stored.
    #[derive(Debug)]
    pub(crate) struct Condvar(parking_lot::Mutex<Vec<Arc<AtomicBool>>>);

    impl Condvar {
        pub(crate) const fn new() -> Self {
            Self(parking_lot::Mutex::new(Vec::new()))
        }

        pub(crate) fn notify_one(&self) {
            let waiter = self.0.lock().pop();
            if let Some(waiter) = waiter {
                waiter.store(true, SeqCst);
            }
        }

        pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
            let _never = self.wait_until(guard, Instant(u64::MAX));
        }

        pub(crate) fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, until: Instant) -> bool {
            let notified = Arc::new(AtomicBool::new(false));
            self.0.lock().push(Arc::clone(&notified));
            guard.guard = None;
            while !notified.load(SeqCst) && Instant::now() < until {
                yield_now();
            }
            self.0.lock().retain(|waiter| !Arc::ptr_eq(waiter, &notified));
            guard.guard = Some(guard.mutex.guard());
            !notified.load(SeqCst)
        }
    }
}
