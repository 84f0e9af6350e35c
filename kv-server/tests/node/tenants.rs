//! A limit stops only the excess: not its user's heartbeats, unlocks and watches, and no other user.

use std::{assert_matches, cell::Cell, time::Duration};

use bytes::Bytes;
use etcd_wire::{
    client::{CallError, Channel},
    messages::{
        DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
        LockRequest, LockResponse, PutRequest, PutResponse, WatchResponse,
    },
};
use futures::{StreamExt as _, future::join_all, stream};
use kv_client::{
    Client, Credentials, ErrorKind, WatchEvent, only,
    transaction::{self, put},
};
use kv_runtime::select;
use kv_test_client::{FrontEnd, Op, Rejection, Session, etcd_watch, strict::authenticate, value};
use kv_testbed::{Setup, eventually, until};
use kv_types::{LeaseId, Limit, LimitChange, Resource, Revision, Subject};
use tokio::time::{Instant, sleep, timeout};

use crate::secured::Secured;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The defaults for every user in `docs/operate/shared-cluster.md`.
const MANUAL: [(Resource, u64); 6] = [
    (Resource::Writes, 500),
    (Resource::WriteBytes, 1 << 20),
    (Resource::Reads, 2_000),
    (Resource::Watches, 1_000),
    (Resource::Leases, 1_000),
    (Resource::Connections, 200),
];

