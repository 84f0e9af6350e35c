//! Images that elect a leader while the only node with an acknowledged write is down. That node must not lose the write.

use std::{fs, path::Path};

use raft_core::NodeId;
use tests::{
    cluster::{Cluster, Mode, N1, N2, N3},
    process::wait_for,
    programs,
};

use crate::{lost_data::ROLLED_BACK, tls::words};

/// With these settings, the log keeps next to nothing, so a node that lags gets a snapshot.
const SHORT_LOG: &str = "--storage-log-trailing-entries 1 --storage-log-segment 1MiB --storage-log-lag 1MiB \
                         --storage-memtable 1MiB --storage-flush-idle 1s";
const STAYS_STOPPED: &str = "may have the only copy of acknowledged writes";

async fn with_a_key(nodes: u16, flags: &str) -> Cluster {
    let mut cluster = Cluster::in_mode(programs!(), Mode::Named, nodes, nodes.into()).await;
    let all = cluster.ids();
    all.iter().for_each(|id| cluster.start_with(*id, flags));
    cluster.wait_for_voters(N1, &all);
    cluster.wait_for_success(N1, "put k v");
    all.iter().for_each(|id| cluster.wait_for_value(*id, "k", "v"));
    cluster
}

fn start_each(cluster: &mut Cluster, nodes: &[NodeId]) {
    nodes.iter().for_each(|id| cluster.start_with(*id, SHORT_LOG));
}

/// Writes `paid`, and waits until node 1 has it, and has saved marks that reveal the images.
fn pay(cluster: &Cluster, images: &[NodeId]) {
    cluster.wait_for_success(N1, "put paid yes");
    cluster.wait_for_value(N1, "paid", "yes");
    cluster.wait_for_marks(N1, images);
}

/// Writes and flushes until `nodes` have compacted their logs far beyond that of node 1.
fn outgrow_log(cluster: &Cluster, nodes: &[NodeId]) {
    (0..20).for_each(|value| cluster.wait_for_success(nodes[0], &format!("put other {value}")));
    // The command flushes the nodes that are up, and fails for the others.
    nodes.iter().for_each(|id| drop(cluster.kvctl_at(*id, "defrag")));
    cluster.wait_for_success(nodes[0], "put other value");
    // A leader retains entries for node 1, but a follower does not.
    cluster.wait_for_success(nodes[0], "transfer-leader");
}

/// Checks that node 1 exits, and does so at once at every later start.
fn assert_stays_stopped(cluster: &mut Cluster) {
    for _ in 0..3 {
        cluster.wait_for_log(N1, STAYS_STOPPED);
        let read = cluster.kvctl_at(N1, "--timeout 200ms get paid");
        assert!(!read.status.success(), "{}", words(&read));
        assert_eq!(cluster.wait_for_exit(N1), Some(3));
        start_each(cluster, &[N1]);
    }
    assert_eq!(cluster.wait_for_exit(N1), Some(3));
}

/// Checks that a cluster that is recovered from `directory` has the write. It runs in place of node 1.
fn assert_recovers_write(cluster: &mut Cluster, directory: &Path) {
    cluster.kill_all();
    cluster.recover(N1, directory);
    start_each(cluster, &[N1]);
    cluster.wait_for_value(N1, "paid", "yes");
}

fn wait_for_finding(cluster: &Cluster, id: NodeId, part: &str, is_present: bool) {
    let is_so = || {
        let output = cluster.kvctl_at(id, "doctor");
        let has_response = matches!(output.status.code(), Some(0 | 6));
        (has_response && words(&output).contains(part) == is_present).then_some(())
    };
    wait_for(&format!("doctor's finding {part:?} to be {is_present}"), is_so);
}

/// The activity of the restored majority while node 1 is down.
#[derive(Clone, Copy)]
enum Meanwhile {
    /// It reuses the term of the write, and its log stays shorter.
    ReusesTerm,
    /// Its log grows beyond the marks and is compacted, and it restarts together with node 1.
    GrowsAndRestarts,
}

async fn survivor_stays_stopped(nodes: u16, meanwhile: Meanwhile) {
    let mut cluster = with_a_key(nodes, SHORT_LOG).await;
    let all = cluster.ids();
    let (intact, images) = all.split_at(all.len() / 2);
    images.iter().for_each(|id| cluster.take_image(*id));
    if matches!(meanwhile, Meanwhile::ReusesTerm) {
        cluster.wait_for_success(N1, "transfer-leader");
        (0..10).for_each(|value| cluster.wait_for_success(N1, &format!("put k {value}")));
    }
    pay(&cluster, images);
    intact.iter().for_each(|id| cluster.kill(*id));
    images.iter().for_each(|id| cluster.roll_back(*id));
    start_each(&mut cluster, images);
    cluster.wait_for_success(images[0], "put other value");
    if matches!(meanwhile, Meanwhile::GrowsAndRestarts) {
        outgrow_log(&cluster, images);
        cluster.kill_all();
        start_each(&mut cluster, images);
    }
    start_each(&mut cluster, &[N1]);
    let read = cluster.kvctl_at(N1, "--timeout 2s get paid");
    assert!(!read.status.success(), "{}", words(&read));
    assert_stays_stopped(&mut cluster);
    wait_for_finding(&cluster, images[0], "acknowledged writes may be lost", true);
    let directory = cluster.directory(N1).to_owned();
    assert_recovers_write(&mut cluster, &directory);
}

