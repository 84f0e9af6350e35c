//! The lower tables of `top`: where the time of a request goes, and who causes the load.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::failure::Failure;
use crate::output::{Emphasis, Output, escape, sanitize};

/// The number of users, and of prefixes, that are shown.
const CONSUMERS_MAX: usize = 5;

/// The breakdown of a node's load.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Breakdown {
    latency: Option<Latency>,
    load: Load,
}

#[derive(Deserialize)]
struct Latency {
    parts: Parts,
    /// Keyed by node id, which JSON turns into text.
    round_trips_ms: BTreeMap<String, f64>,
}

#[derive(Deserialize)]
struct Parts {
    disk_ms: Option<f64>,
    network_ms: Option<f64>,
    queue_ms: Option<f64>,
    apply_ms: Option<f64>,
}

#[derive(Default, Deserialize)]
struct Load {
    users: Vec<Consumer>,
    prefixes: Vec<Consumer>,
}

#[derive(Deserialize)]
struct Consumer {
    name: String,
    requests: f64,
    cost_ms: f64,
}

/// Prints the tables that have rows, given each node's id and figures.
pub(super) fn print(output: &mut Output, nodes: &[(u64, &Breakdown)]) -> Result<(), Failure> {
    let latencies =
        nodes.iter().filter_map(|(id, it)| Some(latency_row(*id, it.latency.as_ref()?)));
    let header = ["node", "disk ms", "network ms", "queue ms", "apply ms", "round trips, ms"];
    table(output, &header, latencies.collect())?;
    let loads = || nodes.iter().map(|(_, it)| &it.load);
    table(output, &["load by user", "requests/s", "CPU %"], user_rows(loads()))?;
    table(output, &["load by prefix", "requests/s", "CPU %"], prefix_rows(loads()))
}

fn table(output: &mut Output, header: &[&str], rows: Vec<Vec<String>>) -> Result<(), Failure> {
    if rows.is_empty() {
        return Ok(());
    }
    output.line("")?;
    output.emphasized_table(header, rows.into_iter().map(|row| (Emphasis::None, row)))
}

fn latency_row(id: u64, Latency { parts, round_trips_ms }: &Latency) -> Vec<String> {
    let millis = |time: Option<f64>| time.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1}"));
    let round_trips = round_trips_ms.iter().map(|(peer, ms)| format!("to {peer}: {ms:.1}"));
    let mut row = vec![id.to_string()];
    row.extend([parts.disk_ms, parts.network_ms, parts.queue_ms, parts.apply_ms].map(millis));
    row.push(escape(Vec::from_iter(round_trips).join(", ").as_bytes()));
    row
}

fn user_rows<'a>(loads: impl Iterator<Item = &'a Load>) -> Vec<Vec<String>> {
    // A node quotes and escapes an unusual user name itself.
    load_rows(loads.flat_map(|it| &it.users), |name| sanitize(name).into_owned())
}

fn prefix_rows<'a>(loads: impl Iterator<Item = &'a Load>) -> Vec<Vec<String>> {
    load_rows(loads.flat_map(|it| &it.prefixes), |name| kv_formats::diff::escape(name.as_bytes()))
}

/// Adds up the load of each name over all nodes, and returns the rows of the largest.
fn load_rows<'a>(
    consumers: impl Iterator<Item = &'a Consumer>,
    show: fn(&str) -> String,
) -> Vec<Vec<String>> {
    let mut sums = BTreeMap::<&str, (f64, f64)>::new();
    for Consumer { name, requests, cost_ms } in consumers {
        let sum = sums.entry(name).or_default();
        *sum = (sum.0 + requests, sum.1 + cost_ms);
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by(|(_, (_, a)), (_, (_, b))| b.total_cmp(a));
    let row = |(name, (requests, cost_ms)): (&str, (f64, f64))| {
        vec![show(name), format!("{requests:.0}"), format!("{:.1}", cost_ms / 10.0)]
    };
    sums.into_iter().take(CONSUMERS_MAX).map(row).collect()
}

#[cfg(test)]
mod tests {
    use kv_types::show_name;

    use super::*;

    #[test]
    fn names_are_escaped_once() {
        let unusual = "corp\\ci\n\x1b";
        let only = |name| vec![Consumer { name, requests: 1.0, cost_ms: 1.0 }];
        let users = only(format!("user {}", show_name(unusual)));
        let loads = [Load { users, prefixes: only(unusual.to_owned()) }];
        assert_eq!(user_rows(loads.iter())[0][0], r#"user "corp\\ci\n\u{1b}""#);
        assert_eq!(prefix_rows(loads.iter())[0][0], r"corp\\ci\n\x1b");
    }
}
