//! Dispatches committed entries to the state machine: in order, once, and only when they are locally durable.
//!
//! Invariants
//! 1. `applied <= sent`, and entries are dispatched consecutively after `sent`.
//! 2. `sent` never exceeds `min(commit, durable)`: after a crash, the state machine must not be ahead of the log.
//! 3. At most [`MAX_BATCHES`] batches and one snapshot are not yet reported as applied. The snapshot does not wait for
//!    a free slot, because the batches may wait for the snapshot's data (`repair.rs`).
//! 4. A snapshot is adopted in order with the batches, and only after the log on disk has been reset to it, so the
//!    applied index never decreases.

use alloc::{collections::VecDeque, sync::Arc};

use crate::{
    Effect, Effects, Entry, FetchFor, FetchId, LogIndex, LogPos, Micros, PersistSeq, log::Log,
    progress::Fetch,
};

/// The maximum number of batches in flight: enough to keep the state machine busy, few enough that a slow one pins
/// little memory.
const MAX_BATCHES: usize = 4;

/// The progress of the state machine.
#[derive(Debug)]
pub(crate) struct Apply {
    pub(crate) applied: LogIndex,
    /// The last index dispatched.
    pub(crate) sent: LogIndex,
    /// The time since which entries have been ready without any being applied.
    pub(crate) waiting_since: Option<Micros>,
    /// The last index of each batch that is not yet reported as applied.
    batches: VecDeque<LogIndex>,
    /// The fetch of entries that were evicted before they were applied.
    pub(crate) fetch: Fetch,
    /// The snapshot to adopt before any further entries, and the write that must be durable first.
    adopt: Option<(PersistSeq, LogPos)>,
    /// The index of that snapshot, until it is reported as applied.
    pub(crate) adopting: Option<LogIndex>,
    /// True until a snapshot replaces a state machine that holds nothing usable.
    pub(crate) is_lost: bool,
    /// True while a snapshot is fetched to replace a damaged state machine. It must cover every dispatched entry.
    pub(crate) is_paused: bool,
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
            adopting: None,
            is_lost: false,
            is_paused: false,
        }
    }

    /// Records that the state machine has applied all entries up to `upto`.
    pub(crate) fn on_applied(&mut self, upto: LogIndex) {
        assert!(
            upto <= self.sent,
            "{upto} is reported as applied, but only {} was dispatched",
            self.sent
        );
        if upto > self.applied {
            self.applied = upto;
            self.waiting_since = None;
        }
        self.adopting.take_if(|at| self.adopt.is_none() && *at <= upto);
        while self.batches.front().is_some_and(|last| *last <= upto) {
            self.batches.pop_front();
        }
    }

    /// Abandons the pending fetch after a snapshot has replaced the log.
    pub(crate) fn cancel_fetch(&mut self) {
        self.fetch = Fetch::Idle;
    }

    /// Schedules the adoption of the snapshot at `at` for when write `seq`, which resets the log, is durable.
    pub(crate) fn adopt_after(&mut self, seq: PersistSeq, at: LogPos) {
        self.adopt = Some((seq, at));
        self.adopting = Some(at.index);
    }

    /// Returns when to retry a failed fetch.
    pub(crate) const fn retry_at(&self) -> Option<Micros> {
        match self.fetch {
            Fetch::RetryAfter(at) => Some(at),
            Fetch::Idle | Fetch::Loading { .. } | Fetch::Loaded(_) => None,
        }
    }

    /// Dispatches the pending snapshot if there is one. Otherwise dispatches or fetches the next batch, up to `upto`.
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
            if seq <= durable && at.index <= upto {
                self.adopt = None;
                self.is_lost = false;
                self.sent = at.index;
                self.batches.push_back(at.index);
                out.push(Effect::AdoptSnapshot { at });
            }
            return;
        }
        if self.sent >= upto || self.batches.len() >= MAX_BATCHES || self.is_lost || self.is_paused
        {
            return;
        }
        let lo = self.sent.next();
        match &self.fetch {
            Fetch::Loading { .. } => return,
            Fetch::RetryAfter(at) if *at > now => return,
            Fetch::Loaded(entries) => {
                let entries = Arc::clone(entries);
                self.fetch = Fetch::Idle;
                self.dispatch(entries, upto, out);
                return;
            }
            Fetch::Idle | Fetch::RetryAfter(_) => self.fetch = Fetch::Idle,
        }
        if let Some(slice) = log.slice(lo, upto, max_bytes) {
            self.dispatch(slice.entries, upto, out);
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

    fn dispatch(&mut self, entries: Arc<[Entry]>, upto: LogIndex, out: &mut Effects) {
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
            "applied {}, dispatched {}, committed and durable {limit}",
            self.applied,
            self.sent
        );
        assert!(self.batches.len() <= MAX_BATCHES + 1, "{} batches in flight", self.batches.len());
    }
}
