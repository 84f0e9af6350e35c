//! The manual's procedures for operators.

use std::time::Duration;

use kv_client::Client;
use serde_json::Value;
use tests::process;

use crate::{
    advice, checks,
    deployment::{Deployment, Enrollment},
    leases,
    ledger::PREFIX,
    model::{Data, Host, State},
    outcome::{Outcome, block_on, ensure, eventually},
    security,
    world::{World, text},
};

/// The number of folders of keys that every node has from the start.
pub(crate) const FOLDERS: usize = 4;

/// Returns a key that every node has from the start. No table block holds the middle keys of two folders.
pub(crate) fn initial_key(folder: usize, number: usize) -> String {
    format!("{PREFIX}initial/{folder}/{number:02}")
}

/// Waits until the founders have formed a cluster, and sets up its users, its first keys and the load.
pub(crate) fn set_up(world: &mut World<'_>) -> Outcome {
    let first = world.founders[0];
    let cluster_id = eventually("the cluster to form", || world[first].status())?.cluster_id;
    world.model.cluster_id = Some(cluster_id);
    for host in world.founders.clone() {
        checks::wait_for_voter(world, host, 0)?;
    }
    let root = Client::builder().endpoints([world[first].admin_socket()]);
    let root = root.timeout(Duration::from_secs(60)).connect_lazily().unwrap();
    let result = block_on(async {
        // Release 0.7.0 raises the level of a new cluster by itself, but users need that at once.
        root.cluster().finish_upgrade().await.map_err(|error| error.to_string())?;
        security::add_users(&root).await.map_err(|error| error.to_string())?;
        let keys = (0..FOLDERS).flat_map(|folder| (0..40).map(move |it| initial_key(folder, it)));
        let attempts: Vec<_> = keys.map(|key| world.load.ledger.lock().attempt_key(key)).collect();
        futures::future::try_join_all(attempts.into_iter().map(|it| world.load.write(&root, it)))
            .await
    });
    result.map_err(|error| format!("cannot set up the cluster: {error}"))?;
    world.overwrite(0..2)?;
    world.load.start();
    leases::start(&world.load);
    Ok(())
}

/// Returns the member at the address of `host`.
fn member_at(world: &World<'_>, host: Host) -> Outcome<Option<Value>> {
    let list = world.kvctl("members list")?;
    let mut members = list["members"].as_array().into_iter().flatten();
    Ok(members.find(|it| it["peer_addr"] == world.peer_address(host)).cloned())
}

/// Adds a learner with an empty directory, and starts it. Returns its id.
pub(crate) fn add_learner(world: &mut World<'_>, host: Host) -> Outcome<u64> {
    world.wipe(host);
    let added = world.kvctl(&format!("members add {}", world.addresses(host)))?;
    let id = added["id"].as_u64().ok_or_else(|| format!("`members add` printed {added}"))?;
    let cluster_id = added["cluster_id"].as_str().unwrap_or_default().to_owned();
    world[host].enrollment = Enrollment::Joined { id, cluster_id };
    world.start(host)?;
    Ok(id)
}

/// Makes `host` a voter. A named node is only started, and joins while the checks wait.
pub(crate) fn add(world: &mut World<'_>, host: Host) -> Outcome {
    if world.deployment == Deployment::Named {
        let state = &mut world.model[host];
        (state.is_joining, state.is_voter) = (!state.is_voter, true);
        return world.start(host);
    }
    let id = add_learner(world, host)?;
    world.kvctl(&format!("members promote {id} --wait 10s"))?;
    world.model[host].is_voter = true;
    checks::wait_for_voter(world, host, 0)
}

/// Removes the member at `host`, and stops its node. The data stays on its disk.
pub(crate) fn remove(world: &mut World<'_>, host: Host) -> Outcome {
    let member = member_at(world, host)?.ok_or_else(|| format!("{host} is not a member"))?;
    world.kvctl(&format!("members remove {}", member["id"]))?;
    retire(world, host)
}

