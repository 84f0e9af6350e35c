//! The format that the name of a file suggests.

use std::path::Path;

use crate::args::FileFormat;

/// Returns the format that a file's name suggests. JSON is recognized by its content alone.
pub(super) fn named_format(path: &Path) -> Option<FileFormat> {
    match extension(path).as_str() {
        "csv" | "tsv" | "md" => Some(FileFormat::Csv),
        "yaml" | "yml" => Some(FileFormat::Yaml),
        "toml" => Some(FileFormat::Toml),
        "properties" => Some(FileFormat::Properties),
        "env" => Some(FileFormat::Env),
        extension if extension.contains("json") => None,
        _ => path.file_name()?.to_string_lossy().starts_with(".env.").then_some(FileFormat::Env),
    }
}

/// Returns what follows the last dot in a file's name, in lower case, and ignoring `.zst`.
pub(super) fn extension(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let name = name.trim_suffix(".zst");
    name.rsplit_once('.').map_or("", |(_, extension)| extension).to_owned()
}
