//! Lease read scenarios: when a leader can serve reads locally, and which events must end the lease.

use std::{
    panic::{self, AssertUnwindSafe},
    time::Duration,
};

use bytes::Bytes;
use raft_core::{
    Config, ConfigError, Envelope, Input, Leases, Message, Micros, NodeId, Outcome, Reject,
    RoleKind, Term, Ticket, VoteKind,
};

use crate::{
    cluster::{Cluster, End, node_id as n, slot, voters},
    membership::{end, learner, run},
};

/// Lease settings for identical clocks and zero message latency.
const EXACT: Leases = Leases { max_drift_ppm: 0, margin: Duration::ZERO };

fn config(leases: Leases) -> Config {
    Config { leases: Some(leases), ..Config::default() }
}

/// Returns `count` voters led by node 1, which holds a lease.
fn with_leader(config: &Config, count: u64, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(voters(count), config, seed);
    lead(&mut cluster, n(1));
    run(&mut cluster, 100);
    cluster
}

fn lead(cluster: &mut Cluster, id: NodeId) {
    // Others vote only once they have been up for an election timeout.
    cluster.now = cluster.now.after(Duration::from_millis(300));
    while cluster.leaders().is_empty() {
        cluster.timeout(id);
        cluster.settle();
    }
    assert_eq!(cluster.leaders(), [id], "no other node campaigned");
}

fn partition(cluster: &mut Cluster, one: u64, others: &[u64]) {
    for other in others {
        cluster.cut.insert((n(one), n(*other)));
        cluster.cut.insert((n(*other), n(one)));
    }
}

fn is_ready(cluster: &Cluster, ticket: Ticket) -> bool {
    matches!(end(cluster, ticket), Some(End::Ready(_)))
}

#[test]
fn reads_are_local_until_lease_expires() {
    let mut cluster = with_leader(&config(EXACT), 3, 5);
    let ticket = cluster.read(n(1));
    assert!(is_ready(&cluster, ticket) && cluster.network.is_empty(), "served without a message");
    let ticket = cluster.read(n(2));
    let request = cluster.network.pop_front().expect("the follower requests a read index");
    cluster.deliver(request);
    let response = cluster.network.pop_front().expect("the leader responds immediately");
    assert!(cluster.network.is_empty() && matches!(response.msg, Message::ReadIndexReply { .. }));
    cluster.deliver(response);
    assert!(is_ready(&cluster, ticket));
    // The lease expires on time. A read then waits for a quorum again, and fails when the leader steps down.
    partition(&mut cluster, 1, &[2, 3]);
    let until = cluster.status(n(1)).lease_until.expect("a lease");
    let heard = cluster.status(n(1)).peers.iter().map(|peer| peer.answered_at).max();
    assert_eq!(heard.map(|at| at.after(Config::default().election_min)), Some(until));
    cluster.now = Micros(until.0 - 1);
    let ticket = cluster.read(n(1));
    assert!(is_ready(&cluster, ticket));
    cluster.now = until;
    let ticket = cluster.read(n(1));
    assert_eq!((end(&cluster, ticket), cluster.status(n(1)).lease_until), (None, None));
    run(&mut cluster, 1_000);
    assert_eq!(end(&cluster, ticket), Some(End::Reply(Outcome::Rejected(Reject::NoQuorum))));
}

/// sofa-jraft#34: delayed responses do not extend the lease.
#[test]
fn lease_starts_at_send_time() {
    let mut cluster = with_leader(&config(EXACT), 3, 5);
    let asked = cluster.node(n(1)).due().expect("a heartbeat");
    cluster.now = asked;
    cluster.input(n(1), Input::Timer);
    let requests = core::mem::take(&mut cluster.network);
    requests.into_iter().for_each(|envelope| cluster.deliver(envelope));
    cluster.now = asked.after(Duration::from_millis(40));
    let responses = core::mem::take(&mut cluster.network);
    responses.into_iter().for_each(|envelope| cluster.deliver(envelope));
    let lease = cluster.status(n(1)).lease_until;
    assert_eq!(lease, Some(asked.after(Duration::from_millis(300))));
}

/// A lease needs promises from a quorum; the leader's own setting is not enough.
#[test]
fn lease_requires_quorum_of_promises() {
    for (promising, has_lease) in [(vec![1, 2, 3], true), (vec![1, 2], true), (vec![1], false)] {
        let mut cluster = Cluster::new(voters(3), &Config::default(), 5);
        for id in promising {
            cluster.nodes[slot(n(id))].config = config(EXACT);
            cluster.restart(n(id));
        }
        lead(&mut cluster, n(1));
        run(&mut cluster, 100);
        let ticket = cluster.read(n(1));
        assert_eq!(is_ready(&cluster, ticket), has_lease);
        cluster.settle();
        assert!(is_ready(&cluster, ticket), "served by lease or by a confirmation round");
    }
}

