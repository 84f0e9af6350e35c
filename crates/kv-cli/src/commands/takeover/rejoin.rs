//! `members rejoin`: replaces the data of the superseded nodes, one at a time.

use std::time::{Duration, Instant};

use kv_client::{
    Client,
    admin::ClusterStatus,
    tools::{Takeovers as _, witnesses},
};
use kv_types::{Role, takeover::MemberReport, units::show_duration};

use super::lost_writes::{compare_access, doubt_about};
use super::{find_superseded, label, patient};
use crate::args::Global;
use crate::failure::Failure;
use crate::output::{escape, narrate};
use crate::progress::waiting;
use crate::{ask::confirm_change, output::join_ids};

const POLL: Duration = Duration::from_millis(200);

pub(in crate::commands) async fn rejoin(
    global: &Global,
    kv: &Client,
    named: &[String],
    wait: Duration,
) -> Result<(), Failure> {
    let kv = patient(global, kv);
    let mut members = select(find_superseded(&kv).await?, named)?;
    if members.is_empty() {
        narrate("no node is waiting to rejoin");
        return Ok(());
    }
    let ids = join_ids(&Vec::from_iter(members.iter().map(|it| it.id)));
    let question = match has_lost_changes(&kv, &members).await? {
        true => {
            narrate(
                "these nodes have changes that the cluster lacks: save them first, with `kvctl members lost-writes`",
            );
            format!("discard the data of the nodes {ids}, with those changes")
        }
        false => format!("discard the data of the nodes {ids}"),
    };
    if let Some(doubt) = doubt_about(&members) {
        narrate(doubt);
    }
    confirm_change(global, &question).await?;
    if named.is_empty() {
        // An earlier run may have been interrupted.
        let is_whole = |status: &ClusterStatus, _index| {
            status.nodes.iter().flat_map(|it| &it.status).all(|it| it.role != Role::Quarantined)
        };
        wait_for(&kv, "another node", wait, is_whole).await?;
    }
    // The most complete record of the old site goes last.
    members.sort_by_key(|it| it.data.as_ref().ok().map(|data| data.log_end));
    for member in &members {
        kv.rejoin(member.id).await.map_err(Failure::Write)?;
        narrate(&format!("{} is rejoining", label(member)));
        wait_for(&kv, &label(member), wait, |status, index| {
            status.rules().keeps_up(member.id, index)
        })
        .await?;
        narrate(&format!("{} has caught up", label(member)));
    }
    Ok(())
}

fn select(mut members: Vec<MemberReport>, named: &[String]) -> Result<Vec<MemberReport>, Failure> {
    let is_called = |member: &MemberReport, name: &String| {
        member.name == *name || member.id.to_string() == *name
    };
    if let Some(name) = named.iter().find(|name| !members.iter().any(|it| is_called(it, name))) {
        return Err(Failure::refused(
            format!(
                "no superseded node has the id or name {}; nothing was changed",
                escape(name.as_bytes())
            ),
            "`kvctl status` shows the state of each member",
        ));
    }
    members.retain(|it| named.is_empty() || named.iter().any(|name| is_called(it, name)));
    Ok(members)
}

/// Returns whether the cluster lacks a change that `members` have, or may. Names those to users, roles and limits.
async fn has_lost_changes(kv: &Client, members: &[MemberReport]) -> Result<bool, Failure> {
    let mut has_lost = false;
    for (id, data) in witnesses(members) {
        let changes = match kv.lost_access(id).await {
            Ok(None) => Vec::new(),
            Ok(Some(old)) => compare_access(kv, old).await?,
            Err(error) => vec![format!("users, roles or limits may have changed: {error}")],
        };
        changes
            .iter()
            .for_each(|change| narrate(&format!("at the old site, {}", escape(change.as_bytes()))));
        has_lost |= !changes.is_empty() || data.shared_revision < Some(data.revision);
    }
    Ok(has_lost)
}

/// Waits until `who` has caught up. `is_ready` gets the status, and the commit index of the one before.
async fn wait_for(
    kv: &Client,
    who: &str,
    limit: Duration,
    is_ready: impl Fn(&ClusterStatus, u64) -> bool,
) -> Result<(), Failure> {
    let (began, mut index) = (Instant::now(), u64::MAX);
    let poll = async {
        loop {
            let status = kv.cluster().report().await;
            if status.leader.is_some() && is_ready(&status, index) {
                return Ok(());
            }
            if began.elapsed() >= limit {
                narrate(&format!(
                    "error: {who} has not caught up within {}; the remaining nodes keep their data",
                    show_duration(limit)
                ));
                narrate("hint: see `kvctl status`, and run the command again");
                return Err(Failure::Problem);
            }
            index = status.rules().commit_index();
            tokio::time::sleep(POLL).await;
        }
    };
    waiting(&format!("waiting for {who} to catch up"), poll).await
}
