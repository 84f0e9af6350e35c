//! [`Threshold`]: a size or a count that a simulation varies.

/// A cache size, batch limit or other bound that affects speed, but no result.
///
/// It is a constant in production. A simulation draws it from its seed, so that a few keys reach the code behind it.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "simulation"), expect(dead_code, reason = "only the value is used"))]
pub struct Threshold {
    name: &'static str,
    value: usize,
    least: usize,
}

impl Threshold {
    /// Creates a threshold that a simulation may lower from `value` to 1.
    #[must_use]
    pub const fn new(name: &'static str, value: usize) -> Self {
        Self { name, value, least: 1 }
    }

    /// Sets the smallest value that a simulation draws.
    #[must_use]
    pub const fn at_least(self, least: usize) -> Self {
        Self { least, ..self }
    }

    /// Returns the value.
    #[inline]
    #[must_use]
    pub fn get(self) -> usize {
        #[cfg(feature = "simulation")]
        if let Some(seed) = SEED.get() {
            return self.draw(seed);
        }
        self.value
    }
}

#[cfg(feature = "simulation")]
thread_local! {
    static SEED: std::cell::Cell<Option<u64>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "simulation")]
impl Threshold {
    /// Draws all thresholds on this thread from `seed`, or restores them.
    pub fn vary(seed: Option<u64>) {
        SEED.set(seed);
    }

    /// A third keep their value, so that tiny thresholds also meet ordinary ones.
    fn draw(self, seed: u64) -> usize {
        let [keeps, doublings, jitter, ..] =
            xxhash_rust::xxh3::xxh3_64_with_seed(self.name.as_bytes(), seed).to_le_bytes();
        if keeps % 3 == 0 {
            return self.value;
        }
        let base = self.least << (doublings % 5);
        self.value.min(base + base * usize::from(jitter) / 256)
    }
}

#[cfg(all(test, feature = "simulation"))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_reach_both_bounds_and_stay_within_them() {
        const PAGE: Threshold = Threshold::new("page", 1_000).at_least(2);
        let drawn = BTreeSet::from_iter((0..200).map(|seed| {
            Threshold::vary(Some(seed));
            PAGE.get()
        }));
        Threshold::vary(None);
        assert_eq!((drawn.first(), drawn.last(), PAGE.get()), (Some(&2), Some(&1_000), 1_000));
    }
}
