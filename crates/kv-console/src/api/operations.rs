//! The limits, the connected clients and the timeline.

use std::cmp::Reverse;

use hyper::StatusCode;
use kv_types::{
    Fault, Limit, LimitUse, NodeReply, Survey,
    calls::{self, ManageCall},
    merge_events,
};
use serde_json::{Value, json};

use super::store::{Store, TIMEOUT};
use crate::{
    query::Query,
    response::{HttpResponse, JSON, reply},
};

/// The rows of a table. `kvctl` lists all.
const ROWS_MAX: usize = 500;

async fn manage<T>(store: &Store<'_>, call: ManageCall<T>) -> Result<T, Fault> {
    Ok(call.decoder.decode(store.service.manage(store.ctx, call.request, TIMEOUT).await?)?)
}

/// Returns the reports of the members that have responded, and a description of each other one.
async fn survey(
    store: &Store<'_>,
    what: Survey,
) -> Result<(Vec<(u64, NodeReply)>, Vec<String>), Fault> {
    let replies = manage(store, calls::survey(what)).await?;
    let (mut reports, mut missing) = (Vec::new(), Vec::new());
    for (node, reply) in replies {
        match reply {
            Ok(report) => reports.push((node, report)),
            Err(reason) => missing.push(format!("Node {node} is left out: {reason}")),
        }
    }
    Ok((reports, missing))
}

/// Lists the limits, the fullest first.
pub(super) async fn limits(store: &Store<'_>) -> Result<Value, Fault> {
    let mut usage = manage(store, calls::limit_usage()).await?;
    usage.sort_by_key(|it| Reverse(it.percent()));
    let describe = |usage: &LimitUse| {
        let Limit { subject, resource, max } = &usage.limit;
        json!({
            "subject": subject.to_string(),
            "resource": resource.name(),
            "used": usage.used.map(|used| resource.show(used)),
            "user": usage.user,
            "max": resource.show(*max),
            "percent": usage.percent(),
            "is_per_node": resource.is_per_node(),
        })
    };
    Ok(
        json!({ "limits": Value::from_iter(usage.iter().take(ROWS_MAX).map(describe)), "total": usage.len() }),
    )
}

/// Lists the connections, the busiest first.
pub(super) async fn clients(store: &Store<'_>) -> Result<Value, Fault> {
    let ((reports, missing), mut all, mut count) =
        (survey(store, Survey::Clients).await?, Vec::new(), 0);
    for (node, report) in reports {
        let NodeReply::Clients { listed, total } = report else { continue };
        all.extend(listed.into_iter().map(|it| (node, it.into_inner())));
        count += total;
    }
    all.sort_by_key(|(_, it)| Reverse((it.requests, it.unsent_bytes, it.watches)));
    let listed = all
        .iter()
        .take(ROWS_MAX)
        .map(|(node, it)| json!({ "node": node.to_string(), "client": it }));
    Ok(json!({ "clients": Value::from_iter(listed), "total": count, "missing": missing }))
}

/// Lists the events, the newest first.
pub(super) async fn events(store: &Store<'_>) -> Result<Value, Fault> {
    let (reports, missing) = survey(store, Survey::Events).await?;
    let all = merge_events(reports);
    let listed = all.iter().rev().take(ROWS_MAX).map(|(event, nodes)| {
        json!({ "event": event, "nodes": Value::from_iter(nodes.iter().map(u64::to_string)) })
    });
    Ok(json!({ "events": Value::from_iter(listed), "total": all.len(), "missing": missing }))
}

pub(super) async fn disconnect(store: &Store<'_>, query: Query<'_>) -> Result<HttpResponse, Fault> {
    let (node, connection) = (query.required_number("node")?, query.required_number("id")?);
    let was_open = manage(store, calls::disconnect(node, connection)).await?;
    let body = json!({ "was_open": was_open });
    Ok(reply(StatusCode::OK, JSON, body.to_string()))
}
