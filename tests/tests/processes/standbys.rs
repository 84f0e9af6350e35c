//! Named nodes that join without a vote, and take over.

use std::process::Stdio;

use kv_types::Revision;
use raft_core::NodeId;
use serde_json::Value;
use tests::{
    cluster::{Cluster, N1, N2, N3, N4},
    process::{Process, wait_for},
};

use crate::{
    backup::{assert_contains, shell},
    continuous_backup::{wait_for_log, wait_for_revision},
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

/// Returns the voter 1 and its standby 2, which hold the key `k`.
pub(crate) async fn voter_and_standby() -> Cluster {
    let mut cluster = named(1).await;
    cluster.start(N1);
    cluster.wait_for_success(N1, "put k v");
    cluster.set_listed(2);
    list_standby(&mut cluster, N2);
    cluster.start(N2);
    assert!(is_standby(&cluster, N2));
    cluster
}

/// Moves both nodes of `voter_and_standby`, so that each runs without the other's address.
fn separate(cluster: &mut Cluster) {
    cluster.kill_all();
    cluster.move_to(N2, 7);
    cluster.start(N2);
    cluster.move_to(N1, 6);
    cluster.set_listed(1);
    cluster.set_extra_arguments(&[]);
    cluster.start(N1);
}

/// Starts a backup to `dest` through a node's admin socket, like the service on its machine.
fn start_backup(cluster: &Cluster, id: NodeId) -> Process {
    let socket = format!("unix:{}/admin.sock", cluster.directory(id).display());
    let destination = cluster.root().join("dest").display().to_string();
    let arguments = ["--endpoints", &socket, "backup", "run", &destination].map(str::to_owned);
    let log = tempfile::NamedTempFile::new_in(cluster.root()).unwrap().keep().unwrap().1;
    Process::start(&cluster.programs().kvctl, &arguments, &log, Stdio::null())
}

fn errors(cluster: &Cluster, id: NodeId, line: &str) -> String {
    String::from_utf8(cluster.kvctl_at(id, line).stderr).unwrap()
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
async fn standby_reports_its_lag_also_without_the_voters() {
    let mut cluster = voter_and_standby().await;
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
    let mut cluster = voter_and_standby().await;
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
    let mut cluster = voter_and_standby().await;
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
    assert_contains(&errors(&cluster, N2, "members lost-writes"), "leave this one out");

    cluster.set_listed(3);
    cluster.start(N3);
    cluster.wait_for_log(N3, "has missed a takeover");
    cluster.kill(N2);
    assert_has_data(&cluster, N3);
}

#[tokio::test]
async fn old_voter_is_superseded_although_the_cluster_has_reused_its_id() {
    let mut cluster = voter_and_standby().await;
    cluster.kill(N2);
    cluster.set_listed(3);
    cluster.start(N3);
    assert_has_data(&cluster, N3);
    cluster.wait_for_success(N3, "members switch 3 --yes");
    cluster.kill_all();
    cluster.start(N2);
    cluster.wait_for_success(N2, "members takeover 2 --yes");
    cluster.set_listed(4);
    cluster.start(N4);
    assert_has_data(&cluster, N4);
    cluster.set_listed(3);
    cluster.start(N3);
    cluster.wait_for_log(N3, "superseded by a takeover");
}

#[tokio::test]
async fn raft_index_of_etcd_rises_at_a_takeover() {
    let index = |cluster: &Cluster, id| -> u64 {
        let response = cluster.http(id, "/v3/maintenance/status", "{}");
        let (_, rest) = response.split_once(r#""raftIndex":""#).expect(&response);
        rest.split_once('"').unwrap().0.parse().unwrap()
    };
    let mut cluster = voter_and_standby().await;
    cluster.kill(N2);
    shell(&cluster, "for n in {1..20}; do kvctl put lost $n; done", 0);
    let before = index(&cluster, N1);
    cluster.kill(N1);
    cluster.start(N2);
    cluster.wait_for_success(N2, "members takeover 2 --yes");
    assert!(index(&cluster, N2) > before);
}

#[tokio::test]
async fn backup_that_has_missed_a_takeover_is_not_valid() {
    let mut cluster = voter_and_standby().await;
    shell(&cluster, "admin backup run dest --once", 0);
    cluster.kill(N1);
    cluster.wait_for_success(N2, "members takeover 2 --yes");
    cluster.start(N1);
    cluster.wait_for_log(N1, "superseded by a takeover");
    let mut old = start_backup(&cluster, N1);
    wait_for_log(&mut old, "superseded");
    let verify = "kvctl backup verify dest 2>&1 || true";
    wait_for("the failure", || {
        shell(&cluster, verify, 0).contains("has missed a takeover").then_some(())
    });
    shell(&cluster, "kvctl backup verify dest", 6);

    let mut new = start_backup(&cluster, N2);
    wait_for_log(&mut new, "saved a snapshot");
    wait_for("a valid backup", || shell(&cluster, verify, 0).contains("valid: ").then_some(()));
}

#[tokio::test]
async fn backup_follows_a_takeover_although_the_old_site_still_writes_to_it() {
    let mut cluster = voter_and_standby().await;
    let mut second = start_backup(&cluster, N2);
    wait_for_log(&mut second, "saved a snapshot");
    second.freeze();
    let mut first = start_backup(&cluster, N1);
    wait_for_log(&mut first, "backing up to");
    cluster.wait_for_success(N1, "put k v");
    wait_for_revision(&cluster, Revision(3));
    second.thaw();
    wait_for_log(&mut second, "standing by");

    separate(&mut cluster);
    cluster.wait_for_success(N2, "members takeover 2 --yes");
    wait_for_revision(&cluster, cluster.client_of(N2).await.revision().await.unwrap());

    // The service of the old site has to outlast its node's return.
    first.kill();
    let mut first = start_backup(&cluster, N1);
    wait_for("two attempts", || {
        assert_eq!(first.ended(), None, "{}", first.log());
        (first.log().matches("has missed a takeover").count() >= 2).then_some(())
    });
}
