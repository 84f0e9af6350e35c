//! Tests of the testbed itself, and a sample of the search.

use std::collections::BTreeSet;

use kv_runtime::simulation::fingerprint;
use kv_testbed::{Setup, search};

/// Plays the founding scenario, and returns the digest of its schedule.
fn four_nodes(seed: u64) -> u64 {
    Setup::nodes(4).seed(seed).run(async |cluster| {
        let leader = cluster.leader().await;
        let [second, third] = [0, 1].map(|step| cluster.client_of((leader + step) % 4 + 1));
        cluster.client_of(leader).put("a", "1").await.unwrap();
        second.put("b", "2").await.unwrap();
        assert_eq!(third.get("a").await.unwrap().unwrap().value, "1");
        cluster.kill(leader);
        assert_ne!(cluster.leader().await, leader);
        assert_eq!(third.get("b").await.unwrap().unwrap().value, "2");
        fingerprint()
    })
}

#[test]
fn four_nodes_have_one_history_for_each_seed() {
    assert_eq!(BTreeSet::from([1, 1, 1, 2, 2, 2].map(four_nodes)).len(), 2);
}

#[test]
#[ignore = "slow"]
fn four_nodes_repeat_their_history_100_times() {
    assert_eq!(BTreeSet::from([1; 100].map(four_nodes)).len(), 1);
}

#[test]
fn stop_of_a_node_with_many_clients_repeats_its_history() {
    let stop = |seed| {
        Setup::nodes(1).seed(seed).run(async |cluster| {
            // More than the node lets into the run queue at once.
            let clients = [(); 80].map(|()| cluster.client());
            for kv in &clients {
                kv.put("key", "value").await.unwrap();
            }
            cluster.stop(1).await;
            fingerprint()
        })
    };
    assert_eq!(BTreeSet::from([1; 3].map(stop)).len(), 1);
}

#[test]
fn search_repeats_a_seed() {
    assert_eq!(search::run(0), search::run(0));
}

#[test]
fn search_exercises_both_protocols_under_faults() {
    let events = BTreeSet::from_iter((1..10).flat_map(|seed| search::run(seed).counts.into_keys()));
    for event in [
        "native calls",
        "gRPC calls",
        "JSON calls",
        "JSON streams",
        "native events",
        "etcd events",
        "pages",
        "etcd pages",
        "cached snapshots",
        "typed events",
        "updates of caches",
        "leaders of sessions",
        "dropped calls of sessions",
        "renewals",
        "kept leases",
        "compactions",
        "partitions",
        "rounds with starved threads",
    ] {
        assert!(events.contains(event), "no {event} among {events:?}");
    }
}

#[test]
#[ignore = "slow"]
fn search_passes_more_seeds() {
    for seed in 10..40 {
        println!("seed {seed}");
        let report = search::run(seed);
        assert!(report.counts["progress responses"] > 0);
        assert_eq!(report, search::run(seed), "the second run has another history");
    }
}
