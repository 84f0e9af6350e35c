//! Planned switches between two sites.

use std::{assert_matches, future::ready, time::Duration};

use etcd_wire::messages::WatchResponse;
use futures::{StreamExt as _, stream};
use kv_client::{Client, ErrorKind, Revision, WatchEvent};
use kv_test_client::{WATCH, etcd_watch};
use kv_testbed::{Cluster, Links, Setup, eventually};
use tokio::time::{Instant, sleep, timeout};

use crate::secured::Secured;

pub(crate) const FIRST: [u64; 3] = [1, 2, 3];
pub(crate) const SECOND: [u64; 3] = [4, 5, 6];

pub(crate) async fn voters(kv: &Client) -> Vec<u64> {
    let members = kv.cluster().members().await.unwrap().members;
    members.iter().filter(|it| it.voter).map(|it| it.id).collect()
}

pub(crate) fn run(test: impl AsyncFnOnce(&Cluster, Client)) {
    Setup::nodes(6).run(async |cluster| {
        eventually(async || cluster.client().cluster().switch(&FIRST).await).await;
        sleep(Duration::from_secs(1)).await;
        test(cluster, cluster.client()).await;
    });
}

#[test]
fn requests_leases_and_watches_continue_there_and_back() {
    Secured::run(6, async |secured| {
        let (cluster, kv) = (secured.cluster, secured.client("alice"));
        cluster
            .network()
            .set_links(Links { latency: Duration::from_millis(15), ..Links::default() });
        let lease = kv.lease(Duration::from_secs(2)).keep_alive().await.unwrap();
        let watch = kv.watch(kv_client::prefix("primary")).await.unwrap();
        let mut watch = watch.filter(|it| ready(!matches!(it, Ok(WatchEvent::Progress { .. }))));
        let switches = async {
            for site in [FIRST, SECOND, SECOND, FIRST] {
                kv.cluster().switch(&site).await.unwrap();
                sleep(Duration::from_secs(3)).await;
                assert_eq!(voters(&kv).await, site);
                assert!(site.contains(&cluster.leader().await));
                let written = kv.put("primary", "").lease(&lease).await.unwrap();
                let event = watch.next().await.unwrap().unwrap();
                assert_matches!(event, WatchEvent::Changes { revision, .. } if revision == written.revision);
            }
        };
        secured.while_busy(switches).await;
    });
}

#[test]
fn switch_to_a_site_that_could_not_lead_is_refused() {
    run(async |cluster, kv| {
        let assert_refused = async |to: &[u64], reason: &str| {
            sleep(Duration::from_secs(3)).await;
            let error = kv.cluster().switch(to).await.unwrap_err();
            assert!(
                error.kind() == ErrorKind::Refused && error.to_string().contains(reason),
                "{error}"
            );
            assert_eq!(voters(&kv).await, FIRST);
        };
        assert_refused(&[], "no voter would be left").await;
        assert_refused(&[4, 7], "node 7 is not a member").await;
        cluster.kill(6);
        assert_refused(&SECOND, "node 6").await;
        cluster.restart(6).await;
        cluster.network().cut(4, 5);
        assert_refused(&SECOND, "node 4 has no connection to node 5").await;
        cluster.network().heal();
        let files = cluster.disk(5).files;
        files.set_capacity(Some(files.used() + (1 << 20)));
        // A node measures its space when it writes.
        kv.put("key", "").await.unwrap();
        assert_refused(&SECOND, "node 5 is not healthy").await;
    });
}

#[test]
fn concurrent_switches_yield_one_of_the_requested_sets() {
    run(async |_cluster, kv| {
        let members = kv.cluster();
        let (one, other) = tokio::join!(members.switch(&SECOND), members.switch(&[2, 3, 4]));
        assert!(one.is_ok() || other.is_ok(), "{one:?}");
        assert_matches!(*voters(&kv).await, [4, 5, 6] | [2, 3, 4]);
    });
}

#[test]
fn writes_do_not_wait_for_standbys() {
    run(async |cluster, kv| {
        let time = async || {
            let began = Instant::now();
            for _ in 0..500 {
                kv.put("key", "").await.unwrap();
            }
            began.elapsed()
        };
        let before = time().await;
        let _stall = cluster.disk(4).stall();
        cluster.partition(&[5]);
        cluster.kill(6);
        assert!(time().await <= before);
    });
}

#[test]
fn standby_that_is_cut_off_reports_no_leader_and_ends_watches_that_need_one() {
    run(async |cluster, _kv| {
        let etcd = cluster.etcd(4).await.needing_leader();
        let requests = stream::iter([etcd_watch("key", Revision::ZERO)]).chain(stream::pending());
        let mut watch = etcd.stream::<WatchResponse>(WATCH, requests).await.unwrap();
        assert!(watch.next().await.unwrap().unwrap().created);
        cluster.partition(&SECOND);
        let ended = timeout(Duration::from_secs(5), watch.next()).await.expect("it is still open");
        assert!(ended.unwrap_err().message.contains("no leader"));
        for id in SECOND {
            assert_eq!(cluster.parts(id).consensus.role().leader, None);
        }
        cluster.network().heal();
        assert!(FIRST.contains(&cluster.leader().await));
    });
}
