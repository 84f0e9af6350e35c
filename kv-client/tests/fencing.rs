//! Fenced deletes and transactions against a real node.

use std::assert_matches;

use kv_client::transaction::{get, key, put};
use kv_client::{Conditional, Effect, ErrorKind, prefix};
use kv_testbed::run;

#[test]
fn fenced_writes_have_the_results_of_plain_ones() {
    run(async |kv| {
        let guard = kv.lock("jobs").acquire().await?;
        let written = kv.put_many((1..=5).map(|job| (format!("job/{job}"), "new"))).await?;

        let deleted = kv.delete("job/1").previous().fenced_by(&guard).await?;
        assert_eq!((deleted.count, deleted.revision), (1, written + 1));
        assert!(deleted.previous.is_some_and(|job| job.value == "new"));
        assert_eq!(kv.delete("job/1").fenced_by(&guard).await?, kv.delete("job/1").await?);

        for job in ["job/1", "job/2"] {
            let refused = kv.delete(job).if_value("done").fenced_by(&guard).await?;
            assert_matches!(refused, Conditional::Refused { .. });
            assert_eq!(refused, kv.delete(job).if_value("done").await?);
        }
        let applied = kv.delete("job/2").fenced_by(&guard).if_revision(written).await?;
        assert_eq!(applied.applied()?.count, 1);

        for txn in [kv.txn(), kv.txn().in_order()] {
            let failing = txn.clone().when([key("job/3").absent()]).otherwise([get("job/3")]);
            assert_eq!(failing.clone().fenced_by(&guard).commit().await?, failing.commit().await?);
            let done = txn.then([put("job/3", "done")]).fenced_by(&guard).commit().await?;
            assert_eq!(done.revision, kv.revision().await?);
        }

        let deleted = kv.delete(prefix("job/")).fenced_by(&guard).await?;
        assert_eq!((deleted.count, deleted.revision), (3, kv.revision().await?));
        Ok(())
    });
}

#[test]
fn former_holder_changes_nothing() {
    run(async |kv| {
        let former = kv.lock("jobs").acquire().await?;
        kv.delete(prefix("__lock/")).await?;
        let successor = kv.lock("jobs").acquire().await?;
        let written = kv.put("job/1", "new").await?;

        let txn =
            kv.txn().when([]).then([put("a", "")]).otherwise([put("b", "")]).fenced_by(&former);
        let errors = [
            kv.delete("job/1").fenced_by(&former).await.err(),
            kv.delete("job/1").if_value("new").fenced_by(&former).await.err(),
            kv.delete("job/1").if_value("other").fenced_by(&former).await.err(),
            kv.delete(prefix("job/")).fenced_by(&former).await.err(),
            kv.delete(prefix("job/")).fenced_by(&former).in_batches().await.err(),
            kv.put("job/1", "").fenced_by(&former).fenced_by(&successor).await.err(),
            kv.delete("job/1").fenced_by(&former).fenced_by(&successor).await.err(),
            txn.clone().fenced_by(&successor).commit().await.err(),
            txn.clone().commit().await.err(),
            txn.in_order().commit().await.err(),
        ];
        let errors = errors.map(|error| error.map(|error| (error.kind(), error.effect())));
        assert_eq!(errors, [Some((ErrorKind::LockLost, Effect::None)); 10]);
        assert_eq!(kv.revision().await?, written.revision);
        Ok(())
    });
}
