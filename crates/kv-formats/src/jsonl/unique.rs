//! JSON in which no object repeats a name. `serde_json` would keep the last of the values, and drop the others in silence.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Value};

/// The number of characters that an error quotes from a name.
const NAME_CHARS_MAX: usize = 60;

/// Parses a value. Only a repeated name causes an error that [is about data](serde_json::Error::is_data).
pub(crate) fn parse(text: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice::<Unique<true>>(text).map(|it| it.0)
}

/// Fails if an object repeats a name. Builds no tree, and leaves other errors to the caller's parser.
pub fn check_names(text: &[u8]) -> Result<(), String> {
    match serde_json::from_slice::<Unique<false>>(text) {
        Err(error) if error.is_data() => Err(error.to_string()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// A checked value. Unless `IS_KEPT`, its lists and objects are left empty.
struct Unique<const IS_KEPT: bool>(Value);

impl<'de, const IS_KEPT: bool> Deserialize<'de> for Unique<IS_KEPT> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Builder::<IS_KEPT>).map(Self)
    }
}

struct Builder<const IS_KEPT: bool>;

impl<'de, const IS_KEPT: bool> Visitor<'de> for Builder<IS_KEPT> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
        Ok(flag.into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(if IS_KEPT { text.into() } else { Value::Null })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Unique::<IS_KEPT>(item)) = access.next_element()? {
            items.extend(IS_KEPT.then_some(item));
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = access.next_key::<String>()? {
            match fields.entry(name) {
                Entry::Vacant(field) => field.insert(access.next_value::<Unique<IS_KEPT>>()?.0),
                Entry::Occupied(field) => {
                    let name = String::from_iter(field.key().chars().take(NAME_CHARS_MAX));
                    return Err(Error::custom(format!("{name:?} is given twice")));
                }
            };
        }
        Ok(if IS_KEPT { Value::Object(fields) } else { Value::Null })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_those_of_serde_json() {
        let text = br#"{"a":[null,true,-1,18446744073709551615,1.5,"\n",{"a":{}}],"b":{"a":1}}"#;
        assert_eq!(parse(text).unwrap(), serde_json::from_slice::<Value>(text).unwrap());
        assert_eq!(check_names(text), Ok(()));
    }

    #[test]
    fn repeat_is_found_at_any_depth_and_in_any_spelling() {
        for text in [r#"{"a":1,"a":1}"#, r#"[{"b":{"a":1,"\u0061":2}}]"#] {
            assert!(parse(text.as_bytes()).unwrap_err().is_data(), "{text}");
            assert!(check_names(text.as_bytes()).unwrap_err().starts_with("\"a\" is given twice"));
        }
    }
}
