//! `import --from-etcd`: copies all data from etcd, preserving revisions.
//!
//! ```text
//! etcd ─► its database in a file ─► changes by revision ─┐
//!      ─► watch from the next revision on ───────────────┴─► `Copy`: a command for each MiB ─► this cluster
//! ```
//!
//! A [`Marker`] is set until the import is complete.

mod compare;
mod database;
mod follow;
mod marker;
mod source;

use std::time::Duration;

use etcd_wire::auth::Converted;
use kv_backup::snapshot::{Input, SavedAccess};
use kv_client_core::{
    Client, ErrorKind,
    internals::{Copy, FIRST_REVISION, HOLD_TTL},
};
use kv_jsonl::Object;
use kv_types::LEASE_HOLD;
use kv_units::counted;

use self::marker::Marker;
use self::source::Source;
use super::snapshot::{AccessRestore, warn_if_exposed};
use super::{builder, connect};
use crate::args::{Format, FromEtcd, Global};
use crate::failure::Failure;
use crate::output::{Output, narrate};

pub(crate) async fn import(
    global: &Global,
    args: FromEtcd,
    patience: Duration,
) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let settings = builder(global).timeout(patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Write)?;
    let initial_revision = kv.revision().await.map_err(Failure::Read)?;
    let mut marker = Marker::find(&kv).await?;
    let level = kv.cluster().report().await.level;
    let mut copy = Copy::new(kv.clone(), initial_revision);
    let imported = run(global, &args, &kv, &mut copy, &mut marker).await;
    let (revision, keys) = imported.inspect_err(|failure| marker.explain(failure))?;
    if copy.has_lease(LEASE_HOLD) {
        explain_leases(&kv, level).await;
    }
    print_result(&mut output, revision, keys)
}

/// Returns the final revision, and the number of keys if the stores were compared.
async fn run(
    global: &Global,
    args: &FromEtcd,
    kv: &Client,
    copy: &mut Copy,
    marker: &mut Marker,
) -> Result<(u64, Option<u64>), Failure> {
    let initial_revision = copy.revision();
    if let Some(path) = &args.from_etcd_snapshot {
        check_new(initial_revision, marker)?;
        let input = Input::open(path.clone()).await?;
        let file = input.rewound().map_err(|error| Failure::io(&input.name, error))?;
        let verified = database::verify(file, &input.name).await?;
        let access = plan_access(global, kv, args, &verified.backend.access).await?;
        database::copy(verified, copy, marker).await?;
        marker.finish(access).await?;
        return Ok((copy.revision(), None));
    }
    let mut source = Source::new(args, global.timeout, global.allow_plaintext_secrets)?;
    // Whether an import that was complete is to follow etcd again.
    let resumes = initial_revision != FIRST_REVISION
        && !marker.is_set()
        && args.follow
        && source.revision().await? >= initial_revision
        && compare::compare(&mut source, kv, initial_revision).await?.is_ok();
    if resumes {
        narrate(&format!("going on after revision {initial_revision}"));
    } else {
        check_new(initial_revision, marker)?;
    }
    if resumes || marker.is_set() {
        copy.adopt_leases().await?;
    }
    // A resumed import needs the database too: nothing else has the password hashes.
    let file = source.database(&args.temp.clone().unwrap_or_else(std::env::temp_dir)).await?;
    let verified = database::verify(file, "the database of the etcd").await?;
    let access = plan_access(global, kv, args, &verified.backend.access).await?;
    if resumes {
        marker.set().await?;
    } else {
        database::copy(verified, copy, marker).await?;
    }
    if !args.follow {
        marker.finish(access).await?;
        return Ok((copy.revision(), None));
    }
    narrate(&format!("copied up to revision {}; following", copy.revision()));
    follow::follow(&mut source, copy, args.idle).await?;
    let revision = copy.revision();
    match compare::compare(&mut source, kv, revision).await? {
        Ok(keys) => {
            follow::match_leases(&mut source, copy).await?;
            marker.finish(access).await?;
            Ok((revision, Some(keys)))
        }
        Err(key) => {
            narrate(&format!("the stores differ at revision {revision}: key {key}"));
            Err(Failure::Problem)
        }
    }
}

/// Announces when the imported leases start to expire.
async fn explain_leases(kv: &Client, level: u16) {
    /// The feature level at which a write ends the hold.
    const HOLD_LEVEL: u16 = 4;
    if level < HOLD_LEVEL {
        // If this fails, the hold expires.
        drop(kv.revoke_lease(LEASE_HOLD).await);
        return narrate(
            "warning: the imported leases expire unless their owners renew them here within their TTL",
        );
    }
    narrate(&format!(
        "leases do not expire until a client writes a key, or for {}; then each has its full TTL",
        humantime::format_duration(HOLD_TTL)
    ));
}

/// Checks that the users and roles can be imported, and warns of those that will not be.
async fn plan_access(
    global: &Global,
    kv: &Client,
    args: &FromEtcd,
    found: &Converted,
) -> Result<Option<AccessRestore>, Failure> {
    let mut backup = found.backup.clone();
    // A migration leaves enabling authentication to the operator: it may have to be resumed, and clients that send etcd their
    // passwords without TLS would be locked out.
    let is_migration = args.from_etcd_snapshot.is_none();
    if is_migration || args.skip_users {
        warn_if_exposed(kv, &SavedAccess::Omitted { enabled: backup.enabled }).await?;
        (backup.enabled, backup.requires_tls) = (false, false);
    }
    if args.skip_users {
        return Ok(None);
    }
    for warning in &found.warnings {
        narrate(&format!("warning: {warning}"));
    }
    match AccessRestore::plan(global, kv, &SavedAccess::Complete(backup)).await {
        Err(Failure::Write(error)) if is_migration && error.kind() == ErrorKind::Unsupported => {
            narrate(&format!("warning: {error}"));
            Ok(None)
        }
        planned => planned,
    }
}

/// Refuses a cluster that has been written to, except by an interrupted import.
fn check_new(revision: u64, marker: &Marker) -> Result<(), Failure> {
    if revision == FIRST_REVISION || marker.is_set() {
        return Ok(());
    }
    Err(Failure::refused(
        format!("this cluster is at revision {revision}, and is no copy of that etcd"),
        "import into a new cluster that has had no writes; the expiry of a lease counts as a write",
    ))
}

/// Prints the result. `keys` is the number of keys, if the stores were compared.
fn print_result(output: &mut Output, revision: u64, keys: Option<u64>) -> Result<(), Failure> {
    let line = match (output.format(), keys) {
        (Format::Json, None) => Object::new().with("revision", revision).to_line(),
        (Format::Json, Some(keys)) => Object::new()
            .with("revision", revision)
            .with("equal", true)
            .with("keys", keys)
            .to_line(),
        (Format::Plain | Format::Raw | Format::Table, None) => {
            format!("copied up to revision {revision}")
        }
        (Format::Plain | Format::Raw | Format::Table, Some(keys)) => {
            format!("equal at revision {revision}: {}", counted(keys, "key"))
        }
    };
    output.line(&line)?;
    output.flush()
}
