//! Verifies and copies etcd's database file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use etcd_wire::{backend::Backend, bolt::Database};
use kv_client::tools::{Copy, ImportError};
use kv_types::{ChangeLog, Revision, units::Warning};

use crate::failure::Failure;
use crate::output::{Print as _, narrate};
use crate::progress::{Progress, SHOWN_EVERY};

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Self {
        failure("etcd's database", error)
    }
}

/// Converts an error of the import of the file `name`.
fn failure(name: &str, error: ImportError) -> Failure {
    match error {
        ImportError::Read(error) => Failure::Read(error),
        ImportError::Write(error) => Failure::Write(error),
        ImportError::Change { place, error } => Failure::Line { place, error },
        ImportError::Source(error) => unreadable(name, error),
    }
}

fn unreadable(name: &str, error: io::Error) -> Failure {
    if [io::ErrorKind::InvalidData, io::ErrorKind::UnexpectedEof].contains(&error.kind()) {
        return Failure::BadFile { message: format!("{name}: {error}") };
    }
    Failure::io(name, error)
}

/// A database whose checksum is correct.
pub(super) struct Verified {
    name: String,
    pub(super) backend: Backend,
    /// A part of the checksum, which only a reader of the file knows.
    pub(super) secret: u128,
}

/// Reads the whole database once.
pub(super) async fn verify(file: File, name: &str) -> Result<Verified, Failure> {
    let (backend, secret) = read(name, move || {
        let (backend, mut end) = (read_backend(file.try_clone()?)?, [0; 16]);
        let at = file.metadata()?.len().saturating_sub(end.len() as u64);
        file.read_exact_at(&mut end, at)?;
        Ok((backend, u128::from_be_bytes(end)))
    })
    .await?;
    Ok(Verified { name: name.to_owned(), backend, secret })
}

fn read_backend(file: File) -> io::Result<Backend> {
    let database = Database::open(file)?;
    if !database.is_whole()? {
        let reason = "its checksum is missing or wrong: save it with `etcdctl snapshot save`";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Backend::read(database)
}

/// Runs blocking `work` that reads the file `name`.
async fn read<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let joined = tokio::task::spawn_blocking(work).await;
    joined.map_err(io::Error::other).flatten().map_err(|error| unreadable(name, error))
}

/// Returns the file at `path` if it starts like a database.
pub(crate) fn open(path: &Path) -> Option<File> {
    // Opening a pipe would take its data.
    let file = path.is_file().then(|| File::open(path).ok())??;
    Database::open(file.try_clone().ok()?).ok().map(|_database| file)
}

/// Reads everything that an import would, and returns the revision.
pub(crate) async fn check(file: File, name: &str) -> Result<Revision, Failure> {
    let (revision, _hash) = read(name, move || read_backend(file)?.fingerprint()).await?;
    Ok(revision)
}

/// A database that is known to fit into the cluster.
pub(super) struct Checked {
    name: String,
    log: Arc<dyn ChangeLog>,
}

impl Verified {
    /// Checks the database against the cluster's limits, and writes nothing.
    pub(super) async fn check(self, copy: &mut Copy) -> Result<Checked, Failure> {
        let (name, log): (_, Arc<dyn ChangeLog>) = (self.name, Arc::new(self.backend));
        let warn = |warning| Warning::EtcdSource.print(warning);
        let log = copy.check_log(&log, &name, warn).await.map_err(|error| failure(&name, error))?;
        Ok(Checked { name, log })
    }
}

impl Checked {
    /// Copies the leases and the changes that the cluster does not have yet.
    pub(super) async fn copy(self, copy: &mut Copy) -> Result<(), Failure> {
        if copy.revision() != Revision::FIRST {
            narrate(&format!("resuming an interrupted import after revision {}", copy.revision()));
        }
        let progress = Progress::new(None);
        let show = |done: u64| {
            if done.is_multiple_of(SHOWN_EVERY) {
                progress.show(done, done, "changes");
            }
        };
        copy.copy_log(&self.log, show).await.map_err(|error| failure(&self.name, error))
    }
}
