//! The findings for given reports.

use kv_client::tools::from_statuses;
use kv_types::{NodeStatus, StorageState};

use super::*;
use crate::fake_status::status;

/// Returns four voters led by node 1; those that are not `up` do not respond.
fn cluster(up: [bool; 4]) -> ClusterStatus {
    from_statuses((1..).zip(up).map(|(id, up)| {
        let role = if id == 1 { Role::Leader } else { Role::Follower };
        (id, up.then(|| status(id, role, 5, Some(1))))
    }))
}

fn change(status: &mut ClusterStatus, id: usize, change: impl FnOnce(&mut NodeStatus)) {
    change(status.nodes[id - 1].status.as_mut().unwrap());
}

const EVEN: &str = "4 voters survive the failure of 1, as 3 do: add or remove one: kvctl members add, kvctl members remove";

/// Formats the findings, marking problems with `!` and omitting the advice about an even number of voters.
fn reported(status: &ClusterStatus) -> Vec<String> {
    let line =
        |it: Finding| format!("{}{}: {}", if it.is_problem { "!" } else { "" }, it.what, it.fix);
    examine(status, status.rules().commit_index())
        .into_iter()
        .map(line)
        .filter(|line| line != EVEN)
        .collect()
}

#[test]
fn healthy_cluster_has_no_findings() {
    assert_eq!(reported(&cluster([true; 4])), Vec::<String>::new());
}

#[test]
fn reports_each_fault_with_a_fix() {
    let down = reported(&cluster([true, true, true, false]));
    let expected = "!node 4 at h:3334 does not answer: refused: start it, or replace it: kvctl members add, kvctl members replace 4 NEW";
    assert_eq!(down, [expected]);
    let candidate = |id| (id, (id <= 2).then(|| status(id, Role::PreCandidate, 5, None)));
    let lost = reported(&from_statuses((1..=4).map(candidate)));
    assert!(lost[0].starts_with("!nothing can be written: 2 of 4 up"), "{lost:?}");
    assert!(lost[0].contains("kv-server recover") && lost.len() == 3, "{lost:?}");

    let mut differ = cluster([true; 4]);
    change(&mut differ, 3, |node| node.state_hash = "ff".to_owned());
    let differ = reported(&differ);
    assert!(differ[0].starts_with("!the data of nodes (1, 2, 4) and (3) differ"), "{differ:?}");

    let mut full = cluster([true; 4]);
    change(&mut full, 2, |node| {
        node.storage = StorageState::Full;
        node.alarms = vec!["the disk is full: delete files".to_owned()];
    });
    let full = reported(&full);
    assert!(full.contains(&"!node 2: the disk is full: delete files".to_owned()), "{full:?}");

    let mut behind = cluster([true; 4]);
    for (id, last) in [(1, 50_000), (2, 50_000), (3, 100), (4, 50_000)] {
        change(&mut behind, id, |node| (node.commit_index, node.last_index) = (last, last));
    }
    let behind = reported(&behind);
    assert!(behind[0].starts_with("!node 3 lacks 49900 entries"), "{behind:?}");
}

#[test]
fn suggests_recovery_only_after_quorum_loss() {
    let with_storage = |storage| {
        let mut status = cluster([true; 4]);
        (1..=4).for_each(|id| change(&mut status, id, |node| node.storage = storage));
        status
    };
    let electing =
        from_statuses((1..=4).map(|id| (id, Some(status(id, Role::Candidate, 5, None)))));
    let mut moved = electing.clone();
    moved.nodes.iter_mut().for_each(|node| node.details.is_misaddressed = true);
    for (status, expected) in [
        (with_storage(StorageState::Full), "the store is full"),
        (with_storage(StorageState::Stalled), "the cluster is stalled"),
        (cluster([false, true, false, false]), "too few nodes report"),
        (electing, "4 of 4 up, but no leader"),
        (moved, "at their registered addresses"),
    ] {
        let reported = reported(&status);
        assert!(
            reported[0].contains(expected) && !reported.concat().contains("recover"),
            "{reported:?}"
        );
    }
}

