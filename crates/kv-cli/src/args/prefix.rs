//! [`Prefix`]: the one way in which a prefix that a person has typed is read.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use kv_formats::diff::escape;
use kv_types::KeyRange;

const UNSET: &str = "if it comes from a variable, check that it is set";

/// The bytes with which keys start.
///
/// Permissions and errors print a prefix as `shop/*`, so a final asterisk is not part of it, and `a**` is the prefix `a*`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Prefix(pub(crate) Bytes);

impl Prefix {
    pub(crate) fn new(typed: &[u8]) -> Self {
        Self(match typed.strip_suffix(b"*") {
            Some(printed) => unescape(printed).unwrap_or_else(|| printed.to_vec()).into(),
            None => Bytes::copy_from_slice(typed),
        })
    }

    /// Like [`new`](Self::new), for a command that must not take an unset variable for every key. `otherwise` is the way to
    /// select those.
    pub(crate) fn narrow(typed: &[u8], otherwise: &str) -> Result<Self, String> {
        let prefix = Self::new(typed);
        if prefix.0.is_empty() {
            return Err(format!("the prefix is empty; {UNSET}; for every key, {otherwise}"));
        }
        Ok(prefix)
    }

    /// Returns the parser of an argument that [`narrow`](Self::narrow) reads.
    pub(super) fn narrow_parser(otherwise: &'static str) -> impl TypedValueParser<Value = Self> {
        OsStringValueParser::new().try_map(move |typed| Self::narrow(&typed.into_vec(), otherwise))
    }

    pub(crate) fn range(&self) -> KeyRange {
        KeyRange::prefix(self.0.clone())
    }

    /// Returns the advice for a key that does not exist, if it looks like a prefix.
    pub(crate) fn hint_for(key: &[u8]) -> Option<String> {
        matches!(key.last(), Some(b'/' | b'*'))
            .then(|| format!("hint: for the keys below it, use --prefix {}", Self::new(key)))
    }
}

impl From<OsString> for Prefix {
    fn from(typed: OsString) -> Self {
        Self::new(&typed.into_vec())
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape(&self.0))
    }
}

/// Reverses `escape_ascii`, unless `printed` cannot be its result, like most Windows paths.
fn unescape(printed: &[u8]) -> Option<Vec<u8>> {
    let (mut bytes, mut rest) = (Vec::new(), printed);
    while !rest.is_empty() {
        let (byte, after) = (0..=u8::MAX).find_map(|byte| {
            Some((byte, rest.strip_prefix(&*Vec::from_iter(byte.escape_ascii()))?))
        })?;
        bytes.push(byte);
        rest = after;
    }
    Some(bytes)
}

/// Parses the prefix for a file's keys. Without a separator, `app` would also cover the keys of `app-test`.
pub(super) fn key_prefix(typed: &str) -> Result<String, String> {
    let prefix = String::from_utf8(Prefix::new(typed.as_bytes()).0.into());
    let prefix = prefix.map_err(|_invalid| "the prefix is not UTF-8")?;
    check_separator(&prefix).map(|()| prefix)
}

/// Fails unless the names in a file can follow `prefix`.
pub(crate) fn check_separator(prefix: &str) -> Result<(), String> {
    match prefix.chars().last() {
        None => Err(format!("the prefix is empty; {UNSET}")),
        Some(last) if last.is_ascii_punctuation() => Ok(()),
        Some(_) => Err(format!(
            "end the prefix with a separator, as in {}/",
            prefix.trim_end().trim_end_matches('/')
        )),
    }
}

/// Returns the parser of a key, a name or a pattern, which would select nothing if it were empty.
pub(super) fn not_empty() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().try_map(|typed| {
        if typed.is_empty() { Err(format!("it is empty; {UNSET}")) } else { Ok(typed) }
    })
}

#[cfg(test)]
mod tests {
    use kv_types::Permission;

    use super::*;

    #[test]
    fn printed_prefix_reads_back() {
        for prefix in [&b"shop/"[..], b"a*", b"*", "é/".as_bytes(), b"a\\n\n'\"", b"\xfe"] {
            let printed = Permission::Read(KeyRange::prefix(prefix)).to_string();
            assert_eq!(Prefix::new(printed.trim_prefix("read ").as_bytes()).0, prefix, "{printed}");
        }
    }

    #[test]
    fn other_text_is_literal() {
        for (typed, prefix) in
            [(r"a\n", r"a\n"), ("a*/", "a*/"), (r"C:\new\*", r"C:\new\"), ("é/*", "é/")]
        {
            assert_eq!(Prefix::new(typed.as_bytes()).0, prefix);
        }
    }
}
