//! `kv-server dev` at a terminal: it speaks to a person there, and to scripts elsewhere (`dev.rs`).

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    path::Path,
    process::Stdio,
    sync::mpsc,
};

use regex::Regex;
use rustix::{
    process::Signal,
    pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt},
};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports},
    process::{Process, signal_process},
    programs,
};

/// Starts `kv-server dev` on free ports, and gives the lines that a person reads at its terminal, each waited for with a
/// deadline.
fn dev(
    options: &[&str],
    base_port: u16,
    log: &Path,
) -> (Process, impl Iterator<Item = String> + use<>) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    let person = openpt(flags).unwrap();
    unlockpt(&person).unwrap();
    let screen = ioctl_tiocgptpeer(&person, flags).unwrap();
    let port = base_port.to_string();
    let arguments: Vec<String> =
        [&["dev", "--base-port", &port], options].concat().into_iter().map(str::to_owned).collect();
    let process = Process::start(&programs!().node, &arguments, log, Stdio::from(screen));
    let (lines, shown) = mpsc::sync_channel(1_000);
    std::thread::spawn(move || {
        // The terminal of a process that has ended gives an error.
        for line in BufReader::new(File::from(person)).lines().map_while(Result::ok) {
            if lines.send(line).is_err() {
                return;
            }
        }
    });
    (process, std::iter::from_fn(move || shown.recv_timeout(WAIT_LIMIT).ok()))
}

#[tokio::test]
async fn a_terminal_shows_the_next_command_and_the_process_id_that_kills_the_leader() {
    let turn = Cluster::new(programs!(), 1).await;
    let (base, data) = (free_ports(3), turn.root().join("data"));
    let options = ["--nodes", "3", "--data-dir", data.to_str().unwrap()];
    let (dev, mut shown) = dev(&options, base, &turn.root().join("dev-log"));
    let pids = [1, 2, 3].map(|id| {
        let line = shown.next().unwrap();
        let start = format!("node {id} listens on 127.0.0.1:{}, PID ", base + id - 1);
        line.strip_prefix(&start).expect(&line).parse::<u32>().unwrap()
    });
    let leads = Regex::new("^node ([123]) leads$").unwrap();
    let leader_in =
        |line: &str| leads.captures(line).map(|found| found[1].parse::<usize>().unwrap());
    let leader = leader_in(&shown.next().unwrap()).unwrap();
    let endpoints: Vec<String> = (base..base + 3).map(|port| format!("127.0.0.1:{port}")).collect();
    let command = format!("kvctl --endpoints {} status", endpoints.join(","));
    assert_eq!(shown.next().unwrap(), format!("3 nodes are ready. Try: {command}"));
    assert_eq!(shown.next().unwrap(), format!("In the browser: http://{}/", endpoints[0]));
    let last = format!("Ctrl-C stops them. Data and logs are in {}", data.display());
    assert_eq!(shown.next().unwrap(), last);

    signal_process(pids[leader - 1], Signal::KILL);
    let restart = shown.find(|line| line.starts_with("to start node ")).unwrap();
    assert!(restart.starts_with(&format!("to start node {leader} again: ")), "{restart}");
    dev.terminate();
    assert_eq!(dev.wait().code(), Some(0));
}

#[tokio::test]
async fn the_demo_tells_a_person_which_node_did_what_and_when() {
    let turn = Cluster::new(programs!(), 1).await;
    let (demo, shown) = dev(&["--demo"], free_ports(4), &turn.root().join("demo-log"));
    let shown: Vec<String> = shown.collect();
    assert_eq!(demo.wait().code(), Some(0), "{shown:#?}");
    let story = [
        r"^node \d leads, \d+ ms after all 4 nodes were started$",
        r"^key-01 is written through node 1, in \d+ ms$",
        r"^key-02 is written through node \d, a follower, in \d+ ms$",
        r"^key-02 is read from node 3, in \d+ ms$",
        r"^node \d, the leader, is killed$",
        r"^node \d leads, \d+ ms after node \d was killed$",
        r"^key-03 is written, \d+ ms after node \d was killed$",
        r"^each of the 3 remaining nodes returns all three keys$",
        r"^node \d leads, \d+ ms after node \d was frozen$",
        r"^node \d follows node \d, \d+ ms after it was resumed$",
        r"^node \d had all data again, \d+ ms after it was restarted$",
    ];
    assert_eq!(shown.len(), story.len(), "{shown:#?}");
    for (sentence, expected) in shown.iter().zip(story) {
        assert!(Regex::new(expected).unwrap().is_match(sentence), "{sentence} is not {expected}");
    }
}
