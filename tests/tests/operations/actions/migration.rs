//! The way back to etcd, and the swap from it.

use std::{
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use etcd_wire::messages::ResponseHeader;
use kv_test_client::require;
use serde_json::Value;
use tests::process::{self, Process};

use crate::{
    checks,
    deployment::{self, Deployment, Enrollment},
    ledger::value_of,
    model::{Host, State},
    outcome::{Outcome, block_on, ensure, eventually, only_if},
    script::Script,
    security::ADMIN,
    world::{World, text},
};

/// The times in milliseconds after which a migration is killed.
const CRASH_POINTS: [u64; 7] = [20, 60, 150, 300, 600, 1_200, 2_400];

/// Moves the cluster to etcd, writes there while one member is stopped, and moves it here again. Each direction crashes once.
pub(super) fn round_trip(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let voters = world.model.voters();
    let is_sound = |it: &State| it.is_healthy() && it.is_reliable();
    only_if(world.deployment == Deployment::Etcd && !world.model.is_upgrading)?;
    // etcd preallocates more than a small disk holds.
    only_if(
        !world.equipment.small_disks && voters.len() >= 3 && world.model.hosts(is_sound) == voters,
    )?;
    let (victim, behind) = (script.pick(voters.clone())?, script.pick(voters.clone())?);
    let crashes =
        [script.pick(CRASH_POINTS)?, script.pick(CRASH_POINTS)?].map(Duration::from_millis);
    require::program("etcd", "etcd-server");

    let load = Arc::clone(&world.load);
    let _paused = block_on(load.pause());
    // etcd cannot verify the administrator's key. The user may exist already.
    eventually("a root user for etcd", || {
        drop(etcdctl(world, victim, ADMIN, "user add root:root", b""));
        etcdctl(world, victim, ADMIN, "user grant-role root root", b"")
    })?;
    checks::settle(world)?;
    for host in Host::all() {
        if voters.contains(&host) {
            world.stop(host)?
        } else {
            world.wipe(host)
        }
        world.model[host].id = None;
        world[host].enrollment = Enrollment::Founder;
        world[host].images.clear();
    }
    world.founders.clone_from(&voters);
    for host in &voters {
        move_back(world, *host, (*host == victim).then_some(crashes[0]))?;
    }
    write_to_etcd(world, behind)?;

    voters.iter().try_for_each(|host| world.start(*host))?;
    block_on(tokio::time::sleep(crashes[1]));
    world.kill(victim);
    world.start(victim)?;
    let cluster_id = eventually("the import", || world[victim].status())?.cluster_id;
    (world.backup_follows, world.samples) = (false, Vec::new());
    let model = &mut world.model;
    model.migrations += 1;
    model.former_cluster_ids.extend(model.cluster_id.replace(cluster_id));
    voters.iter().try_for_each(|host| checks::wait_for_voter(world, *host, 0))
}

fn move_back(world: &World<'_>, host: Host, crash: Option<Duration>) -> Outcome {
    let data = world[host].disk.data();
    // The node has run with `--force-new-cluster` if this exists.
    drop(std::fs::remove_file(data.join("FORCED")));
    let arguments = ["migrate", "back", "--data-dir", data.to_str().unwrap()];
    if let Some(delay) = crash {
        let first = Process::start(
            world.server(host),
            &arguments.map(str::to_owned),
            &world[host].log,
            Stdio::null(),
        );
        block_on(tokio::time::sleep(delay));
        drop(first);
    }
    let output = process::run(world.server(host), &arguments);
    world[host].note(&text(&output));
    Ok(ensure(output.status.success(), || format!("on {host}: {}", text(&output)))?)
}

/// Runs etcd on all founders. Every member takes a write, and `behind` misses the last one.
fn write_to_etcd(world: &mut World<'_>, behind: Host) -> Outcome {
    let mut running = world.founders.clone();
    for host in &running {
        let line = deployment::arguments(world, *host);
        world[*host].spawn(Path::new("etcd"), line.trim_start_matches("etcd"), &[]);
    }
    running.iter().try_for_each(|host| write(world, *host))?;
    running.retain(|host| *host != behind);
    let stop = |world: &mut World<'_>, host: Host| {
        world[host].process.as_ref().unwrap().terminate();
        world.wait_for_exit(host).map(drop)
    };
    stop(world, behind)?;
    write(world, running[0])?;
    running.into_iter().try_for_each(|host| stop(world, host))
}

fn write(world: &World<'_>, host: Host) -> Outcome {
    eventually(&format!("a write to etcd on {host}"), || {
        let attempt = world.load.ledger.lock().attempt("migration");
        let floors = world.load.history.lock().floors();
        let response =
            etcdctl(world, host, "root", &format!("put {}", attempt.key), &value_of(&attempt.key))?;
        let header: ResponseHeader = serde_json::from_value(response["header"].clone()).unwrap();
        world.load.history.lock().observe(&floors, "a put to etcd", &header);
        world.load.ledger.lock().acknowledge(attempt, header.revision.cast_unsigned());
        Ok(())
    })
}

fn etcdctl(
    world: &World<'_>,
    host: Host,
    user: &str,
    command: &str,
    input: &[u8],
) -> Result<Value, String> {
    let file = world.root.join("input");
    std::fs::write(&file, input).unwrap();
    let (endpoint, ca) = (world[host].client_address(), world.security.ca());
    let line = format!(
        "--endpoints https://{endpoint} --cacert {} --user {user}:{user} --dial-timeout 20s --command-timeout 20s -w json {command}",
        ca.display()
    );
    let output = Command::new("etcdctl")
        .args(line.split(' '))
        .stdin(std::fs::File::open(file).unwrap())
        .output()
        .unwrap();
    ensure(output.status.success(), || text(&output))?;
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
}
