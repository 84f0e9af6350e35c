//! Values move into blob files, and out again, on a cluster with TLS, users, a quota and several network threads.

use std::{collections::BTreeMap, fs, path::PathBuf};

use bytes::Bytes;
use etcd_wire::{
    client::Channel,
    messages::{
        AuthenticateRequest, AuthenticateResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse,
    },
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_client::{Client, Connector as _, Credentials, admin::Secret, prefix, tls::TlsConnector};
use kv_state::level::Level;
use lsm_store::rng::SplitMix64;
use raft_core::NodeId;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    process::Programs,
    programs,
    releases::V0_7_0,
};

use crate::{monitoring::fetch, tls};

#[rustfmt::skip]
const SETTINGS: &[&str] = &[
    "--network-threads", "3", "--quota-size", "64MiB", "--http-open-metrics",
    "--storage-memtable", "256KiB", "--storage-flush-idle", "1s",
    "--storage-log-segment", "1MiB", "--storage-log-trailing", "64KiB", "--storage-log-lag", "64KiB",
];
const KEYS: u64 = 200;
/// The size of a value once it is compressed.
const VALUE_BYTES: u64 = 8 << 10;
const USER: &str = "admin";
const SECRET: &str = "the key of admin";

/// A cluster that stores large values, and their expected contents.
pub(crate) struct Pods {
    pub(crate) cluster: Cluster,
    ca: PathBuf,
    pub(crate) client: Client,
    pub(crate) expected: BTreeMap<Bytes, Bytes>,
}

impl Pods {
    pub(crate) async fn start(programs: Programs, first_arguments: &[&str]) -> Self {
        let mut cluster = Cluster::new(programs, 3).await;
        cluster.set_extra_arguments(&[SETTINGS, first_arguments].concat());
        cluster.start_all();
        cluster.wait_for_agreement().await;
        // Release 0.7.0 holds this until it has raised its level.
        cluster.wait_for_success(node(1), "user list");
        let ca = tls::enable_at_once(&mut cluster, SETTINGS).await;
        let builder = || tls::client_builder(&cluster, &ca);
        let (anonymous, admin) = (builder().connect().await.unwrap(), builder());
        let raised = wait_until(WAIT_LIMIT, async || {
            anonymous
                .access()
                .add_user(USER, Secret::Key(SECRET.to_owned()))
                .await
                .map_err(|error| error.to_string())
        });
        raised.await.unwrap();
        anonymous.access().grant(USER, "root").await.unwrap();
        cluster.wait_for_equal_states().await;
        let client =
            admin.credentials(Credentials::password(USER, SECRET)).connect().await.unwrap();
        client.access().enable().await.unwrap();
        Self { cluster, ca, client, expected: BTreeMap::new() }
    }

    pub(crate) async fn etcd(&self, id: NodeId) -> Channel {
        let connector = TlsConnector::to_etcd(&self.ca, None).unwrap();
        let channel = Channel::over(connector.connect(&self.cluster.endpoint(id)).await.unwrap())
            .await
            .unwrap();
        let login = AuthenticateRequest { name: USER.to_owned(), password: SECRET.to_owned() };
        let AuthenticateResponse { token, .. } =
            channel.ask("etcdserverpb.Auth/Authenticate", &login).await.unwrap();
        channel.with_token(&token).unwrap()
    }

    /// Overwrites all keys concurrently over one connection of etcd's protocol. Half of each value is random.
    pub(crate) async fn write(&mut self, seed: u64) {
        let (mut random, channel) = (SplitMix64::new(seed), self.etcd(node(1)).await);
        let mut value = || {
            let words = (0..VALUE_BYTES / 4)
                .map(|at| if at < VALUE_BYTES / 8 { random.next_u64() } else { 0 });
            words.flat_map(u64::to_le_bytes).collect()
        };
        self.expected = (0..KEYS).map(|number| (format!("pod/{number}").into(), value())).collect();
        let put = async |(key, value): (Bytes, Bytes)| {
            let request = PutRequest { key, value, ..PutRequest::default() };
            channel.ask::<PutResponse>("etcdserverpb.KV/Put", &request).await.unwrap();
        };
        stream::iter(self.expected.clone()).for_each_concurrent(16, put).await;
    }

