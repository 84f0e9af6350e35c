//! One JSON object, which may be nested and have comments.

use std::io::BufRead;

use serde::de::IgnoredAny;

use super::keys::{Keys, Value};
use crate::formats::comments;
use crate::formats::scanner::Scanner;
use crate::formats::sink::Stop;

pub(super) fn read(reader: impl BufRead, keys: &mut Keys<'_, '_>) -> Result<(), Stop> {
    let mut scanner = Scanner::new(comments::strip(reader));
    object(&mut scanner, keys)?;
    match scanner.peek()? {
        None => Ok(()),
        Some(_) => {
            Err(Stop::at(scanner.line(), "text follows the map", "put all keys into one object"))
        }
    }
}

fn object<R: BufRead>(scanner: &mut Scanner<R>, keys: &mut Keys<'_, '_>) -> Result<(), Stop> {
    scanner.object(|scanner, name| field(scanner, name, keys))
}

fn field<R: BufRead>(
    scanner: &mut Scanner<R>,
    name: &str,
    keys: &mut Keys<'_, '_>,
) -> Result<(), Stop> {
    let (line, keeps_json) = (scanner.line(), keys.keeps_json());
    match scanner.peek()? {
        Some(b'{') if !keeps_json => keys.map(line, name, |keys| object(scanner, keys)),
        Some(b'[') if keys.splits_list(line, name)? => keys.list(line, name, |keys| {
            let mut count = 0_u64;
            scanner.array(|scanner| {
                count += 1;
                field(scanner, &(count - 1).to_string(), keys)
            })
        }),
        _ => keys.value(line, name, value(scanner.value()?, keeps_json)),
    }
}

fn value(text: Vec<u8>, keeps_json: bool) -> Value {
    // Without a tree, which could be many times as large.
    let is_json =
        || str::from_utf8(&text).is_ok_and(|it| serde_json::from_str::<IgnoredAny>(it).is_ok());
    match serde_json::from_slice::<String>(&text) {
        Ok(string) => Value::Text(string.into()),
        Err(_) if text.starts_with(b"\"") || !is_json() => {
            Value::Invalid { problem: "is not JSON in UTF-8", fix: "correct it" }
        }
        Err(_) if kv_formats::jsonl::check_names(&text).is_err() => Value::Invalid {
            problem: "has an object with a name twice",
            fix: "remove one of the two",
        },
        Err(_) if text == b"null" => Value::Null { problem: "is null" },
        Err(_) if keeps_json => Value::Text(text.into()),
        Err(_) if text.starts_with(b"[") => Value::List(compact(text).into()),
        Err(_) => Value::Text(text.into()),
    }
}

/// Removes the whitespace between tokens, so that reformatting a file changes no list.
fn compact(mut json: Vec<u8>) -> Vec<u8> {
    let (mut in_string, mut is_escaped) = (false, false);
    json.retain(|byte| {
        in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        in_string || !byte.is_ascii_whitespace()
    });
    json
}
