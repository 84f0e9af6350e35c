//! The JSON formats: our own, Consul's and etcd's.
//!
//! `consul kv export` prints an array of `{"key":…,"flags":0,"value":BASE64}`, with a namespace and a partition in Consul
//! Enterprise. Its HTTP API capitalizes the names, adds indexes and sessions, and has null for an empty value.
//!
//! `etcdctl get -w json` prints `{"header":…,"kvs":[{"key":BASE64,"value":BASE64,"lease":1,…}],"more":true,"count":2}`, and omits
//! fields that are empty or zero. etcd's JSON gateway does the same, with numbers as strings.

use std::io::BufRead;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kv_formats::jsonl::{
    Fields,
    lines::{Found, LINE_BYTES_MAX, read_line, strip_bom},
};
use kv_types::{LeaseId, Revision};
use serde_json::Value;

use super::scanner::Scanner;
use super::sink::{Entry, Invalid, Item, Lost, Place, Sink, Stop, UNKNOWN_LEASE, lease_id};

/// The fields that hold an entry's key and value.
pub(super) const ENTRY_FIELDS: [&str; 4] = ["key", "key_base64", "value", "value_base64"];
/// The fields that the store assigns itself, as `range -o json` and etcd name them.
pub(super) const REVISION_FIELDS: [&str; 3] = ["create_revision", "mod_revision", "version"];
/// Their counterparts in Consul.
const INDEX_FIELDS: [&str; 3] = ["CreateIndex", "ModifyIndex", "LockIndex"];

/// The fields of `members lost-writes`: the last revision that the takeover has kept, and the description of a change that has no key.
pub(crate) const LOST_AFTER: &str = "lost_after";
pub(crate) const LOST_ACCESS: &str = "lost_access";

/// The meaning of an entry's fields.
#[derive(Clone, Copy, Debug)]
pub(super) enum Dialect {
    /// As `export` prints them. With `json_values`, a value that is not a string is stored as its JSON text.
    Own {
        json_values: bool,
    },
    Consul,
    Etcd,
}

/// Reads one entry per line.
pub(super) fn lines(
    mut reader: impl BufRead,
    dialect: Dialect,
    sink: &mut Sink<'_>,
) -> Result<(), Stop> {
    let mut line = Vec::new();
    for place in (1..).map(Place::line) {
        match read_line(&mut reader, &mut line)? {
            Found::End => break,
            Found::TooLong => {
                sink.entry(place, Err(format!("longer than {LINE_BYTES_MAX} bytes").into()))?;
            }
            Found::Line if strip_bom(&line).trim_ascii().is_empty() => {}
            Found::Line => entry(strip_bom(&line), place, dialect, sink)?,
        }
    }
    Ok(())
}

/// Reads a sequence of entries and arrays of entries, in any layout.
pub(super) fn documents(
    reader: impl BufRead,
    dialect: Dialect,
    sink: &mut Sink<'_>,
) -> Result<(), Stop> {
    let mut scanner = Scanner::new(reader);
    while let Some(next) = scanner.peek()? {
        if next == b'[' {
            array(&mut scanner, dialect, sink)?;
        } else {
            let place = Place::line(scanner.line());
            entry(&scanner.value()?, place, dialect, sink)?;
        }
    }
    Ok(())
}

/// Reads a sequence of etcd's range responses.
pub(super) fn range_responses(reader: impl BufRead, sink: &mut Sink<'_>) -> Result<(), Stop> {
    const PARTIAL: &str = "etcd had more keys than this response holds";
    const FIX: &str = "omit --limit to export all of them";
    let mut scanner = Scanner::new(reader);
    while scanner.peek()?.is_some() {
        scanner.object(|scanner, name| {
            if name == "kvs" {
                return array(scanner, Dialect::Etcd, sink);
            }
            let place = Place::line(scanner.line());
            match (name, &scanner.value()?[..]) {
                ("more", b"true") => Err(Stop::at(place.line, PARTIAL, FIX)),
                ("header" | "count" | "more", _) => Ok(()),
                _ => sink.dropped(place, "field", name),
            }
        })?;
    }
    Ok(())
}

fn array(
    scanner: &mut Scanner<impl BufRead>,
    dialect: Dialect,
    sink: &mut Sink<'_>,
) -> Result<(), Stop> {
    let mut index = 0;
    scanner.array(|scanner| {
        index += 1;
        scanner.peek()?;
        let place = Place { line: scanner.line(), entry: Some(index) };
        entry(&scanner.value()?, place, dialect, sink)
    })
}

