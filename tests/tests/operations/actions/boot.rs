//! Starts a node on whatever its disk holds, including an earlier image of its machine.

use std::fs;

use kv_types::StorageState;

use crate::{
    deployment::Deployment,
    disk,
    machine::Image,
    model::{Data, Host, State},
    outcome::{Outcome, ensure, eventually, only_if},
    script::Script,
    world::World,
};

pub(super) fn start(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let stopped = world.model.hosts(|it| it.is_voter && !it.is_running);
    let host = script.pick(stopped.into_iter().filter(|host| is_start_covered(world, *host)))?;
    boot(world, host)
}

/// Returns whether the manual promises that starting `host` is safe.
fn is_start_covered(world: &World<'_>, host: Host) -> bool {
    let model = &world.model;
    match model[host].data {
        Data::Intact => true,
        Data::Empty if !model.is_formed() || world.deployment == Deployment::Named => true,
        Data::RolledBack if model.can_detect_rollback(host) => true,
        // Only a node that has seen its later state can tell that it has lost something. A working quorum has one.
        Data::Empty | Data::DamagedLog | Data::RolledBack | Data::Obsolete | Data::Foreign => {
            model.is_available()
        }
    }
}

fn boot(world: &mut World<'_>, host: Host) -> Outcome {
    world.start(host)?;
    if world.model[host].data == Data::RolledBack && !world.model.is_available() {
        eventually(&format!("{host} to notice that it was rolled back"), || {
            let status = world[host].status()?;
            ensure(status.storage == StorageState::Quarantined, || format!("{status:?}"))
        })?;
    }
    Ok(())
}

/// Takes an image of a running machine, as a hypervisor does.
pub(super) fn take_image(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let is_candidate = |it: &State| it.is_running && !it.is_suspect() && !it.has_latent_damage;
    let host = script.pick(world.model.hosts(is_candidate))?;
    let directory = world.root.join(format!("{host}.image-{}", world[host].images.len()));
    let process = world[host].process.as_ref().unwrap();
    process.freeze();
    disk::copy(&world[host].disk.data(), &directory);
    process.thaw();
    let image = Image {
        directory,
        enrollment: world[host].enrollment.clone(),
        recoveries: world.model.former_cluster_ids.len(),
        id: world.model[host].id.filter(|_| world.model[host].is_intact()),
        witnesses: wait_for_witnesses(world, host)?,
    };
    world[host].images.push(image);
    Ok(())
}

/// Lets `host` make progress, and waits until its peers have saved that. Returns those peers, with their disks.
fn wait_for_witnesses(world: &World<'_>, host: Host) -> Outcome<Vec<(Host, u32)>> {
    /// A peer may be about to save an earlier report, and another one may be in flight.
    const SAVES: usize = 3;
    let model = &world.model;
    if !model.is_available() || !model[host].is_healthy() {
        return Ok(Vec::new());
    }
    let marks = |peer: Host| fs::read(world[peer].disk.data().join("MARKS")).ok();
    let mut peers = model.hosts(State::is_healthy);
    peers.retain(|peer| *peer != host && marks(*peer).is_some());
    world.write()?;
    for _ in 0..SAVES {
        let before: Vec<_> = peers.iter().map(|peer| marks(*peer)).collect();
        for (peer, before) in peers.iter().zip(before) {
            let what = format!("{peer} to save the progress of its peers");
            eventually(&what, || {
                ensure(marks(*peer) != before, || "MARKS is unchanged".to_owned())
            })?;
        }
    }
    Ok(peers.into_iter().map(|peer| (peer, model[peer].disk_number)).collect())
}

/// Rebuilds a machine from one of its images. It boots at once, if the manual covers that.
pub(super) fn restore_image(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let model = &world.model;
    only_if(model.is_formed() && !model.is_upgrading)?;
    let is_candidate =
        |host: &Host| !world[*host].images.is_empty() && model.has_copy_besides(*host);
    let host = script.pick(model.voters().into_iter().filter(is_candidate))?;
    let image = world[host].images[script.pick(0..world[host].images.len())?].clone();
    let data =
        if world.deployment == Deployment::Named && !image.directory.join("IDENTITY").exists() {
            Data::Empty
        } else if image.recoveries < model.former_cluster_ids.len() {
            Data::Foreign
        } else if image.id == model[host].id {
            Data::RolledBack
        } else {
            Data::Obsolete
        };
    world.replace_disk(host, Some(&image.directory), data);
    world[host].enrollment = image.enrollment;
    for (peer, disk_number) in image.witnesses {
        world.model[host].witnesses[peer.0] = Some(disk_number);
    }
    if is_start_covered(world, host) { boot(world, host) } else { Ok(()) }
}
