//! [`Revision`] and [`LeaseId`]. Both are encoded and printed as plain integers.

use std::{
    fmt,
    num::ParseIntError,
    ops::{Add, AddAssign, Sub},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

/// A point in the history of the store. Each write that changes a key has a higher revision than all earlier ones.
///
/// It is not a key's version, which counts only the writes to that key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Revision(pub u64);

impl Revision {
    /// Precedes every write.
    pub const ZERO: Self = Self(0);
    /// The revision of an empty store.
    pub const FIRST: Self = Self(1);
    /// Follows every write.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the number of revisions from `earlier` to this one, or 0 if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Saturates at [`Revision::MAX`].
impl Add<u64> for Revision {
    type Output = Self;

    fn add(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }
}

impl AddAssign<u64> for Revision {
    fn add_assign(&mut self, count: u64) {
        *self = *self + count;
    }
}

/// Saturates at [`Revision::ZERO`].
impl Sub<u64> for Revision {
    type Output = Self;

    fn sub(self, count: u64) -> Self {
        Self(self.0.saturating_sub(count))
    }
}

/// The id of a lease.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LeaseId(pub u64);

impl LeaseId {
    /// The lease of a key that has none. No lease has this id.
    pub const NONE: Self = Self(0);
}

macro_rules! as_integer {
    ($($name:ident),*) => { $(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    )* };
}

as_integer!(Revision, LeaseId);

/// etcd's tools show lease ids in hexadecimal.
impl fmt::LowerHex for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}
