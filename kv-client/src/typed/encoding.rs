//! Converts between typed values and stored ones, for reads, transactions, watches and caches alike.
//!
//! Invariant: each key has a result of its own, so a malformed value never hides another value.

use bytes::Bytes;
use kv_types::{Change, KeyValue};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Codec, Typed, Versioned};
use crate::error::{Error, Result};
use crate::kv::keys::IntoBytes;

/// A value, or the reason why it cannot be decoded.
pub(super) type Decoded<T> = Result<Versioned<T>>;

impl<T: Serialize + DeserializeOwned, C: Codec> Typed<T, C> {
    /// Returns a key with the prefix, for an untyped call. [Example](Self::encode)
    pub fn key(&self, key: impl IntoBytes) -> Bytes {
        [&*self.prefix, &*key.into_bytes()].concat().into()
    }

    /// Returns a key with the prefix, and the encoded value. With [`key`](Self::key) and [`decode`](Self::decode), this lets
    /// any call of the keyspace's client work on typed values. Options of this handle, such as a fence, do not carry over.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let limits = kv.typed::<u32>("limits/");
    /// let first = kv.put_many([limits.encode("api", &100)?, limits.encode("web", &20)?]).await?;
    /// limits.put("api", &50).await?;
    ///
    /// let earlier = kv.get(limits.key("api")).at(first).await?.ok_or("it existed then")?;
    /// assert_eq!(limits.decode(&earlier)?.value, 100);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the codec rejects the value.
    pub fn encode(&self, key: impl IntoBytes, value: &T) -> Result<(Bytes, Bytes)> {
        let key = self.key(key);
        let bytes = self.codec.encode(value).map_err(|error| {
            let message = format!("the value for {} cannot be written: {error}", self.shown(&key));
            Error::bad_input(message, "correct it")
        })?;
        Ok((key, bytes.into()))
    }

    /// Decodes the result of an untyped call. [Example](Self::encode)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key lacks the prefix, or the value cannot be decoded.
    pub fn decode(&self, found: &KeyValue) -> Result<Versioned<T>> {
        if !found.key.starts_with(&self.prefix) {
            let (key, prefix) = (self.shown(&found.key), self.shown(&self.prefix));
            let message = format!("{key} is outside the keyspace {prefix}");
            return Err(Error::bad_input(message, "decode it with the keyspace that wrote it"));
        }
        let value = self.decode_value(&found.key, &found.value)?;
        Ok(Versioned { key: self.relative(&found.key), value, revision: found.mod_revision })
    }

    /// Decodes the value of a key, given with the prefix.
    pub(super) fn decode_value(&self, key: &Bytes, value: &[u8]) -> Result<T> {
        self.codec.decode(value).map_err(|error| {
            let message = format!("cannot decode the value of {}: {error}", self.shown(key));
            let hint = "another client writes under this prefix, or the type has changed";
            Error::bad_input(message, hint).with_malformed_key(self.relative(key))
        })
    }

    /// Returns each key without the prefix, and its value.
    pub(super) fn decode_items(
        &self,
        items: &[KeyValue],
    ) -> impl Iterator<Item = (Bytes, Decoded<T>)> {
        items.iter().map(|item| (self.relative(&item.key), self.decode(item)))
    }

    /// Returns each key without the prefix, and its new value; `None` if the key was deleted.
    pub(super) fn decode_changes(
        &self,
        changes: &[Change],
    ) -> impl Iterator<Item = (Bytes, Option<Decoded<T>>)> {
        changes.iter().map(|change| {
            (self.relative(&change.key), change.now.as_ref().map(|now| self.decode(now)))
        })
    }

    fn relative(&self, key: &Bytes) -> Bytes {
        key.slice(self.prefix.len().min(key.len())..)
    }

    /// Formats a key for an error message, with the client's scope.
    fn shown(&self, key: &[u8]) -> String {
        self.client.full_key(key).escape_ascii().to_string()
    }
}
