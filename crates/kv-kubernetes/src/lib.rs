//! Makes the objects that kube-apiserver stores readable, for `kvctl` and the web console.
//!
//! A stored object is `k8s\0`, followed by a protobuf envelope with its kind and its encoded fields. With encryption at rest, it
//! starts with `k8s:enc:` instead. Objects that are stored as JSON need no help, except to mask a Secret.
//!
//! The results contain text from the store, which the caller must escape.
//!
//! This crate is internal, and its API may change in any release.

#![deny(clippy::indexing_slicing)]

mod decode;
mod deletion;
mod schema;
#[cfg(test)]
mod tests;
mod tree;
mod wire;

use std::collections::BTreeMap;

use serde_json::Value;

pub use self::deletion::{Deletion, is_being_deleted};
use self::tree::Node;
pub use self::tree::Secrets;

/// Bounds the paths of all fields of two objects. Each field repeats its path, so they can be far larger than the objects.
const PATH_BYTES_MAX: usize = 16 << 20;

/// A value that Kubernetes has stored.
#[derive(Clone, Copy, Debug)]
pub struct Object<'a>(Stored<'a>);

#[derive(Clone, Copy, Debug)]
enum Stored<'a> {
    Plain { api_version: &'a str, kind: &'a str, fields: &'a [u8] },
    JsonSecret(&'a [u8]),
    Encrypted { provider: &'a str, key: &'a str, bytes: usize },
}

/// A field that differs between two objects.
#[derive(PartialEq, Eq, Debug)]
pub struct Difference {
    /// Its path, such as `spec.containers[0].image`.
    pub path: String,
    /// Its old value, if it had one.
    pub old: Option<String>,
    /// Its new value, if it has one.
    pub new: Option<String>,
}

impl<'a> Object<'a> {
    /// Returns the object in a value, if that is one. Reads only the envelope.
    #[must_use]
    pub fn of(value: &'a [u8]) -> Option<Self> {
        if let Some(rest) = value.strip_prefix(b"k8s:enc:") {
            let mut parts = rest.splitn(4, |byte| *byte == b':').map(str::from_utf8);
            let (provider, key) = (parts.next()?.ok()?, parts.nth(1)?.ok()?);
            return parts
                .next()
                .map(|_data| Self(Stored::Encrypted { provider, key, bytes: value.len() }));
        }
        // With `--storage-media-type=application/json`. The apiserver always writes these two fields first.
        if value.starts_with(br#"{"kind":"Secret","apiVersion":"v1","#) {
            return Some(Self(Stored::JsonSecret(value)));
        }
        let envelope = value.strip_prefix(b"k8s\0")?;
        let (names, fields) = (wire::bytes(envelope, 1)?, wire::bytes(envelope, 2)?);
        Some(Self(Stored::Plain {
            api_version: wire::text(names, 1)?,
            kind: wire::text(names, 2)?,
            fields,
        }))
    }

    /// Returns the kind and the name, such as `Pod default/web`.
    #[must_use]
    pub fn summary(self) -> String {
        let json = self.json();
        let (kind, names) = match self.0 {
            Stored::Encrypted { provider, key, bytes } => {
                return format!("encrypted by Kubernetes ({provider}, key {key}, {bytes} bytes)");
            }
            Stored::Plain { kind, fields, .. } => {
                let metadata = wire::bytes(fields, 1).unwrap_or_default();
                (kind, [3, 1].map(|number| wire::text(metadata, number)))
            }
            Stored::JsonSecret(_) => {
                let paths = ["/metadata/namespace", "/metadata/name"];
                ("Secret", paths.map(|path| json.pointer(path)?.as_str()))
            }
        };
        match names.map(Option::unwrap_or_default) {
            ["", name] => format!("{kind} {name}"),
            [namespace, name] => format!("{kind} {namespace}/{name}"),
        }
    }

    /// Returns all fields, laid out like YAML. Empty strings are left out, as Kubernetes does.
    #[must_use]
    pub fn text(self, secrets: Secrets) -> String {
        match (self.tree(&self.json()), self.0) {
            (Some(tree), _) => tree.text(secrets),
            (None, Stored::Encrypted { .. }) => self.summary(),
            (None, Stored::Plain { .. } | Stored::JsonSecret(_)) => {
                format!("{}, which is damaged or too complex to show", self.summary())
            }
        }
    }

    /// Returns the fields in which `new` differs, or `None` if either object cannot be read, or is too complex.
    #[must_use]
    pub fn differences(self, new: Self, secrets: Secrets) -> Option<Vec<Difference>> {
        let (old_json, new_json) = (self.json(), new.json());
        let trees = [self.tree(&old_json)?, new.tree(&new_json)?];
        let mut fields = BTreeMap::<String, [Option<&Node<'_>>; 2]>::new();
        let mut path_bytes = 0;
        for (side, tree) in trees.iter().enumerate() {
            tree.visit("", &mut |path, leaf| {
                path_bytes += path.len();
                if path_bytes <= PATH_BYTES_MAX
                    && let Some(slot) = fields.entry(path).or_default().get_mut(side)
                {
                    *slot = Some(leaf);
                }
            });
        }
        if path_bytes > PATH_BYTES_MAX {
            return None;
        }
        let changed = fields.into_iter().filter(|(_path, [old, new])| old != new);
        let differences = changed.map(|(path, leaves)| {
            let [old, new] = leaves.map(|leaf| Some(leaf?.scalar(secrets)));
            Difference { path, old, new }
        });
        Some(differences.collect())
    }

    /// Returns `Null` unless the object is valid JSON.
    fn json(self) -> Value {
        match self.0 {
            Stored::JsonSecret(text) => serde_json::from_slice(text).unwrap_or_default(),
            Stored::Plain { .. } | Stored::Encrypted { .. } => Value::Null,
        }
    }

    fn tree(self, json: &'a Value) -> Option<Node<'a>> {
        match self.0 {
            Stored::Plain { api_version, kind, fields } => {
                decode::object(api_version, kind, fields)
            }
            Stored::JsonSecret(_) => decode::json_secret(json),
            Stored::Encrypted { .. } => None,
        }
    }
}
