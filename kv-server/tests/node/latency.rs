//! Slow disks and networks: what a follower does about them, and the cause that `kvctl doctor` names.

use std::time::Duration;

use futures::future::try_join_all;
use kv_client::{Client, Relation, prefix, transaction};
use kv_testbed::{Cluster, Links, Setup, TIMEOUT, until};
use kv_types::{Request, Response, Revision, SessionTag, WriteOperation, WriteRequest};
use tokio::time::Instant;

use crate::native::{Native, put, revision};

const DELAY: Duration = Duration::from_millis(15);
const DISK: &str = "the disk takes";
const NETWORK: &str = "the network takes";

fn slow_down_network(cluster: &Cluster) {
    cluster.network().set_links(Links { latency: DELAY / 2, ..Links::default() });
}

/// Writes until the advice blames `cause`, and not `other`.
async fn write_until_blamed(kv: &Client, cause: &str, other: &str) {
    let deadline = Instant::now() + 2 * TIMEOUT;
    loop {
        for _ in 0..20 {
            kv.put("key", "value").await.unwrap();
        }
        let nodes = kv.cluster().report().await.nodes;
        let advice = nodes.iter().map(|node| node.advice.concat()).collect::<String>();
        if advice.contains(cause) && !advice.contains(other) {
            return;
        }
        assert!(Instant::now() < deadline, "{cause} is not the only cause in: {advice}");
    }
}

/// A follower usually responds before the leader does, but must not depend on its own disk for that.
#[test]
fn follower_whose_disk_stalls_falls_back_on_the_leader() {
    Setup::nodes(3).run(async |cluster| {
        let id = cluster.leader().await % 3 + 1;
        let follower = Native::connect(cluster, id).await;
        until("pair quorums are enabled", async || follower.level().await >= 5).await;
        let register = WriteRequest { tag: None, operation: WriteOperation::RegisterSession };
        let Ok(Response::Session { id: session, .. }) =
            follower.one(Request::Write(register)).await
        else {
            panic!("no session");
        };
        let write = async |sequence| {
            let Request::Write(write) = put("key", "value") else { unreachable!() };
            let tag = Some(SessionTag { session, sequence, lowest_unacknowledged: sequence });
            revision(follower.one(Request::Write(WriteRequest { tag, ..write })).await)
        };
        slow_down_network(cluster);
        let mut last = 0;
        for sequence in 1..=20 {
            last = write(sequence).await.0;
        }

        let stall = cluster.disk(id).stall();
        assert_eq!(
            [write(21).await, write(22).await, write(23).await],
            [last + 1, last + 2, last + 3].map(Revision)
        );
        until("the follower's sync is blocked", async || stall.has_blocked()).await;
    });
}

#[test]
fn advice_tells_a_slow_disk_from_a_slow_network() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        (1..=3).for_each(|id| cluster.disk(id).set_sync_time(DELAY));
        write_until_blamed(&kv, DISK, NETWORK).await;

        (1..=3).for_each(|id| cluster.disk(id).set_sync_time(Duration::ZERO));
        slow_down_network(cluster);
        write_until_blamed(&kv, NETWORK, DISK).await;
    });
}

#[test]
fn scanning_transactions_share_their_round_trips() {
    const ONE_WAY: Duration = Duration::from_millis(40);
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        kv.put_many((0..5_000).map(|number| (format!("q/{number}"), ""))).await.unwrap();
        cluster.network().set_links(Links { latency: ONE_WAY, ..Links::default() });
        for id in cluster.ids() {
            let kv = cluster.client_of(id);
            kv.put("session", "").await.unwrap();
            let transact = async |number| {
                let are_old =
                    transaction::each_of(prefix("q/")).revision_is(Relation::Less, Revision::MAX);
                let put = transaction::put(format!("w/{number}"), "");
                kv.txn().when([are_old]).then([put]).commit().await
            };
            let begun = Instant::now();
            try_join_all((0..100).map(transact)).await.unwrap();
            assert!(begun.elapsed() < 10 * ONE_WAY, "{:?} through node {id}", begun.elapsed());
        }
    });
}
