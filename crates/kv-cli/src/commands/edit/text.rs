//! Compares a value before and after an edit.

use kv_formats::jsonl::lines::strip_bom;
use serde::de::IgnoredAny;

/// Larger values are not checked, because the parser may need a hundred bytes of memory for each byte.
const YAML_BYTES_MAX: usize = 1 << 20;

/// Returns the `saved` file without the byte order mark, the carriage returns and the final newline that editors add.
pub(super) fn as_typed(before: &[u8], saved: &[u8]) -> Vec<u8> {
    let mut after = if strip_bom(before) == before { strip_bom(saved) } else { saved }.to_vec();
    let uses_crlf = |text: &[u8]| {
        let mut ended = text.split_inclusive(|it| *it == b'\n').filter(|it| it.ends_with(b"\n"));
        ended.all(|line| line.ends_with(b"\r\n"))
    };
    let had_crlf = before.windows(2).any(|it| it == b"\r\n");
    if !had_crlf && uses_crlf(&after) {
        let lines = after.split_inclusive(|it| *it == b'\n');
        let unix = lines.flat_map(|line| match line.strip_suffix(b"\r\n") {
            // The carriage return that a value ends with is not the editor's.
            Some(text) if !before.ends_with(line.trim_suffix(b"\n")) => [text, b"\n"],
            Some(_) | None => [line, b""],
        });
        after = unix.flatten().copied().collect();
    }
    if !before.ends_with(b"\n") {
        let ending: &[u8] = if had_crlf && uses_crlf(&after) { b"\r\n" } else { b"\n" };
        after.truncate(after.trim_suffix(ending).len());
    }
    after
}

/// Describes what an edit has broken, by the rules of the web console.
pub(super) fn damage(key: &[u8], before: &[u8], after: &[u8]) -> Option<String> {
    if after.trim_ascii().is_empty() && !before.trim_ascii().is_empty() {
        return Some("the edit has left the value empty".to_owned());
    }
    let line = json_error(after)?;
    if json_error(before).is_none() {
        return Some(format!("the edit has broken the JSON, at line {line}"));
    }
    let key = key.to_ascii_lowercase();
    if key.ends_with(b".json") {
        let error = serde_json::from_slice::<IgnoredAny>(strip_bom(after)).err()?;
        return Some(format!("the JSON is invalid at line {}", error.line()));
    }
    let is_named = key.ends_with(b".yaml") || key.ends_with(b".yml");
    let sample = if before.is_empty() { after } else { before };
    let is_yaml = is_named || resembles_yaml(sample) && yaml_error(before).is_none();
    is_yaml.then(|| yaml_error(after)).flatten()
}

/// Returns the line at which `text` stops being a JSON object or array.
fn json_error(text: &[u8]) -> Option<usize> {
    let text = strip_bom(text);
    match serde_json::from_slice::<IgnoredAny>(text) {
        Ok(_) => (!matches!(text.trim_ascii_start(), [b'{' | b'[', ..])).then_some(1),
        Err(error) => Some(error.line()),
    }
}

fn yaml_error(text: &[u8]) -> Option<String> {
    let text = str::from_utf8(text).ok().filter(|it| it.len() <= YAML_BYTES_MAX)?;
    let error = kv_formats::yaml::check(text).err()?;
    Some(format!("the YAML is invalid at line {}: {}", error.marker().line(), error.info()))
}

/// Almost any text is valid YAML, so only several lines with fields or items count.
fn resembles_yaml(text: &[u8]) -> bool {
    let is_name = |name: &str| name.chars().all(|it| it.is_alphanumeric() || "_./-".contains(it));
    let is_entry = |word: &&str| *word == "-" || word.strip_suffix(':').is_some_and(is_name);
    let lines = str::from_utf8(text).unwrap_or_default().lines();
    lines.filter_map(|line| line.split_whitespace().next()).filter(is_entry).count() > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_typed_changes() {
        for (before, saved, typed) in [
            ("a", "a\n", "a"),
            ("a", "\u{feff}b\r\n", "b"),
            ("a", "a\n\n", "a\n"),
            ("", "\n", ""),
            ("a\n", "b\n", "b\n"),
            ("a\nb\n", "a\r\nc\r\n", "a\nc\n"),
            ("a\r\nb", "a\r\nc\r\n", "a\r\nc"),
            ("a\r\nb\n", "a\r\nc\n", "a\r\nc\n"),
            ("a\r", "a\r\n", "a\r"),
            ("\u{feff}a", "\u{feff}b\n", "\u{feff}b"),
        ] {
            assert_eq!(
                as_typed(before.as_bytes(), saved.as_bytes()),
                typed.as_bytes(),
                "{saved:?}"
            );
        }
    }

    #[test]
    fn only_new_damage_is_reported() {
        for (key, before, after, is_damaged) in [
            ("k", "[1]", "[1", true),
            ("k", "[1]", "{}", false),
            ("k", "100", "many", false),
            ("k", "[1", "[2", false),
            ("k", "a", "", true),
            ("k", "a: 1\nb: 2", "a: 1\na: 2", true),
            ("k", "a: 1\nb: 2", "a: 1\nb: 3", false),
            ("k", "a: 1", "a: [", false),
            ("k", "a: [\nb: 2", "a: [\nb: 3", false),
            ("k.YML", "", "a: [", true),
            ("new.json", "", r#"{"a": "#, true),
            ("new.json", "", "100", false),
        ] {
            let found = damage(key.as_bytes(), before.as_bytes(), after.as_bytes());
            assert_eq!(found.is_some(), is_damaged, "{after:?}");
        }
    }
}