/// Until then, the leader does not know the commit index (Raft §8).
#[test]
fn lease_requires_commit_in_current_term() {
    let mut cluster = Cluster::new(voters(3), &config(EXACT), 5);
    cluster.now = cluster.now.after(Duration::from_millis(300));
    while cluster.leaders().is_empty() {
        if !cluster.settle_once() {
            cluster.timeout(n(1));
        }
    }
    // Heartbeats are acknowledged, but no entry arrives.
    for _ in 0..10 {
        cluster.now = cluster.now.after(Duration::from_millis(10));
        cluster.input(n(1), Input::Timer);
        for envelope in core::mem::take(&mut cluster.network) {
            let has_entries =
                matches!(&envelope.msg, Message::Append { entries, .. } if !entries.is_empty());
            if !has_entries {
                cluster.deliver(envelope);
            }
        }
    }
    let ticket = cluster.read(n(1));
    assert_eq!((end(&cluster, ticket), cluster.status(n(1)).lease_until), (None, None));
    run(&mut cluster, 100);
    assert!(is_ready(&cluster, ticket) && cluster.status(n(1)).lease_until.is_some());
}

/// Reads continuously from a partitioned leader with a slow clock, while the others, with fast clocks, elect a new
/// leader and commit a write as early as possible.
fn read_from_a_cut_off_leader(leases: Leases, seed: u64) {
    let jitter = Duration::from_millis(50);
    let config = Config { election_jitter: jitter, ..config(leases) };
    let mut cluster = Cluster::new(voters(3), &config, seed);
    for (id, rate) in [(1, 900_000), (2, 1_100_000), (3, 1_100_000)] {
        cluster.set_rate(n(id), rate);
    }
    lead(&mut cluster, n(1));
    run(&mut cluster, 200);
    partition(&mut cluster, 1, &[2, 3]);
    let mut served = 0;
    for _ in 0..600 {
        run(&mut cluster, 1);
        let newest = cluster.leaders().into_iter().find(|id| *id != n(1));
        if let Some(newest) = newest {
            cluster.propose(newest, vec![Bytes::from_static(b"x")]);
            cluster.settle();
        }
        let ticket = cluster.read(n(1));
        served += usize::from(is_ready(&cluster, ticket));
    }
    assert!(served > 150, "the lease served reads for only {served} ms");
    assert!(cluster.leaders().iter().any(|id| *id != n(1)), "a new leader is elected");
}

#[test]
fn lease_clock_skew() {
    let mut caught = 0;
    for seed in 0..20 {
        let honest = Leases { max_drift_ppm: 100_000, margin: Duration::from_millis(1) };
        read_from_a_cut_off_leader(honest, seed);
        // The clocks drift more than configured, which the checks must detect.
        let run = || read_from_a_cut_off_leader(EXACT, seed);
        if let Err(reason) = panic::catch_unwind(AssertUnwindSafe(run)) {
            let reason = reason.downcast_ref::<String>().map_or("", String::as_str);
            assert!(reason.starts_with("I17") || reason.starts_with("I16"), "{reason}");
            caught += 1;
        }
    }
    assert!(caught >= 10, "only {caught} of 20 schedules show a stale read");
}

/// Starts a transfer and lets it time out. Returns its undelivered `TimeoutNow`.
fn time_out_transfer(cluster: &mut Cluster) -> Envelope {
    let ticket = cluster.transfer(n(1), Some(n(2)));
    let is_timeout_now = |it: &&Envelope| matches!(it.msg, Message::TimeoutNow { .. });
    let late =
        cluster.network.iter().find(is_timeout_now).expect("the target has the whole log").clone();
    let until = cluster.now.after(Duration::from_millis(400));
    while cluster.now < until {
        cluster.network.retain(|it| !matches!(it.msg, Message::TimeoutNow { .. }));
        cluster.settle();
        cluster.now = cluster.now.after(Duration::from_millis(5));
        cluster.input(n(1), Input::Timer);
    }
    assert!(end(cluster, ticket).is_some(), "the transfer has timed out");
    assert_eq!(cluster.leaders(), [n(1)], "node 1 is still the leader");
    late
}

#[test]
fn lease_transfer() {
    let mut cluster = with_leader(&config(EXACT), 3, 5);
    assert!(cluster.status(n(1)).lease_until.is_some());
    let _late = time_out_transfer(&mut cluster);
    let ticket = cluster.read(n(1));
    assert_eq!(end(&cluster, ticket), None, "no lease for the rest of the term");
    run(&mut cluster, 100);
    assert!(is_ready(&cluster, ticket) && cluster.status(n(1)).lease_until.is_none());
    let _transfer = cluster.transfer(n(1), Some(n(2)));
    run(&mut cluster, 200);
    assert_eq!(cluster.leaders(), [n(2)]);
    assert!(cluster.status(n(2)).lease_until.is_some(), "the next leader has a lease");
}

