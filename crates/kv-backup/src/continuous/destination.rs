//! [`Destination`]: the directory or bucket that holds a backup.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, atomic::AtomicU64};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Location;
use object_store::{Error, ObjectStoreExt as _, PutMode, WriteMultipart};
use rustix::fs::Mode;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::bucket::{self, Clients};
use crate::Warning;
use crate::error::BackupError;
use crate::observer::Observer;
use crate::{
    files::{blocking, directory},
    keys::Keys,
    redacted::redacted,
    snapshot::Input,
};

/// Large files are transferred in parts of at least this size.
const PART_BYTES: usize = 8 << 20;
/// S3's limit on the parts of an upload.
const PARTS_MAX: u64 = 10_000;
/// The largest segment or index, each of which is read into memory.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 30;
/// The maximum number of parts in flight.
const PARTS_IN_FLIGHT: usize = 2;
/// The file with which a writer tests a bucket, and tells a destination from its copies.
const PROBE: &str = "probe";
const PROBE_CONTENT: Bytes = Bytes::from_static(b"A test of conditional writes.\n");
/// The age at which the temporary file of an upload to a directory counts as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(60 * 60);

/// The storage of a backup. A write is durable once it has returned, and a file is either complete or absent.
#[derive(Clone, Debug)]
pub struct Destination {
    clients: Clients,
    /// The path or URL, as the user wrote it.
    name: PathBuf,
    is_directory: bool,
    observer: Arc<dyn Observer>,
    keys: Keys,
    /// The lowest number of an index in the last listing.
    pub(super) oldest_index: Arc<AtomicU64>,
    /// The highest number of an index that this process has seen or written.
    pub(super) newest_index: Arc<AtomicU64>,
}

impl Destination {
    /// Opens an existing directory, or a bucket. Makes no request. `observer` follows all work on the backup.
    pub fn open(name: &Path, observer: Arc<dyn Observer>) -> Result<Self, BackupError> {
        let url = as_url(name);
        let clients = match url {
            Some(("s3", location)) => bucket::open(location)?,
            Some((scheme, _)) => {
                return Err(BackupError::usage(
                    format!("{scheme}:// is not supported as a destination"),
                    "name a directory, or s3://BUCKET/PREFIX",
                ));
            }
            None if is_mistyped_url(name) => {
                return Err(BackupError::usage(
                    format!("{} is not a valid URL", redacted(&name.to_string_lossy())),
                    "write s3://BUCKET/PREFIX; for a directory of this name, start with ./",
                ));
            }
            None => {
                let failed = |error| BackupError::io(name.display().to_string(), error);
                fs::read_dir(name).map_err(failed)?;
                let store = LocalFileSystem::new_with_prefix(name);
                let store = Arc::new(store.map_err(|error| failed(error.into()))?.with_fsync(true));
                Clients { general: store.clone(), uploads: store }
            }
        };
        Ok(Self {
            clients,
            name: name.to_owned(),
            is_directory: url.is_none(),
            observer,
            keys: Keys::default(),
            oldest_index: Arc::default(),
            newest_index: Arc::default(),
        })
    }

    /// Like [`open`](Self::open), but creates a missing directory.
    pub fn open_or_create(name: &Path, observer: Arc<dyn Observer>) -> Result<Self, BackupError> {
        if as_url(name).is_none() && !is_mistyped_url(name) {
            // A backup holds password hashes, and `object_store` has no option for the mode of its files.
            rustix::process::umask(Mode::RWXG | Mode::RWXO);
            create_durably(name)
                .map_err(|error| BackupError::io(name.display().to_string(), error))?;
        }
        Self::open(name, observer)
    }

