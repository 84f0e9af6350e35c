//! Leadership transfer: under load, to invalid targets, and with lost or delayed messages.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{
    Config, Effect, Envelope, Input, LogIndex, Message, NodeChange, NodeId, Outcome, Reject,
    RoleKind, Term, Ticket, TransferError, VoteKind,
};

use crate::{
    cluster::{Cluster, End, node_id as n, slot},
    membership::{end, learner, run, with_leader},
};

const DONE: Option<End> = Some(End::Reply(Outcome::Done));

fn rejected(reason: TransferError) -> Option<End> {
    Some(End::Reply(Outcome::Rejected(Reject::Transfer(reason))))
}

fn write(cluster: &mut Cluster, leader: NodeId) -> Ticket {
    cluster.propose(leader, vec![Bytes::from_static(b"x")])
}

/// Delivers the messages now in flight, in order, but not the messages that they trigger.
fn deliver_all(cluster: &mut Cluster) {
    for envelope in core::mem::take(&mut cluster.network) {
        cluster.deliver(envelope);
    }
}

fn timeout_nows(cluster: &Cluster) -> usize {
    let is_timeout_now = |it: &&Envelope| matches!(it.msg, Message::TimeoutNow { .. });
    cluster.network.iter().filter(is_timeout_now).count()
}

#[test]
fn transfer_under_load() {
    for (to, cut) in [(Some(2), false), (None, false), (Some(2), true)] {
        let mut cluster = with_leader(3);
        run(&mut cluster, 100);
        let writes: Vec<Ticket> = (0..1_000).map(|_| write(&mut cluster, n(1))).collect();
        let began = cluster.now;
        let ticket = cluster.transfer(n(1), to.map(n));
        let blocked = write(&mut cluster, n(1));
        let to_node = to.map_or(n(2), n);
        let blocked_by = Reject::Transferring { to: to_node };
        assert_eq!(end(&cluster, blocked), Some(End::Reply(Outcome::Rejected(blocked_by))));
        let second = cluster.transfer(n(1), Some(n(3)));
        assert_eq!(end(&cluster, second), Some(End::Reply(Outcome::Rejected(blocked_by))));
        let change = cluster.change(n(1), NodeChange::Remove(n(3)));
        assert_eq!(end(&cluster, change), Some(End::Reply(Outcome::Rejected(blocked_by))));
        if cut {
            cluster.cut.insert((n(1), n(2)));
            cluster.network.retain(|it| it.to != n(2));
        }
        while end(&cluster, ticket).is_none() {
            run(&mut cluster, 10);
            let took = cluster.now.since(began);
            assert!(took <= Config::default().election_min + Duration::from_millis(10));
        }
        run(&mut cluster, 100);
        if cut {
            assert_eq!(end(&cluster, ticket), rejected(TransferError::TimedOut(n(2))));
            assert_eq!(cluster.leaders(), [n(1)]);
            write(&mut cluster, n(1));
        } else {
            assert_eq!(end(&cluster, ticket), DONE);
            assert_eq!(cluster.leaders(), [n(2)]);
            let elections = cluster.status(n(2)).counters;
            assert_eq!((elections.pre_elections, elections.elections), (0, 1));
        }
        cluster.cut.clear();
        run(&mut cluster, 2_000);
        // All writes were appended before the fence, so they are committed regardless of their reported outcome.
        let state = cluster.node(n(2)).state.len();
        assert!(state > 1_000, "only {state} entries are applied");
        let lost = |it: &&Ticket| {
            !matches!(end(&cluster, **it), Some(End::Applied | End::Reply(Outcome::Unknown)))
        };
        assert_eq!(writes.iter().filter(lost).count(), 0);
    }
}

/// lni/dragonboat#223: a heartbeat from the old leader reaches the target while it campaigns.
#[test]
fn transfer_prevote() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 100);
    let ticket = cluster.transfer(n(1), Some(n(2)));
    assert_eq!(timeout_nows(&cluster), 1, "the target already has the whole log");
    deliver_all(&mut cluster);
    assert_eq!(cluster.status(n(2)).role, RoleKind::Candidate, "without a pre-vote");
    cluster.timeout(n(1));
    let heartbeats: Vec<Envelope> =
        cluster.network.iter().filter(|it| it.from == n(1) && it.to == n(2)).cloned().collect();
    assert!(!heartbeats.is_empty());
    heartbeats.into_iter().for_each(|it| cluster.deliver(it));
    assert_eq!(cluster.status(n(2)).role, RoleKind::Candidate, "the target remains a candidate");
    cluster.persist(n(2), 1);
    let is_request =
        |it: &&Envelope| matches!(it.msg, Message::Vote { kind: VoteKind::Transfer, .. });
    let vote_requests: Vec<Envelope> = cluster.network.iter().filter(is_request).cloned().collect();
    assert_eq!(vote_requests.len(), 2);
    // Node 3 has just heard from the leader, but still grants its vote.
    vote_requests.into_iter().filter(|it| it.to == n(3)).for_each(|it| cluster.deliver(it));
    assert_eq!(cluster.status(n(3)).ballot.voted_for, Some(n(2)));
    run(&mut cluster, 100);
    assert_eq!((cluster.leaders(), end(&cluster, ticket)), (vec![n(2)], DONE));
}

