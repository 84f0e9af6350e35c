//! Kept data: what a node had before it discarded something that it could not prove a quorum to have.
//!
//! ```text
//! DIR/KEEP                   asks the next start for a copy
//! DIR/damaged/kept-N/        a data directory that `recover` can read
//! DIR/damaged/kept-N/REASON  why it was kept
//! ```
//!
//! # Invariants
//! 1. Only the operator deletes a kept directory. Each one raises an alarm until then.
//! 2. A copy is complete before it gets its name, and durable before the node changes the original.

use std::{
    io,
    path::{Path, PathBuf},
};

use kv_state::identity::IDENTITY_FILE;
use lsm_store::{
    small_file::{self, SmallFileError},
    vfs::{Vfs, create_dir_durable},
};
use raft_core::{LogIndex, LogPos, Term};

use crate::directories::{DAMAGED_DIR, LOG_DIR, STORE_DIR, remove_tree};

pub(crate) const KEEP_FILE: &str = "KEEP";
const REASON_FILE: &str = "REASON";
const PREFIX: &str = "kept-";
/// The name of a copy until it is complete.
const STAGING_DIR: &str = "keeping";
const NAME: &str = "kv-server kept data";
const VERSION: u32 = 1;
const CHUNK_BYTES: usize = 1 << 20;

/// The reason for keeping data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reason {
    /// A clause on one line.
    pub text: String,
    /// The end of the node's log at the time.
    pub last: LogPos,
}

impl Reason {
    fn read(vfs: &dyn Vfs, path: &Path) -> Option<Self> {
        let mut fields = small_file::read(vfs, path, NAME, VERSION).ok()??;
        let text = fields.take("reason", |text| Some(text.to_owned())).ok()?;
        let term = Term(fields.take("term", |text| text.parse().ok()).ok()?);
        let index = LogIndex(fields.take("index", |text| text.parse().ok()).ok()?);
        Some(Self { text, last: LogPos { term, index } })
    }

    fn write(&self, vfs: &dyn Vfs, path: &Path) -> Result<(), SmallFileError> {
        let LogPos { term, index } = self.last;
        let fields = [
            ("reason", self.text.clone()),
            ("term", term.to_string()),
            ("index", index.to_string()),
        ];
        small_file::write(vfs, path, NAME, VERSION, &fields)
    }

    /// Stands in for a file that is damaged, which is no reason to give up the data.
    fn unknown() -> Self {
        let text = "this node could not prove that a quorum has its data".to_owned();
        Self { text, last: LogPos::default() }
    }
}

/// A directory that awaits the operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Kept {
    /// Its path.
    pub dir: PathBuf,
    /// Why it was kept.
    pub reason: Reason,
    /// Whether it holds a copy of the data. Otherwise it only records an [incident](record_incident).
    pub has_data: bool,
}

