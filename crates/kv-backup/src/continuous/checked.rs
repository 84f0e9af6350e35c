//! [`Checked`]: a file of a backup that may be missing or damaged.

use crate::error::BackupError;

/// The result of reading a file that may be missing or damaged. The error is a message that names the file.
pub(super) type Checked<T> = Result<T, String>;

/// Separates a missing or damaged file from a failure to access it.
pub(super) fn checked<T>(result: Result<T, BackupError>) -> Result<Checked<T>, BackupError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(BackupError::BadFile { message }) => Ok(Err(message)),
        Err(failure) => Err(failure),
    }
}
