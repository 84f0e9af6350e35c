//! A machine's disk, and what can happen to it.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use tests::mount::Mount;

/// The size of a disk that can be filled.
const SIZE: &str = "40m";

#[derive(Debug)]
pub(crate) struct Disk {
    root: PathBuf,
    mount: Option<Mount>,
}

impl Disk {
    pub(crate) fn new(root: PathBuf, can_fill: bool) -> Self {
        fs::create_dir_all(&root).unwrap();
        Self { mount: can_fill.then(|| Mount::new(&root, SIZE)), root }
    }

    /// Returns the data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.root.join("data")
    }

    /// Replaces the disk's contents with a data directory that is empty, or a copy of `image`.
    pub(crate) fn replace(&self, image: Option<&Path>) {
        self.free();
        if self.data().exists() {
            fs::remove_dir_all(self.data()).unwrap();
        }
        if let Some(image) = image {
            copy(image, &self.data());
        }
    }

    /// Fills the disk with another program's file, except for `spare_bytes`.
    pub(crate) fn fill(&self, spare_bytes: u64) {
        assert!(self.mount.is_some(), "this would fill the host's disk");
        let (mut ballast, block) =
            (File::create(self.root.join("ballast")).unwrap(), vec![1; 1 << 20]);
        let error = loop {
            if let Err(error) = ballast.write_all(&block) {
                break error;
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        ballast.set_len(ballast.metadata().unwrap().len() - spare_bytes).unwrap();
    }

    pub(crate) fn free(&self) {
        let ballast = self.root.join("ballast");
        if ballast.exists() {
            fs::remove_file(ballast).unwrap();
        }
    }

    /// Returns the files in a folder of the data directory that have `extension`, in order of their names.
    pub(crate) fn files(&self, folder: &str, extension: &str) -> Vec<PathBuf> {
        let mut found = files(&self.data().join(folder));
        found.retain(|file| file.extension().is_some_and(|it| it == extension));
        found.sort();
        found
    }

    /// Flips a bit in each copy of `value` in the tables and blob files. Returns whether there was any.
    pub(crate) fn damage_value(&self, value: &[u8]) -> bool {
        let part = &value[value.len() / 2..][..16];
        let damage = |file: &&PathBuf| {
            flip(file, |bytes| bytes.windows(part.len()).position(|it| it == part))
        };
        self.files("store", "sst").iter().filter(damage).count() > 0
    }
}

/// Flips a bit at `percent` of the used part of a file. Returns whether it has one.
pub(crate) fn damage_file(file: &Path, percent: usize) -> bool {
    flip(file, |bytes| Some(bytes.iter().rposition(|byte| *byte != 0)? * percent / 100))
}

/// Flips a bit at the offset that `locate` finds in the file's contents. A running node may have deleted the file.
fn flip(file: &Path, locate: impl FnOnce(&[u8]) -> Option<usize>) -> bool {
    let (Ok(bytes), Ok(file)) = (fs::read(file), File::options().write(true).open(file)) else {
        return false;
    };
    locate(&bytes).inspect(|at| file.write_all_at(&[bytes[*at] ^ 1], *at as u64).unwrap()).is_some()
}

/// Copies the regular files below `from`.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in files(from) {
        let copy = to.join(file.strip_prefix(from).unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(file, copy).unwrap();
    }
}

/// Returns the regular files below `directory`. A running node may delete some during the scan.
fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let expand = |path: PathBuf| if path.is_file() { vec![path] } else { files(&path) };
    paths.flat_map(expand).collect()
}
