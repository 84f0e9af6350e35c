//! Makes `kvctl`, the console and the reader of etcd's files agree on what is valid YAML.

use std::{borrow::Cow, collections::BTreeSet};

use yaml_rust2::{Event, ScanError, parser::Parser};

/// Larger text is left as it is, because the parser may need a hundred bytes of memory for each byte.
const BYTES_MAX: usize = 1 << 20;
/// Each bracket takes another pass over the text before it. This bounds their sum.
const PARSED_BYTES_MAX: usize = 8 << 20;

/// Indents each `]` or `}` that closes a value in the column of its key.
///
/// The specification forbids that style, but libyaml accepts it, so Compose files have it. Text that the parser accepts is returned
/// unchanged, and so are the line numbers.
#[must_use]
pub fn indent_closing_brackets(text: &str) -> Cow<'_, str> {
    let (mut text, mut parsed) = (Cow::Borrowed(text), 0);
    while text.len() <= BYTES_MAX
        && parsed < PARSED_BYTES_MAX
        && let Err(error) = parse(&text, |_event| Ok(()))
        && error.info() == "invalid indentation"
    {
        let lines = text.split_inclusive('\n').take(error.marker().line().saturating_sub(1));
        let start = lines.map(str::len).sum();
        if !text[start..].trim_start_matches(' ').starts_with([']', '}']) {
            break;
        }
        text.to_mut().insert(start, ' ');
        parsed += start + 1;
    }
    text
}

/// Checks the syntax, and that no map has a key twice.
///
/// # Errors
/// The first problem.
pub fn check(text: &str) -> Result<(), ScanError> {
    #[derive(Default)]
    struct Map {
        keys: BTreeSet<String>,
        awaits_value: bool,
    }
    // The enclosing collections, with `None` for a list.
    let mut open: Vec<Option<Map>> = Vec::new();
    parse(&indent_closing_brackets(text.trim_start_matches('\u{feff}')), |event| {
        if matches!(event, Event::MappingEnd | Event::SequenceEnd) {
            open.pop();
        } else if let Some(Some(map)) = open.last_mut() {
            map.awaits_value = !map.awaits_value;
            if let Event::Scalar(key, ..) = event
                && map.awaits_value
                && !map.keys.insert(key.clone())
            {
                return Err("the map already has this key");
            }
        }
        if matches!(event, Event::MappingStart(..) | Event::SequenceStart(..)) {
            open.push(matches!(event, Event::MappingStart(..)).then(Map::default));
        }
        Ok(())
    })
}

fn parse(
    text: &str,
    mut visit: impl FnMut(&Event) -> Result<(), &'static str>,
) -> Result<(), ScanError> {
    let mut parser = Parser::new_from_str(text);
    loop {
        match parser.next_token()? {
            (Event::StreamEnd, _) => return Ok(()),
            (event, at) => visit(&event).map_err(|reason| ScanError::new(at, reason))?,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn only_brackets_that_close_a_value_move() {
        let script = "é: |\n  é() {\n  }\n";
        let text = format!("{script}a: [\r\n  'x'\r\n]\nb:\n  c: {{\n    'd': 'e'\n  }}\n");
        assert_eq!(
            indent_closing_brackets(&text),
            text.replace("\n]", "\n ]").replace("'\n  }", "'\n   }")
        );
        assert_matches!(indent_closing_brackets(script), Cow::Borrowed(_));
    }

    #[test]
    fn effort_is_bounded() {
        let file = |padding, lists| {
            format!("#{}\n{}", "x".repeat(padding), "- a: [\n    'x'\n  ]\n".repeat(lists))
        };
        assert_eq!(check(&file(20_000, 50)), Ok(()));
        assert!(check(&file(BYTES_MAX, 1)).is_err());
        assert!(check(&file(BYTES_MAX / 2, 50)).is_err());
    }

    #[test]
    fn key_may_repeat_only_in_another_map() {
        assert_eq!(check("a: &x a\nb: {a: [a, a], b: *x}\nc: a\n---\na:"), Ok(()));
        assert_eq!(check("a: {b: 1}\nb:\na: 2").unwrap_err().marker().line(), 3);
    }
}
