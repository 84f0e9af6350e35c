//! A former leader returns after being killed or frozen.

use std::time::{Duration, Instant};

use kv_client::{Consistency, Effect};
use raft_rpc::{Condition, Request, Role, TimedRequest, WireError, WriteOperation, WriteRequest};
use tests::{
    cluster::{Cluster, Lead, WAIT_LIMIT},
    programs,
};

#[tokio::test]
async fn restarted_leader_follows_and_catches_up() {
    let mut cluster = Cluster::started(programs!(), 4).await;
    let old = cluster.wait_for_agreement().await;
    let client = cluster.client().await;
    for number in 0..50 {
        client.put(format!("before/{number:02}"), "x").await.unwrap();
    }

    cluster.kill(old.node);
    let others = cluster.others(old.node);
    let new = cluster.wait_for_leader_above(old.term, &others).await;
    for number in 0..50 {
        client.put(format!("after/{number:02}"), "y").await.unwrap();
    }
    cluster.start(old.node);

    let status = cluster
        .wait_for_status(old.node, "follows the new leader", |status| {
            status.role == Role::Follower && status.leader == Some(new.node.get())
        })
        .await;
    assert!(status.term >= new.term, "{status:?}");
    let state = cluster.wait_for_equal_states().await;
    assert_eq!(state.revision, 101, "100 writes after revision 1");
    let direct = cluster.client_of(old.node).await;
    let stale = Consistency::Stale { max_age: None };
    for key in ["before/49", "after/49"] {
        assert!(direct.get(key).consistency(stale).await.unwrap().is_some(), "{key}");
    }
}

/// The closed connections trigger an election. Waiting for the election timeout would take at least two seconds, so one faster
/// failover proves that. A busy machine can delay any of them; `raft-core` checks the bound for all, with a simulated clock.
#[tokio::test]
async fn killed_leader_is_replaced_before_the_election_timeout() {
    let mut cluster = Cluster::new(programs!(), 4).await;
    cluster.set_extra_arguments(&["--raft-election", "2s", "--raft-election-jitter", "100ms"]);
    cluster.start_all();
    let client = cluster.client().await;
    for number in 0..20 {
        let old = cluster.wait_for_agreement().await;
        let connected = |status: &raft_rpc::NodeStatus| status.peers.iter().all(|it| it.connected);
        for id in cluster.ids() {
            cluster.wait_for_status(id, "is connected to all", connected).await;
        }
        client.put("key", "before").await.unwrap();
        let killed_at = Instant::now();
        cluster.kill(old.node);
        client.put("key", format!("after {number}")).await.unwrap();
        // The last heartbeat may have been sent some time before.
        if killed_at.elapsed() < Duration::from_millis(1_500) {
            return;
        }
        cluster.start(old.node);
    }
    panic!("the others have always waited for a timeout");
}

/// SIGSTOP models a pause by the scheduler, a hypervisor or a debugger. After SIGCONT, the old leader still believes
/// that it is the leader, and its threads have not seen any time pass.
#[tokio::test]
async fn resumed_leader_steps_down_without_stale_reads() {
    let mut cluster = Cluster::started_calm(programs!(), 4).await;
    let old = cluster.wait_for_agreement().await;
    let through_old = cluster.client_of(old.node).await;
    let reader = cluster.client_of(old.node).await;
    through_old.put("led-by", "old").await.unwrap();
    reader.get("led-by").await.unwrap();
    let before = cluster.status_of(old.node).await;
    let logged = role_lines(&cluster, old).len();

    cluster.freeze(old.node);
    let waiting = tokio::spawn(async move {
        through_old.put("waiting", "sent to a frozen node").timeout(WAIT_LIMIT).await
    });
    let others = cluster.others(old.node);
    let new = cluster.wait_for_leader_above(old.term, &others).await;
    let through_new = cluster.client_of(new.node).await;
    through_new.put("led-by", "new").await.unwrap();
    assert!(!waiting.is_finished(), "the put waits on the frozen node");

    cluster.thaw(old.node);
    let read = reader.get("led-by").await.unwrap().unwrap();
    assert_eq!(read.value, "new", "a linearizable read right after SIGCONT");

    let after = cluster
        .wait_for_status(old.node, "follows at the higher term", |status| {
            status.role == Role::Follower && status.term >= new.term
        })
        .await;
    assert!(after.role_changes > before.role_changes, "{after:?}");
    let lines = role_lines(&cluster, old).split_off(logged);
    assert!(lines.iter().any(|line| line.contains("follow")), "stepping down is logged");
    let is_repeated = |pair: &[String]| pair[0] == pair[1] && pair[0].contains("follow");
    assert!(!lines.windows(2).any(is_repeated), "each change is logged once: {lines:#?}");

    let ended = waiting.await.unwrap();
    let found = through_new.get("waiting").await.unwrap();
    match ended {
        Ok(written) => {
            assert_eq!(found.map(|found| found.mod_revision), Some(written.revision));
        }
        Err(error) if error.effect() == Effect::None => assert_eq!(found, None, "{error}"),
        Err(error) => assert_eq!(error.effect(), Effect::Unknown, "{error}"),
    }
    cluster.wait_for_equal_states().await;
}

