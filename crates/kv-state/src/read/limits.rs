//! Reads the limits, and the sizes that they depend on.

use bytes::Bytes;
use kv_types::{AccessBackup, Baseline, Fault, KeyRange, Limit, LimitChange};
use lsm_store::{FillCache, IterOptions, View};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    apply_error::ApplyError,
    command,
    keys::bounds,
    model::{
        limits::{LimitTable, Usage},
        partitions::DATA,
        row::encode_struct,
    },
    read::reader::StateReader,
    txn::compare::{self, Scanned},
};

/// The most prefixes that one command counts.
const BASELINES_MAX: usize = 256;
/// The keys between two checks for cancellation.
const CANCEL_INTERVAL: i64 = 1_024;

impl StateReader {
    /// Returns all limits in order, each with its usage if it is on a prefix that has been counted. May block on the disk.
    ///
    /// # Errors
    /// `Storage`.
    pub fn limits(&self) -> Result<Vec<(Limit, Option<u64>)>, Fault> {
        Ok(LimitTable::load(&self.newest().0).map_err(|error| self.storage(&error))?.list())
    }

    /// Returns the users, roles and limits. May block on the disk.
    ///
    /// # Errors
    /// `Storage`.
    pub fn users_and_limits(&self) -> Result<(AccessBackup, Vec<Limit>), Fault> {
        let limits = self.limits()?.into_iter().map(|(limit, _usage)| limit);
        Ok((self.access().applied().backup(), limits.collect()))
    }

    /// Returns a hash of the [users and limits](Self::users_and_limits).
    ///
    /// # Errors
    /// `Storage`.
    pub fn access_digest(&self) -> Result<u64, Fault> {
        Ok(xxh3_64(&encode_struct(&self.users_and_limits()?)))
    }

    /// Counts prefixes whose usage is incomplete, and returns the command that completes it. Returns `None` if there are none, or
    /// once `is_cancelled`. Blocks on the disk.
    ///
    /// # Errors
    /// `Storage`, if none of them can be read.
    pub fn count_prefixes(&self, is_cancelled: &dyn Fn() -> bool) -> Result<Option<Bytes>, Fault> {
        let view = self.newest().0;
        let table = LimitTable::load(&view).map_err(|error| self.storage(&error))?;
        let (mut baselines, mut failure) = (Vec::new(), None);
        for (prefix, since, recorded) in table.uncounted() {
            match measure(&view, prefix, is_cancelled) {
                Ok(Some(found)) => {
                    let (bytes, keys) = (found.bytes - recorded.bytes, found.keys - recorded.keys);
                    baselines.push(Baseline { prefix: prefix.clone(), since, bytes, keys });
                }
                Ok(None) => return Ok(None),
                Err(error) => failure = Some(self.storage(&error)),
            }
            if baselines.len() == BASELINES_MAX {
                break;
            }
        }
        match baselines.is_empty() {
            true => failure.map_or(Ok(None), Err),
            false => Ok(Some(command::change_limits(&LimitChange::Counted(baselines)))),
        }
    }

    /// Returns the total size of the values of `keys`. May block on the disk.
    #[must_use]
    pub fn value_bytes(&self, keys: &[Bytes]) -> usize {
        let view = self.newest().0;
        // The write that keeps these values reports a failed read.
        let rows = keys.iter().filter_map(|key| compare::lazy_row(&view, key).ok().flatten());
        rows.map(|row| row.value_len()).sum()
    }
}

fn measure(
    view: &View,
    prefix: &Bytes,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Option<Usage>, ApplyError> {
    let range = KeyRange::prefix(prefix.clone());
    let ((lower, upper), mut usage) = (bounds(&range), Usage::default());
    let options = IterOptions::default().fill_cache(FillCache::Never);
    let mut iter = view.iter_with(DATA, lower, upper, options)?.lazy();
    while iter.next()? {
        let found = Scanned::of(&mut iter)?;
        usage.add(Usage::of_write(found.key(), None, Some(found.value_len)));
        if usage.keys % CANCEL_INTERVAL == 0 && is_cancelled() {
            return Ok(None);
        }
    }
    Ok(Some(usage))
}
