//! `du`: space usage by key prefix.
//!
//! Nodes keep no such statistics, so this reads all keys and values, page by page at one revision, and keeps only the
//! sums.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use futures::StreamExt as _;
use kv_jsonl::Object;

use super::{client, consistency, prefix_range};
use crate::args::{Du, Format, Global};
use crate::failure::Failure;
use crate::output::{Output, cell, escape};
use crate::progress::{Progress, SHOWN_EVERY};

/// The totals for one prefix.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Usage {
    keys: u64,
    bytes: u64,
}

impl Usage {
    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

pub(crate) async fn du(global: &Global, args: Du) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let below = args.prefix.as_deref().map_or(0, |prefix: &OsStr| prefix.as_bytes().len());
    let range = prefix_range(args.prefix.as_deref());
    let mut items = kv.range(range).consistency(consistency(&args.stale)).stream();
    let progress = Progress::new(None);
    let mut usage: BTreeMap<Vec<u8>, Usage> = BTreeMap::new();
    let mut total = Usage::default();
    while let Some(found) = items.next().await {
        let found = found.map_err(Failure::Read)?;
        let size = Usage { keys: 1, bytes: (found.key.len() + found.value.len()) as u64 };
        let group = group(&found.key, below, args.depth);
        match usage.get_mut(group) {
            Some(sum) => sum.add(size),
            None => drop(usage.insert(group.to_vec(), size)),
        }
        total.add(size);
        if total.keys.is_multiple_of(SHOWN_EVERY) {
            progress.show(0, total.keys, "keys");
        }
    }
    drop(progress);
    let mut sorted: Vec<(Vec<u8>, Usage)> = usage.into_iter().collect();
    // The sort is stable, so prefixes of equal size stay in key order.
    sorted.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
    match output.format() {
        Format::Json => {
            for (prefix, Usage { keys, bytes }) in &sorted {
                let object = Object::new().with_bytes("prefix", prefix);
                output.line(&object.with("keys", *keys).with("bytes", *bytes).to_line())?;
            }
        }
        Format::Plain | Format::Raw => {
            for (prefix, Usage { keys, bytes }) in &sorted {
                output.line(&format!("{bytes}\t{keys}\t{}", escape(prefix)))?;
            }
        }
        Format::Table => {
            let row = |name: String, usage: Usage| {
                vec![size_text(usage.bytes), usage.keys.to_string(), name]
            };
            let mut rows: Vec<_> =
                sorted.iter().map(|(prefix, usage)| row(cell(prefix), *usage)).collect();
            rows.push(row("total".to_owned(), total));
            output.table(&["size", "keys", "prefix"], rows)?;
        }
    }
    output.flush()
}

/// Returns the prefix that a key is counted under: up to `depth` levels after the first `below` bytes, each including
/// its trailing `/`. The part after the last `/` is not a level, so sibling keys are counted together.
fn group(key: &[u8], below: usize, depth: u32) -> &[u8] {
    let ends = key.iter().enumerate().skip(below).filter(|(_, byte)| **byte == b'/');
    let end = ends.take(depth as usize).last().map_or(below, |(index, _)| index + 1);
    key.get(..end).unwrap_or(key)
}

/// Formats a size with a unit and one decimal.
fn size_text(bytes: u64) -> String {
    const UNITS: [(&str, u64); 4] =
        [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let Some((name, unit)) = UNITS.into_iter().find(|(_, unit)| bytes >= *unit) else {
        return format!("{bytes} B");
    };
    let tenths = u128::from(bytes) * 10 / u128::from(unit);
    format!("{}.{} {name}", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_keys_by_depth() {
        let counted = |key: &'static str, below, depth| {
            String::from_utf8(group(key.as_bytes(), below, depth).to_vec()).unwrap()
        };
        assert_eq!(counted("city/NL/1", 0, 1), "city/");
        assert_eq!(counted("city/NL/1", 0, 2), "city/NL/");
        assert_eq!(counted("city/NL/1", 0, 9), "city/NL/");
        assert_eq!(counted("city/NL/1", 5, 1), "city/NL/");
        assert_eq!(counted("city/NL/1", 2, 1), "city/", "a prefix may end anywhere");
        assert_eq!(counted("mode", 0, 1), "", "a top-level key");
        assert_eq!(counted("mode", 2, 1), "mo");
    }

    #[test]
    fn sizes_have_one_decimal() {
        assert_eq!(size_text(1023), "1023 B");
        assert_eq!(size_text(1536), "1.5 KiB");
        assert_eq!(size_text(5 << 40), "5.0 TiB");
        assert_eq!(size_text(u64::MAX), "16777215.9 TiB");
    }
}
