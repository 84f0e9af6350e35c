//! Commits and reads in one round trip from a follower. The cluster's checks verify every read index (I16).

use std::time::Duration;

use bytes::Bytes;
use raft_core::{
    Config, Envelope, Input, Leases, LogIndex, Message, Micros, NodeChange, NodeId, NodeInfo,
    Outcome, Quarantine, Raft, Reject, Term, Ticket, VoteKind,
};

use crate::{
    cluster::{Cluster, End, at, node_id as n, voters},
    membership::{end, learner, run},
};

fn start(count: u64, config: &Config) -> Cluster {
    let mut cluster =
        Cluster::new(voters(count), config, 1).with_options(Raft::enable_pair_quorums);
    cluster.timeout(n(1));
    run(&mut cluster, 200);
    assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
    cluster
}

fn three() -> Cluster {
    start(3, &Config { quarantine: true, ..Config::default() })
}

/// Delivers the messages that are in flight from `from` to `to`.
fn deliver(cluster: &mut Cluster, from: NodeId, to: NodeId) {
    for envelope in std::mem::take(&mut cluster.network) {
        if (envelope.from, envelope.to) == (from, to) {
            cluster.deliver(envelope);
        } else {
            cluster.network.push_back(envelope);
        }
    }
}

/// Delivers messages until there are none. No disk completes a write.
fn deliver_all(cluster: &mut Cluster) {
    while let Some(envelope) = cluster.network.pop_front() {
        cluster.deliver(envelope);
    }
}

fn heartbeat(cluster: &mut Cluster) {
    cluster.timeout(n(1));
    deliver_all(cluster);
}

/// Appends an entry that only the leader has on disk, and returns its index. Its messages stay in flight.
fn append(cluster: &mut Cluster) -> LogIndex {
    cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
    cluster.persist(n(1), usize::MAX);
    cluster.status(n(1)).last.index
}

/// Lets `follower` sync the leader's last entry. Its acknowledgement is lost.
fn sync_unheard(cluster: &mut Cluster, follower: NodeId) {
    deliver(cluster, n(1), follower);
    cluster.persist(follower, usize::MAX);
    cluster.network.retain(|envelope| envelope.from != follower);
}

/// Returns a cluster in which only node 2 knows that the returned index is committed.
fn committed_at_follower() -> (Cluster, LogIndex) {
    let mut cluster = three();
    let index = append(&mut cluster);
    sync_unheard(&mut cluster, n(2));
    assert_eq!(cluster.status(n(2)).commit, index, "the leader and node 2 have it");
    assert!(cluster.status(n(1)).commit < index, "the leader has heard nothing");
    (cluster, index)
}

/// Starts a read at `follower`, and delivers its request and the immediate response.
fn read_with_one_round_trip(cluster: &mut Cluster, follower: NodeId) -> Ticket {
    let read = cluster.read(follower);
    deliver(cluster, follower, n(1));
    deliver(cluster, n(1), follower);
    read
}

fn is_announced(cluster: &Cluster) -> bool {
    cluster.network.iter().any(|it| it.from == n(1) && matches!(it.msg, Message::Durable { .. }))
}

#[test]
fn follower_commits_only_what_both_have_on_disk() {
    let mut cluster = three();
    let before = cluster.status(n(1)).commit;
    cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
    sync_unheard(&mut cluster, n(2));
    assert_eq!(cluster.status(n(2)).commit, before, "the leader has not synced");
    cluster.persist(n(1), usize::MAX);
    deliver(&mut cluster, n(1), n(2));
    deliver(&mut cluster, n(1), n(3));
    assert_eq!(cluster.status(n(2)).commit, before.next());
    assert_eq!(cluster.status(n(3)).commit, before, "node 3 has not synced");
}

#[test]
fn announcement_does_not_commit_an_entry_of_another_leader() {
    let mut cluster = three();
    cluster.transfer(n(1), Some(n(3)));
    run(&mut cluster, 200);
    let before = cluster.status(n(3)).commit;
    cluster.cut.extend([(n(3), n(1)), (n(3), n(2)), (n(1), n(3)), (n(2), n(3))]);
    cluster.propose(n(3), vec![Bytes::from_static(b"lost"); 5]);
    run(&mut cluster, 2_000);
    let leader = cluster.leaders()[0];
    cluster.propose(leader, vec![Bytes::from_static(b"x")]);
    cluster.persist(leader, usize::MAX);
    // The leader itself announces nothing while node 3 is away, but an earlier announcement may be delayed.
    let (term, matched) = (cluster.status(leader).ballot.term, cluster.status(leader).durable);
    let msg = Message::Durable { index: matched, read: None };
    let announcement = Envelope { from: leader, to: n(3), term, msg };
    cluster.cut.clear();
    cluster.timeout(leader);
    let heartbeat = cluster.network.iter().rfind(|it| it.to == n(3)).cloned().unwrap();
    // Node 3 learns of the leader and its durable index, but receives none of its entries.
    cluster.input(n(3), Input::Message(heartbeat));
    cluster.input(n(3), Input::Message(announcement));
    let status = cluster.status(n(3));
    assert_eq!((status.leader, status.commit), (Some(leader), before));
}

