//! Configuration files: maps of names to values, in JSON, YAML, TOML, `.env` or `.properties` syntax.
//!
//! Half a configuration is worse than none, so a file is checked before any of it is emitted. JSON is streamed, and only its
//! start is checked.

mod env;
mod json;
mod keys;
mod node;
mod properties;
mod toml;
mod yaml;

use std::io::Read as _;

pub(crate) use self::keys::EMPTY_MAP_FIX;
use kv_types::units::Warning;

use self::keys::{Keys, Pass};
use super::census::refuse_repeats;
use super::input::{HEAD_BYTES, Input};
use super::sink::{Item, Place, Sink, Stop};
use crate::args::Reading;

/// The maximum size of a file that is read whole.
const TEXT_BYTES_MAX: u64 = 64 << 20;
/// Lower, because the parser builds a tree of the whole file.
const TOML_BYTES_MAX: u64 = 8 << 20;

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
    let text = utf8(whole(input, "YAML", TEXT_BYTES_MAX)?)?;
    let text = kv_formats::yaml::indent_closing_brackets(&text);
    read_checked(options, sink, |keys| yaml::read(&text, keys))
}

pub(super) fn env(input: Input, options: &Reading, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let text = unix_lines(&utf8(whole(input, ".env", TEXT_BYTES_MAX)?)?);
    read_checked(options, sink, |keys| env::read(&text, keys))
}

pub(super) fn toml(input: Input, options: &Reading, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let fields = toml::parse(&unix_lines(&utf8(whole(input, "TOML", TOML_BYTES_MAX)?)?))?;
    read_checked(options, sink, |keys| fields.iter().try_for_each(|it| it.add_to(keys)))
}

pub(super) fn properties(input: Input, options: &Reading, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let mut bytes = whole(input, ".properties", TEXT_BYTES_MAX)?;
    if let Err(error) = str::from_utf8(&bytes) {
        let line = bytes[..error.valid_up_to()].split(|it| *it == b'\n').count();
        sink.warn(
            Warning::AmbiguousInput,
            Place::line(line as u64),
            "not UTF-8, so the file is read as ISO 8859-1, as in Java",
        )?;
        bytes = String::from_iter(bytes.into_iter().map(char::from)).into();
    }
    let text = unix_lines(&utf8(bytes)?);
    read_checked(options, sink, |keys| properties::read(&text, keys))
}

fn whole(input: Input, format: &str, bytes_max: u64) -> Result<Vec<u8>, Stop> {
    let mut bytes = Vec::new();
    input.into_reader().take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let reason =
            format!("a {format} file may have at most {}", kv_types::units::show_size(bytes_max));
        return Err(Stop::file(reason, "split it, or convert it to JSON"));
    }
    Ok(bytes)
}

fn unix_lines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

fn utf8(bytes: Vec<u8>) -> Result<String, Stop> {
    // Zero bytes are a sign of a binary or damaged file.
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
    let mut pass = Pass::Survey { has_new_list: false };
    let surveyed = check_once(options, &mut pass, &read);
    if pass == (Pass::Survey { has_new_list: true }) {
        check_once(options, &mut Pass::Final, &read)
    } else {
        surveyed
    }
}

fn check_once(
    options: &Reading,
    pass: &mut Pass,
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
    let ended = refuse_repeats(options, &mut keep_invalid, |emit| {
        let mut sink = Sink::new(emit, options);
        let mut keys = Keys::new(options, &mut sink);
        keys.pass = *pass;
        let ended = read(&mut keys);
        *pass = keys.pass;
        ended
    });
    (invalid, ended)
}
