//! `top`: shows the current load and latency of each node, refreshed every second.
//!
//! Any node serves the data for the whole cluster over HTTP on its client port, as it does for the web console.

use std::io;
use std::time::{Duration, Instant};

use kv_client::{
    Credentials, Effect, Error, ErrorKind, Revision,
    tools::{Transport, secret_withheld},
};
use kv_net::{Connector, first_success};
use serde::Deserialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use super::builder;
use super::top_breakdown::{self, Breakdown};
use crate::args::{Format, Global};
use crate::failure::Failure;
use crate::output::{Emphasis, Output, escape, moves_cursor};

const INTERVAL: Duration = Duration::from_secs(1);
/// Well within the lifetime of a token, which nodes renew once half of its hour has passed.
const TOKEN_RENEWAL: Duration = Duration::from_secs(600);
const RESPONSE_BYTES_MAX: u64 = 4 << 20;
/// Moves the cursor to the top left, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";
const HEADER: [&str; 9] = [
    "node",
    "role",
    "writes/s",
    "reads/s",
    "p50 ms",
    "p99 ms",
    "log write ms",
    "clients",
    "restart",
];

/// The fields of `/cluster.json` that this command uses.
#[derive(Deserialize)]
struct ClusterView {
    leader: Option<u64>,
    problem: Option<String>,
    revision: Revision,
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: u64,
    view: Option<View>,
    is_up: bool,
    restart: Restart,
    problem: Option<String>,
}

#[derive(Deserialize)]
struct View {
    role: String,
    connections: u64,
    alarms: Vec<Alarm>,
    #[serde(rename = "figures")]
    rates: Rates,
}

#[derive(Deserialize)]
struct Rates {
    writes: u64,
    #[serde(default)]
    failed_writes: u64,
    reads: u64,
    p50_ms: f64,
    p99_ms: f64,
    log_write_p99_ms: f64,
    #[serde(flatten)]
    breakdown: Breakdown,
}

#[derive(Deserialize)]
struct Alarm {
    text: String,
}

#[derive(Deserialize)]
struct Restart {
    is_safe: bool,
}

/// Refreshes until interrupted. Prints once with `--once`, or if the output is not a table on a terminal.
pub(crate) async fn top(global: &Global, once: bool) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let is_live = !once && output.format() == Format::Table && moves_cursor(&io::stdout());
    let (mut token, mut renew_at) = (None, Instant::now());
    loop {
        if Instant::now() >= renew_at {
            (token, renew_at) = (log_in(global).await?, Instant::now() + TOKEN_RENEWAL);
        }
        let text = fetch_cluster(global, token.as_deref()).await?;
        if output.format() == Format::Json {
            output.line(&text)?;
            return output.flush();
        }
        let cluster = serde_json::from_str::<ClusterView>(&text).map_err(|error| {
            let hint = "is this the client port of a node?";
            Failure::Read(Error::new(ErrorKind::Protocol, Effect::None, error.to_string(), hint))
        })?;
        if is_live {
            output.bytes(CLEAR.as_bytes())?;
        }
        match output.format() {
            Format::Table => print(&mut output, &cluster)?,
            Format::Plain | Format::Raw | Format::Json => {
                let mut lines = cluster.nodes.iter().map(|node| row(node).1.join("\t"));
                lines.try_for_each(|line| output.line(&line))?;
            }
        }
        output.flush()?;
        if !is_live {
            return Ok(());
        }
        sleep(INTERVAL).await;
    }
}

/// Returns a token for HTTP requests, if there are credentials and the cluster issues tokens.
async fn log_in(global: &Global) -> Result<Option<String>, Failure> {
    if global.credentials.is_some() {
        drop(builder(global).connect().await.map_err(Failure::Read)?);
    }
    Ok(global.credentials.as_ref().and_then(Credentials::latest_token))
}