/// Emits the entry in `text`, after warnings about its other fields.
fn entry(text: &[u8], place: Place, dialect: Dialect, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let mut fields = match Fields::parse(text) {
        Ok(fields) => fields,
        Err(_) if str::from_utf8(text).is_err() => {
            return sink.entry(place, Err(Invalid::new("not UTF-8", "save the file as UTF-8")));
        }
        Err(reason) if place == Place::line(1) && !text.starts_with(b"{") => {
            let fix =
                "pass --format, or convert the file to one of the formats in `kvctl import --help`";
            return sink.entry(place, Err(Invalid::new(reason, fix)));
        }
        Err(reason) => return sink.entry(place, Err(reason.into())),
    };
    if let Ok(Some(change)) = fields.text(LOST_ACCESS) {
        return sink.item(Item::LostAccess(place, change));
    }
    if matches!(dialect, Dialect::Own { .. })
        && let Some(entry) = deletion(&mut fields)
    {
        return match entry {
            Ok(entry) if !entry.key.is_empty() => sink.item(Item::Deletion(place, entry)),
            invalid => sink.entry(place, invalid),
        };
    }
    let entry = match dialect {
        Dialect::Own { json_values } => own(&mut fields, text, json_values),
        Dialect::Consul => consul(&mut fields),
        Dialect::Etcd => etcd(&mut fields),
    };
    if entry.is_ok() {
        for (name, value) in fields.rest() {
            match (dialect, name) {
                _ if value.is_null() || REVISION_FIELDS.contains(&name) => {}
                (Dialect::Consul, _) if INDEX_FIELDS.contains(&name) => {}
                (Dialect::Consul, "flags" | "Flags") if *value == 0 => {}
                (Dialect::Consul, "namespace" | "Namespace" | "partition" | "Partition")
                    if *value == "default" => {}
                (Dialect::Own { .. }, "flags") if !sink.ignores(name) => {
                    let hint = "pass --format consul to decode them, or --ignore flags to store them as they are";
                    return Err(Stop::at_place(place, "the values may be Consul's base64", hint));
                }
                _ => sink.dropped(place, "field", name)?,
            }
        }
    }
    sink.entry(place, entry)
}

/// Reads a line with `"deleted":true` in place of a value, as `members lost-writes` prints it.
fn deletion(fields: &mut Fields) -> Option<Result<Entry, Invalid>> {
    let has_value = fields.has("value") || fields.has("value_base64");
    (fields.get("deleted") == Some(&Value::Bool(true)) && !has_value).then(|| {
        let (key, lease) = (fields.required("key", Fields::bytes)?, fields.number("lease")?);
        Ok(Entry {
            key,
            value: Bytes::new(),
            lease: LeaseId(lease.unwrap_or(0)),
            revision: revision(fields),
            lost: lost(fields)?,
        })
    })
}

fn own(fields: &mut Fields, text: &[u8], json_values: bool) -> Result<Entry, Invalid> {
    let may_be_map = fields.rest().any(|(name, _)| !ENTRY_FIELDS.contains(&name));
    let invalid = |reason: String| {
        let fix = "correct the line, pass --format json-map if the file maps names to values";
        if may_be_map { Invalid::new(reason, fix) } else { reason.into() }
    };
    let key = fields.required("key", Fields::bytes).map_err(invalid)?;
    let is_json =
        fields.get("value").is_some_and(|it| !it.is_string()) && !fields.has("value_base64");
    let value = if is_json && json_values {
        fields.value("value");
        value_text(text).into()
    } else {
        fields.required("value", Fields::bytes).map_err(|reason| {
            if is_json {
                Invalid::new(reason, "pass --json-values to store such values as JSON text")
            } else {
                invalid(reason)
            }
        })?
    };
    Ok(Entry { key, value, lease: lease(fields), revision: revision(fields), lost: lost(fields)? })
}

fn revision(fields: &Fields) -> Option<Revision> {
    fields.get("mod_revision")?.as_u64().map(Revision)
}

fn lost(fields: &mut Fields) -> Result<Option<Lost>, String> {
    let created = fields.get("create_revision").and_then(Value::as_u64);
    Ok(fields
        .number(LOST_AFTER)?
        .map(|after| Lost { after: Revision(after), created: created.map(Revision) }))
}

/// Takes the id of a lease, which is a string where JSON would round it.
fn lease(fields: &mut Fields) -> LeaseId {
    match fields.value("lease") {
        None | Some(Value::Null) => LeaseId::NONE,
        Some(Value::String(id)) => lease_id(&id),
        Some(id) => lease_id(&id.to_string()),
    }
}

/// Returns the field "value" of a valid object as it is written, with the digits of numbers and the order of fields.
fn value_text(object: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    // This cannot fail, since the object has been parsed.
    drop(Scanner::new(object).object(|scanner, name| {
        let value = scanner.value()?;
        if name == "value" {
            text = value;
        }
        Ok(())
    }));
    text
}

fn consul(fields: &mut Fields) -> Result<Entry, Invalid> {
    let [key, value] = if fields.has("Key") { ["Key", "Value"] } else { ["key", "value"] };
    let key = fields.required(key, Fields::text)?.into();
    let value = if fields.null(value) {
        Bytes::new()
    } else {
        decode(value, &fields.required(value, Fields::text)?)?
    };
    let has_session = fields.text("Session")?.is_some_and(|session| !session.is_empty());
    Ok(Entry {
        key,
        value,
        lease: if has_session { UNKNOWN_LEASE } else { LeaseId::NONE },
        revision: None,
        lost: None,
    })
}

fn etcd(fields: &mut Fields) -> Result<Entry, Invalid> {
    let key = decode("key", &fields.required("key", Fields::text)?)?;
    let value = decode("value", &fields.text("value")?.unwrap_or_default())?;
    Ok(Entry { key, value, lease: lease(fields), revision: None, lost: None })
}

fn decode(name: &str, text: &str) -> Result<Bytes, Invalid> {
    STANDARD.decode(text).map(Bytes::from).map_err(|error| {
        Invalid::new(
            format!("\"{name}\" is not base64: {error}"),
            "correct the entry, pass --format json if the file has plain text",
        )
    })
}