/// Returns the kept directories of `data_dir`, by name.
///
/// # Errors
/// The directory cannot be read.
pub fn list(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<Vec<Kept>> {
    let aside = data_dir.join(DAMAGED_DIR);
    let mut dirs = if vfs.exists(&aside)? { vfs.list(&aside)? } else { Vec::new() };
    dirs.retain(|dir| is_kept(dir));
    dirs.sort();
    let describe = |dir: PathBuf| {
        let reason = Reason::read(vfs, &dir.join(REASON_FILE)).unwrap_or_else(Reason::unknown);
        Ok(Kept { has_data: vfs.exists(&dir.join(IDENTITY_FILE))?, reason, dir })
    };
    dirs.into_iter().map(describe).collect()
}

/// Makes the next start keep a copy of the data before it does anything else.
///
/// # Errors
/// The marker file cannot be written.
pub fn request_copy(vfs: &dyn Vfs, data_dir: &Path, reason: &Reason) -> Result<(), SmallFileError> {
    reason.write(vfs, &data_dir.join(KEEP_FILE))
}

/// Raises the alarm for an incident that may have cost other nodes their data, unless it is already raised.
///
/// # Errors
/// The directory cannot be written.
pub fn record_incident(vfs: &dyn Vfs, data_dir: &Path, reason: &Reason) -> io::Result<()> {
    if list(vfs, data_dir)?.iter().any(|it| !it.has_data) {
        return Ok(());
    }
    keep(vfs, data_dir, reason, &[])
}

/// Keeps a copy if [`request_copy`] has asked for one. No part of the node may be open.
pub(crate) fn copy_if_requested(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<()> {
    let marker = data_dir.join(KEEP_FILE);
    if !vfs.exists(&marker)? {
        return Ok(());
    }
    copy(vfs, data_dir, &Reason::read(vfs, &marker).unwrap_or_else(Reason::unknown))?;
    vfs.unlink(&marker)?;
    vfs.sync_dir(data_dir)
}

/// Keeps a copy of the log and the engine, neither of which may be open. The engine alone lacks the unflushed writes.
pub(crate) fn copy(vfs: &dyn Vfs, data_dir: &Path, reason: &Reason) -> io::Result<()> {
    keep(vfs, data_dir, reason, &[IDENTITY_FILE, "BALLOT", LOG_DIR, STORE_DIR])
}

fn keep(vfs: &dyn Vfs, data_dir: &Path, reason: &Reason, names: &[&str]) -> io::Result<()> {
    let aside = data_dir.join(DAMAGED_DIR);
    let staging = aside.join(STAGING_DIR);
    if vfs.exists(&staging)? {
        remove_tree(vfs, &staging)?;
    }
    create_dir_durable(vfs, &staging)?;
    for name in names {
        if vfs.exists(&data_dir.join(name))? {
            copy_tree(vfs, &data_dir.join(name), &staging.join(name))?;
        }
    }
    reason.write(vfs, &staging.join(REASON_FILE)).map_err(io::Error::other)?;
    vfs.rename(&staging, &free_name(vfs, data_dir)?)?;
    vfs.sync_dir(&aside)
}

/// Returns the contents of `damaged/` that are not kept, and so go once the node has recovered.
pub(crate) fn disposable(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let aside = data_dir.join(DAMAGED_DIR);
    let mut paths = if vfs.exists(&aside)? { vfs.list(&aside)? } else { Vec::new() };
    paths.retain(|path| !is_kept(path));
    Ok(paths)
}

/// Deletes `damaged/`, except for the kept directories.
pub(crate) fn remove_disposable(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<()> {
    let aside = data_dir.join(DAMAGED_DIR);
    for path in disposable(vfs, data_dir)? {
        if vfs.unlink(&path).is_err() {
            remove_tree(vfs, &path)?;
        }
    }
    if !vfs.exists(&aside)? {
        return Ok(());
    }
    if !vfs.list(&aside)?.is_empty() {
        return vfs.sync_dir(&aside);
    }
    vfs.remove_dir(&aside)?;
    vfs.sync_dir(data_dir)
}

fn is_kept(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX))
}

fn free_name(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<PathBuf> {
    let mut number = 1_u64;
    loop {
        let dir = data_dir.join(DAMAGED_DIR).join(format!("{PREFIX}{number}"));
        if !vfs.exists(&dir)? {
            return Ok(dir);
        }
        number += 1;
    }
}

fn copy_tree(vfs: &dyn Vfs, from: &Path, to: &Path) -> io::Result<()> {
    let Ok(entries) = vfs.list(from) else { return copy_file(vfs, from, to) };
    vfs.create_dir_all(to)?;
    for path in entries {
        let name = path.file_name().unwrap_or_default();
        // Spare log segments are large and empty.
        if name != "tmp" {
            copy_tree(vfs, &path, &to.join(name))?;
        }
    }
    vfs.sync_dir(to)
}

fn copy_file(vfs: &dyn Vfs, from: &Path, to: &Path) -> io::Result<()> {
    // Tables and blob files never change, so a link is a copy that takes no space.
    if from.parent().is_some_and(|dir| dir.ends_with("sst")) && vfs.link(from, to).is_ok() {
        return Ok(());
    }
    let (source, target) = (vfs.open_read(from)?, vfs.create_new(to)?);
    let (len, mut chunk) = (source.len()?, Vec::new());
    for offset in (0..len).step_by(CHUNK_BYTES) {
        chunk
            .resize(usize::try_from(len - offset).map_or(CHUNK_BYTES, |it| it.min(CHUNK_BYTES)), 0);
        source.read_exact_at(&mut chunk, offset)?;
        target.write_all_at(&chunk, offset)?;
    }
    target.sync_all()
}
