//! Turns the names of nested maps into keys, and detects names that a map defines twice.

use std::collections::HashMap;
use std::mem;

use bytes::Bytes;
use kv_client::KEY_BYTES_MAX;
use kv_types::LeaseId;
use kv_types::units::Warning;
use serde::de::IgnoredAny;
use xxhash_rust::xxh3::xxh3_128;

use crate::args::{Layout, Lists, Nulls, Reading};
use crate::formats::layout::{LAYOUT_FIX, layout};
use crate::formats::sink::{Collection, Entry, Invalid, Item, Place, Sink, Stop, excerpt};

/// The maximum nesting of maps and lists, which bounds the recursion.
pub(super) const DEPTH_MAX: usize = 64;
/// The number of names that are remembered, so that a streamed file needs bounded memory.
pub(super) const NAMES_MAX: usize = 1_000_000;

const NULL_FIX: &str = "put the value in quotes, or choose --nulls empty or --nulls skip";
pub(crate) const EMPTY_MAP_FIX: &str = "write `true` if it turns a feature on, as Traefik's `tls` does; otherwise remove it, or write \"{}\" in quotes";
const DOCUMENTS_FIX: &str = "merge them into one, or save each as a file, and pass those that you need to `kvctl apply`: later files override earlier ones";
const EXPORTED_JSON_HINT: &str = "this export has a JSON list or {} as a string, which stays one value; remove its quotes, and those of any others, to give each item a key";
pub(super) const TAG_FIX: &str =
    "remove the tag; if the ! belongs to the value, put all of it in quotes";

/// A value that is not split into further keys. A problem completes the sentence "the value of KEY".
#[derive(Clone)]
pub(super) enum Value {
    Text(Bytes),
    /// A list in JSON.
    List(Bytes),
    Null {
        problem: &'static str,
    },
    Invalid {
        problem: &'static str,
        fix: &'static str,
    },
}

/// The line of the latest definition of each name, by its hash.
#[derive(Default)]
struct Names(HashMap<u128, u64>);

impl Names {
    /// Records a definition, and returns the line of the previous one.
    fn define(&mut self, name: &str, line: u64) -> Option<u64> {
        let hash = xxh3_128(name.as_bytes());
        if self.0.len() < NAMES_MAX {
            self.0.insert(hash, line)
        } else {
            self.0.get(&hash).copied()
        }
    }
}

/// The purpose of a pass over a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// It finds the lists that are stored already, since a new list follows those that come after it too.
    Survey {
        has_new_list: bool,
    },
    Final,
}

/// The receiver of a file's fields.
pub(super) struct Keys<'a, 'b> {
    options: &'a Reading,
    pub(super) sink: &'a mut Sink<'b>,
    /// Whether `kvctl export` wrote the file. It cannot tell a list that was stored as JSON from a string.
    pub(super) is_export: bool,
    pub(super) pass: Pass,
    /// The names of the enclosing maps, each followed by a slash.
    path: String,
    depth: usize,
    /// The names in the current map.
    siblings: Names,
    /// The number of entries so far, valid or not.
    entries: u64,
}

impl<'a, 'b> Keys<'a, 'b> {
    pub(super) fn new(options: &'a Reading, sink: &'a mut Sink<'b>) -> Self {
        Self {
            options,
            sink,
            is_export: false,
            pass: Pass::Final,
            path: String::new(),
            depth: 0,
            siblings: Names::default(),
            entries: 0,
        }
    }

    /// Returns whether maps and nulls are stored as JSON text.
    pub(super) const fn keeps_json(&self) -> bool {
        self.options.json_values
    }

    /// Returns whether each item of a list in the current map gets a key.
    pub(super) fn splits_list(&mut self, line: u64, name: &str) -> Result<bool, Stop> {
        let key = format!("{}{name}", self.path);
        let layout = self.stored_layout(&key)?;
        if layout == Layout::Unknown && self.options.falls_back_to_json {
            let text = format!("lists are stored in JSON; {LAYOUT_FIX}");
            return self.sink.warn(Warning::ListInJson, Place::line(line), &text).map(|()| false);
        }
        Ok(self.choose(layout, line, &key, "list")? == Lists::Keys)
    }

    fn stored_layout(&mut self, key: &str) -> Result<Layout, Stop> {
        Ok(match (layout(self.options, key.as_bytes())?, &mut self.pass) {
            (known @ Layout::Known(_), _) => known,
            (_, Pass::Survey { has_new_list }) => {
                *has_new_list = true;
                Layout::Known(Lists::Json)
            }
            (layout, Pass::Final) => layout,
        })
    }

    fn choose(&mut self, layout: Layout, line: u64, key: &str, kind: &str) -> Result<Lists, Stop> {
        match layout {
            Layout::Known(lists) | Layout::Shared(lists) => Ok(lists),
            Layout::Likely(lists) => {
                let how = if lists == Lists::Keys { "with a key per item" } else { "in JSON" };
                let text = format!(
                    "new lists are stored {how}, like the others under the prefix; to choose, pass --lists keys or --lists json"
                );
                self.sink.warn(Warning::InferredLayout, Place::line(line), &text).map(|()| lists)
            }
            Layout::Unknown => {
                let reason = format!("cannot tell how to store the {kind} {:?}", excerpt(key));
                Err(Stop::at(line, reason, LAYOUT_FIX))
            }
        }
    }

    /// Starts a document. Only one may have keys: merged profiles, as in Spring, would each apply everywhere.
    pub(super) fn start_document(&mut self, line: u64) -> Result<(), Stop> {
        if self.entries > 0 {
            return Err(Stop::at(line, "the file has several documents", DOCUMENTS_FIX));
        }
        self.siblings = Names::default();
        Ok(())
    }

