//! The file formats of `import`, `apply` and `export`.
//!
//! ```text
//! bytes ─► input: decode as UTF-8 ─► detect ─► csv, json or map ─► sink ─► census ─► one Item at a time
//! ```
//!
//! Invariants
//! 1. Memory is bounded by the largest entry, not by the file. Configuration files other than JSON are read whole, up to
//!    a limit.
//! 2. Nothing is dropped silently: data that is not imported causes a warning or an error. Revisions and versions are
//!    exempt, since the store assigns its own.
//! 3. If the start of a file can be read in two ways, nothing is imported, and the error names the option that decides.
//! 4. Messages quote names, but never a value or a line, which may hold a secret.

mod census;
mod comments;
mod csv;
mod detect;
mod input;
mod json;
mod layout;
mod map;
mod names;
mod scanner;
mod sink;
#[cfg(test)]
mod tests;
pub(crate) mod to_yaml;

use std::io::{BufRead, Cursor};
use std::path::{Path, PathBuf};

use clap::Parser;

pub(crate) use self::detect::has_telling_name;
use self::input::Input;
pub(crate) use self::json::{LOST_ACCESS, LOST_AFTER};
pub(crate) use self::layout::{LAYOUT_FIX, layout};
pub(crate) use self::map::EMPTY_MAP_FIX;
use self::sink::Sink;
pub(crate) use self::sink::{Collection, Entry, Item, Lost, Place, Stop};
use crate::args::{FileFormat, Reading};

/// The arguments of `import` that determine how a file is read.
#[derive(Parser)]
struct Arguments {
    file: PathBuf,
    #[command(flatten)]
    options: Reading,
}

/// Returns whether `kvctl import ARGUMENTS` would read `content` to its end. This is the entry point for fuzzing.
#[must_use]
pub fn parses_as_import(arguments: &str, content: Vec<u8>) -> bool {
    let arguments = Arguments::try_parse_from(["import"].into_iter().chain(arguments.split(' ')));
    arguments.is_ok_and(|Arguments { file, options }| {
        read(Box::new(Cursor::new(content)), &file, &options, &mut |_item| Ok(())).is_ok()
    })
}

/// Reads a decompressed file, and passes each item to `emit`. Blocks.
///
/// # Errors
/// The rest of the file cannot be read, or `emit` failed.
pub(crate) fn read(
    reader: Box<dyn BufRead + Send>,
    path: &Path,
    options: &Reading,
    emit: &mut dyn FnMut(Item) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let mut input = Input::new(reader, path)?;
    let format = match options.format {
        Some(format) => format,
        None => detect::format(&mut input, path, options)?,
    };
    census::refuse_repeats(options, emit, |emit| {
        parse(input, format, options, &mut Sink::new(emit, options))
    })
}

fn parse(
    input: Input,
    format: FileFormat,
    options: &Reading,
    sink: &mut Sink<'_>,
) -> Result<(), Stop> {
    let own = json::Dialect::Own { json_values: options.json_values };
    match format {
        FileFormat::Jsonl => json::lines(input.into_reader(), own, sink),
        FileFormat::Json => json::documents(comments::strip(input.into_reader()), own, sink),
        FileFormat::Consul => json::documents(input.into_reader(), json::Dialect::Consul, sink),
        FileFormat::Etcd => json::range_responses(input.into_reader(), sink),
        FileFormat::JsonMap => map::json(input, options, sink),
        FileFormat::Yaml => map::yaml(input, options, sink),
        FileFormat::Env => map::env(input, options, sink),
        FileFormat::Toml => map::toml(input, options, sink),
        FileFormat::Properties => map::properties(input, options, sink),
        FileFormat::Csv => csv::read(input, &options.csv, sink),
    }
}
