//! The cumulative state of the log's records: ballot, term runs, last position, memberships and commit hint.
//!
//! The writer updates it on every append and stores it in the head record of each new segment. Recovery rebuilds it
//! from the records and compares it with every head record. The two may have different bases, because segments can be
//! removed before or after a head record is written.

use std::sync::Arc;

use raft_core::{
    Ballot, Body, Entry, LogIndex, LogPos, Membership, Quarantine, Recovered, SnapshotMeta, Term,
};

/// The state of a log after some record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogState {
    /// The last ballot.
    pub ballot: Ballot,
    /// The position before the first entry.
    pub base: LogPos,
    /// The first position of each term in the log, in ascending order.
    pub terms: Vec<LogPos>,
    /// The last position; `base` if the log is empty.
    pub last: LogPos,
    /// The highest commit hint.
    pub commit_hint: LogIndex,
    /// The memberships, each with the index of its entry. The first is the one in effect at `base` or, on a node that
    /// joined, the first one it received.
    pub memberships: Vec<(LogIndex, Arc<Membership>)>,
    /// Set while the node has lost part of its log and not yet recovered it.
    pub quarantine: Option<Quarantine>,
}

impl LogState {
    /// Returns the empty log of a new cluster or, if `membership` is unknown, of a joining node.
    pub fn bootstrap(membership: Membership) -> Self {
        let is_known = !membership.nodes().is_empty();
        Self {
            ballot: Ballot::default(),
            base: LogPos::default(),
            terms: Vec::new(),
            last: LogPos::default(),
            commit_hint: LogIndex(0),
            memberships: Vec::from_iter(is_known.then(|| (LogIndex(0), Arc::new(membership)))),
            quarantine: None,
        }
    }

    /// Returns the state from which the core starts. The arguments are its remaining fields.
    #[must_use]
    pub fn into_recovered(
        self,
        applied: LogIndex,
        unapplied_bytes: usize,
        log_bytes: u64,
    ) -> Recovered {
        let Self { ballot, base, terms, last, commit_hint, memberships, quarantine } = self;
        Recovered {
            ballot,
            base,
            terms,
            last,
            commit_hint,
            applied,
            unapplied_bytes,
            log_bytes,
            quarantine,
            memberships,
        }
    }

    /// Returns the position of the entry or the base at `index`.
    pub fn position(&self, index: LogIndex) -> Option<LogPos> {
        if index == self.base.index {
            return Some(self.base);
        }
        let within = index > self.base.index && index <= self.last.index;
        let run = self.terms.partition_point(|run| run.index <= index).checked_sub(1)?;
        self.terms.get(run).filter(|_| within).map(|run| LogPos { term: run.term, index })
    }

    /// Advances the base to `upto`. Returns `false` and changes nothing if the log has no such entry.
    pub(super) fn cut(&mut self, upto: LogIndex) -> bool {
        let Some(base) = self.position(upto) else { return false };
        self.base = base;
        let next = upto.next();
        let gone = self.terms.partition_point(|run| run.index <= next);
        match self.terms.get_mut(gone.wrapping_sub(1)).filter(|_| self.last.index > upto) {
            Some(run) => {
                run.index = next;
                self.terms.drain(..gone - 1);
            }
            None => drop(self.terms.drain(..gone)),
        }
        let old = self.memberships.partition_point(|(index, _)| *index <= upto);
        self.memberships.drain(..old.saturating_sub(1));
        true
    }

    /// Returns an empty log based at the committed index `upto`, or `None` if this log has no entry or no membership
    /// there.
    pub(super) fn emptied_after(self, upto: LogIndex) -> Option<Self> {
        let base = self.position(upto)?;
        self.restarted_at(base)
    }

    /// Returns an empty log based at the committed position `base`, or `None` if this log has no membership there.
    pub fn restarted_at(mut self, base: LogPos) -> Option<Self> {
        let upto = base.index;
        (self.base, self.last) = (base, base);
        self.commit_hint = upto;
        self.terms.clear();
        self.memberships.retain(|(index, _)| *index <= upto);
        self.memberships.drain(..self.memberships.len().checked_sub(1)?);
        Some(self)
    }

    /// Returns whether the two states agree on everything after the later of their bases.
    pub(super) fn agrees(&self, other: &Self) -> bool {
        let base = self.base.index.max(other.base.index);
        let after = |state: &Self| {
            let mut state = state.clone();
            state.cut(base).then_some(state)
        };
        after(self).is_some_and(|this| after(other) == Some(this))
    }

