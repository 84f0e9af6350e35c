//! `doctor`: lists the cluster's problems, the most severe first, each with a fix.
//!
//! It uses the nodes' own status reports, so it works with every release and needs no leader. With one, it also checks the
//! backups on record and the limits.

mod denials;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use futures::future::OptionFuture;
use kv_client::admin::{ClusterStatus, Contact, NodeReport};
use kv_formats::jsonl::Object;
use kv_types::{
    BackupMode, BackupStatus, Limit, LimitUse, NodeDescription, NodeReply, Revision, Role, Survey,
    health::{Health, SWITCHING_ADVICE},
    merge_events,
    takeover::{SUPERSEDED, SUPERSEDED_ADVICE},
};
use tokio::time::timeout;

use super::{builder, bundle, catch_up::await_catch_up, events::is_within, overview};
use crate::args::{DEFAULT_ENDPOINTS, Format, Global};
use crate::failure::Failure;
use crate::output::{Emphasis, Output, escape};

/// A node that lacks more entries than this is lagging.
const LAG_MAX: u64 = 10_000;
/// The time in which nodes usually notice a failure and elect a leader.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The time in which a node gives up on the report of another.
const SURVEY_TIME: Duration = Duration::from_secs(3);

/// A continuous backup reports several times within this time, so an older backup is worth a mention.
const BACKUP_FRESH: Duration = Duration::from_secs(60);
/// As in the shipped alert.
const BACKUP_LAG_MAX: Duration = Duration::from_secs(5 * 60);
/// A store with fewer revisions is probably an experiment, which needs no backup.
const REVISIONS_WORTH_A_BACKUP: Revision = Revision(1_000);

/// As in the shipped alert.
const LIMIT_PERCENT_HIGH: u64 = 80;
/// Older incidents are not mentioned.
const RECENT: Duration = Duration::from_secs(24 * 60 * 60);

/// A problem or a piece of advice.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Finding {
    /// False for advice.
    is_problem: bool,
    what: String,
    /// A command or an instruction.
    fix: String,
}

impl Finding {
    fn problem(what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { is_problem: true, what: what.into(), fix: fix.into() }
    }

    fn advice(what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { is_problem: false, ..Self::problem(what, fix) }
    }
}

/// Prints all findings; exit code 6 if anything is wrong.
pub(crate) async fn doctor(global: &Global, bundle: Option<PathBuf>) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    let mut status = super::status::report(&kv).await?;
    let is_unsettled =
        matches!(status.health(), Health::Unknown | Health::Switching | Health::NoLeader);
    // Over an admin socket, the details of the other nodes are relayed, and may have been late.
    let is_partial = status.nodes.iter().any(NodeReport::is_redacted)
        && status.nodes.iter().any(|node| node.is_reachable() && !node.is_redacted());
    if status.anyone_answered() && is_unsettled || is_partial {
        tokio::time::sleep(SETTLE_TIME).await;
        status = kv.cluster().report().await;
    }
    let index = status.rules().commit_index();
    let is_final = |it: &ClusterStatus| {
        let rules = it.rules();
        let mut learners =
            it.nodes.iter().filter(|it| it.voter == Some(false)).filter_map(|it| it.id);
        learners.all(|id| rules.keeps_up(id, index) || !rules.is_healthy(id))
    };
    let mut status = await_catch_up(&kv, status, is_final).await;
    // Default endpoints without a node are not a problem.
    if status.anyone_answered() && global.endpoints.join(",") == DEFAULT_ENDPOINTS {
        status.nodes.retain(|node| node.id.is_some());
    }
    let mut findings = examine(&status, index);
    if status.anyone_answered() {
        let has_leader = !matches!(status.health(), Health::Switching | Health::NoLeader);
        let (backups, limits, events) = tokio::join!(
            OptionFuture::from(has_leader.then(|| timeout(SETTLE_TIME, kv.backups()))),
            OptionFuture::from(has_leader.then(|| timeout(SURVEY_TIME, kv.limit_usage()))),
            timeout(SURVEY_TIME, kv.survey(Survey::Events)),
        );
        if let Some(Ok(Ok(backups))) = backups {
            let now_ms = status.nodes.iter().map(|it| it.details.unix_ms).max().unwrap_or_default();
            findings.extend(backups.list.iter().filter_map(|it| examine_slot(it, now_ms)));
        }
        findings.extend(limits.into_iter().flatten().flatten().flatten().filter_map(examine_limit));
        findings.extend(events.into_iter().flatten().filter_map(examine_events));
        findings.sort_by_key(|finding| !finding.is_problem);
    }
    for Finding { is_problem, what, fix } in &findings {
        let kind = if *is_problem { "problem" } else { "advice" };
        match output.format() {
            Format::Json => {
                let line = Object::new().with("kind", kind).with("what", what.as_str());
                output.line(&line.with("fix", fix.as_str()).to_line())?;
            }
            Format::Plain | Format::Raw => {
                output.line(&format!(
                    "{kind}\t{}\t{}",
                    escape(what.as_bytes()),
                    escape(fix.as_bytes())
                ))?;
            }
            Format::Table => {
                let emphasis = if *is_problem { Emphasis::Alarm } else { Emphasis::None };
                output.fact(kind, emphasis, what)?;
                output.fact("", Emphasis::None, fix)?;
            }
        }
    }
    let has_problems = findings.iter().any(|finding| finding.is_problem);
    if !has_problems && output.format() != Format::Json {
        let nodes = status.nodes.len();
        output.line(&format!(
            "nothing is wrong with {nodes} {}",
            if nodes == 1 { "node" } else { "nodes" }
        ))?;
    }
    output.flush()?;
    if let Some(path) = bundle {
        bundle::write(&kv, &path, findings.iter().map(|it| it.what.as_str())).await?;
    }
    match (status.anyone_answered(), has_problems) {
        (false, _) => Err(Failure::NoResponse),
        (true, true) => Err(Failure::Problem),
        (true, false) => Ok(()),
    }
}

