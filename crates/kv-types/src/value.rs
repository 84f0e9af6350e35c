//! Accessors for values that hold text.

use std::fmt::Display;
use std::str::{self, FromStr};

use bytes::Bytes;

use crate::KeyValue;

/// The error for a value that cannot be parsed as the expected type.
///
/// ```
/// # let found = kv_types::KeyValue {
/// #     key: "retries".into(),
/// #     value: "three".into(),
/// #     create_revision: kv_types::Revision(2),
/// #     mod_revision: kv_types::Revision(2),
/// #     version: 1,
/// #     lease: kv_types::LeaseId::NONE,
/// # };
/// let error = found.parse::<u32>().expect_err("it is a word");
/// assert_eq!(error.to_string(), r#"the value of b"retries" is not a u32: invalid digit found in string"#);
/// ```
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the value of {key:?} is not {expected}")]
pub struct ValueError {
    key: Bytes,
    expected: String,
}

impl KeyValue {
    /// Returns the value as a string.
    ///
    /// # Errors
    /// The value is not UTF-8.
    pub fn text(&self) -> Result<&str, ValueError> {
        str::from_utf8(&self.value).map_err(|error| self.error(format!("text: {error}")))
    }

    /// Parses the value as a number, or any other [`FromStr`] type.
    ///
    /// # Errors
    /// The value is not UTF-8, or not a valid `T`.
    pub fn parse<T: FromStr<Err: Display>>(&self) -> Result<T, ValueError> {
        self.text()?.parse().map_err(|error| {
            let name = std::any::type_name::<T>();
            let name = name.rsplit("::").next().unwrap_or(name);
            self.error(format!("a {name}: {error}"))
        })
    }

    fn error(&self, expected: String) -> ValueError {
        ValueError { key: self.key.clone(), expected }
    }
}