/// Stops a node whose member has been removed.
pub(crate) fn retire(world: &mut World<'_>, host: Host) -> Outcome {
    if world.model[host].is_healthy() && world.deployment != Deployment::Named {
        let expected = if world.deployment == Deployment::Etcd { 0 } else { 3 };
        let code = world.wait_for_exit(host)?;
        ensure(code == Some(expected), || format!("{host} was removed, and exited with {code:?}"))?;
    }
    world.kill(host);
    let state = &mut world.model[host];
    state.is_voter = false;
    if matches!(state.data, Data::Intact | Data::RolledBack) {
        state.data = Data::Obsolete;
    }
    Ok(())
}

/// Replaces the member at `host` with a new one at the same address.
pub(crate) fn replace(world: &mut World<'_>, host: Host) -> Outcome {
    world.wipe(host);
    if world.deployment != Deployment::Named {
        remove(world, host)?;
    }
    add(world, host)
}

/// Makes `survivor` the only voter of a new cluster, and empties all other machines.
pub(crate) fn force_new_cluster(world: &mut World<'_>, survivor: Host) -> Outcome {
    Host::all().for_each(|host| world.kill(host));
    let survived = world.model[survivor].revision;
    world.load.ledger.lock().forgive_after(survived);
    world.backup_follows = false;
    world.samples.iter_mut().for_each(|it| it.may_be_lost |= it.revision > survived);
    // As after a second recovery.
    world.model.backup_may_have_gaps = true;
    for host in Host::all().filter(|host| *host != survivor) {
        world.wipe(host);
        (world.model[host].is_voter, world.model[host].id) = (false, None);
    }
    world[survivor].disk.free();
    world.model[survivor].is_full = false;
    if world.deployment == Deployment::Etcd {
        // The flag takes effect only once, unless this file is deleted.
        drop(std::fs::remove_file(world[survivor].disk.data().join("FORCED")));
        world.start_with(survivor, "--force-new-cluster")?;
    } else {
        recover(world, survivor)?;
        world.start(survivor)?;
    }
    let cluster_id = eventually("the survivor to start", || world[survivor].status())?.cluster_id;
    let model = &mut world.model;
    model.former_cluster_ids.extend(model.cluster_id.replace(cluster_id.clone()));
    ensure(!model.former_cluster_ids.contains(&cluster_id), || {
        "the new cluster has an old id".to_owned()
    })?;
    checks::settle(world)
}

/// Runs `kv-server recover`, moves the new directory into place, and configures the node as the command says.
fn recover(world: &mut World<'_>, host: Host) -> Outcome {
    let (from, scratch) = (world[host].disk.data(), tempfile::tempdir_in(world.root).unwrap());
    let into = scratch.path().join("data");
    let arguments =
        ["recover", "--data-dir", from.to_str().unwrap(), "--into", into.to_str().unwrap()];
    let output = process::run(world.server(host), &arguments);
    let printed = text(&output);
    ensure(output.status.success(), || format!("`kv-server recover` failed on {host}: {printed}"))?;
    let value = |flag| printed.split_whitespace().skip_while(|it| *it != flag).nth(1).unwrap();
    let (id, cluster_id) = (value("--id").parse().unwrap(), value("--cluster-id").to_owned());
    world[host].enrollment = Enrollment::Joined { id, cluster_id };
    world[host].disk.replace(Some(&into));
    Ok(())
}

/// Lifts all faults, and restores every voter. It forces a new cluster only if the model says that nothing else helps.
pub(crate) fn heal(world: &mut World<'_>) -> Outcome {
    let voters = world.model.voters();
    for host in Host::all() {
        world[host].disk.free();
        world[host].link().restore();
        world[host].set_clock(0);
        let state = &mut world.model[host];
        *state = State { is_full: false, has_slow_link: false, clock_offset_hours: 0, ..*state };
    }
    if world.model.can_heal() {
        let stopped = world.model.hosts(|it| it.is_intact() && !it.is_running);
        advice::expect_to_start(world, &stopped)?;
        for host in stopped {
            world.start(host)?;
        }
        checks::settle(world)?;
    } else {
        let survivors = world.model.hosts(State::is_reliable).into_iter();
        force_new_cluster(world, survivors.max_by_key(|it| world.model[*it].revision).unwrap())?;
    }
    for host in voters {
        match world.model[host] {
            state if state.is_intact() => continue,
            state if state.is_voter => replace(world, host)?,
            _ => add(world, host)?,
        }
        checks::settle(world)?;
    }
    checks::backup::check(world)?;
    advice::expect_none(world)
}
