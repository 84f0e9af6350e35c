//! Slows down password guessing: after a few failures in a row, each further attempt has to wait twice as long.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

const FREE_FAILURES: u32 = 5;
const DELAY_MAX: Duration = Duration::from_secs(60);
const SOURCES_MAX: usize = 10_000;

/// A user name, and the address that tries it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Source {
    /// The name, whether or not such a user exists.
    pub user: String,
    /// The client's address.
    pub address: Arc<str>,
}

/// The recent failures of each source.
#[derive(Debug, Default)]
pub struct Throttle(BTreeMap<Source, Failures>);

#[derive(Debug)]
struct Failures {
    count: u32,
    blocked_until: Instant,
}

impl Throttle {
    /// Returns the time until the source may try again, if it has to wait.
    #[must_use]
    pub fn delay(&self, source: &Source, now: Instant) -> Option<Duration> {
        let delay = self.0.get(source)?.blocked_until.saturating_duration_since(now);
        (!delay.is_zero()).then_some(delay)
    }

    /// Forgets the failures of a source.
    pub fn record_success(&mut self, source: &Source) {
        self.0.remove(source);
    }

    /// Counts a failure, which may block the source.
    pub fn record_failure(&mut self, source: Source, now: Instant) {
        if self.0.len() >= SOURCES_MAX {
            self.0.retain(|_source, failures| failures.blocked_until > now);
        }
        if self.0.len() >= SOURCES_MAX {
            self.0.pop_first();
        }
        let failures = self.0.entry(source).or_insert(Failures { count: 0, blocked_until: now });
        failures.count = failures.count.saturating_add(1);
        if let Some(doublings) = failures.count.checked_sub(FREE_FAILURES + 1) {
            failures.blocked_until =
                now + DELAY_MAX.min(Duration::from_secs(2_u64.saturating_pow(doublings)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(address: &str) -> Source {
        Source { user: "ci".to_owned(), address: address.into() }
    }

    #[test]
    fn the_delay_doubles_with_each_failure() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let delays: Vec<u64> = (0..13)
            .map(|_| {
                throttle.record_failure(source("a"), now);
                throttle.delay(&source("a"), now).map_or(0, |delay| delay.as_secs())
            })
            .collect();
        assert_eq!(delays, [0, 0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(throttle.delay(&source("b"), now), None);
        assert_eq!(throttle.delay(&source("a"), now + DELAY_MAX), None);
    }

    #[test]
    fn the_number_of_sources_is_bounded() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for address in 0..2 * SOURCES_MAX {
            throttle.record_failure(source(&address.to_string()), now);
        }
        assert!(throttle.0.len() <= SOURCES_MAX);
    }
}
