//! Backups and restores with wrong clocks, odd buckets, other owners and tight limits.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    thread,
};

use kv_test_client::require;
use tests::{cluster::Cluster, programs};

use crate::{
    backup::{assert_contains, protected, shell, wipe},
    backup_holds::noise,
    continuous_backup::{ONCE, start, wait_for_log, wait_for_revision},
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime"]
async fn a_wrong_clock_on_the_client_changes_nothing() {
    require::program("faketime", "faketime");
    let cluster = protected().await;
    // This user may not operate the cluster.
    let prelude = r#"reader="--user backup --password-file secret --skip-users"; echo backup-key > secret
        shifted() { FAKETIME_DONT_FAKE_MONOTONIC=1 faketime -m -f "$1" "$KVCTL" "${@:2}"; }"#;
    let run = |script: &str, code| shell(&cluster, &format!("{prelude}\n{script}"), code);

    let said = run("shifted +30d backup run dest --once $reader", 0);
    assert_contains(&said, "this machine's clock shows");
    assert_contains(&run("kvctl backup run dest --once $reader", 0), "saved a snapshot");
    run("kvctl backup verify dest --max-age 1h", 0);
    assert_contains(&run("shifted +2h backup verify dest --max-age 1h", 6), "more than 1h ago");
    assert_contains(&run("shifted -2h backup verify dest --max-age 1h", 6), "in the future");

    let good = run("admin put mode good", 0);
    run("admin put mode mistake; kvctl backup run dest --once --snapshot-every 1ms $reader", 0);
    for offset in ["+30d", "-30d"] {
        run(&format!("shifted {offset} backup run dest --once --snapshot-every 1ms $reader"), 0);
        run("kvctl backup run dest --once $reader", 0);
        assert_eq!(run(&format!("kvctl get mode --backup dest --at {good}"), 0), "good\n");
    }
    assert_eq!(run("shifted +2h log mode --since 1h ${reader% *} | wc -l", 0), "2\n");
}

/// Runs `backup run` against an empty bucket whose server answers every put with `status`.
async fn back_up_to_a_server_that_answers(status: &'static str, more: &str, code: i32) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let lines = stream.by_ref().lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let length =
                head.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
            stream.read_exact(&mut vec![0; length.unwrap_or(0)]).unwrap();
            let (status, body) = match head.first() {
                Some(line) if line.starts_with("PUT") => (status, ""),
                Some(line) if line.contains("list-type") => ("200 OK", "<ListBucketResult/>"),
                _ => ("404 Not Found", ""),
            };
            let head = format!("etag: 1\r\nconnection: close\r\ncontent-length: {}", body.len());
            write!(stream.get_mut(), "HTTP/1.1 {status}\r\n{head}\r\n\r\n{body}").unwrap();
        }
    });
    let cluster = Cluster::started(programs!(), 1).await;
    let variables = format!(
        "AWS_ENDPOINT_URL=http://{address} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b"
    );
    shell(
        &cluster,
        &format!("{variables} {more} kvctl backup run s3://bucket/kv --no-encryption"),
        code,
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the system's CA certificates"]
async fn odd_buckets_are_refused_with_the_remedy() {
    assert_contains(
        &back_up_to_a_server_that_answers("200 OK", "", 4).await,
        "ignores conditional writes",
    );
    assert_contains(
        &back_up_to_a_server_that_answers("400 Bad Request", "", 7).await,
        "AWS_CHECKSUM_ALGORITHM",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_s3_variable_is_named() {
    let cluster = Cluster::started(programs!(), 1).await;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap();
    let valid = format!(
        "AWS_ENDPOINT_URL=http://{endpoint} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b"
    );
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", r"$'a\nb'"),
        ("AWS_ACCESS_KEY_ID", "ä"),
        ("AWS_SECRET_ACCESS_KEY", r"$'\xff'"),
        ("AWS_SESSION_TOKEN", r"$'a\rb'"),
        ("AWS_REGION", "'eu west'"),
        ("AWS_ENDPOINT_URL", &endpoint.to_string()),
        ("AWS_ENDPOINT_URL", &format!("'http://{endpoint}/a b'")),
        ("AWS_ENDPOINT_URL", &format!("'http://{endpoint}/<bucket>'")),
        ("AWS_ENDPOINT_URL_S3", &format!("http://a:b@{endpoint}")),
        ("AWS_CHECKSUM_ALGORITHM", "none"),
    ] {
        let said = shell(
            &cluster,
            &format!("{valid} {name}={value} kvctl backup verify s3://bucket/kv"),
            2,
        );
        assert_contains(&said, name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_ca_certificates_are_named() {
    let cluster = Cluster::started(programs!(), 1).await;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let verify = format!(
        "SSL_CERT_FILE=/dev/null SSL_CERT_DIR=none AWS_ENDPOINT_URL=https://{} AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b \
         kvctl backup verify s3://bucket/kv",
        listener.local_addr().unwrap()
    );
    assert_contains(&shell(&cluster, &verify, 2), "ca-certificates");
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_bucket_needs_no_ca_certificates() {
    let said =
        back_up_to_a_server_that_answers("200 OK", "SSL_CERT_FILE=/dev/null SSL_CERT_DIR=none", 4);
    assert_contains(&said.await, "ignores conditional writes");
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_that_verify_finds_makes_the_writer_take_a_snapshot() {
    let cluster = Cluster::started(programs!(), 1).await;
    let once = "kvctl put a 1; kvctl backup run dest --once";
    shell(&cluster, &format!("{once}; kvctl backup verify dest"), 0);
    assert!(!shell(&cluster, once, 0).contains("snapshot"), "an intact backup needs none");
    shell(&cluster, "truncate -s -9 dest/snapshots/*", 0);
    assert_contains(&shell(&cluster, "kvctl backup verify dest", 6), "now takes a new snapshot");
    assert_contains(&shell(&cluster, once, 0), "saved a snapshot");
    shell(&cluster, "kvctl backup restore dest --save now.zst", 0);
    assert_contains(&shell(&cluster, "kvctl backup verify dest", 6), "can be restored");
    assert!(!shell(&cluster, once, 0).contains("saved a snapshot"), "one is enough");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime"]
async fn a_continuous_backup_is_invalid_five_minutes_after_it_has_stopped() {
    require::program("faketime", "faketime");
    let cluster = Cluster::started(programs!(), 1).await;
    let verify = |offset: &str, code| {
        let script = format!(
            r#"FAKETIME_DONT_FAKE_MONOTONIC=1 faketime -m -f {offset} "$KVCTL" backup verify dest"#
        );
        shell(&cluster, &script, code)
    };
    let mut runner = start(&cluster, "", "dest --interval 50ms");
    wait_for_log(&mut runner, "saved a snapshot");
    wait_for_revision(&cluster, cluster.client().await.put("a", "1").await.unwrap().revision);
    runner.kill();
    verify("+3m", 0);
    assert_contains(&verify("+6m", 6), "check `kvctl backup run`");
    // Only its operator knows how often a job runs.
    shell(&cluster, ONCE, 0);
    verify("+6m", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_url_and_a_gap_are_errors() {
    let cluster = Cluster::started(programs!(), 1).await;
    assert_contains(&shell(&cluster, "kvctl backup run s3:/bucket/kv --once", 2), "s3://BUCKET");
    assert!(!cluster.root().join("s3:").exists());

    let once = "kvctl put a 1; kvctl backup run dest --once";
    shell(&cluster, &format!("{once}; {once}; kvctl backup verify dest"), 0);
    // The writer starts a new chain after a damaged segment, which is then repaired from a copy.
    let segment = "dest/changes/000000000002.zst";
    shell(&cluster, &format!("cp {segment} copy; : > {segment}; {once}; cp copy {segment}"), 0);
    for (options, code) in [("", 6), ("--no-gaps", 6), ("--allow-gaps", 0)] {
        assert_contains(
            &shell(&cluster, &format!("kvctl backup verify dest {options}"), code),
            "there is a gap",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn root_leaves_its_files_to_the_owner_of_the_directory() {
    require::that(rustix::process::geteuid().is_root(), "root");
    let cluster = Cluster::started(programs!(), 1).await;
    shell(&cluster, "install -d -o 65534 dest; kvctl backup run dest --once", 0);
    assert_eq!(shell(&cluster, "find dest -printf '%U\n' | sort -u", 0), "65534\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_restore_checks_the_limits_first_and_can_be_repeated_under_a_quota() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    for n in 0..60_u64 {
        kv.put(format!("k/{n}"), noise(n, 200_000)).await.unwrap();
    }
    let saved =
        shell(&cluster, "kvctl snapshot save all.zst 2> /dev/null; kvctl export | cksum", 0);

    wipe(&mut cluster, &["--limits-value", "100KiB", "--etcd-max-request-bytes", "100KiB"]).await;
    assert_contains(&shell(&cluster, "kvctl snapshot restore all.zst", 4), "nothing was changed");
    assert_eq!(shell(&cluster, "kvctl range --count", 0), "0\n");

    // With its claim put back, a complete restore looks like one that was interrupted at the very end.
    wipe(&mut cluster, &["--quota-size", "16MiB"]).await;
    let text = zstd::decode_all(&*fs::read(cluster.root().join("all.zst")).unwrap()).unwrap();
    let last = text.trim_ascii().rsplit(|byte| *byte == b'\n').next().unwrap();
    let claim = &serde_json::from_slice::<serde_json::Value>(last).unwrap()["xxh3"];
    let restore = "kvctl snapshot restore all.zst";
    shell(
        &cluster,
        &format!(
            "{restore}; kvctl put __restore {claim}; {restore}; kvctl put __restore {claim}; {restore}"
        ),
        0,
    );
    assert!(saved.ends_with(&shell(&cluster, "kvctl export | cksum", 0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_users_damage_is_undone_from_a_backup_after_a_compaction() {
    let cluster = protected().await;
    let script = r#"
        alice() { kvctl --user alice --password-file <(echo "alice's") --yes "$@"; }
        for key in pods/shop/a pods/shop/b secrets/shop/c pods/other/d; do admin put "$key" good; done > /dev/null
        admin backup run dest --once &> /dev/null
        { admin put pods/shop/b better; first=$(alice put pods/shop/b bad); alice del --all; alice put pods/shop/new bad
          admin put secrets/shop/c rotated; last=$(admin put beat 1); admin backup run dest --once
          admin compact "$last"; alice put pods/shop/late bad; } &> /dev/null
        admin revert --since "$first" --by alice 2>&1 | tail -1 || true
        admin log --backup dest --by alice --match '*/shop/?' 2> /dev/null | cut -f2,3,5
        admin revert --since "$first" --by alice --match '*/shop/*' --partial --show-values --backup dest 2> /dev/null
        admin range
        admin diff --backup dest "$((first - 2))" "$first" | cut -f1,3- || true
    "#;
    let expected = "\
hint: use a later revision or time, or read the history from a continuous backup: --backup DEST
alice\tput\tpods/shop/b
alice\tdelete\tpods/shop/a
alice\tdelete\tpods/shop/b
alice\tdelete\tsecrets/shop/c
create\tpods/shop/a\t\tgood
create\tpods/shop/b\t\tbetter
delete\tpods/shop/late\tbad\t
delete\tpods/shop/new\tbad\t
keep\tsecrets/shop/c\trotated\t
beat\t1
pods/shop/a\tgood
pods/shop/b\tbetter
secrets/shop/c\trotated
put\tpods/shop/b\tbad\tgood
";
    assert_eq!(shell(&cluster, script, 0), expected);
}
