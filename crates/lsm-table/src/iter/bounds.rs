//! Bounds on user keys, shared by all sources of one iterator.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

/// The range of user keys that an iterator covers.
#[derive(Debug)]
pub struct Bounds {
    /// The bound at which backward iteration stops.
    pub lower: Bound<Vec<u8>>,
    /// The bound at which forward iteration stops.
    pub upper: Bound<Vec<u8>>,
}

/// `None` means unbounded.
pub type SharedBounds = Option<Arc<Bounds>>;

impl Bounds {
    /// Copies the bounds for the sources to share, or returns `None` if both ends are unbounded.
    pub fn shared(lower: Bound<&[u8]>, upper: Bound<&[u8]>) -> SharedBounds {
        if (lower, upper) == (Bound::Unbounded, Bound::Unbounded) {
            return None;
        }
        Some(Arc::new(Self { lower: lower.map(<[u8]>::to_vec), upper: upper.map(<[u8]>::to_vec) }))
    }

    /// Returns whether `key` satisfies the upper bound. An included bound admits an equal key.
    pub fn below_upper(&self, key: &[u8]) -> bool {
        self.is_below_upper(|upper| key.cmp(upper))
    }

    /// Like [`Bounds::below_upper`], for a key that `compare` compares with the bound.
    pub(crate) fn is_below_upper(&self, compare: impl FnOnce(&[u8]) -> Ordering) -> bool {
        match &self.upper {
            Bound::Unbounded => true,
            Bound::Included(upper) => compare(upper).is_le(),
            Bound::Excluded(upper) => compare(upper).is_lt(),
        }
    }

    /// Returns whether `key` satisfies the lower bound. An included bound admits an equal key.
    pub fn above_lower(&self, key: &[u8]) -> bool {
        self.is_above_lower(|lower| key.cmp(lower))
    }

    /// Like [`Bounds::above_lower`], for a key that `compare` compares with the bound.
    pub(crate) fn is_above_lower(&self, compare: impl FnOnce(&[u8]) -> Ordering) -> bool {
        match &self.lower {
            Bound::Unbounded => true,
            Bound::Included(lower) => compare(lower).is_ge(),
            Bound::Excluded(lower) => compare(lower).is_gt(),
        }
    }
}