    /// Sets the keys that new files are encrypted to, or that existing ones are decrypted with.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    pub(super) const fn is_directory(&self) -> bool {
        self.is_directory
    }

    /// Fails if a new backup would put plaintext into a bucket, which is usually on someone else's disks.
    pub async fn refuse_new_plaintext(&self) -> Result<(), BackupError> {
        // A backup that exists continues as it is. Its writer checks that against the keys.
        let is_used = async |folder| {
            Ok::<_, BackupError>(!self.list(folder, None, |_file| Some(())).await?.is_empty())
        };
        if self.is_directory
            || self.keys.recipients().is_some()
            || is_used("snapshots").await?
            || is_used("changes").await?
        {
            return Ok(());
        }
        Err(BackupError::usage(
            format!(
                "{} would hold all values and password hashes unencrypted; nothing was written",
                self.name()
            ),
            "pass --encrypt-to with a public key from `age-keygen`, or --no-encryption (KVCTL_NO_ENCRYPTION=true)",
        ))
    }

    /// Fails if this is a directory on a disk that should be mounted, but is not.
    pub(super) fn check_mounted(&self) -> Result<(), BackupError> {
        let Some(point) = crate::platform::missing_mount(&self.name) else { return Ok(()) };
        Err(BackupError::refused(
            format!(
                "{} is empty, and {} is not mounted; nothing was written",
                self.name(),
                point.display()
            ),
            "mount it, or remove it from /etc/fstab",
        ))
    }

    pub(super) const fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Creates an unnamed file for a copy of `file`: in `TMPDIR` or, in a container that has none, in the directory.
    pub(super) fn temporary(&self, file: &str) -> Result<Input, BackupError> {
        let beside =
            || tempfile::tempfile_in(&self.name).map(|it| Input::new(self.name_of(file), it));
        let copy = match Input::temporary(self.name_of(file)) {
            Err(failure) if self.is_directory => beside().map_err(|_also| failure),
            copy => copy,
        };
        Ok(copy?.with_keys(self.keys.clone()))
    }

    pub(super) const fn observer(&self) -> &Arc<dyn Observer> {
        &self.observer
    }

    pub(super) fn note(&self, message: &str) {
        self.observer.note(message);
    }

    pub(super) fn warn(&self, warning: Warning, message: &str) {
        self.observer.warn(warning, message);
    }

    pub(super) fn name(&self) -> String {
        redacted(&self.name.to_string_lossy())
    }

    /// Returns the full name of a file, for messages.
    pub(super) fn name_of(&self, file: &str) -> String {
        Path::new(&self.name()).join(file).display().to_string()
    }

    /// Returns the failure for a file that is missing or damaged. `what` completes the sentence that starts with its name.
    pub(super) fn bad(&self, file: &str, what: &str) -> BackupError {
        BackupError::BadFile { message: format!("{} {what}", self.name_of(file)) }
    }

    pub(super) fn missing(&self, file: &str) -> BackupError {
        self.bad(file, "is missing")
    }

    fn failed(&self, file: &str, error: Error) -> BackupError {
        if self.is_directory {
            BackupError::io(self.name_of(file), error.into())
        } else {
            BackupError::Bucket { message: format!("{}: {error}", self.name_of(file)) }
        }
    }

    /// Like [`failed`](Self::failed), with `advice` if the server has rejected the request for no recognizable reason.
    fn failed_unless(&self, file: &str, error: Error, advice: &str) -> BackupError {
        let is_unexplained = matches!(error, Error::Generic { .. });
        let mut failure = self.failed(file, error);
        if let (BackupError::Bucket { message }, true) = (&mut failure, is_unexplained) {
            *message = format!("{message}; {advice}");
        }
        failure
    }

    async fn read_failed(&self, file: &str, error: Error) -> BackupError {
        // A server may deny a request for a missing file, if the permission to list is limited to a prefix.
        let is_missing = matches!(error, Error::NotFound { .. })
            || matches!(error, Error::PermissionDenied { .. }) && self.is_unlisted(file).await;
        if is_missing { self.missing(file) } else { self.failed(file, error) }
    }

    /// Returns whether a listing shows that a file does not exist.
    async fn is_unlisted(&self, file: &str) -> bool {
        let folder = file.rsplit_once('/').map(|(folder, _name)| Location::from(folder));
        let before = Location::from(&file[..file.len() - 1]);
        let next = self.clients.general.list_with_offset(folder.as_ref(), &before).try_next().await;
        !self.is_directory && next.is_ok_and(|it| it.is_none_or(|it| it.location.as_ref() != file))
    }

    /// Reads a segment or an index. Fails with [`BackupError::BadFile`] if it is missing, as do the other reads.
    pub(super) async fn get(&self, file: &str) -> Result<Bytes, BackupError> {
        let read = match self.clients.general.get(&Location::from(file)).await {
            Ok(found) if found.meta.size > FILE_BYTES_MAX => {
                let [size, max] = [found.meta.size, FILE_BYTES_MAX].map(kv_types::units::show_size);
                return Err(
                    self.bad(file, &format!("is damaged: it has {size}, and the limit is {max}"))
                );
            }
            Ok(found) => found.bytes().await,
            Err(error) => Err(error),
        };
        match read {
            Ok(content) => Ok(content),
            Err(error) => Err(self.read_failed(file, error).await),
        }
    }

    /// Returns whether a file exists.
    pub(super) async fn has(&self, file: &str) -> Result<bool, BackupError> {
        match self.size(file).await {
            Err(BackupError::BadFile { .. }) => Ok(false),
            size => size.map(|_| true),
        }
    }

    /// Treats a directory as a bucket.
    #[cfg(test)]
    pub(super) fn like_bucket(self) -> Self {
        Self { is_directory: false, ..self }
    }

    pub(super) async fn size(&self, file: &str) -> Result<u64, BackupError> {
        match self.clients.general.head(&Location::from(file)).await {
            Ok(found) => Ok(found.size),
            Err(error) => Err(self.read_failed(file, error).await),
        }
    }

    /// Copies a file of any size to a temporary file, in parts.
    pub(super) async fn download(&self, file: &str) -> Result<Input, BackupError> {
        let (location, size) = (Location::from(file), self.size(file).await?);
        let copy = self.temporary(file)?;
        let mut out = copy.rewound().map_err(|error| copy.write_failed(error))?;
        for start in (0..size).step_by(PART_BYTES) {
            let range = start..size.min(start + PART_BYTES as u64);
            let part = match self.clients.general.get_range(&location, range).await {
                Ok(part) => part,
                // The credentials sufficed for its size, so the fault is this file's, and another one may do.
                Err(error @ Error::PermissionDenied { .. }) => {
                    let what = format!("cannot be read, perhaps because it is archived: {error}");
                    return Err(self.bad(file, &what));
                }
                Err(error) => return Err(self.read_failed(file, error).await),
            };
            out.write_all(&part).map_err(|error| copy.write_failed(error))?;
        }
        Ok(copy)
    }

    /// Lists the files in `folder` in any order, or only those that sort after the file `after`. Keeps those whose name
    /// `parse` accepts, with their sizes.
    pub(super) async fn list<T>(
        &self,
        folder: &str,
        after: Option<&str>,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<(T, u64)>, BackupError> {
        if self.is_directory {
            let (path, name) = (self.name.join(folder), self.name_of(folder));
            let entries =
                blocking(move || list_directory(&path).map_err(|it| BackupError::io(name, it)))
                    .await?;
            let found = entries.into_iter().filter_map(|(name, bytes)| {
                let file = format!("{folder}/{name}");
                Some((parse(&file).filter(|_| after.is_none_or(|after| *file > *after))?, bytes))
            });
            return Ok(found.collect());
        }
        let mut files = match after {
            Some(after) => {
                self.clients.general.list_with_offset(Some(&folder.into()), &after.into())
            }
            None => self.clients.general.list(Some(&folder.into())),
        };
        let mut found = Vec::new();
        while let Some(file) = files.try_next().await.map_err(|error| self.failed(folder, error))? {
            found.extend(parse(file.location.as_ref()).map(|parsed| (parsed, file.size)));
        }
        Ok(found)
    }

    pub(super) async fn replace(&self, file: &str, content: Bytes) -> Result<(), BackupError> {
        let written = self.clients.uploads.put(&file.into(), content.into()).await;
        written.map_err(|error| self.failed(file, error))?;
        self.give_to_owner(file);
        Ok(())
    }

    /// Prepares for writing. Returns a number that is the same under any name of this destination, but not for a copy of it.
    pub(super) async fn identify(&self, backup_id: u64) -> Result<u64, BackupError> {
        // Only the storage assigns these, so no copy can preserve them.
        let stamp = if self.is_directory {
            if self.stat_probe().is_err() {
                self.create(PROBE, PROBE_CONTENT).await?;
            }
            let (directory, probe) =
                self.stat_probe().map_err(|it| BackupError::io(self.name_of(PROBE), it))?;
            // Inodes are reused. Not every file system has the time of birth.
            let born = probe.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
            format!("{} {} {}", directory.ino(), probe.ino(), born.unwrap_or_default().as_nanos())
        } else {
            self.check_conditional_writes().await?;
            let probe = self.clients.general.head(&PROBE.into()).await;
            let probe = probe.map_err(|error| self.failed(PROBE, error))?;
            format!("{} {:?}", probe.last_modified.timestamp(), probe.version)
        };
        Ok(xxh3_64_with_seed(stamp.as_bytes(), backup_id).max(1))
    }

    /// Returns the numbers by which releases 0.5.0 and 0.6.0 have identified a directory.
    pub(super) fn former_identities(&self, backup_id: u64) -> impl Iterator<Item = u64> + use<> {
        let of_0_6 = self.stat_probe().ok().map(|(directory, probe)| {
            let stamp = format!(
                "{} {} {}.{}",
                directory.ino(),
                probe.ino(),
                probe.ctime(),
                probe.ctime_nsec()
            );
            xxh3_64_with_seed(stamp.as_bytes(), backup_id).max(1)
        });
        [backup_id].into_iter().chain(of_0_6)
    }

    /// Returns the metadata of a directory and of its probe.
    fn stat_probe(&self) -> io::Result<(fs::Metadata, fs::Metadata)> {
        Ok((fs::metadata(&self.name)?, fs::metadata(self.name.join(PROBE))?))
    }

    /// Fails unless the server refuses to create a file twice, which is all that keeps two writers from forking the chain.
    async fn check_conditional_writes(&self) -> Result<(), BackupError> {
        for _attempt in 0..2 {
            let location = PROBE.into();
            let put = self.clients.uploads.put_opts(
                &location,
                PROBE_CONTENT.into(),
                PutMode::Create.into(),
            );
            match put.await {
                Ok(_created) => {}
                Err(Error::AlreadyExists { .. }) => return Ok(()),
                Err(error) => {
                    let advice = "a bucket with Object Lock needs AWS_CHECKSUM_ALGORITHM=sha256";
                    return Err(self.failed_unless(PROBE, error, advice));
                }
            }
        }
        Err(BackupError::refused(
            format!("the server of {} ignores conditional writes (If-None-Match)", self.name()),
            "two writers could damage the backup unnoticed: upgrade the server, or back up to a directory",
        ))
    }

    /// Hands a file that root has written to the owner of the directory, whose own writer could not read it otherwise.
    fn give_to_owner(&self, file: &str) {
        if self.is_directory
            && rustix::process::geteuid().is_root()
            && let Ok(directory) = fs::metadata(&self.name)
            && directory.uid() != 0
        {
            for part in Path::new(file).ancestors().filter(|it| !it.as_os_str().is_empty()) {
                // A file system that refuses this has already chosen another owner than root.
                drop(lchown(self.name.join(part), Some(directory.uid()), Some(directory.gid())));
            }
        }
    }

    /// Creates a file. Returns false if another process has created it first.
    pub(super) async fn create(&self, file: &str, content: Bytes) -> Result<bool, BackupError> {
        let mode = PutMode::Create.into();
        match self.clients.uploads.put_opts(&file.into(), content.clone().into(), mode).await {
            Ok(_created) => {
                self.give_to_owner(file);
                Ok(true)
            }
            // The request may have been retried after its response was lost.
            Err(Error::AlreadyExists { .. }) => match self.get(file).await {
                Ok(existing) => Ok(existing == content),
                // S3 also reports a conflict with a request that is still in flight.
                Err(BackupError::BadFile { .. }) => Ok(false),
                Err(failure) => Err(failure),
            },
            Err(error) => Err(self.failed(file, error)),
        }
    }

    /// Writes a file of any size, in parts.
    pub(super) async fn upload(&self, file: &str, content: &Input) -> Result<(), BackupError> {
        let failed = |error| self.failed(file, error);
        let unreadable = |error| BackupError::io(content.name.clone(), error);
        let content = content.rewound().map_err(unreadable)?;
        let part_bytes = part_bytes(content.metadata().map_err(unreadable)?.len());
        let upload = self.clients.uploads.put_multipart(&file.into()).await.map_err(failed)?;
        let mut parts = WriteMultipart::new_with_chunk_size(upload, part_bytes);
        let sent = async {
            loop {
                parts.wait_for_capacity(PARTS_IN_FLIGHT).await.map_err(failed)?;
                let mut part = Vec::with_capacity(part_bytes);
                let read = (&content).take(part_bytes as u64).read_to_end(&mut part);
                if read.map_err(unreadable)? == 0 {
                    return Ok(());
                }
                parts.put(part.into());
            }
        };
        if let Err(failure) = sent.await {
            // The first error is the one to report.
            drop(parts.abort().await);
            return Err(failure);
        }
        parts.finish().await.map_err(failed)?;
        self.give_to_owner(file);
        Ok(())
    }

    /// Deletes files of `folder`, some of which may be gone already.
    pub(super) async fn delete(
        &self,
        folder: &str,
        files: impl Iterator<Item = String> + Send + 'static,
    ) -> Result<(), BackupError> {
        let locations = stream::iter(files).map(|file| Ok(file.into())).boxed();
        let mut results = self.clients.general.delete_stream(locations);
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => {
                    let advice =
                        "a server without DeleteObjects needs AWS_DISABLE_BULK_DELETE=true";
                    return Err(self.failed_unless(folder, error, advice));
                }
            }
        }
        Ok(())
    }

    /// Deletes the partial files that killed processes have left in a folder of a directory. `object_store` calls them
    /// `NAME#N`, and does not list them.
    pub(super) async fn delete_abandoned(&self, folder: &str) -> Result<(), BackupError> {
        if !self.is_directory {
            return Ok(());
        }
        let (path, name) = (self.name.join(folder), self.name_of(folder));
        let delete = move || {
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                if [".zst#", ".age#"]
                    .iter()
                    .any(|it| entry.file_name().to_string_lossy().contains(it))
                    && entry.metadata()?.modified()?.elapsed().is_ok_and(|it| it > ABANDONED_AFTER)
                {
                    fs::remove_file(entry.path())?;
                }
            }
            io::Result::Ok(())
        };
        blocking(move || match delete() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(BackupError::io(name, error))
            }
            Ok(()) | Err(_) => Ok(()),
        })
        .await
    }
}

