//! Ranges, limits and counts of keyspaces with typed keys, in transactions and outside.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};

use futures::TryStreamExt as _;
use kv_client::typed::{Keyspace, List};
use kv_client::{Client, ErrorKind, Result};
use kv_testbed::run;

type Bounds = (Bound<i16>, Bound<i16>);

fn all_bounds() -> impl Iterator<Item = Bounds> {
    let bounds = [-3, 256].into_iter().flat_map(|it| [Bound::Included(it), Bound::Excluded(it)]);
    let bounds = bounds.chain([Bound::Unbounded]);
    bounds.clone().flat_map(move |start| bounds.clone().map(move |end| (start, end)))
}

fn select(list: List<'_, i16, u8>, bounds: Bounds, limit: u64, reverse: bool) -> List<'_, i16, u8> {
    let list = list.range::<i16>(bounds);
    let list = if limit < u64::MAX { list.limit(limit) } else { list };
    if reverse { list.reverse() } else { list }
}

fn expected(
    model: &BTreeMap<i16, u8>,
    bounds: Bounds,
    limit: u64,
    reverse: bool,
) -> Vec<(i16, u8)> {
    let mut all = Vec::from_iter(model.clone().into_iter().filter(|it| bounds.contains(&it.0)));
    if reverse {
        all.reverse();
    }
    all.into_iter().zip(0..limit).map(|(entry, _at)| entry).collect()
}

#[test]
fn lists_behave_like_an_ordered_map() {
    run(async |kv| {
        kv.put_many([("app/n", ""), ("app/n0", "")]).await?;
        let numbers = kv.scoped("app/").keyspace::<i16, u8>("n/");
        let stored = BTreeMap::from([-300, -3, -1, 0, 9, 10, 256, 999].map(|key| (key, 1)));
        for (key, value) in &stored {
            numbers.put(key, value).await?;
        }
        let mut edited = stored.clone();
        edited.retain(|key, _| ![-3, -1, 999].contains(key));
        edited.extend([(-2, 2), (9, 2), (300, 2)]);
        let options = [(0, false), (2, false), (2, true), (u64::MAX, false), (u64::MAX, true)];
        for (bounds, (limit, reverse)) in all_bounds().flat_map(|it| options.map(|rest| (it, rest)))
        {
            let (list, want) = (
                || select(numbers.list(), bounds, limit, reverse),
                expected(&stored, bounds, limit, reverse),
            );
            let found = list().await?;
            assert_eq!(Vec::from_iter(found.iter().map(|it| (it.key, it.value))), want);
            assert_eq!(list().stream().try_collect::<Vec<_>>().await?, found);
            assert_eq!(list().count().await?, want.len() as u64);

            let aborted =
                kv.try_transact(async |attempt| -> Result<(), Box<dyn std::error::Error>> {
                    let mut numbers = attempt.typed(&numbers);
                    assert_eq!(
                        select(numbers.list(), bounds, limit, reverse).count().await?,
                        want.len() as u64
                    );
                    [-3, -1, 999].into_iter().try_for_each(|key| numbers.delete(key))?;
                    [-2, 9, 300].into_iter().try_for_each(|key| numbers.put(key, &2))?;
                    let want = expected(&edited, bounds, limit, reverse);
                    let found = select(numbers.list(), bounds, limit, reverse).await?;
                    assert_eq!(Vec::from_iter(found.iter().map(|it| (it.key, it.value))), want);
                    assert_eq!(
                        select(numbers.list(), bounds, limit, reverse).count().await?,
                        want.len() as u64
                    );
                    Err("checked".into())
                });
            assert_eq!(aborted.await.expect_err("it aborts").to_string(), "checked");
        }
        Ok(())
    });
}

#[test]
fn foreign_key_is_reported_as_malformed() {
    run(async |kv| {
        kv.put("jobs/readme", "1").await?;
        let error = kv.keyspace::<u64, u8>("jobs/").list().await.expect_err("it is no number");
        assert_eq!(error.to_string(), "cannot decode the key jobs/readme as u64");
        assert!(error.malformed_key().is_some_and(|key| key == "readme"));
        Ok(())
    });
}

/// Returns whether a transaction that reads with `read` runs again if a key is put or deleted meanwhile.
async fn conflicts(
    kv: &Client,
    read: impl AsyncFn(List<'_, u8, u8>) -> Result<()>,
    key: u8,
    is_put: bool,
) -> Result<bool> {
    let (jobs, runs) = (kv.keyspace::<u8, u8>("jobs/"), Cell::new(0));
    kv.delete(kv_client::prefix("jobs/")).await?;
    kv.put_many([jobs.encode(10, &0)?, jobs.encode(20, &0)?, jobs.encode(30, &0)?]).await?;
    kv.transact(async |attempt| {
        read(attempt.typed(&jobs).list()).await?;
        match (runs.replace(runs.get() + 1), is_put) {
            (0, true) => drop(jobs.put(key, &1).await?),
            (0, false) => drop(jobs.delete(key).await?),
            _ => {}
        }
        attempt.put("result", "");
        Ok(())
    })
    .await?;
    Ok(runs.get() > 1)
}

#[test]
fn transaction_depends_on_exactly_what_it_has_listed_or_counted() {
    run(async |kv| {
        let first = async |list: List<'_, u8, u8>| list.limit(2).await.map(drop);
        let last = async |list: List<'_, u8, u8>| list.reverse().limit(2).await.map(drop);
        let count = async |list: List<'_, u8, u8>| list.range(..25).count().await.map(drop);
        for (key, is_put, expected) in [
            (5, true, [true, false, true]),
            (10, false, [true, false, true]),
            (20, false, [true, true, true]),
            (21, true, [false, true, true]),
            (30, false, [false, true, false]),
            (35, true, [false, true, false]),
        ] {
            let found = [
                conflicts(&kv, first, key, is_put).await?,
                conflicts(&kv, last, key, is_put).await?,
                conflicts(&kv, count, key, is_put).await?,
            ];
            assert_eq!(found, expected, "key {key}");
        }
        Ok(())
    });
}

#[test]
fn transaction_takes_the_first_of_more_jobs_than_it_could_depend_on() {
    run(async |kv| {
        let jobs: Keyspace<u32, ()> = kv.keyspace("jobs/");
        for keys in [0..6_000, 6_000..11_000] {
            kv.put_many(keys.map(|key| jobs.encode(key, &())).collect::<Result<Vec<_>>>()?).await?;
        }
        let taken = kv.transact(async |attempt| {
            let mut jobs = attempt.typed(&jobs);
            let first = jobs.list().limit(1).await?.remove(0).key;
            jobs.delete(first).map(|()| first)
        });
        assert_eq!(taken.await?, 0);
        assert_eq!(kv.transact(async |it| it.typed(&jobs).list().count().await).await?, 10_999);

        let counted = kv.transact(async |attempt| {
            attempt.typed(&jobs).list().count().await?;
            attempt.typed(&jobs).delete(1)
        });
        let error = counted.await.expect_err("each counted key is a condition");
        assert!(
            error.kind() == ErrorKind::BadInput && error.hint().ends_with("set a limit"),
            "{error:?}"
        );
        Ok(())
    });
}