    /// Returns whether the current map has a field of this name.
    pub(super) fn has(&self, name: &str) -> bool {
        self.siblings.0.contains_key(&xxh3_128(name.as_bytes()))
    }

    /// Adds a nested map, whose fields `read` must add.
    pub(super) fn map(
        &mut self,
        line: u64,
        name: &str,
        read: impl FnOnce(&mut Self) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let entries = self.entries;
        let fields = self.nest(line, name, Collection::Map, read)?;
        if self.entries > entries {
            return Ok(());
        }
        // Its mere presence may mean something: without `tls: {}`, Traefik serves a route in plain text.
        let key = format!("{}{name}", self.path);
        if self.options.is_layer {
            return if fields == 0 {
                self.sink.item(Item::Collection(
                    Place::line(line),
                    key.into(),
                    Collection::EmptyMap,
                ))
            } else {
                Ok(())
            };
        }
        let layout = self.stored_layout(&key)?;
        // In JSON, a map whose fields were all skipped has no key either, so there is nothing to ask.
        if fields > 0 && matches!(layout, Layout::Likely(_) | Layout::Unknown) {
            return Ok(());
        }
        if self.choose(layout, line, &key, "empty map")? == Lists::Keys {
            let problem = "is a map without values, so no key would show that it exists";
            return self.emit(line, key, Value::Invalid { problem, fix: EMPTY_MAP_FIX });
        }
        if fields == 0 { self.emit(line, key, Value::Text("{}".into())) } else { Ok(()) }
    }

    /// Adds a list, whose items `read` must add as the fields 0, 1 and so on.
    pub(super) fn list(
        &mut self,
        line: u64,
        name: &str,
        read: impl FnOnce(&mut Self) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        self.nest(line, name, Collection::List, read).map(drop)
    }

    /// Returns the number of fields that `read` has added.
    fn nest(
        &mut self,
        line: u64,
        name: &str,
        kind: Collection,
        read: impl FnOnce(&mut Self) -> Result<(), Stop>,
    ) -> Result<usize, Stop> {
        let key = format!("{}{name}", self.path);
        if self.depth == DEPTH_MAX {
            return Err(too_deep(line));
        }
        if key.len() > KEY_BYTES_MAX {
            let reason = format!("{:?} is longer than {KEY_BYTES_MAX} bytes", excerpt(&key));
            return Err(Stop::at(line, reason, "shorten the key"));
        }
        // Some parsers would merge the two maps, and others would drop the first.
        if let Some(earlier) = self.siblings.define(name, line) {
            return Err(Stop::at(line, repeated(&key, earlier), "merge the two definitions"));
        }
        let path = if name.ends_with('/') { key.clone() } else { format!("{key}/") };
        self.sink.item(Item::Collection(Place::line(line), key.into(), kind))?;
        let outer = (mem::replace(&mut self.path, path), mem::take(&mut self.siblings));
        self.depth += 1;
        read(self)?;
        self.depth -= 1;
        let fields = self.siblings.0.len();
        (self.path, self.siblings) = outer;
        Ok(fields)
    }

    /// Adds a field of the current map.
    pub(super) fn value(&mut self, line: u64, name: &str, value: Value) -> Result<(), Stop> {
        let key = format!("{}{name}", self.path);
        match self.siblings.define(name, line) {
            Some(earlier) => Err(Stop::at(line, repeated(&key, earlier), "remove one of the two")),
            None => self.emit(line, key, value),
        }
    }

    fn emit(&mut self, line: u64, key: String, value: Value) -> Result<(), Stop> {
        let place = Place::line(line);
        if matches!(value, Value::List(_)) {
            self.sink.item(Item::Collection(place, key.clone().into(), Collection::JsonList))?;
        }
        if self.is_export
            && matches!(&value, Value::Text(text) if is_stored_collection(text))
            && let Layout::Known(Lists::Keys)
            | Layout::Shared(Lists::Keys)
            | Layout::Likely(Lists::Keys) = self.stored_layout(&key)?
        {
            self.sink.warn(Warning::AmbiguousInput, place, EXPORTED_JSON_HINT)?;
        }
        let invalid = |problem, fix| {
            Err(Invalid::new(format!("the value of {:?} {problem}", excerpt(&key)), fix))
        };
        let value = match (value, self.options.nulls) {
            (Value::Text(text) | Value::List(text), _) => Ok(text),
            (Value::Null { .. }, Some(Nulls::Skip)) => return Ok(()),
            (Value::Null { .. }, Some(Nulls::Empty)) => Ok(Bytes::new()),
            (Value::Null { .. }, None) if self.keeps_json() => Ok("null".into()),
            (Value::Null { problem }, None) => invalid(problem, NULL_FIX),
            (Value::Invalid { problem, fix }, _) => invalid(problem, fix),
        };
        self.entries += 1;
        self.sink.entry(
            place,
            value.map(|value| Entry {
                key: key.into(),
                value,
                lease: LeaseId::NONE,
                revision: None,
                lost: None,
            }),
        )
    }
}

/// Returns whether `text` is what a list or an empty map becomes without `--lists keys`.
fn is_stored_collection(text: &[u8]) -> bool {
    text == b"{}" || serde_json::from_slice::<Vec<IgnoredAny>>(text).is_ok()
}

pub(super) fn repeated(key: &str, earlier_line: u64) -> String {
    format!("{:?} is already defined on line {earlier_line}", excerpt(key))
}

pub(super) fn too_deep(line: u64) -> Stop {
    let reason = format!("the nesting is deeper than {DEPTH_MAX} levels");
    Stop::at(line, reason, "write the inner levels as a string")
}
