//! Failover time after a leader's disconnect or disk stall, and tolerance of broken links and slow followers.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use raft_core::{
    Config, Envelope, Input, Leases, LogPos, Message, Micros, RoleKind, Term, VoteKind,
};

use crate::{
    cluster::{Cluster, End, node_id as n, voters},
    membership::{end, learner, partition, run, with_leader},
};

fn disconnect(cluster: &mut Cluster, at: u64, from: u64) {
    cluster.input(n(at), Input::PeerDisconnected(n(from)));
}

/// Returns whether `at` grants `from` a pre-vote for the next term.
fn votes(cluster: &mut Cluster, at: u64, from: u64) -> bool {
    let status = cluster.status(n(at));
    let msg = Message::Vote { kind: VoteKind::Pre, last: status.last };
    let term = Term(status.ballot.term.0 + 1);
    cluster.network.clear();
    cluster.input(n(at), Input::Message(Envelope { from: n(from), to: n(at), term, msg }));
    let granted = |it: &Envelope| matches!(it.msg, Message::VoteReply { granted: true, .. });
    let granted = cluster.network.iter().any(granted);
    cluster.network.clear();
    granted
}

#[test]
fn crashed_leader_is_replaced_within_two_heartbeats() {
    for seed in 0..50 {
        let mut cluster = Cluster::new(voters(3), &Config::default(), seed);
        cluster.timeout(n(1));
        run(&mut cluster, 200);
        cluster.crash(n(1), 0);
        cluster.network.clear();
        disconnect(&mut cluster, 2, 1);
        disconnect(&mut cluster, 3, 1);
        run(&mut cluster, 100);
        assert_eq!(cluster.leaders().len(), 1, "seed {seed}: no leader 100 ms later");
    }
}

#[test]
fn single_broken_link_causes_no_election() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 200);
    let term = cluster.status(n(1)).ballot.term;
    cluster.cut.extend([(n(1), n(2)), (n(2), n(1))]);
    disconnect(&mut cluster, 2, 1);
    disconnect(&mut cluster, 1, 2);
    run(&mut cluster, 3_000);
    let ticket = cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
    run(&mut cluster, 100);
    assert_eq!(end(&cluster, ticket), Some(End::Applied));
    assert_eq!((cluster.leaders(), cluster.status(n(1)).ballot.term), (vec![n(1)], term));
    assert_eq!(cluster.status(n(2)).role, RoleKind::PreCandidate, "its pre-votes fail");
    cluster.cut.clear();
    run(&mut cluster, 200);
    assert_eq!(cluster.status(n(2)).leader, Some(n(1)));
    assert_eq!(cluster.status(n(1)).ballot.term, term);
}

#[test]
fn stickiness_resumes_after_reconnect() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 200);
    assert!(!votes(&mut cluster, 2, 3), "the leader is active");
    disconnect(&mut cluster, 2, 3);
    assert!(!votes(&mut cluster, 2, 3), "a disconnect from another follower is ignored");
    disconnect(&mut cluster, 2, 1);
    assert!(votes(&mut cluster, 2, 3), "the leader is disconnected");
    let until = cluster.now.after(Duration::from_millis(200));
    while cluster.now < until {
        cluster.timeout(n(1));
        cluster.settle();
    }
    assert!(!votes(&mut cluster, 2, 3), "the leader is back");
}

#[test]
fn disconnect_is_ignored_without_fast_failover() {
    let with_leases = Config { leases: Some(Leases::default()), ..Config::default() };
    for config in [Config { fast_failover: false, ..Config::default() }, with_leases] {
        let mut cluster = Cluster::new(voters(3), &config, 5);
        cluster.now = cluster.now.after(config.election_min);
        cluster.timeout(n(1));
        run(&mut cluster, 200);
        assert_eq!(cluster.leaders(), [n(1)]);
        let before = cluster.node(n(2)).due();
        disconnect(&mut cluster, 2, 1);
        assert_eq!(cluster.node(n(2)).due(), before);
        assert!(!votes(&mut cluster, 2, 3), "the follower stays sticky");
    }
}

