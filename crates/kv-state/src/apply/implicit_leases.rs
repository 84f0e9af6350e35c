//! The leases that a write creates for its keys, and that end with their last key.
//!
//! They are inserted before the write runs, so that it can use them like any other. Those that it leaves without a key are never
//! stored or announced. An implicit lease ends only after the whole command, which may therefore move it from one key to another.

use std::collections::BTreeMap;

use kv_types::LeaseId;
use kv_types::ttl::Ttls;
use lsm_store::{Op, Run};

use crate::{
    apply::{
        applier::{Applier, Effect},
        writes::no_lease,
    },
    apply_error::ApplyError,
    command::Operation,
    model::{
        lease::{LEASES_MAX, LeaseNews, lease_key},
        partitions::write_meta,
    },
};

impl Applier {
    /// Inserts the leases for the command at `index`, and returns its operation with them.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other operations have no TTLs")]
    pub(super) fn begin_leases(
        &mut self,
        index: u64,
        ttls: &Ttls,
        operation: &Operation,
    ) -> Operation {
        for ttl_ms in ttls.distinct() {
            let lease = self.leases.free_id(self.backups.base() + index);
            self.leases.begin_implicit(lease, ttl_ms, self.user);
            self.new_leases.insert(ttl_ms, lease);
        }
        let leases = ttls.leases(&self.new_leases);
        match operation.clone() {
            Operation::Update(update) => Operation::Update(leases.attach_update(update)),
            Operation::Transaction(txn) => Operation::Transaction(leases.attach_transaction(txn)),
            other => other,
        }
    }

    /// Refuses a write whose new leases exceed a limit, less the leases that it ends. `moves` are the old and the new lease of
    /// each key that it names.
    pub(super) fn refuse_new_leases(
        &self,
        moves: impl Iterator<Item = (LeaseId, LeaseId)>,
    ) -> Option<Effect> {
        let (_ttl_ms, &first) = self.new_leases.first_key_value()?;
        let mut changes = BTreeMap::<LeaseId, i64>::new();
        for (from, to) in moves {
            *changes.entry(from).or_default() -= 1;
            *changes.entry(to).or_default() += 1;
        }
        let (mut own, mut all) = (0_i64, 0_i64);
        for (lease, change) in changes {
            let Some(keys) = self.leases.keys_of(lease).map(i64::from) else { continue };
            let growth = i64::from(keys + change > 0) - i64::from(keys > 0);
            own += if self.leases.owner(lease) == self.user { growth } else { 0 };
            all += growth;
        }
        let inserted = self.new_leases.len() as u64;
        let after = |count: u64, growth| (count - inserted).saturating_add_signed(growth);
        if all > 0 && after(self.leases.len() as u64, all) > LEASES_MAX as u64 {
            return Some(no_lease(first));
        }
        self.refuse_leases(after(self.leases.count_of(self.user), own)).filter(|_| own > 0)
    }

    /// Stores the implicit leases that the command has changed, and ends those without keys.
    pub(super) fn settle_leases(&mut self, run: &mut Run) -> Result<(), ApplyError> {
        while let Some((lease, row)) = self.leases.pop_touched() {
            let new = self.new_leases.iter().find(|(_ttl_ms, id)| **id == lease);
            match (new.map(|(ttl_ms, _id)| *ttl_ms), row) {
                (Some(ttl_ms), Some(_row)) => {
                    self.announce_lease(lease, ttl_ms);
                    self.timeline.record_lease(self.state.revision, lease, ttl_ms);
                    self.extend(run, &[lease])?;
                }
                (Some(_ttl_ms), None) => drop(self.leases.end(lease)),
                (None, Some(row)) => {
                    write_meta(run, &[Op::Put { key: &lease_key(lease), value: &row }])?;
                }
                (None, None) => self.remove_lease(run, lease)?,
            }
        }
        if !self.new_leases.is_empty() {
            self.new_leases.clear();
            self.live_access.count_leases(&self.leases, self.user);
        }
        Ok(())
    }

    /// Makes a new lease known to readers and to consensus.
    pub(super) fn announce_lease(&mut self, lease: LeaseId, ttl_ms: u64) {
        self.live_access.insert_lease(&self.leases, lease, self.leases.owner(lease));
        self.lease_events.push(LeaseNews::Granted { lease, ttl_ms });
    }
}
