//! The trace of a run: a hash of all events, and the last lines as text.
//!
//! The hash identifies a run (I25: the same seed gives the same hash). Lines are formatted only on demand: a failed run
//! is repeated with lines enabled.

use std::collections::VecDeque;

use raft_core::{Envelope, Message};

/// The number of lines that are kept.
const LINES_MAX: usize = 60;

/// The trace of a run.
#[derive(Clone, Debug)]
pub struct Trace {
    hash: u64,
    events: u64,
    lines: Option<VecDeque<String>>,
    print: bool,
}

impl Trace {
    /// Creates an empty trace, which keeps its last lines if `lines` is set and prints every line if `print` is.
    #[must_use]
    pub fn new(lines: bool, print: bool) -> Self {
        Self { hash: 0x9E37_79B9_7F4A_7C15, events: 0, lines: lines.then(VecDeque::new), print }
    }

    /// Records an event by mixing `parts` into the hash.
    pub fn event(&mut self, parts: &[u64]) {
        self.events += 1;
        for &part in parts {
            self.hash = mix(self.hash, part);
        }
    }

    /// Records a line, which is formatted only if lines are enabled.
    pub fn line(&mut self, now: u64, line: impl FnOnce() -> String) {
        let Some(lines) = &mut self.lines else { return };
        let line = format!("{:>10.6} {}", seconds(now), line());
        if self.print {
            print_line(&line);
        }
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(line);
    }

    /// Returns the hash of all events so far.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of events.
    #[must_use]
    pub const fn events(&self) -> u64 {
        self.events
    }

    /// Returns the last lines.
    #[must_use]
    pub fn tail(&self) -> Vec<String> {
        self.lines.iter().flatten().cloned().collect()
    }
}

/// Converts microseconds to seconds for display.
#[expect(clippy::cast_precision_loss, reason = "shown with six digits; a run lasts minutes")]
fn seconds(micros: u64) -> f64 {
    micros as f64 / 1_000_000.0
}

fn print_line(line: &str) {
    use std::io::Write as _;
    // The run continues if stdout is closed.
    if writeln!(std::io::stdout(), "{line}").is_err() {}
}

/// Mixes `part` into a 64-bit hash. Every bit of `part` affects every bit of the result.
#[must_use]
pub const fn mix(hash: u64, part: u64) -> u64 {
    let mut mixed = (hash ^ part).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed ^= mixed >> 29;
    mixed = mixed.wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 32)
}

/// Hashes bytes.
#[must_use]
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut hash = mix(0x5851_F42D_4C95_7F2D, bytes.len() as u64);
    for word in words {
        hash = mix(hash, u64::from_le_bytes(*word));
    }
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    mix(hash, u64::from_le_bytes(last))
}

/// Summarizes a message.
pub(super) fn brief(envelope: &Envelope) -> String {
    match &envelope.msg {
        Message::Append { prev, entries, commit, read, .. } => format!(
            "append after {}/{} {} entries, commit {commit}, read {read}",
            prev.index,
            prev.term,
            entries.len()
        ),
        Message::AppendOk { matched, read, .. } => format!("matched {matched}, read {read}"),
        Message::AppendReject { hint, .. } => format!("reject, hint {}/{}", hint.index, hint.term),
        Message::Vote { kind, last } => format!("{kind:?} vote? last {}/{}", last.index, last.term),
        Message::VoteReply { kind, granted, asked } => {
            format!("{kind:?} vote in {asked}: {granted}")
        }
        Message::ReadIndex { id } => format!("read index? {id}"),
        Message::ReadIndexReply { id, index } => format!("read index {id}: {index}"),
        Message::TimeoutNow { at } => format!("take over at {}/{}", at.index, at.term),
        Message::Removed { at } => format!("removed at {at}"),
        Message::Regressed { had } => format!("lost up to {had}"),
        Message::Durable { index, read } => format!("durable {index}, read {read:?}"),
        Message::Applied => "applied?".to_owned(),
        Message::AppliedReply { index } => format!("applied {index:?}"),
        Message::LogEnd { id } => format!("log end? {id}"),
        Message::LogEndReply { id, index } => format!("log end {id}: {index}"),
        Message::SnapshotOffer { at } => format!("snapshot from {}/{} on", at.index, at.term),
        Message::SnapshotUnderWay { at } => format!("snapshot at {at} in flight"),
    }
}
