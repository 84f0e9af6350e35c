//! [`Reload`]: keeps a client's connector current with its files.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

use super::{Identity, TlsError};

/// Tells one version of a file from the next: its inode, its size, and the time of its last change.
type Version = Option<(u64, u64, i64, i64)>;

/// Builds a `T` from a CA file and an identity.
pub(super) type Build<T> = fn(&Path, Option<&Identity>) -> Result<T, TlsError>;

/// A value that is built again once one of its files has changed.
#[derive(Debug)]
pub(super) struct Reload<T> {
    ca: PathBuf,
    identity: Option<Identity>,
    build: Build<T>,
    current: Mutex<(Vec<Version>, T)>,
}

impl<T: Clone> Reload<T> {
    pub(super) fn new(
        ca: &Path,
        identity: Option<&Identity>,
        build: Build<T>,
    ) -> Result<Self, TlsError> {
        let current = Mutex::new((versions(ca, identity), build(ca, identity)?));
        Ok(Self { ca: ca.to_owned(), identity: identity.cloned(), build, current })
    }

    /// Returns the value for the files as they are now. While they are unusable, as when only one of a certificate and its key
    /// has been replaced, it returns the last good one.
    pub(super) fn current(&self) -> T {
        let (found, mut current) =
            (versions(&self.ca, self.identity.as_ref()), self.current.lock());
        if found != current.0
            && let Ok(rebuilt) = self.rebuild()
        {
            *current = (found, rebuilt);
        }
        current.1.clone()
    }

    fn rebuild(&self) -> Result<T, TlsError> {
        let renewed = match self.identity.as_ref().and_then(Identity::files) {
            Some([cert, key]) => Some(Identity::read_any_mode(cert, key)?.0),
            None => None,
        };
        (self.build)(&self.ca, renewed.as_ref().or(self.identity.as_ref()))
    }
}

fn versions(ca: &Path, identity: Option<&Identity>) -> Vec<Version> {
    let version =
        |file| fs::metadata(file).ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()));
    identity.and_then(Identity::files).into_iter().flatten().chain([ca]).map(version).collect()
}
