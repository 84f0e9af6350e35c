//! [`Destination`]: the directory or bucket that holds a backup.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Location;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode, WriteMultipart};
use rustix::fs::Mode;

use crate::error::BackupError;
use crate::observer::Observer;
use crate::{
    files::{blocking, directory},
    snapshot::Input,
};

/// Large files are transferred in parts of this size. S3 allows 10,000 parts.
const PART_BYTES: usize = 8 << 20;
/// The age at which the temporary file of an upload to a directory counts as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(60 * 60);

/// The storage of a backup. A write is durable once it has returned, and a file is either complete or absent.
#[derive(Clone, Debug)]
pub struct Destination {
    store: Arc<dyn ObjectStore>,
    /// The path or URL, as the user wrote it.
    name: PathBuf,
    is_directory: bool,
    observer: Arc<dyn Observer>,
}

impl Destination {
    /// Opens an existing directory, or a bucket. Makes no request. `observer` follows all work on the backup.
    pub fn open(name: &Path, observer: Arc<dyn Observer>) -> Result<Self, BackupError> {
        let url = as_url(name);
        let store = match url {
            Some(("s3", location)) => s3(location)?,
            Some((scheme, _)) => {
                return Err(BackupError::usage(
                    format!("{scheme}:// is not supported as a destination"),
                    "name a directory, or s3://BUCKET/PREFIX",
                ));
            }
            None => {
                let failed = |error| BackupError::io(name.display().to_string(), error);
                fs::read_dir(name).map_err(failed)?;
                let store = LocalFileSystem::new_with_prefix(name);
                Arc::new(store.map_err(|error| failed(error.into()))?.with_fsync(true))
            }
        };
        Ok(Self { store, name: name.to_owned(), is_directory: url.is_none(), observer })
    }

    /// Like [`open`](Self::open), but creates a missing directory.
    pub fn open_or_create(name: &Path, observer: Arc<dyn Observer>) -> Result<Self, BackupError> {
        if as_url(name).is_none() {
            // A backup holds password hashes, and `object_store` has no option for the mode of its files.
            rustix::process::umask(Mode::RWXG | Mode::RWXO);
            create_durably(name)
                .map_err(|error| BackupError::io(name.display().to_string(), error))?;
        }
        Self::open(name, observer)
    }

    pub(super) const fn observer(&self) -> &Arc<dyn Observer> {
        &self.observer
    }

    pub(super) fn note(&self, message: &str) {
        self.observer.note(message);
    }

    pub(super) fn name(&self) -> String {
        self.name.display().to_string()
    }

    /// Returns the full name of a file, for messages.
    pub(super) fn name_of(&self, file: &str) -> String {
        self.name.join(file).display().to_string()
    }

    /// Returns the failure for a file that is missing or damaged. `what` completes the sentence that starts with its name.
    pub(super) fn bad(&self, file: &str, what: &str) -> BackupError {
        BackupError::BadFile { message: format!("{} {what}", self.name_of(file)) }
    }

    pub(super) fn missing(&self, file: &str) -> BackupError {
        self.bad(file, "is missing")
    }

    pub(super) fn failed(&self, file: &str, error: Error) -> BackupError {
        if self.is_directory {
            BackupError::io(self.name_of(file), error.into())
        } else {
            BackupError::Bucket { message: format!("{}: {error}", self.name_of(file)) }
        }
    }

    fn read_failed(&self, file: &str, error: Error) -> BackupError {
        if let Error::NotFound { .. } = error {
            self.missing(file)
        } else {
            self.failed(file, error)
        }
    }

    /// Reads a small file. Fails with [`BackupError::BadFile`] if it is missing, as do the other reads.
    pub(super) async fn get(&self, file: &str) -> Result<Bytes, BackupError> {
        let read = async { self.store.get(&Location::from(file)).await?.bytes().await };
        read.await.map_err(|error| self.read_failed(file, error))
    }

    pub(super) async fn size(&self, file: &str) -> Result<u64, BackupError> {
        let found = self.store.head(&Location::from(file)).await;
        found.map(|it| it.size).map_err(|error| self.read_failed(file, error))
    }

