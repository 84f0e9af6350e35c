//! [`Scheduler`]: passes wake-ups on to tokio in a seeded order.
//!
//! It collects the wake-ups of a round by task id, so the order in which they have arrived has no effect.

use std::{
    any::Any,
    collections::BTreeMap,
    future::poll_fn,
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use rand_pcg::{
    Pcg64Mcg,
    rand_core::{Rng as _, SeedableRng as _},
};
use tokio::time::Instant;

/// More rounds at one instant are taken for a busy loop.
const ROUNDS_MAX: u32 = 200_000;

type Panic = Box<dyn Any + Send>;

#[derive(Debug)]
pub(super) struct Scheduler {
    began: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    random: Pcg64Mcg,
    last_id: u64,
    ready: BTreeMap<u64, Waker>,
    /// Wakes [`Scheduler::run`].
    idle: Option<Waker>,
    fingerprint: u64,
    panic: Option<Panic>,
}

impl Scheduler {
    pub(super) fn new(seed: u64) -> Self {
        let random = Pcg64Mcg::seed_from_u64(seed);
        let state = State {
            random,
            last_id: 0,
            ready: BTreeMap::new(),
            idle: None,
            fingerprint: 0,
            panic: None,
        };
        Self { began: Instant::now(), state: Mutex::new(state) }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn entropy(&self) -> u64 {
        self.state.lock().random.next_u64()
    }

    pub(super) fn fingerprint(&self) -> u64 {
        self.state.lock().fingerprint
    }

    pub(super) fn next_id(&self) -> u64 {
        let mut state = self.state.lock();
        state.last_id += 1;
        state.last_id
    }

    /// Adds a task to the next round.
    pub(super) fn schedule(&self, id: u64, task: Waker) {
        self.update(|state| drop(state.ready.insert(id, task)));
    }

    /// Ends the simulation. tokio would only end the task.
    pub(super) fn fail(&self, panic: Panic) {
        self.update(|state| _ = state.panic.get_or_insert(panic));
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let idle = state.idle.take();
        drop(state);
        idle.into_iter().for_each(Waker::wake);
    }

    /// Runs until a task panics.
    pub(super) async fn run(self: Arc<Self>) -> Panic {
        let (mut last, mut rounds) = (Duration::ZERO, 0);
        poll_fn(|context| {
            let (now, mut state) = (self.elapsed(), self.state.lock());
            if let Some(panic) = state.panic.take() {
                return Poll::Ready(panic);
            }
            rounds = if std::mem::replace(&mut last, now) == now { rounds + 1 } else { 0 };
            assert!(rounds < ROUNDS_MAX, "tasks are in a busy loop at {now:?}");
            let mut round = state.next_round(now);
            if state.ready.is_empty() {
                state.idle = Some(context.waker().clone());
            } else {
                round.push(context.waker().clone());
            }
            drop(state);
            round.into_iter().for_each(Waker::wake);
            Poll::Pending
        })
        .await
    }
}

impl State {
    /// Shuffles the ready tasks. Some miss the round, so that a chain of other tasks can overtake them.
    fn next_round(&mut self, now: Duration) -> Vec<Waker> {
        const FNV_PRIME: u64 = 0x100_0000_01b3;
        let (mut round, has_choice) = (Vec::new(), self.ready.len() > 1);
        for (id, task) in std::mem::take(&mut self.ready) {
            let rank = self.random.next_u64();
            let event = id ^ rank ^ u64::from(now.subsec_millis()) << 32;
            self.fingerprint = (self.fingerprint ^ event).wrapping_mul(FNV_PRIME);
            if has_choice && rank.is_multiple_of(4) {
                self.ready.insert(id, task);
            } else {
                round.push((rank, task));
            }
        }
        round.sort_unstable_by_key(|(rank, _)| *rank);
        round.into_iter().map(|(_, task)| task).collect()
    }
}
