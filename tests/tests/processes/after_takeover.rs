//! What an operator does after a takeover: lists the lost writes, applies them, and lets the old nodes rejoin.

use std::fs;

use etcd_wire::{
    client::Channel,
    messages::{PutRequest, PutResponse},
};
use tests::{
    cluster::{Cluster, N1, N2},
    process::wait_for,
};

use crate::{
    backup::{assert_contains, shell},
    continuous_backup::ONCE,
    monitoring::fetch,
    named_members::assert_has_data,
    standbys::voter_and_standby,
};

/// Like [`shell`], where `new` is `kvctl` on the admin socket of node 2.
#[track_caller]
fn at_new_site(cluster: &Cluster, script: &str, code: i32) -> String {
    let socket = cluster.directory(N2).join("admin.sock");
    let function = format!(r#"new() {{ kvctl --endpoints unix:{} "$@"; }}"#, socket.display());
    shell(cluster, &format!("{function}\n{script}"), code)
}

/// Runs `shared` on both nodes, and then stops node 2, so that later writes will be lost.
async fn without_standby(shared: &str) -> Cluster {
    let mut cluster = voter_and_standby().await;
    shell(&cluster, &format!("{shared}; kvctl put ready yes"), 0);
    cluster.wait_for_value(N2, "ready", "yes");
    cluster.kill(N2);
    cluster
}

fn take_over(cluster: &mut Cluster) {
    cluster.kill(N1);
    cluster.start(N2);
    cluster.wait_for_success(N2, "members takeover 2 --yes");
}

fn start_superseded(cluster: &mut Cluster) {
    cluster.start(N1);
    cluster.wait_for_log(N1, "superseded by a takeover");
    cluster.wait_for_success(N2, "members lost-writes");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_of_lost_writes_skips_the_keys_that_have_changed_since() {
    let mut cluster =
        without_standby("for key in deleted dropped rewritten updated; do kvctl put $key 0; done")
            .await;
    let lost = "for key in added deleted fleeting rewritten updated updated; do kvctl put $key old; done; kvctl del dropped";
    shell(&cluster, lost, 0);
    // More than the native API accepts.
    let large = kv_test_client::value(1_200 << 10);
    let put = PutRequest { key: "large".into(), value: large.clone(), ..PutRequest::default() };
    let etcd = Channel::connect(&cluster.endpoint(N1)).await.unwrap();
    etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await.unwrap();
    take_over(&mut cluster);
    at_new_site(
        &cluster,
        "new put rewritten new; new del deleted; new put fleeting new; new del fleeting",
        0,
    );
    start_superseded(&mut cluster);

    assert_contains(
        &at_new_site(&cluster, "new members lost-writes > lost.jsonl", 0),
        "8 lost writes",
    );
    let beside = "new import lost.jsonl --prefix review/ --skip-bad; new get review/deleted; new del --prefix review/ --yes";
    at_new_site(&cluster, beside, 0);
    let kv = cluster.client_of(N2).await;
    let mut revisions = Vec::new();
    for options in ["--dry-run", "", ""] {
        let said = at_new_site(&cluster, &format!("new import lost.jsonl {options}"), 1);
        for skipped in [
            "rewritten, which was written",
            "deleted, which was deleted",
            "fleeting, which was deleted",
        ] {
            assert_contains(&said, &format!("skipped {skipped} after the takeover"));
        }
        assert_eq!(said.matches("after the takeover").count(), 3, "{said}");
        revisions.push(kv.revision().await.unwrap());
    }
    assert_eq!([revisions[1].since(revisions[0]), revisions[2].since(revisions[1])], [4, 0]);
    assert!(kv.get("large").await.unwrap().unwrap().value == large, "the value differs");
    assert_eq!(
        at_new_site(&cluster, "new del large > /dev/null; new range", 0),
        "added\told\nk\tv\nready\tyes\nrewritten\tnew\nupdated\told\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn import_recreates_no_key_that_may_have_been_deleted_since() {
    let users = "echo x > secret; admin user add root < secret; admin user grant root root; admin user add app < secret
        admin role add app; admin role allow app read a/; admin role allow app write a/; admin user grant app app";
    let mut cluster = without_standby(users).await;
    shell(&cluster, "kvctl put a/1 old", 0);
    take_over(&mut cluster);
    start_superseded(&mut cluster);
    let doubt = "skipped a/1, which may have been created and deleted";
    let preview = "new import lost.jsonl --dry-run";
    let said = at_new_site(
        &cluster,
        &format!("new members lost-writes > lost.jsonl; new auth enable; {preview}"),
        1,
    );
    assert_contains(&said, "1 new");
    let as_app = format!(
        "kvctl --endpoints {} --user app --password-file secret import lost.jsonl",
        cluster.endpoint(N2)
    );
    assert_contains(&shell(&cluster, &as_app, 1), doubt);

    at_new_site(&cluster, "new put a/1 new; new del a/1", 0);
    assert_contains(
        &shell(&cluster, &format!("{as_app} --recreate"), 1),
        "skipped a/1, which was deleted",
    );

    at_new_site(&cluster, "new compact --yes $(new put b 1)", 0);
    let said = at_new_site(&cluster, "new import lost.jsonl", 1);
    assert!(said.contains(doubt) && said.contains("--recreate"), "{said}");
    at_new_site(&cluster, "new get a/1", 1);
    at_new_site(&cluster, "new import lost.jsonl --recreate; new get a/1", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_job_records_that_it_has_missed_a_second_takeover() {
    let mut cluster = without_standby(ONCE).await;
    take_over(&mut cluster);
    start_superseded(&mut cluster);
    at_new_site(
        &cluster,
        "new backup run dest --once; new members rejoin --yes; kvctl backup verify dest",
        0,
    );
    cluster.kill(N2);
    cluster.wait_for_success(N1, "members takeover 1 --yes");
    cluster.start(N2);
    cluster.wait_for_success(N1, "members lost-writes");
    assert_contains(
        &at_new_site(&cluster, "new backup run dest --once --patience 1s || true", 0),
        "superseded",
    );
    assert_contains(&shell(&cluster, "kvctl backup verify dest", 6), "has missed a takeover");
    shell(&cluster, &format!("{ONCE}; kvctl backup verify dest"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_changes_to_users_are_listed_and_named_before_a_rejoin() {
    let mut cluster =
        without_standby("echo x | admin user add leaver; echo x | admin user add ci").await;
    shell(&cluster, "admin user remove leaver; echo y | admin user passwd ci", 0);
    take_over(&mut cluster);
    start_superseded(&mut cluster);
    let said = at_new_site(&cluster, "new members lost-writes > lost.jsonl", 0);
    assert_contains(&said, "0 lost writes, and 2 changes to users, roles or limits");
    let list = fs::read_to_string(cluster.root().join("lost.jsonl")).unwrap();
    let (import, rejoin) = (
        at_new_site(&cluster, "new import lost.jsonl", 1),
        at_new_site(&cluster, "new members rejoin", 2),
    );
    for text in [list, import, rejoin] {
        assert_contains(&text, "the user leaver was removed");
        assert_contains(&text, "the password of the user ci was changed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn superseded_node_is_named_everywhere_until_it_has_rejoined() {
    let mut cluster = without_standby("true").await;
    take_over(&mut cluster);
    start_superseded(&mut cluster);
    wait_for("the status", || {
        let status = serde_json::from_slice::<serde_json::Value>(
            &cluster.kvctl_at(N2, "status -o json").stdout,
        )
        .ok()?;
        (status["nodes"][0]["superseded"] == true).then_some(())
    });
    let doctor = String::from_utf8(cluster.kvctl_at(N2, "doctor").stdout).unwrap();
    assert_contains(&doctor, "node 1 is superseded");
    assert!(doctor.contains("members rejoin") && !doctor.contains("empty directory"), "{doctor}");
    let alarm = async |cluster: &Cluster| {
        let metrics = fetch(&cluster.endpoint(N1), "/metrics").await.unwrap();
        metrics.lines().any(|line| line.contains(r#"="superseded"}"#) && line.ends_with(" 1"))
    };
    assert!(alarm(&cluster).await);

    assert_contains(
        &at_new_site(&cluster, "new members rejoin 2 --yes", 4),
        "no superseded node has the id or name 2",
    );
    assert_contains(&at_new_site(&cluster, "new members rejoin 1 --yes", 0), "has caught up");
    assert_has_data(&cluster, N1);
    assert!(!alarm(&cluster).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_lists_lost_writes_before_and_after_it_has_followed_the_takeover() {
    let mut cluster = without_standby(ONCE).await;
    shell(
        &cluster,
        &format!("kvctl put lost 1; kvctl del k; echo x | admin user add new; {ONCE}"),
        0,
    );
    take_over(&mut cluster);
    let said = at_new_site(&cluster, "new members lost-writes --backup dest > lost.jsonl", 6);
    assert_contains(&said, "may be incomplete: it has 2 lost writes, and 1 change");
    at_new_site(&cluster, "new import lost.jsonl", 1);
    assert_eq!(at_new_site(&cluster, "new range", 0), "lost\t1\nready\tyes\n");

    at_new_site(&cluster, "new backup run dest --once", 0);
    // A job at the old site does not make it invalid.
    start_superseded(&mut cluster);
    assert_contains(&shell(&cluster, &format!("{ONCE} --patience 1s || true"), 0), "superseded");
    shell(&cluster, "kvctl backup verify dest", 0);
    let again =
        at_new_site(&cluster, "new members lost-writes --backup dest | cmp - lost.jsonl", 6);
    assert!(!again.contains("differ"), "{again}");
}
