//! The checkers' view of a node: its log in memory and on disk, as marks.
//!
//! A mark is a term and a hash of an entry and all its predecessors, so logs are compared in constant time.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::codec::encoded_len;
use raft_core::{Ballot, Body, Entry, Membership};

use crate::sim::trace::{hash_bytes, mix};

/// The identity of a log prefix: equal marks mean equal logs up to that entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Mark {
    pub(super) term: u64,
    pub(super) chain: u64,
    /// Encoded bytes of the log up to here.
    pub(super) bytes: u64,
    /// The index of the last configuration entry so far, or 0 for the bootstrap membership.
    pub(super) config: u64,
}

impl Mark {
    pub(super) fn after(self, entry: &Entry) -> Self {
        let (mut config, index) = (self.config, entry.pos.index.0);
        let body = match &entry.body {
            Body::Noop => 1,
            Body::Command(command) => hash_bytes(command),
            Body::Config(membership) => {
                config = index;
                hash_bytes(format!("{membership:?}").as_bytes())
            }
        };
        let term = entry.pos.term.0;
        let bytes = self.bytes + encoded_len(entry) as u64;
        Self { term, chain: mix(mix(self.chain, term), body), bytes, config }
    }
}

/// A log as marks; the first entry has index 1.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Marks(pub(super) Vec<Mark>);

impl Marks {
    pub(super) fn last(&self) -> u64 {
        self.0.len() as u64
    }

    /// Returns the mark at an index. Index 0 has the default mark.
    pub(super) fn at(&self, index: u64) -> Option<Mark> {
        match index.checked_sub(1) {
            None => Some(Mark::default()),
            Some(place) => self.0.get(usize::try_from(place).ok()?).copied(),
        }
    }

    pub(super) fn tip(&self) -> Mark {
        self.0.last().copied().unwrap_or_default()
    }

    /// Returns the encoded bytes of the entries after an index.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        self.tip().bytes - self.at(index.min(self.last())).unwrap_or_default().bytes
    }

    pub(super) fn truncate_from(&mut self, index: u64) {
        self.0.truncate(usize::try_from(index.saturating_sub(1)).unwrap_or(usize::MAX));
    }

    /// Returns the indexes of the configuration entries, from the last one down to the one in force at `index`.
    /// Excludes the bootstrap membership.
    pub(super) fn configs_down_to(&self, index: u64) -> impl Iterator<Item = u64> + '_ {
        let mut next = self.tip().config;
        std::iter::from_fn(move || {
            let config = next;
            // The one in force at `index` is at or before it, and ends the iteration.
            next = match self.at(config.saturating_sub(1)) {
                Some(before) if config > index => before.config,
                Some(_) | None => 0,
            };
            (config > 0).then_some(config)
        })
    }
}

/// A log write that was issued and is not known to be durable.
#[derive(Clone, Debug, Default)]
pub(super) struct Write {
    pub(super) seq: u64,
    pub(super) ballot: Option<Ballot>,
    pub(super) truncate_from: Option<u64>,
    pub(super) append: Vec<Mark>,
    /// The log of a snapshot, which replaces the log before the rest of the write.
    pub(super) install: Option<Marks>,
}

/// Durable state that a node has lost, and on which others may still rely.
#[derive(Clone, Debug)]
pub(super) struct Lost {
    pub(super) log: Marks,
    /// The term of its ballot at the first start after the loss.
    pub(super) term: u64,
}

/// The tracked state of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    /// The log in memory.
    pub(super) log: Marks,
    /// The log that is known to be on disk.
    pub(super) durable: Marks,
    pub(super) durable_ballot: Ballot,
    /// Set until the node has recovered.
    pub(super) lost: Option<Lost>,
    pub(super) writes: VecDeque<Write>,
    pub(super) next_seq: u64,
    pub(super) leads: bool,
    pub(super) term: u64,
    pub(super) commit: u64,
    /// The last index passed to the applier.
    pub(super) applying: u64,
    pub(super) applied: u64,
    /// The last index that its state machine retains across a crash.
    pub(super) kept: u64,
    /// Whether it joined later, and so has no membership until its log contains one.
    pub(super) joined: bool,
    /// The index of the last snapshot that it installed, or the base of its log when it started.
    pub(super) installed: u64,
    /// The last membership that it reported, with the mark that it was checked against.
    pub(super) compared: Option<(Mark, Arc<Membership>)>,
}

impl View {
    /// Clears the loss once the durable log is as long as before, or has a committed entry of a later term, whose
    /// leader had all committed entries.
    pub(super) fn settle_loss(&mut self) {
        let known = self.commit.min(self.durable.last());
        let known_term = self.durable.at(known).unwrap_or_default().term;
        self.lost.take_if(|lost| self.durable.last() >= lost.log.last() || known_term > lost.term);
    }

    /// Returns whether the node counts towards the quorum of an entry: it has the entry, or had it and knows of a loss.
    pub(super) fn vouches(&self, index: u64, mark: Option<Mark>) -> bool {
        self.durable.at(index) == mark
            || self.lost.as_ref().is_some_and(|lost| lost.log.at(index) == mark)
    }
}
