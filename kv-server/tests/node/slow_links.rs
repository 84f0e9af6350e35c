//! Links between the nodes that carry less than the clients offer.

use std::time::Duration;

use etcd_wire::{
    client::{CallError, Channel},
    messages::{PutRequest, PutResponse, RangeRequest, RangeResponse},
};
use futures::{StreamExt as _, future::join_all, stream};
use kv_server::config::ServerConfig;
use kv_test_client::value;
use kv_testbed::{Cluster, Links, Setup, TIMEOUT, until};
use kv_types::Revision;
use tokio::time::Instant;

use crate::{etcd_api::get, native::other_than};

/// The bytes per second of 2 Mbit/s.
const SLOW: u32 = 250_000;
const RANGE: &str = "etcdserverpb.KV/Range";
const UNAVAILABLE: i32 = 14;

async fn term(cluster: &Cluster) -> u64 {
    cluster.parts(cluster.leader().await).consensus.role().term.0
}

fn with_election(seconds: u64) -> Setup {
    Setup::nodes(3).configure(move |it: &mut ServerConfig| {
        it.raft.election = Duration::from_secs(seconds);
        it.limits.value_bytes = 4 << 20;
    })
}

#[test]
fn clients_that_saturate_equal_links_cause_neither_an_error_nor_an_election() {
    with_election(1).run(async |cluster| {
        let before = term(cluster).await;
        let ids = cluster.ids();
        cluster.network().set_links(Links { bytes_per_second: Some(SLOW), ..Links::default() });
        // Each write waits for about three of its seven seconds.
        let clients = ids.iter().cycle().take(12).map(async |id| {
            let etcd = cluster.etcd(*id).await;
            for _ in 0..4 {
                let put =
                    PutRequest { key: "k".into(), value: value(32 << 10), ..PutRequest::default() };
                etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await.unwrap();
            }
        });
        join_all(clients).await;
        assert_eq!(term(cluster).await, before);
    });
}

/// Returns a follower that still lacks most of `count` large values, and then `key`. Each takes a quarter of a second to arrive.
async fn fall_behind(cluster: &Cluster, count: usize) -> u64 {
    let leader = cluster.leader().await;
    let (follower, writer) = (other_than(leader), cluster.client_of(leader));
    cluster.network().throttle(&cluster.ids(), &[follower], SLOW);
    for _ in 0..count {
        writer.put("large", value(64 << 10)).await.unwrap();
    }
    writer.put("key", "last").await.unwrap();
    let readiness = async || get((cluster, follower), "/readyz/serializable_read").await.0;
    until("it is not ready", async || readiness().await == 503).await;
    follower
}

async fn read(etcd: Channel, key: &'static str) -> Result<RangeResponse, CallError> {
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    etcd.ask(RANGE, &request).await
}

#[test]
fn follower_behind_a_full_link_serves_a_read_before_it_has_caught_up() {
    with_election(2).run(async |cluster| {
        // The link needs longer for these than the default timeout.
        let follower = fall_behind(cluster, 48).await;
        let found = read(cluster.etcd(follower).await, "key").await.unwrap();
        assert_eq!(found.kvs[0].value, "last");
        let applied = cluster.parts(follower).state.applied().revision;
        assert!(applied.0.cast_signed() < found.kvs[0].mod_revision);
    });
}

#[test]
fn stopping_follower_holds_a_read_for_the_drain_time_and_logs_no_false_warning() {
    for (backlog, is_served) in [(20, true), (48, false)] {
        with_election(2).run(async |cluster| {
            let follower = fall_behind(cluster, backlog).await;
            let etcd = cluster.etcd(follower).await;
            let began = Instant::now();
            let stop = async {
                // Requests are read in order, so the node has the read once this one returns.
                let local =
                    RangeRequest { key: "key".into(), serializable: true, ..Default::default() };
                etcd.ask::<RangeResponse>(RANGE, &local).await.unwrap();
                cluster.stop(follower).await;
            };
            // A health check is never forwarded.
            let (found, ()) = tokio::join!(biased; read(etcd.clone(), "health"), stop);
            match found {
                Ok(found) => assert!(
                    is_served
                        && found.header.as_ref().unwrap().revision
                            == i64::try_from(backlog).unwrap() + 2,
                    "{found:?}"
                ),
                Err(error) => {
                    assert!(!is_served && began.elapsed() >= Duration::from_secs(8), "{error:?}");
                    assert!(error.code.is_none_or(|it| it == UNAVAILABLE), "{error:?}");
                }
            }
            let log = cluster.log(cluster.leader().await);
            assert!(!log.contains("messages are ignored"), "{log}");
        });
    }
}

#[test]
fn large_forwarded_write_crosses_a_slow_link_without_an_election() {
    with_election(2).run(async |cluster| {
        let (ids, before) = (cluster.ids(), term(cluster).await);
        cluster.network().throttle(&ids, &ids, 4 * SLOW);
        let client = cluster.client_of(other_than(cluster.leader().await));
        client.put("small", "value").await.unwrap();

        // Each of these needs a round of heartbeats, which share their connections with the value.
        let (large, mut reads) = (value(5 << 19), 0);
        let written = kv_runtime::spawn(client.put("large", large.clone()).into_future());
        while !written.is_finished() {
            client.get("small").await.unwrap().unwrap();
            reads += 1;
        }
        written.await.unwrap().unwrap();
        assert!(reads > 10, "only {reads} reads got through meanwhile");
        for id in ids {
            let found = cluster.client_of(id).get("large").await.unwrap().unwrap();
            assert!(found.value == large, "node {id} has another value");
        }
        assert_eq!(term(cluster).await, before);
    });
}

#[test]
fn learner_is_promoted_while_the_links_are_saturated() {
    Setup::nodes(4).run(async |cluster| {
        let leader = cluster.leader().await;
        let (kv, learner) = (cluster.client_of(leader), other_than(leader));
        kv.cluster().demote(learner).await.unwrap();
        cluster.network().set_links(Links { bytes_per_second: Some(4 * SLOW), ..Links::default() });
        let writer = kv.clone();
        let writes = stream::repeat_with(move || writer.put("k", value(16 << 10)).into_future());
        let flood =
            kv_runtime::spawn(writes.buffer_unordered(24).for_each(async |it| drop(it.unwrap())));
        until("a queue has formed", async || kv.revision().await.unwrap() > Revision(72)).await;
        let members = kv.with_timeout(TIMEOUT).cluster();
        until("the promotion", async || members.promote(learner).await.is_ok()).await;
        assert!(!flood.is_finished(), "a write has failed");
    });
}
