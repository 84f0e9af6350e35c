//! The table of `log`, `diff`, `revert` and `apply`: a row for each change, with the fields or lines that differ below it.
//!
//! Unlike other tables, it never truncates a key, and lets the terminal wrap the line instead.

use std::iter::zip;

use kv_formats::diff::{Row, checksum, escape};
use kv_types::units::counted;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use crate::failure::Failure;
use crate::output::{CELL_CHARACTERS, Emphasis, Output, terminal_width};
use crate::value::{Shown, View};

/// Columns are aligned in memory, so a long table is printed in sections of this many lines.
const SECTION_LINES: usize = 10_000;
const VALUE_WIDTH_MIN: usize = 20;
const GAP: usize = 2;

pub(crate) struct ChangeTable {
    header: &'static [&'static str],
    view: View,
    entries: Vec<Entry>,
    lines: usize,
}

struct Entry {
    /// The cells up to and including the key.
    cells: Vec<String>,
    values: Vec<Option<Value>>,
    /// Empty unless there is both an old and a new value.
    difference: Vec<Row>,
}

/// As much of a value as a cell can show.
enum Value {
    /// The kind and name of a Kubernetes object.
    Object(String),
    Other {
        start: String,
        bytes: usize,
        checksum: String,
    },
}

impl ChangeTable {
    /// Creates a table whose `header` ends with the key, the old value and the new value. It may omit the old value, or both.
    pub(crate) const fn new(header: &'static [&'static str], view: View) -> Self {
        Self { header, view, entries: Vec::new(), lines: 0 }
    }

    /// Adds a change, given the cells before its key, and its old and new value.
    pub(crate) fn push(
        &mut self,
        output: &mut Output,
        mut cells: Vec<String>,
        key: &[u8],
        values: [Option<&[u8]>; 2],
    ) -> Result<(), Failure> {
        cells.push(escape(key));
        let values = values.map(|it| it.map(|value| self.view.show(value)));
        let difference = match &values {
            [Some(old), Some(new)] => old.difference(new),
            _ => Vec::new(),
        };
        let without_column = cells.len() + values.len() - self.header.len();
        let values =
            values[without_column..].iter().map(|it| it.as_ref().and_then(Value::of)).collect();
        self.lines += 1 + difference.len();
        self.entries.push(Entry { cells, values, difference });
        if self.lines < SECTION_LINES { Ok(()) } else { self.print(output) }
    }

    /// Prints the changes that have not been printed yet, if any.
    pub(crate) fn print(&mut self, output: &mut Output) -> Result<(), Failure> {
        let mut entries = std::mem::take(&mut self.entries);
        self.lines = 0;
        let Some(first) = entries.first() else { return Ok(()) };
        let used: usize = self.widths(&entries).iter().take(first.cells.len()).sum();
        let share = terminal_width().map_or(usize::MAX, usize::from).saturating_sub(used)
            / first.values.len().max(1);
        let value_width = share.saturating_sub(GAP).clamp(VALUE_WIDTH_MIN, CELL_CHARACTERS);
        entries.iter_mut().for_each(|entry| entry.fit(value_width));

        let widths = self.widths(&entries);
        output.line(&aligned(self.header, &widths))?;
        for entry in entries {
            output.line(&aligned(&entry.cells, &widths))?;
            for row in entry.difference {
                let emphasis = match row {
                    Row::Removed(_) => Emphasis::Alarm,
                    Row::Added(_) => Emphasis::Added,
                    Row::Context(_) | Row::Note(_) => Emphasis::None,
                };
                output.emphasized_line(emphasis, &format!("  {row}"))?;
            }
        }
        Ok(())
    }

    /// Returns the width of each column with its gap. A very long key overflows its column, rather than widen every row.
    fn widths(&self, entries: &[Entry]) -> Vec<usize> {
        let width = |(column, title): (usize, &&str)| {
            let cells = entries.iter().filter_map(|it| Some(it.cells.get(column)?.width()));
            cells.filter(|it| *it <= CELL_CHARACTERS).fold(title.len(), usize::max) + GAP
        };
        self.header.iter().enumerate().map(width).collect()
    }
}

impl Entry {
    /// Turns the values into cells, and drops a difference that would only repeat them.
    fn fit(&mut self, width: usize) {
        let is_simple = match &*self.difference {
            [Row::Removed(old), Row::Added(_)] => old.label.is_empty(),
            rows => matches!(rows, [Row::Note(_)]),
        };
        if is_simple && self.values.iter().flatten().all(|it| it.is_whole(width)) {
            self.difference.clear();
        }
        let cell = |value: Value| value.into_cell(width, !self.difference.is_empty());
        self.cells.extend(self.values.drain(..).map(|it| it.map(cell).unwrap_or_default()));
    }
}

impl Value {
    /// More than a cell can show, even at four bytes per character.
    const START_BYTES: usize = 4 * (CELL_CHARACTERS + 1);

    fn of(shown: &Shown<'_>) -> Option<Self> {
        let start = |bytes: &[u8]| escape(&bytes[..bytes.len().min(Self::START_BYTES)]);
        if let Some(name) = shown.name() {
            return Some(Self::Object(start(name.as_bytes())));
        }
        let value = shown.bytes()?;
        Some(Self::Other { start: start(value), bytes: value.len(), checksum: checksum(value) })
    }

    fn is_whole(&self, width: usize) -> bool {
        matches!(self, Self::Other { start, bytes, .. } if *bytes <= Self::START_BYTES && start.width() <= width)
    }

    fn into_cell(self, width: usize, has_difference: bool) -> String {
        let is_whole = self.is_whole(width);
        match self {
            Self::Object(name) if name.width() <= width => name,
            Self::Object(name) => cut(&name, "…", width),
            Self::Other { start, .. } if is_whole => start,
            Self::Other { bytes, checksum, .. } if has_difference => {
                format!("{} {checksum}", counted(bytes as u64, "byte"))
            }
            Self::Other { start, checksum, .. } => cut(&start, &format!("… {checksum}"), width),
        }
    }
}

/// Returns as much of `text` as fits into `width` together with `ending`.
fn cut(text: &str, ending: &str, width: usize) -> String {
    let mut used = ending.width();
    let fits = |character: &char| {
        used += character.width().unwrap_or(0);
        used <= width
    };
    text.chars().take_while(fits).chain(ending.chars()).collect()
}

fn aligned(cells: &[impl AsRef<str>], widths: &[usize]) -> String {
    let mut line = String::new();
    for (cell, width) in zip(cells.iter().map(AsRef::as_ref), widths) {
        line.push_str(cell);
        line.push_str(&" ".repeat(width.saturating_sub(cell.width()).max(GAP)));
    }
    line.trim_end().to_owned()
}
