//! The transaction, watch and lease workloads of `kvctl bench`, each of which verifies its results.

use serde_json::Value;
use tests::{cluster::Cluster, programs};

#[tokio::test]
#[ignore = "slow"]
async fn bench_checks_transactions_watchers_and_leases() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    cluster.wait_for_agreement().await;
    let bench = |arguments: &[&str]| {
        let common = ["-o", "json", "bench", "--seconds", "1", "--clients", "8"];
        let output = cluster.kvctl(&cluster.ids(), &[&common, arguments].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {stderr}");
        let document: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(document["errors"], 0, "{document}: {stderr}");
        document
    };
    let number = |document: &Value, field: &str| document[field].as_u64().unwrap();

    let swaps = bench(&["txn"]);
    assert!(number(&swaps, "ops") > 0 && number(&swaps, "verified") > 0, "{swaps}");

    let watched = bench(&["watch", "--watchers", "20"]);
    assert_eq!((number(&watched, "watchers"), number(&watched, "verified")), (20, 20), "{watched}");
    assert!(number(&watched, "ops") > 0, "{watched}");
    assert_eq!(number(&watched, "ops") % 20, 0, "all watchers saw the same events: {watched}");

    let leases = bench(&["lease"]);
    assert!(number(&leases, "ops") > 0 && number(&leases, "verified") > 0, "{leases}");

    let with_leases = bench(&["put", "--leases", "50"]);
    assert_eq!(
        (number(&with_leases, "leases"), number(&with_leases, "leases_lost")),
        (50, 0),
        "{with_leases}"
    );
}
