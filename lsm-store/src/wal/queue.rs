//! The commit queue, which orders concurrent writers and commits them in pipelined groups.
//!
//! ```text
//! lead:  log n ─► sync n ──────────► apply n ─► complete n
//!                 log n+1 ─► (waits) ─► sync n+1 ─► apply n+1 ─► complete n+1
//!                            n+1 still grows
//! ```
//!
//! A writer that finds no leader becomes the leader. Other writers queue up, and the first of them leads next, with the
//! waiting writers as its group. A leader logs its group, hands over leadership, syncs, and applies the group when its
//! turn comes. The next group is thus logged while this one is synced or applied.
//!
//! 1. Groups are logged in queue order, and applied in the order in which they were logged.
//! 2. Only one sync runs at a time. A leader that is waiting to sync keeps the leadership, and adds the writers that
//!    arrive in the meantime to its group.
//! 3. A group that needs no sync waits for one only if an earlier batch in the log does.
//! 4. Every writer gets exactly one outcome, and no thread is woken unnecessarily.
//! 5. A panic in a stage poisons the queue: all current and future writers get [`Stages::broken`].
//!
//! The queue is independent of logs and stores; [`Stages`] does the work.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::sync::Mutex;
use crate::sync::thread::{self, Thread};

/// The size limit of a group, which always includes at least its first item.
const GROUP_BYTES: usize = 1 << 20;

/// A group that is no larger than this grows by at most this much, so that a small write does not wait for many others.
const SMALL_BYTES: usize = 128 << 10;

/// The number of consecutive yields without a new arrival after which a leader stops waiting. Writers that have just
/// completed may write again and share its sync.
const MAX_IDLE_YIELDS: usize = 2;

/// The stages of a commit.
pub(crate) trait Stages {
    /// A writer's request.
    type Item;
    /// The result returned to a writer.
    type Outcome;
    /// A group that has been logged but not yet applied.
    type Logged;

    /// Returns the size that the item adds to a group.
    fn bytes(&self, item: &Self::Item) -> usize;
    /// Returns whether the item must be synced before it is applied.
    fn wants_sync(&self, item: &Self::Item) -> bool;
    /// Logs items in order. Calls are serialised.
    ///
    /// # Errors
    /// Returns the outcomes of all items if none of them is to be applied.
    fn log(
        &self,
        items: Items<'_, Self::Item, Self::Outcome>,
    ) -> Result<Self::Logged, Answers<Self::Outcome>>;
    /// Appends more items to the group that was logged last.
    ///
    /// # Errors
    /// Returns the outcomes of the new items. Those logged earlier are unaffected.
    fn log_more(
        &self,
        logged: &mut Self::Logged,
        items: Items<'_, Self::Item, Self::Outcome>,
    ) -> Result<(), Answers<Self::Outcome>>;
    /// Makes a logged group durable. Calls are serialised, but may overlap with the logging of later groups. A failure
    /// is reported when `logged` is applied.
    fn sync(&self, logged: &mut Self::Logged);
    /// Applies a group. Calls are serialised, in logging order.
    fn apply(
        &self,
        logged: Self::Logged,
        items: Items<'_, Self::Item, Self::Outcome>,
    ) -> Answers<Self::Outcome>;
    /// Returns the outcome for all writers after a stage has panicked.
    fn broken(&self) -> Self::Outcome;
}

/// One outcome per item: the leader's, if its item is included, and the followers'.
#[derive(Debug)]
pub(crate) struct Answers<O> {
    pub(crate) own: Option<O>,
    pub(crate) others: Vec<O>,
}

/// The items of a group, in order.
#[derive(Debug)]
pub(crate) struct Items<'a, T, O> {
    own: Option<&'a T>,
    others: &'a [Arc<Ticket<T, O>>],
}

impl<'a, T, O> Items<'a, T, O> {
    /// Iterates over the items.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &'a T> + use<'a, T, O> {
        self.own.into_iter().chain(self.others.iter().map(|ticket| &ticket.item))
    }

    /// Builds the outcomes by calling `answer` once per item, in order.
    pub(crate) fn answer(&self, mut answer: impl FnMut() -> O) -> Answers<O> {
        let own = self.own.map(|_| answer());
        Answers { own, others: self.others.iter().map(|_| answer()).collect() }
    }
}

/// A queue that commits the items of concurrent writers in groups.
#[derive(Debug)]
pub(crate) struct CommitQueue<T, O> {
    state: Mutex<State<T, O>>,
}

