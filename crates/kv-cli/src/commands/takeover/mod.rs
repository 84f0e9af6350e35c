//! `members takeover`, `members lost-writes` and `members rejoin`: the loss of a majority, and its return.

mod lost_writes;
mod rejoin;

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use kv_client::{Client, admin::Members, tools::Takeovers as _};
use kv_types::{
    takeover::{DataReport, Leases, MemberReport, TakeoverPlan},
    units::Warning,
};

pub(super) use self::{lost_writes::lost_writes, rejoin::rejoin};
use super::builder;
use crate::args::Global;
use crate::ask::confirm_change;
use crate::failure::Failure;
use crate::output::{Print as _, escape, join_ids, narrate};
use crate::progress::waiting;
use crate::time::format_time;

/// The least timeout of a step. Nodes restart, and the survivors wait 30 s for a source that has crashed.
const PATIENCE: Duration = Duration::from_secs(45);

/// Returns the members after the takeover, and their names.
pub(super) async fn take_over(
    global: &Global,
    kv: &Client,
    voters: Vec<String>,
    keep_leases: bool,
) -> Result<(Members, BTreeMap<u64, String>), Failure> {
    let kv = patient(global, kv);
    let Some(plan) =
        waiting("looking for survivors", kv.plan_takeover(voters)).await.map_err(Failure::Read)?
    else {
        kv.prove_writable().await.map_err(Failure::Write)?;
        narrate("these nodes have already taken over");
        return Ok((
            kv.cluster().members().await.map_err(Failure::Read)?,
            kv.cluster().member_names().await,
        ));
    };
    if !keep_leases && !plan.can_end_leases {
        return Err(Failure::refused(
            "a survivor runs release 0.7.0, which cannot end leases, so a lock could get two holders; nothing was changed",
            "upgrade the survivors; or pass --keep-leases, and restart all programs that hold locks",
        ));
    }
    // This machine may reach members that are not among its endpoints.
    let witness = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    let check_fenced =
        async || waiting("looking for the missing nodes", witness.check_fenced(&plan)).await;
    check_fenced().await.map_err(Failure::Write)?;
    let leases = if keep_leases { Leases::Keep } else { Leases::End };
    show(&plan, leases);
    if !global.yes {
        confirm_change(global, &format!("take over with the voters {}", join_ids(&plan.voters)))
            .await?;
        check_fenced().await.map_err(Failure::Write)?;
    }
    let members =
        waiting("taking over", kv.take_over(&plan, leases)).await.map_err(Failure::Write)?;
    narrate(
        "the cluster accepts writes again; the other members are standbys until `kvctl members switch`",
    );
    show_remaining(&plan, &members);
    let named = plan.members.iter().filter(|it| !it.name.is_empty());
    Ok((members, named.map(|it| (it.id, it.name.clone())).collect()))
}

fn show(plan: &TakeoverPlan, leases: Leases) {
    for member in &plan.members {
        narrate(&match &member.data {
            Ok(data) => format!("survivor  {}: {}", label(member), last_write(data)),
            Err(reason) => format!("missing   {}: {reason}", label(member)),
        });
    }
    // The source has all that the others have.
    let age_ms = plan.members.iter().filter_map(|it| it.data.as_ref().ok()?.age_ms).min();
    let period = age_ms.map_or("after its last one".to_owned(), |it| {
        format!("in the last {} s", it.div_ceil(1_000))
    });
    narrate(&format!(
        "node {} has the most recent data; writes that were acknowledged {period} may be lost",
        plan.source
    ));
    if !plan.voters.contains(&plan.source) {
        let voters = join_ids(&plan.voters).replace(',', "");
        narrate(&format!(
            "it votes too at first; if this command is interrupted, finish with `kvctl members switch {voters}`"
        ));
    }
    for (id, reason) in &plan.delayed {
        narrate(&format!("node {id} {reason}, so it gets its vote once it is ready"));
    }
    narrate(match leases {
        Leases::End => {
            "existing leases cannot be renewed, so their keys expire and their holders lose their locks; --keep-leases keeps them"
        }
        Leases::Keep => {
            "existing leases continue, so restart all programs that hold locks: a lock can have two holders until then"
        }
    });
    Warning::UnfencedSite.print(
        "missing nodes that are only cut off keep serving their clients: stop or fence them first",
    );
}

/// Names the voters of the plan that have yet to be promoted.
fn show_remaining(plan: &TakeoverPlan, members: &Members) {
    let waits = |id: &&u64| members.members.iter().any(|it| it.id == **id && !it.voter);
    let waiting = Vec::from_iter(plan.voters.iter().filter(waits).copied());
    if waiting.is_empty() {
        return;
    }
    narrate(&format!(
        "not ready to vote yet: {}; the leader promotes each once it has caught up",
        join_ids(&waiting)
    ));
    if !plan.voters.contains(&plan.source) {
        let voters = join_ids(&plan.voters).replace(',', "");
        narrate(&format!(
            "node {} votes until you finish with `kvctl members switch {voters} --wait 1h`",
            plan.source
        ));
    }
}

/// Returns the superseded members that can be read, and names the others.
async fn find_superseded(kv: &Client) -> Result<Vec<MemberReport>, Failure> {
    let mut members =
        waiting("looking for superseded nodes", kv.superseded()).await.map_err(Failure::Read)?;
    for member in &members {
        narrate(&match &member.data {
            Ok(data) => format!("superseded  {}: {}", label(member), last_write(data)),
            Err(reason) => format!("left out    {}: {reason}", label(member)),
        });
    }
    members.retain(|it| it.data.is_ok());
    Ok(members)
}

fn patient(global: &Global, kv: &Client) -> Client {
    kv.with_timeout(global.timeout.max(PATIENCE))
}

fn label(MemberReport { id, name, .. }: &MemberReport) -> String {
    if name.is_empty() {
        format!("node {id}")
    } else {
        format!("node {id} ({})", escape(name.as_bytes()))
    }
}

fn last_write(&DataReport { revision, written_ms, .. }: &DataReport) -> String {
    match written_ms {
        0 => format!("revision {revision}"),
        _ => format!(
            "revision {revision}, written at {}",
            format_time(UNIX_EPOCH + Duration::from_millis(written_ms))
        ),
    }
}
