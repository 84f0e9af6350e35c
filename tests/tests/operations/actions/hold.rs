//! Holds a combination of faults in place, checks the service while they last, and lifts them.

use std::{sync::Arc, time::Duration};

use kv_types::StorageState;
use tests::{
    network::Rate,
    shim::{Files, HANG},
};

use crate::{
    checks::lasting::{self, BOUND, Clients, SLOW_MEGABITS},
    model::{Host, State},
    outcome::{Outcome, block_on, ensure, eventually, only_if, within},
    promise::{Fault, Faults},
    script::Script,
    world::World,
};

const SLOW: Rate = Rate::Megabits(SLOW_MEGABITS);
/// The time that a slow disk takes for a sync. It exceeds `raft.disk-stall` and the timeout of a request.
const SLOW_SYNC: Duration = Duration::from_secs(3);
/// A slow leader does not give way to a node that has led within this time.
const RECENT_LEADERSHIP: Duration = Duration::from_secs(10);
/// A node that has given way this often backs off for longer than [`RECENT_LEADERSHIP`].
const SLOW_SPELLS_MAX: usize = 2;

pub(super) fn hold(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let faults = choose(world, script)?;
    // A restart would close the clients' connections, so it comes first.
    impose(world, &faults.only(|it| it == Fault::StaleName))?;
    if faults.any(Fault::slows_link) && faults.sound(&world.model).len() >= world.model.majority() {
        eventually("a lasting leader", || {
            let age = world.load.history.lock().term_age();
            ensure(age >= RECENT_LEADERSHIP, || format!("the term began {age:?} ago"))
        })?;
    }
    let clients = Clients::connect(world, faults.sound(&world.model))?;
    impose(world, &faults.only(Fault::slows_link))?;
    let leader = if faults.allow_writes(&world.model) {
        let leader = leader(world, &faults, |_| true)?;
        impose(world, &faults.only(|it| it.impairs_disk() || it.silences()))?;
        leader
    } else {
        end_writes(world, &faults)?
    };
    let promise = faults.promise(&world.model, leader);
    let checked = lasting::check(world, &clients, &faults, promise);
    Host::all()
        .for_each(|it| world[it].note(&format!("{leader} led; the promise was {promise:?}")));
    checked?;
    lift(world, &faults);
    world.model.slowed.extend(faults.only(Fault::slows_link).0.iter().map(|(host, _)| *host));
    world.model.had_slow_disk |= faults.any(|it| matches!(it, Fault::SlowDisk | Fault::HungDisk));
    Ok(())
}

/// Chooses the faults. They spare a node, through which the clients connect.
fn choose(world: &World<'_>, script: &mut Script) -> Outcome<Faults> {
    let model = &world.model;
    only_if(model.is_available() && !model.is_upgrading)?;
    // A repair needs peers that the faults may take away.
    only_if(model.count(|it| it.is_suspect() || it.has_latent_damage) == 0)?;
    let (mut hosts, mut faults) = (model.hosts(State::is_healthy), Faults::default());
    for _ in 0..script.pick([1, 2, 2, 3, 3].into_iter().filter(|it| *it < hosts.len()))? {
        let host = script.pick(hosts.clone())?;
        hosts.retain(|it| *it != host);
        let spells = model.slowed.iter().filter(|it| **it == host).count();
        let is_possible = |fault: &Fault| match fault {
            _ if fault.slows_link() && spells >= SLOW_SPELLS_MAX => false,
            Fault::SlowOut | Fault::SlowIn | Fault::SlowLink | Fault::Mute | Fault::Deaf => {
                !model[host].has_slow_link
            }
            Fault::FullDisk => world.equipment.small_disks,
            // Of any two members, one must be able to resolve the other.
            Fault::StaleName => world.deployment.has_host_names() && !faults.any(|it| it == *fault),
            Fault::Frozen | Fault::SlowDisk | Fault::HungDisk => true,
        };
        let fault = script.pick(Fault::ALL.into_iter().filter(is_possible))?;
        faults.0.push((host, fault));
    }
    Ok(faults)
}

