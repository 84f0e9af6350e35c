//! Opens a store and recovers its state.
//!
//! 1. Create the directories durably, unless a marker proves that they already are, and take the lock for as long as
//!    the store is open. Nothing else changes until the format versions of the manifest, tables and WAL are known.
//! 2. Read the manifest named by the marker with the highest iteration; its snapshot and edits yield the state. Without
//!    a marker the store is new, unless it has tables, in which case the marker was lost. A state behind the position
//!    that the caller expects is rejected as stale.
//! 3. Open every table and check its length, footer, properties and top block against the manifest. A missing or
//!    damaged table gets a placeholder (see `damage`), unless `refuse_damaged` is set or the manifest is at fault.
//! 4. Write the state to a new manifest and switch to it: recovery never appends to an old manifest. If the old one is
//!    known to be durable, this is deferred until the first commit, see `catalog`.
//! 5. Remove unreferenced tables, but only files named like tables whose numbers the manifest has allocated.
//!
//! A crash at any step leaves either the old or the new manifest current, and both describe the same state.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use lsm_table::cache::BlockCache;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::memtable::MemSet;
use lsm_table::sstable::damage::DamageReports;
use lsm_table::sstable::reader::ObsoleteFiles;
use lsm_table::vfs::{FilePool, Vfs, create_dir_durable};
use parking_lot::{Condvar, Mutex};

use super::lock::lock;
use crate::compaction::claims::Claims;
use crate::manifest::catalog::Catalog;
use crate::manifest::current::{Listing, manifest_path, parse_table, table_dir};
use crate::manifest::version::Version;
use crate::options::{Executor, Mode, Options};
use crate::store::background::compaction_rate::CompactionRate;
use crate::store::background::threads::Wakeups;
use crate::store::copy::adopt::remove_adopted;
use crate::store::inner::{Inner, State};
use crate::store::metrics::Counters;
use crate::store::newest_in;
use crate::store::read::deleted::DeletedRanges;
use crate::store::read::retention::Retention;
use crate::store::read::superversion::SuperVersion;
use crate::store::read::visible::{Visible, VisibleCell};
use crate::store::repair::damage::{Opener, open_tables};
use crate::store::write::disk_space::Space;
use crate::store::write::stall::Backlog;
use crate::wal;

