//! [`Presence`]: lets a queued write find out whether its caller still waits for it.
//!
//! A write that is proposed after its client has given up may overwrite what that client has written since. So each queue on
//! the way to the log drops the writes whose caller has gone.

use std::sync::{Arc, Weak};

/// The proof that a caller waits. It is dropped with the caller's future.
#[derive(Debug, Default)]
pub struct Presence(Arc<()>);

/// A reference to a [`Presence`].
#[derive(Clone, Debug)]
pub struct Caller(Option<Weak<()>>);

impl Presence {
    /// Returns the reference that travels with the work.
    #[must_use]
    pub fn caller(&self) -> Caller {
        Caller(Some(Arc::downgrade(&self.0)))
    }
}

impl Caller {
    /// The node itself, whose writes are proposed even if nothing waits for their result.
    pub const NODE: Self = Self(None);

    /// Returns whether the caller has stopped waiting.
    #[must_use]
    pub fn has_gone(&self) -> bool {
        self.0.as_ref().is_some_and(|presence| presence.strong_count() == 0)
    }
}
