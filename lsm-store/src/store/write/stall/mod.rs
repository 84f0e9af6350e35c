//! Write stalls: measures how far background work lags and slows writers down in proportion, long before they would
//! have to stop.
//!
//! ```text
//! cause       behind                            room                                work
//! memtables   bytes left in the running flush   bytes writable until the limit on   flush
//!                                               frozen memtables is reached
//! level 0     depth above the trigger           depth until writers stop            level 0 into the base level
//! debt        debt above the normal amount      debt until the maximum              level 0 into the base level
//!
//! pressure = behind / (behind + room)              speed of writers = speed of the work × room / behind
//! ```
//!
//! * Writers may be many times faster than background work while the lag is small, and match its speed halfway to the
//!   limit. They keep slowing down beyond that, so they would reach the limit only when the work is done.
//! * A delay is proportional to the bytes of the preceding runs, never a fixed sleep. It ends early once the lag is
//!   gone and is capped at [`DELAY_MAX`], so no single write pays for many others.
//! * A writer schedules the job before it waits, so it never waits for work that is not running.
//! * Debt is smoothed, and level targets do not depend on level 0, so pressure does not oscillate as level 0 drains.
//!   Once no compaction is due or running, the debt is reset to its last measurement.
//! * With [`Executor::Inline`](crate::Executor::Inline) there are no delays; writers compact instead, see
//!   `background/inline`.

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lsm_table::error::Result;
use lsm_table::perf::{self, Count};
use parking_lot::{Mutex, MutexGuard};

use crate::events::{Event, StallCause};
use crate::options::{Executor, Options};
use crate::store::background::flush::STEP_BYTES;
use crate::store::background::rate_limiter::{RateLimiter, Smoothed, rate};
use crate::store::inner::{Inner, State};
use crate::store::read::superversion::SuperVersion;

/// The longest delay of one run: half of the latency budget of a write, excluding the disk's own pauses.
const DELAY_MAX: Duration = Duration::from_millis(50);
/// Shorter delays accumulate until they reach this length.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// At least this fraction of a running flush counts as remaining, because its progress omits the final syncs.
const FLUSH_END: u64 = 4;

/// The debt up to which writers are not slowed, in units of the table or memtable size, whichever is larger.
const DEBT_NORMAL: u64 = 64;
/// The debt, in the same units, at which writers are slowed most.
const DEBT_MAX: u64 = 256;
/// Debt never stops writers: at worst they are this many times slower than background work.
const DEBT_SLOWEST: u64 = 4;

/// Memtables count as nearly full within this fraction of their size.
const HEADROOM_DIVISOR: usize = 32;

/// How close the store is to stalling writers, by cause, each from 0 (no backlog) to 1 (writers are stopped).
/// Above 0.5, writers are slower than background work. See [`Store::pressure`](crate::Store::pressure).
#[derive(Clone, Copy, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct Pressure {
    /// Pressure from memtables waiting to be flushed.
    pub memtables: f64,
    /// Pressure from the depth of level 0, between [`Options::l0_trigger`](crate::Options::l0_trigger) and
    /// [`Options::l0_stop`](crate::Options::l0_stop).
    pub level0: f64,
    /// Pressure from the smoothed compaction debt. It slows writers down but never stops them.
    pub debt: f64,
    /// Pressure from free disk space, between twice the reserve and half of it, where writes are rejected. It does not
    /// delay writers: they must back off on their own.
    pub space: f64,
}

impl Pressure {
    /// Returns the highest pressure of any cause.
    #[must_use]
    pub const fn level(&self) -> f64 {
        self.memtables.max(self.level0).max(self.debt).max(self.space)
    }

    /// Returns the cause with the highest pressure, or `None` if there is no pressure.
    #[must_use]
    pub fn cause(&self) -> Option<StallCause> {
        let causes = [
            (self.memtables, StallCause::Memtables),
            (self.level0, StallCause::Level0),
            (self.debt, StallCause::Debt),
            (self.space, StallCause::Space),
        ];
        let level = self.level();
        causes.into_iter().find(|(of, _)| *of > 0.0 && *of >= level).map(|(_, cause)| cause)
    }
}

/// The backlog of one cause and its remaining headroom until writers stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Lag {
    behind: u64,
    room: u64,
}

impl Lag {
    /// Returns the lag of `value` on a scale from no backlog at `from` to the limit at `to`.
    const fn at(value: u64, from: u64, to: u64) -> Self {
        Self { behind: value.saturating_sub(from), room: to.saturating_sub(value) }
    }

