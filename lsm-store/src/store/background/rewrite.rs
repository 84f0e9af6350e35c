//! Jobs that rewrite one table in place.

use lsm_table::error::Result;
use lsm_table::types::FileNumber;

use crate::compaction::claims::Claims;
use crate::compaction::neighbours::Neighbours;
use crate::compaction::picker::{Method, Pick};
use crate::manifest::blobs::Blobs;
use crate::manifest::version::Levels;
use crate::options::Executor;
use crate::store::background::compaction::{Compaction, Extras};
use crate::store::inner::Inner;

/// The purpose of a rewrite.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal<'a> {
    /// Drop the entries that lookups in other tables prove to be garbage.
    DropGarbage,
    /// Move large values to blob files and add key blocks, unless the result does not fit.
    Convert,
    /// Move values out of these blob files.
    Collect(&'a Blobs),
}

/// The result of claiming a table.
#[derive(Debug)]
pub(super) enum Claimed {
    Job(Box<Compaction>),
    /// A running job is in the way.
    Busy,
    /// The table is no longer in the version.
    Replaced,
}

impl Claimed {
    pub(super) fn job(self) -> Option<Compaction> {
        match self {
            Self::Job(job) => Some(*job),
            Self::Busy | Self::Replaced => None,
        }
    }
}

impl Inner {
    /// Claims a table for a rewrite, waiting for conflicting jobs. Never returns [`Claimed::Busy`].
    pub(super) fn begin_rewrite(
        &self,
        partition: u8,
        number: FileNumber,
        goal: Goal<'_>,
    ) -> Result<Claimed> {
        loop {
            let mut claims = self.claims.lock();
            if let Some(version) = self.enter()? {
                let claimed = match version.partitions.get(usize::from(partition)) {
                    Some(levels) => {
                        self.claim_rewrite(&mut claims, partition, levels, number, goal)
                    }
                    None => Claimed::Replaced,
                };
                if !matches!(claimed, Claimed::Job(_)) {
                    self.leave();
                }
                if !matches!(claimed, Claimed::Busy) {
                    return Ok(claimed);
                }
            }
            if self.executor == Executor::Inline {
                drop(claims);
                self.work_inline()?;
            } else {
                self.wait_for_job(&mut claims);
            }
        }
    }

    /// Claims a table of `levels`, which the caller has from [`enter`](Self::enter).
    pub(super) fn claim_rewrite(
        &self,
        claims: &mut Claims,
        partition: u8,
        levels: &Levels,
        number: FileNumber,
        goal: Goal<'_>,
    ) -> Claimed {
        let Some(neighbours) = Neighbours::of(levels, number) else { return Claimed::Replaced };
        let pick = in_place(&neighbours);
        if claims.holds(number)
            || claims.writes(partition, pick.output_level, &pick.smallest, &pick.largest)
        {
            return Claimed::Busy;
        }
        let extras = match goal {
            Goal::DropGarbage => Extras { neighbours: Some(&neighbours), ..Extras::default() },
            Goal::Convert => Extras { is_conversion: true, ..Extras::default() },
            Goal::Collect(victims) => Extras { victims: Some(victims), ..Extras::default() },
        };
        let claim = claims.take(pick.claim(partition));
        Claimed::Job(Box::new(self.compaction(claim, partition, levels, pick, 1, extras)))
    }
}

fn in_place(neighbours: &Neighbours) -> Pick {
    let meta = neighbours.table.meta();
    Pick {
        inputs: vec![(neighbours.level, vec![meta.number])],
        output_level: neighbours.level,
        method: neighbours.epoch.map_or(Method::Merge, |epoch| Method::Level0 { epoch }),
        bytes: meta.len,
        smallest: meta.smallest.user_key.clone(),
        largest: meta.largest.user_key.clone(),
    }
}
