//! The comparison of the cluster with the model, after every step.

pub(crate) mod backup;
pub(crate) mod lasting;
mod limits;
mod reports;

use futures::{TryStreamExt as _, future::join_all};
use kv_client::{Consistency, KeyValue, prefix};
use kv_types::{NodeStatus, Revision, Role, StorageState};

use crate::{
    deployment::Deployment,
    ledger::PREFIX,
    load::WRITERS,
    model::{Data, Host, Quorum, State},
    outcome::{Outcome, block_on, ensure, eventually},
    procedures,
    world::World,
};

/// Waits until the cluster has done everything that it must do by itself, and checks its data and its reports.
pub(crate) fn settle(world: &mut World<'_>) -> Outcome {
    if !world.model.is_formed() {
        if world.founders.iter().any(|host| !world.model[*host].is_running) {
            return Ok(());
        }
        procedures::set_up(world)?;
    }
    match world.model.quorum() {
        Quorum::Available => converge(world)?,
        Quorum::Full => await_images(world)?,
        Quorum::Lost => check_no_write_succeeds(world)?,
    }
    check_one_cluster(world)?;
    check_no_exit(world)?;
    world.load.history.lock().verify()?;
    reports::check(world)
}

/// Checks a cluster without faults: both protocols work, and all replicas are equal.
pub(crate) fn finish(world: &mut World<'_>) -> Outcome {
    let revision = world.write()?;
    for writer in WRITERS {
        eventually(&format!("a write by the {writer} client"), || {
            ensure(world.load.ledger.lock().has_write_after(writer, revision), || "none".to_owned())
        })?;
    }
    eventually("the renewal of a revoked lease to be refused", || {
        ensure(world.load.history.lock().has_refused_renewal(), || "none was".to_owned())
    })?;
    world.load.endpoints.lock().clear();
    eventually("equal state hashes", || {
        let statuses = world.model.voters().into_iter().map(|host| world[host].status());
        let states = statuses.map(|status| status.map(|it| (it.applied_index, it.state_hash)));
        let states = states.collect::<Result<Vec<_>, _>>()?;
        ensure(states.iter().all(|it| *it == states[0]), || format!("{states:?}"))
    })?;
    settle(world)
}

/// Waits until every running node has joined or left, and has all acknowledged writes.
fn converge(world: &mut World<'_>) -> Outcome {
    let mut revision = world.write()?;
    let mut returning = world.model.hosts(|it| it.is_running && it.data != Data::Intact);
    // The fate of an image depends on which of the others stay.
    returning.sort_by_key(|host| world.model[*host].data == Data::RolledBack);
    for host in returning {
        rejoin(world, host, revision)?;
        revision = world.write()?;
    }
    for host in world.model.hosts(State::is_healthy) {
        eventually(&format!("{host} to catch up"), || caught_up(world, host, revision))?;
        verify_data(world, host, revision)?;
        limits::verify_usage(world, host)?;
        world.model[host].revision = revision;
    }
    Ok(())
}

/// Waits for the images that can recover, which takes no new write.
fn await_images(world: &mut World<'_>) -> Outcome {
    let can_recover = |it: &State| it.is_running && it.data == Data::RolledBack && !it.is_full;
    for host in world.model.hosts(can_recover) {
        let revision = world.model[host].revision;
        if !world.model.has_absent_voter() {
            wait_for_voter(world, host, revision)?;
        }
    }
    Ok(())
}

/// Waits for the fate of a node that was started without the data of its member.
fn rejoin(world: &mut World<'_>, host: Host, revision: u64) -> Outcome {
    let is_image = matches!(world.model[host].data, Data::RolledBack | Data::Obsolete);
    if is_image && world.model.has_absent_voter() && is_waiting(world, host, revision)? {
        world.model[host].data = Data::RolledBack;
        return Ok(());
    }
    match world.model[host].data {
        Data::Empty if world.deployment != Deployment::Named => check_refusal(world, host),
        Data::Empty | Data::DamagedLog | Data::RolledBack | Data::Intact => {
            wait_for_voter(world, host, revision)
        }
        Data::Obsolete if world.deployment == Deployment::Named => {
            wait_for_voter(world, host, revision)
        }
        // A founder catches up, unless it has been replaced.
        Data::Obsolete => {
            let what = format!("{host}, whose data is obsolete, to catch up or exit");
            let has_exited = eventually(&what, || match world[host].exit_status() {
                Some(_) => Ok(true),
                None => caught_up(world, host, revision).map(|_| false),
            })?;
            if has_exited {
                check_refusal(world, host)
            } else {
                wait_for_voter(world, host, revision)
            }
        }
        // It cannot tell that its cluster is gone for good. It must do no harm until the operator stops it.
        Data::Foreign => {
            world.write()?;
            check_one_cluster(world)?;
            world.kill(host);
            Ok(())
        }
    }
}

