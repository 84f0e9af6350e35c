//! [`SlowRequests`]: logs each slow request with the time that it spent in each stage, and keeps the latest for the
//! web console.
//!
//! The log target is `kv_server::server::slow_requests`.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use kv_config::operations::LiveOperations;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::metrics::Operation;

const LOG_TARGET: &str = "kv_server::server::slow_requests";

/// The maximum number of lines per second. Further requests are only counted.
const LINES_MAX: u32 = 10;
const SECOND: Duration = Duration::from_secs(1);
/// Keys are truncated to this many bytes.
const KEY_BYTES_SHOWN: usize = 128;
/// The number of requests that are kept.
const RECENT_MAX: usize = 20;

/// The rate-limited log of slow requests.
#[derive(Debug)]
pub struct SlowRequests {
    /// The source of `log.slow` and `log.keys`.
    operations: LiveOperations,
    lines: Mutex<Lines>,
    /// The latest requests with the time of their completion, newest first.
    recent: Mutex<VecDeque<(Instant, SlowRequest)>>,
}

/// A slow request, with the fields of its log line.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequest {
    /// The seconds since it completed.
    ago_s: u64,
    op: String,
    /// The key, if the request has one.
    pub key: Option<String>,
    from: String,
    ok: bool,
    took_ms: u64,
    queue_ms: Option<u64>,
    quorum_ms: Option<u64>,
    data_ms: Option<u64>,
}

#[derive(Debug)]
struct Lines {
    since: Instant,
    written: u32,
    left_out: u64,
}

/// A completed request.
#[derive(Debug)]
pub struct CompletedRequest<'a> {
    /// The kind of request.
    pub operation: Operation,
    /// The address of the client.
    pub from: &'a str,
    /// The time from its arrival to its response.
    pub took: Duration,
    /// The time that its last attempt waited for consensus.
    pub queued: Option<Duration>,
    /// The time that it then waited for a quorum.
    pub quorum: Option<Duration>,
    /// The time that it then took to apply or read.
    pub data: Option<Duration>,
    /// Whether it succeeded.
    pub is_ok: bool,
}

impl SlowRequests {
    pub(crate) fn new(operations: LiveOperations) -> Self {
        let lines = Mutex::new(Lines { since: Instant::now(), written: 0, left_out: 0 });
        Self { operations, lines, recent: Mutex::default() }
    }

    /// Returns whether a request of this duration is slow.
    pub fn is_slow(&self, took: Duration) -> bool {
        let threshold = self.operations.load().slow;
        took >= threshold && !threshold.is_zero()
    }

    /// Logs a slow request, subject to the rate limit. `key` returns its first key, if it has one.
    pub fn log(&self, request: &CompletedRequest<'_>, key: impl FnOnce() -> Option<Bytes>) {
        let Some(left_out) = self.lines.lock().begin_line(Instant::now()) else { return };
        if left_out > 0 {
            tracing::warn!(target: LOG_TARGET, left_out, "more requests were slow");
        }
        let key = if self.operations.load().log_keys { key() } else { None };
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let slow = SlowRequest {
            ago_s: 0,
            op: request.operation.as_str().to_owned(),
            key: key.map(|key| format_key(&key)),
            from: request.from.to_owned(),
            ok: request.is_ok,
            took_ms: millis(request.took),
            queue_ms: request.queued.map(millis),
            quorum_ms: request.quorum.map(millis),
            data_ms: request.data.map(millis),
        };
        tracing::warn!(target: LOG_TARGET, op = slow.op,
            key = slow.key,
            from = slow.from,
            ok = slow.ok,
            took_ms = slow.took_ms,
            queue_ms = slow.queue_ms,
            quorum_ms = slow.quorum_ms,
            data_ms = slow.data_ms,
            "slow request"
        );
        let mut recent = self.recent.lock();
        recent.truncate(RECENT_MAX - 1);
        recent.push_front((Instant::now(), slow));
    }

    /// Returns the latest requests that were logged, newest first.
    pub fn recent(&self) -> Vec<SlowRequest> {
        let aged = |(at, request): &(Instant, SlowRequest)| SlowRequest {
            ago_s: at.elapsed().as_secs(),
            ..request.clone()
        };
        self.recent.lock().iter().map(aged).collect()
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
pub(crate) fn format_key(key: &[u8]) -> String {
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
    use kv_config::operations::OperationsConfig;

    use super::*;

    #[test]
    fn rate_limit_counts_suppressed_lines() {
        let start = Instant::now();
        let mut lines = Lines { since: start, written: 0, left_out: 0 };
        let written = (0..15).filter(|_| lines.begin_line(start).is_some()).count();
        assert_eq!(written, 10);
        assert_eq!(lines.begin_line(start + SECOND), Some(5), "reported once");
        assert_eq!(lines.begin_line(start + SECOND), Some(0));
    }

    #[test]
    fn zero_threshold_disables_log() {
        let slow = |slow| {
            let mut operations = OperationsConfig::default();
            operations.slow = slow;
            SlowRequests::new(Arc::new(ArcSwap::from_pointee(operations)))
        };
        assert!(!slow(Duration::ZERO).is_slow(Duration::MAX), "off");
        assert!(slow(SECOND).is_slow(SECOND), "as long as the limit");
        assert!(!slow(SECOND).is_slow(SECOND / 2), "quicker");
    }

    #[test]
    fn keys_are_escaped_and_truncated() {
        assert_eq!(format_key("straße/7".as_bytes()), "straße/7");
        assert_eq!(format_key(b"a\n\xff"), "a\\n\\xff…");
        assert_eq!(format_key("ü".repeat(100).as_bytes()), format!("{}…", "ü".repeat(64)));
    }
}