/// Opens or creates the store in `dir`.
pub(crate) fn open(
    vfs: Arc<dyn Vfs>,
    dir: &Path,
    options: Options,
    executor: Executor,
    wakeups: Option<Wakeups>,
) -> Result<Inner> {
    if let Some(problem) = options.problem() {
        return Err(Error::InvalidArgument(problem));
    }
    if dir.as_os_str().is_empty() {
        let problem = "the store's path is empty; use `.` for the current directory";
        return Err(Error::InvalidArgument(problem.to_owned()));
    }
    let tables_in = table_dir(dir);
    let known =
        has_marker(&*vfs, dir)? && vfs.exists(&tables_in).context("look for", &tables_in)?;
    if !known {
        create_dir_durable(&*vfs, dir).context("create", dir)?;
        create_dir_durable(&*vfs, &tables_in).context("create", &tables_in)?;
    }
    let dir_lock = lock(&*vfs, dir)?;
    let (contents, listing) = Catalog::read(&*vfs, dir, &options)?;
    if options.mode == Mode::Wal {
        newest_in(&*vfs, &wal::directory(dir))?;
    }
    let state = &contents.state;
    let manifest =
        listing.current().map_or_else(|| dir.to_path_buf(), |(_, n)| manifest_path(dir, n));
    let (reached, expected) = (state.position.index, options.expect_position_at_least);
    if reached < expected {
        let detail = format!(
            "the store is at position {reached}, at least {expected} was expected: its manifest is cut off or an \
             old copy, or it is another store"
        );
        return Err(Error::corruption(&manifest, 0, detail));
    }
    let cache = Arc::new(BlockCache::new(options.cache_bytes));
    let obsolete_files = ObsoleteFiles::default();
    let reports = Arc::<DamageReports>::default();
    if let Some(wakeups) = &wakeups {
        reports.wake_on_report(wakeups.scrub.clone());
    }
    let mut orphans = vfs.list(&tables_in).context("list", &tables_in)?;
    orphans.retain(|path| parse_table(path).is_some_and(|n| !state.tables.contains_key(&n)));
    let files = FilePool::new(Arc::clone(&vfs), options.max_open_files);
    let opener = Opener {
        files: &files,
        cache: &cache,
        obsolete_files: &obsolete_files,
        reports: &reports,
        executor,
    };
    let tables = open_tables(opener, dir, &options, &manifest, state, &orphans)?;
    let tables: BTreeMap<_, _> = tables.into_iter().map(|t| (t.meta().number, t)).collect();
    let allocated_below = state.next_file;
    let catalog = Catalog::start(Arc::clone(&vfs), dir, &options, executor, contents, &listing)?;
    let state = catalog.state();
    let version = Arc::new(Version::build(state, &tables, catalog.path())?);
    let mut left = catalog.leftovers() as u64;
    if let Some((copy, _)) = state.adopted
        && remove_adopted(&*vfs, dir, copy).is_err()
    {
        left += 1;
    }
    for path in orphans {
        let given = parse_table(&path).is_some_and(|number| number < allocated_below);
        if given && vfs.unlink(&path).is_err() {
            left += 1;
        }
    }
    let active = Arc::new(MemSet::new(options.partitions.len()));
    let keeps = options.partitions.iter().map(|p| p.keep);
    let mut retention = Retention::new(keeps.zip(state.floors.iter().copied()));
    for partition in &state.keeps_deletes {
        retention.keep_deletes(usize::from(*partition));
    }
    let visible = Visible { position: state.position.clone(), sequences: state.sequences.clone() };
    let deleted: Arc<[_]> = state.sequences.iter().copied().map(DeletedRanges::new).collect();
    let superversion = SuperVersion {
        generation: 0,
        active: Arc::clone(&active),
        frozen: Vec::new(),
        version: Arc::clone(&version),
        deleted: Arc::clone(&deleted),
        cache: Arc::clone(&cache),
    };
    let shared = State {
        active,
        frozen: Vec::new(),
        version,
        deleted,
        durable: state.position.clone(),
        run_open: false,
        run_waiters: 0,
        sequences: visible.sequences.clone(),
        flushing: false,
        compactions: 0,
        jobs_stopped: false,
        closing: false,
        poison: None,
        failures: 0,
        flush_failures: 0,
        last_failure: String::new(),
    };
    let separates = AtomicBool::new(state.separation.is_some());
    let conversion_limit = state.conversion_limit.unwrap_or(u64::MAX).into();
    let counters = Counters::default();
    counters.files_left.add(left);
    let space = Space::new(&options);
    let compaction_rate = CompactionRate::new(options.compaction_rate);
    let inner = Inner {
        vfs,
        files,
        dir: dir.to_path_buf(),
        options,
        executor,
        cache,
        obsolete_files,
        superversion: ArcSwap::from_pointee(superversion),
        visible: VisibleCell::new(&visible),
        retention: Mutex::new(retention),
        claims: Mutex::new(Claims::default()),
        job_ended: Condvar::new(),
        paused: Mutex::default(),
        catalog: Mutex::new(catalog),
        state: Mutex::new(shared),
        changed: Condvar::new(),
        wakeups,
        counters,
        space,
        backlog: Backlog::default(),
        compaction_rate,
        reports,
        scrub: Mutex::default(),
        dir_lock: Mutex::new(Some(dir_lock)),
        wal_pruner: OnceLock::new(),
        refusing: AtomicBool::new(false),
        separates,
        conversion_limit,
        relocated: 0.into(),
    };
    inner.measure_tables(&inner.superversion.load().version);
    inner.emit_manifest_rolled();
    Ok(inner)
}

/// Returns whether a manifest marker exists, which implies that the directories are durable.
fn has_marker(vfs: &dyn Vfs, dir: &Path) -> Result<bool> {
    match Listing::read(vfs, dir) {
        Ok(listing) => Ok(listing.current().is_some()),
        Err(Error::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
