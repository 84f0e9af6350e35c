//! The standard output of `kv-server dev`, as scripts parse it.

use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{ChildStdout, Command, Stdio},
    sync::mpsc,
    time::Duration,
};

use kv_server::cli::probe::Probe;
use rustix::process::Signal;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, wait_until},
    process::{Process, run, signal_process},
    programs,
};

/// A program's standard output, read line by line with a timeout.
struct Lines(mpsc::Receiver<String>);

impl Lines {
    fn of(stdout: ChildStdout) -> Self {
        let (lines, receiver) = mpsc::sync_channel(1_000);
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines() {
                if line.is_err() || lines.send(line.unwrap()).is_err() {
                    return;
                }
            }
        });
        Self(receiver)
    }

    fn next(&self) -> String {
        self.0.recv_timeout(WAIT_LIMIT).expect("another line")
    }

    /// Returns the next line without its expected prefix `start`.
    fn expect(&self, start: &str) -> String {
        let line = self.next();
        let rest = line.strip_prefix(start);
        rest.unwrap_or_else(|| panic!("expected `{start}…`, found `{line}`")).to_owned()
    }

    /// Like [`expect`](Self::expect), but skips changes of leader, which a busy machine can cause at any time.
    fn expect_among_leaders(&self, start: &str, leader: &mut (String, u64)) -> String {
        loop {
            let line = self.next();
            match (line.strip_prefix(start), line.strip_prefix("leader: node=")) {
                (Some(rest), _) => return rest.to_owned(),
                (None, Some(rest)) => *leader = leader_and_term(rest),
                (None, None) => panic!("expected `{start}…`, found `{line}`"),
            }
        }
    }
}

/// A node as listed by `dev` on startup.
struct Listed {
    id: String,
    pid: u32,
    restart: String,
}

fn start_dev(directory: &Path, base_port: u16) -> (Process, Lines) {
    let arguments: Vec<String> =
        ["dev", "--data-dir", directory.to_str().unwrap(), "--base-port", &base_port.to_string()]
            .map(str::to_owned)
            .into();
    let log = directory.with_extension("dev-log");
    let mut process = Process::start(&programs!().node, &arguments, &log, Stdio::piped());
    let lines = Lines::of(process.take_stdout().unwrap());
    (process, lines)
}

fn listed(lines: &Lines) -> Vec<Listed> {
    (1..=4)
        .map(|number| {
            let rest = lines.expect(&format!("node: id={number} pid="));
            let (pid, rest) = rest.split_once(' ').unwrap();
            let (_, restart) = rest.split_once(" restart: ").unwrap();
            Listed {
                id: number.to_string(),
                pid: pid.parse().unwrap(),
                restart: restart.to_owned(),
            }
        })
        .collect()
}

/// Parses the leader and term from what follows `leader: node=`, such as `3 term=5`.
fn leader_and_term(rest: &str) -> (String, u64) {
    let (node, term) = rest.split_once(" term=").unwrap();
    (node.to_owned(), term.parse().unwrap())
}

#[tokio::test]
async fn output_tracks_crashes_and_restarts() {
    let slot = Cluster::new(programs!(), 1).await;
    let directory = slot.root().join("it's a directory");
    let base = free_ports(4);
    let (dev, lines) = start_dev(&directory, base);
    let nodes = listed(&lines);
    let mut latest = leader_and_term(&lines.expect("leader: node="));
    let ready = lines.expect_among_leaders("ready: ", &mut latest);
    let leader = latest.0.clone();
    let endpoints: Vec<String> = (base..base + 4).map(|port| format!("127.0.0.1:{port}")).collect();
    assert_eq!(ready, format!("leader={leader} endpoints={}", endpoints.join(",")));

    // `dev` reports a dead node with its restart command, then the new leader. It does not restart the node.
    let killed = nodes.iter().find(|node| node.id == leader).unwrap();
    signal_process(killed.pid, Signal::KILL);
    let term = latest.1;
    let down = lines.expect_among_leaders("down: ", &mut latest);
    assert_eq!(down, format!("node={leader} restart: {}", killed.restart));
    while latest.0 == leader {
        latest = leader_and_term(&lines.expect("leader: node="));
    }
    let next_term = latest.1;
    assert!(next_term > term, "{latest:?} after term {term}");

    // The printed command makes the node rejoin the cluster.
    let manual_log = slot.root().join("by-hand-log");
    let manual = Process::start(
        Path::new("/bin/sh"),
        &["-c".to_owned(), format!("exec {}", killed.restart)],
        &manual_log,
        Stdio::null(),
    );
    let number: usize = leader.parse().unwrap();
    let mut probe = Probe::new(endpoints[number - 1].as_str());
    wait_until(WAIT_LIMIT, async || {
        let status = probe.status().await?;
        if status.leader.is_some() && status.term >= next_term {
            Ok(())
        } else {
            Err(format!("{status:?}"))
        }
    })
    .await
    .unwrap();
    wait_until(WAIT_LIMIT, async || {
        let output = dev.log();
        if output.contains(&format!("node {leader} answers again")) { Ok(()) } else { Err(output) }
    })
    .await
    .unwrap();

    // SIGTERM stops `dev` and its children, but not the manually started node.
    dev.terminate();
    let log = dev.log();
    assert_eq!(dev.wait().code(), Some(0), "{log}");
    // A single request times out after half a second, which a busy machine can exceed.
    let status = wait_until(WAIT_LIMIT, async || probe.status().await).await;
    status.expect("the manually started node keeps running");
    manual.terminate();
    assert_eq!(manual.wait().code(), Some(0));

    // A second run reuses the data, so its term is higher.
    let (dev, lines) = start_dev(&directory, base);
    listed(&lines);
    let mut latest = leader_and_term(&lines.expect("leader: node="));
    assert!(latest.1 > next_term, "{latest:?} after term {next_term}");
    lines.expect_among_leaders("ready: ", &mut latest);
    // Ctrl-C, this time.
    signal_process(dev.id(), Signal::INT);
    assert_eq!(dev.wait().code(), Some(0));
}

