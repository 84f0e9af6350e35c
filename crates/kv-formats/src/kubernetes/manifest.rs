//! Recognizes a Secret that the API server has not encoded, such as the output of `kubectl get -o json` or `-o yaml`.

use serde::Deserialize;

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct Header {
    api_version: String,
    kind: String,
    items: Vec<Self>,
}

impl Header {
    fn has_secret(&self) -> bool {
        self.api_version == "v1"
            && (self.kind == "Secret"
                || self.kind == "List" && self.items.iter().any(Self::has_secret))
    }
}

/// Returns whether `text` is a Secret, or a list with one, whatever its spacing and the order of its fields.
pub(crate) fn is_json_secret(text: &str) -> bool {
    serde_json::from_str(text).is_ok_and(|it: Header| it.has_secret())
}

/// Returns whether a document in `text` is a Secret, or a list with one. It goes by lines, so that a template counts too.
pub(crate) fn is_yaml_secret(text: &str) -> bool {
    let has = |name, value| text.lines().any(|line| field(line, name) == Some(value));
    let is_in_list = || {
        text.lines()
            .any(|line| field(line.trim_start_matches([' ', '-']), "kind") == Some("Secret"))
    };
    has("apiVersion", "v1") && (has("kind", "Secret") || has("kind", "List") && is_in_list())
}

/// Returns the first word of the field at the start of `line`, if that has this name.
fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let value = line.strip_prefix(name)?.strip_prefix(':')?.split_whitespace().next()?;
    Some(value.trim_matches(['"', '\'']))
}
