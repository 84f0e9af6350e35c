//! Counts the keys of a range: from the [census](crate::model::census) as far as it knows them, and the rest by a scan.

use std::time::Instant;

use bytes::Bytes;
use kv_types::{Fault, KeyRange, Revision, Threshold};
use lsm_store::{IterOptions, View};

use crate::{
    keys::bounds,
    model::{
        census::{Segment, Survey},
        partitions::DATA,
    },
    read::reader::StateReader,
};

/// The number of keys in a new segment. A count scans half as many at each end of its range, on average.
const SEGMENT_KEYS: Threshold = Threshold::new("segment keys", if cfg!(test) { 2 } else { 256 });
/// A long scan reports this many segments at a time. The log of the census may not reach back to its view once it ends.
const SEGMENTS_AT_ONCE: Threshold = Threshold::new("learned segments", 16);

impl StateReader {
    /// Returns the number of keys that a range has in `view`, or `limit` if that is lower.
    pub(crate) fn count(
        &self,
        view: &View,
        range: &KeyRange,
        limit: Option<u64>,
        deadline: Option<Instant>,
    ) -> Result<u64, Fault> {
        let limit = limit.unwrap_or(u64::MAX);
        let Survey { mut keys, gaps } =
            self.census.lock().survey(range, Revision(view.sequence(DATA).0));
        let mut steps = 0;
        let mut step = || {
            steps += 1;
            self.check_deadline(deadline, steps)
        };
        for gap in gaps {
            if keys >= limit {
                break;
            }
            let is_inner = gap.start != range.start && gap.end != range.end;
            keys += self.count_gap(view, &gap, is_inner, limit - keys, &mut step)?;
        }
        Ok(keys.min(limit))
    }

    /// Scans a gap up to `limit` keys, and tells the census. It omits a few keys at the edge of a range, or each distinct range
    /// would leave segments behind. `step` is called for each key, and can abort the scan.
    fn count_gap(
        &self,
        view: &View,
        gap: &KeyRange,
        is_inner: bool,
        limit: u64,
        mut step: impl FnMut() -> Result<(), Fault>,
    ) -> Result<u64, Fault> {
        let failed = |error: lsm_store::Error| self.storage(&error);
        let (lower, upper) = bounds(gap);
        let iter = view.iter_with(DATA, lower, upper, IterOptions::default().heads_only(0));
        let mut iter = iter.map_err(failed)?.lazy();
        // The bounds are copied, since they may share the buffer of a request.
        let learn = |segments: Vec<Segment>, end: Option<&[u8]>| {
            let end = end.map(Bytes::copy_from_slice);
            self.census.lock().learn(segments, end, Revision(view.sequence(DATA).0));
        };
        let segment = |start: &[u8], keys: u64| Segment {
            start: Bytes::copy_from_slice(start),
            keys: Some(keys),
        };
        let (full, mut counted) = (SEGMENT_KEYS.get() as u64, Vec::new());
        let (mut start, mut keys, mut total) = (gap.start.to_vec(), 0, 0);
        while iter.next().map_err(failed)? {
            if keys == full {
                counted.push(segment(&start, keys));
                iter.key().clone_into(&mut start);
                keys = 0;
                if counted.len() == SEGMENTS_AT_ONCE.get() {
                    learn(std::mem::take(&mut counted), Some(&start));
                }
            }
            (keys, total) = (keys + 1, total + 1);
            if total == limit {
                return Ok(total);
            }
            step()?;
        }
        if is_inner || total >= full {
            counted.push(segment(&start, keys));
            learn(counted, gap.end.as_deref());
        }
        Ok(total)
    }
}
