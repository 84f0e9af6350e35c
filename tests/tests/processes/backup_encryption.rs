//! Backups and snapshots that are encrypted with age.

use std::{fs, path::Path};

use kv_test_client::require;
use tests::{cluster::Cluster, keys, programs};

use crate::backup::{LIST_ACCESS, assert_contains, assert_protected, protected, shell, wipe};

/// Returns what anyone can read in the files below `path`.
fn readable(path: &Path) -> String {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|it| readable(&it.unwrap().path())).collect();
    }
    let (file, mut plain) = (fs::read(path).unwrap(), Vec::new());
    // What precedes an encrypted part is decompressed before this fails.
    drop(zstd::stream::copy_decode(&*file, &mut plain));
    String::from_utf8_lossy(&[file, plain].concat()).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_the_secret_key_reads_a_backup() {
    let mut cluster = protected().await;
    let [public, _other] = ["key", "other"].map(|name| keys::generate(&cluster.root().join(name)));
    let run = format!("admin backup run dest --once --encrypt-to {public}");
    let script = format!(
        "{run}; admin put merger/target acme-limited; echo x | admin user add bartholomew; {run}
        admin del merger/target; {run}; admin snapshot save dest/all --encrypt-to {public}"
    );
    shell(&cluster, &script, 0);
    let visible = readable(&cluster.root().join("dest"));
    assert_contains(&visible, "revision");
    for secret in
        ["build/1", "xxxxxxxx", "merger", "acme-limited", "bartholomew", "alice", "$argon"]
    {
        assert!(!visible.contains(secret), "{secret}");
    }

    shell(
        &cluster,
        "mv dest/all .; kvctl backup verify dest; kvctl backup verify dest --identity key",
        0,
    );
    for command in
        ["backup restore dest --save x", "snapshot verify all", "log --since 1 --backup dest"]
    {
        assert_contains(&shell(&cluster, &format!("kvctl {command}"), 2), "--identity");
        assert_contains(
            &shell(&cluster, &format!("kvctl {command} --identity other"), 2),
            "--identity",
        );
    }
    let log = "kvctl log merger/target --backup dest --identity other --identity key";
    assert_contains(&shell(&cluster, log, 0), "acme-limited");
    assert_contains(&shell(&cluster, "admin backup run dest --once", 4), "is encrypted");
    let said = shell(&cluster, r#"admin backup run dest --once --encrypt-to "$(cat key)""#, 2);
    assert!(!said.contains("AGE-SECRET"), "{said}");

    let said = shell(&cluster, r#"kvctl backup verify dest --identity "$(cat key)""#, 2);
    assert!(!said.contains("AGE-SECRET"), "{said}");

    // Damage to the header is not mistaken for another key.
    let damage = format!(
        "cp -r dest copy; admin backup run copy --once --encrypt-to {public} --snapshot-every 1ms
        printf AAAA | dd of=$(ls copy/snapshots/* | tail -1) bs=1 seek=40 conv=notrunc
        kvctl backup restore copy --identity key --save x"
    );
    assert_contains(&shell(&cluster, &damage, 0), "looking for an older snapshot");

    // Damage is found without the key.
    for folder in ["snapshots", "changes"] {
        let damage = format!(
            "rm -rf copy; cp -r dest copy; file=$(ls copy/{folder}/* | tail -1)
            printf XXXX | dd of=$file bs=1 seek=$(($(wc -c < $file) - 40)) conv=notrunc; kvctl backup verify copy"
        );
        assert_contains(&shell(&cluster, &damage, 6), folder);
    }

    let users = shell(&cluster, LIST_ACCESS, 0);
    for restore in ["backup restore dest", "snapshot restore - < all"] {
        wipe(&mut cluster, &[]).await;
        shell(&cluster, &format!("kvctl {restore} --identity key"), 0);
        assert_protected(&cluster).await;
        assert_eq!(shell(&cluster, LIST_ACCESS, 0), users);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_alone_restores_the_latest_state() {
    let cluster = Cluster::started(programs!(), 1).await;
    let [old, new] = ["old", "new"].map(|name| keys::generate(&cluster.root().join(name)));
    let run = "kvctl backup run dest --once";
    let said = shell(
        &cluster,
        &format!("kvctl put a 1; {run}; kvctl put a 2; {run} --encrypt-to {old}"),
        0,
    );
    assert_contains(&said, "stay unencrypted");
    let said = shell(&cluster, &format!("kvctl put a 3; {run} --encrypt-to {new}"), 0);
    assert_contains(&said, "need the previous key");
    // As an editor on Windows saves it.
    let key = format!(
        "\u{feff}# a comment\r\n{}\r\n",
        fs::read_to_string(cluster.root().join("new")).unwrap().trim()
    );
    fs::write(
        cluster.root().join("new"),
        Vec::from_iter(key.encode_utf16().flat_map(u16::to_le_bytes)),
    )
    .unwrap();
    let script = "get() { kvctl get a --backup dest \"$@\" 2> /dev/null; }
        get --at 2; get --at 3 --identity old; get --at 4 --identity new";
    assert_eq!(shell(&cluster, script, 0), "1\n2\n3\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs age"]
async fn snapshots_are_ordinary_age_files() {
    require::program("age", "age");
    let cluster = Cluster::started(programs!(), 1).await;
    let script = r#"age-keygen -o key; public=$(age-keygen -y key); kvctl put a 1
        kvctl snapshot save - --encrypt-to "$public" | age -d -i key | kvctl snapshot verify -
        kvctl snapshot save - | age -r "$public" | kvctl snapshot verify - --identity key
        kvctl backup run dest --once --encrypt-to "$public"; age -d -i key dest/snapshots/* | kvctl snapshot verify -"#;
    shell(&cluster, script, 0);
}
