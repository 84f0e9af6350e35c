//! Failures of processes, disks, links and clocks.

use std::{thread, time::Duration};

use tests::network::Rate;

use crate::{
    model::{Data, State},
    outcome::{Outcome, only_if},
    script::Script,
    world::World,
};

pub(super) fn kill(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let host = script.pick(world.model.hosts(|it| it.is_running))?;
    world.kill(host);
    Ok(())
}

/// Kills several nodes at once, and starts them again.
pub(super) fn power_cut(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let hosts = script.pick_several(world.model.hosts(State::is_serving))?;
    hosts.iter().for_each(|host| world.kill(*host));
    hosts.iter().try_for_each(|host| world.start(*host))
}

/// Kills and restarts a node while the cluster is still reacting to the previous step.
pub(super) fn interrupt(world: &mut World<'_>, script: &mut Script) -> Outcome {
    // An election could give a vote to a node that does not know yet what it has lost.
    only_if(world.model.is_formed() && world.model.count(State::is_suspect) == 0)?;
    let host = script.pick(world.model.hosts(|it| it.is_running))?;
    let delay_ms = script.pick([0, 30, 100, 300, 1_000])?;
    thread::park_timeout(Duration::from_millis(delay_ms));
    world.kill(host);
    world.start(host)
}

/// Freezes a node until the others have written without it.
pub(super) fn freeze(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let serving = world.model.hosts(State::is_serving).into_iter();
    let host = script.pick(serving.filter(|host| world.model.is_available_without(*host)))?;
    world[host].process.as_ref().unwrap().freeze();
    world.model[host].is_running = false;
    world.write()?;
    world.model[host].is_running = true;
    world[host].process.as_ref().unwrap().thaw();
    Ok(())
}

/// Kills a node, and empties its disk.
pub(super) fn wipe(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let hosts = world.model.hosts(|it| it.is_voter && it.data != Data::Empty).into_iter();
    let host = script.pick(hosts.filter(|host| world.model.has_copy_besides(*host)))?;
    world.wipe(host);
    Ok(())
}

/// Fills a disk completely, or leaves a part of the node's reserve.
pub(super) fn fill_disk(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let host = script.pick(world.model.hosts(State::is_healthy))?;
    let spare_mib: u64 = script.pick([0, 0, 1, 3])?;
    world[host].disk.fill(spare_mib << 20);
    world.model[host].is_full = true;
    Ok(())
}

pub(super) fn free_disk(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let host = script.pick(world.model.hosts(|it| it.is_full))?;
    world[host].disk.free();
    world.model[host].is_full = false;
    Ok(())
}

/// Limits the link to a machine, in Mbit/s. That only slows the cluster down, so the quorum does not change.
pub(super) fn limit_link(world: &mut World<'_>, script: &mut Script) -> Outcome {
    only_if(world.model.is_formed())?;
    let host = script.pick(world.model.voters())?;
    world[host].link().incoming.set(Rate::Megabits(script.pick([2, 2, 8, 25])?));
    world.model[host].has_slow_link = true;
    Ok(())
}

/// Sets a machine's wall clock, in hours from the true time, and within the validity of the certificates.
pub(super) fn set_clock(world: &mut World<'_>, script: &mut Script) -> Outcome {
    only_if(world.model.is_formed())?;
    let host = script.pick(world.model.voters())?;
    let current = world.model[host].clock_offset_hours;
    let hours = script.pick([-12, 0, 2, 24 * 60].into_iter().filter(|it| *it != current))?;
    world[host].set_clock(hours);
    world.model[host].clock_offset_hours = hours;
    Ok(())
}
