//! Shows values to people. Kubernetes objects are decoded; the formats for programs keep their bytes.

use kv_kubernetes::{Difference, Object, Secrets};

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

/// Returns the cells for each field that differs between two Kubernetes objects: its indented path, and its old and new value.
pub(crate) fn changed_fields(
    old: Option<&[u8]>,
    new: Option<&[u8]>,
    secrets: Secrets,
) -> Vec<[String; 3]> {
    let objects = old.and_then(Object::of).zip(new.and_then(Object::of));
    let differences = objects.and_then(|(old, new)| old.differences(new, secrets));
    // These only record which controller has set which field.
    let shown = differences
        .into_iter()
        .flatten()
        .filter(|it| !it.path.starts_with("metadata.managedFields"));
    let cells = shown.map(|Difference { path, old, new }| {
        [format!("  {path}"), old.unwrap_or_default(), new.unwrap_or_default()]
            .map(|it| cell(it.as_bytes()))
    });
    cells.collect()
}
