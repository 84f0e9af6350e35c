//! Decides how much of a value is printed. Every value that a person may see passes through [`View::show`].

use std::io::{self, IsTerminal as _};

use kv_formats::{
    diff::Row,
    kubernetes::{Object, Secrets},
};
use kv_types::KeyValue;

use crate::args::{Format, Global, ShowValues};
use crate::output::{cell, escape, sanitize, sanitize_bytes};

/// The audience of a command's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum View {
    /// A program, which needs the stored bytes.
    Exact,
    Person(Secrets),
    /// A log, which gets no value that was not requested.
    Hidden,
}

/// The part of a value that may be printed.
#[derive(Clone, Debug)]
pub(crate) enum Shown<'a> {
    Nothing,
    Bytes(&'a [u8]),
    /// A Kubernetes object, with the bytes that encode it.
    Object(Object<'a>, &'a [u8], Secrets),
}

impl View {
    /// Returns the view of the values that a command was asked to print.
    pub(crate) fn of_results(global: &Global, format: Format) -> Self {
        let is_read = format == Format::Table || io::stdout().is_terminal();
        if is_read { Self::person(global) } else { Self::Exact }
    }

    /// Returns the view of the values that a command mentions on `stream`, as in a preview.
    pub(crate) fn of_mentions(
        global: &Global,
        option: ShowValues,
        stream: &impl io::IsTerminal,
    ) -> Self {
        // Jobs often have a pseudo-terminal, but nobody reviews what --yes confirms.
        let is_reviewed = stream.is_terminal() && !global.yes;
        let is_shown = option.show_values || global.show_secrets || is_reviewed;
        if is_shown && !option.hide_values { Self::person(global) } else { Self::Hidden }
    }

    const fn person(global: &Global) -> Self {
        Self::Person(if global.show_secrets { Secrets::Shown } else { Secrets::Masked })
    }

    /// Returns a key in JSON. A masked Secret has `"masked":true` in place of its value.
    pub(crate) fn item(self, found: &KeyValue) -> kv_formats::jsonl::Object {
        let is_masked = self.masks(&found.value);
        let item = kv_formats::jsonl::item(found, is_masked || self == Self::Hidden);
        if is_masked { item.with("masked", true) } else { item }
    }

    /// Returns whether a value is a Secret that may not be printed as it is stored.
    pub(crate) fn masks(self, value: &[u8]) -> bool {
        self == Self::Person(Secrets::Masked) && kv_formats::diff::is_secret(value)
    }

    pub(crate) fn show(self, value: &[u8]) -> Shown<'_> {
        match self {
            Self::Hidden => Shown::Nothing,
            Self::Person(secrets) if let Some(object) = Object::of(value) => {
                Shown::Object(object, value, secrets)
            }
            Self::Person(_) | Self::Exact => Shown::Bytes(value),
        }
    }
}

impl<'a> Shown<'a> {
    /// Returns the stored bytes, unless any of them are withheld.
    pub(crate) fn bytes(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Object(object, _, Secrets::Masked) if object.is_secret() => None,
            Self::Bytes(bytes) | Self::Object(_, bytes, _) => Some(bytes),
            Self::Nothing => None,
        }
    }

    /// Returns the kind and the name of a Kubernetes object.
    pub(crate) fn name(&self) -> Option<String> {
        match self {
            Self::Object(object, ..) => Some(object.summary()),
            Self::Nothing | Self::Bytes(_) => None,
        }
    }

    /// Returns a field of the plain format.
    pub(crate) fn field(&self) -> String {
        self.bytes().map_or_else(|| escape(self.name().unwrap_or_default().as_bytes()), escape)
    }

    /// Returns a table cell.
    pub(crate) fn cell(&self) -> String {
        let name = self.name();
        cell(name.as_ref().map(String::as_bytes).or(self.bytes()).unwrap_or_default())
    }

    /// Returns the whole value, which may take several lines.
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Nothing => String::new(),
            Self::Bytes(bytes) => sanitize_bytes(bytes),
            Self::Object(object, _, secrets) => sanitize(&object.text(*secrets)).into_owned(),
        }
    }

    /// Returns the fields or lines in which `new` differs.
    pub(crate) fn difference(&self, new: &Self) -> Vec<Row> {
        let mut secrets = Secrets::Shown;
        let values = [self, new].map(|it| match *it {
            Self::Bytes(bytes) => Some(bytes),
            Self::Object(_, bytes, of_object) => {
                secrets = of_object;
                Some(bytes)
            }
            Self::Nothing => None,
        });
        match values {
            [old @ Some(_), new @ Some(_)] => kv_formats::diff::compare(old, new, secrets),
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_form_of_a_masked_secret_has_its_data() {
        let stored = br#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"db"},"data":{"a":"c2VjcmV0"}}"#;
        let manifest = br#"{ "apiVersion": "v1", "data": {"a": "c2VjcmV0"}, "kind": "Secret", "metadata": {"name": "db"} }"#;
        for value in [&stored[..], manifest] {
            let masked = View::Person(Secrets::Masked).show(value);
            assert_eq!([masked.field(), masked.cell()], ["Secret db"; 2]);
            let rows = format!("{:?}", masked.difference(&Shown::Bytes(b"{}")));
            assert!(masked.bytes().is_none() && !(masked.text() + &rows).contains("c2VjcmV0"));
            for view in [View::Exact, View::Person(Secrets::Shown)] {
                assert_eq!(view.show(value).bytes(), Some(value));
            }
        }
    }
}
