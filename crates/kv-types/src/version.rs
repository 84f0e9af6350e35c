//! Versions: what the two ends of a connection agree on, and what the replicated state is written for.
//!
//! ```text
//! protocol version   of one connection: the lower of what both ends speak at most
//! level              of the whole cluster: what its log and its state may hold; an operator raises it
//! ```
//!
//! A message of a version that the other end does not speak is never sent: [`Since`](crate::Since) says which brought
//! each.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The oldest protocol version this release speaks. Until release 2.0 that is the one of release 0.1.0.
pub const OLDEST_VERSION: u16 = 6;
/// The newest protocol version this release speaks.
pub const NEWEST_VERSION: u16 = 9;

/// The release of a program that names none.
pub const UNNAMED_RELEASE: &str = "0.1.0";

/// The first release that speaks a protocol version of this program.
#[must_use]
pub const fn first_release(version: u16) -> &'static str {
    match version {
        ..=OLDEST_VERSION => UNNAMED_RELEASE,
        7 => "0.2.0",
        8 => "0.3.0",
        _ => "0.4.0",
    }
}
const _: () = assert!(NEWEST_VERSION == 9, "name the release of a new version above");

/// The protocol versions that one end of a connection speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    /// The oldest.
    pub lowest: u16,
    /// The newest.
    pub highest: u16,
}

impl Versions {
    /// Those of this release.
    pub const OURS: Self = Self { lowest: OLDEST_VERSION, highest: NEWEST_VERSION };
    /// Those of a release that names none: 0.1.0.
    pub const UNNAMED: Self = Self { lowest: 6, highest: 6 };

    /// The version that two ends speak with each other, if there is one.
    #[must_use]
    pub fn common(self, other: Self) -> Option<u16> {
        let version = self.highest.min(other.highest);
        (version >= self.lowest && version >= other.lowest).then_some(version)
    }

    /// Of two ends without a common version: the version of each that is nearest to the other.
    #[must_use]
    pub const fn nearest(self, other: Self) -> (u16, u16) {
        if self.highest < other.lowest {
            (self.highest, other.lowest)
        } else {
            (self.lowest, other.highest)
        }
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lowest == self.highest {
            write!(f, "{}", self.highest)
        } else {
            write!(f, "{} to {}", self.lowest, self.highest)
        }
    }
}

/// The levels that a node can apply, and the one that its state has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Levels {
    /// The oldest it can apply.
    pub lowest: u16,
    /// The newest it can apply.
    pub highest: u16,
    /// The one in force where it stands in the log.
    pub in_force: u16,
}

impl Levels {
    /// Those of a release that names none: 0.1.0.
    pub const UNNAMED: Self = Self { lowest: 1, highest: 1, in_force: 1 };
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn versions(lowest: u16, highest: u16) -> Versions {
        Versions { lowest, highest }
    }

    #[test]
    fn both_ends_speak_the_lower_of_the_two_highest_versions() {
        for (one, other, common) in [
            (Versions::UNNAMED, versions(6, 7), Some(6)),
            (versions(6, 7), versions(6, 9), Some(7)),
            (versions(6, 7), versions(7, 9), Some(7)),
            (versions(6, 7), versions(8, 9), None),
        ] {
            assert_eq!((one.common(other), other.common(one)), (common, common), "{one}, {other}");
        }
        assert_eq!(versions(6, 7).nearest(versions(8, 9)), (7, 8));
        assert_eq!(versions(8, 9).nearest(versions(6, 7)), (8, 7));
    }
}
