//! A TOML document.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::{DEPTH_MAX, too_deep};
use super::node::{Field, Node};
use crate::formats::sink::Stop;

/// Returns the top-level fields.
pub(super) fn parse(text: &str) -> Result<Vec<Field>, Stop> {
    let source = Source { text, line_ends: text.match_indices('\n').map(|(at, _)| at).collect() };
    let table = DeTable::parse(text).map_err(|error| {
        let line = source.line(error.span().map_or(0, |it| it.start));
        Stop::at(
            line,
            format!("not TOML: {}", error.message()),
            "correct the file, or check --format",
        )
    })?;
    source.fields(table.get_ref(), 0)
}

struct Source<'a> {
    text: &'a str,
    line_ends: Vec<usize>,
}

impl Source<'_> {
    fn line(&self, offset: usize) -> u64 {
        self.line_ends.partition_point(|end| *end < offset) as u64 + 1
    }

    /// Returns the fields of a table, in the order of the file.
    fn fields(&self, table: &DeTable<'_>, depth: usize) -> Result<Vec<Field>, Stop> {
        let mut entries = Vec::from_iter(table);
        entries.sort_by_key(|(name, _)| name.span().start);
        let fields = entries.into_iter().map(|(name, value)| {
            let line = self.line(name.span().start);
            Ok(Field {
                line,
                name: name.get_ref().as_ref().into(),
                value: self.node(value, depth)?,
            })
        });
        fields.collect()
    }

    fn node(&self, value: &Spanned<DeValue<'_>>, depth: usize) -> Result<Node, Stop> {
        let written = || &self.text[value.span()];
        Ok(match value.get_ref() {
            _ if depth > DEPTH_MAX => return Err(too_deep(self.line(value.span().start))),
            DeValue::String(text) => Node::String(text.as_ref().into()),
            DeValue::Datetime(_) => Node::String(written().into()),
            // Few programs would parse `+1_000` or `0o7`.
            DeValue::Integer(it)
                if let Ok(number) = i128::from_str_radix(it.as_str(), it.radix()) =>
            {
                Node::Plain(number.to_string().into())
            }
            DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) => {
                Node::Plain(written().trim_start_matches('+').replace('_', "").into())
            }
            DeValue::Array(items) => Node::List(
                items.iter().map(|it| self.node(it, depth + 1)).collect::<Result<_, _>>()?,
            ),
            DeValue::Table(table) => Node::Map(self.fields(table, depth + 1)?.into()),
        })
    }
}
