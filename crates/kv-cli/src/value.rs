//! Shows values to people. Kubernetes objects are decoded; the formats for programs keep their bytes.

use kv_kubernetes::{Object, Secrets};

use crate::args::Global;
use crate::output::{cell, sanitize, sanitize_bytes};

pub(crate) const fn secrets(global: &Global) -> Secrets {
    if global.show_secrets { Secrets::Shown } else { Secrets::Masked }
}

/// Returns a whole value, for a terminal.
pub(crate) fn text(value: &[u8], secrets: Secrets) -> String {
    match Object::of(value) {
        Some(object) => sanitize(&object.text(secrets)).into_owned(),
        None => sanitize_bytes(value),
    }
}

/// Returns a value for a table cell.
pub(crate) fn summary(value: &[u8]) -> String {
    Object::of(value).map_or_else(|| cell(value), |object| cell(object.summary().as_bytes()))
}
