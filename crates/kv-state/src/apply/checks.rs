//! Applies the commands of the divergence check, and queues their results.

use std::collections::{BTreeMap, VecDeque};

use kv_types::Outcome;
use lsm_store::Error;
use raft_core::Entry;

use crate::{
    apply::applier::Applier,
    apply_error::ApplyError,
    command::row_scan_of,
    jobs::ApplyWaiter,
    read::digest::{Checked, Slice},
};

/// The limit on checks that were applied and not yet taken. Only a long replay reaches it.
const RECENT_MAX: usize = 32;

/// The latest checks that were applied.
#[derive(Debug, Default)]
pub(crate) struct RecentChecks(VecDeque<Checked>);

impl RecentChecks {
    pub(crate) fn push(&mut self, checked: Checked) {
        if self.0.len() == RECENT_MAX {
            self.0.pop_front();
        }
        self.0.push_back(checked);
    }
}

impl Applier {
    /// Applies `entries`, and pins the state after each scan. A scan ends its run, because only whole runs become visible and
    /// nodes group entries differently.
    pub(crate) fn apply_and_pin<W>(
        &mut self,
        entries: &[Entry],
        mut waiters: &[ApplyWaiter<W>],
        filter: &dyn Fn(&W, Outcome) -> Outcome,
    ) -> Result<Vec<Outcome>, ApplyError> {
        let is_scan = |entry: &Entry| row_scan_of(entry).is_some();
        if !entries.iter().any(is_scan) {
            return self.apply_run(entries, waiters, filter);
        }
        let mut answers = Vec::with_capacity(waiters.len());
        for run in entries.split_inclusive(is_scan) {
            let Some(last) = run.last() else { continue };
            let (own, later) =
                waiters.split_at(waiters.partition_point(|it| it.index <= last.pos.index));
            waiters = later;
            answers.extend(self.apply_run(run, own, filter)?);
            if let Some(scan) = row_scan_of(last) {
                let view = self.reader.engine().view();
                self.checks.push(Checked::Scan(Slice { scan, view, state_hash: self.state.hash }));
            }
        }
        Ok(answers)
    }

    /// Takes the checks that were applied since the last call.
    pub fn take_checks(&mut self) -> VecDeque<Checked> {
        std::mem::take(&mut self.checks.0)
    }

    /// Runs the scans that were applied since the last call, and returns their digests by log index. It is meant for drivers
    /// without threads, such as a simulation.
    ///
    /// # Errors
    /// A read of the engine failed.
    pub fn take_row_digests(&mut self) -> Result<BTreeMap<u64, u64>, Error> {
        let mut digests = BTreeMap::new();
        for checked in self.take_checks() {
            if let Checked::Scan(slice) = checked {
                digests.insert(slice.index(), slice.digest()?.hash);
            }
        }
        Ok(digests)
    }
}
