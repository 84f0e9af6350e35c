//! Bit flips on disk: a node reports them, recovers from its peers, and never returns a wrong value.

use std::{
    collections::HashSet,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use kv_client::Client;
use kv_types::{Role, StorageState};
use raft_core::NodeId;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    programs,
};

const KEYS: usize = 600;

const UNFLUSHED: &str = "a value that is only in the log";

/// Keeps the last entries out of the tables, so that damage to them is a loss.
const NO_IDLE_FLUSH: [&str; 2] = ["--storage-flush-idle", "1h"];

fn key(number: usize) -> String {
    format!("key/{number:04}")
}

/// Every other value is large enough for a blob file.
fn value(number: usize) -> String {
    format!("value {number} ").repeat([40, 160][number % 2])
}

/// Returns the files under `directory` whose names end with `suffix`.
pub(crate) fn files_ending_with(directory: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    // Files can be deleted during the scan.
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(files_ending_with(&path, suffix));
        } else if path.to_string_lossy().ends_with(suffix) {
            found.push(path);
        }
    }
    found
}

/// Flips one bit every `step` bytes, starting at `from`.
pub(crate) fn flip(file: &Path, from: usize, step: usize) {
    use std::os::unix::fs::FileExt as _;
    // The file may have just been replaced.
    let Ok(content) = fs::read(file) else { return };
    let used = content.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    let Ok(file) = fs::File::options().write(true).open(file) else { return };
    for at in (from..used).step_by(step) {
        file.write_all_at(&[content[at] ^ 1], at as u64).unwrap();
    }
}

/// Writes [`UNFLUSHED`], and then another value, so that damage to the first does not look like a torn write.
async fn write_last_entries(cluster: &mut Cluster) {
    let client = cluster.client().await;
    for value in [UNFLUSHED, "later"] {
        client.put("last", value).await.unwrap();
        cluster.wait_for_equal_states().await;
    }
}

/// Flips a bit of [`UNFLUSHED`], whichever segment holds it.
fn damage_log(cluster: &Cluster, id: NodeId) {
    let (segments, value) =
        (files_ending_with(&cluster.directory(id).join("raft-log"), ".wal"), UNFLUSHED);
    let find = |segment| {
        fs::read(segment).unwrap().windows(value.len()).position(|it| it == value.as_bytes())
    };
    let (segment, at) =
        segments.iter().find_map(|segment| Some((segment, find(segment)?))).unwrap();
    flip(segment, at, usize::MAX);
}

/// Reads and verifies keys until `stop` is set. Returns the number of successful reads.
async fn read_until_stopped(client: Client, stop: Arc<AtomicBool>) -> usize {
    let (mut verified, started) = (0, Instant::now());
    // If the quorum has only just returned, every read so far may have timed out.
    while !stop.load(Ordering::Acquire) || verified == 0 && started.elapsed() < WAIT_LIMIT {
        let number = verified * 7 % KEYS;
        let found = client.get(key(number)).timeout(Duration::from_secs(1)).await;
        // Reads fail while there is no quorum.
        if let Ok(found) = found {
            let found = found.unwrap_or_else(|| panic!("{} is missing", key(number)));
            assert_eq!(found.value, value(number), "{}", key(number));
            verified += 1;
        }
    }
    verified
}

/// Starts a cluster and writes enough keys to flush tables.
async fn filled() -> Cluster {
    let mut cluster = Cluster::new(programs!(), 4).await;
    // A small memtable flushes after a few writes, and without a cache every read goes to disk.
    let small = ["--storage-memtable", "64KiB", "--storage-block-cache", "0"];
    cluster.set_extra_arguments(&[&small[..], &NO_IDLE_FLUSH].concat());
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let client = cluster.client().await;
    let puts = (0..KEYS).map(|number| client.put(key(number), value(number)));
    let puts = puts.map(|put| async move { put.await.unwrap() });
    futures::future::join_all(puts).await;
    cluster.wait_for_equal_states().await;
    cluster
}

async fn wait_until_recovered(cluster: &mut Cluster, id: NodeId) {
    cluster.wait_for_status(id, "has recovered", |s| s.storage == StorageState::Ok).await;
    cluster.wait_for_equal_states().await;
    let aside = cluster.directory(id).join("damaged");
    wait_until(WAIT_LIMIT, async || {
        if aside.exists() { Err("damaged/ is still there".to_owned()) } else { Ok(()) }
    })
    .await
    .unwrap();
}

/// Returns whether a table ends with the magic number.
fn has_footer(table: &Path) -> bool {
    fs::read(table).is_ok_and(|bytes| bytes.ends_with(b"LSMSST\0\x01"))
}