    #[expect(clippy::cast_precision_loss, reason = "a ratio")]
    fn pressure(self) -> f64 {
        if self.behind == 0 {
            return 0.0;
        }
        self.behind as f64 / self.behind.saturating_add(self.room) as f64
    }

    /// Scales the base rate limit `speed` of background work. It doubles at a quarter of the way to the stop and is
    /// lifted (`None`) at half of the way, where writers are slowed to the speed of the work.
    fn relaxed(self, speed: u64) -> Option<u64> {
        if self.behind == 0 {
            return Some(speed);
        }
        let left = self.room.checked_sub(self.behind).filter(|left| *left > 0)?;
        let whole = u128::from(self.behind) + u128::from(self.room);
        Some(u64::try_from(u128::from(speed) * whole / u128::from(left)).unwrap_or(u64::MAX))
    }

    /// Returns the write rate allowed when background work runs at `work`, or `None` (unlimited) without a backlog.
    fn speed(self, work: u64) -> Option<u64> {
        if self.behind == 0 {
            return None;
        }
        let speed = u128::from(work) * u128::from(self.room) / u128::from(self.behind);
        Some(u64::try_from(speed).unwrap_or(u64::MAX))
    }
}

/// The backlog of background work and the rates at which it drains.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Depth of level 0.
    depth: AtomicU64,
    /// The compaction debt in bytes: smoothed, and as last measured.
    debt: Smoothed,
    debt_now: AtomicU64,
    /// The size of the memtables being flushed, and the part already written.
    flushing: AtomicU64,
    flushed: AtomicU64,
    /// The bytes per second that flushes drain from memtables, and compactions from level 0.
    flush_rate: Smoothed,
    level0_rate: Smoothed,
    /// The rate of the running flush, which is the only estimate during the first flush.
    flush_rate_now: AtomicU64,
    /// Size of the active memtables at the last charge.
    last_active_bytes: AtomicU64,
    limiter: RateLimiter,
    /// True if `delays` is `Some`.
    delaying: AtomicBool,
    delays: Mutex<Option<Delays>>,
}

/// Statistics of the current period of write delays.
#[derive(Clone, Copy, Debug, Default)]
struct Delays {
    /// The number of writers currently waiting. `DelaysEnded` is emitted only after they are done.
    waiting: usize,
    count: u64,
    waited: Duration,
}

/// A delay that a writer must wait out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delay {
    now: Instant,
    until: Instant,
    cause: StallCause,
}

impl Backlog {
    pub(crate) fn set_tables(&self, depth: usize, debt: u64) {
        self.depth.store(depth as u64, Ordering::Relaxed);
        self.debt_now.store(debt, Ordering::Relaxed);
        self.debt.update(debt);
    }

    /// Resets the smoothed debt to the last measurement. Called when no compaction is due.
    fn settle(&self) {
        self.debt.set(self.debt_now.load(Ordering::Relaxed));
    }

    /// Returns the smoothed compaction debt in bytes.
    pub(crate) fn debt(&self) -> u64 {
        self.debt.get()
    }

    pub(crate) fn record_flush_start(&self, bytes: u64) {
        self.flushed.store(0, Ordering::Relaxed);
        self.flushing.store(bytes, Ordering::Relaxed);
    }

    /// Records one step of the running flush.
    pub(crate) fn record_flush_step(&self, since: Option<Instant>) {
        let done = self.flushed.fetch_add(STEP_BYTES, Ordering::Relaxed) + STEP_BYTES;
        if let Some(since) = since {
            self.flush_rate_now.store(rate(done, since.elapsed()), Ordering::Relaxed);
        }
    }

    pub(crate) fn record_flush_end(&self, took: Option<Duration>) {
        let bytes = self.flushing.swap(0, Ordering::Relaxed);
        if let Some(took) = took {
            self.flush_rate.update(rate(bytes, took));
        }
    }

    /// Records that a compaction removed `bytes` from level 0.
    pub(crate) fn level0_drained(&self, bytes: u64, took: Duration) {
        self.level0_rate.update(rate(bytes, took));
    }

    /// Returns the memtable lag. `frozen` is the count and size of the frozen sets, `active` the size of the active
    /// one.
    fn memtables(&self, options: &Options, frozen: (usize, u64), active: u64) -> Lag {
        let (sets, bytes) = frozen;
        let memtable = options.memtable_bytes as u64;
        let free = options.frozen_max.saturating_sub(sets) as u64;
        let room = memtable.saturating_mul(free).saturating_add(memtable.saturating_sub(active));
        let behind = match self.flushing.load(Ordering::Relaxed) {
            _ if sets == 0 => 0,
            0 => bytes,
            flushing => {
                let left = flushing.saturating_sub(self.flushed.load(Ordering::Relaxed));
                left.max(flushing / FLUSH_END)
            }
        };
        Lag { behind, room }
    }

