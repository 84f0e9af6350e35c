//! Membership changes, leadership transfers, and recovery from a lost majority.

use std::{assert_matches, path::Path, sync::Arc};

use kv_replica::{RecoverError, Recovery, ReplicaFailure, ReplicaInput, recover};
use kv_types::{AdminResponse, Fault, Outcome, Response};
use lsm_store::vfs::{CrashPolicy, MemVfs, Vfs};
use raft_core::{Compaction, Membership, MembershipChange, NodeChange, RoleKind};

use crate::{
    harness::{Cluster, DIR, info, node_id, put},
    written,
};

fn add(id: u64) -> NodeChange {
    NodeChange::AddLearner { id: node_id(id), info: info(id) }
}

/// Returns the voters and learners in the response to a change.
fn members(response: Outcome<Response>) -> (Vec<u64>, Vec<u64>) {
    let Ok(Response::Admin(AdminResponse::Members { members, .. })) = response else {
        panic!("not changed: {response:?}")
    };
    let (voters, learners): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.voter);
    let ids = |list: Vec<&kv_types::MemberStatus>| list.iter().map(|member| member.id).collect();
    (ids(voters), ids(learners))
}

/// Changes the membership, retrying temporary refusals as a client does.
fn change(
    cluster: &mut Cluster,
    leader: u64,
    change: impl Into<MembershipChange>,
) -> Outcome<Response> {
    let change = change.into();
    loop {
        match cluster.change(leader, change.clone()) {
            Err(Fault::ChangeRefused { retry_after_ms: after @ 1.., .. }) => {
                cluster.run(after.into());
            }
            response => return response,
        }
    }
}

/// Returns the reason for a refusal, and whether it is temporary.
fn refusal(response: Outcome<Response>) -> (String, bool) {
    match response {
        Err(Fault::ChangeRefused { reason, retry_after_ms, .. }) => {
            (reason.to_string(), retry_after_ms > 0)
        }
        other => panic!("not refused: {other:?}"),
    }
}

/// Starts a node, adds it as a learner and promotes it.
fn grow(cluster: &mut Cluster, leader: u64, id: u64) {
    cluster.join(id);
    let (_, learners) = members(change(cluster, leader, add(id)));
    assert_eq!(learners, [id], "the node starts as a learner");
    cluster.run(1_000);
    let (voters, learners) = members(change(cluster, leader, NodeChange::Promote(node_id(id))));
    assert!(voters.contains(&id) && learners.is_empty(), "{voters:?}, {learners:?}");
}

#[test]
fn cluster_grows_and_replaces_all_nodes() {
    for seed in 0..4 {
        let mut cluster = Cluster::new(1, seed);
        cluster.await_leader();
        for write in 0..20 {
            written(cluster.write(1, &put(&format!("key-{write:02}"), "first")));
        }
        grow(&mut cluster, 1, 2);
        grow(&mut cluster, 1, 3);
        for (old, new) in [(1, 4), (2, 5), (3, 6)] {
            let leader = cluster.await_leader();
            written(cluster.write(leader, &put(&format!("before-{new}"), "v")));
            cluster.join(new);
            members(change(&mut cluster, leader, add(new)));
            cluster.run(1_000);
            let swap = NodeChange::Replace { remove: node_id(old), promote: node_id(new) };
            let (voters, _) = members(change(&mut cluster, leader, swap));
            assert!(voters.len() == 3 && !voters.contains(&old), "seed {seed}: {voters:?}");
            let result = cluster.run_until(3_000, |cluster| cluster.nodes[&old].failure.is_some());
            assert!(result, "seed {seed}: node {old} did not learn of its removal");
            let failure = cluster.node(old).failure.clone();
            assert_matches!(failure, Some(ReplicaFailure::Removed { .. }));
            cluster.crash(old, CrashPolicy::LOSE_UNSYNCED);
        }
        let leader = cluster.await_leader();
        assert!([4, 5, 6].contains(&leader), "seed {seed}: {leader} leads");
        written(cluster.write(leader, &put("last", "v")));
        cluster.run(200);
        for id in [4, 5, 6] {
            assert_eq!(cluster.content(id).len(), 24, "seed {seed}, node {id}");
            let result = cluster.nodes[&id].memberships.last().unwrap();
            assert!(result.is_committed, "seed {seed}, node {id}: {result:?}");
            assert_eq!(*result.membership, *cluster.status(leader).membership, "node {id}");
        }
    }
}