/// The follower learns of the new leader long before the frozen one can respond. It reports an unknown outcome
/// immediately, so that the client can retry with the same tag.
#[tokio::test]
async fn write_forwarded_to_frozen_leader_returns_after_failover() {
    let mut cluster = Cluster::started_calm(programs!(), 4).await;
    let old = cluster.wait_for_agreement().await;
    let through = cluster.others(old.node)[0];
    // Establish the connection to the leader, so that the next write is sent and then blocks.
    cluster.client_of(through).await.put("handed", "on").await.unwrap();
    let (address, options) = (cluster.endpoint(through), raft_rpc::ConnectOptions::default());
    let connected =
        raft_rpc::connect_client(&raft_rpc::TcpConnector, &address, None, &options).await.unwrap();
    let raft_rpc::Connection { client, dispatch, .. } = connected;
    let dispatch = tokio::spawn(dispatch);
    // Longer than the test can run, so that only the leader change can end the wait.
    let request_timeout = WAIT_LIMIT * 10;
    let put = TimedRequest {
        timeout_ms: u32::try_from(request_timeout.as_millis()).unwrap(),
        request: Request::Write(WriteRequest {
            tag: None,
            operation: WriteOperation::Put {
                key: "waiting".into(),
                value: "sent to a frozen node".into(),
                condition: Condition::Always,
                return_previous: false,
            },
        }),
    };

    cluster.freeze(old.node);
    let response = client.execute(raft_rpc::context_for(request_timeout), vec![put]);
    let response = tokio::time::timeout(WAIT_LIMIT, response)
        .await
        .expect("a response while the leader is frozen");
    cluster.thaw(old.node);
    dispatch.abort();

    match response.unwrap().remove(0) {
        Err(WireError::OutcomeUnknown { node, .. }) => assert_eq!(node, through.get()),
        other => panic!("{other:?}"),
    }
    cluster.wait_for_equal_states().await;
}

/// A follower connects to the leader for its first write, and a frozen leader lets that handshake time out.
#[tokio::test]
async fn first_write_through_a_follower_does_not_wait_for_a_frozen_leader() {
    const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
    // A busy machine may delay an election that long, but not every one.
    for _attempt in 0..10 {
        let mut cluster = Cluster::started(programs!(), 3).await;
        let old = cluster.wait_for_agreement().await;
        let client = cluster.client_of(cluster.others(old.node)[0]).await;
        cluster.freeze(old.node);
        let start = Instant::now();
        client.put("first", "write").timeout(WAIT_LIMIT).await.unwrap();
        if start.elapsed() < HANDSHAKE_TIMEOUT {
            return;
        }
    }
    panic!("every write waited for the handshake");
}

/// Returns the log lines about the roles of the old leader, without timestamps.
fn role_lines(cluster: &Cluster, old: Lead) -> Vec<String> {
    let log = cluster.log(old.node);
    let is_role_change = |line: &&str| line.contains("::roles:");
    let text = |line: &str| line.split_once(' ').map_or(line, |(_, text)| text).to_owned();
    log.lines().filter(is_role_change).map(text).collect()
}
