//! `etcdctl` against a cluster of this store. Requires `etcdctl` in `PATH`.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use kv_test_client::require;
use tests::{
    cluster::{Cluster, node},
    programs,
};

/// Runs `etcdctl` with `input` on its standard input, and returns its output.
fn etcdctl(endpoints: &str, arguments: &[&str], input: &str) -> String {
    let mut process = Command::new("etcdctl")
        .env("ETCDCTL_API", "3")
        .arg(format!("--endpoints={endpoints}"))
        .arg("--command-timeout=30s")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = process.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    // The last line is the error message; the earlier ones are log lines.
    let error = errors.lines().last().filter(|_| !output.status.success()).unwrap_or_default();
    String::from_utf8_lossy(&output.stdout).into_owned() + error
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_works_through_any_node() {
    require::program("etcdctl", "etcd-client");
    let mut cluster = Cluster::started(programs!(), 3).await;
    let lead = cluster.wait_for_agreement().await;
    let endpoints: Vec<String> = cluster.ids().into_iter().map(|id| cluster.endpoint(id)).collect();
    let [one, two, three] = &endpoints[..] else { panic!("three nodes") };

    assert_eq!(etcdctl(one, &["put", "a", "1"], ""), "OK\n");
    assert_eq!(etcdctl(two, &["put", "a", "2", "--prev-kv"], ""), "OK\na\n1\n");
    assert_eq!(etcdctl(three, &["get", "", "--prefix"], ""), "a\n2\n");
    assert_eq!(etcdctl(one, &["get", "a", "--rev=2"], ""), "a\n1\n");
    let transaction = "ver(\"a\") = \"2\"\n\nput b 3\nget \"\" --prefix\n\nget a\n\n";
    assert_eq!(etcdctl(two, &["txn"], transaction), "SUCCESS\n\nOK\n\na\n2\nb\n3\n");
    let watched = etcdctl(three, &["watch", "a", "--rev=2", "--", "sh", "-c", "kill $PPID"], "");
    assert!(watched.starts_with("PUT\na\n1\n"), "{watched}");
    assert_eq!(etcdctl(one, &["lock", "name", "echo", "held"], ""), "held\n");
    assert_eq!(etcdctl(one, &["compact", "3"], ""), "compacted revision 3\n");
    let compacted = "Error: etcdserver: mvcc: required revision has been compacted";
    assert_eq!(etcdctl(two, &["get", "a", "--rev=2"], ""), compacted);
    let members = etcdctl(one, &["member", "list"], "");
    assert!(members.contains(&format!("http://{three}, false\n")), "{members}");

    // Both protocols see each other's writes.
    let kv = cluster.client().await;
    kv.put("native", "yes").await.unwrap();
    assert_eq!(etcdctl(one, &["get", "native"], ""), "native\nyes\n");
    assert_eq!(kv.get("b").await.unwrap().unwrap().value, "3");

    cluster.kill(lead.node);
    // Waits for the next leader.
    kv.put("a", "3").await.unwrap();
    let left = cluster.ids().into_iter().find(|id| *id != lead.node).unwrap_or(node(1));
    assert_eq!(etcdctl(&cluster.endpoint(left), &["put", "a", "4"], ""), "OK\n");
}
