//! Nodes whose files are intact but hold the wrong data. No client writes while they are found and repaired.

use std::{collections::BTreeMap, fs, ops::Bound, sync::Arc};

use kv_state::{identity::Identity, level::Level};
use lsm_store::{
    Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position, SequenceNumber, Store,
    vfs::RealVfs,
};
use raft_core::NodeId;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    programs,
};

use crate::diagnosis::{await_output, await_status, full_cluster};

const REPAIRED: &str = "it was set aside in";

/// The live rows of a stopped node.
struct Contents {
    position: Position,
    /// Keys and values, by partition and sequence number.
    batches: BTreeMap<(PartitionId, SequenceNumber), BTreeMap<Vec<u8>, Vec<u8>>>,
}

fn open_store(cluster: &Cluster, cluster_id: u128, id: NodeId) -> Store {
    let dir = cluster.directory(id);
    let identity = Identity::claim(&RealVfs, dir, cluster_id, id, 0, Level::NEWEST).unwrap();
    let partitions = [("data", Keep::All), ("meta", Keep::NewestOnly)]
        .map(|(name, keep)| PartitionOptions { name: name.to_owned(), keep });
    let options = Options::new(identity.store_id("store"), partitions.into());
    Store::open(Arc::new(RealVfs), &dir.join("store"), options, Executor::Inline).unwrap()
}

impl Contents {
    /// Stops a node and empties its store. Returns the former contents, and the store.
    async fn take(cluster: &mut Cluster, id: NodeId) -> (Self, Store) {
        let cluster_id = cluster.wait_for_equal_states().await.cluster_id;
        let cluster_id = u128::from_str_radix(&cluster_id, 16).unwrap();
        assert_eq!(cluster.stop(id), Some(0));
        let store = open_store(cluster, cluster_id, id);
        let mut contents = Self { position: store.durable_position(), batches: BTreeMap::new() };
        for partition in [PartitionId(0), PartitionId(1)] {
            let mut rows =
                store.view().iter(partition, Bound::Unbounded, Bound::Unbounded).unwrap();
            while rows.next().unwrap() {
                let batch = contents.batches.entry((partition, rows.sequence())).or_default();
                batch.insert(rows.key().to_vec(), rows.value().to_vec());
            }
        }
        store.close().unwrap();
        fs::remove_dir_all(cluster.directory(id).join("store")).unwrap();
        (contents, open_store(cluster, cluster_id, id))
    }

    fn write_to(self, empty: Store) {
        let mut run = empty.begin_run(self.position).unwrap();
        for ((partition, sequence), rows) in &self.batches {
            let puts: Vec<Op<'_>> =
                rows.iter().map(|(key, value)| Op::Put { key, value }).collect();
            run.apply(*partition, *sequence, &puts).unwrap();
        }
        run.publish().unwrap();
        empty.flush().unwrap();
        empty.close().unwrap();
    }
}

/// Starts a cluster that holds `value` under the key "balance".
async fn started(nodes: u16, value: &str) -> Cluster {
    let mut cluster = Cluster::new(programs!(), nodes).await;
    cluster.start_all();
    cluster.wait_for_agreement().await;
    cluster.client().await.put("balance", value).await.unwrap();
    cluster
}

/// Restarts a node with one byte of one value changed, and the same state hash.
async fn garble(cluster: &mut Cluster, id: NodeId) {
    let (mut contents, empty) = Contents::take(cluster, id).await;
    let row = contents.batches.values_mut().find_map(|rows| rows.get_mut(&b"balance"[..]));
    *row.unwrap().last_mut().unwrap() ^= 1;
    contents.write_to(empty);
    cluster.start(id);
}

async fn await_repair(cluster: &Cluster, id: NodeId) {
    let repair = wait_until(WAIT_LIMIT, async || {
        let log = cluster.log(id);
        if log.contains("has diverged") && log.contains(REPAIRED) { Ok(()) } else { Err(log) }
    });
    repair.await.unwrap();
    let endpoint = cluster.endpoint(id);
    await_status(cluster, &endpoint, |it| it["healthy"] == true && it["voters_to_spare"] == 1)
        .await;
    let found = cluster.client_of(id).await.get("balance").await.unwrap();
    assert_eq!(found.unwrap().value, "100");
    await_output(cluster, &endpoint, "doctor", 6, "damaged/kept-1").await;
    assert!(!cluster.directory(id).join("damaged/kept-2").exists(), "it has diverged again");
    for other in cluster.others(id) {
        assert!(!cluster.log(other).contains(REPAIRED), "node {other} was right");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn forked_history_is_repaired() {
    let (mut fork, _) = Contents::take(&mut started(1, "999").await, node(1)).await;
    let mut cluster = started(3, "100").await;
    let (own, empty) = Contents::take(&mut cluster, node(3)).await;
    // At a position of its own log, so that Raft has no reason to object.
    (fork.position.index, fork.position.term) = (own.position.index, own.position.term);
    fork.write_to(empty);
    cluster.start(node(3));
    await_repair(&cluster, node(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_row_is_repaired_even_over_quota() {
    let mut cluster = full_cluster().await;
    garble(&mut cluster, node(3)).await;
    await_repair(&cluster, node(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn divergence_without_majority_is_only_reported() {
    let mut cluster = started(2, "100").await;
    garble(&mut cluster, node(2)).await;
    let endpoint = cluster.endpoint(node(1));
    await_status(&cluster, &endpoint, |status| {
        let has_equal_hashes = status["nodes"][0]["state_hash"] == status["nodes"][1]["state_hash"];
        status["condition"] == "diverged" && status["healthy"] == false && has_equal_hashes
    })
    .await;
    await_output(&cluster, &endpoint, "status -o table", 6, "INCONSISTENT").await;
    await_output(&cluster, &endpoint, "doctor", 6, "the nodes have diverged").await;
    await_output(&cluster, &endpoint, "top -o json", 0, r#""problem":"diverged"#).await;
    assert!(cluster.ids().iter().all(|id| !cluster.log(*id).contains(REPAIRED)));
}
