//! JSON input, parsed field by field in the same way for all commands.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kv_types::KeyRange;
use serde_json::{Map, Value};

use crate::jsonl::lines::strip_bom;
use crate::jsonl::unique;

/// The fields of an object. Each is taken once, so that any remaining field can be reported as unexpected.
#[derive(Debug)]
pub struct Fields(Map<String, Value>);

impl Fields {
    /// Parses a JSON object. Fails for any other input, and if a name is repeated at any depth.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        Self::parse_with(text, unique::parse)
    }

    /// Parses a line of a backup. Its checksum vouches for it, and no rule for input may keep it from opening.
    pub fn parse_stored(text: &[u8]) -> Result<Self, String> {
        Self::parse_with(text, |text| serde_json::from_slice(text))
    }

    fn parse_with(
        text: &[u8],
        parse: fn(&[u8]) -> serde_json::Result<Value>,
    ) -> Result<Self, String> {
        check_size(text)?;
        let parsed = parse(strip_bom(text)).map_err(|error| {
            let reason = error.to_string().replace("line 1 column", "column");
            if error.is_data() { reason } else { format!("not JSON: {reason}") }
        })?;
        let Value::Object(fields) = parsed else {
            return Err(format!("expected a JSON object, not {}", type_of(&parsed)));
        };
        Ok(Self(fields))
    }

    /// Returns whether a field is present, and not yet taken.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns a field without taking it.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// Returns the fields that were not taken.
    pub fn rest(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// Takes a field of any type.
    pub fn value(&mut self, name: &str) -> Option<Value> {
        self.0.remove(name)
    }

    /// Takes a field if it is null.
    pub fn null(&mut self, name: &str) -> bool {
        let is_null = self.0.get(name) == Some(&Value::Null);
        if is_null {
            self.0.remove(name);
        }
        is_null
    }

    /// Takes a field of bytes, named `name` or `name` followed by `_base64`.
    ///
    /// # Errors
    /// Both are present, or the field has the wrong type. The methods below check types in the same way.
    pub fn bytes(&mut self, name: &str) -> Result<Option<Bytes>, String> {
        let base64_name = format!("{name}_base64");
        let (text, base64) = (self.value(name), self.value(&base64_name));
        match (text, base64) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => Err(format!("both \"{name}\" and \"{base64_name}\" are given")),
            (Some(Value::String(text)), None) => Ok(Some(Bytes::from(text))),
            (None, Some(Value::String(text))) => match STANDARD.decode(&text) {
                Ok(bytes) => Ok(Some(Bytes::from(bytes))),
                Err(error) => Err(format!("\"{base64_name}\" is not base64: {error}")),
            },
            (Some(other), None) => Err(wrong(name, "a string", &other)),
            (None, Some(other)) => Err(wrong(&base64_name, "a string", &other)),
        }
    }

    /// Takes a string.
    pub fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        match self.value(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(other) => Err(wrong(name, "a string", &other)),
        }
    }

    /// Takes a non-negative integer. Null counts as absent.
    pub fn number(&mut self, name: &str) -> Result<Option<u64>, String> {
        match self.value(name) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Number(number)) => match number.as_u64() {
                Some(number) => Ok(Some(number)),
                None => Err(format!("\"{name}\" must be a whole number, 0 or more, not {number}")),
            },
            Some(other) => Err(wrong(name, "a number", &other)),
        }
    }

    /// Takes a boolean, which defaults to false.
    pub fn flag(&mut self, name: &str) -> Result<bool, String> {
        match self.value(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(other) => Err(wrong(name, "true or false", &other)),
        }
    }

    /// Takes a nested object.
    pub fn object(&mut self, name: &str) -> Result<Option<Self>, String> {
        match self.value(name) {
            None => Ok(None),
            Some(Value::Object(fields)) => Ok(Some(Self(fields))),
            Some(other) => Err(wrong(name, "an object", &other)),
        }
    }

    /// Takes a list of objects, which defaults to empty. The inner errors refer to single elements.
    pub fn objects(&mut self, name: &str) -> Result<Vec<Result<Self, String>>, String> {
        let list = match self.value(name) {
            None => return Ok(Vec::new()),
            Some(Value::Array(list)) => list,
            Some(other) => return Err(wrong(name, "a list", &other)),
        };
        let each = |value: Value| {
            let Value::Object(fields) = value else {
                return Err(format!("expected an object, not {}", type_of(&value)));
            };
            Ok(Self(fields))
        };
        Ok(list.into_iter().map(each).collect())
    }

    /// Takes a range, given as "prefix" or as "from" and "to". Returns `None` if all three are absent.
    pub fn range(&mut self) -> Result<Option<KeyRange>, String> {
        let (start, end) = (self.bytes("from")?, self.bytes("to")?);
        match self.bytes("prefix")? {
            Some(_) if start.is_some() || end.is_some() => {
                Err("\"prefix\" cannot be combined with \"from\" or \"to\"".to_owned())
            }
            Some(prefix) => Ok(Some(KeyRange::prefix(prefix))),
            None if start.is_none() && end.is_none() => Ok(None),
            None => Ok(Some(KeyRange { start: start.unwrap_or_default(), end })),
        }
    }

    /// Takes a required field, as in `required("key", Fields::bytes)`.
    pub fn required<T>(
        &mut self,
        name: &str,
        take: impl FnOnce(&mut Self, &str) -> Result<Option<T>, String>,
    ) -> Result<T, String> {
        take(self, name)?.ok_or_else(|| format!("missing \"{name}\""))
    }

    /// Fails if a field was not taken, since it would be silently ignored.
    pub fn end(&self) -> Result<(), String> {
        match self.0.keys().next() {
            Some(name) => Err(format!("unexpected field \"{name}\"")),
            None => Ok(()),
        }
    }
}

