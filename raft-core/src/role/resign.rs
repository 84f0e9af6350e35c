//! Replacing a leader that is slow, although it still responds.
//!
//! | cause | evidence |
//! |---|---|
//! | its outgoing link | entries are late in reaching a quorum, whose heartbeats arrive (`uncommitted.rs`) |
//! | its incoming link | forwarded writes arrive slowly, and delay the responses of the other voters too |
//! | its processor | its heartbeat timer keeps firing late |
//! | its state machine | it makes progress, but a voter applies the same entries much faster (`stall.rs`) |
//!
//! Load alone yields the same evidence, so the server has the machines compared first (`comparison.rs`). With a driver that cannot
//! do so, the successor is a trial. The leader transfers leadership. If its backlog does not arrive in time, it steps down and
//! lets the others elect one of them, provided that one has all committed entries.
//!
//! Two rules keep leadership from going in circles when every node is slow:
//! 1. A leader does not resign in favour of a node that has just been the leader, and a node that has just been slow
//!    campaigns later than the others.
//! 2. A node that has resigned, or has found no successor because of rule 1, backs off exponentially.

use alloc::{collections::BTreeSet, vec::Vec};
use core::time::Duration;

use super::{
    Leader, Role,
    comparison::{Comparison, Comparisons},
    uncommitted::late_after,
};
use crate::{Config, LogIndex, Micros, NodeId, common::Common, progress::Progress, raft::Raft};

/// A node has just been the leader for this many stall thresholds.
const RECENT_STALLS: u32 = 10;
/// A single write may be late for this many stall thresholds, rather than one.
const SINGLE_WRITE_STALLS: u32 = 10;
/// The first and the longest backoff, in stall thresholds.
const BACKOFF_STALLS_MIN: u32 = 60;
const BACKOFF_STALLS_MAX: u32 = 16 * BACKOFF_STALLS_MIN;
/// A node that has not been slow for this fraction of its backoff meets a new fault, and may resign at once.
const CALM_DIVISOR: u32 = 8;

/// A node's memory of earlier trials, which outlasts its roles.
#[derive(Debug, Default)]
pub(crate) struct Trials {
    is_enabled: bool,
    pub(super) needs_comparison: bool,
    /// The nodes that have been the leader in quick succession, and the end of the last one's leadership. They are forgotten
    /// together, since a round of trials takes longer with every voter.
    former_leaders: BTreeSet<NodeId>,
    leader_gone_at: Micros,
    backoff: Duration,
    backoff_until: Micros,
    /// The last time that this node was a slow leader.
    slow_at: Micros,
}

impl Trials {
    /// Records that `leader` is no longer known to lead.
    pub(crate) fn on_leader_gone(&mut self, now: Micros, config: &Config, leader: NodeId) {
        if !is_recent(now, config, core::mem::replace(&mut self.leader_gone_at, now)) {
            self.former_leaders.clear();
        }
        self.former_leaders.insert(leader);
    }

    fn has_just_led(&self, now: Micros, config: &Config, id: NodeId) -> bool {
        self.former_leaders.contains(&id) && is_recent(now, config, self.leader_gone_at)
    }

    /// Returns whether this node lets others campaign first, after its leader has been silent since `last_contact`.
    pub(crate) fn gives_way(&self, now: Micros, config: &Config, last_contact: Micros) -> bool {
        now < self.backoff_until
            && is_recent(now, config, self.slow_at)
            && now.since(last_contact) < 2 * config.election_min
    }

    /// Records that this node, `id`, is a slow leader. Returns whether its backoff is over.
    fn on_slow(&mut self, now: Micros, config: &Config, id: NodeId) -> bool {
        let calm = now.since(core::mem::replace(&mut self.slow_at, now));
        if calm >= config.persist_stall * BACKOFF_STALLS_MAX * 2 {
            self.backoff = Duration::ZERO;
        }
        // The time that the others have spent on their trials does not show that the fault was gone.
        if calm >= self.backoff / CALM_DIVISOR && !self.has_just_led(now, config, id) {
            self.backoff_until = now;
        }
        self.backoff_until <= now
    }

    fn back_off(&mut self, now: Micros, config: &Config) {
        let stall = config.persist_stall;
        self.backoff =
            (self.backoff * 2).clamp(stall * BACKOFF_STALLS_MIN, stall * BACKOFF_STALLS_MAX);
        self.backoff_until = now.after(self.backoff);
    }
}

fn is_recent(now: Micros, config: &Config, at: Micros) -> bool {
    now.since(at) < config.persist_stall * RECENT_STALLS
}

/// A leader's evidence that its links or its processor are slow.
#[derive(Debug, Default)]
pub(super) struct Slowness {
    /// The first and the last time of the evidence, which has had no gap as long as the stall threshold.
    period: Option<(Micros, Micros)>,
    /// The first entry that the recent evidence concerns.
    first_delayed: LogIndex,
    /// The lateness of the heartbeat timer beyond what a busy machine causes.
    starved: Duration,
    pub(super) comparisons: Comparisons,
    /// Whether the leader is stepping down of its own accord, and so may stay after all.
    pub(super) is_resigning: bool,
}

/// The stage in which a leader is slow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    Commit,
    /// The successor has applied the same entries faster, which counts unless the work of leading explains it.
    Apply,
}

impl Slowness {
    /// Records a heartbeat whose timer was due at `due`. Returns whether the process is starved.
    fn on_heartbeat(&mut self, now: Micros, config: &Config, due: Micros) -> bool {
        let (usual, limit) = (config.heartbeat * 2 / 3, late_after(config));
        self.starved = (self.starved + now.since(due)).saturating_sub(usual).min(limit);
        self.starved > limit / 2
    }

