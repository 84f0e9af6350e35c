//! Live configuration against real nodes.

use std::time::Duration;

use futures::{FutureExt as _, future::try_join_all};
use kv_client::typed::LoadConfig;
use kv_client::{Client, ErrorKind, prefix};
use kv_testbed::{run, run_on, until};
use serde::Deserialize;

#[derive(PartialEq, Debug, Deserialize)]
struct Pool {
    min: u32,
    #[serde(default)]
    max: u32,
}

fn load(kv: &Client) -> LoadConfig<Pool> {
    let check = |it: &Pool| if it.min <= it.max { Ok(()) } else { Err("min exceeds max") };
    kv.scoped("app/").config("pool/").validate(check)
}

async fn apply(kv: &Client, min: &str, max: &str) -> kv_client::Result<kv_client::Revision> {
    kv.put_many([("app/pool/min", min), ("app/pool/max", max)]).await
}

#[test]
fn rejected_revision_is_reported_with_its_key_and_changes_nothing() {
    run(async |kv| {
        let good = apply(&kv, "1", "5").await?;
        let mut pool = load(&kv).await?;
        let mut expect = async |place: &str, key: Option<&str>| {
            let error = pool.rejected().await.expect("it runs");
            assert!(error.to_string().contains(place), "{error}");
            assert_eq!(error.malformed_key().map(|it| &**it), key.map(str::as_bytes));
            assert_eq!((pool.error(), pool.revision(), pool.get().max), (Some(error), good, 5));
            assert!(
                pool.changed().now_or_never().is_none() && pool.rejected().now_or_never().is_none()
            );
        };
        apply(&kv, "2", "1OO").await?;
        expect("app/pool/max: expected u32", Some("max")).await;
        apply(&kv, "7", "5").await?;
        expect("app/pool/min: min exceeds max", Some("min")).await;
        kv.put("app/pool/\x1b[2J", "").await?;
        expect(r"app/pool/\u{1b}[2J, app/pool/min: min exceeds max", None).await;
        kv.delete("app/pool/min").await?;
        expect("app/pool/min: it is missing", Some("min")).await;
        kv.delete(prefix("app/")).await?;
        expect("there are no keys under app/pool/", None).await;

        apply(&kv, "8", "9").await?;
        assert_eq!((&*pool.changed().await?, pool.error()), (&Pool { min: 8, max: 9 }, None));
        Ok(())
    });
}

#[test]
fn good_revision_just_before_a_bad_one_is_the_value() {
    run(async |kv| {
        apply(&kv, "1", "5").await?;
        let mut pool = load(&kv).await?;
        // They are committed together, and so arrive together.
        let (good, _bad) = tokio::try_join!(apply(&kv, "2", "5"), apply(&kv, "3", "x"))?;
        pool.rejected().await?;
        assert_eq!((pool.get().min, pool.revision()), (2, good));
        Ok(())
    });
}

#[test]
fn good_revision_before_more_bad_ones_than_a_batch_is_the_value() {
    run(async |kv| {
        apply(&kv, "1", "5").await?;
        let mut pool = load(&kv).await?;
        let good = apply(&kv, "2", "5");
        let bad = (0..600).map(|key| {
            kv.put_many([("app/pool/max".into(), "0"), (format!("app/pool/x{key:03}"), "")])
        });
        let (good, _bad) = tokio::try_join!(good, try_join_all(bad))?;
        let last = format!("at revision {}: ", kv.revision().await?);
        while !pool.rejected().await?.to_string().contains(&last) {}
        assert_eq!((pool.get().min, pool.revision()), (2, good));
        let suspects = "app/pool/max, app/pool/x000, app/pool/x001, …: min exceeds max";
        assert!(pool.error().is_some_and(|error| error.to_string().ends_with(suspects)));
        Ok(())
    });
}

#[test]
fn program_that_starts_on_a_bad_revision_gets_the_last_good_one_from_the_history() {
    run(async |kv| {
        kv.cluster().compact(apply(&kv, "1", "5").await?).await?;
        apply(&kv, "2", "5").await?;
        kv.delete("app/pool/max").await?;
        // More than are searched at first.
        try_join_all((0..1_100).map(|_| kv.put("other", "").into_future())).await?;
        let last = kv.put("app/pool/min", "x").await?.revision;
        let mut pool = load(&kv).await?;
        assert_eq!(*pool.get(), Pool { min: 2, max: 5 });
        assert_eq!(Some(pool.rejected().await?), pool.error());

        kv.cluster().compact(last).await?;
        assert_eq!(load(&kv).await.err(), pool.error());
        Ok(())
    });
}

#[test]
fn prefix_must_have_keys_unless_that_is_allowed() {
    #[derive(Debug, Deserialize)]
    struct Optional {
        limit: Option<u8>,
    }
    run(async |kv| {
        for prefix in ["app/", "app"] {
            let error = kv.config::<Optional>(prefix).await.expect_err("defaults hide no mistake");
            assert_eq!(error.kind(), ErrorKind::BadInput);
        }
        assert_eq!(kv.config::<Optional>("app/").allow_empty().await?.get().limit, None);
        kv.put("app/limit", "x").await?;
        let error =
            kv.config::<Optional>("app/").allow_empty().await.expect_err("it never was good");
        assert!(error.malformed_key().is_some_and(|key| key == "limit"));
        Ok(())
    });
}

#[test]
fn recreated_cluster_is_an_error_until_it_has_a_configuration() {
    run_on(1, async |cluster| {
        let kv = cluster.client();
        apply(&kv, "1", "5").await?;
        let mut pool = load(&kv).allow_empty().await?;
        cluster.kill(1);
        cluster.wipe(1);
        cluster.restart(1).await;
        let is_reported =
            async || pool.error().is_some_and(|it| it.kind() == ErrorKind::AnotherCluster);
        until("the new cluster is noticed", is_reported).await;
        assert!(pool.get().max == 5 && pool.staleness() > Duration::ZERO);

        apply(&cluster.client(), "2", "3").await?;
        assert_eq!(pool.changed().await?.max, 3);
        Ok(())
    });
}
