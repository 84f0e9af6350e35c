//! A cluster with TLS and users reaches its quota, and recovers by the documented steps over either protocol.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use kv_client::{
    Client, Credentials, ErrorKind, Secret, prefix,
    tls::TlsConnector,
    transaction::{delete, either, get, key, put},
};
use kv_server::cli::probe::wait_until;
use raft_core::NodeId;
use raft_rpc::{
    Connector as _,
    etcd::{
        client::{CallError, Channel},
        messages::{
            AlarmRequest, AlarmResponse, AuthenticateRequest, AuthenticateResponse,
            CompactionRequest, DeleteRangeRequest, HeaderResponse, Nothing, Operation, PutRequest,
            RangeRequest, RequestOp, StatusResponse, TxnRequest, TxnResponse,
        },
    },
};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node},
    programs,
};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::{
    backup::{assert_contains, shell},
    tls::{arguments, certificates},
};

const QUOTA: i64 = 4 << 20;
const VALUE: i64 = 128 << 10;
const DEFRAGMENT: &str = "etcdserverpb.Maintenance/Defragment";

/// Returns an incompressible value.
fn value() -> Bytes {
    (0..VALUE / 16).flat_map(|at| xxh3_128_with_seed(&at.to_le_bytes(), 1).to_le_bytes()).collect()
}

/// Three nodes with the users `alice`, who is root, and `bob`, who has no role.
struct Secured {
    cluster: Cluster,
    ca: PathBuf,
}

impl Secured {
    async fn start() -> Self {
        let mut cluster = Cluster::started_calm(programs!(), 3).await;
        let (certs, kv) = (certificates(&cluster), cluster.client().await);
        kv.cluster().finish_upgrade().await.unwrap();
        for user in ["alice", "bob"] {
            kv.access().add_user(user, Secret::Key(user.to_owned())).await.unwrap();
        }
        kv.access().grant("alice", "root").await.unwrap();
        let more = ["--tls-required", "--quota-size", "4MiB", "--raft-election", "1s"];
        cluster.set_extra_arguments(
            &arguments(&certs, &more).iter().map(String::as_str).collect::<Vec<_>>(),
        );
        let mut this = Self { cluster, ca: certs.join("ca.pem") };
        this.crash_and_restart().await;
        this.native().await.access().enable().await.unwrap();
        this
    }

    async fn crash_and_restart(&mut self) {
        for id in self.cluster.ids() {
            self.cluster.kill(id);
        }
        self.cluster.start_all();
        let ready = wait_until(WAIT_LIMIT, async || {
            let kv = self.connect().await.map_err(|error| error.to_string())?;
            kv.get("ready").await.map_err(|error| error.to_string())
        });
        ready.await.unwrap();
    }

    fn connector(&self) -> TlsConnector {
        TlsConnector::new(&self.ca, None).unwrap()
    }

    async fn connect(&self) -> kv_client::Result<Client> {
        Client::builder()
            .endpoints([self.cluster.endpoints(&self.cluster.ids())])
            .connector(Arc::new(self.connector()))
            .credentials(Credentials::password("alice", "alice"))
            .timeout(WAIT_LIMIT)
            .connect()
            .await
    }

    /// Returns a client with a new login and no session yet, like each run of `kvctl`.
    async fn native(&self) -> Client {
        self.connect().await.unwrap()
    }

    async fn etcd(&self, id: NodeId, user: &str) -> Channel {
        let login = AuthenticateRequest { name: user.to_owned(), password: user.to_owned() };
        let logged_in = wait_until(WAIT_LIMIT, async || {
            let io = self.connector().connect(&self.cluster.endpoint(id)).await;
            let channel = Channel::over(io.map_err(|error| error.to_string())?).await.unwrap();
            let response =
                channel.ask::<AuthenticateResponse>("etcdserverpb.Auth/Authenticate", &login).await;
            Ok(channel.with_token(&response.map_err(|error| error.message)?.token).unwrap())
        });
        logged_in.await.unwrap()
    }

