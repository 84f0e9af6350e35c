//! `status --restart N`: checks whether a node can be restarted without interrupting service.
//!
//! It can if the other voters include a healthy quorum that reaches the current commit index within a second. A voter
//! that lags further behind would block all writes until it has caught up.

use std::time::{Duration, Instant};

use kv_client::{Client, admin::ClusterStatus};
use kv_formats::jsonl::Object;
use kv_types::health::Restart;
use tokio::time::sleep;

use super::catch_up::{POLL, await_catch_up};
use super::overview::{DIVERGED, is_misaddressed};
use crate::args::{Format, Member};
use crate::failure::Failure;
use crate::output::{Output, escape};
use crate::progress::Progress;

/// The result of the check, with its reason.
#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    Safe(String),
    Unsafe(String),
}

/// Prints the verdict for `node`. With `wait`, polls until a restart is safe.
pub(super) async fn restart(
    output: &mut Output,
    kv: &Client,
    node: &Member,
    wait: Option<Duration>,
) -> Result<(), Failure> {
    let until = wait.map(|wait| Instant::now() + wait);
    let progress = Progress::new(None);
    let (node, verdict) = loop {
        let (id, verdict) = check_restart(kv, node).await?;
        let is_final = matches!(verdict, Verdict::Safe(_));
        if is_final || until.is_none_or(|until| Instant::now() + POLL >= until) {
            break (id, verdict);
        }
        if let Verdict::Unsafe(reason) = &verdict {
            progress.wait(reason);
        }
        sleep(POLL).await;
    };
    drop(progress);
    let (is_safe, words, reason) = match &verdict {
        Verdict::Safe(reason) => (true, "safe", reason),
        Verdict::Unsafe(reason) => (false, "not now", reason),
    };
    output.line(&match output.format() {
        Format::Json => Object::new()
            .with("id", node)
            .with("safe", is_safe)
            .with("reason", reason.as_str())
            .to_line(),
        Format::Plain | Format::Raw | Format::Table => format!("{words}: {reason}"),
    })?;
    output.flush()?;
    if is_safe { Ok(()) } else { Err(Failure::Problem) }
}

/// Gives the other voters time to reach the initial commit index.
async fn check_restart(kv: &Client, member: &Member) -> Result<(u64, Verdict), Failure> {
    let first = kv.cluster().status().await.map_err(Failure::Read)?;
    let (found, shown) = match member {
        Member::Id(id) => (first.nodes.iter().find(|it| it.id == Some(*id)), id.to_string()),
        Member::Name(name) => {
            (first.nodes.iter().find(|it| it.name.as_ref() == Some(name)), escape(name.as_bytes()))
        }
    };
    let Some(node) = found.and_then(|it| it.id) else {
        let hint = "`kvctl members list` shows all members";
        return Err(Failure::usage(format!("node {shown} is not a member of the cluster"), hint));
    };
    let index = first.rules().commit_index();
    let is_safe = |it: &ClusterStatus| matches!(without(it, node, index), Verdict::Safe(_));
    Ok((node, without(&await_catch_up(kv, first, is_safe).await, node, index)))
}

/// Words the verdict on whether the other voters include a quorum whose logs reach `index`.
fn without(status: &ClusterStatus, node: u64, index: u64) -> Verdict {
    let rules = status.rules();
    Verdict::Unsafe(match rules.restart(node, index) {
        Restart::Safe { quorum } => {
            let quorum: Vec<String> = quorum.iter().map(ToString::to_string).collect();
            let transfer = match status.leader == Some(node) {
                true => format!("; node {node} leads and hands over first"),
                false => String::new(),
            };
            return Verdict::Safe(format!("{} keep the quorum{transfer}", listed(&quorum)));
        }
        Restart::NoLeader => "the cluster has no leader".to_owned(),
        Restart::Diverged => DIVERGED.to_owned(),
        Restart::Behind { id, entries } => {
            format!("node {id} lacks {entries} entries; try again soon")
        }
        Restart::Unhealthy { id } => describe_unhealthy(status, id),
        Restart::TooFewVoters => {
            format!("of {} voters {} are needed", status.voters().count(), rules.quorum_size())
        }
    })
}

fn describe_unhealthy(status: &ClusterStatus, id: u64) -> String {
    let report = status.nodes.iter().find(|it| it.id == Some(id));
    match report.map(|it| (it, &it.status)) {
        Some((it, Ok(_))) if status.is_node_healthy(it) => {
            format!("node {id} does not follow the leader; try again soon")
        }
        Some((_, Ok(_))) | None => format!("node {id} has a problem: kvctl doctor"),
        Some((it, Err(_))) if it.is_up() => {
            format!("the progress of node {id} is unknown: add it to --endpoints")
        }
        Some((it, Err(problem))) if is_misaddressed(it) => {
            format!("node {id}: {}", escape(problem.as_bytes()))
        }
        Some((_, Err(_))) => format!("node {id} does not answer: start it first"),
    }
}

/// Joins ids as `1`, `1 and 3` or `1, 3 and 4`.
fn listed(ids: &[String]) -> String {
    match ids {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use kv_client::tools::from_statuses;
    use kv_types::{NodeStatus, Role, StorageState};

    use super::*;
    use crate::fake_status::status;

    /// Returns four voters led by node 1, with these last indexes; `None` if the node does not respond.
    fn cluster(ends: [Option<u64>; 4]) -> ClusterStatus {
        from_statuses((1..).zip(ends).map(|(id, end)| {
            let role = if id == 1 { Role::Leader } else { Role::Follower };
            let node = |last_index| NodeStatus { last_index, ..status(id, role, 5, Some(1)) };
            (id, end.map(node))
        }))
    }

    #[test]
    fn restart_requires_an_up_to_date_quorum() {
        let all = cluster([Some(900), Some(900), Some(901), Some(900)]);
        assert_eq!(without(&all, 2, 900), Verdict::Safe("1, 3 and 4 keep the quorum".to_owned()));
        let leader = "2, 3 and 4 keep the quorum; node 1 leads and hands over first".to_owned();
        assert_eq!(without(&all, 1, 900), Verdict::Safe(leader));

        let behind = cluster([Some(900), Some(900), Some(400), Some(900)]);
        let reason = "node 3 lacks 500 entries; try again soon".to_owned();
        assert_eq!(without(&behind, 2, 900), Verdict::Unsafe(reason));
        assert_matches!(
            without(&behind, 3, 900),
            Verdict::Safe(_),
            "the lagging node is not needed"
        );

        let unhealthy = cluster([Some(900), Some(900), Some(900), None]);
        let reason = "node 4 does not answer: start it first".to_owned();
        assert_eq!(without(&unhealthy, 2, 900), Verdict::Unsafe(reason));
        assert_matches!(without(&unhealthy, 4, 900), Verdict::Safe(_), "it is already down");
    }

    #[test]
    fn unhealthy_voters_do_not_count() {
        let mut status = cluster([Some(900); 4]);
        if let Ok(node) = &mut status.nodes[3].status {
            node.storage = StorageState::Full;
        }
        let reason = "node 4 has a problem: kvctl doctor".to_owned();
        assert_eq!(without(&status, 2, 900), Verdict::Unsafe(reason));
    }
}
