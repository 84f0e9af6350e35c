//! A YAML or TOML value whose scalars keep their text, so that `no` and `1.10` are stored as they are written.

use std::rc::Rc;

use serde::de::IgnoredAny;

use super::keys::{Keys, TAG_FIX, Value};
use crate::formats::sink::Stop;

const NOT_JSON: Value =
    Value::Invalid { problem: "has a tag, which JSON cannot hold", fix: TAG_FIX };

/// A value. Clones share their content.
#[derive(Clone)]
pub(super) enum Node {
    /// A scalar without quotes, which may stand for a number, a boolean or null.
    Plain(Rc<str>),
    String(Rc<str>),
    List(Rc<[Self]>),
    Map(Rc<[Field]>),
    /// Binary data, or a value with an unknown tag.
    Tagged(Rc<Value>),
}

#[derive(Clone)]
pub(super) struct Field {
    pub(super) line: u64,
    pub(super) name: Rc<str>,
    pub(super) value: Node,
}

impl Field {
    pub(super) fn add_to(&self, keys: &mut Keys<'_, '_>) -> Result<(), Stop> {
        let Self { line, name, value } = self;
        let value = match value {
            Node::Map(fields) if !keys.keeps_json() => {
                return keys
                    .map(*line, name, |keys| fields.iter().try_for_each(|it| it.add_to(keys)));
            }
            Node::List(items) if keys.splits_list(*line, name)? => {
                let item = |(index, value): (usize, &Node)| Self {
                    line: *line,
                    name: index.to_string().into(),
                    value: value.clone(),
                };
                return keys.list(*line, name, |keys| {
                    items.iter().enumerate().map(item).try_for_each(|it| it.add_to(keys))
                });
            }
            Node::Plain(text) if text.is_empty() => {
                Value::Null { problem: "is missing, or is a comment because it starts with #" }
            }
            Node::Plain(text) if is_null(text) => Value::Null { problem: "is null" },
            Node::Plain(text) | Node::String(text) => Value::Text(text.to_string().into()),
            Node::Tagged(value) => Value::clone(value),
            Node::List(_) if !keys.keeps_json() => {
                value.to_json().map_or(NOT_JSON, |json| Value::List(json.into()))
            }
            Node::List(_) | Node::Map(_) => {
                value.to_json().map_or(NOT_JSON, |json| Value::Text(json.into()))
            }
        };
        keys.value(*line, name, value)
    }
}

impl Node {
    pub(super) const fn is_scalar(&self) -> bool {
        matches!(self, Self::Plain(_) | Self::String(_))
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Plain(text) if is_null(text))
    }

    /// Returns the number of nested maps and lists.
    pub(super) fn depth(&self) -> usize {
        match self {
            Self::List(items) => 1 + items.iter().map(Self::depth).max().unwrap_or(0),
            Self::Map(fields) => 1 + fields.iter().map(|it| it.value.depth()).max().unwrap_or(0),
            Self::Plain(_) | Self::String(_) | Self::Tagged(_) => 0,
        }
    }

    /// Returns compact JSON, unless the value contains a tag. A scalar becomes a string unless it is a null, a boolean or valid JSON.
    fn to_json(&self) -> Option<String> {
        let string = |text: &str| serde_json::Value::from(text).to_string();
        Some(match self {
            Self::Plain(text) if is_null(text) => "null".to_owned(),
            // Every version of YAML reads these as booleans, and the string "False" would be true in most languages.
            Self::Plain(text) if ["True", "TRUE", "False", "FALSE"].contains(&&**text) => {
                text.to_ascii_lowercase()
            }
            Self::Plain(text) if serde_json::from_str::<IgnoredAny>(text).is_ok() => {
                text.to_string()
            }
            Self::Plain(text) | Self::String(text) => string(text),
            Self::List(items) => {
                let items: Option<Vec<_>> = items.iter().map(Self::to_json).collect();
                format!("[{}]", items?.join(","))
            }
            Self::Map(fields) => {
                let field =
                    |it: &Field| Some(format!("{}:{}", string(&it.name), it.value.to_json()?));
                let fields: Option<Vec<_>> = fields.iter().map(field).collect();
                format!("{{{}}}", fields?.join(","))
            }
            Self::Tagged(_) => return None,
        })
    }
}

fn is_null(text: &str) -> bool {
    ["", "~", "null", "Null", "NULL"].contains(&text)
}
