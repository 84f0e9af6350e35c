//! The job of a `kvctl lock` that is killed or frozen has ended before the next holder starts.

use std::{fs, process::Stdio};

use tests::{
    cluster::{Cluster, node},
    process::{Process, wait_for},
    programs,
};

use crate::backup::shell;

/// Starts a holder whose job ignores SIGTERM, and has a child in another process group that keeps appending to `work`.
fn holder(cluster: &Cluster) -> Process {
    let work = cluster.root().join("work");
    let job = r#"trap '' TERM
        timeout 60 sh -c 'trap "" TERM; while echo first >> "$0"; do sleep 0.02; done' "$0" & wait"#;
    let (endpoint, file) = (cluster.endpoint(node(1)), work.display().to_string());
    let line =
        ["--endpoints", &endpoint, "lock", "nightly", "--ttl", "4s", "--", "sh", "-c", job, &file];
    let log = cluster.root().join("holder.log");
    let holder =
        Process::start(&cluster.programs().kvctl, &line.map(str::to_owned), &log, Stdio::null());
    wait_for("the first job", || work.exists().then_some(()));
    // After it has started the job, it does not sleep before it has told the watchdog.
    let stat = format!("/proc/{}/stat", holder.pid().as_raw_pid());
    wait_for("the holder to sleep", || {
        fs::read_to_string(&stat).unwrap().contains(") S ").then_some(())
    });
    holder
}

#[track_caller]
fn assert_next_holder_is_alone(cluster: &Cluster) {
    shell(cluster, "kvctl lock nightly -- sh -c 'echo second >> work; sleep 0.5'", 0);
    let work = fs::read_to_string(cluster.root().join("work")).unwrap();
    assert_eq!(work.lines().last(), Some("second"));
}

#[tokio::test(flavor = "multi_thread")]
async fn job_ends_with_a_killed_holder() {
    let cluster = Cluster::started(programs!(), 1).await;
    holder(&cluster).kill();
    assert_next_holder_is_alone(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn job_of_a_frozen_holder_ends_with_the_lease() {
    let cluster = Cluster::started(programs!(), 1).await;
    let holder = holder(&cluster);
    holder.freeze();
    assert_next_holder_is_alone(&cluster);
    holder.thaw();
    assert_eq!(holder.wait().code(), Some(4), "the lock is lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn watchdog_spares_a_long_job_and_what_it_leaves_running() {
    let cluster = Cluster::started(programs!(), 1).await;
    let job = "sleep 5; (while [ ! -e go ]; do sleep 0.02; done; touch done) > /dev/null 2>&1 &";
    shell(&cluster, &format!("kvctl lock nightly --ttl 4s -- sh -c '{job}'; touch go"), 0);
    wait_for("the daemon", || cluster.root().join("done").exists().then_some(()));
}
