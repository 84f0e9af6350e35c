//! A former leader returns after being frozen.

use kv_client::Effect;
use kv_types::Role;
use tests::{
    cluster::{Cluster, Lead, WAIT_LIMIT},
    process::wait_for,
    programs,
};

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
    // Another thread writes the log, so it can lag behind the status.
    let lines = wait_for("stepping down to be logged", || {
        let lines = role_lines(&cluster, old).split_off(logged);
        lines.iter().any(|line| line.contains("follow")).then_some(lines)
    });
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

/// Returns the log lines about the roles of the old leader, without timestamps.
fn role_lines(cluster: &Cluster, old: Lead) -> Vec<String> {
    let log = cluster.log(old.node);
    let is_role_change = |line: &&str| line.contains("::roles:");
    let text = |line: &str| line.split_once(' ').map_or(line, |(_, text)| text).to_owned();
    log.lines().filter(is_role_change).map(text).collect()
}
