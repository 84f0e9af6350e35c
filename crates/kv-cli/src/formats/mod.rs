//! The file formats of `import`.
//!
//! ```text
//! bytes ─► input: decode as UTF-8 ─► detect ─► csv, or json over scanner ─► sink ─► one Item at a time
//! ```
//!
//! Invariants
//! 1. Memory is bounded by the largest entry, not by the file.
//! 2. Nothing is dropped silently: data that is not imported causes a warning or an error. Revisions and versions are
//!    exempt, since the store assigns its own.
//! 3. If the start of a file can be read in two ways, nothing is imported, and the error names the option that decides.

mod csv;
mod detect;
mod input;
mod json;
mod scanner;
mod sink;
#[cfg(test)]
mod tests;

use std::io::BufRead;
use std::path::Path;

use self::input::Input;
use self::sink::Sink;
pub(crate) use self::sink::{Entry, Item, Place, Stop};
use crate::args::{FileFormat, Reading};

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
    let sink = &mut Sink::new(emit, &options.ignore);
    let own = json::Dialect::Own { json_values: options.json_values };
    match format {
        FileFormat::Jsonl => json::lines(input.into_reader(), own, sink),
        FileFormat::Json => json::documents(input.into_reader(), own, sink),
        FileFormat::Consul => json::documents(input.into_reader(), json::Dialect::Consul, sink),
        FileFormat::Etcd => json::range_responses(input.into_reader(), sink),
        FileFormat::Csv => csv::read(input, &options.csv, sink),
    }
}
