//! A preferred leader: when it takes over, and when it must not.

use std::time::Duration;

use kv_testbed::{Cluster, Setup};
use tokio::time::{Instant, sleep};

use crate::secured::Secured;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// Longer than a healthy node takes.
const SETTLED: Duration = Duration::from_secs(40);

/// Returns the leader, followed by the two other nodes.
async fn roles(cluster: &Cluster) -> [u64; 3] {
    let leader = cluster.leader().await;
    [0, 1, 2].map(|step| (leader - 1 + step) % 3 + 1)
}

fn requests(cluster: &Cluster) -> usize {
    (1..=3)
        .map(|id| cluster.log(id).matches("to hand over, because it has the priority").count())
        .sum()
}

async fn write_for(cluster: &Cluster, time: Duration) {
    let (kv, began) = (cluster.client(), Instant::now());
    while began.elapsed() < time {
        kv.put("key", "").await.unwrap();
        sleep(SECOND / 5).await;
    }
}

#[test]
fn most_preferred_voter_takes_over_in_one_transfer() {
    Secured::run(3, async |secured| {
        let cluster = secured.cluster;
        let [first, second, third] = roles(cluster).await;
        cluster.set_priority(second, 1);
        sleep(2 * SECOND).await;
        cluster.set_priority(third, 2);
        sleep(30 * SECOND).await;
        assert_eq!(cluster.leader().await, first, "it is too early");
        secured.while_busy(sleep(8 * SECOND)).await;
        assert_eq!((cluster.leader().await, requests(cluster)), (third, 1));

        cluster.kill(third);
        sleep(SETTLED).await;
        assert_eq!(cluster.leader().await, second);
    });
}

#[test]
fn leader_stays_among_equals_and_beside_a_preferred_learner() {
    Setup::nodes(3).run(async |cluster| {
        let [leader, _, learner] = roles(cluster).await;
        for priority in [0, 5] {
            (1..=3).for_each(|id| cluster.set_priority(id, priority));
            write_for(cluster, SETTLED).await;
        }
        cluster.client().cluster().demote(learner).await.unwrap();
        cluster.set_priority(learner, 9);
        write_for(cluster, SETTLED).await;
        assert_eq!((cluster.leader().await, requests(cluster)), (leader, 0));
    });
}

#[test]
fn node_that_is_slow_full_or_cut_off_from_a_member_waits() {
    Setup::nodes(3).run(async |cluster| {
        let [_, preferred, other] = roles(cluster).await;
        let disk = cluster.disk(preferred);
        cluster.set_priority(preferred, 1);
        disk.set_sync_time(SECOND * 3 / 4);
        write_for(cluster, SETTLED).await;
        disk.set_sync_time(Duration::ZERO);
        disk.files.set_capacity(Some(disk.files.used() + (1 << 20)));
        write_for(cluster, SETTLED).await;
        disk.files.set_capacity(None);
        cluster.network().cut(preferred, other);
        write_for(cluster, MINUTE).await;
        assert_eq!(requests(cluster), 0);
        cluster.network().heal();
        write_for(cluster, SETTLED).await;
        assert_eq!(cluster.leader().await, preferred);
    });
}

#[test]
#[ignore = "slow"]
fn node_that_keeps_crashing_takes_over_once() {
    Setup::nodes(3).run(async |cluster| {
        let [_, preferred, _] = roles(cluster).await;
        cluster.set_priority(preferred, 1);
        for _ in 0..4 {
            sleep(MINUTE).await;
            crash(cluster, preferred).await;
        }
        assert_eq!(requests(cluster), 1);
        sleep(5 * MINUTE + SETTLED).await;
        assert_eq!(cluster.leader().await, preferred, "it has stopped crashing");

        crash(cluster, preferred).await;
        cluster.set_priority(preferred, 0);
        sleep(2 * SECOND).await;
        cluster.set_priority(preferred, 1);
        sleep(SETTLED).await;
        assert_eq!(cluster.leader().await, preferred, "the operator has ended the wait");
    });
}

#[test]
#[ignore = "slow"]
fn node_that_has_led_for_an_hour_returns_without_a_backoff() {
    Setup::nodes(3).run(async |cluster| {
        let [_, preferred, _] = roles(cluster).await;
        cluster.set_priority(preferred, 1);
        sleep(60 * MINUTE + SETTLED).await;
        crash(cluster, preferred).await;
        sleep(SETTLED).await;
        assert_eq!((cluster.leader().await, requests(cluster)), (preferred, 2));
    });
}

async fn crash(cluster: &Cluster, id: u64) {
    cluster.kill(id);
    cluster.leader().await;
    cluster.restart(id).await;
}
