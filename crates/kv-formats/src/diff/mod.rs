//! Compares two values, for `kvctl` and the web console.
//!
//! JSON and Kubernetes objects are compared by field, text by line, and anything else by byte. Where one method finds no difference
//! or exceeds a limit, the next one takes over, so different values never look the same.

mod align;
mod escape;
mod fields;
mod json;
mod lines;
mod rows;
#[cfg(test)]
mod tests;

use crate::kubernetes::{Node, Object, Secrets};

pub use self::escape::{checksum, escape};
pub use self::rows::{Line, Row};
use self::{align::Aligner, rows::Rows};

/// Returns the rows that show how `new` differs from `old`. `None` stands for a key that does not exist.
#[must_use]
pub fn compare(old: Option<&[u8]>, new: Option<&[u8]>, secrets: Secrets) -> Vec<Row> {
    let (values, mut rows) = ([old, new], Rows::default());
    if old == new {
        rows.note("the value is unchanged");
    } else if values.iter().flatten().all(|it| it.is_empty()) {
        rows.note("the value is empty");
    } else {
        compare_contents(&mut rows, values, secrets);
    }
    rows.finish()
}

/// Returns whether a value has parts that [`Secrets::Masked`] hides.
#[must_use]
pub fn is_secret(value: &[u8]) -> bool {
    Object::of(value).is_some_and(Object::is_secret)
}

fn compare_contents(rows: &mut Rows, values: [Option<&[u8]>; 2], secrets: Secrets) {
    let (aligner, present) = (Aligner::new(), || values.into_iter().flatten());
    let is_masked = secrets == Secrets::Masked && present().any(is_secret);
    // A Secret that was reformatted is no longer recognized as one, but still has the data.
    if !is_masked || present().all(is_secret) {
        with_tree(values[0], |old| {
            with_tree(values[1], |new| {
                fields::compare(rows, aligner, [old, new], secrets);
                if rows.is_empty() {
                    rows.note("the fields are equal, but their order or formatting differs");
                }
            });
        });
    }
    if rows.has_lines() {
        return;
    }
    if is_masked {
        rows.note("the bytes differ, and are masked because they belong to a Secret");
    } else if present().all(|it| Object::of(it).is_some_and(Object::is_encrypted)) {
        rows.note("the bytes differ, and are encrypted by Kubernetes");
    } else {
        lines::compare(rows, aligner, "", values);
    }
}

/// Calls `read` with the fields of a value, or with `None` for a missing key. Does nothing if the value has no fields.
fn with_tree(value: Option<&[u8]>, read: impl FnOnce(Option<&Node<'_>>)) {
    let Some(value) = value else { return read(None) };
    if let Some(object) = Object::of(value) {
        object.with_tree(|tree| read(Some(tree)));
    } else if let Some(tree) = json::parse(value) {
        read(Some(&tree));
    }
}
