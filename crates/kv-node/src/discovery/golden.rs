//! Golden tests of the JSON messages between nodes. `tests/golden/v12.txt` has them as release 0.7.0 encodes them, each
//! after the name of its kind. The file is never rewritten.

use kv_replica::roll_call::{Call, CallResponse};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::message::{Query, Reply};

const RELEASED: &str = include_str!("../../tests/golden/v12.txt");

/// Asserts that `T` decodes each released message of `kind`, and encodes it so that the release reads the same.
pub(crate) fn assert_compatible<T: Serialize + DeserializeOwned>(kind: &str) {
    let lines = RELEASED.lines().filter_map(|line| line.split_once(' '));
    let messages = Vec::from_iter(lines.filter(|line| line.0 == kind).map(|line| line.1));
    assert!(!messages.is_empty(), "no message of the kind {kind}");
    for released in messages {
        let decoded: T = serde_json::from_str(released).expect(released);
        let current = serde_json::to_string(&decoded).unwrap();
        let [new, old] = [&*current, released].map(|text| serde_json::from_str(text).unwrap());
        assert!(extends(&new, &old), "{released} has become {current}");
    }
}

/// Returns whether `new` differs from `old` only by additional fields, which a release ignores.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(name, old)| new.get(name).is_some_and(|new| extends(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn discovery_messages_match_those_of_0_7_0() {
    assert_compatible::<Query>("discovery-query");
    assert_compatible::<Reply>("discovery-reply");
}

#[test]
fn roll_call_messages_match_those_of_0_7_0() {
    assert_compatible::<Call>("roll-call");
    assert_compatible::<CallResponse>("roll-call-response");
}
