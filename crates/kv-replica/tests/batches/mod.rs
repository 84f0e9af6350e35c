//! The batching of proposals on the leader.

use std::time::Duration;

use crate::{
    harness::{Cluster, put},
    written,
};

#[test]
fn proposals_linger_only_behind_uncommitted_entries() {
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
    assert_eq!(logged_after(&mut cluster, 1, 1), 1, "nothing is in flight");
    assert_eq!(logged_after(&mut cluster, 2, 1), 1, "these wait");
    assert_eq!(logged_after(&mut cluster, 0, 1), 3, "until the first is committed");

    cluster.cut.extend((1..=3).map(|peer| (leader, peer)));
    assert_eq!(logged_after(&mut cluster, 1, 10), 3, "no quorum responds");
    assert_eq!(logged_after(&mut cluster, 0, 1), 4, "the wait is bounded");
    assert_eq!(logged_after(&mut cluster, 64, 1), 68, "a full batch never waits");
}