#[test]
fn sole_voter_leads_immediately_after_slow_start() {
    let with_leases = Config { leases: Some(Leases::default()), ..Config::default() };
    for (config, leaders) in [(Config::default(), vec![n(1)]), (with_leases, Vec::new())] {
        let mut cluster = Cluster::new(voters(1), &config, 5);
        cluster.now = cluster.now.after(config.election_min);
        cluster.input(n(1), Input::Timer);
        cluster.settle();
        assert_eq!(cluster.leaders(), leaders, "a lease promise may predate the start: {config:?}");
    }
}

/// tikv/raft-rs#84: a pre-candidate has no leader, and grants pre-votes to others.
#[test]
fn pre_candidates_grant_each_other_pre_votes() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 200);
    cluster.crash(n(1), 0);
    cluster.network.clear();
    cluster.now = cluster.now.after(Duration::from_millis(700));
    for id in [2, 3, 2, 3] {
        cluster.input(n(id), Input::Timer);
        cluster.now = cluster.now.after(Duration::from_millis(700));
    }
    let role = |cluster: &Cluster, id| cluster.status(n(id)).role;
    assert_eq!(
        (role(&cluster, 2), role(&cluster, 3)),
        (RoleKind::PreCandidate, RoleKind::PreCandidate)
    );
    assert!(votes(&mut cluster, 2, 3) && votes(&mut cluster, 3, 2));
}

#[test]
fn leaderless_learner_does_not_campaign() {
    let mut cluster = with_leader(3);
    let id = learner(&mut cluster, n(1));
    cluster.crash(n(1), 0);
    cluster.crash(n(2), 0);
    cluster.crash(n(3), 0);
    cluster.input(id, Input::PeerDisconnected(n(1)));
    run(&mut cluster, 2_000);
    assert_eq!(cluster.status(id).counters.pre_elections, 0);
}

#[test]
fn learner_forgets_a_silent_leader_but_outwaits_a_short_outage() {
    let mut cluster = with_leader(3);
    let id = learner(&mut cluster, n(1));
    for (outage_ms, leader) in [(1_200, Some(n(1))), (2_200, None)] {
        partition(&mut cluster, &[id.get()], &[1, 2, 3]);
        run(&mut cluster, outage_ms);
        assert_eq!(cluster.status(id).leader, leader, "after {outage_ms} ms");
        cluster.cut.clear();
        run(&mut cluster, 500);
        assert_eq!(cluster.status(id).leader, Some(n(1)));
    }
}

/// Runs the cluster for `millis`. `sync_ms` gives each node's sync time; a sync covers the writes pending at its start.
fn run_with_disks(cluster: &mut Cluster, millis: u64, sync_ms: impl Fn(u64) -> u64) {
    run_with_load(cluster, millis, sync_ms, |_cluster| {});
}

/// Like [`run_with_disks`], and calls `load` every millisecond.
fn run_with_load(
    cluster: &mut Cluster,
    millis: u64,
    sync_ms: impl Fn(u64) -> u64,
    mut load: impl FnMut(&mut Cluster),
) {
    let until = cluster.now.after(Duration::from_millis(millis));
    let mut syncs: BTreeMap<u64, (Micros, usize)> = BTreeMap::new();
    while cluster.now < until {
        load(cluster);
        for id in cluster.ids() {
            let waiting = cluster.node(id).writes.len();
            let ends = cluster.now.after(Duration::from_millis(sync_ms(id.get())));
            if waiting > 0 {
                syncs.entry(id.get()).or_insert((ends, waiting));
            }
            if let Some((_ends, count)) = syncs.get(&id.get()).filter(|sync| sync.0 <= cluster.now)
            {
                cluster.persist(id, *count);
                syncs.remove(&id.get());
            }
            while !cluster.node(id).to_apply.is_empty() {
                cluster.apply(id);
            }
        }
        for envelope in core::mem::take(&mut cluster.network) {
            cluster.deliver(envelope);
        }
        cluster.now = cluster.now.after(Duration::from_millis(1));
        for id in cluster.ids() {
            let due = cluster.node(id).raft.as_ref().is_some_and(|it| it.deadline() <= cluster.now);
            if due {
                cluster.input(id, Input::Timer);
            }
        }
    }
}

