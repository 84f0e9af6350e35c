//! Conversions and constructors for keys, values and key ranges.
//!
//! Limits that can be configured are checked by the nodes. Those of the data model, such as the length of a key, are also
//! checked here, before anything is sent.

use bytes::Bytes;
use kv_types::KeyRange;

use crate::error::{Effect, Error, ErrorKind, Result, bytes_text};

/// The maximum length of a key in bytes.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{ErrorKind, KEY_BYTES_MAX};
///
/// kv.put("k".repeat(KEY_BYTES_MAX), "").await?;
/// let error = kv.put("k".repeat(KEY_BYTES_MAX + 1), "").await.expect_err("the key is too long");
/// assert_eq!(error.kind(), ErrorKind::TooLarge);
/// # Ok(()) });
/// ```
pub const KEY_BYTES_MAX: usize = 4096;

/// The largest value, in bytes, that nodes can be configured to accept.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{ErrorKind, VALUE_BYTES_MAX};
///
/// let error = kv.put("key-01", vec![0; VALUE_BYTES_MAX + 1]).await.expect_err("too large anywhere");
/// assert_eq!(error.kind(), ErrorKind::TooLarge);
/// # Ok(()) });
/// ```
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// Types that can be used as keys and values: strings and byte strings, borrowed or owned.
///
/// Owned ones and [`Bytes`] are not copied.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use bytes::Bytes;
///
/// kv.put("text", "content".to_owned()).await?;
/// kv.put(b"\x00\xff", [1, 2, 3]).await?;
/// kv.put(Bytes::from_static(b"shared"), vec![0; 1000]).await?;
/// # Ok(()) });
/// ```
pub trait IntoBytes {
    /// Converts the value to bytes. [Example](Self)
    fn into_bytes(self) -> Bytes;
}

impl IntoBytes for Bytes {
    fn into_bytes(self) -> Bytes {
        self
    }
}

impl IntoBytes for &Bytes {
    fn into_bytes(self) -> Bytes {
        self.clone()
    }
}

impl IntoBytes for String {
    fn into_bytes(self) -> Bytes {
        Bytes::from(self)
    }
}

impl IntoBytes for Vec<u8> {
    fn into_bytes(self) -> Bytes {
        Bytes::from(self)
    }
}

impl IntoBytes for &str {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_bytes())
    }
}

impl IntoBytes for &String {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_bytes())
    }
}

impl IntoBytes for &[u8] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl IntoBytes for &Vec<u8> {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes for &[u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

/// Returns the range of all keys that start with `prefix`; every key if it is empty.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::prefix;
///
/// kv.put("city/NL/Delft", "103163").await?;
/// kv.put("city/NO/Narvik", "21580").await?;
/// assert_eq!(kv.count(prefix("city/NL/")).await?.count, 1);
/// assert_eq!(kv.count(prefix("city/N")).await?.count, 2);
/// # Ok(()) });
/// ```
#[must_use]
pub fn prefix(prefix: impl IntoBytes) -> KeyRange {
    KeyRange::prefix(prefix.into_bytes())
}

/// Returns the range of a single key, for calls that require ranges, such as [`watch`](crate::Client::watch).
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use futures::StreamExt as _;
/// use kv_client::{WatchEvent, only};
///
/// kv.put("mode", "on").await?;
/// let mut mode = kv.watch(only("mode")).with_initial_state().await?;
/// let Some(WatchEvent::State { items, .. }) = mode.next().await.transpose()? else {
///     return Err("the state comes first".into());
/// };
/// assert_eq!(items[0].value, "on");
/// # Ok(()) });
/// ```
#[must_use]
pub fn only(key: impl IntoBytes) -> KeyRange {
    let start = key.into_bytes();
    let end = Some([&*start, &[0]].concat().into());
    KeyRange { start, end }
}

/// Returns the range of all keys.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// kv.put("key-01", "content 01").await?;
/// assert_eq!(kv.delete(kv_client::all()).await?.count, 1);
/// # Ok(()) });
/// ```
#[must_use]
pub fn all() -> KeyRange {
    KeyRange { start: Bytes::new(), end: None }
}

/// Returns the range from `start` (inclusive) to `end` (exclusive).
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::between;
///
/// kv.put("log/2026-01-31", "").await?;
/// kv.put("log/2026-02-01", "").await?;
/// assert_eq!(kv.count(between("log/2026-01", "log/2026-02")).await?.count, 1);
/// # Ok(()) });
/// ```
#[must_use]
pub fn between(start: impl IntoBytes, end: impl IntoBytes) -> KeyRange {
    KeyRange { start: start.into_bytes(), end: Some(end.into_bytes()) }
}

/// Returns the range from `start` (inclusive) to the end of the keyspace.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::starting_at;
///
/// kv.put("log/2026-01-31", "").await?;
/// kv.put("log/2026-02-01", "").await?;
/// assert_eq!(kv.count(starting_at("log/2026-02")).await?.count, 1);
/// # Ok(()) });
/// ```
#[must_use]
pub fn starting_at(start: impl IntoBytes) -> KeyRange {
    KeyRange { start: start.into_bytes(), end: None }
}

/// Fails if the key is empty or longer than [`KEY_BYTES_MAX`].
pub(crate) fn check_key(key: &Bytes) -> Result<()> {
    if key.is_empty() {
        return Err(Error::bad_input("key is empty", "keys are 1 to 4096 bytes long"));
    }
    if key.len() > KEY_BYTES_MAX {
        return Err(Error::new(
            ErrorKind::TooLarge,
            Effect::None,
            format!("key is {} bytes, limit is {KEY_BYTES_MAX} bytes", key.len()),
            "use a shorter key, such as a hash",
        ));
    }
    Ok(())
}

/// Fails if the value is larger than any node can be configured to accept. Sending it would only break the connection.
pub(crate) fn check_value(value: &Bytes) -> Result<()> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(value_too_large(&bytes_text(value.len() as u64)));
    }
    Ok(())
}

/// Returns the error for an oversized value.
pub fn value_too_large(size: &str) -> Error {
    let limit = bytes_text(VALUE_BYTES_MAX as u64);
    let message = format!("value is {size}, the maximum is {limit} (limits.value)");
    Error::new(ErrorKind::TooLarge, Effect::None, message, "split it")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end_of(bytes: &[u8]) -> Option<Vec<u8>> {
        prefix(bytes).end.map(|end| end.to_vec())
    }

    #[test]
    fn computes_the_end_of_a_prefix() {
        assert_eq!(end_of(b"tmp/"), Some(b"tmp0".to_vec()));
        assert_eq!(end_of(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(end_of(b"\xff\xff"), None);
        assert_eq!(end_of(b""), None);
    }

    #[test]
    fn rejects_empty_and_oversized_keys() {
        assert_eq!(
            check_key(&Bytes::new()).map_err(|error| error.kind()),
            Err(ErrorKind::BadInput)
        );
        let long = Bytes::from(vec![b'k'; KEY_BYTES_MAX + 1]);
        let error = check_key(&long).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TooLarge);
        assert_eq!(error.to_string(), "key is 4097 bytes, limit is 4096 bytes");
        assert!(check_key(&long.slice(1..)).is_ok(), "4096 bytes are allowed");
    }
}
