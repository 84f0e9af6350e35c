//! A cluster with TLS and users reaches its quota, and recovers by the documented steps over either protocol.

use std::time::Duration;

use bytes::Bytes;
use etcd_wire::{
    client::{CallError, Channel},
    messages::{
        AlarmRequest, AlarmResponse, CompactionRequest, DeleteRangeRequest, HeaderResponse,
        Nothing, Operation, PutRequest, RangeRequest, RequestOp, StatusResponse, TxnRequest,
        TxnResponse,
    },
};
use futures::StreamExt as _;
use kv_client::{
    ErrorKind, prefix,
    transaction::{delete, either, get, key, put},
};
use kv_server::config::OperationsConfig;
use kv_test_client::{FrontEnd, Session, value};
use kv_testbed::{Setup, eventually};
use tokio::time::Instant;

use crate::{native::other_than, secured::Secured};

const QUOTA: i64 = 4 << 20;
const VALUE_BYTES: usize = 128 << 10;
const VALUE: i64 = VALUE_BYTES.cast_signed() as i64;
const DEFRAGMENT: &str = "etcdserverpb.Maintenance/Defragment";

fn with_quota(test: impl AsyncFnOnce(Secured<'_>)) {
    let operate = |it: &mut OperationsConfig| {
        it.quota_bytes = QUOTA.cast_unsigned();
        it.tls.as_mut().unwrap().required = true;
    };
    Secured::run_with(3, operate, test);
}

impl Secured<'_> {
    async fn etcd(&self, id: u64, user: &str) -> Channel {
        let mut session =
            Session::connect(FrontEnd::Grpc, self.connector(), self.cluster.endpoint(id)).await;
        session.login(user, user).await.unwrap();
        session.channel()
    }

    async fn wait_for_all(&self, holds: impl Fn(&StatusResponse) -> bool) {
        for id in self.cluster.ids() {
            let etcd = self.etcd(id, "alice").await;
            eventually(async || {
                let status = status(&etcd).await;
                if holds(&status) { Ok(()) } else { Err(status) }
            })
            .await;
        }
    }
}

async fn status(etcd: &Channel) -> StatusResponse {
    etcd.ask("etcdserverpb.Maintenance/Status", &Nothing::default()).await.unwrap()
}

async fn alarms(etcd: &Channel) -> usize {
    let list = AlarmRequest::default();
    etcd.ask::<AlarmResponse>("etcdserverpb.Maintenance/Alarm", &list).await.unwrap().alarms.len()
}

/// Runs an operation as Kubernetes does, with a read as the alternative. Returns the revision.
async fn transact(etcd: &Channel, operation: Operation) -> Result<i64, CallError> {
    let read = Operation::Range(RangeRequest { key: "pod".into(), ..Default::default() });
    let [success, failure] = [operation, read].map(|it| vec![RequestOp { request: Some(it) }]);
    let request = TxnRequest { success, failure, ..Default::default() };
    Ok(etcd.ask::<TxnResponse>("etcdserverpb.KV/Txn", &request).await?.header.unwrap().revision)
}

fn etcd_put(key: &'static str, value: Bytes) -> Operation {
    Operation::Put(PutRequest { key: key.into(), value, ..Default::default() })
}

#[test]
fn quota_stops_writers_and_new_client_frees_space() {
    with_quota(async |secured| {
        let (kv, value) = (secured.client("alice"), value(VALUE_BYTES));
        let lock = kv.lock("job").acquire().await.unwrap();
        for n in 0..28 {
            kv.put(format!("big/{n}"), value.clone()).await.unwrap();
        }
        secured
            .wait_for_all(|it| it.errors.iter().any(|alarm| alarm.contains("will be refused")))
            .await;
        assert!(secured.cluster.log(1).contains("quota_low"));

        let burst = (28..90).map(|n| kv.put(format!("big/{n}"), value.clone()).into_future());
        let results = futures::future::join_all(burst).await;
        let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        assert_eq!(90 - errors.len(), 32, "values of 128 KiB within 4 MiB");
        for error in errors {
            assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
        }

        let kv = secured.client("alice");
        let nested = || kv.txn().then([either([key("a").exists()], [get("a")], [put("a", "1")])]);
        for transaction in [nested(), nested().in_order()] {
            assert_eq!(transaction.commit().await.unwrap_err().kind(), ErrorKind::NoSpace);
        }
        assert_eq!(kv.lease(Duration::from_secs(60)).await.unwrap_err().kind(), ErrorKind::NoSpace);
        lock.release().await.unwrap();
        kv.access().remove_user("ci").await.unwrap();
        drop(kv.delete("big/0").if_value(value).await.unwrap());
        assert!(
            kv.txn()
                .when([key("big/0").absent()])
                .then([delete("big/1")])
                .commit()
                .await
                .unwrap()
                .is_applied()
        );
        let deleted = kv.delete(prefix("big/")).await.unwrap();
        assert_eq!(deleted.count, 30);
        kv.cluster().compact(deleted.revision).await.unwrap();
        secured.wait_for_all(|it| it.db_size < VALUE).await;
        kv.put("small", "again").await.unwrap();
    });
}

