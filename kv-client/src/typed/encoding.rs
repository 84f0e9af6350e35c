//! Converts between typed keys and values and stored ones, for reads, transactions, watches and caches alike.
//!
//! Invariant: each key has a result of its own, so a malformed value never hides another value.

use bytes::Bytes;
use kv_types::KeyValue;

use super::{AsKey, Key, Keyspace, Versioned};
use crate::client::Client;
use crate::error::{Error, Result};

const MALFORMED_HINT: &str = "correct the value, or the type; for plain text, as `kvctl apply` writes it, use \
     `Client::config` or the codec `Text`";
const REWRITE_HINT: &str = "if a newer program needs that part, leave this write to it, or make it in smaller steps; if none \
     does, use `Keyspace::discarding_unknown`";

impl<K: Key, V: 'static> Keyspace<K, V> {
    /// Returns a key as it is stored, with the prefix, for an untyped call. [Example](Self::encode)
    pub fn key(&self, key: impl AsKey<K>) -> Bytes {
        let mut bytes = self.prefix.to_vec();
        key.encode_alone(&mut bytes);
        bytes.into()
    }

    /// Returns a key and a value as they are stored. With [`key`](Self::key) and [`decode`](Self::decode), this lets
    /// any call of the keyspace's client work on typed values. Options of this handle, such as a fence, do not carry over.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let limits = kv.keyspace::<String, u32>("limits/");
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
    pub fn encode(&self, key: impl AsKey<K>, value: &V) -> Result<(Bytes, Bytes)> {
        let key = self.key(key);
        let bytes = self.encode_value(&key, value, None)?;
        Ok((key, bytes))
    }

    /// Encodes the value of a key, which may have been computed from a `stored` one.
    pub(super) fn encode_value(
        &self,
        key: &[u8],
        value: &V,
        stored: Option<&Bytes>,
    ) -> Result<Bytes> {
        let refuse = |error, hint| {
            let message = format!("the value for {} cannot be written: {error}", self.shown(key));
            Error::bad_input(message, hint)
        };
        let encode = || self.codec.encode(value).map_err(|error| refuse(error, "correct it"));
        let bytes = match stored.filter(|_| self.keeps_unknown) {
            None => encode(),
            Some(stored) => self.codec.rewrite(stored, value).or_else(|error| {
                // A malformed value was not the source of this one, so the write repairs it.
                let plain = encode()?;
                self.codec.decode(stored).map_or(Ok(plain), |_| Err(refuse(error, REWRITE_HINT)))
            }),
        };
        bytes.map(Bytes::from)
    }

    /// Decodes the result of an untyped call, or what a refusal has found. [Example](Self::encode)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key lacks the prefix, or it or its value cannot be decoded.
    pub fn decode(&self, found: &KeyValue) -> Result<Versioned<K, V>> {
        Ok(Versioned {
            key: self.decode_key(&found.key)?,
            value: self.decode_value(&found.key, &found.value)?,
            revision: found.mod_revision,
            stored: Some(found.into()),
        })
    }

    /// Decodes a key, given with the prefix.
    pub(super) fn decode_key(&self, key: &Bytes) -> Result<K> {
        let Some(relative) = key.strip_prefix(&*self.prefix) else {
            let (key, prefix) = (self.shown(key), self.shown(&self.prefix));
            let message = format!("{key} is outside the keyspace {prefix}");
            return Err(Error::bad_input(message, "decode it with the keyspace that wrote it"));
        };
        K::decode_alone(relative).ok_or_else(|| {
            let (shown, kind) = (self.shown(key), std::any::type_name::<K>());
            let message = format!("cannot decode the key {shown} as {kind}");
            let hint = "delete it, and give each keyspace a prefix of its own";
            Error::bad_input(message, hint).with_malformed_key(self.relative(key))
        })
    }

    /// Decodes the value of a key, given with the prefix.
    pub(super) fn decode_value(&self, key: &Bytes, value: &[u8]) -> Result<V> {
        self.codec.decode(value).map_err(|error| {
            let message = format!("cannot decode the value of {}: {error}", self.shown(key));
            Error::bad_input(message, MALFORMED_HINT).with_malformed_key(self.relative(key))
        })
    }

    /// Converts a key from the scope of this keyspace to that of `other`, the client of a transaction or a session.
    pub(super) fn rescope(&self, key: &[u8], other: &Client, whose: &str) -> Result<Bytes> {
        let (full, scope) = (self.client.full_key(key), other.scope());
        if full.starts_with(scope) {
            return Ok(full.slice(scope.len()..));
        }
        let (key, scope) = (full.escape_ascii(), scope.escape_ascii());
        Err(Error::bad_input(
            format!("{key} is outside the {whose}'s scope, {scope}"),
            format!("start the {whose} on a client whose scope contains the keyspace"),
        ))
    }

    /// Removes the prefix from a key.
    pub(super) fn relative(&self, key: &Bytes) -> Bytes {
        key.slice(self.prefix.len().min(key.len())..)
    }

    /// Formats a key for an error message, with the client's scope.
    fn shown(&self, key: &[u8]) -> String {
        self.client.full_key(key).escape_ascii().to_string()
    }
}
