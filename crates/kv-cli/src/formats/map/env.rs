//! The assignments of a `.env` file.
//!
//! The format has no specification, and its usual parsers substitute variables from the environment, which cuts a password
//! at its `$`. This one substitutes nothing, and rejects the quoting on which the others disagree.

use kv_types::units::Warning;

use super::keys::{Keys, Value};
use crate::formats::sink::{Invalid, Place, Stop, excerpt};

const QUOTE: &str = "put the whole value in single quotes";

/// Returns whether a line is `NAME=…` as a shell would accept it, with no space before the equals sign.
fn is_assignment(line: &str) -> bool {
    line.split_once('=').is_some_and(|(left, _)| name(left).is_some_and(|it| left.ends_with(it)))
}

/// Returns the name in the text before an equals sign.
fn name(left: &str) -> Option<&str> {
    let left = left.trim();
    let exported = left.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']));
    let name = exported.map_or(left, str::trim_start);
    let is_valid = name.chars().all(|it| it.is_alphanumeric() || "_.-/:".contains(it));
    (is_valid && !name.is_empty()).then_some(name)
}

/// Reads text whose lines end with `\n`.
pub(super) fn read(text: &str, keys: &mut Keys<'_, '_>) -> Result<(), Stop> {
    let mut lines = (1..).zip(text.split('\n'));
    while let Some((number, line)) = lines.next() {
        if is_blank(line) {
            continue;
        }
        let place = Place::line(number);
        let assignment = line.split_once('=').and_then(|(left, right)| Some((name(left)?, right)));
        let Some((name, right)) = assignment else {
            let fix = "start a comment with #, and put a value of several lines in quotes";
            keys.sink.entry(place, Err(Invalid::new("expected NAME=value", fix)))?;
            continue;
        };
        let start = right.trim_ascii_start();
        let value = match start.chars().next() {
            Some(quote @ ('"' | '\'')) => {
                let rest = lines.by_ref().map(|(_, line)| line);
                quoted(quote, [&start[1..]].into_iter().chain(rest)).ok_or_else(|| {
                    let reason = format!("the value of {:?} has no closing quote", excerpt(name));
                    Stop::at(number, reason, "add the quote, and check that the file is complete")
                })?
            }
            Some('`') => Value::Invalid {
                problem: "starts with a backtick, which may or may not be a quote",
                fix: QUOTE,
            },
            _ if exports_several(unquoted(line)) => Value::Invalid {
                problem: "is followed by what a shell would read as another assignment",
                fix: "write one assignment per line, or put the whole value in single quotes",
            },
            _ => Value::Text(unquoted(right).to_owned().into()),
        };
        if !start.starts_with('\'') && matches!(&value, Value::Text(text) if has_variable(text)) {
            let name = excerpt(name);
            let text = format!("the $ in {name:?} is not expanded; if that is intended, {QUOTE}");
            keys.sink.warn(Warning::AmbiguousInput, place, &text)?;
        }
        keys.value(number, name, value)?;
    }
    Ok(())
}

fn is_blank(text: &str) -> bool {
    matches!(text.trim_start().chars().next(), None | Some('#'))
}

/// Recognizes `export A=1 B=2`. Without `export`, such a line is usually one value, as in `DSN=host=db user=app`.
fn exports_several(line: &str) -> bool {
    let mut words = line.split_ascii_whitespace();
    words.next() == Some("export") && words.filter(|word| is_assignment(word)).count() > 1
}

fn has_variable(value: &[u8]) -> bool {
    value.windows(2).any(|it| matches!(it, [b'$', b'{' | b'(' | b'_' | b'A'..=b'Z' | b'a'..=b'z']))
}

/// Removes a comment, which starts only after a space, as in a shell.
fn unquoted(text: &str) -> &str {
    let comment = text.as_bytes().windows(2).position(|it| matches!(it, [b' ' | b'\t', b'#']));
    text[..comment.unwrap_or(text.len())].trim_ascii()
}

/// Consumes lines up to the closing quote. Returns `None` if there is none.
fn quoted<'a>(quote: char, lines: impl Iterator<Item = &'a str>) -> Option<Value> {
    let (mut text, mut problem) = (String::new(), None);
    for line in lines {
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            match character {
                '\\' if quote == '"' => match characters.next() {
                    Some('n') => text.push('\n'),
                    Some(escaped @ ('"' | '\\' | '$')) => text.push(escaped),
                    _ => problem = Some("has a backslash that may or may not be an escape"),
                },
                _ if character != quote => text.push(character),
                _ if !unquoted(characters.as_str()).trim().is_empty() => {
                    let fix = "enclose it in a kind of quote that it does not contain";
                    return Some(Value::Invalid {
                        problem: "continues after its closing quote",
                        fix,
                    });
                }
                _ => {
                    let invalid = problem.map(|problem| Value::Invalid { problem, fix: QUOTE });
                    return Some(invalid.unwrap_or_else(|| Value::Text(text.into())));
                }
            }
        }
        text.push('\n');
    }
    None
}
