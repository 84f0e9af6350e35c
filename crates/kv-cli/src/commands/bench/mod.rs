//! `bench`: a closed-loop benchmark, measured at the client.
//!
//! Each caller has one request in flight, so a slow response also delays its next request. `ops_per_s` is the
//! throughput of that fixed number of callers.
//!
//! Callers are spread over K connections, and connections over the reachable endpoints, starting with the leader. Each
//! connection is a separate client with a single endpoint. Every key has one writer, which knows the expected value;
//! `check` reads back a sample at the end.

mod check;
mod leases;
mod values;
mod watchers;
mod worker;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hdrhistogram::Histogram;
use kv_client::{Client, prefix};
use kv_formats::jsonl::Object;

use self::watchers::{Seen, Watchers};
use self::worker::{Keys, Tally, Worker};
use super::{bare_builder, builder};
use crate::args::{Bench, Format, Global, Workload};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::platform::server_cpu::Servers;

/// The minimum number of keys. With fewer, the run would only measure the store's caches.
const KEYS_MIN: u64 = 10_000;
/// The default number of connections.
const CONNECTIONS: u32 = 8;
/// The maximum number of puts in flight while the keys are preloaded.
const PRELOAD_CONCURRENCY: usize = 256;
/// Longer latencies are clamped to this value.
const LATENCY_MAX_US: u64 = 600_000_000;

pub(crate) async fn bench(global: &Global, args: Bench) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let Cluster { endpoints, members, addresses } = reachable(global).await?;
    let watchers = if args.workload == Workload::Watch { args.watchers } else { 0 };
    let busy = args.clients.max(watchers).max(args.leases);
    let connections = args.connections.unwrap_or(CONNECTIONS).min(busy) as usize;
    let clients = (0..connections)
        .map(|number| {
            let endpoint = endpoints[number % endpoints.len()].clone();
            bare_builder(global).endpoints([endpoint]).timeout(global.timeout).connect_lazily()
        })
        .collect::<Result<Vec<Client>, _>>()
        .map_err(Failure::Read)?;
    let callers = u64::from(args.clients);
    let keys = Arc::new(Keys::new(run_name(), callers, KEYS_MIN.div_ceil(callers)));
    narrate(&format!(
        "{} clients, {connections} connections to {} of {members} nodes, {} keys",
        args.clients,
        endpoints.len().min(connections),
        keys.count(),
    ));

    let cluster_client = builder(global).connect_lazily().map_err(Failure::Read)?;
    let measured = tokio::select! {
        measured = measure(&args, &keys, &clients, &addresses) => measured,
        _interrupted = tokio::signal::ctrl_c() => {
            narrate(&format!(
                "interrupted; to delete its keys: kvctl --yes del --prefix {}",
                keys.prefix()
            ));
            return Err(Failure::Interrupted);
        }
    };
    let checked = match &measured {
        Ok(measured) => verify(&args, &cluster_client, &keys, measured).await,
        Err(_) => Ok(0),
    };
    if args.keep {
        narrate(&format!("keys kept with prefix {}", keys.prefix()));
    } else {
        let removed =
            cluster_client.delete(prefix(keys.prefix())).timeout(Duration::from_secs(30)).await;
        if let Err(error) = removed {
            narrate(&format!("cannot delete the keys with prefix {}: {error}", keys.prefix()));
        }
    }
    let measured = measured?;
    let (verified, mismatch) = match checked {
        Ok(verified) => (verified, None),
        Err(check::Unverified::Mismatch(text)) => (0, Some(text)),
        Err(check::Unverified::Failed(error)) => return Err(Failure::Read(error)),
    };
    report(&mut output, &args, connections, members, &measured, verified)?;
    if let Some(text) = mismatch {
        narrate(&format!("error: {text}"));
        return Err(Failure::Problem);
    }
    match measured.tally.first_error {
        // No operation succeeded.
        Some(error) if measured.tally.ops == 0 => Err(Failure::Read(error)),
        Some(_) | None => Ok(()),
    }
}

/// Verifies the acknowledged requests, and returns how many items were checked.
async fn verify(
    args: &Bench,
    kv: &Client,
    keys: &Keys,
    measured: &Measured,
) -> Result<u64, check::Unverified> {
    let tally = &measured.tally;
    match args.workload {
        Workload::Lease => check::revoked(kv, tally).await,
        Workload::Watch => check::watched(tally, &measured.watchers),
        Workload::Put | Workload::Get | Workload::Mixed | Workload::Range | Workload::Txn => {
            check::read_back(kv, keys, tally, preloads(args.workload)).await
        }
    }
}

