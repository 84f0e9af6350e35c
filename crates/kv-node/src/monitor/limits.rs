//! The usage of the limits: its reports, and the leader's count of the keys under a new limit.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kv_runtime::spawn_blocking;
use kv_telemetry::jobs::BackgroundJob;
use kv_telemetry::metrics::families::{Each, Families, label};
use kv_types::{Fault, Limit, LimitUse, NodeReply, Resource, Subject, Survey};
use tokio::time::{Instant, sleep};

use super::user_usage::of_users;
use crate::monitor::{Monitor, survey::survey};

const LOG_TARGET: &str = "kv_server::server::limits";

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Returns the limits in the local state, with the usage of each counted prefix.
///
/// # Errors
/// `Storage`, or the node is stopping.
pub async fn list(monitor: &Monitor) -> Result<Vec<(Limit, Option<u64>)>, Fault> {
    let (state, node) = (monitor.state.clone(), monitor.local.node());
    spawn_blocking(move || state.limits())
        .await
        .map_err(|_cancelled| Fault::ShuttingDown { node })?
}

/// Returns `limits` with their highest usage at any node. With `viewer`, a default has the usage of that user alone.
pub async fn usage(
    monitor: &Arc<Monitor>,
    limits: Vec<(Limit, Option<u64>)>,
    viewer: Option<&str>,
) -> Vec<LimitUse> {
    let of_users = Arc::clone(&monitor.auth.live.limits());
    let mut highest = BTreeMap::<(Subject, Resource), (u64, String)>::new();
    let replies =
        if of_users.is_empty() { Vec::new() } else { survey(monitor, Survey::Users).await };
    for (_node, reply) in replies {
        let Ok(NodeReply::Users(users)) = reply else { continue };
        for (user, resource, used) in users {
            let subject = match of_users.own(&user, resource) {
                _ if viewer.is_some_and(|viewer| viewer != user) => continue,
                Some(_) => Subject::User(user.clone()),
                None => Subject::EveryUser,
            };
            let known = highest.entry((subject, resource)).or_default();
            if used > known.0 {
                *known = (used, user);
            }
        }
    }
    let complete = |(limit, used): (Limit, Option<u64>)| {
        if matches!(limit.subject, Subject::Prefix(_)) {
            return LimitUse { limit, used, user: None };
        }
        let (used, user) =
            highest.remove(&(limit.subject.clone(), limit.resource)).unwrap_or_default();
        let user = (used > 0 && limit.subject == Subject::EveryUser).then_some(user);
        LimitUse { limit, used: Some(used), user }
    };
    limits.into_iter().map(complete).collect()
}

/// Keeps a name from controlling the terminal that shows the metrics.
fn escape_controls(name: &str) -> String {
    let escaped =
        |it: char| if it.is_control() { it.escape_default().collect() } else { it.to_string() };
    name.chars().map(escaped).collect()
}

/// Adds the metrics of the limits. Blocks on the disk.
pub(super) fn export(monitor: &Monitor, families: &mut Families) {
    let of_prefixes =
        monitor.state.limits().unwrap_or_default().into_iter().filter_map(|(limit, used)| {
            let Subject::Prefix(prefix) = &limit.subject else { return None };
            Some((label("prefix", prefix.escape_ascii()), limit.resource, used?, limit.max))
        });
    let of_users = of_users(monitor)
        .into_iter()
        .map(|it| (label("user", escape_controls(&it.user)), it.resource, it.used, it.max));
    let (mut usage, mut maxima) = (Vec::new(), Vec::new());
    for (subject, resource, used, max) in of_prefixes.chain(of_users) {
        let labels = vec![subject, label("resource", resource.name())];
        maxima.extend((max != Limit::UNLIMITED).then(|| (labels.clone(), max)));
        usage.push((labels, used));
    }
    families.gauge("kv_limit_usage", "Usage of a limit on a prefix or a user.", Each(usage));
    families.gauge("kv_limit_max", "The limit on a prefix or a user.", Each(maxima));
    let waiting = monitor.consensus.writes.waiting();
    families.gauge(
        "kv_writes_queued",
        "Writes that wait for their client's share of the log.",
        waiting,
    );
}

/// Counts the keys under new limits while this node is the leader. Runs until it shuts down.
pub(crate) async fn count_prefixes(monitor: Arc<Monitor>) {
    let Monitor { local, consensus, .. } = &*monitor;
    let (mut is_counting, mut role) =
        (consensus.is_counting_prefixes.subscribe(), consensus.leadership.subscribe());
    let count = async {
        loop {
            // `monitor` holds the senders, so these cannot fail.
            drop(is_counting.wait_for(|is_counting| *is_counting).await);
            drop(role.wait_for(|role| role.leader == Some(local.id)).await);
            if !count_once(&monitor).await {
                sleep(RETRY_PAUSE).await;
            }
        }
    };
    kv_runtime::select! {
        () = local.lifecycle.winding_down() => {}
        () = count => {}
    }
}

/// Counts some prefixes, and returns whether the result has been applied.
async fn count_once(monitor: &Arc<Monitor>) -> bool {
    let this = Arc::clone(monitor);
    let counted = spawn_blocking(move || {
        this.state
            .count_prefixes(&|| !this.consensus.is_leader() || this.local.lifecycle.is_stopping())
    });
    let command = match counted.await {
        Ok(Ok(Some(command))) => command,
        Ok(Ok(None)) | Err(_) => return false,
        Ok(Err(error)) => {
            tracing::debug!(target: LOG_TARGET, %error, "cannot count the keys under a limit; trying again");
            monitor.local.jobs.failed(BackgroundJob::Counting, error);
            return false;
        }
    };
    let deadline = Instant::now() + PROPOSAL_TIMEOUT;
    let batch = monitor.dispatcher.propose_internal(command, deadline);
    matches!(batch.wait_until(deadline).await[..], [Some(Ok(_))])
}
