//! `tls status`: the CAs that nodes and clients depend on, and the revocations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_client::{ErrorKind, admin::NodeReport};
use kv_formats::jsonl::Object;
use kv_types::{CertifiedClient, from_unix_ms, revocation::Revocation, show_name};

use crate::args::{Format, Global};
use crate::commands::{builder, overview::NEEDS_OPERATE};
use crate::failure::Failure;
use crate::output::{Output, escape, narrate};
use crate::time::format_utc;

const COLUMNS: [&str; 4] = ["kind", "name", "issuer", "details"];

/// The number of digits by which a key identifier is shown.
const ID_DIGITS: usize = 8;

pub(super) async fn status(global: &Global) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    let mut nodes = kv.cluster().status().await.map_err(Failure::Read)?.nodes;
    nodes.retain(|node| node.id.is_some());
    let mut rows: Vec<[String; 4]> = nodes.iter().map(node_row).collect();
    rows.extend(clients(&nodes).iter().map(|it| client_row(&nodes, it)));
    match kv.access().report().await {
        Ok(access) => rows.extend(access.roles.iter().filter_map(|it| revocation_row(&it.name))),
        Err(error) if error.kind() == ErrorKind::Denied => {
            narrate("only an administrator can list the revoked certificates");
        }
        Err(error) => narrate(&format!("cannot list the revoked certificates: {error}")),
    }
    match output.format() {
        Format::Json => {
            for row in rows {
                let fields = COLUMNS.into_iter().zip(row);
                output.line(
                    &fields.fold(Object::new(), |it, (name, text)| it.with(name, text)).to_line(),
                )?;
            }
        }
        Format::Plain | Format::Raw => {
            rows.iter().try_for_each(|it| output.line(&it.join("\t")))?
        }
        Format::Table => output.table(&COLUMNS, rows.into_iter().map(Vec::from).collect())?,
    }
    output.flush()
}

/// Returns the clients of all nodes. A certificate is left out once the same client has moved on to another CA's.
pub(super) fn clients(nodes: &[NodeReport]) -> Vec<CertifiedClient> {
    let all = BTreeSet::from_iter(nodes.iter().flat_map(|node| &node.details.tls.clients));
    let mut latest = BTreeMap::new();
    for client in &all {
        let idle_ms = latest.entry((&client.name, &client.address)).or_insert(u64::MAX);
        *idle_ms = client.idle_ms.min(*idle_ms);
    }
    let is_latest =
        |it: &&CertifiedClient| latest.get(&(&it.name, &it.address)) == Some(&it.idle_ms);
    all.iter().copied().filter(is_latest).cloned().collect()
}

pub(super) fn client_name(client: &CertifiedClient) -> String {
    format!("{} at {}", show_name(&client.name), escape(client.address.as_bytes()))
}

pub(super) fn last_seen(client: &CertifiedClient) -> String {
    match client.idle_ms {
        0 => "connected".to_owned(),
        idle_ms => {
            let idle = Duration::from_secs(idle_ms.div_ceil(1_000));
            format!("left {} ago", kv_types::units::show_duration(idle))
        }
    }
}

fn short(authority: &str) -> String {
    let is_key_id = authority.bytes().all(|it| it.is_ascii_hexdigit());
    escape(authority.get(..ID_DIGITS).filter(|_| is_key_id).unwrap_or(authority).as_bytes())
}

fn time(unix_s: u64) -> String {
    from_unix_ms(unix_s.saturating_mul(1_000)).map(format_utc).unwrap_or_default()
}

fn node_row(node: &NodeReport) -> [String; 4] {
    let list =
        |ids: BTreeSet<&String>| Vec::from_iter(ids.into_iter().map(|it| short(it))).join(", ");
    let tls = &node.details.tls;
    let details = match (&node.status, tls.expires) {
        (Err(reason), _) => format!("does not answer: {}", escape(reason.as_bytes())),
        (Ok(_), _) if node.is_redacted() => NEEDS_OPERATE.to_owned(),
        (Ok(_), None) if node.details.has_certificate => {
            "its release does not report this".to_owned()
        }
        (Ok(_), None) => "has no certificate".to_owned(),
        (Ok(_), Some(expires)) => {
            let trusted = list(tls.own.iter().flat_map(|it| &it.trusted).collect());
            format!("valid until {}; trusts [{trusted}]", time(expires))
        }
    };
    let issuers = list(tls.own.iter().map(|it| &it.issuer).collect());
    ["node".to_owned(), node.id.unwrap_or_default().to_string(), issuers, details]
}

fn client_row(nodes: &[NodeReport], client: &CertifiedClient) -> [String; 4] {
    let reports = nodes.iter().map(|node| &node.details.tls);
    let expiries = reports.flat_map(|tls| tls.clients.iter().zip(&tls.client_expiries));
    let expires = expiries.filter(|(it, _)| *it == client).map(|(_, expires)| *expires).min();
    let expires = expires.map(|it| format!("; valid until {}", time(it))).unwrap_or_default();
    ["client".to_owned(), client_name(client), short(&client.issuer), last_seen(client) + &expires]
}

fn revocation_row(role: &str) -> Option<[String; 4]> {
    let name = match Revocation::of_role(role)? {
        Revocation::Key(key) => format!("key {}", short(key)),
        Revocation::User { name, until } => format!("{} until {}", show_name(name), time(until)),
    };
    let undo =
        format!("undo: kvctl role remove {}", escape(shlex::try_quote(role).ok()?.as_bytes()));
    Some(["revoked".to_owned(), name, String::new(), undo])
}