    fn level0(&self, options: &Options) -> Lag {
        let depth = self.depth.load(Ordering::Relaxed);
        Lag::at(depth, options.l0_trigger as u64, options.l0_stop as u64)
    }

    fn debt_lag(&self, options: &Options) -> Lag {
        let unit = options.table_bytes.max(options.memtable_bytes as u64);
        let (usual, most) = (unit.saturating_mul(DEBT_NORMAL), unit.saturating_mul(DEBT_MAX));
        Lag::at(self.debt(), usual, most)
    }

    /// Returns the compaction rate limit, scaled up from the base `rate` by the backlog, or `None` if it is lifted.
    pub(crate) fn relaxed(&self, options: &Options, rate: u64) -> Option<u64> {
        let (level0, debt) =
            (self.level0(options).relaxed(rate)?, self.debt_lag(options).relaxed(rate)?);
        Some(level0.max(debt))
    }

    /// Returns the allowed write rate and its cause, or `None` without a backlog or before any rate has been measured.
    fn limit(&self, options: &Options, now: &SuperVersion) -> Option<(u64, StallCause)> {
        let (frozen, active) = memory(now);
        self.limit_at(options, frozen, active)
    }

    /// Like `limit`, given the count and size of the frozen sets and the size of the active one.
    fn limit_at(
        &self,
        options: &Options,
        frozen: (usize, u64),
        active: u64,
    ) -> Option<(u64, StallCause)> {
        let known = |rate: u64| Some(rate).filter(|rate| *rate > 0);
        let flush = known(self.flush_rate.get())
            .or_else(|| known(self.flush_rate_now.load(Ordering::Relaxed)))?;
        let level0 = known(self.level0_rate.get()).unwrap_or(flush);
        let debt = self.debt_lag(options).speed(level0);
        [
            (self.memtables(options, frozen, active).speed(flush), StallCause::Memtables),
            (self.level0(options).speed(level0), StallCause::Level0),
            (debt.map(|speed| speed.max(level0 / DEBT_SLOWEST)), StallCause::Debt),
        ]
        .into_iter()
        .filter_map(|(speed, cause)| speed.map(|speed| (speed, cause)))
        .min_by_key(|(speed, _)| *speed)
    }
}

impl Inner {
    /// Returns the cause that currently prevents freezing more memtables, if any.
    fn stall_cause(&self, state: &State) -> Option<StallCause> {
        if state.frozen.len() >= self.options.frozen_max {
            return Some(StallCause::Memtables);
        }
        (state.l0_depth() >= self.options.l0_stop).then_some(StallCause::Level0)
    }

    /// See [`Store::pressure`](crate::Store::pressure).
    pub(crate) fn pressure(&self) -> Pressure {
        let (frozen, active) = memory(&self.superversion.load());
        let (backlog, options) = (&self.backlog, &self.options);
        Pressure {
            memtables: backlog.memtables(options, frozen, active).pressure(),
            level0: backlog.level0(options).pressure(),
            debt: backlog.debt_lag(options).pressure(),
            space: self.space.pressure(),
        }
    }

    /// See [`Store::has_headroom`](crate::Store::has_headroom).
    pub(crate) fn has_headroom(&self) -> bool {
        let (now, full) = (self.superversion.load(), self.options.memtable_bytes);
        self.executor == Executor::Threads
            && now.active.bytes() < full - full / HEADROOM_DIVISOR
            && self.backlog.limit(&self.options, &now).is_none()
    }

    /// Charges the bytes written since the last call and returns the resulting delay, if any. Must not be called
    /// concurrently.
    pub(crate) fn delay_due(&self) -> Option<Delay> {
        if self.executor == Executor::Inline {
            return None;
        }
        let superversion = self.superversion.load();
        let active = superversion.active.bytes() as u64;
        let then = self.backlog.last_active_bytes.swap(active, Ordering::Relaxed);
        let written = active.checked_sub(then).unwrap_or(active);
        let Some((speed, cause)) = self.backlog.limit(&self.options, &superversion) else {
            self.emit_delays_ended();
            return None;
        };
        let now = Instant::now();
        let until = self.backlog.limiter.charge(now, written, speed, DELAY_MAX);
        (until >= now + DELAY_MIN).then_some(Delay { now, until, cause })
    }

