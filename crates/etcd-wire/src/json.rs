//! etcd's JSON mapping: bytes as base64, 64-bit integers as strings, and enums by name. Default values are omitted.

#![expect(clippy::wildcard_enum_match_arm, reason = "only one JSON type is expected")]

use std::{fmt::Display, str::FromStr};

use ::base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize as _, Serializer,
    de::{DeserializeOwned, Error},
};
use serde_json::{Map, Value};

/// Clients may omit the padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(crate) fn is_default<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}

/// Deserializes an optional `oneof`. Unlike serde's `flatten`, this propagates errors within the field.
pub(crate) fn one_of<'de, T, D>(fields: D) -> Result<Option<T>, D::Error>
where
    T: DeserializeOwned,
    D: Deserializer<'de>,
{
    let fields = Map::deserialize(fields)?;
    let mut fields = fields.into_iter().filter(|(_name, value)| !value.is_null());
    let Some(field) = fields.next() else { return Ok(None) };
    if let Some((name, _value)) = fields.next() {
        return Err(D::Error::custom(format!("the field {name} does not go with {}", field.0)));
    }
    serde_json::from_value(Value::Object(Map::from_iter([field]))).map(Some).map_err(Error::custom)
}

fn decode<E: Error>(text: &str) -> Result<Bytes, E> {
    // Accept both the standard and the URL-safe alphabet.
    let text = text.replace('-', "+").replace('_', "/");
    BASE64.decode(text).map(Bytes::from).map_err(|error| E::custom(format!("no base64: {error}")))
}

pub(crate) mod base64 {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(it: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64.encode(it))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        decode(&Option::<String>::deserialize(from)?.unwrap_or_default())
    }
}

/// A list of keys.
pub(crate) mod keys {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(list: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list.iter().map(|it| BASE64.encode(it)))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        Vec::<String>::deserialize(from)?.iter().map(|it| decode(it)).collect()
    }
}

/// A 64-bit integer, encoded as a string because JavaScript cannot represent it.
pub(crate) mod number {
    use super::*;

    pub(crate) fn serialize<T: Display, S: Serializer>(
        number: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub(crate) fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display> + Default,
        D: Deserializer<'de>,
    {
        let text = match Value::deserialize(from)? {
            Value::Null => return Ok(T::default()),
            Value::String(text) => text,
            other => other.to_string(),
        };
        text.parse().map_err(|error| D::Error::custom(format!("{text} is no number: {error}")))
    }
}

fn write_name<S: Serializer>(names: &[&str], number: i32, to: S) -> Result<S::Ok, S::Error> {
    match usize::try_from(number).ok().and_then(|number| names.get(number)) {
        Some(name) => to.serialize_str(name),
        None => number.serialize(to),
    }
}

fn read_name<E: Error>(names: &[&str], value: &Value) -> Result<i32, E> {
    let number = match value {
        Value::Null => Some(0),
        Value::String(name) => {
            (0..).zip(names).find(|(_, it)| *it == name).map(|(number, _)| number)
        }
        other => other.as_i64(),
    };
    let number = number.and_then(|number| i32::try_from(number).ok());
    number.ok_or_else(|| E::custom(format!("{value} is none of {}", names.join(", "))))
}

/// Defines a serde module for each enum, given the names of its values from 0 upwards.
macro_rules! names {
    ($($enumeration:ident: $($name:literal)+;)+) => {$(
        pub(crate) mod $enumeration {
            use super::*;

            const NAMES: &[&str] = &[$($name),+];

            pub(crate) fn serialize<S: Serializer>(
                number: &i32,
                to: S,
            ) -> Result<S::Ok, S::Error> {
                write_name(NAMES, *number, to)
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
                from: D,
            ) -> Result<i32, D::Error> {
                read_name(NAMES, &Value::deserialize(from)?)
            }
        }
    )+};
}

names! {
    order: "NONE" "ASCEND" "DESCEND";
    sort_target: "KEY" "VERSION" "CREATE" "MOD" "VALUE";
    relation: "EQUAL" "GREATER" "LESS" "NOT_EQUAL";
    target: "VERSION" "CREATE" "MOD" "VALUE" "LEASE";
    event: "PUT" "DELETE";
    action: "GET" "ACTIVATE" "DEACTIVATE";
    alarm: "NONE" "NOSPACE" "CORRUPT";
    downgrade: "VALIDATE" "ENABLE" "CANCEL";
    permission: "READ" "WRITE" "READWRITE";
    health: "UNKNOWN" "SERVING" "NOT_SERVING" "SERVICE_UNKNOWN";
}

/// A list of watch filters.
pub(crate) mod filters {
    use super::*;

    const NAMES: &[&str] = &["NOPUT", "NODELETE"];

    pub(crate) fn serialize<S: Serializer>(list: &[i32], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<i32>, D::Error> {
        Vec::<Value>::deserialize(from)?.iter().map(|it| read_name(NAMES, it)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::messages::*;

    #[test]
    fn requests_accept_all_json_forms() {
        let read = serde_json::from_str::<RangeRequest>;
        let expected = RangeRequest {
            key: "a?>".into(),
            range_end: "b".into(),
            limit: 3,
            sort_order: 2,
            ..RangeRequest::default()
        };
        let one = r#"{"key":"YT8+","range_end":"Yg==","limit":"3","sort_order":"DESCEND"}"#;
        let other = r#"{"key":"YT8-","rangeEnd":"Yg","limit":3,"sortOrder":2,"revision":null}"#;
        assert_eq!(read(one).unwrap(), expected);
        assert_eq!(read(other).unwrap(), expected);
        assert_eq!(serde_json::to_string(&expected).unwrap(), one);
        for (wrong, reason) in [
            (r#"{"key":"?"}"#, "no base64"),
            (r#"{"limit":"x"}"#, "x is no number"),
            (r#"{"sort_order":"UP"}"#, "\"UP\" is none of NONE, ASCEND, DESCEND"),
        ] {
            let error = read(wrong).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn oneof_errors_are_reported() {
        let read = serde_json::from_str::<Compare>;
        let compare = read(r#"{"key":"YQ==","target":"VERSION","version":"2"}"#).unwrap();
        assert_eq!(compare.operand, Some(Operand::Version(2)));
        assert_eq!(read(r#"{"key":"YQ=="}"#).unwrap().operand, None);
        for wrong in [r#"{"version":"x"}"#, r#"{"versoin":1}"#, r#"{"version":1,"lease":2}"#] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