#[derive(Debug)]
struct State<T, O> {
    waiting: VecDeque<Arc<Ticket<T, O>>>,
    /// Set while a writer is leading or has been woken to lead.
    leading: bool,
    /// Set while a sync is in flight.
    syncing: bool,
    /// The leader, if it is waiting for the sync in flight.
    sync_waiter: Option<Thread>,
    /// The turn that the next logged group gets.
    next_turn: u64,
    /// The turn of the group that may apply now.
    turn: u64,
    /// Leaders that wait for their turn.
    turn_waiters: Vec<(u64, Thread)>,
    /// The size of the last synced group, which predicts how many writers may return.
    last_synced: usize,
    broken: bool,
}

/// A waiting writer.
#[derive(Debug)]
pub(crate) struct Ticket<T, O> {
    item: T,
    thread: Thread,
    wakeup: Mutex<Wakeup<O>>,
}

/// The reason why a waiting writer is woken.
#[derive(Debug)]
enum Wakeup<O> {
    Nothing,
    Lead,
    Done(O),
}

impl<T, O> Ticket<T, O> {
    fn notify(&self, wakeup: Wakeup<O>) {
        *self.wakeup.lock() = wakeup;
        self.thread.unpark();
    }
}

impl<T, O> Default for CommitQueue<T, O> {
    fn default() -> Self {
        let state = State {
            waiting: VecDeque::new(),
            leading: false,
            syncing: false,
            sync_waiter: None,
            next_turn: 0,
            turn: 0,
            turn_waiters: Vec::new(),
            last_synced: 0,
            broken: false,
        };
        Self { state: Mutex::new(state) }
    }
}

impl<T, O> CommitQueue<T, O> {
    /// Commits an item, possibly in a group with other waiting items, and returns its outcome.
    pub(crate) fn commit<S>(&self, stages: &S, item: T) -> O
    where
        S: Stages<Item = T, Outcome = O>,
    {
        let mut state = self.state.lock();
        if state.broken {
            return stages.broken();
        }
        if !state.leading {
            // The queue is empty, because a leader always hands over to the first waiter.
            state.leading = true;
            drop(state);
            return self.lead(stages, &item, false);
        }
        let ticket = Arc::new(Ticket {
            item,
            thread: thread::current(),
            wakeup: Mutex::new(Wakeup::Nothing),
        });
        state.waiting.push_back(Arc::clone(&ticket));
        drop(state);
        loop {
            let wakeup = std::mem::replace(&mut *ticket.wakeup.lock(), Wakeup::Nothing);
            match wakeup {
                Wakeup::Nothing => thread::park(),
                Wakeup::Lead => return self.lead(stages, &ticket.item, true),
                Wakeup::Done(outcome) => return outcome,
            }
        }
    }

    /// Commits a group as its leader. The caller's item is not in the queue; others may be if the caller `waited`.
    fn lead<S>(&self, stages: &S, own: &T, waited: bool) -> O
    where
        S: Stages<Item = T, Outcome = O>,
    {
        let mut group = Group { queue: self, stages, own, others: Vec::new(), completed: false };
        let sync = stages.wants_sync(own);
        let mut bytes = stages.bytes(own);
        if waited {
            group.others = self.take(stages, sync, &mut bytes);
        }
        let mut logged = stages.log(group.items());
        let turn;
        if sync && let Ok(logged) = &mut logged {
            self.wait_for_sync();
            self.let_others_join(1 + group.others.len());
            let more = self.take(stages, sync, &mut bytes);
            if !more.is_empty() {
                match stages.log_more(logged, Items { own: None, others: &more }) {
                    Ok(()) => group.others.extend(more),
                    Err(answers) => answer(&more, answers.others),
                }
            }
            turn = self.hand_over(Some(1 + group.others.len()));
            stages.sync(logged);
            self.end_sync();
        } else {
            turn = self.hand_over(None);
        }
        if !self.wait_for_turn(turn) {
            let answers = group.items().answer(|| stages.broken());
            return group.answer(answers);
        }
        let answers =
            logged.map_or_else(|refused| refused, |logged| stages.apply(logged, group.items()));
        self.end_turn();
        group.answer(answers)
    }

    /// Takes as many items from the front of the queue as fit into a group that already holds `bytes`. An unsynced
    /// group ends before the first item that needs a sync.
    fn take<S>(&self, stages: &S, sync: bool, bytes: &mut usize) -> Vec<Arc<Ticket<T, O>>>
    where
        S: Stages<Item = T, Outcome = O>,
    {
        let limit = if *bytes <= SMALL_BYTES { *bytes + SMALL_BYTES } else { GROUP_BYTES };
        let mut taken = Vec::new();
        let mut state = self.state.lock();
        while let Some(next) = state.waiting.front() {
            let with_next = *bytes + stages.bytes(&next.item);
            if with_next > limit || (stages.wants_sync(&next.item) && !sync) {
                break;
            }
            *bytes = with_next;
            taken.extend(state.waiting.pop_front());
        }
        taken
    }

