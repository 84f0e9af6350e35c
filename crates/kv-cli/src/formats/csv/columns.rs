//! The columns of a table, and the conversion of its rows into entries.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kv_types::LeaseId;
use kv_types::units::Warning;

use super::rows::Row;
use crate::args::CsvOptions;
use crate::formats::json::REVISION_FIELDS;
use crate::formats::sink::{Entry, Invalid, Place, Sink, Stop, lease_id};

const BASE64_SUFFIX: &str = "_base64";

pub(super) struct Columns {
    /// The names in lower case. Empty without a header.
    names: Vec<String>,
    key: usize,
    value: usize,
    lease: Option<usize>,
    /// True if the header has spaces around its names, as in `key, value`. The rows are then trimmed too.
    is_padded: bool,
    /// True if a rule follows the header. Backticks then delimit a cell, and quotes after a space are text.
    pub(super) is_markdown: bool,
}

impl Columns {
    pub(super) const WITHOUT_HEADER: Self = Self {
        names: Vec::new(),
        key: 0,
        value: 1,
        lease: None,
        is_padded: false,
        is_markdown: false,
    };

    /// Returns the columns if `row` is a header.
    pub(super) fn from_header(row: &Row, options: &CsvOptions) -> Result<Option<Self>, Stop> {
        let mut names: Vec<String> = row.cells.iter().map(normalized).collect();
        while names.pop_if(|name| name.is_empty()).is_some() {}
        let find = |role: &str, chosen: &Option<String>| -> Vec<usize> {
            let chosen = chosen.as_ref().map(|name| normalized(name.as_bytes()));
            let is_match = |name: &String| match &chosen {
                Some(chosen) => name == chosen,
                None => name.trim_suffix(BASE64_SUFFIX) == role,
            };
            (0..names.len()).filter(|index| is_match(&names[*index])).collect()
        };
        let (keys, values) =
            (find("key", &options.key_column), find("value", &options.value_column));
        match (&keys[..], &values[..]) {
            ([], _) | (_, []) => Ok(None),
            (&[key], &[value]) => {
                let lease = (0..names.len())
                    .find(|index| names[*index] == "lease" && ![key, value].contains(index));
                let is_padded = [key, value].iter().any(|index| is_padded(&row.cells[*index]));
                Ok(Some(Self { names, key, value, lease, is_padded, is_markdown: false }))
            }
            _ => Err(Stop::at(
                row.line,
                "the header has several columns for the key or the value",
                "give them distinct names, and choose with --key-column and --value-column",
            )),
        }
    }

    /// Emits the entry in `row`, after any warnings about it.
    pub(super) fn emit(&self, row: &Row, sink: &mut Sink<'_>) -> Result<(), Stop> {
        const QUOTES: &str =
            "close the quote before the delimiter, and double any quote inside the cell";
        let place = Place::line(row.line);
        let Some(quoted) = &row.quoted else {
            let reason = "a quote is misplaced or not closed";
            // The cell may have swallowed the rows after it, so this one cannot be skipped.
            if row.is_multiline() {
                return Err(Stop::at(row.line, reason, QUOTES));
            }
            return sink.entry(place, Err(Invalid::new(reason, QUOTES)));
        };
        let entry = self.entry(row, quoted);
        if entry.is_ok() {
            self.warn(row, quoted, sink)?;
        }
        sink.entry(place, entry)
    }

    fn entry(&self, row: &Row, quoted: &[bool]) -> Result<Entry, Invalid> {
        let width = if self.names.is_empty() { 2 } else { self.names.len() };
        if row.cells.iter().skip(width).any(|cell| !cell.trim_ascii().is_empty()) {
            return Err(Invalid::new(
                format!("expected {width} cells, found {}", row.cells.len()),
                "put quotes around a cell that contains the delimiter",
            ));
        }
        let repeats = |index: usize| {
            self.names.get(index).zip(row.cells.get(index)).is_some_and(|(name, cell)| {
                // The length check avoids copying every cell.
                cell.len() < name.len() + 16 && normalized(cell) == *name
            })
        };
        if repeats(self.key) && repeats(self.value) {
            return Err(Invalid::new("the header is repeated", "remove the line"));
        }
        let key = self.cell(row, quoted, self.key, "key")?;
        let value = self.cell(row, quoted, self.value, "value")?;
        let lease = self.lease.and_then(|index| row.cells.get(index));
        let lease =
            lease.map_or(LeaseId::NONE, |id| lease_id(&String::from_utf8_lossy(id.trim_ascii())));
        Ok(Entry { key, value, lease, revision: None, lost: None })
    }

    fn cell(&self, row: &Row, quoted: &[bool], index: usize, role: &str) -> Result<Bytes, Invalid> {
        let cell =
            row.cells.get(index).ok_or_else(|| format!("the row has no cell for the {role}"))?;
        let is_trimmed = (self.is_padded || self.is_markdown) && !quoted[index];
        let cell = if is_trimmed { cell.trim_ascii() } else { cell };
        let cell = if self.is_markdown { code_span(cell).unwrap_or(cell) } else { cell };
        if is_trimmed && !self.is_markdown && cell.starts_with(b"\"") {
            return Err(Invalid::new(
                "a space precedes a quote",
                "remove the spaces after delimiters",
            ));
        }
        if self.names.get(index).is_some_and(|name| name.ends_with(BASE64_SUFFIX)) {
            let decoded = STANDARD.decode(cell);
            return Ok(decoded
                .map_err(|error| format!("the {role} is not base64: {error}"))?
                .into());
        }
        if str::from_utf8(cell).is_err() {
            return Err(Invalid::new(
                format!(
                    "the {role} is not UTF-8; the file may be in a legacy encoding such as Windows-1252"
                ),
                "save the file as \"CSV UTF-8\"",
            ));
        }
        Ok(Bytes::copy_from_slice(cell))
    }

    fn warn(&self, row: &Row, quoted: &[bool], sink: &mut Sink<'_>) -> Result<(), Stop> {
        let place = Place::line(row.line);
        for (index, cell) in row.cells.iter().enumerate() {
            let name = self.names.get(index).map_or("", String::as_str);
            if [self.key, self.value].contains(&index) {
                if !quoted[index] && is_padded(cell) && !self.is_markdown {
                    sink.warn(
                        Warning::AmbiguousInput,
                        place,
                        if self.is_padded { TRIMMED } else { NOT_TRIMMED },
                    )?;
                }
            } else if cell.trim_ascii().is_empty() || Some(index) == self.lease {
                // Nothing is lost.
            } else if name.is_empty() {
                sink.dropped(place, "unnamed column", &(index + 1).to_string())?;
            } else if !REVISION_FIELDS.contains(&name) {
                sink.dropped(place, "column", name)?;
            }
        }
        Ok(())
    }
}

const TRIMMED: &str =
    "spaces around cells are removed, since the header has them too; quote a cell to keep them";
const NOT_TRIMMED: &str =
    "spaces around cells are kept; remove them, or quote the cell if they are intended";

/// Returns the text of a cell that is a single code span.
fn code_span(cell: &[u8]) -> Option<&[u8]> {
    cell.strip_circumfix(b"`", b"`").filter(|text| !text.contains(&b'`'))
}

fn is_padded(cell: &[u8]) -> bool {
    cell.trim_ascii().len() < cell.len()
}

/// Returns a column's name in the form in which it is compared.
fn normalized(cell: &[u8]) -> String {
    let is_noise = |c: char| c.is_whitespace() || c == '"' || c == '\u{feff}';
    String::from_utf8_lossy(cell).trim_matches(is_noise).to_lowercase()
}
