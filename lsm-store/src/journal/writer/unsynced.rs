//! Writes without a sync, which survive a crash of the process but not a power loss.

use lsm_table::error::Result;

use super::{Journal, kind};

impl Journal {
    /// Writes all buffered records to the operating system without syncing. They then survive a process crash, though
    /// not a power loss, and can be read by address.
    ///
    /// # Errors
    /// The same as for [`Journal::sync`].
    pub fn write_out(&mut self) -> Result<()> {
        self.check_alive()?;
        let written = self.write();
        self.poison_on_error(written)
    }

    /// Writes an unsynced note of how far the journal is durable, unless the log already records it. Call this when
    /// idle, so that corruption of the last synced records can be distinguished from a torn tail.
    ///
    /// # Errors
    /// The same as for [`Journal::sync`].
    pub fn note_durable(&mut self) -> Result<()> {
        self.check_alive()?;
        let sequence = match &self.tail {
            Some(tail) if tail.unconfirmed && tail.end == tail.syncer.synced() => {
                tail.last_sequence
            }
            Some(_) | None => return Ok(()),
        };
        self.encode(kind::SYNC_NOTE, sequence, &[])?;
        self.write_out_if_room()
    }

    /// Like [`Journal::write_out`], but on a full disk the records stay buffered, and are written with the next one.
    ///
    /// # Errors
    /// The same as for [`Journal::sync`].
    pub fn write_out_if_room(&mut self) -> Result<()> {
        self.check_alive()?;
        match self.write() {
            Err(error) if error.is_full_disk() => Ok(()),
            written => self.poison_on_error(written),
        }
    }
}