    /// Applies a unit that replaces the log with a snapshot.
    ///
    /// # Errors
    /// Returns a description of the inconsistency. The state must then be discarded.
    pub(super) fn install(
        &mut self,
        ballot: Option<Ballot>,
        meta: &SnapshotMeta,
    ) -> Result<(), String> {
        self.vote(ballot)?;
        let pos = meta.pos;
        if pos.index <= self.commit_hint || pos.term > self.ballot.term {
            return Err(format!(
                "a snapshot at {} of term {} in a log that is committed up to {} under a ballot of term {}",
                pos.index, pos.term, self.commit_hint, self.ballot.term
            ));
        }
        (self.base, self.last, self.commit_hint) = (pos, pos, pos.index);
        self.terms.clear();
        self.memberships = vec![(meta.membership_at, Arc::clone(&meta.membership))];
        Ok(())
    }

    /// Applies a write unit.
    ///
    /// # Errors
    /// Returns a description of the inconsistency. The state must then be discarded.
    pub(super) fn apply(
        &mut self,
        ballot: Option<Ballot>,
        truncate_from: Option<LogIndex>,
        entries: &[Entry],
        commit_hint: LogIndex,
    ) -> Result<(), String> {
        self.vote(ballot)?;
        if let Some(from) = truncate_from {
            self.truncate(from)?;
        }
        for entry in entries {
            self.append(entry)?;
        }
        self.commit_hint = self.commit_hint.max(commit_hint);
        Ok(())
    }

    fn vote(&mut self, ballot: Option<Ballot>) -> Result<(), String> {
        if let Some(ballot) = ballot {
            if ballot.term < self.ballot.term {
                return Err(format!("the term falls from {} to {}", self.ballot.term, ballot.term));
            }
            self.ballot = ballot;
        }
        Ok(())
    }

    fn truncate(&mut self, from: LogIndex) -> Result<(), String> {
        if from <= self.base.index || from <= self.commit_hint {
            return Err(format!(
                "truncation from {from}, but the log begins after {} and is committed up to {}",
                self.base.index, self.commit_hint
            ));
        }
        if from > self.last.index {
            return Ok(());
        }
        while self.terms.last().is_some_and(|run| run.index >= from) {
            self.terms.pop();
        }
        // The membership in effect at the base survives, since its index is not above the base.
        while self.memberships.last().is_some_and(|(index, _)| *index >= from) {
            self.memberships.pop();
        }
        let term = match self.terms.last() {
            Some(run) if from.prev() > self.base.index => run.term,
            Some(_) | None => self.base.term,
        };
        self.last = LogPos { term, index: from.prev() };
        Ok(())
    }

