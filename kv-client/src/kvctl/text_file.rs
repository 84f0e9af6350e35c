//! Detects input that is not JSON lines, and suggests how to convert it.
//!
//! Only formats that are certain from the first bytes are reported. A byte order mark, which some editors write, is
//! ignored. Sources: RFC 8259 section 8.1 (byte order marks), RFC 1952 (gzip), the file formats of xz and bzip2.

use std::path::Path;

use crate::kvctl::fields::Fields;
use crate::kvctl::lines::is_standard;

/// The command that imports JSON lines from a pipe.
const IMPORT: &str = "kvctl import -";

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The magic bytes, name and decompressor of each compression format.
const COMPRESSED: [(&[u8], &str, &str); 3] =
    [(b"\x1f\x8b", "gzip", "zcat"), (b"\xfd7zXZ\0", "xz", "xzcat"), (b"BZh", "bzip2", "bzcat")];

/// Strips a leading byte order mark.
pub(crate) fn strip_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text)
}

/// A detected file format, with a hint on how to import it.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Other {
    pub(crate) what: &'static str,
    pub(crate) hint: String,
}

/// Detects another format from a file's first line.
pub(crate) fn other_format(first: &[u8], path: &Path) -> Option<Other> {
    let name = name_of(path);
    if let Some((_, what, unpack)) = COMPRESSED.iter().find(|(magic, ..)| first.starts_with(magic))
    {
        return Some(Other { what, hint: format!("decompress it: {unpack} {name} | {IMPORT}") });
    }
    // UTF-8 text has no zero bytes, whereas in most UTF-16 text every other byte is zero.
    let is_utf16 = [&b"\xff\xfe"[..], b"\xfe\xff"].iter().any(|mark| first.starts_with(mark))
        || matches!(first, [0, 1..=u8::MAX, ..] | [1..=u8::MAX, 0, ..]);
    if is_utf16 {
        let hint = format!("convert it: iconv -f UTF-16 -t UTF-8 {name} | {IMPORT}");
        return Some(Other { what: "UTF-16 text", hint });
    }
    if first.trim_ascii_start().starts_with(b"[") {
        let hint = format!("convert it: jq -c '.[]' {name} | {IMPORT}");
        return Some(Other { what: "a JSON array, not one object per line", hint });
    }
    let format = Fields::parse(first).ok()?.text("format").ok()?;
    let is_snapshot = format.as_deref() == Some("kv-snapshot");
    is_snapshot.then(|| Other {
        what: "a snapshot",
        hint: format!(
            "restore some of its keys: kvctl snapshot restore {name} --prefix P; or all of them, into an empty cluster: \
             kvctl snapshot restore {name}"
        ),
    })
}

/// Detects delimited text from a file's first line.
pub(crate) fn looks_like_csv(first: &[u8], path: &Path) -> Option<Other> {
    let first = strip_bom(first);
    let separator = [',', ';', '\t'].into_iter().find(|it| first.contains(&(*it as u8)))?;
    if first.starts_with(b"{") || std::str::from_utf8(first).is_err() {
        return None;
    }
    let by = separator.escape_default();
    let hint = format!(
        "convert it: jq -Rc 'split(\"{by}\") | {{key: .[0], value: .[1]}}' {} | {IMPORT}",
        name_of(path)
    );
    Some(Other { what: "delimited text, not one JSON object per line", hint })
}

/// Quotes a file name for a shell.
fn name_of(path: &Path) -> String {
    let name = path.to_string_lossy();
    match shlex::try_quote(&name) {
        Ok(quoted) if !is_standard(path) => quoted.into_owned(),
        Ok(_) | Err(_) => "FILE".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint(first: &[u8]) -> Option<String> {
        other_format(first, Path::new("my keys")).map(|other| other.hint)
    }

    #[test]
    fn other_formats_get_a_conversion_hint() {
        for (first, command) in [
            (&b"\x1f\x8b\x08\x00"[..], "zcat 'my keys' |"),
            (b"\xfd7zXZ\0\0", "xzcat 'my keys' |"),
            (b"BZh91AY", "bzcat 'my keys' |"),
            (b"\xff\xfe{\0\"\0", "iconv -f UTF-16 -t UTF-8 'my keys' |"),
            (b"\0{\0\"", "iconv -f UTF-16 -t UTF-8 'my keys' |"),
            (b"{\0\"\0k\0", "iconv -f UTF-16 -t UTF-8 'my keys' |"),
            (b" [{\"key\":\"a\",\"value\":\"1\"}]", "jq -c '.[]' 'my keys' |"),
            (b"{\"format\":\"kv-snapshot\",\"version\":1}", "kvctl snapshot restore 'my keys'"),
        ] {
            let hint = hint(first).expect("it is known");
            assert!(hint.contains(command), "{hint}");
        }
    }

    #[test]
    fn csv_hint_uses_the_separator() {
        let hint = |first: &[u8]| looks_like_csv(first, Path::new("-")).map(|it| it.hint);
        assert!(
            hint(b"a;1\n")
                .is_some_and(|hint| hint.contains("split(\";\")") && hint.contains(" FILE |"))
        );
        assert!(hint(b"a\t1").is_some_and(|hint| hint.contains("split(\"\\t\")")));
        assert_eq!(hint(b"{\"key\":\"a\",\"value\":2}"), None);
        assert_eq!(hint(b"nonsense"), None);
    }

    #[test]
    fn json_lines_get_no_hint() {
        for first in [
            &b"{\"key\":\"a\",\"value\":\"1\"}"[..],
            b"{\"format\":\"kv-snapshots\"}",
            b"a,1",
            b"{",
            b"",
            b"{\"key\":\"\xff\"}",
        ] {
            assert_eq!(hint(first), None, "{}", first.escape_ascii());
        }
    }
}
