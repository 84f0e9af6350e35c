//! The steps of a script.
//!
//! To add one, write a function and list it in [`ACTIONS`]. The function first states its preconditions with `only_if`
//! and makes its choices with [`Script::pick`], and only then changes the world and the model. The checks run after it.

pub(crate) mod backups;
mod boot;
mod damage;
mod faults;
mod hold;
mod maintenance;
mod members;
mod migration;

use crate::{deployment::Deployment, model::Host, outcome::Outcome, script::Script, world::World};

#[derive(Clone, Copy)]
pub(crate) struct Action {
    pub(crate) name: &'static str,
    /// The relative frequency among the actions that apply.
    pub(crate) weight: u64,
    /// Whether every seed uses it. Each seed omits about half of the others, so that the rest meet more often.
    pub(crate) is_basic: bool,
    pub(crate) run: fn(&mut World<'_>, &mut Script) -> Outcome,
}

const fn optional(
    name: &'static str,
    weight: u64,
    run: fn(&mut World<'_>, &mut Script) -> Outcome,
) -> Action {
    Action { name, weight, is_basic: false, run }
}

const fn basic(
    name: &'static str,
    weight: u64,
    run: fn(&mut World<'_>, &mut Script) -> Outcome,
) -> Action {
    Action { is_basic: true, ..optional(name, weight, run) }
}

pub(crate) const ACTIONS: &[Action] = &[
    basic("start", 24, boot::start),
    basic("take-image", 5, boot::take_image),
    basic("upgrade", 30, maintenance::upgrade),
    basic("roll-back", 6, maintenance::roll_back),
    basic("finish-upgrade", 20, maintenance::finish_upgrade),
    optional("restore-image", 14, boot::restore_image),
    optional("stop", 4, maintenance::stop),
    optional("transfer-leader", 3, maintenance::transfer_leader),
    optional("renew-certificate", 3, maintenance::renew_certificate),
    optional("bulk-write", 6, maintenance::bulk_write),
    optional("compact", 4, maintenance::compact),
    optional("set-limit", 8, maintenance::set_limit),
    optional("add", 6, members::add),
    optional("remove", 4, members::remove),
    optional("replace", 6, members::replace),
    optional("replace-elsewhere", 6, members::replace_elsewhere),
    optional("force-new-cluster", 2, members::force_new_cluster),
    basic("kill", 6, faults::kill),
    optional("wipe", 6, faults::wipe),
    optional("power-cut", 3, faults::power_cut),
    optional("freeze", 3, faults::freeze),
    optional(FILL_DISK, 5, faults::fill_disk),
    basic("free-disk", 8, faults::free_disk),
    optional("limit-link", 5, faults::limit_link),
    basic("hold", 6, hold::hold),
    optional(SET_CLOCK, 5, faults::set_clock),
    optional("damage-values", 8, damage::values),
    optional("lose-value", 2, damage::all_copies),
    optional("damage-table", 4, damage::table),
    optional("damage-log", 4, damage::log),
    basic("back-up", 8, backups::back_up),
    optional(BACK_UP_TO_BUCKET, 4, backups::back_up),
    optional("revert", 2, backups::revert),
    optional("drill", 2, backups::drill),
    optional("restore", 2, backups::restore),
    optional("migrate", 16, migration::round_trip),
];

/// The name of the action that needs small disks.
pub(crate) const FILL_DISK: &str = "fill-disk";
/// The name of the action that needs libfaketime.
pub(crate) const SET_CLOCK: &str = "set-clock";

/// The name of the action with which all backups of a run go to a bucket.
pub(crate) const BACK_UP_TO_BUCKET: &str = "back-up-to-bucket";

/// The first step of every script.
pub(crate) const CONFIGURE: Action = basic("configure", 0, configure);
/// A step that follows another one before the cluster has settled.
pub(crate) const INTERRUPT: Action = basic("interrupt", 0, faults::interrupt);

/// Chooses the deployment, the number of founders and their release.
fn configure(world: &mut World<'_>, script: &mut Script) -> Outcome {
    use Deployment::{Etcd, Ids, Named};
    world.deployment = script.pick([Named, Named, Ids, Etcd])?;
    world.founders = Host::all().take(script.pick([3, 3, 3, 3, 5])?).collect();
    world.model.is_upgrading = script.pick(["new", "new", "new", "old"])? == "old";
    for host in Host::all() {
        world.model[host].is_voter = world.founders.contains(&host);
        world.model[host].has_old_release = world.model.is_upgrading;
    }
    Ok(())
}
