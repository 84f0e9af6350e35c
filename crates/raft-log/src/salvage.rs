//! Reads the intact records of a damaged log: its entries, its end, and its membership at a given position.
//!
//! A damaged record may have truncated the log or changed its membership, so nothing is assumed across a gap. Each entry
//! is kept with its predecessor's position, if the records show it, and entries are chained by those links alone.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use lsm_store::{
    Error,
    journal::{Record, Remains, record::kind},
    vfs::Vfs,
};
use raft_core::{Body, Entry, LogIndex, LogPos, Membership, Quarantine, Term, codec};

use crate::{
    KIND_WRITES,
    log_state::LogState,
    record::{RecordError, Unit, Write, decode_head, decode_unit},
};

/// The information recovered from a damaged log.
#[derive(Debug, Default)]
pub struct SalvagedLog {
    /// An upper bound on the log's last index, or `None` if it is unknown.
    pub last: Option<LogIndex>,
    /// The newest membership that can be read, with the index of its entry.
    pub membership: Option<(LogIndex, Arc<Membership>)>,
    /// The last readable quarantine, if the node was still recovering from an earlier loss.
    pub quarantine: Option<Quarantine>,
    /// The highest commit hint.
    pub commit_hint: LogIndex,
    /// An empty log based at the requested position, if an unbroken sequence of records leads up to it.
    pub after: Option<LogState>,
    /// The entries from the requested position on, each with its predecessor if that is known.
    entries: BTreeMap<LogIndex, (Entry, Option<LogPos>)>,
    /// The state after the records so far, unless there was a gap since the last head record.
    state: Option<LogState>,
    /// The end of the log after the records so far, unless a gap came after the last record that shows it.
    end: Option<LogPos>,
    /// The first index that was written after the last gap.
    unbroken_from: Option<LogIndex>,
}

/// Returns whether an entry at `next` must follow `prev` in every log that has it: one leader wrote both.
pub fn implies_link(prev: LogPos, next: LogPos) -> bool {
    next.index == prev.index.next() && (next.term == prev.term || prev.index == LogIndex(0))
}

impl SalvagedLog {
    /// Reads the damaged log in `dir`. The state machine holds its entries up to `at`.
    ///
    /// # Errors
    /// Returns `UnknownVersion` or `UnknownFeature` if a newer release wrote a readable record. Damage is no error.
    pub fn read(vfs: &dyn Vfs, dir: &Path, store_id: u128, at: LogPos) -> Result<Self, Error> {
        let remains = Remains::find(vfs, dir, store_id);
        let mut log = Self { last: remains.last_sequence().map(LogIndex), ..Self::default() };
        let mut newer = None;
        remains.visit(|record, follows_gap| {
            if follows_gap {
                log.on_gap(at);
            }
            match log.on_record(record, at) {
                Ok(()) => {}
                Err(error) if error.is_newer() => newer = Some(error),
                Err(_malformed) => log.on_gap(at),
            }
        });
        log.note_base(at);
        newer.map_or(Ok(log), |error| Err(error.at(dir, 0)))
    }

    /// Returns an upper bound on the last position that the log had, given a bound on its terms. Returns `None` if the
    /// end is unknown, or if the log had not recovered from an earlier loss.
    pub fn end(&self, term_max: Term) -> Option<LogPos> {
        let index = self.last.filter(|_| self.quarantine.is_none())?;
        Some(self.end.filter(|end| end.index == index).unwrap_or(LogPos { term: term_max, index }))
    }

    /// Returns the entries that are known to follow `after`, until their size exceeds `max_bytes`.
    pub fn entries_after(&self, after: LogPos, max_bytes: usize) -> Vec<Entry> {
        let (mut chain, mut last, mut bytes) = (Vec::new(), after, 0);
        while bytes <= max_bytes
            && let Some((entry, prev)) = self.entries.get(&last.index.next())
            && (*prev == Some(last) || implies_link(last, entry.pos))
        {
            bytes += codec::encoded_len(entry);
            last = entry.pos;
            chain.push(entry.clone());
        }
        chain
    }

    fn on_gap(&mut self, at: LogPos) {
        self.note_base(at);
        (self.state, self.end, self.unbroken_from) = (None, None, None);
    }

    /// Records the state at `at`. The state machine holds only committed entries, which no later record can change.
    fn note_base(&mut self, at: LogPos) {
        let reaches =
            |state: &&LogState| at.index > LogIndex(0) && state.position(at.index) == Some(at);
        if let Some(state) = self.state.as_ref().filter(reaches) {
            self.after = state.clone().emptied_after(at.index).or(self.after.take());
        }
    }

    fn on_record(&mut self, record: Record, at: LogPos) -> Result<(), RecordError> {
        match record.kind {
            kind::HEAD => {
                let head = decode_head(record.payload)?;
                if self.end != Some(head.last) {
                    // A whole segment is missing.
                    self.on_gap(at);
                }
                self.note_base(at);
                self.quarantine = head.quarantine;
                self.membership = head.memberships.last().cloned();
                self.end = Some(head.last);
                self.state = Some(head);
            }
            KIND_WRITES => self.on_unit(decode_unit(record.payload)?, at),
            _ => return Err(RecordError::Unknown { field: "kind" }),
        }
        Ok(())
    }

    fn on_unit(&mut self, unit: Unit, at: LogPos) {
        match unit {
            Unit::Write(write) => self.on_write(write, at),
            Unit::Install { ballot, meta } => {
                self.note_base(at);
                self.state.take_if(|state| state.install(ballot, &meta).is_err());
                self.entries.clear();
                self.membership = Some((meta.membership_at, meta.membership));
                (self.end, self.unbroken_from) = (Some(meta.pos), None);
            }
            Unit::Quarantine(quarantine) => {
                self.quarantine = quarantine;
                self.state.iter_mut().for_each(|state| state.quarantine = quarantine);
            }
        }
    }

    fn on_write(&mut self, write: Write, at: LogPos) {
        let Write { ballot, truncate_from, entries, commit_hint } = write;
        self.state
            .take_if(|state| state.apply(ballot, truncate_from, &entries, commit_hint).is_err());
        self.commit_hint = self.commit_hint.max(commit_hint);
        let first = entries.first().map(|entry| entry.pos.index);
        let Some(from) = truncate_from.into_iter().chain(first).min() else { return };
        drop(self.entries.split_off(&from));
        self.membership.take_if(|(index, _)| *index >= from);
        let is_unbroken = self.unbroken_from.is_some_and(|unbroken| unbroken < from);
        let kept =
            self.entries.get(&from.prev()).filter(|_| is_unbroken).map(|(entry, _)| entry.pos);
        let summarized = self.state.as_ref().and_then(|state| state.position(from.prev()));
        self.end = self.end.filter(|end| end.index == from.prev()).or(kept).or(summarized);
        self.unbroken_from = Some(self.unbroken_from.map_or(from, |unbroken| unbroken.min(from)));
        for entry in entries {
            if let Body::Config(membership) = &entry.body {
                self.membership = Some((entry.pos.index, Arc::clone(membership)));
            }
            let prev = self.end.replace(entry.pos);
            if entry.pos.index >= at.index {
                self.entries.insert(entry.pos.index, (entry, prev));
            }
        }
    }
}
