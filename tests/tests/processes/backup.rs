//! Backups as operators script them: with users, over pipes, and when they fail halfway.

use std::{env, fs, os::unix::fs::PermissionsExt as _, process::Command};

use etcd_wire::{
    client::Channel,
    messages::{LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse},
};
use kv_client::{
    ErrorKind,
    admin::{Permission, Secret},
    all, prefix,
};
use kv_types::RESTORE_MARKER;
use tests::{
    cluster::{Cluster, node},
    programs,
};

use crate::{
    access::{client_as, with_users},
    secrets::authenticate,
    tls::{certificates, restart_all, words},
};

/// Runs a script in the cluster's directory, checks its exit code, and returns its output. `admin` is `kvctl` on the admin socket.
#[track_caller]
pub(crate) fn shell(cluster: &Cluster, script: &str, code: i32) -> String {
    let functions =
        r#"kvctl() { "$KVCTL" "$@"; }; admin() { kvctl --yes --endpoints "unix:$SOCKET" "$@"; }"#;
    let output = Command::new("bash")
        .args(["-eo", "pipefail", "-c", &format!("{functions}\n{script}")])
        .current_dir(cluster.root())
        .env_clear()
        .env("PATH", env::var_os("PATH").unwrap())
        .env("KVCTL", &cluster.programs().kvctl)
        .env("KVCTL_ENDPOINTS", cluster.endpoint(node(1)))
        .env("SOCKET", cluster.directory(node(1)).join("admin.sock"))
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(code), "{script}: {}", words(&output));
    words(&output)
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in:\n{text}");
}

/// Replaces the only node with an empty one.
pub(crate) async fn wipe(cluster: &mut Cluster, arguments: &[&str]) {
    cluster.wipe(node(1));
    cluster.set_extra_arguments(arguments);
    cluster.start_all();
    cluster.wait_for_agreement().await;
}

/// Starts a node with authentication, one key, and every kind of user and permission.
pub(crate) async fn protected() -> Cluster {
    let cluster = Cluster::started(programs!(), 1).await;
    with_users(&cluster).await;
    let kv = cluster.client().await;
    kv.put("build/1", "x".repeat(5_000)).await.unwrap();
    let access = kv.access();
    access.add_role("public").await.unwrap();
    access.allow("public", Permission::Read(prefix(b"\xff"))).await.unwrap();
    access.grant("anonymous", "public").await.unwrap();
    access.add_role("admins").await.unwrap();
    access.allow("admins", Permission::Admin).await.unwrap();
    access.allow("admins", Permission::Operate).await.unwrap();
    access.add_user("certificate", Secret::None).await.unwrap();
    access.add_user("backup", Secret::Key("backup-key".to_owned())).await.unwrap();
    access.grant("backup", "reader").await.unwrap();
    access.enable().await.unwrap();
    cluster
}

/// Adds a value that does not fit into a transaction of 8 KiB together with the one of [`protected`].
pub(crate) const PUT_PADDING: &str = "admin put padding $(printf %5000s | tr ' ' x)";
pub(crate) const LIST_ACCESS: &str = "admin user list; admin role list";