#[test]
fn joining_node_restores_membership_and_never_campaigns() {
    let mut cluster = Cluster::new(1, 5);
    cluster.await_leader();
    cluster.join(2);
    cluster.idle(30);
    let alone = cluster.status(2);
    assert_eq!(
        (alone.role, alone.term.0),
        (RoleKind::Follower, 0),
        "a joining node waits for the leader"
    );
    assert!(alone.membership.nodes().is_empty(), "{:?}", alone.membership);
    members(change(&mut cluster, 1, add(2)));
    cluster.run(1_000);
    cluster.crash(2, CrashPolicy::LOSE_UNSYNCED);
    cluster.start(2).unwrap();
    let membership = cluster.status(2).membership;
    assert_eq!(*membership, *cluster.status(1).membership, "from its log");
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    cluster.idle(30);
    assert_eq!(cluster.status(2).elections, 0, "a learner does not campaign");
}

#[test]
fn refused_changes_state_the_reason() {
    let mut cluster = Cluster::new(3, 2);
    let leader = cluster.await_leader();
    cluster.run(200);
    let mut others = (1..=3).filter(|id| *id != leader);
    let (dead, healthy) = (others.next().unwrap(), others.next().unwrap());
    cluster.crash(dead, CrashPolicy::LOSE_UNSYNCED);
    cluster.run(400);

    let result = refusal(cluster.change(leader, NodeChange::Remove(node_id(healthy))));
    let words =
        format!("removing node {healthy} would leave 1 healthy voter of 2; nothing was changed");
    assert_eq!(result, (words, false));
    let result = refusal(cluster.change(leader, NodeChange::Promote(node_id(9))));
    assert_eq!(result, ("node 9 is no member".to_owned(), false));
    let result = refusal(cluster.change(leader, add(3)));
    assert_eq!(result, ("node 3 is a member already".to_owned(), false));

    let (first, second) =
        (cluster.propose_change(leader, add(4)), cluster.propose_change(leader, add(5)));
    let (reason, is_temporary) = refusal(cluster.await_response(second));
    assert!(reason.ends_with("is still under way") && is_temporary, "{reason}");
    members(cluster.await_response(first));
    let (reason, is_temporary) = refusal(cluster.change(leader, NodeChange::Promote(node_id(4))));
    assert!(reason.starts_with("learner 4 does not answer") && !is_temporary, "{reason}");

    members(change(&mut cluster, leader, NodeChange::Remove(node_id(dead))));
    let result = refusal(cluster.change(leader, NodeChange::Remove(node_id(dead))));
    assert_eq!(result.0, format!("node {dead} is no member"));
    let hint = cluster.change(healthy, add(5));
    assert_matches!(hint, Err(Fault::NotLeader { hint: Some(_), .. }));
}

#[test]
fn partition_during_change_reports_unknown_outcome() {
    let mut cluster = Cluster::new(3, 8);
    let leader = cluster.await_leader();
    cluster.run(100);
    for other in (1..=3).filter(|id| *id != leader) {
        cluster.cut.extend([(other, leader), (leader, other)]);
    }
    let token = cluster.propose_change(leader, add(4));
    let result = cluster.await_response(token);
    assert_matches!(result, Err(Fault::OutcomeUnknown { .. }));
    let effective = |cluster: &Cluster| cluster.nodes[&leader].memberships.last().cloned().unwrap();
    assert!(!effective(&cluster).is_committed, "a change takes effect when it is appended");
    assert!(effective(&cluster).membership.contains(node_id(4)), "{:?}", effective(&cluster));
    cluster.cut.clear();
    let taken_back = cluster.run_until(3_000, |cluster| effective(cluster).is_committed);
    assert!(taken_back, "{:?}", effective(&cluster));
    assert!(
        !effective(&cluster).membership.contains(node_id(4)),
        "the next leader reverted the change"
    );
}