    /// Waits until the delay has elapsed or the backlog is gone. The caller must hold no store lock.
    ///
    /// # Errors
    /// `Poisoned` or `Closed` if the store is poisoned or closed during the wait.
    pub(crate) fn wait_for_delay(&self, delay: Delay) -> Result<()> {
        let Delay { now, until, cause } = delay;
        let mut delays = self.backlog.delays.lock();
        let first = delays.is_none();
        delays.get_or_insert_default().waiting += 1;
        self.backlog.delaying.store(true, Ordering::Relaxed);
        drop(delays);
        if first {
            self.options.events.emit(|| Event::DelaysBegan { cause });
        }
        match cause {
            StallCause::Memtables => self.schedule_flush(),
            StallCause::Level0 | StallCause::Debt | StallCause::Space => self.schedule_compaction(),
        }
        let mut state = self.state.lock();
        let ended = loop {
            let wait = || self.changed.wait_until(&mut state, until).timed_out();
            if perf::time(Count::WaitNanos, wait) {
                break Ok(());
            }
            let writable = state.check_writable();
            let superversion = self.superversion.load();
            if writable.is_err() || self.backlog.limit(&self.options, &superversion).is_none() {
                break writable;
            }
        };
        drop(state);
        let waited = now.elapsed();
        self.counters.delay_micros.of(cause).record_time(Some(waited));
        if let Some(delays) = self.backlog.delays.lock().as_mut() {
            delays.waiting -= 1;
            delays.count += 1;
            delays.waited += waited;
        }
        self.emit_delays_ended();
        ended
    }

    /// Waits until another set of memtables may be frozen.
    pub(crate) fn wait_until_freezable<'s>(
        &'s self,
        state: MutexGuard<'s, State>,
    ) -> Result<MutexGuard<'s, State>> {
        let Some(cause) = self.stall_cause(&state) else { return Ok(state) };
        let since = self.stopwatch();
        let mut room = perf::time(Count::WaitNanos, || self.wait_while_full(state));
        let emit = || {
            let waited = since.map(|since| since.elapsed());
            self.counters.stall_micros.of(cause).record_time(waited);
            self.options.events.emit(|| Event::Stalled { cause, waited });
        };
        match &mut room {
            Ok(state) => MutexGuard::unlocked(state, emit),
            Err(_) => emit(),
        }
        room
    }

    fn wait_while_full<'s>(
        &'s self,
        mut state: MutexGuard<'s, State>,
    ) -> Result<MutexGuard<'s, State>> {
        let full = |state: &State| self.stall_cause(state).is_some();
        self.counters.stalls.add(1);
        if self.executor == Executor::Inline {
            drop(state);
            let _recorded = self.work_inline().is_err();
            state = self.state.lock();
            state.check_writable()?;
            return if full(&state) {
                Err(self.out_of_space().unwrap_or_else(|| state.stalled(None)))
            } else {
                Ok(state)
            };
        }
        let since = Instant::now();
        let deadline = since + self.options.stall_max;
        // Schedule only once: wakeups are not lost, and repeating them would defeat the backoff after a failure.
        self.schedule_flush();
        self.schedule_compaction();
        while full(&state) {
            if self.changed.wait_until(&mut state, deadline).timed_out() && full(&state) {
                return Err(self.out_of_space().unwrap_or_else(|| state.stalled(Some(since))));
            }
            state.check_writable()?;
        }
        Ok(state)
    }

    /// Resets the debt and ends write delays if no compaction is running. Called when none is due.
    pub(crate) fn on_compaction_idle(&self) {
        if self.state.lock().compactions == 0 {
            self.backlog.settle();
            self.emit_delays_ended();
        }
    }

    /// Emits `DelaysEnded` if writers were being delayed and the backlog is gone.
    pub(crate) fn emit_delays_ended(&self) {
        if !self.backlog.delaying.load(Ordering::Relaxed)
            || self.backlog.limit(&self.options, &self.superversion.load()).is_some()
        {
            return;
        }
        let mut delays = self.backlog.delays.lock();
        let ended = delays.take_if(|delays| delays.waiting == 0);
        self.backlog.delaying.store(delays.is_some(), Ordering::Relaxed);
        drop(delays);
        if let Some(Delays { count, waited, .. }) = ended {
            self.options.events.emit(|| Event::DelaysEnded { delays: count, waited });
        }
    }
}

/// Returns the count and size of the frozen memtable sets, and the size of the active one.
fn memory(now: &SuperVersion) -> ((usize, u64), u64) {
    let frozen = now.frozen.iter().map(|set| set.bytes() as u64).sum();
    ((now.frozen.len(), frozen), now.active.bytes() as u64)
}