fn run(nodes: u64, test: impl AsyncFnOnce(Secured<'_>)) {
    Secured::run_with(nodes, |it| (it.quota_bytes, it.audit_writes) = (1 << 30, false), test);
}

async fn limit(secured: &Secured<'_>, subject: Subject, limits: &[(Resource, u64)]) {
    let limits =
        limits.iter().map(|&(resource, max)| Limit { subject: subject.clone(), resource, max });
    secured.client("alice").change_limits(LimitChange::Set(limits.collect())).await.unwrap();
    secured.cluster.converged().await;
}

async fn limit_ci(secured: &Secured<'_>, limits: &[(Resource, u64)]) {
    limit(secured, Subject::User("ci".to_owned()), limits).await;
}

async fn etcd_of_ci(secured: &Secured<'_>, node: u64) -> Result<Channel, CallError> {
    let broken = |error: std::io::Error| CallError { code: None, message: error.to_string() };
    let io = secured.connector().connect(&secured.cluster.endpoint(node)).await.map_err(broken)?;
    let channel = Channel::over(io).await.map_err(broken)?;
    let token = authenticate(&channel, "ci", "ci").await.map_err(std::io::Error::other);
    channel.with_token(&token.map_err(broken)?)
}

async fn etcd_lock(etcd: &Channel, lease: i64) -> Result<Bytes, CallError> {
    let lock = LockRequest { name: "app/mutex".into(), lease };
    Ok(etcd.ask::<LockResponse>("v3lockpb.Lock/Lock", &lock).await?.key)
}

/// Unlocks as the `Mutex` of etcd's Go client does.
async fn etcd_unlock(etcd: &Channel, key: Bytes) -> Result<i64, CallError> {
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    Ok(etcd.ask::<DeleteRangeResponse>("etcdserverpb.KV/DeleteRange", &delete).await?.deleted)
}

async fn etcd_grant(etcd: &Channel) -> i64 {
    let grant = LeaseGrantRequest { ttl: 600, id: 0 };
    etcd.ask::<LeaseGrantResponse>("etcdserverpb.Lease/LeaseGrant", &grant).await.unwrap().id
}

/// Waits until a native watch has reported the change at `last`.
async fn follow(kv: Client, key: String, last: &Cell<u64>) {
    let mut events = kv.watch(only(key)).await.unwrap();
    loop {
        if let WatchEvent::Changes { revision, .. } = events.next().await.unwrap().unwrap() {
            return last.set(revision.0);
        }
    }
}

/// Keeps `count` etcd watches open as the Go client does, which resumes them on the next node.
async fn keep_etcd_watches(secured: &Secured<'_>, mut node: u64, count: usize) {
    loop {
        if let Ok(etcd) = etcd_of_ci(secured, node).await {
            let requests = stream::iter(vec![etcd_watch("app/end", Revision(1)); count]);
            let watch = etcd.stream("etcdserverpb.Watch/Watch", requests.chain(stream::pending()));
            let (mut responses, mut events) = (watch.await.unwrap(), 0);
            while let Ok(Some(WatchResponse { canceled, cancel_reason, events: new, .. })) =
                responses.next().await
            {
                assert!(!canceled, "{cancel_reason}");
                events += new.len();
                if events == count {
                    return;
                }
            }
        }
        node = node % 3 + 1;
    }
}

#[test]
fn team_with_the_limits_of_the_manual_works_through_a_rolling_restart() {
    run(3, async |secured| {
        let (secured, cluster) = (&secured, secured.cluster);
        secured.root.allow("__lock/app/").await;
        limit(secured, Subject::EveryUser, &MANUAL).await;
        let [importer, worker, watcher] = [(); 3].map(|()| secured.client("ci"));
        let (is_importing, last) = (&Cell::new(true), &Cell::new(0));
        let import = async {
            let (began, value) = (Instant::now(), value(16 << 10));
            let batch = |batch| {
                let puts =
                    (0..64).map(|key| put(format!("app/import/{batch}/{key}"), value.clone()));
                importer.txn().then(puts).commit()
            };
            let mut batches = stream::iter(0..24).map(batch).buffer_unordered(4);
            while let Some(result) = batches.next().await {
                result.unwrap();
            }
            is_importing.set(false);
            assert!(began.elapsed() > 15 * SECOND, "it is not limited: {:?}", began.elapsed());
        };
        let heartbeats = async {
            while is_importing.get() {
                worker.put("app/alive", "").ttl(MINUTE).timeout(2 * SECOND).await.unwrap();
                sleep(SECOND / 2).await;
            }
        };
        let locks = async {
            while is_importing.get() {
                let guard = worker.lock("app/deploy").acquire().await.unwrap();
                sleep(3 * SECOND).await;
                assert!(!guard.is_lost());
                guard.release().await.unwrap();
            }
        };
        let restarts = async {
            let lease = etcd_grant(&etcd_of_ci(secured, 1).await.unwrap()).await;
            for id in 1..=3 {
                sleep(2 * SECOND).await;
                let key = etcd_lock(&etcd_of_ci(secured, id).await.unwrap(), lease).await.unwrap();
                cluster.stop(id).await;
                let other = etcd_of_ci(secured, id % 3 + 1).await.unwrap();
                assert_eq!(etcd_unlock(&other, key).await.unwrap(), 1);
                sleep(SECOND).await;
                cluster.restart(id).await;
            }
            assert!(is_importing.get());
        };
        let work = async {
            tokio::join!(import, heartbeats, locks, restarts);
            worker.put("app/end", "").await.unwrap().revision
        };
        // Together, they are far more than one node admits as new.
        let etcd_watches = join_all([1, 2, 3].map(|node| keep_etcd_watches(secured, node, 600)));
        let (end, _, ()) =
            tokio::join!(work, etcd_watches, follow(watcher, "app/end".into(), last));
        assert_eq!(last.get(), end.0);
    });
}

#[test]
fn native_watches_move_to_a_node_that_is_at_its_limit() {
    run(3, async |secured| {
        let (cluster, kv, last) = (secured.cluster, secured.client("ci"), Cell::new(0));
        let watches = join_all((0..10).map(|key| follow(kv.clone(), format!("app/{key}"), &last)));
        let restarts = async {
            sleep(SECOND).await;
            limit_ci(&secured, &[(Resource::Watches, 4)]).await;
            for id in 1..=3 {
                cluster.stop(id).await;
                sleep(SECOND).await;
                cluster.restart(id).await;
            }
            let puts = (0..10).map(|key| put(format!("app/{key}"), ""));
            kv.txn().then(puts).commit().await.unwrap().revision
        };
        let (_, written) = tokio::join!(watches, restarts);
        assert_eq!(last.get(), written.0);
    });
}

#[test]
fn resumed_watches_are_limited_to_those_of_all_nodes() {
    run(3, async |secured| {
        limit_ci(&secured, &[(Resource::Watches, 2)]).await;
        let etcd = etcd_of_ci(&secured, 1).await.unwrap();
        let requests =
            stream::iter(vec![etcd_watch("app/a", Revision(1)); 7]).chain(stream::pending());
        let mut responses = etcd.stream("etcdserverpb.Watch/Watch", requests).await.unwrap();
        for count in 1..=7 {
            let response: WatchResponse = responses.next().await.unwrap().unwrap();
            assert_eq!(response.canceled, count == 7, "{response:?}");
        }
    });
}

#[test]
fn giving_back_works_when_every_write_is_refused() {
    run(3, async |secured| {
        secured.root.allow("__lock/app/").await;
        let kv = secured.client("ci");
        let guard = kv.lock("app/native").acquire().await.unwrap();
        let etcd = etcd_of_ci(&secured, secured.entry).await.unwrap();
        let key = etcd_lock(&etcd, etcd_grant(&etcd).await).await.unwrap();
        let mut sessions = Vec::new();
        for (lease, front_end) in (1..).zip(FrontEnd::APIS) {
            let mut session = secured.session(front_end, "ci").await;
            session.run(Op::Grant { lease: LeaseId(lease), seconds: 600 }).await.unwrap();
            sessions.push((lease, session));
        }
        let console = secured.session(FrontEnd::Console, "ci").await;
        kv.put("app/plain", "").await.unwrap();
        kv.put("app/leader", "").ttl(MINUTE).await.unwrap();
        limit_ci(&secured, &[(Resource::Writes, 0), (Resource::Reads, 0)]).await;

        // This would not delete the key, and so could be repeated for ever.
        let never =
            kv.txn().when([transaction::key(&key).absent()]).then([transaction::delete(&key)]);
        let error = never.otherwise([transaction::get("app/plain")]).commit().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::LimitExceeded, "{error}");

        guard.release().await.unwrap();
        let resign = kv.txn().when([transaction::key("app/leader").exists()]);
        assert!(
            resign.then([transaction::delete("app/leader")]).commit().await.unwrap().is_applied()
        );
        assert_eq!(etcd_unlock(&etcd, key).await.unwrap(), 1);
        for (lease, mut session) in sessions {
            session.run(Op::Revoke(LeaseId(lease))).await.unwrap();
            // These give nothing back.
            for op in [Op::Revoke(LeaseId(lease)), Op::Delete("app/plain")] {
                secured.cluster.converged().await;
                assert_matches!(session.run(op).await, Err(Rejection::Limited(_)), "{op:?}");
            }
        }
        log_out(&console).await;
        assert!(!is_logged_in(&secured, &console.token).await);
        assert_eq!(secured.client("alice").lock("app/native").holder().await.unwrap(), None);
    });
}

