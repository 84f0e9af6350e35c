//! Makes the objects that kube-apiserver stores readable, for `kvctl` and the web console.
//!
//! A stored object is `k8s\0`, followed by a protobuf envelope with its kind and its encoded fields. With encryption at rest, it
//! starts with `k8s:enc:` instead. Objects that are stored as JSON need no help, except to mask a Secret. A manifest of one is masked too.
//!
//! The results contain text from the store, which the caller must escape.
//!
//! This crate is internal, and its API may change in any release.

#![deny(clippy::indexing_slicing)]

mod decode;
mod deletion;
mod manifest;
mod schema;
#[cfg(test)]
mod tests;
mod tree;
mod wire;

use serde_json::Value;

pub use self::deletion::{Deletion, is_being_deleted};
pub use self::tree::{Node, Secrets};

/// A value that Kubernetes has stored, or the manifest of a Secret.
#[derive(Clone, Copy, Debug)]
pub struct Object<'a>(Stored<'a>);

#[derive(Clone, Copy, Debug)]
enum Stored<'a> {
    Plain { api_version: &'a str, kind: &'a str, fields: &'a [u8] },
    JsonSecret(&'a [u8]),
    YamlSecret(&'a str),
    Encrypted { provider: &'a str, key: &'a str, bytes: usize },
}

impl<'a> Object<'a> {
    /// Returns the object in a value, if that is one. Decodes none of its data.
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
        let Some(envelope) = value.strip_prefix(b"k8s\0") else { return Self::of_manifest(value) };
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
            (None, Stored::YamlSecret(text)) => match secrets {
                Secrets::Masked => format!("{} ({} bytes, masked)", self.summary(), text.len()),
                Secrets::Shown => text.to_owned(),
            },
            (None, Stored::Plain { .. } | Stored::JsonSecret(_)) => {
                format!("{}, which is damaged or too complex to show", self.summary())
            }
        }
    }

    /// Returns whether the object is a Secret that is not encrypted.
    #[must_use]
    pub fn is_secret(self) -> bool {
        matches!(
            self.0,
            Stored::Plain { kind: "Secret", .. } | Stored::JsonSecret(_) | Stored::YamlSecret(_)
        )
    }

    /// Returns whether Kubernetes has encrypted the object.
    #[must_use]
    pub const fn is_encrypted(self) -> bool {
        matches!(self.0, Stored::Encrypted { .. })
    }

    /// Calls `read` with the decoded fields, unless the object is encrypted, in YAML, damaged or too complex.
    pub fn with_tree(self, read: impl FnOnce(&Node<'_>)) {
        let json = self.json();
        if let Some(tree) = self.tree(&json) {
            read(&tree);
        }
    }

    /// Returns `Null` unless the object is valid JSON.
    fn json(self) -> Value {
        match self.0 {
            Stored::JsonSecret(text) => serde_json::from_slice(text).unwrap_or_default(),
            Stored::Plain { .. } | Stored::YamlSecret(_) | Stored::Encrypted { .. } => Value::Null,
        }
    }

    fn tree(self, json: &'a Value) -> Option<Node<'a>> {
        match self.0 {
            Stored::Plain { api_version, kind, fields } => {
                decode::object(api_version, kind, fields)
            }
            Stored::JsonSecret(_) => decode::json_secret(json),
            Stored::YamlSecret(_) | Stored::Encrypted { .. } => None,
        }
    }
}
