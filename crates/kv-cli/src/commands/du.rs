//! `du`: live data and history by key prefix.

use std::cmp::Reverse;
use std::io;

use bytes::Bytes;
use kv_backup::{Spill, SpillMap};
use kv_client::Client;
use kv_formats::jsonl::Object;
use kv_types::{Consistency, QuotaUse, Sizes, SpaceRequest, SpaceSum};

use super::client;
use crate::args::{Du, Format, Global};
use crate::failure::Failure;
use crate::output::{LongTable, Output, escape, key_cell, narrate};
use crate::progress::Progress;

/// The plain format has no column for the history, so a note mentions one that is at least this large.
const NOTED_HISTORY_BYTES: u64 = 1 << 20;
/// The memory for sorting the prefixes, of which there may be one for each key.
const SORT_BYTES: usize = 8 << 20;

/// A prefix, with the size that it is sorted by.
#[derive(Clone)]
struct Ranked(u64, Bytes, Sizes);

impl Spill for Ranked {
    type Key = (Reverse<u64>, Bytes);

    fn key(&self) -> Self::Key {
        (Reverse(self.0), self.1.clone())
    }

    fn heap_bytes(&self) -> usize {
        self.1.len()
    }

    fn write_line(&self, out: &mut impl io::Write) -> io::Result<()> {
        serde_json::to_writer(&mut *out, &(self.0, &self.1, self.2))?;
        out.write_all(b"\n")
    }

    fn parse_line(line: &[u8]) -> io::Result<Self> {
        let (rank, prefix, sizes) = serde_json::from_slice(line)?;
        Ok(Self(rank, prefix, sizes))
    }
}

/// The space by prefix.
struct Report {
    format: Format,
    prefixes: SpillMap<Ranked>,
    /// Their sum, before the stored sizes are scaled.
    total: Sizes,
    largest_keys: Vec<(Bytes, Sizes)>,
    quota: Option<QuotaUse>,
}

impl Report {
    fn new(format: Format) -> Self {
        let prefixes = SpillMap::new("the prefixes", SORT_BYTES);
        Self { format, prefixes, total: Sizes::default(), largest_keys: Vec::new(), quota: None }
    }

    fn add(&mut self, complete: impl IntoIterator<Item = (Bytes, Sizes)>) -> Result<(), Failure> {
        for (prefix, sizes) in complete {
            self.total += sizes;
            let rank = match self.format {
                Format::Plain | Format::Raw if sizes.keys == 0 => continue,
                Format::Plain | Format::Raw => sizes.live_bytes,
                Format::Json | Format::Table => {
                    sizes.live_bytes.saturating_add(sizes.history_bytes)
                }
            };
            self.prefixes.insert(Ranked(rank, prefix, sizes))?;
        }
        Ok(())
    }

    fn finish(mut self, rest: SpaceSum) -> Result<Self, Failure> {
        let rest = rest.into_page(None);
        self.add(rest.prefixes)?;
        Ok(Self { largest_keys: rest.largest_keys, quota: rest.quota, ..self })
    }

    /// Visits the prefixes, largest first.
    fn each(
        &self,
        mut visit: impl FnMut(&Bytes, Sizes) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.prefixes.sorted()?.try_for_each(|ranked| {
            let Ranked(_, prefix, mut sizes) = ranked?;
            if let Some(quota) = self.quota {
                sizes.stored_bytes = quota.scale(sizes.stored_bytes, self.total.stored_bytes);
            }
            visit(&prefix, sizes)
        })
    }
}

