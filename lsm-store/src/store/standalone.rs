//! A store that needs no configuration.

use std::{path::Path, sync::Arc};

use crate::manifest::catalog::random_id;
use lsm_table::error::{IoContext as _, Result};
use lsm_table::format_version::first_bytes;
use lsm_table::vfs::{RealVfs, Vfs};

use super::Store;
use crate::manifest::current::{Listing, manifest_path};
use crate::manifest::file::{FIRST_RECORD, Header};
use crate::options::{Executor, Keep, Mode, Options, PartitionOptions};

impl Store {
    /// Opens the store in `dir`, creating it if necessary. It has its own write-ahead log, background threads, and one
    /// partition, [`PartitionId::DEFAULT`](crate::PartitionId::DEFAULT), which keeps only the newest version of a key.
    ///
    /// ```
    /// use lsm_store::{Durability, PartitionId, Store, WriteBatch};
    ///
    /// # let dir = tempfile::tempdir()?;
    /// # let path = dir.path().join("fruit");
    /// let store = Store::open_default(&path)?;
    /// let mut batch = WriteBatch::new();
    /// batch.put(PartitionId::DEFAULT, b"apple", b"red")?;
    /// store.write(batch, Durability::Sync)?;
    /// drop(store);
    ///
    /// let found = Store::open_default(&path)?.get(PartitionId::DEFAULT, b"apple")?;
    /// assert_eq!(found.expect("it was synced").value, "red");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Store::open`]. A store that was created with other partitions is an `InvalidArgument`.
    pub fn open_default(dir: impl AsRef<Path>) -> Result<Self> {
        Self::open_default_with(dir.as_ref(), |_options| {})
    }

    /// Like [`open_default`](Self::open_default), with the options that `configure` has changed.
    pub(crate) fn open_default_with(
        dir: &Path,
        configure: impl FnOnce(&mut Options),
    ) -> Result<Self> {
        let vfs = RealVfs::new();
        let store_id = recorded_id(&vfs, dir)?.unwrap_or_else(random_id);
        let partition = PartitionOptions { name: "default".to_owned(), keep: Keep::NewestOnly };
        let mut options = Options { mode: Mode::Wal, ..Options::new(store_id, vec![partition]) };
        configure(&mut options);
        Self::open(Arc::new(vfs), dir, options, Executor::Threads)
    }
}

/// Returns the id in the current manifest, or `None` if there is no store yet.
fn recorded_id(vfs: &dyn Vfs, dir: &Path) -> Result<Option<u128>> {
    if !vfs.exists(dir).context("look for", dir)? {
        return Ok(None);
    }
    let Some((_iteration, number)) = Listing::read(vfs, dir)?.current() else { return Ok(None) };
    let path = manifest_path(dir, number);
    Ok(Some(Header::read(&first_bytes(vfs, &path, FIRST_RECORD)?, &path)?.store_id))
}
