//! Changes of the membership, by the manual's procedures.

use crate::{
    checks,
    deployment::Deployment,
    model::{Data, Host, State},
    outcome::{Outcome, only_if},
    procedures,
    script::Script,
    world::World,
};

/// Adds a machine. A named node may bring the disk that it had when it was removed.
pub(super) fn add(world: &mut World<'_>, script: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    let host = script.pick(world.model.hosts(|it| !it.is_voter))?;
    let state = world.model[host];
    let can_reuse = state.data == Data::Obsolete && !state.is_full && !state.has_latent_damage;
    if !(world.deployment == Deployment::Named
        && can_reuse
        && script.pick(["empty", "used"])? == "used")
    {
        world.wipe(host);
    }
    procedures::add(world, host)
}

pub(super) fn remove(world: &mut World<'_>, script: &mut Script) -> Outcome {
    only_if(world.model.is_available() && world.model.voters().len() > 2)?;
    let host = script.pick(dispensable(world))?;
    procedures::remove(world, host)
}

/// Replaces a voter with a new member at the same address.
pub(super) fn replace(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let candidates = dispensable(world).into_iter();
    let host = script.pick(candidates.filter(|host| world.model.is_available_without(*host)))?;
    procedures::replace(world, host)
}

/// Replaces a voter with a new member at another address, in one change of the membership.
pub(super) fn replace_elsewhere(world: &mut World<'_>, script: &mut Script) -> Outcome {
    only_if(world.model.is_available() && world.deployment != Deployment::Named)?;
    let old = script.pick(dispensable(world))?;
    let new = script.pick(world.model.hosts(|it| !it.is_voter))?;
    let id = procedures::add_learner(world, new)?;
    world.kvctl(&format!("members replace {} {id} --wait 10s", world.model[old].id.unwrap()))?;
    procedures::retire(world, old)?;
    world.model[new].is_voter = true;
    checks::wait_for_voter(world, new, 0)
}

/// Returns the voters without which the others are a working cluster.
fn dispensable(world: &World<'_>) -> Vec<Host> {
    let model = &world.model;
    let is_dispensable = |host: &Host| {
        model.with(*host, |it| it.is_voter = false).is_available() && model.has_copy_besides(*host)
    };
    model.voters().into_iter().filter(is_dispensable).collect()
}

/// Forces a new cluster from any node with data, even one that is behind, and grows it to its former size.
pub(super) fn force_new_cluster(world: &mut World<'_>, script: &mut Script) -> Outcome {
    // It always applies and takes long, so it would crowd out the other actions.
    only_if(world.model.former_cluster_ids.len() < 2)?;
    let survivor = script.pick(world.model.hosts(State::is_reliable))?;
    let others = world.model.with(survivor, |it| it.is_voter = false).voters();
    procedures::force_new_cluster(world, survivor)?;
    let is_listed = world.founders.contains(&survivor);
    if world.deployment == Deployment::Etcd && is_listed {
        // Their supervisors restart the emptied members with unchanged flags. They can only notice a survivor that those list.
        others.iter().try_for_each(|host| world.start(*host))?;
        checks::settle(world)?;
    }
    for host in others {
        procedures::add(world, host)?;
        checks::settle(world)?;
    }
    Ok(())
}
