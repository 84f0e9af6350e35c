//! `locks`: lists holders and waiters, and breaks locks.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use kv_client::{
    Client, ErrorKind,
    tools::{Kind, queues},
    transaction::delete,
};
use kv_formats::jsonl::Object;
use kv_types::{
    KeyValue, LeaseId,
    units::{Warning, show_duration},
};
use serde_json::Value;

use super::client;
use crate::args::{Format, Global, Locks};
use crate::ask;
use crate::failure::Failure;
use crate::output::{Output, Print as _, escape, key_cell, narrate};

pub(crate) async fn locks(global: &Global, step: Option<Locks>) -> Result<(), Failure> {
    let kv = client(global)?;
    match step {
        None => list(global, &kv).await,
        Some(Locks::Break { name, etcd }) => {
            break_lock(global, &kv, if etcd { Kind::Etcd } else { Kind::Native }, name).await
        }
    }
}

async fn list(global: &Global, kv: &Client) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let native = queues(kv, Kind::Native).await.map_err(Failure::Read)?;
    let etcd = queues(kv, Kind::Etcd).await.unwrap_or_else(|error| {
        Warning::IncompleteReport.print(format!("cannot list etcd locks: {error}"));
        Vec::new()
    });
    let mut queues = BTreeMap::<_, Vec<_>>::new();
    for (kind, (name, line)) in
        native.iter().map(|it| ("native", it)).chain(etcd.iter().map(|it| ("etcd", it)))
    {
        queues.entry(name).or_default().extend(line.iter().map(|entry| (kind, entry)));
    }
    let leases = kv.leases().await.map_err(Failure::Read)?;
    let left: BTreeMap<LeaseId, u64> = leases.iter().map(|it| (it.lease, it.left_ms)).collect();
    let mut rows = Vec::new();
    for (name, mut line) in queues {
        line.sort_by_key(|(_, entry)| entry.create_revision);
        let first_for_etcd = line.iter().find(|(kind, _)| *kind == "etcd").map(|(_, it)| &it.key);
        // A client with a key of each kind is listed once.
        line.dedup_by_key(|(_, entry)| (entry.create_revision, entry.lease));
        for (ahead, (kind, entry)) in line.into_iter().enumerate() {
            // etcd's own clients do not wait for a native key.
            let is_held = ahead == 0 || first_for_etcd == Some(&entry.key) && !is_own(&entry.value);
            let state = if is_held { "held" } else { "waiting" };
            // An entry without a lease stays until the lock is broken.
            let left_ms = left.get(&entry.lease).copied();
            match output.format() {
                Format::Json => output.line(
                    &Object::new()
                        .with_bytes("lock", name)
                        .with("state", state)
                        .with("fence", entry.create_revision.0)
                        .with("lease", entry.lease.0)
                        .with("left_ms", left_ms)
                        .with_bytes("value", &entry.value)
                        .with("kind", kind)
                        .to_line(),
                )?,
                Format::Plain | Format::Raw => output.line(&format!(
                    "{}\t{state}\t{}\t{}{}",
                    escape(name),
                    entry.create_revision,
                    escape(&entry.value),
                    // Scripts read the value of a native lock as the rest of the line.
                    if kind == "etcd" { "\tetcd" } else { "" }
                ))?,
                Format::Table => {
                    let left = left_ms
                        .map_or_else(|| "never".to_owned(), |ms| show_duration(ceil_seconds(ms)));
                    let (client, since) = client_and_time(&entry.value);
                    let since = since.unwrap_or_else(|| "-".to_owned());
                    rows.push(vec![
                        key_cell(name),
                        kind.to_owned(),
                        state.to_owned(),
                        client,
                        since,
                        left,
                    ]);
                }
            }
        }
    }
    if output.format() == Format::Table {
        output.table(&["lock", "kind", "state", "client", "requested at", "expires in"], rows)?;
    }
    output.flush()
}

/// Rounds up to whole seconds.
fn ceil_seconds(milliseconds: u64) -> Duration {
    Duration::from_secs(milliseconds.div_ceil(1000))
}