    async fn wait_for_all(&self, holds: impl Fn(&StatusResponse) -> bool) {
        for id in self.cluster.ids() {
            let etcd = self.etcd(id, "alice").await;
            let reached = wait_until(WAIT_LIMIT, async || {
                let status = status(&etcd).await;
                if holds(&status) { Ok(()) } else { Err(format!("{status:?}")) }
            });
            reached.await.unwrap();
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

#[tokio::test(flavor = "multi_thread")]
async fn quota_stops_writers_and_new_client_frees_space() {
    let secured = Secured::start().await;
    let (kv, value) = (secured.native().await, value());
    let lock = kv.lock("job").acquire().await.unwrap();
    for n in 0..28 {
        kv.put(format!("big/{n}"), value.clone()).await.unwrap();
    }
    secured
        .wait_for_all(|it| it.errors.iter().any(|alarm| alarm.contains("will be refused")))
        .await;
    assert!(secured.cluster.log(node(1)).contains("quota_low"));

    let burst = (28..90).map(|n| kv.put(format!("big/{n}"), value.clone()).into_future());
    let results = futures::future::join_all(burst).await;
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert_eq!(90 - errors.len(), 32, "values of 128 KiB within 4 MiB");
    for error in errors {
        assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    }

    let kv = secured.native().await;
    let nested = || kv.txn().then([either([key("a").exists()], [get("a")], [put("a", "1")])]);
    for transaction in [nested(), nested().in_order()] {
        assert_eq!(transaction.commit().await.unwrap_err().kind(), ErrorKind::NoSpace);
    }
    assert_eq!(kv.lease(Duration::from_secs(60)).await.unwrap_err().kind(), ErrorKind::NoSpace);
    lock.release().await.unwrap();
    kv.access().remove_user("bob").await.unwrap();
    drop(kv.delete("big/0").if_value(value).await.unwrap());
    assert!(
        kv.txn()
            .when([key("big/0").absent()])
            .then([delete("big/1")])
            .commit()
            .await
            .unwrap()
            .succeeded
    );
    let deleted = kv.delete(prefix("big/")).await.unwrap();
    assert_eq!(deleted.count, 30);
    kv.compact(deleted.revision).await.unwrap();
    secured.wait_for_all(|it| it.db_size < VALUE).await;
    kv.put("small", "again").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn etcd_runbook_recovers_space_after_a_crash() {
    let mut secured = Secured::start().await;
    let (etcd, value) = (secured.etcd(node(1), "alice").await, value());
    transact(&etcd, etcd_put("pod", "running".into())).await.unwrap();
    for _ in 0..QUOTA / VALUE {
        transact(&etcd, etcd_put("blob", value.clone())).await.unwrap();
    }
    secured.crash_and_restart().await;
    secured.wait_for_all(|it| it.db_size > QUOTA).await;
    let leader = status(&secured.etcd(node(1), "alice").await).await.leader;
    let follower = node(leader % 3 + 1);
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
        .etcd(follower, "bob")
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
    assert_eq!(secured.native().await.get("blob").await.unwrap().unwrap().value, value);
}

#[tokio::test(flavor = "multi_thread")]
async fn put_after_compaction_waits_for_space() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--quota-size", "1MiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let kv = cluster.client().await;
    for _ in 0..8 {
        kv.put("blob", value()).await.unwrap();
    }
    assert_eq!(kv.put("a", "1").await.unwrap_err().kind(), ErrorKind::NoSpace);
    kv.compact(kv.delete("blob").await.unwrap().revision).await.unwrap();
    kv.put("a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_frees_space_without_a_quota() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    for _ in 0..8 {
        kv.put("blob", value()).await.unwrap();
    }
    kv.compact(kv.delete("blob").await.unwrap().revision).await.unwrap();
    let etcd = Channel::connect(&cluster.endpoint(node(1))).await.unwrap();
    let shrunk = wait_until(WAIT_LIMIT, async || {
        // A steady writer rules out the idle flush.
        kv.put("a", "1").await.unwrap();
        let size = status(&etcd).await.db_size;
        if size < VALUE { Ok(()) } else { Err(format!("{size} bytes")) }
    });
    shrunk.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_names_of_deleted_keys_do_not_keep_an_empty_store_full() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--quota-size", "1MiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let line = |n: u64| {
        let parts = (0..32_u8).map(|at| format!("{:032x}", xxh3_128_with_seed(&[at], n)));
        format!("{{\"key\":\"k/{}\",\"value\":\"\"}}\n", parts.collect::<String>())
    };
    std::fs::write(cluster.root().join("keys"), (0..6_000).map(line).collect::<String>()).unwrap();
    let refused = shell(&cluster, "kvctl import keys", 4);
    assert_contains(&refused, "node 1 has reached its quota");
    assert_contains(&refused, "`kvctl compact`), or raise `quota.size`");

    // With a lower quota, the names exceed it however well they compress.
    cluster.kill(node(1));
    cluster.set_extra_arguments(&["--quota-size", "256KiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let kv = cluster.client().await;
    let deleted = kv.delete(prefix("k/")).await.unwrap();
    assert!(deleted.count > 600, "{deleted:?}");
    kv.compact(deleted.revision).await.unwrap();
    kv.put("a", "1").await.unwrap();

    cluster.kill(node(1));
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let kv = cluster.client().await;
    for _ in 0..2 {
        kv.put("blob", value()).await.unwrap();
    }
    let refused = kv.put("a", "2").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::NoSpace, "the quota still applies");
}