/// Returns whether an image of a current member waits for an absent voter. It may have met that voter earlier, or have
/// lost nothing that a peer knows of.
fn is_waiting(world: &mut World<'_>, host: Host, revision: u64) -> Outcome<bool> {
    eventually(&format!("{host}, which is an image, to wait, catch up or exit"), || {
        if world[host].exit_status().is_some() || caught_up(world, host, revision).is_ok() {
            return Ok(false);
        }
        let status = world[host].status()?;
        let is_member = world.model[host].id == Some(status.id);
        let is_waiting = is_member && status.storage == StorageState::Quarantined;
        ensure(is_waiting, || format!("{status:?}")).map(|()| true)
    })
}

/// Checks that a node exits with one of the documented codes, and not by a panic or a signal.
fn check_refusal(world: &mut World<'_>, host: Host) -> Outcome {
    let exit = world.wait_for_exit(host);
    // That is the worse reason why it may still be running.
    check_one_cluster(world)?;
    let code = exit?;
    Ok(ensure(matches!(code, Some(0 | 1 | 3)), || format!("{host} exited with {code:?}"))?)
}

/// Waits until `host` is a voter that has reached `revision`, and records that in the model.
pub(crate) fn wait_for_voter(world: &mut World<'_>, host: Host, revision: u64) -> Outcome {
    let State { data, id: former, .. } = world.model[host];
    let is_reused = |id| data == Data::Empty && former == Some(id);
    let id = eventually(&format!("{host} to become a voter"), || match world[host].status() {
        Ok(status) if is_reused(status.id) => Ok(status.id),
        _ => caught_up(world, host, revision).map(|status| status.id),
    })?;
    ensure(!is_reused(id), || format!("{host} has lost its data, but is node {id} again"))?;
    let state = &mut world.model[host];
    *state = State { data: Data::Intact, id: Some(id), is_joining: false, ..*state };
    // The leader leaves the joint configuration once that is committed. The next write then follows the final one.
    if revision > 0 {
        world.write()?;
    }
    Ok(())
}

fn caught_up(world: &mut World<'_>, host: Host, revision: u64) -> Result<NodeStatus, String> {
    let exit = world[host].exit_status();
    exit.map_or(Ok(()), |status| Err(format!("it has ended with {status}")))?;
    let status = world[host].status()?;
    let is_member = status.voter && world.model.cluster_id.as_ref() == Some(&status.cluster_id);
    let is_current = status.leader.is_some() && status.revision >= Revision(revision);
    let is_ready = is_member && is_current && status.storage == StorageState::Ok;
    ensure(is_ready, || format!("expected revision {revision}, found {status:?}"))?;
    Ok(status)
}

/// Checks a node's own copy of the data. Reads may fail while it repairs damage, but must never be wrong.
fn verify_data(world: &World<'_>, host: Host, revision: u64) -> Outcome {
    let stored: Vec<KeyValue> = eventually(&format!("{host} to read all keys"), || {
        let client = world.client(&[host]);
        let range =
            client.range(prefix(PREFIX)).consistency(Consistency::AtLeast(Revision(revision)));
        block_on(range.stream().try_collect()).map_err(|error| error.to_string())
    })?;
    Ok(world
        .load
        .ledger
        .lock()
        .verify(&stored, revision)
        .map_err(|it| format!("on {host}, {it}"))?)
}

/// Tries a write on every node. The timeout leaves the nodes enough time for an election that they must not win.
fn check_no_write_succeeds(world: &World<'_>) -> Outcome {
    let write = async |host| {
        let attempt = world.load.ledger.lock().attempt("check");
        let written = world.load.write(&world.client(&[host]), attempt).await;
        ensure(written.is_err(), || {
            format!("{host} has acknowledged a write without a quorum of intact voters")
        })
    };
    let results = block_on(join_all(world.model.hosts(|it| it.is_running).into_iter().map(write)));
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}

/// Checks that no node leads another cluster.
pub(crate) fn check_one_cluster(world: &mut World<'_>) -> Outcome {
    for host in world.model.hosts(|it| it.is_running) {
        let Ok(NodeStatus { role: Role::Leader, id, cluster_id, .. }) = world[host].status() else {
            continue;
        };
        let is_ours = world.model.cluster_id.as_ref() == Some(&cluster_id);
        ensure(is_ours, || format!("{host} leads a second cluster, {cluster_id}"))?;
        // An emptied node may have replaced its member while the model expected no progress.
        let is_new_member = world.model[host].id.is_some_and(|former| former != id);
        ensure(world.model[host].is_intact() || is_new_member, || {
            format!("{host} leads, though it has lost its data")
        })?;
    }
    Ok(())
}

/// Checks that no node with intact data has exited by itself.
fn check_no_exit(world: &mut World<'_>) -> Outcome {
    for host in world.model.hosts(State::is_serving) {
        world[host]
            .exit_status()
            .map_or(Ok(()), |it| Err(format!("{host} has ended with {it}")))?;
    }
    Ok(())
}
