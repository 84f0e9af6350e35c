//! The permissions of a backup, and those who must stay locked out.

use tests::{
    cluster::{Cluster, node},
    keys, programs,
};

use crate::{
    backup::{assert_contains, protected, shell, wipe},
    continuous_backup::{ONCE, report, start, wait_for_log, wait_for_revision},
};

#[tokio::test(flavor = "multi_thread")]
async fn the_role_backup_reads_everything_and_changes_nothing() {
    let cluster = protected().await;
    shell(
        &cluster,
        "admin user revoke backup reader; admin user grant backup backup; echo backup-key > secret",
        0,
    );
    let run = |command: &str, code| {
        shell(
            &cluster,
            &format!("kvctl --yes --user backup --password-file secret {command}"),
            code,
        )
    };
    run("backup run dest --once", 0);
    assert_contains(&shell(&cluster, "kvctl backup verify dest", 0), "includes 5 users");
    assert_eq!(report(&cluster, "admin backup list", 0)["backups"][0]["holding"], true);
    for denied in
        ["put a 1", "user grant backup root", "compact 2 --yes", "lease grant 60s", "auth disable"]
    {
        assert_contains(&run(denied, 4), "backup may not");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_added_role_of_that_name_gains_nothing() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.start_all();
    cluster.wait_for_agreement().await;
    shell(
        &cluster,
        "echo x > secret; admin user add ci < secret; admin user add root < secret; admin user grant root root",
        0,
    );
    let script =
        "admin role add backup; admin role allow backup read --all; admin user grant ci backup
        admin auth enable; kvctl --user ci --password-file secret snapshot save all.zst";
    assert_contains(&shell(&cluster, script, 4), "cannot save users and roles");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_brings_back_withdrawn_access_only_on_request() {
    let mut cluster = protected().await;
    let script = format!(
        "{ONCE}; admin put mode damaged; admin tls revoke --all-of alice; admin user remove certificate
        echo new | admin user passwd ci; admin user revoke ci builds; {ONCE}; admin put mode later; {ONCE}"
    );
    shell(&cluster, &script, 0);
    let logs_in = |cluster: &Cluster, password: &str| {
        let script =
            format!(r#"echo "{password}" | XDG_CONFIG_HOME=$PWD/own kvctl login ci || true"#);
        shell(cluster, &script, 0).contains("logged in")
    };
    wipe(&mut cluster, &[]).await;
    let said = shell(
        &cluster,
        "admin backup restore dest --to 2 2> /dev/null; admin role list; admin user list -o json",
        0,
    );
    assert_contains(&said, "revoked:user:");
    assert!(!said.contains(r#""user":"certificate""#), "{said}");
    assert_eq!(["ci's", "new"].map(|it| logs_in(&cluster, it)), [false, true]);
    shell(&cluster, "XDG_CONFIG_HOME=$PWD/own kvctl put build/2 x", 4);

    wipe(&mut cluster, &[]).await;
    let said =
        shell(&cluster, "admin backup restore dest --to 2 --earlier-users; admin role list", 0);
    for part in [
        "revoked:user:",
        "undoing a later change: the user certificate was removed",
        "the password of the user ci was changed",
        "the user ci lost the role builds",
    ] {
        assert_contains(&said, part);
    }
    assert_eq!(["ci's", "new"].map(|it| logs_in(&cluster, it)), [true, false]);

    wipe(&mut cluster, &[]).await;
    let said = shell(&cluster, "admin backup restore dest --to 2 --skip-users; admin role list", 0);
    assert!(said.contains("revoked:user:") && !said.contains("undoing"), "{said}");
    cluster.stop(node(1));
    let (server, data) = (cluster.programs().node.display(), cluster.directory(node(1)).display());
    let back = format!("{server} migrate back --data-dir {data}");
    assert_contains(&shell(&cluster, &back, 1), "would accept the revoked certificates of alice");
    shell(&cluster, &format!("{back} --drop-revocations"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_never_leaves_a_protected_state_without_an_administrator() {
    let cluster = protected().await;
    shell(
        &cluster,
        &format!("{ONCE}; admin put a 1; admin auth disable; admin user remove alice; {ONCE}"),
        0,
    );
    let restore = "kvctl backup restore dest --to 2 --save at.zst";
    assert_contains(&shell(&cluster, restore, 4), "--earlier-users");
    assert_contains(&shell(&cluster, &format!("{restore} --earlier-users"), 0), "includes 5 users");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_is_saved_no_later_than_the_next_write() {
    let mut cluster = protected().await;
    shell(&cluster, "admin user grant backup backup; echo backup-key > key", 0);
    let mut runner = start(&cluster, "", "dest --interval 50ms --user backup --password-file key");
    wait_for_log(&mut runner, "saved a snapshot");
    let revision = shell(
        &cluster,
        "echo new > secret; admin user passwd ci < secret 2> /dev/null; admin put a 1",
        0,
    );
    wait_for_revision(&cluster, revision.trim().parse().unwrap());
    runner.kill();
    wipe(&mut cluster, &[]).await;
    shell(
        &cluster,
        "admin backup restore dest; kvctl --user ci --password-file secret get build/1",
        0,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_left_out_only_on_request() {
    let cluster = protected().await;
    shell(&cluster, "echo backup-key > key", 0);
    for (command, result) in
        [("snapshot save all.zst", "all.zst"), ("backup run dest --once", "dest/snapshots/*")]
    {
        let save = format!("kvctl --user backup --password-file key {command}");
        assert_contains(&shell(&cluster, &save, 4), "--skip-users");
        shell(&cluster, &format!("ls {result}"), 2);
        shell(&cluster, &format!("{save} --skip-users; ls {result}"), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn logout_ends_a_copy_of_the_token() {
    let cluster = protected().await;
    let script = r#"export XDG_CONFIG_HOME=$PWD/own; echo "alice's" | kvctl login alice; cp -a own copy
        XDG_CONFIG_HOME=$PWD/copy kvctl get build/1 > /dev/null; kvctl logout; kvctl logout"#;
    assert_eq!(
        shell(&cluster, script, 0),
        "logged in as alice\nthere is no login for this cluster\n"
    );
    assert_contains(
        &shell(&cluster, "XDG_CONFIG_HOME=$PWD/copy kvctl get build/1", 4),
        "the login has ended",
    );
    assert_eq!(shell(&cluster, "XDG_CONFIG_HOME=$PWD/copy kvctl logout", 0), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_checks_what_its_identities_can_read() {
    let cluster = Cluster::started(programs!(), 1).await;
    let [old, new, _other] =
        ["old", "new", "other"].map(|it| keys::generate(&cluster.root().join(it)));
    shell(
        &cluster,
        &format!("{ONCE} --encrypt-to {old}; kvctl put a 1; {ONCE} --encrypt-to {new}"),
        0,
    );
    let verify = |identities| format!("kvctl backup verify dest --identity {identities}");
    assert_eq!(report(&cluster, &verify("new"), 0)["undecrypted"], 2);
    assert_eq!(report(&cluster, &verify("new --identity old"), 0)["undecrypted"], 0);
    assert_contains(&shell(&cluster, &verify("other"), 2), "encrypted to another key");
    shell(&cluster, "kvctl backup prune dest --retain 0", 0);
    assert_eq!(report(&cluster, &verify("new"), 0)["undecrypted"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn defrag_names_the_copies_that_it_cannot_erase() {
    let cluster = Cluster::started(programs!(), 1).await;
    let data = cluster.directory(node(1)).display();
    shell(
        &cluster,
        &format!("cd {data}; mkdir -p member/wal; touch member/wal/0.wal etcd-before-import.db"),
        0,
    );
    let said = shell(&cluster, "kvctl defrag", 6);
    assert_contains(&said, "/etcd-before-import.db, ");
    assert_contains(&said, "/member/wal/0.wal");
    // The manifest names the first and the last key of each table.
    let script = format!(
        "rm {data}/member/wal/0.wal {data}/etcd-before-import.db
        kvctl put secret-name 1; kvctl defrag; kvctl del secret-name; kvctl compact --yes $(kvctl put a 1); kvctl defrag
        ! grep -r secret-name {data}"
    );
    shell(&cluster, &script, 0);
}
