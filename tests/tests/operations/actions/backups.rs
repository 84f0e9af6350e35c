//! Encrypted backups, and their uses: an undo, a drill, and the restore of the whole cluster.

use std::{
    process::{Output, Stdio},
    sync::Arc,
    time::Duration,
};

use futures::TryStreamExt as _;
use kv_client::{Client, KeyValue, prefix};
use tests::{cluster::free_ports, keys, process::Process};

use crate::{
    checks,
    deployment::Enrollment,
    ledger::PREFIX,
    model::{Host, State},
    outcome::{Outcome, block_on, ensure, eventually, only_if},
    script::Script,
    world::{World, text},
};

/// Returns the destination. Each migration gets a new one, since etcd has written revisions of its own.
pub(crate) fn destination(world: &World<'_>) -> String {
    let scheme = if world.equipment.bucket { "s3://backups" } else { "" };
    format!("{scheme}{}/backup-{}", world.root.display(), world.model.migrations)
}

pub(crate) fn identity(world: &World<'_>) -> String {
    format!("--identity {}", world.root.join("key").display())
}

pub(super) fn back_up(world: &mut World<'_>, _: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    catch_up(world).map(drop)
}

/// Brings the backup up to date, verifies it, and returns its revision.
pub(crate) fn catch_up(world: &mut World<'_>) -> Outcome<u64> {
    let (to, key) = (destination(world), world.root.join("key"));
    let recipient = world.recipient.get_or_insert_with(|| keys::generate(&key));
    let mut run = format!("backup run {to} --once --patience 15s --encrypt-to {recipient}");
    if let Some(id) = world.kvctl("backup list")?["incarnation"]["id"].as_str() {
        run = format!("{run} --incarnation {id}");
    }
    let written = world.write()?;
    let revision = world.kvctl(&run)?["revision"].as_u64().unwrap_or_default();
    ensure(revision >= written, || format!("the backup ends at {revision}, before {written}"))?;
    world.backup_follows = true;
    let gaps = if world.model.backup_may_have_gaps { "--allow-gaps" } else { "" };
    let verify = format!("backup verify {to} {gaps} {}", identity(world));
    let verified = eventually("the destination", || unless_unreachable(world.try_kvctl(&verify)))?;
    ensure(verified.status.success(), || text(&verified))?;
    Ok(revision)
}

/// Gives up the history that the backup holds.
pub(super) fn drop_hold(world: &mut World<'_>) -> Outcome {
    if world.kvctl("backup list")?["backups"].get(0).is_some() {
        world.kvctl(&format!("backup drop {}", destination(world)))?;
        world.model.backup_may_have_gaps = true;
    }
    Ok(())
}

/// Undoes a delete that is no longer in the cluster's history, and keeps a later change.
pub(super) fn revert(world: &mut World<'_>, _: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    let folder = format!("undo/{}/", world.write()?);
    for key in ["a", "b"] {
        world.kvctl(&format!("put {folder}{key} good"))?;
    }
    let since = catch_up(world)? + 1;
    // A retry after a lost response finds no key, which exits with 1.
    eventually("the delete", || {
        let output = world.try_kvctl(&format!("del --prefix {folder} --yes"));
        ensure(matches!(output.status.code(), Some(0 | 1)), || text(&output))
    })?;
    let until = world.write()?;
    world.kvctl(&format!("put {folder}b later"))?;
    // The cluster's history must start where the backup ends, since `revert` does not read across a gap.
    let saved = catch_up(world)?;
    world.kvctl(&format!("compact --yes {saved}"))?;
    let source = format!("--backup {} {}", destination(world), identity(world));
    world.kvctl(&format!(
        "revert --prefix {folder} --since {since} --until {until} {source} --partial --yes"
    ))?;
    let client = world.client(&world.model.hosts(State::is_healthy));
    let found = eventually("a read", || {
        block_on(client.range(prefix(folder.clone()))).map_err(|error| error.to_string())
    })?;
    let values: Vec<_> = found.items.into_iter().map(|it| it.value).collect();
    Ok(ensure(values == ["good", "later"], || format!("the revert has left {values:?}"))?)
}

