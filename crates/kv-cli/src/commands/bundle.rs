//! `doctor --bundle`: a file with what a bug report needs. Each node removes the keys from its own part.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::SystemTime;

use kv_client::Client;
use kv_types::{NodeReply, Survey, hide_quoted, units::Warning};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::output::{Print as _, narrate};
use crate::time::format_utc;

/// Writes the bundle, with the `findings` of `doctor`. If no node can report, it has only those and the reason.
pub(super) async fn write(
    kv: &Client,
    path: &Path,
    findings: impl Iterator<Item = &str>,
) -> Result<(), Failure> {
    let missing = |whose: String, reason: &str| {
        Warning::IncompleteReport.print(format!("the bundle lacks {whose}: {reason}"));
        json!({ "error": hide_quoted(reason) })
    };
    let part = |(node, reply): (u64, Result<NodeReply, String>)| {
        let report = reply.and_then(|reply| {
            let NodeReply::Diagnostics(text) = reply else {
                return Err("it sent another report".to_owned());
            };
            serde_json::from_str::<Value>(&text).map_err(|error| error.to_string())
        });
        (node.to_string(), report.unwrap_or_else(|reason| missing(format!("node {node}"), &reason)))
    };
    let nodes = match kv.survey(Survey::Diagnostics).await {
        Ok(replies) => Value::Object(replies.into_iter().map(part).collect()),
        Err(error) => missing("the reports of the nodes".to_owned(), &error.to_string()),
    };
    let bundle = json!({
        "format": "kv-bundle",
        "created": format_utc(SystemTime::now()),
        "kvctl": env!("CARGO_PKG_VERSION"),
        "findings": Value::from_iter(findings.map(hide_quoted)),
        "nodes": nodes,
    });
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(format!("{bundle:#}\n").as_bytes()))
        .map_err(|error| Failure::io(path.display().to_string(), error))?;
    narrate(&format!("wrote {}", path.display()));
    Ok(())
}