fn examine_limit(usage: LimitUse) -> Option<Finding> {
    let Limit { subject, resource, max } = &usage.limit;
    let percent = usage.percent().filter(|percent| *percent >= LIMIT_PERCENT_HIGH && *max > 0)?;
    let subject = usage.user.clone().map_or(subject.clone(), kv_types::Subject::User);
    Some(Finding::advice(
        format!("{percent} % of the limit `{}` is in use by {subject}", resource.name()),
        "use less, or raise it with `kvctl limit set`",
    ))
}

fn examine_events(replies: Vec<(u64, Result<NodeReply, String>)>) -> Option<Finding> {
    let mut incidents =
        merge_events(replies.into_iter().filter_map(|(node, reply)| Some((node, reply.ok()?))));
    incidents.retain(|(event, _)| event.is_incident && is_within(event, RECENT));
    let kinds =
        Vec::from_iter(BTreeSet::from_iter(incidents.iter().map(|(event, _)| event.kind.as_str())));
    let count = kv_types::units::counted(incidents.len() as u64, "incident");
    (!incidents.is_empty()).then(|| {
        Finding::advice(
            format!("{count} in the last day ({})", kinds.join(", ")),
            "kvctl events --since 24h",
        )
    })
}

/// Returns all findings, problems first. Members have had time to reach the commit index `index`.
fn examine(status: &ClusterStatus, index: u64) -> Vec<Finding> {
    let mut found = Vec::from_iter(examine_health(status));
    found.extend(examine_data(status));
    found.extend(report_skipped_checks(status));
    for node in &status.nodes {
        found.extend(examine_node(status, node));
        found.extend(examine_progress(status, node, index));
    }
    found.extend(examine_client_addresses(status));
    found.extend(examine_voters(status));
    found.extend(examine_priorities(status));
    found.extend(compare_settings(status));
    found.extend(compare_clocks(status));
    found.extend(examine_certificates(status));
    found.extend(examine_backup(status));
    found.extend(collect_advice(status));
    found.extend(denials::examine(status));
    // A node that is down has its own finding. The blocker would advise removing it, even if it is only superseded.
    let is_up = |id| status.nodes.iter().any(|it| it.id == Some(id) && it.is_up());
    for blocker in status.level_blocked.iter().filter(|it| is_up(it.id)) {
        let (what, fix) = split_fix(&blocker.reason, "kvctl upgrade");
        found.push(Finding::advice(format!("node {}: {what}", blocker.id), fix));
    }
    if status.can_raise_level() {
        let what = "all nodes have a newer release than the cluster makes use of";
        found.push(Finding::advice(what, "kvctl upgrade finish"));
    }
    found.sort_by_key(|finding| !finding.is_problem);
    found
}

