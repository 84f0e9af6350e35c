//! The meanings that protocol versions 6 to 10, and the released types, carry in text or in borrowed bits.
//!
//! Those formats are frozen, so each convention here is permanent, and no other code may know it. Everything else uses
//! [`Outcome`](crate::Outcome), [`Fault`](crate::Fault) and named fields.
//!
//! | meaning | travels as |
//! |---|---|
//! | the cause of an error | the start of its `reason` |
//! | an exceeded quota | `NoSpace { needed: 0 }` |
//! | a response that is too large | `TooLarge { what: "answer" }` |
//! | a write whose response is withheld | a sentence in `OutcomeUnknown` |
//! | the revision of a compaction or a lease grant | a transaction around the response, requested by `return_previous` |
//! | a response that may be deferred | the highest bit of the timeout |
//! | a probe | the highest bit of the request id |
//! | the peer that an alarm is about | the start of its text |

mod errors;
mod forwarded;
#[cfg(test)]
mod tests;

pub use forwarded::*;

use std::fmt::Display;

/// The first protocol version with probes.
pub const PROBES_SINCE: u16 = 10;
const PROBE: u64 = 1 << 63;

/// Returns the request id that marks the call `id` as a probe.
#[must_use]
pub const fn probe_id(id: u64) -> u64 {
    id | PROBE
}

/// Returns whether the call `id` is a probe.
#[must_use]
pub const fn is_probe(id: u64) -> bool {
    id & PROBE != 0
}

/// Returns the alarm of a node that cannot reach `peer`.
#[must_use]
pub fn connection_alarm(peer: impl Display, reason: &str) -> String {
    format!("no connection to node {peer}: {reason}")
}

/// Returns whether `alarm` is a [`connection_alarm`] about `peer`.
#[must_use]
pub fn is_connection_alarm(alarm: &str, peer: u64) -> bool {
    alarm.starts_with(&connection_alarm(peer, ""))
}
