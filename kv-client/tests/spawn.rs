//! Every future and stream of the client can be awaited in a spawned task, with borrowed arguments.
//!
//! A `Send` bound on a return type does not show this: the compiler erases lifetimes inside an `async` block, and may then
//! fail to prove the same bound.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::try_join_all;
use kv_client::{
    Client, LeaseId, Result, Revision,
    admin::{Permission, Secret},
    prefix, transaction,
};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Compiles each expression into a task of its own, with a client, a `&str` and a `&[String]` in scope. None of them runs.
macro_rules! spawnable {
    (|$kv:ident, $key:ident, $keys:ident| $($call:expr;)*) => {
        $(const _: fn(Client, Vec<String>) = |$kv, owned| {
            tokio::spawn(async move {
                let ($key, $keys) = (owned[0].as_str(), owned.as_slice());
                let _used = (&$kv, $key, $keys);
                let _output = $call.await;
                Result::<()>::Ok(())
            });
        };)*
    };
}

spawnable! { |kv, key, keys|
    Client::connect([key]);
    Client::connect(keys);
    Client::connect(keys.iter().map(|host| format!("{host}:3331")));
    Client::connect(key.split(',').map(str::trim));
    Client::from_env();
    Client::builder().endpoints(keys).connect();

    kv.get(key);
    kv.get(key).with_revision();
    kv.put(key, key);
    kv.put(key, key).if_absent();
    kv.delete(key);
    kv.delete(key).if_revision(Revision(2));
    kv.delete(prefix(key));
    kv.delete(prefix(key)).in_batches();
    kv.range(prefix(key));
    kv.range(prefix(key)).stream().next();
    kv.count(prefix(key));
    kv.watch(prefix(key)).await?.next();
    kv.revision();
    kv.cluster().compact(Revision(2));
    kv.exists(key);
    kv.increment(key, 1);
    kv.get_many(keys);
    kv.get_many(keys.iter().map(String::as_str));
    kv.get_many(keys.iter().filter(|it| it.starts_with(key)));
    kv.put_many([(key, key)]);
    kv.put_many(keys.iter().map(|it| (it, key)));

    kv.txn().then(keys.iter().map(|it| transaction::put(it, key))).commit();
    kv.transact(async |attempt| attempt.range(prefix("constant")).await);
    async {
        let not_clone = kv.lock(key).acquire().await?;
        kv.transact(async |attempt| attempt.get(format!("{not_clone:?}")).await).await
    };
    kv.transact(async |attempt| {
        for other in keys {
            attempt.get(other).await?;
        }
        attempt.range(prefix(key)).await
    });

    kv.try_transact(async |attempt| {
        for other in keys {
            let found = attempt.get(other).await?.ok_or("not found")?;
            attempt.put(key, str::from_utf8(&found)?.parse::<u64>()?.to_string());
        }
        Ok::<_, BoxError>(())
    });
    kv.scoped(key).increment(key, 1);

    kv.lease(Duration::MAX).keep_alive().await?.lost();
    kv.lease(Duration::MAX).await?.revoke();
    kv.revoke_lease(LeaseId(1));
    kv.keep_alive(LeaseId(1));
    kv.leases();
    kv.close();
    kv.session(Duration::MAX).await?.register(key, key);
    kv.session(Duration::MAX).await?.unregister(key);
    kv.session(Duration::MAX).await?.events().next();
    kv.session(Duration::MAX).await?.lock(key).acquire().await?.publish(key);
    kv.session(Duration::MAX).await?.close();
    kv.lock(key).holder();
    kv.lock(key).watch_holder().await?.next();
    kv.lock(key).try_acquire();
    kv.delete(prefix(key)).fenced_by(&kv.lock(key).acquire().await?).in_batches();
    kv.lock(key).acquire().await?.lost();
    kv.lock(key).acquire().await?.release();

    kv.cluster().status();
    kv.cluster().report();
    kv.cluster().members();
    kv.cluster().add_learner(key, key);
    kv.cluster().promote(1);
    kv.cluster().demote(1);
    kv.cluster().remove(1);
    kv.cluster().replace(1, 2);
    kv.cluster().relocate(1, key, key);
    kv.cluster().transfer_leadership(None);
    kv.cluster().finish_upgrade();
    kv.cluster().raise_level(2);

    kv.access().report();
    kv.access().add_user(key, Secret::None);
    kv.access().remove_user(key);
    kv.access().set_secret(key, Secret::None);
    kv.access().sign_out(key);
    kv.access().grant(key, key);
    kv.access().revoke(key, key);
    kv.access().add_role(key);
    kv.access().remove_role(key);
    kv.access().allow(key, Permission::Admin);
    kv.access().deny(key, Permission::Admin);
    kv.access().enable();
    kv.access().rotate_token_key();
    kv.access().disable();
    kv.access().require_tls(true);
}

