//! Delimited text, as spreadsheets save it.
//!
//! The header is the first row that names a key column and a value column, and the delimiter is the one that makes it do so.
//! A file without a header is rejected unless `--no-header` is given, since its first row could be either data or names.

mod columns;
mod rows;

use kv_types::units::Warning;

use self::columns::Columns;
use self::rows::{Row, Rows};
use super::input::Input;
use super::sink::{Invalid, Place, Sink, Stop};
use crate::args::CsvOptions;

/// The delimiters that are detected.
pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";

pub(super) fn read(
    mut input: Input,
    options: &CsvOptions,
    sink: &mut Sink<'_>,
) -> Result<(), Stop> {
    let head = input.head()?;
    let declared = declared_delimiter(head);
    let candidates = options.delimiter.or(declared).map_or(DELIMITERS.to_vec(), |it| vec![it]);
    let delimiter = if head.is_empty() {
        return Ok(());
    } else if options.no_header {
        delimiter_of_pairs(head, &candidates)?
    } else {
        delimiter_of_header(head, &candidates, options).ok_or_else(|| no_header(options))?
    };
    let mut columns = options.no_header.then_some(Columns::WITHOUT_HEADER);
    let mut rows = Rows::new(input.into_reader(), delimiter);
    let (mut has_rule, mut has_data) = (false, false);
    let (mut last_line, mut has_ended) = (0, false);
    while let Some(row) = rows.next()? {
        let follows_gap = row.line > std::mem::replace(&mut last_line, row.line) + 1;
        has_ended |= follows_gap && columns.as_ref().is_some_and(|it| it.is_markdown);
        if has_ended {
            skip_text(&row, sink)?;
            continue;
        }
        if declared.is_some() && row.line == 1 {
            continue;
        }
        let place = Place::line(row.line);
        if delimiter == b'|' && row.is_rule() {
            if has_data || options.no_header {
                sink.warn(
                    Warning::IgnoredInput,
                    place,
                    "skipped a table's rule; quote its cells if they are data",
                )?;
            }
            has_rule = true;
            if let Some(columns) = columns.as_mut().filter(|_| !has_data && !options.no_header) {
                columns.is_markdown = true;
            }
            continue;
        }
        if let Some(columns) = &columns {
            has_data = true;
            if has_rule && row.cells.iter().any(|cell| cell.ends_with(b"\\")) {
                let fix = "import this row from CSV or JSON";
                sink.entry(place, Err(Invalid::new("`\\|` is not supported", fix)))?;
            } else {
                columns.emit(&row, sink)?;
            }
            continue;
        }
        columns = Columns::from_header(&row, options)?;
        if columns.is_none() {
            sink.warn(Warning::IgnoredInput, place, "skipped the text that precedes the header")?;
        }
    }
    Ok(())
}

/// Skips a line after a Markdown table, which ends at a blank line, unless it may be or hide data.
fn skip_text(row: &Row, sink: &mut Sink<'_>) -> Result<(), Stop> {
    if row.cells.len() > 1 || row.is_multiline() {
        let fix = "keep one table in the file, without blank lines between its rows";
        return Err(Stop::at(row.line, "the table has ended, but more rows may follow", fix));
    }
    sink.warn(
        Warning::IgnoredInput,
        Place::line(row.line),
        "skipped the text that follows the table",
    )
}

/// Returns the delimiter from a first line such as `sep=;`, which Excel understands.
fn declared_delimiter(head: &[u8]) -> Option<u8> {
    let line = head.split(|byte| matches!(byte, b'\r' | b'\n')).next()?;
    let line = line.strip_circumfix(b"\"", b"\"").unwrap_or(line);
    let (delimiter, name) = line.split_last()?;
    name.eq_ignore_ascii_case(b"sep=").then_some(*delimiter)
}

/// Returns the rows in `head`, of which the last may be cut off.
fn sample(head: &[u8], delimiter: u8) -> impl Iterator<Item = Row> {
    let mut rows = Rows::new(head, delimiter);
    std::iter::from_fn(move || rows.next().ok()?)
}

/// Returns the delimiter that gives the earliest header.
fn delimiter_of_header(head: &[u8], candidates: &[u8], options: &CsvOptions) -> Option<u8> {
    let is_header = |row: &Row| !matches!(Columns::from_header(row, options), Ok(None));
    let headers = candidates
        .iter()
        .filter_map(|delimiter| Some((sample(head, *delimiter).find(is_header)?.line, *delimiter)));
    headers.min().map(|(_, delimiter)| delimiter)
}

/// Returns the delimiter that splits the most rows into two cells, not counting empty ones at the end.
fn delimiter_of_pairs(head: &[u8], candidates: &[u8]) -> Result<u8, Stop> {
    let is_pair = |row: &Row| {
        let extra = row.cells.iter().skip(2).any(|cell| !cell.trim_ascii().is_empty());
        row.cells.len() >= 2 && !extra && row.quoted.is_some()
    };
    let mut scores: Vec<(usize, u8)> =
        candidates.iter().map(|it| (sample(head, *it).filter(is_pair).count(), *it)).collect();
    scores.sort_unstable();
    match scores[..] {
        [(_, only)] => Ok(only),
        [.., (second, _), (most, delimiter)] if most > second => Ok(delimiter),
        _ => Err(Stop::file(
            "cannot tell which delimiter separates the key from the value",
            "pass --delimiter; without a header, each row must have two cells",
        )),
    }
}

fn no_header(options: &CsvOptions) -> Stop {
    let key = options.key_column.as_deref().unwrap_or("key");
    let value = options.value_column.as_deref().unwrap_or("value");
    Stop::file(
        format!("found no CSV header with the columns {key:?} and {value:?}"),
        "name the columns with --key-column and --value-column, or pass --no-header if the first row is data",
    )
}
