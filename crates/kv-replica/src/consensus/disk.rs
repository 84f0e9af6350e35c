//! The handling of disk conditions: a full node accepts no new data.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use kv_state::{adds_data, command::STAMP_BYTES};
use kv_types::{Fault, Overload};
use raft_core::{Body, Entry, Envelope, Input, Message, Micros, NodeId, RoleKind, codec};

use super::Consensus;
use crate::capacity::{
    quota::{Quota, Usage},
    space::{DISK_REPORT_LIFETIME, DiskReport, Space},
};

/// The size up to which an append is still accepted on a nearly full disk.
const SMALL_BYTES: usize = 4 << 10;

/// The time between the attempts of a leader with a full disk to transfer leadership. Full followers report within it.
const TRANSFER_INTERVAL: Duration = DiskReport::INTERVAL.saturating_mul(4);

/// A leader's admission decision for writes that add data.
#[derive(Debug)]
pub enum Admission {
    /// Writes are admitted.
    Open,
    /// Writes in flight fill the links to the followers, or may exhaust the quota, which is known only once they are applied.
    /// Or the leader's disk is full, and it is about to transfer leadership.
    BookedUp,
    /// Writes are rejected with this error.
    Full(Fault),
}

/// The disk state of this node and of its followers.
#[derive(Debug)]
pub(super) struct Disk {
    /// Set while the disk is too full for new entries.
    pub(super) space: Option<Space>,
    /// Whether space is low, in which case history may be compacted early.
    pub(super) is_short: bool,
    /// The last [`ReplicaInput::Quota`](crate::io::ReplicaInput::Quota).
    pub(super) imposed_limit: Option<Space>,
    pub(super) quota: Quota,
    /// The duration after which a log write counts as stalled.
    pub(super) persist_stall: Duration,
    /// Followers with full disks, and when their reports expire.
    full_peers: BTreeMap<NodeId, (Micros, DiskReport)>,
    /// The time at which a leader with a full disk next tries to transfer leadership.
    transfer_at: Option<Micros>,
}

impl Disk {
    pub(super) fn new(persist_stall: Duration) -> Self {
        Self {
            space: None,
            is_short: false,
            imposed_limit: None,
            quota: Quota::default(),
            persist_stall,
            full_peers: BTreeMap::new(),
            transfer_at: None,
        }
    }
}

impl<W> Consensus<W> {
    /// Records a measurement. A leader whose disk fills up transfers leadership, unless the quorum needs it.
    pub(super) fn on_space(&mut self, now: Micros, space: Space) {
        self.disk.is_short = space.is_short;
        if space.is_full && self.disk.space.is_none() {
            self.disk.transfer_at = Some(now);
        }
        self.disk.space = space.is_full.then_some(space);
    }

    /// Transfers leadership from a full disk to a voter with space. An attempt may fail, and a node may be elected while it
    /// is full.
    ///
    /// The voters must first respond to a new message. If one has just died, the successor could not commit its first entry,
    /// and would renew no lease.
    pub(super) fn leave_full_disk(&mut self, now: Micros) {
        if self.disk.space.is_none() || self.role.role != RoleKind::Leader {
            self.disk.transfer_at = None;
            return;
        }
        let due = *self.disk.transfer_at.get_or_insert(now.after(TRANSFER_INTERVAL));
        if now < due {
            return;
        }
        if let Some(to) = self.successor_with_space(due) {
            self.disk.transfer_at = None;
            let ticket = self.ticket();
            self.step(now, Input::TransferLeader { ticket, to: Some(to) });
        } else if due.after(TRANSFER_INTERVAL) <= now {
            self.disk.transfer_at = Some(now);
        }
    }

    /// Returns whether this leader only waits for the responses that let it transfer leadership.
    fn is_about_to_leave(&self) -> bool {
        self.disk.transfer_at.is_some_and(|due| due <= self.now)
            && self.successor_with_space(Micros(0)).is_some()
    }

    /// Returns the most up-to-date voter that has space, and has responded to a message sent at `since` or later, if such
    /// voters form a quorum. Otherwise no leader could write.
    fn successor_with_space(&self, since: Micros) -> Option<NodeId> {
        let mut able = self.raft.status().peers;
        able.retain(|peer| peer.is_heard && peer.answered_at >= since);
        able.retain(|peer| self.membership.is_voter(peer.id) && self.report_of(peer.id).is_none());
        let has_quorum = self.membership.quorum_value(|id| Some(able.iter().any(|it| it.id == id)));
        able.iter().max_by_key(|peer| peer.matched).map(|peer| peer.id).filter(|_| has_quorum)
    }

    /// Returns whether a member has reported a full disk to this leader.
    #[must_use]
    pub fn is_peer_full(&self, id: NodeId) -> bool {
        self.disk.full_peers.get(&id).is_some_and(|(expires_at, _report)| self.now < *expires_at)
    }

    /// Returns the report of a voter whose disk is full.
    fn report_of(&self, id: NodeId) -> Option<DiskReport> {
        let (expires_at, report) = self.disk.full_peers.get(&id)?;
        (self.now < *expires_at && self.membership.is_voter(id)).then_some(*report)
    }

