//! Commands that the leader proposes on its own initiative.

use std::time::Duration;

use bytes::Bytes;
use kv_state::command;
use raft_core::{Micros, RoleKind};

use super::{
    Consensus,
    history::{Pressure, Relief},
};
use crate::config::ChosenHistory;

impl<W> Consensus<W> {
    /// Supplies the wall clock, as the time since the Unix epoch. Without it, revisions get no time.
    pub const fn set_wall_clock(&mut self, now: Micros, unix: Duration) {
        self.wall_clock.set(now, unix);
    }

    /// Returns the command that must precede others with the cluster time `stamp_ms`, for them to get the right time.
    pub(super) fn take_clock_command(
        &mut self,
        now: Micros,
        stamp_ms: u64,
    ) -> Option<(Bytes, Option<W>)> {
        if self.role.role != RoleKind::Leader {
            return None;
        }
        self.wall_clock.take_due(now, stamp_ms).map(|unix_ms| (command::set_clock(unix_ms), None))
    }

    const fn pressure(&self) -> Pressure {
        Pressure { on_disk: self.disk.is_short, on_quota: self.disk.quota.is_nearly_full() }
    }

    /// Records which limits on the history the user has set.
    pub fn choose_history(&mut self, chosen: ChosenHistory) {
        self.history.choose(chosen);
    }

    /// Returns how far this node, if it leads, may compact the history because it lacks space.
    pub fn relief(&self, now: Micros) -> Relief {
        let pressure = self.pressure();
        if self.role.role != RoleKind::Leader || !(pressure.on_disk || pressure.on_quota) {
            return Relief::default();
        }
        let ages = self.state.stored_ages();
        self.history.relief(pressure, &ages, self.wall_clock.unix_ms(now))
    }

    /// Returns when to log a tick. Sessions, history and leases expire by cluster time, even without writes.
    pub(super) fn tick_at(&self) -> Option<Micros> {
        let is_needed = self.applied.sessions > 0 || self.history.is_pending(self.pressure());
        let regular = self.clock.tick_at().filter(|_at| is_needed);
        let checkpoint = self.clock.checkpoint_at().filter(|_at| self.leases.has_bounds());
        regular.into_iter().chain(checkpoint).min()
    }

    /// Returns the commands that are due, each with its waiter, if any.
    pub(super) fn take_internal_commands(&mut self, now: Micros) -> Vec<(Bytes, Option<W>)> {
        let ticks = self.leases.wants_time() || self.tick_at().is_some_and(|at| at <= now);
        if ticks {
            self.clock.ticked(now);
        }
        let [expiry, extension] = self.take_lease_commands();
        let leads = self.role.role == RoleKind::Leader;
        let oldest = if leads && self.history.is_pending(Pressure::default()) {
            self.history.take_due(&self.state.stored_ages(), self.wall_clock.unix_ms(now))
        } else {
            None
        };
        let commands = [ticks.then(command::tick), expiry, extension, oldest.map(command::compact)];
        let level_raises = self.take_level_raises().into_iter();
        let level_raises =
            level_raises.map(|(level, waiter)| (command::raise_level(level), waiter));
        commands.into_iter().flatten().map(|command| (command, None)).chain(level_raises).collect()
    }
}
