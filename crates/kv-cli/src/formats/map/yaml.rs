//! YAML documents, with their aliases and merge keys resolved.
//!
//! Only one top-level field at a time is held as a tree. An alias counts towards the limits with the full size of its anchor,
//! so a small file cannot expand without bound.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use yaml_rust2::parser::{Parser, Tag};
use yaml_rust2::{Event, scanner::TScalarStyle};

use super::keys::{DEPTH_MAX, Keys, NAMES_MAX, TAG_FIX, Value, repeated, too_deep};
use super::node::{Field, Node};
use crate::formats::sink::Stop;
use crate::formats::to_yaml::FIRST_LINE;

/// The maximum number of nested values. It also applies to the commas in brackets, because the parser reads those to their
/// end before it reports any item, and needs 200 bytes for each.
const ITEMS_MAX: usize = NAMES_MAX;
/// The maximum size of all names and values, with aliases expanded.
const BYTES_MAX: usize = 128 << 20;

pub(super) fn read(text: &str, keys: &mut Keys<'_, '_>) -> Result<(), Stop> {
    keys.is_export = text.starts_with(FIRST_LINE);
    let mut yaml = Yaml::new(text);
    loop {
        match yaml.next()? {
            Event::StreamEnd => return Ok(()),
            Event::MappingStart(..) => yaml.document(keys)?,
            Event::Scalar(text, ..) if text.is_empty() => {}
            Event::Nothing | Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
            Event::Scalar(..)
            | Event::Alias(_)
            | Event::SequenceStart(..)
            | Event::SequenceEnd
            | Event::MappingEnd => {
                let hint = "give each value a name, as in `limit: 100`";
                return Err(Stop::at(yaml.line, "expected `key: value` pairs", hint));
            }
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Size {
    items: usize,
    bytes: usize,
}

struct Yaml<'a> {
    text: &'a str,
    parser: Parser<Box<dyn Iterator<Item = char> + 'a>>,
    /// The commas that the parser has read since its last event.
    commas: Rc<Cell<usize>>,
    line: u64,
    anchors: HashMap<usize, (Node, Size)>,
    total: Size,
}

impl<'a> Yaml<'a> {
    fn new(text: &'a str) -> Self {
        let commas = Rc::new(Cell::new(0));
        let counted = Rc::clone(&commas);
        let characters = text.chars().take_while(move |character| {
            counted.update(|commas| commas + usize::from(*character == ','));
            counted.get() <= ITEMS_MAX
        });
        Self {
            text,
            parser: Parser::new(Box::new(characters)),
            commas,
            line: 1,
            anchors: HashMap::new(),
            total: Size::default(),
        }
    }

    fn next(&mut self) -> Result<Event, Stop> {
        let next = self.parser.next_token();
        if self.commas.take() > ITEMS_MAX {
            let reason = "a value has more than a million items";
            return Err(Stop::at(self.line, reason, "convert the file to JSON"));
        }
        let (event, at) = next.map_err(|error| {
            let reason = format!("not YAML: {}", error.info());
            let line = error.marker().line();
            Stop::at(line as u64, reason, syntax_hint(self.text, line))
        })?;
        self.line = at.line() as u64;
        Ok(event)
    }

    /// Adds to the size of the file, and enforces its limits.
    fn grow(&mut self, items: usize, bytes: usize) -> Result<(), Stop> {
        self.total = Size { items: self.total.items + items, bytes: self.total.bytes + bytes };
        if self.total.items <= ITEMS_MAX && self.total.bytes <= BYTES_MAX {
            return Ok(());
        }
        let limit = kv_types::units::show_size(BYTES_MAX as u64);
        let reason = format!(
            "with its aliases expanded, the file exceeds a million nested values or {limit}"
        );
        Err(Stop::at(self.line, reason, "split the file, or use fewer aliases"))
    }

    fn document(&mut self, keys: &mut Keys<'_, '_>) -> Result<(), Stop> {
        keys.start_document(self.line)?;
        self.anchors = HashMap::new();
        let mut count = 0;
        let inherited = self.fields(0, &mut |field| {
            count += 1;
            field.add_to(keys)
        })?;
        if !inherited.is_empty() {
            // Beyond the limit, `keys` could not tell which names are overridden.
            self.grow(count, 0)?;
        }
        inherited
            .iter()
            .try_for_each(|it| if keys.has(&it.name) { Ok(()) } else { it.add_to(keys) })
    }

    /// Reads a map to its end, and passes its own fields to `add`. Returns those of its merge key, in order of precedence.
    fn fields(
        &mut self,
        depth: usize,
        add: &mut dyn FnMut(Field) -> Result<(), Stop>,
    ) -> Result<Vec<Field>, Stop> {
        let mut inherited = None;
        loop {
            let mut event = self.next()?;
            if event == Event::MappingEnd {
                return Ok(inherited.unwrap_or_default());
            }
            // A key is text, whatever its tag.
            if let Event::Scalar(.., tag) = &mut event {
                tag.take_if(|it| it.suffix != "str");
            }
            let (line, key) = (self.line, self.node(event, depth)?);
            let is_merge = matches!(&key, Node::Plain(name) if &**name == "<<");
            let (Node::Plain(name) | Node::String(name)) = key else {
                let hint = "put text such as {{ name }} in quotes, or render the template first";
                return Err(Stop::at(line, "expected a key, not a map or a list", hint));
            };
            let event = self.next()?;
            let value = self.node(event, depth)?;
            self.grow(usize::from(depth > 0), 0)?;
            if !is_merge || value.is_scalar() {
                add(Field { line, name, value })?;
            } else if inherited.replace(merged(line, &value)?).is_some() {
                let hint = "write `<<: [*first, *second]`, where the first map takes precedence";
                return Err(Stop::at(line, "the map has two merge keys", hint));
            }
        }
    }

    /// Reads the value that starts with `event`.
    fn node(&mut self, event: Event, depth: usize) -> Result<Node, Stop> {
        let before = self.total;
        let (node, anchor, tag) = match event {
            _ if depth > DEPTH_MAX => return Err(too_deep(self.line)),
            Event::Alias(anchor) => return self.alias(anchor, depth),
            Event::Scalar(text, style, anchor, tag) => {
                self.grow(0, text.len())?;
                let is_plain = style == TScalarStyle::Plain && tag.is_none();
                let scalar = if is_plain { Node::Plain } else { Node::String };
                (scalar(text.into()), anchor, tag)
            }
            Event::SequenceStart(anchor, tag) => (self.list(depth + 1)?, anchor, tag),
            Event::MappingStart(anchor, tag) => (self.map(depth + 1)?, anchor, tag),
            Event::Nothing
            | Event::StreamStart
            | Event::StreamEnd
            | Event::DocumentStart
            | Event::DocumentEnd
            | Event::SequenceEnd
            | Event::MappingEnd => {
                return Err(Stop::at(self.line, "not YAML: expected a value", "correct the file"));
            }
        };
        let node = match tag {
            Some(tag) => resolve(&tag, node),
            None => node,
        };
        if anchor != 0 {
            let Size { items, bytes } = self.total;
            let size = Size { items: items - before.items, bytes: bytes - before.bytes };
            self.anchors.insert(anchor, (node.clone(), size));
        }
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, depth: usize) -> Result<Node, Stop> {
        let Some((node, size)) = self.anchors.get(&anchor).cloned() else {
            let reason = "an alias refers to a value that contains it, or to another document";
            return Err(Stop::at(self.line, reason, "write the value out"));
        };
        self.grow(size.items, size.bytes)?;
        if depth + node.depth() > DEPTH_MAX { Err(too_deep(self.line)) } else { Ok(node) }
    }

    fn list(&mut self, depth: usize) -> Result<Node, Stop> {
        let mut items = Vec::new();
        loop {
            let event = self.next()?;
            if event == Event::SequenceEnd {
                return Ok(Node::List(items.into()));
            }
            self.grow(1, 0)?;
            items.push(self.node(event, depth)?);
        }
    }

    fn map(&mut self, depth: usize) -> Result<Node, Stop> {
        let (mut fields, mut lines) = (Vec::new(), HashMap::new());
        let mut inherited = self.fields(depth, &mut |field| {
            if let Some(earlier) = lines.insert(Rc::clone(&field.name), field.line) {
                let reason = repeated(&field.name, earlier);
                return Err(Stop::at(field.line, reason, "remove one of the two"));
            }
            fields.push(field);
            Ok(())
        })?;
        inherited.retain(|it| lines.insert(Rc::clone(&it.name), it.line).is_none());
        Ok(Node::Map(fields.into_iter().chain(inherited).collect()))
    }
}

/// Applies one of YAML's standard tags. Only its application knows the meaning of any other, such as `!vault`.
fn resolve(tag: &Tag, node: Node) -> Node {
    let invalid = |problem, fix| Node::Tagged(Rc::new(Value::Invalid { problem, fix }));
    match (format!("{}{}", tag.handle, tag.suffix).strip_prefix("tag:yaml.org,2002:"), &node) {
        _ if ["str", "seq", "map"].contains(&&*tag.suffix) => node,
        (Some("str" | "seq" | "map" | "timestamp" | "omap" | "pairs"), _) => node,
        (Some("int" | "float" | "bool"), Node::String(text)) => Node::Plain(Rc::clone(text)),
        (Some("null"), Node::String(_)) => Node::Plain("null".into()),
        (Some("set"), Node::Map(fields)) if fields.iter().all(|it| it.value.is_null()) => {
            Node::List(fields.iter().map(|it| Node::String(Rc::clone(&it.name))).collect())
        }
        (Some("binary"), Node::String(text)) => {
            match BASE64_STANDARD.decode(String::from_iter(text.split_ascii_whitespace())) {
                Ok(bytes) => Node::Tagged(Rc::new(Value::Text(bytes.into()))),
                Err(_) => invalid("is not base64", "correct it, or remove the tag !!binary"),
            }
        }
        _ => invalid("has a tag", TAG_FIX),
    }
}

/// Names a likely cause of a syntax error. The parser often notices it a line late.
fn syntax_hint(text: &str, line: usize) -> &'static str {
    let nearby = || text.lines().take(line).skip(line.saturating_sub(2));
    if nearby().any(|it| it.trim_start_matches(' ').starts_with('\t')) {
        "indent with spaces instead of tabs"
    } else if nearby().any(|it| it.contains('\u{a0}')) {
        "replace the no-break spaces (U+00A0) in this line or the one before"
    } else if nearby().last().is_some_and(|it| it.trim_start().starts_with([']', '}'])) {
        "indent the bracket further than its key, and check that it has an opening one"
    } else {
        "correct the file, or check --format"
    }
}

/// Returns the fields of the maps that a merge key names.
fn merged(line: u64, value: &Node) -> Result<Vec<Field>, Stop> {
    let maps = if let Node::List(maps) = value { maps } else { std::slice::from_ref(value) };
    let mut merged = Vec::new();
    for map in maps {
        let Node::Map(fields) = map else {
            let hint = "write `<<: *name`, where the anchor &name marks a map";
            return Err(Stop::at(line, "only maps can be merged", hint));
        };
        merged.extend_from_slice(fields);
    }
    Ok(merged)
}