    pub(crate) async fn verify(&self) {
        let items =
            self.client.range(prefix("pod/")).stream().map_ok(|item| (item.key, item.value));
        assert!(
            items.try_collect::<BTreeMap<_, _>>().await.unwrap() == self.expected,
            "the native client"
        );
        for id in self.cluster.ids() {
            let request = RangeRequest {
                key: "pod/".into(),
                range_end: "pod0".into(),
                ..RangeRequest::default()
            };
            let response: RangeResponse =
                self.etcd(id).await.ask("etcdserverpb.KV/Range", &request).await.unwrap();
            let items: BTreeMap<_, _> =
                response.kvs.into_iter().map(|item| (item.key, item.value)).collect();
            assert!(items == self.expected, "node {id}");
        }
    }

    /// Checks that the log has the random half of a value, but not the zeros that follow it.
    fn assert_log_is_compressed(&self, id: NodeId) {
        let files = fs::read_dir(self.cluster.directory(id).join("raft-log")).unwrap();
        // A segment may be removed meanwhile.
        let log: Vec<u8> =
            files.filter_map(|file| fs::read(file.unwrap().path()).ok()).flatten().collect();
        let contains = |bytes: &[u8]| log.windows(bytes.len()).any(|it| it == bytes);
        let logged = self.expected.values().rev().find(|value| contains(&value[..16])).unwrap();
        assert!(!contains(logged));
    }

    async fn wait_for_metric(&self, name: &str, holds: impl Fn(u64) -> bool) {
        for id in self.cluster.ids() {
            let reached = wait_until(WAIT_LIMIT, async || {
                let text = fetch(&self.cluster.endpoint(id), "/metrics")
                    .await
                    .map_err(|error| error.to_string())?;
                let series =
                    text.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
                let values =
                    series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
                let sum = values.reduce(|sum, value| sum + value);
                sum.filter(|sum| holds(*sum)).ok_or(format!("{name} of node {id} is {sum:?}"))
            });
            reached.await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs earlier releases"]
async fn blob_files_survive_conversion_from_0_7_0_snapshots_and_compaction() {
    const LIVE_BYTES: u64 = KEYS * VALUE_BYTES;
    let mut pods = Pods::start(V0_7_0.programs(&programs!()), &["--first-level", "3"]).await;
    pods.write(1).await;
    pods.wait_for_metric("kv_store_table_bytes", |bytes| bytes >= LIVE_BYTES).await;
    pods.wait_for_metric("kv_store_blob_files", |files| files == 0).await;

    // One follower of this release is enough for the leader to raise the level.
    let leader = pods.cluster.wait_for_leader_above(0, &pods.cluster.ids()).await.node;
    let mut ids = pods.cluster.ids();
    ids.sort_by_key(|id| *id == leader);
    pods.cluster.set_programs(&programs!());
    for id in ids {
        pods.cluster.stop(id);
        pods.cluster.start(id);
        let is_raised = async || {
            let level = pods.client.cluster().report().await.level;
            (level == Level::BASELINE.get()).then_some(()).ok_or(format!("the level is {level}"))
        };
        wait_until(WAIT_LIMIT, is_raised).await.unwrap();
    }
    // It dies before or during its conversion.
    pods.cluster.kill(node(3));
    pods.cluster.start(node(3));
    pods.wait_for_metric("kv_store_blob_bytes", |bytes| bytes >= LIVE_BYTES).await;
    pods.wait_for_metric("kv_store_tables_to_convert", |tables| tables == 0).await;
    pods.cluster.wait_for_equal_states().await;
    pods.verify().await;

    pods.cluster.kill(node(3));
    pods.cluster.wait_for_leader_above(0, &[node(1), node(2)]).await;
    for seed in 2..5 {
        pods.write(seed).await;
    }
    pods.assert_log_is_compressed(node(1));
    pods.cluster.start(node(3));
    let revision = pods.cluster.wait_for_equal_states().await.revision;
    tests::process::wait_for("a snapshot", || {
        pods.cluster.log(node(3)).contains("snapshot installed").then_some(())
    });
    pods.wait_for_metric("kv_store_blob_bytes", |bytes| bytes >= 4 * LIVE_BYTES).await;

    pods.client.cluster().compact(revision).await.unwrap();
    pods.wait_for_metric("kv_store_blob_bytes", |bytes| bytes < LIVE_BYTES * 3 / 2).await;
    pods.verify().await;
}
