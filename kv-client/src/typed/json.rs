//! Splits JSON one level at a time, and leaves the text of each part as it is. Parsing it into values would round numbers, and
//! reorder fields.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use serde::Deserializer as _;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// The number of levels that are split, as in `serde_json`. Each takes a pass over its text.
pub(super) const DEPTH_MAX: usize = 128;

/// The members of an object or an array, each as JSON.
pub(super) enum Parts<'a> {
    Object(Vec<(String, &'a str)>),
    Array(Vec<&'a str>),
}

/// Returns the members of `json`, or `None` if it is no valid object or array.
pub(super) fn parts(json: &str) -> Option<Parts<'_>> {
    if !json.trim_start().starts_with(['{', '[']) {
        return None;
    }
    let mut parser = serde_json::Deserializer::from_str(json);
    parser.deserialize_any(Split).and_then(|parts| parser.end().map(|()| parts)).ok()
}

pub(super) fn by_name<'a, 'json>(
    fields: &'a [(String, &'json str)],
) -> BTreeMap<&'a str, &'json str> {
    fields.iter().map(|(name, value)| (name.as_str(), *value)).collect()
}

/// Returns a hash of an object's names, which stands for its type.
pub(super) fn shape(fields: &BTreeMap<&str, &str>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(Vec::from_iter(fields.keys()))
}

struct Split;

impl<'de> Visitor<'de> for Split {
    type Value = Parts<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Parts<'de>, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = array.next_element::<&RawValue>()? {
            items.push(item.get());
        }
        Ok(Parts::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Parts<'de>, A::Error> {
        let mut fields = Vec::new();
        while let Some((name, value)) = object.next_entry::<_, &RawValue>()? {
            fields.push((name, value.get()));
        }
        Ok(Parts::Object(fields))
    }
}
