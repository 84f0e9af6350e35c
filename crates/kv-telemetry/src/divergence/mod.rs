//! The divergence check: nodes compare their data through the log, in rounds.
//!
//! 1. A node logs a marker: the leader at regular intervals, and every node once after it starts.
//! 2. Each node computes a hash of its state at the marker. At feature level 3 this is the state hash, which covers commands
//!    and their outcomes. From level 4 on it also covers a slice of the stored rows ([`kv_state::Slice`]).
//! 3. The initiator reports its hash. A node that sees a hash other than its own reports, too.
//! 4. A node that differs from a majority of the voters discards its data and recovers it from them.
//!
//! A node that skipped the marker, by a restart or a snapshot, has no hash for that round and takes no part in it.
//!
//! [`StateChecks`] does no I/O and reads no clock; `monitor::divergence` drives it.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use kv_state::{
    Checked, Digest, Slice,
    command::{RowScan, StateCheck},
};
use raft_core::{LogIndex, Membership, NodeId, Voters};

/// The pause after a complete pass over the store.
const PASS_INTERVAL: Duration = Duration::from_secs(60);
/// The pause between the slices of a pass, and before a lost proposal is retried.
const STEP_INTERVAL: Duration = Duration::from_secs(5);
const ROUNDS_MAX: usize = 64;
/// The limit on slices that wait to be hashed. A node that cannot keep up skips the oldest.
const PENDING_MAX: usize = 8;

/// One node's state of the divergence check.
#[derive(Debug)]
pub struct StateChecks {
    node: NodeId,
    /// The applied index at startup. Rounds up to it are outdated.
    replayed: LogIndex,
    /// Recent rounds, by the index of their marker.
    rounds: BTreeMap<u64, Round>,
    /// The slices that this node has yet to hash.
    pub pending: VecDeque<Slice>,
    /// The next slice of the current pass. Followers track it too, so that a new leader continues the pass.
    cursor: Bytes,
    needs_startup_round: bool,
    marker_proposed_at: Option<Duration>,
}

#[derive(Debug, Default)]
struct Round {
    is_initiator: bool,
    /// The cursor of its slice.
    start: Bytes,
    /// This node's hash, once it is computed.
    own: Option<u64>,
    reports: BTreeMap<NodeId, u64>,
    report_proposed_at: Option<Duration>,
}

/// The result of the recent rounds for this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Verdict {
    /// It agrees with all reports, or with a majority.
    #[default]
    Fine,
    /// It differs from a majority.
    Wrong,
    /// The nodes differ, and no majority agrees.
    Unclear,
}

impl StateChecks {
    pub(crate) fn new(node: NodeId, replayed: LogIndex) -> Self {
        Self {
            node,
            replayed,
            rounds: BTreeMap::new(),
            pending: VecDeque::new(),
            cursor: Bytes::new(),
            // An empty node has nothing to verify.
            needs_startup_round: replayed > LogIndex(0),
            marker_proposed_at: None,
        }
    }

    /// Records an applied command.
    pub fn record(&mut self, checked: Checked) {
        match checked {
            Checked::Report { index, hash, check } if index > self.replayed.0 => {
                if let Some(round) = self.rounds.get_mut(&check.index)
                    && let Some(node) = NodeId::new(check.node)
                {
                    round.reports.insert(node, check.hash);
                }
                // At level 3 the marker is a report about index 0, but release 0.3.0 uses any report as its next marker.
                let is_initiator = check.index == 0 && check.node == self.node.get();
                self.begin(index, Round { is_initiator, own: Some(hash), ..Round::default() });
            }
            Checked::Scan(slice) if slice.index() > self.replayed.0 => {
                self.begin_scan(slice.index(), &slice.scan);
                if self.pending.len() == PENDING_MAX {
                    self.pending.pop_front();
                }
                self.pending.push_back(slice);
            }
            Checked::Report { .. } | Checked::Scan(_) => {}
        }
    }

    fn begin_scan(&mut self, index: u64, scan: &RowScan) {
        let is_initiator = scan.node == self.node.get();
        self.begin(index, Round { is_initiator, start: scan.start.clone(), ..Round::default() });
    }