fn wrong(name: &str, expected: &str, found: &Value) -> String {
    format!("\"{name}\" must be {expected}, not {}", type_of(found))
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

/// Fails if a JSON text has so many elements that their tree could exhaust the memory.
///
/// # Errors
/// Describes the limit.
pub fn check_size(text: &[u8]) -> Result<(), String> {
    /// An element takes 32 bytes in the tree, and an object at least 600, although their text can be as short as 2 and 6.
    const ELEMENTS_MAX: usize = 10_000_000;
    const OBJECT_ELEMENTS: usize = 20;
    if text.len() < ELEMENTS_MAX / OBJECT_ELEMENTS {
        return Ok(());
    }
    let (mut elements, mut is_quoted, mut bytes) = (0, false, text.iter());
    while let Some(byte) = bytes.next() {
        match (byte, is_quoted) {
            (b'"', _) => is_quoted = !is_quoted,
            (b'\\', true) => drop(bytes.next()),
            (b',' | b':', false) => elements += 1,
            (b'[', false) => elements += 4,
            (b'{', false) => elements += OBJECT_ELEMENTS,
            _ => {}
        }
    }
    if elements > ELEMENTS_MAX {
        return Err(
            "the JSON has too many elements: store a document of this size as a string".to_owned()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(text: &str) -> Fields {
        Fields::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn reports_wrong_types() {
        for (text, message) in [
            (r#"{"a":5}"#, "\"a\" must be a string, not a number"),
            (r#"{"a":null}"#, "\"a\" must be a string, not null"),
            (r#"{"a":"a","a_base64":"YQ=="}"#, "both \"a\" and \"a_base64\" are given"),
            (r#"{"a_base64":[]}"#, "\"a_base64\" must be a string, not a list"),
        ] {
            assert_eq!(fields(text).bytes("a"), Err(message.to_owned()));
        }
        assert!(fields(r#"{"a_base64":"?"}"#).bytes("a").is_err(), "not base64");
        let message = |text| fields(text).number("a").unwrap_err();
        assert_eq!(message(r#"{"a":-1}"#), "\"a\" must be a whole number, 0 or more, not -1");
        assert_eq!(message(r#"{"a":"1"}"#), "\"a\" must be a number, not a string");
        let message = fields(r#"{"a":1}"#).flag("a").unwrap_err();
        assert_eq!(message, "\"a\" must be true or false, not a number");
    }

    #[test]
    fn reports_missing_and_unexpected_fields() {
        let mut found = fields(r#"{"limit":null,"valeu":""}"#);
        assert_eq!(found.number("limit"), Ok(None));
        let missing = found.required("value", Fields::bytes);
        assert_eq!(missing, Err("missing \"value\"".to_owned()));
        assert_eq!(found.end(), Err("unexpected field \"valeu\"".to_owned()));
        assert_eq!(fields("{}").end(), Ok(()));
    }

    #[test]
    fn range_is_a_prefix_or_bounds() {
        let range = |text| fields(text).range();
        assert_eq!(range("{}"), Ok(None));
        assert_eq!(range(r#"{"prefix":"a"}"#), Ok(Some(KeyRange::prefix("a"))));
        assert_eq!(
            range(r#"{"from":"a","to":"c"}"#),
            Ok(Some(KeyRange { start: "a".into(), end: Some("c".into()) }))
        );
        assert_eq!(range(r#"{"from":"a"}"#), Ok(Some(KeyRange { start: "a".into(), end: None })));
        assert!(range(r#"{"prefix":"a","to":"c"}"#).is_err());
    }

    #[test]
    fn huge_tree_is_refused_but_not_a_string_that_looks_like_one() {
        let list = "{},".repeat(500_000);
        let error = Fields::parse(format!(r#"{{"a":[{list}0]}}"#).as_bytes()).unwrap_err();
        assert!(error.contains("too many elements"), "{error}");
        assert_eq!(check_size(format!(r#"{{"a":"\"{list}"}}"#).as_bytes()), Ok(()));
    }
}
