//! Keeps text from other users from controlling a terminal.

use std::borrow::Cow;

/// Returns whether a character can control a terminal or reorder the text around it: the C0 and C1 controls, the line and
/// paragraph separators, and all characters with the Unicode property `Bidi_Control`.
#[must_use]
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Escapes the [controls](is_control) that JSON allows in strings, without changing the document's meaning.
#[must_use]
pub fn sanitize_json(json: &str) -> Cow<'_, str> {
    replace_controls(json, |control| format!("\\u{:04x}", u32::from(control)))
}

/// Replaces the [controls](is_control) in `text`, except for tabs and newlines.
pub fn replace_controls(text: &str, replacement: impl Fn(char) -> String) -> Cow<'_, str> {
    let is_replaced = |character| is_control(character) && !matches!(character, '\t' | '\n');
    if !text.contains(is_replaced) {
        return Cow::Borrowed(text);
    }
    let mut replaced = String::with_capacity(text.len());
    for character in text.chars() {
        if is_replaced(character) {
            replaced.push_str(&replacement(character));
        } else {
            replaced.push(character);
        }
    }
    Cow::Owned(replaced)
}