/// The topology of the cluster under test.
struct Cluster {
    /// The reachable endpoints, in the given order, rotated so that the leader is first.
    endpoints: Vec<String>,
    /// The number of members.
    members: usize,
    /// The client addresses of the members.
    addresses: Vec<String>,
}

async fn reachable(global: &Global) -> Result<Cluster, Failure> {
    let kv = builder(global).connect_lazily().map_err(Failure::Read)?;
    let status = kv.cluster().status().await.map_err(Failure::Read)?;
    let is_reachable = |endpoint: &String| {
        status.nodes.iter().any(|node| node.is_reachable() && node.client_addr == *endpoint)
    };
    let given = global.endpoints.clone();
    let mut endpoints: Vec<String> = given.iter().filter(|it| is_reachable(it)).cloned().collect();
    let leads = |endpoint: &String| {
        status.nodes.iter().any(|node| node.id == status.leader && node.client_addr == *endpoint)
    };
    if let Some(index) = endpoints.iter().position(leads) {
        endpoints.rotate_left(index);
    }
    if endpoints.is_empty() {
        // The endpoints differ from the members' registered addresses, so use all of them.
        endpoints = given;
    }
    let known = status.nodes.iter().filter(|node| node.id.is_some());
    let addresses: Vec<String> = known.map(|node| node.client_addr.clone()).collect();
    Ok(Cluster { endpoints, members: addresses.len(), addresses })
}

/// Returns a unique name for this run.
fn run_name() -> String {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{:x}-{:x}", since.as_micros(), std::process::id())
}

/// Returns whether the workload reads keys, which must then be written before the measurement.
fn preloads(workload: Workload) -> bool {
    match workload {
        Workload::Put | Workload::Txn | Workload::Watch | Workload::Lease => false,
        Workload::Get | Workload::Mixed | Workload::Range => true,
    }
}

/// The results of a run.
struct Measured {
    tally: Tally,
    elapsed: Duration,
    /// The total CPU time of all servers, if available.
    server_cpu_us: Option<u64>,
    /// The writes that each watcher saw.
    watchers: Vec<Seen>,
    /// The number of leases that expired despite being kept alive.
    leases_lost: usize,
}

async fn measure(
    args: &Bench,
    keys: &Arc<Keys>,
    clients: &[Client],
    addresses: &[String],
) -> Result<Measured, Failure> {
    if preloads(args.workload) {
        worker::preload(keys, clients, args.value_bytes as usize, PRELOAD_CONCURRENCY)
            .await
            .map_err(Failure::Write)?;
    }
    let held = leases::hold(args.leases, clients).await.map_err(Failure::Write)?;
    let servers = Servers::find(addresses.iter().map(String::as_str));
    let histogram = || {
        Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).map_err(|error| {
            Failure::usage(format!("cannot create the histogram: {error}"), "report this as a bug")
        })
    };
    let started = Instant::now();
    let watchers = if args.workload == Workload::Watch {
        let begin = Watchers::begin(args.watchers, clients, keys.prefix(), started, histogram()?);
        Some(begin.await.map_err(Failure::Read)?)
    } else {
        None
    };
    let used_before = servers.as_ref().and_then(Servers::used_us);
    let start = Instant::now();
    let until = start + Duration::from_secs(u64::from(args.seconds));
    let workers: Vec<_> = (0..u64::from(args.clients))
        .zip(clients.iter().cycle())
        .map(|(caller, client)| {
            let worker = Worker::new(caller, client.clone(), Arc::clone(keys), args, started);
            tokio::spawn(worker.run(until))
        })
        .collect();
    let mut tally = Tally::new(histogram()?);
    for worker in workers {
        match worker.await {
            Ok(part) => tally.add(part),
            Err(error) => {
                return Err(Failure::io("a client task died", std::io::Error::other(error)));
            }
        }
    }
    let mut seen = Vec::new();
    if let Some((watchers, client)) = watchers.zip(clients.first()) {
        let ended = watchers.end(client, keys.prefix()).await.map_err(Failure::Read)?;
        (seen, tally.latencies) = ended;
        tally.ops = tally.latencies.len();
    }
    let elapsed = start.elapsed();
    let used_after = servers.as_ref().and_then(Servers::used_us);
    let server_cpu_us =
        used_after.zip(used_before).map(|(after, before)| after.saturating_sub(before));
    let leases_lost = held.iter().filter(|lease| lease.is_lost()).count();
    Ok(Measured { tally, elapsed, server_cpu_us, watchers: seen, leases_lost })
}

