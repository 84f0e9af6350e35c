//! etcd's JSON mapping: bytes as base64, 64-bit integers as strings, and enums by name. Default values are omitted.
//!
//! Input is as tolerant as the parsers of etcd 3.4 and 3.7: `null` stands for the default, and unknown fields are ignored. An unknown enum name
//! is an error, though, since a default in its place would change the meaning of a comparison.

#![expect(clippy::wildcard_enum_match_arm, reason = "only one JSON type is expected")]

use std::fmt::{self, Display};

use ::base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize as _, Serializer,
    de::{DeserializeOwned, Error, value::StrDeserializer},
};
use serde_json::{Map, Value};

/// Clients may omit the padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(crate) fn is_default<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}

/// Deserializes a field for which `null` stands for the default.
pub(crate) fn nullable<'de, T, D>(from: D) -> Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Returns whether `name` is the name, or an alias, of a variant of the enum `T`.
fn is_variant<T: DeserializeOwned>(name: &str) -> bool {
    #[derive(Debug)]
    struct Failure {
        is_unknown: bool,
    }
    impl Display for Failure {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "{self:?}")
        }
    }
    impl std::error::Error for Failure {}
    impl Error for Failure {
        fn custom<M: Display>(_message: M) -> Self {
            Self { is_unknown: false }
        }

        fn unknown_variant(_name: &str, _expected: &'static [&'static str]) -> Self {
            Self { is_unknown: true }
        }
    }
    // A known variant fails too, but only because its value is missing.
    !T::deserialize(StrDeserializer::<Failure>::new(name)).is_err_and(|it| it.is_unknown)
}

/// Deserializes an optional `oneof`. Unlike serde's `flatten`, this propagates errors within the field.
pub(crate) fn one_of<'de, T, D>(fields: D) -> Result<Option<T>, D::Error>
where
    T: DeserializeOwned,
    D: Deserializer<'de>,
{
    let fields = Map::deserialize(fields)?;
    let mut fields =
        fields.into_iter().filter(|(name, value)| !value.is_null() && is_variant::<T>(name));
    let Some(field) = fields.next() else { return Ok(None) };
    if let Some((name, _value)) = fields.next() {
        return Err(D::Error::custom(format!("the field {name} does not go with {}", field.0)));
    }
    serde_json::from_value(Value::Object(Map::from_iter([field]))).map(Some).map_err(Error::custom)
}

/// Decodes the first message in `text`, and returns it with its length. Returns `None` if there is only white space.
///
/// As in etcd 3.4, `null` is an empty message, and the last of repeated fields counts.
pub fn first_message<T: DeserializeOwned + Default>(
    text: &[u8],
) -> Option<serde_json::Result<(T, usize)>> {
    fn first<T: DeserializeOwned>(text: &[u8]) -> Option<serde_json::Result<(T, usize)>> {
        let mut values = serde_json::Deserializer::from_slice(text).into_iter();
        Some(values.next()?.map(|value| (value, values.byte_offset())))
    }
    let without_repeats = || {
        let (mut value, length) = first::<Value>(text)?.ok()?;
        drop_aliases(&mut value);
        Some((serde_json::from_value(value).ok()?, length))
    };
    let message = first::<Option<T>>(text)?.or_else(|error| without_repeats().ok_or(error));
    Some(message.map(|(message, length)| (message.unwrap_or_default(), length)))
}

/// Removes each field that is also there under its name in camel case.
fn drop_aliases(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(drop_aliases),
        Value::Object(fields) => {
            let camel_case =
                fields.keys().filter(|name| !name.contains('_')).map(|name| name.to_lowercase());
            let camel_case = std::collections::BTreeSet::from_iter(camel_case);
            fields.retain(|name, _| {
                !name.contains('_') || !camel_case.contains(&name.replace('_', ""))
            });
            fields.values_mut().for_each(drop_aliases);
        }
        _ => {}
    }
}

/// A field of bytes: base64 in either alphabet and with line breaks, or a list of numbers, as Go reads it.
#[derive(Deserialize)]
#[serde(untagged, expecting = "no base64: expected a string")]
enum Encoded {
    Text(String),
    Numbers(Vec<u8>),
}

fn decode<E: Error>(encoded: Encoded) -> Result<Bytes, E> {
    let mut text = match encoded {
        Encoded::Text(text) => text.replace('-', "+").replace('_', "/"),
        Encoded::Numbers(bytes) => return Ok(bytes.into()),
    };
    text.retain(|it| !matches!(it, '\r' | '\n'));
    BASE64.decode(text).map(Bytes::from).map_err(|error| E::custom(format!("no base64: {error}")))
}

pub(crate) mod base64 {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(it: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64.encode(it))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        Option::deserialize(from)?.map_or(Ok(Bytes::new()), decode)
    }
}

/// A list of keys.
pub(crate) mod keys {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(list: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list.iter().map(|it| BASE64.encode(it)))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        nullable::<Vec<Encoded>, D>(from)?.into_iter().map(decode).collect()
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
        T: TryFrom<i128>,
        D: Deserializer<'de>,
    {
        let value = Value::deserialize(from)?;
        let number = if value.is_null() || value == "null" { Some(0) } else { integer(&value) };
        number.and_then(|number| T::try_from(number).ok()).ok_or_else(|| {
            D::Error::custom(format!("{value} is not an integer in the range of its field"))
        })
    }
}

