//! Splits JSON into a tree whose leaves keep their source text. `serde_json::Value` would round numbers and drop duplicate fields.

use crate::kubernetes::Node;
use serde::de::IgnoredAny;
use serde_json::Deserializer;

const DEPTH_MAX: u32 = 32;
/// Bounds the memory, since a node can take as little as two bytes.
const NODES_MAX: usize = 200_000;

/// Returns `None` unless the value is an object or an array within the limits.
pub(crate) fn parse(value: &[u8]) -> Option<Node<'static>> {
    let rest = str::from_utf8(value).ok().filter(|it| it.trim_start().starts_with(['{', '[']))?;
    serde_json::from_str::<IgnoredAny>(rest).ok()?;
    Splitter { rest, nodes_left: NODES_MAX }.node(0)
}

/// A position in a document that is known to be valid, so that separators need no checks.
struct Splitter<'a> {
    rest: &'a str,
    nodes_left: usize,
}

impl<'a> Splitter<'a> {
    fn node(&mut self, depth: u32) -> Option<Node<'static>> {
        self.nodes_left = self.nodes_left.checked_sub(1).filter(|_| depth <= DEPTH_MAX)?;
        if self.consume('{') {
            let mut fields = Vec::new();
            while !self.consume('}') {
                let name: String = serde_json::from_str(self.scalar()?).ok()?;
                fields.push((name.into(), self.node(depth + 1)?));
            }
            Some(Node::Map(fields))
        } else if self.consume('[') {
            let mut items = Vec::new();
            while !self.consume(']') {
                items.push(self.node(depth + 1)?);
            }
            Some(Node::List(items))
        } else {
            Some(Node::Literal(self.scalar()?.to_owned()))
        }
    }

    /// Skips separators, and then `bracket` if it is next.
    fn consume(&mut self, bracket: char) -> bool {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        self.rest.strip_prefix(bracket).map(|rest| self.rest = rest).is_some()
    }

    fn scalar(&mut self) -> Option<&'a str> {
        let mut values = Deserializer::from_str(self.rest).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        let (scalar, rest) = self.rest.split_at_checked(values.byte_offset())?;
        self.rest = rest;
        Some(scalar)
    }
}
