//! A checked-in data directory that every later version must be able to open.
//!
//! `data/format-1` holds the files of one node, compressed individually, and `expected.jsonl` lists its keys and
//! revisions. The node had a small memtable, so there are tables. It was shut down cleanly, restarted, written to and
//! killed, so the log has entries that are not in the tables. It is the only member, so its addresses need not be
//! reachable.
//!
//! For a new format, add a directory next to the old one:
//! `cargo test -p tests --test processes -- --ignored writes_a_data_directory`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use kv_client::{Client, prefix};
use kv_server::cli::probe::Probe;
use kv_types::Role;
use tempfile::TempDir;
use tests::{
    cluster::{WAIT_LIMIT, free_ports, wait_until},
    process::{Process, test_data},
    programs,
};

const DIRECTORY: &str = "format-1";
const EXPECTED: &str = "expected.jsonl";
const CLUSTER: &str = "1=node-1.fixture:4331/node-1.fixture:3331";

/// A single-node cluster running on a given directory.
pub(crate) struct OneNode {
    process: Process,
    pub(crate) endpoint: String,
}

impl OneNode {
    pub(crate) async fn start(directory: &Path, scratch: &Path, cluster: &str) -> Self {
        let port = free_ports(1);
        let endpoint = format!("127.0.0.1:{port}");
        let arguments = [
            "run",
            "--exit-on-stdin-close",
            "--id",
            "1",
            "--data-dir",
            directory.to_str().unwrap(),
            "--listen-client",
            &endpoint,
            "--listen-peer",
            &format!("127.0.0.1:{}", port + 1000),
            "--cluster",
            cluster,
            "--storage-log-segment",
            "1MiB",
            // Flush a table after only a few writes.
            "--storage-memtable",
            "64KiB",
        ]
        .map(str::to_owned);
        let log = scratch.join("log");
        let process = Process::start(&programs!().node, &arguments, &log, Stdio::null());
        let mut probe = Probe::new(endpoint.as_str());
        let leads = wait_until(WAIT_LIMIT, async || {
            let status = probe.status().await?;
            if status.role == Role::Leader { Ok(()) } else { Err(format!("{status:?}")) }
        });
        if let Err(last) = leads.await {
            panic!("{last}\n{}", process.log());
        }
        Self { process, endpoint }
    }

    async fn client(&self) -> Client {
        Client::connect([self.endpoint.as_str()]).await.unwrap()
    }
}

/// Returns every key with its value, revisions and version, one per line.
async fn content(client: &Client) -> String {
    let page = client.range(prefix("")).await.unwrap();
    assert!(page.next.is_none(), "one page holds it");
    let lines = page.items.iter().map(|item| {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let line = serde_json::json!({
            "key": text(&item.key),
            "value": text(&item.value),
            "create_revision": item.create_revision,
            "mod_revision": item.mod_revision,
            "version": item.version,
        });
        format!("{line}\n")
    });
    lines.chain([format!("{}\n", serde_json::json!({"revision": page.revision}))]).collect()
}

/// Returns the sorted relative paths of all files under `directory`.
fn files(directory: &Path) -> Vec<PathBuf> {
    fn collect(directory: &Path, root: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                collect(&path, root, found);
            } else {
                found.push(path.strip_prefix(root).unwrap().to_owned());
            }
        }
    }
    let mut found = Vec::new();
    collect(directory, directory, &mut found);
    found.sort();
    found
}

fn unpack(to: &Path) {
    let from = test_data(DIRECTORY);
    for file in files(&from) {
        let name = file.to_str().unwrap();
        let Some(name) = name.strip_suffix(".zst") else { continue };
        let target = to.join(name);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        let packed = fs::File::open(from.join(&file)).unwrap();
        fs::write(target, zstd::decode_all(packed).unwrap()).unwrap();
    }
}

#[tokio::test]
async fn format_1_directory_opens_completely() {
    let scratch = TempDir::new().unwrap();
    let directory = scratch.path().join("node-01");
    unpack(&directory);
    let node = OneNode::start(&directory, scratch.path(), CLUSTER).await;
    let client = node.client().await;
    let expected = fs::read_to_string(test_data(DIRECTORY).join(EXPECTED)).unwrap();
    assert_eq!(content(&client).await, expected);
    // The store also accepts new writes.
    let written = client.put("written", "by this version").await.unwrap();
    assert_eq!(
        client.get("written").await.unwrap().map(|item| item.mod_revision),
        Some(written.revision)
    );
}

#[tokio::test]
#[ignore = "writes into the source tree; run by hand when a format changes"]
async fn writes_a_data_directory() {
    let scratch = TempDir::new().unwrap();
    let directory = scratch.path().join("node-01");
    let node = OneNode::start(&directory, scratch.path(), CLUSTER).await;
    let client = node.client().await;
    for round in 0..15 {
        for number in 0..40 {
            let value = format!("value {number} of round {round} ").repeat(20);
            client.put(format!("city/{number:02}"), value).await.unwrap();
        }
    }
    wait_until(WAIT_LIMIT, async || {
        let is_table = |file: &PathBuf| file.extension().is_some_and(|name| name == "sst");
        if files(&directory).iter().any(is_table) { Ok(()) } else { Err("no table".to_owned()) }
    })
    .await
    .unwrap();
    for number in (0..40).step_by(5) {
        client.delete(format!("city/{number:02}")).await.unwrap();
    }
    node.process.terminate();
    assert_eq!(node.process.wait().code(), Some(0));

    let node = OneNode::start(&directory, scratch.path(), CLUSTER).await;
    let client = node.client().await;
    client.put("city/01", "changed in the log").await.unwrap();
    client.put("only/in/the/log", "above the tables").await.unwrap();
    client.put("city/00", "created again").if_absent().await.unwrap().applied().unwrap();
    client.delete("city/02").await.unwrap();
    let expected = content(&client).await;
    node.process.kill();

    let target = test_data(DIRECTORY);
    if target.exists() {
        fs::remove_dir_all(&target).unwrap();
    }
    for file in files(&directory) {
        let text = fs::read(directory.join(&file)).unwrap();
        let packed = zstd::encode_all(&text[..], 19).unwrap();
        let path = target.join(format!("{}.zst", file.display()));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, packed).unwrap();
    }
    fs::write(target.join(EXPECTED), expected).unwrap();
}
