//! The record of acknowledged writes. Each key is written once, so a later write cannot hide the loss of an earlier one.

use std::{collections::BTreeMap, mem};

use kv_client::KeyValue;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::outcome::ensure;

/// The prefix of all keys in the ledger.
pub(crate) const PREFIX: &str = "ledger/";

/// Returns the value of a key. It cannot be compressed, so it can be found in a node's files. Keys that end with 0 have
/// a value that is large enough for a blob file.
pub(crate) fn value_of(key: &str) -> Vec<u8> {
    noise(key, if key.ends_with('0') { 2_048 } else { 256 })
}

pub(crate) fn noise(seed: &str, bytes: u64) -> Vec<u8> {
    (0..bytes / 8).flat_map(|at| xxh3_64_with_seed(seed.as_bytes(), at).to_le_bytes()).collect()
}

/// A write that has been sent.
pub(crate) struct Attempt {
    pub(crate) key: String,
    epoch: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The key of each acknowledged revision.
    acknowledged: BTreeMap<u64, String>,
    /// The keys that a restore has written again, at other revisions.
    restored: Vec<String>,
    /// The highest revision before that restore.
    retired: u64,
    attempts: u64,
    /// The number of forced recoveries.
    epoch: u32,
    conflict: Option<String>,
}

impl Ledger {
    /// Begins a write of a new key.
    pub(crate) fn attempt(&mut self, writer: &str) -> Attempt {
        self.attempts += 1;
        self.attempt_key(format!("{PREFIX}{writer}/{:06}", self.attempts))
    }

    pub(crate) const fn attempt_key(&self, key: String) -> Attempt {
        Attempt { key, epoch: self.epoch }
    }

    pub(crate) fn acknowledge(&mut self, Attempt { key, epoch }: Attempt, revision: u64) {
        if revision <= self.retired {
            self.conflict = Some(format!("{key} has reused revision {revision} after a restore"));
        }
        // The response may come from the cluster that a recovery has just replaced.
        if epoch == self.epoch
            && let Some(other) = self.acknowledged.insert(revision, key.clone())
        {
            self.conflict =
                Some(format!("both {other} and {key} were acknowledged at revision {revision}"));
        }
    }

    /// Permits the loss of all writes after `revision`, as the manual does for a recovery from a node that lacks them.
    pub(crate) fn forgive_after(&mut self, revision: u64) {
        self.acknowledged.split_off(&(revision + 1));
        self.epoch += 1;
    }

    /// Records the restore of a backup that ends at `revision`. No write may be in flight.
    pub(crate) fn restore(&mut self, revision: u64) {
        self.retired = self.acknowledged.keys().last().copied().unwrap_or(revision);
        self.forgive_after(revision);
        self.restored.extend(mem::take(&mut self.acknowledged).into_values());
    }

    /// Returns a number that changes whenever the cluster may have lost writes.
    pub(crate) const fn epoch(&self) -> u32 {
        self.epoch
    }

    pub(crate) fn len(&self) -> usize {
        self.acknowledged.len()
    }

    /// Returns whether `writer` has had a write acknowledged after `revision`.
    pub(crate) fn has_write_after(&self, writer: &str, revision: u64) -> bool {
        self.acknowledged
            .range(revision + 1..)
            .any(|(_, key)| key[PREFIX.len()..].starts_with(writer))
    }

    /// Checks the keys of a restored backup that ends at `revision`.
    pub(crate) fn verify_copy(&self, stored: &[KeyValue], revision: u64) -> Result<(), String> {
        for item in stored {
            let key = String::from_utf8_lossy(&item.key);
            ensure(item.value == value_of(&key), || format!("{key} has a wrong value"))?;
            ensure(item.version == 1, || format!("{key} was written {} times", item.version))?;
        }
        let written = self.acknowledged.range(..=revision).map(|(_, key)| key);
        self.restored.iter().chain(written).try_for_each(|key| {
            ensure(find(stored, key).is_some(), || {
                format!("{key} is lost, though it was acknowledged")
            })
        })
    }

    /// Checks the keys of a node that has applied `revision`.
    pub(crate) fn verify(&self, stored: &[KeyValue], revision: u64) -> Result<(), String> {
        self.conflict.clone().map_or(Ok(()), Err)?;
        self.verify_copy(stored, revision)?;
        // A write that was acknowledged at a later revision than the current one is found by the next check.
        for (acknowledged, key) in self.acknowledged.range(..=revision) {
            let found = find(stored, key).map_or(0, |it| it.mod_revision.0);
            ensure(found == *acknowledged, || {
                format!("{key} has revision {found} instead of {acknowledged}")
            })?;
        }
        Ok(())
    }
}

fn find<'a>(stored: &'a [KeyValue], key: &str) -> Option<&'a KeyValue> {
    stored.binary_search_by(|it| it.key[..].cmp(key.as_bytes())).ok().map(|at| &stored[at])
}

#[test]
fn lost_write_is_a_violation_unless_forgiven() {
    let mut ledger = Ledger::default();
    let (first, late) = (ledger.attempt("test"), ledger.attempt("test"));
    ledger.acknowledge(first, 5);
    assert!(ledger.verify(&[], 5).unwrap_err().contains("is lost"));
    ledger.forgive_after(5);
    assert!(ledger.verify(&[], 5).is_err(), "the survivor had this write");
    ledger.forgive_after(4);
    ledger.acknowledge(late, 6);
    assert_eq!(ledger.verify(&[], 6), Ok(()));
}

#[test]
fn revision_is_acknowledged_once() {
    let mut ledger = Ledger::default();
    for _ in 0..2 {
        let attempt = ledger.attempt("test");
        ledger.acknowledge(attempt, 5);
    }
    assert!(ledger.verify(&[], 0).unwrap_err().contains("both"));
}
