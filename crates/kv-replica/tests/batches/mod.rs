//! The batching of proposals on the leader.

use std::time::Duration;

use crate::{
    harness::{Cluster, put},
    written,
};

#[test]
fn proposals_linger_only_behind_a_sync_or_a_backlog() {
    let delay = Duration::from_millis(5);
    let mut cluster = Cluster::with(3, 1, |config| config.raft.commit_delay = delay);
    let leader = cluster.await_leader();
    written(cluster.write(leader, &put("settled", "")));
    let start = cluster.status(leader).last_index.0;
    let logged_after = |cluster: &mut Cluster, proposals, ms| {
        for _ in 0..proposals {
            cluster.propose(leader, &put("a", "1"));
        }
        cluster.run(ms);
        cluster.status(leader).last_index.0 - start
    };
    cluster.cut.extend((1..=3).map(|peer| (leader, peer)));
    cluster.node(leader).stalls = true;
    assert_eq!(logged_after(&mut cluster, 1, 1), 1, "nothing is in flight");
    let has_timer = |cluster: &mut Cluster| {
        cluster.parts(leader).consensus.deadline() <= cluster.now().after(2 * delay)
    };
    assert_eq!(logged_after(&mut cluster, 2, 1), 1, "these wait");
    assert!(!has_timer(&mut cluster), "the sync ends the wait");
    cluster.node(leader).stalls = false;
    assert_eq!(logged_after(&mut cluster, 0, 1), 3, "until the first is synced");

    cluster.node(leader).stalls = true;
    assert_eq!(logged_after(&mut cluster, 1, 1), 4);
    assert_eq!(logged_after(&mut cluster, 1, 11), 5, "a slow sync");
    assert_eq!(logged_after(&mut cluster, 1, 1), 5);
    assert!(has_timer(&mut cluster), "the next wait does not rely on it");
    cluster.node(leader).stalls = false;
    assert_eq!(logged_after(&mut cluster, 0, 1), 6);
    assert_eq!(logged_after(&mut cluster, 10, 1), 16, "a few uncommitted entries delay nothing");

    assert_eq!(logged_after(&mut cluster, 1, 10), 16, "a backlog does");
    assert!(has_timer(&mut cluster));
    assert_eq!(logged_after(&mut cluster, 0, 1), 17, "the wait is bounded");
    assert_eq!(logged_after(&mut cluster, 64, 1), 81, "a full batch never waits");
}
