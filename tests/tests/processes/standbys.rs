//! Named nodes that join without a vote, and take over.

use raft_core::NodeId;
use serde_json::Value;
use tests::{
    cluster::{Cluster, N1, N2, N3, N4},
    process::wait_for,
    programs,
    releases::V0_6_0,
};

use crate::{
    monitoring::fetch,
    named_members::{assert_has_data, named},
};

/// Waits until `id` has caught up, and returns whether it neither votes nor is about to.
fn is_standby(cluster: &Cluster, id: NodeId) -> bool {
    assert_has_data(cluster, id);
    let list = cluster.etcd_member(id, "list", r#"{"linearizable":true}"#);
    let mut members = list["members"].as_array().unwrap().iter();
    members.find(|it| it["name"] == Cluster::name(id)).unwrap()["isLearner"] == true
}

/// With `etcd.strict`, the list of members shows a pending promotion.
fn list_standby(cluster: &mut Cluster, id: NodeId) {
    cluster.set_extra_arguments(&["--etcd-strict", "--standbys", &Cluster::name(id)]);
}

#[tokio::test]
async fn founders_keep_their_current_roles_when_their_disks_are_replaced() {
    let mut cluster = named(4).await;
    // It is the one that bootstraps.
    list_standby(&mut cluster, N1);
    [N1, N2, N3, N4].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_success(N1, "put k v");
    assert_eq!([N1, N2, N3, N4].map(|id| is_standby(&cluster, id)), [true, false, false, false]);
    let replace = |cluster: &mut Cluster, id| {
        cluster.wipe(id);
        cluster.start(id);
        is_standby(cluster, id)
    };
    assert!(replace(&mut cluster, N1));

    cluster.wait_for_success(N2, &format!("members promote {}", Cluster::name(N1)));
    cluster.wait_for_success(N2, &format!("members demote {}", Cluster::name(N4)));
    assert!(replace(&mut cluster, N4));
    assert!(!replace(&mut cluster, N1));
}

#[tokio::test]
#[ignore = "needs release 0.6.0"]
async fn standby_joins_once_the_leader_is_upgraded_from_0_6_0() {
    let (mut cluster, current) = (named(1).await, programs!());
    cluster.set_programs(&V0_6_0.programs(&current));
    cluster.start(N1);
    cluster.wait_for_success(N1, "put k v");
    cluster.set_programs(&current);
    cluster.set_listed(2);
    list_standby(&mut cluster, N2);
    cluster.start(N2);
    cluster.wait_for_log(N2, "would make this node a voter");
    cluster.stop(N1);
    cluster.start(N1);
    assert!(is_standby(&cluster, N2));
}

#[tokio::test]
async fn standby_reports_its_lag_also_without_the_voters() {
    let mut cluster = named(1).await;
    cluster.start(N1);
    cluster.wait_for_success(N1, "put k v");
    cluster.set_listed(2);
    list_standby(&mut cluster, N2);
    cluster.start(N2);
    assert!(is_standby(&cluster, N2));
    let lag = |cluster: &Cluster| {
        let status = cluster.kvctl_at(N2, "status -o json").stdout;
        let node = &serde_json::from_slice::<Value>(&status).unwrap()["nodes"][1];
        (node["lag_revisions"].as_u64(), node["lag_ms"].as_u64())
    };
    wait_for("a small lag", || matches!(lag(&cluster), (Some(0), Some(..1_000))).then_some(()));
    cluster.kill(N1);
    wait_for("a growing lag", || matches!(lag(&cluster), (None, Some(2_000..))).then_some(()));
    let metrics = fetch(&cluster.endpoint(N2), "/metrics").await.unwrap();
    let age = metrics.lines().find_map(|line| line.strip_prefix("kv_data_age_seconds "));
    assert!(age.unwrap().parse::<f64>().unwrap() >= 2.0, "{age:?}");
}

#[tokio::test]
async fn old_voter_is_superseded_by_a_listed_node_that_has_replaced_the_survivor() {
    let mut cluster = named(1).await;
    cluster.start(N1);
    cluster.wait_for_success(N1, "put k v");
    cluster.set_listed(2);
    list_standby(&mut cluster, N2);
    cluster.start(N2);
    assert!(is_standby(&cluster, N2));
    cluster.kill(N1);
    cluster.wait_for_success(N2, "members takeover 2 --yes");
    cluster.set_listed(3);
    cluster.start(N3);
    assert_has_data(&cluster, N3);
    cluster.wait_for_success(N3, "members switch 3 --yes");
    cluster.kill(N2);
    cluster.start(N1);
    cluster.wait_for_log(N1, "superseded by a takeover");
}

#[tokio::test]
async fn takeover_by_a_removed_node_does_not_stop_the_cluster() {
    let mut cluster = named(2).await;
    list_standby(&mut cluster, N2);
    [N1, N2].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_success(N1, "put k v");
    assert!(is_standby(&cluster, N2));
    cluster.kill(N2);
    cluster.wait_for_success(N1, "members remove 2 --yes");
    cluster.kill(N1);
    cluster.start(N2);
    cluster.wait_for_success(N2, "members takeover 2 --yes");
    cluster.start(N1);
    cluster.wait_for_log(N2, "has missed a takeover");
    // Had it called back, it would stop within a few round trips.
    for _ in 0..20 {
        cluster.wait_for_success(N1, "put k v");
    }
}
