//! Checks of a node's log writes, of their durability, and of the state that it recovers at startup.

use kv_replica::ReplicaStatus;
use kv_state::jobs::Applied;
use kv_types::SnapshotDescription;
use raft_core::{
    Ballot, Body, Entry, LogIndex, LogPos, Membership, PersistSeq, SnapshotMeta, WriteOp, codec,
};

use super::view::{Lost, Marks, View, Write};
use super::{Checked, Checkers};
use crate::sim::node::node_id;

impl Checkers {
    /// Checks a log write of a node that has applied up to `applied`.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn write(&mut self, node: usize, op: &WriteOp, applied: u64) -> Checked {
        let view = &mut self.views[node];
        // Entries covered by a snapshot take no memory.
        let applied = applied.max(view.installed);
        let standing = view.log.bytes_after(applied);
        require!(
            !self.enabled || op.seq.0 == view.next_seq,
            "node {node} writes unit {} after {}",
            op.seq,
            view.next_seq - 1
        );
        view.next_seq = op.seq.0 + 1;
        if let Some(from) = op.truncate_from {
            require!(
                !self.enabled || !view.leads,
                "I3: node {node} leads term {} and truncates its log from {from}",
                view.term
            );
            require!(
                !self.enabled || from.0 > view.commit,
                "I7: node {node} truncates its log from {from}, committed up to {}",
                view.commit
            );
            view.log.truncate_from(from.0);
            self.truncations += 1;
        }
        let mut append = Vec::new();
        for entry in op.append.iter() {
            let before = self.views[node].log.tip();
            let mark = before.after(entry);
            let (index, term) = (entry.pos.index.0, entry.pos.term.0);
            require!(
                !self.enabled || index == self.views[node].log.last() + 1 && term >= before.term,
                "I21: node {node} appends {:?} after index {} of term {}",
                entry.pos,
                self.views[node].log.last(),
                before.term
            );
            let known = self.marks.get(&(index, term)).copied();
            require!(
                !self.enabled || known.is_none_or(|known| known == mark.chain),
                "I4: node {node} appends another entry, or after another log, at {:?}",
                entry.pos
            );
            if known.is_none() {
                self.marks.insert((index, term), mark.chain);
                if let Body::Config(membership) = &entry.body {
                    self.membership_made(node, before, (index, term), membership)?;
                }
            }
            self.views[node].log.0.push(mark);
            append.push(mark);
        }
        let view = &mut self.views[node];
        let term = view.log.tip().term;
        let is_command =
            |entry: &&Entry| entry.pos.term.0 == term && matches!(entry.body, Body::Command(_));
        let last_command = op.append.iter().rfind(is_command).map(|entry| entry.pos.index.0);
        // The second step of a membership change may follow in the same write, and is exempt from the limit.
        let exempt = last_command.map_or(0, |index| view.log.bytes_after(index));
        let (takes_on, bytes) = (last_command.is_some(), view.log.bytes_after(applied) - exempt);
        require!(
            !(self.enabled && view.leads && takes_on)
                || standing == 0
                || bytes <= self.unapplied_bytes_max,
            "I22: leader {node} takes on commands beyond its limit: {standing} bytes were not applied, now \
             {bytes}"
        );
        require!(
            !self.enabled || op.commit_hint.0 <= view.log.last(),
            "node {node} hints that {} is committed, its log ends at {}",
            op.commit_hint,
            view.log.last()
        );
        let truncate_from = op.truncate_from.map(|from| from.0);
        let (seq, ballot) = (op.seq.0, op.ballot);
        view.writes.push_back(Write { seq, ballot, truncate_from, append, install: None });
        Ok(())
    }

    /// Checks a write of a node's quarantine state.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn quarantine(&mut self, node: usize, seq: PersistSeq) -> Checked {
        let view = &mut self.views[node];
        require!(
            !self.enabled || seq.0 == view.next_seq,
            "node {node} writes unit {seq} after {}",
            view.next_seq - 1
        );
        view.next_seq = seq.0 + 1;
        view.writes.push_back(Write { seq: seq.0, ..Write::default() });
        Ok(())
    }

    /// Checks a write that replaces a node's log with a snapshot (I19).
    ///
    /// # Errors
    /// Returns the violation.
    pub fn install(
        &mut self,
        node: usize,
        seq: PersistSeq,
        ballot: Option<Ballot>,
        meta: &SnapshotMeta,
    ) -> Checked {
        let SnapshotMeta { pos, membership, membership_at } = meta;
        self.check_snapshot(node, *pos, membership, *membership_at)?;
        let mut log = self.committed.clone();
        log.truncate_from(pos.index.0 + 1);
        let view = &mut self.views[node];
        require!(
            !self.enabled || !view.leads && pos.index.0 > view.commit && seq.0 == view.next_seq,
            "I19: node {node} (leads: {}) installs a snapshot at {pos:?} as unit {seq} after {}; committed \
             there is {}",
            view.leads,
            view.next_seq - 1,
            view.commit
        );
        view.next_seq = seq.0 + 1;
        view.log = log.clone();
        // The snapshot includes the membership.
        view.joined = false;
        view.installed = pos.index.0;
        let (truncate_from, append, install) = (None, Vec::new(), Some(log));
        view.writes.push_back(Write { seq: seq.0, ballot, truncate_from, append, install });
        Ok(())
    }

    /// Checks that a snapshot's metadata matches the committed log.
    pub(super) fn check_snapshot(
        &self,
        node: usize,
        pos: LogPos,
        membership: &Membership,
        membership_at: LogIndex,
    ) -> Checked {
        let mark = self.committed.at(pos.index.0);
        let expected = self.membership_in(&self.committed, pos.index.0);
        require!(
            !self.enabled
                || mark.is_some_and(|it| it.term == pos.term.0 && it.config == membership_at.0)
                    && membership == expected.as_ref(),
            "I19: node {node} has a snapshot at {pos:?} with the membership at {membership_at}: {membership:?}; \
             committed is {mark:?}, {expected:?}"
        );
        Ok(())
    }

    /// Checks the description of a snapshot that a node has made.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn snapshot_described(&self, node: usize, about: &SnapshotDescription) -> Checked {
        let membership = codec::decode_membership(about.membership.clone()).map_err(|error| {
            format!("I19: node {node} sends a membership that is none: {error}")
        })?;
        self.check_snapshot(node, about.pos, &membership, about.membership_at)
    }

    /// Checks that a node's state machine adopts the snapshot that precedes its log.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn adopt(&mut self, node: usize, at: LogPos) -> Checked {
        let view = &mut self.views[node];
        require!(
            !self.enabled || at.index.0 >= view.applying && at.index.0 <= view.durable.last(),
            "I11: node {node} adopts a snapshot at {at:?} after it applied {}; its disk's log ends at {}",
            view.applying,
            view.durable.last()
        );
        view.applying = at.index.0;
        Ok(())
    }

    /// Checks the compaction of a node's log up to `upto` (I11).
    ///
    /// # Errors
    /// Returns the violation.
    pub fn compact(&self, node: usize, upto: LogPos) -> Checked {
        let view = &self.views[node];
        let committed = self.committed.at(upto.index.0).is_some_and(|it| it.term == upto.term.0);
        require!(
            !self.enabled || committed && upto.index.0 <= view.kept,
            "I11: node {node} cuts its log at {upto:?}, its state machine is durable up to {}",
            view.kept
        );
        Ok(())
    }

    /// Records that a node's writes up to `seq` are durable.
    pub fn persisted(&mut self, node: usize, seq: u64) {
        let view = &mut self.views[node];
        while let Some(write) = view.writes.pop_front_if(|write| write.seq <= seq) {
            if let Some(ballot) = write.ballot {
                view.durable_ballot = ballot;
            }
            if let Some(log) = write.install {
                view.durable = log;
            }
            if let Some(from) = write.truncate_from {
                view.durable.truncate_from(from);
            }
            view.durable.0.extend(write.append);
            view.settle_loss();
        }
    }

    /// Checks the state that a node recovered at startup. `is_mended` means that it set damaged files aside.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn recovered(
        &mut self,
        node: usize,
        entries: &[Entry],
        status: &ReplicaStatus,
        applied: Applied,
        is_mended: bool,
    ) -> Checked {
        // The compacted prefix is committed.
        let base = entries.first().map_or(status.last_index.0, |first| first.pos.index.0 - 1);
        let mut log = self.committed.clone();
        require!(
            !self.enabled || base <= log.last(),
            "I11: node {node} has cut its log at {base}, committed is {}",
            log.last()
        );
        log.truncate_from(base + 1);
        for entry in entries {
            let mark = log.tip().after(entry);
            require!(
                !self.enabled || entry.pos.index.0 == log.last() + 1,
                "I21: node {node} found {:?} on its disk after index {}",
                entry.pos,
                log.last()
            );
            log.0.push(mark);
        }
        let view = &mut self.views[node];
        let term = status.term.0;
        let explained = Self::explains(view, &log, term);
        // The ballot is stored separately from the log.
        let is_loss = !explained && is_mended && view.durable_ballot.term.0 <= term;
        require!(
            !self.enabled || explained || is_loss,
            "I8: node {node} lost what was on its disk: it found {} entries ending in term {} and term \
             {term}; it had synced {} ending in term {} and term {}, with {} units under way",
            log.last(),
            log.tip().term,
            view.durable.last(),
            view.durable.tip().term,
            view.durable_ballot.term,
            view.writes.len()
        );
        if is_loss {
            let had = std::mem::take(&mut view.durable);
            let before = view.lost.take().map(|lost| lost.log);
            let longest = before.filter(|before| before.last() > had.last()).unwrap_or(had);
            view.lost = Some(Lost { log: longest, term });
        }
        // A snapshot would include the membership.
        view.joined = base == 0 && !self.bootstrap.contains(node_id(node));
        // A node that has lost its state needs a snapshot for the entries before its log.
        view.installed = base;
        if view.durable_ballot.term.0 < term {
            let mut later = view.writes.iter().filter_map(|write| write.ballot);
            view.durable_ballot =
                later.rfind(|ballot| ballot.term.0 <= term).unwrap_or(view.durable_ballot);
        }
        view.durable = log.clone();
        view.log = log;
        view.writes.clear();
        view.next_seq = 1;
        view.leads = false;
        view.term = term;
        view.commit = status.commit_index.0;
        view.applied = applied.index.0;
        view.applying = applied.index.0;
        view.kept = applied.durable.0;
        let (commit, committed) = (view.commit, self.committed.last());
        require!(
            !self.enabled || applied.index.0 <= commit && commit <= committed,
            "I7: node {node} starts with {} applied and {commit} committed of {committed}",
            applied.index
        );
        // Startup replays the entries known to be committed, possibly more than any node had applied.
        for entry in entries.iter().take_while(|entry| entry.pos.index <= applied.index) {
            self.learn(entry)?;
        }
        self.applied(node, applied)
    }

    /// Returns whether the recovered log consists of the synced writes and a prefix of those in flight. A ballot is
    /// durable before the entries that are written with it.
    fn explains(view: &View, found: &Marks, term: u64) -> bool {
        let is_under_way = view
            .writes
            .iter()
            .any(|write| write.ballot.is_some_and(|ballot| ballot.term.0 == term));
        let same = |log: &Marks, ballot: Ballot| {
            let kept = ballot.term.0 == term || ballot.term.0 < term && is_under_way;
            log.last() == found.last() && log.tip() == found.tip() && kept
        };
        let (mut log, mut ballot) = (view.durable.clone(), view.durable_ballot);
        if same(&log, ballot) {
            return true;
        }
        for write in &view.writes {
            ballot = write.ballot.unwrap_or(ballot);
            if same(&log, ballot) {
                return true;
            }
            if let Some(installed) = &write.install {
                log.clone_from(installed);
            }
            if let Some(from) = write.truncate_from {
                log.truncate_from(from);
            }
            for &mark in &write.append {
                if same(&log, ballot) {
                    return true;
                }
                log.0.push(mark);
            }
            if same(&log, ballot) {
                return true;
            }
        }
        false
    }
}