/// Restores the backup into a separate node, which must have every write, and must not take over the backup.
pub(super) fn drill(world: &mut World<'_>, _: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    let revision = catch_up(world)?;
    let (scratch, port) = (tempfile::tempdir_in(world.root).unwrap(), free_ports(2));
    let (data, programs) = (scratch.path().join("data"), world.environment.programs(false));
    let [client, peer] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let line = format!(
        "run --exit-on-stdin-close --id 1 --cluster 1={peer}/{client} --listen-client {client} --listen-peer {peer} --data-dir {}",
        data.display()
    );
    let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let _node =
        Process::start(&programs.node, &arguments, &scratch.path().join("log"), Stdio::null());
    let socket = format!("unix:{}/admin.sock", data.display());
    let stored = restore_through(world, &socket)?;
    world
        .load
        .ledger
        .lock()
        .verify_copy(&stored, revision)
        .map_err(|it| format!("in the drill, {it}"))?;

    let (to, recipient) = (destination(world), world.recipient.as_deref().unwrap_or_default());
    let line = format!("--endpoints {socket} backup run {to} --once --encrypt-to {recipient}");
    let output = eventually("the destination", || unless_unreachable(world.bare_kvctl()(&line)))?;
    Ok(ensure(output.status.code() == Some(4), || {
        format!("the drill was not refused: {}", text(&output))
    })?)
}

/// Loses every machine, starts a new cluster on them, and restores the backup.
pub(super) fn restore(world: &mut World<'_>, _: &mut Script) -> Outcome {
    only_if(world.model.is_available() && !world.model.is_upgrading)?;
    let revision = catch_up(world)?;
    let load = Arc::clone(&world.load);
    let _paused = block_on(load.pause());
    world.founders = world.model.voters();
    for host in Host::all() {
        world.wipe(host);
        world.model[host].id = None;
        world[host].enrollment = Enrollment::Founder;
        world[host].images.clear();
        // A restore refuses clocks that disagree.
        world[host].set_clock(0);
        world.model[host].clock_offset_hours = 0;
    }
    let (founders, first) = (world.founders.clone(), world.founders[0]);
    founders.iter().try_for_each(|host| world.start(*host))?;
    world.model.cluster_id =
        Some(eventually("a new cluster", || world[first].status())?.cluster_id);
    founders.iter().try_for_each(|host| checks::wait_for_voter(world, *host, 0))?;
    restore_through(world, &world[first].admin_socket())?;
    world.load.ledger.lock().restore(revision);
    world.backup_follows = false;
    if world.equipment.adjustable_clocks {
        // An import may have continued the term from a clock that was ahead.
        world.load.history.lock().forgive_terms();
    }
    Ok(())
}

/// Fails if a command is worth repeating, because the proxy has cut a request that it does not retry.
fn unless_unreachable(output: Output) -> Result<Output, String> {
    if output.status.code() == Some(7) { Err(text(&output)) } else { Ok(output) }
}

/// Restores the backup into an empty cluster, and returns the ledger's keys.
fn restore_through(world: &World<'_>, socket: &str) -> Outcome<Vec<KeyValue>> {
    let root = Client::builder().endpoints([socket]).timeout(Duration::from_secs(60));
    let root = root.connect_lazily().unwrap();
    eventually("the new cluster", || block_on(root.revision()).map_err(|it| it.to_string()))?;
    let line =
        format!("--endpoints {socket} backup restore {} {}", destination(world), identity(world));
    let output = eventually("the destination", || unless_unreachable(world.bare_kvctl()(&line)))?;
    ensure(output.status.success(), || format!("the restore has failed: {}", text(&output)))?;
    Ok(block_on(root.range(prefix(PREFIX)).stream().try_collect()).map_err(|it| it.to_string())?)
}
