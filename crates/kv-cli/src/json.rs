//! The JSON forms of a cursor and of a point in the history.

use kv_client::{Cursor, Revision};
use kv_formats::jsonl::{Fields, Object};
use serde_json::Value;

use crate::time::{self, When};

/// Returns the request fields that continue a range after a partial response.
pub(crate) fn continuation(next: &Cursor) -> Object {
    let rest = next.rest();
    let from = Object::new().with_bytes("from", &rest.start);
    let bounds = match &rest.end {
        Some(end) => from.with_bytes("to", end),
        None => from,
    };
    bounds.with("revision", next.revision().0)
}

/// Takes a revision, or a string with a time.
pub(crate) fn take_point(fields: &mut Fields, name: &str) -> Result<Option<When>, String> {
    if !fields.get(name).is_some_and(Value::is_string) {
        return Ok(fields.number(name)?.map(Revision).map(When::Revision));
    }
    let point = fields.text(name)?.map(|text| time::point(&text));
    point.transpose().map_err(|reason| format!("\"{name}\": {reason}"))
}