    /// Blocks the leader until no sync is in flight.
    fn wait_for_sync(&self) {
        loop {
            let mut state = self.state.lock();
            if !state.syncing || state.broken {
                state.sync_waiter = None;
                return;
            }
            state.sync_waiter = Some(thread::current());
            drop(state);
            thread::park();
        }
    }

    /// Yields so that the writers of the last synced group, which are likely to write again, can join this one. A sync
    /// costs far more than a few yields. Does nothing for a lone writer.
    fn let_others_join(&self, group_size: usize) {
        let mut idle_yields = 0;
        let mut before = 0;
        while idle_yields < MAX_IDLE_YIELDS {
            let state = self.state.lock();
            let (waiting, last_synced) = (state.waiting.len(), state.last_synced);
            drop(state);
            if group_size + waiting >= last_synced {
                return;
            }
            idle_yields = if waiting > before { 0 } else { idle_yields + 1 };
            before = waiting;
            thread::yield_now();
        }
    }

    /// Hands leadership to the next waiter, if any. Returns the turn of the group just logged, and whether that turn
    /// has come. `syncs` is the size of the group if it is about to sync.
    fn hand_over(&self, syncs: Option<usize>) -> (u64, bool) {
        let mut state = self.state.lock();
        if let Some(items) = syncs {
            state.syncing = true;
            state.last_synced = items;
        }
        let turn = state.next_turn;
        state.next_turn += 1;
        let next = state.waiting.pop_front();
        state.leading = next.is_some();
        let is_current = state.turn == turn && !state.broken;
        drop(state);
        if let Some(next) = next {
            next.notify(Wakeup::Lead);
        }
        (turn, is_current)
    }

    fn end_sync(&self) {
        let mut state = self.state.lock();
        state.syncing = false;
        let waiter = state.sync_waiter.take();
        drop(state);
        if let Some(waiter) = waiter {
            waiter.unpark();
        }
    }

    /// Waits for the group's turn to apply. Returns `false` if the queue is poisoned.
    fn wait_for_turn(&self, (turn, is_current): (u64, bool)) -> bool {
        let mut registered = false;
        if is_current {
            return true;
        }
        loop {
            let mut state = self.state.lock();
            if state.turn == turn || state.broken {
                return !state.broken;
            }
            if !registered {
                state.turn_waiters.push((turn, thread::current()));
                registered = true;
            }
            drop(state);
            thread::park();
        }
    }

    fn end_turn(&self) {
        let mut state = self.state.lock();
        state.turn += 1;
        let turn = state.turn;
        let next = state.turn_waiters.iter().position(|(other, _)| *other == turn);
        let next = next.map(|at| state.turn_waiters.swap_remove(at));
        drop(state);
        if let Some((_, thread)) = next {
            thread.unpark();
        }
    }

    /// Poisons the queue and wakes all waiters.
    fn poison<S>(&self, stages: &S)
    where
        S: Stages<Item = T, Outcome = O>,
    {
        let mut state = self.state.lock();
        state.broken = true;
        let waiting = std::mem::take(&mut state.waiting);
        let leaders = std::mem::take(&mut state.turn_waiters);
        let sync_waiter = state.sync_waiter.take();
        drop(state);
        waiting.iter().for_each(|ticket| ticket.notify(Wakeup::Done(stages.broken())));
        leaders.iter().for_each(|(_, thread)| thread.unpark());
        if let Some(waiter) = sync_waiter {
            waiter.unpark();
        }
    }
}

/// A leader's group. If the leader panics, dropping the group poisons the queue and completes the followers.
struct Group<'a, S: Stages> {
    queue: &'a CommitQueue<S::Item, S::Outcome>,
    stages: &'a S,
    own: &'a S::Item,
    others: Vec<Arc<Ticket<S::Item, S::Outcome>>>,
    completed: bool,
}

impl<S: Stages> Group<'_, S> {
    fn items(&self) -> Items<'_, S::Item, S::Outcome> {
        Items { own: Some(self.own), others: &self.others }
    }

    /// Completes the followers and returns the leader's outcome.
    fn answer(mut self, answers: Answers<S::Outcome>) -> S::Outcome {
        self.completed = true;
        answer(&self.others, answers.others);
        answers.own.unwrap_or_else(|| self.stages.broken())
    }
}

impl<S: Stages> Drop for Group<'_, S> {
    fn drop(&mut self) {
        if self.completed {
            return;
        }
        self.queue.poison(self.stages);
        self.others.iter().for_each(|ticket| ticket.notify(Wakeup::Done(self.stages.broken())));
    }
}

fn answer<T, O>(tickets: &[Arc<Ticket<T, O>>], answers: Vec<O>) {
    assert!(
        tickets.len() == answers.len(),
        "{} answers for {} writers",
        answers.len(),
        tickets.len()
    );
    for (ticket, answer) in tickets.iter().zip(answers) {
        ticket.notify(Wakeup::Done(answer));
    }
}
