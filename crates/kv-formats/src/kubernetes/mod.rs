//! Makes the objects that kube-apiserver stores readable, and [writes](Writer) them by its rules, for `kvctl` and the web console.
//!
//! A stored object is `k8s\0`, followed by a protobuf envelope with its kind and its encoded fields. With encryption at rest, it
//! starts with `k8s:enc:` instead, and with compression it is in a `frame`. Objects that are stored as JSON need no help, except to
//! mask a Secret. A manifest of one is masked too.
//!
//! The results contain text from the store, which the caller must escape.

#![deny(clippy::indexing_slicing)]

mod decode;
mod deletion;
mod frame;
mod manifest;
mod metadata;
mod schema;
mod search;
#[cfg(test)]
mod tests;
mod tree;
mod wire;
mod writer;

use serde_json::Value;

pub use self::{
    deletion::Deletion,
    metadata::{DEFAULT_ROOT, is_being_deleted},
    search::foreign_directory,
    tree::{Node, Secrets},
    writer::{UnknownFormat, Writer, is_object},
};

const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";
const UNKNOWN: &str = "an object of Kubernetes that is damaged, or compressed in an unknown way";

/// A value that Kubernetes has stored, or the manifest of a Secret.
#[derive(Clone, Copy, Debug)]
pub struct Object<'a>(Stored<'a>);

#[derive(Clone, Copy, Debug)]
enum Stored<'a> {
    Plain {
        api_version: &'a str,
        kind: &'a str,
        fields: &'a [u8],
    },
    JsonSecret(&'a [u8]),
    YamlSecret(&'a str),
    Encrypted {
        provider: &'a str,
        key: &'a str,
        bytes: usize,
    },
    /// A frame, which each use decompresses.
    Compressed(&'a [u8]),
}

impl<'a> Object<'a> {
    /// Returns the object in a value, if that is one. Decodes none of its data.
    #[must_use]
    pub fn of(value: &'a [u8]) -> Option<Self> {
        if value.starts_with(frame::MAGIC) {
            return Some(Self(Stored::Compressed(value)));
        }
        if let Some(rest) = value.strip_prefix(ENCRYPTED) {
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
        let Some(envelope) = value.strip_prefix(PROTOBUF) else { return Self::of_manifest(value) };
        let (names, fields) = (wire::bytes(envelope, 1)?, wire::bytes(envelope, 2)?);
        Some(Self(Stored::Plain {
            api_version: wire::text(names, 1)?,
            kind: wire::text(names, 2)?,
            fields,
        }))
    }

    fn of_manifest(value: &'a [u8]) -> Option<Self> {
        // The search spares almost every value the parser.
        let text = str::from_utf8(value).ok().filter(|it| it.contains("Secret"))?;
        let text = text.trim_start_matches('\u{feff}');
        if manifest::is_json_secret(text) {
            return Some(Self(Stored::JsonSecret(text.as_bytes())));
        }
        manifest::is_yaml_secret(text).then_some(Self(Stored::YamlSecret(text)))
    }

    /// Returns the kind and the name, such as `Pod default/web`.
    #[must_use]
    pub fn summary(self) -> String {
        let json = self.json();
        let (kind, names) = match self.0 {
            Stored::Encrypted { provider, key, bytes } => {
                return format!("encrypted by Kubernetes ({provider}, key {key}, {bytes} bytes)");
            }
            Stored::Compressed(frame) => {
                let summary = |plain: &[u8]| {
                    let json = || serde_json::from_slice::<metadata::Json>(plain).ok();
                    let of_json =
                        || json().and_then(|it| Some(format!("{} {}", it.kind?, it.metadata.name)));
                    Object::of(plain).map(Object::summary).or_else(of_json)
                };
                return frame::open(frame)
                    .and_then(|plain| summary(&plain))
                    .unwrap_or(UNKNOWN.to_owned());
            }
            Stored::YamlSecret(_) => return "Secret in YAML".to_owned(),
            Stored::JsonSecret(_) if json.get("kind").is_some_and(|it| it == "List") => {
                return "List with a Secret".to_owned();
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
            (None, Stored::Compressed(frame)) => {
                frame::open(frame).map_or(UNKNOWN.to_owned(), |plain| {
                    Object::of(&plain).map_or_else(
                        || String::from_utf8_lossy(&plain).into_owned(),
                        |it| it.text(secrets),
                    )
                })
            }
            (None, Stored::YamlSecret(text)) => match secrets {
                Secrets::Masked => format!("{} ({} bytes, masked)", self.summary(), text.len()),
                Secrets::Shown => text.to_owned(),
            },
            (None, Stored::Plain { .. } | Stored::JsonSecret(_)) => {
                format!("{}, which is damaged or too complex to show", self.summary())
            }
        }
    }

    /// Returns whether the object is, or may be, a Secret that is not encrypted.
    #[must_use]
    pub fn is_secret(self) -> bool {
        match self.0 {
            Stored::Plain { kind, .. } => kind == "Secret",
            Stored::JsonSecret(_) | Stored::YamlSecret(_) => true,
            Stored::Encrypted { .. } => false,
            Stored::Compressed(frame) => frame::open(frame)
                .is_none_or(|plain| Object::of(&plain).is_some_and(Object::is_secret)),
        }
    }

    /// Returns whether Kubernetes has encrypted the object.
    #[must_use]
    pub const fn is_encrypted(self) -> bool {
        matches!(self.0, Stored::Encrypted { .. })
    }

    /// Calls `read` with the decoded fields, unless the object is encrypted, in YAML, damaged or too complex.
    pub fn with_tree(self, read: impl FnOnce(&Node<'_>)) {
        let plain = if let Stored::Compressed(frame) = self.0 { frame::open(frame) } else { None };
        let object = plain.as_deref().and_then(Object::of).unwrap_or(self);
        let json = object.json();
        if let Some(tree) = object.tree(&json) {
            read(&tree);
        }
    }

    /// Returns `Null` unless the object is valid JSON.
    fn json(self) -> Value {
        match self.0 {
            Stored::JsonSecret(text) => serde_json::from_slice(text).unwrap_or_default(),
            Stored::Plain { .. }
            | Stored::YamlSecret(_)
            | Stored::Encrypted { .. }
            | Stored::Compressed(_) => Value::Null,
        }
    }

    fn tree(self, json: &'a Value) -> Option<Node<'a>> {
        match self.0 {
            Stored::Plain { api_version, kind, fields } => {
                decode::object(api_version, kind, fields)
            }
            Stored::JsonSecret(_) => decode::json_secret(json),
            Stored::YamlSecret(_) | Stored::Encrypted { .. } | Stored::Compressed(_) => None,
        }
    }
}
