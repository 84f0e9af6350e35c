//! Puts with a TTL, whose leases end with their last key.

use std::time::Duration;

use kv_client::{
    Client, ErrorKind, LeaseId, Result, Revision, prefix,
    tools::LeaseHistory as _,
    transaction::{delete, put},
};
use kv_testbed::{run, run_on};
use tokio::time::{Instant, sleep};

const TTL: Duration = Duration::from_secs(60);

async fn leases(kv: &Client) -> Result<usize> {
    Ok(kv.leases().await?.len())
}

async fn lease_of(kv: &Client, key: &str) -> Result<LeaseId> {
    Ok(kv.get(key).await?.expect("the key exists").lease)
}

#[test]
fn refreshed_key_has_one_lease_and_expires_after_the_last_put() {
    run_on(3, async |cluster| {
        let kv = cluster.client();
        for round in 0..20 {
            kv.put("worker", "").ttl(TTL).await?;
            assert_eq!(leases(&kv).await?, 1);
            if round == 10 {
                cluster.crash_all().await;
            }
            sleep(TTL / 10).await;
        }
        kv.put("worker", "").ttl(TTL).await?;
        sleep(TTL - Duration::from_millis(100)).await;
        assert!(kv.get("worker").await?.is_some());
        sleep(Duration::from_secs(1)).await;
        assert_eq!((kv.get("worker").await?, leases(&kv).await?), (None, 0));
        Ok(())
    });
}

#[test]
fn put_with_a_ttl_is_one_entry_and_one_round_trip() {
    run_on(3, async |cluster| {
        let (kv, leader) = (cluster.client(), cluster.parts(cluster.leader().await));
        kv.put("key", "").await?;
        // The seeded schedule delays some puts by a millisecond or two.
        let mut fastest = [Duration::MAX; 2];
        for _ in 0..8 {
            for (put, fastest) in
                [kv.put("key", ""), kv.put("key", "").ttl(TTL)].into_iter().zip(&mut fastest)
            {
                let (began, index) = (Instant::now(), leader.state.applied().index.0);
                put.await?;
                *fastest = began.elapsed().min(*fastest);
                assert_eq!(leader.state.applied().index.0, index + 1);
            }
        }
        assert_eq!(fastest[0], fastest[1]);
        Ok(())
    });
}

#[test]
fn lease_ends_however_its_last_key_leaves() {
    run(async |kv| {
        let own = kv.lease(TTL).await?;
        for way in 0..5 {
            kv.put("a/key", "").ttl(TTL).await?;
            match way {
                0 => drop(kv.delete("a/key").await?),
                1 => drop(kv.delete(prefix("a/")).await?),
                2 => drop(kv.put("a/key", "").await?),
                3 => drop(kv.put("a/key", "").lease(&own).await?),
                _ => drop(kv.txn().then([delete("a/key")]).commit().await?),
            }
            assert_eq!(leases(&kv).await?, 1, "way {way} leaves only the granted lease");
        }
        Ok(())
    });
}

#[test]
fn write_that_does_not_happen_leaves_no_lease() {
    run(async |kv| {
        kv.put("key", "").await?;
        assert!(!kv.put("key", "").ttl(TTL).if_absent().await?.is_applied());
        let error = kv.put("key", "").ttl(Duration::ZERO).await.expect_err("it is too short");
        assert_eq!((error.kind(), leases(&kv).await?), (ErrorKind::BadInput, 0));
        Ok(())
    });
}

#[test]
fn shared_lease_lasts_until_its_last_key_leaves() {
    run(async |kv| {
        kv.put("first", "").ttl(TTL).await?;
        let shared = lease_of(&kv, "first").await?;
        kv.put("second", "").lease_id(shared).await?;
        kv.put("first", "").ttl(TTL).await?;
        kv.put("second", "changed").keep_lease().await?;
        assert!(kv.renew_leases(&[shared]).await?[0].is_some());

        // It is without a key only in the middle of the transaction.
        let moved = [delete("second"), put("third", "").lease_id(shared)];
        kv.txn().then(moved).commit().await?;
        assert_eq!((lease_of(&kv, "third").await?, leases(&kv).await?), (shared, 2));
        assert_eq!(kv.revoke_lease(shared).await?.count, 1);
        assert!(kv.get("first").await?.is_some());
        Ok(())
    });
}

#[test]
fn history_keeps_the_ttls_of_ended_leases_until_it_is_compacted() {
    run(async |kv| {
        let (first, mut expected) = (kv.revision().await?, Vec::new());
        for seconds in 1..=200 {
            kv.put("key", "").ttl(Duration::from_secs(seconds)).await?;
            expected.push((lease_of(&kv, "key").await?, seconds * 1_000));
        }
        let created = async |after, upto| kv.created_leases(after, upto).await.map(Vec::from_iter);
        assert_eq!(created(first, first + 200).await?, expected);
        assert_eq!(created(first + 60, first + 130).await?, expected[60..130]);
        kv.cluster().compact(first + 150).await?;
        let left = created(Revision::ZERO, Revision::MAX).await?;
        assert!(left.ends_with(&expected[149..]) && left.len() < 120, "{left:?}");
        Ok(())
    });
}
