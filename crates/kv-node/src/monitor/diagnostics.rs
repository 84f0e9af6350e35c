//! This node's part of a support bundle, which holds no keys, values or secrets.

use std::{sync::Arc, time::Duration};

use kv_telemetry::metrics::families::Format;
use kv_types::hide_quoted;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::monitor::{
    Monitor, description::describe, exposition::Exposition, summary::NodeSummary,
};

/// The metrics read the disk, and a bundle is needed most when that hangs.
const METRICS_TIMEOUT: Duration = Duration::from_millis(700);

/// Returns the state of the node as a JSON object.
pub(super) async fn collect(monitor: &Arc<Monitor>) -> String {
    let metrics =
        timeout(METRICS_TIMEOUT, Exposition { monitor: Arc::clone(monitor) }.text(Format::Text));
    let (status, description, metrics) = tokio::join!(monitor.status(), describe(monitor), metrics);
    let mut summary = NodeSummary::new(monitor, &status, &description);
    summary.hide_keys();
    let mut report = json!({
        "platform": format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS),
        "summary": summary,
        "status": to_value(&status),
        "description": to_value(&description),
        "events": monitor.local.events.list(),
    });
    hide_keys(&mut report);
    let metrics = metrics.ok().flatten().unwrap_or_default();
    report["metrics"] =
        metrics.lines().filter(|it| !it.starts_with('#') && !it.contains("prefix=\"")).collect();
    report.to_string()
}

/// Goes through text, because a `Value` cannot take an id of 128 bits directly.
fn to_value(value: &impl serde::Serialize) -> Value {
    serde_json::to_string(value).and_then(|text| serde_json::from_str(&text)).unwrap_or_default()
}

fn hide_keys(value: &mut Value) {
    match value {
        Value::String(text) => *text = hide_quoted(text),
        Value::Array(items) => items.iter_mut().for_each(hide_keys),
        Value::Object(fields) => fields.values_mut().for_each(hide_keys),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
