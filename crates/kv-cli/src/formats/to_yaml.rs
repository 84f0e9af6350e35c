//! Writes keys as nested YAML, which reads back as the same keys with any value of `--lists` and `--nulls`.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;

use crate::output::sanitize;

/// Identifies the format in a pipe.
pub(super) const FIRST_LINE: &str = "--- # kvctl export";

/// Below this depth, names keep their slashes.
const DEPTH_MAX: usize = 16;
/// YAML needs a `?` before a name of more than 1,024 characters.
const IMPLICIT_NAME_BYTES_MAX: usize = 1000;

/// Keys, split at their slashes.
#[derive(Default)]
pub(crate) struct Tree {
    value: Option<Bytes>,
    children: BTreeMap<String, Self>,
}

impl Tree {
    /// Adds a key, which is relative to the exported prefix.
    ///
    /// # Errors
    /// Returns why YAML cannot name the key.
    pub(crate) fn insert(&mut self, key: &[u8], value: Bytes) -> Result<(), &'static str> {
        let key = match str::from_utf8(key) {
            Ok("") => return Err("it equals the prefix, so it has no name"),
            Ok(key) => key,
            Err(_) => return Err("its name is not UTF-8"),
        };
        let names = key.splitn(DEPTH_MAX, '/');
        names.fold(self, |tree, name| tree.children.entry(name.to_owned()).or_default()).value =
            Some(value);
        Ok(())
    }

    pub(crate) fn into_yaml(self) -> String {
        let mut yaml = format!("{FIRST_LINE}\n");
        self.write(&mut yaml, "");
        yaml
    }

    fn write(self, yaml: &mut String, indent: &str) {
        let inner = format!("{indent}  ");
        let mut children = Vec::from_iter(self.children);
        // Item 10 of a list follows item 9.
        children.sort_by_key(|(name, _)| name.parse::<u64>().unwrap_or(u64::MAX));
        for (mut name, child) in children {
            if let Some(value) = &child.value {
                yaml.extend([&label(&name, indent), " ", &scalar(value, &inner), "\n"]);
                // A name cannot occur twice, but the maps `a` and `a/` have the same keys.
                name.push('/');
            }
            if !child.children.is_empty() {
                yaml.extend([&label(&name, indent), "\n"]);
                child.write(yaml, &inner);
            }
        }
    }
}

fn label(name: &str, indent: &str) -> String {
    match one_line(name) {
        name if name.len() > IMPLICIT_NAME_BYTES_MAX => format!("{indent}? {name}\n{indent}:"),
        name => format!("{indent}{name}:"),
    }
}

fn scalar(value: &[u8], indent: &str) -> String {
    let Ok(text) = str::from_utf8(value) else {
        return format!("!!binary {}", BASE64_STANDARD.encode(value));
    };
    // Editors remove spaces at the end of a line, and empty lines at the end of a file.
    let suits_block = text.contains('\n')
        && !text.starts_with([' ', '\n'])
        && !text.ends_with("\n\n")
        && text.split('\n').all(|line| !line.ends_with(' ') && line.chars().all(is_printable));
    if !suits_block {
        return one_line(text);
    }
    let header = if text.ends_with('\n') { "|" } else { "|-" };
    let lines =
        text.lines().flat_map(|line| ["\n", if line.is_empty() { "" } else { indent }, line]);
    [header].into_iter().chain(lines).collect()
}

fn one_line(text: &str) -> String {
    if is_plain(text) {
        return text.to_owned();
    }
    if text.chars().all(is_printable) {
        return format!("'{}'", text.replace('\'', "''"));
    }
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
            _ if is_printable(character) => quoted.push(character),
            ..='\u{ffff}' => quoted += &format!("\\u{:04x}", u32::from(character)),
            _ => quoted += &format!("\\U{:08x}", u32::from(character)),
        }
    }
    quoted + "\""
}

/// Returns whether text survives without quotes, also in tools that turn `NO` into `false`, and `1.10` into `1.1`.
fn is_plain(text: &str) -> bool {
    let keywords = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_word = text.starts_with(|it: char| it.is_ascii_alphabetic() || it == '/')
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "_-./:@".contains(it))
        && !text.ends_with(':')
        && !keywords.iter().any(|it| it.eq_ignore_ascii_case(text));
    is_word
        || text.parse::<bool>().is_ok()
        || text.parse::<i32>().is_ok_and(|it| it.to_string() == text)
}

fn is_printable(character: char) -> bool {
    let mut buffer = [0; 4];
    let text = &*character.encode_utf8(&mut buffer);
    !character.is_control()
        && !matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
        && sanitize(text) == text
}