#[test]
fn timeout_now_waits_for_whole_log() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 100);
    write(&mut cluster, n(1));
    let fence = cluster.status(n(1)).last;
    let _ticket = cluster.transfer(n(1), Some(n(2)));
    assert_eq!(timeout_nows(&cluster), 0);
    deliver_all(&mut cluster);
    assert_eq!(timeout_nows(&cluster), 0, "the entry is not durable on the target");
    cluster.persist(n(2), 1);
    deliver_all(&mut cluster);
    let message = cluster.network.iter().find(|it| matches!(it.msg, Message::TimeoutNow { .. }));
    let message = message.expect("the target has acknowledged the whole log").clone();
    assert_eq!((message.to, message.msg), (n(2), Message::TimeoutNow { at: fence }));
}

#[test]
fn lost_timeout_now_is_resent() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 100);
    let ticket = cluster.transfer(n(1), Some(n(2)));
    cluster.network.clear();
    run(&mut cluster, 100);
    assert_eq!((cluster.leaders(), end(&cluster, ticket)), (vec![n(2)], DONE));
}

#[test]
fn impossible_transfer_is_rejected() {
    let mut cluster = with_leader(3);
    let id = learner(&mut cluster, n(1));
    let request = |cluster: &mut Cluster, at: u64, to: Option<NodeId>| {
        let ticket = cluster.transfer(n(at), to);
        end(cluster, ticket)
    };
    assert_eq!(request(&mut cluster, 1, Some(id)), rejected(TransferError::NotVoter(id)));
    assert_eq!(request(&mut cluster, 1, Some(n(1))), DONE, "the target is already the leader");
    let hint = Reject::NotLeader { hint: Some(n(1)) };
    assert_eq!(request(&mut cluster, 2, Some(n(3))), Some(End::Reply(Outcome::Rejected(hint))));
    cluster.now = cluster.now.after(Duration::from_millis(301));
    assert_eq!(request(&mut cluster, 1, Some(n(3))), rejected(TransferError::Silent(n(3))));
    assert_eq!(request(&mut cluster, 1, None), rejected(TransferError::NoTarget));
}

#[test]
fn timeout_now_requires_current_leader() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 100);
    let status = cluster.status(n(2));
    let (term, at) = (status.ballot.term, status.last);
    let mut send = |from: u64, term: Term, at| {
        let envelope = Envelope { from: n(from), to: n(2), term, msg: Message::TimeoutNow { at } };
        cluster.input(n(2), Input::Message(envelope));
        cluster.status(n(2)).role
    };
    assert_eq!(send(3, term, at), RoleKind::Follower, "the sender is not the leader");
    assert_eq!(send(1, Term(term.0 + 1), at), RoleKind::Follower, "not in this term");
    assert_eq!(send(1, Term(term.0 - 1), at), RoleKind::Follower, "not in this term");
    let beyond = raft_core::LogPos { index: LogIndex(at.index.0 + 1), ..at };
    assert_eq!(send(1, term, beyond), RoleKind::Follower, "the target lacks part of the log");
    assert_eq!(send(1, term, at), RoleKind::Candidate);
}

/// The second step of a change would push the log beyond what the target is known to have.
#[test]
fn joint_membership_is_not_left_during_a_transfer() {
    let mut cluster = with_leader(3);
    run(&mut cluster, 100);
    let change = cluster.change(n(1), NodeChange::Demote(n(3)));
    let fence = cluster.status(n(1)).last.index;
    cluster.cut.insert((n(1), n(2)));
    cluster.network.retain(|it| it.to != n(2));
    // The target receives nothing; the leader and node 3 cannot commit the joint membership without it.
    let transfer = cluster.transfer(n(1), Some(n(2)));
    run(&mut cluster, 50);
    cluster.cut.clear();
    cluster.keep_journal = true;
    while end(&cluster, transfer).is_none() {
        assert!(
            cluster.status(n(1)).role != RoleKind::Leader
                || cluster.status(n(1)).last.index == fence,
            "the leader appends during the transfer"
        );
        if !cluster.settle_once() {
            cluster.timeout(n(1));
        }
    }
    run(&mut cluster, 1_000);
    let elected = cluster.journal.iter().filter(
        |(_, effect)| matches!(effect, Effect::Role(change) if change.role == RoleKind::Leader),
    );
    assert_eq!(elected.count(), 1, "one transfer");
    assert_eq!(end(&cluster, transfer), DONE);
    assert_eq!(
        end(&cluster, change),
        Some(End::Reply(Outcome::Unknown)),
        "the next leader completes the change"
    );
    let membership = cluster.status(n(2)).membership;
    assert!(!membership.is_joint() && membership.learners().contains(&n(3)));
}

#[test]
fn leader_skips_to_a_later_term_without_losing_entries() {
    const LATER: Term = Term(1_000_000_000);
    let skip = |cluster: &mut Cluster, id| {
        let now = cluster.node(id).clock(cluster.now);
        cluster.nodes[slot(id)].raft.as_mut().unwrap().skip_to_term(now, LATER);
        cluster.flush(id);
    };
    for size in [1, 3, 5] {
        let mut cluster = with_leader(size);
        let before = cluster.status(n(1)).ballot.term;
        for follower in (2..=size).map(n) {
            skip(&mut cluster, follower);
            assert_eq!(cluster.status(follower).ballot.term, before);
        }
        write(&mut cluster, n(1));
        let written = cluster.status(n(1)).last.index;
        // The second call has no effect, and neither election waits for a timeout.
        for _ in 0..2 {
            skip(&mut cluster, n(1));
            cluster.settle();
            assert_eq!(cluster.leaders(), [n(1)]);
            for id in cluster.ids() {
                assert_eq!(cluster.status(id).ballot.term, Term(LATER.0 + 1));
            }
            assert_eq!(cluster.status(n(1)).commit, written.next());
        }
    }
}