/// Runs the cluster while the writes of node `stalled` never complete.
fn run_with_stalled_disk(cluster: &mut Cluster, stalled: u64, millis: u64) {
    run_with_disks(cluster, millis, |id| if id == stalled { 1_000_000 } else { 0 });
}

#[test]
fn election_succeeds_on_slow_disks() {
    for (sync_ms, within_ms) in [(250, 10_000), (1_200, 10_000), (3_000, 25_000)] {
        for (nodes, seed) in
            [1, 3, 5].into_iter().flat_map(|nodes| (0..10).map(move |it| (nodes, it)))
        {
            let mut cluster = Cluster::new(voters(nodes), &Config::default(), seed);
            run_with_disks(&mut cluster, within_ms, |_id| sync_ms);
            let ids = cluster.ids();
            let elections: u64 = ids.iter().map(|id| cluster.status(*id).counters.elections).sum();
            assert_eq!(
                cluster.leaders().len(),
                1,
                "{nodes} nodes, {sync_ms} ms per sync, seed {seed}: {elections} elections"
            );
        }
    }
}

#[test]
fn election_succeeds_soon_after_disks_resume() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(voters(2), &Config::default(), seed);
        run_with_disks(&mut cluster, 10_000, |_id| 1_000_000);
        assert_eq!(cluster.leaders().len(), 0, "seed {seed}: no vote is on disk");
        run_with_disks(&mut cluster, 2_000, |_id| 0);
        assert_eq!(cluster.leaders().len(), 1, "seed {seed}");
    }
}

/// A machine that is suspended during its writes takes that for the speed of its disk.
#[test]
fn candidate_retries_soon_after_a_long_suspension() {
    let mut cluster = Cluster::new(voters(2), &Config::default(), 0);
    for _ in 0..2 {
        cluster.timeout(n(1));
        while cluster.status(n(1)).role != RoleKind::Candidate {
            let envelope = cluster.network.pop_front().expect("a pre-vote");
            cluster.deliver(envelope);
        }
        cluster.now = cluster.now.after(Duration::from_secs(3_600));
        cluster.persist(n(1), usize::MAX);
        cluster.network.clear();
    }
    cluster.crash(n(2), 0);
    run(&mut cluster, 11_000);
    assert_eq!(cluster.status(n(1)).role, RoleKind::PreCandidate);
}

/// hashicorp/raft#503: the leader's process runs but its disk stalls. The `leader_disk_stall` transcript shows that it
/// stops sending; this test checks that it is replaced, steps down, and writes resume.
#[test]
fn leader_disk_stall_moves_leadership() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 200);
    cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
    let config = Config::default();
    let bound = config.persist_stall + 2 * (config.election_min + config.election_jitter);
    let bound = u64::try_from(bound.as_millis()).expect("short");
    run_with_stalled_disk(&mut cluster, 1, bound);
    let leaders = cluster.leaders();
    assert!(leaders.len() == 1 && leaders[0] != n(1), "{leaders:?} lead");
    let ticket = cluster.propose(leaders[0], vec![Bytes::from_static(b"y")]);
    run_with_stalled_disk(&mut cluster, 1, 100);
    assert_eq!(end(&cluster, ticket), Some(End::Applied), "writes resume");
}

