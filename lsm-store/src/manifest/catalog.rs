//! Manages the current manifest: file numbers, table uids, commits and rollover.
//!
//! A manifest is appended to only by the store instance that created it, because unsynced bytes that a later instance
//! reads may still be lost. If the current manifest is known to be durable, the new one is deferred until the first
//! commit, so opening and reading a cleanly closed store writes nothing.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_table::checksum::{Digester, fold64};
use lsm_table::error::{Error, Result};
use lsm_table::format_version::Formats;
use lsm_table::types::FileNumber;
use lsm_table::vfs::Vfs;

use crate::manifest::current::{Listing, manifest_path, refuse_lost_marker, switch};
use crate::manifest::edit::{self, Item};
use crate::manifest::file::{self, Contents, Header, ManifestFile};
use crate::manifest::state::ManifestState;
use crate::options::{Executor, Options};

/// File numbers are reserved in the manifest in batches of this size, so that none is reused even if its file is lost
/// in a crash.
const NUMBERS_RESERVED: u64 = 64;

/// The part of an edit that is in the current manifest after an append.
enum Appended {
    Complete,
    /// At most an unsynced fragment, which can be truncated.
    Nothing,
    Unknown,
}

/// The current manifest of an open store, and the state that it describes.
#[derive(Debug)]
pub(crate) struct Catalog {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    store_id: u128,
    /// The manifest being appended to; `None` until this instance has written one.
    file: Option<ManifestFile>,
    /// The path of the current manifest.
    path: PathBuf,
    state: ManifestState,
    /// The format version of all new files.
    formats: Formats,
    iteration: u64,
    number: FileNumber,
    /// The next unused file number. Numbers below `state.next_file` are reserved.
    next: FileNumber,
    /// Mixed into every uid. Includes entropy with the threaded executor.
    uid_base: u128,
    /// The current manifest, if no event has reported it yet.
    unreported: Option<FileNumber>,
    /// The number of obsolete files that could not be removed. The next switch retries.
    leftovers: usize,
}

impl Catalog {
    /// Returns a seed for journal epochs that differs on every open.
    pub(crate) fn epoch_seed(&self) -> u64 {
        fold64(mix(self.uid_base, u64::MAX))
    }

    /// Reads the state on disk and lists the manifests. Returns the state of a new store if there is no manifest.
    pub(crate) fn read(
        vfs: &dyn Vfs,
        dir: &Path,
        options: &Options,
    ) -> Result<(Contents, Listing)> {
        let listing = Listing::read(vfs, dir)?;
        let Some((_, number)) = listing.current() else {
            refuse_lost_marker(vfs, dir)?;
            let state = ManifestState::create(&options.partitions);
            return Ok((Contents::unwritten(state, Formats::OLDEST), listing));
        };
        let path = manifest_path(dir, number);
        let mut contents = file::read_contents(vfs, &path, options.store_id, number)?;
        // New partitions must be in a manifest before the log or a table refers to them.
        contents.is_settled &= !contents.state.add_partitions(&options.partitions);
        if let Some(mismatch) = contents.state.partition_mismatch(&options.partitions) {
            return Err(Error::InvalidArgument(format!("{}: {mismatch}", path.display())));
        }
        Ok((contents, listing))
    }

    /// Resumes from the contents read. Unless they are known to be durable, they are written to a new manifest, which
    /// becomes current.
    pub(crate) fn start(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        options: &Options,
        executor: Executor,
        contents: Contents,
        listing: &Listing,
    ) -> Result<Self> {
        let durable = is_known_durable(&contents, listing);
        let (state, formats) = (contents.state, contents.formats);
        // A manifest left over from a crash may have a number that was never recorded as used.
        let left = listing.manifests.last().map_or(0, |n| n.0 + 1);
        let next = FileNumber(state.next_file.0.max(left));
        let (iteration, number) = listing.current().unwrap_or((0, next));
        let uid_base = uid_base(options, executor, next, state.adopted.map(|(copy, _)| copy));
        let mut catalog = Self {
            vfs,
            dir: dir.to_path_buf(),
            store_id: options.store_id,
            file: None,
            path: manifest_path(dir, number),
            state,
            formats,
            iteration,
            number,
            next,
            uid_base,
            unreported: None,
            leftovers: 0,
        };
        if !durable {
            catalog.roll()?;
        }
        Ok(catalog)
    }