/// Impairs one disk after another, then silences nodes between two writes. Returns the leader at that time.
///
/// No reads are promised if two nodes fail during one write, and no renewals under a leader that has yet to commit. The
/// cluster therefore gets to adapt to each disk.
fn end_writes(world: &mut World<'_>, faults: &Faults) -> Outcome<Host> {
    let (sound, mut imposed) = (faults.sound(&world.model), Faults::default());
    for (host, fault) in faults.only(Fault::impairs_disk).0 {
        if !imposed.allow_writes(&world.model) {
            // A failed write shows the leader that the previous disk is of no use to a successor either.
            lasting::write_fails(world, &sound);
        }
        impose(world, &Faults(vec![(host, fault)]))?;
        imposed.0.push((host, fault));
        if fault == Fault::FullDisk {
            within(BOUND, &format!("{host} to notice its full disk"), || {
                let status = world[host].status()?;
                ensure(status.storage == StorageState::Full, || format!("{status:?}"))
            })?;
        }
        if imposed.allow_writes(&world.model) {
            leader(world, faults, |it| !imposed.has(it, Fault::impairs_disk))?;
            lasting::expect_writes(world, &sound)?;
        }
    }
    let load = Arc::clone(&world.load);
    let _paused = faults.any(Fault::silences).then(|| block_on(load.pause()));
    let leader = leader(world, faults, |_| true)?;
    impose(world, &faults.only(Fault::silences))?;
    Ok(leader)
}

/// Waits until a sound node follows a leader that `is_fit`.
fn leader(world: &mut World<'_>, faults: &Faults, is_fit: impl Fn(Host) -> bool) -> Outcome<Host> {
    let witness = faults.sound(&world.model)[0];
    within(BOUND, "a leader that can commit", || {
        let id = world[witness].status()?.leader.ok_or("there is none")?;
        let leader = world.model.hosts(|it| it.is_serving() && it.id == Some(id)).pop();
        leader.filter(|it| is_fit(*it)).ok_or_else(|| format!("node {id} leads"))
    })
}

fn impose(world: &mut World<'_>, faults: &Faults) -> Outcome {
    for &(host, fault) in &faults.0 {
        let machine = &world[host];
        machine.note(&format!("{fault} begins"));
        match fault {
            Fault::SlowOut => machine.link().outgoing.set(SLOW),
            Fault::SlowIn => machine.link().incoming.set(SLOW),
            Fault::SlowLink => {
                machine.link().outgoing.set(SLOW);
                machine.link().incoming.set(SLOW);
            }
            Fault::Mute => machine.link().outgoing.set(Rate::Blocked),
            Fault::Deaf => machine.link().incoming.set(Rate::Blocked),
            Fault::Frozen => machine.process.as_ref().unwrap().freeze(),
            Fault::FullDisk => machine.disk.fill(0),
            Fault::SlowDisk => machine.shim.delay_syncs(Files::All, SLOW_SYNC),
            Fault::HungDisk => machine.shim.delay_syncs(Files::All, HANG),
            Fault::StaleName => {
                world.kill(host);
                world[host].change_address();
                world.start(host)?;
            }
        }
    }
    Ok(())
}

fn lift(world: &World<'_>, faults: &Faults) {
    for &(host, fault) in &faults.0 {
        let machine = &world[host];
        match fault {
            Fault::SlowOut | Fault::SlowIn | Fault::SlowLink | Fault::Mute | Fault::Deaf => {
                machine.link().restore()
            }
            Fault::Frozen => machine.process.as_ref().unwrap().thaw(),
            Fault::FullDisk => machine.disk.free(),
            Fault::SlowDisk | Fault::HungDisk => machine.shim.restore_disk(),
            Fault::StaleName => world.publish_address(host),
        }
    }
}