fn examine_health(status: &ClusterStatus) -> Option<Finding> {
    let quorum = overview::quorum(status);
    let outage = |fix| Some(Finding::problem(format!("nothing can be written: {quorum}"), fix));
    let impaired = |fix| Some(Finding::problem(overview::impairment(status)?, fix));
    let running = status.voters().filter(|node| node.can_vote() || overview::is_misaddressed(node));
    let is_any_moved = status.voters().any(|node| node.details.is_misaddressed);
    match status.health() {
        Health::Ok | Health::Diverged => None,
        Health::Unknown => status.anyone_answered().then(|| {
            let what = "too few nodes report to tell whether the cluster has a quorum";
            Finding::problem(what, "give the addresses of more nodes with --endpoints")
        }),
        Health::Switching => outage(SWITCHING_ADVICE),
        // If one node has moved, the silent ones may have moved with it.
        Health::NoQuorum if is_any_moved || running.count() >= status.rules().quorum_size() => {
            outage(
                "restart each node with the new addresses of all nodes: in --peers or --initial-cluster, or in --cluster together \
                 with --cluster-id; or start a majority of the voters at their registered addresses",
            )
        }
        Health::NoQuorum => outage(
            "start the nodes that are down, and check the network between them; if they have moved, restart each with the new \
             addresses of all; only if a majority is lost for good: kvctl members takeover, or kv-server recover --help",
        ),
        Health::NoLeader => outage("check the disks of the voters, and the network between them"),
        Health::Stalled => {
            impaired("check the disks and connections of the stalled nodes, or restart those nodes")
        }
        Health::Damaged => impaired(
            "keep all nodes running, so that they can repair each other; their alarms say what is left to do",
        ),
        Health::Restoring => impaired(
            "wait for it, or run `kvctl backup restore`, `kvctl snapshot restore` or `kvctl import` again",
        ),
        Health::Full => impaired(
            "free space with `kvctl del` and `kvctl compact REVISION`, or enlarge the quota or the disk",
        ),
    }
}

fn examine_data(status: &ClusterStatus) -> Option<Finding> {
    if let Some(id) = status.rules().unfenced_leader() {
        let what =
            format!("there are two clusters: node {id} has missed a takeover, and still leads");
        return Some(Finding::problem(
            what,
            "stop it and its followers, keep their data, and see docs/operate/sites.md",
        ));
    }
    let what = match overview::differing(status) {
        Some(groups) => format!("the data of nodes {groups} differ"),
        None if status.rules().is_diverged() => "the nodes have diverged".to_owned(),
        None => return None,
    };
    let fix = "a node that differs from a majority repairs itself; otherwise replace it: \
               kvctl members add, kvctl members replace OLD NEW";
    Some(Finding::problem(what, fix))
}

/// Reports the checks that could not run, because nodes withheld their details from this client.
fn report_skipped_checks(status: &ClusterStatus) -> Option<Finding> {
    let redacted = status.nodes.iter().filter(|node| node.is_redacted());
    let ids: Vec<u64> = redacted.filter_map(|node| node.id).collect();
    (!ids.is_empty()).then(|| {
        let what = format!(
            "{}: not permitted to check alarms, certificates, peer connections, state hashes, settings and clocks",
            nodes(&ids)
        );
        Finding::problem(what, overview::NEEDS_OPERATE)
    })
}

