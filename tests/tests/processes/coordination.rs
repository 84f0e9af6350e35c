//! Watches and locks across leader failures.

use futures::StreamExt as _;
use kv_client::{Change, Client, Revision, WatchEvent, prefix};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, wait_until},
    process::test_data,
    programs,
};

/// Returns the changes that a watch delivers from revision `from` to `upto`.
async fn changes_up_to(client: &Client, from: Revision, upto: Revision) -> Vec<Change> {
    let mut events = client.watch(prefix("city/")).from_revision(from).previous().await.unwrap();
    let mut seen = Vec::new();
    while let Some(event) = events.next().await {
        let event = event.unwrap();
        let revision = event.revision();
        if let WatchEvent::Changes { changes, .. } = event {
            seen.extend(changes);
        }
        if revision >= upto {
            break;
        }
    }
    seen
}

#[tokio::test]
#[ignore = "slow"]
async fn watch_delivers_changes_once_in_order_across_failovers() {
    let mut cluster = Cluster::started(programs!(), 4).await;
    let first = cluster.wait_for_agreement().await;
    let client = cluster.client().await;
    let begin = client.revision().await.unwrap();

    let endpoints = cluster.endpoints(&cluster.ids());
    let kvctl = cluster.programs().kvctl.clone();
    let import = tokio::task::spawn_blocking(move || {
        std::process::Command::new(kvctl)
            .args(["--endpoints", &endpoints, "import"])
            .arg(test_data("cities.jsonl.zst"))
            .output()
            .unwrap()
    });
    let watching = tokio::spawn({
        let client = client.clone();
        // 34,006 cities, one revision each.
        async move { changes_up_to(&client, begin + 1, begin + 34_006).await }
    });
    let revision_above = async |cluster: &mut Cluster, node, above| {
        wait_until(WAIT_LIMIT, async || {
            let revision = cluster.status(node).await?.revision;
            if revision > above { Ok(()) } else { Err(format!("revision {revision}")) }
        })
        .await
        .unwrap();
    };
    revision_above(&mut cluster, first.node, Revision(5_000)).await;
    cluster.kill(first.node);
    let others = cluster.others(first.node);
    let second = cluster.wait_for_leader_above(first.term, &others).await;
    cluster.start(first.node);
    revision_above(&mut cluster, second.node, Revision(20_000)).await;
    cluster.kill(second.node);

    let output = import.await.unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    let seen = tokio::time::timeout(WAIT_LIMIT, watching).await.expect("the watch ends").unwrap();
    assert_eq!(seen.len(), 34_006, "every change, once");
    assert!(seen.is_sorted_by(|a, b| a.revision < b.revision), "in order");
    // A later watch replays the same changes from history.
    let late = cluster.client().await;
    let again = changes_up_to(&late, begin + 1, begin + 34_006).await;
    assert!(again == seen, "the replayed history differs");
}

#[tokio::test]
async fn lock_command_passes_on_its_name_and_the_exit_code() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    cluster.wait_for_agreement().await;
    let id = cluster.ids()[0];
    let run =
        cluster.kvctl(&[id], &["lock", "job", "--", "sh", "-c", "echo $KV_LOCK $KV_FENCE; exit 7"]);
    let text = String::from_utf8_lossy(&run.stdout).into_owned();
    assert_eq!(run.status.code(), Some(7), "{text} {}", String::from_utf8_lossy(&run.stderr));
    assert!(text.starts_with("job "), "{text}");
}