    /// Copies a file of any size to a temporary file, in parts, since the timeout of a request includes its body.
    pub(super) async fn download(&self, file: &str) -> Result<Input, BackupError> {
        let (location, size) = (Location::from(file), self.size(file).await?);
        let copy = Input::temporary(self.name_of(file))?;
        let mut out = copy.rewound().map_err(|error| copy.write_failed(error))?;
        for start in (0..size).step_by(PART_BYTES) {
            let part = self.store.get_range(&location, start..size.min(start + PART_BYTES as u64));
            let part = part.await.map_err(|error| self.read_failed(file, error))?;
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
        let mut files = match after {
            Some(after) => self.store.list_with_offset(Some(&folder.into()), &after.into()),
            None => self.store.list(Some(&folder.into())),
        };
        let mut found = Vec::new();
        while let Some(file) = files.try_next().await.map_err(|error| self.failed(folder, error))? {
            found.extend(parse(file.location.as_ref()).map(|parsed| (parsed, file.size)));
        }
        Ok(found)
    }

    pub(super) async fn replace(&self, file: &str, content: Bytes) -> Result<(), BackupError> {
        let written = self.store.put(&file.into(), content.into()).await;
        written.map(drop).map_err(|error| self.failed(file, error))
    }

    /// Creates a file. Returns false if another process has created it first.
    pub(super) async fn create(&self, file: &str, content: Bytes) -> Result<bool, BackupError> {
        let mode = PutMode::Create.into();
        match self.store.put_opts(&file.into(), content.clone().into(), mode).await {
            Ok(_created) => Ok(true),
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

    /// Starts writing a file of any size.
    pub(super) async fn upload(&self, file: &str) -> Result<WriteMultipart, BackupError> {
        let upload = self.store.put_multipart(&file.into()).await;
        let upload = upload.map_err(|error| self.failed(file, error))?;
        Ok(WriteMultipart::new_with_chunk_size(upload, PART_BYTES))
    }

    /// Deletes files of `folder`, some of which may be gone already.
    pub(super) async fn delete(
        &self,
        folder: &str,
        files: impl Iterator<Item = String> + Send + 'static,
    ) -> Result<(), BackupError> {
        let locations = stream::iter(files).map(|file| Ok(file.into())).boxed();
        let mut results = self.store.delete_stream(locations);
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed(folder, error)),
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
                if entry.file_name().to_string_lossy().contains(".zst#")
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

#[cfg(feature = "s3")]
fn s3(location: &str) -> Result<Arc<dyn ObjectStore>, BackupError> {
    use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
    use object_store::prefix::PrefixStore;
    use object_store::{ClientConfigKey, RetryConfig};

    let invalid = |reason: String| {
        let hint = "name s3://BUCKET/PREFIX, and check the AWS_* variables";
        BackupError::usage(format!("s3://{}: {reason}", redacted(location)), hint)
    };
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if bucket.is_empty() || !bucket.chars().all(is_allowed) {
        return Err(invalid("the bucket name is invalid".to_owned()));
    }
    let prefix = Location::parse(prefix).map_err(|error| invalid(error.to_string()))?;
    let builder = AmazonS3Builder::from_env();
    let setting = |key| builder.get_config_value(&key);
    // `object_store` panics on the first request if its URL is malformed.
    if let Some(endpoint) = setting(Key::S3Endpoint).or_else(|| setting(Key::Endpoint)) {
        // The error of each request would show them.
        if endpoint.contains('@') {
            return Err(BackupError::usage(
                "the URL of the S3 endpoint must not contain credentials",
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead",
            ));
        }
        let url = reqwest::Url::parse(&endpoint).ok().filter(|_| !endpoint.contains(' '));
        let allows_http = setting(Key::Client(ClientConfigKey::AllowHttp));
        match url.as_ref().map(reqwest::Url::scheme) {
            Some("http") if allows_http.is_none_or(|it| it == "false") => {
                return Err(BackupError::usage(
                    format!("the S3 endpoint {endpoint} is not encrypted"),
                    "use https://, or set AWS_ALLOW_HTTP=true on a trusted network",
                ));
            }
            Some("http" | "https") => {}
            Some(_) | None => {
                return Err(invalid(format!("the endpoint {endpoint:?} is not an https:// URL")));
            }
        }
    }
    // This fails only if a provider is installed already.
    #[expect(deprecated, reason = "`ring` has no post-quantum algorithms, but builds in seconds")]
    drop(rustls::crypto::ring::default_provider().install_default());
    // A few seconds of retries. `backup run` retries for longer, and reports that it does.
    let retry = RetryConfig { max_retries: 6, ..RetryConfig::default() };
    let bucket = builder.with_bucket_name(bucket).with_retry(retry).build();
    Ok(Arc::new(PrefixStore::new(bucket.map_err(|error| invalid(error.to_string()))?, prefix)))
}

/// Hides the credentials in a URL without its scheme. They end at the last `@`, since a secret key may contain `/`.
#[cfg(feature = "s3")]
fn redacted(location: &str) -> String {
    location.rsplit_once('@').map_or_else(|| location.to_owned(), |(_, rest)| format!("***@{rest}"))
}

#[cfg(not(feature = "s3"))]
fn s3(_location: &str) -> Result<Arc<dyn ObjectStore>, BackupError> {
    Err(BackupError::usage(
        "this kvctl was built without S3 support",
        "install kv-client with its default features, or with the feature `s3`",
    ))
}
