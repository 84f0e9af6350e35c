//! [`Redacted`]: a value that cannot be printed.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A password, hash, token or key.
///
/// It has no `Display`, and its `Debug` hides the value, so a type that contains it can safely derive `Debug`. It is
/// serialized exactly like `T`.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Redacted<T>(T);

impl<T> Redacted<T> {
    /// Wraps a secret.
    pub const fn new(secret: T) -> Self {
        Self(secret)
    }

    /// Returns the secret, which the caller must not log.
    pub const fn expose(&self) -> &T {
        &self.0
    }
}

impl<T> fmt::Debug for Redacted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}
