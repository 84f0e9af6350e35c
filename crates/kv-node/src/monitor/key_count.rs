//! [`KeyCount`]: the number of keys, for a metric. The state does not store it, so it may take a scan.

use std::{sync::Arc, time::Duration};

use kv_types::{Consistency, KeyRange, Projection, RangeRequest, Response, Revision};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::{base::read_request::ReadRequest, dispatch::dispatcher::Dispatcher};

/// A scrape reports the previous count if the scan takes longer.
const SCRAPE_WAIT: Duration = Duration::from_millis(200);
/// A shutdown waits for the reader threads, and so for the scan.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a scan, as a multiple of its duration. It limits scans to 1 % of a core, however often anyone scrapes.
const PAUSE_FACTOR: u32 = 100;

/// The result of the last scan.
#[derive(Debug, Default)]
pub(super) struct KeyCount(Arc<Mutex<Last>>);

#[derive(Debug, Default)]
struct Last {
    /// The revision and its number of keys, unless the scan has failed.
    counted: Option<(Revision, u64)>,
    paused_until: Option<Instant>,
}

impl Last {
    /// Returns whether a scan is due, and if so holds off any other.
    fn claim(&mut self, revision: Revision, now: Instant) -> bool {
        let is_due = self.counted.is_none_or(|(at, _keys)| at != revision)
            && self.paused_until.is_none_or(|until| until <= now);
        if is_due {
            self.paused_until = Some(now + SCAN_TIMEOUT * PAUSE_FACTOR);
        }
        is_due
    }
}

impl KeyCount {
    pub(super) fn get(&self) -> Option<u64> {
        self.0.lock().counted.map(|(_revision, keys)| keys)
    }

    /// Counts the keys again, if the store has reached another `revision` and the pause is over.
    pub(super) async fn refresh(&self, dispatcher: &Arc<Dispatcher>, revision: Revision) {
        let begun = Instant::now();
        if !self.0.lock().claim(revision, begun) {
            return;
        }
        let request = ReadRequest::Range(RangeRequest {
            range: KeyRange::prefix(""),
            limit: None,
            reverse: false,
            projection: Projection::Count,
            revision: None,
            consistency: Consistency::Stale { max_age_ms: None },
        });
        let (last, dispatcher) = (Arc::clone(&self.0), Arc::clone(dispatcher));
        let scan = kv_runtime::spawn(async move {
            let counted = match dispatcher.read_internal(request, begun + SCAN_TIMEOUT).await {
                Ok(Response::Count { revision, count }) => Some((revision, count)),
                Ok(_) | Err(_) => None,
            };
            let pause = begun.elapsed().min(SCAN_TIMEOUT) * PAUSE_FACTOR;
            *last.lock() = Last { counted, paused_until: Some(begun + pause) };
        });
        drop(timeout(SCRAPE_WAIT, scan).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_needs_a_change_and_a_finished_pause() {
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        let mut last = Last { counted: Some((Revision(7), 3)), paused_until: Some(later) };
        assert!(!last.claim(Revision(8), now), "it is paused");
        assert!(!last.claim(Revision(7), later), "nothing has changed");
        assert!(last.claim(Revision(8), later));
        assert!(!last.claim(Revision(9), later), "a scan is running");
    }
}