    /// Records that the leader is slow. Returns for how long it has been.
    fn extend(&mut self, common: &Common) -> Duration {
        let (now, config) = (common.now, &common.config);
        if !self.period.is_some_and(|(_, last)| is_recent(now, config, last)) {
            self.first_delayed = common.commit.next();
        }
        let earlier = self.period.filter(|(_, last)| now.since(*last) < config.persist_stall);
        let first = earlier.map_or(now, |(first, _)| first);
        self.period = Some((first, now));
        now.since(first)
    }
}

impl Leader {
    /// Resigns if the links or the processor have been slow for long. Called with every heartbeat, whose timer was `due`.
    pub(super) fn check_slowness(&mut self, common: &mut Common, due: Micros) {
        let (now, config) = (common.now, &common.config);
        let is_starved = self.slowness.on_heartbeat(now, config, due);
        let is_late = self.check_delivery(common);
        if !is_late && !is_starved && !self.is_intake_slow(common) {
            return;
        }
        // A late entry has already waited that long.
        let waited = if is_late { late_after(config) } else { Duration::ZERO };
        let slow_for = waited + self.slowness.extend(common);
        // A single write may just be large. It delays no other, and would start over under a successor.
        let is_single = !is_starved && common.log.last().index <= self.slowness.first_delayed;
        let stalls = if is_single { SINGLE_WRITE_STALLS } else { 1 };
        if slow_for >= late_after(config) + config.persist_stall * stalls {
            // The slow link may be at the other end, and would then hold up the whole cluster.
            let span = config.persist_stall;
            let suspects = Vec::from_iter(
                self.peers.iter().filter(|it| it.forwards_slowly(now, span)).map(|it| it.id),
            );
            let is_alone = suspects.len() == 1;
            self.resign(common, Symptom::Commit, |_, id| !(is_alone && suspects.contains(&id)));
        }
    }

    /// Returns whether forwarded writes are held up at this node's end of their way, which all voters share.
    fn is_intake_slow(&self, common: &Common) -> bool {
        let (now, span) = (common.now, common.config.election_min);
        let is_source = |peer: &Progress| peer.forwards_slowly(now, span);
        let mut voters = self.peers.iter().filter(|peer| common.membership().is_voter(peer.id));
        self.peers.iter().any(is_source)
            && voters.all(|it| is_source(it) || it.is_queued(now, span))
    }

    /// Returns whether the other voters can commit without this node.
    pub(super) fn is_dispensable(&self, common: &Common) -> bool {
        let is_able = |id| self.peer(id).is_some_and(|it| it.can_store(common.now, &common.config));
        common.membership().quorum_value(|voter| Some(is_able(voter)))
    }

    /// Returns whether a peer is healthy, and has the entries before `next`.
    pub(super) fn is_ready_to_lead(&self, common: &Common, id: NodeId, next: LogIndex) -> bool {
        self.peer(id)
            .is_some_and(|it| it.can_store(common.now, &common.config) && it.matched.next() >= next)
    }

    /// Gives way to a voter that `is_faster`, if a quorum can do without this node and the rules on trials allow it.
    pub(super) fn resign(
        &mut self,
        common: &mut Common,
        symptom: Symptom,
        is_faster: impl Fn(&Common, NodeId) -> bool,
    ) {
        let now = common.now;
        if !common.trials.is_enabled
            || !common.trials.on_slow(now, &common.config, common.id)
            || self.transfer.is_some()
            || self.is_silent
        {
            return;
        }
        if !self.is_dispensable(common) {
            return;
        }
        if common.trials.needs_comparison {
            self.slowness.comparisons.need(now, &common.config);
        }
        let is_fit = |id| {
            let confirms = |it: &Comparison| {
                it.faster.contains(&id) || symptom == Symptom::Apply && !it.is_busy
            };
            self.is_ready_to_lead(common, id, self.slowness.first_delayed)
                && is_faster(common, id)
                && (!common.trials.needs_comparison
                    || self.slowness.comparisons.latest().is_some_and(confirms))
        };
        if self.best_successor(common, is_fit).is_none() {
            return;
        }
        let is_untried = |id| is_fit(id) && !common.trials.has_just_led(now, &common.config, id);
        let successor = self.best_successor(common, is_untried);
        common.trials.back_off(now, &common.config);
        if let Some(to) = successor {
            self.begin_resignation(common, to);
        }
    }
}

impl Raft {
    /// Makes this node give up leadership when its links or its processor delay commits for more than
    /// [`Config::persist_stall`], and a quorum of the other voters responds. If its successors do no better, the attempts
    /// back off exponentially. Off by default, since it requires the driver to deliver
    /// [`Input::Timer`](crate::Input::Timer) on time.
    pub const fn resign_when_slow(&mut self) {
        self.common.trials.is_enabled = true;
    }

    /// Reports that `peer` drops new entries until `until`, because its disk is full. A leader then relies on it neither as
    /// a successor, nor to commit an entry that the other follower may have committed on its own.
    pub fn report_peer_full(&mut self, peer: NodeId, until: Micros) {
        if let Some(peer) = self.progress_of(peer) {
            peer.full_until = until;
        }
    }

    /// Reports that the writes that `peer` forwards to this node take long to arrive. Repeat it while that lasts.
    pub fn report_slow_forwarding(&mut self, now: Micros, peer: NodeId) {
        if let Some(peer) = self.progress_of(peer) {
            peer.forwarding_slow_at = Some(now);
        }
    }

    fn progress_of(&mut self, id: NodeId) -> Option<&mut Progress> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.peers.iter_mut().find(|peer| peer.id == id)
    }
}
