//! [`Observer`]: how a program follows the work of this crate.

use std::fmt;

/// Receives the messages and the progress of long operations, from any thread.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Reports an event to the operator.
    fn note(&self, message: &str);

    /// Reports a problem that the operation survives.
    fn warn(&self, caveat: Caveat, message: &str);

    /// Starts a task of `total` steps, if that is known. The task ends when the result is dropped.
    fn progress(&self, total: Option<u64>) -> Box<dyn Progress>;
}

/// The kind of a problem that an operation survives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caveat {
    /// A file is damaged or missing, and another one stands in.
    Damage,
    /// A step of a running backup has failed, and is retried.
    Retry,
    /// Changes were lost before they were saved.
    Gap,
    /// A new backup begins, although the cluster knows one under another name.
    EmptyDestination,
    /// The retention period is unknown.
    UnknownRetention,
    /// The existing files are encrypted to another key, or not at all.
    EarlierEncryption,
    /// A wrong or missing time blurs which revisions a time selects.
    Clocks,
    /// The cluster holds no history for a backup.
    UnheldHistory,
    /// A restore brings back users or certificates that were withdrawn later.
    EarlierAccess,
    /// A snapshot leaves out the users and roles.
    OmittedUsers,
    /// Users or authentication changed close to the point to restore.
    UncertainAccess,
}

/// The progress of one task.
pub trait Progress: Send + Sync {
    /// Reports that the task has taken `steps`, and processed `done` of its `things`, which is a plural noun.
    fn show(&self, steps: u64, done: u64, things: &str);
}
