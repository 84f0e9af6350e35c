//! Tells a file's format from its name, and the shapes of JSON from their first bytes.

use std::io::Read as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kv_formats::jsonl::Fields;

use super::input::{Input, shell_name};
use super::json::{ENTRY_FIELDS, LOST_ACCESS};
use super::names::{extension, named_format};
use super::scanner::Scanner;
use super::sink::Stop;
use super::{comments, to_yaml};
use crate::args::{FileFormat, Reading};

pub(super) fn format(
    input: &mut Input,
    path: &Path,
    options: &Reading,
) -> Result<FileFormat, Stop> {
    if options.csv.is_given() {
        return Ok(FileFormat::Csv);
    }
    let first = input.peek_line()?.to_vec();
    if is_snapshot(&first) {
        let name = shell_name(path);
        let hint = format!(
            "restore some of its keys: kvctl snapshot restore {name} --prefix P; or all of them, into an empty cluster: \
             kvctl snapshot restore {name}"
        );
        return Err(Stop::file("this is a snapshot", hint));
    }
    if first == to_yaml::FIRST_LINE.as_bytes() {
        return Ok(FileFormat::Yaml);
    }
    if first.is_empty() || is_json_entry(&first) {
        return Ok(FileFormat::Jsonl);
    }
    if first.starts_with(b"```") && !options.skip_bad {
        let hint = "remove the lines with ```";
        return Err(Stop::file("the file starts with a Markdown code fence", hint));
    }
    if let Some(format) = named_format(path) {
        return Ok(format);
    }
    let head = input.head()?.trim_ascii_start();
    let mut json = Vec::new();
    comments::strip(head).read_to_end(&mut json)?;
    let json = json.trim_ascii_start();
    let has_entries = head.split(|byte| *byte == b'\n').any(is_json_entry);
    let opens_array = |rest: &[u8]| matches!(rest.trim_ascii_start(), [b'{' | b']', ..]);
    if json.strip_prefix(b"[").is_some_and(opens_array) {
        array(json)
    } else if is_range_response(head) {
        range_response(head)
    } else if is_map(json) && !(has_entries && options.skip_bad) {
        Ok(FileFormat::JsonMap)
    } else if has_entries || first.starts_with(b"{") && first != b"{" {
        Ok(FileFormat::Jsonl)
    } else if json.starts_with(b"{") {
        Ok(FileFormat::Json)
    } else if extension(path).contains("json") {
        Ok(FileFormat::Jsonl)
    } else if extension(path) == "ini" {
        let hint = format!(
            "convert it to JSON, as in {{\"KEY\": \"VALUE\"}}; or store the whole file as one value: kvctl put KEY --file {}",
            shell_name(path)
        );
        Err(Stop::file(".ini files are not supported", hint))
    } else {
        let hint = "pass --format with yaml, env, toml, properties, csv or jsonl";
        Err(Stop::file("this is not JSON, and no file name tells its format", hint))
    }
}

/// Returns whether a file's format can be detected, whatever it is.
pub(crate) fn has_telling_name(path: &Path) -> bool {
    named_format(path).is_some() || extension(path).contains("json")
}

fn is_snapshot(line: &[u8]) -> bool {
    let format = Fields::parse(line).and_then(|mut fields| fields.text("format"));
    format.is_ok_and(|format| format.as_deref() == Some("kv-snapshot"))
}

fn is_json_entry(line: &[u8]) -> bool {
    Fields::parse(line).is_ok_and(|fields| fields.has("key") || fields.has("key_base64"))
}

/// Returns whether `head` is a single object, and not an entry with a missing or misspelt field.
fn is_map(head: &[u8]) -> bool {
    let (mut scanner, mut has_fields, mut is_entry) = (Scanner::new(head), false, false);
    // The head may end anywhere, so errors are expected.
    let ended = scanner.object(|scanner, name| {
        has_fields = true;
        is_entry |=
            name == LOST_ACCESS || ENTRY_FIELDS.iter().any(|it| it.eq_ignore_ascii_case(name));
        scanner.value().map(drop)
    });
    let is_single = match ended {
        Ok(()) => matches!(scanner.peek(), Ok(None)),
        // Otherwise it may be the broken first one of several lines.
        Err(_) => !head.windows(2).any(|it| it == b"\n{"),
    };
    (has_fields || ended.is_ok()) && !is_entry && is_single
}

/// Returns whether `head` starts like etcd's response to a range request.
fn is_range_response(head: &[u8]) -> bool {
    let mut is_response = false;
    let mut is_entry = false;
    // The head may end anywhere, so errors are expected.
    drop(Scanner::new(head).object(|scanner, name| {
        match (name, scanner.peek()?) {
            ("kvs", Some(b'[')) => is_response = true,
            ("header", Some(b'{')) => {
                let is_etcds = |name: &str| {
                    ["cluster_id", "member_id", "revision", "raft_term"].contains(&name)
                };
                if let Ok(header) = Fields::parse(&scanner.value()?) {
                    let mut fields = header.rest().peekable();
                    is_response |=
                        fields.peek().is_some() && fields.all(|(name, _)| is_etcds(name));
                }
                return Ok(());
            }
            ("key" | "key_base64", _) => is_entry = true,
            _ => {}
        }
        scanner.value().map(drop)
    }));
    is_response && !is_entry
}

/// etcd omits empty values, so a listing of keys looks like a dump, and would erase the values in this cluster.
fn range_response(head: &[u8]) -> Result<FileFormat, Stop> {
    let head = String::from_utf8_lossy(head);
    if head.contains("\"key\"") && !head.contains("\"value\"") {
        return Err(Stop::file(
            "the first keys have no values, as in the output of `etcdctl get --keys-only`",
            "export them again without --keys-only; or, if the values are empty, pass --format etcd",
        ));
    }
    Ok(FileFormat::Etcd)
}

/// Distinguishes Consul's export, whose values are base64, from an array of entries with plain values.
fn array(head: &[u8]) -> Result<FileFormat, Stop> {
    let (mut has_flags, mut has_plain, mut has_base64) = (false, false, false);
    // The head may end anywhere, so errors are expected.
    drop(Scanner::new(head).array(|scanner| {
        scanner.object(|scanner, name| {
            has_flags |= name.eq_ignore_ascii_case("flags");
            has_plain |= name.ends_with("_base64");
            let value = scanner.value();
            if name == "value" {
                let text = value.as_ref().map(|it| serde_json::from_slice::<String>(it));
                match text {
                    Ok(Ok(text)) if text.is_empty() => {}
                    Ok(Err(_)) if value.as_ref().is_ok_and(|it| it.trim_ascii() == b"null") => {}
                    Ok(Ok(text)) if STANDARD.decode(&text).is_ok() => has_base64 = true,
                    Ok(_) => has_plain = true,
                    Err(_cut_off) => has_base64 = true,
                }
            }
            value.map(drop)
        })
    }));
    if has_flags && !has_plain {
        Ok(FileFormat::Consul)
    } else if has_base64 && (has_flags || !has_plain) {
        Err(Stop::file(
            "cannot tell whether the values in this JSON array are base64",
            "pass --format consul to decode them, or --format json to store them as they are",
        ))
    } else {
        Ok(FileFormat::Json)
    }
}
