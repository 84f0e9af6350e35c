//! How long leases live while leaders come and go.

use kv_server::replica::ConsensusInput;
use lsm_store::vfs::CrashPolicy;
use raft_rpc::{AdminResponse, Response, WriteOperation, WriteRequest};

use crate::harness::Cluster;

const TTL_MS: u64 = 2_000;

fn grant(cluster: &mut Cluster) -> u64 {
    let leader = cluster.await_leader();
    let operation = WriteOperation::GrantLease { ttl_ms: TTL_MS };
    match cluster.write(leader, &WriteRequest { tag: None, operation }) {
        Ok(Response::Lease { lease, .. }) => lease,
        other => panic!("no lease: {other:?}"),
    }
}

/// Whether somebody who asks for it is told that the lease lives.
fn keep_alive(cluster: &mut Cluster, lease: u64) -> bool {
    let (leader, waiter) = (cluster.await_leader(), cluster.token());
    cluster.input(leader, ConsensusInput::KeepAlive { leases: Some(vec![lease]), waiter });
    match cluster.answer(waiter) {
        Ok(Response::Admin(AdminResponse::KeptAlive { ttls_ms })) => ttls_ms == [TTL_MS],
        other => panic!("not answered: {other:?}"),
    }
}

/// The leader ends, and starts again once there is another one.
fn change_leader(cluster: &mut Cluster) {
    let leader = cluster.await_leader();
    cluster.crash(leader, CrashPolicy::LOSE_UNSYNCED);
    cluster.await_leader();
    cluster.start(leader).unwrap();
}

/// Leaders that live for less than a lease does.
#[test]
fn leaders_that_change_often_do_not_keep_a_lease_alive_from_level_2_on() {
    for (level, ends) in [(1, false), (2, true)] {
        let mut cluster = Cluster::new(3, 5);
        if level > 1 {
            cluster.raise(level).unwrap();
        }
        let lease = grant(&mut cluster);
        // Four times its own time, and what passes without a leader or unheard.
        for _ in 0..10 {
            cluster.run(TTL_MS * 3 / 5);
            change_leader(&mut cluster);
        }
        assert_eq!(!keep_alive(&mut cluster, lease), ends, "at level {level}");
    }
}

#[test]
fn a_lease_that_is_kept_alive_outlives_all_its_leaders() {
    let mut cluster = Cluster::new(3, 6);
    cluster.raise(2).unwrap();
    let lease = grant(&mut cluster);
    for turn in 0..40 {
        cluster.run(TTL_MS / 3);
        assert!(keep_alive(&mut cluster, lease), "turn {turn}");
        if turn % 3 == 2 {
            change_leader(&mut cluster);
        }
    }
    cluster.run(2 * TTL_MS);
    assert!(!keep_alive(&mut cluster, lease), "nobody wants it any more");
}

/// Restarts the only node twice per TTL, for five TTLs.
fn restart_repeatedly(cluster: &mut Cluster) {
    for _ in 0..10 {
        cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
        cluster.start(1).unwrap();
        cluster.run(TTL_MS / 2 + 50);
    }
}

#[test]
fn an_abandoned_lease_expires_although_the_only_node_keeps_restarting() {
    let mut cluster = Cluster::new(1, 7);
    cluster.raise(2).unwrap();
    let lease = grant(&mut cluster);
    restart_repeatedly(&mut cluster);
    assert!(!keep_alive(&mut cluster, lease));
}
