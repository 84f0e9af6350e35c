//! The items that a file is read into, and the warnings that all formats share.

use std::collections::BTreeSet;
use std::{fmt, io};

use bytes::Bytes;
use kv_types::units::Warning;
use kv_types::{LeaseId, Revision};
use serde::{Deserialize, Serialize};

use crate::args::Reading;
use crate::failure::Failure;

/// The maximum number of distinct warnings for a file.
const WARNINGS_MAX: usize = 50;
/// The maximum number of characters that a message quotes from a file.
const QUOTED_CHARS_MAX: usize = 60;

/// A location in a file. Both numbers start at 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(super) line: u64,
    /// The index in a JSON array, which may be on a single line.
    pub(super) entry: Option<u64>,
}

impl Place {
    pub(crate) const fn line(line: u64) -> Self {
        Self { line, entry: None }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}", self.line)?;
        self.entry.map_or(Ok(()), |entry| write!(f, " (entry {entry})"))
    }
}

/// The id of a lease that a file does not give as a number, such as a session in Consul.
pub(super) const UNKNOWN_LEASE: LeaseId = LeaseId(u64::MAX);

/// Parses the id of a lease, which is signed in etcd.
pub(super) fn lease_id(text: &str) -> LeaseId {
    if text.is_empty() {
        return LeaseId::NONE;
    }
    let id = text.parse().or_else(|_negative| text.parse().map(i64::cast_unsigned));
    id.map_or(UNKNOWN_LEASE, LeaseId)
}

/// A key and its value.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The lease that the key had, or 0.
    pub(crate) lease: LeaseId,
    /// The revision of the change, if the file may be a stream of changes.
    pub(crate) revision: Option<Revision>,
    pub(crate) lost: Option<Lost>,
}

/// The origin of a change that a takeover has lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lost {
    /// The last revision that the takeover has kept.
    pub(crate) after: Revision,
    /// The revision at which the key was created, if the file has it.
    pub(crate) created: Option<Revision>,
}

/// Why an entry is invalid.
#[derive(Debug)]
pub(super) struct Invalid {
    reason: String,
    fix: &'static str,
}

impl Invalid {
    /// `fix` is an imperative clause.
    pub(super) fn new(reason: impl Into<String>, fix: &'static str) -> Self {
        Self { reason: reason.into(), fix }
    }
}

impl From<String> for Invalid {
    fn from(reason: String) -> Self {
        Self::new(reason, "correct the line")
    }
}

/// A map or a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Collection {
    Map,
    /// In a layer, this follows a map that was written without any field.
    EmptyMap,
    /// A list with a key for each item.
    List,
    /// A list that is one entry.
    JsonList,
}

/// A result of reading a file.
#[derive(Debug)]
pub(crate) enum Item {
    Entry(Place, Entry),
    /// The name of a map or a list, whose entries follow.
    Collection(Place, Bytes, Collection),
    /// A key to delete. The value is empty.
    Deletion(Place, Entry),
    /// The description of a change to users, roles or limits that a takeover has lost.
    LostAccess(Place, String),
    /// An invalid entry. Reading can continue after it.
    Invalid {
        place: Place,
        reason: String,
        fix: &'static str,
    },
    Warning(Warning, Place, String),
}

/// Why reading ended early.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The file is malformed, ambiguous or in an unsupported format.
    Unreadable {
        place: Option<Place>,
        reason: String,
        hint: String,
    },
    Io(io::Error),
    /// Something other than the file has failed.
    Failed(Failure),
    /// The consumer wants no more items.
    Cancelled,
}

impl Stop {
    /// Returns the failure of a command that was reading the file called `name`.
    pub(crate) fn into_failure(self, name: &str) -> Failure {
        match self {
            Self::Unreadable { place, reason, hint } => {
                let place = place.map_or_else(String::new, |place| format!(" {place}"));
                Failure::usage(format!("{name}{place}: {reason}"), hint)
            }
            Self::Io(error) => Failure::io(name, error),
            Self::Failed(failure) => failure,
            Self::Cancelled => Failure::Interrupted,
        }
    }

