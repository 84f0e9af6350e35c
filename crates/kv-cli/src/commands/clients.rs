//! `clients`: lists the connections of all nodes, or closes one.

use std::cmp::Reverse;
use std::time::Duration;

use kv_formats::jsonl::Object;
use kv_types::{ClientReport, NodeReply, Survey, calls};

use super::{client, du::size_text, survey};
use crate::args::{Clients, Format, Global};
use crate::failure::Failure;
use crate::output::{Output, escape, narrate};

pub(crate) async fn clients(global: &Global, step: Option<Clients>) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    if let Some(Clients::Disconnect { connection }) = step {
        return disconnect(global, connection).await;
    }
    let mut all = Vec::new();
    for (node, reply) in survey(global, Survey::Clients).await? {
        let NodeReply::Clients { listed, total } = reply else { continue };
        if total > listed.len() as u64 {
            narrate(&format!(
                "node {node} has {total} connections; the busiest {} are listed",
                listed.len()
            ));
        }
        all.extend(listed.into_iter().map(|it| (node, it.into_inner())));
    }
    all.sort_by_key(|(_, it)| Reverse((it.requests, it.unsent_bytes, it.watches)));
    match output.format() {
        Format::Json => {
            all.iter().try_for_each(|(node, it)| output.line(&to_json(*node, it).to_line()))?
        }
        Format::Plain | Format::Raw => {
            let number = |number: u64| number.to_string();
            all.iter().try_for_each(|(node, it)| {
                output.line(&to_row(*node, it, number, number).join("\t"))
            })?;
        }
        Format::Table => {
            let header = [
                "connection",
                "user",
                "address",
                "protocol",
                "age",
                "requests/s",
                "bytes/s",
                "watches",
                "leases",
                "unsent",
            ];
            output.table(
                &header,
                all.iter().map(|(node, it)| to_row(*node, it, age_text, size_text)).collect(),
            )?;
        }
    }
    output.flush()
}

async fn disconnect(global: &Global, (node, connection): (u64, u64)) -> Result<(), Failure> {
    let was_open = client(global)?.manage(calls::disconnect(node, connection)).await;
    if !was_open.map_err(Failure::Write)? {
        narrate(&format!("connection {node}-{connection} is not open"));
        return Err(Failure::No);
    }
    narrate(&format!("closed connection {node}-{connection}"));
    Ok(())
}

/// Formats an age in its largest unit.
fn age_text(seconds: u64) -> String {
    let unit = [86_400, 3_600, 60].into_iter().find(|unit| seconds >= 2 * unit).unwrap_or(1);
    kv_types::units::show_duration(Duration::from_secs(seconds / unit * unit))
}

fn to_row(
    node: u64,
    client: &ClientReport,
    age: fn(u64) -> String,
    size: fn(u64) -> String,
) -> Vec<String> {
    vec![
        format!("{node}-{}", client.id),
        escape(client.user.as_bytes()),
        escape(client.address.as_bytes()),
        escape(client.protocol.as_bytes()),
        age(client.age_s),
        client.requests.to_string(),
        size(client.bytes),
        client.watches.to_string(),
        client.leases.to_string(),
        size(client.unsent_bytes),
    ]
}

fn to_json(node: u64, client: &ClientReport) -> Object {
    Object::new()
        .with("connection", format!("{node}-{}", client.id))
        .with("node", node)
        .with("user", client.user.as_str())
        .with("address", client.address.as_str())
        .with("protocol", client.protocol.as_str())
        .with("age_s", client.age_s)
        .with("requests_per_s", client.requests)
        .with("bytes_per_s", client.bytes)
        .with("watches", client.watches)
        .with("leases", client.leases)
        .with("unsent_bytes", client.unsent_bytes)
}
