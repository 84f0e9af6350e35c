//! Damage on all nodes at once, with TLS, users, a quota and both protocols, and the ways out when no copy is left.

use std::{fs, process::Command};

use bytes::Bytes;
use etcd_wire::messages::{RangeRequest, RangeResponse};
use kv_types::StorageState;
use raft_core::NodeId;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    programs,
};

use crate::{
    damage::{files_ending_with, flip},
    large_values::Pods,
};

/// Flips a bit of `text` in the tables of a stopped node.
fn damage(cluster: &Cluster, id: NodeId, text: &[u8]) {
    let find = |table| {
        let at = fs::read(&table).unwrap().windows(text.len()).position(|it| it == text)?;
        Some((table, at))
    };
    let tables = files_ending_with(&cluster.directory(id).join("store"), ".sst");
    let (table, at) = tables.into_iter().find_map(find).expect("the value is in a table");
    flip(&table, at, usize::MAX);
}

impl Pods {
    /// Restarts all nodes, each with a damaged value of one of `keys`.
    async fn damage_all(&mut self, keys: [&str; 3]) {
        self.cluster.wait_for_equal_states().await;
        for (id, key) in self.cluster.ids().into_iter().zip(keys) {
            self.cluster.stop(id);
            damage(&self.cluster, id, &self.expected[key.as_bytes()][100..132]);
        }
        self.cluster.start_all();
        self.cluster.wait_for_agreement().await;
    }

    /// Reads a key from a node's own copy, over etcd's protocol.
    async fn read_at(&self, id: NodeId, key: &'static str) -> Result<Bytes, String> {
        let request =
            RangeRequest { key: key.into(), serializable: true, ..RangeRequest::default() };
        let response =
            self.etcd(id).await.ask::<RangeResponse>("etcdserverpb.KV/Range", &request).await;
        response.map(|it| it.kvs[0].value.clone()).map_err(|error| error.to_string())
    }

    async fn wait_for_storage(&mut self, state: StorageState) {
        for id in self.cluster.ids() {
            self.cluster.wait_for_status(id, "reports its storage", |it| it.storage == state).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn nodes_repair_each_other_and_name_a_value_that_all_have_lost() {
    let mut it = Pods::start(tests::programs!(), &[]).await;
    // The second round pushes the start of the log out, so that no node can rebuild its tables from it.
    for seed in [1, 2] {
        it.write(seed).await;
    }
    let keys = ["pod/10", "pod/11", "pod/12"];
    it.damage_all(keys).await;
    for (id, key) in it.cluster.ids().into_iter().zip(keys) {
        let value = wait_until(WAIT_LIMIT, async || it.read_at(id, key).await).await.unwrap();
        assert_eq!(value, it.expected[key.as_bytes()]);
    }
    it.wait_for_storage(StorageState::Ok).await;
    it.verify().await;
    for id in it.cluster.ids() {
        let log = it.cluster.log(id);
        assert!(log.contains("the damaged tables have been repaired"), "{log}");
        assert!(!log.contains("set aside") && !log.contains("fetching a snapshot"), "{log}");
    }

    it.damage_all(["pod/20"; 3]).await;
    let error = it.read_at(node(1), "pod/20").await.unwrap_err();
    assert_eq!(error, "etcdserver: corrupt cluster");
    it.wait_for_storage(StorageState::Damaged).await;
    assert!(it.cluster.status_of(node(2)).await.alarms.is_empty(), "only users see key names");
    let status = it.client.cluster().status().await.unwrap();
    let alarms = status.nodes[1].status.as_ref().unwrap().alarms.join("\n");
    assert!(alarms.contains("the key \"pod/20\" cannot be read"), "{alarms}");
    // No node could apply this, nor any write after it.
    let swap = it.client.put("pod/20", "new").if_value("old").timeout(WAIT_LIMIT / 10);
    swap.await.unwrap_err();
    assert_eq!(it.client.get("pod/21").await.unwrap().unwrap().value, it.expected[&b"pod/21"[..]]);

    let revision = it.client.put("pod/20", "new").await.unwrap().revision;
    it.expected.insert("pod/20".into(), "new".into());
    it.client.cluster().compact(revision).await.unwrap();
    it.wait_for_storage(StorageState::Ok).await;
    it.verify().await;
}

#[tokio::test]
async fn recover_gives_up_a_lost_block_only_on_request() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&[
        "--storage-log-segment",
        "1MiB",
        "--storage-log-trailing",
        "64KiB",
    ]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let client = cluster.client().await;
    let value =
        |number: u64| format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).repeat(30);
    let puts =
        (0..100).map(|number| client.put(format!("key/{number:03}"), value(number)).into_future());
    futures::future::try_join_all(puts).await.unwrap();
    cluster.stop(node(1));
    damage(&cluster, node(1), &value(50).as_bytes()[..16]);

    let (old, new) = (cluster.directory(node(1)).to_owned(), cluster.root().join("recovered"));
    let recover = |options: &[&str]| {
        let mut command = Command::new(&cluster.programs().node);
        let output = command
            .arg("recover")
            .arg("--data-dir")
            .arg(&old)
            .arg("--into")
            .arg(&new)
            .args(options)
            .output()
            .unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stdout).unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    let (succeeded, _command, errors) = recover(&[]);
    assert!(
        !succeeded && errors.contains("is damaged") && errors.contains("--accept-loss"),
        "{errors}"
    );
    let (succeeded, command, errors) = recover(&["--accept-loss"]);
    assert!(succeeded && errors.contains("warning: the keys \"key/04"), "{errors}");
    assert!(errors.contains("recovered the readable data up to"), "{errors}");
    cluster.forget(node(1));
    let id = cluster.join(&command.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    cluster
        .wait_for_status(id, "serves", |it| it.leader.is_some() && it.storage == StorageState::Ok)
        .await;
    let client = cluster.client_of(id).await;
    assert_eq!(client.get("key/050").await.unwrap(), None);
    for number in (0..35).chain(65..100) {
        assert_eq!(
            client.get(format!("key/{number:03}")).await.unwrap().unwrap().value,
            value(number)
        );
    }
}
