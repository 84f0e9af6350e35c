//! The user as whom `kvctl` acts, and the ways to find out what a user lacks.

use kv_test_client::HttpResponse;
use raft_rpc::TcpConnector;
use tests::{
    cluster::{Cluster, node},
    programs,
};

use crate::{
    access::with_users,
    backup::{assert_contains, protected, shell},
};

const HOME: &str =
    r#"export XDG_CONFIG_HOME=$PWD/config; echo "alice's" > alice; echo "ci's" > ci"#;

#[tokio::test(flavor = "multi_thread")]
async fn login_belongs_to_its_cluster() {
    let (cluster, other) = (Cluster::started(programs!(), 3).await, protected().await);
    with_users(&cluster).await;
    let run = |script: &str, code| shell(&cluster, &format!("{HOME}; {script}"), code);
    let all = cluster.endpoints(&cluster.ids());
    run(&format!("admin auth enable; kvctl --endpoints {all} login ci < ci"), 0);
    for id in cluster.ids() {
        run(&format!("kvctl --endpoints {} put build/a 1", cluster.endpoint(id)), 0);
    }
    let elsewhere = format!("kvctl --endpoints {}", other.endpoint(node(1)));
    assert_contains(&run(&format!("{elsewhere} get build/1"), 4), "anonymous may not");
    run(&format!("{elsewhere} login alice < alice; {elsewhere} user list; {elsewhere} logout"), 0);
    assert_contains(&run("kvctl user list", 4), "ci may not");
    // The admin socket keeps all permissions.
    run("admin user list", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn login_is_never_overridden_silently() {
    let cluster = protected().await;
    let run = |script: &str, code| shell(&cluster, &format!("{HOME}; {script}"), code);
    let as_alice = "export KVCTL_USER=alice KVCTL_PASSWORD_FILE=alice";
    let refused = run(&format!("{as_alice}; kvctl login ci --password-file ci"), 2);
    assert_contains(&refused, "would still act as alice of KVCTL_USER");
    assert_contains(&run("KVCTL_TOKEN=x kvctl login ci < ci", 2), "KVCTL_TOKEN");
    assert_eq!(run(&format!("{as_alice}; kvctl put a 1 > /dev/null"), 0), "");

    run("kvctl login ci < ci", 0);
    let overridden = run(&format!("{as_alice}; kvctl put a 1"), 0);
    assert_contains(&overridden, "acting as alice of KVCTL_USER, not as ci");
    assert_eq!(run("kvctl --user alice --password-file alice put a 1 > /dev/null", 0), "");
    assert_eq!(run("KVCTL_USER=ci KVCTL_PASSWORD_FILE=ci kvctl put build/a 1 > /dev/null", 0), "");
    assert_contains(&run("KVCTL_TOKEN= kvctl get build/a", 2), "KVCTL_TOKEN is empty");
    assert_contains(&run(&format!("{as_alice}; kvctl logout"), 0), "commands still act as alice");
    assert_contains(&run(&format!("{as_alice}; kvctl logout"), 2), "there is no login");
}

#[tokio::test(flavor = "multi_thread")]
async fn logout_ends_the_login_or_fails() {
    let mut cluster = protected().await;
    shell(&cluster, &format!("{HOME}; kvctl login ci < ci; cp -a config copy"), 0);
    cluster.stop(node(1));
    let failed = shell(&cluster, &format!("{HOME}; kvctl --timeout 200ms logout"), 3);
    assert_contains(&failed, "the login is still valid");
    cluster.start_all();
    cluster.wait_for_agreement().await;
    shell(&cluster, &format!("{HOME}; kvctl get build/1; kvctl logout"), 0);
    let copy = shell(&cluster, "XDG_CONFIG_HOME=$PWD/copy kvctl get build/1", 4);
    assert_contains(&copy, "the login has ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_prints_the_grants_that_permit_denied_requests() {
    let cluster = protected().await;
    let run = |script: &str, code| {
        let ci = r#"ci() { kvctl --user ci --password-file ci "$@"; }"#;
        shell(&cluster, &format!("{HOME}; {ci}; {script}"), code)
    };
    run("ci get build/1; ci status", 0);
    assert!(!run("admin doctor", 0).contains("may not"), "permitted requests leave no trace");
    let denied = ["range build", "put 'a b/$(id)' 1", "compact 2"];
    for shares_its_role in [false, true] {
        for request in denied {
            run(&format!("ci --yes {request}"), 4);
        }
        let findings = run("admin doctor -o plain", 0);
        assert_contains(&findings, "ci may not read build*, which denied");
        assert_eq!(findings.contains("role add ci-own"), shares_its_role, "{findings}");
        for _ in denied {
            let next = "admin doctor -o plain | sed -n 's/.*to permit it: //p' | sed -n 1p";
            run(&format!(r#"grant=$({next}); eval "${{grant//kvctl/admin}}""#), 0);
        }
        for request in denied {
            run(&format!("ci --yes {request}"), 0);
        }
        assert!(!run("admin doctor", 0).contains("may not"), "they are permitted now");
        run(
            "admin role remove builds; admin role add builds; admin role allow builds read build/
            admin user grant ci builds; admin user grant backup builds",
            0,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn role_metrics_permits_nothing_else() {
    let cluster = protected().await;
    let scrape = async |path: &str| {
        let address = cluster.endpoint(node(1));
        // prometheus:secret
        let login = "cHJvbWV0aGV1czpzZWNyZXQ=";
        let head =
            format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nauthorization: Basic {login}\r\n");
        HttpResponse::to(&TcpConnector, &address, &head, b"").await.status
    };
    shell(&cluster, "echo secret > secret; admin user add prometheus < secret", 0);
    assert_eq!(scrape("/metrics").await, 403);
    assert_contains(&shell(&cluster, "admin doctor", 0), "kvctl user grant prometheus metrics");
    let roles = shell(&cluster, "admin user grant prometheus metrics; admin role list", 0);
    assert_contains(&roles, "metrics\tread the metrics");
    assert_eq!((scrape("/metrics").await, scrape("/debug/vars").await), (200, 403));
    for denied in ["get build/1", "compact 2", "members list", "lease grant 60s", "transfer-leader"]
    {
        shell(
            &cluster,
            &format!("kvctl --yes --user prometheus --password-file secret {denied}"),
            4,
        );
    }
    // An application's role of that name is not for Prometheus.
    shell(&cluster, "admin role allow metrics read metrics/", 0);
    assert_eq!(scrape("/metrics").await, 403);
}
