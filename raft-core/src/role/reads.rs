//! The leader's side of linearizable reads: it confirms them in rounds (`read_index.rs`), and chooses their index.

use super::Leader;
use crate::{
    Message, Reject,
    common::Common,
    read_index::{Requester, WaitingRead},
};

impl Leader {
    /// Queues a read until a quorum has confirmed that this node is still the leader.
    pub(crate) fn on_read(&mut self, common: &mut Common, requester: Requester) {
        if self.reads.len() < common.config.max_waiting_reads {
            self.reads.add(requester, common.commit.max(self.term_start), self.announced());
            return;
        }
        match requester {
            Requester::Local(ticket) => common.reject(ticket, Reject::Overloaded),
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
        // Until an entry of this term is committed, another leader may overwrite `term_start` with a shorter log, and
        // the read would wait forever. Holding it here makes it fail when this leader steps down (Raft §8).
        if common.commit < self.term_start {
            return;
        }
        let commit = common.commit;
        let index_of = |read: &WaitingRead| {
            let ahead = self.peers.iter().map(|peer| peer.committed_before(read.seq)).max();
            let index = read.index.max(read.announced.min(ahead.unwrap_or_default()));
            (index <= commit).then_some(index)
        };
        while let Some((requester, index)) = self.reads.pop_confirmed(index_of) {
            match requester {
                Requester::Local(ticket) => common.read_ready(ticket, index),
                Requester::Follower(peer, id) => {
                    let msg = Message::ReadIndexReply { id, index };
                    common.outbox.send(peer, common.term(), msg);
                }
            }
        }
    }
}