#[test]
fn leadership_transfers_on_request_and_removal() {
    let mut cluster = Cluster::new(3, 4);
    let first = cluster.await_leader();
    cluster.run(200);
    let second = first % 3 + 1;
    let result = cluster.transfer(first, Some(second));
    assert_matches!(result, Ok(Response::Admin(AdminResponse::HandedOver { .. })));
    assert!(cluster.run_until(100, |cluster| cluster.leader() == Some(second)), "it leads");
    let elections = cluster.status(second).elections;
    cluster.run(200);
    let result = cluster.transfer(second, Some(9));
    assert_eq!(refusal(result), ("node 9 is no voter".to_owned(), false));
    members(change(&mut cluster, second, NodeChange::Remove(node_id(second))));
    let handed = cluster.run_until(100, |cluster| {
        cluster.leader().is_some_and(|leader| leader != second)
            && cluster.status(second).role != RoleKind::Leader
    });
    assert!(handed, "the others wait for an election");
    assert_eq!(cluster.status(second).elections, elections, "it does not come back");
    let last = cluster.await_leader();
    let rest = (1..=3).find(|id| ![second, last].contains(id)).unwrap();
    members(change(&mut cluster, last, NodeChange::Remove(node_id(rest))));
    let result = cluster.transfer(last, None);
    assert_eq!(refusal(result), ("no other voter answers".to_owned(), false));
    written(cluster.write(last, &put("alone", "v")));
}

#[test]
fn disconnected_leader_is_replaced_quickly() {
    let mut durations = Vec::new();
    for seed in 0..21 {
        let mut cluster = Cluster::new(4, seed);
        let leader = cluster.await_leader();
        cluster.run(200);
        cluster.crash(leader, CrashPolicy::LOSE_UNSYNCED);
        // Deliver the messages in flight first.
        cluster.run(1);
        for other in (1..=4).filter(|id| *id != leader) {
            cluster.input(other, ReplicaInput::PeerDisconnected(node_id(leader)));
        }
        let ended_at = cluster.now_ms;
        cluster.await_leader();
        durations.push(cluster.now_ms - ended_at);
    }
    durations.sort_unstable();
    // Split votes cause outliers, so check the median. Without the disconnect event, it is at least 300 ms.
    assert!(durations[10] <= 50, "{durations:?} ms");
}

#[test]
fn several_nodes_change_at_once() {
    let mut cluster = Cluster::new(3, 6);
    let leader = cluster.await_leader();
    for id in 4..=6 {
        cluster.join(id);
    }
    members(change(&mut cluster, leader, MembershipChange((4..=6).map(add).collect())));
    cluster.run(1_000);
    let promoted = (4..=6).map(|id| NodeChange::Promote(node_id(id)));
    let removed = (1..=3).map(|id| NodeChange::Remove(node_id(id)));
    let all = MembershipChange(promoted.chain(removed).collect());
    let (voters, learners) = members(change(&mut cluster, leader, all));
    assert_eq!((voters, learners), (vec![4, 5, 6], vec![]));
    assert!(cluster.run_until(1_000, |cluster| {
        cluster.leader().is_some_and(|leader| (4..=6).contains(&leader))
    }));
}

fn recover_on(disk: &MemVfs, to: &str) -> Result<Recovery, RecoverError> {
    let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
    recover(&vfs, Path::new(DIR), Path::new(to), 7)
}

/// Permanently crashes one of two voters, leaving the other with an uncommitted write. Returns the survivor.
fn with_a_lost_majority(cluster: &mut Cluster) -> u64 {
    let leader = cluster.await_leader();
    for write in 0..30 {
        written(cluster.write(leader, &put(&format!("key-{write:02}"), &"v".repeat(600))));
    }
    cluster.run(200);
    let leaver = 3 - leader;
    cluster.crash(leaver, CrashPolicy::LOSE_UNSYNCED);
    let late = cluster.propose(leader, &put("late", "v"));
    let asked = cluster.propose_change(leader, NodeChange::Remove(node_id(leaver)));
    cluster.run(3_000);
    assert!(cluster.leader().is_none(), "a leader exists without a quorum");
    for token in [late, asked] {
        assert!(
            cluster.responses.remove(&token).unwrap().is_err(),
            "a request succeeded without a quorum"
        );
    }
    cluster.crash(leader, CrashPolicy::LOSE_UNSYNCED);
    leader
}

