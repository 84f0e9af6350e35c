//! Compares the databases of the founders. Each reports its own in its description, which peers fetch over the peer port.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use kv_node::service::Service;
use kv_state::FIRST_REVISION;
use kv_types::{EtcdImport, ImportStage, Inspection};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval of a node that already serves clients.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);

const RESTORE_ALL: &str =
    "stop all members, delete their data directories, and restore the same snapshot on each";
const REPLACE_THIS: &str = "a majority has chosen that one: to join it, remove this member, add it again, and start it on an \
    empty data directory";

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
    /// A majority has this database, and the given member has not responded yet.
    Quorum(u64),
    /// This member has not responded yet.
    Missing(u64),
    /// The databases differ, as the phrase describes.
    Conflict(String),
}

/// Returns whether two members have the same database.
pub(super) fn is_same(ours: &EtcdImport, theirs: &EtcdImport) -> bool {
    (theirs.revision, &theirs.hash) == (ours.revision, &ours.hash)
}

/// A majority with one database suffices: no other database can have one, and a directory is only accepted if its database
/// has every write in its log, so a majority has all that etcd has committed. Members without a database catch up later.
pub(super) fn compare(ours: &EtcdImport, others: &[u64], reports: &Reports) -> Comparison {
    let databases = || reports.iter().filter_map(|(node, it)| Some((node, it.as_ref()?)));
    let describe = |it: &EtcdImport| format!("revision {} with hash {}", it.revision, it.hash);
    let conflict = |node, theirs: &str, remedy: &str| {
        Comparison::Conflict(format!(
            "refusing to import etcd's database: this node has {}, but node {node} has {theirs}; {remedy}",
            describe(ours)
        ))
    };
    // That member has found a quorum. By now, the cluster may have members that never had a database.
    if let Some((node, theirs)) = databases().find(|(_, it)| it.stage != ImportStage::Comparing) {
        return match is_same(ours, theirs) {
            true => Comparison::Equal,
            false => conflict(node, &describe(theirs), REPLACE_THIS),
        };
    }
    if let Some((node, theirs)) = databases().find(|(_, it)| !is_same(ours, it)) {
        return conflict(node, &describe(theirs), RESTORE_ALL);
    }
    let has_quorum = 2 * (databases().count() + 1) > others.len() + 1;
    let missing = others.iter().find(|it| !reports.contains_key(it));
    match (has_quorum, missing) {
        (true, None) => Comparison::Equal,
        (true, Some(node)) => Comparison::Quorum(*node),
        (false, Some(node)) => Comparison::Missing(*node),
        (false, None) => {
            let empty = reports.iter().find(|(_, it)| it.is_none()).map_or(&0, |(node, _)| node);
            conflict(empty, "no database", RESTORE_ALL)
        }
    }
}

/// Keeps clients off a member without a database, for as long as it would hide the database of another founder, or serve a
/// part of it.
///
/// It cannot wait for all founders, as etcd does not either. It waits for the first election, by which time it is connected to
/// those that are running.
pub(super) async fn guard_empty(service: &Service) {
    let (view, mut reports) = (service.view(), Reports::new());
    let (gate, mut roles) = (view.client_gate(), view.roles());
    loop {
        let others = others(service).await;
        // An import ends with a change of users and roles.
        if *view.access_changes().borrow() > 0 || others.is_empty() {
            return gate.open();
        }
        let is_used = view.applied().revision > FIRST_REVISION;
        let leader = roles.borrow_and_update().leader;
        reports.extend(survey(service).await);
        let holder = |is_waiting: bool| {
            let has = |it: &EtcdImport| (it.stage == ImportStage::Comparing) == is_waiting;
            reports.iter().find(|it| it.1.as_ref().is_some_and(has)).map(|it| *it.0)
        };
        if holder(false).is_some() {
            gate.close("receiving etcd's database from the other members");
        } else if let Some(node) = holder(true).filter(|_| !is_used) {
            let activity = format!(
                "refusing to serve an empty store: node {node} has etcd's database, but this node has none; unless a \
                 majority of the members has it, {RESTORE_ALL}"
            );
            if gate.close(&activity) {
                tracing::error!("{activity}");
            }
        } else if others.iter().all(|it| reports.contains_key(it)) {
            return gate.open();
        } else if leader.is_some_and(|it| it == view.id() || reports.contains_key(&it.get())) {
            gate.open();
            if is_used {
                return;
            }
        }
        let interval = if gate.closed().is_some() { POLL_INTERVAL } else { SLOW_POLL_INTERVAL };
        drop(tokio::time::timeout(interval, roles.changed()).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founders_agree_if_a_majority_has_the_only_database() {
        let import =
            |revision, hash: &str, stage| EtcdImport { revision, hash: hash.to_owned(), stage };
        let ours = import(7, "a", ImportStage::Comparing);
        let with = |reports: &[Option<EtcdImport>]| {
            compare(&ours, &[2, 3], &(2..).zip(reports.to_vec()).collect())
        };
        let same = Some(ours.clone());
        assert_eq!(with(&[same.clone(), same.clone()]), Comparison::Equal);
        assert_eq!(with(&[same.clone(), None]), Comparison::Equal);
        assert_eq!(with(std::slice::from_ref(&same)), Comparison::Quorum(3));
        assert_eq!(with(&[None]), Comparison::Missing(3));
        assert_eq!(with(&[Some(import(7, "a", ImportStage::Agreed))]), Comparison::Equal);
        assert_eq!(with(&[Some(import(7, "a", ImportStage::Done)), None]), Comparison::Equal);
        for (reports, remedy) in [
            ([None, None], RESTORE_ALL),
            ([same.clone(), Some(import(8, "a", ours.stage))], RESTORE_ALL),
            ([same, Some(import(7, "b", ImportStage::Done))], REPLACE_THIS),
        ] {
            assert!(matches!(with(&reports), Comparison::Conflict(it) if it.ends_with(remedy)));
        }
    }
}
