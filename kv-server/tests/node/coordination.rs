//! Transactions, leases and locks, also across leader failures.

use std::time::Duration;

use kv_client::{
    ErrorKind, LeaseId, Revision, prefix,
    transaction::{get, key, put},
};
use kv_testbed::{Setup, eventually, until};

#[test]
#[ignore = "slow"]
fn concurrent_increments_survive_failover() {
    Setup::nodes(4).run(async |cluster| {
        let leader = cluster.leader().await;
        let mut tasks = Vec::new();
        for _ in 0..4 {
            let client = cluster.client();
            tasks.push(kv_runtime::spawn(async move {
                for _ in 0..250 {
                    client
                        .transact(async |attempt| {
                            let found = attempt.get("counter").await?;
                            let count: u64 = found.map_or(0, |text| {
                                std::str::from_utf8(&text).unwrap().parse().unwrap()
                            });
                            attempt.put("counter", (count + 1).to_string());
                            Ok(())
                        })
                        .await
                        .unwrap();
                }
            }));
        }
        let client = cluster.client();
        until("some increments", async || client.revision().await.unwrap() > Revision(300)).await;
        cluster.kill(leader);
        for task in tasks {
            task.await.unwrap();
        }
        let counter = client.get("counter").await.unwrap().unwrap();
        assert_eq!((&*counter.value, counter.version), (&b"1000"[..], 1_000));
    });
}

#[test]
fn leases_survive_failover_and_expire_with_their_keys() {
    Setup::nodes(4).run(async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.client();
        let kept = client.lease(Duration::from_secs(2)).keep_alive().await.unwrap();
        client.put("kept", "1").lease(&kept).await.unwrap();
        client.put("forgotten", "1").ttl(Duration::from_secs(2)).await.unwrap();
        let done = client
            .txn()
            .when([key("kept").lease(kept.id())])
            .then([put("both", "1").lease(&kept), get("kept")])
            .commit()
            .await
            .unwrap();
        assert_eq!(done.applied().unwrap().results.len(), 2);
        cluster.kill(leader);
        eventually(async || match client.get("forgotten").await {
            Ok(None) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        assert!(!kept.is_lost(), "the lease survives the failover");
        assert!(client.get("kept").await.unwrap().is_some());
        assert_eq!(client.leases().await.unwrap().len(), 1, "the other lease expired");
        assert_eq!(kept.revoke().await.unwrap().count, 2);
        assert_eq!(client.get("both").await.unwrap(), None);
        let gone = client.revoke_lease(LeaseId(1 << 40)).await.unwrap_err();
        assert_eq!(gone.kind(), ErrorKind::LeaseNotFound);
    });
}

#[test]
fn lock_is_exclusive_and_fences_the_previous_holder() {
    Setup::nodes(4).run(async |cluster| {
        let client = cluster.client();
        let first = client.lock("nightly").acquire().await.unwrap();
        assert!(
            client.lock("nightly").try_acquire().await.unwrap().applied().is_err(),
            "it is taken"
        );
        let other = client.lock("nightly/backup").try_acquire().await.unwrap();
        let _other = other.applied().expect("a lock with a common name prefix is independent");
        let holder = client.lock("nightly").holder().await.unwrap();
        assert_eq!(holder.map(|holder| holder.fence), Some(first.fence()));
        client.put("out", "first").fenced_by(&first).await.unwrap();
        let waiting = kv_runtime::spawn({
            let client = client.clone();
            async move { client.lock("nightly").acquire().await.unwrap() }
        });
        eventually(async || match client.count(prefix("__lock/nightly/")).await {
            Ok(line) if line.count == 3 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        assert!(!waiting.is_finished(), "one holder at a time");
        // Simulate a holder that stalled until its lease expired.
        let lease = client.leases().await.unwrap()[0].lease;
        client.revoke_lease(lease).await.unwrap();
        let second = waiting.await.unwrap();
        assert!(second.fence() > first.fence());
        let late = client.put("out", "late").fenced_by(&first).await.unwrap_err();
        assert_eq!(late.kind(), ErrorKind::LockLost);
        client.put("out", "second").fenced_by(&second).await.unwrap();
        second.release().await.unwrap();
        assert!(
            client.lock("nightly").try_acquire().await.unwrap().applied().is_ok(),
            "free again"
        );
    });
}