    /// Sets the size of the data and its quota. The size must include everything that was reported as applied.
    pub const fn set_usage(&mut self, usage: Usage) {
        self.disk.quota.measured(usage);
    }

    /// Stops counting applied writes as in flight. Call it after the queued proposals have been logged.
    pub(super) fn settle_quota(&mut self) {
        if self.disk.quota.has_in_flight() {
            self.disk.quota.advance(self.applied.index, self.raft.status().last.index);
        }
    }

    /// Records a report, and returns the response to it.
    pub(super) fn on_disk_report(&mut self, report: DiskReport) -> Fault {
        let DiskReport { node, free, needed } = report;
        if free < needed && node != self.node_id && self.membership.contains(node) {
            let until = self.now.after(DISK_REPORT_LIFETIME);
            self.disk.full_peers.insert(node, (until, report));
            self.raft.report_peer_full(node, until);
        } else {
            self.disk.full_peers.remove(&node);
            self.raft.report_peer_full(node, self.now);
        }
        Fault::DiskFull { node, free, needed }
    }

    /// Returns a voter with a full disk, if the reachable voters with space do not form a quorum.
    fn full_peer_in_quorum(&self) -> Option<DiskReport> {
        let report = |id| self.report_of(id);
        let full = self.disk.full_peers.keys().copied().find_map(report)?;
        let peers = self.raft.status().peers;
        let is_up =
            |id| id == self.node_id || peers.iter().any(|peer| peer.id == id && peer.is_heard);
        let has_quorum = self.membership.quorum_value(|id| Some(is_up(id) && report(id).is_none()));
        (!has_quorum).then_some(full)
    }

    /// Returns whether writes that add data are admitted. A non-leader admits them, since the core redirects them.
    pub fn admission(&self) -> Admission {
        match self.full_error() {
            Some(error) => Admission::Full(error),
            None if self.is_booked_up() => Admission::BookedUp,
            None => Admission::Open,
        }
    }

    /// Returns the cause of [`Admission::Full`].
    pub fn full_error(&self) -> Option<Fault> {
        // The next leader may have space.
        let stays = || self.raft.status().transferring_to.is_none() && !self.is_about_to_leave();
        self.lack_of_space().filter(|_| self.takes_proposals() && stays())
    }

    fn is_booked_up(&self) -> bool {
        let is_busy = || self.disk.quota.may_be_exhausted() || self.is_congested();
        self.takes_proposals()
            && (self.is_about_to_leave() || is_busy() && self.lack_of_space().is_none())
    }

    fn takes_proposals(&self) -> bool {
        // `self.role` lags until the next flush, and a node that was just elected already takes them.
        self.role.role == RoleKind::Leader || self.raft.status().role == RoleKind::Leader
    }

    fn lack_of_space(&self) -> Option<Fault> {
        let own = self
            .disk
            .space
            .or(self.disk.imposed_limit)
            .map(|space| DiskReport::new(self.node_id, space));
        match own.or_else(|| self.full_peer_in_quorum()) {
            Some(DiskReport { node, free, needed }) => Some(Fault::DiskFull { node, free, needed }),
            None => {
                self.disk.quota.exceeded().map(|_usage| Fault::QuotaExceeded { node: self.node_id })
            }
        }
    }

    /// Returns the error for `command` if there is no space for it.
    pub(super) fn space_error_for(&self, command: &Bytes) -> Option<Fault> {
        let cause = || if self.is_congested() { Overload::Bandwidth } else { Overload::Space };
        let error =
            self.full_error().or_else(|| self.is_booked_up().then(|| self.overloaded(cause())))?;
        let is_exhausted = self.disk.space.is_some_and(|space| !space.has_minimum());
        (is_exhausted || adds_data(command)).then_some(error)
    }

    /// Returns whether to accept a message. A nearly full node drops messages that would bring in much new data, as if
    /// the network had lost them; the leader retries with its heartbeats.
    pub(super) fn has_space_for(&self, envelope: &Envelope) -> bool {
        let Some(space) = self.disk.space.filter(|space| !space.has_half()) else { return true };
        match &envelope.msg {
            Message::Append { prev, entries, .. } => {
                let bytes: usize = entries.iter().map(codec::encoded_len).sum();
                let is_small = bytes == 0 || bytes <= SMALL_BYTES && space.has_quarter();
                let is_cleanup =
                    bytes > 0 && space.has_minimum() && !entries.iter().any(entry_adds_data);
                is_cleanup || is_small && prev.index <= self.raft.status().last.index
            }
            Message::SnapshotOffer { .. } => false,
            Message::AppendOk { .. }
            | Message::AppendReject { .. }
            | Message::Vote { .. }
            | Message::VoteReply { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::TimeoutNow { .. }
            | Message::Removed { .. }
            | Message::Regressed { .. }
            | Message::Durable { .. }
            | Message::Applied
            | Message::AppliedReply { .. }
            | Message::LogEnd { .. }
            | Message::LogEndReply { .. }
            | Message::SnapshotUnderWay { .. } => true,
        }
    }
}

fn entry_adds_data(entry: &Entry) -> bool {
    match &entry.body {
        Body::Command(body) => adds_data(&body.slice(STAMP_BYTES.min(body.len())..)),
        Body::Noop | Body::Config(_) => false,
    }
}
