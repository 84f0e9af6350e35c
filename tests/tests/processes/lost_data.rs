//! Nodes whose directories were wiped or rolled back to an image, and strays beside a member.

use std::sync::Arc;

use kv_replica::{Assignment, Directory};
use kv_state::{identity::Identity, level::Level};
use lsm_store::vfs::RealVfs;
use tests::{
    cluster::{Cluster, Mode, N1, N2, N3, N4},
    process::wait_for,
    programs,
};

use crate::named_members::{LENIENT, assert_has_data, named, three_named};

pub(crate) const ROLLED_BACK: &str = "the data directory is an outdated copy";

/// Returns three nodes that hold the key `k`.
async fn formed(mode: Mode) -> Cluster {
    let mut cluster = Cluster::in_mode(programs!(), mode, 3, 3).await;
    if mode == Mode::Numbered {
        cluster.set_extra_arguments(&["--name", "kv-{node}"]);
    }
    cluster.start_all();
    cluster.wait_for_success(N1, "put k v");
    cluster.ids().into_iter().for_each(|id| cluster.wait_for_value(id, "k", "v"));
    cluster
}

/// Commits a write on the nodes 1 and 3, kills the first and rolls back the other, and restarts node 2, which is stale.
fn lose_acknowledgement(cluster: &mut Cluster) {
    cluster.kill(N2);
    cluster.wait_for_success(N1, "put paid yes");
    cluster.kill(N1);
    cluster.roll_back(N3);
    [N3, N2].into_iter().for_each(|id| cluster.start(id));
}

/// Checks that the two running nodes elect no leader, and that all three have the write once node 1 has returned.
fn assert_write_survives(cluster: &mut Cluster) {
    assert!(!cluster.kvctl_at(N2, "--timeout 2s put other value").status.success());
    cluster.start(N1);
    [N1, N2, N3].into_iter().for_each(|id| cluster.wait_for_value(id, "paid", "yes"));
}

#[tokio::test]
async fn image_without_a_seat_joins_under_a_new_id() {
    let mut cluster = named(3).await;
    cluster.start(N3);
    cluster.wait_for_log(N3, "waiting for a member");
    cluster.kill(N3);
    cluster.take_image(N3);
    [N1, N2, N3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_voters(N1, &[N1, N2, N3]);
    lose_acknowledgement(&mut cluster);
    cluster.wait_for_log(N3, "waiting for the leader of the existing cluster");
    assert_write_survives(&mut cluster);
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2, N3]), [1, 2, 4]);
}

/// The image has an id but no log, so it knows no member, and no member dials it under that id.
#[tokio::test]
async fn image_without_a_log_learns_of_its_removal() {
    let mut cluster = three_named().await;
    cluster.wipe(N3);
    assert!(cluster.kvctl_at(N1, "members remove kv-3").status.success());
    let identity = Identity::read(&RealVfs, cluster.directory(N1), Level::NEWEST).unwrap().unwrap();
    let Ok(Directory::Unassigned(unassigned)) =
        Directory::examine(Arc::new(RealVfs), cluster.directory(N3), 7, false)
    else {
        panic!("the directory is not empty");
    };
    let (cluster_id, node_id) = (identity.cluster_id, N3);
    unassigned.take(&Assignment { cluster_id, node_id, founders: None }).unwrap();
    cluster.start(N3);
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2, N3]), [1, 2, 4]);
}

