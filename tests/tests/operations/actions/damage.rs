//! Flipped bits. As long as every value has an intact copy, the cluster must repair itself.

use crate::{
    disk::damage_file,
    ledger::{noise, value_of},
    model::{Data, Host, State},
    outcome::{Outcome, block_on, ensure, eventually, only_if},
    procedures::{FOLDERS, initial_key},
    script::Script,
    world::World,
};

/// Damages a value on each of several nodes at once, in a table or in a blob file. The next check reads them all.
pub(super) fn values(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let model = &world.model;
    only_if(model.is_available())?;
    let healthy = model.hosts(State::is_healthy);
    let mut targets = Vec::new();
    for host in script.pick_several(healthy.clone())? {
        let folder = script.pick(0..FOLDERS)?;
        let number = if script.pick(["table", "blob"])? == "blob" { 20 } else { 21 };
        targets.push((host, folder, number));
    }
    for (_, folder, _) in &targets {
        // A damaged block of a table takes the references to its blobs with it.
        let is_spared = |other| !targets.iter().any(|it| (it.0, it.1) == (other, *folder));
        only_if(healthy.iter().any(|it| is_spared(*it) && model[*it].is_reliable()))?;
    }
    for (host, folder, number) in targets {
        damage_value(world, host, &value_of(&initial_key(folder, number)))?;
    }
    Ok(())
}

fn damage_value(world: &World<'_>, host: Host, value: &[u8]) -> Outcome {
    eventually(&format!("{host} to flush a value"), || {
        ensure(world[host].disk.damage_value(value), || "no file has it".to_owned())
    })
}

/// Damages every copy of a large value. The error must name its range, the other keys must stay readable, and the
/// manual's way out must work: delete the key, and compact.
pub(super) fn all_copies(world: &mut World<'_>, _: &mut Script) -> Outcome {
    let (model, voters) = (&world.model, world.model.voters());
    only_if(model.count(|it| it.is_healthy() && it.is_reliable()) == voters.len())?;
    let key = format!("doomed/{}", world.write()?);
    let (client, value) = (world.client(&voters), noise(&key, 4 << 10));
    eventually("a write", || {
        block_on(client.put(key.clone(), value.clone())).map_err(|it| it.to_string())
    })?;
    world.overwrite(0..2)?;
    voters.iter().try_for_each(|host| damage_value(world, *host, &value))?;

    for host in voters {
        let client = world.client(&[host]);
        // A node may still have the value in its log.
        let is_right =
            eventually(&format!("{host} to name the damaged keys"), || {
                match block_on(client.get(key.clone())) {
                    Ok(found) => Ok(found.is_some_and(|it| it.value == value)),
                    Err(error) => {
                        ensure(error.to_string().contains("this affects the key"), || {
                            error.to_string()
                        })
                        .map(|()| true)
                    }
                }
            })?;
        ensure(is_right, || format!("{host} has returned a wrong value for {key}"))?;
        let other = || block_on(client.get(initial_key(0, 20))).map_err(|it| it.to_string());
        eventually(&format!("{host} to read another key"), other)?;
    }
    world.kvctl(&format!("del {key}"))?;
    super::backups::drop_hold(world)?;
    world.kvctl(&format!("compact --yes {}", world.write()?)).map(drop)
}

/// Damages any byte of a table or a blob file. It may be in history, which only a compaction or a snapshot reads.
pub(super) fn table(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let model = &world.model;
    only_if(model.count(|it| it.has_latent_damage) == 0)?;
    let healthy = model.hosts(State::is_healthy).into_iter();
    let host = script.pick(healthy.filter(|host| model.is_available_without(*host)))?;
    let (which, percent) = (script.pick(0..100)?, script.pick(0..=100)?);
    eventually(&format!("{host} to write a table"), || {
        let files = world[host].disk.files("store", "sst");
        let file = files.get(which * files.len() / 100);
        ensure(file.is_some_and(|it| damage_file(it, percent)), || "it has none".to_owned())
    })?;
    world.model[host].has_latent_damage = true;
    Ok(())
}

/// Kills a node, damages any byte of its log, and starts it again.
pub(super) fn log(world: &mut World<'_>, script: &mut Script) -> Outcome {
    let model = &world.model;
    let can_recover = |host: &_| model.is_available_without(*host) && model.has_copy_besides(*host);
    let host = script.pick(model.hosts(State::is_healthy).into_iter().filter(can_recover))?;
    let (which, percent) = (script.pick(0..100)?, script.pick(0..=100)?);
    world.kill(host);
    let files = world[host].disk.files("raft-log", "wal");
    let mut from_chosen = files.iter().cycle().skip(which * files.len() / 100).take(files.len());
    ensure(from_chosen.any(|it| damage_file(it, percent)), || format!("{host} has no log"))?;
    world.model[host].data = Data::DamagedLog;
    world.start(host)
}