pub(crate) async fn assert_protected(cluster: &Cluster) {
    let denied = cluster.client().await.get("build/1").await.unwrap_err();
    assert_eq!(denied.kind(), ErrorKind::Denied);
    let alice = client_as(cluster, "alice", "alice's").await;
    let keys: Vec<_> =
        alice.range(all()).await.unwrap().items.into_iter().map(|it| it.key).collect();
    assert_eq!(keys, ["build/1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_restore_keeps_users_but_not_tokens() {
    let mut cluster = protected().await;
    let endpoint = cluster.endpoint(node(1));
    let old_token = authenticate(&endpoint, "alice", "alice's").await.unwrap();
    let before = shell(&cluster, LIST_ACCESS, 0);
    shell(&cluster, &format!("umask 0; {PUT_PADDING}; admin snapshot save all.zst"), 0);
    let mode = fs::metadata(cluster.root().join("all.zst")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    let restore = "kvctl snapshot restore all.zst";
    wipe(&mut cluster, &["--limits-transaction", "8KiB"]).await;
    assert_contains(&shell(&cluster, restore, 4), "the restore is incomplete");
    shell(&cluster, &format!("admin get {RESTORE_MARKER}"), 0);
    shell(&cluster, "admin snapshot save half.zst", 4);

    for script in [&format!("{restore}; admin del padding"), "true"] {
        cluster.stop(node(1));
        cluster.set_extra_arguments(&[]);
        cluster.start_all();
        cluster.wait_for_agreement().await;
        shell(&cluster, script, 0);
        assert_protected(&cluster).await;
        assert_eq!(shell(&cluster, LIST_ACCESS, 0), before);
    }
    let new_token = authenticate(&endpoint, "ci", "ci's").await.unwrap();
    shell(&cluster, &format!("KVCTL_TOKEN={new_token} kvctl get build/1"), 0);
    shell(&cluster, &format!("KVCTL_TOKEN={old_token} kvctl get build/1"), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_accepts_the_longest_lease_and_the_largest_value_of_etcds_clients() {
    const TTL: i64 = 9_000_000_000;
    let mut cluster = Cluster::started(programs!(), 1).await;
    let etcd = Channel::connect(&cluster.endpoint(node(1))).await.unwrap();
    let grant = LeaseGrantRequest { ttl: TTL, id: 0 };
    let granted = etcd.ask::<LeaseGrantResponse>("etcdserverpb.Lease/LeaseGrant", &grant).await;
    let (value, lease) = (kv_test_client::value(1_535 << 10), granted.unwrap().id);
    let put = PutRequest { key: "k".into(), value: value.clone(), lease, ..PutRequest::default() };
    etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await.unwrap();
    shell(&cluster, "admin snapshot save all.zst; admin backup run dest --once", 0);
    for restore in ["snapshot restore all.zst", "backup restore dest"] {
        wipe(&mut cluster, &[]).await;
        shell(&cluster, &format!("admin {restore}"), 0);
        let kv = cluster.client().await;
        let (key, leases) = (kv.get("k").await.unwrap().unwrap(), kv.leases().await.unwrap());
        assert!(key.value == value, "the value differs");
        assert_eq!((leases[0].lease, leases[0].ttl_ms), (key.lease, TTL.cast_unsigned() * 1_000));
        // The exception is for restores only.
        assert_eq!(kv.put("k", value.clone()).await.unwrap_err().kind(), ErrorKind::TooLarge);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_leaves_no_key_readable() {
    let mut cluster = protected().await;
    let before = shell(&cluster, LIST_ACCESS, 0);
    shell(&cluster, &format!("{PUT_PADDING}; admin snapshot save all.zst"), 0);
    shell(&cluster, "admin put later 1; admin snapshot save later.zst", 0);
    shell(&cluster, "admin auth disable; admin snapshot save open.zst", 0);
    wipe(&mut cluster, &["--limits-transaction", "8KiB"]).await;
    let restore = "kvctl snapshot restore all.zst";
    assert_contains(&shell(&cluster, restore, 4), "the restore is incomplete");
    let denied = cluster.client().await.get(RESTORE_MARKER).await.unwrap_err();
    assert_eq!(denied.kind(), ErrorKind::Denied);
    // Anybody could read the checksum in the marker before the lock.
    let log_in = r#"admin get __restore | grep -oE '[0-9a-f]{16}' | head -1 > guess; test -s guess
        kvctl --user __restore --password-file guess get __restore"#;
    shell(&cluster, log_in, 4);
    let skipping = shell(&cluster, "admin snapshot restore all.zst --skip-users", 4);
    assert_contains(&skipping, "its temporary user");
    assert_contains(&shell(&cluster, "admin snapshot restore open.zst", 4), "its temporary user");
    assert_contains(&shell(&cluster, "kvctl snapshot restore later.zst", 4), "has locked this");

    cluster.stop(node(1));
    cluster.set_extra_arguments(&[]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    shell(&cluster, &format!("{restore}; admin del padding"), 0);
    assert_protected(&cluster).await;
    assert_eq!(shell(&cluster, LIST_ACCESS, 0), before, "the user of the restore is gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_existing_users() {
    let mut cluster = protected().await;
    shell(&cluster, "admin snapshot save all.zst", 0);
    wipe(&mut cluster, &[]).await;
    let script = "echo new | admin user add ci; admin user grant ci root; admin auth enable
        kvctl --user ci --password-file <(echo new) snapshot restore all.zst
        kvctl --user ci --password-file <(echo new) user list";
    assert_contains(&shell(&cluster, script, 0), "keeping the existing user ci");
    assert_protected(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_without_users_warns() {
    let mut cluster = protected().await;
    let save = "kvctl --user backup --password-file <(echo backup-key) snapshot save keys.zst --skip-users";
    shell(&cluster, save, 0);
    wipe(&mut cluster, &[]).await;
    assert_contains(&shell(&cluster, "kvctl snapshot restore keys.zst", 4), "--skip-users");
    assert_contains(
        &shell(&cluster, "kvctl snapshot restore keys.zst --skip-users", 0),
        "open to everyone",
    );

    wipe(&mut cluster, &[]).await;
    let old =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/kv-replica/tests/data/0.1.0/snapshot.zst");
    fs::copy(old, cluster.root().join("old.zst")).unwrap();
    assert_contains(
        &shell(&cluster, "kvctl snapshot restore old.zst", 0),
        "warning: the snapshot does not include users",
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_requires_tls_if_nodes_have_certificates() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let certs = certificates(&cluster);
    cluster.client().await.access().require_tls(true).await.unwrap();
    shell(&cluster, "kvctl put a 1; kvctl snapshot save all.zst", 0);
    wipe(&mut cluster, &[]).await;
    assert_contains(&shell(&cluster, "kvctl snapshot restore all.zst", 0), "kvctl tls require");

    restart_all(&mut cluster, &certs, &[]).await;
    cluster.wait_for_agreement().await;
    shell(&cluster, "kvctl del a; kvctl snapshot restore all.zst", 0);
    shell(&cluster, "kvctl --tls-ca certs/ca.pem get a; ! kvctl get a", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_pass_through_pipes() {
    let cluster = Cluster::started(programs!(), 1).await;
    shell(
        &cluster,
        "kvctl put a 1; mkfifo fifo; timeout 60 cat fifo > all.zst & kvctl snapshot save fifo; wait",
        0,
    );
    shell(&cluster, "kvctl snapshot save /dev/fd/1 | kvctl snapshot verify -", 0);
    shell(&cluster, "exec 3<> fifo 4> fifo 3<&-; kvctl snapshot save - >&4", 7);
    for restore in [
        "cat all.zst | kvctl snapshot restore -",
        "cat all.zst | kvctl snapshot restore /dev/stdin",
        "kvctl snapshot restore <(cat all.zst)",
        "timeout 60 cp all.zst fifo & kvctl snapshot restore fifo",
        "cat all.zst | kvctl snapshot restore - --key a",
    ] {
        shell(&cluster, &format!("kvctl del a; {restore}"), 0);
        assert_eq!(shell(&cluster, "kvctl range", 0), "a\t1\n", "{restore}");
    }
    let kv = cluster.client().await;
    let revision = kv.delete("a").await.unwrap().revision;
    for truncated in ["true", "head -c 2 all.zst", "head -c -1 all.zst"] {
        shell(&cluster, &format!("{truncated} | kvctl snapshot restore -"), 6);
    }
    assert_eq!(kv.revision().await.unwrap(), revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_rollback_cannot_empty_a_key() {
    let manual = include_str!("../../../docs/use/history.md");
    let recipe = manual.lines().find(|line| line.ends_with("# as it was at revision 812")).unwrap();
    let cluster = Cluster::started(programs!(), 1).await;
    let roll_back = |revision, code| {
        shell(&cluster, &recipe.replace("812", revision), code);
        shell(&cluster, "kvctl get config/limits -o raw", 0)
    };
    shell(&cluster, "echo old | kvctl put config/limits -; kvctl put config/limits new", 0);
    assert_eq!(roll_back("1", 1), "new", "the key did not exist");
    assert_eq!(roll_back("2", 0), "old\n");
    shell(&cluster, "kvctl compact --yes 4", 0);
    assert_eq!(roll_back("3", 4), "old\n", "the revision is compacted");
    assert_contains(&shell(&cluster, "true | kvctl put other -", 2), "standard input is empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_keeps_the_ttl_of_a_key_that_was_overwritten_before_it_ran() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let script = "admin backup run dest --once
        good=$(admin put a good --ttl 24h); admin put a bad; admin backup run dest --once
        admin backup restore dest --to $good --save good.zst";
    shell(&cluster, script, 0);
    wipe(&mut cluster, &[]).await;
    shell(&cluster, "admin snapshot restore good.zst", 0);
    let kv = cluster.client().await;
    let (key, leases) = (kv.get("a").await.unwrap().unwrap(), kv.leases().await.unwrap());
    assert_eq!(
        Vec::from_iter(leases.iter().map(|it| (it.lease, it.ttl_ms))),
        [(key.lease, 86_400_000)]
    );
}
