//! The failures of a command, and their exit codes.

use std::io;

use kv_backup::BackupError;
use kv_client::{Effect, Error, ErrorKind};

/// The reason why a command did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A negative result, such as a missing key: exit 1. Any message has already been printed.
    No,
    /// A check found a problem: exit 6. The report has already been printed.
    Problem,
    /// No node responded: exit 3. The report has already been printed.
    NoResponse,
    /// Bad usage or input, detected locally.
    Usage { message: String, hint: String },
    /// A failed write.
    Write(Error),
    /// A failed read, which never has an effect.
    Read(Error),
    /// A transient failure of an import: exit 3. Running it again is safe.
    Import(Error),
    /// A line of an import that the cluster refuses.
    Line { place: String, error: Error },
    /// A damaged or invalid file: exit 6.
    BadFile { message: String },
    /// A local I/O error.
    Io { what: String, error: io::Error },
    /// A failed request to an S3 bucket: exit 7.
    Bucket { message: String },
    /// A command could not be started: exit 127 if it was not found and 126 otherwise, as in a shell.
    NotRun { command: String, error: io::Error },
    /// Standard output was closed: exit 0, silently.
    OutputClosed,
    /// The exit code of the command that ran under a lock, or 128 plus a signal number.
    Command(u8),
    /// SIGINT.
    Interrupted,
}

/// Classifies an error of an import or a restore. Both can be repeated, so all transient errors get exit code 3.
pub(crate) fn failed(error: Error) -> Failure {
    let refused = matches!(
        error.kind(),
        ErrorKind::TooLarge | ErrorKind::BadInput | ErrorKind::Refused | ErrorKind::Denied
    );
    if refused || lacks_capacity(&error) { Failure::Write(error) } else { Failure::Import(error) }
}

/// Returns whether a write has hit a quota or a limit that a retry cannot overcome.
fn lacks_capacity(error: &Error) -> bool {
    error.kind() == ErrorKind::NoSpace
        || error.kind() == ErrorKind::LimitExceeded && !error.is_retryable()
}

impl Failure {
    pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Usage { message: message.into(), hint: hint.into() }
    }

    /// The cluster is not in the state that the command needs; nothing was changed.
    pub(crate) fn refused(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Write(Error::new(ErrorKind::Refused, Effect::None, message, hint))
    }

    pub(crate) fn io(what: impl Into<String>, error: io::Error) -> Self {
        Self::Io { what: what.into(), error }
    }

    /// Returns the failure for a signal, with the exit code that a shell would report.
    pub(crate) fn stopped_by(signal: i32) -> Self {
        Self::Command(u8::try_from(signal).map_or(1, |signal| 128 | signal))
    }

    /// Converts an error from writing to standard output.
    pub(crate) fn output(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Self::OutputClosed
        } else {
            Self::io("cannot write to standard output", error)
        }
    }

    /// Makes a closed output an error, for a command whose exit code 0 would claim that its work is done.
    pub(crate) fn unfinished(self) -> Self {
        if matches!(self, Self::OutputClosed) {
            Self::io(
                "cannot print the preview, so nothing was written",
                io::ErrorKind::BrokenPipe.into(),
            )
        } else {
            self
        }
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::OutputClosed => 0,
            Self::No => 1,
            Self::Usage { .. } => 2,
            Self::NoResponse | Self::Import(_) => 3,
            Self::Write(error) | Self::Read(error) | Self::Line { error, .. } => code_of(error),
            Self::Problem | Self::BadFile { .. } => 6,
            Self::Io { .. } | Self::Bucket { .. } => 7,
            Self::NotRun { error, .. } if error.kind() == io::ErrorKind::NotFound => 127,
            Self::NotRun { .. } => 126,
            Self::Command(code) => *code,
            Self::Interrupted => 130,
        }
    }

    /// Returns the error to print, if any.
    pub(crate) fn report(&self) -> Option<Report> {
        let local = |error: String, kind, hint: &str| Report {
            error,
            kind,
            effect: "none",
            retryable: false,
            hint: hint.to_owned(),
        };
        let cluster = |text, error: &Error| Report {
            error: text,
            kind: error.kind().as_str(),
            effect: error.effect().as_str(),
            retryable: error.is_retryable(),
            hint: error.hint().to_owned(),
        };
        match self {
            Self::No
            | Self::Problem
            | Self::NoResponse
            | Self::OutputClosed
            | Self::Command(_)
            | Self::Interrupted => None,
            Self::Usage { message, hint } => Some(local(message.clone(), "bad_input", hint)),
            Self::Write(error) | Self::Read(error) | Self::Import(error) => {
                Some(cluster(error.to_string(), error))
            }
            Self::Line { place, error } => Some(cluster(format!("{place}: {error}"), error)),
            Self::BadFile { message } => {
                Some(local(message.clone(), "bad_file", "use another copy of the file"))
            }
            Self::Io { what, error } => {
                Some(local(format!("{what}: {error}"), "local_io", "check the path and the disk"))
            }
            Self::Bucket { message } => {
                let hint = "check that the bucket exists, and the AWS_* variables";
                Some(local(message.clone(), "local_io", hint))
            }
            Self::NotRun { command, error } => {
                let hint = "check that it is in PATH, or give its path, and that it is executable";
                Some(local(format!("{command}: {error}"), "local_io", hint))
            }
        }
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Usage { message, hint } => Self::Usage { message, hint },
            BackupError::Write(error) => Self::Write(error),
            BackupError::Read(error) => Self::Read(error),
            BackupError::BadFile { message } => Self::BadFile { message },
            BackupError::Io { what, error } => Self::Io { what, error },
            BackupError::Bucket { message } => Self::Bucket { message },
        }
    }
}

/// The printed form of an error.
#[derive(serde::Serialize, Debug)]
pub(crate) struct Report {
    pub(crate) error: String,
    pub(crate) kind: &'static str,
    pub(crate) effect: &'static str,
    pub(crate) retryable: bool,
    pub(crate) hint: String,
}

fn code_of(error: &Error) -> u8 {
    if error.effect() == Effect::Unknown {
        return 5;
    }
    match error.kind() {
        ErrorKind::BadInput => 2,
        ErrorKind::TooLarge
        | ErrorKind::Compacted
        | ErrorKind::Refused
        | ErrorKind::NoSpace
        | ErrorKind::LimitExceeded
        | ErrorKind::LeaseNotFound
        | ErrorKind::LockLost
        | ErrorKind::Unsupported
        | ErrorKind::Denied => 4,
        ErrorKind::ConditionFailed => 1,
        ErrorKind::OutcomeUnknown => 5,
        ErrorKind::NoLeader
        | ErrorKind::Unavailable
        | ErrorKind::Timeout
        | ErrorKind::Overloaded
        | ErrorKind::FutureRevision
        | ErrorKind::TooStale
        | ErrorKind::Storage
        | ErrorKind::Protocol
        | ErrorKind::Closed
        | ErrorKind::AnotherCluster => 3,
        // The enum is non-exhaustive. clippy reports a variant that is missing above.
        _ => 3,
    }
}
