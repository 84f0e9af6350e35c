//! Opens a [`Db`] with nothing but a path.

use std::{path::Path, sync::Arc};

use lsm_table::error::{IoContext as _, Result};
use lsm_table::format_version::first_bytes;
use lsm_table::types::PartitionId;
use lsm_table::vfs::{RealVfs, Vfs};

use super::{Db, TREES};
use crate::manifest::catalog::random_id;
use crate::manifest::current::{Listing, manifest_path};
use crate::manifest::file::{self, FIRST_RECORD, Header};
use crate::options::{Executor, Keep, Mode, Options, PartitionOptions};
use crate::store::Store;

impl Db {
    /// Opens the database in `dir`, creating it if necessary. It has its own write-ahead log and background threads. Its default
    /// tree is [`PartitionId::DEFAULT`] of its [store](Self::store).
    ///
    /// # Errors
    /// As [`Store::open`]. A store that was created with other partitions is an `InvalidArgument`.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self> {
        Self::open_with(dir, |_options| {})
    }

    /// Like [`open`](Self::open), but `configure` may first change the default options. They apply until the database is closed.
    ///
    /// ```
    /// use lsm_store::Db;
    ///
    /// # let dir = tempfile::tempdir()?;
    /// Db::open(&dir)?.put("apple", "red")?;
    ///
    /// let db = Db::open_with(&dir, |options| options.memtable_bytes = 4 << 20)?;
    /// db.put("plum", "blue")?;
    /// assert_eq!(db.iter().collect::<Result<Vec<_>, _>>()?.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with(dir: impl AsRef<Path>, configure: impl FnOnce(&mut Options)) -> Result<Self> {
        let (vfs, dir) = (RealVfs::new(), dir.as_ref());
        let (store_id, trees_at) = recorded(&vfs, dir)?.unwrap_or_else(|| (random_id(), None));
        let partition =
            |name: &str| PartitionOptions { name: name.to_owned(), keep: Keep::NewestOnly };
        let mut options =
            Options { mode: Mode::Wal, ..Options::new(store_id, vec![partition("default")]) };
        configure(&mut options);
        // Partitions can be added only at the end, whether it is this one or one of `configure`.
        let at = trees_at.unwrap_or(usize::MAX).min(options.partitions.len());
        options.partitions.insert(at, partition(TREES));
        let store = Store::open(Arc::new(vfs), dir, options, Executor::Threads)?;
        Ok(Self::new(store, PartitionId::DEFAULT))
    }
}

/// Returns the id in the current manifest and the position of the named trees, or `None` if there is no store yet.
fn recorded(vfs: &dyn Vfs, dir: &Path) -> Result<Option<(u128, Option<usize>)>> {
    if !vfs.exists(dir).context("look for", dir)? {
        return Ok(None);
    }
    let Some((_iteration, number)) = Listing::read(vfs, dir)?.current() else { return Ok(None) };
    let path = manifest_path(dir, number);
    let id = Header::read(&first_bytes(vfs, &path, FIRST_RECORD)?, &path)?.store_id;
    // The store reports a damaged manifest once it has the lock.
    let partitions = file::read(vfs, &path, id, number).map(|it| it.partitions).unwrap_or_default();
    Ok(Some((id, partitions.iter().position(|it| it.name == TREES))))
}
