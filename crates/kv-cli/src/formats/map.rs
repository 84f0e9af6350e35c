//! A map of keys to values, in JSON or YAML.
//!
//! Most such files are nested documents, such as manifests, whose first fields would pass for keys. So the start of a file
//! is checked before any of it is imported.

use std::cell::Cell;
use std::io::{BufRead, Read as _};
use std::rc::Rc;

use bytes::Bytes;
use serde::de::IgnoredAny;
use yaml_rust2::{Event, parser::Parser, scanner::TScalarStyle};

use super::input::Input;
use super::scanner::Scanner;
use super::sink::{Entry, Invalid, Place, Sink, Stop, excerpt};
use crate::args::Reading;

/// The YAML parser has no limit on the size of a value, so the file needs one.
const YAML_BYTES_MAX: u64 = 64 << 20;

/// The parser reads a list or a map in brackets to its end before it reports any of it, and needs 200 bytes for each item.
const YAML_ITEMS_MAX: usize = 1_000_000;

const FLATTEN: &str = "write each key in full, as in `app/limit: 100`, and quote the value";

type Emit<'a> = dyn FnMut(Place, Result<Entry, Invalid>) -> Result<(), Stop> + 'a;

pub(super) fn json(mut input: Input, options: &Reading, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let mut invalid = None;
    // The head may end anywhere, so errors are expected.
    drop(json_entries(input.head()?, options, &mut keep_first_invalid(&mut invalid)));
    match invalid.filter(|_| !options.skip_bad) {
        Some((place, invalid)) => sink.entry(place, Err(invalid)),
        None => json_entries(input.into_reader(), options, &mut |at, entry| sink.entry(at, entry)),
    }
}

pub(super) fn yaml(input: Input, options: &Reading, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let mut bytes = Vec::new();
    if input.into_reader().take(YAML_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > YAML_BYTES_MAX
    {
        let reason =
            format!("a YAML file may have at most {}", kv_units::show_size(YAML_BYTES_MAX));
        return Err(Stop::file(reason, "split it, or convert it to JSON"));
    }
    // The parser would take a zero byte for the end of the file.
    let text = str::from_utf8(&bytes).ok().filter(|it| !it.contains('\0'));
    let text = text.ok_or_else(|| Stop::file("not UTF-8 text", "save the file as UTF-8"))?;
    let mut invalid = None;
    Yaml::new(text).entries(&mut keep_first_invalid(&mut invalid))?;
    match invalid.filter(|_| !options.skip_bad) {
        Some((place, invalid)) => sink.entry(place, Err(invalid)),
        None => Yaml::new(text).entries(&mut |place, entry| sink.entry(place, entry)),
    }
}

fn keep_first_invalid(
    first: &mut Option<(Place, Invalid)>,
) -> impl FnMut(Place, Result<Entry, Invalid>) -> Result<(), Stop> {
    |place, entry| {
        if let Err(invalid) = entry {
            first.get_or_insert((place, invalid));
        }
        Ok(())
    }
}

fn entry(key: &str, value: impl Into<Bytes>) -> Entry {
    Entry { key: key.to_owned().into(), value: value.into(), leased: false }
}

fn json_entries(reader: impl BufRead, options: &Reading, emit: &mut Emit<'_>) -> Result<(), Stop> {
    let mut scanner = Scanner::new(reader);
    scanner.object(|scanner, key| {
        let (place, text) = (Place::line(scanner.line()), scanner.value()?);
        let invalid = |problem: &str, fix| {
            Invalid::new(format!("the value of {:?} {problem}", excerpt(key)), fix)
        };
        // Without a tree, which could be many times as large.
        let is_json =
            || str::from_utf8(&text).is_ok_and(|it| serde_json::from_str::<IgnoredAny>(it).is_ok());
        let found = match serde_json::from_slice::<String>(&text) {
            Ok(value) => Ok(entry(key, value)),
            Err(_) if text.starts_with(b"\"") || !is_json() => {
                Err(invalid("is not JSON in UTF-8", "correct it"))
            }
            Err(_) if options.json_values => Ok(entry(key, text)),
            Err(_) => Err(invalid(
                "is not a string",
                "pass --json-values to store such values as JSON text",
            )),
        };
        emit(place, found)
    })?;
    match scanner.peek()? {
        None => Ok(()),
        Some(_) => {
            Err(Stop::at(scanner.line(), "text follows the map", "put all keys into one object"))
        }
    }
}

/// Reads events rather than a tree, so that a value such as `no` or `1.10` is stored as it is written.
struct Yaml<'a> {
    parser: Parser<Box<dyn Iterator<Item = char> + 'a>>,
    /// The commas that the parser has read since its last event.
    items: Rc<Cell<usize>>,
    line: u64,
}

