//! Compares text by line, and other values by byte.

use std::ops::Range;

use crate::diff::{
    align::Aligner,
    rows::{Rows, common_ends},
};

/// The unchanged lines that are shown on each side of a change.
const CONTEXT_LINES: usize = 2;
/// Bounds the memory, since a line can be a single byte.
const LINES_MAX: usize = 200_000;

/// Compares two values, or two texts of the field at `path`.
pub(crate) fn compare(rows: &mut Rows, aligner: Aligner, path: &str, values: [Option<&[u8]>; 2]) {
    let comma = if path.is_empty() { "" } else { ", " };
    let [old, new] = values.map(Option::unwrap_or_default);
    let (Some(old), Some(new)) = (split(old), split(new)) else {
        let (offset, _) = common_ends(old, new);
        return rows.change(values, || values.map(|_| format!("{path}{comma}byte {offset}")));
    };
    let count = old.len().max(new.len());
    if count <= 1 {
        return rows.change(values, || values.map(|_| path.to_owned()));
    }
    let digits = count.to_string().len();
    let label = |index: usize| format!("{path}{comma}line {:>digits$}", index + 1);
    let context = |rows: &mut Rows, indexes: Range<usize>| {
        indexes.for_each(|at| rows.context(without_newline(new[at]), || label(at)));
    };
    let (mut hunks, mut shown) = (aligner.hunks(&old, &new).into_iter().peekable(), 0);
    while let Some(hunk) = hunks.next() {
        context(rows, hunk.new.start.saturating_sub(CONTEXT_LINES).max(shown)..hunk.new.start);
        for indexes in hunk.pairs() {
            let lines = [indexes[0].map(|at| old[at]), indexes[1].map(|at| new[at])];
            let lines = match lines {
                [Some(old), Some(new)] if old == new => continue,
                [Some(old), Some(new)] if old.ends_with(b"\n") != new.ends_with(b"\n") => lines,
                _ => lines.map(|line| line.map(without_newline)),
            };
            rows.change(lines, || indexes.map(|at| at.map(label).unwrap_or_default()));
        }
        let next = hunks.peek().map_or(new.len(), |next| next.new.start);
        shown = next.min(hunk.new.end + CONTEXT_LINES);
        context(rows, hunk.new.end..shown);
    }
}

/// Returns the lines with their endings, or `None` if the value is not text or has too many.
fn split(value: &[u8]) -> Option<Vec<&[u8]>> {
    let text = str::from_utf8(value).ok().filter(|it| !it.contains('\0'))?;
    let lines = Vec::from_iter(text.split_inclusive('\n').take(LINES_MAX + 1).map(str::as_bytes));
    (lines.len() <= LINES_MAX).then_some(lines)
}

fn without_newline(line: &[u8]) -> &[u8] {
    line.trim_suffix(b"\n")
}
