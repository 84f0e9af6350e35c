//! The basic failover scenario, run on the test harness and as the demo.

use std::{assert_matches, time::Duration};

use kv_server::cli::scenario::{self, Limits, Outcome, Step};
use tests::{
    cluster::{Cluster, free_ports},
    process::run,
    programs,
};

/// Far more than a healthy cluster needs, because these tests do not check timing.
const LIMITS: Limits = Limits { elect: Duration::from_secs(30), step: Duration::from_secs(30) };

#[tokio::test]
async fn scenario_passes_on_four_nodes() {
    let mut cluster = Cluster::new(programs!(), 4).await;
    let mut steps = Vec::new();
    let held = scenario::play(&mut cluster, LIMITS, |step, outcome| {
        eprintln!("{}", outcome.line(step));
        assert_matches!(outcome, Outcome::Held(_), "{}", outcome.line(step));
        steps.push(step);
    })
    .await;
    assert!(held);
    assert_eq!(steps, Step::ALL);
}

#[tokio::test]
#[ignore = "slow"]
async fn scenario_passes_on_three_and_five_nodes() {
    for count in [3, 5] {
        let mut cluster = Cluster::new(programs!(), count).await;
        let held = scenario::play(&mut cluster, LIMITS, |step, outcome| {
            assert!(outcome.held(), "{count} nodes: {}", outcome.line(step));
        });
        assert!(held.await);
    }
}

#[tokio::test]
async fn demo_prints_each_step_and_stops_its_nodes() {
    // Hold a cluster slot, so that fewer concurrent clusters slow down the demo's elections.
    let slot = Cluster::new(programs!(), 1).await;
    let base = free_ports(4);
    let output = run(&programs!().node, &["dev", "--demo", "--base-port", &base.to_string()]);
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!(lines.len(), Step::ALL.len(), "{stdout}\n{stderr}");
    for (line, step) in lines.iter().zip(Step::ALL) {
        let words: Vec<&str> = line.split(' ').collect();
        let ["ok", name, millis, "ms"] = words[..] else {
            panic!("{line}\n{stdout}\n{stderr}");
        };
        assert_eq!(name, step.name());
        assert!(millis.parse::<u64>().is_ok(), "{line}");
    }
    assert_eq!(output.status.code(), Some(0));
    // A leaked node would still hold its port.
    for port in base..base + 4 {
        std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    }
    drop(slot);
}

#[test]
fn demo_needs_three_nodes() {
    let output = run(&programs!().node, &["dev", "--demo", "--nodes", "2"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(output.stdout.is_empty());
    assert!(String::from_utf8_lossy(&output.stderr).contains("at least 3"));
}
