//! Embedded nodes: the test cluster works, and stopped nodes leak nothing.
//!
//! This binary has a single test, because it counts the threads and open files of its process.

#![expect(
    clippy::unwrap_used,
    clippy::missing_assert_message,
    reason = "the lints exempt only functions marked as tests, not what they call"
)]

use std::{fs, path::Path, time::Duration};

use kv_server::{Node, testing::TestCluster};

/// The number of nodes to start.
const NODES: u64 = 40;

/// The number of nodes that run concurrently.
const CONCURRENCY: u64 = 10;

fn count_entries(what: &str) -> usize {
    fs::read_dir(format!("/proc/self/{what}")).unwrap().count()
}

/// Waits until the process is within these counts. Threads and files are released shortly after a node stops.
async fn wait_for_at_most(threads: usize, files: usize) {
    let gone = async {
        while count_entries("task") > threads || count_entries("fd") > files {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(30), gone).await;
    assert!(
        waited.is_ok(),
        "{} threads of {threads}, {} files of {files}",
        count_entries("task"),
        count_entries("fd")
    );
}

async fn exercise_test_cluster() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let kv = cluster.client();
    let first = kv.put("key", "first").await.unwrap();
    cluster.kill(1).await;
    assert!(cluster.node(1).is_none());
    assert_eq!(kv.get("key").await.unwrap().unwrap().mod_revision, first.revision);
    cluster.restart(1).await.unwrap();
    kv.put("key", "second").await.unwrap();

    cluster.partition(&[2]);
    kv.put("key", "third").await.unwrap();
    let alone = cluster.node(2).unwrap().client();
    let cut_off = alone.get("key").timeout(Duration::from_millis(800)).await;
    assert!(cut_off.is_err(), "a partitioned node served a read: {cut_off:?}");
    cluster.heal();
    let found = alone.get("key").timeout(Duration::from_secs(20)).await.unwrap().unwrap();
    assert_eq!(found.value, "third");
    for id in 1..=3 {
        cluster.stop(id).await.unwrap();
    }
}

/// Starts a single-node cluster, writes a key, kills the node and restarts it.
async fn killed_and_restarted(dir: &Path, id: u64) -> Node {
    let start = || {
        let builder = Node::builder(id, dir.join(id.to_string())).unwrap();
        let builder = builder.member(id, "127.0.0.1:0", "127.0.0.1:0").unwrap();
        builder.configure(|config| config.storage.memtable_bytes = 1 << 20).start()
    };
    let node = start().await.unwrap();
    node.client().put("key", format!("{id}")).await.unwrap();
    node.kill().await;
    let node = start().await.unwrap();
    let found = node.client().get("key").await.unwrap().unwrap();
    assert_eq!(found.value, format!("{id}"), "it was acknowledged");
    node
}

#[tokio::test]
async fn stopped_nodes_leak_no_threads_or_files() {
    exercise_test_cluster().await;
    let dir = tempfile::tempdir().unwrap();
    let (threads, files) = (count_entries("task"), count_entries("fd"));
    for first in (1..=NODES).step_by(usize::try_from(CONCURRENCY).unwrap()) {
        let batch = (first..first + CONCURRENCY).map(|id| killed_and_restarted(dir.path(), id));
        let nodes = futures::future::join_all(batch).await;
        for ended in futures::future::join_all(nodes.into_iter().map(Node::shutdown)).await {
            ended.unwrap();
        }
    }
    // Allow a few for the runtime itself.
    wait_for_at_most(threads + 4, files + 4).await;
}