#[tokio::test]
async fn survivor_stays_stopped_if_the_images_reuse_its_term() {
    survivor_stays_stopped(3, Meanwhile::ReusesTerm).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn survivor_stays_stopped_if_the_images_outgrow_its_marks() {
    survivor_stays_stopped(3, Meanwhile::GrowsAndRestarts).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn survivor_among_five_voters_stays_stopped() {
    survivor_stays_stopped(5, Meanwhile::ReusesTerm).await;
}

#[tokio::test]
async fn survivor_that_the_images_have_removed_keeps_its_data() {
    for outgrows in [false, true] {
        let (mut cluster, images) = (with_a_key(3, SHORT_LOG).await, [N2, N3]);
        images.into_iter().for_each(|id| cluster.take_image(id));
        pay(&cluster, &images);
        cluster.kill(N1);
        images.into_iter().for_each(|id| cluster.roll_back(id));
        start_each(&mut cluster, &images);
        cluster.wait_for_success(N2, "put other value");
        cluster.kvctl_at(N2, "members remove kv-1");
        cluster.wait_for_voters(N2, &images);
        if outgrows {
            outgrow_log(&cluster, &images);
        }
        start_each(&mut cluster, &[N1]);
        cluster.wait_for_value(N1, "other", "value");
        let kept = cluster.directory(N1).join("damaged/kept-1");
        wait_for_finding(&cluster, N1, kept.to_str().unwrap(), true);
        assert_recovers_write(&mut cluster, &kept);
    }
}

#[tokio::test]
async fn images_that_have_not_moved_on_recover_from_the_survivor() {
    let (mut cluster, images) = (with_a_key(3, SHORT_LOG).await, [N2, N3]);
    images.into_iter().for_each(|id| cluster.take_image(id));
    pay(&cluster, &images);
    images.into_iter().for_each(|id| cluster.freeze(id));
    images.into_iter().for_each(|id| cluster.roll_back(id));
    for id in images {
        start_each(&mut cluster, &[id]);
        cluster.wait_for_log(id, ROLLED_BACK);
    }
    cluster.ids().into_iter().for_each(|id| cluster.wait_for_value(id, "paid", "yes"));
    wait_for_finding(&cluster, N1, "was found to be an outdated copy", true);
    assert!(cluster.ids().into_iter().all(|id| !cluster.directory(id).join("damaged").exists()));
}

/// Lets node 2, which has missed the write, and an image of node 3 elect a leader.
async fn fork_with_one_image(flags: &str) -> Cluster {
    let mut cluster = with_a_key(3, flags).await;
    cluster.kill(N2);
    cluster.wait_for_success(N1, "put k w");
    // After an election, the image would reuse the term of the write, and only the divergence check would notice.
    let term = || cluster.mark(N1, N3)?.split(' ').nth(1).map(str::to_owned);
    loop {
        let before = term();
        cluster.take_image(N3);
        pay(&cluster, &[N3]);
        if term() == before {
            break;
        }
        fs::remove_dir_all(cluster.image(N3)).unwrap();
    }
    cluster.kill(N1);
    cluster.roll_back(N3);
    [N2, N3].into_iter().for_each(|id| cluster.start_with(id, flags));
    cluster.wait_for_success(N2, "put other value");
    cluster
}

#[tokio::test]
async fn last_write_is_not_overwritten() {
    // With short logs, one more election would make the leader send a snapshot, which is the case of the next test.
    let mut cluster = fork_with_one_image("").await;
    start_each(&mut cluster, &[N1]);
    assert_stays_stopped(&mut cluster);
    let directory = cluster.directory(N1).to_owned();
    assert_recovers_write(&mut cluster, &directory);
}

#[tokio::test]
#[ignore = "slow"]
async fn data_is_kept_before_a_snapshot_replaces_it() {
    let mut cluster = fork_with_one_image(SHORT_LOG).await;
    outgrow_log(&cluster, &[N2, N3]);
    start_each(&mut cluster, &[N1]);
    cluster.wait_for_value(N1, "other", "value");
    cluster.kill(N1);
    start_each(&mut cluster, &[N1]);
    let (kept, moved) = (cluster.directory(N1).join("damaged/kept-1"), cluster.root().join("kept"));
    wait_for_finding(&cluster, N1, kept.to_str().unwrap(), true);
    #[expect(clippy::disallowed_methods, reason = "an operator moves the directory")]
    fs::rename(&kept, &moved).unwrap();
    wait_for_finding(&cluster, N1, kept.to_str().unwrap(), false);
    assert_recovers_write(&mut cluster, &moved);
}
