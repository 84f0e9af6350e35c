//! [`Metadata`]: the fields of a stored object on which its deletion and its return depend.

use serde::{Deserialize, de::IgnoredAny};

use crate::kubernetes::{ENCRYPTED, PROTOBUF, frame, wire};

/// The number of `metadata` in an object, those of its fields, and that of `uid` in an owner reference.
const METADATA: u64 = 1;
const NAME: u64 = 1;
const UID: u64 = 5;
const DELETION_TIMESTAMP: u64 = 9;
const ANNOTATIONS: u64 = 12;
const OWNER_REFERENCES: u64 = 13;
const OWNER_UID: u64 = 4;

/// The API server's default for `--etcd-prefix`.
pub const DEFAULT_ROOT: &str = "/registry/";
/// The tag with which an object in CBOR starts. That is behind a feature gate in alpha.
const CBOR: &[u8] = b"\xd9\xd9\xf7";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) owner_references: Option<Vec<Owner>>,
    pub(crate) annotations: Option<Annotations>,
    deletion_timestamp: Option<IgnoredAny>,
}

#[derive(Deserialize)]
pub(crate) struct Annotations {
    /// The UID of the account that a token belongs to.
    #[serde(rename = "kubernetes.io/service-account.uid")]
    pub(crate) service_account: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Owner {
    pub(crate) uid: String,
}

/// A custom resource, or any object under `--storage-media-type=application/json`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Json {
    pub(crate) kind: Option<String>,
    pub(crate) metadata: Metadata,
}

/// What a value is to Kubernetes.
pub(crate) enum Reading {
    Object(Metadata),
    Encrypted,
    /// It is the API server's, but cannot be decoded.
    Unknown,
    Foreign,
}

impl Reading {
    pub(crate) fn of(key: &[u8], value: &[u8]) -> Self {
        if value.starts_with(ENCRYPTED) {
            return Self::Encrypted;
        }
        if value.starts_with(frame::MAGIC) || value.starts_with(PROTOBUF) {
            return Metadata::of(value).map_or(Self::Unknown, Self::Object);
        }
        let is_in_default_root = key.starts_with(DEFAULT_ROOT.as_bytes());
        if value.starts_with(CBOR) && is_in_default_root {
            return Self::Unknown;
        }
        // An application may keep a manifest too, but not under its name in the API server's tree, nor with a UID.
        let is_stored = |Json { kind, metadata }: &Json| {
            kind.as_ref().is_some_and(|it| it.starts_with(char::is_uppercase))
                && key.rsplit(|byte| *byte == b'/').next() == Some(metadata.name.as_bytes())
                && (is_in_default_root || !metadata.uid.is_empty())
        };
        let json = (key.starts_with(b"/") && value.starts_with(b"{"))
            .then(|| serde_json::from_slice(value).ok());
        json.flatten().filter(is_stored).map_or(Self::Foreign, |it| Self::Object(it.metadata))
    }
}

impl Metadata {
    fn of(value: &[u8]) -> Option<Self> {
        if value.starts_with(frame::MAGIC) {
            return Self::of(&frame::open(value)?);
        }
        let Some(envelope) = value.strip_prefix(PROTOBUF) else {
            return serde_json::from_slice(value).ok().map(|json: Json| json.metadata);
        };
        let (mut fields, mut metadata) =
            (wire::bytes(wire::bytes(envelope, 2)?, METADATA)?, Self::default());
        while !fields.is_empty() {
            let (number, wire::Value::Bytes(bytes)) = wire::next(&mut fields)? else { continue };
            match number {
                NAME => metadata.name = str::from_utf8(bytes).ok()?.to_owned(),
                UID => metadata.uid = str::from_utf8(bytes).ok()?.to_owned(),
                DELETION_TIMESTAMP if !bytes.is_empty() => {
                    metadata.deletion_timestamp = Some(IgnoredAny)
                }
                ANNOTATIONS
                    if wire::text(bytes, 1) == Some("kubernetes.io/service-account.uid") =>
                {
                    metadata.annotations = Some(Annotations {
                        service_account: wire::text(bytes, 2).map(str::to_owned),
                    });
                }
                OWNER_REFERENCES => {
                    let uid = wire::text(bytes, OWNER_UID)?.to_owned();
                    metadata.owner_references.get_or_insert_default().push(Owner { uid });
                }
                _ => {}
            }
        }
        Some(metadata)
    }
}

/// Returns whether an object has a `deletionTimestamp`, or `None` if the value cannot be read as one.
#[must_use]
pub fn is_being_deleted(value: &[u8]) -> Option<bool> {
    Metadata::of(value).map(|it| it.deletion_timestamp.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_timestamp_is_found_only_in_the_metadata() {
        let json = |text: &str| is_being_deleted(text.as_bytes());
        assert_eq!(
            json(r#"{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}}"#),
            Some(true)
        );
        assert_eq!(
            json(r#"{"metadata":{"deletionTimestamp":null},"deletionTimestamp":1}"#),
            Some(false)
        );
        assert_eq!([json("k8s:enc:aescbc:v1:key:data"), json("a later format")], [None; 2]);
        let object = b"k8s\0\n\x07\n\x02v1\x12\x01K\x12\x06\n\x04\x4a\x02\x08\x01";
        assert_eq!(is_being_deleted(object), Some(true));
    }

    #[test]
    fn frame_is_opened_unless_its_algorithm_is_unknown() {
        let json = br#"{"metadata":{"deletionTimestamp":"x"}}"#;
        assert_eq!(
            [0, 2].map(|it| is_being_deleted(&frame::tests::framed(it, json))),
            [Some(true), None]
        );
    }

    #[test]
    fn owners_are_read_from_protobuf() {
        let object =
            b"k8s\0\n\x07\n\x02v1\x12\x01K\x12\x0c\n\x0a\x2a\x01a\x38\x01\x6a\x03\x22\x01b";
        let Metadata { uid, owner_references, .. } = Metadata::of(object).unwrap();
        assert_eq!((&*uid, &*owner_references.unwrap()[0].uid), ("a", "b"));
    }
}