    fn append(&mut self, entry: &Entry) -> Result<(), String> {
        let LogPos { term, index } = entry.pos;
        if index != self.last.index.next() || term < self.last.term || term > self.ballot.term {
            return Err(format!(
                "entry {index} of term {term} follows {} of term {} under a ballot of term {}",
                self.last.index, self.last.term, self.ballot.term
            ));
        }
        // The first election starts term 1, so no entry has term 0.
        if term == Term(0) {
            return Err(format!("entry {index} has term 0"));
        }
        if term > self.last.term || self.terms.is_empty() {
            self.terms.push(entry.pos);
        }
        if let Body::Config(membership) = &entry.body {
            self.memberships.push((index, Arc::clone(membership)));
        }
        self.last = entry.pos;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft_core::{NodeId, NodeInfo};

    use super::*;

    fn membership(addr: &str) -> Membership {
        let node = NodeId::new(1).unwrap();
        let info = NodeInfo { peer_addr: addr.to_owned(), ..NodeInfo::default() };
        Membership::of_voters(BTreeMap::from([(node, info)])).unwrap()
    }

    fn entry(term: u64, index: u64) -> Entry {
        let pos = LogPos { term: Term(term), index: LogIndex(index) };
        Entry { pos, body: Body::Noop }
    }

    fn config(term: u64, index: u64, addr: &str) -> Entry {
        Entry { body: Body::Config(Arc::new(membership(addr))), ..entry(term, index) }
    }

    fn state(entries: &[Entry]) -> LogState {
        let mut state = LogState::bootstrap(membership("first"));
        let ballot = Ballot { term: Term(9), voted_for: None };
        state.apply(Some(ballot), None, entries, LogIndex(0)).unwrap();
        state
    }

    #[test]
    fn truncation_reverts_terms_and_memberships() {
        let all = [entry(1, 1), entry(1, 2), config(3, 3, "a"), config(3, 4, "b"), entry(5, 5)];
        for from in 1..=6 {
            let mut truncated = state(&all);
            truncated.apply(None, Some(LogIndex(from)), &[], LogIndex(0)).unwrap();
            let kept = usize::try_from(from - 1).unwrap();
            assert_eq!(truncated, state(&all[..kept]), "truncated from {from}");
        }
    }

    #[test]
    fn compaction_commutes_with_appends() {
        let all = [entry(1, 1), entry(1, 2), config(3, 3, "a"), config(3, 4, "b"), entry(5, 5)];
        for upto in 0..=5 {
            for already in 0..=upto {
                let mut early = state(&all[..usize::try_from(upto).unwrap()]);
                assert!(early.cut(LogIndex(already)), "cut at {already}");
                assert!(early.cut(LogIndex(upto)), "cut at its end, {upto}");
                for entry in &all[usize::try_from(upto).unwrap()..] {
                    early.append(entry).unwrap();
                }
                let mut late = state(&all);
                assert!(early.agrees(&late) && late.agrees(&early), "cut at {upto}");
                assert!(late.cut(LogIndex(upto)), "cut at {upto}");
                assert_eq!(early, late, "cut at {upto}, before at {already}");
                assert_eq!(late.position(LogIndex(5)).unwrap().term, Term(5), "cut at {upto}");
                assert!(upto == 0 || !late.cut(LogIndex(upto - 1)), "cut back to {upto} - 1");
            }
        }
        let (mut one, other) = (state(&all), state(&all[..4]));
        assert!(!one.agrees(&other), "another end");
        assert!(!one.cut(LogIndex(6)), "cut past the end");
    }

    #[test]
    fn snapshot_replaces_log_unless_committed() {
        let mut state = state(&[entry(1, 1), entry(1, 2), entry(1, 3)]);
        state.apply(None, None, &[], LogIndex(2)).unwrap();
        let meta = |term, index| SnapshotMeta {
            pos: LogPos { term: Term(term), index: LogIndex(index) },
            membership: Arc::new(membership("new")),
            membership_at: LogIndex(1),
        };
        assert!(state.clone().install(None, &meta(1, 2)).is_err(), "committed here");
        assert!(state.clone().install(None, &meta(10, 7)).is_err(), "a term never promised");
        let ballot = Ballot { term: Term(10), voted_for: None };
        state.install(Some(ballot), &meta(10, 3)).unwrap();
        assert_eq!((state.base, state.last), (meta(10, 3).pos, meta(10, 3).pos), "empty");
        state.append(&entry(10, 4)).unwrap();
        assert_eq!(state.terms, [entry(10, 4).pos], "the log continues after the snapshot");
        assert_eq!(state.memberships, [(LogIndex(1), Arc::new(membership("new")))]);
    }

    #[test]
    fn joining_node_starts_without_membership() {
        let ballot = Some(Ballot { term: Term(9), voted_for: None });
        let mut state = LogState::bootstrap(Membership::unknown());
        assert_eq!(state.memberships, [], "none at first");
        state.apply(ballot, None, &[entry(1, 1), config(1, 2, "a")], LogIndex(0)).unwrap();
        assert_eq!(state.memberships.len(), 1, "received");
        state.apply(None, Some(LogIndex(2)), &[], LogIndex(0)).unwrap();
        assert_eq!(state.memberships, [], "truncated");
    }

    #[test]
    fn inconsistent_units_are_rejected() {
        for (wrong, entries) in [
            ("a gap", vec![entry(1, 2)]),
            ("a falling term", vec![entry(2, 1), entry(1, 2)]),
            ("a term above the ballot", vec![entry(10, 1)]),
            ("term 0", vec![entry(0, 1)]),
        ] {
            let mut state = state(&[]);
            assert!(
                state.apply(None, None, &entries, LogIndex(0)).is_err(),
                "{wrong} was accepted"
            );
        }
        let mut committed = state(&[entry(1, 1), entry(1, 2)]);
        committed.apply(None, None, &[], LogIndex(2)).unwrap();
        let error = committed.apply(None, Some(LogIndex(2)), &[], LogIndex(2)).unwrap_err();
        assert!(error.contains("committed up to 2"), "{error}");
    }
}