#[test]
fn follower_disk_stall_does_not_block_commits() {
    let config = Config { max_inflight_messages: 4, ..Config::default() };
    let mut cluster = Cluster::new(voters(3), &config, 5);
    cluster.timeout(n(1));
    run(&mut cluster, 200);
    let mut last = None;
    for _ in 0..300 {
        last = Some(cluster.propose(n(1), vec![Bytes::from_static(b"x")]));
        run_with_stalled_disk(&mut cluster, 3, 10);
    }
    let last = last.expect("300 were proposed");
    run_with_stalled_disk(&mut cluster, 3, 100);
    assert_eq!(end(&cluster, last), Some(End::Applied), "the others are a quorum");
    assert_eq!(cluster.leaders(), [n(1)], "the slow follower causes no election");
    let status = cluster.status(n(1));
    let slow = status.peers.iter().find(|peer| peer.id == n(3)).expect("a peer");
    assert!(slow.inflight_messages <= 4, "{slow:?}");
    assert!(cluster.node(n(3)).writes.len() <= 10, "its write queue is bounded");
    run(&mut cluster, 1_000);
    let end_of = |id| cluster.status(n(id)).last;
    assert_eq!((end_of(3), cluster.status(n(3)).durable), (end_of(1), end_of(1).index));
    assert_ne!(end_of(3), LogPos::default());
}

#[test]
fn leader_stays_if_no_quorum_has_faster_disks() {
    for (nodes, slow) in [(1, 1), (2, 1), (3, 3), (3, 2), (5, 3)] {
        for sync_ms in [1_200, 3_000] {
            let mut cluster = with_leader(nodes);
            let term = cluster.status(n(1)).ballot.term;
            // The leader's disk is the slowest by a little, so the syncs drift apart.
            let disks = |id| if id <= slow { sync_ms - 70 * id } else { 0 };
            let (mut tickets, mut millis) = (Vec::new(), 0);
            run_with_load(&mut cluster, 20_000, disks, |cluster| {
                millis += 1;
                if millis % 300 == 0 && millis < 13_000 {
                    tickets.push(cluster.propose(n(1), vec![Bytes::from_static(b"x")]));
                }
            });
            let context = format!("{slow} of {nodes} disks take {sync_ms} ms");
            assert_eq!(cluster.status(n(1)).ballot.term, term, "{context}");
            assert!(tickets.iter().all(|it| end(&cluster, *it) == Some(End::Applied)), "{context}");
        }
    }
}

#[test]
fn leader_with_a_much_slower_disk_is_replaced() {
    for (own_ms, others_ms, within_ms) in [(1_200, 0, 2_200), (1_000_000, 1_200, 10_000)] {
        let mut cluster = with_leader(3);
        cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
        run_with_disks(&mut cluster, within_ms, |id| if id == 1 { own_ms } else { others_ms });
        let leaders = cluster.leaders();
        assert!(leaders.len() == 1 && leaders[0] != n(1), "{own_ms} ms: {leaders:?} lead");
    }
}

#[test]
fn slow_majority_elects_a_leader() {
    for (nodes, fast) in [(2, 1), (3, 1), (5, 2)] {
        for seed in 0..10 {
            let mut cluster = Cluster::new(voters(nodes), &Config::default(), seed);
            run_with_disks(&mut cluster, 20_000, |id| if id <= fast { 0 } else { 3_000 });
            assert_eq!(cluster.leaders().len(), 1, "{nodes} nodes, seed {seed}");
        }
    }
}

#[test]
fn transfer_waits_for_slow_disks() {
    let mut cluster = with_leader(3);
    for millis in [1_300, 1_300, 10] {
        cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
        run_with_disks(&mut cluster, millis, |_id| 1_200);
    }
    let ticket = cluster.ticket(n(1), false);
    cluster.input(n(1), Input::TransferLeader { ticket, to: Some(n(2)) });
    run_with_disks(&mut cluster, 5_000, |_id| 1_200);
    assert_eq!(cluster.leaders(), [n(2)]);
}
