//! Lease lifetimes across leader changes, restarts and stalls.

use kv_replica::ReplicaInput;
use kv_types::{AdminResponse, LeaseId, Response, WriteOperation, WriteRequest};
use lsm_store::vfs::CrashPolicy;

use crate::harness::Cluster;

const TTL_MS: u64 = 2_000;

fn grant(cluster: &mut Cluster) -> LeaseId {
    let leader = cluster.await_leader();
    let operation = WriteOperation::GrantLease { ttl_ms: TTL_MS };
    match cluster.write(leader, &WriteRequest { tag: None, operation }) {
        Ok(Response::Lease { lease, .. }) => lease,
        other => panic!("no lease: {other:?}"),
    }
}

/// Renews a lease, and returns whether it is still alive.
fn keep_alive(cluster: &mut Cluster, lease: LeaseId) -> bool {
    let (leader, waiter) = (cluster.await_leader(), cluster.token());
    cluster.input(leader, ReplicaInput::KeepAlive { leases: Some(vec![lease]), waiter });
    match cluster.await_response(waiter) {
        Ok(Response::Admin(AdminResponse::KeptAlive { ttls_ms })) => ttls_ms == [TTL_MS],
        other => panic!("not answered: {other:?}"),
    }
}

/// Crashes the leader, and restarts it once another node is elected.
fn change_leader(cluster: &mut Cluster) {
    let leader = cluster.await_leader();
    cluster.crash(leader, CrashPolicy::LOSE_UNSYNCED);
    cluster.await_leader();
    cluster.start(leader).unwrap();
}

/// Each leader's term is shorter than the TTL.
#[test]
fn lease_expires_despite_leader_changes() {
    let mut cluster = Cluster::new(3, 5);
    let lease = grant(&mut cluster);
    // Run well past the TTL, allowing for the time without a leader.
    for _ in 0..10 {
        cluster.run(TTL_MS * 3 / 5);
        change_leader(&mut cluster);
    }
    assert!(!keep_alive(&mut cluster, lease));
}

#[test]
fn renewed_lease_survives_leader_changes() {
    let mut cluster = Cluster::new(3, 6);
    let lease = grant(&mut cluster);
    for turn in 0..40 {
        cluster.run(TTL_MS / 3);
        assert!(keep_alive(&mut cluster, lease), "turn {turn}");
        if turn % 3 == 2 {
            change_leader(&mut cluster);
        }
    }
    cluster.run(2 * TTL_MS);
    assert!(!keep_alive(&mut cluster, lease), "the lease expires without renewals");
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
fn abandoned_lease_expires_across_restarts() {
    let mut cluster = Cluster::new(1, 7);
    let lease = grant(&mut cluster);
    restart_repeatedly(&mut cluster);
    assert!(!keep_alive(&mut cluster, lease));
}

fn stall_apply(cluster: &mut Cluster, stalls: bool) {
    cluster.nodes.values_mut().for_each(|node| node.applies_nothing = stalls);
}

fn stall_logs(cluster: &mut Cluster, stalls: bool) {
    cluster.nodes.values_mut().for_each(|node| node.stalls = stalls);
}

fn propose(cluster: &mut Cluster, operation: WriteOperation) {
    let leader = cluster.await_leader();
    cluster.propose(leader, &WriteRequest { tag: None, operation });
    cluster.run(10);
}

/// Renews a lease until well past its bound, and checks that each response is prompt.
fn renew_for_six_ttls(cluster: &mut Cluster, lease: LeaseId) {
    for turn in 0..18 {
        cluster.run(TTL_MS / 3);
        let sent_ms = cluster.now_ms;
        assert!(keep_alive(cluster, lease), "renewal {turn} finds no lease");
        assert!(cluster.now_ms - sent_ms < 50, "renewal {turn} was delayed");
    }
}

#[test]
fn renewals_succeed_while_no_node_applies() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::new(nodes, 8);
        let (lease, abandoned) = (grant(&mut cluster), grant(&mut cluster));
        cluster.run(100);
        stall_apply(&mut cluster, true);
        propose(&mut cluster, WriteOperation::RegisterSession);
        renew_for_six_ttls(&mut cluster, lease);
        if nodes > 1 {
            change_leader(&mut cluster);
            renew_for_six_ttls(&mut cluster, lease);
        }
        assert!(!keep_alive(&mut cluster, abandoned), "{nodes} nodes");
        stall_apply(&mut cluster, false);
        cluster.run(100);
        assert!(keep_alive(&mut cluster, lease), "{nodes} nodes");
    }
}

