//! Releases before the last: their nodes and clients are refused, and their clusters are upgraded by a full restart.

use tests::{
    cluster::{Cluster, N1, N2, N3},
    programs,
    releases::{Release, V0_1_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0},
};

use crate::tls::words;

const RELEASES: [Release; 5] = [V0_1_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0];

/// `.ci/run --full` runs this test early, to build the releases while other tests wait.
#[test]
#[ignore = "needs earlier releases"]
fn release_builds_from_0_1_0_to_0_6_0() {
    RELEASES.iter().for_each(|release| release.assert_builds(&programs!()));
}

#[tokio::test]
#[ignore = "needs earlier releases"]
async fn full_restart_upgrades_from_0_1_0_to_0_6_0() {
    for release in RELEASES {
        upgrade(release).await;
    }
}

async fn upgrade(release: Release) {
    let (old, new) = (release.programs(&programs!()), programs!());
    let mut cluster = Cluster::new(old.clone(), 3).await;
    cluster.start_all();
    cluster.wait_for_success(N1, "put k old");

    cluster.set_programs(&new);
    let refusal = words(&cluster.kvctl_at(N1, "get k"));
    assert!(refusal.contains(release.number) && refusal.contains("0.7.0"), "{refusal}");

    // A rolling upgrade gets no further than its first node, and the others keep serving.
    cluster.stop(N3);
    cluster.start(N3);
    cluster.wait_for_log(N3, &format!("release {}", release.number));
    cluster.set_programs(&old);
    cluster.wait_for_success(N1, "put k newer");

    cluster.set_programs(&new);
    for id in [N1, N2] {
        cluster.stop(id);
    }
    for id in [N1, N2] {
        cluster.start(id);
    }
    cluster.wait_for_value(N3, "k", "newer");
    cluster.wait_for_equal_states().await;

    cluster.set_programs(&old);
    let refused = cluster.kvctl_at(N1, "get k");
    assert!(!refused.status.success() && words(&refused).contains("version"), "{refused:?}");
}
