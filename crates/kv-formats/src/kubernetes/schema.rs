//! The names and types of the fields of Kubernetes' objects.
//!
//! `schema.txt` is derived from the protobuf definitions in `k8s.io/api` and `k8s.io/apimachinery`, which are copyright The
//! Kubernetes Authors and licensed under Apache 2.0. Generated Rust types would take minutes to compile. To update it, run
//! `go run ./schema apiserver > ../../crates/kv-formats/src/kubernetes/schema.txt` in `tests/conformance`.
//!
//! Each line is a message, and they are sorted. `*` marks a list, and `%` a map:
//!
//! ```text
//! v1.ConfigMap 1=metadata:meta.ObjectMeta 4=immutable:bool 2=data:%string 3=binaryData:%bytes
//! ```

use std::sync::LazyLock;

static MESSAGES: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
    include_str!("schema.txt").lines().filter_map(|it| it.split_once(' ')).collect()
});

/// The fields of a message.
#[derive(Clone, Copy, Default)]
pub(crate) struct Message(&'static str);

impl Message {
    /// The part that all kinds have in common.
    pub(crate) const OBJECT: Self = Self("1=metadata:meta.ObjectMeta");

    pub(crate) fn named(name: &str) -> Option<Self> {
        let at = MESSAGES.binary_search_by_key(&name, |it| it.0).ok()?;
        MESSAGES.get(at).map(|it| Self(it.1))
    }

    /// Returns the name and the type of a field.
    pub(crate) fn field(self, number: u64) -> Option<(&'static str, &'static str)> {
        let mut fields = self.0.split(' ').filter_map(|it| it.split_once('='));
        fields.find(|it| it.0.parse() == Ok(number))?.1.split_once(':')
    }
}
