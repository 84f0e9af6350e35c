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

/// A leader with a linger delay of 4 ms, whose last batch had `writers` proposals.
struct Crowded {
    cluster: Cluster,
    leader: u64,
}

impl Crowded {
    fn new(writers: usize, is_saturated: bool) -> Self {
        let delay = Duration::from_millis(2);
        let mut cluster = Cluster::with(3, 1, |config| config.raft.commit_delay = delay);
        let leader = cluster.await_leader();
        written(cluster.write(leader, &put("settled", "")));
        cluster.parts(leader).consensus.set_cpu_saturated(is_saturated);
        let mut this = Self { cluster, leader };
        assert_eq!(this.logs(writers, 10), writers, "the first batch is not gathered");
        this
    }

    /// Proposes, and returns the number of entries that are logged within `ms`.
    fn logs(&mut self, proposals: usize, ms: u64) -> usize {
        let before = self.cluster.status(self.leader).last_index.0;
        for _ in 0..proposals {
            self.cluster.propose(self.leader, &put("a", "1"));
        }
        self.cluster.run(ms);
        usize::try_from(self.cluster.status(self.leader).last_index.0 - before).unwrap()
    }
}

#[test]
fn saturated_leader_gathers_its_writers() {
    let mut leader = Crowded::new(100, true);
    assert_eq!(leader.logs(1, 5), 0);
    assert_eq!(leader.logs(98, 5), 0);
    assert_eq!(leader.logs(1, 1), 100, "the last one ends the wait");

    let mut leader = Crowded::new(500, true);
    assert_eq!(leader.logs(127, 1), 0);
    assert_eq!(leader.logs(1, 1), 128, "a larger batch would save little");
}

#[test]
fn gathering_needs_saturation_and_many_recent_writers() {
    assert_eq!(Crowded::new(100, false).logs(1, 1), 1, "a processor is idle");
    assert_eq!(Crowded::new(63, true).logs(1, 1), 1, "few writers");
    let mut leader = Crowded::new(100, true);
    leader.logs(0, 100);
    assert_eq!(leader.logs(1, 1), 1, "the writers have left");
}

#[test]
fn gathering_is_bounded() {
    let mut leader = Crowded::new(100, true);
    let trickle = [(); 5].map(|()| leader.logs(1, 5));
    assert_eq!(trickle, [0, 0, 0, 0, 5], "the whole wait");

    let mut leader = Crowded::new(100, true);
    let fewer = [(); 3].map(|()| [leader.logs(80, 7), leader.logs(0, 10)]);
    assert_eq!(fewer, [[0, 80], [0, 80], [80, 0]], "the pause, until the estimate has decayed");
}

#[test]
fn serial_writes_between_bursts_rarely_wait() {
    for serial in [1, 5] {
        let mut leader = Crowded::new(100, true);
        let (start, mut waits) = (leader.cluster.now(), 0);
        while leader.cluster.now().since(start) < Duration::from_millis(450) {
            for _ in 0..serial {
                waits += 1 - leader.logs(1, 1);
                leader.logs(0, 14);
            }
            leader.logs(50, 1);
            leader.logs(50, 14);
        }
        assert!((2..=3).contains(&waits), "{waits} waits with {serial} per burst");
    }
}

#[test]
fn gathering_resumes_after_misses() {
    let mut leader = Crowded::new(100, true);
    assert_eq!([(); 3].map(|()| [leader.logs(1, 7), leader.logs(0, 7)]), [[0, 1], [0, 1], [1, 0]]);
    leader.logs(0, 500);
    assert_eq!([leader.logs(100, 10), leader.logs(1, 5), leader.logs(99, 1)], [100, 0, 100]);
}
