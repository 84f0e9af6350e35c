//! [`Codec`], and those that come with the client.

use std::fmt::Display;
use std::str::FromStr;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{finite, unknown};

/// The reason why a value cannot be encoded or decoded.
///
/// [Example](Codec)
pub type CodecError = Box<dyn std::error::Error + Send + Sync>;

/// Encodes and decodes values of type `V`. A codec can serve one type, or all that have some trait:
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::typed::{Codec, CodecError};
///
/// struct Protobuf;
///
/// impl<M: prost::Message + Default> Codec<M> for Protobuf {
///     fn encode(&self, message: &M) -> Result<Vec<u8>, CodecError> {
///         Ok(message.encode_to_vec())
///     }
///
///     fn decode(&self, bytes: &[u8]) -> Result<M, CodecError> {
///         Ok(M::decode(bytes)?)
///     }
/// }
///
/// #[derive(prost::Message)]
/// struct Job {
///     #[prost(uint32, tag = "1")]
///     attempts: u32,
/// }
///
/// let jobs = kv.keyspace_with::<u64, Job>("jobs/", Protobuf);
/// jobs.put(7, &Job { attempts: 1 }).await?;
/// jobs.update(7, |job| Job { attempts: job.unwrap_or_default().attempts + 1 }).await?;
/// # Ok(()) });
/// ```
pub trait Codec<V>: Send + Sync + 'static {
    /// Encodes a value.
    ///
    /// # Errors
    /// The reason why it cannot be encoded.
    fn encode(&self, value: &V) -> Result<Vec<u8>, CodecError>;

    /// Decodes a value.
    ///
    /// # Errors
    /// The reason why it cannot be decoded.
    fn decode(&self, bytes: &[u8]) -> Result<V, CodecError>;

    /// Encodes a value that was computed from `stored`, without losing the parts of that which `V` does not know.
    ///
    /// By default, it refuses unless `stored` is exactly what [`encode`](Self::encode) makes of its decoded value. Override it
    /// to carry such parts over, or if a value has several encodings, as with a hash map or a codec that migrates old values.
    ///
    /// # Errors
    /// The reason why it cannot be encoded, or what would be lost.
    fn rewrite(&self, stored: &[u8], value: &V) -> Result<Vec<u8>, CodecError> {
        if self.encode(&self.decode(stored)?)? != stored {
            return Err(
                "the stored value has parts that this program's codec would not write".into()
            );
        }
        self.encode(value)
    }
}

/// The default codec, for any type with serde's traits. Numbers are read back exactly. JSON has no NaN or infinity, so those
/// are rejected.
///
/// A read-modify-write keeps the fields that the type does not know, at any depth:
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Account {
///     logins: u32,
/// }
///
/// kv.put("accounts/ci", r#"{"logins":1,"suspended":true}"#).await?; // By a newer release.
/// let accounts = kv.keyspace::<String, Account>("accounts/");
/// accounts.update("ci", |old| Account { logins: old.unwrap_or_default().logins + 1 }).await?;
///
/// let stored = kv.get("accounts/ci").await?.ok_or("it exists")?;
/// assert_eq!(stored.value, r#"{"logins":2,"suspended":true}"#);
/// # Ok(()) });
/// ```
///
/// They stay with an object that is changed in its place, or is moved without a change. The codec sees only the old and the new
/// value, so another object in the same place counts as a change, and so does another variant of an internally tagged enum.
///
/// It refuses the write if an object with such fields has gone, and one has appeared that it may have become: as when an item of
/// a list is both changed and moved, or has nothing in common with the one that was in its place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Json;

impl<V: Serialize + DeserializeOwned> Codec<V> for Json {
    fn encode(&self, value: &V) -> Result<Vec<u8>, CodecError> {
        let json = serde_json::to_vec(value)?;
        if json.windows(4).any(|it| it == b"null") {
            value.serialize(finite::Check)?;
        }
        Ok(json)
    }

    fn decode(&self, bytes: &[u8]) -> Result<V, CodecError> {
        Ok(serde_json::from_slice(bytes)?)
    }

    fn rewrite(&self, stored: &[u8], value: &V) -> Result<Vec<u8>, CodecError> {
        let reencode = |json: &str| serde_json::to_string(&serde_json::from_str::<V>(json)?);
        let new = String::from_utf8(self.encode(value)?)?;
        Ok(unknown::carry_over(str::from_utf8(stored)?, new, &reencode)?.into())
    }
}

/// A codec for plain text, as `kvctl put` and `kvctl apply` write it. It serves any type with [`FromStr`] and [`Display`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::net::SocketAddr;
/// use kv_client::typed::Text;
///
/// kv.put("services/web-7", "10.0.0.7:80").await?;
/// let services = kv.keyspace_with::<String, SocketAddr>("services/", Text);
/// assert!(services.get("web-7").await?.is_some_and(|found| found.value.port() == 80));
/// # Ok(()) });
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Text;

impl<V: FromStr<Err: Display> + Display> Codec<V> for Text {
    fn encode(&self, value: &V) -> Result<Vec<u8>, CodecError> {
        Ok(value.to_string().into())
    }

    fn decode(&self, bytes: &[u8]) -> Result<V, CodecError> {
        str::from_utf8(bytes)?.parse().map_err(|error: V::Err| error.to_string().into())
    }

    fn rewrite(&self, _stored: &[u8], value: &V) -> Result<Vec<u8>, CodecError> {
        self.encode(value)
    }
}

/// A codec that leaves the bytes as they are.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let thumbnails = kv.keyspace_with::<u64, bytes::Bytes>("thumbnails/", kv_client::typed::Raw);
/// thumbnails.put(7, &vec![0xff, 0xd8].into()).await?;
/// assert!(thumbnails.get(7).await?.is_some_and(|found| found.value.len() == 2));
/// # Ok(()) });
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Raw;

impl Codec<Bytes> for Raw {
    fn encode(&self, value: &Bytes) -> Result<Vec<u8>, CodecError> {
        Ok(value.to_vec())
    }

    fn decode(&self, bytes: &[u8]) -> Result<Bytes, CodecError> {
        Ok(Bytes::copy_from_slice(bytes))
    }
}