/// The only witness is the stale node, which has restarted since.
#[tokio::test]
#[ignore = "slow"]
async fn image_of_an_earlier_start_does_not_vote_until_it_has_recovered() {
    for mode in [Mode::Numbered, Mode::Named, Mode::Etcd] {
        let mut cluster = formed(mode).await;
        cluster.kill(N3);
        cluster.take_image(N3);
        cluster.start(N3);
        cluster.wait_for_start(N2, N3, 2);
        lose_acknowledgement(&mut cluster);
        cluster.wait_for_log(N3, ROLLED_BACK);
        wait_for("an error that sends etcd's clients to another node", || {
            let read = cluster.http(N3, "/v3/kv/range", r#"{"key":"aw==","serializable":true}"#);
            assert!(!read.contains("corrupt cluster"), "{read}");
            read.contains("etcdserver: no leader").then_some(())
        });
        assert_write_survives(&mut cluster);
        cluster.wait_for_log(N3, "all lost data has been recovered");
        cluster.kill(N1);
        cluster.wait_for_success(N3, "put votes again");
    }
}

#[tokio::test]
async fn image_of_a_running_node_is_detected_by_its_log() {
    let mut cluster = formed(Mode::Numbered).await;
    cluster.take_image(N3);
    cluster.wait_for_success(N1, "put later write");
    cluster.wait_for_marks(N2, &[N3]);
    lose_acknowledgement(&mut cluster);
    cluster.wait_for_log(N3, ROLLED_BACK);
    assert_write_survives(&mut cluster);
}

/// Each image knows a later start of the nodes that were copied before it.
#[tokio::test]
async fn cluster_of_images_resumes_from_the_newest() {
    let mut cluster = formed(Mode::Numbered).await;
    for id in cluster.ids() {
        cluster.wait_for_success(id, &format!("put k {id}"));
        cluster.wait_for_value(id, "k", &id.to_string());
        cluster.kill(id);
        cluster.take_image(id);
        cluster.start(id);
        cluster.wait_for_start(if id == N3 { N1 } else { N3 }, id, 2);
    }
    [N1, N2, N3].into_iter().for_each(|id| cluster.roll_back(id));
    [N1, N2, N3].into_iter().for_each(|id| cluster.start(id));
    [N1, N2, N3].into_iter().for_each(|id| cluster.wait_for_value(id, "k", "3"));
}

#[tokio::test]
async fn emptied_nodes_form_no_cluster_beside_a_recovered_one() {
    for mode in [Mode::Numbered, Mode::Etcd] {
        let mut cluster = formed(mode).await;
        [N2, N3].into_iter().for_each(|id| cluster.wipe(id));
        cluster.kill(N1);
        cluster.recover(N1, cluster.directory(N1));
        // A named node reads its new cluster id from its directory.
        cluster.set_mode(Mode::Etcd);
        cluster.start(N1);
        cluster.wait_for_value(N1, "k", "v");
        cluster.set_mode(mode);
        for id in [N2, N3] {
            cluster.start(id);
            cluster.wait_for_log(id, "does not form a second cluster");
            assert!(!cluster.directory(id).join("IDENTITY").exists());
        }
    }
}

/// The first member of a cluster that has grown still lists only itself.
#[tokio::test]
async fn emptied_sole_founder_hears_the_members_that_it_does_not_list() {
    let mut cluster = Cluster::in_mode(programs!(), Mode::Etcd, 2, 1).await;
    cluster.start_with(N1, LENIENT);
    cluster.wait_for_success(N1, "put k v");
    let second = cluster.peer_url(N2);
    cluster.etcd_member(N1, "add", &format!(r#"{{"peerURLs":["{second}"]}}"#));
    cluster.set_listed(2);
    cluster.start_with(N2, &format!("{LENIENT} --initial-cluster-state existing"));
    cluster.wait_for_voters(N1, &[N1, N2]);
    cluster.wipe(N1);
    cluster.set_listed(1);
    cluster.start_with(N1, LENIENT);
    cluster.wait_for_log(N1, "has already been bootstrapped");
    assert_eq!(cluster.wait_for_exit(N1), Some(1));
}

#[tokio::test]
async fn stray_does_not_displace_a_restarting_member() {
    let mut cluster = three_named().await;
    let (client, url) = (cluster.endpoint(N4), cluster.peer_url(N4));
    let line = format!(
        "run --exit-on-stdin-close --name kv-3 --listen-client {client} --listen-peer {} --advertise-peer {url} --peers {}",
        cluster.peer_address(N4),
        cluster.peer_list()
    );
    cluster.start_line(N4, &line);
    cluster.wait_for_log(N4, "node 3 has the same name or peer URL, and is running");
    cluster.kill(N3);
    // Both reasons for which the stray keeps waiting end like this.
    cluster.wait_for_log(N4, "`kvctl members remove 3`");
    cluster.start(N3);
    assert_has_data(&cluster, N3);
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2, N3]), [1, 2, 3]);
}
