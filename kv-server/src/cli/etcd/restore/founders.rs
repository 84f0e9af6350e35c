//! Compares the databases of the founders. Each reports its own in its description, which peers fetch over the peer port.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use kv_node::service::Service;
use kv_state::FIRST_REVISION;
use raft_rpc::{EtcdImport, ImportStage, Inspection};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval of a node that already serves clients.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);

const RESTORE_ALL: &str =
    "stop all members, delete their data directories, and restore the same snapshot on each";

/// The databases of the other members. A member is missing if it has not responded, and `None` if it has no database.
pub(super) type Reports = BTreeMap<u64, Option<EtcdImport>>;

/// Returns the ids of the other members. Right after its start, a node knows no members at all, and must not take itself to be alone.
pub(super) async fn others(service: &Service) -> Vec<u64> {
    let view = service.view();
    loop {
        let membership = view.membership();
        if !membership.nodes().is_empty() {
            return membership
                .nodes()
                .keys()
                .filter(|id| **id != view.id())
                .map(|id| id.get())
                .collect();
        }
        tokio::time::sleep(MEMBERSHIP_POLL_INTERVAL).await;
    }
}

/// Fetches the reports of the members that are reachable.
pub(super) async fn survey(service: &Service) -> Reports {
    let ctx = service.internal_context();
    let reports = others(service).await.into_iter().map(async |node| {
        let Inspection::Report(report) = service.inspect(&ctx, node).await else { return None };
        Some((node, report.description.etcd_import.clone()))
    });
    join_all(reports).await.into_iter().flatten().collect()
}

/// Waits for the next round.
pub(super) async fn pause() {
    tokio::time::sleep(POLL_INTERVAL).await;
}

/// The result of comparing this node's database with those of the others.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Comparison {
    Equal,
    /// This member has not responded yet.
    Missing(u64),
    /// The databases differ, as the phrase describes.
    Conflict(String),
}

pub(super) fn compare(ours: &EtcdImport, others: &[u64], reports: &Reports) -> Comparison {
    let is_same = |it: &EtcdImport| (it.revision, &it.hash) == (ours.revision, &ours.hash);
    // That member has heard from all founders. By now, the cluster may have members that never had a database.
    if reports.values().flatten().any(|it| is_same(it) && it.stage != ImportStage::Comparing) {
        return Comparison::Equal;
    }
    let describe = |it: &EtcdImport| format!("revision {} with hash {}", it.revision, it.hash);
    let differing = reports.iter().find(|(_node, it)| !it.as_ref().is_some_and(is_same));
    if let Some((node, theirs)) = differing {
        let theirs = theirs.as_ref().map_or_else(|| "no database".to_owned(), describe);
        return Comparison::Conflict(format!(
            "refusing to import etcd's database: this node has {}, but node {node} has {theirs}; {RESTORE_ALL}",
            describe(ours)
        ));
    }
    others
        .iter()
        .find(|it| !reports.contains_key(it))
        .map_or(Comparison::Equal, |it| Comparison::Missing(*it))
}

/// Keeps clients off a founder without a database, for as long as it would hide the database of another founder.
///
/// It cannot wait for all founders, as etcd does not either. It waits for the first election, by which time it is connected to
/// those that are running.
pub(super) async fn guard_empty(service: &Service) {
    let (view, mut reports) = (service.view(), Reports::new());
    let (gate, mut roles) = (view.client_gate(), view.roles());
    loop {
        let others = others(service).await;
        let is_used =
            view.applied().revision > FIRST_REVISION || *view.access_changes().borrow() > 0;
        if is_used || others.is_empty() {
            return gate.open();
        }
        let has_leader = roles.borrow_and_update().leader.is_some();
        reports.extend(survey(service).await);
        let is_waiting = |it: &EtcdImport| it.stage == ImportStage::Comparing;
        if let Some((node, _import)) =
            reports.iter().find(|it| it.1.as_ref().is_some_and(is_waiting))
        {
            let activity = format!(
                "refusing to serve an empty store: node {node} has etcd's database, but this node has none; {RESTORE_ALL}"
            );
            if gate.close(&activity) {
                tracing::error!("{activity}");
            }
        } else if others.iter().all(|it| reports.contains_key(it)) {
            return gate.open();
        } else if has_leader {
            gate.open();
        }
        let interval = if gate.closed().is_some() { POLL_INTERVAL } else { SLOW_POLL_INTERVAL };
        drop(tokio::time::timeout(interval, roles.changed()).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founders_agree_only_if_all_have_the_same_database() {
        let import =
            |revision, hash: &str, stage| EtcdImport { revision, hash: hash.to_owned(), stage };
        let ours = import(7, "a", ImportStage::Comparing);
        let with = |reports: &[Option<EtcdImport>]| {
            compare(&ours, &[2, 3], &(2..).zip(reports.to_vec()).collect())
        };
        let same = Some(ours.clone());
        assert_eq!(with(&[same.clone(), same.clone()]), Comparison::Equal);
        assert_eq!(with(std::slice::from_ref(&same)), Comparison::Missing(3));
        assert_eq!(with(&[Some(import(7, "a", ImportStage::Agreed))]), Comparison::Equal);
        assert_eq!(with(&[Some(import(7, "a", ImportStage::Done)), None]), Comparison::Equal);
        for other in
            [None, Some(import(8, "a", ours.stage)), Some(import(7, "b", ImportStage::Done))]
        {
            assert!(matches!(with(&[same.clone(), other]), Comparison::Conflict(_)));
        }
    }
}
