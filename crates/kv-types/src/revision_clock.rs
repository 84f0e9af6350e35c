//! Chooses the revision at which a cluster continues after a restore or a recovery.
//!
//! It must exceed every revision of the clusters that this one replaces, although their last revisions are unknown. But no
//! cluster writes 100,000 revisions a second for long, so each revision that was reached at a known time bounds all later ones.
//! Revision 0 at the start of 2026 is such a point for every cluster, which orders restores that know nothing of each other.

use std::ops::Range;

use crate::{REVISION_MARGIN, Revision};

/// Clocks that differ by more than this are not merely skewed: one of them is wrong.
pub const SKEW_MAX_MS: u64 = 60_000;

/// Lua's `cjson` writes numbers with 14 digits, so its clients round any revision from this one on.
const LIMIT: Revision = Revision(100_000_000_000_000);
const REVISIONS_PER_MS: u64 = 100;
/// The start of 2026.
const EPOCH_MS: u64 = 1_767_225_600_000;
/// The times whose revisions are below the limit, until the year 2057.
const PLAUSIBLE_MS: Range<u64> =
    EPOCH_MS..EPOCH_MS + (LIMIT.0 - 2 * REVISION_MARGIN) / REVISIONS_PER_MS;

/// Returns a revision above those of all earlier clusters. `reached` lists revisions that they are known to have reached, each
/// with its Unix time in milliseconds, or 0.
///
/// If a time is unknown or evidently wrong, a margin stands in for it, with a `random` part that keeps two restores apart.
#[must_use]
pub fn first_revision(reached: &[(Revision, u64)], now_ms: Option<u64>, random: u64) -> Revision {
    let now_ms = now_ms.filter(|it| PLAUSIBLE_MS.contains(it));
    let written_since = |at_ms: u64| match now_ms.filter(|_| PLAUSIBLE_MS.contains(&at_ms)) {
        Some(now_ms) if now_ms > at_ms => (now_ms - at_ms) * REVISIONS_PER_MS,
        Some(now_ms) if at_ms - now_ms <= SKEW_MAX_MS => SKEW_MAX_MS * REVISIONS_PER_MS,
        Some(_) | None => REVISION_MARGIN + random % REVISION_MARGIN,
    };
    let bounds = reached.iter().map(|&(revision, at_ms)| {
        let bound = revision + written_since(at_ms);
        // Release 0.5.0 continued from the time in microseconds, and may have restored the same backup before.
        if revision < LIMIT { bound } else { bound.max(Revision(now_ms.unwrap_or(0) * 1_000)) }
    });
    bounds.fold(Revision(written_since(EPOCH_MS)), Revision::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;
    const NOW_MS: u64 = EPOCH_MS + 365 * DAY_MS;
    const BY_CLOCK: u64 = 3_153_600_000_000;

    fn first(reached: &[(u64, u64)], now_ms: u64) -> u64 {
        let reached = reached.iter().map(|&(revision, at_ms)| (Revision(revision), at_ms));
        first_revision(&Vec::from_iter(reached), Some(now_ms), 7).0
    }

    #[test]
    fn repeated_restores_stay_with_the_clock() {
        assert_eq!(first(&[(812, NOW_MS - DAY_MS)], NOW_MS), BY_CLOCK);
        let continued = (BY_CLOCK + 5, NOW_MS + 1_000);
        assert_eq!(first(&[continued], NOW_MS + 2_000), BY_CLOCK + 200_000);
        assert!(first(&[continued], PLAUSIBLE_MS.end - 1) < LIMIT.0);
    }

    #[test]
    fn revisions_rise_after_a_clock_that_was_ahead() {
        let fast = (first(&[], NOW_MS + DAY_MS), NOW_MS + DAY_MS);
        assert!(first(&[fast], NOW_MS) >= fast.0 + REVISION_MARGIN);
        // The clock was corrected, and the backup has continued.
        let restores = [1, 2].map(|ms| first(&[(fast.0, NOW_MS)], NOW_MS + ms));
        assert_eq!(restores, [fast.0 + 100, fast.0 + 200]);
    }

    #[test]
    fn evidently_wrong_clock_is_ignored() {
        for now_ms in [0, PLAUSIBLE_MS.end, u64::MAX] {
            assert_eq!(first(&[(812, NOW_MS)], now_ms), 812 + REVISION_MARGIN + 7);
        }
        assert_eq!(first(&[(812, 0)], NOW_MS), BY_CLOCK);
    }

    #[test]
    fn revisions_in_microseconds_never_go_back() {
        let moved = ((NOW_MS - DAY_MS) * 1_000, NOW_MS - 1);
        assert_eq!(first(&[moved], NOW_MS), NOW_MS * 1_000);
        assert!(first(&[moved], 0) > moved.0);
    }
}