impl<'a> Yaml<'a> {
    fn new(text: &'a str) -> Self {
        let items = Rc::new(Cell::new(0));
        let counted = Rc::clone(&items);
        let characters = text.chars().take_while(move |character| {
            counted.update(|items| items + usize::from(*character == ','));
            counted.get() <= YAML_ITEMS_MAX
        });
        Self { parser: Parser::new(Box::new(characters)), items, line: 1 }
    }

    fn next(&mut self) -> Result<Event, Stop> {
        let next = self.parser.next_token();
        if self.items.take() > YAML_ITEMS_MAX {
            let reason = "a value has more than a million items";
            return Err(Stop::at(self.line, reason, "convert the file to JSON"));
        }
        let (event, at) = next.map_err(|error| {
            let reason = format!("not YAML: {}", error.info());
            Stop::at(error.marker().line() as u64, reason, "correct the file, or check --format")
        })?;
        self.line = at.line() as u64;
        Ok(event)
    }

    /// Reads all documents.
    fn entries(mut self, emit: &mut Emit<'_>) -> Result<(), Stop> {
        loop {
            match self.next()? {
                Event::StreamEnd => return Ok(()),
                Event::MappingStart(..) => self.mapping(emit)?,
                Event::Scalar(text, ..) if text.is_empty() => {}
                Event::Nothing | Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {
                }
                Event::Scalar(..)
                | Event::Alias(_)
                | Event::SequenceStart(..)
                | Event::SequenceEnd
                | Event::MappingEnd => {
                    return Err(Stop::at(self.line, "expected `key: value` pairs", FLATTEN));
                }
            }
        }
    }

    fn mapping(&mut self, emit: &mut Emit<'_>) -> Result<(), Stop> {
        loop {
            let event = self.next()?;
            if event == Event::MappingEnd {
                return Ok(());
            }
            let Event::Scalar(key, ..) = event else {
                return Err(Stop::at(self.line, "expected a key", FLATTEN));
            };
            let place = Place::line(self.line);
            let found = self.value()?.map(|value| entry(&key, value)).map_err(|problem| {
                Invalid::new(format!("the value of {:?} {problem}", excerpt(&key)), FLATTEN)
            });
            emit(place, found)?;
        }
    }

    /// Consumes a value, and returns its text or why it has none.
    fn value(&mut self) -> Result<Result<String, &'static str>, Stop> {
        let nesting = |event: &Event| {
            i64::from(matches!(event, Event::MappingStart(..) | Event::SequenceStart(..)))
                - i64::from(matches!(event, Event::MappingEnd | Event::SequenceEnd))
        };
        let event = self.next()?;
        let mut depth = nesting(&event);
        while depth > 0 {
            depth += nesting(&self.next()?);
        }
        let Event::Scalar(text, style, _anchor, tag) = event else {
            return Ok(Err("is a map, a list or an alias"));
        };
        let is_plain = style == TScalarStyle::Plain && tag.is_none();
        Ok(if tag.is_some_and(|it| it.suffix != "str") {
            Err("has a tag")
        } else if is_plain && ["~", "null", "Null", "NULL"].contains(&&*text) {
            Err("is null")
        } else if is_plain && text.is_empty() {
            Err("is missing, or is a comment because it starts with #")
        } else {
            Ok(text)
        })
    }
}
