//! [`Meter`]: an amount per second.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Debug, Default)]
pub(super) struct Meter {
    current: AtomicU64,
    last: AtomicU64,
}

impl Meter {
    pub(super) fn add(&self, amount: u64) {
        self.current.fetch_add(amount, Relaxed);
    }

    /// Ends a period of `seconds`.
    pub(super) fn tick(&self, seconds: f64) {
        let rate = (self.current.swap(0, Relaxed) as f64 / seconds).round();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it saturates"
        )]
        self.last.store(rate as u64, Relaxed);
    }

    /// Returns the rate of the last period.
    pub(super) fn rate(&self) -> u64 {
        self.last.load(Relaxed)
    }

    /// Like [`rate`](Self::rate), but includes a burst that has only just begun.
    pub(super) fn peak(&self) -> u64 {
        self.rate().max(self.current.load(Relaxed))
    }
}
