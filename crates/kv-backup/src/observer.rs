//! [`Observer`]: how a program follows the work of this crate.

use std::fmt;

use kv_types::units::Warning;

/// Receives the messages and the progress of long operations, from any thread.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Reports an event to the operator.
    fn note(&self, message: &str);

    /// Reports a problem that the operation survives.
    fn warn(&self, warning: Warning, message: &str);

    /// Starts a task of `total` steps, if that is known. The task ends when the result is dropped.
    fn progress(&self, total: Option<u64>) -> Box<dyn Progress>;
}

/// The progress of one task.
pub trait Progress: Send + Sync {
    /// Reports that the task has taken `steps`, and processed `done` of its `things`, which is a plural noun.
    fn show(&self, steps: u64, done: u64, things: &str);
}
