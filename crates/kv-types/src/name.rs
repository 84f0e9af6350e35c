//! Shows the names that users have chosen.

use std::borrow::Cow;

/// Formats the name of a user or role for a message or a list. It is quoted and escaped if it could be mistaken for a
/// separator, or could control a terminal.
#[must_use]
pub fn show_name(name: &str) -> Cow<'_, str> {
    let is_plain = |it: char| it != ',' && !it.is_whitespace() && it.escape_debug().len() == 1;
    if name.chars().all(is_plain) { name.into() } else { format!("{name:?}").into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusual_names_are_quoted() {
        for plain in ["ci", "system:masters", "a/b", "Zoë", "管理者"] {
            assert_eq!(show_name(plain), plain);
        }
        for (name, shown) in [
            ("a b", r#""a b""#),
            ("a,b", r#""a,b""#),
            ("a\nb", r#""a\nb""#),
            ("\x1b[2J", r#""\u{1b}[2J""#),
            ("a\u{202e}", r#""a\u{202e}""#),
            ("\"", r#""\"""#),
        ] {
            assert_eq!(show_name(name), shown);
        }
    }
}