#[tokio::test]
async fn damaged_tables_are_detected_and_rebuilt() {
    let mut cluster = filled().await;
    let lead = cluster.wait_for_agreement().await;
    let id = cluster.others(lead.node)[0];
    // The restart completes its flushes, so that it has tables in use.
    cluster.stop(id);
    cluster.start(id);
    cluster.wait_for_equal_states().await;
    let directory = cluster.directory(id).join("store");
    let stop = Arc::new(AtomicBool::new(false));
    let cluster_reads = tokio::spawn(read_until_stopped(cluster.client().await, Arc::clone(&stop)));
    let node_reads =
        tokio::spawn(read_until_stopped(cluster.client_of(id).await, Arc::clone(&stop)));
    let mut flipped = HashSet::new();
    // A compaction may replace the tables meanwhile.
    wait_until(WAIT_LIMIT, async || {
        for table in files_ending_with(&directory, ".sst") {
            if has_footer(&table) && flipped.insert(table.clone()) {
                flip(&table, 100, 500);
            }
        }
        let log = cluster.log(id);
        // Damage to a table that is not in use yet causes only a warning, and the table is written again.
        let is_found = |line: &str| line.contains(" ERROR ") && line.contains(".sst is damaged at");
        if log.lines().any(is_found) { Ok(()) } else { Err(log) }
    })
    .await
    .unwrap();
    // Damaged records of sessions make it rebuild everything from its log.
    let outcomes = ["the damaged tables have been repaired", "all lost data has been recovered"];
    wait_until(WAIT_LIMIT, async || {
        let log = cluster.log(id);
        if outcomes.iter().any(|it| log.contains(it)) { Ok(()) } else { Err(log) }
    })
    .await
    .unwrap();
    wait_until_recovered(&mut cluster, id).await;
    stop.store(true, Ordering::Release);
    assert!(cluster_reads.await.unwrap() > 0, "the other nodes kept serving reads");
    node_reads.await.unwrap();
    let direct = cluster.client_of(id).await;
    assert!(direct.get(key(7)).await.unwrap().is_some(), "it serves reads again");
}

#[tokio::test]
async fn damaged_log_quarantines_the_node_until_recovered() {
    let mut cluster = filled().await;
    let lead = cluster.wait_for_agreement().await;
    let others = cluster.others(lead.node);
    let id = others[0];
    // The restart empties its memtable.
    cluster.stop(id);
    cluster.start(id);
    write_last_entries(&mut cluster).await;
    cluster.kill(id);
    damage_log(&cluster, id);
    let stop = Arc::new(AtomicBool::new(false));
    let reads = tokio::spawn(read_until_stopped(cluster.client().await, Arc::clone(&stop)));

    // Freeze the peers to delay the recovery.
    let rest: Vec<NodeId> = cluster.ids().into_iter().filter(|other| *other != id).collect();
    rest.iter().for_each(|other| cluster.freeze(*other));
    cluster.start(id);
    let quarantined = |s: &kv_types::NodeStatus| s.storage == StorageState::Quarantined;
    let status = cluster.wait_for_status(id, "is quarantined", quarantined).await;
    assert_eq!(status.role, Role::Quarantined, "{status:?}");
    let output = cluster.kvctl(&[id], &["-o", "json", "--timeout", "2s", "status"]);
    let stdout = String::from_utf8(output.stdout).unwrap();
    for part in ["\"storage\":\"quarantined\"", "is recovering it from the others"] {
        assert!(stdout.contains(part), "`{part}` is not in:\n{stdout}");
    }
    let log = cluster.log(id);
    assert!(
        log.contains(".wal is damaged at byte") && log.contains("it was set aside in"),
        "{log}"
    );

    rest.iter().for_each(|other| cluster.thaw(*other));
    wait_until_recovered(&mut cluster, id).await;
    stop.store(true, Ordering::Release);
    assert!(reads.await.unwrap() > 0, "reads continued");
    // Another thread writes the log, so it can lag behind the status.
    cluster.wait_for_log(id, "all lost data has been recovered");
    let client = cluster.client().await;
    client.put("and it", "goes on").await.unwrap();
}

#[tokio::test]
async fn single_node_with_damaged_log_refuses_to_start() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&NO_IDLE_FLUSH);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    write_last_entries(&mut cluster).await;
    cluster.kill(node(1));
    damage_log(&cluster, node(1));
    cluster.start(node(1));
    assert_eq!(cluster.wait_for_exit(node(1)), Some(1));
    let log = cluster.log(node(1));
    for part in [".wal is damaged at byte", "no other voter", "lsmctl repair"] {
        assert!(log.contains(part), "`{part}` is not in the log:\n{log}");
    }
}
