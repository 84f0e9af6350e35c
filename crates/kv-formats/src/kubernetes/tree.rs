//! [`Node`]: a decoded object, and its text.

use std::borrow::Cow;

/// Whether the data of a Secret is shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Secrets {
    /// Only its size is.
    Masked,
    /// It is.
    Shown,
}

/// An object, or one of its fields.
#[derive(PartialEq, Eq, Hash, Debug)]
pub enum Node<'a> {
    /// A scalar that needs no further quoting, such as a number, a boolean or a time.
    Literal(String),
    /// A string, or bytes.
    Text(&'a [u8]),
    /// Text that [`Secrets::Masked`] hides.
    Secret(&'a [u8]),
    /// Named fields.
    Map(Vec<(Cow<'a, str>, Self)>),
    /// The items of a repeated field.
    List(Vec<Self>),
}

impl Node<'_> {
    /// Marks all text as secret.
    pub(crate) fn hide(&mut self) {
        match self {
            Self::Text(bytes) => *self = Self::Secret(bytes),
            Self::Map(fields) => fields.iter_mut().for_each(|it| it.1.hide()),
            Self::List(items) => items.iter_mut().for_each(Self::hide),
            Self::Literal(_) | Self::Secret(_) => {}
        }
    }

    /// Returns the text of a node without children, on one line.
    #[must_use]
    pub fn scalar(&self, secrets: Secrets) -> String {
        match self {
            Self::Literal(text) => text.clone(),
            Self::Secret(bytes) if secrets == Secrets::Masked => {
                format!("({} bytes, masked)", bytes.len())
            }
            Self::Text(bytes) | Self::Secret(bytes) => quote(bytes),
            Self::Map(_) => "{}".to_owned(),
            Self::List(_) => "[]".to_owned(),
        }
    }

    pub(crate) fn text(&self, secrets: Secrets) -> String {
        let mut text = String::new();
        self.write(&mut text, "", true, secrets);
        text.trim_start().to_owned()
    }

    /// Appends this node after its name or dash. If `is_inline`, the first field of a map continues that line.
    fn write(&self, out: &mut String, indent: &str, is_inline: bool, secrets: Secrets) {
        let deeper = format!("{indent}  ");
        match self {
            Self::Map(fields) if !fields.is_empty() => {
                for (at, (name, node)) in fields.iter().enumerate() {
                    out.extend(if at == 0 && is_inline { [" ", ""] } else { ["\n", indent] });
                    out.extend([&quote(name.as_bytes()), ":"]);
                    node.write(out, &deeper, false, secrets);
                }
            }
            Self::List(items) => {
                for node in items {
                    out.extend(["\n", indent, "-"]);
                    node.write(out, &deeper, true, secrets);
                }
            }
            Self::Text(bytes) | Self::Secret(bytes)
                if let Some(text) = str::from_utf8(bytes).ok().filter(|it| is_block(it))
                    && (secrets == Secrets::Shown || matches!(self, Self::Text(_))) =>
            {
                out.push_str(if text.ends_with('\n') { " |" } else { " |-" });
                text.lines().for_each(|line| out.extend(["\n", indent, line]));
            }
            Self::Literal(_) | Self::Text(_) | Self::Secret(_) | Self::Map(_) => {
                out.extend([" ", &self.scalar(secrets)]);
            }
        }
    }
}

/// Returns whether text is best shown line by line, as a file in a `ConfigMap` is.
fn is_block(text: &str) -> bool {
    /// Each line is indented, which would multiply the size of very short ones.
    const LINES_MAX: usize = 10_000;
    (1..=LINES_MAX).contains(&text.matches('\n').count())
        && !text.contains(|it: char| it.is_control() && !['\n', '\t'].contains(&it))
}

/// Returns text as it is, unless that would hide a part of it.
fn quote(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.trim() == text && !text.contains(char::is_control) => {
            text.to_owned()
        }
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", bytes.escape_ascii()),
    }
}
