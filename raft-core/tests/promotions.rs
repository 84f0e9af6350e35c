//! When a learner counts as caught up.

use std::{assert_matches, time::Duration};

use raft_core::{ChangeError, NodeChange, Outcome, Reject};

use crate::{
    cluster::{Cluster, End, node_id as n},
    membership::{
        DONE, add, assert_works_with, end, learner, partition, rejected, run, small_step,
        with_leader, write,
    },
};

#[test]
fn dead_learner_never_promoted() {
    let mut cluster = with_leader(3);
    let id = n(4);
    cluster.join();
    let added = cluster.change(n(1), add(id));
    partition(&mut cluster, &[1, 2, 3], &[4]);
    run(&mut cluster, 400);
    assert_eq!(end(&cluster, added), DONE);
    let ticket = cluster.change(n(1), NodeChange::Promote(id));
    assert_eq!(end(&cluster, ticket), rejected(ChangeError::LearnerSilent(id)));
    cluster.cut.clear();
    // The learner responds, but has had no time to show that it keeps up.
    let mut behind = None;
    for _ in 0..500 {
        let ticket = cluster.change(n(1), NodeChange::Promote(id));
        match end(&cluster, ticket) {
            Some(End::Reply(Outcome::Rejected(Reject::Change(ChangeError::LearnerSilent(_))))) => {}
            other => {
                behind = other;
                break;
            }
        }
        if !small_step(&mut cluster) {
            cluster.timeout(n(1));
        }
    }
    let reason = match behind {
        Some(End::Reply(Outcome::Rejected(Reject::Change(reason)))) => reason.to_string(),
        other => format!("{other:?}"),
    };
    assert!(reason.starts_with("learner 4 has the log up to index "), "{reason}");
    run(&mut cluster, 400);
    let ticket = cluster.change(n(1), NodeChange::Promote(id));
    run(&mut cluster, 400);
    assert_eq!(end(&cluster, ticket), DONE);
    assert_works_with(&mut cluster, &[1, 2, 3, 4]);
}

/// Delivers the messages in transit, and lets 25 ms pass.
fn pass_round(cluster: &mut Cluster) {
    for envelope in core::mem::take(&mut cluster.network) {
        cluster.deliver(envelope);
    }
    cluster.now = cluster.now.after(Duration::from_millis(25));
    for other in cluster.ids() {
        cluster.input(other, raft_core::Input::Timer);
    }
}

#[test]
fn lagging_learner_is_not_promoted() {
    let mut cluster = with_leader(3);
    let id = learner(&mut cluster, n(1));
    assert!(cluster.status(n(1)).peers.iter().any(|peer| peer.id == id && peer.is_caught_up));
    // The learner responds to heartbeats, but none of its writes completes.
    for round in 0..40 {
        if round % 8 == 0 {
            write(&mut cluster, n(1));
        }
        for other in [1, 2, 3] {
            cluster.persist(n(other), usize::MAX);
        }
        pass_round(&mut cluster);
    }
    let ticket = cluster.change(n(1), NodeChange::Promote(id));
    let end = end(&cluster, ticket);
    let Some(End::Reply(Outcome::Rejected(Reject::Change(ChangeError::LearnerBehind {
        matched,
        last,
        ..
    })))) = end
    else {
        panic!("{end:?}")
    };
    assert!(matched < last);
}

/// Writes for 1.5 s, and then asks for the promotion of a learner. From the round `begin`, each follower stores one write per round.
fn promote_behind_a_queue(begin: u32) -> Option<End> {
    let mut cluster = with_leader(3);
    let id = learner(&mut cluster, n(1));
    for round in 0..60 {
        write(&mut cluster, n(1));
        cluster.persist(n(1), usize::MAX);
        for follower in [n(2), n(3), id] {
            cluster.persist(follower, usize::from(round >= begin));
        }
        pass_round(&mut cluster);
    }
    let ticket = cluster.change(n(1), NodeChange::Promote(id));
    run(&mut cluster, 400);
    end(&cluster, ticket)
}

#[test]
fn learner_may_be_as_slow_as_the_voters_but_must_store_entries() {
    assert_eq!(promote_behind_a_queue(20), DONE);
    let stalled = promote_behind_a_queue(u32::MAX);
    assert_matches!(
        stalled,
        Some(End::Reply(Outcome::Rejected(Reject::Change(ChangeError::LearnerBehind { .. }))))
    );
}