    pub(crate) fn file(reason: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Unreadable { place: None, reason: reason.into(), hint: hint.into() }
    }

    pub(super) fn at(line: u64, reason: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::at_place(Place::line(line), reason, hint)
    }

    pub(crate) fn at_place(
        place: Place,
        reason: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self::Unreadable { place: Some(place), reason: reason.into(), hint: hint.into() }
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::InvalidData {
            Self::file(error.to_string(), "save the file again, as UTF-8")
        } else {
            Self::Io(error)
        }
    }
}

/// Passes items to the consumer, with each kind of warning only once.
pub(super) struct Sink<'a> {
    emit: &'a mut dyn FnMut(Item) -> Result<(), Stop>,
    options: &'a Reading,
    warned: BTreeSet<String>,
}

impl<'a> Sink<'a> {
    pub(super) fn new(
        emit: &'a mut dyn FnMut(Item) -> Result<(), Stop>,
        options: &'a Reading,
    ) -> Self {
        Self { emit, options, warned: BTreeSet::new() }
    }

    pub(super) fn item(&mut self, item: Item) -> Result<(), Stop> {
        (self.emit)(item)
    }

    pub(super) fn entry(
        &mut self,
        place: Place,
        entry: Result<Entry, Invalid>,
    ) -> Result<(), Stop> {
        let entry = entry.and_then(|entry| {
            if entry.key.is_empty() { Err("\"key\" is empty".to_owned().into()) } else { Ok(entry) }
        });
        self.item(match entry {
            Ok(entry) => Item::Entry(place, entry),
            Err(Invalid { reason, fix }) => Item::Invalid { place, reason, fix },
        })
    }

    /// Emits a warning, unless it was already emitted for an earlier place.
    pub(super) fn warn(&mut self, warning: Warning, place: Place, text: &str) -> Result<(), Stop> {
        if self.warned.len() > WARNINGS_MAX || self.warned.contains(text) {
            return Ok(());
        }
        self.warned.insert(text.to_owned());
        let text =
            if self.warned.len() > WARNINGS_MAX { "further warnings are omitted" } else { text };
        self.item(Item::Warning(warning, place, text.to_owned()))
    }

    pub(super) fn ignores(&self, name: &str) -> bool {
        self.options.ignore.iter().any(|it| it.eq_ignore_ascii_case(name))
    }

    /// Warns that a field or column is not imported, unless `--ignore` names it. A strict reader fails on a field, because
    /// the file may be a configuration that happens to have fields called `key` and `value`. Every reader fails on an expiry.
    pub(super) fn dropped(&mut self, place: Place, kind: &str, name: &str) -> Result<(), Stop> {
        if self.ignores(name) {
            return Ok(());
        }
        let name = excerpt(name);
        let argument = shlex::try_quote(&name).unwrap_or("NAME".into());
        let lower = name.to_ascii_lowercase();
        if lower.starts_with("expir") || lower.split(['_', '-', ' ']).any(|word| word == "ttl") {
            let hint = format!(
                "write the keys with `kvctl put --ttl`, or pass --ignore {argument} for keys that never expire"
            );
            return Err(Stop::at_place(place, format!("the {kind} {name:?} would be lost"), hint));
        }
        if self.options.is_strict && kind == "field" {
            let hint = format!(
                "pass --ignore {argument} to drop it, or --format json-map if every field is a key"
            );
            return Err(Stop::at(place.line, format!("the field {name:?} would be lost"), hint));
        }
        let text = format!(
            "the {kind} {name:?} is not imported; to keep the data, move it into the value, or pass --ignore {argument} to drop it"
        );
        self.warn(Warning::IgnoredInput, place, &text)
    }
}

/// Shortens text from a file for a message.
pub(super) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