pub(crate) async fn du(global: &Global, args: Du) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let request = SpaceRequest {
        prefix: args.prefix.unwrap_or_default().0,
        depth: args.depth,
        from: Bytes::new(),
        consistency: args.stale.stale.map_or(Consistency::Linearizable, Consistency::stale),
    };
    let report = measure(&kv, request, output.format()).await?;
    match output.format() {
        Format::Json => {
            report.each(|prefix, sizes| {
                let object = Object::new().with_bytes("prefix", prefix).with("keys", sizes.keys);
                let object = object.with("bytes", sizes.live_bytes);
                let object = object.with("history_bytes", sizes.history_bytes);
                let stored = report.quota.map(|_| sizes.stored_bytes);
                output.line(&object.with("stored_bytes", stored).to_line())
            })?;
        }
        Format::Plain | Format::Raw => {
            report.each(|prefix, Sizes { keys, live_bytes, .. }| {
                output.line(&format!("{live_bytes}\t{keys}\t{}", escape(prefix)))
            })?;
            if report.total.history_bytes >= NOTED_HISTORY_BYTES {
                let history = size_text(report.total.history_bytes);
                narrate(&format!("the history takes another {history}: see `-o table`"));
            }
        }
        Format::Table => {
            print_prefixes(&mut output, &report)?;
            let keys = report.largest_keys.iter().map(|(key, it)| {
                vec![size_text(it.live_bytes), size_text(it.history_bytes), key_cell(key)]
            });
            if !report.largest_keys.is_empty() {
                output.line("")?;
                output.table(&["live", "history", "largest keys"], keys.collect())?;
            }
        }
    }
    output.flush()
}

/// Lets the nodes measure the keys.
async fn measure(
    kv: &Client,
    mut request: SpaceRequest,
    format: Format,
) -> Result<Report, Failure> {
    let mut report = Report::new(format);
    let (progress, mut sum, mut keys) = (Progress::new(None), SpaceSum::default(), 0);
    loop {
        let page = kv.space(request.clone()).await.map_err(Failure::Read)?;
        keys += page.prefixes.iter().map(|(_, sizes)| sizes.keys).sum::<u64>();
        let Some(next) = sum.add_page(page) else { return report.finish(sum) };
        report.add(sum.take_complete(&next))?;
        request.from = next;
        progress.show(0, keys, "keys");
    }
}

fn print_prefixes(output: &mut Output, report: &Report) -> Result<(), Failure> {
    // The compression is known only for the whole store.
    let first_column = usize::from(report.quota.is_none());
    let row = |name: String, sizes: Sizes| {
        let [stored, live, history] =
            [sizes.stored_bytes, sizes.live_bytes, sizes.history_bytes].map(size_text);
        vec![stored, live, history, sizes.keys.to_string(), name].split_off(first_column)
    };
    let name = |prefix: &[u8]| match prefix {
        [] => "(keys without a /)".to_owned(),
        _ => key_cell(prefix),
    };
    let header = ["stored", "live", "history", "keys", "prefix"];
    let (mut table, mut stored) = (LongTable::new(&header[first_column..]), 0_u64);
    report.each(|prefix, sizes| {
        stored = stored.saturating_add(sizes.stored_bytes);
        table.push(output, row(name(prefix), sizes))
    })?;
    let Some(QuotaUse { used_bytes, limit_bytes }) = report.quota else {
        table.push(output, row("total".to_owned(), report.total))?;
        return table.finish(output);
    };
    let rest = size_text(used_bytes.saturating_sub(stored));
    let label = "(indexes, and space to be reclaimed)".to_owned();
    table.push(output, vec![rest, String::new(), String::new(), String::new(), label])?;
    let total = match (u128::from(used_bytes) * 100).checked_div(limit_bytes.into()) {
        Some(percent) => format!("total: {percent} % of the quota of {}", size_text(limit_bytes)),
        None => "total".to_owned(),
    };
    table.push(output, row(total, Sizes { stored_bytes: used_bytes, ..report.total }))?;
    table.finish(output)
}

/// Formats a size with a unit and one decimal.
pub(super) fn size_text(bytes: u64) -> String {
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
    fn sizes_have_one_decimal() {
        assert_eq!(size_text(1023), "1023 B");
        assert_eq!(size_text(1536), "1.5 KiB");
        assert_eq!(size_text(5 << 40), "5.0 TiB");
        assert_eq!(size_text(u64::MAX), "16777215.9 TiB");
    }
}
