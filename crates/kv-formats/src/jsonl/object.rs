//! JSON output: objects with their fields in the documented order, and bytes that may not be UTF-8. `fields` parses it.
//!
//! Invariant: a key or value that is UTF-8 appears as itself, any other as the same field with
//! `_base64` appended (standard alphabet, padded), each field by itself; both are read back.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kv_types::{KeyValue, LeaseId};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value;

/// An object whose fields keep the order they were added in.
#[derive(Clone, Debug, Default)]
pub struct Object(Vec<(String, Field)>);

/// The value of a field.
#[derive(Clone, Debug)]
enum Field {
    Plain(Value),
    Object(Object),
    List(Vec<Object>),
}

impl Serialize for Field {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Plain(value) => value.serialize(serializer),
            Self::Object(object) => object.serialize(serializer),
            Self::List(list) => list.serialize(serializer),
        }
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (name, value) in &self.0 {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

impl Object {
    /// Creates an empty object.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a field.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.push((name.to_owned(), Field::Plain(value.into())));
        self
    }

    /// Adds a nested object, or `null`.
    pub fn with_object(mut self, name: &str, value: Option<Self>) -> Self {
        let field = value.map_or(Field::Plain(Value::Null), Field::Object);
        self.0.push((name.to_owned(), field));
        self
    }

    /// Appends the fields of `other`.
    pub fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    /// Adds a list of objects.
    pub fn with_list(mut self, name: &str, list: Vec<Self>) -> Self {
        self.0.push((name.to_owned(), Field::List(list)));
        self
    }

    /// Adds a field of bytes. If they are not UTF-8, they are encoded, and `_base64` is appended to the name.
    pub fn with_bytes(self, name: &str, bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => self.with(name, text),
            Err(_not_utf8) => self.with(&format!("{name}_base64"), STANDARD.encode(bytes)),
        }
    }

    /// Serializes the object as one line, without the newline.
    pub fn to_line(&self) -> String {
        // Serializing string keys and JSON values cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// Converts an item of `range`, or the previous value of `put --prev`.
pub fn item(item: &KeyValue, keys_only: bool) -> Object {
    let object = Object::new().with_bytes("key", &item.key);
    let object = if keys_only { object } else { object.with_bytes("value", &item.value) };
    object
        .with("create_revision", item.create_revision.0)
        .with("mod_revision", item.mod_revision.0)
        .with("version", item.version)
        .with("lease", item.lease.0)
}

/// Converts an item of `export`: the key, the value, and the lease if there is one.
pub fn exported(item: &KeyValue) -> Object {
    let pair = Object::new().with_bytes("key", &item.key).with_bytes("value", &item.value);
    if item.lease == LeaseId::NONE { pair } else { pair.with("lease", item.lease.0) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kv_types::{LeaseId, Revision};

    use super::*;
    use crate::jsonl::fields::Fields;

    fn key_value(key: &[u8], value: &[u8]) -> KeyValue {
        KeyValue {
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
            create_revision: Revision(2),
            mod_revision: Revision(3),
            version: 2,
            lease: LeaseId::NONE,
        }
    }

    #[test]
    fn fields_keep_the_documented_order() {
        assert_eq!(
            item(&key_value(b"k", b"v"), false).to_line(),
            r#"{"key":"k","value":"v","create_revision":2,"mod_revision":3,"version":2,"lease":0}"#
        );
    }

    #[test]
    fn invalid_utf8_is_base64_per_field() {
        let line = exported(&key_value(b"k\xff", "wärme\n".as_bytes())).to_line();
        assert_eq!(line, r#"{"key_base64":"a/8=","value":"wärme\n"}"#);
        let mut parsed = Fields::parse(line.as_bytes()).unwrap();
        assert_eq!(parsed.bytes("key"), Ok(Some(Bytes::from_static(b"k\xff"))));
        assert_eq!(parsed.bytes("value"), Ok(Some(Bytes::from("wärme\n"))));
        assert_eq!(parsed.end(), Ok(()), "taken");
    }

    #[test]
    fn all_bytes_round_trip() {
        for byte in 0..=u8::MAX {
            let value = [b'x', byte];
            let line = exported(&key_value(b"k", &value)).to_line();
            let mut parsed = Fields::parse(line.as_bytes()).unwrap();
            assert_eq!(parsed.bytes("value"), Ok(Some(Bytes::copy_from_slice(&value))));
        }
    }
}
