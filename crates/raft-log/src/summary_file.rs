//! `SUMMARY`: a second copy of the log's memberships and quarantine.
//!
//! The engine can stand in for damaged entries that it has flushed, but it holds neither of these. Without this file, a
//! node could not rule out that the damaged records changed them.
//!
//! The file has one field, a head record in hexadecimal. It is rewritten after the sync that makes a change durable, and
//! before that sync is reported, so it covers every applied entry. If it cannot be rewritten, it is removed.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use lsm_store::{Error, small_file, vfs::Vfs};
use raft_core::{LogIndex, Membership, Quarantine};

use crate::{
    log_state::LogState,
    record::{decode_head, encode_head_into},
};

/// The name of the file in the data directory.
pub const SUMMARY_FILE: &str = "SUMMARY";
const VERSION: u32 = 1;
const FIELD: &str = "head";

type LoggedMembership = (LogIndex, Arc<Membership>);

/// The writer of the file.
#[derive(Debug)]
pub struct SummaryFile {
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
    /// The newest membership and the quarantine of the last update.
    written: Option<(Option<LoggedMembership>, Option<Quarantine>)>,
}

impl SummaryFile {
    /// Reads the current file in `data_dir`, if there is one.
    pub fn new(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Self {
        let written =
            read(&*vfs, data_dir).map(|it| (it.memberships.last().cloned(), it.quarantine));
        Self { vfs, data_dir: data_dir.to_owned(), written }
    }

    /// Brings the file up to date with `state`, which must be durable. Does no I/O if nothing relevant has changed.
    ///
    /// # Errors
    /// The file is outdated, and can be neither replaced nor removed.
    pub(super) fn update(&mut self, state: &LogState) -> Result<(), Error> {
        let current = (state.memberships.last(), state.quarantine);
        let is_same =
            self.written.as_ref().is_some_and(|(last, it)| (last.as_ref(), *it) == current);
        if !is_same {
            self.write(state)?;
        }
        // Equal allocations make the next comparison trivial.
        self.written = Some((current.0.cloned(), current.1));
        Ok(())
    }

    fn write(&self, state: &LogState) -> Result<(), Error> {
        let (vfs, path) = (&*self.vfs, self.data_dir.join(SUMMARY_FILE));
        let mut head = Vec::new();
        encode_head_into(state, &mut head);
        match small_file::write(vfs, &path, SUMMARY_FILE, VERSION, &[(FIELD, hex::encode(head))]) {
            Ok(()) => Ok(()),
            Err(error) => {
                tracing::warn!(target: "kv_replica::raft_log::summary_file", %error, "cannot keep a second copy of the membership");
                let removed = vfs.exists(&path).and_then(|exists| match exists {
                    true => vfs.unlink(&path).and_then(|()| vfs.sync_dir(&self.data_dir)),
                    false => Ok(()),
                });
                removed.map_err(|source| Error::io("remove", &path, source))
            }
        }
    }
}

/// Reads the file. A missing, damaged or newer one is as good as none, because the log has the same information.
pub fn read(vfs: &dyn Vfs, data_dir: &Path) -> Option<LogState> {
    let mut fields =
        small_file::read(vfs, &data_dir.join(SUMMARY_FILE), SUMMARY_FILE, VERSION).ok()??;
    decode_head(fields.take(FIELD, |text| hex::decode(text).ok()).ok()?.into()).ok()
}
