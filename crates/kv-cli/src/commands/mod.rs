//! The commands, one per file, and shared helpers that build the client and convert arguments.

mod access;
mod apply;
mod backup;
mod bench;
mod bundle;
mod catch_up;
mod clients;
mod compact;
mod defrag;
mod doctor;
mod du;
mod edit;
mod etcd;
mod events;
mod export;
mod history;
mod identity;
mod import;
mod keys;
mod lease;
mod limit;
mod lists;
mod lock;
mod locks;
mod members;
mod overview;
mod pipe;
mod protection;
mod range;
mod restart;
mod setup;
mod shrink;
mod snapshot;
mod standbys;
mod status;
mod steps;
mod takeover;
mod tls;
mod top;
mod top_breakdown;
mod txn;
mod upgrade;
mod watch;

use futures::future::OptionFuture;
use kv_types::units::Warning;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::sync::Arc;

use bytes::Bytes;
use kv_client::{
    Client, ClientBuilder, Consistency, Error,
    admin::{ClusterStatus, NodeReport},
    tools::{Point, TlsFiles},
};
use kv_net::Connector;
use kv_types::{KeyRange, NodeReply, Revision, Survey};

use self::history::suggest_backup;
use crate::endpoints;
use crate::failure::Failure;
use crate::login::renew;
use crate::output::{Print as _, escape};
use crate::silence::report_outages;
use crate::{
    args::{Bounds, Cli, Command, Global, Members, Prefix, Snapshot, Stale, Tls, documented},
    time::When,
};

/// Runs the parsed command.
pub(crate) async fn run(cli: Cli) -> Result<(), Failure> {
    let mut global = cli.global;
    let parsed = endpoints::normalize(&mut global);
    if is_local(&cli.command) {
        return perform(&global, cli.command).await;
    }
    endpoints::check_names(&global, &parsed?).await?;
    global.connector = connector(&global)?;
    if !matches!(cli.command, Command::Login { .. } | Command::Logout) {
        access::split_user(&mut global).await;
        identity::choose(&mut global).await?;
    }
    let ended = perform(&global, cli.command).await;
    if let Some(credentials) = &global.credentials {
        renew(&global, credentials);
    }
    ended
}

/// Returns whether a command needs no cluster, and so ignores the endpoints, credentials and TLS files. It may be about to
/// create those files.
fn is_local(command: &Command) -> bool {
    if let Command::Tls(Tls::Init { cluster, hosts, .. }) = command {
        return !cluster.is_empty() || !hosts.is_empty();
    }
    if let Command::Members(Members::Shrink { from, to }) = command {
        return !shrink::has_surplus(from, to);
    }
    matches!(
        command,
        Command::Completions { .. }
            | Command::Snapshot(Snapshot::Verify { .. })
            | Command::Tls(Tls::Node { .. } | Tls::User { .. })
    )
}

async fn perform(global: &Global, command: Command) -> Result<(), Failure> {
    match command {
        Command::Put(put) => keys::put(global, put).await,
        Command::Get(get) => suggest_backup(keys::get(global, &get).await, &get.backup),
        Command::Del(del) => keys::del(global, del).await,
        Command::Range(range) => range::range(global, range).await,
        Command::Du(args) => du::du(global, args).await,
        Command::Txn { file } => txn::txn(global, file).await,
        Command::Watch(args) => watch::watch(global, args).await,
        Command::Lease(args) => lease::lease(global, args).await,
        Command::Lock(args) => lock::lock(global, args).await,
        Command::Locks { step } => locks::locks(global, step).await,
        Command::Log(args) => suggest_backup(history::log(global, &args).await, &args.backup),
        Command::Diff(args) => suggest_backup(history::diff(global, &args).await, &args.backup),
        Command::Revert(args) => suggest_backup(history::revert(global, &args).await, &args.backup),
        Command::Edit { key } => edit::edit(global, key).await,
        Command::Defrag => defrag::defrag(global).await,
        Command::Compact { revision, .. } => compact::compact(global, revision).await,
        Command::Apply(args) => apply::apply(global, args).await,
        Command::Import(import) => import::import(global, import).await,
        Command::Export(export) => export::export(global, export).await,
        Command::Snapshot(args) => snapshot::snapshot(global, args).await,
        Command::Backup(args) => backup::backup(global, args).await,
        Command::Pipe => pipe::pipe(global).await,
        Command::Status(status) => status::status(global, status).await,
        Command::Top { once } => top::top(global, once).await,
        Command::Tls(args) => tls::tls(global, args).await,
        Command::Login { name } => identity::log_in(global, name).await,
        Command::Logout => identity::log_out(global).await,
        Command::User(args) => access::user(global, args).await,
        Command::Role(args) => access::role(global, args).await,
        Command::Auth(args) => access::auth(global, args).await,
        Command::Setup(args) => setup::setup(global, args).await,
        Command::Doctor { bundle } => doctor::doctor(global, bundle).await,
        Command::Clients { step } => clients::clients(global, step).await,
        Command::Events(args) => events::events(global, &args).await,
        Command::Limit(args) => limit::limit(global, args).await,
        Command::Members(Members::Shrink { from, to }) if !shrink::has_surplus(&from, &to) => {
            Ok(())
        }
        Command::Members(args) => members::members(global, args).await,
        Command::Upgrade { step } => upgrade::upgrade(global, step).await,
        Command::TransferLeader { node } => members::transfer_leader(global, node).await,
        Command::Bench(bench) => bench::bench(global, bench).await,
        Command::Completions { shell, man_pages } => {
            if let Some(dir) = man_pages {
                clap_mangen::generate_to(documented(), &dir)
                    .map_err(|error| Failure::io(dir.display().to_string(), error))?;
            }
            completions(shell)
        }
    }
}

fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut documented(), "kvctl", &mut script);
    let mut output = crate::output::Output::with_format(crate::args::Format::Plain);
    output.bytes(&script)?;
    output.flush()
}

/// Returns a TLS connector if a CA was given, unless all endpoints are Unix sockets.
fn connector(global: &Global) -> Result<Option<Arc<dyn Connector>>, Failure> {
    let files = TlsFiles {
        ca: ("--tls-ca", global.tls_ca.as_deref()),
        cert: ("--tls-cert", global.tls_cert.as_deref()),
        key: ("--tls-key", global.tls_key.as_deref()),
    };
    let warn = |warning: &str| Warning::TlsFiles.print(warning);
    let connector = files.connector(&global.endpoints, warn);
    connector.map_err(|error| Failure::usage(error.to_string(), error.hint()))
}

/// Returns a builder with transport and credentials, but no endpoints.
fn bare_builder(global: &Global) -> ClientBuilder {
    let builder = match &global.connector {
        Some(connector) => Client::builder().connector(Arc::clone(connector)),
        None => Client::builder().allow_plaintext_secrets(global.allow_plaintext_secrets),
    };
    match &global.credentials {
        Some(credentials) => builder.credentials(credentials.clone()),
        None => builder,
    }
}

fn builder(global: &Global) -> ClientBuilder {
    bare_builder(global)
        .for_kvctl()
        .endpoints(&global.endpoints)
        .timeout(global.timeout)
        .discover(global.discover)
}

/// Creates a client that connects on first use, so that every error comes from the request itself.
fn client(global: &Global) -> Result<Client, Failure> {
    connect(builder(global)).map_err(Failure::Read)
}

/// Returns the reports of the members that have responded, and warns of the others.
async fn survey(global: &Global, what: Survey) -> Result<Vec<(u64, NodeReply)>, Failure> {
    let replies = client(global)?.survey(what).await.map_err(Failure::Read)?;
    let responded = replies.into_iter().filter_map(|(node, reply)| {
        let warn = |reason: &String| {
            Warning::IncompleteReport.print(format!("node {node} is left out: {reason}"))
        };
        Some((node, reply.inspect_err(warn).ok()?))
    });
    Ok(responded.collect())
}

/// Returns the value of one of the [settings that a node reports](kv_types::reported_settings).
fn reported<'a>(node: &'a NodeReport, setting: &str) -> Option<&'a str> {
    node.details.settings.iter().find(|(name, _)| name == setting).map(|(_, value)| &**value)
}

/// Returns whether every node has reported that a setting is on.
fn all_nodes_set(status: &ClusterStatus, setting: &str) -> bool {
    status.anyone_answered()
        && status.nodes.iter().all(|node| reported(node, setting) == Some("true"))
}

/// Creates a lazy client that reports an outage while its requests are still being retried.
fn connect(builder: ClientBuilder) -> Result<Client, Error> {
    let kv = builder.connect_lazily()?;
    drop(tokio::spawn(report_outages(kv.clone())));
    Ok(kv)
}

fn bytes(argument: OsString) -> Bytes {
    Bytes::from(argument.into_vec())
}

async fn revision_of(kv: &Client, when: When) -> Result<Revision, Error> {
    match when.in_cluster(kv).await {
        Point::Revision(revision) => Ok(revision),
        Point::Time(time) => kv.revision_at(time).await,
    }
}

/// Returns the revision that an option selects, if it was given.
async fn revision_at(kv: &Client, when: Option<When>) -> Result<Option<Revision>, Error> {
    OptionFuture::from(when.map(|when| revision_of(kv, when))).await.transpose()
}

fn consistency(stale: &Stale) -> Consistency {
    match stale.stale {
        None => Consistency::Linearizable,
        Some(max_age) => Consistency::Stale { max_age },
    }
}

fn prefix_range(prefix: Option<&Prefix>) -> KeyRange {
    prefix.map_or_else(kv_client::all, Prefix::range)
}

fn bounds_range(bounds: Bounds) -> Result<KeyRange, Failure> {
    let Bounds { starting_with, prefix, from, to } = bounds;
    let prefix = prefix.or(starting_with);
    if prefix.is_some() {
        return Ok(prefix_range(prefix.as_ref()));
    }
    let range = KeyRange { start: from.map_or_else(Bytes::new, bytes), end: to.map(bytes) };
    match &range.end {
        Some(end) if *end < range.start => Err(Failure::usage(
            format!("--from {} is above --to {}", escape(&range.start), escape(end)),
            "--from is the lower end, also with --reverse",
        )),
        Some(_) | None => Ok(range),
    }
}

/// Formats a duration in seconds, with one decimal.
fn seconds_text(duration: std::time::Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}
