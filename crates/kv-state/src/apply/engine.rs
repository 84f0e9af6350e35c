//! Passes the parts of the replicated state that concern the engine on to it.

use kv_types::Revision;
use lsm_store::{Error, SequenceNumber, formats::Formats};

use crate::{
    apply::applier::Applier,
    model::partitions::{DATA, SEPARATION},
};

impl Applier {
    pub(super) fn are_formats_behind(&self) -> bool {
        self.state.level.formats() > self.formats
    }

    pub(super) fn is_floor_behind(&self) -> bool {
        self.state.kept() > self.floor.max(Revision::FIRST)
    }

    /// Passes the file format version of the feature level on to the engine. This happens at startup and after every run,
    /// because the engine misses a raise if its disk is full, the process stops, or the level arrives with a snapshot.
    pub(crate) fn raise_formats(&mut self) -> Result<(), Error> {
        if self.are_formats_behind() {
            let formats = self.state.level.formats();
            let raised = self.store.set_formats(formats).and_then(|()| {
                let is_due = formats >= Formats::BLOBS && self.store.separation().is_none();
                if is_due { self.store.separate_values(SEPARATION) } else { Ok(()) }
            });
            match raised {
                Err(Error::NoSpace { .. }) => return Ok(()),
                raised => raised?,
            }
            self.formats = formats;
        }
        Ok(())
    }

    /// Passes the compaction revision on to the engine, as far as no backup holds it back. The deletes
    /// of that revision stay, because a watch may start there.
    pub(crate) fn raise_floor(&mut self) -> Result<(), Error> {
        if self.is_floor_behind() {
            let floor = self.state.kept();
            match self.store.set_floor_keeping_deletes(DATA, SequenceNumber(floor.0)) {
                // The next run tries again.
                Err(Error::NoSpace { .. }) => return Ok(()),
                raised => raised?,
            }
            self.floor = floor;
        }
        Ok(())
    }
}
