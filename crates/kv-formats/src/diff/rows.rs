//! The result of a comparison, and the excerpts of long lines.

use std::{fmt, iter::zip, ops::Range};

use kv_types::units::counted;
use serde::Serialize;

use crate::diff::escape::{
    abridge, character_start, escape_fragment, is_continuation, show_trailing_spaces,
};

/// Beyond either limit, changes are only counted.
const ROWS_MAX: usize = 1_000;
const BYTES_MAX: usize = 256 << 10;
/// The unchanged bytes that are shown on each side of the change in a line.
const CONTEXT_BYTES: usize = 48;

/// A row of a difference. Its text is escaped for a terminal, but not for HTML.
#[derive(PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "kind", content = "content", rename_all = "lowercase")]
pub enum Row {
    /// A field or line of the old value.
    Removed(Line),
    /// A field or line of the new value.
    Added(Line),
    /// An unchanged line near a change.
    Context(Line),
    /// A remark, such as how much is left out.
    Note(String),
}

/// A field or a line.
#[derive(PartialEq, Eq, Debug, Serialize)]
pub struct Line {
    /// Its place, such as `spec.replicas` or `line 3`. Empty if it is the whole value.
    pub label: String,
    /// Its text before, within and after the part that differs from its counterpart.
    pub parts: [String; 3],
}

impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, Line { label, parts }) = match self {
            Self::Removed(line) => ('-', line),
            Self::Added(line) => ('+', line),
            Self::Context(line) => (' ', line),
            Self::Note(text) => return write!(out, "  ({text})"),
        };
        let colon = if label.is_empty() { "" } else { ": " };
        out.write_str(format!("{sign} {label}{colon}{}", parts.concat()).trim_end())
    }
}

impl Line {
    fn whole(label: String, text: &[u8]) -> Self {
        Self { label, parts: [show_trailing_spaces(&abridge(text)), String::new(), String::new()] }
    }

    fn excerpt(label: String, text: &[u8], changed: Range<usize>) -> Self {
        let from = character_start(text, changed.start.saturating_sub(CONTEXT_BYTES));
        let to = character_start(text, text.len().min(changed.end + CONTEXT_BYTES));
        let dots = |is_cut| if is_cut { "…" } else { "" };
        let mut before = dots(from > 0).to_owned() + &escape_fragment(&text[from..changed.start]);
        let after = escape_fragment(&text[changed.end..to]) + dots(to < text.len());
        let mut within = abridge(&text[changed]);
        if after.is_empty() && within.is_empty() {
            before = show_trailing_spaces(&before);
        } else if after.is_empty() || within.trim().is_empty() {
            within = show_trailing_spaces(&within);
        }
        Self { label, parts: [before, within, show_trailing_spaces(&after)] }
    }
}

/// A bounded list of rows.
#[derive(Default)]
pub(crate) struct Rows {
    rows: Vec<Row>,
    bytes: usize,
    omitted: u64,
}

impl Rows {
    pub(crate) const fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn has_lines(&self) -> bool {
        self.rows.iter().any(|row| !matches!(row, Row::Note(_)))
    }

    const fn is_full(&self) -> bool {
        self.rows.len() >= ROWS_MAX || self.bytes >= BYTES_MAX
    }

    fn push(&mut self, kind: fn(Line) -> Row, line: Line) {
        self.bytes += line.label.len() + line.parts.iter().map(String::len).sum::<usize>();
        self.rows.push(kind(line));
    }

    pub(crate) fn note(&mut self, text: &str) {
        if !self.is_full() {
            self.rows.push(Row::Note(text.to_owned()));
        }
    }

    pub(crate) fn context(&mut self, text: &[u8], label: impl FnOnce() -> String) {
        if !self.is_full() {
            self.push(Row::Context, Line::whole(label(), text));
        }
    }

    /// Adds an old text, a new text, or both.
    pub(crate) fn change(
        &mut self,
        texts: [Option<&[u8]>; 2],
        labels: impl FnOnce() -> [String; 2],
    ) {
        if self.is_full() {
            self.omitted += 1;
            return;
        }
        let [old_label, new_label] = labels();
        match texts {
            [Some(old), Some(new)] => {
                let (start, end) = common_ends(old, new);
                let note = code_points([old, new].map(|it| &it[start..it.len() - end]));
                self.push(Row::Removed, Line::excerpt(old_label, old, start..old.len() - end));
                self.push(Row::Added, Line::excerpt(new_label, new, start..new.len() - end));
                self.rows.extend(note.map(Row::Note));
            }
            [Some(old), None] => self.push(Row::Removed, Line::whole(old_label, old)),
            [None, Some(new)] => self.push(Row::Added, Line::whole(new_label, new)),
            [None, None] => {}
        }
    }

    pub(crate) fn finish(mut self) -> Vec<Row> {
        if self.omitted > 0 {
            self.rows
                .push(Row::Note(format!("{} not shown", counted(self.omitted, "more change"))));
        }
        self.rows
    }
}

/// Returns how many bytes two texts share at their start and, of the rest, at their end, in whole characters.
pub(crate) fn common_ends(old: &[u8], new: &[u8]) -> (usize, usize) {
    let start = character_start(old, zip(old, new).take_while(|(a, b)| a == b).count());
    let backward = zip(old[start..].iter().rev(), new[start..].iter().rev());
    let end = backward.take_while(|(a, b)| a == b).count();
    let partial = old[old.len() - end..].iter().take(3).take_while(|it| is_continuation(it));
    (start, end - partial.count())
}

/// Names a replaced character, which may look like its replacement: a Cyrillic `а`, or an `e` with a combining accent.
fn code_points(changed: [&[u8]; 2]) -> Option<String> {
    let texts = [str::from_utf8(changed[0]).ok()?, str::from_utf8(changed[1]).ok()?];
    if texts.iter().all(|it| it.is_ascii())
        || texts.iter().flat_map(|it| it.chars()).nth(3).is_some()
    {
        return None;
    }
    let [old, new] = texts.map(|text| match text {
        "" => "nothing".to_owned(),
        _ => Vec::from_iter(text.chars().map(|it| format!("U+{:04X}", u32::from(it)))).join(" "),
    });
    Some(format!("{old} becomes {new}"))
}
