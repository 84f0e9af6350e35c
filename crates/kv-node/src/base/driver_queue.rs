//! [`DriverQueue`]: the input queue of consensus or of the applier, drained by its own thread or inline by a producer.
//!
//! Waking a thread takes longer than most steps. So if the driver's thread is asleep, a network thread with a request or
//! a message, or the log thread after a sync, runs the step itself. Under load the driver's thread rarely sleeps, and
//! processes everything that is queued as one batch.
//!
//! # Invariants
//! 1. Only the driver's thread, while it is awake, or its [`InlineConsumer`] accesses the driver. Locking it therefore waits
//!    at most for an unlock that is already in progress.
//! 2. A substitute strands no work: it continues until the queue is empty, or wakes the driver's thread.
//! 3. A panic in any thread ends the driver permanently, and stops the node.

use std::fmt;

use super::{
    inbox::{Class, Inbox, InlineConsumer, Load, Taken},
    sync::{Instant, Mutex},
};

/// The number of steps that a producer runs inline before it wakes the driver's thread.
const INLINE_STEPS_MAX: usize = 4;

const PANICKED: &str = "the driver has panicked in another thread";

/// A state machine that processes queued work in steps.
pub(crate) trait Driver {
    /// The type of the queued items.
    type Work;

    /// Drains and processes `work`, and handles expired timers.
    fn step(&mut self, work: &mut Vec<Self::Work>) -> Step;

    /// Like [`step`](Self::step), on a thread that must not block. Returns `None` if the driver has kept the work for a step on
    /// its own thread.
    fn try_step(&mut self, work: &mut Vec<Self::Work>) -> Option<Step> {
        Some(self.step(work))
    }
}

impl<D: Driver + ?Sized> Driver for Box<D> {
    type Work = D::Work;

    fn step(&mut self, work: &mut Vec<Self::Work>) -> Step {
        (**self).step(work)
    }

    fn try_step(&mut self, work: &mut Vec<Self::Work>) -> Option<Step> {
        (**self).try_step(work)
    }
}

/// The result of a step.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// Run again when there is work, or at this deadline.
    Continue(Option<Instant>),
    /// The driver has been stopped, or has failed.
    Stop,
}

/// An inbox together with the driver that processes it.
pub(crate) struct DriverQueue<D: Driver> {
    inbox: Inbox<D::Work>,
    slot: Mutex<DriverSlot<D>>,
}

/// The storage of the driver between steps.
struct DriverSlot<D: Driver> {
    /// `None` before the start, after the end and after a panic.
    driver: Option<D>,
    /// An empty buffer, kept to reuse its allocation.
    work: Vec<D::Work>,
}

impl<D: Driver> DriverSlot<D> {
    fn with_driver<T>(&mut self, step: impl FnOnce(&mut D) -> T) -> T {
        // The driver is not put back after a panic.
        let mut driver = self.driver.take().expect(PANICKED);
        let result = step(&mut driver);
        self.driver = Some(driver);
        result
    }
}

impl<D: Driver> DriverQueue<D> {
    /// Creates an empty queue. See [`Inbox::new`] for the limits.
    pub(crate) fn new(clients_max: Load, peers_max: Load) -> Self {
        let slot = DriverSlot { driver: None, work: Vec::new() };
        Self { inbox: Inbox::new(clients_max, peers_max), slot: Mutex::new(slot) }
    }

    /// Enqueues work from a client or a peer if there is capacity. This may run the driver inline, so the caller must
    /// not hold a lock that the driver takes, or one that it runs in turn.
    ///
    /// # Errors
    /// Returns the work if its class is full or the driver has stopped.
    pub(crate) fn offer(&self, class: Class, load: Load, work: D::Work) -> Result<(), D::Work> {
        if let Some(substitute) = self.inbox.offer(class, load, work)? {
            self.run_inline(substitute);
        }
        Ok(())
    }

    /// Enqueues internal work, and may run the driver inline like [`DriverQueue::offer`].
    pub(crate) fn push_inline(&self, work: D::Work) {
        if let Some(substitute) = self.inbox.push_inline(work) {
            self.run_inline(substitute);
        }
    }

    /// Enqueues internal work.
    pub(crate) fn push(&self, work: D::Work) {
        self.inbox.push(work);
    }

    /// See [`Inbox::push_lazily`].
    pub(crate) fn push_lazily(&self, work: D::Work) {
        self.inbox.push_lazily(work);
    }

    /// Rejects further work. The driver still processes what is queued.
    pub(crate) fn close(&self) {
        self.inbox.close();
    }

    /// Runs the driver until it stops or the queue is closed, and returns it. This is the body of the driver's thread.
    ///
    /// # Panics
    /// If the driver has panicked in another thread.
    pub(crate) fn run(&self, driver: D) -> D {
        self.slot.lock().driver = Some(driver);
        let mut work = Vec::new();
        loop {
            let result = self.slot.lock().with_driver(|driver| driver.step(&mut work));
            let Step::Continue(due) = result else { break };
            if self.inbox.take(&mut work, due) == Taken::Closed {
                break;
            }
        }
        // Dropping the remaining work notifies its callers.
        self.inbox.close();
        while self.inbox.take(&mut work, None) == Taken::Open {
            work.clear();
        }
        self.slot.lock().driver.take().expect(PANICKED)
    }

    /// Runs the driver on the calling thread.
    fn run_inline(&self, substitute: InlineConsumer<'_, D::Work>) {
        // Declared before the lock guard, so that the driver's thread is woken after the unlock.
        let mut active = Some(substitute);
        let mut slot = self.slot.lock();
        let mut work = std::mem::take(&mut slot.work);
        for _ in 0..INLINE_STEPS_MAX {
            let Some(substitute) = &active else { break };
            substitute.take(&mut work);
            // Otherwise the driver's thread continues, or cleans up.
            let Some(Step::Continue(due)) = slot.with_driver(|driver| driver.try_step(&mut work))
            else {
                break;
            };
            active = active.and_then(|substitute| substitute.release(due).err());
        }
        slot.work = work;
    }
}

#[cfg(test)]
impl<D: Driver> DriverQueue<D> {
    /// Returns whether the driver's thread is asleep.
    pub(crate) fn is_asleep(&self) -> bool {
        self.inbox.is_asleep()
    }
}

impl<D: Driver> fmt::Debug for DriverQueue<D>
where
    D::Work: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DriverQueue").field("inbox", &self.inbox).finish_non_exhaustive()
    }
}
