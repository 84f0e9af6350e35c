//! Routine work of operators: stops, upgrades, certificates, history and limits.

use crate::{
    model::{Host, State},
    outcome::{Outcome, ensure, eventually, only_if},
    script::Script,
    world::{World, text},
};

/// Stops a node with SIGTERM. `status --restart` must know whether that costs the quorum.
pub(super) fn stop(world: &mut World<'_>, script: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    let host = script.pick(world.model.hosts(State::is_healthy))?;
    check_restart(world, host)?;
    world.stop(host)
}

fn check_restart(world: &World<'_>, host: Host) -> Outcome {
    let command = format!("status --restart {}", world.model[host].id.unwrap());
    if world.model.is_available_without(host) {
        return world.kvctl(&command).map(drop);
    }
    let output = world.try_kvctl(&command);
    Ok(ensure(!output.status.success(), || format!("the quorum needs {host}: {}", text(&output)))?)
}

pub(super) fn upgrade(world: &mut World<'_>, script: &mut Script) -> Outcome {
    install(world, script, false)
}

pub(super) fn roll_back(world: &mut World<'_>, script: &mut Script) -> Outcome {
    install(world, script, true)
}

/// Installs the old or the new release on a voter, and restarts its node if it is running.
fn install(world: &mut World<'_>, script: &mut Script, is_old: bool) -> Outcome {
    only_if(world.model.is_formed() && world.model.is_upgrading)?;
    let has_other_release = |it: &State| it.is_intact() && it.has_old_release != is_old;
    let host = script.pick(world.model.hosts(|it| has_other_release(it) && !it.is_full))?;
    world.model[host].has_old_release = is_old;
    if world.model[host].is_running {
        check_restart(world, host)?;
        world.stop(host)?;
        world.start(host)?;
    }
    Ok(())
}

pub(super) fn finish_upgrade(world: &mut World<'_>, _: &mut Script) -> Outcome {
    let blockers = world.model.count(|it| it.is_voter && (it.has_old_release || !it.is_healthy()));
    only_if(world.model.is_upgrading && blockers == 0)?;
    world.kvctl("upgrade finish --yes")?;
    world.model.is_upgrading = false;
    Host::all().for_each(|host| world.model[host].has_old_release = false);
    Ok(())
}

pub(super) fn transfer_leader(world: &mut World<'_>, script: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    let host = script.pick(world.model.hosts(State::is_healthy))?;
    world.kvctl(&format!("transfer-leader {}", world.model[host].id.unwrap())).map(drop)
}

/// Replaces the certificates of running nodes, which must start to use them.
pub(super) fn renew_certificate(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let hosts = script.pick_several(world.model.hosts(State::is_serving))?;
    let reloads = |host: Host| world[host].read_log().matches("use the new certificate").count();
    let before: Vec<usize> = hosts.iter().copied().map(reloads).collect();
    hosts.iter().for_each(|host| world.security.issue(*host));
    for (host, before) in hosts.into_iter().zip(before) {
        let what = format!("{host} to load its new certificate");
        eventually(&what, || {
            ensure(reloads(host) > before, || "it has logged nothing".to_owned())
        })?;
    }
    Ok(())
}

/// Overwrites more data than the log retains, so that a node that is down will need a snapshot.
pub(super) fn bulk_write(world: &mut World<'_>, _: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    world.overwrite(0..36)
}

/// Discards all history.
pub(super) fn compact(world: &mut World<'_>, _: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    world.kvctl(&format!("compact --yes {}", world.write()?)).map(drop)
}

/// Limits a prefix, whose usage is checked after every later step. A write beyond a limit must have no effect.
pub(super) fn set_limit(world: &mut World<'_>, script: &mut Script) -> Outcome {
    only_if(world.model.is_available())?;
    let prefix = script.pick(["ledger/", "ledger/etcd/", "bulk/"])?;
    world.kvctl(&format!("limit set --prefix {prefix} --size 1GiB --keys 1000000"))?;
    world.kvctl("limit set --prefix closed/ --keys 0")?;
    eventually("a write beyond a limit to be refused", || {
        let output = world.try_kvctl("put closed/key value");
        ensure(text(&output).contains("limit_exceeded"), || text(&output))
    })
}