#[test]
fn renewals_during_log_stall_survive_crash() {
    let mut cluster = Cluster::new(1, 8);
    let lease = grant(&mut cluster);
    stall_logs(&mut cluster, true);
    renew_for_six_ttls(&mut cluster, lease);
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    stall_logs(&mut cluster, false);
    cluster.start(1).unwrap();
    cluster.run(TTL_MS - 10);
    assert!(keep_alive(&mut cluster, lease));
}

#[test]
fn pending_renewal_prevents_expiry() {
    let mut cluster = Cluster::new(1, 8);
    let lease = grant(&mut cluster);
    stall_logs(&mut cluster, true);
    // Renewals at the last moment make the extension late, so the one that reaches past the bound waits for it to commit.
    let delayed = (0..10).find_map(|_| {
        let waiter = cluster.token();
        cluster.input(1, ReplicaInput::KeepAlive { leases: Some(vec![lease]), waiter });
        cluster.run(TTL_MS - 20);
        (!cluster.responses.contains_key(&waiter)).then_some(waiter)
    });
    cluster.run(5 * TTL_MS);
    stall_logs(&mut cluster, false);
    let renewed = AdminResponse::KeptAlive { ttls_ms: vec![TTL_MS] };
    assert_eq!(cluster.await_response(delayed.unwrap()), Ok(Response::Admin(renewed)));
    renew_for_six_ttls(&mut cluster, lease);
}

#[test]
fn lagging_successor_respects_grants_and_revocations() {
    let mut cluster = Cluster::new(3, 8);
    let (revoked, first) = (grant(&mut cluster), cluster.await_leader());
    cluster.run(100);
    stall_apply(&mut cluster, true);
    cluster.node(first).applies_nothing = false;
    let granted = grant(&mut cluster);
    propose(&mut cluster, WriteOperation::RevokeLease { lease: revoked });
    change_leader(&mut cluster);
    let second = cluster.await_leader();
    let waiters = [granted, revoked].map(|lease| {
        let waiter = cluster.token();
        cluster.input(second, ReplicaInput::KeepAlive { leases: Some(vec![lease]), waiter });
        waiter
    });
    cluster.run(300);
    stall_apply(&mut cluster, false);
    let response = |ttl_ms| Ok(Response::Admin(AdminResponse::KeptAlive { ttls_ms: vec![ttl_ms] }));
    assert_eq!(waiters.map(|waiter| cluster.await_response(waiter)), [TTL_MS, 0].map(response));
}

#[test]
fn late_expiry_spares_reused_lease_id() {
    for (revokes, elects) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut cluster = Cluster::new(3, 8);
        let lease = grant(&mut cluster);
        cluster.run(100);
        stall_apply(&mut cluster, true);
        match revokes {
            true => propose(&mut cluster, WriteOperation::RevokeLease { lease }),
            false => cluster.run(TTL_MS),
        }
        propose(&mut cluster, WriteOperation::GrantLeaseAs { lease, ttl_ms: TTL_MS });
        if elects {
            change_leader(&mut cluster);
        }
        cluster.run(TTL_MS + 100);
        stall_apply(&mut cluster, false);
        cluster.run(100);
        let is_alive = keep_alive(&mut cluster, lease);
        assert!(is_alive, "revokes: {revokes}, elects: {elects}");
    }
}
