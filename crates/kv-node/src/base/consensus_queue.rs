//! The queue of consensus, and who empties it: its own thread, or whoever brings work while that thread sleeps.
//!
//! Waking a thread takes longer than most steps of consensus. So a network thread that brings a request or a message, and
//! the log thread that reports a sync, take the step themselves if nobody else does. Under load consensus is seldom asleep:
//! then its thread takes everything that waits at once.
//!
//! Invariants
//! 1. Nobody but the thread that is awake, or the one that has taken its place, touches consensus ([`Substitute`]): whoever
//!    wants the lock around it waits for a release that is under way at most.
//! 2. Who takes over leaves nothing behind: it goes on until the queue is empty, or wakes the thread.
//! 3. A panic ends consensus for good, in whichever thread it happens, and with it the node.

use std::fmt;

use super::{
    inbox::{Class, Inbox, Load, Substitute, Taken},
    sync::{Instant, Mutex},
};

/// How often in a row a thread that brings work takes what has come meanwhile, before it leaves the rest to consensus' own.
const TURNS_MAX: usize = 4;

/// What does the work, a turn at a time.
pub(crate) trait Driver {
    /// What it is handed.
    type Work;

    /// Does all of `work`, which is empty then, and what is due by now. Says when the next turn is due if nothing comes
    /// before.
    fn take_turn(&mut self, work: &mut Vec<Self::Work>) -> After;
}

impl<D: Driver + ?Sized> Driver for Box<D> {
    type Work = D::Work;

    fn take_turn(&mut self, work: &mut Vec<Self::Work>) -> After {
        (**self).take_turn(work)
    }
}

/// What comes after a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) enum After {
    /// The next one, when there is work or this time has come.
    Next(Option<Instant>),
    /// Nothing: it was told to stop, or cannot go on.
    End,
}

/// See the module.
pub(crate) struct ConsensusQueue<D: Driver> {
    inbox: Inbox<D::Work>,
    place: Mutex<Place<D>>,
}

/// Where the driver is between turns.
struct Place<D: Driver> {
    /// `None` before its start, after its end and after a panic.
    driver: Option<D>,
    /// Empty; kept for its memory.
    work: Vec<D::Work>,
}

impl<D: Driver> Place<D> {
    fn turn(&mut self, work: &mut Vec<D::Work>) -> After {
        // Put back only if nothing panics.
        let mut driver = self.driver.take().expect("consensus has panicked in another thread");
        let after = driver.take_turn(work);
        self.driver = Some(driver);
        after
    }
}

impl<D: Driver> ConsensusQueue<D> {
    /// An empty queue; for the limits see [`Inbox::new`].
    pub(crate) fn new(clients_max: Load, peers_max: Load) -> Self {
        let place = Place { driver: None, work: Vec::new() };
        Self { inbox: Inbox::new(clients_max, peers_max), place: Mutex::new(place) }
    }

    /// Hands over work of a client or peer if there is room. May run consensus: not to be called with anything locked that
    /// it publishes to.
    ///
    /// # Errors
    /// The work itself if its class is full or consensus has ended.
    pub(crate) fn offer(&self, class: Class, load: Load, work: D::Work) -> Result<(), D::Work> {
        if let Some(substitute) = self.inbox.offer(class, load, work)? {
            self.stand_in(substitute);
        }
        Ok(())
    }

    /// Hands over work of the node itself, and may run consensus, as [`ConsensusQueue::offer`].
    pub(crate) fn push_in_place(&self, work: D::Work) {
        if let Some(substitute) = self.inbox.push_in_place(work) {
            self.stand_in(substitute);
        }
    }

    /// Hands over work of the node itself.
    pub(crate) fn push(&self, work: D::Work) {
        self.inbox.push(work);
    }

    /// Hands over work of the node itself, with one wake-up.
    pub(crate) fn push_all(&self, work: impl IntoIterator<Item = D::Work>) {
        self.inbox.push_all(work);
    }

    /// See [`Inbox::push_lazily`].
    pub(crate) fn push_lazily(&self, work: D::Work) {
        self.inbox.push_lazily(work);
    }

    /// Runs consensus until it is told to stop or cannot go on: the main function of its thread.
    ///
    /// # Panics
    /// If consensus has panicked in another thread.
    pub(crate) fn run(&self, driver: D) {
        self.place.lock().driver = Some(driver);
        let mut work = Vec::new();
        loop {
            let after = self.place.lock().turn(&mut work);
            let After::Next(due) = after else { break };
            if self.inbox.take(&mut work, due) == Taken::Closed {
                break;
            }
        }
        // Dropping the rest tells the callers that still wait.
        self.inbox.close();
        while self.inbox.take(&mut work, None) == Taken::Open {
            work.clear();
        }
        let driver = self.place.lock().driver.take();
        drop(driver);
    }

    /// Runs consensus in place of its thread.
    fn stand_in(&self, substitute: Substitute<'_, D::Work>) {
        // Declared before the lock, so that the thread is woken after its release.
        let mut at_work = Some(substitute);
        let mut place = self.place.lock();
        let mut work = std::mem::take(&mut place.work);
        for _ in 0..TURNS_MAX {
            let Some(substitute) = at_work.take() else { break };
            substitute.take(&mut work);
            let after = place.turn(&mut work);
            at_work = match after {
                After::Next(due) => substitute.leave(due).err(),
                // The thread clears up.
                After::End => Some(substitute),
            };
            if matches!(after, After::End) {
                break;
            }
        }
        place.work = work;
    }
}

#[cfg(test)]
impl<D: Driver> ConsensusQueue<D> {
    /// Whether its thread sleeps.
    pub(crate) fn is_asleep(&self) -> bool {
        self.inbox.is_asleep()
    }
}

impl<D: Driver> fmt::Debug for ConsensusQueue<D>
where
    D::Work: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsensusQueue").field("inbox", &self.inbox).finish_non_exhaustive()
    }
}