    fn begin(&mut self, index: u64, round: Round) {
        if round.is_initiator && self.marker_proposed_at.is_some() {
            self.needs_startup_round = false;
        }
        self.rounds.insert(index, round);
        if self.rounds.len() > ROUNDS_MAX {
            self.rounds.pop_first();
        }
    }

    /// Records this node's digest for the round at `index`.
    pub fn record_digest(&mut self, index: u64, digest: Digest) {
        let Some(round) = self.rounds.get_mut(&index) else { return };
        round.own = Some(digest.hash);
        // A startup round must not rewind the pass, or a crash loop would keep it from ever reaching the end.
        if self.cursor.is_empty() || !round.start.is_empty() {
            self.cursor = digest.next;
        }
    }

    /// Returns the marker to propose, if a round is due. `now` is the time since startup.
    pub fn marker_due(
        &mut self,
        now: Duration,
        leads: bool,
        members: &Membership,
    ) -> Option<RowScan> {
        let (start, interval) = match self.unsettled(members) {
            _ if self.needs_startup_round => (Bytes::new(), STEP_INTERVAL),
            _ if !leads => return None,
            // Moving on to a slice that agrees would clear the alarm.
            Some(round) => (round.start.clone(), STEP_INTERVAL),
            None if self.cursor.is_empty() => (Bytes::new(), PASS_INTERVAL),
            None => (self.cursor.clone(), STEP_INTERVAL),
        };
        let is_due = match self.marker_proposed_at {
            Some(at) => now >= at + interval,
            None => self.needs_startup_round || now >= interval,
        };
        is_due.then(|| {
            self.marker_proposed_at = Some(now);
            RowScan { node: self.node.get(), start }
        })
    }

    /// Returns the reports to propose.
    pub fn reports_due(&mut self, now: Duration) -> Vec<StateCheck> {
        let node = self.node;
        let due = self.rounds.iter_mut().filter_map(|(&index, round)| {
            let hash = round.own?;
            let is_due = (round.is_initiator || round.reports.values().any(|it| *it != hash))
                && round.reports.get(&node) != Some(&hash)
                && round.report_proposed_at.is_none_or(|at| now >= at + STEP_INTERVAL);
            is_due.then(|| {
                round.report_proposed_at = Some(now);
                StateCheck { node: node.get(), index, hash }
            })
        });
        due.collect()
    }

    /// Judges this node by the recent rounds.
    pub fn verdict(&self, members: &Membership) -> Verdict {
        if self.rounds.values().any(|round| round.verdict(self.node, members) == Verdict::Wrong) {
            return Verdict::Wrong;
        }
        self.unsettled(members).map_or(Verdict::Fine, |_round| Verdict::Unclear)
    }

    /// Returns a current round in which the nodes differ without a majority.
    fn unsettled(&self, members: &Membership) -> Option<&Round> {
        let compared = self.rounds.values().filter(|it| it.own.is_some() && !it.reports.is_empty());
        // The last two, because objections to the last one may still be in flight.
        compared.rev().take(2).find(|round| round.verdict(self.node, members) == Verdict::Unclear)
    }
}

impl Round {
    fn verdict(&self, node: NodeId, members: &Membership) -> Verdict {
        let Some(own) = self.own else { return Verdict::Fine };
        let mut groups = BTreeMap::from([(own, BTreeSet::from([node]))]);
        for (other, hash) in self.reports.iter().filter(|(other, _hash)| **other != node) {
            groups.entry(*hash).or_default().insert(*other);
        }
        match groups.iter().find(|(_hash, nodes)| is_majority(members, nodes)) {
            Some((hash, _nodes)) if *hash != own => Verdict::Wrong,
            None if groups.len() > 1 => Verdict::Unclear,
            Some(_) | None => Verdict::Fine,
        }
    }
}

fn is_majority(membership: &Membership, nodes: &BTreeSet<NodeId>) -> bool {
    let of = |voters: &BTreeSet<NodeId>| voters.intersection(nodes).count() > voters.len() / 2;
    match membership.voters() {
        Voters::Uniform(voters) => of(voters),
        Voters::Joint { old, new } => of(old) && of(new),
    }
}