/// Breaks a lock, and prints the revision at which it was released.
async fn break_lock(
    global: &Global,
    kv: &Client,
    kind: Kind,
    name: OsString,
) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let name = super::bytes(name);
    let shown = kv_formats::diff::escape(&name);
    let first = async |kind| {
        let queues = queues(kv, kind).await.map_err(Failure::Read)?;
        let line = queues.into_iter().find(|(lock, _line)| *lock == name);
        Ok::<_, Failure>(line.and_then(|(_lock, line)| line.into_iter().next()))
    };
    let own = first(kind).await?;
    // A native client may only be waiting for it.
    let is_ahead =
        |etcd: &KeyValue| own.as_ref().is_none_or(|it| etcd.create_revision < it.create_revision);
    if kind == Kind::Native && first(Kind::Etcd).await.ok().flatten().filter(is_ahead).is_some() {
        narrate(&format!("lock {shown} is held as an etcd lock: pass --etcd to break that"));
        return Err(Failure::No);
    }
    let Some(holder) = own else {
        narrate(&format!("lock {shown} is not held"));
        return Err(Failure::No);
    };
    if !global.yes {
        ask::ensure_interactive(&format!("break lock {shown}"))?;
        let question = format!("break lock {shown}, held by {}?", describe_client(&holder.value));
        ask::confirm(&question, "the lock was not broken").await?;
    }
    // The lease of a session may hold other locks, which must not pass on.
    let mut on_lease = Vec::new();
    for kind in [Kind::Native, Kind::Etcd].into_iter().filter(|_| kind == Kind::Native) {
        let entries = queues(kv, kind).await.unwrap_or_default().into_iter().flat_map(|it| it.1);
        on_lease.extend(entries.filter(|it| it.lease == holder.lease && it.key != holder.key));
    }
    let (twin, others): (Vec<_>, Vec<_>) =
        on_lease.into_iter().partition(|it| it.create_revision == holder.create_revision);
    // Otherwise revoke it, so that even a holder that does not watch its key notices.
    let revoked = match holder.lease {
        lease if lease == LeaseId::NONE || !others.is_empty() => None,
        lease => match kv.revoke_lease(lease).await {
            Ok(deleted) => Some(deleted.revision),
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => None,
            Err(error) => return Err(Failure::Write(error)),
        },
    };
    let revision = match revoked {
        Some(revision) => revision,
        None => {
            let deletes = twin.iter().chain([&holder]).map(|it| delete(&it.key));
            kv.txn().then(deletes).commit().await.map_err(Failure::Write)?.revision
        }
    };
    output.line(&match output.format() {
        Format::Json => Object::new().with("revision", revision.0).to_line(),
        Format::Plain | Format::Raw => revision.to_string(),
        Format::Table => format!("lock {shown} was broken at revision {revision}"),
    })?;
    output.flush()
}

/// Parses a lock value into a description of the client and, if present, the time of its request.
pub(super) fn client_and_time(value: &Bytes) -> (String, Option<String>) {
    let json = serde_json::from_slice::<Value>(value).unwrap_or_default();
    let text = |name: &str| json.get(name).and_then(Value::as_str).map(|it| escape(it.as_bytes()));
    let process = json.get("process").and_then(Value::as_u64);
    match (text("host"), process, text("since")) {
        (Some(host), Some(process), since @ Some(_)) => {
            let command = text("command").map_or_else(String::new, |it| format!(" ({it})"));
            (format!("process {process}{command} on {host}"), since)
        }
        _ if value.is_empty() => ("an unnamed client".to_owned(), None),
        _ => (escape(value), None),
    }
}

/// Describes a holder or waiter, given a value from [`identify`] or one that another program chose.
pub(super) fn describe_client(value: &Bytes) -> String {
    match client_and_time(value) {
        (client, Some(since)) => format!("{client}, requested at {since}"),
        (client, None) => client,
    }
}

/// Returns whether a lock value is from [`identify`].
pub(super) fn is_own(value: &Bytes) -> bool {
    client_and_time(value).1.is_some()
}