async fn log_out(console: &Session) {
    console.console("POST /logout", "").await.unwrap();
}

async fn is_logged_in(secured: &Secured<'_>, token: &str) -> bool {
    secured.cluster.converged().await;
    let builder = secured.cluster.client_builder(&[secured.entry]).connector(secured.connector());
    let kv = builder.credentials(Credentials::token(token)).connect_lazily().unwrap();
    kv.get("app/health")
        .await
        .inspect_err(|it| assert_eq!(it.kind(), ErrorKind::Denied, "{it}"))
        .is_ok()
}

#[test]
fn logout_ends_only_its_own_login() {
    run(1, async |secured| {
        let service = secured.session(FrontEnd::Grpc, "ci").await;
        for _ in 0..150 {
            let job = secured.session(FrontEnd::Console, "ci").await;
            log_out(&job).await;
            assert!(!is_logged_in(&secured, &job.token).await);
        }
        secured.cluster.crash_all().await;
        assert!(is_logged_in(&secured, &service.token).await);
    });
}

#[test]
fn login_stays_ended_while_another_of_the_same_second_is_in_use() {
    Secured::run_with(
        1,
        |it| it.auth.token_ttl = MINUTE,
        async |secured| {
            let job = secured.session(FrontEnd::Console, "ci").await;
            let service = secured.session(FrontEnd::Grpc, "ci").await;
            log_out(&job).await;
            for _ in 0..30 {
                sleep(MINUTE / 3).await;
                assert!(is_logged_in(&secured, &service.token).await);
                // A logout discards the records of earlier ones that have expired.
                log_out(&secured.session(FrontEnd::Console, "ci").await).await;
                assert!(!is_logged_in(&secured, &job.token).await);
            }
        },
    );
}