/// Reports the nodes that are up, but did not respond at their registered client address.
///
/// If that is true of all of them, this client is elsewhere: behind a load balancer or NAT, or on the admin socket.
fn examine_client_addresses(status: &ClusterStatus) -> Vec<Finding> {
    let (mut found, mut hidden) = (Vec::new(), Vec::new());
    for node in status.nodes.iter().filter(|node| node.client_addr_failed && node.can_vote()) {
        let Some(id) = node.id else { continue };
        if let Some(hint) = &node.details.client_addr_hint {
            let hint = escape(hint.as_bytes());
            let (what, fix) = split_fix(&hint, "kvctl members move --help");
            found.push(Finding::advice(format!("node {id}: {what}"), fix));
        } else {
            hidden.push(id);
        }
    }
    let is_reached =
        |node: &NodeReport| node.contact == Contact::Direct && !node.client_addr_failed;
    if !hidden.is_empty() && status.nodes.iter().any(is_reached) {
        found.push(Finding::advice(
            format!("{}: up, but the client address is unreachable from here", nodes(&hidden)),
            "check the firewall, or see `kvctl members move --help`",
        ));
    }
    found
}

/// Splits a message of the form `problem: fix`. Without a colon, the fix is `otherwise`.
fn split_fix<'a>(sentence: &'a str, otherwise: &'a str) -> (&'a str, &'a str) {
    sentence.split_once(": ").unwrap_or((sentence, otherwise))
}

fn examine_node(status: &ClusterStatus, report: &NodeReport) -> Vec<Finding> {
    let problems = overview::root_problems(status, report);
    let address = escape(report.client_addr.as_bytes());
    if report.contact == Contact::Superseded {
        let node = report.id.map_or(address, |id| format!("node {id}"));
        return vec![Finding::problem(format!("{node} is {SUPERSEDED}"), SUPERSEDED_ADVICE)];
    }
    let Some(id) = report.id else {
        let fix = "check the addresses: --endpoints, KVCTL_ENDPOINTS";
        let what = |problem: String| format!("{address}: {problem}");
        return problems.into_iter().map(|problem| Finding::problem(what(problem), fix)).collect();
    };
    let name = report
        .name
        .as_ref()
        .map(|name| format!(" ({})", escape(name.as_bytes())))
        .unwrap_or_default();
    if report.contact == Contact::None && address.is_empty() {
        let peer = escape(report.peer_addr.as_deref().unwrap_or_default().as_bytes());
        let what = format!("node {id}{name} with the peer address {peer} has not started yet");
        return vec![Finding::problem(
            what,
            format!("start it, or remove it: kvctl members remove {id}"),
        )];
    }
    if report.contact == Contact::None {
        let reason = problems.join("; ");
        let what = format!("node {id}{name} at {address} does not answer: {reason}");
        let fix = if matches!(status.health(), Health::Switching | Health::NoQuorum) {
            "start it, unless it is running and waits for the others; no member can be replaced without a quorum".to_owned()
        } else if report.voter == Some(false) {
            "start it with its data, which may be needed after a takeover; docs/operate/nodes.md says how to replace a lost disk".to_owned()
        } else if report.name.is_some() {
            "start it, on an empty directory if its data is lost: it then rejoins, or logs how to add it".to_owned()
        } else {
            format!("start it, or replace it: kvctl members add, kvctl members replace {id} NEW")
        };
        return vec![Finding::problem(what, fix)];
    }
    // These messages include their own fix.
    let reported = problems.into_iter().map(|problem| {
        let (what, fix) = split_fix(&problem, "see kvctl status -v for details");
        Finding::problem(format!("node {id}: {what}"), fix)
    });
    reported.collect()
}

/// Reports a node that lags, and a learner whose vote would help. A stuck node is among the problems already.
fn examine_progress(status: &ClusterStatus, report: &NodeReport, index: u64) -> Option<Finding> {
    let rules = status.rules();
    let node = report.status.as_ref().ok().filter(|node| !rules.is_stuck(node.id))?;
    let (id, lacks) = (node.id, index.saturating_sub(node.last_index));
    if lacks > LAG_MAX {
        let fix =
            "compare its disk and its network with those of the others; it catches up by itself";
        Some(Finding::problem(format!("node {id} lacks {lacks} entries"), fix))
    } else if node.role != Role::Learner || !rules.is_healthy(id) {
        None
    } else if rules.keeps_up(id, index) {
        // Beside an odd number of voters, it would add no fault tolerance, so it is probably a read replica.
        let voters = status.voters().count();
        // Several of them are probably the standbys of another site, where a vote would slow down writes.
        let learners = status.nodes.iter().filter(|it| it.voter == Some(false)).count();
        let is_needed =
            voters.is_multiple_of(2) && learners == 1 || voters == 1 && status.nodes.len() >= 3;
        let what = format!("node {id} has no vote, though it keeps up");
        is_needed.then(|| Finding::advice(what, format!("kvctl members promote {id} --wait 60s")))
    } else {
        let what = format!("node {id} has no vote, and has not caught up with a leader");
        Some(Finding::advice(what, "wait, and watch its progress with kvctl status"))
    }
}