#[test]
fn late_timeout_now() {
    let mut cluster = with_leader(&config(EXACT), 3, 5);
    let late = time_out_transfer(&mut cluster);
    run(&mut cluster, 100);
    cluster.network.clear();
    cluster.deliver(late);
    partition(&mut cluster, 1, &[2, 3]);
    cluster.settle();
    assert_eq!(cluster.leaders(), [n(1), n(2)], "the old leader is unaware of the new one");
    let write = cluster.propose(n(2), vec![Bytes::from_static(b"x")]);
    cluster.settle();
    assert_eq!(end(&cluster, write), Some(End::Applied));
    let ticket = cluster.read(n(1));
    assert_eq!(end(&cluster, ticket), None, "a lease read would be stale");
}

/// The voter that backs the lease restarts while another node keeps requesting its vote.
#[test]
fn lease_voter_restart() {
    let mut cluster = with_leader(&config(EXACT), 3, 5);
    partition(&mut cluster, 3, &[1]);
    run(&mut cluster, 1_000);
    assert_eq!(cluster.leaders(), [n(1)]);
    assert_eq!(cluster.status(n(3)).role, RoleKind::PreCandidate, "node 2 withholds its pre-vote");
    partition(&mut cluster, 1, &[2]);
    cluster.crash(n(2), usize::MAX);
    cluster.restart(n(2));
    let restarted = cluster.now;
    while cluster.leaders().iter().all(|id| *id == n(1)) {
        run(&mut cluster, 1);
        let _ticket = cluster.read(n(1));
    }
    let took = cluster.now.since(restarted);
    assert!(took >= Duration::from_millis(300), "node 2 voted {took:?} after its start");
    assert!(took <= Duration::from_millis(500), "node 2 must vote eventually: {took:?}");
}

/// A follower's promise holds even after a higher term has cleared its known leader.
#[test]
fn promise_survives_term_change() {
    let mut cluster = with_leader(&config(EXACT), 3, 5);
    let heard = cluster.now;
    let term = Term(cluster.status(n(2)).ballot.term.0 + 1);
    // A stale pre-vote response from a node that has campaigned since.
    let msg = Message::VoteReply { kind: VoteKind::Pre, granted: false, asked: Term(1) };
    cluster.input(n(2), Input::Message(Envelope { from: n(3), to: n(2), term, msg }));
    assert_eq!((cluster.status(n(2)).leader, cluster.status(n(2)).ballot.term), (None, term));
    let votes = |cluster: &mut Cluster, from: NodeId| {
        let last = cluster.status(n(2)).last;
        let term = Term(cluster.status(n(2)).ballot.term.0 + 1);
        let msg = Message::Vote { kind: VoteKind::Real, last };
        cluster.input(n(2), Input::Message(Envelope { from, to: n(2), term, msg }));
        cluster.status(n(2)).ballot.voted_for == Some(from)
    };
    assert!(!votes(&mut cluster, n(3)), "its promise holds");
    let mut other = with_leader(&config(EXACT), 3, 5);
    assert!(votes(&mut other, n(1)), "the promise does not block a vote for the leader itself");
    cluster.now = heard.after(Duration::from_millis(300));
    assert!(votes(&mut cluster, n(3)), "the promise has expired");
}

/// Learners make promises too, but are not part of the quorum.
#[test]
fn promise_of_a_learner_does_not_count() {
    let mut cluster = with_leader(&config(EXACT), 3, 5);
    learner(&mut cluster, n(1));
    partition(&mut cluster, 1, &[2, 3]);
    run(&mut cluster, 299);
    let until = cluster.status(n(1)).lease_until;
    assert!(until.is_none_or(|until| until <= cluster.now.after(Duration::from_millis(1))));
    cluster.now = cluster.now.after(Duration::from_millis(2));
    let ticket = cluster.read(n(1));
    assert!(!is_ready(&cluster, ticket));
}

#[test]
fn too_short_lease_is_rejected() {
    let rejected = |max_drift_ppm, margin| {
        let margin = Duration::from_millis(margin);
        config(Leases { max_drift_ppm, margin }).validate().err()
    };
    assert_eq!(rejected(500, 10), None);
    let short = |lease| {
        let heartbeat = Config::default().heartbeat;
        Some(ConfigError::LeaseTooShort { lease: Duration::from_millis(lease), heartbeat })
    };
    assert_eq!(rejected(0, 200), short(100));
    assert_eq!(rejected(400_000, 0), short(60));
    assert_eq!(rejected(u32::MAX, 0), short(0));
    let text = rejected(0, 200).map(|error| error.to_string()).unwrap_or_default();
    assert!(text.contains("100ms") && text.contains("50ms"), "{text}");
}