fn print<'a>(output: &mut Output, cluster: &'a ClusterView) -> Result<(), Failure> {
    let leader =
        cluster.leader.map_or_else(|| "none".to_owned(), |leader| format!("node {leader}"));
    output.fact("leader", Emphasis::Strong, &leader)?;
    output.fact("revision", Emphasis::None, &cluster.revision.to_string())?;
    if let Some(problem) = &cluster.problem {
        output.fact("problem", Emphasis::Alarm, &escape(problem.as_bytes()))?;
    }
    output.line("")?;
    output.emphasized_table(&HEADER, cluster.nodes.iter().map(row))?;
    let breakdown = |node: &'a Node| Some((node.id, &node.view.as_ref()?.rates.breakdown));
    top_breakdown::print(output, &Vec::from_iter(cluster.nodes.iter().filter_map(breakdown)))?;
    for node in &cluster.nodes {
        let alarms = node.view.iter().flat_map(|view| &view.alarms).map(|alarm| &alarm.text);
        let failed = node.view.as_ref().map_or(0, |view| view.rates.failed_writes);
        let failed = (failed > 0).then(|| format!("failed writes per second: {failed}"));
        for text in node.problem.iter().chain(alarms).chain(&failed) {
            output.line(&format!("node {}: {}", node.id, escape(text.as_bytes())))?;
        }
    }
    Ok(())
}

fn row(node: &Node) -> (Emphasis, Vec<String>) {
    let id = node.id.to_string();
    let restart = if node.restart.is_safe { "safe" } else { "wait" }.to_owned();
    let Some(view) = &node.view else {
        let mut row = vec![id, if node.is_up { "up" } else { "down" }.to_owned()];
        row.resize(HEADER.len() - 1, "-".to_owned());
        row.push(restart);
        return (if node.is_up { Emphasis::None } else { Emphasis::Alarm }, row);
    };
    let Rates { writes, reads, p50_ms, p99_ms, log_write_p99_ms, .. } = view.rates;
    let emphasis = if view.role == "leader" { Emphasis::Strong } else { Emphasis::None };
    let millis = [p50_ms, p99_ms, log_write_p99_ms].map(|time| format!("{time:.1}"));
    let mut row = vec![id, escape(view.role.as_bytes()), writes.to_string(), reads.to_string()];
    row.extend(millis);
    row.extend([view.connections.to_string(), restart]);
    (emphasis, row)
}

/// Fetches `/cluster.json` from the first endpoint that serves it.
async fn fetch_cluster(global: &Global, token: Option<&str>) -> Result<String, Failure> {
    let transport = Transport::new(global.connector.clone(), global.allow_plaintext_secrets);
    let mut reason = "there are no endpoints".to_owned();
    for endpoint in &global.endpoints {
        match timeout(global.timeout, fetch_from_any(&transport, endpoint, token)).await {
            Ok(Ok(text)) => return Ok(text),
            Ok(Err(error)) => reason = format!("{endpoint}: {error}"),
            Err(_late) => reason = format!("{endpoint}: no answer in time"),
        }
    }
    let hint = "nodes report this unless `http.enabled` is off; `kvctl status` works either way";
    Err(Failure::Read(Error::new(ErrorKind::Unavailable, Effect::None, reason, hint)))
}

/// Fetches the document from the first IP address of `endpoint` that responds.
async fn fetch_from_any(
    transport: &Transport,
    endpoint: &str,
    token: Option<&str>,
) -> io::Result<String> {
    let dialer = transport.dialer();
    let resolved = dialer.connector.per_address(endpoint).await?;
    if token.is_some() && dialer.is_exposed() {
        return Err(io::Error::other(secret_withheld(endpoint)));
    }
    if resolved.is_empty() {
        return fetch(&*dialer.connector, endpoint, token).await;
    }
    let attempts = resolved.iter().map(|it| fetch(&**it, endpoint, token)).collect();
    first_success(attempts).await.map_err(|errors| {
        // A node's response explains more than a refused connection.
        errors.into_iter().min_by_key(io::Error::raw_os_error).expect("there was an attempt")
    })
}

async fn fetch(
    connector: &dyn Connector,
    endpoint: &str,
    token: Option<&str>,
) -> io::Result<String> {
    let authorization = token.map(|token| format!("Authorization: Bearer {token}\r\n"));
    let request = format!(
        "GET /cluster.json HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{}\r\n",
        authorization.unwrap_or_default()
    );
    let mut stream = connector.connect(endpoint).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200 ") => Ok(body.to_owned()),
        Some((_head, body)) => Err(io::Error::other(body.trim().to_owned())),
        None => Err(io::Error::other("it does not speak HTTP")),
    }
}