/// A different member list means a different cluster, so the nodes refuse the existing data.
#[tokio::test]
async fn restart_with_different_node_count_is_refused() {
    let slot = Cluster::new(programs!(), 1).await;
    let base = free_ports(4);
    let directory = slot.root().join("data");
    let (dev, lines) = start_dev(&directory, base);
    listed(&lines);
    // A majority elects a leader, but every node must have claimed its directory.
    let mut latest = leader_and_term(&lines.expect("leader: node="));
    lines.expect_among_leaders("ready: ", &mut latest);
    dev.terminate();
    assert_eq!(dev.wait().code(), Some(0));

    let arguments: Vec<String> = ["dev", "--nodes", "3", "--data-dir", directory.to_str().unwrap()]
        .into_iter()
        .chain(["--base-port", &base.to_string()])
        .map(str::to_owned)
        .collect();
    let log = slot.root().join("three-log");
    let mut dev = Process::start(&programs!().node, &arguments, &log, Stdio::piped());
    let lines = Lines::of(dev.take_stdout().unwrap());
    for _ in 1..=3 {
        lines.expect("node: ");
    }
    for _ in 1..=3 {
        lines.expect("down: ");
    }
    let output = dev.log();
    assert!(output.contains("another --nodes or --base-port"), "{output}");
    assert!(output.contains("belongs to cluster"), "{output}");
    dev.terminate();
    assert_eq!(dev.wait().code(), Some(0));
}

#[tokio::test]
async fn nodes_exit_when_dev_is_killed() {
    let slot = Cluster::new(programs!(), 1).await;
    let base = free_ports(4);
    let (dev, lines) = start_dev(&slot.root().join("data"), base);
    let nodes = listed(&lines);
    lines.expect("leader: ");
    dev.kill();
    let mut left = Vec::new();
    for node in nodes {
        let pid = rustix::process::Pid::from_raw(i32::try_from(node.pid).unwrap()).unwrap();
        let ended =
            wait_until(WAIT_LIMIT, async || match rustix::process::test_kill_process(pid) {
                Ok(()) if !is_zombie(node.pid) => Err(format!("node {} still runs", node.id)),
                Ok(()) | Err(_) => Ok(()),
            });
        if let Err(reason) = ended.await {
            // Do not leak the process if the test fails.
            signal_process(node.pid, Signal::KILL);
            left.push(reason);
        }
    }
    assert!(left.is_empty(), "{left:?}");
}

/// Returns whether a process has exited but has not been reaped.
fn is_zombie(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|stat| stat.rsplit(')').next().is_some_and(|rest| rest.starts_with(" Z")))
}

#[test]
fn ports_in_use_are_reported_before_startup() {
    let base = free_ports(4);
    let client = std::net::TcpListener::bind(("127.0.0.1", base + 1)).unwrap();
    let peer = std::net::TcpListener::bind(("127.0.0.1", base + 1003)).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let output = run(
        &programs!().node,
        &["dev", "--data-dir", data.to_str().unwrap(), "--base-port", &base.to_string()],
    );
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stdout.is_empty());
    let message = String::from_utf8(output.stderr).unwrap();
    for listener in [&client, &peer] {
        let address = listener.local_addr().unwrap().to_string();
        assert!(message.contains(&address), "{address} is not in: {message}");
    }
    assert!(!data.exists(), "nothing was created");
}

/// The reader can close the pipe early, as in `dev | head -1`.
#[tokio::test]
async fn dev_survives_closed_stdout() {
    let slot = Cluster::new(programs!(), 1).await;
    let base = free_ports(3);
    let mut dev = Command::new(&programs!().node)
        .args(["dev", "--nodes", "3", "--base-port", &base.to_string(), "--data-dir"])
        .arg(slot.root().join("data"))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    drop(dev.stdout.take());
    let mut probe = Probe::new(format!("127.0.0.1:{base}"));
    let limit = Duration::from_secs(30);
    let elected = wait_until(limit, async || {
        let status = probe.status().await?;
        if status.leader.is_some() { Ok(()) } else { Err("no leader".to_owned()) }
    })
    .await;
    let running = dev.try_wait().unwrap().is_none();
    signal_process(dev.id(), Signal::TERM);
    let code = dev.wait().unwrap().code();
    assert_eq!(elected, Ok(()));
    assert!(running, "dev exited when its output was closed");
    assert_eq!(code, Some(0));
}
