//! [`TokenBucket`]: tells a request how long to wait, so that a user keeps to a rate.

use std::time::Duration;

use raft_core::Micros;

/// A bucket that holds one second's worth of tokens.
///
/// A request that is larger than the bucket waits only until that is full, or it could never pass. The rest of its cost becomes a
/// debt, which the tokens that overflow the bucket pay off. Only the next such request waits for that. A small one pays off as
/// much as it costs, so those go on at half of the rate. The debt is in tokens rather than time, so that a higher rate takes effect at once.
#[derive(Debug, Default)]
pub(super) struct TokenBucket {
    /// The tokens that are missing from a full bucket at `updated_at`.
    spent: f64,
    debt: f64,
    updated_at: Micros,
}

impl TokenBucket {
    /// Returns how long a request that costs `tokens` has to wait at `rate` per second, behind others that cost `ahead`. At a rate
    /// of 0, that is forever.
    pub(super) fn delay(&mut self, now: Micros, rate: u64, ahead: u64, tokens: u64) -> Duration {
        let (rate, tokens) = (rate as f64, tokens as f64);
        let left = self.spent - now.since(self.updated_at).as_secs_f64() * rate;
        (self.spent, self.debt) = (left.max(0.0), (self.debt + left.min(0.0)).max(0.0));
        self.updated_at = self.updated_at.max(now);
        let needed = if tokens > rate { rate + self.debt } else { tokens };
        let missing = (self.spent + ahead as f64 + needed - rate).max(0.0);
        Duration::try_from_secs_f64(missing / rate).unwrap_or(Duration::MAX)
    }

    /// Returns whether a request that costs `tokens` waits for a debt, as of the last [delay](Self::delay).
    pub(super) fn is_owed_by(&self, rate: u64, tokens: u64) -> bool {
        tokens > rate && self.debt > 0.0
    }

    /// Takes the tokens of a request that has no [delay](Self::delay).
    pub(super) fn take(&mut self, rate: u64, tokens: u64) {
        let repaid = self.debt.min(tokens as f64);
        self.spent += tokens.min(rate) as f64 + repaid;
        self.debt += tokens.saturating_sub(rate) as f64 - repaid;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delay_ms(bucket: &mut TokenBucket, now_ms: u64, rate: u64, tokens: u64) -> u128 {
        bucket.delay(Micros(now_ms * 1_000), rate, 0, tokens).as_millis()
    }

    #[test]
    fn burst_of_one_second_passes_and_the_rest_is_spaced_out() {
        let mut bucket = TokenBucket::default();
        for _ in 0..4 {
            assert_eq!(delay_ms(&mut bucket, 60_000, 4, 1), 0);
            bucket.take(4, 1);
        }
        assert_eq!(delay_ms(&mut bucket, 60_000, 4, 1), 250);
        assert_eq!(bucket.delay(Micros(60_000_000), 4, 1, 1), Duration::from_millis(500));
        assert_eq!(delay_ms(&mut bucket, 60_250, 4, 1), 0);
    }

    #[test]
    fn debt_delays_only_large_requests_and_a_higher_rate_ends_it() {
        let mut bucket = TokenBucket::default();
        assert_eq!(delay_ms(&mut bucket, 0, 1_000, 1_000_000), 0);
        bucket.take(1_000, 1_000_000);
        assert_eq!(delay_ms(&mut bucket, 1_000, 1_000, 1_000), 0);
        assert_eq!(delay_ms(&mut bucket, 1_000, 1_000, 1_001), 999_000);
        assert_eq!(delay_ms(&mut bucket, 2_000, 1_000_000, 2_000_000), 0);
    }

    #[test]
    fn nothing_passes_at_a_rate_of_zero() {
        assert_eq!(TokenBucket::default().delay(Micros(1), 0, 0, 1), Duration::MAX);
    }
}
