//! Limits on prefixes and users, and the list of clients: through a follower, with TLS and users, in every protocol.

use std::time::{Duration, Instant};

use etcd_wire::messages::{WatchCreateRequest, WatchRequest, Watching};
use futures::future::join_all;
use kv_client::{Client, Credentials, Effect, ErrorKind, LeaseId, prefix};
use kv_test_client::{FrontEnd, Op, Outcome, Rejection, in_time, ok, watched};
use serde_json::Value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    programs,
};

use crate::{
    backup::{assert_contains, shell, wipe},
    continuous_backup::ONCE,
    secured::Secured,
};

/// Runs `kvctl` on the admin socket of the node that the sessions use, which has applied a change when it responds.
#[track_caller]
fn admin(secured: &Secured, command: &str, code: i32) -> String {
    let socket = secured.cluster.directory(secured.entry).join("admin.sock");
    shell(&secured.cluster, &format!("SOCKET={}; admin {command}", socket.display()), code)
}

async fn client_of(secured: &Secured, user: &str) -> Client {
    let builder = Client::builder().connector(secured.connector()).endpoints([secured.endpoint()]);
    builder
        .credentials(Credentials::password(user, user))
        .timeout(WAIT_LIMIT)
        .connect()
        .await
        .unwrap()
}

#[track_caller]
fn assert_limited(outcome: Outcome, part: &str) {
    let Err(Rejection::Limited(message)) = outcome else {
        panic!("expected {part}, found {outcome:?}")
    };
    assert_contains(&message, part);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_prefix_refuses_only_its_own_growth() {
    let secured = Secured::start(3).await;
    secured.root.put("app/a/old", LeaseId::NONE).await;
    assert_contains(
        &admin(&secured, "limit set --prefix app/a/ --keys 2 --size 1KiB", 0),
        "keys\t1\t2",
    );
    for front_end in FrontEnd::APIS {
        let mut session = secured.session(front_end, "ci").await;
        session.run(Op::Put("app/a/1", 500)).await.unwrap();
        assert_limited(
            session.run(Op::Put("app/a/2", 1)).await,
            "would be exceeded: 2 in use, of 2",
        );
        assert_limited(session.run(Op::Put("app/a/1", 1_024)).await, "`size`");
        assert_limited(
            session.run(Op::Txn { absent: "app/x", put: "app/a/2", delete: "app/b" }).await,
            "`keys`",
        );
        for allowed in [
            Op::Put("app/a/1", 10),
            Op::Put("app/b", 2_000),
            Op::Txn { absent: "app/x", put: "app/a/2", delete: "app/a/1" },
        ] {
            session.run(allowed).await.unwrap();
        }
        assert_eq!(session.run(Op::Range("app/a/")).await, ok(&["app/a/2", "app/a/old"]));
        session.run(Op::Delete("app/a/2")).await.unwrap();
    }

    // A prefix limits root too, and a revert.
    let kv = client_of(&secured, "alice").await;
    let before = kv.put("app/a/1", "").await.unwrap().revision;
    let error = kv.put("app/a/2", "").await.unwrap_err();
    assert_eq!(
        (error.kind(), error.effect(), error.is_retryable()),
        (ErrorKind::LimitExceeded, Effect::None, false)
    );
    kv.delete("app/a/1").await.unwrap();
    assert_contains(
        &admin(&secured, "limit set --prefix app/a/ --keys 0", 0),
        "above the limit `keys` already",
    );
    assert_contains(
        &admin(&secured, &format!("revert --prefix app/a/ --to {before}"), 4),
        "the limit `keys`",
    );
    let file = secured.cluster.root().join("one.jsonl");
    std::fs::write(&file, r#"{"key":"app/a/3","value":""}"#).unwrap();
    assert_contains(&admin(&secured, &format!("import {}", file.display()), 4), "the limit `keys`");
    assert_contains(&admin(&secured, "doctor", 0), "nothing is wrong");

    admin(&secured, "limit remove --prefix app/a/ keys", 0);
    admin(&secured, "limit remove --prefix app/a/ keys", 1);
    kv.put("app/a/2", "").await.unwrap();
    assert_contains(
        &admin(&secured, "events", 0),
        r#"requests exceed the limit `keys` of 2 on prefix "app/a/""#,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_delays_first_and_spares_renewals_probes_and_root() {
    let secured = Secured::start(1).await;
    let kv = client_of(&secured, "ci").await;
    let lease = kv.lease(Duration::from_secs(600)).await.unwrap().id();
    admin(&secured, "limit set --every-user --writes 20", 0);
    // The first 20 are a burst, so the last cannot begin before a second has passed.
    let began = Instant::now();
    let puts = (0..40).map(|n| kv.put(format!("app/{n}"), "").into_future());
    assert!(join_all(puts).await.iter().all(Result::is_ok));
    assert!(began.elapsed() >= Duration::from_millis(950), "{:?}", began.elapsed());

    // A write that is larger than the rate passes. The next would wait for longer than any timeout.
    admin(&secured, "limit set --user ci --writes unlimited --write-bytes 1 --reads 0", 0);
    kv.put("app/large", vec![0; 50_000]).await.unwrap();
    let error = kv.put("app/small", "").await.unwrap_err();
    assert_eq!((error.kind(), error.effect()), (ErrorKind::LimitExceeded, Effect::None));
    assert!(
        error.is_retryable() && error.retry_after() > Some(Duration::from_secs(40_000)),
        "{error:?}"
    );
    for front_end in FrontEnd::APIS {
        let mut session = secured.session(front_end, "ci").await;
        assert_limited(session.run(Op::Put("app/small", 1)).await, "`write-bytes` of user ci");
        assert_limited(session.run(Op::Get("app/1")).await, "`reads` of user ci");
        for exempt in [Op::KeepAlive(lease), Op::Get("app/health"), Op::Delete("app/large")] {
            session.run(exempt).await.unwrap();
        }
    }
    admin(
        &secured,
        "limit set --every-user --writes 0 --reads 0 --connections 0 --watches 0 --leases 0",
        0,
    );
    let mut root = secured.session(FrontEnd::Grpc, "alice").await;
    for op in [
        Op::Put("any", 1),
        Op::Get("any"),
        Op::Watch("any"),
        Op::Grant { lease: LeaseId(5), seconds: 60 },
    ] {
        root.run(op).await.unwrap();
    }
    assert_contains(&admin(&secured, "limit set --user alice --writes 1", 4), "has the role root");
    assert_contains(
        &admin(&secured, "limit set --user nobody --writes 1", 4),
        "there is no user nobody",
    );
    assert_contains(&admin(&secured, "limit set --user ci --size 1MiB", 2), "use --prefix");
}

/// Returns the listed connections of `ci`.
fn connections(secured: &Secured) -> Vec<Value> {
    let listed = admin(secured, "clients -o json | tr -d '\\n'", 0);
    let all = serde_json::Deserializer::from_str(&listed).into_iter::<Value>().map(Result::unwrap);
    all.filter(|it| it["user"] == "ci").collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_leases_and_connections_are_counted_listed_and_given_back() {
    let secured = Secured::start(3).await;
    admin(&secured, "limit set --user ci --watches 1 --leases 1 --connections 2", 0);
    let (mut first, mut second) = (
        secured.session(FrontEnd::Native, "ci").await,
        secured.session(FrontEnd::Grpc, "ci").await,
    );
    second.run(Op::Grant { lease: LeaseId(1), seconds: 600 }).await.unwrap();
    assert_limited(
        first.run(Op::Grant { lease: LeaseId(2), seconds: 600 }).await,
        "`leases` of user ci would be exceeded: 1 in use",
    );
    assert_limited(
        secured.session(FrontEnd::Grpc, "ci").await.run(Op::Get("app/a")).await,
        "`connections`",
    );

    let waiting = tokio::spawn(async move { first.run(Op::Watch("app/quiet")).await });
    let listed = wait_until(WAIT_LIMIT, async || {
        let mut listed = connections(&secured);
        listed.sort_by_key(|it| it["protocol"].to_string());
        let found = Vec::from_iter(
            listed
                .iter()
                .map(|it| format!("{} {} {}", it["protocol"], it["watches"], it["leases"])),
        );
        if found == [r#""grpc" 0 1"#, r#""native" 1 0"#] {
            Ok(listed)
        } else {
            Err(format!("{found:?}"))
        }
    });
    let native = listed.await.unwrap()[1]["connection"].as_str().unwrap().to_owned();
    // Without a start revision, so that it does not count as resumed.
    let create = WatchCreateRequest { key: "app/a".into(), ..Default::default() };
    let watch = WatchRequest { request: Some(Watching::Create(create)) };
    let mut responses = second.channel().begin("etcdserverpb.Watch/Watch", &watch).await.unwrap();
    assert_limited(watched(responses.next().await.unwrap().unwrap()), "`watches` of user ci");
    drop(responses);
    // Another node finds the usage, and closes the connection.
    let other = secured.cluster.others(secured.entry)[0];
    let elsewhere = |command: &str, code| {
        shell(
            &secured.cluster,
            &format!(
                "SOCKET={}/admin.sock; admin {command}",
                secured.cluster.directory(other).display()
            ),
            code,
        )
    };
    let usage = elsewhere("limit list", 0);
    for part in ["user\tci\twatches\t1\t1", "user\tci\tleases\t1\t1", "user\tci\tconnections\t2\t2"]
    {
        assert_contains(&usage, part);
    }
    elsewhere(&format!("clients disconnect {native}"), 0);
    assert!(in_time(waiting).await.is_err(), "the session panics when its connection is closed");
    elsewhere(&format!("clients disconnect {native}"), 1);

    second.run(Op::Revoke(LeaseId(1))).await.unwrap();
    secured.root.put("app/a", LeaseId::NONE).await;
    let mut third = secured.session(FrontEnd::Native, "ci").await;
    for op in [Op::Watch("app/a"), Op::Grant { lease: LeaseId(2), seconds: 600 }] {
        third.run(op).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_sees_only_its_own_limits_and_changes_none() {
    let secured = Secured::start(1).await;
    secured.root.add_user("other").await;
    for limit in [
        "--prefix app/ --keys 5",
        r#"--prefix 'se"cret\' --keys 6"#,
        "--user other --reads 7",
        "--user ci --reads 800",
    ] {
        admin(&secured, &format!("limit set {limit}"), 0);
    }
    let as_ci = |command: &str, code| {
        let options =
            format!("--tls-ca {}/ca.pem --user ci --password-file secret", secured.certs.display());
        shell(&secured.cluster, &format!("echo ci > secret; kvctl {options} {command}"), code)
    };
    assert_eq!(as_ci("limit list", 0), "prefix\tapp/\tkeys\t0\t5\nuser\tci\treads\t0\t800\n");
    for denied in [
        "limit set --prefix app/ --keys 9",
        "limit set --user other --reads 9",
        "limit remove --prefix app/",
        "clients",
        "events",
        "clients disconnect 1-1",
    ] {
        assert_contains(&as_ci(denied, 4), "ci may not");
    }
    let (_head, metrics) = secured
        .session(FrontEnd::Console, "alice")
        .await
        .console("GET /metrics", "")
        .await
        .unwrap();
    assert_contains(&metrics, r#"kv_limit_max{prefix="se\\\"cret\\\\",resource="keys"} 6"#);
    assert_contains(&metrics, r#"kv_limit_usage{prefix="app/",resource="keys"} 0"#);
}

/// The saved prefix holds more than its limit permits, which must not keep its keys out.
#[tokio::test(flavor = "multi_thread")]
async fn limits_are_restored_after_the_keys_and_counted_once() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let script = format!(
        "admin put a/1 x; admin put a/2 x; {ONCE}; admin limit set --prefix a/ --keys 1; admin limit set --every-user --watches 3
        {ONCE}; admin snapshot save all.zst"
    );
    shell(&cluster, &script, 0);
    for restore in ["snapshot restore all.zst", "backup restore dest"] {
        wipe(&mut cluster, &[]).await;
        assert_contains(&shell(&cluster, &format!("admin {restore}"), 0), "restored 2 limits");
        let kv = cluster.client().await;
        assert_eq!(kv.range(prefix("")).await.unwrap().items.len(), 2);
        let counted =
            wait_until(WAIT_LIMIT, async || match shell(&cluster, "admin limit list", 0) {
                listed if listed.contains("counting") => Err(listed),
                listed => Ok(listed),
            });
        assert_eq!(counted.await.unwrap(), "prefix\ta/\tkeys\t2\t1\nevery-user\t\twatches\t0\t3\n");
    }
    // A limit of the new cluster holds against a restore.
    wipe(&mut cluster, &[]).await;
    shell(&cluster, "admin limit set --prefix a/ --keys 1", 0);
    assert_contains(&shell(&cluster, "admin snapshot restore all.zst", 4), "the limit `keys`");
    shell(&cluster, "admin limit set --prefix a/ --keys 5; admin snapshot restore all.zst", 0);
    cluster.stop(node(1));
    cluster.start_all();
    cluster.wait_for_agreement().await;
    assert_contains(&shell(&cluster, "admin limit list", 0), "prefix\ta/\tkeys\t2\t5");
}
