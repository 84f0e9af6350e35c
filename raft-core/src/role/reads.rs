//! The leader's side of linearizable reads: it confirms them in rounds (`read_index.rs`), and chooses their index.
//!
//! A confirmed read can still be *blocked*: a follower may have committed an entry on its own (`pair.rs`), and the leader
//! can neither commit that entry nor rule it out. A blocked read fails after a while. A request that needs only the
//! confirmation is answered with the uncommitted index.

use super::{Leader, Role};
use crate::{
    LogIndex, Message, Micros, Reject, Ticket,
    common::Common,
    progress::Progress,
    raft::Raft,
    read_index::{Requester, WaitingRead},
};

/// Returns the lowest read index of a leader whose first entry is at `term_start`.
///
/// It knows which of its predecessors' entries are committed only once its own first entry is (Raft §8), unless it knows
/// that all of them are. A new cluster has no state to read before its first entry.
pub(super) fn min_read_index(commit: LogIndex, term_start: LogIndex) -> LogIndex {
    if commit > LogIndex(0) && commit.next() == term_start { commit } else { term_start }
}

/// Returns an upper bound on what any node had committed when `read` arrived.
fn index_of(read: &WaitingRead, peers: &[Progress]) -> LogIndex {
    let ahead = peers.iter().map(|peer| peer.committed_before(read.seq)).max();
    read.index.max(read.announced.min(ahead.unwrap_or_default()))
}

impl Leader {
    /// Queues a read until a quorum has confirmed that this node is still the leader.
    pub(crate) fn on_read(&mut self, common: &mut Common, requester: Requester) {
        if self.reads.len() < common.config.max_waiting_reads {
            let index = common.commit.max(self.min_read_index);
            self.reads.add(requester, index, self.announced(), common.now);
            return;
        }
        match requester {
            Requester::Local(ticket) | Requester::Confirmation(ticket) => {
                common.reject(ticket, Reject::Overloaded);
            }
            // The follower's request times out.
            Requester::Follower(_, _) => common.counters.overflowed_messages += 1,
        }
    }

    pub(super) fn confirm_reads(&mut self, common: &mut Common) {
        let id = common.id;
        let issued = self.reads.issued();
        let confirmed = common.membership().quorum_value(|voter| {
            if voter == id { Some(issued) } else { self.peer(voter).map(|peer| peer.acked_read) }
        });
        let has_lease = self.lease_until(common).is_some_and(|until| common.now < until);
        self.reads.confirm(if has_lease { issued } else { confirmed });
        // Another leader may overwrite an uncommitted index with a shorter log, and the read would wait forever. Holding
        // it here makes it fail when this leader steps down (Raft §8).
        let commit = common.commit;
        let committed_index =
            |read: &WaitingRead| Some(index_of(read, &self.peers)).filter(|it| *it <= commit);
        while let Some((requester, index)) = self.reads.pop_confirmed(committed_index) {
            respond(common, requester, index);
        }
    }

    /// Ends the blocked reads that have waited long enough. Called with every heartbeat.
    pub(super) fn expire_blocked_reads(&mut self, common: &mut Common) {
        if common.commit < self.min_read_index {
            return;
        }
        let (now, heartbeat, limit) =
            (common.now, common.config.heartbeat, common.config.persist_stall);
        self.reads.retain_confirmed(|read| {
            let (waited, index) = (now.since(read.arrived_at), index_of(read, &self.peers));
            match read.requester {
                _ if index <= common.commit => respond(common, read.requester, index),
                // By now, every responsive follower has reported how much it may have committed.
                Requester::Confirmation(ticket) if waited >= heartbeat => {
                    common.read_ready(ticket, index);
                }
                Requester::Local(ticket) if waited >= limit => {
                    common.reject(ticket, Reject::NoQuorum);
                }
                // The follower's request has timed out.
                Requester::Follower(_, _) if waited >= limit.max(common.config.election_min) => {}
                Requester::Confirmation(_) | Requester::Local(_) | Requester::Follower(_, _) => {
                    return true;
                }
            }
            false
        });
    }
}

fn respond(common: &mut Common, requester: Requester, index: LogIndex) {
    match requester {
        Requester::Local(ticket) | Requester::Confirmation(ticket) => {
            common.read_ready(ticket, index);
        }
        Requester::Follower(peer, id) => {
            common.outbox.send(peer, common.term(), Message::ReadIndexReply { id, index });
        }
    }
}

impl Raft {
    /// Like [`Input::Read`](crate::Input::Read), for a request that a leader serves from its memory and its log. It
    /// completes even if nothing more can be committed. The index in [`Effect::ReadReady`](crate::Effect::ReadReady)
    /// covers whatever any node had committed before this call, but may itself be uncommitted.
    pub fn confirm_leadership(&mut self, now: Micros, ticket: Ticket) {
        self.common.now = self.common.now.max(now);
        match &mut self.role {
            Role::Leader(leader) => {
                leader.on_read(&mut self.common, Requester::Confirmation(ticket));
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                self.reject_as_not_leader(ticket);
            }
        }
    }
}
