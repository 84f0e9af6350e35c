//! The resources that running jobs have claimed: their input tables, and the key ranges they will write in a level.
//!
//! Two jobs never share a table, and never write overlapping ranges into the same level below level 0. Either would let
//! one job resurrect data that the other has replaced.

use std::collections::{BTreeMap, BTreeSet};

use lsm_table::types::FileNumber;

/// The tables and output range of one job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Claim {
    pub(crate) partition: u8,
    pub(crate) tables: Vec<FileNumber>,
    pub(crate) output_level: usize,
    /// The inclusive bounds of the user keys in the outputs.
    pub(crate) smallest: Vec<u8>,
    pub(crate) largest: Vec<u8>,
}

/// The id of a running job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ClaimId(u64);

/// The claims of all running jobs.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    running: BTreeMap<ClaimId, Claim>,
    tables: BTreeSet<FileNumber>,
    last_id: u64,
}

impl Claims {
    /// Returns whether the table is an input of a running job.
    pub(crate) fn holds(&self, table: FileNumber) -> bool {
        self.tables.contains(&table)
    }

    /// Returns whether a running job will write into this range of a level. Always `false` for level 0, where runs may
    /// overlap.
    pub(crate) fn writes(
        &self,
        partition: u8,
        level: usize,
        smallest: &[u8],
        largest: &[u8],
    ) -> bool {
        let overlaps = |c: &Claim| {
            c.partition == partition
                && c.output_level == level
                && c.smallest.as_slice() <= largest
                && smallest <= c.largest.as_slice()
        };
        level > 0 && self.running.values().any(overlaps)
    }

    /// Registers a job.
    ///
    /// # Panics
    /// Panics if the job conflicts with a running one. The picker never chooses such a job.
    pub(crate) fn take(&mut self, claim: Claim) -> ClaimId {
        let Claim { partition, output_level, .. } = claim;
        let shared = claim.tables.iter().find(|t| self.holds(**t));
        assert_eq!(shared, None, "table claimed by two jobs, one into level {output_level}");
        assert!(
            !self.writes(partition, output_level, &claim.smallest, &claim.largest),
            "two jobs write overlapping ranges into level {output_level} of partition {partition}"
        );
        self.last_id += 1;
        let id = ClaimId(self.last_id);
        self.tables.extend(claim.tables.iter().copied());
        self.running.insert(id, claim);
        id
    }

    /// Releases a job's claim after its outputs have been installed or removed.
    pub(crate) fn release(&mut self, id: ClaimId) {
        if let Some(claim) = self.running.remove(&id) {
            claim.tables.iter().for_each(|t| {
                self.tables.remove(t);
            });
        }
    }

    /// Returns the number of running jobs.
    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(tables: &[u64], output_level: usize, smallest: &[u8], largest: &[u8]) -> Claim {
        Claim {
            partition: 0,
            tables: tables.iter().map(|n| FileNumber(*n)).collect(),
            output_level,
            smallest: smallest.to_vec(),
            largest: largest.to_vec(),
        }
    }

    #[test]
    fn release_frees_tables_and_range() {
        let mut claims = Claims::default();
        let id = claims.take(claim(&[1, 2], 3, b"d", b"m"));
        assert!(claims.holds(FileNumber(2)) && !claims.holds(FileNumber(3)), "its tables");
        assert!(claims.writes(0, 3, b"m", b"z") && claims.writes(0, 3, b"a", b"d"), "both ends");
        assert!(
            !claims.writes(0, 3, b"n", b"z") && !claims.writes(0, 3, b"a", b"c"),
            "disjoint ranges"
        );
        assert!(!claims.writes(0, 4, b"a", b"z") && !claims.writes(1, 3, b"a", b"z"), "elsewhere");
        claims.release(id);
        assert!(!claims.holds(FileNumber(2)) && !claims.writes(0, 3, b"a", b"z"), "free");
        assert_eq!(claims.len(), 0, "no running jobs");
    }

    #[test]
    fn level_0_allows_overlapping_outputs() {
        let mut claims = Claims::default();
        claims.take(claim(&[1], 0, b"a", b"z"));
        claims.take(claim(&[2], 0, b"a", b"z"));
        assert_eq!(claims.len(), 2, "both");
    }
}
