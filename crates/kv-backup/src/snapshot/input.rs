//! [`Input`]: a snapshot that can be read repeatedly, even if it comes from a pipe.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read, Seek as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use kv_formats::jsonl::lines::{self, is_standard};
use xxhash_rust::xxh3::Xxh3;

use crate::{error::BackupError, files::blocking, keys::Keys};

/// An open snapshot. A restore verifies all of it before the first write, so a stream is first copied to an unnamed temporary
/// file, which disappears even if the process is killed.
#[derive(Debug)]
pub struct Input {
    /// The name to use in messages.
    pub name: String,
    file: File,
    /// Decrypts the file on each pass, so that its plaintext is never stored.
    pub(crate) keys: Keys,
}

impl Input {
    /// Opens a file, a pipe or, for `-`, standard input.
    pub async fn open(path: PathBuf) -> Result<Self, BackupError> {
        blocking(move || Self::open_blocking(&path)).await
    }

    /// Sets the identities for a file that is encrypted.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    fn open_blocking(path: &Path) -> Result<Self, BackupError> {
        let name = lines::name(path);
        if is_standard(path) {
            if io::stdin().is_terminal() {
                return Err(BackupError::usage(
                    "refusing to read a snapshot from the terminal",
                    "name a file, or redirect standard input",
                ));
            }
            return Self::spool(name, io::stdin().lock());
        }
        let failed = |error| BackupError::io(name.clone(), error);
        let file = File::open(path).map_err(failed)?;
        if file.metadata().map_err(failed)?.file_type().is_fifo() {
            return Self::spool(name, file);
        }
        Ok(Self::new(name, file))
    }

    pub(crate) fn new(name: String, file: File) -> Self {
        Self { name, file, keys: Keys::default() }
    }

    fn spool(name: String, mut stream: impl Read) -> Result<Self, BackupError> {
        let mut input = Self::temporary(name)?;
        io::copy(&mut stream, &mut input.file).map_err(|error| input.write_failed(error))?;
        Ok(input)
    }

    /// Creates an empty temporary file, to be written through [`rewound`](Self::rewound).
    pub(crate) fn temporary(name: String) -> Result<Self, BackupError> {
        match tempfile::tempfile() {
            Ok(file) => Ok(Self::new(name, file)),
            Err(error) => Err(copy_failed(&name, error)),
        }
    }

    /// Describes an error from writing the temporary file.
    pub(crate) fn write_failed(&self, error: io::Error) -> BackupError {
        copy_failed(&self.name, error)
    }

    /// Returns a handle at the start of the file. All handles share one position, so use one at a time.
    pub fn rewound(&self) -> io::Result<File> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        Ok(file)
    }

    /// Returns the XXH3-64 of the file as it is stored. Blocks.
    pub(crate) fn checksum(&self) -> Result<u64, BackupError> {
        let failed = |error| BackupError::io(self.name.clone(), error);
        let mut file = BufReader::with_capacity(1 << 20, self.rewound().map_err(failed)?);
        let mut hash = Xxh3::new();
        while let part @ [_, ..] = file.fill_buf().map_err(failed)? {
            hash.update(part);
            let length = part.len();
            file.consume(length);
        }
        Ok(hash.digest())
    }

    /// Returns the size of the file.
    pub fn bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |file| file.len())
    }
}

fn copy_failed(name: &str, error: io::Error) -> BackupError {
    BackupError::io(format!("copying {name} to {} (TMPDIR)", std::env::temp_dir().display()), error)
}