/// Reports the age of the last backup. That is only advice, since the store cannot know of backups by other means.
fn examine_backup(status: &ClusterStatus) -> Option<Finding> {
    let is_complete = |node: &&NodeReport| !node.is_redacted() && node.status.is_ok();
    let node =
        status.nodes.iter().filter(is_complete).max_by_key(|it| it.details.backup_unix_ms)?;
    let NodeDescription { unix_ms, backup_unix_ms, .. } = node.details;
    if backup_unix_ms == 0 {
        let is_used = node.status.as_ref().is_ok_and(|it| it.revision >= REVISIONS_WORTH_A_BACKUP);
        let fix = "start a continuous backup with `kvctl backup run DEST`, or schedule `kvctl snapshot save`";
        return is_used.then(|| Finding::advice("no backup has been recorded", fix));
    }
    let age = Duration::from_secs(unix_ms.saturating_sub(backup_unix_ms) / 1000);
    (age > BACKUP_FRESH).then(|| {
        let what = format!("the last backup is {} old", kv_types::units::show_duration(age));
        Finding::advice(
            what,
            "if that is longer than planned, check `kvctl backup run` or the snapshot schedule",
        )
    })
}

/// Reports a backup that fails, has stopped or has gaps.
fn examine_slot(backup: &BackupStatus, now_ms: u64) -> Option<Finding> {
    let BackupStatus { name, mode, gaps, failure, .. } = backup;
    let lag = Duration::from_secs(backup.lag(now_ms).as_secs());
    let fix =
        "see the messages of `kvctl backup run`; if the backup is obsolete, `kvctl backup drop` it";
    if !failure.is_empty() {
        Some(Finding::problem(format!("the backup {name} fails: {failure}"), fix))
    } else if *mode == BackupMode::Continuous && lag > BACKUP_LAG_MAX {
        Some(Finding::problem(
            format!("the backup {name} is {} behind", kv_types::units::show_duration(lag)),
            fix,
        ))
    } else {
        let what = format!("the backup {name} has had {}", kv_types::units::counted(*gaps, "gap"));
        (*gaps > 0).then(|| {
            Finding::advice(what, "`kvctl backup verify` lists the periods that it covers")
        })
    }
}

/// Checks the number of voters.
fn examine_voters(status: &ClusterStatus) -> Option<Finding> {
    let voters = status.voters().count();
    match voters {
        _ if status.rules().switching().is_some() => None,
        2 => {
            let what = "there are two voters, and both are needed: one failure stops all writes";
            Some(Finding::problem(what, "add a third: kvctl members add"))
        }
        4.. if voters.is_multiple_of(2) => {
            let survive = voters.div_ceil(2) - 1;
            let what =
                format!("{voters} voters survive the failure of {survive}, as {} do", voters - 1);
            Some(Finding::advice(
                what,
                "add or remove one: kvctl members add, kvctl members remove",
            ))
        }
        _ => None,
    }
}

/// Reports a voter that is preferred to the leader.
fn examine_priorities(status: &ClusterStatus) -> Option<Finding> {
    let leader = status
        .nodes
        .iter()
        .find(|it| it.id.is_some() && it.id == status.leader && !it.is_redacted())?;
    let preferred = status.voters().max_by_key(|it| it.details.priority)?;
    let what = format!("node {} has a higher priority than the leader", preferred.id?);
    let fix = "it takes over once it has been healthy for a while, and waits longer after each failed attempt; to end that wait, \
               set its priority to 0 for a few seconds";
    (preferred.details.priority > leader.details.priority).then(|| Finding::advice(what, fix))
}

