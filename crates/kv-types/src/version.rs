//! Protocol versions and feature levels.
//!
//! ```text
//! protocol version   per connection: the highest that both ends support
//! feature level      per cluster: the commands and formats in use; a command in the log raises it
//! ```
//!
//! A node never sends a message that the other end's version lacks.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The oldest protocol version that this release speaks: that of the previous release.
pub const OLDEST_VERSION: u16 = 12;
/// The newest protocol version.
pub const NEWEST_VERSION: u16 = 13;

/// Returns the first release that speaks a protocol version from [`OLDEST_VERSION`] on.
#[must_use]
pub const fn first_release(version: u16) -> &'static str {
    if version <= OLDEST_VERSION { "0.7.0" } else { "0.8.0" }
}
const _: () = assert!(OLDEST_VERSION == 12 && NEWEST_VERSION == 13, "name their releases above");

/// The first version in which a follower forwards reads.
pub const FORWARDED_READS_VERSION: u16 = 13;
/// The first version in which a client can ask for its permission on keys.
pub const MAY_USE_VERSION: u16 = 13;
/// The first version in which a takeover ends leases, and a superseded node is recognized as one and lists its users.
pub const SUPERSEDED_VERSION: u16 = 13;
/// The first version in which a backup can notice any change to users without exporting them.
pub const ACCESS_DIGEST_VERSION: u16 = 13;

/// The release to assume for a peer that does not report one.
pub const UNNAMED_RELEASE: &str = "0.1.0";

/// The protocol versions that one end of a connection supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    /// The oldest version.
    pub lowest: u16,
    /// The newest version.
    pub highest: u16,
}

impl Versions {
    /// The versions of this release.
    pub const OURS: Self = Self { lowest: OLDEST_VERSION, highest: NEWEST_VERSION };
    /// The versions of release 0.1.0, which does not report any.
    pub const UNNAMED: Self = Self { lowest: 6, highest: 6 };

    /// Returns the highest version that both ends support, if there is one.
    #[must_use]
    pub fn common(self, other: Self) -> Option<u16> {
        let version = self.highest.min(other.highest);
        (version >= self.lowest && version >= other.lowest).then_some(version)
    }

    /// Returns each end's version that is closest to the other's, for ends without a common version.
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

/// The feature levels of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Levels {
    /// The lowest supported level.
    pub lowest: u16,
    /// The highest supported level.
    pub highest: u16,
    /// The active level at the node's applied index.
    pub in_force: u16,
}

impl Levels {
    /// The levels of release 0.1.0, which does not report any.
    pub const UNNAMED: Self = Self { lowest: 1, highest: 1, in_force: 1 };
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn versions(lowest: u16, highest: u16) -> Versions {
        Versions { lowest, highest }
    }

    #[test]
    fn highest_common_version_is_negotiated() {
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
