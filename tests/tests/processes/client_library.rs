//! An application's view of a secured cluster: settings from variables, a scope, a cache and fenced deletes, together.

use std::{collections::BTreeMap, fs, time::Duration};

use futures::StreamExt as _;
use kv_client::{
    Client, ClientBuilder, Credentials, ErrorKind, LockGuard, Session, SessionEvent, WatchEvent,
    admin::Permission,
    all, prefix,
    typed::{Cache, Snapshot},
};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    process::run,
    programs,
    releases::V0_7_0,
};
use tokio::time::timeout;

use crate::{secured::Secured, tls::words};

async fn connect(vars: &[(&str, &str)]) -> Client {
    let builder = ClientBuilder::from_vars(vars.iter().copied()).unwrap();
    builder.timeout(WAIT_LIMIT).connect().await.unwrap()
}

async fn next_values(cache: &mut Cache<String, u32>) -> Vec<u32> {
    values(&timeout(WAIT_LIMIT, cache.changed()).await.unwrap().unwrap())
}

fn values(snapshot: &Snapshot<String, u32>) -> Vec<u32> {
    snapshot.iter().map(|it| it.value).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn scoped_cache_survives_a_new_leader_compaction_and_lost_permissions() {
    let Secured { mut cluster, .. } = Secured::start(3).await;
    let file = |name: &str| cluster.root().join(name).display().to_string();
    let (ca, password) = (file("certs/ca.pem"), file("password"));
    let (cert, key) = (file("certs/user-alice.pem"), file("certs/user-alice.key"));
    let issued = run(&cluster.programs().kvctl, &["tls", "user", "alice", "--dir", &file("certs")]);
    assert!(issued.status.success(), "{}", words(&issued));
    fs::write(&password, "\u{feff}ci\r\n").unwrap();
    let endpoints =
        cluster.ids().into_iter().map(|id| format!("https://{}/,", cluster.endpoint(id)));
    let endpoints: String = endpoints.collect();
    let tls = [("KVCTL_ENDPOINTS", &*endpoints), ("KVCTL_TLS_CA", &*ca)];

    let with_certificate = [("KVCTL_TLS_CERT", &*cert), ("KVCTL_TLS_KEY", &*key)];
    let root = connect(&[tls, with_certificate].concat()).await;
    root.access().require_tls(true).await.unwrap();
    root.put("other", "untouched").await.unwrap();
    let with_password = [("KVCTL_USER", "ci"), ("KVCTL_PASSWORD_FILE", &*password)];
    let ci = connect(&[tls, with_password].concat()).await;
    assert_eq!(ci.count(all()).await.unwrap_err().kind(), ErrorKind::Denied);
    let error = ci.scoped("web/").put("key", "").await.unwrap_err();
    assert!(error.kind() == ErrorKind::Denied && error.to_string().contains("web/key"), "{error}");

    // Permissions on the prefix suffice for everything in the scope.
    let app = ci.scoped("app/");
    let guard = app.lock("leader").ttl(Duration::from_secs(600)).acquire().await.unwrap();
    app.put("n/a", "1").fenced_by(&guard).await.unwrap();
    assert_eq!(app.increment("n/b", 2).await.unwrap(), 2);
    let mut history = app.watch(prefix("n/")).from_revision(guard.fence()).await.unwrap();
    let Some(Ok(WatchEvent::Changes { changes, .. })) = history.next().await else {
        panic!("the history starts with the put");
    };
    let stamp = app.stamps(&changes).await.unwrap().remove(0);
    assert_eq!(stamp.user.as_deref(), Some("ci"));
    assert!(app.get("n/a").at_time(stamp.time.unwrap()).await.unwrap().is_some());
    let mut cache = app.keyspace::<String, u32>("n/").cache().await.unwrap();

    let leader = root.cluster().status().await.unwrap().leader.unwrap();
    cluster.kill(node(leader));
    app.delete("n/a").fenced_by(&guard).await.unwrap();
    assert_eq!(next_values(&mut cache).await, [2]);

    // Without its permission, the cache misses changes. After the compaction, a node may still have them in memory, so the
    // cache either reloads or applies them one by one.
    let read = || Permission::Read(prefix("app/"));
    root.access().deny("app", read()).await.unwrap();
    let denied = wait_until(WAIT_LIMIT, async || cache.error().ok_or("no error".to_owned()));
    assert_eq!(denied.await.unwrap().kind(), ErrorKind::Denied);
    root.put("app/n/c", "3").await.unwrap();
    root.delete("app/n/b").await.unwrap();
    root.cluster().compact(root.put("app/n/d", "4").await.unwrap().revision).await.unwrap();
    assert_eq!(values(&cache.snapshot()), [2]);
    root.access().allow("app", read()).await.unwrap();
    cache.sync().await.unwrap();
    assert_eq!(next_values(&mut cache).await, [3, 4]);
    assert_eq!(cache.error(), None);

    // A token from a login works as well.
    let credentials = Credentials::password("ci", "ci");
    let builder = ClientBuilder::from_vars(tls).unwrap().credentials(credentials.clone());
    builder.timeout(WAIT_LIMIT).connect().await.unwrap().get("app/n/c").await.unwrap();
    let token = credentials.latest_token().unwrap();
    let app = connect(&[tls[0], tls[1], ("KVCTL_TOKEN", &token)]).await.scoped("app/");
    assert_eq!(app.delete(prefix("n/")).fenced_by(&guard).await.unwrap().count, 2);
    assert_eq!(next_values(&mut cache).await, [0; 0]);
    guard.release().await.unwrap();
    assert_eq!(root.count(all()).await.unwrap().count, 1, "only the key outside the scope remains");
}

/// Follows a configuration, and leads an election with a registration, before and after the loss of its lease.
async fn serve(app: &Client, unscoped: &Client) -> (Session, LockGuard) {
    app.put("limits/api", "1").await.unwrap();
    let mut limits = app.config::<BTreeMap<String, u32>>("limits/").await.unwrap();
    app.put("limits/api", "2").await.unwrap();
    assert_eq!(timeout(WAIT_LIMIT, limits.changed()).await.unwrap().unwrap()["api"], 2);
    app.put("limits/api", "two").await.unwrap();
    timeout(WAIT_LIMIT, limits.rejected()).await.unwrap().unwrap();
    let started_later = app.config::<BTreeMap<String, u32>>("limits/").await.unwrap();
    assert_eq!(started_later.get(), limits.get());

    let ports = app.keyspace::<(String, u8), u16>("ports/");
    let (mut changes, cache) = (ports.watch().await.unwrap(), ports.cache().await.unwrap());
    let session = app.session(Duration::from_secs(600)).await.unwrap();
    ports.register(&session, ("web", 7), &80).await.unwrap();
    assert!(timeout(WAIT_LIMIT, changes.next()).await.unwrap().unwrap().is_ok());
    let former = session.lock("leader").acquire().await.unwrap();
    let mut events = session.events().skip(1);
    unscoped.revoke_lease(session.lease()).await.unwrap();
    timeout(WAIT_LIMIT, former.lost()).await.unwrap();
    assert_eq!(timeout(WAIT_LIMIT, events.next()).await.unwrap(), Some(SessionEvent::Restored));
    assert_eq!(cache.sync().await.unwrap().get(("web", 7)).unwrap().unwrap().value, 80);

    let leader = session.lock("leader").acquire().await.unwrap();
    leader.publish("web-7").await.unwrap();
    assert_eq!(app.lock("leader").holder().await.unwrap().unwrap().value, "web-7");
    (session, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn service_needs_only_its_prefix_and_stops_in_a_full_store() {
    let secured = Secured::start(1).await;
    let (endpoint, ca) = (format!("https://{}", secured.endpoint()), secured.certs.join("ca.pem"));
    let tls = [("KVCTL_ENDPOINTS", &*endpoint), ("KVCTL_TLS_CA", ca.to_str().unwrap())];
    let builder = ClientBuilder::from_vars(tls).unwrap().timeout(WAIT_LIMIT);
    let ci = builder.credentials(Credentials::password("ci", "ci")).connect().await.unwrap();
    let app = ci.scoped("app/");
    assert_eq!(ci.config::<()>("web/").await.unwrap_err().kind(), ErrorKind::Denied);
    let (session, leader) = serve(&app, &ci).await;

    let mut registered = 0;
    let refusal = loop {
        match session.register(format!("large/{registered}"), vec![0; 100 << 10]).await {
            Ok(()) => registered += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refusal.kind(), ErrorKind::NoSpace);
    assert!(!leader.is_lost());
    leader.release().await.unwrap();
    assert!(app.lock("leader").holder().await.unwrap().is_none());
    app.close().await.unwrap();
    assert_eq!(app.count(all()).await.unwrap().count, 1, "only the configuration remains");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs earlier releases"]
async fn service_works_with_the_nodes_of_0_7_0() {
    let cluster = Cluster::started(V0_7_0.programs(&programs!()), 3).await;
    let app = cluster.client().await.with_timeout(WAIT_LIMIT);
    let _running = serve(&app, &app).await;
    app.close().await.unwrap();
    assert_eq!(app.count(all()).await.unwrap().count, 1, "only the configuration remains");
}

#[tokio::test(flavor = "multi_thread")]
async fn breaking_one_lock_of_a_session_spares_its_others() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let session = kv.session(Duration::from_secs(600)).await.unwrap();
    let broken = session.lock("a").visible_to_etcd().acquire().await.unwrap();
    let spared = session.lock("b").acquire().await.unwrap();
    let output = cluster.kvctl(&cluster.ids(), &["locks", "break", "a", "--yes"]);
    assert!(output.status.success(), "{}", words(&output));
    timeout(WAIT_LIMIT, broken.lost()).await.unwrap();
    assert_eq!(kv.count(all()).await.unwrap().count, 1);
    kv.put("report", "").fenced_by(&spared).await.unwrap();
}
