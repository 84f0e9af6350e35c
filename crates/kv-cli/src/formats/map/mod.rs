//! Configuration files: maps of names to values, in JSON, YAML or `.env` syntax.
//!
//! Half a configuration is worse than none, so a file is checked before any of it is emitted. JSON is streamed, and only its
//! start is checked. Messages quote names but never values, which may be secrets.

mod env;
mod json;
mod keys;
mod yaml;
mod yaml_node;

use std::io::Read as _;

pub(super) use self::env::is_assignment;
use self::keys::Keys;
use super::input::{HEAD_BYTES, Input};
use super::sink::{Item, Sink, Stop};
use crate::args::Reading;

/// The maximum size of a file that is read whole.
const TEXT_BYTES_MAX: u64 = 64 << 20;

pub(super) fn json(mut input: Input, options: &Reading, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let head = input.head()?;
    let is_whole = (head.len() as u64) < HEAD_BYTES;
    match check(options, |keys| json::read(head, keys)) {
        (Some(invalid), _) => sink.item(invalid),
        (None, Err(stop)) if is_whole && !options.skip_bad => Err(stop),
        (None, _) => json::read(input.into_reader(), &mut Keys::new(options, sink)),
    }
}

pub(super) fn yaml(input: Input, options: &Reading, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let text = whole_text(input, "YAML")?;
    read_checked(options, sink, |keys| yaml::read(&text, keys))
}

pub(super) fn env(input: Input, options: &Reading, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let text = whole_text(input, ".env")?.replace("\r\n", "\n").replace('\r', "\n");
    read_checked(options, sink, |keys| env::read(&text, keys))
}

fn whole_text(input: Input, format: &str) -> Result<String, Stop> {
    let mut bytes = Vec::new();
    input.into_reader().take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        let limit = kv_units::show_size(TEXT_BYTES_MAX);
        let reason = format!("a {format} file may have at most {limit}");
        return Err(Stop::file(reason, "split it, or convert it to JSON"));
    }
    // The YAML parser would take a zero byte for the end of the file.
    let text = String::from_utf8(bytes).ok().filter(|it| !it.contains('\0'));
    text.ok_or_else(|| Stop::file("not UTF-8 text", "save the file as UTF-8"))
}

fn read_checked(
    options: &Reading,
    sink: &mut Sink<'_>,
    read: impl Fn(&mut Keys<'_, '_>) -> Result<(), Stop>,
) -> Result<(), Stop> {
    match check(options, &read) {
        (Some(invalid), _) => sink.item(invalid),
        (None, ended) => ended.and_then(|()| read(&mut Keys::new(options, sink))),
    }
}

/// Reads without emitting anything. Returns the first invalid entry, unless those are skipped, and how reading ended.
fn check(
    options: &Reading,
    read: impl Fn(&mut Keys<'_, '_>) -> Result<(), Stop>,
) -> (Option<Item>, Result<(), Stop>) {
    let mut invalid = None;
    let mut keep_invalid = |item| {
        if matches!(item, Item::Invalid { .. }) && !options.skip_bad {
            invalid = Some(item);
            return Err(Stop::Cancelled);
        }
        Ok(())
    };
    let ended = read(&mut Keys::new(options, &mut Sink::new(&mut keep_invalid, options)));
    (invalid, ended)
}
