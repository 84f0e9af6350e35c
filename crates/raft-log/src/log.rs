//! [`Log`]: opens a log on the local file system, for a driver of `raft-core`.

use std::{io, path::Path, sync::Arc};

use lsm_store::{
    Error,
    vfs::{RealVfs, Vfs as _, create_dir_durable},
};
use raft_core::{LogIndex, LogPos, Membership, Recovered, codec};

use crate::{
    jobs::FetchError,
    log_state::LogState,
    reader::LogReader,
    recovery::{self, LogOptions},
    writer::LogWriter,
};

/// The size of a segment, which is the unit of compaction.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The size of the entries that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// An open log. Its directory stays locked until the writer is dropped.
#[derive(Debug)]
pub struct Log {
    /// Performs the core's writes.
    pub writer: LogWriter,
    /// Loads the entries that are not in the core's cache.
    pub reader: LogReader,
    /// The state when the log was opened.
    state: LogState,
    bytes: u64,
}

impl Log {
    /// Opens the log in `dir`, or returns `None` if there is none. `id` must be the one that it was created with.
    ///
    /// # Errors
    /// `Locked` if another process uses the log; `WrongStore`; `Corruption`, with file and offset; `UnknownVersion`; `Io`.
    pub fn open(dir: &Path, id: u128) -> Result<Option<Self>, Error> {
        Self::open_with(dir, id, None)
    }

    /// Like [`open`](Self::open), but creates a missing log with the `initial` membership. A node that joins an existing
    /// cluster passes [`Membership::unknown`].
    ///
    /// Create a log only for a node that has never run. One that has lost its log may vote twice, or elect a leader that
    /// lacks committed entries, so it must return under a new node id.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    #[expect(clippy::missing_panics_doc, reason = "a missing log is created")]
    pub fn open_or_create(dir: &Path, id: u128, initial: Membership) -> Result<Self, Error> {
        let log = Self::open_with(dir, id, Some(LogState::bootstrap(initial)))?;
        Ok(log.expect("a log with an initial state always exists"))
    }

    fn open_with(dir: &Path, id: u128, bootstrap: Option<LogState>) -> Result<Option<Self>, Error> {
        let vfs = RealVfs::new();
        create_dir_durable(&vfs, dir).map_err(|source| Error::io("create", dir, source))?;
        let path = dir.join("LOCK");
        let lock = vfs.lock(&path, b"raft-log\n").map_err(|source| {
            match source.kind() == io::ErrorKind::WouldBlock {
                true => Error::Locked { path: path.clone() },
                false => Error::io("lock", &path, source),
            }
        })?;
        let epoch_seed =
            getrandom::u64().map_err(|error| Error::io("seed", &path, error.into()))?;
        let options = LogOptions {
            store_id: id,
            segment_bytes: SEGMENT_BYTES,
            epoch_seed,
            bootstrap,
            helper: true,
        };
        let opened = recovery::open(Arc::new(vfs), &dir.join("log"), options, lock.into())?;
        Ok(opened.map(|it| Self {
            writer: it.writer,
            reader: it.reader,
            state: it.state,
            bytes: it.bytes,
        }))
    }

    /// Returns the position before the first entry, when the log was opened. A state machine that is behind it has crashed
    /// while it installed a snapshot, and must adopt that snapshot first.
    #[must_use]
    pub const fn base(&self) -> LogPos {
        self.state.base
    }

    /// Returns the argument of [`Raft::new`](raft_core::Raft::new), for a state machine that has `applied` the log up to
    /// there. Call it before the first write.
    ///
    /// # Errors
    /// The entries after `applied` are unreadable, or `applied` is before the [`base`](Self::base).
    pub fn recovered(&self, applied: LogIndex) -> Result<Recovered, FetchError> {
        let (mut next, mut unapplied_bytes) = (applied.next(), 0);
        while next <= self.state.last.index {
            for entry in self.reader.fetch(next, self.state.last.index, READ_BYTES)? {
                unapplied_bytes += codec::encoded_len(&entry);
                next = entry.pos.index.next();
            }
        }
        Ok(self.state.clone().into_recovered(applied, unapplied_bytes, self.bytes))
    }
}