/// Scenario 50, after the cluster got stuck.
#[test]
fn recovery_creates_cluster_with_all_data() {
    for seed in 0..3 {
        let mut cluster = Cluster::with(2, seed, |config| {
            config.storage.flush_log_bytes = 4 << 10;
            // As in the server. The new log starts after the tables, so a joining node needs a snapshot.
            config.raft.compaction = Some(Compaction::default());
        });
        let survivor = with_a_lost_majority(&mut cluster);
        let disk = cluster.node(survivor).vfs.clone();
        let recovery = recover_on(&disk, "/new").unwrap();
        assert!(recovery.uncertain > 0 && recovery.was_whole, "seed {seed}: {recovery:?}");
        let exists = recover_on(&disk, "/new").unwrap_err();
        assert_matches!(exists, RecoverError::Exists { .. }, "{exists}");
        // Simulate a freshly mounted file system.
        disk.create_dir_all(Path::new("/mounted/lost+found")).unwrap();
        recover_on(&disk, "/mounted").unwrap();
        let names = |dir: &str| {
            let paths = disk.list(Path::new(dir)).unwrap();
            paths
                .iter()
                .filter_map(|path| path.file_name())
                .map(ToOwned::to_owned)
                .collect::<Vec<_>>()
        };
        let mounted: Vec<_> =
            names("/mounted").into_iter().filter(|name| name != "lost+found").collect();
        assert_eq!(mounted, names("/new"), "seed {seed}: as in a directory of its own");

        let old = cluster.node(survivor).config.clone();
        cluster.start(survivor).unwrap();
        assert_eq!(cluster.content(survivor).len(), 30, "seed {seed}: the old one is as it was");
        cluster.crash(survivor, CrashPolicy::LOSE_UNSYNCED);
        disk.rename(Path::new(DIR), Path::new("/old")).unwrap();
        disk.rename(Path::new("/new"), Path::new(DIR)).unwrap();
        let refused = cluster.start(survivor).unwrap_err().to_string();
        assert!(refused.contains("belongs to cluster"), "seed {seed}: {refused}");
        cluster.nodes.retain(|id, _node| *id == survivor);
        let node = cluster.node(survivor);
        node.config.cluster_id = recovery.cluster_id;
        node.config.initial_membership = Membership::unknown();
        assert_ne!(node.config.cluster_id, old.cluster_id, "seed {seed}");
        cluster.start(survivor).unwrap();
        assert_eq!(cluster.await_leader(), survivor, "seed {seed}");
        assert_eq!(cluster.content(survivor).len(), 31, "seed {seed}: the last write too");
        let again = cluster.write(survivor, &put("after", "v"));
        assert!(written(again) > recovery.revision + 1, "seed {seed}: it skips the lost revisions");
        assert_eq!(
            cluster.status(survivor).membership.highest_id(),
            node_id(2),
            "ids are never reused"
        );
        grow(&mut cluster, survivor, 3);
        assert_eq!(cluster.content(3), cluster.content(survivor), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn recovery_is_atomic_across_crashes() {
    let mut cluster = Cluster::new(2, 1);
    let survivor = with_a_lost_majority(&mut cluster);
    let before = cluster.node(survivor).vfs.fork();
    let recovery = recover_on(&before.fork(), "/new").unwrap();
    let config = &mut cluster.node(survivor).config;
    config.cluster_id = recovery.cluster_id;
    config.initial_membership = Membership::unknown();
    let mut stopped = 0;
    for call in 0.. {
        let disk = before.fork();
        disk.crash_at(disk.mutating_calls() + call);
        let result = recover_on(&disk, "/new");
        if !disk.has_stopped() {
            result.unwrap();
            break;
        }
        stopped += 1;
        disk.crash(CrashPolicy::ALL[usize::try_from(call % 8).unwrap()], call);
        if !disk.exists(Path::new("/new")).unwrap() {
            recover_on(&disk, "/new").unwrap_or_else(|error| panic!("call {call}: {error}"));
        }
        disk.rename(Path::new(DIR), Path::new("/old")).unwrap();
        disk.rename(Path::new("/new"), Path::new(DIR)).unwrap();
        cluster.node(survivor).vfs = disk;
        cluster.start(survivor).unwrap_or_else(|error| panic!("call {call}: {error}"));
        assert_eq!(cluster.content(survivor).len(), 31, "call {call}");
        cluster.node(survivor).parts = None;
    }
    assert!(stopped > 50, "{stopped} calls change the disk");
}
