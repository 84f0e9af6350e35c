//! [`SlowRequests`]: logs each slow request with the time that it spent in each stage.
//!
//! The log target is `kv_server::server::slow_requests`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{config::operations::LiveOperations, telemetry::metrics::Operation};

const LOG_TARGET: &str = "kv_server::server::slow_requests";

/// The maximum number of lines per second. Further requests are only counted.
const LINES_MAX: u32 = 10;
const SECOND: Duration = Duration::from_secs(1);
/// Keys are truncated to this many bytes.
const KEY_BYTES_SHOWN: usize = 128;

/// The rate-limited log of slow requests.
#[derive(Debug)]
pub(crate) struct SlowRequests {
    /// The source of `log.slow` and `log.keys`.
    operations: LiveOperations,
    lines: Mutex<Lines>,
}

#[derive(Debug)]
struct Lines {
    since: Instant,
    written: u32,
    left_out: u64,
}

/// A completed request.
pub(crate) struct Answered<'a> {
    pub(crate) operation: Operation,
    /// The address of the client.
    pub(crate) from: &'a str,
    pub(crate) took: Duration,
    /// The time that its last attempt waited for consensus.
    pub(crate) queued: Option<Duration>,
    /// The time that it then waited for a quorum.
    pub(crate) quorum: Option<Duration>,
    /// The time that it then took to apply or read.
    pub(crate) data: Option<Duration>,
    pub(crate) is_ok: bool,
}

impl SlowRequests {
    pub(crate) fn new(operations: LiveOperations) -> Self {
        let lines = Mutex::new(Lines { since: Instant::now(), written: 0, left_out: 0 });
        Self { operations, lines }
    }

    /// Returns whether a request of this duration is slow.
    pub(crate) fn includes(&self, took: Duration) -> bool {
        let threshold = self.operations.load().slow;
        took >= threshold && !threshold.is_zero()
    }

    /// Logs a slow request, subject to the rate limit. `key` returns its first key, if it has one.
    pub(crate) fn log(&self, request: &Answered<'_>, key: impl FnOnce() -> Option<Bytes>) {
        let Some(left_out) = self.lines.lock().begin_line(Instant::now()) else { return };
        if left_out > 0 {
            tracing::warn!(target: LOG_TARGET, left_out, "more requests were slow");
        }
        let key = if self.operations.load().log_keys { key() } else { None };
        let key = key.map(|key| shown(&key));
        let Answered { operation, from, took, queued, quorum, data, is_ok } = request;
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        tracing::warn!(target: LOG_TARGET, op = operation.word(),
            key,
            from,
            ok = is_ok,
            took_ms = millis(*took),
            queue_ms = queued.map(millis),
            quorum_ms = quorum.map(millis),
            data_ms = data.map(millis),
            "slow request"
        );
    }
}

impl Lines {
    /// Returns the number of lines suppressed since the last one, or `None` if this one is suppressed too.
    fn begin_line(&mut self, now: Instant) -> Option<u64> {
        if now.saturating_duration_since(self.since) >= SECOND {
            (self.since, self.written) = (now, 0);
        }
        if self.written == LINES_MAX {
            self.left_out += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

/// Formats a key for the log, which escapes control characters itself.
fn shown(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if text.len() <= KEY_BYTES_SHOWN => text.to_owned(),
        Ok(text) => format!("{}…", &text[..text.floor_char_boundary(KEY_BYTES_SHOWN)]),
        Err(_) => format!("{}…", key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arc_swap::ArcSwap;

    use super::*;
    use crate::config::operations::OperationsConfig;

    #[test]
    fn ten_lines_a_second_and_then_a_count() {
        let start = Instant::now();
        let mut lines = Lines { since: start, written: 0, left_out: 0 };
        let written = (0..15).filter(|_| lines.begin_line(start).is_some()).count();
        assert_eq!(written, 10);
        assert_eq!(lines.begin_line(start + SECOND), Some(5), "told once");
        assert_eq!(lines.begin_line(start + SECOND), Some(0));
    }

    #[test]
    fn zero_turns_it_off() {
        let slow = |slow| {
            let operations = OperationsConfig { slow, ..OperationsConfig::default() };
            SlowRequests::new(Arc::new(ArcSwap::from_pointee(operations)))
        };
        assert!(!slow(Duration::ZERO).includes(Duration::MAX), "off");
        assert!(slow(SECOND).includes(SECOND), "as long as the limit");
        assert!(!slow(SECOND).includes(SECOND / 2), "quicker");
    }

    #[test]
    fn keys_stay_text_in_the_log() {
        assert_eq!(shown("straße/7".as_bytes()), "straße/7");
        assert_eq!(shown(b"a\n\xff"), "a\\n\\xff…");
        assert_eq!(shown("ü".repeat(100).as_bytes()), format!("{}…", "ü".repeat(64)));
    }
}
