//! Repairs that keep the log: replacing a damaged state machine, and restoring entries that damage has removed.
//!
//! A node whose state machine is damaged still has its log and its ballot, so it votes, acknowledges and even leads as
//! usual. It only stops applying while it fetches a snapshot, from any member. If the log contains the snapshot's last
//! entry, the state machine adopts the snapshot and the log stays. Otherwise the snapshot is installed as usual
//! (`snapshot.rs`).
//!
//! A node with a gap in its log is quarantined, and normally gets the entries from the leader. If every log has a gap,
//! there is no leader, and the driver fetches them from the other logs instead. Appending entries that continue the log
//! is safe wherever they come from: the log remains a prefix of some leader's (Raft §5.3), which is all that elections
//! rely on, nothing is removed, and nothing is acknowledged.

use alloc::sync::Arc;

use crate::{Entry, LogPos, Micros, NodeId, Quarantine, raft::Raft, role::Role};

impl Raft {
    /// Declares that the state machine holds nothing usable, whatever [`Recovered::applied`](crate::Recovered::applied)
    /// claimed. Call it before the first flush. No entry is applied until a snapshot has been adopted.
    pub const fn mark_state_lost(&mut self) {
        self.common.apply.is_lost = true;
    }

    /// Returns whether the state machine is [lost](Self::mark_state_lost), and no snapshot has replaced it yet.
    #[must_use]
    pub const fn is_state_lost(&self) -> bool {
        self.common.apply.is_lost
    }

    /// Returns whether a snapshot is being fetched or adopted.
    #[must_use]
    pub fn is_receiving_snapshot(&self) -> bool {
        self.common.receiver.is_fetching() || self.common.is_adopting()
    }

    /// Fetches a snapshot from `from` to replace the state machine, and applies no entries meanwhile. Returns `false`,
    /// and does nothing, while another snapshot is received or shortly after a fetch has failed.
    pub fn replace_state(&mut self, now: Micros, from: NodeId) -> bool {
        self.common.now = self.common.now.max(now);
        !matches!(self.role, Role::Halted)
            && !self.is_receiving_snapshot()
            && self.common.begin_replacement(from)
    }

    /// Appends entries to the log of a quarantined node. The driver must have verified that they follow `prev` in some
    /// node's log. They are ignored unless this log ends at `prev`.
    ///
    /// `lost_end` is an upper bound on the log's last position before the loss. The quarantine ends in the first call
    /// that finds the log durable up to there.
    pub fn restore_log(&mut self, prev: LogPos, entries: &[Entry], lost_end: LogPos) {
        let common = &mut self.common;
        let (Role::Follower(_), Some(Quarantine::Until(had))) = (&self.role, common.quarantine)
        else {
            return;
        };
        let durable = common.log.position(common.writer.durable_index());
        if had <= lost_end.index && durable.is_some_and(|durable| durable >= lost_end) {
            return common.set_quarantine(None);
        }
        if prev != common.log.last() {
            return;
        }
        let mut last = prev;
        let continues = |entry: &&Entry| {
            let LogPos { term, index } = entry.pos;
            let previous = core::mem::replace(&mut last, entry.pos);
            index == previous.index.next() && previous.term <= term && term <= common.ballot.term
        };
        let entries: Arc<[Entry]> = entries.iter().take_while(continues).cloned().collect();
        if !entries.is_empty() {
            common.append_received(entries);
        }
    }
}