    pub(crate) const fn state(&self) -> &ManifestState {
        &self.state
    }

    pub(crate) const fn formats(&self) -> Formats {
        self.formats
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of the current manifest once after each switch, so that an event can be emitted.
    pub(crate) const fn take_unreported(&mut self) -> Option<FileNumber> {
        self.unreported.take()
    }

    pub(crate) const fn leftovers(&self) -> usize {
        self.leftovers
    }

    /// Allocates a file number and a unique table uid.
    ///
    /// # Errors
    /// The same as for [`Catalog::commit`].
    pub(crate) fn allocate(&mut self) -> Result<(FileNumber, u128)> {
        if self.next >= self.state.next_file {
            self.commit(&[Item::NextFile(FileNumber(self.next.0 + NUMBERS_RESERVED))])?;
        }
        let number = self.next;
        self.next = FileNumber(number.0 + 1);
        Ok((number, mix(self.uid_base, number.0)))
    }

    /// Makes an edit durable. If the append fails, a new manifest with the full state resolves the uncertainty. A
    /// manifest that is due for rollover stays in use until there is space for a new one.
    ///
    /// # Errors
    /// `NoSpace` if there is room for neither: the edit is definitely not on disk, and the state is unchanged. Any
    /// other error means that the new manifest failed too, or that the edit contradicts the state (a bug). The state on
    /// disk is then unknown, and the store must stop.
    pub(crate) fn commit(&mut self, items: &[Item]) -> Result<()> {
        let applied = self.state.apply(items);
        applied.map_err(|detail| Error::Poisoned {
            reason: format!("invalid manifest edit: {detail}"),
        })?;
        let appended = match &mut self.file {
            None => Appended::Nothing,
            Some(file) => match file.append(items) {
                Ok(()) if !file.should_roll() => return Ok(()),
                Ok(()) => Appended::Complete,
                Err(full) if full.is_full_disk() => Appended::Nothing,
                Err(_resolved_by_roll) => Appended::Unknown,
            },
        };
        match (self.roll(), appended) {
            (Err(full), Appended::Complete) if full.is_full_disk() => Ok(()),
            (Err(full), Appended::Nothing) if full.is_full_disk() => self.roll_back(items),
            (rolled, _) => rolled,
        }
    }

    /// Rolls back an edit that did not fit on the disk: truncates any fragment of it and reloads the state from the
    /// file.
    fn roll_back(&mut self, items: &[Item]) -> Result<()> {
        if let Some(file) = &mut self.file {
            file.truncate_unsynced()?;
        }
        self.state = self.reread()?;
        Err(self.no_space(items))
    }

    fn no_space(&self, items: &[Item]) -> Error {
        let free = self.vfs.free_space(&self.dir).unwrap_or(0);
        Error::NoSpace { free, needed: edit::encode(items).len() as u64 }
    }

    /// Writes a new manifest with the current state and makes it current.
    ///
    /// # Errors
    /// After a disk-full error, nothing has changed except that a file number is used up. After any other error, it is
    /// unknown which manifest is current.
    pub(crate) fn roll(&mut self) -> Result<()> {
        let number = self.next;
        self.next = FileNumber(number.0 + 1);
        let reserved = self.state.next_file;
        // The snapshot reserves numbers itself, so one is always available for the next rollover.
        self.state.next_file = FileNumber(reserved.0.max(self.next.0 + NUMBERS_RESERVED));
        let (formats, store_id) = (self.formats, self.store_id);
        let header = Header { formats, store_id, number, epoch: epoch(self.uid_base, number) };
        let path = manifest_path(&self.dir, number);
        let created = ManifestFile::create(&*self.vfs, &path, header, &self.state);
        let switched = created.and_then(|file| {
            Ok((file, switch(&*self.vfs, &self.dir, self.iteration + 1, number)?))
        });
        let (file, leftovers) = switched.inspect_err(|error| {
            self.state.next_file = reserved;
            if error.is_full_disk() {
                // No marker refers to the file, and it wastes space. If this fails, the next switch removes it.
                let _best_effort = self.vfs.unlink(&path).is_ok();
            }
        })?;
        self.file = Some(file);
        self.path = path;
        self.iteration += 1;
        self.number = number;
        self.leftovers = leftovers;
        self.unreported = Some(number);
        Ok(())
    }

    /// Atomically replaces the whole state.
    ///
    /// # Errors
    /// Fails if the new manifest cannot be installed. It is then unknown which state is current.
    pub(crate) fn replace(&mut self, state: ManifestState) -> Result<()> {
        self.state = state;
        self.roll()
    }

    /// Raises the format version of all new files, starting with a new manifest. Lower versions are ignored.
    ///
    /// # Errors
    /// After `NoSpace`, nothing has changed. After any other error, it is unknown which manifest is current.
    pub(crate) fn raise(&mut self, formats: Formats) -> Result<()> {
        if formats <= self.formats {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.formats, formats);
        self.roll().map_err(|error| {
            if !error.is_full_disk() {
                return error;
            }
            self.formats = before;
            self.no_space(&self.state.snapshot())
        })
    }

    /// Reads the state from the manifest on disk, for comparison with [`Catalog::state`].
    pub(crate) fn reread(&self) -> Result<ManifestState> {
        file::read(&*self.vfs, &self.path, self.store_id, self.number)
    }

    /// Makes everything written durable, for a clean close.
    pub(crate) fn sync(&self) -> Result<()> {
        self.file.as_ref().map_or(Ok(()), ManifestFile::sync)
    }
}

/// Returns whether a manifest and its marker are certain to survive a crash, judging only by what earlier instances
/// synced. All of its content must be promised. Its marker is known to be synced if the manifest was edited, or if the
/// manifest that it replaced has been removed.
fn is_known_durable(contents: &Contents, listing: &Listing) -> bool {
    let replaced = listing.current().is_some_and(|(iteration, _)| iteration > 1);
    let is_only_manifest = listing.markers.len() == 1 && listing.manifests.len() == 1;
    contents.is_settled && is_only_manifest && (replaced || contents.is_edited)
}

fn mix(base: u128, number: u64) -> u128 {
    let mut digester = Digester::new();
    digester.update(&base.to_le_bytes());
    digester.update(&number.to_le_bytes());
    digester.finish()
}

fn epoch(base: u128, number: FileNumber) -> u64 {
    fold64(mix(!base, number.0)).max(1)
}

/// Derives the base of all uids of this instance from the seed, store id and manifest number, so that two opens with
/// the same seed differ. The threaded executor adds entropy from several sources, none of which is trusted alone.
fn uid_base(
    options: &Options,
    executor: Executor,
    manifest: FileNumber,
    adopted: Option<u128>,
) -> u128 {
    let mut digester = Digester::new();
    digester.update(&options.store_id.to_le_bytes());
    digester.update(&options.uid_seed.to_le_bytes());
    digester.update(&manifest.0.to_le_bytes());
    // A copy of a store shares its id and file numbers, but must not generate the same uids.
    if let Some(copy) = adopted {
        digester.update(&copy.to_le_bytes());
    }
    if executor == Executor::Threads {
        digester.update(&random_id().to_le_bytes());
    }
    digester.finish()
}

/// Returns a number that no other store has.
pub(crate) fn random_id() -> u128 {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
    u128::from_le_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_is_durable_only_with_proof_of_sync() {
        let contents = |is_settled, is_edited| Contents {
            is_settled,
            is_edited,
            ..Contents::unwritten(ManifestState::empty(), Formats::OLDEST)
        };
        let listing = |iterations: &[u64], manifests: &[u64]| Listing {
            markers: iterations.iter().map(|i| (*i, FileNumber(7))).collect(),
            manifests: manifests.iter().copied().map(FileNumber).collect(),
        };
        let durable = |contents: Contents, listing: Listing| is_known_durable(&contents, &listing);
        assert!(
            durable(contents(true, false), listing(&[2], &[7])),
            "it replaced one that is gone"
        );
        assert!(durable(contents(true, true), listing(&[1], &[7])), "it was current when edited");
        assert!(!durable(contents(false, true), listing(&[2], &[7])), "its end is not promised");
        assert!(!durable(contents(true, false), listing(&[1], &[7])), "its marker may be new");
        assert!(!durable(contents(true, true), listing(&[1, 2], &[7])), "there is another marker");
        assert!(
            !durable(contents(true, true), listing(&[2], &[6, 7])),
            "there is another manifest"
        );
        assert!(!durable(contents(true, true), listing(&[], &[])), "there is none");
    }
}