#[test]
fn advice_is_not_a_problem() {
    let even = examine(&cluster([true; 4]), 0);
    assert_eq!((even.len(), even[0].is_problem), (1, false), "{even:?}");
    let mut two = cluster([true; 4]);
    two.nodes.truncate(2);
    assert!(reported(&two)[0].starts_with("!there are two voters"), "two voters are a problem");
    let mut learner = cluster([true; 4]);
    change(&mut learner, 4, |node| node.role = Role::Learner);
    learner.nodes[3].voter = Some(false);
    assert_eq!(reported(&learner), Vec::<String>::new(), "a fourth voter would not help");
    learner.nodes.remove(2);
    let expected = "node 4 has no vote, though it keeps up: kvctl members promote 4 --wait 60s";
    assert_eq!(reported(&learner)[1..], [expected]);
}

#[test]
fn replacement_is_advised_only_where_it_works() {
    let mut named = cluster([true, true, true, false]);
    named.nodes[3].name = Some("kv-4".to_owned());
    let candidate = |id| (id, (id <= 2).then(|| status(id, Role::PreCandidate, 5, None)));
    for status in [named, from_statuses((1..=4).map(candidate))] {
        let reported = reported(&status).concat();
        assert!(
            reported.contains("start it") && !reported.contains("members replace"),
            "{reported}"
        );
    }
}

#[test]
fn client_addresses_matter_only_if_some_work() {
    let mut status = cluster([true; 4]);
    status.nodes[1].client_addr_failed = true;
    assert!(reported(&status)[0].starts_with("node 2: up, but the client address"));
    status.nodes.iter_mut().for_each(|node| node.client_addr_failed = true);
    assert_eq!(reported(&status), Vec::<String>::new());
}

#[test]
fn learner_that_is_behind_stuck_or_damaged_is_not_to_be_promoted() {
    let mut status = cluster([true; 4]);
    status.nodes[3].voter = Some(false);
    change(&mut status, 4, |node| node.role = Role::Learner);
    change(&mut status, 1, |node| (node.commit_index, node.last_index) = (500, 500));
    let behind = "node 4 has no vote, and has not caught up with a leader: wait, and watch its progress with kvctl status";
    assert_eq!(reported(&status), [behind]);

    let mut stuck = status.clone();
    stuck.nodes[3].details.stuck_members = vec![4];
    assert_eq!(reported(&stuck), [format!("!node 4: {}", kv_types::health::STUCK)]);

    change(&mut status, 4, |it| (it.last_index, it.storage) = (500, StorageState::Quarantined));
    assert_eq!(
        reported(&status),
        ["!node 4: storage quarantined: see kvctl status -v for details"]
    );
}

#[test]
fn reports_differences_between_nodes() {
    let mut status = cluster([true; 4]);
    for node in &mut status.nodes {
        let election = if node.id == Some(3) { "1s" } else { "300ms" };
        node.details.settings = vec![("raft.election".to_owned(), election.to_owned())];
        node.details.unix_ms = 1;
        node.details.has_certificate = node.id != Some(2);
        node.clock_ahead_ms = Some(if node.id == Some(4) { 7_200 } else { -20 });
        node.advice = vec!["the disk is small: buy a larger one".to_owned()];
    }
    let expected = [
        "raft.election is 1s on node 3, and 300ms on nodes 1, 2 and 4: use the same value of raft.election on all nodes",
        "the clock of node 4 is 7 s ahead of that of node 1: see that the clocks of both machines are synchronised",
        "node 2 takes no TLS, unlike the others: give it a certificate: kvctl tls node",
        "nodes 1, 2, 3 and 4: the disk is small: buy a larger one",
    ];
    assert_eq!(reported(&status), expected);
    status.nodes[1].status.as_mut().unwrap().state_hash.clear();
    assert_eq!(examine_certificates(&status), None, "a redacted report does not tell");
}
