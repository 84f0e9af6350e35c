//! An online backup: a checkpoint shares its tables with the store, opens as an independent store, and can be verified
//! and removed.
//!
//! `cargo run -p lsm-store --example backup`

use std::error::Error;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use lsm_store::vfs::RealVfs;
use lsm_store::{
    Durability, Executor, Keep, Mode, Options, PartitionId, PartitionOptions, Store, WriteBatch,
};

const ACCOUNTS: PartitionId = PartitionId(0);

fn main() -> Result<(), Box<dyn Error>> {
    run(tempfile::tempdir()?.path(), &mut std::io::stdout())
}

/// Runs the example. Also called by the tests.
pub(crate) fn run(dir: &Path, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let partitions = vec![PartitionOptions { name: "accounts".to_owned(), keep: Keep::NewestOnly }];
    let options = Options { mode: Mode::Wal, ..Options::new(0xbac0, partitions) };
    let vfs = Arc::new(RealVfs::new());
    let store = Store::open(vfs.clone(), &dir.join("store"), options.clone(), Executor::Threads)?;
    set(&store, "100")?;

    // On the same file system, tables are hard-linked rather than copied. The directory must be empty or not exist.
    let backup = store.checkpoint(&dir.join("backup"))?;
    backup.verify()?;
    writeln!(out, "the backup has everything up to write {}", backup.position().index)?;

    set(&store, "0")?;
    store.close()?;
    drop(backup);

    // The backup is an independent store: writes to one do not affect the other.
    let restored =
        Store::open(vfs.clone(), &dir.join("backup"), options.clone(), Executor::Threads)?;
    writeln!(out, "alice in the backup: {}", balance(&restored)?)?;
    restored.close()?;
    let store = Store::open(vfs, &dir.join("store"), options, Executor::Threads)?;
    writeln!(out, "alice in the store: {}", balance(&store)?)?;

    // `remove` deletes a checkpoint that was never opened as a store. Until then it holds on to its tables' disk space,
    // even after the store has compacted them away.
    let unused = store.checkpoint(&dir.join("unused"))?;
    unused.remove()?;
    writeln!(out, "the unused backup is there: {}", dir.join("unused").exists())?;
    Ok(store.close()?)
}

fn set(store: &Store, balance: &str) -> Result<(), Box<dyn Error>> {
    let mut batch = WriteBatch::new();
    batch.put(ACCOUNTS, b"alice", balance.as_bytes())?;
    store.write(batch, Durability::Sync)?;
    Ok(())
}

fn balance(store: &Store) -> Result<String, Box<dyn Error>> {
    let found = store.get(ACCOUNTS, b"alice")?.ok_or("alice has no account")?;
    Ok(String::from_utf8_lossy(&found.value).into_owned())
}
