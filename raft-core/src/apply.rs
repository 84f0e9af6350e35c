//! Handing committed entries to the state machine: in order, once, and never before they are durable on this node.
//!
//! Invariants
//! 1. `applied <= sent`, and entries are handed over consecutively after `sent`.
//! 2. `sent` never passes `min(commit, durable)`: after a crash, the state machine may not be ahead of the log.
//! 3. At most [`MAX_BATCHES`] batches are not yet reported as applied.
//! 4. A snapshot is adopted in order with the batches, and only once the log on disk begins after it, so the applied
//!    index never falls.

use alloc::{collections::VecDeque, sync::Arc};

use crate::{
    Effect, Effects, Entry, FetchFor, FetchId, LogIndex, LogPos, Micros, PersistSeq, log::Log,
    progress::Fetch,
};

/// The number of batches handed over and not yet reported as applied: enough that the state machine never idles, few
/// enough that a slow one holds up little memory.
const MAX_BATCHES: usize = 4;

/// The progress of the state machine.
#[derive(Debug)]
pub(crate) struct Apply {
    pub(crate) applied: LogIndex,
    /// The last index handed over.
    pub(crate) sent: LogIndex,
    /// The time since which entries have been ready without any being applied.
    pub(crate) waiting_since: Option<Micros>,
    /// The last index of each batch that is not yet reported as applied.
    batches: VecDeque<LogIndex>,
    /// Entries that left memory before they were applied.
    pub(crate) fetch: Fetch,
    /// The snapshot to be adopted next, instead of entries, once this write is durable.
    adopt: Option<(PersistSeq, LogPos)>,
}

impl Apply {
    pub(crate) const fn new(applied: LogIndex) -> Self {
        let batches = VecDeque::new();
        Self {
            applied,
            sent: applied,
            waiting_since: None,
            batches,
            fetch: Fetch::Idle,
            adopt: None,
        }
    }

    /// The state machine has applied everything up to `upto`.
    pub(crate) fn on_applied(&mut self, upto: LogIndex) {
        assert!(
            upto <= self.sent,
            "{upto} is reported as applied, but only {} was handed over",
            self.sent
        );
        if upto > self.applied {
            self.applied = upto;
            self.waiting_since = None;
        }
        while self.batches.front().is_some_and(|last| *last <= upto) {
            self.batches.pop_front();
        }
    }

    /// The log was replaced, and does not hold the entries requested.
    pub(crate) fn forget_fetch(&mut self) {
        self.fetch = Fetch::Idle;
    }

    /// Once the write `seq` is durable, the log begins after `at`; then the state machine adopts the snapshot there.
    pub(crate) fn adopt_after(&mut self, seq: PersistSeq, at: LogPos) {
        self.adopt = Some((seq, at));
    }

    /// When to request entries again that could not be loaded.
    pub(crate) const fn retry_at(&self) -> Option<Micros> {
        match self.fetch {
            Fetch::RetryAfter(at) => Some(at),
            Fetch::Idle | Fetch::Loading { .. } | Fetch::Loaded(_) => None,
        }
    }

    /// Hands over the next batch, at most up to `upto`, or requests it from disk; or the snapshot that comes first.
    #[expect(
        clippy::too_many_arguments,
        reason = "parts of `Common`, borrowed one by one at the only call"
    )]
    pub(crate) fn flush(
        &mut self,
        log: &Log,
        upto: LogIndex,
        durable: PersistSeq,
        max_bytes: usize,
        now: Micros,
        next_fetch: &mut FetchId,
        out: &mut Effects,
    ) {
        self.waiting_since = (self.applied < upto).then(|| self.waiting_since.unwrap_or(now));
        if let Some((seq, at)) = self.adopt {
            if seq <= durable && self.batches.len() < MAX_BATCHES {
                self.adopt = None;
                self.sent = at.index;
                self.batches.push_back(at.index);
                out.push(Effect::AdoptSnapshot { at });
            }
            return;
        }
        if self.sent >= upto || self.batches.len() >= MAX_BATCHES {
            return;
        }
        let lo = self.sent.next();
        match &self.fetch {
            Fetch::Loading { .. } => return,
            Fetch::RetryAfter(at) if *at > now => return,
            Fetch::Loaded(entries) => {
                let entries = Arc::clone(entries);
                self.fetch = Fetch::Idle;
                self.hand_over(entries, upto, out);
                return;
            }
            Fetch::Idle | Fetch::RetryAfter(_) => self.fetch = Fetch::Idle,
        }
        if let Some(slice) = log.slice(lo, upto, max_bytes) {
            self.hand_over(slice.entries, upto, out);
        } else {
            let hi = upto.min(log.first_in_memory().prev());
            *next_fetch = FetchId(next_fetch.0 + 1);
            self.fetch = Fetch::Loading { id: *next_fetch, lo };
            out.push(Effect::FetchLog {
                id: *next_fetch,
                purpose: FetchFor::Apply,
                lo,
                hi,
                max_bytes,
            });
        }
    }

    fn hand_over(&mut self, entries: Arc<[Entry]>, upto: LogIndex, out: &mut Effects) {
        let first = entries.first().map(|entry| entry.pos.index);
        let last = entries.last().map_or(self.sent, |entry| entry.pos.index);
        assert!(
            first == Some(self.sent.next()) && last <= upto,
            "entries {first:?} to {last} cannot be applied after {}, with the limit {upto}",
            self.sent
        );
        self.sent = last;
        self.batches.push_back(last);
        out.push(Effect::Apply(entries));
    }

    pub(crate) fn check_invariants(&self, limit: LogIndex) {
        assert!(
            self.applied <= self.sent && self.sent <= limit,
            "applied {}, handed over {}, committed and durable {limit}",
            self.applied,
            self.sent
        );
        assert!(self.batches.len() <= MAX_BATCHES, "{} batches wait", self.batches.len());
    }
}