/// Groups the nodes by value. Returns `None` if they all agree.
fn group_if_different<T: Ord>(
    reported: impl Iterator<Item = (u64, T)>,
) -> Option<BTreeMap<T, Vec<u64>>> {
    let mut all: BTreeMap<T, Vec<u64>> = BTreeMap::new();
    for (id, value) in reported {
        all.entry(value).or_default().push(id);
    }
    (all.len() > 1).then_some(all)
}

/// Formats ids as `node 1` or `nodes 1, 2 and 4`.
fn nodes(ids: &[u64]) -> String {
    let texts: Vec<String> = ids.iter().map(ToString::to_string).collect();
    match texts.split_last() {
        Some((last, [])) => format!("node {last}"),
        Some((last, others)) => format!("nodes {} and {last}", others.join(", ")),
        None => "no node".to_owned(),
    }
}

fn compare_settings(status: &ClusterStatus) -> Vec<Finding> {
    let reported =
        || status.nodes.iter().filter_map(|node| Some((node.id?, &node.details.settings)));
    let names: BTreeSet<&String> =
        reported().flat_map(|(_, settings)| settings).map(|(name, _)| name).collect();
    let differing = names.into_iter().filter_map(|name| {
        let value = |(id, settings): (u64, &Vec<(String, String)>)| {
            let found = settings.iter().find(|(known, _)| known == name);
            found.map(|(_, value)| (id, value.clone()))
        };
        Some((name, group_if_different(reported().filter_map(value))?))
    });
    differing
        .map(|(name, values)| {
            let name = escape(name.as_bytes());
            let values = values
                .iter()
                .map(|(value, ids)| format!("{} on {}", escape(value.as_bytes()), nodes(ids)));
            let values: Vec<String> = values.collect();
            let what = format!("{name} is {}", values.join(", and "));
            Finding::advice(what, format!("use the same value of {name} on all nodes"))
        })
        .collect()
}

/// Reports clock skew, which affects times in logs, the age of locks and the expiry of tokens, but not consistency.
fn compare_clocks(status: &ClusterStatus) -> Option<Finding> {
    const SKEW_MAX_MS: i64 = 1_000;
    let ahead = status.nodes.iter().filter_map(|node| Some((node.clock_ahead_ms?, node.id?)));
    let (first, last) = (ahead.clone().min()?, ahead.max()?);
    let apart = last.0 - first.0;
    (apart > SKEW_MAX_MS).then(|| {
        let what = format!(
            "the clock of node {} is {} s ahead of that of node {}",
            last.1,
            apart / 1_000,
            first.1
        );
        Finding::advice(what, "see that the clocks of both machines are synchronised")
    })
}

fn examine_certificates(status: &ClusterStatus) -> Option<Finding> {
    let reported =
        status.nodes.iter().filter(|node| node.details.unix_ms > 0 && !node.is_redacted());
    let reported = reported.filter_map(|node| Some((node.id?, node.details.has_certificate)));
    let differ = group_if_different(reported)?;
    let without = differ.get(&false)?;
    let what = format!("{} takes no TLS, unlike the others", nodes(without));
    Some(Finding::advice(what, "give it a certificate: kvctl tls node"))
}

/// Reports the nodes' own advice, merging duplicates.
fn collect_advice(status: &ClusterStatus) -> Vec<Finding> {
    let mut all: Vec<(&String, Vec<u64>)> = Vec::new();
    for node in &status.nodes {
        for advice in &node.advice {
            match all.iter_mut().find(|(known, _)| *known == advice) {
                Some((_, ids)) => ids.extend(node.id),
                None => all.push((advice, node.id.into_iter().collect())),
            }
        }
    }
    all.into_iter()
        .map(|(advice, ids)| {
            let advice = escape(advice.as_bytes());
            let (what, fix) = split_fix(&advice, "see kvctl status -v for details");
            Finding::advice(format!("{}: {what}", nodes(&ids)), fix)
        })
        .collect()
}

#[cfg(test)]
mod tests;
