//! [`ScanGate`]: keeps writes that scan many keys from building a queue ahead of other users' writes.
//!
//! The applier repeats the scans of a write, and nothing can overtake it there. A user's scans are measured one at a time, which
//! paces them at about the applier's speed. If the applier falls behind all the same, the gate holds the next scan until it has
//! caught up. Only the applier closes the gate, so the time that a write takes to commit never holds up another.
//!
//! The gate is in use only after another user's write has found the applier behind. Without authentication, every write that scans
//! little counts as another user's.

use std::{collections::BTreeMap, time::Duration};

use kv_state::{NOBODY, UserId};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// The applier is behind once it has spent this long on the entries that it has taken from its queue.
const BEHIND: Duration = Duration::from_millis(5);
/// A user counts as scanning for this long after a scan, and as delayed for this long after a write. That covers the heartbeats of
/// Kubernetes and Patroni.
const MEMORY: Duration = Duration::from_secs(15);

/// The applier's progress, and the users whose scans may have to wait for it.
#[derive(Debug, Default)]
pub(crate) struct ScanGate {
    state: Mutex<State>,
    caught_up: Notify,
}

#[derive(Debug, Default)]
struct State {
    applying_since: Option<Instant>,
    scanners: BTreeMap<UserId, Scanner>,
}

#[derive(Debug)]
struct Scanner {
    scanned_at: Instant,
    /// The last write of another user that has been delayed, or would be without the gate.
    delayed_at: Option<Instant>,
}

impl Scanner {
    fn delays_others(&self) -> bool {
        self.delayed_at.is_some_and(|at| at.elapsed() < MEMORY)
    }
}

impl State {
    fn is_behind(&self) -> bool {
        self.applying_since.is_some_and(|since| since.elapsed() >= BEHIND)
    }

    fn delays_others(&self, user: UserId) -> bool {
        self.scanners.get(&user).is_some_and(Scanner::delays_others)
    }
}

impl ScanGate {
    /// Records that the applier has taken entries from its queue.
    pub(crate) fn begin_step(&self) {
        let mut state = self.state.lock();
        state.applying_since = (!state.scanners.is_empty()).then(Instant::now);
    }

    /// Records that the applier has finished them.
    pub(crate) fn end_step(&self) {
        if self.state.lock().applying_since.take().is_some() {
            self.caught_up.notify_waiters();
        }
    }

    /// Records a write that scans many keys. It may be delayed by the scans of other users too.
    pub(crate) fn on_scan(&self, user: UserId) {
        if user != NOBODY {
            self.on_writes([user]);
        }
        let (scanned_at, mut state) = (Instant::now(), self.state.lock());
        let scanner = Scanner { scanned_at, delayed_at: None };
        state.scanners.entry(user).or_insert(scanner).scanned_at = scanned_at;
    }

    /// Records writes that scan little, by their users.
    pub(crate) fn on_writes(&self, users: impl IntoIterator<Item = UserId>) {
        let mut state = self.state.lock();
        state.scanners.retain(|_, it| it.scanned_at.elapsed() < MEMORY);
        let is_behind = state.is_behind();
        let mut suspects =
            state.scanners.iter_mut().filter(|(_, it)| is_behind || it.delays_others()).peekable();
        if suspects.peek().is_none() {
            return;
        }
        let users = Vec::from_iter(users);
        for (scanning, scanner) in suspects {
            if users.iter().any(|user| user != scanning || *user == NOBODY) {
                scanner.delayed_at = Some(Instant::now());
            }
        }
    }

    /// Returns whether the scans of `user` have lately delayed another user.
    pub(crate) fn delays_others(&self, user: UserId) -> bool {
        self.state.lock().delays_others(user)
    }

    /// Waits until the next scan of `user` may start.
    pub(crate) async fn pass(&self, user: UserId) {
        let caught_up = self.caught_up.notified();
        let is_closed = {
            let state = self.state.lock();
            state.is_behind() && state.delays_others(user)
        };
        if is_closed {
            caught_up.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    const SCANNER: UserId = NOBODY + 1;
    const OTHER: UserId = NOBODY + 2;

    /// Returns a gate whose applier has been busy for `time` after a scan, when a write of `writer` arrives.
    async fn after_write(scanner: UserId, time: Duration, writer: UserId) -> ScanGate {
        let gate = ScanGate::default();
        gate.on_scan(scanner);
        gate.begin_step();
        advance(time).await;
        gate.on_writes([writer]);
        advance(BEHIND).await;
        gate
    }

    fn is_open(gate: &ScanGate, user: UserId) -> bool {
        gate.pass(user).now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn scans_wait_only_after_another_user_was_delayed() {
        for (scanner, time, writer, expected) in [
            (SCANNER, BEHIND, OTHER, false),
            (SCANNER, BEHIND / 2, OTHER, true),
            (SCANNER, BEHIND, SCANNER, true),
            (NOBODY, BEHIND, NOBODY, false),
        ] {
            let gate = after_write(scanner, time, writer).await;
            assert_eq!(is_open(&gate, scanner), expected, "{scanner}, {time:?}, {writer}");
            assert!(is_open(&gate, OTHER));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn anonymous_scans_do_not_hold_up_each_other() {
        let gate = after_write(NOBODY, Duration::ZERO, OTHER).await;
        gate.on_scan(NOBODY);
        assert!(is_open(&gate, NOBODY));
    }

    #[tokio::test(start_paused = true)]
    async fn scans_wait_for_the_applier_and_not_for_a_commit() {
        let gate = after_write(SCANNER, BEHIND, OTHER).await;
        let mut held = pin!(gate.pass(SCANNER));
        assert!(held.as_mut().now_or_never().is_none());
        gate.end_step();
        assert!(held.now_or_never().is_some());
        for _ in 0..100 {
            gate.on_scan(SCANNER);
            advance(BEHIND).await;
            assert!(is_open(&gate, SCANNER), "none of them has been applied");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn protection_lasts_while_the_other_user_keeps_writing() {
        let gate = after_write(SCANNER, BEHIND, OTHER).await;
        gate.end_step();
        for (writes, expected) in [(true, true), (true, true), (false, true), (false, false)] {
            advance(MEMORY * 2 / 3).await;
            gate.on_scan(SCANNER);
            gate.on_writes(writes.then_some(OTHER));
            assert_eq!(gate.delays_others(SCANNER), expected);
        }
    }
}
