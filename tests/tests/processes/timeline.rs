//! `kvctl events`, and the bundle of `kvctl doctor`.

use std::fs;

use serde_json::Value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, wait_until},
    programs,
};

use crate::{
    backup::{assert_contains, protected, shell},
    diagnosis::await_output,
};

#[tokio::test(flavor = "multi_thread")]
async fn elections_have_causes_and_outlast_restarts_and_the_quorum() {
    let mut cluster = Cluster::started_calm(programs!(), 3).await;
    let first = cluster.wait_for_agreement().await.node;
    let (second, all) = (cluster.others(first)[0], cluster.endpoints(&cluster.ids()));
    assert!(cluster.kvctl(&[first], &["transfer-leader", &second.to_string()]).status.success());
    let lead = cluster.wait_for_agreement().await;
    await_output(
        &cluster,
        &all,
        "events",
        0,
        &format!("node {first} hands over to node {second} on request"),
    )
    .await;
    await_output(&cluster, &all, "events", 0, "1,2,3\tmembers\tinfo\tthe voters are 1 (").await;

    cluster.kill(second);
    // Not the first leader to appear: a node records only a leader that it has heard from, and slow syncs can cost a second election.
    let third = cluster.wait_for_agreement().await;
    assert!(third.term > lead.term);
    cluster.start(second);
    cluster.wait_for_agreement().await;
    let crash =
        format!("election\tincident\tnode {} leads in term {}, because", third.node, third.term);
    assert_contains(
        &await_output(&cluster, &all, "events", 0, &crash).await,
        "started after a crash",
    );
    await_output(&cluster, &all, "doctor", 0, "incidents in the last day (").await;

    for id in cluster.ids() {
        cluster.stop(id);
    }
    cluster.start(first);
    let alone = await_output(&cluster, &cluster.endpoint(first), "events", 0, &crash).await;
    for part in [&format!("node {second} is left out"), "stop\tinfo\tstopped", "after a handover"] {
        assert_contains(&alone, part);
    }
    assert!(!alone.contains("after a crash"), "this node has never crashed: {alone}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bundle_has_no_keys_values_or_secrets() {
    let mut cluster = protected().await;
    cluster.set_extra_arguments(&["--log-slow", "1us"]);
    crate::continuous_backup::restart(&mut cluster).await;
    let script = "admin limit set --prefix 'can\"ary/' --keys 1; admin put 'can\"ary/canary' canary; admin put canary/b canary
        ! admin put 'can\"ary/two' canary";
    shell(&cluster, script, 0);
    let text = wait_until(WAIT_LIMIT, async || {
        shell(&cluster, "rm -f bundle.json; admin doctor --bundle bundle.json || test $? = 6", 0);
        let text = fs::read_to_string(cluster.root().join("bundle.json")).unwrap();
        // The load is attributed once a second.
        if text.contains("user root") && text.contains("cost_ms") { Ok(text) } else { Err(text) }
    });
    let text = text.await.unwrap();
    shell(&cluster, "echo mine > notes; ! admin doctor --bundle notes && grep -x mine notes", 0);
    for hidden in ["ary/", "canary", "build/", "argon2", "backup-key", "kvt_"] {
        assert!(!text.contains(hidden), "{hidden} is in {text}");
    }
    let bundle: Value = serde_json::from_str(&text).unwrap();
    assert_contains(
        &bundle["findings"].to_string(),
        "100 % of the limit `keys` is in use by prefix (hidden)",
    );
    for (part, expected) in [
        ("metrics", "kv_raft_term"),
        ("events", "requests exceed the limit"),
        ("description", "raft.election"),
        ("status", "cluster_id"),
    ] {
        assert_contains(&bundle["nodes"]["1"][part].to_string(), expected);
    }
}