#[test]
fn follower_read_takes_one_round_trip_and_two_messages() {
    let mut cluster = three();
    let read = read_with_one_round_trip(&mut cluster, n(2));
    assert_eq!(end(&cluster, read), Some(End::Ready(cluster.status(n(1)).commit)));
    assert!(cluster.network.is_empty(), "{:?}", cluster.network);
}

#[test]
fn follower_read_covers_the_commit_of_the_other_follower() {
    let (mut cluster, index) = committed_at_follower();
    let read = read_with_one_round_trip(&mut cluster, n(3));
    assert_eq!(end(&cluster, read), None, "node 3 has not synced the entry");
    cluster.persist(n(3), usize::MAX);
    assert_eq!(end(&cluster, read), Some(End::Ready(index)), "no further message is needed");
}

#[test]
fn leader_read_covers_the_commit_of_an_unreachable_follower() {
    let (mut cluster, index) = committed_at_follower();
    cluster.crash(n(2), 0);
    let read = cluster.read(n(1));
    deliver_all(&mut cluster);
    assert_eq!(end(&cluster, read), None, "node 3 confirms the leader, but lacks the entry");
    cluster.settle();
    assert_eq!(end(&cluster, read), Some(End::Ready(index)));
}

#[test]
fn restarted_follower_reports_what_it_may_have_committed() {
    let (mut cluster, index) = committed_at_follower();
    cluster.crash(n(2), 0);
    cluster.restart(n(2));
    assert!(cluster.status(n(2)).commit < index, "the commit index is not durable");
    let read = cluster.read(n(1));
    deliver_all(&mut cluster);
    assert_eq!(end(&cluster, read), Some(End::Ready(index)));
}

#[test]
fn follower_that_has_lost_its_commit_does_not_deny_it() {
    let (mut cluster, index) = committed_at_follower();
    cluster.crash(n(2), 0);
    cluster.lose(n(2), at(index) - 1, Some(Quarantine::Until(index)));
    cluster.restart(n(2));
    cluster.drop_if =
        |envelope| matches!(envelope.msg, Message::Regressed { .. } | Message::LogEnd { .. });
    let read = cluster.read(n(1));
    deliver_all(&mut cluster);
    assert_eq!(end(&cluster, read), None, "the leader does not know of the loss");
    cluster.drop_if = |_| false;
    heartbeat(&mut cluster);
    heartbeat(&mut cluster);
    assert_eq!(end(&cluster, read), None, "no follower has the entry on disk");
    run(&mut cluster, 200);
    assert_eq!(end(&cluster, read), Some(End::Ready(index)));
}

#[test]
fn commit_of_a_follower_counts_after_the_quorum_has_changed() {
    let mut cluster = three();
    let fourth = learner(&mut cluster, n(1));
    run(&mut cluster, 200);
    let index = append(&mut cluster);
    sync_unheard(&mut cluster, n(2));
    assert_eq!(cluster.status(n(2)).commit, index);
    cluster.change(n(1), NodeChange::Promote(fourth));
    let read = cluster.read(n(1));
    deliver_all(&mut cluster);
    assert_eq!(end(&cluster, read), None, "two of four do not commit the entry at the leader");
    cluster.settle();
    assert_eq!(end(&cluster, read), Some(End::Ready(index)));
}

#[test]
fn reads_continue_while_no_follower_can_sync() {
    let mut cluster = three();
    let committed = cluster.status(n(1)).commit;
    append(&mut cluster);
    let reads = [1, 2, 3].map(|node| cluster.read(n(node)));
    deliver_all(&mut cluster);
    assert_eq!(end(&cluster, reads[0]), Some(End::Ready(committed)));
    heartbeat(&mut cluster);
    assert_eq!(reads.map(|read| end(&cluster, read)), [Some(End::Ready(committed)); 3]);
}

#[test]
fn provisional_read_fails_with_its_leader() {
    let mut cluster = three();
    append(&mut cluster);
    let read = read_with_one_round_trip(&mut cluster, n(2));
    cluster.crash(n(1), 0);
    cluster.timeout(n(2));
    assert_eq!(end(&cluster, read), Some(End::Reply(Outcome::Rejected(Reject::NoQuorum))));
}

#[test]
fn deposed_leader_announces_nothing() {
    let mut cluster = three();
    append(&mut cluster);
    deliver(&mut cluster, n(1), n(2));
    cluster.network.clear();
    cluster.read(n(2));
    let request = cluster.network.pop_back().unwrap();
    let (asked, kind) = (request.term, VoteKind::Real);
    let msg = Message::VoteReply { kind, granted: false, asked };
    let rejection = Envelope { from: n(3), to: n(1), term: Term(asked.0 + 1), msg };
    cluster.step(n(1), Input::Message(request));
    cluster.input(n(1), Input::Message(rejection));
    assert!(cluster.leaders().is_empty() && !is_announced(&cluster));
}