/// Reads an integer in any notation, quoted or not: `30`, `30.0` or `3e1`.
fn integer(value: &Value) -> Option<i128> {
    /// Larger floating-point numbers may have been rounded while they were parsed.
    const EXACT_MAX: f64 = (1_u64 << 53) as f64;
    let text = match value {
        Value::String(text) => text.trim_ascii().to_owned(),
        Value::Number(number) if !number.is_f64() || number.as_f64()?.abs() < EXACT_MAX => {
            number.to_string()
        }
        _ => return None,
    };
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((&text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.trim_end_matches('0');
    // On its own, so that a sign in the fraction is rejected.
    whole.parse::<i128>().ok()?;
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let exponent = exponent.parse::<i32>().ok()?.checked_sub(fraction.len().try_into().ok()?)?;
    let scale = 10_i128.checked_pow(exponent.unsigned_abs())?;
    if exponent < 0 {
        (digits % scale == 0).then(|| digits / scale)
    } else {
        digits.checked_mul(scale)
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
        other => integer(other),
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
        let name = |number: &i32| write_name(NAMES, *number, serde_json::value::Serializer);
        let names: Result<Vec<Value>, _> = list.iter().map(name).collect();
        names.map_err(serde::ser::Error::custom)?.serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<i32>, D::Error> {
        nullable::<Vec<Value>, D>(from)?.iter().map(|it| read_name(NAMES, it)).collect()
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
            (r#"{"limit":"x"}"#, "\"x\" is not an integer"),
            (r#"{"sort_order":"UP"}"#, "\"UP\" is none of NONE, ASCEND, DESCEND"),
        ] {
            let error = read(wrong).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn integers_accept_any_exact_notation() {
        let read = |number: &str| {
            let request = serde_json::from_str::<LeaseRequest>(&format!(r#"{{"ID":{number}}}"#));
            request.ok().map(|it| it.id)
        };
        for number in ["30", "30.0", "3e1", "0.3E+2", "300e-1"] {
            assert_eq!(
                (read(number), read(&format!("\"{number}\""))),
                (Some(30), Some(30)),
                "{number}"
            );
        }
        assert_eq!(read(r#""-9.007199254740993e15""#), Some(-9_007_199_254_740_993));
        assert_eq!(read("9223372036854775807"), Some(i64::MAX));
        let quoted = [r#""""#, r#""3 3""#, r#"".-5e2""#, r#""1e99""#, r#""1e-2147483648""#];
        let plain = ["30.5", "true", "[]", "9223372036854775808", "9.007199254740993e15"];
        for wrong in quoted.into_iter().chain(plain) {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn null_and_unknown_fields_are_ignored() {
        let read = |text| serde_json::from_str::<TxnRequest>(text).unwrap();
        let sloppy = r#"{"compare":[{"note":1,"modRevision":2.0,"value":null,"target":2.0}],"failure":null,
            "success":[{"note":{},"requestPut":{"prevKv":null,"value":null,"note":[]}}]}"#;
        let exact =
            r#"{"compare":[{"mod_revision":"2","target":"MOD"}],"success":[{"request_put":{}}]}"#;
        assert_eq!(read(sloppy), read(exact));
        let user = serde_json::from_str::<UserAddRequest>(r#"{"name":null,"options":null}"#);
        assert_eq!(user.unwrap(), UserAddRequest::default());
        let watch = serde_json::from_str::<WatchCreateRequest>(r#"{"filters":null}"#);
        assert_eq!(watch.unwrap(), WatchCreateRequest::default());
    }

    #[test]
    fn accepts_what_the_parsers_of_go_accept() {
        let read = |text: &str| {
            super::first_message::<PutRequest>(text.as_bytes()).unwrap().map(|it| it.0)
        };
        let expected =
            PutRequest { value: "abcd".into(), lease: 7, prev_kv: true, ..PutRequest::default() };
        for fields in [
            r#""value":"YWJj\r\nZA=\n=\n","lease":" 7 ""#,
            r#""value":[97,98,99,100],"lease":7"#,
            r#""value":"YQ==","value":"YWJjZA==","lease":7,"prev_kv":false"#,
        ] {
            assert_eq!(read(&format!(r#"{{"prevKv":true,{fields}}}"#)).unwrap(), expected);
        }
        assert_eq!(read("null").unwrap(), PutRequest::default());
        for wrong in [r#"{"value":"YW Jj"}"#, r#"{"value":[256]}"#, r#"{"value":7}"#] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn oneof_errors_are_reported() {
        let read = serde_json::from_str::<Compare>;
        let compare = read(r#"{"key":"YQ==","target":"VERSION","version":"2"}"#).unwrap();
        assert_eq!(compare.operand, Some(Operand::Version(2)));
        assert_eq!(read(r#"{"key":"YQ=="}"#).unwrap().operand, None);
        for wrong in [r#"{"version":"x"}"#, r#"{"version":1,"lease":2}"#] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