fn report(
    output: &mut Output,
    args: &Bench,
    connections: usize,
    members: usize,
    measured: &Measured,
    verified: u64,
) -> Result<(), Failure> {
    let Measured { tally, elapsed, server_cpu_us, watchers, leases_lost } = measured;
    if let Some(error) = &tally.first_error {
        narrate(&format!("first error: {error}"));
    }
    let workload = match args.workload {
        Workload::Put => "put",
        Workload::Get => "get",
        Workload::Mixed => "mixed",
        Workload::Range => "range",
        Workload::Txn => "txn",
        Workload::Watch => "watch",
        Workload::Lease => "lease",
    };
    let seconds = elapsed.as_secs_f64();
    let rounded = |value: f64| (value * 1000.0).round() / 1000.0;
    #[expect(clippy::cast_precision_loss, reason = "the rate is only displayed")]
    let per_second = tally.ops as f64 / seconds.max(0.001);
    #[expect(clippy::cast_precision_loss, reason = "the mean is only displayed")]
    let server_cpu_us_per_op = server_cpu_us
        .filter(|_| tally.ops > 0)
        .map(|used| (used as f64 / tally.ops as f64 * 10.0).round() / 10.0);
    let quantile = |quantile: f64| quantile_us(&tally.latencies, quantile);
    if output.format() == Format::Json {
        let object = Object::new()
            .with("workload", workload)
            .with("clients", args.clients)
            .with("connections", connections)
            .with("nodes", members)
            .with("value_bytes", args.value_bytes)
            .with("seconds", rounded(seconds))
            .with("ops", tally.ops)
            .with("ops_per_s", rounded(per_second))
            .with("p50_us", quantile(0.5))
            .with("p90_us", quantile(0.9))
            .with("p99_us", quantile(0.99))
            .with("p999_us", quantile(0.999))
            .with("max_us", tally.latencies.max())
            .with("errors", tally.errors)
            .with("server_cpu_us_per_op", server_cpu_us_per_op)
            .with("verified", verified);
        let object = match watchers.len() {
            0 => object,
            watchers => object.with("watchers", watchers),
        };
        let object = match args.leases {
            0 => object,
            leases => object.with("leases", leases).with("leases_lost", *leases_lost),
        };
        output.line(&object.to_line())?;
        return output.flush();
    }
    let is_table = output.format() == Format::Table;
    let time = |us: u64| match us {
        1_000.. if is_table => format!("{}.{} ms", us / 1_000, us % 1_000 / 100),
        _ => format!("{us} µs"),
    };
    let rows = [
        ("workload", workload.to_owned()),
        ("operations", tally.ops.to_string()),
        ("per second", format!("{per_second:.0}")),
        ("p50", time(quantile(0.5))),
        ("p90", time(quantile(0.9))),
        ("p99", time(quantile(0.99))),
        ("p99.9", time(quantile(0.999))),
        ("max", time(tally.latencies.max())),
        ("errors", tally.errors.to_string()),
        (
            "server CPU per operation",
            server_cpu_us_per_op.map_or_else(|| "unknown".to_owned(), |used| format!("{used} µs")),
        ),
        ("verified", verified.to_string()),
        ("leases lost", format!("{leases_lost} of {}", args.leases)),
    ];
    if is_table {
        let is_asked = |name: &str| args.leases > 0 || name != "leases lost";
        let rows = rows.into_iter().filter(|(name, _)| is_asked(name));
        let rows = rows.map(|(name, value)| vec![name.to_owned(), value]).collect();
        output.table(&["measure", "value"], rows)?;
    } else {
        for (name, value) in rows {
            output.line(&format!("{name}\t{value}"))?;
        }
    }
    output.flush()
}

fn quantile_us(latencies: &Histogram<u64>, quantile: f64) -> u64 {
    latencies.value_at_quantile(quantile).min(latencies.max())
}