#[test]
fn follower_that_completes_no_quorum_takes_no_shortcut() {
    let mut with_learner = three();
    let learner = learner(&mut with_learner, n(1));
    for (mut cluster, node) in [(start(4, &Config::default()), n(2)), (with_learner, learner)] {
        let index = append(&mut cluster);
        sync_unheard(&mut cluster, node);
        assert!(cluster.status(node).commit < index);
        let read = read_with_one_round_trip(&mut cluster, node);
        assert_eq!(end(&cluster, read), None);
    }
}

#[test]
fn nothing_is_announced_until_a_membership_is_committed() {
    let mut cluster = three();
    let (id, info) = (cluster.join(), NodeInfo::default());
    cluster.change(n(1), NodeChange::AddLearner { id, info });
    append(&mut cluster);
    assert!(!is_announced(&cluster));
    cluster.settle();
    append(&mut cluster);
    assert!(is_announced(&cluster));
}

#[test]
fn leader_with_a_lease_announces_nothing() {
    let mut cluster = Cluster::new(
        voters(3),
        &Config { leases: Some(Leases::default()), ..Config::default() },
        1,
    )
    .with_options(Raft::enable_pair_quorums);
    run(&mut cluster, 2_000);
    let leader = cluster.leaders()[0];
    cluster.transfer(leader, Some(n(1)));
    run(&mut cluster, 200);
    let committed = cluster.status(n(1)).commit;
    append(&mut cluster);
    assert!(!is_announced(&cluster));
    let read = cluster.read(n(1));
    assert_eq!(end(&cluster, read), Some(End::Ready(committed)));
}

/// Runs for `millis` while the disk of node 3 completes no write.
fn run_without_third_disk(cluster: &mut Cluster, millis: u64) {
    let until = cluster.now.after(Duration::from_millis(millis));
    while cluster.now < until {
        let leader = cluster.leaders()[0];
        cluster.timeout(leader);
        deliver_all(cluster);
    }
}

fn confirm_leadership(cluster: &mut Cluster) -> Ticket {
    let (ticket, now) = (cluster.ticket(n(1), false), cluster.now);
    cluster.nodes[0].raft.as_mut().expect("the leader is up").confirm_leadership(now, ticket);
    cluster.flush(n(1));
    ticket
}

#[test]
fn reads_continue_with_one_follower_behind_and_one_silent() {
    let faults: [fn(&mut Cluster); 2] = [
        |cluster| {
            append(cluster);
            deliver_all(cluster);
            cluster.persist(n(2), usize::MAX);
            deliver_all(cluster);
            cluster.now = cluster.now.after(Duration::from_millis(20));
        },
        |cluster| cluster.nodes[0].raft.as_mut().unwrap().report_peer_full(n(3), Micros(u64::MAX)),
    ];
    for hold_back_third_node in faults {
        let mut cluster = three();
        hold_back_third_node(&mut cluster);
        let committed = cluster.status(n(1)).commit;
        cluster.crash(n(2), 0);
        append(&mut cluster);
        let read = cluster.read(n(1));
        deliver_all(&mut cluster);
        assert_eq!(end(&cluster, read), Some(End::Ready(committed)));
    }
}

#[test]
fn read_of_a_follower_announces_nothing_while_the_other_one_is_full() {
    let mut cluster = three();
    let committed = cluster.status(n(1)).commit;
    cluster.nodes[0].raft.as_mut().unwrap().report_peer_full(n(3), Micros(u64::MAX));
    append(&mut cluster);
    read_with_one_round_trip(&mut cluster, n(2));
    cluster.crash(n(2), 0);
    let read = cluster.read(n(1));
    run_without_third_disk(&mut cluster, 100);
    assert_eq!(end(&cluster, read), Some(End::Ready(committed)));
}

#[test]
fn blocked_read_fails_but_leadership_is_confirmed() {
    let (mut cluster, index) = committed_at_follower();
    cluster.crash(n(2), 0);
    let (read, confirmation) = (cluster.read(n(1)), confirm_leadership(&mut cluster));
    run_without_third_disk(&mut cluster, 100);
    assert_eq!(end(&cluster, confirmation), Some(End::Ready(index)), "node 2 has committed it");
    assert_eq!(end(&cluster, read), None);
    run_without_third_disk(&mut cluster, 1_000);
    assert_eq!(end(&cluster, read), Some(End::Reply(Outcome::Rejected(Reject::NoQuorum))));
}

#[test]
fn new_leader_that_cannot_commit_serves_reads_only_if_its_log_is_committed() {
    for has_uncommitted_entry in [false, true] {
        let mut cluster = three();
        let committed = cluster.status(n(2)).commit;
        if has_uncommitted_entry {
            cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
            sync_unheard(&mut cluster, n(2));
            cluster.network.clear();
        }
        cluster.crash(n(1), 0);
        cluster.drop_if =
            |it| matches!(&it.msg, Message::Append { entries, .. } if !entries.is_empty());
        run(&mut cluster, 1_000);
        let read = cluster.read(cluster.leaders()[0]);
        run(&mut cluster, 200);
        assert_eq!(end(&cluster, read), (!has_uncommitted_entry).then_some(End::Ready(committed)));
    }
}
