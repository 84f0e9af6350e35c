//! `du`: live data and history by key prefix.

use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use futures::StreamExt as _;
use kv_client_core::Client;
use kv_jsonl::Object;
use kv_types::{Consistency, QuotaUse, Sizes, SpaceReport, SpaceRequest, SpaceSum};

use super::{client, consistency};
use crate::args::{Du, Format, Global, Stale};
use crate::failure::Failure;
use crate::output::{Output, cell, escape, narrate};
use crate::progress::{Progress, SHOWN_EVERY};

/// The plain format has no column for the history, so a note mentions one that is at least this large.
const NOTED_HISTORY_BYTES: u64 = 1 << 20;

pub(crate) async fn du(global: &Global, args: Du) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let request = SpaceRequest {
        prefix: args.prefix.unwrap_or_default().into_vec().into(),
        depth: args.depth,
        from: Bytes::new(),
        consistency: args.stale.stale.map_or(Consistency::Linearizable, Consistency::stale),
    };
    let mut report = match measure(&kv, request.clone()).await? {
        Some(report) => report,
        None => read_values(&kv, &request, &args.stale).await?,
    };
    match output.format() {
        Format::Json => {
            for (prefix, sizes) in &report.prefixes {
                let object = Object::new().with_bytes("prefix", prefix).with("keys", sizes.keys);
                let object = object.with("bytes", sizes.live_bytes);
                let object = object.with("history_bytes", sizes.history_bytes);
                let stored = report.quota.map(|_| sizes.stored_bytes);
                output.line(&object.with("stored_bytes", stored).to_line())?;
            }
        }
        Format::Plain | Format::Raw => {
            report.prefixes.retain(|(_, sizes)| sizes.keys > 0);
            report
                .prefixes
                .sort_by(|(a, x), (b, y)| y.live_bytes.cmp(&x.live_bytes).then(a.cmp(b)));
            for (prefix, Sizes { keys, live_bytes, .. }) in &report.prefixes {
                output.line(&format!("{live_bytes}\t{keys}\t{}", escape(prefix)))?;
            }
            if report.total.history_bytes >= NOTED_HISTORY_BYTES {
                let history = size_text(report.total.history_bytes);
                narrate(&format!("the history takes another {history}: see `-o table`"));
            }
        }
        Format::Table => {
            print_prefixes(&mut output, &report)?;
            let keys = report.largest_keys.iter().map(|(key, it)| {
                vec![size_text(it.live_bytes), size_text(it.history_bytes), cell(key)]
            });
            if !report.largest_keys.is_empty() {
                output.line("")?;
                output.table(&["live", "history", "largest keys"], keys.collect())?;
            }
        }
    }
    output.flush()
}

/// Lets the nodes measure the keys. Returns `None` if a node is too old for that.
async fn measure(kv: &Client, mut request: SpaceRequest) -> Result<Option<SpaceReport>, Failure> {
    let (progress, mut sum, mut keys) = (Progress::new(None), SpaceSum::default(), 0);
    while let Some(page) = kv.space(request.clone()).await.map_err(Failure::Read)? {
        keys += page.prefixes.iter().map(|(_, sizes)| sizes.keys).sum::<u64>();
        let Some(next) = sum.add_page(page) else { return Ok(Some(sum.finish())) };
        request.from = next;
        progress.show(0, keys, "keys");
    }
    Ok(None)
}

/// Measures the live data by reading all of it.
async fn read_values(
    kv: &Client,
    request: &SpaceRequest,
    stale: &Stale,
) -> Result<SpaceReport, Failure> {
    let mut items = kv.range(request.range()).consistency(consistency(stale)).stream();
    let (progress, mut sum, mut keys) = (Progress::new(None), SpaceSum::default(), 0_u64);
    while let Some(found) = items.next().await {
        let found = found.map_err(Failure::Read)?;
        let live_bytes = (found.key.len() + found.value.len()) as u64;
        sum.add(request, &found.key, Sizes { keys: 1, live_bytes, ..Sizes::default() });
        keys += 1;
        if keys.is_multiple_of(SHOWN_EVERY) {
            progress.show(0, keys, "keys");
        }
    }
    narrate("the history is not counted, because a node is older than release 0.5.0");
    Ok(sum.finish())
}

fn print_prefixes(output: &mut Output, report: &SpaceReport) -> Result<(), Failure> {
    let row = |name: String, sizes: Sizes| {
        let [stored, live, history] =
            [sizes.stored_bytes, sizes.live_bytes, sizes.history_bytes].map(size_text);
        vec![stored, live, history, sizes.keys.to_string(), name]
    };
    let name = |prefix: &[u8]| match prefix {
        [] => "(keys without a /)".to_owned(),
        _ => cell(prefix),
    };
    let header = ["stored", "live", "history", "keys", "prefix"];
    let mut rows: Vec<_> =
        report.prefixes.iter().map(|(prefix, sizes)| row(name(prefix), *sizes)).collect();
    let Some(QuotaUse { used_bytes, limit_bytes }) = report.quota else {
        rows.push(row("total".to_owned(), report.total));
        // The compression is known only for the whole store.
        rows.iter_mut().for_each(|row| drop(row.remove(0)));
        return output.table(&header[1..], rows);
    };
    let rest = size_text(used_bytes.saturating_sub(report.total.stored_bytes));
    let label = "(indexes, and space to be reclaimed)".to_owned();
    rows.push(vec![rest, String::new(), String::new(), String::new(), label]);
    let total = match (u128::from(used_bytes) * 100).checked_div(limit_bytes.into()) {
        Some(percent) => format!("total: {percent} % of the quota of {}", size_text(limit_bytes)),
        None => "total".to_owned(),
    };
    rows.push(row(total, Sizes { stored_bytes: used_bytes, ..report.total }));
    output.table(&header, rows)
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
