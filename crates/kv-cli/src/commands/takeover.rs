//! `members takeover`, `members lost-writes` and `members rejoin`: the loss of a majority, and its return.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use futures::TryStreamExt as _;
use kv_client_core::{Client, Members, internals::Takeovers as _};
use kv_jsonl::{Object, exported};
use kv_types::Change;
use kv_types::takeover::{DataReport, MemberReport, TakeoverPlan};
use kv_units::Warning;
use kv_units::counted;

use super::members::{confirm, join_ids};
use crate::args::{Format, Global};
use crate::failure::Failure;
use crate::output::{Output, Print as _, escape, narrate};
use crate::progress::waiting;
use crate::time::format_time;

/// The least timeout of a step. Nodes restart, and the survivors wait 30 s for a source that has crashed.
const PATIENCE: Duration = Duration::from_secs(45);

/// Returns the members after the takeover, and their names.
pub(super) async fn take_over(
    global: &Global,
    kv: &Client,
    voters: Vec<String>,
) -> Result<(Members, BTreeMap<u64, String>), Failure> {
    let kv = patient(global, kv);
    let Some(plan) =
        waiting("looking for survivors", kv.plan_takeover(voters)).await.map_err(Failure::Read)?
    else {
        narrate("these nodes have already taken over");
        return Ok((
            kv.cluster().members().await.map_err(Failure::Read)?,
            kv.cluster().member_names().await,
        ));
    };
    show(&plan);
    confirm(global, &format!("take over with the voters {}", join_ids(&plan.voters))).await?;
    let members = waiting("taking over", kv.take_over(&plan)).await.map_err(Failure::Write)?;
    narrate(
        "the cluster accepts writes again; the other members are standbys until `kvctl members switch`",
    );
    let named = plan.members.iter().filter(|it| !it.name.is_empty());
    Ok((members, named.map(|it| (it.id, it.name.clone())).collect()))
}

fn show(plan: &TakeoverPlan) {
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
    Warning::UnfencedSite.print(
        "missing nodes that are only cut off keep serving their clients: stop or fence them first",
    );
}

pub(super) async fn lost_writes(global: &Global, kv: &Client) -> Result<(), Failure> {
    if !matches!(global.output, None | Some(Format::Json)) {
        return Err(Failure::usage("lost-writes always prints JSON lines", "omit -o"));
    }
    let (kv, mut output) = (patient(global, kv), Output::with_format(Format::Json));
    let members = find_superseded(&kv).await?;
    if members.is_empty() {
        return Err(Failure::refused(
            "no superseded node responds",
            "after a takeover, start the nodes that were lost, with their data and release 0.7.0 or later",
        ));
    }
    let is_compacted = |it: &DataReport| it.shared_revision < Some(it.oldest_revision);
    if members.iter().flat_map(|it| &it.data).any(|it| is_compacted(it)) {
        Warning::LostWrites.print("some of the writes were compacted, so their last values are listed by key, and deletions may be missing",
        );
    }
    let (mut changes, mut count) = (kv.lost_writes(&members), 0);
    while let Some(change) = changes.try_next().await.map_err(Failure::Read)? {
        output.line(&line(&change).to_line())?;
        count += 1;
    }
    output.flush()?;
    narrate(&counted(count, "lost write"));
    Ok(())
}

fn line(Change { revision, key, now, previous }: &Change) -> Object {
    let deletion = || {
        // So that an import skips it: the key may be a lock that somebody holds again.
        let lease = previous.iter().map(|it| it.lease).filter(|lease| *lease > 0);
        lease.fold(Object::new().with_bytes("key", key).with("deleted", true), |it, lease| {
            it.with("lease", lease)
        })
    };
    now.as_ref().map_or_else(deletion, exported).with("mod_revision", *revision)
}

pub(super) async fn rejoin(global: &Global, kv: &Client) -> Result<(), Failure> {
    let kv = patient(global, kv);
    let members = find_superseded(&kv).await?;
    if members.is_empty() {
        narrate("no node is waiting to rejoin");
        return Ok(());
    }
    if members.iter().flat_map(|it| &it.data).any(|it| it.shared_revision < Some(it.revision)) {
        Warning::LostWrites.print("this deletes writes that the cluster lacks: save them first, with `kvctl members lost-writes`",
        );
    }
    let ids = Vec::from_iter(members.iter().map(|it| it.id));
    confirm(global, &format!("discard the data of the nodes {}", join_ids(&ids))).await?;
    for member in &members {
        kv.rejoin(member.id).await.map_err(Failure::Write)?;
        narrate(&format!("{} is rejoining", label(member)));
    }
    Ok(())
}

/// Returns the superseded members that can be read, and warns of the others.
async fn find_superseded(kv: &Client) -> Result<Vec<MemberReport>, Failure> {
    let mut members =
        waiting("looking for superseded nodes", kv.superseded()).await.map_err(Failure::Read)?;
    for member in &members {
        match &member.data {
            Ok(data) => narrate(&format!("superseded  {}: {}", label(member), last_write(data))),
            Err(reason) => Warning::LostWrites.print(format!(
                "{} is left out, and may have further writes: {reason}",
                label(member)
            )),
        }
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