#[test]
fn refreshed_keys_stay_within_the_limit_on_leases() {
    run(1, async |secured| {
        limit_ci(&secured, &[(Resource::Leases, 2)]).await;
        let kv = secured.client("ci");
        for key in ["app/a", "app/b"].repeat(10) {
            kv.put(key, "").ttl(MINUTE).await.unwrap();
        }
        let error = kv.put("app/c", "").ttl(MINUTE).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::LimitExceeded, "{error}");
        kv.delete("app/a").await.unwrap();
        kv.put("app/c", "").ttl(MINUTE).await.unwrap();
    });
}

#[test]
fn listing_is_one_read_whatever_its_size() {
    run(1, async |secured| {
        let root = secured.client("alice");
        for key in 0..16 {
            root.put(format!("app/{key}"), value(512 << 10)).await.unwrap();
        }
        limit_ci(&secured, &[(Resource::Reads, 1)]).await;
        let mut session = secured.session(FrontEnd::Grpc, "ci").await;
        let began = Instant::now();
        for waits in [0, 1] {
            assert_eq!(session.run(Op::Range("app/")).await.unwrap().len(), 16);
            assert_eq!(began.elapsed().as_secs(), waits);
        }
    });
}

#[test]
fn etcd_lock_at_a_full_prefix_names_the_limit_and_leaves_no_lease() {
    run(1, async |secured| {
        limit(&secured, Subject::Prefix("app/".into()), &[(Resource::Keys, 0)]).await;
        let leases = async || secured.client("alice").leases().await.unwrap().len();
        let (before, etcd) = (leases().await, etcd_of_ci(&secured, 1).await.unwrap());
        let error = etcd_lock(&etcd, 0).await.unwrap_err();
        assert_eq!(error.code, Some(8), "not ResourceExhausted: {error}");
        until("its lease is revoked", async || leases().await == before).await;
    });
}

#[test]
fn leak_of_one_tenant_locks_out_nobody_else() {
    const MAX: usize = 20;
    let setup = Setup::nodes(1).with_tls().configure(|it| it.limits.connections = MAX);
    setup.run(async |cluster| {
        let connector = std::sync::Arc::new(cluster.tls_connector(None));
        let mut root = Session::connect(FrontEnd::Native, connector, cluster.endpoint(1)).await;
        root.enable_users().await;
        let secured = &Secured { cluster, entry: 1, root };
        let advice = || cluster.parts(1).telemetry.advice.load().join("\n");
        let write = async |etcd: &Channel| {
            let put = PutRequest { key: "app/a".into(), ..PutRequest::default() };
            etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await
        };

        // A node that is full of users evicts none of them for a stranger, and suspects no leak.
        let mut busy = Vec::new();
        while busy.len() < MAX - 1 {
            busy.push(etcd_of_ci(secured, 1).await.unwrap());
        }
        sleep(5 * SECOND).await;
        assert!(etcd_of_ci(secured, 1).await.is_err());
        for etcd in &busy {
            write(etcd).await.unwrap();
        }
        assert!(!advice().contains("leaks"), "{}", advice());

        busy.truncate(2);
        eventually(async || secured.client("alice").get("any").await).await;
        limit_ci(secured, &[(Resource::Connections, 3)]).await;
        // Like a gRPC client, each logs in once, and redials without a request whenever it is closed.
        let leak = async |_| {
            drop(etcd_of_ci(secured, 1).await);
            loop {
                let io = secured.connector().connect(&cluster.endpoint(1)).await;
                if let Ok(Ok((_sender, connection))) =
                    async { Ok::<_, std::io::Error>(h2::client::handshake(io?).await) }.await
                {
                    drop(connection.await);
                }
                sleep(SECOND / 10).await;
            }
        };
        let others = async {
            until("the advice", async || advice().contains("leaks clients")).await;
            assert!(advice().contains("127.0.1.0") && advice().contains("user ci"), "{}", advice());
            let mut sessions = Vec::new();
            for front_end in FrontEnd::APIS.repeat(3) {
                let mut session =
                    timeout(SECOND, secured.session(front_end, "alice")).await.unwrap();
                session.run(Op::Put("any", 1)).await.unwrap();
                sessions.push(session);
            }
            for etcd in &busy {
                write(etcd).await.unwrap();
            }
        };
        select! {
            () = others => {}
            _ = join_all((0..2 * MAX).map(leak)) => unreachable!("it never ends"),
        }
    });
}
