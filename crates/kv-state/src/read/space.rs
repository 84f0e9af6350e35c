//! Measures the live data and the history by key prefix, without reading the values in blob files.

use std::{ops::Bound, time::Instant};

use bytes::Bytes;
use kv_types::{Fault, Revision, Sizes, SpacePage, SpaceRequest, SpaceSum};
use lsm_store::Error;

use crate::{
    keys::bounds,
    model::{partitions::DATA, row::RowHeader},
    read::reader::StateReader,
};

/// A page ends at the next key after this many versions, so that other scans get their turn.
const VERSIONS_MAX: u64 = 32_768;
/// Bounds the response to about a megabyte, even with the longest keys.
const PREFIXES_MAX: usize = 256;

impl StateReader {
    /// Returns one page of the sizes by prefix. The history includes what backups hold.
    ///
    /// # Errors
    /// `Storage` and `Timeout`.
    pub fn space(&self, request: &SpaceRequest, deadline: Instant) -> Result<SpacePage, Fault> {
        let (view, _revision) = self.newest();
        let (floor, range) = (self.with_held_history().floor(&view)?, request.range());
        let failed = |error: Error| self.storage(&error);
        let (lower, upper) = bounds(&range);
        let mut versions = view.versions(DATA, lower, upper).map_err(failed)?.sizes();
        let (mut sum, mut key, mut replaced_at) = (SpaceSum::default(), Vec::new(), None);
        let (mut sizes, mut steps) = (Sizes::default(), 0);
        while let Some(version) = versions.next().map_err(failed)? {
            if version.key != key {
                sum.add(request, &key, std::mem::take(&mut sizes));
                if steps >= VERSIONS_MAX || sum.prefix_count() >= PREFIXES_MAX {
                    return Ok(sum.into_page(Some(Bytes::copy_from_slice(version.key))));
                }
                version.key.clone_into(&mut key);
                replaced_at = None;
            }
            steps += 1;
            self.check_deadline(Some(deadline), steps)?;
            let revision = Revision(version.sequence.0);
            let (bytes, until) = match version.value {
                Some((head, len)) => {
                    let (_, layout) = RowHeader::decode(head).map_err(|it| self.storage(&it))?;
                    ((key.len() + layout.value_len(len)) as u64, replaced_at)
                }
                None => (key.len() as u64, Some(revision)),
            };
            replaced_at = Some(revision);
            let stored = Sizes { stored_bytes: version.stored_bytes, ..Sizes::default() };
            sizes += match until {
                None => Sizes { keys: 1, live_bytes: bytes, ..stored },
                Some(until) if until > floor => Sizes { history_bytes: bytes, ..stored },
                // Compacted, but not reclaimed yet.
                Some(_) => Sizes::default(),
            };
        }
        sum.add(request, &key, sizes);
        Ok(sum.into_page(None))
    }

    /// Estimates the bytes that are freed if the oldest revision that is kept advances from `from` to `to`. Visits every version.
    ///
    /// # Errors
    /// `Storage`, or `Timeout` once `is_cancelled`.
    pub fn history_bytes(
        &self,
        (from, to): (Revision, Revision),
        is_cancelled: impl Fn() -> bool,
    ) -> Result<u64, Fault> {
        let (failed, view) = (|error: Error| self.storage(&error), self.newest().0);
        let versions = view.versions(DATA, Bound::Unbounded, Bound::Unbounded);
        let mut versions = versions.map_err(failed)?.sizes();
        let (mut key, mut replaced_at) = (Vec::new(), None);
        let (mut part, mut all, mut steps) = (0, 0, 0_u64);
        while let Some(version) = versions.next().map_err(failed)? {
            if version.key != key {
                version.key.clone_into(&mut key);
                replaced_at = None;
            }
            let revision = Revision(version.sequence.0);
            let until = if version.value.is_some() { replaced_at } else { Some(revision) };
            replaced_at = Some(revision);
            all += version.stored_bytes;
            if until.is_some_and(|until| from < until && until <= to) {
                part += version.stored_bytes;
            }
            steps += 1;
            if steps.is_multiple_of(VERSIONS_MAX) && is_cancelled() {
                return Err(Fault::Timeout { node: self.node });
            }
        }
        // The sizes of versions ignore the compression of their blocks.
        let size = u128::from(self.engine().size().total());
        Ok(u64::try_from(size * u128::from(part) / u128::from(all.max(1))).unwrap_or(u64::MAX))
    }
}
