//! [`Text`]: deserializes a name or a value as the scalar that the type requests, and the [`Problem`]s of deserializing.

use std::cell::Cell;
use std::fmt::{self, Display};

use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, Deserializer, Expected, Unexpected, Visitor};
use serde::forward_to_deserialize_any;

/// The reason why the keys do not fit the type. It never quotes text, which may be a secret.
#[derive(Debug)]
pub(super) enum Problem {
    /// A required field has no key.
    Missing(&'static str),
    /// The type has refused what it was offered.
    Refused {
        found: Found,
        /// Whether it wants another kind of value, rather than another value of this kind.
        is_wrong_kind: bool,
        expected: String,
    },
    Other(String),
    /// Any of the others, once its location is known.
    At {
        path: String,
        key_len: usize,
        reason: String,
    },
}

/// A value that a type has refused, in a form by which its key can be found. Types that buffer their input fail long after they
/// have read it.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Found {
    /// The address of text, which the buffer borrows.
    Text(usize),
    /// The description of anything else.
    Other(String),
}

impl From<Unexpected<'_>> for Found {
    fn from(value: Unexpected<'_>) -> Self {
        if let Unexpected::Str(text) = value {
            return Self::Text(text.as_ptr().addr());
        }
        Self::Other(value.to_string())
    }
}

impl de::Error for Problem {
    fn custom<T: Display>(reason: T) -> Self {
        Self::Other(reason.to_string())
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::Refused { found: found.into(), is_wrong_kind: true, expected: expected.to_string() }
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::Refused { found: found.into(), is_wrong_kind: false, expected: expected.to_string() }
    }

    fn missing_field(field: &'static str) -> Self {
        Self::Missing(field)
    }
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(_field) => f.write_str("it is missing"),
            Self::Refused { expected, .. } => write!(f, "expected {expected}"),
            Self::Other(reason) | Self::At { reason, .. } => f.write_str(reason),
        }
    }
}

impl std::error::Error for Problem {}

/// A name or a value.
pub(super) struct Text<'a, 'de> {
    pub(super) text: &'de str,
    /// Set if it is read as the name of a field, rather than as a key of a map.
    pub(super) is_field: Option<&'a Cell<bool>>,
}

/// Splits off the prefixes with which YAML writes integers in other bases.
fn digits(text: &str) -> (&str, u32) {
    let in_base = |(prefix, radix)| Some((text.strip_prefix(prefix)?, radix));
    [("0x", 16), ("0o", 8)].into_iter().find_map(in_base).unwrap_or((text, 10))
}

fn unparsable(expected: &dyn Expected, reason: impl Display) -> Problem {
    Problem::Other(format!("expected {expected}: {reason}"))
}

macro_rules! integers {
    ($($method:ident $visit:ident $integer:ty;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
            let (digits, radix) = digits(self.text.trim());
            let number = <$integer>::from_str_radix(digits, radix);
            let number = number.map_err(|error| unparsable(&visitor, error))?;
            visitor.$visit(number)
        }
    )*};
}

macro_rules! floats {
    ($($method:ident $visit:ident;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
            // YAML writes these with a dot.
            let text = self.text.trim().to_lowercase().replace(".inf", "inf").replace(".nan", "nan");
            let number = text.parse().map_err(|error| unparsable(&visitor, error))?;
            visitor.$visit(number)
        }
    )*};
}

impl<'de> Deserializer<'de> for Text<'_, 'de> {
    type Error = Problem;

    forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct ignored_any
    }

    integers! {
        deserialize_i8 visit_i8 i8; deserialize_i16 visit_i16 i16; deserialize_i32 visit_i32 i32;
        deserialize_i64 visit_i64 i64; deserialize_i128 visit_i128 i128;
        deserialize_u8 visit_u8 u8; deserialize_u16 visit_u16 u16; deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64; deserialize_u128 visit_u128 u128;
    }

    floats! { deserialize_f32 visit_f32; deserialize_f64 visit_f64; }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_borrowed_str(self.text)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        let value = self.text.trim().to_lowercase().parse();
        visitor.visit_bool(value.map_err(|_other| Problem::Other("expected true or false".into()))?)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        self.is_field.inspect(|is_field| is_field.set(true));
        self.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        visitor.visit_enum(BorrowedStrDeserializer::new(self.text.trim()))
    }
}

/// The value of a required field that has no key. An empty list has none, and with that layout, nor does an empty map.
pub(super) struct Absent {
    pub(super) field: &'static str,
    /// Whether the type buffers its input, and so requests no particular kind.
    pub(super) is_buffered: bool,
}

impl<'de> Deserializer<'de> for Absent {
    type Error = Problem;

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        tuple tuple_struct struct enum identifier
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_unit()
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        if self.is_buffered {
            self.deserialize_seq(visitor)
        } else {
            Err(Problem::Missing(self.field))
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_seq(de::value::SeqDeserializer::new(std::iter::empty::<()>()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_map(de::value::MapDeserializer::new(std::iter::empty::<((), ())>()))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        visitor.visit_newtype_struct(self)
    }
}