#[test]
fn etcd_runbook_recovers_space_after_a_crash() {
    with_quota(async |secured| {
        let (etcd, value) = (secured.etcd(1, "alice").await, value(VALUE_BYTES));
        transact(&etcd, etcd_put("pod", "running".into())).await.unwrap();
        for _ in 0..QUOTA / VALUE {
            transact(&etcd, etcd_put("blob", value.clone())).await.unwrap();
        }
        secured.cluster.crash_all().await;
        secured.cluster.leader().await;
        secured.wait_for_all(|it| it.db_size > QUOTA).await;
        let leader = status(&secured.etcd(1, "alice").await).await.leader;
        let follower = other_than(leader);
        let etcd = secured.etcd(follower, "alice").await;
        for key in ["blob", "compact_rev_key"] {
            let refused = transact(&etcd, etcd_put(key, value.clone())).await.unwrap_err();
            assert_eq!(
                (refused.code, &*refused.message),
                (Some(8), "etcdserver: mvcc: database space exceeded")
            );
        }
        assert_eq!(alarms(&etcd).await, 1);
        let denied = secured
            .etcd(follower, "ci")
            .await
            .ask::<HeaderResponse>(DEFRAGMENT, &Nothing::default())
            .await;
        assert_eq!(denied.unwrap_err().message, "etcdserver: permission denied");

        let pod = DeleteRangeRequest { key: "pod".into(), ..Default::default() };
        let revision = transact(&etcd, Operation::DeleteRange(pod)).await.unwrap();
        transact(&etcd, etcd_put("compact_rev_key", revision.to_string().into())).await.unwrap();
        let compact = CompactionRequest { revision, physical: false };
        etcd.ask::<HeaderResponse>("etcdserverpb.KV/Compact", &compact).await.unwrap();
        etcd.ask::<HeaderResponse>(DEFRAGMENT, &Nothing::default()).await.unwrap();
        assert!(status(&etcd).await.db_size < 2 * VALUE);
        assert_eq!(alarms(&etcd).await, 0);
        transact(&etcd, etcd_put("new", "1".into())).await.unwrap();
        secured.wait_for_all(|it| it.db_size < 2 * VALUE).await;
        assert_eq!(secured.client("alice").get("blob").await.unwrap().unwrap().value, value);
    });
}

#[test]
fn stalled_native_watch_does_not_keep_a_full_store_unwritable() {
    Secured::run(1, async |secured| {
        let kv = secured.client("alice");
        let page = kv.put_many((0..20).map(|it| (format!("small/{it}"), ""))).await.unwrap();
        let mut stalled = kv.watch(prefix("small/")).from_revision(page).await.unwrap();
        stalled.next().await.unwrap().unwrap();
        let began = Instant::now();
        while kv.put("blob", value(VALUE_BYTES)).await.is_ok() {}
        kv.cluster().compact(kv.delete("blob").await.unwrap().revision).await.unwrap();
        kv.put("a", "1").await.unwrap();
        assert!(secured.cluster.log(1).contains("revoked a hold"));
        assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    });
}

#[test]
fn put_after_compaction_waits_for_space() {
    Setup::nodes(1).operate(|it| it.quota_bytes = 1 << 20).run(async |cluster| {
        let kv = cluster.client();
        for _ in 0..8 {
            kv.put("blob", value(VALUE_BYTES)).await.unwrap();
        }
        assert_eq!(kv.put("a", "1").await.unwrap_err().kind(), ErrorKind::NoSpace);
        kv.cluster().compact(kv.delete("blob").await.unwrap().revision).await.unwrap();
        kv.put("a", "1").await.unwrap();
    });
}

#[test]
fn compaction_frees_space_without_a_quota() {
    Setup::nodes(1).run(async |cluster| {
        let kv = cluster.client();
        for _ in 0..8 {
            kv.put("blob", value(VALUE_BYTES)).await.unwrap();
        }
        kv.cluster().compact(kv.delete("blob").await.unwrap().revision).await.unwrap();
        let etcd = cluster.etcd(1).await;
        eventually(async || {
            // A steady writer rules out the idle flush.
            kv.put("a", "1").await.unwrap();
            let size = status(&etcd).await.db_size;
            if size < VALUE { Ok(()) } else { Err(format!("{size} bytes")) }
        })
        .await;
    });
}