#[cfg(feature = "typed")]
spawnable! { |kv, key, keys|
    kv.config::<String>(key).validate(|_| Ok::<_, String>(())).await?.changed();
    kv.config::<String>(key).await?.rejected();
    kv.keyspace::<String, String>(key).get(key);
    kv.keyspace::<String, _>(key).put(key, &keys[0]);
    kv.keyspace::<String, _>(key).create(key, &keys[0]);
    kv.keyspace::<String, _>(key).replace(&kv.keyspace::<String, _>(key).list().await?[0], &keys[0]);
    kv.keyspace::<String, String>(key).update(key, |old| old.unwrap_or_default() + key);
    kv.keyspace::<String, String>(key).try_update(key, |old| old.ok_or(BoxError::from(key)));
    kv.keyspace::<String, String>(key).delete(key);
    kv.keyspace::<String, String>(key).delete_if_unchanged(&kv.keyspace::<String, _>(key).list().await?[0]);
    kv.keyspace::<String, String>(key).list().range(key..).count();
    kv.keyspace::<(String, u8), String>(key).list().prefix((key,)).stream().next();
    kv.keyspace::<String, _>(key).register(&kv.session(Duration::MAX).await?, key, &keys[0]);
    kv.keyspace::<String, String>(key).cache().await?.updates().next();
    kv.keyspace::<String, _>(key).with_ttl(Duration::MAX).fenced_by(&kv.lock(key).acquire().await?).put(key, &keys[0]);
    async {
        let (texts, guard) = (kv.keyspace::<String, String>(key), kv.lock(key).acquire().await?);
        kv.transact(async |attempt| {
            let mut texts = attempt.fenced_by(&guard).typed(&texts);
            texts.list().await?;
            let text = texts.get(key).await?.unwrap_or_default();
            texts.put(&keys[0], &text)
        })
        .await
    };
    kv.keyspace::<String, String>(key).cache().await?.changed();
    kv.keyspace::<String, String>(key).cache().await?.sync();
    kv.keyspace::<String, String>(key).cache().await?.wait_for_revision(Revision(2));
    kv.keyspace::<String, String>(key).watch().await?.next();
}

#[test]
fn increments_from_spawned_tasks_are_all_counted() {
    kv_server::testing::run(async |kv| {
        let tasks = (0..4).map(|_| {
            let kv = kv.clone();
            tokio::spawn(async move { kv.increment("hits", 1).await })
        });
        let sums = try_join_all(tasks).await.expect("no task panics");
        let mut sums = sums.into_iter().collect::<Result<Vec<_>>>()?;
        sums.sort_unstable();
        assert_eq!(sums, [1, 2, 3, 4]);
        Ok(())
    });
}

#[derive(PartialEq, Debug)]
enum PaymentError {
    InsufficientFunds(u64),
    Store(kv_client::ErrorKind),
}

impl From<kv_client::Error> for PaymentError {
    fn from(error: kv_client::Error) -> Self {
        Self::Store(error.kind())
    }
}

async fn withdraw(kv: Client, account: String, amount: u64) -> Result<u64, PaymentError> {
    kv.try_transact(async |attempt| {
        let found = attempt.get(&account).await?;
        let balance = found.and_then(|text| str::from_utf8(&text).ok()?.parse().ok()).unwrap_or(0);
        attempt.put(format!("receipt/{balance}"), "");
        let rest =
            u64::checked_sub(balance, amount).ok_or(PaymentError::InsufficientFunds(balance))?;
        attempt.put(&account, rest.to_string());
        Ok(rest)
    })
    .await
}

#[test]
fn application_error_aborts_a_transaction() {
    kv_server::testing::run(async |kv| {
        kv.put("account", "25").await?;
        let tasks = (0..4).map(|_| tokio::spawn(withdraw(kv.clone(), "account".to_owned(), 10)));
        let results = try_join_all(tasks).await?;
        let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        assert_eq!(errors, [5, 5].map(PaymentError::InsufficientFunds));
        assert_eq!(kv.count(prefix("receipt/")).await?.count, 2, "an aborted body writes nothing");

        let error = withdraw(kv, String::new(), 10).await;
        assert_eq!(error, Err(PaymentError::Store(kv_client::ErrorKind::BadInput)));
        Ok(())
    });
}