/// Splits a URL into its scheme and the rest.
fn as_url(name: &Path) -> Option<(&str, &str)> {
    name.to_str()?.split_once("://")
}

/// Returns whether a name that is not a URL was meant to be one.
fn is_mistyped_url(name: &Path) -> bool {
    name.to_string_lossy().to_lowercase().starts_with("s3:")
}

/// Creates a directory and its missing parents, so that they survive a power loss.
fn create_durably(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }
    let parent = directory(path);
    if parent != path {
        create_durably(parent)?;
    }
    fs::create_dir_all(path)?;
    File::open(parent)?.sync_all()
}

/// Returns the names and sizes of the files in `path`. Unlike `LocalFileSystem`, it includes one whose inode is unreadable, so
/// that reading this file fails, rather than the whole listing.
fn list_directory(path: &Path) -> io::Result<Vec<(String, u64)>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let bytes = match fs::metadata(entry.path()) {
            Ok(found) if found.is_dir() => continue,
            Ok(found) => found.len(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(_) => 0,
        };
        files.extend(entry.file_name().into_string().map(|name| (name, bytes)));
    }
    Ok(files)
}

/// Returns the size of the parts in which a file is uploaded.
fn part_bytes(file_bytes: u64) -> usize {
    usize::try_from(file_bytes.div_ceil(PARTS_MAX)).unwrap_or(usize::MAX).max(PART_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_grow_only_once_there_would_be_too_many() {
        let largest = PARTS_MAX * PART_BYTES as u64;
        assert_eq!(
            [0, largest, largest + 1].map(part_bytes),
            [PART_BYTES, PART_BYTES, PART_BYTES + 1]
        );
        assert_eq!((5_u64 << 40).div_ceil(part_bytes(5 << 40) as u64), PARTS_MAX);
    }
}
