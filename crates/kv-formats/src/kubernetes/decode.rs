//! Decodes an object into a tree. A field that the schema lacks is shown by its number, with a guess at its type.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use kv_types::units::show_utc;
use serde_json::Value as Json;

use crate::kubernetes::{
    schema::Message,
    tree::Node,
    wire::{self, Value},
};

/// Real objects are a third as deep.
const DEPTH_MAX: u32 = 32;
/// Bounds the time and the size of the text, since a field can take as little as two bytes.
const FIELDS_MAX: usize = 50_000;
/// The end of the year 9999, beyond which a time has no text.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Returns `None` if the object is malformed or exceeds a limit.
pub(crate) fn object<'a>(
    api_version: &'a str,
    kind: &'a str,
    encoded: &'a [u8],
) -> Option<Node<'a>> {
    let schema = Message::named(&format!("{api_version}.{kind}")).unwrap_or(Message::OBJECT);
    let mut fields = Decoder { fields_left: FIELDS_MAX }.fields(schema, encoded, 0)?;
    if kind == "Secret" {
        fields.iter_mut().for_each(|(name, node)| hide_secrets(name, node));
    }
    let names = [("apiVersion", api_version), ("kind", kind)];
    let names = names.map(|(name, value)| (name.into(), Node::Text(value.as_bytes())));
    Some(Node::Map(names.into_iter().chain(fields).collect()))
}

/// Like [`object`], for a Secret that is stored as JSON. Its data stays in Base64.
pub(crate) fn json_secret(json: &Json) -> Option<Node<'_>> {
    let Node::Map(mut fields) = (Decoder { fields_left: FIELDS_MAX }).json(json, 0)? else {
        return None;
    };
    fields.iter_mut().for_each(|(name, node)| hide_secrets(name, node));
    Some(Node::Map(fields))
}

/// Hides a field of a Secret unless it is known to be harmless. `kubectl apply` copies the data into an annotation.
fn hide_secrets(name: &str, node: &mut Node<'_>) {
    match (name, node) {
        ("apiVersion" | "kind" | "type" | "immutable", _) => {}
        ("metadata", Node::Map(fields)) => {
            fields.iter_mut().filter(|it| it.0 == "annotations").for_each(|it| it.1.hide());
        }
        (_, node) => node.hide(),
    }
}

struct Decoder {
    fields_left: usize,
}

impl Decoder {
    fn fields<'a>(
        &mut self,
        schema: Message,
        mut input: &'a [u8],
        depth: u32,
    ) -> Option<Vec<(Cow<'a, str>, Node<'a>)>> {
        let mut numbered = BTreeMap::<u64, Vec<Value<'a>>>::new();
        while !input.is_empty() {
            self.fields_left = self.fields_left.checked_sub(1).filter(|_| depth < DEPTH_MAX)?;
            let (number, value) = wire::next(&mut input)?;
            numbered.entry(number).or_default().push(value);
        }
        let mut fields = Vec::new();
        for (number, values) in numbered {
            let known = schema.field(number);
            let (name, kind) =
                known.map_or((number.to_string().into(), ""), |it| (it.0.into(), it.1));
            let node = match (kind.strip_prefix('%'), &*values) {
                (Some(kind), _) => Node::Map(
                    values.iter().map(|it| self.entry(kind, *it, depth)).collect::<Option<_>>()?,
                ),
                (None, [Value::Bytes([])])
                    if ["", "string", "meta.Time", "meta.MicroTime"].contains(&kind) =>
                {
                    continue;
                }
                (None, [only]) if !kind.starts_with('*') => self.value(kind, *only, depth)?,
                (None, _) => {
                    let kind = kind.trim_start_matches('*');
                    Node::List(
                        values
                            .iter()
                            .map(|it| self.value(kind, *it, depth))
                            .collect::<Option<_>>()?,
                    )
                }
            };
            fields.push((name, node));
        }
        Some(fields)
    }

    fn json<'a>(&mut self, json: &'a Json, depth: u32) -> Option<Node<'a>> {
        self.fields_left = self.fields_left.checked_sub(1).filter(|_| depth < DEPTH_MAX)?;
        let mut child = |json| self.json(json, depth + 1);
        Some(match json {
            Json::Null | Json::Bool(_) | Json::Number(_) => Node::Literal(json.to_string()),
            Json::String(text) => Node::Text(text.as_bytes()),
            Json::Array(items) => Node::List(items.iter().map(child).collect::<Option<_>>()?),
            Json::Object(fields) => {
                let fields = fields.iter().map(|(name, json)| Some((name.into(), child(json)?)));
                Node::Map(fields.collect::<Option<_>>()?)
            }
        })
    }

    fn entry<'a>(
        &mut self,
        kind: &str,
        entry: Value<'a>,
        depth: u32,
    ) -> Option<(Cow<'a, str>, Node<'a>)> {
        let Value::Bytes(entry) = entry else { return None };
        let value = wire::number(entry, 2).map(Value::Number);
        let value =
            value.unwrap_or_else(|| Value::Bytes(wire::bytes(entry, 2).unwrap_or_default()));
        Some((wire::text(entry, 1)?.into(), self.value(kind, value, depth)?))
    }

    fn value<'a>(&mut self, kind: &str, value: Value<'a>, depth: u32) -> Option<Node<'a>> {
        let bytes = match value {
            Value::Number(number) if kind == "bool" => {
                return Some(Node::Literal((number > 0).to_string()));
            }
            Value::Number(number) => return Some(Node::Literal(number.cast_signed().to_string())),
            Value::Bytes(bytes) => bytes,
        };
        Some(match kind {
            "string" | "bytes" => Node::Text(bytes),
            "meta.Quantity" | "meta.FieldsV1" | "meta.RawExtension" => {
                Node::Text(wire::bytes(bytes, 1).unwrap_or_default())
            }
            "meta.IntOrString" if wire::number(bytes, 1) == Some(1) => {
                Node::Text(wire::bytes(bytes, 3).unwrap_or_default())
            }
            "meta.IntOrString" => {
                Node::Literal(wire::number(bytes, 2).unwrap_or(0).cast_signed().to_string())
            }
            "meta.Time" | "meta.MicroTime" if let Some(time) = time(bytes) => Node::Literal(time),
            "" if str::from_utf8(bytes).is_ok_and(|it| !it.contains(char::is_control)) => {
                Node::Text(bytes)
            }
            "" => self
                .fields(Message::default(), bytes, depth + 1)
                .map_or(Node::Text(bytes), Node::Map),
            _ => Node::Map(self.fields(
                Message::named(kind).unwrap_or_default(),
                bytes,
                depth + 1,
            )?),
        })
    }
}

fn time(message: &[u8]) -> Option<String> {
    let seconds = wire::number(message, 1).filter(|it| *it <= SECONDS_MAX)?;
    let nanos = Some(wire::number(message, 2).unwrap_or(0)).filter(|it| *it < 1_000_000_000)?;
    let time = UNIX_EPOCH + Duration::from_secs(seconds) + Duration::from_nanos(nanos);
    Some(match nanos {
        0 => show_utc(time, 0),
        _ => show_utc(time, 6),
    })
}
