//! [`TokenBucket`]: tells a request how long to wait, so that a user keeps to a rate.

use std::time::Duration;

use raft_core::Micros;

/// A bucket that holds one second's worth of tokens, and can go into debt.
///
/// A request that is larger than the bucket waits only until that is full, or it could never pass. Later ones pay off its debt.
/// The debt is in tokens rather than time, so that a higher rate takes effect at once.
#[derive(Debug, Default)]
pub struct TokenBucket {
    /// The tokens that are missing from a full bucket at `updated_at`.
    spent: f64,
    updated_at: Micros,
}

impl TokenBucket {
    /// Returns how long a request that costs `tokens` has to wait at `rate` per second. At a rate of 0, that is forever.
    pub fn delay(&mut self, now: Micros, rate: u64, tokens: u64) -> Duration {
        let rate = rate as f64;
        self.spent = (self.spent - now.since(self.updated_at).as_secs_f64() * rate).max(0.0);
        self.updated_at = self.updated_at.max(now);
        let missing = (self.spent + (tokens as f64).min(rate) - rate).max(0.0);
        Duration::try_from_secs_f64(missing / rate).unwrap_or(Duration::MAX)
    }

    /// Takes the tokens of a request that will wait for its [delay](Self::delay).
    pub const fn take(&mut self, tokens: u64) {
        self.spent += tokens as f64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(bucket: &mut TokenBucket, now_ms: u64, rate: u64, tokens: u64) -> u128 {
        let delay = bucket.delay(Micros(now_ms * 1_000), rate, tokens);
        bucket.take(tokens);
        delay.as_millis()
    }

    #[test]
    fn burst_of_one_second_passes_and_the_rest_is_spaced_out() {
        let mut bucket = TokenBucket::default();
        let delays = [(); 6].map(|()| pass(&mut bucket, 60_000, 4, 1));
        assert_eq!(delays, [0, 0, 0, 0, 250, 500]);
        assert_eq!(pass(&mut bucket, 60_750, 4, 1), 0);
    }

    #[test]
    fn request_larger_than_the_rate_passes_and_a_higher_rate_ends_its_debt() {
        let mut bucket = TokenBucket::default();
        assert_eq!(pass(&mut bucket, 0, 1_000, 1_000_000), 0);
        assert_eq!(pass(&mut bucket, 1_000, 1_000, 1_000), 999_000);
        assert_eq!(pass(&mut bucket, 2_000, 1_000_000, 1_000), 0);
    }

    #[test]
    fn nothing_passes_at_a_rate_of_zero() {
        assert_eq!(TokenBucket::default().delay(Micros(1), 0, 1), Duration::MAX);
    }
}
