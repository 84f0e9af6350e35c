//! Tracks corruption found while reading tables: its location and the keys that it affects.
//!
//! A table reports every corrupt block, regardless of the reader. This module only deduplicates and stores the reports;
//! the store acts on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::Sender;
use parking_lot::Mutex;

use crate::types::FileNumber;

/// A table and an offset in it.
pub(crate) type Place = (FileNumber, u64);

/// The damage reports of a store, bounded by the number of blocks. No other lock is taken while its lock is held.
#[derive(Debug, Default)]
pub struct DamageReports {
    known: Mutex<BTreeMap<Place, Report>>,
    /// Set if `known` may contain unsettled reports.
    pending: AtomicBool,
    /// Set if `known` may be non-empty. Changes only under its lock.
    any: AtomicBool,
    /// Wakes the thread that settles reports.
    wakeup: OnceLock<Sender<()>>,
}

#[derive(Debug)]
struct Report {
    /// A description of the damage.
    detail: String,
    /// Set once the damage has been confirmed by a second read and recorded.
    settled: bool,
}

impl DamageReports {
    /// Registers a channel that is notified of every new report.
    pub fn wake_on_report(&self, wakeup: Sender<()>) {
        let _only_once = self.wakeup.set(wakeup).is_err();
    }

    /// Records damage as unsettled and wakes the thread that settles it. A place that is already known is ignored.
    pub fn report(&self, place: Place, detail: &str) {
        let mut known = self.known.lock();
        if known.contains_key(&place) {
            return;
        }
        known.insert(place, Report { detail: detail.to_owned(), settled: false });
        self.any.store(true, Ordering::Release);
        drop(known);
        self.pending.store(true, Ordering::Release);
        if let Some(wakeup) = self.wakeup.get() {
            // If the channel is full, a wakeup is already pending.
            let _sent = wakeup.try_send(()).is_ok();
        }
    }

    /// Registers damage that was recorded earlier, at an unknown offset in the table.
    pub fn settled_earlier(&self, table: FileNumber, detail: &str) {
        let report = Report { detail: detail.to_owned(), settled: true };
        let mut known = self.known.lock();
        known.insert((table, u64::MAX), report);
        self.any.store(true, Ordering::Release);
    }

    /// Returns `false` if there are no reports, without taking the lock.
    pub fn may_have_any(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    /// Drops the reports of the tables in `gone`.
    pub fn forget(&self, gone: &BTreeSet<FileNumber>) {
        let mut known = self.known.lock();
        known.retain(|(table, _), _| !gone.contains(table));
        self.any.store(!known.is_empty(), Ordering::Release);
    }

    /// Returns whether anything was reported since the last call.
    pub fn take_pending(&self) -> bool {
        self.pending.swap(false, Ordering::AcqRel)
    }

    /// Makes the next [`take_pending`](Self::take_pending) return `true` again, because the reports could not be
    /// recorded.
    pub fn put_off(&self) {
        self.pending.store(true, Ordering::Release);
    }

    /// Returns a description of a table's damage, if any.
    pub fn of(&self, table: FileNumber) -> Option<String> {
        let known = self.known.lock();
        let mut places = known.range((table, 0)..=(table, u64::MAX));
        places.next().map(|(_, report)| report.detail.clone())
    }

    /// Returns the offset and description of each unsettled report for a table.
    pub fn unsettled(&self, table: FileNumber) -> Vec<(u64, String)> {
        let known = self.known.lock();
        let places = known.range((table, 0)..=(table, u64::MAX)).filter(|(_, r)| !r.settled);
        places.map(|((_, offset), report)| (*offset, report.detail.clone())).collect()
    }

    /// Returns whether any damage is reported for a table, settled or not.
    pub fn is_damaged(&self, table: FileNumber) -> bool {
        self.known.lock().range((table, 0)..=(table, u64::MAX)).next().is_some()
    }

    /// Returns all tables with reported damage.
    pub fn tables(&self) -> BTreeSet<FileNumber> {
        self.known.lock().keys().map(|(table, _)| *table).collect()
    }

    /// Marks a report as confirmed and recorded.
    pub fn settle(&self, place: Place) {
        if let Some(report) = self.known.lock().get_mut(&place) {
            report.settled = true;
        }
    }

    /// Withdraws a report because the block was intact on a second read.
    pub fn withdraw(&self, place: Place) {
        self.known.lock().remove(&place);
    }
}
